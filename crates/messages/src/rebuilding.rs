//! The reply of a replica that is *rebuilding*: it is catching up, and lacks only the entries of
//! the other owners, and of hints that the reader has read itself.
//!
//! A replica sends it only in reply to a read that asks for it. Any other read gets
//! [`Answer::CatchingUp`] or [`Answer::Busy`], which promise nothing.

use bytes::Bytes;
use rkv_ring::NodeName;

use crate::message::Answer;
use crate::service::{pack, unpack};

/// The first byte of a [`request`].
const TAG: u8 = 2;

/// Returns the body of a `Get`, `Keys` or `Parts` command whose sender accepts the reply, and has
/// read the hints of `fallbacks`. It implies [`WITH_EVIDENCE`](crate::listing::WITH_EVIDENCE), and
/// needs [`WITH_FULL_READS`](rkv_ring::WITH_FULL_READS).
pub fn request(fallbacks: &[NodeName]) -> Bytes {
    [&[TAG][..], &pack(&fallbacks)].concat().into()
}

/// Returns the argument of [`request`]. `None` if the body of a read is of another kind.
pub fn parse_request(body: &[u8]) -> Option<Vec<NodeName>> {
    unpack(body.strip_prefix(&[TAG])?)
}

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
