//! Counts the keys of the whole cluster.
//!
//! Each key is counted once, on the first live replica of its partition. The count is approximate
//! while replicas are being handed off or are catching up. A caller always gets a count that
//! started after its call, so a client sees its own writes. Callers that arrive during a count
//! share the next one. After a restart they wait until a replica of each partition has counted its
//! entries. The count of one keyspace omits slow members whose partitions the others cover.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;
use rkv_messages::message::{KeyCount, RemovalSlots, ReplicaReport, ReplicaState, Report, Span};
use rkv_ring::keyspace::group_number;
use rkv_ring::{DEFAULT_KEYSPACE, NodeName, Partition};
use rkv_vnode::View;

use crate::cluster::ClusterQueries;
use crate::environment::Done;
use crate::error::KvError;
use crate::keyspace::{Keyspace, read_watermark};
use crate::local_node::LocalNode;
use crate::replica::KV;

#[doc(hidden)]
pub use crate::compat::key_count_names::*;

/// Age at which a cached count is refreshed in the background.
const MAX_AGE_MS: u64 = 200;
/// Timeout for the members' reports.
const REPORT_TIMEOUT_MS: u64 = 1_000;
/// Maximum time that a caller waits for restarted replicas to count their entries.
const COUNTING_TIMEOUT_MS: u64 = 10_000;
/// Maximum number of keys that one command returns.
pub const MAX_KEYS: u32 = 100_000;

/// The live key counts of each partition, taken from its first live replica.
#[derive(Debug, Clone, Default)]
pub struct KeyCounts {
    at_ms: u64,
    partitions: Vec<Vec<KeyCount>>,
    /// The slots in which those counts may include emptied collections.
    removals: Vec<RemovalSlots>,
    /// The number of leading replicas among which every partition has one that has reported. A
    /// keyspace with a lower n may have uncounted keys.
    min_n: usize,
    /// Whether the counts of a partition are those of a replica that is still counting.
    is_counting: bool,
    /// Whether a member has a newer ring, and so may have omitted a keyspace that was replaced.
    has_stale_ring: bool,
    /// For each Raft group number, its key count and how many of those keys have a TTL.
    groups: BTreeMap<u64, (u64, u64)>,
    /// For each Raft group whose leader knows it, the mean expiry time of those keys.
    mean_expiry_ms: BTreeMap<u64, u64>,
    /// For each Raft group with a leader, its number of hashes with field TTLs.
    hashes_with_ttls: BTreeMap<u64, u64>,
    activity_of_peers: KeyActivity,
}

/// The totals of what replicas have done with the keys of Raft keyspaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct KeyActivity {
    /// Keys that were removed because of `maxmemory`.
    pub evicted: u64,
    /// Keys that were removed because of their TTL.
    pub expired: u64,
    /// Hash fields that were removed because of their TTL.
    pub expired_fields: u64,
    /// Keys that reads have found.
    pub hits: u64,
    /// Keys that reads have not found.
    pub misses: u64,
}

impl KeyActivity {
    /// Combines each total with its counterpart in `other`.
    pub fn combine(self, other: KeyActivity, by: fn(u64, u64) -> u64) -> KeyActivity {
        KeyActivity {
            evicted: by(self.evicted, other.evicted),
            expired: by(self.expired, other.expired),
            expired_fields: by(self.expired_fields, other.expired_fields),
            hits: by(self.hits, other.hits),
            misses: by(self.misses, other.misses),
        }
    }
}

/// The members whose reports a count waits for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Sources {
    AllMembers,
    /// The prompt members, and one of the first `n` owners of each partition. `None` means all.
    Owners {
        n: Option<u8>,
    },
}

/// The last count, and the callers waiting for the next one.
#[derive(Default)]
struct KeyCountCache {
    counts: Option<Arc<KeyCounts>>,
    in_progress: BTreeSet<Sources>,
    waiting: BTreeMap<Sources, Vec<Done<Arc<KeyCounts>>>>,
}

impl KeyCounts {
    /// Counts the keys in the members' `reports`, which were collected at `at_ms`.
    pub fn of(view: &View, reports: &BTreeMap<NodeName, Report>, at_ms: u64) -> KeyCounts {
        let report_of = |node: &NodeName, partition: Partition| {
            let mut copies = reports.get(node)?.copies.iter();
            let replica = copies.find(|c| (c.copy.service, c.copy.partition) == (KV, partition))?;
            let counts = !matches!(
                replica.state,
                ReplicaState::Receiving | ReplicaState::Draining
            );
            counts.then_some(replica)
        };
        let lacks_keys = |replica: &ReplicaReport| {
            replica.counting || replica.state == ReplicaState::CatchingUp && !replica.whole
        };
        let best = |partition| {
            let row = view.ring().row(partition).iter();
            let reported = row.filter_map(|node| report_of(node, partition));
            reported.min_by_key(|replica| {
                (
                    lacks_keys(replica),
                    replica.state == ReplicaState::CatchingUp,
                )
            })
        };
        let replicas: Vec<_> = view.ring().partitions.partitions().map(best).collect();
        let first_reported = |partition| {
            let mut row = view.ring().row(partition).iter();
            let position = row.position(|node| reports.contains_key(node));
            position.map_or(usize::MAX, |position| position + 1)
        };
        let min_n = view
            .ring()
            .partitions
            .partitions()
            .map(first_reported)
            .max();
        let live = |replica: &Option<&ReplicaReport>| replica.map_or(Vec::new(), by_keyspace);
        let mut groups = BTreeMap::<u64, (u64, u64)>::new();
        let (mut mean_expiry_ms, mut hashes_with_ttls) = (BTreeMap::new(), BTreeMap::new());
        for report in reports.values().flat_map(|report| &report.groups) {
            let mean = report.led.as_ref().and_then(|led| led.mean_expiry_ms);
            mean_expiry_ms.extend(mean.map(|mean| (report.group.number, mean)));
            if report.led.is_some() {
                hashes_with_ttls.insert(report.group.number, report.memory.hashes_with_ttls);
            }
            let (keys, ending) = groups.entry(report.group.number).or_default();
            *keys = report.keys.max(*keys);
            *ending = report.led.as_ref().map_or(*ending, |led| led.ending);
        }
        let mut activity_of_peers = KeyActivity::default();
        let peers = reports.iter().filter(|(node, _)| *node != view.me());
        for report in peers.flat_map(|(_, report)| &report.groups) {
            activity_of_peers.evicted += report.memory.evicted_keys;
            activity_of_peers.expired += report.memory.expired_keys;
            activity_of_peers.expired_fields += report.memory.expired_fields;
            activity_of_peers.hits += report.memory.hits;
            activity_of_peers.misses += report.memory.misses;
        }
        KeyCounts {
            at_ms,
            partitions: replicas.iter().map(live).collect(),
            removals: Vec::from_iter(
                replicas
                    .iter()
                    .flatten()
                    .flat_map(|it| &it.removals)
                    .copied(),
            ),
            min_n: min_n.unwrap_or(0),
            is_counting: replicas.iter().flatten().any(|replica| lacks_keys(replica)),
            has_stale_ring: reports
                .values()
                .filter_map(|report| report.ring)
                .any(|ring| ring.supersedes(&view.id())),
            groups,
            mean_expiry_ms,
            hashes_with_ttls,
            activity_of_peers,
        }
    }

    /// Returns whether a replica of every partition has reported all its keys. If not, totals are
    /// too low.
    pub fn is_complete(&self) -> bool {
        !self.is_counting && self.partitions.iter().all(|counts| !counts.is_empty())
    }

    /// Returns the number of live keys in a keyspace, and how many of them have a TTL.
    pub fn total(&self, keyspace: u32) -> (u64, u64) {
        let counts = self.partitions.iter().flatten();
        let counts = counts.filter(|keys| keys.keyspace == keyspace);
        counts.fold((0, 0), |(live, ending), keys| {
            (live + keys.live, ending + keys.ending)
        })
    }

    /// Returns the slots in which the total of a keyspace may include emptied collections.
    pub(super) fn slots_with_removals(&self, keyspace: u32) -> impl Iterator<Item = Span> {
        let ranges = self.removals.iter();
        ranges
            .filter(move |it| it.keyspace == keyspace)
            .map(|it| it.slots)
    }

    /// Returns the partition that contains the keyspace's `nth` live key.
    pub(super) fn find(&self, keyspace: u32, mut nth: u64) -> Option<Partition> {
        for (partition, counts) in (0u16..).zip(&self.partitions) {
            let mut counts = counts.iter().filter(|keys| keys.keyspace == keyspace);
            let live = counts.next().map_or(0, |keys| keys.live);
            if nth < live {
                return Some(Partition(partition));
            }
            nth -= live;
        }
        None
    }
}

/// Returns a replica's key counts by keyspace. The count of `default` is the total minus all
/// others.
fn by_keyspace(replica: &ReplicaReport) -> Vec<KeyCount> {
    let elsewhere = replica.elsewhere.iter();
    let (live, ending) = elsewhere.fold((0, 0), |(live, ending), keys| {
        (live + keys.live, ending + keys.ending)
    });
    let default = KeyCount {
        keyspace: DEFAULT_KEYSPACE,
        live: replica.live.saturating_sub(live),
        ending: replica.ending.saturating_sub(ending),
    };
    let mut all = replica.elsewhere.clone();
    all.insert(0, default);
    all
}

/// Returns whether one of the first `n` owners of each partition has reported all its keys.
fn covers_all_partitions(view: &View, reports: &BTreeMap<NodeName, Report>, n: Option<u8>) -> bool {
    view.ring().partitions.partitions().all(|partition| {
        let owners = view.ring().row(partition).iter();
        let owners = owners.take(n.map_or(usize::MAX, usize::from));
        let reports = owners.filter_map(|node| reports.get(node));
        reports.flat_map(|report| &report.copies).any(|replica| {
            (replica.copy.service, replica.copy.partition) == (KV, partition)
                && !replica.counting
                && !matches!(
                    replica.state,
                    ReplicaState::Receiving | ReplicaState::Draining | ReplicaState::CatchingUp
                )
        })
    })
}

component! {
    /// Counts keys from the members' reports, and caches the result.
    pub struct KeyCounter {
        node: Arc<LocalNode>,
        queries: Arc<ClusterQueries>,
    }
    state {
        cache: Mutex<KeyCountCache>,
    }
}

impl KeyCounter {
    /// Calls `done` with the number of keys in `keyspace`, including emptied collections. Fails if
    /// restarted replicas do not count them in time.
    pub fn count(self: &Arc<Self>, keyspace: &Keyspace, done: Done<Result<u64, KvError>>) {
        let id = keyspace.id;
        self.complete_counts(keyspace, move |key_counts| {
            done(key_counts.map(|it| it.total(id).0))
        });
    }

    /// Returns the cached number of live keys, and how many of them have a TTL. Starts a new count
    /// if the cached one is stale.
    pub fn cached_count(self: &Arc<Self>, keyspace: &Keyspace) -> (u64, u64) {
        self.refresh_if_stale();
        let cached = self.cached_counts();
        let key_counts = cached.unwrap_or_else(|| Arc::new(self.local_counts()));
        key_counts.total(keyspace.id)
    }

    /// Like [`KeyCounter::cached_count`], for the Raft keyspace `name`.
    pub fn cached_strong_count(self: &Arc<Self>, name: &str) -> (u64, u64) {
        self.refresh_if_stale();
        let Some((key_counts, groups)) = self.cached_groups(name) else {
            return (0, 0);
        };
        let counts = key_counts.groups.range(groups).map(|(_, counts)| counts);
        counts.fold((0, 0), |all, one| (all.0 + one.0, all.1 + one.1))
    }

    /// Returns the cached mean TTL in milliseconds of the Raft keyspace's keys that have one.
    /// `None` if there are none, or if no leader knows it.
    pub fn strong_mean_ttl_ms(&self, name: &str) -> Option<u64> {
        let (key_counts, groups) = self.cached_groups(name)?;
        let (mut keys, mut sum_ms) = (0u128, 0u128);
        for (group, mean_ms) in key_counts.mean_expiry_ms.range(groups) {
            let count = u128::from(key_counts.groups.get(group)?.1);
            (keys, sum_ms) = (keys + count, sum_ms + count * u128::from(*mean_ms));
        }
        let mean_ms = u64::try_from(sum_ms.checked_div(keys)?).ok()?;
        Some(mean_ms.saturating_sub(self.node.wall_ms()))
    }

    /// Returns the cached number of the Raft keyspace's hashes that have field TTLs. `None` if
    /// the keyspace has not been counted.
    pub fn strong_hashes_with_ttls(&self, name: &str) -> Option<u64> {
        let (key_counts, groups) = self.cached_groups(name)?;
        let counts = key_counts.hashes_with_ttls.range(groups);
        Some(counts.map(|(_, count)| count).sum())
    }

    /// Returns the cached totals of the other nodes. Starts a new count if the cached one is stale.
    pub fn activity_of_peers(self: &Arc<Self>) -> KeyActivity {
        self.refresh_if_stale();
        let key_counts = self.cached_counts();
        key_counts
            .map(|it| it.activity_of_peers)
            .unwrap_or_default()
    }

    /// Returns the cached counts, and the numbers of the groups of the Raft keyspace `name`.
    fn cached_groups(&self, name: &str) -> Option<(Arc<KeyCounts>, Range<u64>)> {
        let (view, key_counts) = (self.node.view(), self.cached_counts()?);
        let (number, _) = view.ring().keyspaces.named(name)?;
        Some((key_counts, group_number(number)..group_number(number + 1)))
    }

    /// Calls `done` once the cached counts are recent, which is immediately if they already are.
    pub fn refresh(self: &Arc<Self>, done: Done<()>) {
        if !self.is_stale() {
            return done(());
        }
        // The caller may stop waiting for a member that hangs.
        self.update_local_groups();
        self.fresh_counts(Sources::AllMembers, Box::new(|_| done(())));
    }

    fn is_stale(&self) -> bool {
        let is_old = |cached: Arc<KeyCounts>| self.node.now_ms() >= cached.at_ms + MAX_AGE_MS;
        self.cached_counts().is_none_or(is_old)
    }

    fn refresh_if_stale(self: &Arc<Self>) {
        if self.is_stale() && !self.cache.lock().in_progress.contains(&Sources::AllMembers) {
            self.update_local_groups();
            self.fresh_counts(Sources::AllMembers, Box::new(|_| ()));
        }
    }

    /// Updates the cached counts of the Raft groups that have a replica on this node. The cache may
    /// be arbitrarily old, and the current caller does not wait for the other members.
    fn update_local_groups(&self) {
        let cached = self.cached_counts();
        let mut counts = cached.map_or_else(|| self.local_counts(), Arc::unwrap_or_clone);
        for report in self.node.host().report().groups {
            if report.led.is_some() {
                let hashes = report.memory.hashes_with_ttls;
                counts.hashes_with_ttls.insert(report.group.number, hashes);
            }
            let (keys, ending) = counts.groups.entry(report.group.number).or_default();
            *keys = report.keys;
            *ending = report.led.map_or(*ending, |led| led.ending).min(*keys);
        }
        self.cache.lock().counts = Some(Arc::new(counts));
    }

    fn cached_counts(&self) -> Option<Arc<KeyCounts>> {
        self.cache.lock().counts.clone()
    }

    /// Counts the local replicas only. The result is complete if this node has a replica of every
    /// partition.
    fn local_counts(&self) -> KeyCounts {
        let local = BTreeMap::from([(self.node.me().clone(), self.node.host().report())]);
        KeyCounts::of(&self.node.view(), &local, self.node.now_ms())
    }

    /// Like [`KeyCounter::finished_counts`], but fails if keys of `keyspace` may be uncounted.
    pub(super) fn complete_counts(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        done: impl FnOnce(Result<Arc<KeyCounts>, KvError>) + Send + 'static,
    ) {
        let (node, id) = (self.node.clone(), keyspace.id);
        let n = usize::from(keyspace.defaults.n.unwrap_or(u8::MAX));
        self.finished_counts(
            keyspace.defaults.n,
            Box::new(move |key_counts| {
                let watermark = read_watermark(&node.view(), id);
                done(match watermark {
                    Err(error) => Err(error),
                    Ok(_) if key_counts.is_counting => Err(KvError::Counting),
                    Ok(_) if key_counts.has_stale_ring => Err(KvError::NotListed {
                        why: "this node's ring is out of date".to_owned(),
                    }),
                    Ok(_) if key_counts.min_n > n => Err(KvError::NotListed {
                        why: "no owner of some partition has replied".to_owned(),
                    }),
                    Ok(_) => Ok(key_counts),
                });
            }),
        );
    }

    /// Counts the keyspaces with this `n`. Waits a while for replicas that are still counting,
    /// and for a newer ring that another member has.
    pub(crate) fn finished_counts(self: &Arc<Self>, n: Option<u8>, done: Done<Arc<KeyCounts>>) {
        self.await_counts(n, self.node.now_ms() + COUNTING_TIMEOUT_MS, done);
    }

    fn await_counts(self: &Arc<Self>, n: Option<u8>, until_ms: u64, done: Done<Arc<KeyCounts>>) {
        let counter = self.clone();
        self.fresh_counts(
            Sources::Owners { n },
            Box::new(move |key_counts| {
                let may_lack_keys = key_counts.is_counting || key_counts.has_stale_ring;
                match may_lack_keys && key_counts.at_ms < until_ms {
                    true => counter.node.defer(&counter, move |counter| {
                        counter.await_counts(n, until_ms, done)
                    }),
                    false => done(key_counts),
                }
            }),
        );
    }

    fn fresh_counts(self: &Arc<Self>, sources: Sources, done: Done<Arc<KeyCounts>>) {
        self.cache
            .lock()
            .waiting
            .entry(sources)
            .or_default()
            .push(done);
        self.start_count(sources);
    }

    /// Starts a count for all waiting callers. If one is in progress, the next starts when it
    /// completes.
    fn start_count(self: &Arc<Self>, sources: Sources) {
        let mut cache = self.cache.lock();
        if !cache.waiting.contains_key(&sources) || !cache.in_progress.insert(sources) {
            return;
        }
        let waiting = cache.waiting.remove(&sources).unwrap_or_default();
        drop(cache);
        let counter = self.clone();
        let counted = Box::new(move |reports| {
            let view = counter.node.view();
            let key_counts = Arc::new(KeyCounts::of(&view, &reports, counter.node.now_ms()));
            let mut cache = counter.cache.lock();
            if sources == Sources::AllMembers || view.peers_up().all(|it| reports.contains_key(it))
            {
                cache.counts = Some(key_counts.clone());
            }
            cache.in_progress.remove(&sources);
            drop(cache);
            waiting
                .into_iter()
                .for_each(|done| done(key_counts.clone()));
            counter.start_count(sources);
        });
        let Sources::Owners { n } = sources else {
            return self.queries.reports(REPORT_TIMEOUT_MS, counted);
        };
        let node = self.node.clone();
        let are_enough = move |reports: &_| covers_all_partitions(&node.view(), reports, n);
        self.queries
            .prompt_reports(REPORT_TIMEOUT_MS, are_enough, counted);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_waits_until_restarted_replicas_have_counted() {
        use bytes::Bytes;
        use rkv_quorum::{clock::Timestamp, object::Object};
        use rkv_storage::{Space, StoreKey};

        use crate::test_node;

        let (store, mut batch) = (test_node::memory_store(), rkv_storage::Batch::default());
        drop(test_node::node_core_with_store(
            &test_node::ring(),
            store.clone(),
        ));
        let (time, boot, seq) = (1, 1, 0);
        let object = Object::value(Timestamp { time, boot, seq }, Bytes::from("v"));
        for name in 0..2_000_u16 {
            let key = StoreKey::entry(Space::Data, KV.0, 0, 0, &name.to_be_bytes());
            batch.put(key, object.encode().into());
        }
        store.apply(&batch).unwrap();
        let node_core = test_node::node_core_with_store(&test_node::ring(), store);
        let (sender, receiver) = std::sync::mpsc::channel();
        let done = move |size: Result<u64, KvError>| sender.send(size.unwrap()).unwrap();
        node_core
            .key_counter()
            .count(node_core.catalog().default_keyspace(), Box::new(done));
        assert!(
            receiver.try_recv().is_err() && !node_core.key_counter().local_counts().is_complete()
        );
        (0..10).for_each(|_| node_core.tick());
        assert_eq!(receiver.try_recv(), Ok(2_000));

        // A replica that is being rebuilt has counted only the keys that it has left.
        assert!(node_core.key_counter().local_counts().is_complete());
        let mut report = node_core.host().report();
        for replica in &mut report.copies {
            (replica.state, replica.whole) = (ReplicaState::CatchingUp, false);
        }
        let reports = BTreeMap::from([(node_core.me().clone(), report)]);
        assert!(!KeyCounts::of(&node_core.view(), &reports, 0).is_complete());
    }

    #[test]
    fn partition_is_chosen_in_proportion_to_its_keys() {
        let of = |keyspace, live| KeyCount {
            keyspace,
            live,
            ending: 0,
        };
        let key_counts = KeyCounts {
            removals: Vec::new(),
            at_ms: 0,
            min_n: 1,
            is_counting: false,
            has_stale_ring: false,
            groups: BTreeMap::new(),
            mean_expiry_ms: BTreeMap::new(),
            hashes_with_ttls: BTreeMap::new(),
            activity_of_peers: KeyActivity::default(),
            partitions: [0, 2, 0, 1].map(|live| vec![of(0, live), of(3, 5)]).into(),
        };
        let found: Vec<_> = (0..4)
            .map(|nth| key_counts.find(0, nth).map(|p| p.0))
            .collect();
        assert_eq!(found, [Some(1), Some(1), Some(3), None]);
        assert_eq!((key_counts.total(0).0, key_counts.total(3).0), (3, 20));
        assert_eq!(
            (key_counts.find(3, 5), key_counts.total(9).0),
            (Some(Partition(1)), 0)
        );
    }

    #[test]
    fn report_under_a_newer_ring_is_detected() {
        use crate::test_node::{node_core, ring, with_default_replaced};

        let [old, new] = [ring(), with_default_replaced(ring())].map(|it| node_core(&it));
        let reports = BTreeMap::from([(new.me().clone(), new.host().report())]);
        assert!(KeyCounts::of(&old.view(), &reports, 0).has_stale_ring);
        assert!(!KeyCounts::of(&new.view(), &reports, 0).has_stale_ring);
    }
}
