//! Builds the next ring from pending requests and reports, and replies to the requests.
//!
//! Requests and reports wait on the claimant until a new epoch may start, and are then batched into
//! one proposal. A request completes when the ring that contains it is chosen, even if another
//! member finished the proposal. If a different ring is chosen, the request waits for the next
//! epoch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::learn::Sender;
use super::message::{AdminReply, AdminRequest, Body, JoinRequest, Report};
use super::versions::joins_too_old;
use super::{Cluster, Effect, Fault, RESEND_MS, Target};
use crate::claimant;
use crate::keyspace::{KeyspaceChange, is_created_on_first_use};
use crate::member::{Incarnation, Member, NodeName, Status};
use crate::moves;
use crate::plan::{self, AdminError};
use crate::resize;
use crate::ring::ancestry::Ancestry;
use crate::ring::tenures::Tenures;
use crate::ring::{Epoch, Ring, RingDigest};

/// Maximum number of pending requests. Further ones are dropped and must be retried.
const MAX_PENDING_REQUESTS: usize = 1_000;
/// Interval at which a proposal is computed even if there seems to be no new input.
const PROPOSAL_INTERVAL_MS: u64 = 1_000;

/// The input waiting for the next epoch.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    pending: Vec<Pending>,
    /// The digest and the requests of a ring that was put to the vote and is not known to be
    /// chosen.
    awaiting: Option<(RingDigest, Vec<Pending>)>,
    /// Forwarded requests by (node, boot ID, request ID), with the time until which duplicates are
    /// ignored.
    taken: BTreeMap<(NodeName, u64, u64), u64>,
    /// Pending reports. Only the claimant stores those of other members.
    reports: BTreeSet<Report>,
    /// When this node last sent its reports to the claimant.
    reported_at: Option<u64>,
    /// Whether there has been no new input since a proposal was last computed.
    idle: bool,
    /// When a proposal was last computed.
    drafted_at: u64,
}

/// A request for the next epoch.
#[derive(Debug, Clone)]
pub(super) struct Pending {
    pub(super) origin: Origin,
    pub(super) operation: Operation,
    /// The time at which the request times out.
    pub(super) deadline: u64,
}

/// The sender of a request, to which the reply goes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Origin {
    /// An operator connected to this node.
    Here(u64),
    /// An operator connected to another node.
    Node { node: NodeName, boot: u64, id: u64 },
    /// A joining node, identified by its peer address.
    Joiner { peer: String, call_number: u64 },
}

/// The content of a request.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Operation {
    /// A join request.
    Join(Box<JoinRequest>),
    /// An operator request that needs a new epoch.
    Admin(AdminRequest),
}

impl Operation {
    fn is_commit(&self) -> bool {
        matches!(self, Operation::Admin(AdminRequest::Commit { .. }))
    }

    /// Returns whether this changes the transfer settings, the change log's state or that of a
    /// service, which should take effect without delay.
    fn is_urgent(&self) -> bool {
        matches!(
            self,
            Operation::Admin(
                AdminRequest::Handoff(_)
                    | AdminRequest::ChangeLog(_)
                    | AdminRequest::PauseService { .. }
            )
        )
    }

    /// Returns whether this creates a Redis database, for which a client's command is waiting.
    fn creates_database(&self) -> bool {
        matches!(
            self,
            Operation::Admin(AdminRequest::Keyspace(
                KeyspaceChange::Create { name, .. } | KeyspaceChange::Begin { name, over: None, .. }
            )) if is_created_on_first_use(name)
        )
    }
}

/// A ring to propose, with the requests that it grants.
#[derive(Debug)]
pub(super) struct Proposal {
    pub(super) ring: Arc<Ring>,
    pub(super) granted: Vec<Pending>,
}

impl Backlog {
    /// Returns requests to the front of the backlog.
    pub(super) fn requeue(&mut self, mut requests: Vec<Pending>) {
        self.idle = false;
        requests.append(&mut self.pending);
        self.pending = requests;
    }

    /// Keeps `granted` until it is known whether the ring with this digest is chosen.
    pub(super) fn await_decision(&mut self, digest: RingDigest, granted: Vec<Pending>) {
        self.awaiting = Some((digest, granted));
    }

    /// Returns whether a join request of this incarnation is already pending.
    pub(super) fn awaits_join(&self, incarnation: Incarnation) -> bool {
        let awaiting = self.awaiting.iter().flat_map(|(_, granted)| granted);
        let mut all = self.pending.iter().chain(awaiting);
        all.any(|p| matches!(&p.operation, Operation::Join(request) if request.incarnation == incarnation))
    }

    /// Returns whether there may be something to propose.
    pub(super) fn has_work(&self) -> bool {
        !self.idle
    }

    /// Signals that the next proposal may differ from the current ring.
    pub(super) fn mark_dirty(&mut self) {
        self.idle = false;
    }

    pub(super) fn enqueue(&mut self, pending: Pending) {
        if self.pending.len() < MAX_PENDING_REQUESTS {
            self.idle = false;
            self.pending.push(pending);
        }
    }
}

impl Cluster {
    /// Returns whether to compute a proposal in round 0, where that is cheap because it needs no
    /// Prepare phase.
    pub(super) fn may_have_work(&self, now: u64) -> bool {
        self.backlog.has_work() || now >= self.backlog.drafted_at + PROPOSAL_INTERVAL_MS
    }

    /// Returns whether there is no point in waiting to batch more into the next epoch. That is so
    /// if:
    ///
    /// - an urgent change or the creation of a Redis database is pending;
    /// - handoffs are in progress and all of them have been reported; or
    /// - no handoff is in progress, and a commit or a drained member is pending.
    pub(super) fn is_all_ready(&self) -> bool {
        let moves = &self.stored.ring.moves;
        let is_commit = |pending: &Pending| pending.operation.is_commit();
        let is_urgent = |it: &Pending| it.operation.is_urgent() || it.operation.creates_database();
        if self.backlog.pending.iter().any(is_urgent) {
            return true;
        }
        if moves.is_empty() {
            let has_drained = |report: &Report| matches!(report, Report::Drained { .. });
            return self.backlog.pending.iter().any(is_commit)
                || self.backlog.reports.iter().any(has_drained);
        }
        if self.backlog.reports.len() < moves.len() {
            return false;
        }
        let reported = self.backlog.reports.iter().filter_map(Report::partition);
        reported.collect::<BTreeSet<_>>().len() == moves.len()
    }

    /// Records a forwarded request for deduplication. Returns whether it is new.
    pub(super) fn is_first(&mut self, now: u64, node: &NodeName, boot: u64, id: u64) -> bool {
        self.backlog.taken.retain(|_, until| now < *until);
        let until = now + 2 * self.config.answer_within_ms;
        self.backlog
            .taken
            .insert((node.clone(), boot, id), until)
            .is_none()
    }

    /// Builds the next ring from all pending input, or returns `None` if nothing would change.
    /// Rejected requests are answered immediately.
    pub(super) fn build_proposal(
        &mut self,
        now: u64,
        effects: &mut Vec<Effect>,
    ) -> Option<Proposal> {
        (self.backlog.idle, self.backlog.drafted_at) = (true, now);
        let parent = self.stored.ring.clone();
        let mut ring = Ring::clone(&parent);
        // Merge partitions first, while the draft still equals the parent, which all members know
        // to have no handoffs.
        resize::join(&mut ring);
        self.apply_reports(&mut ring);
        self.remove_failed_exits(now, &mut ring);
        self.unstage_obsolete_rejoins(&mut ring, effects);
        self.record_default_n(&mut ring);
        let mut granted = Vec::new();
        for pending in std::mem::take(&mut self.backlog.pending) {
            if let Operation::Join(request) = &pending.operation {
                // Record the version again: it is dropped on adopting a ring that does not list the
                // joiner.
                self.record_version(&request.name, request.incarnation, request.reads);
            }
            match self.grant(&mut ring, &pending.operation) {
                Ok(()) => granted.push(pending),
                Err(rejection) => self.send_result(pending.origin, Err(rejection), effects),
            }
        }
        // Again, because a request may have upgraded the ring or made the cluster a standby.
        self.record_default_n(&mut ring);
        self.list_addresses(&mut ring);
        moves::start(&mut ring);
        plan::settle(&mut ring);
        // The proposer is the claimant or is taking over.
        ring.claimant = self.me.name.clone();
        if let Some(successor) = claimant::successor(&ring, &self.learner.suspected) {
            ring.claimant = successor;
        }
        if ring == *parent {
            self.answer_all(granted, effects);
            return None;
        }
        ring.epoch = Epoch(parent.epoch.0 + 1);
        ring.parent = self.digest;
        ring.ancestry = Ancestry::of(&ring, &parent);
        ring.tenures = Tenures::of(&ring, &parent, &self.me.name, self.me.boot);
        if let Err(error) = Ring::decode(&ring.encode()) {
            self.warn(
                now,
                format!("discarded an invalid ring proposal: {error}"),
                effects,
            );
            for pending in granted {
                self.send_result(pending.origin, Err(AdminError::NoMajority), effects);
            }
            return None;
        }
        Some(Proposal {
            ring: Arc::new(ring),
            granted,
        })
    }

    /// Applies failure reports before readiness reports, so that an abandoned attempt cannot
    /// complete.
    fn apply_reports(&self, ring: &mut Ring) {
        for report in &self.backlog.reports {
            if let Report::MoveBroken { partition, .. } = report
                && self.is_relevant(ring, report)
            {
                moves::cancel(ring, *partition);
            }
        }
        for report in &self.backlog.reports {
            if !self.is_relevant(ring, report) {
                continue;
            }
            match report {
                Report::MoveReady { partition, .. } => {
                    moves::complete(ring, *partition);
                }
                Report::Drained { node, .. } => {
                    plan::remove_if_empty(ring, node);
                }
                Report::Back { node, .. } => {
                    plan::mark_back(ring, node);
                }
                Report::MoveBroken { .. } => {}
            }
        }
    }

    /// Queues a report, unless it is a duplicate or no longer relevant.
    pub(super) fn report(&mut self, report: Report) {
        let is_new = !self.backlog.reports.contains(&report);
        if is_new && self.is_relevant(&self.stored.ring, &report) {
            self.backlog.idle = false;
            self.backlog.reports.insert(report);
            self.backlog.reported_at = None;
        }
    }

    /// Handles another member's report. The claimant accepts it if that member is entitled to make
    /// it.
    pub(super) fn on_report(&mut self, sender: &Sender, report: Report) {
        let is_theirs = match &report {
            Report::MoveReady { from, .. } => *from == sender.name,
            Report::MoveBroken { partition, .. } => {
                let in_progress = self.stored.ring.moves.get(partition);
                in_progress.is_some_and(|m| m.from == sender.name || m.to == sender.name)
            }
            Report::Drained { node, incarnation } | Report::Back { node, incarnation } => {
                *node == sender.name && *incarnation == sender.incarnation
            }
        };
        if is_theirs && self.is_claimant() {
            self.report(report);
        }
    }

    /// Returns whether `report` applies to the state recorded in `ring`.
    fn is_relevant(&self, ring: &Ring, report: &Report) -> bool {
        match report {
            Report::MoveReady { partition, to, .. }
                if self.config.fault.active() == Fault::ActOnOldReady =>
            {
                ring.moves.get(partition).is_some_and(|m| m.to == *to)
            }
            report => is_relevant(ring, report),
        }
    }

    /// Sends this node's reports to the claimant, repeatedly until a ring reflects them.
    pub(super) fn drive_reports(&mut self, now: u64, effects: &mut Vec<Effect>) {
        self.report(Report::Back {
            node: self.me.name.clone(),
            incarnation: self.me.incarnation,
        });
        let pause = RESEND_MS.max(self.config.epoch_interval_ms);
        let is_due = self.backlog.reported_at.is_none_or(|at| now >= at + pause);
        if self.backlog.reports.is_empty() || self.is_claimant() || !is_due {
            return;
        }
        self.backlog.reported_at = Some(now);
        self.claimant_liveness.await_claimant(now);
        let claimant = self.stored.ring.claimant.clone();
        for report in &self.backlog.reports {
            let to = Target::Node(claimant.clone());
            self.send(to, Body::Report(report.clone()), effects);
        }
    }

    /// Fails the backlog's requests that have timed out.
    pub(super) fn expire_backlog(&mut self, now: u64, effects: &mut Vec<Effect>) {
        let (live, late) = std::mem::take(&mut self.backlog.pending)
            .into_iter()
            .partition(|pending| {
                let is_forwarded = matches!(pending.origin, Origin::Node { .. });
                now < pending.deadline + self.stall_grace_ms(!is_forwarded)
            });
        self.backlog.pending = live;
        for Pending { origin, .. } in late {
            self.send_result(origin, Err(AdminError::NoMajority), effects);
        }
    }

    /// Sends `result` to `origin`. A local operator receives only the first result.
    pub(super) fn send_result(
        &mut self,
        origin: Origin,
        result: Result<AdminReply, AdminError>,
        effects: &mut Vec<Effect>,
    ) {
        match origin {
            Origin::Here(id) => self.finish(id, result, effects),
            Origin::Node { node, id, .. } => {
                let epoch = self.stored.ring.epoch;
                let body = Body::AdminAnswer { id, result, epoch };
                self.send(Target::Node(node), body, effects);
            }
            Origin::Joiner { peer, call_number } => {
                let result = result.map(|_| self.stored.ring.id());
                let body = Body::JoinAnswer {
                    ask: call_number,
                    result,
                };
                self.send(Target::Address(peer), body, effects);
            }
        }
    }

    /// Acknowledges requests that the current ring reflects.
    fn answer_all(&mut self, granted: Vec<Pending>, effects: &mut Vec<Effect>) {
        let ring = self.stored.ring.id();
        for pending in granted {
            self.send_result(pending.origin, Ok(AdminReply::Done { ring }), effects);
        }
    }

    /// Rejects the requests that depend on the nodes in `missing`, which did not store the
    /// proposal. The other requests return to the backlog.
    pub(super) fn reject_unreachable(
        &mut self,
        granted: Vec<Pending>,
        missing: &BTreeMap<NodeName, Incarnation>,
        effects: &mut Vec<Effect>,
    ) {
        let unreachable = missing
            .keys()
            .find(|node| self.stored.ring.members.contains_key(*node));
        let unreachable = unreachable.cloned();
        let mut rest = Vec::new();
        for pending in granted {
            let node = match &pending.operation {
                Operation::Join(request) if missing.contains_key(&request.name) => {
                    Some(&request.name)
                }
                operation if operation.is_commit() => unreachable.as_ref(),
                _ => None,
            };
            match node.cloned() {
                Some(node) => {
                    let rejection = AdminError::NotReachable { node };
                    self.send_result(pending.origin, Err(rejection), effects);
                }
                None => rest.push(pending),
            }
        }
        self.backlog.requeue(rest);
    }

    /// Resolves requests and reports after the current ring has replaced `before`. `drafted`
    /// contains the requests of a proposal that was never put to the vote.
    pub(super) fn after_adoption(
        &mut self,
        now: u64,
        before: &Ring,
        drafted: Vec<Pending>,
        effects: &mut Vec<Effect>,
    ) {
        self.backlog.requeue(drafted);
        let ring = self.stored.ring.clone();
        if let Some((digest, granted)) = self.backlog.awaiting.take() {
            if digest == self.digest {
                self.answer_all(granted, effects);
            } else if ring.cluster == before.cluster && ring.epoch.0 == before.epoch.0 + 1 {
                self.backlog.requeue(granted);
            } else {
                // The outcome is unknown: their ring may be among the epochs that this node
                // skipped.
                for pending in granted {
                    self.send_result(pending.origin, Err(AdminError::NoMajority), effects);
                }
            }
        }
        let mut reports = std::mem::take(&mut self.backlog.reports);
        reports.retain(|report| self.is_relevant(&ring, report));
        self.backlog.reports = reports;
        self.backlog.reported_at = None;
        if !self.is_claimant() {
            let me = self.me.name.clone();
            self.backlog.reports.retain(|report| match report {
                Report::MoveReady { from, .. } => *from == me,
                Report::MoveBroken { .. } => true,
                Report::Drained { node, .. } | Report::Back { node, .. } => *node == me,
            });
            for pending in std::mem::take(&mut self.backlog.pending) {
                self.return_request(now, pending, effects);
            }
        }
        self.finish_arrived(effects);
    }

    /// Returns an unprocessed request to its sender, to be retried with the new claimant.
    fn return_request(&mut self, now: u64, pending: Pending, effects: &mut Vec<Effect>) {
        match pending.origin {
            Origin::Here(id) => self.on_admin_again(now, id),
            Origin::Node { node, boot, id } => {
                self.backlog.taken.remove(&(node.clone(), boot, id));
                self.send(Target::Node(node), Body::AdminAgain { id }, effects);
            }
            // A joiner retries on its own.
            Origin::Joiner { .. } => {}
        }
    }

    /// Applies a request to `ring`. On error, `ring` is unchanged.
    fn grant(&self, ring: &mut Ring, operation: &Operation) -> Result<(), AdminError> {
        *ring = match operation {
            Operation::Join(request) => {
                // The ring's version may have risen while the request was in the backlog.
                if let Some(rejection) = joins_too_old(ring, request) {
                    return Err(rejection);
                }
                let is_lost = self.is_replaceable(ring, request);
                let (name, member) = (request.name.clone(), request.as_member());
                if !request.returns {
                    return plan::add_join(ring, name, member, is_lost);
                }
                plan::take_back(ring, name, member, is_lost)?
            }
            Operation::Admin(request) => self.grant_operator(ring, request)?,
        };
        Ok(())
    }

    /// Returns `ring` with an operator request applied.
    fn grant_operator(&self, ring: &Ring, request: &AdminRequest) -> Result<Ring, AdminError> {
        match request {
            AdminRequest::Leave { node } => plan::stage_leave(ring, node),
            AdminRequest::Remove { node } => plan::stage_remove(ring, node),
            AdminRequest::Replace { node, with, force } => {
                plan::stage_replace(ring, node, with, *force)
            }
            AdminRequest::Weight { node, weight } => plan::stage_weight(ring, node, *weight),
            AdminRequest::Zone { node, zone } => plan::stage_zone(ring, node, zone.clone()),
            AdminRequest::Resize { partitions } => self.stage_resize(ring, *partitions),
            AdminRequest::Placement(placement) => self.stage_placement(ring, *placement),
            AdminRequest::Down { node } => plan::mark_down(ring, node, !self.is_suspected(node)),
            AdminRequest::Commit { plan, wall_ms } => match self.cannot_keep_order(ring) {
                Some(rejection) => Err(rejection),
                None => plan::commit(ring, plan.as_deref(), *wall_ms),
            },
            AdminRequest::Clear => Ok(plan::clear(ring)),
            AdminRequest::Cancel => Ok(plan::cancel(ring)),
            AdminRequest::Flush { keyspace, .. }
                if ring.is_read_only() && !ring.is_shared(*keyspace) =>
            {
                Err(AdminError::ReadOnly)
            }
            AdminRequest::Flush { keyspace, floor } => {
                let mut proposed = ring.clone();
                if proposed.keyspaces.raise(*keyspace, *floor) {
                    Ok(proposed)
                } else {
                    let (keyspace, name) = (*keyspace, String::new());
                    Err(AdminError::NoSuchKeyspace { keyspace, name })
                }
            }
            AdminRequest::Keyspace(change) => self.change_keyspaces(ring, change),
            AdminRequest::ChangeLog(change) => self.update_change_log(ring, change),
            AdminRequest::Upgrade => self.upgrade(ring),
            AdminRequest::Databases(mapping) => self.map_databases(ring, *mapping),
            AdminRequest::PauseService { name, is_paused } => {
                self.pause_service(ring, name, *is_paused)
            }
            AdminRequest::Handoff(change) => {
                let mut proposed = ring.clone();
                proposed.handoff = proposed.handoff.after(*change);
                Ok(proposed)
            }
            // These requests never enter the backlog.
            AdminRequest::Join { .. } | AdminRequest::Recover { .. } | AdminRequest::Plan => {
                Ok(ring.clone())
            }
        }
    }

    /// Returns whether `node` is suspected or is marked down in `ring`.
    pub(super) fn is_lost(&self, ring: &Ring, node: &NodeName) -> bool {
        let is_down = |member: &Member| member.status == Status::Down;
        self.is_suspected(node) || ring.members.get(node).is_some_and(is_down)
    }
}

/// Returns whether `report` applies to the state recorded in `ring`.
fn is_relevant(ring: &Ring, report: &Report) -> bool {
    let incarnation_of = |node: &NodeName| ring.members.get(node).map(|member| member.incarnation);
    let is = |node: &NodeName, incarnation: Incarnation, status: Status| {
        let member = ring.members.get(node);
        member.is_some_and(|m| m.incarnation == incarnation && m.status == status)
    };
    match report {
        Report::MoveReady {
            partition,
            attempt,
            from,
            to,
            incarnations,
        } => ring.moves.get(partition).is_some_and(|m| {
            (m.attempt, &m.from, &m.to) == (*attempt, from, to)
                && (incarnation_of(from), incarnation_of(to))
                    == (Some(incarnations.0), Some(incarnations.1))
        }),
        Report::MoveBroken { partition, attempt } => ring
            .moves
            .get(partition)
            .is_some_and(|m| m.attempt == *attempt),
        Report::Drained { node, incarnation } => is(node, *incarnation, Status::Exiting),
        Report::Back { node, incarnation } => is(node, *incarnation, Status::Down),
    }
}
