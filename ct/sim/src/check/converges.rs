//! Invariant 10: within a time limit after the last fault, the replicas of each partition are
//! equal, and no hints, handoffs, leftover replicas or replicas that are catching up remain.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_messages::message::ReplicaState;
use rkv_quorum::Version;
use rkv_ring::{NodeName, Status};
use rkv_storage::{Space, StoreKey};

use crate::check::versions;
use crate::node::SimNode;

/// Fails with the reason unless the cluster has converged.
pub fn settled(nodes: &[SimNode]) -> Result<(), String> {
    settled_except(nodes, |_, _| false)
}

/// Like [`settled`], but an owner may lack the entries for which `may_lack` holds.
pub(crate) fn settled_except(
    nodes: &[SimNode],
    may_lack: impl Fn(&Bytes, &Version) -> bool,
) -> Result<(), String> {
    let mut ring = None;
    // All other nodes may have left.
    let alone = nodes.iter().filter(|node| !node.left).count() == 1;
    for node in nodes.iter().filter(|node| !node.left) {
        let running = node
            .running
            .as_ref()
            .ok_or_else(|| format!("{} is not running", node.name))?;
        let view = running.engine.view();
        if (view.ring().members.len() < 2 && !alone)
            || !view.ring().members.contains_key(&node.name)
        {
            return Err(format!("{} has not joined the cluster", node.name));
        }
        if !view.ring().moves.is_empty() || !view.ring().next.is_empty() {
            return Err(format!("{} has pending handoffs", node.name));
        }
        if view.ring().shrinks_to.is_some() {
            return Err(format!("{} has a pending resize", node.name));
        }
        let mut keyspaces = view.ring().keyspaces.all();
        if keyspaces.any(|(_, keyspace)| keyspace.replica_change.is_some()) {
            return Err(format!("{} has a pending change of n", node.name));
        }
        let mut members = view.ring().members.values();
        if members.any(|member| member.status == Status::Exiting) {
            return Err(format!("{} still lists an exiting member", node.name));
        }
        match &ring {
            None => ring = Some(view.ring().clone()),
            Some(ring) if ring.id() != view.id() => {
                return Err(format!("{} routes by another ring", node.name));
            }
            Some(_) => {}
        }
        let report = running.engine.host().report();
        if let Some(copy) = report
            .copies
            .iter()
            .find(|copy| copy.state != ReplicaState::Serving)
        {
            let (partition, state) = (copy.copy.partition, copy.state);
            return Err(format!("{}: partition {partition} is {state:?}", node.name));
        }
        if !report.hints.is_empty() {
            return Err(format!("{} holds hints", node.name));
        }
        if running.engine.coordinator().in_flight() > 0 {
            return Err(format!("{} has requests in flight", node.name));
        }
    }
    let Some(ring) = ring else {
        return Ok(());
    };
    let there = nodes.iter().filter(|node| !node.left);
    let all: Vec<(&NodeName, BTreeMap<Bytes, Version>)> =
        there.map(|node| (&node.name, versions(node))).collect();
    for partition in ring.partitions.partitions() {
        let (start, end) = StoreKey::range(Space::Data, 1, ring.partitions.slots(partition));
        for (node, entries) in &all {
            let mut entries = entries.range(start.clone()..end.clone());
            if !ring.owns(node, partition) && entries.next().is_some() {
                return Err(format!("{node} keeps partition {partition}"));
            }
            for (owner, of_owner) in all
                .iter()
                .filter(|(name, _)| name != node && ring.owns(name, partition))
            {
                let agrees = |(key, version): (&Bytes, &Version)| match of_owner.get(key) {
                    Some(other) => other.digest() == version.digest(),
                    None => may_lack(key, version),
                };
                if let Some((key, version)) = entries.clone().find(|entry| !agrees(*entry)) {
                    let other = of_owner.get(key);
                    return Err(format!(
                        "{node} and {owner} differ in partition {partition}: {key:?} is {version:?} and {other:?}"
                    ));
                }
            }
        }
    }
    Ok(())
}
