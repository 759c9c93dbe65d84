//! Turns the log of a quorum keyspace into the changes that a watch reports.
//!
//! Records may be stale, repeated and out of order, so only their keys are used.
//!
//! **Invariant:** a change has the state that a majority of the key's owners returned after its
//! record was committed. The last change of a key therefore has its final state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::channel::oneshot;
use futures::future::{BoxFuture, try_join_all};
use rkv_changes::protocol::{LogReply, LogRequest, Op, Output, Read, decode, encode};
use rkv_changes::quorum::{Batch, Info};
use rkv_changes::{Change, ChangeKind, Endpoint, Error, Position, Record, Transport};
use rkv_kv::collections::{ElementSelection, KeyType};
use rkv_kv::{Done, Keyspace, KvError, StringMode};
use rkv_quorum::object::{Kind, Object};
use rkv_quorum::policy::{GetOptions, majority};
use rkv_ring::slot::SLOTS;
use rkv_storage::StoreKey;
use rkv_storage::key_encoding::HEADER_BYTES;

use crate::{Cluster, Pending};

/// The least that a change counts towards the size of a page, since it costs a quorum read.
const MIN_CHANGE_BYTES: usize = 512;
/// The number of keys in the first read of a page. Their values may have grown to any size.
const FIRST_READ_KEYS: usize = 4;
/// Maximum number of keys in a later one.
const MAX_READ_KEYS: usize = 256;

/// The kind and the value of a change.
type KeyState = (ChangeKind, Option<Bytes>);

/// Returns a transport to a keyspace's log that also serves [`rkv_changes::Reader::read_changes`].
/// Each change is a transaction of its own, so a page may end within a record.
pub fn watched(cluster: Arc<dyn Cluster>, keyspace: u32) -> Result<Arc<dyn Transport>, Error> {
    let log = cluster.log(keyspace)?;
    Ok(Arc::new(Watched {
        cluster,
        keyspace,
        log,
    }))
}

/// Returns the user key of each entry of a record. An element stands for its collection.
pub fn logged_keys(record: &Record) -> Result<(Info, Vec<Bytes>), Error> {
    let Batch { info, entries } = Batch::of_record(record)?;
    let keys = entries.into_iter().map(|(key, _)| {
        let key = StoreKey::split_part(&key).map_or(key, |it| it.0);
        (key.len() >= HEADER_BYTES && !StoreKey::is_part(&key)).then(|| key.slice(HEADER_BYTES..))
    });
    let invalid = || {
        Error::Failed(format!(
            "the change record {} has an invalid key",
            record.position
        ))
    };
    Ok((info, keys.collect::<Option<_>>().ok_or_else(invalid)?))
}

/// Returns at most `limit` of the requested changes, with the highest flush watermark.
/// They are not resolved yet. Their positions do not depend on the filter.
fn select(records: &[Record], read: &Read, limit: usize) -> Result<(Vec<Change>, u64), Error> {
    let (mut changes, mut floor) = (Vec::new(), 0);
    for record in records {
        let (info, mut keys) = logged_keys(record)?;
        keys.sort_unstable();
        keys.dedup();
        floor = info.floor.max(floor);
        let first = record.position.seq + 1 - keys.len() as u64 - u64::from(info.flushes);
        let flush = info
            .flushes
            .then_some((ChangeKind::Flush { slots: (0, SLOTS) }, Bytes::new()));
        let puts = keys.into_iter().map(|key| (ChangeKind::Put, key));
        for (seq, (kind, key)) in (first..).zip(flush.into_iter().chain(puts)) {
            let position = Position {
                seq,
                ..record.position
            };
            let matches = kind != ChangeKind::Put || read.filter.iter().all(|it| it.matches(&key));
            if matches && position > read.after {
                changes.push(Change {
                    position,
                    kind,
                    key,
                    value: None,
                    is_last: true,
                });
            }
            if changes.len() == limit {
                return Ok((changes, floor));
            }
        }
    }
    Ok((changes, floor))
}

/// Returns the state of a key, or `None` if that depends on its elements.
fn state_of(head: &Object, wall_ms: u64) -> Option<KeyState> {
    let version = head.version();
    // The owners' clocks may be ahead, and no further record follows their purge.
    let is_purged = match version.collection() {
        Some(_) => version.has_ended(),
        None => matches!(version.kind(), Some(Kind::Stub { .. })),
    };
    match head.read(wall_ms) {
        Some(value) => Some((ChangeKind::Put, Some(value.clone()))),
        None if is_purged || version.ends_ms().is_some_and(|it| it <= wall_ms) => {
            Some((ChangeKind::Expire, None))
        }
        None if version.collection().is_some() => None,
        None => Some((ChangeKind::Delete, None)),
    }
}

fn unavailable(cause: impl std::fmt::Display) -> Error {
    Error::Unavailable(format!("failed to read a changed key: {cause}"))
}

async fn request<T: Send + 'static>(
    start: impl FnOnce(Done<Result<T, KvError>>),
) -> Result<T, Error> {
    let (sender, receiver) = oneshot::channel();
    start(Box::new(move |result| drop(sender.send(result))));
    receiver.await.map_err(unavailable)?.map_err(unavailable)
}

struct Watched {
    cluster: Arc<dyn Cluster>,
    keyspace: u32,
    log: Arc<dyn Transport>,
}

impl Watched {
    /// Returns the keyspace, with reads that need a majority of the owners.
    fn keyspace(&self) -> Result<Keyspace, Error> {
        let node = self.cluster.node();
        let (table, view) = (node.catalog().table(), node.view());
        let keyspace = table.all().iter().find(|it| it.id == self.keyspace);
        let keyspace = keyspace.filter(|it| !view.floors().is_dropped(it.id));
        let mut keyspace = Keyspace::clone(keyspace.ok_or(Error::Disabled)?);
        let defaults = &mut keyspace.defaults;
        let owners = majority(defaults.n.unwrap_or(view.ring().replicas));
        (defaults.r, defaults.pr, defaults.notfound_ok) = (Some(owners), owners, true);
        Ok(keyspace)
    }

    /// Returns the changes of `records`. Lowers `through` if they exceed the page.
    async fn changes(
        &self,
        records: &[Record],
        read: &Read,
        through: &mut Position,
    ) -> Result<Vec<Change>, Error> {
        let limit = read.max_bytes.div_ceil(MIN_CHANGE_BYTES).max(1);
        let (selected, floor) = select(records, read, limit)?;
        let (mut changes, mut bytes) = (Vec::<Change>::new(), 0);
        while changes.len() < selected.len() {
            let fitting = changes.len() * ((read.max_bytes - bytes) / bytes.max(1)).clamp(1, 16);
            let end = changes.len() + fitting.clamp(FIRST_READ_KEYS, MAX_READ_KEYS);
            let chunk = &selected[changes.len()..end.min(selected.len())];
            let states = match (self.resolve(chunk, floor).await, changes.last()) {
                (Err(_), Some(last)) => {
                    *through = last.position;
                    break;
                }
                (states, _) => states?,
            };
            for mut change in chunk.iter().cloned() {
                if change.kind == ChangeKind::Put {
                    (change.kind, change.value) = states[&change.key].clone();
                }
                let position = change.position;
                bytes += MIN_CHANGE_BYTES
                    .max(change.key.len() + change.value.as_ref().map_or(0, Bytes::len));
                changes.push(change);
                if bytes >= read.max_bytes {
                    *through = position;
                    return Ok(changes);
                }
            }
        }
        Ok(changes)
    }

    /// Reads the keys of `changes`.
    async fn resolve(
        &self,
        changes: &[Change],
        floor: u64,
    ) -> Result<BTreeMap<Bytes, KeyState>, Error> {
        let keyspace = self.keyspace()?;
        let puts = changes.iter().filter(|it| it.kind == ChangeKind::Put);
        let keys = BTreeSet::from_iter(puts.map(|it| keyspace.locate(&it.key).1));
        let heads = self
            .cluster
            .read(self.keyspace, keys.iter().cloned().collect());
        let mut heads = BTreeMap::from_iter(heads.await.map_err(unavailable)?);
        let (mut states, mut reads) = (BTreeMap::new(), Vec::new());
        let wall_ms = self.cluster.node().wall_ms();
        for store_key in keys {
            let key = store_key.slice(HEADER_BYTES..);
            let head = heads.remove(&store_key).map(Object::decode).transpose();
            let Some(head) = head.map_err(unavailable)?.and_then(|it| it.above(floor)) else {
                states.insert(key, (ChangeKind::Delete, None));
                continue;
            };
            match state_of(&head, wall_ms) {
                Some(state) => drop(states.insert(key, state)),
                None => {
                    reads.push(self.read_elements(&keyspace, key, head.version().is_text(), floor))
                }
            }
        }
        states.extend(try_join_all(reads).await?);
        // The keys of a keyspace that was replaced meanwhile would appear deleted.
        self.keyspace().map(|_| states)
    }

    async fn read_elements(
        &self,
        keyspace: &Keyspace,
        key: Bytes,
        is_text: bool,
        floor: u64,
    ) -> Result<(Bytes, KeyState), Error> {
        let node = self.cluster.node();
        if node.view().floors().of(keyspace.id) < floor {
            return Err(unavailable("this node has not learned of a flush yet"));
        }
        let (exists, value) = if is_text && keyspace.strings == StringMode::Counted {
            let got = request(|done| {
                node.keys()
                    .get(keyspace, &key, &GetOptions::default(), done)
            })
            .await?;
            let sum = got.object.and_then(|it| it.read(node.wall_ms()).cloned());
            (sum.is_some(), sum)
        } else {
            let reader = node.collection_reader();
            let read =
                request(|done| reader.read(keyspace, &key, ElementSelection::Any, done)).await?;
            (read.what != KeyType::Nothing, None)
        };
        let kind = if exists {
            ChangeKind::Put
        } else {
            ChangeKind::Delete
        };
        Ok((key, (kind, value)))
    }
}

impl Transport for Watched {
    fn call(&self, endpoint: Endpoint, slot: u16, body: Bytes) -> Pending<'_, Bytes> {
        let (Endpoint::Log, Ok(mut request)) = (endpoint, decode::<LogRequest>(&body)) else {
            return self.log.call(endpoint, slot, body);
        };
        let Op::Read(
            unfiltered @ Read {
                filter: Some(_), ..
            },
        ) = &mut request.op
        else {
            return self.log.call(endpoint, slot, body);
        };
        let read = unfiltered.clone();
        // Small entries fill a page of changes long before a page of records.
        (unfiltered.filter, unfiltered.max_bytes) = (None, read.max_bytes.div_ceil(4));
        Box::pin(async move {
            let reply = self.log.call(endpoint, slot, encode(&request)).await?;
            let mut reply: Result<LogReply, Error> = decode(&reply)?;
            if let Ok(LogReply(
                _,
                Output::Page {
                    records,
                    changes,
                    through,
                },
                _,
            )) = &mut reply
            {
                *changes = self
                    .changes(&std::mem::take(records), &read, through)
                    .await?;
            }
            Ok(encode(&reply))
        })
    }

    fn sleep(&self, ms: u64) -> BoxFuture<'_, ()> {
        self.log.sleep(ms)
    }

    fn now_ms(&self) -> u64 {
        self.log.now_ms()
    }
}

#[cfg(test)]
mod tests;
