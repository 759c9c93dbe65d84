//! Enforces `maxmemory` on the leader: times the steps of the [`Evictor`], and logs its deletions.

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::groups::MemoryReport;
use rkv_raft::{Event, Proposal, RequestId};
use rkv_resp::Protocol;
use rkv_ring::keyspace::Eviction;
use rkv_types::access::{AccessTable, KeyHash};
use rkv_types::footprint::{SizeChange, size_changes};
use rkv_types::{Counts, KeyEvent, ReadError, Write};

use super::LeaderState;
use crate::evaluate::Evaluated;
use crate::evaluate::memory_status::MemoryStatus;
use crate::evaluate::outcome::Outcome;
use crate::reclaim::eviction::{Evictor, Victim};
use crate::replica::{Replica, ReplicaContext};
use crate::request::Request;
use crate::state::State;
use crate::store::overlay::Layered;

/// The pause after a step whose deletions could not be appended.
const PAUSE_MS: u64 = 100;
/// The pause after a failed read.
const RETRY_MS: u64 = 1_000;
/// Maximum capacity of a shard's access table, which then takes 32 MiB.
const MAX_TRACKED_KEYS: usize = 3 << 19;
/// The same in a keyspace with the default settings, where it serves only OBJECT IDLETIME. The
/// table then takes 256 KiB, and stays in the CPU's cache.
const DEFAULT_TRACKED_KEYS: usize = 3 << 12;

/// The state of eviction that a node's groups share.
#[derive(Debug, Default)]
pub(crate) struct NodeEviction {
    /// No group takes a background step before this time, so the driver handles its events between
    /// any two.
    next_step_at: u64,
    /// The number of keys that this node has evicted as a leader.
    pub(crate) evicted_keys: u64,
}

/// The part of a replica's eviction state that outlasts a leadership.
#[derive(Debug, Default)]
pub(crate) struct ReplicaMemory {
    settings: Eviction,
    evicted_keys: u64,
    pub(crate) expired_keys: u64,
    pub(crate) counts: Counts,
}

impl ReplicaMemory {
    /// Adds a request to the statistics of the replica and of the node.
    #[inline]
    pub(crate) fn count(&mut self, evaluated: &Evaluated, env: &ReplicaContext<'_>) {
        self.counts += evaluated.counts;
        env.stats.add(evaluated.counts, &evaluated.script_calls);
    }
}

/// A leader's eviction state and the timing of its steps.
#[derive(Debug, Default)]
pub(crate) struct LeaderEviction {
    /// `None` without a limit.
    evictor: Option<Evictor>,
    /// `None` for a state machine.
    pub(crate) accesses: Option<Arc<AccessTable>>,
    /// Whether the request under inline evaluation comes from a client with NO-TOUCH.
    pub(crate) is_no_touch: bool,
    /// When to take the next background step.
    pub(crate) due: Option<u64>,
    paused_until: u64,
    /// The log index of the last deletions. The next background step waits until they are applied.
    appended: u64,
}

impl LeaderEviction {
    /// Accounts for an appended entry. `sizes` is `None` if its writes were not measured.
    pub(crate) fn record(&mut self, outcome: &Outcome, sizes: Option<&[SizeChange]>) {
        let Some(evictor) = &mut self.evictor else {
            return;
        };
        if outcome.empties {
            evictor.ledger.clear();
        }
        match sizes {
            Some(sizes) => evictor.ledger.record(sizes),
            None if outcome.writes.is_empty() => {}
            None => evictor.restart(),
        }
    }

    /// Forgets the accesses to expired keys.
    pub(crate) fn forget(&self, keys: &[Bytes]) {
        if let Some(accesses) = &self.accesses {
            keys.iter().for_each(|it| accesses.remove(KeyHash::of(it)));
        }
    }

    /// Creates or resizes the access table for this number of keys.
    fn size_accesses(&mut self, settings: Eviction, keys: usize, now_ms: impl Fn() -> u64) {
        let new = || Arc::new(AccessTable::new(now_ms()));
        let table = self.accesses.get_or_insert_with(new);
        let max = match settings.is_default() {
            true => DEFAULT_TRACKED_KEYS,
            false => MAX_TRACKED_KEYS,
        };
        let (wanted, is_lfu) = (
            keys.max(table.capacity()).min(max),
            settings.policy.is_lfu(),
        );
        if (wanted, is_lfu) != (table.capacity(), table.counts_frequency()) {
            *table = Arc::new(table.resized(wanted, is_lfu, now_ms()));
        }
    }
}

impl LeaderState {
    fn key_count(&self) -> u64 {
        u64::try_from(self.keys()).unwrap_or(0)
    }

    fn must_evict(&self) -> bool {
        let (evictor, is_purging) = (self.eviction.evictor.as_ref(), !self.sweep.notes.is_empty());
        !self.is_importing && evictor.is_some_and(|it| it.must_evict(self.key_count(), is_purging))
    }

    fn is_measuring(&self) -> bool {
        let evictor = self.eviction.evictor.as_ref();
        evictor.is_some_and(|it| !it.ledger.is_complete())
    }

    /// Returns whether requests that add data must wait until eviction has caught up.
    pub(crate) fn is_eviction_behind(&self) -> bool {
        let evictor = self.eviction.evictor.as_ref();
        !self.is_importing && evictor.is_some_and(|it| it.is_behind(self.key_count()))
    }

    /// Measures the writes of the leader's own entry, which is about to join the unapplied ones.
    /// `None` without a limit, or if a read fails.
    pub(crate) fn measure(&self, writes: &[Write], state: &State) -> Option<Vec<SizeChange>> {
        self.eviction.evictor.as_ref()?;
        let (layers, stored) = (&[&self.above.layer, &state.fresh], state.table());
        size_changes(&Layered { layers, stored }, writes).ok()
    }
}

impl Replica {
    /// Sets the keyspace's limit and policy.
    pub(crate) fn set_eviction(&mut self, now: u64, settings: Eviction) {
        self.memory.settings = settings;
        self.follow_eviction_settings(now);
    }

    /// Returns the status for the next evaluation.
    pub(crate) fn memory_status(&self) -> MemoryStatus {
        let settings = self.memory.settings;
        let Some((leader_state, evictor)) =
            (self.leader_state.as_ref()).and_then(|it| Some((it, it.eviction.evictor.as_ref()?)))
        else {
            return MemoryStatus {
                settings,
                ..MemoryStatus::default()
            };
        };
        MemoryStatus {
            settings,
            used_bytes: evictor.ledger.used_bytes(),
            is_out_of_memory: evictor.is_out_of_memory(leader_state.key_count()),
            is_busy: leader_state.is_measuring() || leader_state.must_evict(),
        }
    }

    pub(crate) fn memory_report(&self) -> MemoryReport {
        MemoryReport {
            used_bytes: self.memory_status().used_bytes,
            evicted_keys: self.memory.evicted_keys,
            expired_keys: self.memory.expired_keys,
            expired_fields: self.memory.counts.expired_fields,
            hits: self.memory.counts.hits,
            misses: self.memory.counts.misses,
            hashes_with_ttls: self.hashes_with_ttls().unwrap_or(0),
        }
    }

    /// Returns the table in which evaluations record their accesses; `None` on a follower.
    pub(crate) fn accesses(&self) -> Option<&Arc<AccessTable>> {
        self.leader_state.as_ref()?.eviction.accesses.as_ref()
    }

    /// Sets whether inline evaluations leave the accesses of their keys unrecorded.
    pub(crate) fn set_no_touch(&mut self, is_no_touch: bool) {
        if let Some(leader_state) = &mut self.leader_state {
            leader_state.eviction.is_no_touch = is_no_touch;
        }
    }

    /// Adapts the leader's state to the settings, the slots and the number of keys.
    pub(crate) fn follow_eviction_settings(&mut self, now: u64) {
        let Some(leader_state) = &mut self.leader_state else {
            return;
        };
        let (settings, keys) = (self.memory.settings, leader_state.key_count());
        let (eviction, slots) = (&mut leader_state.eviction, leader_state.shard.slots());
        if leader_state.has_machine {
            return *eviction = LeaderEviction::default();
        }
        eviction.size_accesses(settings, keys as usize, || self.group.log_time_ms(now));
        if settings.maxmemory == 0 {
            return eviction.evictor = None;
        }
        let new = || Evictor::new(settings, slots.clone());
        let evictor = eviction.evictor.get_or_insert_with(new);
        evictor.follow(settings, slots);
    }

    /// Prepares the evaluation of a write: evicts one batch of keys if the shard is over its limit.
    pub(crate) fn make_room(&mut self, env: &mut ReplicaContext<'_>) {
        self.follow_eviction_settings(env.now);
        let is_needed = |it: &LeaderState| {
            it.must_evict() && it.may_write() && it.eviction.paused_until <= env.now
        };
        if self.leader_state.as_ref().is_some_and(is_needed) {
            self.take_eviction_step(env);
        }
    }

    /// Sets the timer for the next background step.
    pub(crate) fn schedule_eviction(&mut self, env: &ReplicaContext<'_>) {
        self.follow_eviction_settings(env.now);
        let Some(leader_state) = &mut self.leader_state else {
            return;
        };
        let is_applied = leader_state.eviction.appended <= self.state.applied.index;
        let may_evict = is_applied && leader_state.may_write();
        let has_work = leader_state.is_measuring() || may_evict && leader_state.must_evict();
        let eviction = &mut leader_state.eviction;
        let earliest = eviction.paused_until.max(env.eviction.next_step_at);
        eviction.due = has_work.then_some(earliest);
    }

    /// Takes the next background step if it is due.
    pub(crate) fn step_eviction(&mut self, env: &mut ReplicaContext<'_>) {
        self.schedule_eviction(env);
        let due = self.leader_state.as_ref().and_then(|it| it.eviction.due);
        if due.is_some_and(|due| due <= env.now) {
            env.eviction.next_step_at = env.now + 1;
            self.take_eviction_step(env);
        }
    }

    fn take_eviction_step(&mut self, env: &mut ReplicaContext<'_>) {
        let pause = match self.choose_victims(env) {
            Ok(victims) if victims.is_empty() => return,
            Ok(victims) => self.log_evictions(victims, env).map_or(PAUSE_MS, |()| 0),
            Err(error) => {
                tracing::warn!(%error, "failed to read keys for eviction; will retry");
                RETRY_MS
            }
        };
        if let Some(leader_state) = &mut self.leader_state {
            leader_state.eviction.paused_until = env.now + pause;
        }
    }

    /// Measures the next entries or, once all are counted, returns the next victims.
    fn choose_victims(&mut self, env: &ReplicaContext<'_>) -> Result<Vec<Victim>, ReadError> {
        let Some(leader_state) = &mut self.leader_state else {
            return Ok(Vec::new());
        };
        let (keys, now_ms) = (leader_state.key_count(), self.group.log_time_ms(env.now));
        let layers = &[&leader_state.above.layer, &self.state.fresh];
        let stored = self.state.table();
        let table = Layered { layers, stored };
        let eviction = &mut leader_state.eviction;
        match (&mut eviction.evictor, &eviction.accesses) {
            (Some(evictor), Some(accesses)) if evictor.ledger.is_complete() => {
                evictor.choose(&table, accesses, keys, now_ms)
            }
            (Some(evictor), _) => evictor.ledger.step(&table).map(|()| Vec::new()),
            (None, _) => Ok(Vec::new()),
        }
    }

    /// Appends the deletion of `victims`; `None` if it cannot be appended now.
    fn log_evictions(&mut self, victims: Vec<Victim>, env: &mut ReplicaContext<'_>) -> Option<()> {
        let keys = victims.iter().map(|victim| victim.key.clone());
        let name = Bytes::from_static(b"unlink");
        let request = Request {
            protocol: Protocol::Resp2,
            commands: vec![[name].into_iter().chain(keys).collect()],
            waits_ms: None,
        };
        let mut evaluated = self.evaluate(&request, env)?.ok()?;
        let evicted = victims.into_iter().filter(|victim| !victim.has_expired);
        let evicted = Vec::from_iter(evicted.map(|victim| victim.key));
        let count = evicted.len() as u64;
        evaluated.events.retain(|event| event.name != "del");
        if env.classes.is_on() && env.classes.has(b'e') {
            let name = "evicted";
            let events = evicted.into_iter().map(|key| KeyEvent { name, key });
            evaluated.events.extend(events);
        }
        let (id, body) = (None, evaluated.outcome.encode());
        // No client waits for this proposal.
        let (request, proposal) = (RequestId(0), Proposal::Command { id, body });
        let before = self.group.last();
        self.take(env.now, Event::Propose { request, proposal });
        let index = self.group.last();
        let leader_state = self.leader_state.as_mut().filter(|_| index > before)?;
        leader_state.has_appended(index, evaluated);
        leader_state.eviction.appended = index;
        self.memory.evicted_keys += count;
        env.eviction.evicted_keys += count;
        Some(())
    }
}
