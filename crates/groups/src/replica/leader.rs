//! The state that exists only on the leader, and the decisions that put entries into the log.
//!
//! The leader evaluates commands in log order, against the applied state plus the entries appended
//! since. Their writes and replies are logged, and a reply is sent when its entry commits.
//!
//! [`Leader`] sequences its components in these modules:
//!
//! - `writes`: evaluates and appends requests.
//! - `blocking`: serves blocking commands.
//! - `reclaim`: deletes expired, evicted and unreferenced data.
//! - `service`: runs the handler of a Raft service.
//! - `shard_entries`: proposes splits, merges and format upgrades.
//!
//! The components:
//!
//! - `dry_run`: fills the caches before a background step on a slow disk.
//! - `tail`: the state as of the last appended entry.
//! - `admission`: which writes may be logged now.
//! - `proposal_batch`: group commit.
//! - `unlogged`: the replies to requests that have changed nothing.
//! - `background_eval`: the requests that wait for a worker.
//! - `service_queue`: the requests that wait for a service's handler.
//! - `blocked_clients` and `reservations`: the queues of blocking commands.
//! - `invalidation_polls`: reports changed keys to nodes whose clients cache them.
//! - `change_retention` and `change_reads`: trim the change log, and serve its readers.
//! - `reclaimer`: what to reclaim and when. It owns these:
//!   - `indexed_expiry` and `expiry_scan`: find expired keys, in format 2 and in format 1.
//!   - `eviction`: enforces `maxmemory`.
//!   - `sweep`: purges deleted collections.
//!   - `relocation`: moves renamed collections to their key's slot before a split.
//! - `shard_stats`: measures the shard.

mod admission;
mod background_eval;
mod blocked_clients;
mod blocking;
pub(super) mod change_reads;
mod change_retention;
mod dry_run;
mod eviction;
mod expiry_scan;
mod indexed_expiry;
mod invalidation_polls;
mod proposal_batch;
mod reclaim;
mod reclaimer;
mod relocation;
mod reservations;
mod service;
mod service_queue;
mod shard_entries;
pub(super) mod shard_stats;
mod sweep;
mod tail;
mod unlogged;
mod writes;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rkv_changes::protocol::LogRequest;
use rkv_messages::groups::HotKey;
use rkv_raft::GroupId;
use rkv_ring::keyspace::Usage;
use rkv_types::BlockCache;

use super::context::ReplicaContext;
use super::pending::{LeaderRequest, PendingRequests};
use super::request_context::RequestContext;
use crate::evaluate::import::ImportRole;
use crate::evaluate::notifications::{self, Notification};
use crate::evaluate::outcome::Outcome;
use crate::evaluate::watches::{Changed, have_changed};
use crate::evaluate::{EvalContext, Evaluated};
use crate::request::Request;
use crate::request::invalidations::{Cursor, InvalidationLog, Poll};
use crate::state::State;
use crate::stats::hot_keys::HotKeys;
use crate::store::overlay::Layered;
use admission::Admission;
use background_eval::BackgroundEval;
use blocked_clients::BlockedClients;
use change_reads::{ChangePage, ChangeReads};
use change_retention::ChangeRetention;
use invalidation_polls::InvalidationPolls;
use proposal_batch::ProposalBatch;
use reclaimer::Reclaimer;
use service_queue::ServiceQueue;
use shard_stats::{CountTask, ShardStats};
use tail::LogTail;
use unlogged::UnloggedReplies;

/// A replica's leadership. It begins once all entries of earlier leaders have been applied.
pub(crate) struct Leader {
    pub(crate) tail: LogTail,
    pub(super) admission: Admission,
    pub(crate) reclaimer: Reclaimer,
    /// A cache of sorted set blocks as of the last appended entry.
    pub(super) blocks: BlockCache,
    changed: Changed,
    /// The notifications of entries that are not applied yet, by index. The log does not have them.
    notifications: BTreeMap<u64, Vec<Notification>>,
    pub(super) proposal_batch: ProposalBatch,
    pub(super) unlogged: UnloggedReplies,
    background: BackgroundEval,
    pub(crate) service: ServiceQueue,
    pub(super) blocked: BlockedClients,
    invalidation_polls: InvalidationPolls,
    change_retention: ChangeRetention,
    change_reads: ChangeReads,
    pub(super) stats: ShardStats,
    /// Shared with local reads.
    pub(super) hot_keys: Arc<Mutex<HotKeys>>,
    /// Commands per second.
    load: u64,
}

impl Leader {
    pub(super) fn new(state: &State) -> Leader {
        Leader {
            tail: LogTail::new(state),
            admission: Admission::default(),
            reclaimer: Reclaimer::default(),
            blocks: BlockCache::default(),
            changed: Changed::since(state.applied.index),
            notifications: BTreeMap::new(),
            proposal_batch: ProposalBatch::default(),
            unlogged: UnloggedReplies::default(),
            background: BackgroundEval::default(),
            service: ServiceQueue::default(),
            blocked: BlockedClients::default(),
            invalidation_polls: InvalidationPolls::default(),
            change_retention: ChangeRetention::new(state),
            change_reads: ChangeReads::default(),
            stats: ShardStats::default(),
            hot_keys: Arc::default(),
            load: 0,
        }
    }

    /// Ends the leadership, and redirects the requests that it has not appended.
    pub(super) fn end(self, pending: &mut PendingRequests, env: &mut ReplicaContext<'_>) {
        let ids = self.background.into_all().chain(self.blocked.into_all());
        let ids = ids.chain(self.service.into_all());
        let ids = ids.chain(self.proposal_batch.into_all());
        let ids = ids.chain(self.unlogged.into_all());
        let ids = ids.chain(self.change_reads.into_all());
        for id in ids.chain(self.invalidation_polls.into_all()) {
            pending.redirect(id, env);
        }
    }

    /// Returns whether a job is running, in which case nothing can be appended.
    pub(super) fn has_job(&self) -> bool {
        self.background.is_busy() || self.service.is_busy()
    }

    /// Returns whether any entry may be appended now.
    fn may_append(&self) -> bool {
        !self.has_job() && !self.admission.is_held
    }

    /// Returns whether background writes, such as expiry, may be appended.
    pub(super) fn may_write(&self) -> bool {
        self.may_append() && self.tail.shard.sealed.is_none()
    }

    /// Returns when the leader next has work of its own.
    pub(super) fn due(&self) -> Option<u64> {
        let timers = [
            self.invalidation_polls.due(),
            // The end of a job or of a snapshot's hold settles the replica.
            self.blocked.due().filter(|_| self.may_append()),
            self.change_retention.due(),
            self.change_reads.due(),
            self.proposal_batch.due(),
            self.service.due,
            self.reclaimer.expiry.due(),
            self.reclaimer.eviction.due(),
        ];
        timers.into_iter().flatten().min()
    }

    // ---- appended entries -----------------------------------------------------------------------

    /// Records an appended evaluation result.
    fn record_appended(&mut self, index: u64, evaluated: Evaluated) {
        if evaluated.outcome.empties {
            self.changed.flush(index);
            self.blocked.record_flush();
            self.stats.empty();
            self.reclaimer.expiry.index.clear();
        }
        self.tail.is_importing = evaluated.is_importing.unwrap_or(self.tail.is_importing);
        if let Some(state) = &evaluated.outcome.mirror {
            let before = std::mem::replace(&mut self.tail.shard.mirror, **state);
            self.reclaimer.record_mirror_step(before, **state);
        }
        // Blocks that the evaluation did not return may be stale.
        self.blocks = evaluated.blocks;
        let sizes = evaluated.sizes.as_deref();
        self.reclaimer.eviction.record(&evaluated.outcome, sizes);
        self.tail.unapplied.add(index, evaluated.outcome);
        for key in &evaluated.changed {
            self.changed.record_write(key, index);
            self.blocked.record_change(key);
        }
        if !evaluated.events.is_empty() || !evaluated.messages.is_empty() {
            let all = notifications::in_order(evaluated.events, evaluated.messages);
            self.notifications.insert(index, all);
        }
        self.reclaimer.sweep.add(evaluated.dropped);
        self.stats.record(&evaluated.moved);
        self.reclaimer.expiry.index.record(&evaluated.ttls);
    }

    /// Records appended writes that come from no evaluation.
    fn record_writes(&mut self, index: u64, outcome: Outcome, state: &State) {
        let measure = |table: &Layered<'_>| self.reclaimer.eviction.measure(table, &outcome.writes);
        let sizes = self.tail.read(state, measure);
        self.reclaimer.eviction.record(&outcome, sizes.as_deref());
        self.blocks.follow(&outcome.writes);
        self.tail.unapplied.add(index, outcome);
    }

    // ---- applied entries ------------------------------------------------------------------------

    pub(super) fn take_notifications(&mut self, index: u64) -> Option<Vec<Notification>> {
        self.notifications.remove(&index)
    }

    /// Records that an applied command of a state machine has added `keys` to a slot.
    pub(super) fn record_machine_write(&mut self, slot: u16, keys: i64) {
        self.stats.record(&[(slot, keys)]);
    }

    // ---- reads ----------------------------------------------------------------------------------

    /// Adds what only the leader knows to the context of an evaluation.
    pub(super) fn complete_context(&self, context: &mut EvalContext) {
        context.format = self.tail.format();
        context.import = ImportRole::of_client(self.tail.is_importing);
        self.reclaimer
            .eviction
            .describe(&mut context.memory, self.reclaimer.pressure(&self.tail));
    }

    /// Resolves the WATCH conditions of a request.
    pub(super) fn resolve_watches(&self, request: &mut Request, group_id: GroupId, now_ms: u64) {
        let group = (group_id.number, group_id.generation);
        request
            .resolve_watches(|token, keys| have_changed(&self.changed, group, now_ms, token, keys));
    }

    /// Accepts a poll that has passed the read barrier.
    pub(super) fn accept_poll(
        &mut self,
        request: LeaderRequest,
        poll: Poll,
        cx: &mut RequestContext<'_, '_>,
    ) {
        let last = cx.raft.last();
        self.changed
            .log
            .get_or_insert_with(|| InvalidationLog::new(last));
        self.invalidation_polls
            .add(cx.env.now, cx.pending.add(request), poll);
    }

    /// Accepts a request to the change log that has passed the read barrier.
    pub(super) fn accept_change_read(
        &mut self,
        request: LeaderRequest,
        read: LogRequest,
        cx: &mut RequestContext<'_, '_>,
    ) {
        self.change_reads.add(cx.pending.add(request), read, cx);
    }

    pub(super) fn finish_change_read(&mut self, page: ChangePage, cx: &mut RequestContext<'_, '_>) {
        self.change_reads
            .finish(page, &mut self.change_retention, cx);
    }

    /// Reports the applied changes to the polls and readers that wait for them, and to WATCH.
    pub(super) fn publish_changes(&mut self, cx: &mut RequestContext<'_, '_>) {
        let group_id = cx.raft.group_id();
        let applied = Cursor {
            group: (group_id.number, group_id.generation),
            index: cx.state.applied.index,
        };
        let (log, slots) = (&mut self.changed.log, cx.state.shard.bounds());
        self.invalidation_polls
            .reply(log, slots, applied, cx.pending, cx.env);
        self.changed.advance(cx.env.now, applied.index);
        let may_write = self.may_write();
        self.change_reads
            .step(&mut self.change_retention, may_write, cx);
    }

    // ---- statistics -----------------------------------------------------------------------------

    /// Records the keys of a request that has just arrived.
    pub(super) fn record_arrival(&mut self, now: u64, request: &Request, has_watch: bool) {
        self.lock_hot_keys().record(now, &request.commands);
        if has_watch {
            self.changed.watch(request.keys_to_watch());
        }
    }

    /// Returns the keys with the most commands.
    pub(super) fn hot_keys(&self, now: u64) -> Vec<HotKey> {
        self.lock_hot_keys().hottest(now)
    }

    fn lock_hot_keys(&self) -> MutexGuard<'_, HotKeys> {
        self.hot_keys.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Updates the load average with the commands of the last second.
    pub(super) fn measure_load(&mut self, commands: u64) {
        // Smooth it, so that one busy second does not cause a split.
        self.load = (3 * self.load + commands) / 4;
    }

    /// Starts the next step of the scan that counts the shard's keys.
    pub(super) fn start_count(&mut self, now: u64, last_index: u64, state: &State) -> CountTask {
        let slots = self.tail.shard.slots();
        let step = self.stats.begin_step(now, last_index, slots);
        CountTask::new(step, &self.tail.unapplied.layer, state)
    }

    /// Returns the shard's usage; `None` before the first full scan.
    pub(crate) fn usage(&self) -> Option<Usage> {
        Some(Usage {
            keys: self.tail.key_count(),
            bytes: self.stats.bytes()?,
            reported_bytes: self.stats.reported_bytes(),
            load: self.load,
        })
    }

    /// See [`ShardStats::estimated_bytes`].
    pub(super) fn estimated_bytes(&self) -> Option<u64> {
        self.stats.estimated_bytes(self.tail.key_count())
    }

    /// Returns the slot that divides the keys most evenly; `None` if no slot divides them.
    pub(crate) fn middle(&self) -> Option<u16> {
        self.stats.middle().filter(|_| self.tail.keys() != 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::Effect;
    use crate::replica::TaskOutput;
    use crate::replica::cold_requests::unless_cold;
    use crate::replica::fixtures::{Serving, TestNode, arrival, request};
    use crate::request::keyspace_commands::endpoint_name;
    use bytes::Bytes;
    use rkv_changes::mirror::protocol::{MirrorState, Step};
    use rkv_changes::{Endpoint, RecordContents};
    use rkv_messages::groups::GroupReply;
    use rkv_ring::keyspace::{Eviction, EvictionPolicy};
    use rkv_storage::fetch::{ColdStore, Fetcher};
    use rkv_types::KeyPrefix;

    fn submit(leader: &mut Leader, serving: &mut Serving, request: LeaderRequest) {
        serving.with(|cx| {
            if let Some(request) = leader.admission.admit(&leader.tail, request, cx) {
                leader.submit(request, cx);
            }
        });
    }

    /// Performs the fetches and the tasks that have been emitted, and returns the last output.
    fn run_tasks(serving: &mut Serving, store: &ColdStore) -> Option<TaskOutput> {
        let mut output = None;
        for effect in serving.node.effects() {
            if let Effect::Task(task) = effect {
                let reads = task.awaits.iter().flat_map(|it| &it.reads);
                reads.for_each(|read| store.fetch_now(read));
                if let crate::Event::TaskDone(result) = task.run(&|| false) {
                    output = Some(result.into_output());
                }
            }
        }
        store.take_cold_reads();
        output
    }

    #[test]
    fn eviction_on_a_slow_disk_reads_only_cached_entries_on_the_driver() {
        let store = ColdStore::new();
        let mut serving = Serving::on(TestNode::on(store.clone()));
        let mut leader = Leader::new(&serving.state);
        for number in 1..=20 {
            let command = format!("set key{number} {}", "x".repeat(100));
            submit(&mut leader, &mut serving, request(number, &command));
        }
        let settings = Eviction {
            maxmemory: 1_000,
            policy: EvictionPolicy::AllkeysLru,
            ..Eviction::default()
        };
        serving.with(|cx| cx.evaluator.set_eviction(settings));
        // The dry run sees only applied entries.
        serving.state.fresh = leader.tail.unapplied.layer.clone();
        store.evict_all();
        for _ in 0..20 {
            serving.node.now += 100;
            serving.with(|cx| leader.step_eviction(cx));
            assert_eq!(store.take_cold_reads(), 0);
            run_tasks(&mut serving, &store);
        }
        assert!(leader.tail.keys() < 20);
    }

    #[test]
    fn steps_of_a_mirror_on_a_slow_disk_read_only_fetched_entries() {
        let store = ColdStore::new();
        let mut serving = Serving::on(TestNode::on(store.clone()));
        serving.node.settings.limits.inline_time = std::time::Duration::from_secs(60);
        let (mut leader, last) = (Leader::new(&serving.state), serving.raft.last());
        store.evict_all();
        for revision in 0..2 {
            let contents = RecordContents {
                writes: vec![(KeyPrefix::default().head(&[revision]), None)],
                ..RecordContents::default()
            };
            let step = Step {
                slots: serving.state.shard.bounds(),
                state: MirrorState {
                    revision: revision.into(),
                    ..MirrorState::default()
                },
                requires_empty: false,
                contents: contents.encode(),
                flush_cursor: Bytes::new(),
            };
            let name = endpoint_name(Endpoint::MirrorWrite);
            let command = vec![
                name.into(),
                "0".into(),
                rkv_changes::protocol::encode(&step),
            ];
            let mut arrival = arrival(u64::from(revision) + 1, "ping", None);
            arrival.body = Request::single(command).encode();
            let (mut request, mut fetched) = (LeaderRequest::decode(arrival, 0), None);
            let request = loop {
                match serving.with(|cx| unless_cold(request, fetched.take(), Some(&leader), cx)) {
                    Some(request) => break request,
                    None => assert_eq!(store.take_cold_reads(), 0),
                }
                let Some(TaskOutput::Fetched(id, so_far)) = run_tasks(&mut serving, &store) else {
                    panic!("nothing was fetched");
                };
                (request, fetched) = (serving.pending.remove(id).unwrap(), Some(so_far));
            };
            submit(&mut leader, &mut serving, request);
            assert_eq!(store.take_cold_reads(), 0, "step {revision}");
        }
        assert_eq!(serving.raft.last(), last + 2);
    }

    #[test]
    fn write_sees_earlier_entries_before_they_are_applied() {
        let mut serving = Serving::new();
        let (mut leader, last) = (Leader::new(&serving.state), serving.raft.last());
        submit(&mut leader, &mut serving, request(1, "set a 1"));
        submit(&mut leader, &mut serving, request(2, "rename a b"));
        submit(&mut leader, &mut serving, request(3, "set a 2"));
        assert_eq!((serving.raft.last(), leader.tail.keys()), (last + 3, 2));
        assert_eq!(serving.node.replies(), [], "replies wait for the commit");
    }

    #[test]
    fn write_is_retried_during_a_hold_or_while_the_store_is_full() {
        let mut serving = Serving::new();
        let (mut leader, last) = (Leader::new(&serving.state), serving.raft.last());
        leader.admission.is_held = true;
        submit(&mut leader, &mut serving, request(1, "set a 1"));
        leader.admission.is_held = false;
        serving.space.is_local_full = true;
        submit(&mut leader, &mut serving, request(2, "set a 1"));
        assert_eq!(
            serving.node.replies(),
            [(1, GroupReply::Busy), (2, GroupReply::Busy)]
        );
        assert_eq!(serving.raft.last(), last);
    }

    #[test]
    fn end_of_leadership_redirects_blocked_requests() {
        let mut serving = Serving::new();
        let mut leader = Leader::new(&serving.state);
        let pop = LeaderRequest::decode(arrival(1, "blpop q 1", Some(1_000)), 0);
        submit(&mut leader, &mut serving, pop);
        assert_eq!(leader.due(), Some(serving.node.now + 1_000));
        leader.end(&mut serving.pending, &mut serving.node.env());
        assert_eq!(
            serving.node.replies(),
            [(1, GroupReply::NotLeader { leader: None })]
        );
    }

    #[test]
    fn deleted_collection_is_purged_one_page_at_a_time() {
        let mut serving = Serving::new();
        let mut leader = Leader::new(&serving.state);
        let members = Vec::from_iter((0..2_000).map(|it| it.to_string())).join(" ");
        serving.node.settings.limits.inline_steps = u64::MAX / 8;
        serving.node.settings.limits.inline_time = std::time::Duration::from_secs(60);
        submit(
            &mut leader,
            &mut serving,
            request(1, &format!("sadd s {members}")),
        );
        submit(&mut leader, &mut serving, request(2, "del s"));
        assert_eq!(leader.reclaimer.pending_purges(), 1);
        let last = serving.raft.last();
        serving.with(|cx| leader.step_background(cx));
        serving.with(|cx| leader.step_background(cx));
        assert_eq!(serving.raft.last(), last + 1);
        serving.state.applied.index = last + 1;
        serving.with(|cx| leader.step_background(cx));
        assert_eq!(serving.raft.last(), last + 2);
    }
}
