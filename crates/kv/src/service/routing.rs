//! Chooses the node that gets the next attempt of a call.
//!
//! A *round* tries each live owner in turn. If all are busy, the executor may be one that this node
//! cannot reach. A busy owner is then asked to relay the call to each of those.
//!
//! Gossip through a third node can keep an owner up although the link to it is cut. A call to such
//! an owner would wait for the next attempt to connect, so it is the last resort.
//!
//! **Invariant:** no attempt goes to a node that is down by now, even if it has replied earlier in
//! the round. A stopping node exits soon after its peers consider it down, and a call that is then
//! in transit has an unknown outcome.

use rkv_messages::message::Role;
use rkv_ring::{NodeName, Preflist, ReplicaPosition};

/// The recipient of one attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Attempt {
    Direct(NodeName, Role),
    Relayed { via: NodeName, to: NodeName },
}

/// The nodes that a call may use.
pub(super) struct Candidates<'a> {
    pub(super) me: &'a NodeName,
    pub(super) preflist: &'a Preflist,
    /// The number of leading replica positions.
    pub(super) n: usize,
    /// Returns whether a node runs the service, and the call allows it.
    pub(super) is_eligible: &'a dyn Fn(&NodeName) -> bool,
    /// Returns whether this node has lost its connection to a node.
    pub(super) is_disconnected: &'a dyn Fn(&NodeName) -> bool,
    pub(super) may_use_fallback: bool,
    pub(super) needs_executor: bool,
}

/// The failed attempts of the current round.
#[derive(Debug, Default)]
pub(super) struct Round {
    /// The nodes that have replied that they are busy.
    busy: Vec<NodeName>,
    /// The nodes to which the call could not be sent.
    unsent: Vec<NodeName>,
    /// The owners to which it was to be relayed.
    relayed: Vec<NodeName>,
}

impl Round {
    /// Returns the next attempt, or `None` at the end of the round.
    pub(super) fn next(&self, candidates: &Candidates<'_>) -> Option<Attempt> {
        let Candidates {
            preflist,
            is_eligible,
            is_disconnected,
            ..
        } = *candidates;
        let is_untried =
            |node: &&NodeName| !self.busy.contains(node) && !self.unsent.contains(node);
        let owners = preflist.places.iter().take(candidates.n);
        let owners = owners.filter(|owner| is_eligible(&owner.node));
        let mut live = owners
            .filter(|owner| owner.up)
            .map(|owner| &owner.node)
            .peekable();
        if live.peek().is_none() && candidates.may_use_fallback {
            let first = preflist.fallbacks.iter().find(|node| is_eligible(node));
            return Some(Attempt::Direct(
                first.filter(is_untried)?.clone(),
                Role::Fallback,
            ));
        }
        let direct = |owner: &NodeName| Attempt::Direct(owner.clone(), Role::Owner);
        let mut untried = live.filter(is_untried);
        if let Some(owner) = untried.clone().find(|owner| !is_disconnected(owner)) {
            return Some(direct(owner));
        }
        self.next_relay(candidates).or_else(|| {
            untried
                .find(|owner| !self.relayed.contains(owner))
                .map(direct)
        })
    }

    /// Returns a relay through a busy owner that this node still reaches, to an owner that it cannot
    /// reach and that has not replied in this round.
    fn next_relay(&self, candidates: &Candidates<'_>) -> Option<Attempt> {
        if !candidates.needs_executor {
            return None;
        }
        let owners = || candidates.preflist.places.iter().take(candidates.n);
        let is_reachable = |owner: &ReplicaPosition| {
            let node = &owner.node;
            owner.up && !self.unsent.contains(node) && !(candidates.is_disconnected)(node)
        };
        let via = owners().find(|owner| {
            let node = &owner.node;
            node != candidates.me && self.busy.contains(node) && is_reachable(owner)
        })?;
        let to = owners().find(|owner| {
            let node = &owner.node;
            let is_tried = self.busy.contains(node) || self.relayed.contains(node);
            !is_tried && !is_reachable(owner) && (candidates.is_eligible)(node)
        })?;
        Some(Attempt::Relayed {
            via: via.node.clone(),
            to: to.node.clone(),
        })
    }

    /// Records that `attempt` has executed nothing. `was_sent` is whether it has left this node.
    pub(super) fn record(&mut self, attempt: Attempt, was_sent: bool) {
        match attempt {
            Attempt::Direct(node, _) if was_sent => self.busy.push(node),
            Attempt::Direct(node, _) => self.unsent.push(node),
            Attempt::Relayed { to, .. } => self.relayed.push(to),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.busy.is_empty() && self.unsent.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rkv_ring::Partition;
    use rkv_vnode::View;

    use super::*;
    use crate::test_node::ring_of_three;

    /// What `b` knows about `a`, which it cannot reach.
    #[derive(Clone, Copy, PartialEq)]
    enum Link {
        Undetected,
        Disconnected,
        Down,
    }

    /// Returns the attempts of a round on `b`, in which every reachable owner is busy.
    fn attempts(link: Link, needs_executor: bool) -> Vec<Attempt> {
        let mut ring = ring_of_three();
        ring.rows.fill(["a", "b", "c"].map(Into::into).to_vec());
        let is_a_up = link != Link::Down;
        let view = View::new("b".into(), Arc::new(ring)).with_node(&"a".into(), is_a_up);
        let candidates = Candidates {
            me: view.me(),
            preflist: view.preflist(Partition(0)),
            n: 3,
            is_eligible: &|_| true,
            is_disconnected: &|node| link != Link::Undetected && node.as_str() == "a",
            may_use_fallback: false,
            needs_executor,
        };
        let mut round = Round::default();
        let attempt = || {
            let attempt = round.next(&candidates)?;
            round.record(
                attempt.clone(),
                attempt != Attempt::Direct("a".into(), Role::Owner),
            );
            Some(attempt)
        };
        std::iter::from_fn(attempt).collect()
    }

    #[test]
    fn call_is_relayed_to_an_unreachable_owner_once_the_others_are_busy() {
        let [a, b, c] = ["a", "b", "c"].map(|node| Attempt::Direct(node.into(), Role::Owner));
        let relayed = Attempt::Relayed {
            via: "c".into(),
            to: "a".into(),
        };
        assert_eq!(
            attempts(Link::Undetected, true),
            [a, b.clone(), c.clone(), relayed.clone()]
        );
        assert_eq!(attempts(Link::Down, true), [b.clone(), c.clone(), relayed]);
        assert_eq!(attempts(Link::Down, false), [b, c]);
    }

    #[test]
    fn live_owner_without_a_connection_is_called_directly_only_as_a_last_resort() {
        let [a, b, c] = ["a", "b", "c"].map(|node| Attempt::Direct(node.into(), Role::Owner));
        let relayed = Attempt::Relayed {
            via: "c".into(),
            to: "a".into(),
        };
        assert_eq!(
            attempts(Link::Disconnected, true),
            [b.clone(), c.clone(), relayed]
        );
        assert_eq!(attempts(Link::Disconnected, false), [b, c, a]);
    }

    /// Returns the next attempt on `b`, after the owners `busy` have replied and `a` has stopped.
    fn attempt_after_a_stops(busy: &[&str], link: Link) -> Option<Attempt> {
        let mut ring = ring_of_three();
        ring.rows.fill(["a", "b", "c"].map(Into::into).to_vec());
        let view = View::new("b".into(), Arc::new(ring))
            .with_node(&"a".into(), link != Link::Down)
            .with_node(&"c".into(), busy.contains(&"c"));
        let mut round = Round::default();
        for node in busy {
            round.record(Attempt::Direct((*node).into(), Role::Owner), true);
        }
        round.next(&Candidates {
            me: view.me(),
            preflist: view.preflist(Partition(0)),
            n: 3,
            is_eligible: &|_| true,
            is_disconnected: &|node| link == Link::Disconnected && node.as_str() == "a",
            may_use_fallback: false,
            needs_executor: true,
        })
    }

    #[test]
    fn owner_that_stops_during_a_round_neither_relays_nor_gets_the_call_again() {
        for link in [Link::Down, Link::Disconnected] {
            assert_eq!(attempt_after_a_stops(&["a", "b", "c"], link), None);
            assert_eq!(attempt_after_a_stops(&["a", "b"], link), None);
        }
    }
}
