//! Reads a key without copying the value of a plain string.

use bytes::Bytes;

use super::Evaluation;
use super::counts::Lookups;
use crate::Table;
use crate::encoding::head::{Body, Head, Type};
use crate::error::Result;

/// The result of [`Evaluation::peek`].
pub(crate) enum Peeked<T> {
    Missing,
    /// The callback's result for a plain string.
    Plain(T),
    Other(Head),
}

impl Evaluation<'_> {
    /// Like [`Evaluation::head`], but lends the value and the expiry time of a plain string to
    /// `see`, which must not read the table.
    pub(crate) fn peek<T>(
        &mut self,
        key: &[u8],
        mut see: impl FnMut(&[u8], Option<u64>) -> T,
    ) -> Result<Peeked<T>> {
        if !self.is_cached(key) {
            self.flush_cached();
            let (now_ms, store_key) = (
                self.context.expiry_clock_ms(),
                self.context.place.short_head(key),
            );
            let (mut seen, mut other) = (None, None);
            self.changes.see(
                &store_key,
                &mut |record| match record.and_then(Head::plain_string) {
                    Some((value, expires_at_ms)) if expires_at_ms.is_none_or(|ms| ms > now_ms) => {
                        seen = Some(see(value, expires_at_ms));
                    }
                    _ => other = record.map(Bytes::copy_from_slice),
                },
            )?;
            let is_counted = !matches!(self.lookups, Lookups::None);
            if let Some(seen) = seen {
                self.counts.hits += u64::from(is_counted);
                return Ok(Peeked::Plain(seen));
            } else if is_counted {
                self.lookups = Lookups::Next;
            }
            self.cache(Bytes::copy_from_slice(&store_key), other);
        }
        Ok(match self.head(key)? {
            None => Peeked::Missing,
            Some(head) => match (head.kind, &head.body) {
                (Type::String, Body::Inline(value)) => {
                    Peeked::Plain(see(value, head.expires_at_ms))
                }
                _ => Peeked::Other(head),
            },
        })
    }

    /// Returns a key's type and expiry time; `None` if it does not exist.
    pub(crate) fn describe(&mut self, key: &[u8]) -> Result<Option<(Type, Option<u64>)>> {
        Ok(match self.peek(key, |_, expires_at_ms| expires_at_ms)? {
            Peeked::Missing => None,
            Peeked::Plain(expires_at_ms) => Some((Type::String, expires_at_ms)),
            Peeked::Other(head) => Some((head.kind, head.expires_at_ms)),
        })
    }
}
