//! Stages changes, and applies those that take effect without a commit.
//!
//! Each function takes the current ring and returns a draft of the next one, or an error.

use crate::change::Change;
use crate::claim::placement::Placement;
use crate::error::AdminError;
use crate::member::{Member, NodeName, Status};
use crate::moves;
use crate::plan::departure_without_successor;
use crate::ring::Ring;
use crate::slot::PartitionCount;

/// Stages the join of `member` as `name`. Repeating this for the same incarnation refreshes its
/// addresses, zone and weight, and has no effect once it is a full member.
///
/// If the ring lists another incarnation under `name` that is unreachable or marked down
/// (`is_lost`), a rejoin is staged instead. If that incarnation was only joining, it is replaced.
pub fn stage_join(
    ring: &Ring,
    name: NodeName,
    member: Member,
    is_lost: bool,
) -> Result<Ring, AdminError> {
    let mut proposed = ring.clone();
    add_join(&mut proposed, name, member, is_lost)?;
    Ok(proposed)
}

/// Like [`stage_join`], but edits `proposed` in place and leaves it unchanged on error. Cloning the
/// ring for each of a thousand concurrent joins would take seconds.
pub(crate) fn add_join(
    proposed: &mut Ring,
    name: NodeName,
    member: Member,
    is_lost: bool,
) -> Result<(), AdminError> {
    let existing = proposed.members.get(&name);
    match existing.map(|existing| (existing.incarnation == member.incarnation, existing.status)) {
        None | Some((true, Status::Joining)) => list_joining(proposed, name, member),
        Some((true, Status::Valid | Status::Down)) => {}
        Some((true, Status::Leaving | Status::Exiting)) => {
            return Err(AdminError::AlreadyLeaving { node: name });
        }
        Some((false, Status::Valid | Status::Down)) if is_lost => {
            let member = Box::new(member);
            stage(proposed, Change::Rejoin { node: name, member });
        }
        Some((false, Status::Joining)) if is_lost => list_joining(proposed, name, member),
        Some((false, Status::Leaving | Status::Exiting)) if is_lost => {
            return Err(AdminError::NotReachable { node: name });
        }
        Some((false, _)) => return Err(name_in_use(proposed, &name)),
    }
    Ok(())
}

/// Returns the error for a join under the name of `node`, which is up.
pub(crate) fn name_in_use(ring: &Ring, node: &NodeName) -> AdminError {
    let node = node.clone();
    match ring.members.get(&node).map(|member| member.status) {
        Some(Status::Leaving | Status::Exiting) => AdminError::AlreadyLeaving { node },
        _ => AdminError::DuplicateName { node },
    }
}

/// Discards the staged join of `node`, and the staged changes that involve it. `None` if `node` is
/// not joining.
fn unstage_join(ring: &Ring, node: &NodeName) -> Option<Ring> {
    let member = ring.members.get(node);
    member.filter(|member| member.status == Status::Joining)?;
    let mut proposed = ring.clone();
    proposed.members.remove(node);
    proposed
        .staged
        .retain(|change| change.node() != Some(node) && change.replacement() != Some(node));
    // The departure of the last member may have relied on this node.
    if departure_without_successor(&proposed).is_some() {
        proposed.staged.retain(|change| !change.is_departure());
    }
    Some(proposed)
}

fn list_joining(proposed: &mut Ring, name: NodeName, member: Member) {
    let is_replacement = |change: &Change| change.replacement() == Some(&name);
    if !proposed.staged.iter().any(is_replacement) {
        stage(proposed, Change::Join { node: name.clone() });
    }
    proposed.members.insert(name, member);
}

/// Stages the departure of `node` with handoff. Idempotent. If `node` is only joining, discards its
/// join instead.
pub fn stage_leave(ring: &Ring, node: &NodeName) -> Result<Ring, AdminError> {
    if let Some(proposed) = unstage_join(ring, node) {
        return Ok(proposed);
    }
    may_go(ring, node, false)?;
    let leave = Change::Leave { node: node.clone() };
    stage_departure(ring, leave)
}

/// Stages the removal of `node` without handoff. Idempotent. If `node` is only joining, discards
/// its join instead.
pub fn stage_remove(ring: &Ring, node: &NodeName) -> Result<Ring, AdminError> {
    if let Some(proposed) = unstage_join(ring, node) {
        return Ok(proposed);
    }
    may_go(ring, node, true)?;
    let remove = Change::Remove { node: node.clone() };
    stage_departure(ring, remove)
}

/// Stages the replacement of `node` by the joining node `with`. The data is handed off by `node`,
/// or rebuilt from the remaining owners if `force` is set. Idempotent.
pub fn stage_replace(
    ring: &Ring,
    node: &NodeName,
    with: &NodeName,
    force: bool,
) -> Result<Ring, AdminError> {
    may_go(ring, node, force)?;
    let (node, with) = (node.clone(), with.clone());
    let is_joining = ring
        .members
        .get(&with)
        .is_some_and(|member| member.status == Status::Joining);
    if !is_joining {
        return Err(AdminError::InvalidReplacement { node: with });
    }
    let takes =
        |change: &Change| change.replacement() == Some(&with) && change.node() != Some(&node);
    if ring.staged.iter().any(takes) {
        return Err(AdminError::AlreadyReplacement { node: with });
    }
    let mut proposed = ring.clone();
    let change = if force {
        Change::ForceReplace { node, with }
    } else {
        Change::Replace { node, with }
    };
    stage(&mut proposed, change);
    Ok(proposed)
}

/// Stages a new weight for `node`. Staging its current weight undoes a staged weight change.
pub fn stage_weight(ring: &Ring, node: &NodeName, weight: f64) -> Result<Ring, AdminError> {
    stays(ring, node)?;
    let mut proposed = ring.clone();
    let node = node.clone();
    stage(&mut proposed, Change::Weight { node, weight });
    Ok(proposed)
}

/// Stages a new failure domain for `node`. `None` is the zone shared by all members without one.
pub fn stage_zone(ring: &Ring, node: &NodeName, zone: Option<String>) -> Result<Ring, AdminError> {
    stays(ring, node)?;
    let mut proposed = ring.clone();
    let node = node.clone();
    stage(&mut proposed, Change::Zone { node, zone });
    Ok(proposed)
}

/// Stages a placement rule. Committing the current rule places the replicas by it again.
pub fn stage_placement(ring: &Ring, placement: Placement) -> Ring {
    let mut proposed = ring.clone();
    stage(&mut proposed, Change::Placement { placement });
    proposed
}

/// Stages a new partition count. Fails if it is unchanged, or if it is lower and a member is down.
pub fn stage_resize(ring: &Ring, partitions: PartitionCount) -> Result<Ring, AdminError> {
    if partitions == ring.partitions {
        let partitions = partitions.get();
        return Err(AdminError::SameRingSize { partitions });
    }
    // Merging partitions may require handoffs from or to any member.
    let mut members = ring.members.iter();
    let down = members.find(|(_, member)| member.status == Status::Down);
    if let Some((node, _)) = down.filter(|_| partitions.get() < ring.partitions.get()) {
        return Err(AdminError::NotReachable { node: node.clone() });
    }
    let mut proposed = ring.clone();
    stage(&mut proposed, Change::Resize { partitions });
    Ok(proposed)
}

/// Fails unless `node` is listed and is not leaving or exiting.
fn stays(ring: &Ring, node: &NodeName) -> Result<(), AdminError> {
    let node = || node.clone();
    match ring.members.get(&node()).map(|member| member.status) {
        None => Err(AdminError::NotMember { node: node() }),
        Some(Status::Leaving | Status::Exiting) => Err(AdminError::AlreadyLeaving { node: node() }),
        Some(Status::Joining | Status::Valid | Status::Down) => Ok(()),
    }
}

/// Fails unless `node` is a valid member. With `by_force`, it may also be down, leaving or exiting.
fn may_go(ring: &Ring, node: &NodeName, by_force: bool) -> Result<(), AdminError> {
    let node = || node.clone();
    match ring.members.get(&node()).map(|member| member.status) {
        None | Some(Status::Joining) => Err(AdminError::NotMember { node: node() }),
        Some(_) if by_force => Ok(()),
        Some(Status::Leaving | Status::Exiting) => Err(AdminError::AlreadyLeaving { node: node() }),
        // A down member cannot hand off.
        Some(Status::Down) => Err(AdminError::NotReachable { node: node() }),
        Some(Status::Valid) => Ok(()),
    }
}

/// Stages `change`. Fails if no member would be left to own partitions.
fn stage_departure(ring: &Ring, change: Change) -> Result<Ring, AdminError> {
    let mut proposed = ring.clone();
    let node = change.node().cloned();
    stage(&mut proposed, change);
    match node.filter(|_| departure_without_successor(&proposed).is_some()) {
        Some(node) => Err(AdminError::OnlyMember { node }),
        None => Ok(proposed),
    }
}

/// Stages `change`, replacing any staged change of the same kind for the same node.
fn stage(proposed: &mut Ring, change: Change) {
    if proposed.staged.contains(&change) {
        return;
    }
    let same = |staged: &Change| staged.node() == change.node() && staged.kind() == change.kind();
    proposed.staged.retain(|staged| !same(staged));
    proposed.staged.push(change);
}

/// Drops all staged changes and all joining members, which remain single-node clusters.
pub fn clear(ring: &Ring) -> Ring {
    let mut proposed = ring.clone();
    proposed.staged.clear();
    proposed
        .members
        .retain(|_, member| member.status != Status::Joining);
    proposed
}

/// Marks `node` as down, so that it has no vote and is not waited for until it returns. Idempotent.
/// Fails if it is up, is not a full member or is the last valid member.
pub fn mark_down(ring: &Ring, node: &NodeName, is_up: bool) -> Result<Ring, AdminError> {
    let status = ring.members.get(node).map(|member| member.status);
    let node = || node.clone();
    match status {
        None | Some(Status::Joining) => return Err(AdminError::NotMember { node: node() }),
        Some(Status::Down) => return Ok(ring.clone()),
        Some(Status::Leaving | Status::Exiting) if is_up => {
            return Err(AdminError::AlreadyLeaving { node: node() });
        }
        Some(_) if is_up => return Err(AdminError::NodeIsUp { node: node() }),
        Some(Status::Exiting) => return Err(AdminError::AlreadyLeaving { node: node() }),
        Some(Status::Valid | Status::Leaving) => {}
    }
    let mut proposed = ring.clone();
    set_status(&mut proposed, &node(), Status::Down);
    let claims = proposed.members.values().any(|m| m.status.claims());
    claims
        .then_some(proposed)
        .ok_or_else(|| AdminError::OnlyMember { node: node() })
}

/// Restores the previous status of a member that was marked down. Returns whether it was marked.
pub fn mark_back(ring: &mut Ring, node: &NodeName) -> bool {
    let is_down = ring
        .members
        .get(node)
        .is_some_and(|member| member.status == Status::Down);
    if is_down {
        // The member was leaving if it has replicas and the target gives it none.
        let is_left_nothing = moves::goal(ring).iter().all(|row| !row.contains(node));
        let goes = ring.copies(node) > 0 && is_left_nothing;
        let status = if goes { Status::Leaving } else { Status::Valid };
        set_status(ring, node, status);
    }
    is_down
}

/// Cancels all pending and running transfers, and any pending reduction of the partition count. The
/// replica sets stay as they are, and leaving members become valid again. Completed transfers are
/// not undone.
pub fn cancel(ring: &Ring) -> Ring {
    let mut proposed = ring.clone();
    proposed.next.clear();
    proposed.moves.clear();
    proposed.shrinks_to = None;
    let leaving: Vec<NodeName> = proposed
        .members
        .iter()
        .filter(|(_, member)| member.status == Status::Leaving)
        .map(|(name, _)| name.clone())
        .collect();
    for node in leaving {
        set_status(&mut proposed, &node, Status::Valid);
    }
    proposed
}

fn set_status(proposed: &mut Ring, node: &NodeName, next: Status) {
    if let Some(member) = proposed.members.get_mut(node)
        && member.status.may_become(next)
    {
        member.status = next;
    }
}
