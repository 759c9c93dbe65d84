//! Applies the store writes of another keyspace, and derives what an evaluation would have reported
//! about them.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;

use crate::encoding::head::{Body, Head};
use crate::reclaim::expiry_index::{TtlChange, TtlChangeKind, is_for_fields};
use crate::reclaim::footprint;
use crate::store::changes::after;
use crate::store::key_layout::{ID, Tag, collection_id, is_part, key_of, slot_of};
use crate::{Budget, Changes, KeyPrefix, Order, ReadError, Table, Write};

/// Maximum work for one page of a flush, in entries and seeks.
const FLUSH_PAGE_ENTRIES: usize = 4_096;
/// The bytes whose reading counts as one more entry.
const BYTES_PER_ENTRY: usize = 1 << 10;
/// The number of entries that a flush first reads from a slot.
const EXPECTED_ENTRIES: usize = 64;
/// The budget steps for looking up the entry that a write replaces.
const LOOKUP_STEPS: u64 = 4;

/// The effects of replayed writes.
#[derive(Debug, Default)]
pub struct Replayed {
    /// The last write to each store key.
    pub writes: Vec<Write>,
    /// The user keys whose metadata records are written.
    pub keys: Vec<Bytes>,
    /// See [`crate::Outcome::moved`].
    pub moved: Vec<(u16, i64)>,
    /// See [`crate::Outcome::ttls`].
    pub ttls: Vec<TtlChange>,
    /// The highest collection ID that the writes refer to.
    pub last_id: u64,
    /// Whether they store a collection outside its key's slot; see [`crate::has_displaced`].
    pub displaces: bool,
}

/// Returns whether `key` is a well-formed store key under prefix 0, in one of `slots`.
pub fn is_valid_key(key: &[u8], slots: &Range<u16>) -> bool {
    let (slot, is_head) = slot_of(key);
    let min_bytes = match is_head {
        true => KeyPrefix::head_bytes(&[]),
        false if is_part(key, Tag::Dropped) || is_part(key, Tag::Expiry) => ID.end + 9,
        false => ID.end + 1,
    };
    key.len() >= min_bytes && slots.contains(&slot) && KeyPrefix::of(key) == KeyPrefix::default()
}

/// Returns whether a copy stores the entry of `key`. It skips the position of a live migration,
/// because a copy of its target is not being imported.
#[doc(hidden)]
pub fn is_replayed(key: &[u8]) -> bool {
    !is_part(key, Tag::Import)
}

/// Returns the effects of `writes` on `table`. Their keys must be [valid](is_valid_key).
pub fn replay(
    table: &dyn Table,
    writes: Vec<Write>,
    budget: &Budget,
) -> Result<Replayed, ReadError> {
    budget.spend(writes.len() as u64)?;
    let mut changes = Changes::new(table);
    changes.reserve(writes.len());
    for (key, value) in writes.into_iter().filter(|(key, _)| is_replayed(key)) {
        match value {
            Some(value) => changes.put(key, value),
            None => changes.delete(key),
        }
    }
    let (writes, mut replayed) = (changes.into_writes(), Replayed::default());
    for write in &writes {
        if slot_of(&write.0).1 {
            replayed.add_head(table, write, budget)?;
        } else if is_part(&write.0, Tag::Expiry) {
            budget.spend(LOOKUP_STEPS)?;
            replayed.add_index_entry(table, write)?;
        } else {
            replayed.add_element(write);
        }
    }
    Ok(Replayed { writes, ..replayed })
}

impl Replayed {
    fn add_head(
        &mut self,
        table: &dyn Table,
        (key, value): &Write,
        budget: &Budget,
    ) -> Result<(), ReadError> {
        let mut old_bytes = None;
        table.see(key, &mut |old| old_bytes = old.map(<[u8]>::len))?;
        budget.spend_on(LOOKUP_STEPS, old_bytes.unwrap_or(0))?;
        let change = i64::from(value.is_some()) - i64::from(old_bytes.is_some());
        if change != 0 {
            self.moved.push((slot_of(key).0, change));
        }
        self.keys.push(key_of(key).0);
        if let Some(value) = value
            && let Body::Split(split) = Head::decode(value.clone())?.body
        {
            self.last_id = self.last_id.max(split.id);
            self.displaces |= split.home.is_some();
        }
        Ok(())
    }

    fn add_index_entry(
        &mut self,
        table: &dyn Table,
        (key, value): &Write,
    ) -> Result<(), ReadError> {
        let (kind, value) = match (table.get(key)?, value) {
            (None, Some(new)) => (TtlChangeKind::Added, new.clone()),
            (Some(old), None) => (TtlChangeKind::Removed, old),
            _ => return Ok(()),
        };
        let entry = (key.clone(), value);
        self.ttls.push(TtlChange {
            is_for_fields: is_for_fields(&entry),
            entry: entry.0,
            kind,
        });
        Ok(())
    }

    fn add_element(&mut self, (key, value): &Write) {
        let number = |bytes: &[u8]| bytes.first_chunk().copied().map(u64::from_be_bytes);
        // A drop marker, or the record of a partial copy, may be all that is left of a collection.
        let id = if is_part(key, Tag::Dropped) {
            number(&key[ID.end + 1..])
        } else if is_part(key, Tag::Displaced) {
            self.displaces |= value.is_some();
            value.as_deref().and_then(number)
        } else {
            collection_id(key)
        };
        self.last_id = self.last_id.max(id.unwrap_or(0));
    }
}

/// Returns the deletions of the next entries in `slots` from the store key `cursor` on, and the next
/// cursor if some may remain. The keys of a slot are deleted before their elements.
pub fn flush_page(
    table: &dyn Table,
    slots: Range<u16>,
    cursor: &Bytes,
    budget: &Budget,
) -> Result<(Vec<Write>, Option<Bytes>), ReadError> {
    let (mut deletes, mut work) = (Vec::<Write>::new(), 0);
    for slot in slots.start.max(slot_of(cursor).0)..slots.end {
        for (from, to) in [
            KeyPrefix::default().heads(slot, 0),
            footprint::elements(slot),
        ] {
            let (from, earlier_work) = (from.max(cursor.clone()), work);
            if work >= FLUSH_PAGE_ENTRIES {
                return Ok((deletes, Some(from)));
            } else if from >= to {
                continue;
            }
            table.visit(
                &from,
                &to,
                Order::Ascending,
                EXPECTED_ENTRIES,
                &mut |key, value| {
                    deletes.push((Bytes::copy_from_slice(key), None));
                    work += 1 + (key.len() + value.len()) / BYTES_PER_ENTRY;
                    match work < FLUSH_PAGE_ENTRIES {
                        true => ControlFlow::Continue(()),
                        false => ControlFlow::Break(()),
                    }
                },
            )?;
            budget.spend(LOOKUP_STEPS + (work - earlier_work) as u64)?;
            if work >= FLUSH_PAGE_ENTRIES {
                let next = deletes.last().map(|(key, _)| after(key));
                return Ok((deletes, next));
            }
            work += 1;
        }
    }
    Ok((deletes, None))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use proptest::prelude::*;

    use super::*;
    use crate::{Allowance, Context, EmptyTable, Evaluation, Format};

    fn unlimited() -> Budget {
        let allowance = Allowance {
            steps: u64::MAX,
            time: Duration::MAX,
            bytes: usize::MAX,
        };
        Budget::new(allowance, Duration::default)
    }

    #[test]
    fn replay_reports_what_the_evaluation_did_and_only_once() {
        let mut table = BTreeMap::new();
        let context = Context {
            now_ms: 77,
            format: Format::V2,
            ..Context::default()
        };
        for (line, last_id) in [
            ("set a 1 px 9", 0),
            ("pexpire a 20", 0),
            ("hsetex h px 9 fields 1 f v", 0),
            ("xadd s * f v", 77),
            ("del a h s", 77),
        ] {
            let mut evaluation = Evaluation::new(&table, context);
            evaluation
                .run(&Vec::from_iter(line.split(' ').map(Bytes::from)))
                .unwrap();
            evaluation.set_import_position("1".into());
            let outcome = evaluation.finish();
            let first = replay(&table, outcome.writes.clone(), &unlimited()).unwrap();
            assert_eq!(
                (first.moved, first.ttls, first.last_id),
                (outcome.moved, outcome.ttls, last_id),
                "{line}"
            );
            crate::apply(&mut table, first.writes);
            let second = replay(&table, outcome.writes, &unlimited()).unwrap();
            assert!(second.moved.is_empty() && second.ttls.is_empty(), "{line}");
        }
        assert_eq!(crate::import_position(&table), Ok(None));
    }

    proptest! {
        #[test]
        fn write_with_a_valid_key_is_replayed_or_rejected(
            mark in prop::sample::select(&[0_u8, 0x80][..]),
            suffix in prop::collection::vec(0..16_u8, 0..24),
            value in prop::option::of(prop::collection::vec(any::<u8>(), 0..40)),
        ) {
            let key = Bytes::from([&[1, 2, 0, 5, mark, 0, 0, 0][..], &suffix].concat());
            prop_assert!(!is_valid_key(&key, &(0..5)));
            if is_valid_key(&key, &(5..6)) {
                let writes = vec![(key, value.map(Bytes::from))];
                match replay(&EmptyTable, writes.clone(), &unlimited()) {
                    Ok(replayed) => prop_assert_eq!(replayed.writes, writes),
                    Err(_) => prop_assert_eq!(mark, 0),
                }
            }
        }
    }
}
