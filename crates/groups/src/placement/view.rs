//! Derives the groups' [`View`] of the cluster from the ring, including the placement of replicas.

use rkv_ring::keyspace::{Keyspace, group_number, staging};
use rkv_ring::{NodeName, Partition, Ring, Slot, Status};
use rkv_types::Format;

use crate::event::View;
use crate::placement::from_ring::listed;

impl View {
    /// Returns the view of node `me`.
    ///
    /// `is_up` returns the failure detector's verdict on a node, or `None` if it has none yet; such
    /// a node counts as up. `may_run` returns whether a node may host the named state machine or
    /// Raft service.
    pub fn from_ring(
        ring: &Ring,
        me: &NodeName,
        is_up: impl Fn(&NodeName) -> Option<bool>,
        may_run: impl Fn(&NodeName, &str) -> bool,
    ) -> View {
        // A joining node still belongs to another cluster.
        let others = ring.members.iter();
        let others =
            others.filter(|(node, member)| member.status != Status::Joining && *node != me);
        let others = others.map(|(node, _)| (node.clone(), is_up(node) != Some(false)));
        let removed = ring.removed.iter().map(|removed| &removed.node);
        let removed = removed.filter(|node| !ring.members.contains_key(*node));
        let strong = ring.keyspaces.all();
        let strong = strong.filter(|(_, keyspace)| !keyspace.rule.is_eventual());
        let strong: Vec<_> = strong.collect();
        let retired = strong.iter().flat_map(|(number, keyspace)| {
            let retired = keyspace.shards.retired.iter();
            retired.map(|group| group_number(*number) + u64::from(*group))
        });
        let replicas = |keyspace: &Keyspace, home| replica_set(ring, keyspace, home, &may_run);
        let member = ring.members.get(me);
        View {
            cluster: ring.cluster,
            ring: (ring.lineage, ring.epoch),
            others: others.collect(),
            removed: removed.cloned().collect(),
            groups: listed(&ring.keyspaces, ring.cluster, replicas),
            highest: group_number(ring.keyspaces.highest()),
            keyspaces: strong.iter().map(|(it, _)| group_number(*it)).collect(),
            retired: retired.collect(),
            lets_go: member.is_none_or(|me| me.status == Status::Exiting),
            read_only: ring.is_read_only(),
            change_consumers: ring.change_log.consumers.clone(),
            quorum_consumers: ring.change_log.quorum.all_consumers().cloned().collect(),
            has_change_branches: ring.change_log.has_branches,
            paused_services: ring.paused_services.clone(),
            format: match ring.format_2 {
                true => Format::V2,
                false => Format::V1,
            },
        }
    }
}

/// Returns the nodes that should host the shard whose home is the given slot, most preferred first.
///
/// These are the keyspace's chosen members, or else the owners of that partition. The next nodes on
/// the ring replace those that are leaving or gone, and those that cannot run the state machine.
/// The same goes for a Raft service, unless no member runs it, as on some standbys.
pub fn replica_set(
    ring: &Ring,
    keyspace: &Keyspace,
    home: Slot,
    may_run: impl Fn(&NodeName, &str) -> bool,
) -> Vec<NodeName> {
    let partition = ring.partition_of(home);
    let owners = distinct(target_owners(ring, partition), usize::MAX);
    let service = keyspace
        .policy
        .partitions
        .map(|_| staging::target_of(&keyspace.name).unwrap_or(&keyspace.name));
    let has_host = |service: &&str| {
        ring.rows
            .iter()
            .flatten()
            .any(|node| may_run(node, service))
    };
    let machine = keyspace.machine_name().or(service.filter(has_host));
    if machine.is_none() && keyspace.members.is_empty() {
        return owners;
    }
    let is_eligible = |node: &&NodeName| {
        let status = ring.members.get(*node).map(|member| member.status);
        let is_chosen = keyspace.members.contains(*node);
        (!is_chosen || matches!(status, Some(Status::Valid | Status::Down)))
            && machine.is_none_or(|machine| may_run(node, machine))
    };
    let mut chosen: Vec<&NodeName> = keyspace.members.iter().filter(is_eligible).collect();
    // Shards prefer different leaders. Their homes are often evenly spaced, so hash them.
    let hash = Slot::of(&home.0.to_be_bytes());
    let first = usize::from(hash.0).checked_rem(chosen.len());
    chosen.rotate_left(first.unwrap_or(0));
    let count = match keyspace.members.len() {
        0 => owners.len(),
        count => count,
    };
    let (from_home, before): (Vec<_>, Vec<_>) = ring
        .partitions
        .partitions()
        .partition(|at| *at >= partition);
    let partitions = from_home.into_iter().chain(before);
    let nodes = partitions.flat_map(|partition| target_owners(ring, partition));
    distinct(chosen.into_iter().chain(nodes.filter(is_eligible)), count)
}

/// Returns the owners that a partition will have when its pending handoffs complete.
fn target_owners(ring: &Ring, partition: Partition) -> &[NodeName] {
    let next = ring.next.get(&partition).map(Vec::as_slice);
    next.unwrap_or_else(|| ring.row(partition))
}

/// Returns the first `max` distinct nodes.
fn distinct<'a>(nodes: impl IntoIterator<Item = &'a NodeName>, max: usize) -> Vec<NodeName> {
    let mut all: Vec<NodeName> = Vec::new();
    for node in nodes {
        if all.len() == max {
            break;
        } else if !all.contains(node) {
            all.push(node.clone());
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use rkv_ring::keyspace::Rule;
    use std::collections::BTreeSet;

    use rkv_ring::{ClusterId, Member, PartitionCount};

    use super::*;

    /// Returns a ring of the nodes a to e, in which a, b and c own everything.
    fn ring() -> Ring {
        let member = |number| Member::for_test(number, Status::Valid);
        let partitions = PartitionCount::new(8).unwrap();
        let mut ring = Ring::found(ClusterId(1), "rkv", partitions, 3, "a".into(), member(1));
        for (number, name) in (2..).zip(["b", "c", "d", "e"]) {
            ring.members.insert(name.into(), member(number));
        }
        ring.rows.fill(["a", "b", "c"].map(NodeName::from).to_vec());
        ring
    }

    fn chosen(rule: Rule) -> Keyspace {
        Keyspace {
            rule,
            members: ["d", "e"].map(NodeName::from).into(),
            ..Keyspace::default()
        }
    }

    fn placed(ring: &Ring, rule: Rule) -> String {
        let may_run = |node: &NodeName, _: &str| !["a", "d"].contains(&node.as_str());
        let mut nodes = replica_set(ring, &chosen(rule), Slot(0), may_run);
        nodes.sort();
        nodes.iter().map(NodeName::as_str).collect()
    }

    #[test]
    fn chosen_member_is_replaced_only_while_it_cannot_host_a_replica() {
        let mut ring = ring();
        assert_eq!(placed(&ring, Rule::Machine), "be");
        for (status, expected) in [
            (Status::Valid, "de"),
            (Status::Down, "de"),
            (Status::Leaving, "ae"),
            (Status::Exiting, "ae"),
            (Status::Joining, "ae"),
        ] {
            ring.members.insert("d".into(), Member::for_test(4, status));
            assert_eq!(placed(&ring, Rule::Strong), expected, "{status}");
        }
        ring.members.retain(|node, _| node.as_str() < "d");
        assert_eq!(placed(&ring, Rule::Strong), "ab");
    }

    #[test]
    fn shards_on_chosen_members_prefer_different_leaders() {
        let (ring, keyspace) = (ring(), chosen(Rule::Strong));
        let first =
            |at: u16| replica_set(&ring, &keyspace, Slot(at * 2_048), |_, _| true).remove(0);
        assert_eq!(BTreeSet::from_iter((0..8).map(first)).len(), 2);
    }
}
