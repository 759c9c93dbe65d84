//! Reads a node's groups from the store at startup.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use rkv_raft::{GroupId, PersistentState, Position, ReplicaId, ReplicaTombstone, StoreId};
use rkv_storage::integrity::loss::intact_parts;
use rkv_storage::{Batch, Error, Store, StoreKey};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::entry_chunks::{self, EntryChunks};
use super::layout::{self, Row};
use super::{corrupt, log_gaps};

/// Maximum size of one read. Archived entries are skipped, and may be larger than the memory.
pub(super) const PAGE_BYTES: usize = 4 << 20;

/// The stored identity of a replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaRecord {
    pub(crate) id: ReplicaId,
    /// The prefix of its state's metadata.
    #[serde(rename = "plot")]
    pub(crate) prefix: u32,
    /// How far its log may have reached before it lost entries.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lost_through: Option<Position>,
}

impl ReplicaRecord {
    pub(crate) fn new(id: ReplicaId, prefix: u32) -> ReplicaRecord {
        ReplicaRecord {
            id,
            prefix,
            lost_through: None,
        }
    }
}

/// The stored records of one group.
#[derive(Debug, Default)]
pub(crate) struct StoredGroup {
    pub(crate) tombstone: Option<ReplicaTombstone>,
    pub(crate) record: Option<ReplicaRecord>,
    pub(crate) saved: PersistentState,
    pub(crate) chunks: EntryChunks,
    /// The chunks that the entries in `saved` refer to.
    referenced: BTreeSet<u64>,
    /// All stored chunks. Those that are not referenced are empty.
    stored_chunks: BTreeMap<u64, Bytes>,
    /// The index of the first entry before the log's base, if there is one.
    pub(crate) first_archived: Option<u64>,
    /// Whether entries were found.
    pub(crate) has_log: bool,
}

impl StoredGroup {
    /// Adds a record; they come in key order. Returns the index of the entry at which to continue,
    /// if the records before that are not needed.
    fn add(&mut self, (row, index): (Row, u64), value: Bytes) -> Result<Option<u64>, Error> {
        self.has_log |= matches!(row, Row::Entry | Row::Chunk);
        let first = self.saved.base.at.index + 1;
        match row {
            Row::Stone => self.tombstone = Some(parse(&value)?),
            Row::Replica => self.record = Some(parse(&value)?),
            Row::Vote => self.saved.vote = parse(&value)?,
            Row::Base => self.saved.base = parse(&value)?,
            // The log of a removed replica may be partly deleted.
            Row::Entry if self.record.is_none() => return Ok(Some(u64::MAX)),
            Row::Entry if index < first => {
                self.first_archived = Some(index);
                return Ok(Some(first));
            }
            Row::Entry => {
                let next = first + self.saved.entries.len() as u64;
                if index != next {
                    return Err(corrupt(format!("entry {index} follows {}", next - 1)));
                }
                let chunks = entry_chunks::referenced(&value);
                self.referenced.extend(chunks.into_iter().flatten());
                self.saved.entries.push(value);
            }
            Row::Chunk => {
                let chunk = self.referenced.contains(&index).then_some(value);
                self.stored_chunks.insert(index, chunk.unwrap_or_default());
            }
        }
        Ok(None)
    }
}

pub(super) fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    rkv_ring::msgpack::from_slice(bytes).map_err(corrupt)
}

/// Reads all groups that have any records, after repairing the logs that have lost entries.
pub(crate) fn groups(store: &Arc<dyn Store>) -> Result<BTreeMap<GroupId, StoredGroup>, Error> {
    between(store, layout::logs(), &log_gaps::close_all(&**store)?)
}

/// Reads the records of one group.
pub(crate) fn group(store: &Arc<dyn Store>, group_id: GroupId) -> Result<StoredGroup, Error> {
    let stored = between(store, layout::rows(group_id), &[])?.remove(&group_id);
    Ok(stored.unwrap_or_default())
}

fn between(
    store: &Arc<dyn Store>,
    (mut from, to): (Bytes, Bytes),
    skipped: &[Range<Bytes>],
) -> Result<BTreeMap<GroupId, StoredGroup>, Error> {
    let mut all: BTreeMap<GroupId, StoredGroup> = BTreeMap::new();
    while let Some(part) = intact_parts(from.clone()..to.clone(), skipped).first() {
        let page = store.page(&part.start, &part.end, usize::MAX, PAGE_BYTES)?;
        if page.is_empty() {
            from = part.end.clone();
        }
        for (key, value) in page {
            if key < from {
                continue;
            }
            let parsed = layout::read(&key).ok_or_else(|| corrupt("invalid log key"))?;
            let (group, row, index) = parsed;
            from = match all.entry(group).or_default().add((row, index), value)? {
                Some(next) => layout::entry(group, next),
                None => [&key[..], &[0]].concat().into(),
            };
        }
    }
    for group in all.values_mut().filter(|it| it.record.is_some()) {
        let (saved, stored) = (&mut group.saved, std::mem::take(&mut group.stored_chunks));
        group.chunks = EntryChunks::load(saved.base.at.index + 1, &mut saved.entries, stored)?;
    }
    Ok(all)
}

/// Returns the store's ID, using `drawn` if it has none yet. With `is_another`, the store may have
/// lost acknowledged writes, so its groups are deleted and it gets a new ID.
pub(crate) fn identity(
    store: &Arc<dyn Store>,
    is_another: bool,
    random: u64,
) -> Result<StoreId, Error> {
    let key = StoreKey::meta(b"groups/store");
    if let Some(bytes) = store.get(&key)?.filter(|_| !is_another) {
        return Ok(StoreId(parse(&bytes)?));
    }
    if is_another {
        let (from, to) = layout::logs();
        store.drop_now(&from, &to)?;
        let (from, to) = layout::states();
        store.drop_now(&from, &to)?;
    }
    let id = StoreId(random.max(1));
    let mut batch = Batch::default();
    let bytes = rmp_serde::to_vec(&id).expect("a number");
    batch.put(key, bytes.into());
    // A node must start on a full disk too.
    batch.without_values = true;
    store.apply(&batch)?;
    Ok(id)
}
