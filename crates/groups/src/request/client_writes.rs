//! The IDs of the client writes in a request, and their place in the log.
//!
//! A single write is logged under its own ID. A batch is logged under its coordinator's ID, and the
//! IDs of its writes precede the outcome.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use rkv_raft::WriteId;

use super::EncodedRequest;

/// The start of the rejection of a write that cannot be executed in its session.
pub const NO_SESSION_CODE: &str = "NOSESSION";

/// The first byte of the entry of a batch. No other entry starts with it.
const TAG: u8 = 24;

/// The writes of a request in order, each with its number of commands. Empty if the request is in
/// no client session.
pub(crate) type ClientWrites = Vec<(WriteId, usize)>;

impl EncodedRequest {
    /// Makes the request a write in a client's session, if `id` is set. It is then executed at most
    /// once, however many nodes it is submitted to. This needs data format 2.
    pub fn in_session(mut self, id: Option<WriteId>) -> EncodedRequest {
        let id = id.filter(|_| self.is_write);
        self.client_writes = Vec::from_iter(id.map(|id| (id, self.commands)));
        self
    }
}

/// Returns the rejection of a write that cannot be executed in its session.
pub(crate) fn no_session(reason: &str) -> String {
    format!("{NO_SESSION_CODE} {reason}")
}

/// Returns the entry of a batch with this encoded outcome.
pub(crate) fn encode(writes: &ClientWrites, outcome: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(5 + 36 * writes.len() + outcome.len());
    out.put_u8(TAG);
    out.put_u32(writes.len() as u32);
    for (id, commands) in writes {
        id.put(&mut out);
        out.put_u32(*commands as u32);
    }
    out.put_slice(outcome);
    out.freeze()
}

/// Splits an entry into its client writes, if it has any, and the rest. `None` if it is corrupt.
pub(crate) fn decode(mut body: Bytes) -> Option<(ClientWrites, Bytes)> {
    if body.first() != Some(&TAG) {
        return Some((Vec::new(), body));
    }
    body.advance(1);
    let count = body.try_get_u32().ok()?;
    let write = |_| Some((WriteId::take(&mut body)?, body.try_get_u32().ok()? as usize));
    let writes = (0..count).map(write).collect::<Option<_>>()?;
    Some((writes, body))
}

/// Splits the first `commands` replies off encoded [`crate::Replies`].
pub(crate) fn take_replies(replies: &mut Bytes, commands: usize) -> Bytes {
    let mut rest = &replies[..];
    for _ in 0..commands {
        let length = rest.try_get_u32().unwrap_or(0) as usize;
        rest.advance(length.min(rest.len()));
    }
    let length = replies.len() - rest.len();
    replies.split_to(length)
}
