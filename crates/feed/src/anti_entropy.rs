//! Compares the contents of a keyspace in two sites, and repairs what their logs have missed.
//!
//! The standby works through the keyspace in [steps](step). A first comparison of some key ranges
//! gives *suspects*. Most are writes that have not been replicated yet, so the standby waits for the
//! log and compares those entries again.
//!
//! **Invariant:** an entry counts as different only if it has changed in neither site while the log
//! caught up. No repair deletes an entry merely because the other site lacks it.
//!
//! - `items`: the entries of either kind of keyspace.
//! - `exchange`: the requests and replies.
//! - `ranges`: finds the differing entries of a key range by exchanging hashes.
//! - `suspects`: reads those entries again.
//! - `quorum_contents`: the part of a quorum keyspace that clients can read.
//! - `quorum`: confirms and repairs the differences of a quorum keyspace.
//! - `raft`: confirms those of a Raft keyspace.

pub(crate) mod exchange;
mod items;
mod quorum;
mod quorum_contents;
mod raft;
mod ranges;
mod suspects;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use rkv_changes::Error;

use crate::Pending;
pub use exchange::{Remote, serve};
pub use items::{Contents, Item, ItemPage};
pub use quorum::QuorumMirror;
pub use quorum_contents::QuorumContents;
pub use raft::{RaftContents, RaftMirror};
pub use suspects::Suspects;

/// The time after which a step takes no further range.
const STEP_MS: u64 = 3_000;
/// The size of the suspects from which it takes none.
const STEP_BYTES: usize = 16 << 20;
/// How long a step waits for a log to be applied.
const CATCH_UP_TIMEOUT_MS: u64 = 60_000;
/// The interval at which it checks that.
const POLL_INTERVAL_MS: u64 = 100;
/// Maximum length of [`Findings::examples`].
const MAX_EXAMPLES: usize = 3;

/// A standby's copy of a keyspace.
pub trait Mirror: Send + Sync {
    /// Returns its contents.
    fn contents(&self) -> &dyn Contents;

    /// Returns the monotonic time.
    fn now_ms(&self) -> u64;

    /// Fails unless the copy is complete, and its history agrees with that of its source.
    fn check_ready(&self) -> Pending<'_, ()>;

    /// Determines which suspects really differ, and repairs those that it can.
    fn resolve<'a>(&'a self, remote: Remote<'a>, suspects: Suspects) -> Pending<'a, Findings>;
}

/// The result of comparing some or all of a keyspace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Findings {
    /// The number of the standby's entries that were compared.
    pub entries: u64,
    /// The number of entries that differed, and no longer do.
    pub repaired: u64,
    /// The number of entries that still differ.
    pub remaining: u64,
    /// How many of those only the standby has, in a Raft keyspace. A new copy would delete them.
    pub surplus: u64,
    /// Some of their keys, in a quorum keyspace.
    pub examples: Vec<Bytes>,
}

impl Findings {
    /// Adds the findings of a later step.
    pub fn add(&mut self, other: Findings) {
        self.entries += other.entries;
        self.repaired += other.repaired;
        self.remaining += other.remaining;
        self.surplus += other.surplus;
        self.examples.extend(other.examples);
        self.examples.dedup();
        self.examples.truncate(MAX_EXAMPLES);
    }
}

/// Compares the next part of a keyspace. The first cursor is empty. Also returns the next cursor, or
/// `None` at the end. A step can be cancelled, and repeated after any error.
pub async fn step(
    mirror: &dyn Mirror,
    remote: Remote<'_>,
    cursor: Bytes,
) -> Result<(Findings, Option<Bytes>), Error> {
    mirror.check_ready().await?;
    let until_ms = mirror.now_ms() + STEP_MS;
    let mut suspects = Suspects::default();
    let mut findings = Findings::default();
    let mut suspect_bytes = 0;
    let mut next = Some(cursor);
    while let Some(from) = next {
        let compared = ranges::compare(mirror.contents(), remote, from).await?;
        next = compared.next;
        findings.entries += compared.entries;
        suspect_bytes += compared.suspects.size_bytes();
        suspects.0.extend(compared.suspects.0);
        if suspect_bytes >= STEP_BYTES || mirror.now_ms() >= until_ms {
            break;
        }
    }
    if !suspects.0.is_empty() {
        findings.add(mirror.resolve(remote, suspects).await?);
    }
    Ok((findings, next))
}

/// Returns whether a step has failed only because the keyspace is being copied or has diverged.
pub fn is_not_ready(error: &Error) -> bool {
    *error == not_ready()
}

fn not_ready() -> Error {
    Error::Unavailable("the keyspace is being copied, or is not replicated".to_owned())
}

fn lags() -> Error {
    Error::Unavailable("the replication lags by more than a minute".to_owned())
}
