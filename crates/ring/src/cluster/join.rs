//! Joins a single-node cluster to another cluster.
//!
//! The joiner sends a request to any member, which forwards it to the claimant. The claimant
//! proposes a ring that lists the node as joining, and the joiner stores that proposal before the
//! vote. Both clusters carry on unchanged until an operator commits. The joiner then adopts the
//! first chosen ring that lists it as a full member. A chosen ring that no longer lists it means
//! that the join was cleared.
//!
//! The claimant may abandon a proposal that the joiner has stored, and an idle cluster then chooses
//! no ring that would tell the joiner so. A joiner whose proposal stays undecided therefore repeats
//! its request.
//!
//! Once a joiner has stored a proposal that makes it a full member, it cannot withdraw on its own,
//! because that ring may be chosen and need its vote.

use std::sync::Arc;

use super::learn::Sender;
use super::message::{AdminReply, Body, EncodedRing, GossipState, JoinRequest};
use super::proposal::{Operation, Origin, Pending};
use super::versions::joins_too_old;
use super::{Cluster, Effect, Joining, RESEND_MS, Target};
use crate::change::Change;
use crate::claimant;
use crate::keyspace::DEFAULT_NAME;
use crate::member::{Member, NodeName, Status};
use crate::plan::{self, AdminError};
use crate::ring::{RING_VERSION, Ring, RingDigest, RingId};
use crate::slot::PartitionCount;

/// Time that a joiner waits for a reply in addition to the claimant's own timeout.
const GRACE_MS: u64 = 1_000;
/// Time after which a joiner repeats the request for a proposal that is still undecided.
const UNDECIDED_MS: u64 = 10_000;
/// The request number of a reply that revokes an earlier one. Real requests are numbered from 1.
const REVOKED: u64 = 0;

/// The volatile state of a node that is joining another cluster.
#[derive(Debug, Default)]
pub(super) struct Joiner {
    call: Option<JoinCall>,
    /// The state of rejoining its own cluster.
    pub(super) back: super::rejoin::RejoinState,
    /// Number of joins requested since boot.
    asks: u64,
    /// The latest chosen ring of the other cluster that this node has seen.
    latest_ring: Option<RingId>,
    /// When the other cluster's ring was last pulled, and the number of pulls.
    pulled: Option<(u64, usize)>,
    /// Since when the stored proposal has been undecided without a request in progress.
    undecided_since: Option<u64>,
    /// Whether a member with this node's name is up in the other cluster.
    has_namesake: bool,
    /// Whether this node had no data when it last requested a join.
    pub(super) is_empty: bool,
}

/// A join request that awaits its reply.
#[derive(Debug)]
struct JoinCall {
    /// The ID of the operator request; `None` if this node repeats an undecided join.
    id: Option<u64>,
    /// The request number that the other cluster replies with.
    number: u64,
    peer: String,
    began: u64,
    deadline: u64,
    sent_at: u64,
    /// The partition count that the request states.
    partitions: PartitionCount,
    /// The replica count that the request states.
    replicas: u8,
}

impl JoinCall {
    /// Replaces the count `stated`, which the cluster has rejected, with the cluster's. Returns
    /// whether it was a count of this request. The cluster compares the partitions first.
    fn adopt_count(&mut self, stated: u16, cluster: u16) -> bool {
        match (PartitionCount::new(cluster), u8::try_from(cluster)) {
            (Ok(partitions), _) if stated == self.partitions.get() => self.partitions = partitions,
            (_, Ok(replicas)) if stated == u16::from(self.replicas) => self.replicas = replicas,
            _ => return false,
        }
        true
    }
}

/// The joiner's side.
impl Cluster {
    pub(super) fn request_join(
        &mut self,
        now: u64,
        id: u64,
        peer: String,
        effects: &mut Vec<Effect>,
    ) {
        let rejection = if peer == self.me.addresses.peer {
            Some(AdminError::SelfJoin)
        } else if self.stored.ring.members.len() > 1 || self.is_bound() {
            Some(AdminError::NotSingleNode)
        } else {
            None
        };
        if let Some(rejection) = rejection {
            let result = Err(rejection);
            return effects.push(Effect::Answer { id, result });
        }
        self.finish_join_call(Err(AdminError::NoMajority), effects);
        let ring = self.stored.ring.clone();
        self.start_join_call(now, Some(id), peer, &ring, effects);
    }

    /// Sends a join request that states the partition and replica counts of `ring`.
    fn start_join_call(
        &mut self,
        now: u64,
        id: Option<u64>,
        peer: String,
        ring: &Ring,
        effects: &mut Vec<Effect>,
    ) {
        self.joiner.undecided_since = None;
        let call = JoinCall {
            id,
            number: self.next_join_number(),
            peer,
            began: now,
            deadline: now + self.config.answer_within_ms + GRACE_MS,
            sent_at: now,
            partitions: ring.partitions,
            replicas: ring.replicas,
        };
        self.send_join_request(&call, effects);
        self.joiner.call = Some(call);
    }

    fn next_join_number(&mut self) -> u64 {
        self.joiner.asks += 1;
        (self.me.boot << 32) + self.joiner.asks
    }

    /// Repeats the join request with a count of the cluster in place of the one that it has
    /// rejected. This works with claimants of every version. Returns whether it did so.
    fn retry_with_count(&mut self, stated: u16, cluster: u16, effects: &mut Vec<Effect>) -> bool {
        let Some(mut call) = self.joiner.call.take() else {
            return false;
        };
        let is_adopted = self.joiner.is_empty && call.adopt_count(stated, cluster);
        if is_adopted {
            call.number = self.next_join_number();
            self.send_join_request(&call, effects);
        }
        self.joiner.call = Some(call);
        is_adopted
    }

    fn send_join_request(&self, call: &JoinCall, effects: &mut Vec<Effect>) {
        let ring = &self.stored.ring;
        let request = JoinRequest {
            ask: call.number,
            name: self.me.name.clone(),
            incarnation: self.me.incarnation,
            addresses: self.me.addresses.clone(),
            zone: self.me.zone.clone(),
            weight: self.me.weight,
            cluster_name: ring.cluster_name.clone(),
            cluster: ring.cluster,
            partitions: call.partitions,
            replicas: call.replicas,
            passed_on: false,
            returns: false,
            reads: RING_VERSION,
        };
        let to = Target::Address(call.peer.clone());
        self.send(to, Body::JoinRequest(Box::new(request)), effects);
    }

    fn finish_join_call(
        &mut self,
        result: Result<AdminReply, AdminError>,
        effects: &mut Vec<Effect>,
    ) {
        if let Some(JoinCall { id: Some(id), .. }) = self.joiner.call.take() {
            effects.push(Effect::Answer { id, result });
        }
    }

    /// Fails the operator's join request after the peer at `address` rejected the connection.
    pub(super) fn on_connection_rejected(
        &mut self,
        address: &str,
        rejection: AdminError,
        effects: &mut Vec<Effect>,
    ) {
        let call = self.joiner.call.as_ref();
        if self.stored.joining.is_none() && call.is_some_and(|call| call.peer == address) {
            self.finish_join_call(Err(rejection), effects);
        }
    }

    /// Returns whether this node has stored a proposal that makes it a full member of another
    /// cluster.
    fn is_bound(&self) -> bool {
        let joining = self.stored.joining.as_ref();
        joining.is_some_and(|joining| joining.bound.is_some())
    }

    /// Returns whether a join was rejected because a member with the same name is up.
    pub fn has_namesake(&self) -> bool {
        self.joiner.has_namesake
    }

    /// Returns the status of this incarnation in `ring`. A staged rejoin counts as joining.
    fn status_in(&self, ring: &Ring) -> Option<Status> {
        let member = ring.members.get(&self.me.name)?;
        if member.incarnation == self.me.incarnation {
            return Some(member.status);
        }
        let rejoins = rejoining(ring).any(|(_, member)| member.incarnation == self.me.incarnation);
        rejoins.then_some(Status::Joining)
    }

    /// Abandons the pending join unless the node is bound to it. Returns whether it did so.
    pub(super) fn withdraw_join(&mut self, effects: &mut Vec<Effect>) -> bool {
        let may = self.stored.joining.is_some() && !self.is_bound();
        if may {
            self.forget_join(effects);
        }
        may
    }

    /// Abandons the pending join if its cluster consisted of `node` alone, and `node` has since
    /// been recreated. Nobody is left to commit or clear that join.
    pub(super) fn withdraw_orphaned_join(
        &mut self,
        node: &NodeName,
        state: GossipState,
        effects: &mut Vec<Effect>,
    ) {
        let joining = self.stored.joining.as_ref();
        let Some(ring) = joining.and_then(|joining| joining.proposal.as_ref()) else {
            return;
        };
        if ring.claimant == *node && state.cluster != ring.cluster && ring.has_sole_member() {
            self.withdraw_join(effects);
        }
    }

    fn forget_join(&mut self, effects: &mut Vec<Effect>) {
        // A repeated request must not bring back a join that was withdrawn.
        self.joiner.call.take_if(|call| call.id.is_none());
        if self.stored.joining.take().is_some() {
            self.persist(effects);
        }
    }

    /// Resends an unanswered join request and polls the other cluster's ring.
    pub(super) fn drive_join(&mut self, now: u64, effects: &mut Vec<Effect>) {
        if let Some(mut call) = self.joiner.call.take() {
            if now >= call.deadline + self.stall_grace_ms(self.stored.joining.is_some()) {
                let result = Err(match self.stored.joining {
                    Some(_) => AdminError::NoMajority,
                    None => AdminError::NotReachable {
                        node: call.peer.as_str().into(),
                    },
                });
                self.joiner.call = Some(call);
                self.finish_join_call(result, effects);
            } else {
                if now >= call.sent_at + 2 * RESEND_MS {
                    call.sent_at = now;
                    self.send_join_request(&call, effects);
                }
                self.joiner.call = Some(call);
            }
        }
        let Some(joining) = &self.stored.joining else {
            return;
        };
        let (at, count) = self.joiner.pulled.unwrap_or((0, 0));
        let pause = RESEND_MS.max(self.config.detection_ms / 4);
        if self.joiner.pulled.is_some() && now < at + pause {
            return;
        }
        let mut contacts = vec![joining.contact.clone()];
        if let Some(ring) = &joining.proposal {
            // Skip other joiners, which know no more than this node.
            let others = ring
                .members
                .iter()
                .filter(|(name, m)| **name != self.me.name && m.status != Status::Joining);
            contacts.extend(others.map(|(_, member)| member.addresses.peer.clone()));
        }
        let contact = contacts.swap_remove(self.turn(count) % contacts.len());
        self.joiner.pulled = Some((now, count + 1));
        self.pull_target(Target::Address(contact), effects);
    }

    fn pull_target(&self, from: Target, effects: &mut Vec<Effect>) {
        if let Some(joining) = &self.stored.joining {
            let cluster = joining.cluster;
            let latest_ring = self.joiner.latest_ring.filter(|it| it.cluster == cluster);
            let (lineage, have) =
                latest_ring.map_or_else(Default::default, |k| (k.lineage, k.epoch));
            let body = Body::PullRing {
                cluster,
                lineage,
                have,
            };
            self.send(from, body, effects);
        }
    }

    /// Stores a proposal from the other cluster's claimant, which waits for this before the vote.
    pub(super) fn on_joiner_store(
        &mut self,
        now: u64,
        sender: &Sender,
        ring: &EncodedRing,
        effects: &mut Vec<Effect>,
    ) {
        let Ok((ring, digest)) = self.open(ring) else {
            return;
        };
        let mine = &self.stored.ring;
        let Some(status) = self.status_in(&ring) else {
            return;
        };
        if ring.cluster == mine.cluster && self.is_rejoining() {
            // A ring of this node's own cluster is pulled as usual once it is chosen.
            return self.send(sender.reply.clone(), Body::JoinerStored { digest }, effects);
        }
        if ring.cluster == mine.cluster || mine.members.len() > 1 {
            return;
        }
        // The timestamps of this node's keys may lie before markers that the other site has applied.
        if ring.change_log.quorum.pairing.is_some()
            && !self.joiner.is_empty
            && self.joiner.call.is_some()
            && !self.is_bound()
        {
            let keyspaces = vec![DEFAULT_NAME.to_owned()];
            self.withdraw_join(effects);
            return self.finish_join_call(Err(AdminError::HasKeyspaceData { keyspaces }), effects);
        }
        let joining = self.stored.joining.as_ref();
        let (contact, bound) = match joining.filter(|joining| joining.cluster == ring.cluster) {
            Some(joining) if ring.epoch < joining.listed => return,
            Some(joining) => (joining.contact.clone(), joining.bound),
            None if self.joiner.call.is_some() && !self.is_bound() => (sender.peer.clone(), None),
            None => return,
        };
        let bound = if status == Status::Joining {
            bound
        } else {
            Some(ring.epoch)
        };
        // Delay the next pull. The node is notified when the ring is chosen, and pulling as well
        // would send the ring twice to each of possibly a thousand joiners.
        let count = self.joiner.pulled.map_or(0, |(_, count)| count);
        self.joiner.pulled = Some((now, count));
        self.digests.remember(ring.clone(), digest);
        self.stored.joining = Some(Joining {
            cluster: ring.cluster,
            contact,
            listed: ring.epoch,
            bound,
            proposal: Some(ring),
        });
        self.persist(effects);
        self.send(sender.reply.clone(), Body::JoinerStored { digest }, effects);
    }

    pub(super) fn on_join_answer(
        &mut self,
        now: u64,
        sender: &Sender,
        number: u64,
        result: Result<RingId, AdminError>,
        effects: &mut Vec<Effect>,
    ) {
        if self.is_rejoining() {
            return self.on_rejoin_reply(now, result, effects);
        }
        let is_duplicate = matches!(result, Err(AdminError::DuplicateName { .. }));
        let call = self.joiner.call.as_ref();
        let Some(call) = call.filter(|call| call.number == number) else {
            // The node learns from the ring that its join was dropped.
            self.joiner.has_namesake |= number == REVOKED && is_duplicate;
            return;
        };
        let is_repeated = call.id.is_none();
        // Its own former incarnation may not be suspected yet, so retry until it should be.
        let is_soon = now < call.began + 2 * self.config.detection_ms;
        if is_soon && is_duplicate {
            return;
        }
        if let Err(AdminError::DifferentRingSizes { ours, theirs }) = result
            && self.retry_with_count(theirs, ours, effects)
        {
            return;
        }
        self.joiner.has_namesake = is_duplicate;
        match &result {
            Ok(ring) => {
                let joining = self.stored.joining.as_ref();
                if !self.is_bound() && joining.is_none_or(|j| j.cluster != ring.cluster) {
                    self.stored.joining = Some(Joining {
                        cluster: ring.cluster,
                        contact: sender.peer.clone(),
                        listed: ring.epoch,
                        bound: None,
                        proposal: None,
                    });
                    self.persist(effects);
                }
            }
            // The outcome is unknown: the ring that lists this node may still be chosen.
            Err(AdminError::NoMajority) => {}
            Err(rejection) => {
                if is_repeated {
                    let text = format!("failed to resume the join: {}", rejection.message());
                    self.warn(now, text, effects);
                }
                self.withdraw_join(effects);
            }
        }
        self.finish_join_call(result.map(|ring| AdminReply::Done { ring }), effects);
    }

    /// Handles the notification that a ring of another cluster was chosen.
    pub(super) fn on_target_chosen(
        &mut self,
        now: u64,
        sender: &Sender,
        id: RingId,
        digest: RingDigest,
        effects: &mut Vec<Effect>,
    ) {
        let joining = self
            .stored
            .joining
            .as_ref()
            .filter(|j| j.cluster == id.cluster);
        let Some(joining) = joining else {
            return;
        };
        match joining
            .proposal
            .as_ref()
            .filter(|ring| self.digests.get_or_compute(ring) == digest)
        {
            Some(ring) => {
                let ring = (ring.clone(), digest);
                self.learn_of_target(now, sender, ring, effects);
            }
            None => self.pull_target(sender.reply.clone(), effects),
        }
    }

    /// Updates the pending join according to how a chosen ring of the other cluster lists this
    /// node.
    pub(super) fn learn_of_target(
        &mut self,
        now: u64,
        sender: &Sender,
        (ring, digest): (Arc<Ring>, RingDigest),
        effects: &mut Vec<Effect>,
    ) {
        self.examine_other_ring(&ring, effects);
        let joining = self
            .stored
            .joining
            .as_ref()
            .filter(|j| j.cluster == ring.cluster);
        let Some(joining) = joining else {
            return;
        };
        let id = ring.id();
        let latest_ring = self
            .joiner
            .latest_ring
            .filter(|it| it.cluster == id.cluster);
        if latest_ring.is_some_and(|it| !id.supersedes(&it)) {
            return;
        }
        let is_settled = ring.epoch >= joining.listed;
        match self.status_in(&ring) {
            Some(Status::Joining) => {
                self.joiner.latest_ring = Some(id);
                let bound = joining.bound.filter(|bound| *bound > ring.epoch);
                if is_settled {
                    self.digests.remember(ring.clone(), digest);
                    self.stored.joining = Some(Joining {
                        cluster: ring.cluster,
                        contact: sender.peer.clone(),
                        listed: ring.epoch,
                        bound,
                        proposal: Some(ring),
                    });
                    self.persist(effects);
                }
            }
            Some(_) => {
                self.joiner = Joiner {
                    call: self.joiner.call.take(),
                    ..Joiner::default()
                };
                self.adopt(now, ring, digest, effects);
                let ring = self.stored.ring.id();
                self.finish_join_call(Ok(AdminReply::Done { ring }), effects);
            }
            None if is_settled && self.joiner.call.is_none() => {
                self.joiner.latest_ring = None;
                self.forget_join(effects);
                let text = format!("cluster {} no longer expects this node", ring.cluster);
                self.warn(now, text, effects);
            }
            None if self.joiner.call.is_none() && !self.is_bound() => {
                let since = *self.joiner.undecided_since.get_or_insert(now);
                if now >= since + UNDECIDED_MS {
                    self.start_join_call(now, None, sender.peer.clone(), &ring, effects);
                }
            }
            None => {}
        }
    }
}

/// The side of the cluster being joined.
impl Cluster {
    /// Handles a join request, sent directly or forwarded by another member.
    pub(super) fn on_join_request(
        &mut self,
        now: u64,
        sender: &Sender,
        request: JoinRequest,
        effects: &mut Vec<Effect>,
    ) {
        let origin = Origin::Joiner {
            peer: request.addresses.peer.clone(),
            call_number: request.ask,
        };
        match self.validate_join(&request) {
            JoinCheck::Refused(rejection) => {
                return self.send_result(origin, Err(rejection), effects);
            }
            JoinCheck::Listed if self.is_claimant() => {
                let ring = self.stored.ring.id();
                return self.send_result(origin, Ok(AdminReply::Done { ring }), effects);
            }
            JoinCheck::Listed | JoinCheck::Fits => {}
        }
        self.record_version(&request.name, request.incarnation, request.reads);
        if !self.is_claimant() {
            let to = Target::Node(self.stored.ring.claimant.clone());
            let is_first_hand = !request.passed_on && sender.name == request.name;
            if is_first_hand && claimant::has_claimant(&self.stored.ring) {
                let request = JoinRequest {
                    passed_on: true,
                    ..request
                };
                self.send(to, Body::JoinRequest(Box::new(request)), effects);
            }
            return;
        }
        if !self.backlog.awaits_join(request.incarnation) {
            let deadline = now + self.config.answer_within_ms;
            let operation = Operation::Join(Box::new(request));
            self.backlog.enqueue(Pending {
                origin,
                operation,
                deadline,
            });
        }
    }

    /// Returns whether a rejoin by another incarnation of `node` is staged.
    pub(super) fn has_staged_rejoin(&self, node: &NodeName) -> bool {
        rejoining(&self.stored.ring).any(|(name, _)| name == node)
    }

    /// Unstages a rejoin if the listed incarnation, presumed failed, is reachable again. The other
    /// node is sent a `DuplicateName` error.
    pub(super) fn unstage_obsolete_rejoins(&mut self, ring: &mut Ring, effects: &mut Vec<Effect>) {
        let heard = &self.learner.heard;
        let is_back = |change: &mut Change| matches!(change, Change::Rejoin { node, .. } if heard.contains(node));
        let back: Vec<Change> = ring.staged.extract_if(.., is_back).collect();
        for change in back {
            if let Change::Rejoin { node, member } = change {
                let (peer, call_number) = (member.addresses.peer, REVOKED);
                let rejection = AdminError::DuplicateName { node };
                self.send_result(
                    Origin::Joiner { peer, call_number },
                    Err(rejection),
                    effects,
                );
            }
        }
    }

    /// Returns whether the node that `ring` lists under the name in `request` is gone. A joining
    /// node is also gone if the request comes from its address.
    pub(super) fn is_replaceable(&self, ring: &Ring, request: &JoinRequest) -> bool {
        let is_recreated = |member: &Member| {
            member.status == Status::Joining && member.addresses.peer == request.addresses.peer
        };
        self.is_lost(ring, &request.name)
            || ring.members.get(&request.name).is_some_and(is_recreated)
    }

    fn validate_join(&self, request: &JoinRequest) -> JoinCheck {
        let ring = &self.stored.ring;
        let refused = JoinCheck::Refused;
        let same_incarnation =
            |name: &NodeName| ring.members[name].incarnation == request.incarnation;
        let rejoins = |(_, member): (_, &Member)| member.incarnation == request.incarnation;
        if ring.members.contains_key(&request.name) && same_incarnation(&request.name)
            || rejoining(ring).any(rejoins)
        {
            return JoinCheck::Listed;
        }
        if request.cluster == ring.cluster || ring.members.keys().any(same_incarnation) {
            return refused(AdminError::SelfJoin);
        }
        if request.cluster_name != ring.cluster_name {
            return refused(AdminError::DifferentClusterName {
                ours: ring.cluster_name.clone(),
                theirs: request.cluster_name.clone(),
            });
        }
        let mut partitions = request.partitions;
        if request.returns {
            // Its data directory may predate a resize; it will adopt the current partition count.
            partitions = ring.partitions;
        }
        let sizes = [
            (ring.partitions.get(), partitions.get()),
            (u16::from(ring.replicas), u16::from(request.replicas)),
        ];
        if let Some(&(ours, theirs)) = sizes.iter().find(|(ours, theirs)| ours != theirs) {
            return refused(AdminError::DifferentRingSizes { ours, theirs });
        }
        if let Some(rejection) = joins_too_old(ring, request) {
            return refused(rejection);
        }
        // Only the claimant decides whether the listed member with that name is still alive.
        let is_other = ring.members.contains_key(&request.name);
        if is_other && self.is_claimant() && !self.is_replaceable(ring, request) {
            return refused(plan::name_in_use(ring, &request.name));
        }
        // Two nodes that join each other would both wait forever.
        if self.joiner.call.is_some() || self.stored.joining.is_some() {
            return refused(AdminError::NotReachable {
                node: self.me.name.clone(),
            });
        }
        JoinCheck::Fits
    }
}

/// Returns the staged rejoins, with the new member entry of each.
pub(super) fn rejoining(ring: &Ring) -> impl Iterator<Item = (&NodeName, &Member)> {
    ring.staged.iter().filter_map(|change| match change {
        Change::Rejoin { node, member } => Some((node, &**member)),
        _ => None,
    })
}

/// The result of validating a join request.
enum JoinCheck {
    /// The request is invalid.
    Refused(AdminError),
    /// The node is already in the ring, so an earlier reply was lost.
    Listed,
    /// The request can go into a proposal.
    Fits,
}
