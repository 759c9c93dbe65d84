//! Decodes a key from its metadata record alone, so that a backup needs no command per key.

use bytes::Bytes;

use crate::encoding::entry_buffer::EntryBuffer;
use crate::encoding::field_ttls::unpack_with_times;
use crate::encoding::head::{Body, Head, Type};
use crate::encoding::pack::unpack;
use crate::values::sorted_set::score_of;
use crate::{ClockOffset, Entry, ReadError};

/// The contents of a metadata record at some time.
#[derive(Debug, Clone, PartialEq)]
pub enum StoredKey {
    /// The key no longer exists.
    Expired,
    /// The whole value, and the expiry time in Unix milliseconds.
    Inline(InlineValue, Option<u64>),
    /// The value is stored in other entries, and must be read with commands.
    Split,
}

/// A string or a packed collection.
#[derive(Debug, Clone, PartialEq)]
pub enum InlineValue {
    /// A string.
    String(Bytes),
    /// The unexpired fields and their values, each with its expiry time.
    Hash(Vec<(Entry, Option<u64>)>),
    /// The members of a set.
    Set(Vec<Bytes>),
    /// Members and scores, in order.
    SortedSet(Vec<(Bytes, f64)>),
    /// The elements of a list, in order.
    List(Vec<Bytes>),
}

impl StoredKey {
    /// Decodes a record of a shard whose log time is Unix time. See [`StoredKey::decode_with`].
    pub fn decode(record: Bytes, now_ms: u64) -> Result<StoredKey, ReadError> {
        StoredKey::decode_with(record, now_ms, ClockOffset::default())
    }

    /// Decodes a record as of the log time `now_ms`, and converts its expiry times to Unix time.
    /// Fails if it is corrupt.
    pub fn decode_with(
        record: Bytes,
        now_ms: u64,
        offset: ClockOffset,
    ) -> Result<StoredKey, ReadError> {
        let to_unix = |log_ms: Option<u64>| log_ms.map(|ms| offset.to_unix(ms));
        let head = Head::decode(record)?;
        if head.ends_ms().is_some_and(|ms| ms <= now_ms) {
            return Ok(StoredKey::Expired);
        }
        let Body::Inline(body) = head.body else {
            return Ok(StoredKey::Split);
        };
        let value = match head.kind {
            Type::String => InlineValue::String(body),
            Type::Hash => {
                let (fields, times) = match head.field_expiry {
                    Some(_) => unpack_with_times(body)?,
                    None => (EntryBuffer::unpack(body)?, Default::default()),
                };
                let if_live = |field: Entry| {
                    let time = times.get(&field.0).copied();
                    time.is_none_or(|ms| ms > now_ms)
                        .then_some((field, to_unix(time)))
                };
                InlineValue::Hash(fields.into_entries().filter_map(if_live).collect())
            }
            Type::Set => InlineValue::Set(unpack(body)?.into_iter().map(|it| it.0).collect()),
            Type::List => InlineValue::List(unpack(body)?.into_iter().map(|it| it.1).collect()),
            Type::SortedSet => {
                let mut members = unpack(body)?;
                // Encoded scores sort like their values.
                members.sort_unstable_by(|a, b| (&a.1, &a.0).cmp(&(&b.1, &b.0)));
                let scored = |(member, score): Entry| (member, score_of(score));
                InlineValue::SortedSet(members.into_iter().map(scored).collect())
            }
            Type::Stream => return Ok(StoredKey::Split),
        };
        Ok(StoredKey::Inline(value, to_unix(head.expires_at_ms)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::{Context, Evaluation, Format, KeyPrefix, apply};

    #[test]
    fn records_decode_to_their_live_contents() {
        let (mut table, mut context) = (BTreeMap::<Bytes, Bytes>::new(), Context::default());
        context.format = Format::V2;
        let words = |line: &str| Vec::from_iter(line.split(' ').map(|it| it.to_owned().into()));
        let mut evaluation = Evaluation::new(&table, context);
        for line in [
            "set string a px 50",
            "set expired a px 10",
            "hset hash b 1",
            "hsetex hash px 50 fields 1 a 2",
            "hsetex hash px 10 fields 1 c 3",
            "hsetex expired-fields px 10 fields 1 a 2",
            "sadd set a",
            "rpush list b a",
            "zadd zset 2 a -1.5 b",
            "xadd stream * f v",
        ] {
            evaluation.run(&words(line)).unwrap();
        }
        let writes = evaluation.finish().writes;
        apply(&mut table, writes);
        let [a, b] = ["a", "b"].map(Bytes::from);
        let fields = vec![
            ((b.clone(), "1".into()), None),
            ((a.clone(), "2".into()), Some(50)),
        ];
        let scores = vec![(b.clone(), -1.5), (a.clone(), 2.0)];
        let inline = |value| StoredKey::Inline(value, None);
        let string = InlineValue::String(a.clone());
        for (key, expected) in [
            ("string", StoredKey::Inline(string, Some(50))),
            ("hash", inline(InlineValue::Hash(fields))),
            ("set", inline(InlineValue::Set(vec![a.clone()]))),
            ("list", inline(InlineValue::List(vec![b, a]))),
            ("zset", inline(InlineValue::SortedSet(scores))),
            ("expired", StoredKey::Expired),
            ("expired-fields", StoredKey::Expired),
            ("stream", StoredKey::Split),
        ] {
            let record = table[&KeyPrefix::default().head(key.as_bytes())].clone();
            assert_eq!(StoredKey::decode(record, 10), Ok(expected), "{key}");
        }
    }
}
