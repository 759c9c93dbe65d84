//! Turns a record into the changes that a watch reports.

use std::collections::BTreeSet;

use bytes::Bytes;
use rkv_changes::{Cause, Change, ChangeKind, Error, KeyFilter, Position, Record};
use rkv_types::plain_string;
use rkv_types::store::key_layout::{key_of, slot_of};

/// Returns the changes of `record` that match `filter`. Their positions do not depend on it.
pub(super) fn key_changes(record: &Record, filter: &KeyFilter) -> Result<Vec<Change>, Error> {
    let contents = record.contents()?;
    let (header, mut all) = (contents.header, Vec::new());
    if header.flushes {
        all.push((
            ChangeKind::Flush {
                slots: header.slots,
            },
            Bytes::new(),
            None,
        ));
    }
    if let Some(changed) = contents.changed {
        let removal = match changed.cause {
            Cause::Command => ChangeKind::Delete,
            Cause::Expiry => ChangeKind::Expire,
            Cause::Eviction => ChangeKind::Evict,
        };
        // After a flush, every key that exists has its metadata record among the writes.
        let mut others = BTreeSet::from_iter(changed.keys.into_iter().filter(|_| !header.flushes));
        for (store_key, head) in contents.writes.iter().filter(|(key, _)| slot_of(key).1) {
            let (key, _) = key_of(store_key);
            others.remove(&key);
            all.push(match head {
                Some(head) => (ChangeKind::Put, key, plain_string(head)),
                None => (removal, key, None),
            });
        }
        all.extend(others.into_iter().map(|key| (ChangeKind::Put, key, None)));
    }
    let sequence = record.position.seq + 1 - all.len() as u64..;
    let changes = sequence.zip(all).map(|(seq, (kind, key, value))| Change {
        position: Position {
            seq,
            ..record.position
        },
        kind,
        key,
        value,
        is_last: false,
    });
    let matches =
        |it: &Change| matches!(it.kind, ChangeKind::Flush { .. }) || filter.matches(&it.key);
    let mut changes = Vec::from_iter(changes.filter(matches));
    if let Some(last) = changes.last_mut() {
        last.is_last = true;
    }
    Ok(changes)
}
