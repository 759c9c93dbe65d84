//! The read interface to the store: an ordered key-value table.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use rkv_ring::slot::SLOTS;

use crate::KeyPrefix;
use crate::store::key_layout;
use crate::store::visit::{Order, Visitor, visit_in_pages};

#[doc(hidden)]
pub use crate::compat::table_names::*;

/// A store key and its value.
pub type Entry = (Bytes, Bytes);

/// A storage read failed or returned corrupt data. The evaluation must be aborted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the store cannot be read: {0}")]
pub struct ReadError(pub String);

/// An ordered key-value table. It must not change while an evaluation reads it.
pub trait Table {
    /// Returns the value of `key`.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError>;

    /// Calls `see` with the value of `key`, without copying it if the table allows.
    fn see(&self, key: &[u8], see: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), ReadError> {
        see(self.get(key)?.as_deref());
        Ok(())
    }

    /// Returns the first `max_count` entries in `from..to`, in order. A shorter result means that
    /// there are no more.
    fn range(&self, from: &[u8], to: &[u8], max_count: usize) -> Result<Vec<Entry>, ReadError>;

    /// Returns the last `max_count` entries in `from..to`, in reverse order. A shorter result means
    /// that there are no more.
    fn range_back(&self, from: &[u8], to: &[u8], max_count: usize)
    -> Result<Vec<Entry>, ReadError>;

    /// Lends each entry in `from..to` to `visitor`, until it breaks. The range may be empty or
    /// inverted. `expected` estimates how many entries the visitor will take, and limits nothing.
    ///
    /// The table may hold locks meanwhile, so the visitor must not read any table. After an error,
    /// the caller must discard what the visitor has received.
    fn visit(
        &self,
        from: &[u8],
        to: &[u8],
        order: Order,
        expected: usize,
        visitor: &mut Visitor<'_>,
    ) -> Result<(), ReadError> {
        visit_in_pages(self, (from, to), order, expected, visitor)
    }

    /// Like an ascending [`Table::visit`] of the metadata records alone, in any number of slots.
    /// `from` is a start and `to` a later end of [`KeyPrefix::heads`].
    fn visit_heads(
        &self,
        from: &[u8],
        to: &[u8],
        expected: usize,
        visitor: &mut Visitor<'_>,
    ) -> Result<(), ReadError> {
        let (key_prefix, last_slot) = (KeyPrefix::of(from), key_layout::slot_of(to).0);
        let (mut slot, mut left) = (key_layout::slot_of(from).0, expected);
        let mut flow = ControlFlow::Continue(());
        while flow.is_continue()
            && slot <= last_slot
            && let Some(used) = self.next_slot(key_prefix, slot)?
        {
            let (start, end) = key_prefix.heads(used, 0);
            let (start, end) = (from.max(&start), to.min(&end));
            self.visit(start, end, Order::Ascending, left, &mut |key, value| {
                left = left.saturating_sub(1);
                flow = visitor(key, value);
                flow
            })?;
            slot = used.saturating_add(1);
        }
        Ok(())
    }

    /// Returns the first slot at or after `slot` that may have keys, or `None` if there is none.
    /// Key scans use it to skip empty slots.
    fn next_slot(&self, key_prefix: KeyPrefix, slot: u16) -> Result<Option<u16>, ReadError> {
        let mut slot = slot;
        while slot < SLOTS {
            let (from, _) = key_prefix.heads(slot, 0);
            let (_, end) = key_prefix.heads(SLOTS - 1, 0);
            let Some((first, _)) = self.range(&from, &end, 1)?.pop() else {
                return Ok(None);
            };
            let (first_slot, is_head) = key_layout::slot_of(&first);
            if is_head {
                return Ok(Some(first_slot));
            }
            slot = first_slot + 1;
        }
        Ok(None)
    }
}

/// An empty table.
pub struct EmptyTable;

impl Table for EmptyTable {
    fn get(&self, _: &[u8]) -> Result<Option<Bytes>, ReadError> {
        Ok(None)
    }

    fn range(&self, _: &[u8], _: &[u8], _: usize) -> Result<Vec<Entry>, ReadError> {
        Ok(Vec::new())
    }

    fn range_back(&self, _: &[u8], _: &[u8], _: usize) -> Result<Vec<Entry>, ReadError> {
        Ok(Vec::new())
    }
}

impl Table for BTreeMap<Bytes, Bytes> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        Ok(BTreeMap::get(self, key).cloned())
    }

    fn range(&self, from: &[u8], to: &[u8], max_count: usize) -> Result<Vec<Entry>, ReadError> {
        if from >= to {
            return Ok(Vec::new());
        }
        let entries = BTreeMap::range::<[u8], _>(self, between(from, to));
        Ok(entries.take(max_count).map(owned).collect())
    }

    fn range_back(
        &self,
        from: &[u8],
        to: &[u8],
        max_count: usize,
    ) -> Result<Vec<Entry>, ReadError> {
        if from >= to {
            return Ok(Vec::new());
        }
        let entries = BTreeMap::range::<[u8], _>(self, between(from, to));
        Ok(entries.rev().take(max_count).map(owned).collect())
    }

    fn visit(
        &self,
        from: &[u8],
        to: &[u8],
        order: Order,
        _: usize,
        visitor: &mut Visitor<'_>,
    ) -> Result<(), ReadError> {
        let mut entries = BTreeMap::range::<[u8], _>(self, between(from, to.max(from)));
        let lend = |(key, value): (&Bytes, &Bytes)| visitor(key, value);
        let _ = match order {
            Order::Ascending => entries.try_for_each(lend),
            Order::Descending => entries.rev().try_for_each(lend),
        };
        Ok(())
    }
}

/// Returns the bounds of the half-open range `from..to`.
pub(crate) fn between<'a>(from: &'a [u8], to: &'a [u8]) -> (Bound<&'a [u8]>, Bound<&'a [u8]>) {
    (Bound::Included(from), Bound::Excluded(to))
}

fn owned((key, value): (&Bytes, &Bytes)) -> Entry {
    (key.clone(), value.clone())
}
