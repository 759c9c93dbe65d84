//! Evaluates commands on the leader, in log order, against the applied state plus the entries
//! appended since.
//!
//! Their writes and replies are logged, and a reply is sent when its entry commits. Read-only
//! requests wait for a read barrier instead.

pub(crate) mod background_eval;
pub(crate) mod blocked_clients;
pub(crate) mod change_polls;
pub(crate) mod eviction;
pub(crate) mod expiry_scan;
pub(crate) mod indexed_expiry;
pub(crate) mod proposal_batch;
pub(crate) mod relocation;
pub(crate) mod reservations;
pub(crate) mod shard_stats;
pub(crate) mod sweep;

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_messages::groups::{GroupMessage, GroupReply};
use rkv_raft::{CommandId, DedupResult, Event, Fault, Proposal, Rejection, ReplicaId, RequestId};
use rkv_ring::NodeName;
use rkv_scripts::Scripts;
use rkv_types::{BlockCache, Budget};

use super::evaluator::Attempt;
use super::leader::background_eval::BackgroundEval;
use super::leader::blocked_clients::BlockedClients;
use super::leader::change_polls::ChangePolls;
use super::leader::eviction::LeaderEviction;
use super::leader::expiry_scan::Expiry;
use super::leader::indexed_expiry::IndexedExpiry;
use super::leader::proposal_batch::ProposalBatch;
use super::leader::relocation::Relocation;
use super::leader::shard_stats::ShardStats;
use super::leader::sweep::Sweep;
use super::presence::Presence;
use super::{Replica, ReplicaContext, large_entries};
use crate::evaluate::budget;
use crate::evaluate::import::ImportRole;
use crate::evaluate::notifications::{self, Notification};
use crate::evaluate::outcome::Outcome;
use crate::evaluate::watches::{Changed, have_changed};
use crate::evaluate::{EvalContext, Evaluated, Source, evaluate_within};
use crate::job::Unapplied;
use crate::request::change_log::Poll;
use crate::request::client_writes::ClientWrites;
use crate::request::{Request, RequestTraits};
use crate::shard::Shard;
use crate::state::{Applied, State};
use crate::stats::hot_keys::HotKeys;
use crate::store::overlay::{Layer, Layered};

/// The state that exists only on the leader.
pub(super) struct LeaderState {
    /// Appended but unapplied writes.
    pub(super) above: Unapplied,
    /// A cache of sorted set blocks as of the last appended entry.
    pub(super) blocks: BlockCache,
    pub(super) changed: Changed,
    pub(super) change_polls: ChangePolls,
    /// The notifications of entries that are not applied yet, by index. The log does not have them.
    pub(super) notifications: BTreeMap<u64, Vec<Notification>>,
    pub(super) sweep: Sweep,
    pub(super) relocation: Relocation,
    pub(super) background: BackgroundEval,
    pub(super) waiting: BlockedClients,
    pub(super) proposal_batch: ProposalBatch,
    pub(super) expiry: Expiry,
    pub(super) indexed_expiry: IndexedExpiry,
    pub(super) eviction: LeaderEviction,
    /// The shard as of the last appended entry.
    pub(super) shard: Shard,
    pub(super) stats: ShardStats,
    pub(super) hot_keys: HotKeys,
    /// Commands per second.
    pub(super) load: u64,
    /// Whether the keys belong to a state machine, possibly in unapplied entries, and not to Redis.
    pub(super) has_machine: bool,
    /// Whether an import is in progress as of the last appended entry; see [`crate::evaluate::import`].
    pub(super) is_importing: bool,
    /// State machine commands are deferred until this time, so that all pending ones get applied.
    pub(super) holds_until: u64,
    /// Whether all writes are deferred for a [snapshot](crate::export::frozen).
    pub(super) is_held: bool,
}

impl LeaderState {
    pub(super) fn of(applied: &Applied, shard: &Shard) -> LeaderState {
        LeaderState {
            above: Unapplied {
                layer: Layer::default(),
                keys: applied.keys,
                last_id: applied.last_id,
            },
            blocks: BlockCache::default(),
            changed: Changed::since(applied.index),
            change_polls: ChangePolls::default(),
            notifications: BTreeMap::new(),
            sweep: Sweep::default(),
            relocation: Relocation::default(),
            background: BackgroundEval::default(),
            waiting: BlockedClients::default(),
            proposal_batch: ProposalBatch::default(),
            expiry: Expiry::default(),
            indexed_expiry: IndexedExpiry::default(),
            eviction: LeaderEviction::default(),
            shard: shard.clone(),
            stats: ShardStats::default(),
            hot_keys: HotKeys::default(),
            load: 0,
            has_machine: false,
            is_importing: false,
            holds_until: 0,
            is_held: false,
        }
    }

    /// Returns whether background writes, such as expiry, may be appended.
    pub(super) fn may_write(&self) -> bool {
        !self.background.is_busy() && self.shard.sealed.is_none() && !self.is_held
    }

    /// Returns whether blocked requests may be served or timed out.
    pub(super) fn serves_blocked(&self) -> bool {
        !self.background.is_busy() && !self.is_held
    }

    /// Records an appended merge. Watched keys may have changed in the absorbed shard.
    pub(super) fn has_taken_in(&mut self, index: u64, outcome: Outcome) {
        self.changed.empty(index);
        self.blocks.clear();
        self.eviction.record(&outcome, None);
        self.above.add(index, outcome);
        self.stats.reset();
        self.indexed_expiry.index.reload();
    }

    /// Records an appended evaluation result.
    pub(super) fn has_appended(&mut self, index: u64, evaluated: Evaluated) {
        if evaluated.outcome.empties {
            self.changed.flush(index);
            self.waiting.note_flush();
            self.stats.empty();
            self.indexed_expiry.index.clear();
        }
        self.is_importing = evaluated.is_importing.unwrap_or(self.is_importing);
        // Blocks that the evaluation did not return may be stale.
        self.blocks = evaluated.blocks;
        self.eviction
            .record(&evaluated.outcome, evaluated.sizes.as_deref());
        self.above.add(index, evaluated.outcome);
        for key in &evaluated.changed {
            self.changed.note(key, index);
            self.waiting.note(key);
        }
        if !evaluated.events.is_empty() || !evaluated.messages.is_empty() {
            let all = notifications::in_order(evaluated.events, evaluated.messages);
            self.notifications.insert(index, all);
        }
        self.sweep.notes.extend(evaluated.dropped);
        self.stats.note(&evaluated.moved);
        self.indexed_expiry.index.record(&evaluated.ttls);
    }

    /// Returns the number of keys as of the last appended entry.
    pub(super) fn keys(&self) -> i64 {
        self.above.keys
    }

    /// Records an appended entry that purges unreferenced elements.
    pub(super) fn has_swept(&mut self, index: u64, outcome: Outcome, state: &State) {
        let sizes = self.measure(&outcome.writes, state);
        self.eviction.record(&outcome, sizes.as_deref());
        self.blocks.follow(&outcome.writes);
        self.above.add(index, outcome);
    }
}

/// A request that awaits its reply.
#[derive(Debug)]
pub(super) struct LeaderRequest {
    pub(super) from: NodeName,
    id: CommandId,
    pub(super) client_writes: ClientWrites,
    /// The latest attempt received.
    attempt: u64,
    /// The expected slots of this shard, for a command on all keys.
    pub(super) part: Option<(u16, u16)>,
    /// `None` once it has been appended.
    pub(super) request: Option<Request>,
    pub(super) traits: RequestTraits,
    pub(super) presence: Presence,
    /// The replies, if they are not logged.
    replies: Option<Bytes>,
    /// Its number of commands if they are logged without delay, otherwise 0.
    pub(super) writes: usize,
}

impl LeaderRequest {
    /// Returns whether it is a write that has not been appended yet.
    pub(super) fn waits_to_write(&self) -> bool {
        self.request.is_some() && self.traits.is_write
    }

    pub(super) fn id(&self) -> &CommandId {
        &self.id
    }

    pub(super) fn is(&self, id: &CommandId) -> bool {
        (self.id.number, self.id.boot) == (id.number, id.boot) && self.id.node == id.node
    }

    /// Completes the request. `replies` are those from the log.
    pub(super) fn done(mut self, replies: Bytes, env: &mut ReplicaContext<'_>) {
        let replies = self.replies.take().unwrap_or(replies);
        self.answer(GroupReply::Done, replies, env);
    }

    pub(super) fn answer(self, answer: GroupReply, replies: Bytes, env: &mut ReplicaContext<'_>) {
        let asked = (self.id.boot, self.id.number);
        let (answer, replies) = match answer {
            // The reply may stem from a failed read. A healthy replica gets the request instead.
            GroupReply::Done | GroupReply::Refused { .. } if env.guard.is_tainted() => {
                (GroupReply::Unsure, Bytes::new())
            }
            answer => (answer, replies),
        };
        let message = GroupMessage::Answer {
            asked,
            attempt: self.attempt,
            answer,
        };
        env.out.send(self.from, message, replies);
    }

    /// Reports that the request is in progress. `is_resolved`: its arguments no longer depend on
    /// when it is evaluated, so the coordinator should send these from now on.
    fn acknowledge(&self, attempt: u64, is_resolved: bool, env: &mut ReplicaContext<'_>) {
        let message = GroupMessage::Answer {
            asked: (self.id.boot, self.id.number),
            attempt,
            answer: GroupReply::Waits,
        };
        let resolved = self.request.as_ref();
        let resolved = resolved.filter(|_| is_resolved && !self.traits.is_write);
        let body = resolved.map(Request::encode).unwrap_or_default();
        env.out.send(self.from.clone(), message, body);
    }

    /// Sends the resolved arguments of a blocking read to its coordinator.
    pub(super) fn acknowledge_resolved(&self, env: &mut ReplicaContext<'_>) {
        self.acknowledge(self.attempt, true, env);
    }

    /// Reports that the request is in progress and may wait for a worker. The body is the time
    /// limit of a request in milliseconds, by which the coordinator extends its timeout.
    fn report_delay(&self, attempt: u64, env: &mut ReplicaContext<'_>) {
        let message = GroupMessage::Answer {
            asked: (self.id.boot, self.id.number),
            attempt,
            answer: GroupReply::Waits,
        };
        let ms = u64::try_from(env.limits.request_time.as_millis()).unwrap_or(u64::MAX);
        let body = Bytes::copy_from_slice(&ms.to_be_bytes());
        env.out.send(self.from.clone(), message, body);
    }

    /// Reports that the request is about to wait for a worker. Otherwise its coordinator would take
    /// the silence for a failure, and could no longer tell whether a rejection is final.
    pub(super) fn announce_delay(&self, env: &mut ReplicaContext<'_>) {
        let request = self.request.as_ref();
        if request.is_some_and(|it| it.waits_ms.is_none()) {
            self.report_delay(self.attempt, env);
        }
    }

    pub(super) fn refuse(self, text: &str, env: &mut ReplicaContext<'_>) {
        let text = text.to_owned();
        self.answer(GroupReply::Refused { text }, Bytes::new(), env);
    }

    pub(super) fn redirect(self, env: &mut ReplicaContext<'_>) {
        let leader = None;
        self.answer(GroupReply::NotLeader { leader }, Bytes::new(), env);
    }
}

impl Replica {
    /// Handles a request from a coordinator.
    pub(crate) fn ask(
        &mut self,
        from: NodeName,
        (id, attempt): (CommandId, u64),
        part: Option<(u16, u16)>,
        (body, client_writes): (Bytes, ClientWrites),
        env: &mut ReplicaContext<'_>,
    ) {
        let leader_state = self.leader_state.as_ref();
        let has_job =
            leader_state.is_some_and(|it| it.background.is_busy()) || self.long_reads.is_busy();
        let known = self.asked.iter_mut().find(|(_, asked)| asked.is(&id));
        if let Some((request, known)) = known {
            // A retry of a pending request.
            known.attempt = known.attempt.max(attempt);
            let mut waiting = self.leader_state.as_mut().map(|it| &mut it.waiting);
            if let Some(waiting) = waiting.as_mut().filter(|_| known.presence.hear(None)) {
                waiting.revisit(*request);
            }
            let has_timed_out = Request::has_timed_out(&body);
            let is_blocked = waiting.is_some_and(|it| it.heard(env.now, *request, has_timed_out));
            if let Some(request) = known.request.as_mut().filter(|_| has_timed_out) {
                request.waits_ms = Some(0);
            }
            match known.request.as_ref().filter(|_| has_job) {
                Some(request) if request.waits_ms.is_none() => known.report_delay(attempt, env),
                _ => known.acknowledge(attempt, is_blocked, env),
            }
            if is_blocked && env.fault != Fault::BlockedStayWithOldLeader {
                // A quiesced leader would not notice that it has lost its majority.
                let request = RequestId(0);
                self.take(env.now, Event::Read { request });
            }
            return;
        }
        let (is_batch, origin) = (Request::is_batch(&body), Request::origin(&body));
        let is_no_touch = Request::is_no_touch(&body);
        let supports_claims = Request::supports_claims(&body);
        let request = Request::decode(body);
        // A state machine reports the load of a request when it has run.
        if self.state.running.is_none() {
            self.commands += request.as_ref().map_or(0, |it| it.commands.len() as u64);
        }
        let traits = request.as_ref().map(Request::traits).unwrap_or_default();
        if let Some((leader_state, request)) = self.leader_state.as_mut().zip(request.as_ref()) {
            leader_state.hot_keys.record(env.now, &request.commands);
            if traits.has_watch {
                leader_state.changed.watch(request.keys_to_watch());
            }
        }
        let traits = RequestTraits {
            is_batch,
            is_no_touch,
            origin,
            ..traits
        };
        let is_soon_done = |it: &&Request| it.waits_ms.is_none() && !traits.is_long;
        let soon_done = request.as_ref().filter(|_| traits.is_logged);
        let soon_done = soon_done.filter(is_soon_done);
        let writes = soon_done.map_or(0, |it| it.commands.len());
        let presence = match supports_claims && traits.is_write {
            true => Presence::on_arrival(env.now, attempt),
            false => Presence::Assumed,
        };
        let asked = LeaderRequest {
            from,
            id,
            client_writes,
            attempt,
            part,
            request,
            traits,
            presence,
            replies: None,
            writes,
        };
        if asked.request.is_none() {
            return asked.refuse("ERR malformed request", env);
        } else if self.has_ended || traits.is_stale && self.has_lost_state() {
            return asked.redirect(env);
        } else if self.apply_queue.is_full() {
            return asked.answer(GroupReply::Busy, Bytes::new(), env);
        } else if let Some(reply) = self.pending_duplicate(&asked.client_writes) {
            return asked.answer(reply, Bytes::new(), env);
        } else if traits.is_stale {
            return self.answer_stale(asked, env);
        } else if self.waits_for_others(env.now) {
            return asked.answer(GroupReply::Busy, Bytes::new(), env);
        }
        if traits.is_logged && self.leads() {
            let waits = self
                .leader_state
                .as_ref()
                .is_some_and(|it| it.proposal_batch.waits());
            if writes == 0 || !waits {
                return self.log(asked, env);
            }
            let request = self.note(asked);
            if let Some(leader_state) = &mut self.leader_state {
                leader_state.proposal_batch.add(request, writes);
            }
            return;
        }
        // A follower redirects to the leader. A new leader replies once it has applied all commits.
        let request = self.note(asked);
        self.take(env.now, Event::Read { request });
    }

    pub(super) fn note(&mut self, asked: LeaderRequest) -> RequestId {
        self.next_request += 1;
        let request = RequestId(self.next_request);
        self.asked.insert(request, asked);
        request
    }

    /// Serves a request that has passed the read barrier: this replica is the leader and has
    /// applied everything acknowledged before the request arrived.
    pub(super) fn may_serve(&mut self, request: RequestId, env: &mut ReplicaContext<'_>) {
        let Some(asked) = self.asked.remove(&request) else {
            return;
        };
        let Some(reads) = asked.request.as_ref().filter(|_| !asked.traits.is_logged) else {
            return self.log(asked, env);
        };
        if self.awaits_clock() {
            return asked.answer(GroupReply::Busy, Bytes::new(), env);
        }
        if let Some(answer) = Replica::misses(&self.state.shard, Some(reads), asked.part) {
            return asked.answer(answer, Bytes::new(), env);
        }
        if let Some(poll) = reads.commands.first().and_then(|args| Poll::decode(args)) {
            return self.accept_poll(asked, poll, env);
        }
        if let Some(wanted) = reads.snapshot() {
            return self.serve_snapshot(asked, wanted, env);
        }
        match reads.machine() {
            Some(wanted) => self.answer_about_machine(asked, wanted, env),
            None => self.read(asked, env),
        }
    }

    /// Resolves the WATCH conditions of a request.
    pub(super) fn resolve_watches(&self, request: &mut Request, now_ms: u64) {
        request.resolve_watches(|token, keys| {
            let leader_state = self.leader_state.as_ref();
            let group = (self.of.number, self.of.generation);
            leader_state.is_none_or(|it| have_changed(&it.changed, group, now_ms, token, keys))
        });
    }

    /// Returns an evaluation context. `seen` is the last visible index, with the key count and the
    /// last ID at that index.
    pub(super) fn setting(
        &mut self,
        seen: (u64, i64, u64),
        env: &ReplicaContext<'_>,
    ) -> EvalContext {
        let (index, keys, last_id) = seen;
        self.seed = self.seed.wrapping_mul(6_364_136_223_846_793_005) + 1;
        EvalContext {
            now_ms: self.group.log_time_ms(env.now),
            clock_offset: self.clock_offset(),
            seed: self.seed,
            last_id,
            keys,
            limits: env.limits,
            format: self.appended_shard().unwrap_or(self.shard()).format(),
            classes: env.classes,
            group: (self.of.number, self.of.generation),
            index,
            slots: self.appended_slots(),
            may_split: env
                .listed
                .iter()
                .any(|it| it.group == self.of && it.policy.most() > 1),
            memory: self.memory_status(),
            is_no_touch: (self.leader_state.as_ref()).is_some_and(|it| it.eviction.is_no_touch),
            import: ImportRole::of_client(
                self.leader_state.as_ref().is_some_and(|it| it.is_importing),
            ),
        }
    }

    /// Evaluates a request and appends the outcome, after any requests that wait for a worker.
    pub(super) fn log(&mut self, asked: LeaderRequest, env: &mut ReplicaContext<'_>) {
        match self.state.sessions.look(&asked.id) {
            DedupResult::Open => {}
            _ if env.fault == Fault::SessionForgotten => {}
            DedupResult::Done(replies) => return asked.answer(GroupReply::Done, replies, env),
            // The coordinator has already completed the request.
            DedupResult::Closed => return,
        }
        if self.awaits_clock() {
            return asked.answer(GroupReply::Busy, Bytes::new(), env);
        }
        if let Some((reply, body)) = self.session_reply(&asked, env) {
            return asked.answer(reply, body, env);
        }
        if self.is_held() {
            return asked.answer(GroupReply::Busy, Bytes::new(), env);
        }
        let shard = self
            .leader_state
            .as_ref()
            .map(|leader_state| &leader_state.shard);
        let misses = |shard| Replica::misses(shard, asked.request.as_ref(), asked.part);
        if let Some(answer) = shard.and_then(misses) {
            return asked.answer(answer, Bytes::new(), env);
        }
        // The sessions of an absorbed shard arrive when the merge is applied. Until then a retry of
        // a request that the shard executed would not be recognised.
        if Replica::lacks(&self.state.shard, asked.request.as_ref(), None).is_some()
            && shard.is_some_and(|shard| shard.end > self.state.shard.end)
        {
            return asked.answer(GroupReply::Busy, Bytes::new(), env);
        }
        if let Some(wanted) = asked.request.as_ref().and_then(Request::machine) {
            // The effect of a custom command is unknown before it is applied.
            if let Some(rejection) = self.space.rejection() {
                return asked.answer(rejection, Bytes::new(), env);
            }
            return self.take_command(asked, wanted, env);
        }
        let is_busy = self
            .leader_state
            .as_ref()
            .is_some_and(|it| it.background.is_busy());
        if is_busy {
            return self.enqueue(asked, env);
        }
        self.log_now(asked, env);
        self.serve_waiting(env);
    }

    /// Logs the proposal batch if it is ready.
    pub(super) fn log_proposal_batch(&mut self, env: &mut ReplicaContext<'_>) {
        let Some(leader_state) = &mut self.leader_state else {
            return;
        };
        for request in leader_state.proposal_batch.take(env.now) {
            if let Some(asked) = self.asked.remove(&request) {
                self.log(asked, env);
            }
        }
    }

    /// Evaluates a request and appends the outcome, or starts a job if that takes too long. No job
    /// may be running.
    pub(super) fn log_now(&mut self, mut asked: LeaderRequest, env: &mut ReplicaContext<'_>) {
        let Some(request) = asked.request.as_mut().filter(|_| self.leads()) else {
            return asked.redirect(env);
        };
        if (self.leader_state.as_ref()).is_some_and(|it| it.waiting.must_defer(request)) {
            return self.defer(asked);
        }
        asked.presence.expire(env.now);
        self.make_room(env);
        self.set_no_touch(asked.traits.is_no_touch);
        let attempt = self.evaluate_inline(request, asked.traits.is_long, env);
        self.set_no_touch(false);
        match attempt {
            Attempt::Done(Ok(evaluated)) => drop(self.append(asked, evaluated, env)),
            Attempt::Done(Err(text)) => asked.refuse(&text, env),
            Attempt::TooLong => {
                asked.announce_delay(env);
                let request = self.note(asked);
                self.hand_over(request, env);
            }
        }
    }

    /// Appends the outcome of a request; returns `false` if it cannot be appended. A blocking
    /// request that found nothing, or whose client may be gone, is queued instead.
    pub(super) fn append(
        &mut self,
        asked: LeaderRequest,
        mut evaluated: Evaluated,
        env: &mut ReplicaContext<'_>,
    ) -> bool {
        if asked.needs_claim(&evaluated, env) {
            self.block(asked, true, env.now);
            return false;
        }
        let request = asked.request.as_ref();
        let request = request.filter(|it| evaluated.is_nothing && it.waits_for().is_some());
        if request.is_some() {
            let commands = request.and_then(|it| it.commands.first());
            if evaluated
                .next_args
                .as_ref()
                .is_some_and(|next| Some(next) != commands)
            {
                // `$` of XREAD must be resolved on committed state, so the read starts over.
                asked.answer(GroupReply::Busy, Bytes::new(), env);
                return true;
            }
            let is_group = request.is_some_and(Request::is_of_stream_group);
            self.block(asked, false, env.now);
            if is_group && evaluated.outcome.changes() {
                self.log_consumer(evaluated, env);
            }
            return true;
        }
        if let Some(rejection) = self.space.rejection().filter(|_| evaluated.adds_data) {
            asked.answer(rejection, Bytes::new(), env);
            return false;
        }
        if evaluated.adds_data
            && (self.leader_state.as_ref()).is_some_and(|it| it.is_eviction_behind())
        {
            asked.answer(GroupReply::Busy, Bytes::new(), env);
            return false;
        }
        if let Some(rejection) = large_entries::rejection(&asked, &evaluated.outcome, env) {
            asked.answer(rejection, Bytes::new(), env);
            return false;
        }
        let encoded = evaluated.encoded.take();
        let origin = asked.traits.origin;
        let index = self.propose(asked, &mut evaluated.outcome, encoded, env);
        let Some((index, leader_state)) = index.zip(self.leader_state.as_mut()) else {
            return false;
        };
        self.memory.count(&evaluated, env);
        leader_state.has_appended(index, evaluated);
        if let (Some(log), Some(origin)) = (&mut leader_state.changed.log, origin) {
            log.set_origin(index, origin);
        }
        true
    }

    /// Proposes the outcome of a request, whose reply is sent on commit. Returns the index of the
    /// entry; `None` if it was not appended. See [`Evaluated::encoded`] for `encoded`.
    pub(super) fn propose(
        &mut self,
        mut asked: LeaderRequest,
        outcome: &mut Outcome,
        encoded: Option<Bytes>,
        env: &mut ReplicaContext<'_>,
    ) -> Option<u64> {
        asked.request = None;
        // A write is recorded in its session even if it changed nothing, because a delayed
        // duplicate could change something. A read may run twice, so its reply stays out of the
        // log.
        let is_recorded = asked.traits.is_write || outcome.changes();
        if !is_recorded {
            asked.replies = Some(std::mem::take(&mut outcome.replies));
        }
        let body = encoded.unwrap_or_else(|| outcome.encode());
        let (id, body) = match is_recorded {
            true => asked.entry(body),
            false => (None, body),
        };
        let request = self.note(asked);
        let proposal = Proposal::Command { id, body };
        let before = self.group.last();
        self.take(env.now, Event::Propose { request, proposal });
        Some(self.group.last()).filter(|index| *index > before)
    }

    /// Evaluates one of the leader's own requests, which has no limits. See
    /// [`Replica::evaluate_within`].
    pub(super) fn evaluate(
        &mut self,
        request: &Request,
        env: &ReplicaContext<'_>,
    ) -> Option<Result<Evaluated, String>> {
        self.evaluate_within(request, None, &budget::unlimited(), env)
    }

    /// Evaluates a request as of the last appended entry; `None` if this replica is not the leader.
    pub(super) fn evaluate_within(
        &mut self,
        request: &Request,
        scripts: Option<&mut Scripts>,
        budget: &Budget,
        env: &ReplicaContext<'_>,
    ) -> Option<Result<Evaluated, String>> {
        let leader_state = self.leader_state.as_mut()?;
        // The cache is restored when the outcome is appended.
        let blocks = std::mem::take(&mut leader_state.blocks);
        let above = &leader_state.above;
        let seen = (self.group.last(), above.keys, above.last_id);
        let setting = self.setting(seen, env);
        let layers = &[&self.leader_state.as_ref()?.above.layer, &self.state.fresh];
        let stored = self.state.table().metered(budget);
        let table = Layered { layers, stored };
        let mut source = Source::of(&table, blocks).recording(self.accesses().map(|it| &**it));
        source.subscribers = env.subscribers.map(|it| &**it);
        Some(evaluate_within(request, source, setting, scripts, budget))
    }

    /// Handles Raft's rejection of a request.
    pub(super) fn refused(
        &mut self,
        request: RequestId,
        why: Rejection,
        env: &mut ReplicaContext<'_>,
    ) {
        let Some(asked) = self.asked.remove(&request) else {
            return;
        };
        let name = |leader: ReplicaId| leader.site.node;
        let answer = match why {
            Rejection::NotLeader { leader } => GroupReply::NotLeader {
                leader: leader.map(name),
            },
            Rejection::Busy => GroupReply::Busy,
            Rejection::Unsure => GroupReply::Unsure,
        };
        asked.answer(answer, Bytes::new(), env);
    }

    /// Completes all pending requests with an unknown outcome, because the replica has stopped.
    pub(super) fn refuse_all(&mut self, env: &mut ReplicaContext<'_>) {
        for (_, asked) in std::mem::take(&mut self.asked) {
            asked.answer(GroupReply::Unsure, Bytes::new(), env);
        }
    }
}
