//! Tracks members from the ring that admits them until gossip shows that they use it.
//!
//! A node that rejoins with an empty disk inherits the suspicion of its previous incarnation. For a
//! moment it looks like any unreachable member, and no node reports that its replicas are missing.

use std::collections::BTreeMap;

use rkv_ring::{Member, NodeName, Ring, RingId, Status};
use rkv_vnode::View;

/// How long a newcomer is awaited before it counts as an ordinary unreachable member.
const TIMEOUT_MS: u64 = 30_000;

/// For each awaited member, the ring that admitted it and the time at which the wait ends.
#[derive(Debug, Default)]
pub(super) struct Newcomers(BTreeMap<NodeName, (RingId, u64)>);

impl Newcomers {
    /// Adds the members that `ring` admits, under a new name or with a new incarnation.
    pub(super) fn adopt(&mut self, now_ms: u64, before: &Ring, ring: &Ring) {
        if before.cluster != ring.cluster {
            // This node is the newcomer, and it reports its own replicas.
            return self.0.clear();
        }
        let admitted =
            |member: &Member| (member.status != Status::Joining).then_some(member.incarnation);
        for (name, member) in &ring.members {
            if admitted(member) != before.members.get(name).and_then(admitted) {
                self.0
                    .insert(name.clone(), (ring.id(), now_ms + TIMEOUT_MS));
            }
        }
        self.0.retain(|name, _| {
            let member = ring.members.get(name);
            member.is_some_and(|member| !matches!(member.status, Status::Joining | Status::Down))
        });
    }

    /// Forgets the members that have shown up or timed out.
    pub(super) fn tick(&mut self, now_ms: u64, view: &View) {
        self.0.retain(|name, (ring, until_ms)| {
            let has_ring = |seen: RingId| seen == *ring || seen.supersedes(ring);
            let has_shown_up = view.is_up(name) && view.seen(name).is_some_and(has_ring);
            !has_shown_up && now_ms < *until_ms
        });
    }

    pub(super) fn names(&self) -> Vec<NodeName> {
        self.0.keys().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rkv_ring::{Epoch, Incarnation};

    use super::*;
    use crate::test_node::ring_of_three;

    #[test]
    fn rejoined_member_is_awaited_until_it_uses_the_new_ring_or_times_out() {
        let (before, c) = (ring_of_three(), NodeName::from("c"));
        let mut ring = before.clone();
        ring.epoch = Epoch(2);
        ring.members.get_mut(&c).unwrap().incarnation = Incarnation(9);
        let view = View::new("a".into(), Arc::new(ring.clone()));
        let awaited = |now_ms, up, seen: &Ring| {
            let mut newcomers = Newcomers::default();
            newcomers.adopt(0, &before, &ring);
            newcomers.tick(now_ms, &view.with_node(&c, up).with_seen(&c, seen.id()));
            newcomers.names()
        };
        assert_eq!(awaited(1, false, &ring), ["c".into()]);
        assert_eq!(awaited(1, true, &before), ["c".into()]);
        assert_eq!(awaited(1, true, &ring), []);
        assert_eq!(awaited(TIMEOUT_MS, false, &before), []);
    }
}
