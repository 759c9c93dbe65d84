//! Chooses the executor: the one owner that runs a partition's commands.
//!
//! An owner *claims* the role by asking every other owner that is not down. An owner grants a claim
//! only while it neither executes nor claims, and once its batches have ended. Of two owners that
//! want the role, each therefore needs a grant for which the other has to give up.
//!
//! An owner that is down or silent is also asked through the other owners, which *relay* the claim.
//!
//! **Invariant:** two owners execute at once only if one has skipped the other, because it reached
//! that one neither directly nor through a third. It keeps asking the skipped owner, so one of them
//! resigns once they are in contact again.
//!
//! An owner withholds its grant for a while if it considers a skipped owner up. A brief suspicion by
//! one node, as after its boot or under overload, thus creates no second executor.
//!
//! Nothing is persisted, and no write is fenced. That would take a consensus protocol.

use std::collections::BTreeMap;

use rkv_messages::message::{Answer, RequestId};
use rkv_messages::service::{ClaimRank, ClaimReply, VnodeRequest, pack, unpack};
use rkv_ring::NodeName;
use rkv_storage::stall_factor;

use super::owners::{Owners, cannot_take_part};
use crate::cx::Cx;
use crate::effect::{Effect, send_reply};
use crate::fault::Fault;
use crate::ids::Ids;
use crate::replica_store::hint::HintCounts;
use crate::reply::ReplyTo;

/// The interval at which an owner that has not granted the claim is asked again.
const RESEND_MS: u64 = 100;
/// The silence after which an owner is also asked through the others.
const RELAY_AFTER_MS: u64 = 2 * RESEND_MS;
/// The interval at which an executor asks a skipped owner through the others.
const EXECUTOR_RELAY_MS: u64 = 1_000;
/// How long a claim waits for an owner that does not reply, or whose liveness is disputed.
const MAX_SILENCE_MS: u64 = 3_000;
/// How long an owner that has given way to another makes no claim.
const DEFER_MS: u64 = 250;
/// The interval at which an owner that cannot execute asks the next one to do so.
const NOMINATE_MS: u64 = 500;
/// How long an owner whose store has failed leaves the role to the others.
const STEP_ASIDE_MS: u64 = 2_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Role {
    #[default]
    Idle,
    Claiming,
    Executor,
}

/// Another owner's part in this owner's claim.
#[derive(Debug, PartialEq, Eq)]
enum Vote {
    Awaited {
        id: RequestId,
        due_ms: u64,
        /// Grows with each request, so that a pause of this node does not count.
        silent_ms: u64,
    },
    Granted,
}

/// The request with which an owner is asked through the others.
#[derive(Debug)]
struct RelayedRequest {
    id: RequestId,
    due_ms: u64,
}

/// Another owner's claim.
#[derive(Debug)]
pub(super) struct Claim {
    pub(super) contender: NodeName,
    /// The destination of the reply: the contender, or the owner that has relayed the claim.
    pub(super) to: ReplyTo,
    pub(super) rank: ClaimRank,
    /// The owners that the contender is about to skip.
    pub(super) skipped: Vec<NodeName>,
}

/// The owner to which this one has given way.
#[derive(Debug)]
struct Deferral {
    to: NodeName,
    until_ms: u64,
    /// Whether it considers this node down, instead of wanting the role.
    is_suspected: bool,
    /// Whether a third owner has relayed its message, so that it is up whatever the view says.
    is_relayed: bool,
}

impl Deferral {
    fn to(owner: NodeName, now_ms: u64) -> Deferral {
        Deferral {
            to: owner,
            until_ms: now_ms + DEFER_MS,
            is_suspected: false,
            is_relayed: false,
        }
    }
}

/// The state of the replica that the election depends on.
#[derive(Clone, Copy)]
pub(super) struct Candidate<'a> {
    pub(super) owners: &'a Owners<'a>,
    /// Whether the replica is a serving owner.
    pub(super) is_serving: bool,
    /// Whether commands wait.
    pub(super) has_calls: bool,
    pub(super) have_batches_ended: bool,
    pub(super) hints: &'a HintCounts,
}

impl Candidate<'_> {
    fn has_hints_for(&self, peer: &NodeName) -> bool {
        let targets = self.hints.targets(self.owners.view.id(), &self.owners.all);
        targets.contains_key(peer)
    }
}

/// One owner's side of the election.
#[derive(Debug, Default)]
pub(super) struct Election {
    role: Role,
    /// Whether the role has been gained or lost since [`Election::advance`] last returned.
    has_changed: bool,
    votes: BTreeMap<NodeName, Vote>,
    relayed: BTreeMap<NodeName, RelayedRequest>,
    /// The owners that are down and have not granted the claim, and when the last was added.
    skipped: (Vec<NodeName>, u64),
    /// The claims to grant once this owner's batches have ended.
    claims: BTreeMap<NodeName, ReplyTo>,
    deferral: Option<Deferral>,
    is_nominated: bool,
    nominate_at_ms: u64,
    unfit_until_ms: u64,
}

impl Election {
    pub(super) fn is_executor(&self) -> bool {
        self.role == Role::Executor
    }

    pub(super) fn is_claiming(&self) -> bool {
        self.role == Role::Claiming
    }

    /// Returns whether this owner neither has nor wants the role, and owes no grant.
    pub(super) fn is_idle(&self) -> bool {
        self.role == Role::Idle && self.claims.is_empty() && !self.is_nominated && !self.has_changed
    }

    /// Returns the owner that probably has the role instead.
    pub(super) fn other_executor(&self, now_ms: u64) -> Option<&NodeName> {
        let deferral = self.deferral.as_ref()?;
        (now_ms < deferral.until_ms && !deferral.is_suspected).then_some(&deferral.to)
    }

    /// Returns whether a request or a claim is due soon.
    pub(super) fn needs_ticks(&self, now_ms: u64) -> bool {
        let deferral = self.deferral.as_ref();
        self.is_claiming() || deferral.is_some_and(|deferral| now_ms < deferral.until_ms)
    }

    /// Lets the other owners take the role for a while, because a write has failed.
    pub(super) fn step_aside(&mut self, now_ms: u64) {
        self.unfit_until_ms = now_ms + STEP_ASIDE_MS;
    }

    /// Records that an earlier owner cannot execute.
    pub(super) fn nominated(&mut self) {
        self.is_nominated = true;
        self.deferral.take_if(|deferral| !deferral.is_suspected);
    }

    /// Gives up the role or the claim.
    pub(super) fn resign(&mut self) {
        self.has_changed |= self.is_executor();
        self.role = Role::Idle;
        self.votes.clear();
        self.relayed.clear();
        self.skipped.0.clear();
    }

    fn give_way(&mut self, deferral: Deferral) {
        self.resign();
        self.deferral = Some(deferral);
    }

    /// Resigns, grants, claims and nominates as due. Returns whether the role was gained or lost.
    pub(super) fn advance(
        &mut self,
        cx: &Cx<'_>,
        candidate: Candidate<'_>,
        ids: &mut Ids,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let owners = candidate.owners;
        let can_execute = candidate.is_serving
            && owners.has_live_majority()
            && (!cx.is_stopping || owners.all.len() == 1);
        let is_responsible = std::mem::take(&mut self.is_nominated)
            || self.is_executor()
            || owners.live().next() == Some(cx.view.me());
        if !can_execute {
            self.resign();
        }
        if candidate.have_batches_ended
            || cx.settings.fault.active() == Fault::GrantBeforeBatchesFinish
        {
            self.grant_claims(cx, effects);
        }

        self.deferral.take_if(|deferral| {
            let is_known_up = deferral.is_relayed && cx.now_ms < deferral.until_ms;
            !is_known_up && !owners.is_live(&deferral.to)
        });
        let deferral = self.deferral.as_ref();
        let is_deferring = deferral.is_some_and(|deferral| cx.now_ms < deferral.until_ms);
        let is_suspected = deferral.is_some_and(|deferral| deferral.is_suspected);
        if is_responsible
            && (!can_execute || (is_suspected && is_deferring) || self.is_degraded(cx, owners))
        {
            self.nominate_next(cx, owners, ids, effects);
        }
        let may_claim = can_execute && !is_deferring && self.claims.is_empty();
        if self.role == Role::Idle && may_claim && (is_responsible || candidate.has_calls) {
            self.role = Role::Claiming;
        }
        if self.role != Role::Idle {
            self.request_grants(cx, candidate, ids, effects);
        }
        let ignores_grants = cx.settings.fault.active() == Fault::ClaimWithoutGrants;
        if self.is_claiming() && (self.is_elected(owners) || ignores_grants) {
            self.role = Role::Executor;
            self.has_changed = true;
            self.deferral = None;
            self.nominate_at_ms = 0;
        }
        std::mem::take(&mut self.has_changed)
    }

    fn is_degraded(&self, cx: &Cx<'_>, owners: &Owners<'_>) -> bool {
        (cx.now_ms < self.unfit_until_ms || cx.store.refusal().is_some() || cx.is_clock_disputed)
            && owners.live_peers().count() >= owners.majority()
    }

    /// Returns this owner's rank in a contest with `peer`.
    fn rank(&self, cx: &Cx<'_>, candidate: Candidate<'_>, peer: &NodeName) -> ClaimRank {
        if self.is_degraded(cx, candidate.owners) {
            ClaimRank::Degraded
        } else if self.is_executor() && candidate.has_hints_for(peer) {
            ClaimRank::Ahead
        } else {
            ClaimRank::Normal
        }
    }

    fn grant_claims(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        while let Some((_, to)) = self.claims.pop_first() {
            let reply = match cx.view.is_down(to.node(cx.view)) {
                true => ClaimReply::Suspected,
                false => ClaimReply::Granted,
            };
            send_reply(to, Answer::Custom(pack(&reply)), effects);
        }
    }

    /// Asks the next live owner to claim, so that timers and messages continue without a command.
    fn nominate_next(
        &mut self,
        cx: &Cx<'_>,
        owners: &Owners<'_>,
        ids: &mut Ids,
        effects: &mut Vec<Effect>,
    ) {
        let next = owners.live_peers().find(|peer| owners.precedes(peer));
        if let Some(next) = next.filter(|_| cx.now_ms >= self.nominate_at_ms) {
            self.nominate_at_ms = cx.now_ms + NOMINATE_MS;
            effects.push(owners.request(next, ids.fresh(), &VnodeRequest::Nominate));
        }
    }

    fn request_grants(
        &mut self,
        cx: &Cx<'_>,
        candidate: Candidate<'_>,
        ids: &mut Ids,
        effects: &mut Vec<Effect>,
    ) {
        let is_executor = self.is_executor();
        if is_executor && cx.settings.fault.active() == Fault::SkippedOwnerNotAsked {
            return;
        }
        let owners = candidate.owners;
        let skipped = match is_executor {
            true => Vec::new(),
            false => self.review_skipped(cx, owners),
        };
        let has_majority = self.has_majority(owners);
        // The others are asked later, so that a claim that fails again deposes no executor.
        let sceptic = self.deferral.as_ref().filter(|deferral| {
            deferral.is_suspected && cx.now_ms < deferral.until_ms + MAX_SILENCE_MS
        });
        let is_next = |peer: &&NodeName| sceptic.is_none_or(|sceptic| sceptic.to == **peer);
        for peer in owners.live_peers().filter(is_next) {
            let vote = self.votes.entry(peer.clone());
            let vote = vote.or_insert_with(|| Vote::Awaited {
                id: ids.fresh(),
                due_ms: 0,
                silent_ms: 0,
            });
            if let Vote::Awaited {
                id,
                due_ms,
                silent_ms,
            } = vote
                && cx.now_ms >= *due_ms
            {
                *due_ms = cx.now_ms + RESEND_MS;
                *silent_ms += if has_majority { RESEND_MS } else { 0 };
                let id = *id;
                let rank = self.rank(cx, candidate, peer);
                let skipped = skipped.clone();
                effects.push(owners.request(peer, id, &VnodeRequest::Claim { rank, skipped }));
            }
        }
        if sceptic.is_none() && cx.settings.fault.active() != Fault::ClaimNotRelayed {
            self.relay_claims(cx, candidate, ids, effects);
        }
    }

    /// Asks the owners that are down or silent through the others.
    fn relay_claims(
        &mut self,
        cx: &Cx<'_>,
        candidate: Candidate<'_>,
        ids: &mut Ids,
        effects: &mut Vec<Effect>,
    ) {
        let owners = candidate.owners;
        let interval_ms = if self.is_executor() {
            EXECUTOR_RELAY_MS
        } else {
            RESEND_MS
        };
        for peer in owners.all.iter() {
            let is_unreachable = match self.votes.get(peer) {
                Some(Vote::Granted) => false,
                Some(Vote::Awaited { silent_ms, .. }) if *silent_ms >= RELAY_AFTER_MS => true,
                _ => cx.view.is_down(peer),
            };
            if !is_unreachable {
                continue;
            }
            let new = || RelayedRequest {
                id: ids.fresh(),
                due_ms: 0,
            };
            let relayed = self.relayed.entry(peer.clone()).or_insert_with(new);
            if cx.now_ms < relayed.due_ms {
                continue;
            }
            relayed.due_ms = cx.now_ms + interval_ms;
            let id = relayed.id;
            let request = VnodeRequest::Relay {
                to: peer.clone(),
                request: Box::new(VnodeRequest::RelayedClaim {
                    contender: cx.view.me().clone(),
                    rank: self.rank(cx, candidate, peer),
                }),
            };
            let relays = owners.live_peers().filter(|relay| *relay != peer);
            effects.extend(relays.map(|relay| owners.request(relay, id, &request)));
        }
    }

    /// Returns the skipped owners that the others may dispute. If there is a new one, those that
    /// have granted the claim are asked again.
    fn review_skipped(&mut self, cx: &Cx<'_>, owners: &Owners<'_>) -> Vec<NodeName> {
        let is_skipped = |node: &&NodeName| {
            cx.view.is_down(node) && self.votes.get(*node) != Some(&Vote::Granted)
        };
        let current: Vec<NodeName> = owners.all.iter().filter(is_skipped).cloned().collect();
        let (skipped, since_ms) = &mut self.skipped;
        if current.iter().any(|node| !skipped.contains(node)) {
            self.votes.retain(|node, _| cx.view.is_down(node));
            *since_ms = cx.now_ms;
        }
        *skipped = current;
        match cx.now_ms < *since_ms + stall_factor::scale_ms(MAX_SILENCE_MS) {
            true => skipped.clone(),
            false => Vec::new(),
        }
    }

    fn has_majority(&self, owners: &Owners<'_>) -> bool {
        let has_granted = |node: &&NodeName| self.votes.get(*node) == Some(&Vote::Granted);
        1 + owners.all.iter().filter(has_granted).count() >= owners.majority()
    }

    fn is_elected(&self, owners: &Owners<'_>) -> bool {
        let max_silence_ms = stall_factor::scale_ms(MAX_SILENCE_MS);
        let is_resolved = |peer| match self.votes.get(peer) {
            Some(Vote::Granted) => true,
            Some(Vote::Awaited { silent_ms, .. }) => *silent_ms > max_silence_ms,
            None => false,
        };
        self.has_majority(owners) && owners.live_peers().all(is_resolved)
    }

    /// Handles another owner's claim. The next [`Election::advance`] grants it, if it is accepted.
    pub(super) fn handle_claim(
        &mut self,
        cx: &Cx<'_>,
        candidate: Candidate<'_>,
        claim: Claim,
        effects: &mut Vec<Effect>,
    ) {
        let sender = claim.to.node(cx.view);
        let rank = self.rank(cx, candidate, &claim.contender);
        let has_priority = rank > claim.rank
            || (rank == claim.rank && candidate.owners.precedes(&claim.contender));
        let reply = if cx.view.is_down(sender) {
            // This owner's own next claim would not reach the contender that way.
            ClaimReply::Suspected
        } else if self.role != Role::Idle && has_priority {
            ClaimReply::Denied
        } else if claim.skipped.iter().any(|node| cx.view.is_up(node)) {
            ClaimReply::Disputed
        } else {
            self.give_way(Deferral {
                is_relayed: *sender != claim.contender,
                ..Deferral::to(claim.contender.clone(), cx.now_ms)
            });
            self.claims.insert(claim.contender, claim.to.clone());
            if candidate.have_batches_ended {
                return;
            }
            ClaimReply::Resigning
        };
        send_reply(claim.to, Answer::Custom(pack(&reply)), effects);
    }

    /// Returns the owner that was asked with `id`, and whether that was through the others.
    fn asked_with(&self, id: RequestId) -> Option<(NodeName, bool)> {
        let is_asked =
            |vote: &Vote| matches!(vote, Vote::Awaited { id: awaited, .. } if *awaited == id);
        let direct = self.votes.iter().find(|(_, vote)| is_asked(vote));
        let relayed = self.relayed.iter().find(|(_, request)| request.id == id);
        let direct = direct.map(|(peer, _)| (peer.clone(), false));
        direct.or_else(|| relayed.map(|(peer, _)| (peer.clone(), true)))
    }

    /// Handles the reply to a claim. Returns `false` if `id` is not such a request.
    pub(super) fn handle_reply(&mut self, now_ms: u64, id: RequestId, reply: &Answer) -> bool {
        let Some((peer, is_relayed)) = self.asked_with(id) else {
            return false;
        };
        let reply = match reply {
            Answer::Custom(reply) => unpack(reply),
            // Any other reply may be that of the relaying owner.
            _ if is_relayed => None,
            reply if cannot_take_part(reply) => Some(ClaimReply::Granted),
            // It has another ring, and is asked again.
            Answer::NotOwner(_) | Answer::Behind(_) => Some(ClaimReply::Resigning),
            _ => None,
        };
        match reply {
            Some(ClaimReply::Granted) => {
                self.deferral.take_if(|deferral| deferral.to == peer);
                self.relayed.remove(&peer);
                self.votes.insert(peer, Vote::Granted);
            }
            Some(ClaimReply::Resigning | ClaimReply::Disputed) => {
                if let Some(Vote::Awaited { silent_ms, .. }) = self.votes.get_mut(&peer) {
                    *silent_ms = 0;
                }
                if is_relayed {
                    self.skipped.1 = now_ms;
                }
            }
            Some(ClaimReply::Denied) => self.give_way(Deferral {
                is_relayed,
                ..Deferral::to(peer, now_ms)
            }),
            Some(ClaimReply::Suspected) if !is_relayed => self.give_way(Deferral {
                is_suspected: true,
                ..Deferral::to(peer, now_ms)
            }),
            Some(ClaimReply::Suspected) | None => {}
        }
        true
    }
}

#[cfg(test)]
mod tests;
