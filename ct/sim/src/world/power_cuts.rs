//! Cuts the power just after a Raft vote or reply.
//!
//! Later writes sync a vote or an entry within milliseconds, and random crashes almost never fall
//! into that window.

use rand::RngExt;
use rkv_messages::groups::{GroupMessage, RaftEnvelope};
use rkv_raft::Message;

use super::{SimEvent, World};
use crate::disk::Crash;

const REPLIES_PER_BLACKOUT: u32 = 20;

impl World {
    /// Schedules a power cut after half of the votes that `node` sends, in runs that have these.
    pub(super) fn plan_power_cut_after_vote(&mut self, node: usize, message: &GroupMessage) {
        if self.options.power_cuts_after_votes
            && let GroupMessage::Letters(envelopes) = message
            && envelopes.iter().any(is_vote)
            && self.rng.random_range(0..2) == 0
        {
            self.push(0, SimEvent::PowerCutAfterVote { node });
        }
    }

    /// Cuts the power of `node`, and restarts it so soon that the election may still be undecided.
    pub(super) fn cut_power_after_vote(&mut self, node: usize) {
        let is_tolerated = self.may_crash() && !self.is_losing_entries();
        if self.faults_are_active() && is_tolerated && self.nodes[node].running.is_some() {
            self.count("power cut after a vote");
            self.crash(node, Crash::PowerCut);
            let after_ms = self.rng.random_range(1..300);
            self.push(after_ms, SimEvent::Start { node });
        }
    }

    /// Schedules a power cut of all nodes after some of the replies, in runs that have these.
    pub(super) fn plan_blackout_after_reply(&mut self) {
        if self.options.blackouts && self.rng.random_range(0..REPLIES_PER_BLACKOUT) == 0 {
            self.push(0, SimEvent::Blackout);
        }
    }

    /// Cuts the power of all nodes, so that only synced entries survive.
    pub(super) fn cut_power_of_all(&mut self) {
        let is_tolerated = !self.options.volatile && !self.is_losing_entries();
        if !(self.faults_are_active() && is_tolerated && self.all_run()) {
            return;
        }
        self.count("blackout after a reply");
        for node in 0..self.nodes.len() {
            if self.nodes[node].running.is_some() {
                self.crash(node, Crash::PowerCut);
                let after_ms = self.rng.random_range(1..300);
                self.push(after_ms, SimEvent::Start { node });
            }
        }
    }
}

/// Returns whether the sender has voted, for itself or for the recipient.
fn is_vote(envelope: &RaftEnvelope) -> bool {
    match envelope.message {
        Message::Vote { .. } => true,
        Message::Voted { is_granted, .. } => is_granted,
        _ => false,
    }
}
