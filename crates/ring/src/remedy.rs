//! The commands that an operator needs next, for the state of a ring.
//!
//! Alarms, errors and warnings take their commands from here, so that they agree with each other
//! and with what the ring's state machine accepts.

use std::collections::BTreeSet;

use crate::claimant::is_majority;
use crate::member::{Member, NodeName, Status};
use crate::plan;
use crate::ring::Ring;

/// Returns whether the members other than `absent` can change the ring.
pub fn has_majority_without(ring: &Ring, absent: &BTreeSet<NodeName>) -> bool {
    let present = ring.electorate().filter(|node| !absent.contains(*node));
    is_majority(ring, &present.cloned().collect())
}

/// Returns the command that gives up the members `absent`: a removal if the others have a majority,
/// and otherwise a forced recovery.
pub fn give_up(ring: &Ring, absent: &BTreeSet<NodeName>) -> String {
    let names = Vec::from_iter(absent.iter().map(NodeName::as_str));
    match names[..] {
        _ if !has_majority_without(ring, absent) => {
            format!("rkv cluster recover --without {}", names.join(" "))
        }
        [node] => format!("rkv cluster remove {node}"),
        _ => format!("rkv cluster remove NODE, for each of {}", names.join(", ")),
    }
}

/// Returns the arguments of the commands that stage again what cancelling `ring` abandons.
pub fn resume(ring: &Ring) -> Vec<String> {
    let members = || ring.members.iter();
    let leaving = members().filter(|(_, member)| member.status == Status::Leaving);
    let mut commands = Vec::from_iter(leaving.map(|(node, _)| format!("cluster leave {node}")));
    if let Some(fewer) = ring.shrinks_to {
        commands.push(format!("cluster resize {}", fewer.get()));
    }
    if commands.is_empty() && !ring.next.is_empty() {
        let valid = members().find(|(_, member)| member.status == Status::Valid);
        commands.extend(valid.map(|(node, member)| rebalance(node, member)));
    }
    commands
}

/// Returns a warning if a member holds less than half of its share, and only a further commit would
/// change that.
pub fn imbalance_warning(ring: &Ring) -> Option<String> {
    if !ring.next.is_empty() || !ring.staged.is_empty() {
        return None;
    }
    let valid = || (ring.members.iter()).filter(|(_, member)| member.status == Status::Valid);
    let shares = plan::shares(ring);
    let total: usize = shares.iter().map(|share| share.copies).sum();
    let weights: f64 = valid().map(|(_, member)| member.weight).sum();
    let mut underused = shares.iter().filter_map(|share| {
        let member = ring.members.get(&share.name)?;
        let weighted = (total as f64 * member.weight / weights).min(ring.rows.len() as f64);
        let is_underused = member.status == Status::Valid && 2.0 * (share.copies as f64) < weighted;
        is_underused.then_some((share, member))
    });
    // Zones can justify a small share. Only claim knows that, but it is slow for a large ring.
    let first = underused.next()?;
    let target = plan::rebalanced(ring);
    [first]
        .into_iter()
        .chain(underused)
        .find_map(|(share, member)| {
            let (node, copies) = (&share.name, share.copies);
            let due = target.iter().filter(|row| row.contains(node)).count();
            (2 * copies < due).then(|| {
            format!(
                "{node} holds {copies} replicas instead of {due}, and no handoff is pending: to \
                 rebalance, run `rkv {}` and `rkv cluster commit`",
                rebalance(node, member)
            )
        })
        })
}

/// Every commit places the replicas anew, so staging a member's current weight is enough.
fn rebalance(node: &NodeName, member: &Member) -> String {
    format!("cluster weight {node} {}", member.weight)
}
