//! Balances leaders: a node that leads more than its share of groups transfers some to the nodes
//! that are preferred for them.
//!
//! Each group is assigned to the least loaded node of its preference list. Nodes with the same ring
//! and the same view of liveness compute the same assignment. A node keeps the groups within its
//! share, so that leadership does not flap with a failing node. A leader that a client has chosen
//! is pinned for a while and does not count towards its node's share.

use std::collections::BTreeMap;

use rkv_raft::GroupId;
use rkv_ring::NodeName;
use rkv_types::Format;

use super::Groups;
use crate::event::View;
use crate::replica::Replica;

/// Minimum uptime of a node before leadership is transferred to it.
const MIN_UPTIME_MS: u64 = 10_000;
/// Maximum number of leadership transfers per round.
const MAX_TRANSFERS: usize = 16;
/// How often each group is assigned. Later passes correct choices that were made before the loads
/// were known.
const PASSES: usize = 3;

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

    /// Returns the preferred leader of each group that has a steady node.
    fn preferred<'a>(
        &self,
        now: u64,
        view: &'a View,
        me: &'a NodeName,
    ) -> Vec<(GroupId, &'a NodeName)> {
        let steady = view.others.keys().filter(|node| self.is_steady(now, node));
        let mut nodes = Vec::from_iter(steady.chain([me]));
        nodes.sort_unstable();
        // Earlier versions prefer the first node, and would transfer other choices back.
        let choices = match view.format {
            Format::V1 => 1,
            _ => usize::MAX,
        };
        let candidates = |row: &[NodeName]| {
            let indexes = row.iter().filter_map(|it| nodes.binary_search(&it).ok());
            Vec::from_iter(indexes.take(choices))
        };
        let ring_groups = view.groups.iter().filter(|it| !it.is_expected);
        let mut groups =
            Vec::from_iter(ring_groups.map(|it| (it.group, candidates(&it.row), None)));
        let mut loads = vec![0_usize; nodes.len()];
        for _ in 0..PASSES {
            for (_, candidates, chosen) in &mut groups {
                if let Some(node) = *chosen {
                    loads[node] -= 1;
                }
                *chosen = candidates.iter().copied().min_by_key(|node| loads[*node]);
                if let Some(node) = *chosen {
                    loads[node] += 1;
                }
            }
        }
        let groups = groups.into_iter();
        Vec::from_iter(groups.filter_map(|(group, _, chosen)| Some((group, nodes[chosen?]))))
    }

    /// Returns the locally led groups to transfer, each with its target node.
    fn excess(
        &self,
        now: u64,
        view: &View,
        me: &NodeName,
        leads: impl Fn(GroupId) -> bool,
    ) -> Vec<(GroupId, NodeName)> {
        let (mut share, mut led, mut others) = (0, 0, Vec::new());
        for (group, node) in self.preferred(now, view, me) {
            let (is_mine, leads) = (node == me, leads(group));
            share += usize::from(is_mine);
            led += usize::from(leads);
            if leads && !is_mine {
                others.push((group, node.clone()));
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
        let is_movable = |replica: &Replica| replica.leads() && !replica.raft.is_pinned(now);
        let leads = |group_id| self.replicas.get(&group_id).is_some_and(is_movable);
        let excess = self.balance.excess(now, view, &self.me.node, leads);
        for (group_id, to) in excess {
            if self.shuns_leadership(&to) {
                continue;
            }
            self.with(now, group_id, |it, _| it.raft.transfer_leadership(now, &to));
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
        assert_eq!(
            excess(&balance, MIN_UPTIME_MS, &|group_id| group_id.number < 4),
            0
        );
        view.others.insert("b".into(), false);
        balance.look(MIN_UPTIME_MS, &view);
        assert!(!balance.is_steady(MIN_UPTIME_MS, &"b".into()));
    }

    /// Returns the most groups that a node leads once no node transfers any more. There are 12
    /// nodes and 48 groups, and a third of the nodes head all preference lists.
    fn most_leaders(format: Format) -> usize {
        let group = |number: u16| GroupId {
            cluster: ClusterId(1),
            number: number.into(),
            generation: 1,
        };
        let nodes = Vec::from_iter((0..12).map(|at| NodeName::from(&*format!("node{at}"))));
        let mut view = view_of(&Vec::from_iter((0..48).map(|at| (at, at + 1, group(at)))));
        view.format = format;
        for (at, listed) in view.groups.iter_mut().enumerate() {
            listed.row = [at % 4, 4 + at / 2 % 4, 8 + at / 3 % 4]
                .map(|node| nodes[node].clone())
                .to_vec();
        }
        let first = view.groups.iter().map(|it| (it.group, it.row[0].clone()));
        let mut leaders = BTreeMap::from_iter(first);
        for _ in 0..10 {
            let before = leaders.clone();
            for me in &nodes {
                let others = nodes.iter().filter(|node| *node != me);
                view.others = others.map(|node| (node.clone(), true)).collect();
                let mut balance = Balance::default();
                balance.look(0, &view);
                let excess = balance.excess(MIN_UPTIME_MS, &view, me, |group_id| {
                    leaders[&group_id] == *me
                });
                leaders.extend(excess);
            }
            if leaders == before {
                let led = |node| leaders.values().filter(|it| *it == node).count();
                return nodes.iter().map(led).max().unwrap();
            }
        }
        panic!("leadership keeps moving");
    }

    #[test]
    fn leaders_spread_evenly_when_first_replicas_do_not() {
        assert_eq!(most_leaders(Format::V2), 48 / 12 + 1);
    }

    #[test]
    fn first_replica_is_preferred_while_older_nodes_may_be_members() {
        assert_eq!(most_leaders(Format::V1), 48 / 4);
    }
}
