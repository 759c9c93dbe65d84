//! Routes a slot to its group, using the ring's shard list and later redirects from groups.
//!
//! Groups know of a split or merge before the ring does. A group redirects a misrouted request to
//! the new owner of the slots, and that route is kept until the ring changes.

use rkv_messages::groups::SlotOwner;
use rkv_raft::GroupId;
use rkv_ring::NodeName;

use crate::event::{ListedGroup, View};
use crate::placement::same_keyspace;

/// The slots that groups have reported for themselves and for other groups.
#[derive(Debug, Default)]
pub(crate) struct Routes {
    reported: Vec<SlotOwner>,
    others: Vec<SlotOwner>,
}

fn has(slots: (u16, u16), slot: u16) -> bool {
    (slots.0..slots.1).contains(&slot)
}

impl Routes {
    /// Discards all learned routes, which a new ring may supersede.
    pub(crate) fn forget(&mut self) {
        self.reported.clear();
        self.others.clear();
    }

    /// Records a redirect: the group's own slots, and the owners of its former slots.
    pub(crate) fn learn(&mut self, owner: SlotOwner, others: Vec<SlotOwner>) {
        self.reported.retain(|cached| cached.group != owner.group);
        self.others.retain(|cached| cached.group != owner.group);
        if owner.slots.0 < owner.slots.1 {
            self.reported.push(owner);
        }
        for other in others {
            self.others.retain(|cached| cached.group != other.group);
            self.others.push(other);
        }
    }

    /// The listed shards of a keyspace.
    fn ring_groups<'a>(view: &'a View, keyspace: &'a str) -> impl Iterator<Item = &'a ListedGroup> {
        let ring_groups = view.groups.iter();
        ring_groups.filter(move |it| it.keyspace == keyspace && !it.is_expected)
    }

    /// Returns the only group of a keyspace; `None` if it has none or several.
    pub(crate) fn only(&self, view: &View, keyspace: &str) -> Option<GroupId> {
        let mut ring_groups = Routes::ring_groups(view, keyspace);
        let first = ring_groups.next()?.group;
        let mut cached = self.reported.iter().chain(&self.others);
        let is_only =
            ring_groups.next().is_none() && !cached.any(|it| same_keyspace(it.group, first));
        is_only.then_some(first)
    }

    /// Whether the ring lists a group of the keyspace.
    pub(crate) fn is_listed(view: &View, keyspace: &str) -> bool {
        Routes::ring_groups(view, keyspace).next().is_some()
    }

    /// Returns the group that owns a slot, with its slot range.
    pub(crate) fn find(
        &self,
        view: &View,
        keyspace: &str,
        slot: u16,
    ) -> Option<(GroupId, (u16, u16))> {
        let kin = Routes::ring_groups(view, keyspace).next()?.group;
        let is_it = |it: &&SlotOwner| same_keyspace(it.group, kin) && has(it.slots, slot);
        let reported = self.reported.iter().rev().find(is_it);
        let reported = reported.or_else(|| self.others.iter().rev().find(is_it));
        let reported = reported.map(|it| (it.group, it.slots));
        reported.or_else(|| {
            let mut ring_groups = Routes::ring_groups(view, keyspace);
            let ring_group = ring_groups.find(|it| has(it.slots, slot))?;
            Some((ring_group.group, ring_group.slots))
        })
    }

    /// Returns the nodes that may have a replica of a group.
    pub(crate) fn nodes<'a>(&'a self, view: &'a View, group: GroupId) -> &'a [NodeName] {
        let mut cached = self.reported.iter().chain(&self.others);
        let cached = cached.find(|it| it.group == group && !it.nodes.is_empty());
        let ring_group = || view.groups.iter().find(|it| it.group == group);
        match cached {
            Some(cached) => &cached.nodes,
            None => ring_group().map_or(&[], |it| &it.row),
        }
    }
}

#[cfg(test)]
mod tests {
    use rkv_ring::ClusterId;
    use rkv_ring::slot::SLOTS;

    use super::*;
    use crate::event::tests::view_of;

    #[test]
    fn redirects_override_the_ring() {
        let group = |number| GroupId {
            cluster: ClusterId(1),
            number: (1_u64 << 32) + number,
            generation: 1,
        };
        let elsewhere = |first, end, number| SlotOwner {
            slots: (first, end),
            group: group(number),
            nodes: vec!["c".into()],
        };
        let view = view_of(&[(0, SLOTS, group(0))]);
        let mut routes = Routes::default();
        assert_eq!(routes.only(&view, "strong"), Some(group(0)));
        routes.learn(elsewhere(0, 100, 0), vec![elsewhere(100, SLOTS, 1)]);
        assert_eq!(routes.only(&view, "strong"), None);
        let find = |routes: &Routes, slot| routes.find(&view, "strong", slot);
        assert_eq!(find(&routes, 99), Some((group(0), (0, 100))));
        assert_eq!(find(&routes, 100), Some((group(1), (100, SLOTS))));
        routes.learn(elsewhere(100, 200, 1), vec![elsewhere(200, SLOTS, 2)]);
        assert_eq!(find(&routes, 200), Some((group(2), (200, SLOTS))));
        assert_eq!(routes.nodes(&view, group(2)), ["c".into()]);
        // Group 2 is split again, and its remainder is merged into group 1.
        routes.learn(elsewhere(0, 0, 2), vec![elsewhere(100, 300, 1)]);
        assert_eq!(find(&routes, 300), Some((group(0), (0, SLOTS))));
        routes.forget();
        assert_eq!(find(&routes, 200), Some((group(0), (0, SLOTS))));
        assert_eq!(find(&routes, 200), routes.find(&view, "strong", 3));
        assert_eq!(routes.find(&view, "orders", 3), None);
    }
}
