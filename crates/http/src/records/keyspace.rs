//! A common interface to the records of quorum and Raft keyspaces.

use std::sync::Arc;

use bytes::Bytes;
use rkv_kv::NodeCore;
use rkv_kv::listing::scan::Page;
use rkv_records::{Content, MAX_CHUNK_BYTES, PageJoiner, Record};
use rkv_server::Strong as Groups;
use rkv_server::clients::plain_values;
use tokio::sync::mpsc;

use super::error::RecordError;
use super::eventual::Eventual;
use super::piece::{Piece, Rest};
use super::strong::Strong;

/// Keys requested per page of a listing.
const KEYS_PER_PAGE: u32 = 2_000;
/// Initial and maximum number of keys per read batch. Batches shrink when values are large.
pub(super) const INITIAL_BATCH_KEYS: usize = 32;
const MAX_BATCH_KEYS: usize = 512;
/// Target size of a read batch.
const TARGET_BATCH_BYTES: usize = 2 << 20;
/// Buffered lines are sent once they reach this size.
const CHUNK_BYTES: usize = 64 << 10;

/// Returns the size of the next read batch, given that of the last and its result.
pub(super) fn next_batch_keys(keys: usize, pieces: &[Option<Piece>]) -> usize {
    let sizes = pieces.iter().flatten().map(|it| it.record.content.bytes());
    match sizes.sum::<usize>() {
        many if many > TARGET_BATCH_BYTES => (keys / 4).max(1),
        few if few < TARGET_BATCH_BYTES / 4 => (keys * 2).min(MAX_BATCH_KEYS),
        _ => keys,
    }
}

/// A keyspace whose records are read or written.
pub(crate) enum Keyspace {
    Eventual(Eventual),
    Strong(Strong),
}

impl Keyspace {
    /// Looks up a keyspace. Fails if it does not exist. The caller has ruled out a machine.
    pub(crate) fn named(
        node_core: &Arc<NodeCore>,
        groups: Option<&Arc<Groups>>,
        name: &str,
    ) -> Result<Keyspace, RecordError> {
        node_core.join_gate().check_joined()?;
        let node_core = node_core.clone();
        if !plain_values::is_strong(&node_core, name) {
            let keyspace = node_core.catalog().keyspace(Some(name))?;
            let keyspace = Arc::new(keyspace.with_owner_reads(node_core.view().ring().replicas));
            return Ok(Keyspace::Eventual(Eventual {
                node_core,
                keyspace,
            }));
        }
        Ok(Keyspace::Strong(Strong {
            node_core,
            groups: groups.cloned().ok_or(RecordError::Stopping)?,
            name: name.to_owned(),
            snapshot: None,
        }))
    }

    fn name(&self) -> &str {
        match self {
            Keyspace::Eventual(eventual) => &eventual.keyspace.name,
            Keyspace::Strong(strong) => &strong.name,
        }
    }

    /// Lists a page of keys starting at `position`, in storage order.
    async fn page(&self, position: u64) -> Result<Page, RecordError> {
        let page = match self {
            Keyspace::Eventual(eventual) => eventual.page(position, KEYS_PER_PAGE).await,
            Keyspace::Strong(strong) => strong.page(position, KEYS_PER_PAGE).await,
        };
        let mut page = page.map_err(|error| error.reading(self.name(), None))?;
        page.keys
            .sort_by_cached_key(|key| rkv_records::sort_key(key));
        Ok(page)
    }

    pub(super) async fn read(&self, keys: &[Bytes]) -> Result<Vec<Option<Piece>>, RecordError> {
        let pieces = match self {
            Keyspace::Eventual(eventual) => eventual.read(keys).await,
            Keyspace::Strong(strong) => strong.read(keys).await,
        };
        pieces.map_err(|error| error.reading(self.name(), None))
    }

    async fn read_next(&self, key: &Bytes, rest: Rest) -> Result<Option<Piece>, RecordError> {
        let piece = match (self, rest) {
            (Keyspace::Eventual(eventual), Rest::Eventual(next)) => {
                eventual.read_next(key, next).await
            }
            (Keyspace::Eventual(eventual), Rest::Siblings(next)) => {
                eventual.read_next_sibling(key, next).await
            }
            (Keyspace::Strong(strong), Rest::Strong(next)) => strong.read_next(key, next).await,
            _ => unreachable!("the cursor belongs to this keyspace"),
        };
        piece.map_err(|error| error.reading(self.name(), Some(key)))
    }

    /// Writes records, preserving their order per key. An error has the index of the first failed
    /// record; earlier records and some later ones may have been written. See [`Strong::write`] for
    /// the result.
    pub(crate) async fn write(
        &self,
        records: Vec<Record>,
    ) -> Result<Option<u64>, (usize, RecordError)> {
        match self {
            Keyspace::Eventual(eventual) => eventual.write(records).await.map(|()| None),
            Keyspace::Strong(strong) => strong.write(records).await,
        }
    }

    /// Sends all records from `position` onwards as JSON lines, ordered by
    /// [`rkv_records::sort_key`].
    ///
    /// Each page is followed by the position to resume from, such as `{"next": 17}`, which is null
    /// after the last page. Returns early if the receiver is dropped.
    pub(crate) async fn export(
        &self,
        mut position: u64,
        to: &mpsc::Sender<Bytes>,
    ) -> Result<(), RecordError> {
        let mut batch_keys = INITIAL_BATCH_KEYS;
        loop {
            let page = self.page(position).await?;
            let mut lines = Vec::new();
            let mut keys = &page.keys[..];
            while !keys.is_empty() {
                let (now, later) = keys.split_at(batch_keys.min(keys.len()));
                let pieces = self.read(now).await?;
                batch_keys = next_batch_keys(batch_keys, &pieces);
                for piece in pieces.into_iter().flatten() {
                    if !self.export_key(piece, &mut lines, to).await? {
                        return Ok(());
                    }
                }
                keys = later;
            }
            let next = (page.next != 0).then_some(page.next);
            let mark = serde_json::json!({ "next": next });
            lines.extend_from_slice(format!("{mark}\n").as_bytes());
            if to.send(lines.into()).await.is_err() || next.is_none() {
                return Ok(());
            }
            position = page.next;
        }
    }

    /// Sends all pieces of a key. Returns `false` if the receiver was dropped.
    pub(super) async fn export_key(
        &self,
        first: Piece,
        lines: &mut Vec<u8>,
        to: &mpsc::Sender<Bytes>,
    ) -> Result<bool, RecordError> {
        let (key, mut page) = (first.record.key.clone(), first);
        let mut joiner = PageJoiner::new(MAX_CHUNK_BYTES);
        loop {
            let chunk = joiner.push(page.record, page.rest.is_none());
            for piece in chunk.into_iter().flat_map(Record::in_pieces) {
                piece.write_line(lines);
                if lines.len() >= CHUNK_BYTES
                    && to.send(std::mem::take(lines).into()).await.is_err()
                {
                    return Ok(false);
                }
            }
            let Some(rest) = page.rest else {
                return Ok(true);
            };
            let deleted = || Piece::new(&key, Content::Nothing, None, None);
            page = self.read_next(&key, rest).await?.unwrap_or_else(deleted);
        }
    }
}
