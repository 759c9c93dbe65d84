//! The position and result of a scrub, which verifies all stored data in small steps.

use bytes::Bytes;

/// The result of one [`Store::scrub`](crate::Store::scrub) step.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ScrubStep {
    /// The cursor for the next step, which stays valid across restarts. `None` ends the pass.
    pub next: Option<Bytes>,
    /// Number of bytes that this step has read.
    pub read_bytes: u64,
    /// Estimated number of bytes that the pass has yet to read.
    pub remaining_bytes: u64,
    /// The corruption that this step has found, each naming its file. The store has already started
    /// to handle it, as if a read had found it.
    pub corrupt: Vec<String>,
}
