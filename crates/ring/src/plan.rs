//! Computes the plan for the staged changes, and commits it.
//!
//! `stage` stages changes and applies those that take effect immediately. `warnings` produces the
//! plan's warnings. The functions return drafts that keep the epoch and parent of their input ring;
//! the proposer sets those.
//!
//! A plan is a pure function of the ring and is not stored. A commit recomputes it, and the plan ID
//! shows whether it is still the one that the operator saw. The ID does not cover the epoch, so a
//! plan survives a change of claimant and unrelated ring changes.

mod rejoin;
mod stage;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::change::{Change, Removed};
use crate::claim::{Claimable, balance_positions, claim_with};
pub use crate::error::AdminError;
use crate::member::{Member, NodeName, Status};
use crate::moves::{self, Transfer};
use crate::resize;
use crate::ring::{ReplicaSet, Ring};

pub use rejoin::take_back;
pub(crate) use stage::{add_join, name_in_use};
pub use stage::{
    cancel, clear, mark_back, mark_down, stage_join, stage_leave, stage_placement, stage_remove,
    stage_replace, stage_resize, stage_weight, stage_zone,
};

use warnings::Preview;

#[doc(hidden)]
pub use crate::compat::plan_names::*;

/// Maximum number of force-removed incarnations that a ring records. The oldest are dropped.
pub const MAX_REMOVED: usize = 256;

/// What a commit would do.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    /// Hexadecimal digest of the staged changes and the resulting replica sets.
    #[serde(rename = "plan")]
    pub id: String,
    /// The staged changes, in the order in which they were staged.
    pub changes: Vec<Change>,
    /// The members after the commit, sorted by name.
    pub members: Vec<MemberShare>,
    /// All transfers that remain after the commit, including those already pending.
    pub transfers: Vec<Transfer>,
    /// Lost replicas and the nodes that rebuild them from the other owners. These positions change
    /// owner with the commit, before any transfer.
    #[serde(default)]
    pub refills: Vec<Transfer>,
    /// What the operator should know before committing.
    pub warnings: Vec<String>,
}

/// A member's share of the ring, now and after all transfers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MemberShare {
    /// The member's name.
    pub name: NodeName,
    /// Its status. In a plan, the status after the commit.
    pub status: Status,
    /// Percentage of partitions for which it is currently the first replica.
    pub ring_percent: f64,
    /// That percentage after all transfers. `None` if no transfer is pending.
    pub pending_percent: Option<f64>,
    /// Number of replicas that it currently holds.
    pub copies: usize,
    /// Number of replicas after all transfers. `None` if no transfer is pending.
    pub pending_copies: Option<usize>,
}

/// Returns the share of each member of `ring`, sorted by name.
pub fn shares(ring: &Ring) -> Vec<MemberShare> {
    let goal = (!ring.next.is_empty()).then(|| moves::goal(ring));
    compare(ring, ring, goal.as_deref())
}

fn compare(now: &Ring, then: &Ring, goal: Option<&[ReplicaSet]>) -> Vec<MemberShare> {
    let (now, goal) = (Ownership::of(&now.rows), goal.map(Ownership::of));
    let share = |(name, member): (&NodeName, &Member)| MemberShare {
        name: name.clone(),
        status: member.status,
        ring_percent: now.percent(name),
        pending_percent: goal.as_ref().map(|goal| goal.percent(name)),
        copies: now.copies(name),
        pending_copies: goal.as_ref().map(|goal| goal.copies(name)),
    };
    then.members.iter().map(share).collect()
}

/// Per-node ownership counts, computed in one pass over the replica sets.
struct Ownership<'a> {
    rows: usize,
    /// The number of first replicas and of all replicas.
    by_node: BTreeMap<&'a NodeName, (usize, usize)>,
}

impl Ownership<'_> {
    fn of(rows: &[ReplicaSet]) -> Ownership<'_> {
        let mut by_node: BTreeMap<&NodeName, (usize, usize)> = BTreeMap::new();
        for row in rows {
            for (position, node) in row.iter().enumerate() {
                let (firsts, copies) = by_node.entry(node).or_default();
                *firsts += usize::from(position == 0);
                *copies += usize::from(!row[..position].contains(node));
            }
        }
        let rows = rows.len();
        Ownership { rows, by_node }
    }

    fn percent(&self, node: &NodeName) -> f64 {
        let firsts = self.by_node.get(node).map_or(0, |(firsts, _)| *firsts);
        100.0 * firsts as f64 / self.rows as f64
    }

    fn copies(&self, node: &NodeName) -> usize {
        self.by_node.get(node).map_or(0, |(_, copies)| *copies)
    }
}

/// Returns what a commit would do, or `None` if nothing is staged.
pub fn plan(ring: &Ring) -> Option<Plan> {
    if ring.staged.is_empty() {
        return None;
    }
    let outcome = Outcome::of(ring);
    let goal = moves::goal(&outcome.proposed);
    let now = &outcome.now;
    let preview = Preview {
        now,
        proposed: &outcome.proposed,
        goal: &goal,
        forced: &outcome.forced,
    };
    let is_pending = goal != now.rows;
    Some(Plan {
        members: compare(now, &outcome.proposed, is_pending.then_some(&goal)),
        warnings: preview.warnings(),
        transfers: moves::transfers(&outcome.proposed),
        id: outcome.id,
        changes: ring.staged.clone(),
        refills: outcome.forced.refills,
    })
}

/// Commits the staged changes: updates member states, sets the target and starts handoffs. If the
/// claimant is leaving, the first valid member takes its role. `wall_ms` is the current Unix time
/// in milliseconds.
///
/// Fails if nothing is staged, if no member would be left to own partitions, or if `plan_id` is
/// given and no longer matches the plan.
pub fn commit(ring: &Ring, plan_id: Option<&str>, wall_ms: u64) -> Result<Ring, AdminError> {
    if ring.staged.is_empty() {
        return Err(AdminError::NothingPlanned);
    }
    // Staging checks this too, but the other members may have been marked down since.
    if let Some(node) = departure_without_successor(ring) {
        return Err(AdminError::OnlyMember { node: node.clone() });
    }
    let outcome = Outcome::of(ring);
    match plan_id {
        Some(seen) if seen != outcome.id => Err(AdminError::PlanChanged {
            seen: seen.to_owned(),
            now: outcome.id,
            staged: ring.staged.iter().map(Change::to_string).collect(),
        }),
        _ => {
            let mut proposed = outcome.proposed;
            remember_removed(ring, &mut proposed, wall_ms);
            Ok(proposed)
        }
    }
}

/// Returns the node whose departure was staged last, if no member would be left to own partitions
/// after the staged changes.
fn departure_without_successor(ring: &Ring) -> Option<&NodeName> {
    let after = with_changes_made(ring);
    if after.members.values().any(|member| member.status.claims()) {
        return None;
    }
    let mut departures = ring.staged.iter().filter(|change| change.is_departure());
    departures.next_back()?.node()
}

/// Returns `ring` as if only the removal of `lost` had been staged and committed, together with
/// descriptions of the resulting data loss.
pub fn without(
    ring: &Ring,
    lost: &[NodeName],
    wall_ms: u64,
) -> Result<(Ring, Vec<String>), AdminError> {
    let mut staged = clear(ring);
    for node in lost {
        staged = stage_remove(&staged, node)?;
    }
    if staged.staged.is_empty() {
        return Err(AdminError::NothingPlanned);
    }
    let outcome = Outcome::of(&staged);
    let goal = moves::goal(&outcome.proposed);
    let preview = Preview {
        now: &outcome.now,
        proposed: &outcome.proposed,
        goal: &goal,
        forced: &outcome.forced,
    };
    let losses = preview.losses();
    let mut proposed = outcome.proposed;
    remember_removed(&staged, &mut proposed, wall_ms);
    Ok((proposed, losses))
}

/// Records the incarnations that the staged changes remove without handoff.
fn remember_removed(ring: &Ring, proposed: &mut Ring, at_ms: u64) {
    for node in ring.staged.iter().filter_map(Change::lost) {
        if let Some(member) = ring.members.get(node) {
            let (node, incarnation) = (node.clone(), member.incarnation);
            remember(
                proposed,
                Removed {
                    node,
                    incarnation,
                    at_ms,
                },
            );
        }
    }
}

/// Records an incarnation that is removed without handoff.
pub(crate) fn remember(proposed: &mut Ring, removed: Removed) {
    proposed.removed.push(removed);
    let excess = proposed.removed.len().saturating_sub(MAX_REMOVED);
    proposed.removed.drain(..excess);
}

/// Removes `node` if it is in no current or target replica set. Returns whether that was the case.
pub(crate) fn remove_if_empty(ring: &mut Ring, node: &NodeName) -> bool {
    let mut rows = ring.rows.iter().chain(ring.next.values());
    let is_free = rows.all(|row| !row.contains(node));
    if is_free {
        ring.members.remove(node);
        ring.staged.retain(|change| change.node() != Some(node));
    }
    is_free
}

/// The ownership changes that a commit makes without handoff.
#[derive(Debug, Default)]
struct Forced {
    /// The lost replicas and their new owners.
    refills: Vec<Transfer>,
    /// For each node, the number of its partitions that lose all of their replicas.
    alone: BTreeMap<NodeName, usize>,
}

impl Forced {
    /// Returns the number of partitions of `node` that have no surviving replica.
    fn only_copies(&self, node: &NodeName) -> usize {
        self.alone.get(node).copied().unwrap_or(0)
    }

    /// Computes the forced changes between `ring` and `proposed`, the result of committing it.
    fn of(ring: &Ring, proposed: &Ring) -> Forced {
        let lost: BTreeSet<&NodeName> = ring.staged.iter().filter_map(Change::lost).collect();
        let mut forced = Forced::default();
        for partition in ring.partitions.partitions() {
            let (before, after) = (ring.row(partition), proposed.row(partition));
            let is_lost = before.iter().all(|node| lost.contains(node));
            let mut reported = BTreeSet::new();
            for (from, to) in before.iter().zip(after) {
                if !lost.contains(from) || !reported.insert((from, to)) {
                    continue;
                }
                forced.refills.push(Transfer {
                    partition,
                    from: from.clone(),
                    to: to.clone(),
                });
            }
            for node in before.iter().collect::<BTreeSet<_>>() {
                if is_lost {
                    *forced.alone.entry(node.clone()).or_default() += 1;
                }
            }
        }
        forced
    }
}

/// The result of committing a ring's staged changes.
struct Outcome {
    /// The ring before the commit, resized to the draft's partition count.
    now: Ring,
    proposed: Ring,
    forced: Forced,
    id: String,
}

impl Outcome {
    fn of(ring: &Ring) -> Outcome {
        let now = resize::resized(ring);
        let ring = &now;
        let mut proposed = with_changes_made(ring);
        let replacements = replacements(&ring.staged);
        let target = target(&proposed, &replacements);
        let id = id(&ring.staged, &target);
        moves::evict(&mut proposed, &target, &replacements);
        let forced = Forced::of(ring, &proposed);
        let target = match proposed.highest_low_n() {
            Some(n) => with_few_swaps(&proposed, &target, n),
            None => target,
        };
        moves::set_target(&mut proposed, target);
        moves::start(&mut proposed);
        for change in &ring.staged {
            if let Change::Rejoin { node, .. } = change {
                moves::begin_anew(&mut proposed, node);
            }
        }
        if !proposed
            .members
            .get(&proposed.claimant)
            .is_some_and(|m| m.status.claims())
            && let Some((first, _)) = proposed.members.iter().find(|(_, m)| m.status.claims())
        {
            proposed.claimant = first.clone();
        }
        Outcome {
            proposed,
            forced,
            id,
            now,
        }
    }
}

/// Maps each replaced node to its replacement.
type Replacements = BTreeMap<NodeName, NodeName>;

fn replacements(staged: &[Change]) -> Replacements {
    let heir = |change: &Change| Some((change.node()?.clone(), change.replacement()?.clone()));
    staged.iter().filter_map(heir).collect()
}

/// Returns `ring` with the staged changes applied to its members and its placement rule only. Its
/// replica sets may refer to removed nodes.
fn with_changes_made(ring: &Ring) -> Ring {
    let mut proposed = ring.clone();
    // A successor without a zone would form a new one, and draw a replica of every partition.
    // Older releases, which have only balanced rings, must arrive at the same plan.
    let inherit_zone = |successor: &mut Member, node: &NodeName| {
        if successor.zone.is_none() && !ring.placement.is_balanced() {
            successor.zone = ring.members.get(node).and_then(|it| it.zone.clone());
        }
    };
    for (node, with) in replacements(&ring.staged) {
        if let Some(successor) = proposed.members.get_mut(&with) {
            inherit_zone(successor, &node);
        }
    }
    for change in std::mem::take(&mut proposed.staged) {
        if let Change::Placement { placement } = change {
            proposed.placement = placement;
        }
        let Some(node) = change.node().cloned() else {
            continue;
        };
        let Some(member) = proposed.members.get_mut(&node) else {
            continue;
        };
        let next = match change {
            Change::Join { .. } => Some(Status::Valid),
            Change::Leave { .. } | Change::Replace { .. } => Some(Status::Leaving),
            Change::Rejoin { member: anew, .. } => {
                *member = *anew;
                inherit_zone(member, &node);
                Some(Status::Valid)
            }
            Change::Weight { weight, .. } => {
                member.weight = weight;
                None
            }
            Change::Zone { zone, .. } => {
                member.zone = zone;
                None
            }
            Change::Remove { .. } | Change::ForceReplace { .. } => {
                proposed.members.remove(&node);
                continue;
            }
            Change::Resize { .. } | Change::Placement { .. } => continue,
        };
        if let Some(next) = next.filter(|next| member.status.may_become(*next)) {
            member.status = next;
        }
    }
    proposed
}

/// Returns the replica sets that a commit would aim for if it changed no member.
pub(crate) fn rebalanced(ring: &Ring) -> Vec<ReplicaSet> {
    target(ring, &Replacements::new())
}

/// Returns the target replica sets for the members of `ring`.
///
/// Claim is given the result of the pending transfers, so that a plan stays stable while they run.
/// The current owners follow as secondary candidates, so that undoing a change is cheap. Replaced
/// nodes are substituted by their replacements.
fn target(ring: &Ring, replacements: &Replacements) -> Vec<ReplicaSet> {
    let is_down = |member: &Member| member.status == Status::Down;
    let nodes: Vec<Claimable> = ring
        .members
        .iter()
        .filter(|(name, m)| m.status.claims() || (is_down(m) && ring.copies(name) > 0))
        .map(|(name, member)| Claimable {
            name: name.clone(),
            zone: member.zone.clone(),
            weight: member.weight,
            fixed: is_down(member),
        })
        .collect();
    let owner = |node: &NodeName| replacements.get(node).unwrap_or(node).clone();
    let holders: Vec<ReplicaSet> = ring
        .rows
        .iter()
        .zip(moves::goal(ring))
        .map(|(row, goal)| goal.iter().chain(row).map(owner).collect())
        .collect();
    match ring.shrinks_to {
        Some(fewer) => resize::claim_together(ring, fewer, &nodes, &holders),
        None => claim_with(
            ring.placement,
            ring.partitions,
            ring.replicas,
            &nodes,
            &holders,
        ),
    }
}

/// Reorders `target` for a ring in which each change of order costs a handoff. The owners keep or
/// inherit their positions, except as needed to balance each of the first `n`.
///
/// A swap with a member that is down would wait for it, so balancing is left to a later commit.
fn with_few_swaps(ring: &Ring, target: &[ReplicaSet], n: u8) -> Vec<ReplicaSet> {
    // Partitions that are to be merged need equal replica sets.
    let merged_count = ring.shrinks_to.unwrap_or(ring.partitions);
    let parts = usize::from(ring.partitions.get() / merged_count.get());
    let inherited: Vec<ReplicaSet> = (ring.rows.iter().zip(target).step_by(parts))
        .map(|(row, target)| moves::inherited_order(ring, row, target))
        .collect();
    let is_down = |node: &NodeName| {
        let member = ring.members.get(node);
        member.is_some_and(|member| member.status == Status::Down)
    };
    let rows = match inherited.iter().flatten().any(is_down) {
        true => inherited,
        false => balance_positions(&inherited, n.into()),
    };
    let repeated = rows.into_iter().map(|row| std::iter::repeat_n(row, parts));
    repeated.flatten().collect()
}

/// Returns the plan ID: 16 hexadecimal digits of a hash of the sorted changes and the target.
fn id(staged: &[Change], target: &[ReplicaSet]) -> String {
    let mut staged: Vec<&Change> = staged.iter().collect();
    staged.sort_by_key(|change| (change.node(), change.kind()));
    let bytes = rmp_serde::to_vec_named(&(staged, target))
        .expect("changes and replica sets are serializable");
    blake3::hash(&bytes).to_hex()[..16].to_owned()
}

/// Marks leaving members that own nothing, now or in the target, as exiting. Returns whether there
/// were any.
pub fn settle(ring: &mut Ring) -> bool {
    let is_leaving = |m: &Member| m.status == Status::Leaving;
    if !ring.members.values().any(is_leaving) {
        return false;
    }
    let rows = ring.rows.iter().chain(ring.next.values()).flatten();
    let moving = ring.moves.values().flat_map(|m| [&m.from, &m.to]);
    let busy: BTreeSet<NodeName> = rows.chain(moving).cloned().collect();
    let mut any = false;
    for (name, member) in &mut ring.members {
        if is_leaving(member) && !busy.contains(name) {
            member.status = Status::Exiting;
            any = true;
        }
    }
    any
}

#[cfg(test)]
mod tests;
