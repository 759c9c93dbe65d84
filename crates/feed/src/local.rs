//! Implements [`Replicas`] on the vnodes of this node.

mod fetch;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::channel::oneshot;
use parking_lot::Mutex;
use rkv_changes::Error;
use rkv_changes::quorum::Entry;
use rkv_kv::NodeCore;
use rkv_kv::replica::KV;
use rkv_ring::{NodeName, Partition, RingId, SLOTS, Slot};
use rkv_storage::fetch::Read;
use rkv_storage::{Done, Space, Store, StoreKey};
use rkv_vnode::actor::{LockedReplica, MarkedEntries};
use rkv_vnode::{Host, View};

use self::fetch::{fetch, fetch_first, lookups};
use crate::reaped::without_reaped;
use crate::{Backlog, EntryPage, Export, LogLimits, Pending, Replicas, Ticket};

/// Limits on the work for one page of a scan.
const SCAN_BYTES: usize = 1 << 20;
const SCAN_SEEKS: usize = 64;
const ENTRIES_PER_SEEK: usize = 64;
/// The most marks that an export takes from one replica, which is locked meanwhile.
const MAX_EXPORTED_MARKS: usize = 1_024;

/// Set in the keyspace number of an element's store key.
const ELEMENT_BIT: u32 = 1 << 31;
/// The start of the store key of every entry.
const PREFIX: [u8; 2] = [Space::Data as u8, KV.0];

/// Returns the replicas of `node`.
pub fn local_replicas(node: Arc<NodeCore>) -> Arc<dyn Replicas> {
    Arc::new(LocalReplicas(node.host().clone(), Mutex::default()))
}

/// By keyspace, the ring and [`Host::mark_changes`] before the last export that found no mark.
type IdleExports = BTreeMap<u32, (RingId, u64)>;

struct LocalReplicas(Arc<Host>, Mutex<IdleExports>);

fn unavailable(cause: impl ToString) -> Error {
    Error::Unavailable(cause.to_string())
}

/// Makes what was read or written in several replicas durable, with one sync.
struct SyncBarrier<'a> {
    store: &'a dyn Store,
    /// The store's generation before the first read.
    generation: u64,
    results: Vec<oneshot::Receiver<Result<(), rkv_storage::Error>>>,
}

impl<'a> SyncBarrier<'a> {
    fn new(host: &'a Host) -> SyncBarrier<'a> {
        SyncBarrier {
            store: &**host.store(),
            generation: host.store().life(),
            results: Vec::new(),
        }
    }

    fn callback(&mut self) -> Done {
        let (sender, receiver) = oneshot::channel();
        self.results.push(receiver);
        Box::new(move |result| drop(sender.send(result)))
    }

    fn include(&mut self, replica: &mut LockedReplica<'_>) {
        replica.after_writes(self.callback());
    }

    /// An entry without a mark has been exported, so it was synced before.
    fn include_if_marked(&mut self, replica: &mut LockedReplica<'_>, entries: &[Entry]) {
        if entries.iter().any(|it| replica.may_be_marked(&it.0)) {
            self.include(replica);
        }
    }

    async fn wait(mut self) -> Result<(), Error> {
        let store = self.store;
        if !self.results.is_empty() && !store.is_volatile() {
            store.sync(self.callback());
            // This fails if the store has lost inline writes.
            store.land(self.generation, self.callback());
        }
        for result in self.results {
            result.await.map_err(unavailable)?.map_err(unavailable)?;
        }
        Ok(())
    }
}

/// Returns the slot of a store key or cursor.
fn slot_of(key: &[u8]) -> Option<u16> {
    let slot = u16::from_be_bytes(*key.strip_prefix(&PREFIX)?.first_chunk()?);
    (slot < SLOTS).then_some(slot)
}

fn partition_of(view: &View, key: &[u8]) -> Result<Partition, Error> {
    let slot = slot_of(key).ok_or_else(|| Error::Failed("malformed store key".to_owned()))?;
    Ok(view.ring().partition_of(Slot(slot)))
}

fn by_partition<T>(
    view: &View,
    items: impl IntoIterator<Item = T>,
    key: impl Fn(&T) -> &Bytes,
) -> Result<BTreeMap<Partition, Vec<T>>, Error> {
    let mut groups = BTreeMap::<_, Vec<T>>::new();
    for item in items {
        groups
            .entry(partition_of(view, key(&item))?)
            .or_default()
            .push(item);
    }
    Ok(groups)
}

/// Returns the lowest store key with a slot and a keyspace number, or `None` after the last slot.
fn first_key(slot: u16, number: u32) -> Option<Bytes> {
    let key = [
        &PREFIX[..],
        &slot.to_be_bytes(),
        &number.to_be_bytes(),
        &[0; 6],
    ]
    .concat();
    (slot < SLOTS).then(|| key.into())
}

/// Returns the lowest key from `from` on that can belong to `keyspace`.
fn seek(from: Bytes, keyspace: u32) -> Option<Bytes> {
    if StoreKey::keyspace_of(&from) == Some(keyspace) {
        return Some(from);
    }
    let slot = slot_of(&from)?;
    let starts = [
        (slot, keyspace),
        (slot, keyspace | ELEMENT_BIT),
        (slot + 1, keyspace),
    ];
    starts
        .into_iter()
        .filter_map(|(slot, number)| first_key(slot, number))
        .find(|it| *it >= from)
}

impl LocalReplicas {
    fn view_of(&self, ring: RingId) -> Result<Arc<View>, Error> {
        let view = Some(self.0.view()).filter(|it| it.id() == ring);
        view.ok_or_else(|| unavailable("the ring has changed"))
    }

    /// Returns how many of a replica's due marks an export may take. On a slow disk, it fetches
    /// their entries, up to about `max_bytes`.
    async fn prepare_export(
        &self,
        view: &View,
        partition: Partition,
        keyspace: u32,
        min_age_ms: u64,
        max_bytes: usize,
    ) -> usize {
        let store = &**self.0.store();
        if store.fetcher().is_none() {
            return MAX_EXPORTED_MARKS;
        }
        let keys = self.0.with_replica(view, partition, |replica| {
            let due = replica.due_keys(keyspace, min_age_ms);
            Vec::from_iter(due.take(MAX_EXPORTED_MARKS).cloned())
        });
        fetch_first(store, &keys.unwrap_or_default(), max_bytes).await
    }

    /// Reads a page of the partition that contains `from`. The replica is locked for one seek at a
    /// time.
    async fn scan_replica(
        &self,
        view: &View,
        keyspace: u32,
        from: Bytes,
        barrier: &mut SyncBarrier<'_>,
    ) -> Result<EntryPage, Error> {
        let partition = partition_of(view, &from)?;
        let slots = view.ring().partitions.slots(partition);
        let (end, (_, end_key)) = (slots.end() + 1, StoreKey::range(Space::Data, KV.0, slots));
        let not_serving = || unavailable(format!("partition {partition} is not serving"));
        let is_readable = self
            .0
            .with_replica(view, partition, |it| it.is_readable(view.id()));
        if is_readable != Some(true) {
            return Err(not_serving());
        }
        let (mut entries, mut next, mut bytes) = (Vec::new(), seek(from, keyspace), 0);
        for _ in 0..SCAN_SEEKS {
            let Some(from) = next.take_if(|it| bytes < SCAN_BYTES && slot_of(it) < Some(end))
            else {
                break;
            };
            let max_bytes = SCAN_BYTES - bytes;
            let reads = || vec![Read::page(&from, &end_key, ENTRIES_PER_SEEK, max_bytes)];
            fetch(barrier.store, reads).await;
            let page = self.0.with_replica(view, partition, |replica| {
                let read = || replica.page(&from, ENTRIES_PER_SEEK, max_bytes);
                let mut page = replica.is_readable(view.id()).then(read)?;
                if let Ok(page) = &mut page {
                    bytes += page
                        .entries
                        .iter()
                        .map(|it| it.0.len() + it.1.len())
                        .sum::<usize>();
                    (page.entries).retain(|(key, _)| StoreKey::keyspace_of(key) == Some(keyspace));
                    barrier.include_if_marked(replica, &page.entries);
                }
                Some(page)
            });
            let page = page
                .flatten()
                .ok_or_else(not_serving)?
                .map_err(unavailable)?;
            entries.extend(page.entries);
            next = page
                .next
                .map_or_else(|| first_key(end, keyspace), |it| seek(it, keyspace));
        }
        Ok(EntryPage { entries, next })
    }
}

impl Replicas for LocalReplicas {
    fn export(&self, keyspace: u32, min_age_ms: Vec<u64>, max_bytes: usize) -> Pending<'_, Export> {
        Box::pin(async move {
            let (host, view) = (&self.0, self.0.view());
            let (mut barrier, mut export) = (SyncBarrier::new(host), Export::default());
            export.ticket.issued_ms = host.monotonic_ms();
            let state = (view.id(), host.mark_changes());
            if self.1.lock().get(&keyspace) == Some(&state) {
                return Ok(export);
            }
            let (mut due, mut marked, mut is_idle) = (Vec::new(), MarkedEntries::default(), true);
            for (partition, min_ms) in view.ring().partitions.partitions().zip(&min_age_ms) {
                if !view.owns(partition) {
                    continue;
                }
                let age_ms = host.with_replica(&view, partition, |it| it.oldest_age_ms(keyspace));
                is_idle &= age_ms == Some(None);
                if let Some(age_ms) = age_ms.flatten().filter(|it| it >= min_ms) {
                    due.push((Reverse(age_ms), partition, *min_ms));
                }
            }
            // The caller may have had a ring with fewer partitions.
            if is_idle && min_age_ms.len() == usize::from(view.ring().partitions.get()) {
                self.1.lock().insert(keyspace, state);
            }
            due.sort_unstable();
            for (_, partition, min_ms) in due {
                let room = max_bytes.saturating_sub(marked.bytes);
                let max_marks =
                    (self.prepare_export(&view, partition, keyspace, min_ms, room)).await;
                let has_more = host.with_replica(&view, partition, |replica| {
                    barrier.include(replica);
                    replica.export(keyspace, min_ms, max_marks, max_bytes, &mut marked)
                });
                export.has_more |= has_more.transpose().map_err(unavailable)? == Some(true);
                if export.has_more && marked.bytes >= max_bytes {
                    break;
                }
            }
            barrier.wait().await?;
            export.entries.extend(marked.entries);
            for (key, (change, digest)) in marked.marks {
                export.digests.extend(digest.map(|it| (key.clone(), it)));
                export.ticket.marks.push((key, change));
            }
            Ok(export)
        })
    }

    fn ticket_for(&self, digests: &[(Bytes, u64)]) -> Ticket {
        let (view, issued_ms, mut marks) = (self.0.view(), self.0.monotonic_ms(), Vec::new());
        for (partition, digests) in by_partition(&view, digests, |it| &it.0).unwrap_or_default() {
            self.0.with_replica(&view, partition, |replica| {
                for (key, digest) in digests {
                    marks.extend(
                        replica
                            .change_with(key, *digest)
                            .map(|it| (key.clone(), it)),
                    );
                }
            });
        }
        Ticket { issued_ms, marks }
    }

    fn clear(&self, Ticket { issued_ms, marks }: Ticket) {
        let view = self.0.view();
        for (partition, marks) in by_partition(&view, marks, |it| &it.0).unwrap_or_default() {
            self.0
                .with_replica(&view, partition, |it| it.clear(&marks, issued_ms));
        }
    }

    fn backlog(&self, keyspace: u32) -> Backlog {
        let (view, mut backlog) = (self.0.view(), Backlog::default());
        for partition in view.ring().partitions.partitions() {
            let progress = self.0.with_replica(&view, partition, |it| {
                (it.oldest_age_ms(keyspace), it.lacking())
            });
            let (age_ms, lacking) =
                progress.unwrap_or_else(|| (Some(u64::MAX), vec![view.me().clone()]));
            backlog.oldest_age_ms = backlog.oldest_age_ms.max(age_ms);
            backlog.lacking.extend(lacking);
        }
        backlog
    }

    fn scan(&self, ring: RingId, keyspace: u32, from: Bytes) -> Pending<'_, EntryPage> {
        Box::pin(async move {
            let (view, mut barrier) = (self.view_of(ring)?, SyncBarrier::new(&self.0));
            let from = first_key(0, keyspace)
                .filter(|_| from.is_empty())
                .unwrap_or(from);
            let page = (self.scan_replica(&view, keyspace, from, &mut barrier)).await?;
            barrier.wait().await?;
            Ok(page)
        })
    }

    fn read(&self, ring: RingId, keys: Vec<Bytes>) -> Pending<'_, (Vec<Entry>, Vec<Partition>)> {
        Box::pin(async move {
            let reads = || keys.iter().cloned().map(Read::Key).collect();
            fetch(&**self.0.store(), reads).await;
            let (view, mut barrier) = (self.view_of(ring)?, SyncBarrier::new(&self.0));
            let (mut entries, mut failed) = (Vec::new(), Vec::new());
            for (partition, keys) in by_partition(&view, keys, |it| it)? {
                let read = self.0.with_replica(&view, partition, |replica| {
                    let mut stored = replica.is_readable(ring).then(Vec::new)?;
                    for key in keys {
                        stored.extend(replica.get(&key).ok()?.map(|entry| (key, entry)));
                    }
                    barrier.include_if_marked(replica, &stored);
                    Some(stored)
                });
                match read.flatten() {
                    Some(stored) => entries.extend(stored),
                    None => failed.push(partition),
                }
            }
            barrier.wait().await?;
            Ok((entries, failed))
        })
    }

    fn prepare_merge<'a>(&'a self, entries: &'a [Entry], has_hints: bool) -> Pending<'a, ()> {
        let reads = move || {
            let keys = || entries.iter().map(|(key, _)| key);
            let hinted = keys().filter(|key| has_hints && slot_of(key).is_some());
            let mut reads = lookups(keys());
            reads.extend(hinted.map(|key| Read::Key(StoreKey::respace(key, Space::Hint))));
            reads
        };
        Box::pin(async move {
            fetch(&**self.0.store(), reads).await;
            Ok(())
        })
    }

    fn merge(
        &self,
        ring: RingId,
        entries: Vec<Entry>,
        missing: Vec<NodeName>,
    ) -> Pending<'_, Vec<Partition>> {
        self.merge_unless_reaped(ring, entries, missing, 0)
    }

    fn merge_unless_reaped(
        &self,
        ring: RingId,
        entries: Vec<Entry>,
        missing: Vec<NodeName>,
        horizon_ms: u64,
    ) -> Pending<'_, Vec<Partition>> {
        Box::pin(async move {
            let (view, mut barrier) = (self.view_of(ring)?, SyncBarrier::new(&self.0));
            let mut failed = Vec::new();
            for (partition, entries) in by_partition(&view, entries, |it| &it.0)? {
                let merged = self.0.with_replica(&view, partition, |replica| {
                    let Some(entries) = without_reaped(replica, ring, entries, horizon_ms) else {
                        return Ok(false);
                    };
                    replica
                        .merge(ring, entries, &missing)
                        .inspect(|_| barrier.include(replica))
                });
                match merged {
                    Some(Ok(true)) => {}
                    Some(Err(full)) => return Err(Error::Failed(format!("OOM {full}"))),
                    Some(Ok(false)) | None => failed.push(partition),
                }
            }
            barrier.wait().await?;
            Ok(failed)
        })
    }

    fn prove(&self, ring: RingId, since_ms: u64) -> Result<(), String> {
        self.0.prove(ring, since_ms)
    }

    fn set_limits(&self, limits: BTreeMap<u32, LogLimits>) {
        self.0.set_log_limits(limits);
    }
}

#[cfg(test)]
mod tests;
