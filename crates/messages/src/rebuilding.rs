//! The reply of a replica that is *rebuilding*: it is catching up, and lacks only the entries that
//! its exchanges with the other owners will deliver.
//!
//! A replica sends it only in reply to a read that asks for it. Any other read gets
//! [`Answer::CatchingUp`] or [`Answer::Busy`], which promise nothing.

use crate::message::Answer;
use crate::service::{pack, unpack};

/// The body of a `Get`, `Keys` or `Parts` command whose sender accepts the reply. It implies
/// [`WITH_EVIDENCE`](crate::listing::WITH_EVIDENCE), and needs
/// [`WITH_FULL_READS`](rkv_ring::WITH_FULL_READS).
pub const ACCEPTS_REBUILDING: &[u8] = &[2];

/// Returns the reply of a rebuilding replica in place of `reply`. The body stays the same.
pub fn wrap(reply: &Answer) -> Answer {
    Answer::Custom(pack(reply))
}

/// Returns the argument of [`wrap`]. `None` if the reply to a read is of another kind.
pub fn unwrap(reply: &Answer) -> Option<Answer> {
    match reply {
        Answer::Custom(wrapped) => unpack(wrapped),
        _ => None,
    }
}
