//! Discovers newer rings, pulls them and validates them.
//!
//! Gossip never carries the ring. A member that learns of a higher epoch pulls the ring from a
//! peer. Members serve only chosen rings, so the sender vouches for it. The receiver checks the
//! digest, cluster, lineage and epoch, and that the ring does not conflict with its own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::encodings::Encodings;
use super::message::{Body, ClusterMessage, EncodedRing, GossipState};
use super::{Cluster, Effect, Fault, Membership, RESEND_MS, Target};
use crate::boot;
use crate::claimant::Acceptor;
use crate::member::{Incarnation, NodeName};
use crate::ring::ancestry::Branch;
use crate::ring::{Epoch, Ring, RingDigest, RingError, RingId, outranks};

/// Minimum interval between identical warnings.
const WARN_INTERVAL_MS: u64 = 10_000;
/// Maximum number of distinct warnings tracked for rate limiting.
const MAX_WARNINGS: usize = 256;

/// This node's knowledge of the other members.
#[derive(Debug, Default)]
pub(super) struct Learner {
    /// Members that the failure detector suspects.
    pub(super) suspected: BTreeSet<NodeName>,
    /// Members whose listed incarnation was reported alive and has not been suspected since.
    pub(super) heard: BTreeSet<NodeName>,
    /// The gossiped state of members in this cluster and lineage.
    peer_states: BTreeMap<NodeName, GossipState>,
    /// The highest ring version that each node supports, with the incarnation that reported it.
    pub(super) reads: BTreeMap<NodeName, (Incarnation, u16)>,
    /// The addresses that members advertise.
    pub(super) addresses: BTreeMap<NodeName, super::addresses::Advertised>,
    /// The latest valid boot ID seen for each incarnation.
    boots: BTreeMap<Incarnation, u64>,
    /// Whether a member may have a newer ring. This avoids scanning all members on every event.
    is_behind: bool,
    /// When a ring was last pulled, and the number of pulls.
    pulled: Option<(u64, usize)>,
    /// Recent warnings, with the time at which each was logged.
    warned: BTreeMap<String, u64>,
    /// The encodings of the current ring, for serving pulls.
    pub(super) served: Option<Encodings>,
}

impl Learner {
    /// Returns the highest gossiped epoch of `lineage`.
    pub(super) fn highest(&self, lineage: u64) -> Epoch {
        let same = self
            .peer_states
            .values()
            .filter(|peer_state| peer_state.lineage == lineage);
        same.map(|peer_state| peer_state.epoch)
            .max()
            .unwrap_or_default()
    }
}

/// The sender of a message.
#[derive(Debug, Clone)]
pub(super) struct Sender {
    /// The sender's claimed name.
    pub(super) name: NodeName,
    /// The sender's incarnation.
    pub(super) incarnation: Incarnation,
    /// Whether the ring lists this incarnation.
    pub(super) is_member: bool,
    /// The destination for replies.
    pub(super) reply: Target,
    /// Its peer address.
    pub(super) peer: String,
}

impl Cluster {
    pub(super) fn warn(&mut self, now: u64, text: String, effects: &mut Vec<Effect>) {
        let warned = &mut self.learner.warned;
        if warned
            .get(&text)
            .is_some_and(|at| now < at + WARN_INTERVAL_MS)
        {
            return;
        }
        if warned.len() >= MAX_WARNINGS {
            warned.retain(|_, at| now < *at + WARN_INTERVAL_MS);
        }
        if warned.len() < MAX_WARNINGS {
            warned.insert(text.clone(), now);
            effects.push(Effect::Warn(text));
        }
    }

    pub(super) fn suspect(&mut self, node: &NodeName, dead: bool) {
        if dead {
            if self.learner.suspected.insert(node.clone()) {
                self.backlog.mark_dirty();
            }
            self.learner.heard.remove(node);
            return;
        }
        let was_suspected = self.learner.suspected.remove(node);
        let is_first = self.learner.heard.insert(node.clone());
        if was_suspected || is_first && self.has_staged_rejoin(node) {
            self.backlog.mark_dirty();
        }
    }

    /// Returns whether the ring lists this incarnation of `node` and its boot ID is not outdated.
    /// If the boot ID is outdated, also sends `OldBoot` to `reply`.
    pub(super) fn is_current(
        &mut self,
        now: u64,
        node: &NodeName,
        (incarnation, number): (Incarnation, u64),
        reply: Target,
        effects: &mut Vec<Effect>,
    ) -> bool {
        if !self.is_member(node, incarnation) {
            return false;
        }
        let seen = self.learner.boots.entry(incarnation).or_insert(number);
        if !boot::is_outdated(number, *seen)
            || self.config.fault.active() == Fault::DeadIdentityReused
        {
            *seen = number;
            return true;
        }
        let seen = *seen;
        self.warn(
            now,
            format!(
                "{node} is running on an older state of its disk: it reports boot {}, but a \
                 different boot {} was already seen",
                boot::count(number),
                boot::count(seen)
            ),
            effects,
        );
        let notice = Body::OldBoot { incarnation, seen };
        self.send(reply, notice, effects);
        false
    }

    /// Handles a report that a peer has seen a later boot of this data directory. The promises and
    /// acknowledged writes of that boot are missing here, so this incarnation stops participating.
    /// The node `may_return` with a new incarnation if its ring lists the reporting peer.
    fn on_old_boot(
        &mut self,
        now: u64,
        (incarnation, seen): (Incarnation, u64),
        may_return: bool,
        effects: &mut Vec<Effect>,
    ) {
        if incarnation != self.me.incarnation || !boot::is_outdated(self.me.boot, seen) {
            return;
        }
        let text = format!(
            "this is boot {} of `node.data_dir`, but a different boot {} was already seen: an \
             older state of the disk was put back, or a clone of it was started while this \
             node was down",
            boot::count(self.me.boot),
            boot::count(seen)
        );
        self.warn(now, text, effects);
        self.end(Effect::Superseded { may_return }, effects);
    }

    /// Returns whether the sender is an incarnation other than this node's own and those in the
    /// ring. A member with an outdated boot ID does not qualify.
    fn is_outsider(&self, node: &NodeName, incarnation: Incarnation) -> bool {
        incarnation != self.me.incarnation && !self.is_member(node, incarnation)
    }

    pub(super) fn on_gossip(
        &mut self,
        now: u64,
        node: NodeName,
        peer_state: GossipState,
        effects: &mut Vec<Effect>,
    ) {
        if node == self.me.name {
            return;
        }
        self.observe_outsider(&node, peer_state, effects);
        self.withdraw_orphaned_join(&node, peer_state, effects);
        let (start, reply) = (
            (peer_state.incarnation, peer_state.boot),
            Target::Node(node.clone()),
        );
        if !self.is_current(now, &node, start, reply, effects) {
            return;
        }
        self.record_version(&node, peer_state.incarnation, peer_state.reads);
        let mine = self.stored.ring.id();
        if peer_state.cluster != mine.cluster {
            return;
        }
        if peer_state.lineage != mine.lineage && !outranks(peer_state.lineage, mine.lineage) {
            let text = format!(
                "{node} has lineage {}, not {}",
                peer_state.lineage, mine.lineage
            );
            return self.warn(now, text, effects);
        }
        let same = (peer_state.lineage, peer_state.epoch) == (mine.lineage, mine.epoch);
        if same && peer_state.digest != self.digest {
            return self.warn_of_conflict(now, &node, peer_state.epoch, effects);
        }
        self.learner.is_behind |=
            (peer_state.lineage, peer_state.epoch) > (mine.lineage, mine.epoch);
        self.learner.peer_states.insert(node, peer_state);
    }

    /// Warns of two different rings for one epoch, which means a protocol violation or a restored
    /// disk.
    pub(super) fn warn_of_conflict(
        &mut self,
        now: u64,
        node: &NodeName,
        epoch: Epoch,
        effects: &mut Vec<Effect>,
    ) {
        let text = format!(
            "ignoring {node}'s ring of epoch {epoch}: it differs from this node's ring of that epoch"
        );
        self.warn(now, text, effects);
    }

    pub(super) fn receive(
        &mut self,
        now: u64,
        from: NodeName,
        message: ClusterMessage,
        effects: &mut Vec<Effect>,
    ) {
        let boot = (message.incarnation, message.boot);
        // Reply by address, since the name may resolve to a clone of the sender or to its original.
        let reply = Target::Address(message.peer.clone());
        let is_member = from != self.me.name && self.is_current(now, &from, boot, reply, effects);
        if !is_member && !self.is_outsider(&from, message.incarnation) {
            return;
        }
        if is_member {
            self.on_peer_address(&from, &message.peer);
        }
        let reply = if is_member {
            Target::Node(from.clone())
        } else {
            Target::Address(message.peer.clone())
        };
        let sender = Sender {
            name: from,
            incarnation: message.incarnation,
            is_member,
            reply,
            peer: message.peer,
        };
        match message.body {
            Body::PullRing {
                cluster,
                lineage,
                have,
            } => self.serve(&sender, cluster, (lineage, have), effects),
            Body::RingIs(ring) => self.learn(now, &sender, &ring, effects),
            Body::Chosen { ring, digest } => self.on_chosen(now, &sender, ring, digest, effects),
            Body::JoinRequest(request) => {
                self.on_join_request(now, &sender, *request, effects);
            }
            Body::JoinAnswer {
                ask: call_number,
                result,
            } => self.on_join_answer(now, &sender, call_number, result, effects),
            Body::JoinerStore(ring) => self.on_joiner_store(now, &sender, &ring, effects),
            Body::JoinerStored { digest } => self.on_joiner_stored(now, &sender, digest, effects),
            Body::Prepare { decree, ballot } => {
                self.on_prepare(now, &sender, decree, ballot, effects);
            }
            Body::Accept {
                decree,
                ballot,
                ring,
            } => self.on_accept(now, &sender, decree, ballot, &ring, effects),
            // Accept this from non-members too: a directory rolled back to before its join does not
            // know the members.
            Body::OldBoot { incarnation, seen } => {
                let may_return = sender.is_member;
                self.on_old_boot(now, (incarnation, seen), may_return, effects);
            }
            _ if !sender.is_member => {}
            Body::Promise {
                decree,
                ballot,
                accepted,
            } => self.on_promise(now, &sender, (decree, ballot), accepted, effects),
            Body::Accepted { decree, ballot } => {
                self.on_accepted(now, &sender, decree, ballot, effects);
            }
            Body::Nack { decree, promised } => self.on_nack(now, decree, promised),
            Body::Admin { id, request } => {
                self.on_admin(now, &sender, (message.boot, id), request, effects);
            }
            Body::AdminAnswer { id, result, epoch } => {
                self.on_admin_answer(&sender, id, (result, epoch), effects);
            }
            Body::AdminAgain { id } => self.on_admin_again(now, id),
            Body::Report(report) => self.on_report(&sender, report),
        }
    }

    /// Sends the chosen ring if the sender has an older ring of the same cluster.
    fn serve(
        &self,
        sender: &Sender,
        cluster: crate::ring::ClusterId,
        have: (u64, Epoch),
        effects: &mut Vec<Effect>,
    ) {
        let ring = &self.stored.ring;
        if ring.cluster != cluster || (ring.lineage, ring.epoch) <= have {
            return;
        }
        let reads = self.supports_deltas(&sender.name, sender.incarnation);
        let ring = match &self.learner.served {
            Some(encodings) => encodings.for_one(reads, encodings.before() == Some(have)),
            None => EncodedRing::of(ring),
        };
        self.send(sender.reply.clone(), Body::RingIs(ring), effects);
    }

    pub(super) fn pull(&self, from: Target, effects: &mut Vec<Effect>) {
        let ring = &self.stored.ring;
        let body = Body::PullRing {
            cluster: ring.cluster,
            lineage: ring.lineage,
            have: ring.epoch,
        };
        self.send(from, body, effects);
    }

    /// Returns the round-robin index for attempt `count`. Each node starts at a different offset,
    /// so that they do not all contact the same peer.
    pub(super) fn turn(&self, count: usize) -> usize {
        (self.me.incarnation.0 as usize).wrapping_add(count)
    }

    /// Pulls the ring from the members that are reported to be ahead, one at a time.
    pub(super) fn drive_pulls(&mut self, now: u64, effects: &mut Vec<Effect>) {
        if !self.learner.is_behind {
            return;
        }
        let (at, count) = self.learner.pulled.unwrap_or((0, 0));
        if self.learner.pulled.is_some() && now < at + RESEND_MS {
            return;
        }
        let mine = &self.stored.ring;
        let is_ahead = |peer_state: &GossipState| {
            let is_later = peer_state.lineage == mine.lineage && peer_state.epoch > mine.epoch;
            is_later || outranks(peer_state.lineage, mine.lineage)
        };
        let peer_states = self.learner.peer_states.iter();
        let ahead = peer_states.filter(|(_, peer_state)| is_ahead(peer_state));
        let ahead: Vec<&NodeName> = ahead.map(|(node, _)| node).collect();
        if ahead.is_empty() {
            self.learner.is_behind = false;
            return;
        }
        let from = ahead[self.turn(count) % ahead.len()].clone();
        self.learner.pulled = Some((now, count + 1));
        self.pull(Target::Node(from), effects);
    }

    /// Handles a chosen ring sent by a peer.
    fn learn(&mut self, now: u64, sender: &Sender, ring: &EncodedRing, effects: &mut Vec<Effect>) {
        let (ring, digest) = match self.open(ring) {
            Ok(opened) => opened,
            Err(RingError::NotAtHand) => return self.pull_whole(sender, effects),
            Err(error) => {
                return self.warn(
                    now,
                    format!("invalid ring from {}: {error}", sender.name),
                    effects,
                );
            }
        };
        if ring.cluster != self.stored.ring.cluster {
            return self.learn_of_target(now, sender, (ring, digest), effects);
        }
        if sender.is_member {
            self.adopt_if_later(now, &sender.name, ring, digest, effects);
        } else {
            self.examine_other_ring(&ring, effects);
        }
    }

    /// Decodes a ring, which may be a delta from the current ring or from that of the cluster being
    /// joined.
    pub(super) fn open(
        &mut self,
        ring: &EncodedRing,
    ) -> Result<(Arc<Ring>, RingDigest), RingError> {
        let joining = self.stored.joining.as_ref();
        let proposal = joining.and_then(|joining| joining.proposal.as_ref());
        let mut at_hand = vec![(&*self.stored.ring, self.digest)];
        at_hand.extend(proposal.map(|ring| (&**ring, self.digests.get_or_compute(ring))));
        ring.open_with(&at_hand)
    }

    /// Pulls a ring again in full, after receiving a delta whose base ring is not available.
    fn pull_whole(&self, sender: &Sender, effects: &mut Vec<Effect>) {
        let joining = self.stored.joining.as_ref();
        let other = joining.filter(|_| !sender.is_member);
        let body = Body::PullRing {
            cluster: other.map_or(self.stored.ring.cluster, |joining| joining.cluster),
            lineage: 0,
            have: Epoch(0),
        };
        self.send(sender.reply.clone(), body, effects);
    }

    /// Handles the notification that a ring was chosen. Uses the local copy if this node has
    /// accepted or stored it, and otherwise pulls it.
    fn on_chosen(
        &mut self,
        now: u64,
        sender: &Sender,
        id: RingId,
        digest: RingDigest,
        effects: &mut Vec<Effect>,
    ) {
        let ring = &self.stored.ring;
        if id.cluster != ring.cluster {
            return self.on_target_chosen(now, sender, id, digest, effects);
        }
        if !sender.is_member {
            return;
        }
        if id.lineage != ring.lineage {
            if outranks(id.lineage, ring.lineage) {
                self.pull(sender.reply.clone(), effects);
            }
            return;
        }
        if id.epoch == ring.epoch && digest != self.digest {
            return self.warn_of_conflict(now, &sender.name, id.epoch, effects);
        }
        if id.epoch <= ring.epoch {
            return;
        }
        let accepted = self.stored.acceptor.accepted.as_ref();
        match accepted.filter(|accepted| self.digests.get_or_compute(&accepted.ring) == digest) {
            Some(accepted) => {
                let ring = accepted.ring.clone();
                self.adopt_if_later(now, &sender.name, ring, digest, effects);
            }
            None => self.pull(sender.reply.clone(), effects),
        }
    }

    /// Adopts a chosen ring of this cluster, vouched for by `source`, if it is newer than the
    /// current ring.
    fn adopt_if_later(
        &mut self,
        now: u64,
        source: &NodeName,
        ring: Arc<Ring>,
        digest: RingDigest,
        effects: &mut Vec<Effect>,
    ) {
        let mine = &self.stored.ring;
        let is_recovery = outranks(ring.lineage, mine.lineage) && self.is_concerned(&ring);
        if ring.lineage != mine.lineage && !is_recovery {
            let text = format!("{source} sent a ring of lineage {}: ignored", ring.lineage);
            return self.warn(now, text, effects);
        }
        if ring.id() == mine.id() && digest != self.digest {
            return self.warn_of_conflict(now, source, ring.epoch, effects);
        }
        if !ring.id().supersedes(&mine.id()) {
            return;
        }
        // Adopting it could delete or mix up the data of keyspaces that only this branch has.
        if Branch::of(&ring, digest).conflicts_with(&Branch::of(mine, self.digest)) {
            let text = format!(
                "ignoring ring {} from {source}: it does not follow this node's ring",
                ring.epoch
            );
            return self.warn(now, text, effects);
        }
        self.adopt(now, ring, digest, effects);
    }

    /// Returns whether `ring` lists this incarnation as a member or as removed.
    fn is_concerned(&self, ring: &Ring) -> bool {
        let incarnation = self.me.incarnation;
        let entry = ring.members.get(&self.me.name);
        entry.is_some_and(|member| member.incarnation == incarnation)
            || ring
                .removed
                .iter()
                .any(|removed| removed.incarnation == incarnation)
    }

    /// Makes a chosen ring the current one. The caller has checked that it is newer, or that it
    /// completes this node's join.
    pub(super) fn adopt(
        &mut self,
        now: u64,
        ring: Arc<Ring>,
        digest: RingDigest,
        effects: &mut Vec<Effect>,
    ) {
        let before = std::mem::replace(&mut self.stored.ring, ring.clone());
        let same_cluster = before.cluster == self.stored.ring.cluster;
        assert!(
            !same_cluster || self.stored.ring.id().supersedes(&before.id()),
            "an adopted ring must be newer than the current one"
        );
        let of_before = std::mem::replace(&mut self.digest, digest);
        let before_it = same_cluster.then(|| (before.clone(), of_before));
        self.learner.served = Some(Encodings::of((ring, digest), before_it));
        let decree = self.decree();
        // Keep promises for a later decree. They can exist only if the ring file was lost.
        let acceptor = &self.stored.acceptor;
        let (promised, now_due) = (acceptor.decree.parent, decree.parent);
        let is_older = (promised.lineage, promised.epoch) < (now_due.lineage, now_due.epoch);
        if !same_cluster || is_older {
            self.stored.acceptor = Acceptor::fresh(decree);
        }
        if !same_cluster {
            self.stored.joining = None;
            self.stored.listed_in = None;
        }
        self.stored.is_provisional &= same_cluster && self.stored.ring.has_sole_member();
        self.persist(effects);
        // A removed node needs the new ring to hand off its data to the current owners.
        if self.is_listed() || self.membership == Membership::ForceRemoved {
            effects.push(Effect::Adopt(self.stored.ring.clone()));
        }
        if self.is_listed() {
            effects.push(Effect::Publish(self.gossip_state()));
        }
        self.forget_non_members();
        let drafts = self.stop_proposing(now);
        self.after_adoption(now, &before, drafts, effects);
    }

    /// Drops the state recorded for nodes that are not in the ring.
    fn forget_non_members(&mut self) {
        let ring = self.stored.ring.clone();
        let incarnations: BTreeSet<Incarnation> =
            ring.members.values().map(|m| m.incarnation).collect();
        self.learner
            .boots
            .retain(|incarnation, _| incarnations.contains(incarnation));
        let is_member = |node: &NodeName| ring.members.contains_key(node);
        self.learner.addresses.retain(|node, _| is_member(node));
        self.learner.reads.retain(|node, _| is_member(node));
        self.learner.peer_states.retain(|node, peer_state| {
            let member = ring.members.get(node);
            member.is_some_and(|m| m.incarnation == peer_state.incarnation)
                && peer_state.cluster == ring.cluster
                && (peer_state.lineage == ring.lineage
                    || outranks(peer_state.lineage, ring.lineage))
        });
    }
}
