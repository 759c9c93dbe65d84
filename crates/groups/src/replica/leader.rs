//! The state that exists only on the leader, and the decisions that put entries into the log.
//!
//! The leader evaluates commands in log order, against the applied state plus the entries appended
//! since. Their writes and replies are logged, and a reply is sent when its entry commits.
//!
//! [`Leader`] sequences its components in these modules:
//!
//! - `writes`: admits, evaluates and appends requests.
//! - `blocking`: serves blocking commands.
//! - `reclaim`: deletes expired, evicted and unreferenced data.
//! - `shard_entries`: proposes splits, merges and format upgrades.
//!
//! The components:
//!
//! - `proposal_batch`: group commit.
//! - `unlogged`: the replies to requests that have changed nothing.
//! - `background_eval`: the requests that wait for a worker.
//! - `blocked_clients` and `reservations`: the queues of blocking commands.
//! - `invalidation_polls`: reports changed keys to nodes whose clients cache them.
//! - `change_retention` and `change_reads`: trim the change log, and serve its readers.
//! - `indexed_expiry` and `expiry_scan`: find expired keys, in format 2 and in format 1.
//! - `eviction`: enforces `maxmemory`.
//! - `sweep`: purges deleted collections.
//! - `relocation`: moves renamed collections to their key's slot before a split.
//! - `shard_stats`: measures the shard.

mod background_eval;
mod blocked_clients;
mod blocking;
pub(super) mod change_reads;
mod change_retention;
mod eviction;
mod expiry_scan;
mod indexed_expiry;
mod invalidation_polls;
mod proposal_batch;
mod reclaim;
mod relocation;
mod reservations;
mod shard_entries;
pub(super) mod shard_stats;
mod sweep;
mod unlogged;
mod writes;

use std::collections::BTreeMap;
use std::sync::Arc;

use rkv_changes::mirror::protocol::MirrorState;
use rkv_changes::protocol::LogRequest;
use rkv_messages::groups::HotKey;
use rkv_raft::GroupId;
use rkv_ring::keyspace::Usage;
use rkv_types::reclaim::access::AccessTable;
use rkv_types::{BlockCache, Format, Write};

use super::context::ReplicaContext;
use super::pending::{LeaderRequest, PendingRequests};
use super::request_context::RequestContext;
use crate::evaluate::import::ImportRole;
use crate::evaluate::notifications::{self, Notification};
use crate::evaluate::outcome::Outcome;
use crate::evaluate::watches::{Changed, have_changed};
use crate::evaluate::{EvalContext, Evaluated};
use crate::job::Unapplied;
use crate::request::Request;
use crate::request::invalidations::{Cursor, InvalidationLog, Poll};
use crate::shard::Shard;
use crate::state::State;
use crate::stats::hot_keys::HotKeys;
use crate::store::overlay::{LargeRuns, Layer, Layered};
use background_eval::BackgroundEval;
use blocked_clients::BlockedClients;
use change_reads::{ChangePage, ChangeReads};
use change_retention::ChangeRetention;
use eviction::LeaderEviction;
use expiry_scan::KeyScan;
use indexed_expiry::IndexedExpiry;
use invalidation_polls::InvalidationPolls;
use proposal_batch::ProposalBatch;
use relocation::Relocation;
use shard_stats::{CountTask, ShardStats};
use sweep::Sweep;
use unlogged::UnloggedReplies;

/// A replica's leadership. It begins once all entries of earlier leaders have been applied.
pub(crate) struct Leader {
    /// Appended but unapplied writes.
    unapplied: Unapplied,
    /// The shard as of the last appended entry.
    shard: Shard,
    /// A cache of sorted set blocks as of the last appended entry.
    blocks: BlockCache,
    changed: Changed,
    /// The notifications of entries that are not applied yet, by index. The log does not have them.
    notifications: BTreeMap<u64, Vec<Notification>>,
    /// Whether the keys belong to a state machine, possibly in unapplied entries, and not to Redis.
    has_machine: bool,
    /// Whether an import is in progress as of the last appended entry; see
    /// [`crate::evaluate::import`].
    is_importing: bool,
    /// State machine commands are deferred until this time, so that all pending ones get applied.
    drains_until: u64,
    /// Whether all writes are deferred for a [snapshot](crate::export::frozen).
    is_held: bool,
    proposal_batch: ProposalBatch,
    unlogged: UnloggedReplies,
    background: BackgroundEval,
    blocked: BlockedClients,
    invalidation_polls: InvalidationPolls,
    change_retention: ChangeRetention,
    change_reads: ChangeReads,
    indexed_expiry: IndexedExpiry,
    expiry_scan: KeyScan,
    eviction: LeaderEviction,
    sweep: Sweep,
    relocation: Relocation,
    stats: ShardStats,
    hot_keys: HotKeys,
    /// Commands per second.
    load: u64,
}

impl Leader {
    pub(super) fn new(state: &State) -> Leader {
        Leader {
            unapplied: Unapplied {
                layer: Layer::default(),
                keys: state.applied.keys,
                last_id: state.applied.last_id,
            },
            shard: state.shard.clone(),
            blocks: BlockCache::default(),
            changed: Changed::since(state.applied.index),
            notifications: BTreeMap::new(),
            has_machine: state.running.is_some(),
            is_importing: state.may_be_importing(),
            drains_until: 0,
            is_held: false,
            proposal_batch: ProposalBatch::default(),
            unlogged: UnloggedReplies::default(),
            background: BackgroundEval::default(),
            blocked: BlockedClients::default(),
            invalidation_polls: InvalidationPolls::default(),
            change_retention: ChangeRetention::new(state),
            change_reads: ChangeReads::default(),
            indexed_expiry: IndexedExpiry::default(),
            expiry_scan: KeyScan::default(),
            eviction: LeaderEviction::default(),
            sweep: Sweep::default(),
            relocation: Relocation::default(),
            stats: ShardStats::default(),
            hot_keys: HotKeys::default(),
            load: 0,
        }
    }

    /// Ends the leadership, and redirects the requests that it has not appended.
    pub(super) fn end(self, pending: &mut PendingRequests, env: &mut ReplicaContext<'_>) {
        let ids = self.background.into_all().chain(self.blocked.into_all());
        let ids = ids.chain(self.proposal_batch.into_all());
        let ids = ids.chain(self.unlogged.into_all());
        let ids = ids.chain(self.change_reads.into_all());
        for id in ids.chain(self.invalidation_polls.into_all()) {
            pending.redirect(id, env);
        }
    }

    /// Returns the number of keys as of the last appended entry.
    pub(crate) fn keys(&self) -> i64 {
        self.unapplied.keys
    }

    fn key_count(&self) -> u64 {
        u64::try_from(self.keys()).unwrap_or(0)
    }

    /// Returns the data format as of the last appended entry.
    pub(super) fn format(&self) -> Format {
        self.shard.format()
    }

    pub(super) fn has_machine(&self) -> bool {
        self.has_machine
    }

    /// Returns whether a job is running, in which case nothing can be appended.
    pub(super) fn has_job(&self) -> bool {
        self.background.is_busy()
    }

    /// Sets whether all writes are deferred for a snapshot.
    pub(super) fn hold_writes(&mut self, is_held: bool) {
        self.is_held = is_held;
    }

    /// Returns whether any entry may be appended now.
    fn may_append(&self) -> bool {
        !self.has_job() && !self.is_held
    }

    /// Returns whether background writes, such as expiry, may be appended.
    pub(super) fn may_write(&self) -> bool {
        self.may_append() && self.shard.sealed.is_none()
    }

    /// Returns whether the leader may delete or move data. A mirror receives such writes from its
    /// source, and a fenced shard must stay equal to its mirror.
    fn owns_data(&self) -> bool {
        self.shard.mirror.is_writable()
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
            self.indexed_expiry.due(),
            self.eviction.due(),
        ];
        timers.into_iter().flatten().min()
    }

    pub(super) fn proposal_batch(&mut self) -> &mut ProposalBatch {
        &mut self.proposal_batch
    }

    pub(super) fn unlogged(&mut self) -> &mut UnloggedReplies {
        &mut self.unlogged
    }

    // ---- appended entries -----------------------------------------------------------------------

    /// Records an appended evaluation result.
    fn record_appended(&mut self, index: u64, evaluated: Evaluated) {
        if evaluated.outcome.empties {
            self.changed.flush(index);
            self.blocked.record_flush();
            self.stats.empty();
            self.indexed_expiry.index_mut().clear();
        }
        self.is_importing = evaluated.is_importing.unwrap_or(self.is_importing);
        if let Some(state) = &evaluated.outcome.mirror {
            self.record_mirror_step(**state);
        }
        // Blocks that the evaluation did not return may be stale.
        self.blocks = evaluated.blocks;
        self.eviction
            .record(&evaluated.outcome, evaluated.sizes.as_deref());
        self.unapplied.add(index, evaluated.outcome);
        for key in &evaluated.changed {
            self.changed.record_write(key, index);
            self.blocked.record_change(key);
        }
        if !evaluated.events.is_empty() || !evaluated.messages.is_empty() {
            let all = notifications::in_order(evaluated.events, evaluated.messages);
            self.notifications.insert(index, all);
        }
        self.sweep.add(evaluated.dropped);
        self.stats.record(&evaluated.moved);
        self.indexed_expiry.index_mut().record(&evaluated.ttls);
    }

    fn record_mirror_step(&mut self, state: MirrorState) {
        let before = std::mem::replace(&mut self.shard.mirror, state);
        if before.role != state.role {
            // Steps do not report drop markers, so the shard is searched once it is writable.
            self.sweep = Sweep::default();
        }
        if before.shift_ms != state.shift_ms {
            // The recorded accesses are in data time.
            self.eviction = LeaderEviction::default();
        }
    }

    /// Records appended writes that come from no evaluation.
    fn record_writes(&mut self, index: u64, outcome: Outcome, state: &State) {
        let measure = |table: &Layered<'_>| self.eviction.measure(table, &outcome.writes);
        let sizes = state.read_under(&self.unapplied.layer, measure);
        self.eviction.record(&outcome, sizes.as_deref());
        self.blocks.follow(&outcome.writes);
        self.unapplied.add(index, outcome);
    }

    // ---- applied entries ------------------------------------------------------------------------

    /// Takes the writes from the evaluation of the entry at `index`, which saves decoding them.
    pub(super) fn take_writes(&mut self, index: u64) -> Option<Vec<Write>> {
        self.unapplied.layer.take(index)
    }

    /// Forgets the writes up to `index`, which the applied state now has.
    pub(super) fn drop_writes_through(&mut self, index: u64) -> LargeRuns {
        self.unapplied.layer.drop_through(index)
    }

    pub(super) fn take_notifications(&mut self, index: u64) -> Option<Vec<Notification>> {
        self.notifications.remove(&index)
    }

    /// Records that an applied command of a state machine has added `keys` to a slot.
    pub(super) fn record_machine_write(&mut self, slot: u16, keys: i64) {
        self.stats.record(&[(slot, keys)]);
    }

    /// Updates a state machine's key count, which is known only once its commands are applied.
    pub(super) fn update_machine_keys(&mut self, applied_keys: i64, has_unapplied: bool) {
        if self.has_machine {
            // Unapplied entries may add keys.
            self.unapplied.keys = applied_keys.max(i64::from(has_unapplied));
        }
    }

    // ---- reads ----------------------------------------------------------------------------------

    /// Adds what only the leader knows to the context of an evaluation.
    pub(super) fn complete_context(&self, context: &mut EvalContext) {
        context.format = self.format();
        context.import = ImportRole::of_client(self.is_importing);
        self.eviction.describe(&mut context.memory, self.pressure());
    }

    /// Resolves the WATCH conditions of a request.
    pub(super) fn resolve_watches(&self, request: &mut Request, group_id: GroupId, now_ms: u64) {
        let group = (group_id.number, group_id.generation);
        request
            .resolve_watches(|token, keys| have_changed(&self.changed, group, now_ms, token, keys));
    }

    /// Returns the cache of sorted set blocks, which reflects the last appended entry.
    pub(super) fn blocks(&mut self) -> &mut BlockCache {
        &mut self.blocks
    }

    /// Returns the table in which evaluations record their accesses.
    pub(super) fn accesses(&self) -> Option<&Arc<AccessTable>> {
        self.eviction.accesses()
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
        self.hot_keys.record(now, &request.commands);
        if has_watch {
            self.changed.watch(request.keys_to_watch());
        }
    }

    /// Returns the keys with the most commands.
    pub(super) fn hot_keys(&self, now: u64) -> Vec<HotKey> {
        self.hot_keys.hottest(now)
    }

    /// Updates the load average with the commands of the last second.
    pub(super) fn measure_load(&mut self, commands: u64) {
        // Smooth it, so that one busy second does not cause a split.
        self.load = (3 * self.load + commands) / 4;
    }

    pub(super) fn shard_stats(&mut self) -> &mut ShardStats {
        &mut self.stats
    }

    /// Starts the next step of the scan that counts the shard's keys.
    pub(super) fn start_count(&mut self, now: u64, last_index: u64, state: &State) -> CountTask {
        let step = self.stats.begin_step(now, last_index, self.shard.slots());
        CountTask::new(step, &self.unapplied.layer, state)
    }

    /// Returns the shard's usage; `None` before the first full scan.
    pub(crate) fn usage(&self) -> Option<Usage> {
        Some(Usage {
            keys: self.key_count(),
            bytes: self.stats.bytes()?,
            reported_bytes: self.stats.reported_bytes(),
            load: self.load,
        })
    }

    /// Returns the slot that divides the keys most evenly; `None` if no slot divides them.
    pub(crate) fn middle(&self) -> Option<u16> {
        self.stats.middle().filter(|_| self.keys() != 0)
    }

    /// Returns the middle of the shard's slot range; `None` if it has only one slot.
    pub(crate) fn middle_of_slots(&self) -> Option<u16> {
        let slots = self.shard.slots();
        Some(slots.start.midpoint(slots.end)).filter(|at| *at > slots.start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::{Serving, arrival, request};
    use rkv_messages::groups::GroupReply;

    fn submit(leader: &mut Leader, serving: &mut Serving, request: LeaderRequest) {
        serving.with(|cx| {
            if let Some(request) = leader.admit(request, cx) {
                leader.submit(request, cx);
            }
        });
    }

    #[test]
    fn write_sees_earlier_entries_before_they_are_applied() {
        let mut serving = Serving::new();
        let (mut leader, last) = (Leader::new(&serving.state), serving.raft.last());
        submit(&mut leader, &mut serving, request(1, "set a 1"));
        submit(&mut leader, &mut serving, request(2, "rename a b"));
        submit(&mut leader, &mut serving, request(3, "set a 2"));
        assert_eq!((serving.raft.last(), leader.keys()), (last + 3, 2));
        assert_eq!(serving.node.replies(), [], "replies wait for the commit");
    }

    #[test]
    fn write_is_retried_during_a_hold_or_while_the_store_is_full() {
        let mut serving = Serving::new();
        let (mut leader, last) = (Leader::new(&serving.state), serving.raft.last());
        leader.hold_writes(true);
        submit(&mut leader, &mut serving, request(1, "set a 1"));
        leader.hold_writes(false);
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
        serving.node.limits.inline_steps = u64::MAX / 8;
        serving.node.limits.inline_time = std::time::Duration::from_secs(60);
        submit(
            &mut leader,
            &mut serving,
            request(1, &format!("sadd s {members}")),
        );
        submit(&mut leader, &mut serving, request(2, "del s"));
        assert_eq!(leader.pending_purges(), 1);
        let last = serving.raft.last();
        serving.with(|cx| leader.step_background(cx));
        serving.with(|cx| leader.step_background(cx));
        assert_eq!(serving.raft.last(), last + 1);
        serving.state.applied.index = last + 1;
        serving.with(|cx| leader.step_background(cx));
        assert_eq!(serving.raft.last(), last + 2);
    }
}
