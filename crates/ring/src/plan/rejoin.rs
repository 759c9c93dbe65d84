//! Rejoins a member that has kept its data but has a new incarnation.

use crate::change::Change;
use crate::error::AdminError;
use crate::member::{Member, NodeName};
use crate::moves;
use crate::plan::stage::mark_back;
use crate::ring::Ring;

/// Replaces the incarnation and addresses of `node` with those of `anew`. Its positions, weight and
/// zone are kept, and its handoffs restart. Idempotent.
///
/// Fails if `node` is not a member, or if the listed incarnation is still reachable (`is_lost` is
/// false).
pub fn take_back(
    ring: &Ring,
    node: NodeName,
    anew: Member,
    is_lost: bool,
) -> Result<Ring, AdminError> {
    let mut proposed = ring.clone();
    let Some(member) = proposed.members.get_mut(&node) else {
        return Err(AdminError::NotMember { node });
    };
    if member.incarnation == anew.incarnation {
        return Ok(proposed);
    }
    if !is_lost {
        return Err(AdminError::DuplicateName { node });
    }
    member.incarnation = anew.incarnation;
    member.addresses = anew.addresses;
    let is_return = |change: &Change| matches!(change, Change::Rejoin { node: rejoining, .. } if *rejoining == node);
    proposed.staged.retain(|change| !is_return(change));
    mark_back(&mut proposed, &node);
    moves::begin_anew(&mut proposed, &node);
    Ok(proposed)
}
