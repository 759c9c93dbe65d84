//! Shrinks the counters that have many more elements than the cluster has members.
//!
//! The node whose increment finds such a counter takes these steps; `cutoff` has their rules.
//!
//! 1. It stores a cutoff on all owners, and reads the elements up to it from all owners.
//! 2. It waits until all members are up and have no hints for the partition.
//! 3. It waits longer than an increment may take, and then for that condition again.
//! 4. It reads the same elements again. If none has changed, it writes the new base value.
//!
//! **Invariant:** every increment that is ever acknowledged for an element up to the cutoff is in
//! the last read. Any step may fail, or run on several nodes. The next increment then starts again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_messages::message::VnodeId;
use rkv_quorum::object::Object;
use rkv_quorum::outcome::PutOutcome;
use rkv_quorum::policy::{GetOptions, PutOptions};
use rkv_quorum::put::WriteOp;
use rkv_ring::{Slot, WITH_COUNTER_CUTOFFS};
use rkv_vnode::Fault;

use super::{TEXT, cutoff};
use crate::clock::ClockGuard;
use crate::collections::read::{CollectionReader, ElementQuery};
use crate::collections::{ElementSelection, KeyRead, element_location, key_location};
use crate::coordinate::KeyLocation;
use crate::environment::Done;
use crate::error::KvError;
use crate::keyspace::Keyspace;
use crate::local_node::LocalNode;
use crate::replica::KV;
use crate::store::RecordStore;

/// The number of elements beyond one per member at which a counter is consolidated. A consolidation
/// leaves two.
const SPARE_ELEMENTS: usize = 4;
/// Maximum number of counters in progress.
const MAX_COUNTERS: usize = 4_096;
/// The interval between two reviews, and the number of counters whose requests start in each.
const REVIEW_INTERVAL_MS: u64 = 250;
const STEPS_PER_REVIEW: usize = 64;
/// The time after which a counter is given up, beyond the wait of step 3.
const GIVE_UP_MS: u64 = 60_000;

/// The elements up to a cutoff, as step 1 has read them.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Cut {
    cutoff: u64,
    elements: Vec<(Bytes, Bytes)>,
    newest: u64,
}

impl Cut {
    fn of(cutoff: u64, key_read: &KeyRead) -> Cut {
        Cut {
            cutoff,
            elements: key_read.parts.clone(),
            newest: key_read.newest,
        }
    }
}

/// The step that follows the next wait.
enum Stage {
    Cut,
    WaitForIncrements(Cut),
    Replace(Cut),
    /// A request is in flight, or the attempt has ended and the next must wait.
    Idle,
}

/// A counter in progress.
struct Attempt {
    counter: Arc<Counter>,
    stage: Stage,
    /// The stage ends once the partition has had no hints after this monotonic time.
    quiet_after_ms: u64,
    until_ms: u64,
}

struct Counter {
    keyspace: Keyspace,
    key: Bytes,
    location: KeyLocation,
}

component! {
    /// Consolidates counters in the background.
    pub(crate) struct Consolidator {
        node: Arc<LocalNode>,
        clock: Arc<ClockGuard>,
        records: Arc<RecordStore>,
        reader: Arc<CollectionReader>,
    }
    state {
        /// By store key. A review is scheduled unless it is `None`.
        attempts: Mutex<Option<BTreeMap<Bytes, Attempt>>>,
        /// Whether to allow no spare elements, and to repeat a failed attempt sooner.
        is_eager: AtomicBool,
        completed: AtomicU64,
    }
}

impl Consolidator {
    /// Returns the time within which an increment must be acknowledged.
    pub(super) fn max_increment_ms(&self) -> u64 {
        self.node.host().vnode_settings().void_after_ms
    }

    /// Returns the time after which an attempt is given up, and the next may start.
    fn attempt_ms(&self) -> u64 {
        match self.is_eager.load(Ordering::Relaxed) {
            true => 5 * self.max_increment_ms(),
            false => GIVE_UP_MS + 2 * self.max_increment_ms(),
        }
    }

    /// Returns whether the counter in `key_read` has enough elements to be consolidated.
    pub(super) fn is_oversized(&self, key_read: &KeyRead) -> bool {
        let members = self.node.host().view_now().ring().members.len();
        match self.is_eager.load(Ordering::Relaxed) {
            true => key_read.parts.len() >= members,
            false => key_read.parts.len() > members + SPARE_ELEMENTS,
        }
    }

    pub(super) fn set_eager(&self) {
        self.is_eager.store(true, Ordering::Relaxed);
    }

    pub(super) fn completed(&self) -> u64 {
        self.completed.load(Ordering::Relaxed)
    }

    /// Starts to consolidate the counter `key`, unless that is in progress or many others are.
    pub(super) fn request(self: &Arc<Self>, keyspace: &Keyspace, key: &Bytes) {
        let (location, now_ms) = (key_location(keyspace, key), self.node.now_ms());
        let mut attempts = self.attempts.lock();
        let attempts = attempts.get_or_insert_with(|| {
            self.review_at(now_ms);
            BTreeMap::new()
        });
        if attempts.len() < MAX_COUNTERS {
            attempts
                .entry(location.key.clone())
                .or_insert_with(|| Attempt {
                    counter: Arc::new(Counter {
                        keyspace: keyspace.clone(),
                        key: key.clone(),
                        location,
                    }),
                    stage: Stage::Cut,
                    quiet_after_ms: now_ms,
                    until_ms: now_ms + self.attempt_ms(),
                });
        }
    }

    fn review_at(self: &Arc<Self>, due_ms: u64) {
        self.node
            .defer(self, move |this| match this.node.now_ms() < due_ms {
                true => this.review_at(due_ms),
                false => this.review(),
            });
    }

    /// Advances the counters whose wait has ended.
    fn review(self: &Arc<Self>) {
        let (now_ms, mut steps) = (self.node.now_ms(), Vec::new());
        let mut state = self.attempts.lock();
        let attempts = state.get_or_insert_default();
        attempts.retain(|_, attempt| now_ms < attempt.until_ms);
        for attempt in attempts.values_mut() {
            let is_waiting =
                !matches!(attempt.stage, Stage::Idle) && steps.len() < STEPS_PER_REVIEW;
            if !is_waiting || self.quiet_ms(&attempt.counter) <= Some(attempt.quiet_after_ms) {
                continue;
            }
            match std::mem::replace(&mut attempt.stage, Stage::Idle) {
                Stage::WaitForIncrements(cut) => {
                    // Other nodes measure the time with their own clocks.
                    attempt.quiet_after_ms = now_ms + self.max_increment_ms() / 4 * 5;
                    attempt.stage = Stage::Replace(cut);
                }
                Stage::Replace(cut) => steps.push((attempt.counter.clone(), Some(cut))),
                Stage::Cut | Stage::Idle => steps.push((attempt.counter.clone(), None)),
            }
        }
        match attempts.is_empty() {
            true => *state = None,
            false => self.review_at(now_ms + REVIEW_INTERVAL_MS),
        }
        drop(state);
        for (counter, cut) in steps {
            match cut {
                None => self.choose_cutoff(counter),
                Some(cut) => self.replace(counter, cut),
            }
        }
    }

    /// Returns the last time at which the counter's partition is known to have had no hints. `None`
    /// if there is none, or if a writer may ignore a cutoff.
    fn quiet_ms(&self, counter: &Counter) -> Option<u64> {
        let view = self.node.view();
        let ring = view.ring();
        let has_known_writers = ring.writes_in_timestamp_order()
            && !ring.is_shared(counter.keyspace.id)
            && self.records.all_members_support(WITH_COUNTER_CUTOFFS);
        let partition = ring.partition_of(Slot::of(&counter.key));
        let vnode_id = VnodeId {
            service: KV,
            partition,
        };
        has_known_writers.then(|| self.node.host().poll_quiet_ms(vnode_id))?
    }

    fn choose_cutoff(self: &Arc<Self>, counter: Arc<Counter>) {
        self.read(counter, u64::MAX, |this, counter, key_read| {
            if !this.is_oversized(&key_read) {
                return this.forget(&counter);
            }
            if let Some(cutoff) = cutoff::choose(&key_read, this.clock.reading()) {
                this.store_cutoff(counter, cutoff);
            }
        });
    }

    fn store_cutoff(self: &Arc<Self>, counter: Arc<Counter>, cutoff: u64) {
        let (name, object) = cutoff::element(cutoff, self.clock.next_stamp());
        let location = element_location(&counter.keyspace, &counter.key, TEXT, &name);
        self.merge(counter, location, object, move |this, counter| {
            this.read(counter, cutoff, move |this, counter, key_read| {
                let mut attempts = this.attempts.lock();
                if let Some(attempt) = attempts
                    .as_mut()
                    .and_then(|it| it.get_mut(&counter.location.key))
                {
                    attempt.stage = Stage::WaitForIncrements(Cut::of(cutoff, &key_read));
                    attempt.quiet_after_ms = this.node.now_ms();
                }
            });
        });
    }

    fn replace(self: &Arc<Self>, counter: Arc<Counter>, cut: Cut) {
        self.read(counter, cut.cutoff, move |this, counter, mut key_read| {
            if this.node.host().fault() == Fault::CutoffIgnored {
                key_read.parts = cut.elements;
            } else if Cut::of(cut.cutoff, &key_read) != cut {
                return this.forget(&counter);
            }
            if let Some(base) = cutoff::base_value(&key_read, cut.cutoff, this.clock.reading()) {
                let location = counter.location.clone();
                this.merge(counter, location, base, |this, counter| {
                    this.completed.fetch_add(1, Ordering::Relaxed);
                    this.forget(&counter);
                });
            }
        });
    }

    /// Lets the next increment start another attempt, without waiting for this one's deadline.
    fn forget(&self, counter: &Counter) {
        if let Some(attempts) = &mut *self.attempts.lock() {
            attempts.remove(&counter.location.key);
        }
    }

    /// Returns the number of the counter's owners.
    fn owners(&self, counter: &Counter) -> Option<u32> {
        let n = counter.keyspace.defaults.n;
        Some(n.unwrap_or_else(|| self.node.view().ring().replicas).into())
    }

    /// Reads the elements up to a version from all owners. Calls `then` only if that succeeds.
    fn read(
        self: &Arc<Self>,
        counter: Arc<Counter>,
        up_to_version: u64,
        then: impl FnOnce(&Arc<Self>, Arc<Counter>, KeyRead) + Send + 'static,
    ) {
        let owners = self.owners(&counter);
        let options = GetOptions {
            r: owners,
            pr: owners,
            ..GetOptions::default()
        };
        let query = ElementQuery {
            up_to_version: Some(up_to_version),
            ..ElementSelection::All.into()
        };
        let (this, own) = (self.clone(), counter.clone());
        let done = Box::new(move |key_read: Result<KeyRead, KvError>| {
            if let Some(key_read) = key_read.ok().filter(|it| !it.is_partial) {
                then(&this, own, key_read);
            }
        });
        (self.reader).read_elements(&counter.keyspace, &counter.key, query, &options, done);
    }

    /// Merges `object` into all owners. Calls `then` only if that succeeds.
    fn merge(
        self: &Arc<Self>,
        counter: Arc<Counter>,
        location: KeyLocation,
        object: Object,
        then: impl FnOnce(&Arc<Self>, Arc<Counter>) + Send + 'static,
    ) {
        let (view, owners) = (self.node.view(), self.owners(&counter));
        let options = PutOptions {
            w: owners,
            pw: owners,
            ..PutOptions::default()
        };
        let Ok(policy) =
            (self.records).put_policy(&view, &counter.keyspace, &counter.key, 0, &options)
        else {
            return;
        };
        let this = self.clone();
        let done: Done<Result<PutOutcome, KvError>> = Box::new(move |put| {
            if put.is_ok() {
                then(&this, counter);
            }
        });
        let write = (WriteOp::Merge(object), self.clock.next_stamp());
        self.records.start_put_at(location, write, policy, done);
    }
}
