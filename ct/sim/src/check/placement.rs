//! Invariant 17: after the last fault, each Raft group converges on exactly the nodes that the ring
//! specifies, with equal states.

use std::collections::BTreeSet;

use crate::strong::groups_view;
use rkv_groups::ReplicaStatus;
use rkv_ring::NodeName;

use crate::node::SimNode;

/// Fails with the reason unless all groups have converged.
pub fn settled(nodes: &[SimNode]) -> Result<(), String> {
    let there = nodes.iter().filter(|node| !node.left);
    let there: Vec<&SimNode> = there.collect();
    let Some(running) = there.first().and_then(|node| node.running.as_ref()) else {
        return Ok(());
    };
    let listed = groups_view(&running.engine.view()).groups;
    if listed.is_empty() && running.strong.is_some() {
        return Err("no group is listed".to_owned());
    }
    for group in &listed {
        if group.is_expected || group.wish.is_some() {
            return Err(format!("a split or merge is pending: {group:?}"));
        }
        let of = |node: &&SimNode| -> Option<(ReplicaStatus, Vec<_>)> {
            let groups = &node.running.as_ref()?.strong.as_ref()?.groups;
            let glance = groups.glances().find(|it| it.group == group.group)?;
            let (_, rows) = groups.content(group.group).ok()?;
            Some((glance, rows))
        };
        let replicas: Vec<(&NodeName, ReplicaStatus, Vec<_>)> = there
            .iter()
            .filter_map(|node| of(node).map(|(glance, rows)| (&node.name, glance, rows)))
            .collect();
        let wanted: BTreeSet<&NodeName> = group.row.iter().collect();
        let housed: BTreeSet<&NodeName> = replicas.iter().map(|(node, ..)| *node).collect();
        if wanted != housed {
            return Err(format!(
                "a group should be on {wanted:?} but is on {housed:?}"
            ));
        }
        let voters: BTreeSet<_> = replicas.iter().map(|(_, it, _)| it.id.clone()).collect();
        let (_, first, state) = &replicas[0];
        for (node, glance, rows) in &replicas {
            let status = &glance.status;
            if status.members.is_joint() || status.members.voters != voters {
                return Err(format!("{node} has different voters: {status:?}"));
            }
            let is_done = status.commit == status.last && glance.shown == status.last;
            if !is_done || status.last != first.status.last {
                return Err(format!("{node} has unapplied entries: {glance:?}"));
            }
            if rows != state || glance.has_lost_state {
                return Err(format!("the state of {node} differs"));
            }
        }
    }
    Ok(())
}
