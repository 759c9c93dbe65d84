//! The request for a read that reports only what the replica has stored.

/// The body of an `Inspect` or `Parts` command whose reply must not show a write that can still
/// fail. The replica holds the reply back until such writes have completed, and replies with an
/// error if one of them fails. An older replica ignores the body.
pub const STORED_ONLY: &[u8] = &[3];
