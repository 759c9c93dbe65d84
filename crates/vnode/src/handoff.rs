//! The protocols that hand data to its owners. `ALGORITHM.md` has a tour of both.
//!
//! - [`source`], [`target`]: the two sides of an ownership handoff.
//! - `deletion`: deletes the replica that a handoff leaves behind.
//! - [`hint_drain`]: one pass of hinted handoff. `hint_delivery` schedules the passes.

pub(crate) mod deletion;
pub(crate) mod hint_delivery;
pub mod hint_drain;
pub mod source;
pub mod target;
#[cfg(test)]
mod tests;

use rkv_messages::message::{Message, SessionId, VnodeId};
use rkv_ring::NodeName;

use crate::effect::Effect;

/// Returns the message by which either side aborts a session.
fn session_broken(
    vnode_id: VnodeId,
    to: NodeName,
    session: SessionId,
    reason: impl Into<String>,
) -> Effect {
    let message = Message::HandoffBroken {
        copy: vnode_id,
        session,
        reason: reason.into(),
    };
    Effect::send(to, message)
}
