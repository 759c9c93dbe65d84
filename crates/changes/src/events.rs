//! The keyspace events of a record, which a standby publishes when it applies the record.
//!
//! They are an extra item of changed keys, with alternating names and keys, directly before the real
//! one. Every release uses only the last such item, so an older standby ignores the events.

use bytes::{Buf, Bytes};

use crate::record::{put, take};
use crate::{Cause, ChangedKeys, RecordHeader};

/// The start of a standby's consumer name. A shard records events only for such a consumer.
pub const STANDBY_PREFIX: &str = "standby:";

/// Encodes pairs of a name and a key as an item, with its tag and length. Empty without events.
pub fn encode<T: AsRef<[u8]>>(events: impl IntoIterator<Item = [T; 2]>) -> Bytes {
    let mut texts = events.into_iter().flatten().peekable();
    if texts.peek().is_none() {
        return Bytes::new();
    }
    let (mut item, mut list) = (vec![ChangedKeys::TAG], vec![Cause::Command as u8]);
    texts.for_each(|text| put(&mut list, text.as_ref()));
    put(&mut item, &list);
    item.into()
}

/// Removes the item of events from the start of `items` and returns it. Empty if there is none.
#[inline]
pub fn split_off(items: &mut Bytes) -> Bytes {
    if let [ChangedKeys::TAG, rest @ ..] = &items[..]
        && let Some((length, rest)) = rest.split_first_chunk()
        && let Some(later @ [ChangedKeys::TAG, ..]) =
            rest.get(u32::from_be_bytes(*length) as usize..)
    {
        let length = items.len() - later.len();
        return items.split_to(length);
    }
    Bytes::new()
}

/// Returns the name and the key of each event in the body of a record.
pub fn decode(body: &Bytes) -> impl Iterator<Item = [Bytes; 2]> + use<> {
    /// The tag, the length and the cause.
    const PREFIX_BYTES: usize = 6;
    let mut item = split_off(&mut body.slice(RecordHeader::BYTES.min(body.len())..));
    item.advance(PREFIX_BYTES.min(item.len()));
    std::iter::from_fn(move || Some([take(&mut item)?, take(&mut item)?]))
}

/// Adds an item of events to the body of a record, which must have changed keys.
pub(crate) fn insert(body: &mut Bytes, item: &[u8]) {
    if !item.is_empty() {
        let (header, items) = body.split_at(RecordHeader::BYTES);
        *body = [header, item, items].concat().into();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{Position, Record, RecordContents};

    proptest! {
        #[test]
        fn events_round_trip_and_leave_the_contents_unchanged(
            events in prop::collection::vec(any::<[Vec<u8>; 2]>(), 0..4),
            cut: prop::sample::Index,
        ) {
            let keys = vec!["a".into(), "b".into()];
            let contents = RecordContents {
                changed: Some(ChangedKeys { cause: Cause::Expiry, keys }),
                writes: vec![("a".into(), None)],
                ..RecordContents::default()
            };
            let mut body = contents.encode();
            insert(&mut body, &encode(events.clone()));
            let partial = decode(&body.slice(..cut.index(body.len()))).count();
            prop_assert!(partial == 0 || partial == events.len());
            prop_assert_eq!(Vec::from_iter(decode(&body)), events);
            prop_assert_eq!(Record::from((Position::default(), body)).contents().unwrap(), contents);
        }
    }
}
