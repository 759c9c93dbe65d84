//! The JSON requests and responses of scrubs and of the repair that follows them.

pub use rkv_messages::scrub::{ScrubPass, ScrubPhase};
use serde::{Deserialize, Serialize};

/// The rate of a requested scrub in bytes per second, unless the request has one.
pub const DEFAULT_BYTES_PER_S: u64 = 128 << 20;
/// The lowest rate that may be requested.
pub const MIN_BYTES_PER_S: u64 = 64 << 10;

/// `POST /v1/cluster/scrub`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ScrubRequest {
    /// The rate at which each member reads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_per_s: Option<u64>,
    /// Repeats the request with this number, for the members that have not received it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub number: Option<u64>,
}

/// The response to `POST /v1/cluster/scrub`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ScrubStarted {
    /// Always true.
    pub ok: bool,
    /// The [`ScrubPass::number`] under which the members report their results.
    pub number: u64,
}

/// `GET /v1/cluster/scrub`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Scrubs {
    /// The last requested pass of each member, in name order.
    pub nodes: Vec<NodeScrub>,
}

/// The scrubber of one member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeScrub {
    /// The member's name.
    pub node: String,
    /// The state of `pass`, or why there is none.
    pub state: ScrubState,
    /// The progress and the findings.
    pub pass: Option<ScrubPass>,
    /// When the member last completed a pass of any kind, in Unix milliseconds.
    pub completed_ms: Option<u64>,
    /// Whether it has completed none for twice its interval.
    pub overdue: bool,
    /// Its `storage.scrub_interval_s`, if it has reported.
    pub interval_s: Option<u64>,
}

/// The state of a member's pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScrubState {
    /// There was none.
    Idle,
    /// It is running.
    Running,
    /// It has read all data, and may have found corruption.
    Done,
    /// An error has ended it.
    Failed,
    /// The member did not report.
    Unreachable,
    /// The member's version has no scrubber.
    TooOld,
}

/// The replicas of one member that lack data and are being rebuilt, in `GET /v1/status`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rebuilding {
    /// The member's name.
    pub node: String,
    /// The number of partitions whose replicas are catching up.
    pub partitions: u64,
    /// The number of Raft replicas that have lost their state and wait for a snapshot.
    pub raft_replicas: u64,
}
