//! Balances leaders: a node that leads more than its share of groups transfers some to the nodes
//! that the ring prefers.
//!
//! The first node of a group's preference list is preferred. Groups have different home slots, so
//! preferences are spread evenly. A node keeps the groups within its share, so that leadership does
//! not flap with a failing node. A leader that a client has chosen is pinned for a while and does
//! not count towards its node's share.

use std::collections::BTreeMap;

use rkv_raft::GroupId;
use rkv_ring::NodeName;

use super::Groups;
use crate::event::View;
use crate::replica::Replica;

/// Minimum uptime of a node before leadership is transferred to it.
const MIN_UPTIME_MS: u64 = 10_000;
/// Maximum number of leadership transfers per round.
const MAX_TRANSFERS: usize = 16;

/// Since when each of the others has been up.
#[derive(Debug, Default)]
pub(super) struct Balance(BTreeMap<NodeName, u64>);

impl Balance {
    fn look(&mut self, now: u64, view: &View) {
        self.0
            .retain(|node, _| view.others.get(node) == Some(&true));
        for (node, _) in view.others.iter().filter(|(_, is_up)| **is_up) {
            self.0.entry(node.clone()).or_insert(now);
        }
    }

    fn is_steady(&self, now: u64, node: &NodeName) -> bool {
        self.0
            .get(node)
            .is_some_and(|since| now >= since + MIN_UPTIME_MS)
    }

    /// Returns the locally led groups to transfer, each with its target node.
    fn excess(
        &self,
        now: u64,
        view: &View,
        me: &NodeName,
        leads: impl Fn(GroupId) -> bool,
    ) -> Vec<(GroupId, NodeName)> {
        let preferred = |row: &[NodeName]| {
            let mut row = row.iter();
            row.find(|node| *node == me || self.is_steady(now, node))
                .cloned()
        };
        let listed = view.groups.iter().filter(|listed| !listed.is_expected);
        let all = listed.filter_map(|listed| Some((listed.group, preferred(&listed.row)?)));
        let (mut share, mut led, mut others) = (0, 0, Vec::new());
        for (group, node) in all {
            let (is_mine, leads) = (node == *me, leads(group));
            share += usize::from(is_mine);
            led += usize::from(leads);
            if leads && !is_mine {
                others.push((group, node));
            }
        }
        others.truncate(led.saturating_sub(share + 1).min(MAX_TRANSFERS));
        others
    }
}

impl Groups {
    /// Transfers leadership of the groups that exceed this node's share.
    pub(super) fn balance_leaders(&mut self, now: u64, view: &View) {
        self.balance.look(now, view);
        let is_movable = |replica: &Replica| replica.leads() && !replica.is_pinned(now);
        let leads = |of| self.replicas.get(&of).is_some_and(is_movable);
        let excess = self.balance.excess(now, view, &self.me.node, leads);
        for (of, to) in excess {
            if self.is_node_full(&to) {
                continue;
            }
            self.with(now, of, |replica, env| {
                replica.transfer_leadership(&to, env)
            });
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
    fn node_above_its_share_transfers_leadership() {
        let group = |number| GroupId {
            cluster: ClusterId(1),
            number,
            generation: 1,
        };
        let slots = SLOTS / 9;
        let shards: Vec<_> = (0..9_u16)
            .map(|at| (at * slots, (at + 1) * slots, group(at.into())))
            .collect();
        let mut view = view_of(&shards);
        for (at, listed) in view.groups.iter_mut().enumerate() {
            let mut row = ["a", "b", "c"].map(NodeName::from);
            row.rotate_left(at % 3);
            listed.row = row.to_vec();
        }
        let (me, mut balance) = ("a".into(), Balance::default());
        balance.look(0, &view);
        let excess = |balance: &Balance, now, leads: &dyn Fn(GroupId) -> bool| {
            balance.excess(now, &view, &me, leads).len()
        };
        assert_eq!(
            excess(&balance, MIN_UPTIME_MS - 1, &|_| true),
            0,
            "too early"
        );
        assert_eq!(
            excess(&balance, MIN_UPTIME_MS, &|_| true),
            5,
            "one more than a third stays"
        );
        assert_eq!(excess(&balance, MIN_UPTIME_MS, &|of| of.number < 4), 0);
        view.others.insert("b".into(), false);
        balance.look(MIN_UPTIME_MS, &view);
        assert!(!balance.is_steady(MIN_UPTIME_MS, &"b".into()));
    }
}
