//! Measures stored data for `maxmemory`. The size of an entry is the length of its store key plus
//! that of its value.

use bytes::Bytes;
use rkv_ring::Slot;

use crate::encoding::head::{Body, Head, Split, Type};
use crate::store::changes::after;
use crate::store::key_layout::{ID, Tag, is_part, key_of, slot_of};
use crate::{Entry, KeyPrefix, ReadError, Table, Write};

/// Maximum number of elements from which the size of a collection is extrapolated.
const SAMPLED_ELEMENTS: usize = 32;
/// Fewer elements are sampled if they would exceed this size.
const SAMPLED_BYTES: usize = 256 << 10;

/// The slot and the ID under which a collection's elements are stored.
pub type CollectionId = (u16, u64);

/// The effect of one write on the size of a table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SizeChange {
    /// The store key.
    pub entry: Bytes,
    /// The change in bytes.
    pub bytes: i64,
    /// The change in the number of keys with a TTL.
    pub volatile_keys: i64,
    /// What the entry is.
    pub kind: SizeChangeKind,
}

/// The kind of a [`SizeChange`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SizeChangeKind {
    /// An element of this collection changed.
    Element(CollectionId),
    /// This collection was dropped. Its elements, of about this size, are left to the sweeper.
    Dropped(CollectionId, u64),
    /// The sweeper has deleted the last element of this collection.
    Purged(CollectionId),
    /// Any other entry changed.
    Other,
}

impl SizeChange {
    /// Returns the change that adds an entry to a table.
    pub fn adding((entry, value): &Entry) -> SizeChange {
        SizeChange::between(entry, None, Some(value))
    }

    fn between(entry: &Bytes, old: Option<&[u8]>, new: Option<&[u8]>) -> SizeChange {
        let bytes = |value: Option<&[u8]>| value.map_or(0, |it| (entry.len() + it.len()) as i64);
        let (slot, is_head) = slot_of(entry);
        let has_ttl =
            |value: Option<&[u8]>| i64::from(is_head && value.and_then(Head::expiry_of).is_some());
        let id_at = |at: usize| Some(u64::from_be_bytes(*entry.get(at..)?.first_chunk()?));
        let is_drop_marker = entry.len() == ID.end + 9 && is_part(entry, Tag::Dropped);
        let kind = match (id_at(ID.start), id_at(ID.end + 1)) {
            (Some(0), Some(id)) if is_drop_marker => match (old, new) {
                (_, None) => SizeChangeKind::Purged((slot, id)),
                (None, _) => SizeChangeKind::Dropped((slot, id), 0),
                _ => SizeChangeKind::Other,
            },
            (Some(id @ 1..), _) if !is_head => SizeChangeKind::Element((slot, id)),
            _ => SizeChangeKind::Other,
        };
        SizeChange {
            entry: entry.clone(),
            bytes: bytes(new) - bytes(old),
            volatile_keys: has_ttl(new) - has_ttl(old),
            kind,
        }
    }
}

/// Returns the effects of applying `writes`, one per key, to `table`. Costs a read per write.
pub fn size_changes(table: &dyn Table, writes: &[Write]) -> Result<Vec<SizeChange>, ReadError> {
    let (mut changes, mut replaced) = (Vec::with_capacity(writes.len()), Vec::new());
    for (entry, new) in writes {
        table.see(entry, &mut |old| {
            changes.push(SizeChange::between(entry, old, new.as_deref()));
            if slot_of(entry).1 {
                replaced.extend(old.and_then(|old| Collection::of(entry, old)));
            }
        })?;
    }
    replaced.sort_by_key(|it| it.id);
    for change in &mut changes {
        if let SizeChangeKind::Dropped(id, bytes) = &mut change.kind
            && let Ok(at) = replaced.binary_search_by_key(id, |it| it.id)
        {
            *bytes = replaced[at].estimate(table)?;
        }
    }
    Ok(changes)
}

/// Returns the expiry time in a metadata record.
pub fn expiry_of(head: &[u8]) -> Option<u64> {
    Head::expiry_of(head)
}

/// Returns about how many bytes the deletion of a key would free, and its expiry time. `None` if
/// it has no metadata record.
pub fn key_size(table: &dyn Table, key: &[u8]) -> Result<Option<(u64, Option<u64>)>, ReadError> {
    let (entry, mut summary) = (KeyPrefix::default().head(key), None);
    table.see(&entry, &mut |head| {
        summary = head.map(|it| (it.len(), Head::expiry_of(it), Collection::of(&entry, it)));
    })?;
    let Some((head_bytes, expires_at_ms, collection)) = summary else {
        return Ok(None);
    };
    let index_bytes = expires_at_ms.map_or(0, |_| ID.end + 9 + key.len());
    let elements = collection.map_or(Ok(0), |it| it.estimate(table))?;
    let bytes = (entry.len() + head_bytes + index_bytes) as u64 + elements;
    Ok(Some((bytes, expires_at_ms)))
}

/// Returns the half-open store key range of all entries of a slot other than metadata records.
pub fn elements(slot: u16) -> (Bytes, Bytes) {
    let collection = |id| KeyPrefix::default().collection(slot, id).freeze();
    (collection(0), collection(u64::MAX))
}

/// A collection whose elements are separate entries.
struct Collection {
    id: CollectionId,
    entries: u64,
}

impl Collection {
    /// Returns the collection that a metadata record refers to, if any.
    fn of(entry: &Bytes, head: &[u8]) -> Option<Collection> {
        let head = Head::is_split(head).then(|| Head::decode(Bytes::copy_from_slice(head)))?;
        let Head { kind, body, .. } = head.ok()?;
        let Body::Split(Split {
            id, home, count, ..
        }) = body
        else {
            return None;
        };
        Some(Collection {
            id: (home.unwrap_or_else(|| Slot::of(&key_of(entry).0).0), id),
            // Each member of a sorted set has two entries.
            entries: count * (1 + u64::from(kind == Type::SortedSet)),
        })
    }

    /// Extrapolates the size of the elements from the first ones.
    fn estimate(&self, table: &dyn Table) -> Result<u64, ReadError> {
        let (slot, id) = self.id;
        let [from, to] = [id, id + 1].map(|id| KeyPrefix::default().collection(slot, id));
        let size = |(key, value): &Entry| key.len() + value.len();
        let Some(first) = table.range(&from, &to, 1)?.pop() else {
            return Ok(0);
        };
        let sample_size = (SAMPLED_BYTES / size(&first)).min(SAMPLED_ELEMENTS - 1);
        let more = match sample_size {
            0 => Vec::new(),
            _ => table.range(&after(&first.0), &to, sample_size)?,
        };
        let bytes = (size(&first) + more.iter().map(size).sum::<usize>()) as u64;
        let sampled = 1 + more.len() as u64;
        Ok(match more.len() < sample_size {
            true => bytes,
            false => bytes.saturating_mul(self.entries.max(sampled)) / sampled,
        })
    }
}
