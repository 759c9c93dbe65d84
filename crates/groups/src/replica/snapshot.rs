//! Sends snapshots to members that are too far behind, and installs received ones.
//!
//! A snapshot is the state at one applied index. It is sent page by page, each after the previous
//! one is stored. The receiver writes it under a new prefix and switches over in one batch once it
//! is complete and synced. After a crash, the prefix's marker record identifies a partial snapshot.
//!
//! An unacknowledged page is followed by loss probes on the same connection, and is retransmitted
//! only if the receiver reports it missing. Receivers that do not reply to probes get a timeout.
//!
//! - `sender`: the leader's side. `pacing` limits its rate, `progress` measures it, and `attempts`
//!   counts its failures.
//! - `receiver`: the follower's side.

mod attempts;
pub(crate) mod pacing;
mod progress;
pub(super) mod receiver;
pub(super) mod sender;

/// Marks a page number as a loss probe. Bits 48 to 62 identify the transmission that is probed for.
const PROBE_FLAG: u64 = 1 << 63;
const PAGE_NUMBER_BITS: u32 = 48;
