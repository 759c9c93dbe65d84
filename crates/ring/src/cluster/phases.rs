//! Runs a proposal through the Paxos phases until its ring is chosen.
//!
//! The phases are Prepare (skipped in round 0), Store (only if there are joiners, which must
//! persist the proposal) and Accept. The proposer counts its own promise and vote like any other,
//! once they are durable.
//!
//! A claimant that has restarted may have lost its own vote to a rollback of its disk. It must not
//! give round 0 a second value, nor overlook a chosen ring by counting itself towards a majority. It
//! therefore runs Prepare for its first ring, and briefly waits for all voters that are up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::encodings::Encodings;
use super::join::rejoining;
use super::learn::Sender;
use super::message::{Body, EncodedRing};
use super::proposal::Pending;
use super::proposer::{Attempt, Phase};
use super::{Cluster, Effect, Fault, Target};
use crate::claimant::{self, Accepted, Ballot, Decree};
use crate::member::{Incarnation, NodeName, Status};
use crate::ring::{Ring, RingDigest};

impl Cluster {
    /// Starts phase 1 with a round above all that this member has seen.
    pub(super) fn prepare(&mut self, now: u64, effects: &mut Vec<Effect>) {
        let promised = self
            .stored
            .acceptor
            .promised
            .as_ref()
            .map_or(0, |ballot| ballot.round);
        let ballot = Ballot {
            round: promised.max(self.proposer.highest_round) + 1,
            proposer: self.me.name.clone(),
        };
        let promise = self.stored.acceptor.promise(&ballot);
        assert_eq!(promise, Ok(()), "the round is above the one promised");
        if self.config.fault.active() != Fault::PromiseNotPersisted {
            self.persist(effects);
        }
        let awaits_all_until = match self.proposer.may_have_forgotten && self.is_claimant() {
            true => now + self.config.detection_ms,
            false => now,
        };
        self.proposer.attempt = Some(Attempt {
            ballot: ballot.clone(),
            phase: Phase::Prepare {
                promises: BTreeSet::from([self.me.name.clone()]),
                best: self.stored.acceptor.accepted.clone(),
                awaits_all_until,
            },
            sent_at: now,
            is_repeated: false,
        });
        self.send_phase(effects);
        self.count_promises(now, effects);
    }

    pub(super) fn on_promise(
        &mut self,
        now: u64,
        sender: &Sender,
        (decree, ballot): (Decree, Ballot),
        accepted: Option<(Ballot, EncodedRing)>,
        effects: &mut Vec<Effect>,
    ) {
        if decree != self.decree() || !self.has_vote(&sender.name) {
            return;
        }
        let accepted = match accepted.map(|(ballot, ring)| (ballot, ring.open_with(&[]))) {
            None => None,
            Some((ballot, Ok((ring, _)))) if decree.admits(&ring) => {
                Some(Accepted { ballot, ring })
            }
            // Do not count this promise: the invalid ring may hide a value that was chosen.
            Some(_) => {
                let text = format!("{} has accepted a ring that does not follow", sender.name);
                return self.warn(now, text, effects);
            }
        };
        let Some(Attempt {
            ballot: mine,
            phase: Phase::Prepare { promises, best, .. },
            ..
        }) = &mut self.proposer.attempt
        else {
            return;
        };
        if *mine != ballot {
            return;
        }
        promises.insert(sender.name.clone());
        let rank = |accepted: &Option<Accepted>| accepted.as_ref().map(|a| a.ballot.clone());
        if rank(&accepted) > rank(best) {
            *best = accepted;
        }
        self.count_promises(now, effects);
    }

    /// Once a majority has promised, proposes the value accepted at the highest ballot, or a new
    /// ring if no value was accepted.
    pub(super) fn count_promises(&mut self, now: u64, effects: &mut Vec<Effect>) {
        let Some(Attempt {
            ballot,
            phase:
                Phase::Prepare {
                    promises,
                    best,
                    awaits_all_until,
                },
            ..
        }) = &self.proposer.attempt
        else {
            return;
        };
        if !claimant::is_majority(&self.stored.ring, promises) {
            return;
        }
        let is_awaited = |node: &NodeName| !promises.contains(node) && !self.is_suspected(node);
        if now < *awaits_all_until && self.stored.ring.electorate().any(is_awaited) {
            return;
        }
        let (ballot, best) = (ballot.clone(), best.clone());
        match best {
            Some(best) => self.put_to_vote(now, ballot, best.ring, Vec::new(), effects),
            None => self.propose_draft(now, ballot, effects),
        }
    }

    /// Builds a new ring and proposes it, after its joiners have stored it.
    pub(super) fn propose_draft(&mut self, now: u64, ballot: Ballot, effects: &mut Vec<Effect>) {
        self.proposer.attempt = None;
        let Some(proposal) = self.build_proposal(now, effects) else {
            return;
        };
        if ballot.round == 0 && self.proposer.may_have_forgotten {
            self.backlog.requeue(proposal.granted);
            return self.prepare(now, effects);
        }
        let missing = newcomers(&self.stored.ring, &proposal.ring);
        if missing.is_empty() {
            return self.put_to_vote(now, ballot, proposal.ring, proposal.granted, effects);
        }
        let digest = self.digests.get_or_compute(&proposal.ring);
        self.proposer.attempt = Some(Attempt {
            ballot,
            phase: Phase::Store {
                proposal,
                digest,
                missing,
                until: now + self.config.detection_ms,
            },
            sent_at: now,
            is_repeated: false,
        });
        self.send_phase(effects);
    }

    pub(super) fn on_joiner_stored(
        &mut self,
        now: u64,
        sender: &Sender,
        stored: RingDigest,
        effects: &mut Vec<Effect>,
    ) {
        let Some(Attempt {
            phase:
                Phase::Store {
                    digest,
                    missing,
                    until,
                    ..
                },
            sent_at,
            ..
        }) = &mut self.proposer.attempt
        else {
            return;
        };
        if *digest != stored || missing.get(&sender.name) != Some(&sender.incarnation) {
            return;
        }
        missing.remove(&sender.name);
        if !missing.is_empty() {
            // The ring is sent to many joiners sequentially, so extend the timeout while replies
            // arrive.
            (*sent_at, *until) = (now, now + self.config.detection_ms);
            return;
        }
        if let Some(Attempt {
            ballot,
            phase: Phase::Store { proposal, .. },
            ..
        }) = self.proposer.attempt.take()
        {
            self.put_to_vote(now, ballot, proposal.ring, proposal.granted, effects);
        }
    }

    /// Rejects the joiners that did not store the proposal in time, and rebuilds the proposal
    /// without them at the same ballot.
    pub(super) fn drop_joiners(&mut self, now: u64, effects: &mut Vec<Effect>) {
        if let Some(Attempt {
            ballot,
            phase: Phase::Store {
                proposal, missing, ..
            },
            ..
        }) = self.proposer.attempt.take()
        {
            self.reject_unreachable(proposal.granted, &missing, effects);
            self.propose_draft(now, ballot, effects);
        }
    }

    /// Starts phase 2 with this member's own vote. Once that is durable, `ring` is the only value
    /// that this member will ever propose at `ballot`.
    pub(super) fn put_to_vote(
        &mut self,
        now: u64,
        ballot: Ballot,
        ring: Arc<Ring>,
        granted: Vec<Pending>,
        effects: &mut Vec<Effect>,
    ) {
        if let Err(promised) = self.stored.acceptor.accept(&ballot, ring.clone()) {
            self.backlog.requeue(granted);
            return self.back_off(now, promised.round);
        }
        self.persist(effects);
        let digest = self.digests.get_or_compute(&ring);
        if !granted.is_empty() {
            self.backlog.await_decision(digest, granted);
        }
        self.proposer.attempt = Some(Attempt {
            ballot,
            phase: Phase::Accept {
                ring,
                digest,
                votes: BTreeSet::from([self.me.name.clone()]),
            },
            sent_at: now,
            is_repeated: false,
        });
        self.send_phase(effects);
        self.count_votes(now, effects);
    }

    pub(super) fn on_accepted(
        &mut self,
        now: u64,
        sender: &Sender,
        decree: Decree,
        ballot: Ballot,
        effects: &mut Vec<Effect>,
    ) {
        if decree != self.decree() || !self.has_vote(&sender.name) {
            return;
        }
        if let Some(Attempt {
            ballot: mine,
            phase: Phase::Accept { votes, .. },
            sent_at,
            ..
        }) = &mut self.proposer.attempt
            && *mine == ballot
        {
            if votes.insert(sender.name.clone()) {
                *sent_at = now;
            }
            self.count_votes(now, effects);
        }
    }

    /// Once a majority has voted, adopts the ring and announces it to all current and removed
    /// members.
    fn count_votes(&mut self, now: u64, effects: &mut Vec<Effect>) {
        let Some(Attempt {
            phase:
                Phase::Accept {
                    ring,
                    digest,
                    votes,
                },
            ..
        }) = &self.proposer.attempt
        else {
            return;
        };
        let is_decided = claimant::is_majority(&self.stored.ring, votes);
        if !is_decided && self.config.fault.active() != Fault::MajoritySkipped {
            return;
        }
        let (before, ring, digest) = (self.stored.ring.clone(), ring.clone(), *digest);
        self.proposer.may_have_forgotten = false;
        self.adopt(now, ring.clone(), digest, effects);
        let gone = before
            .members
            .keys()
            .filter(|node| !ring.members.contains_key(*node));
        let recipients = ring.members.keys().map(|node| self.target(node, &ring));
        let recipients = recipients.chain(gone.map(|node| self.target(node, &before)));
        for to in recipients.filter(|to| *to != Target::Node(self.me.name.clone())) {
            let body = Body::Chosen {
                ring: ring.id(),
                digest,
            };
            self.send(to, body, effects);
        }
    }

    pub(super) fn on_nack(&mut self, now: u64, decree: Decree, promised: Ballot) {
        let Some(attempt) = &self.proposer.attempt else {
            return;
        };
        if decree == self.decree() && attempt.ballot < promised {
            self.back_off(now, promised.round);
        }
    }

    /// Sends the current phase's message to all nodes that have not replied.
    pub(super) fn send_phase(&self, effects: &mut Vec<Effect>) {
        let Some(attempt) = &self.proposer.attempt else {
            return;
        };
        let (decree, ballot) = (self.decree(), attempt.ballot.clone());
        match &attempt.phase {
            Phase::Prepare { promises, .. } => {
                for node in self.voters_but(promises) {
                    let (decree, ballot) = (decree, ballot.clone());
                    let body = Body::Prepare { decree, ballot };
                    self.send(Target::Node(node.clone()), body, effects);
                }
            }
            Phase::Accept {
                ring,
                digest,
                votes,
            } => {
                // A voter always has the parent ring.
                let before = (self.stored.ring.clone(), self.digest);
                let encodings = Encodings::of((ring.clone(), *digest), Some(before));
                for node in self.voters_but(votes) {
                    let incarnation = self.stored.ring.members[node].incarnation;
                    let body = Body::Accept {
                        decree,
                        ballot: ballot.clone(),
                        ring: encodings.for_one(self.supports_deltas(node, incarnation), true),
                    };
                    self.send(Target::Node(node.clone()), body, effects);
                }
            }
            Phase::Store {
                proposal,
                digest,
                missing,
                ..
            } => {
                let ring = &proposal.ring;
                let before = (self.stored.ring.clone(), self.digest);
                let encodings = Encodings::of((ring.clone(), *digest), Some(before));
                for (node, incarnation) in missing {
                    // A node already listed as joining should have the parent. If not, the retry
                    // sends it all.
                    let has_before = self.is_member(node, *incarnation) && !attempt.is_repeated;
                    let reads = self.supports_deltas(node, *incarnation);
                    let body = Body::JoinerStore(encodings.for_one(reads, has_before));
                    self.send(
                        self.newcomers_target(node, *incarnation, ring),
                        body,
                        effects,
                    );
                }
            }
        }
    }

    /// Returns the voting members that are not in `answered`.
    fn voters_but<'a>(
        &'a self,
        answered: &'a BTreeSet<NodeName>,
    ) -> impl Iterator<Item = &'a NodeName> {
        let electorate = self.stored.ring.electorate();
        electorate.filter(|node| !answered.contains(*node))
    }

    /// Returns the destination for the incarnation of `node` that `proposed` adds or promotes.
    fn newcomers_target(
        &self,
        node: &NodeName,
        incarnation: Incarnation,
        proposed: &Ring,
    ) -> Target {
        let mut rejoining =
            rejoining(proposed).filter(|(_, member)| member.incarnation == incarnation);
        match rejoining.next() {
            Some((_, member)) => Target::Address(member.addresses.peer.clone()),
            None => self.target(node, proposed),
        }
    }

    /// Returns the destination for `node`, a member of `ring`: its name if the current ring lists
    /// the same incarnation, otherwise its address.
    fn target(&self, node: &NodeName, ring: &Ring) -> Target {
        match ring.members.get(node) {
            Some(member) if !self.is_member(node, member.incarnation) => {
                Target::Address(member.addresses.peer.clone())
            }
            _ => Target::Node(node.clone()),
        }
    }
}

/// Returns the incarnations that `proposed` adds to `ring`, promotes from joining or stages for a
/// rejoin.
fn newcomers(ring: &Ring, proposed: &Ring) -> BTreeMap<NodeName, Incarnation> {
    let is_new = |name: &NodeName, incarnation: Incarnation, status: Status| {
        let entry = ring
            .members
            .get(name)
            .filter(|member| member.incarnation == incarnation);
        entry.is_none_or(|member| member.status == Status::Joining && status != Status::Joining)
    };
    let members = proposed.members.iter();
    let joining = members.filter(|(name, m)| is_new(name, m.incarnation, m.status));
    let is_listed =
        |incarnation: Incarnation| rejoining(ring).any(|(_, m)| m.incarnation == incarnation);
    let rejoining = rejoining(proposed).filter(|(_, m)| !is_listed(m.incarnation));
    let all = joining.chain(rejoining);
    all.map(|(name, m)| (name.clone(), m.incarnation)).collect()
}
