//! The state of a node's scrubber, in its status report.

use serde::{Deserialize, Serialize};

/// The state of a node's scrubber.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ScrubReport {
    /// `storage.scrub_interval_s`; 0 if passes start only on request.
    pub interval_s: u64,
    /// When the last complete pass ended, in Unix milliseconds by the node's clock.
    pub completed_ms: Option<u64>,
    /// Whether no pass has been completed for much longer than the interval.
    pub is_overdue: bool,
    /// The number of bytes that passes have verified since the node started.
    pub total_read_bytes: u64,
    /// The number of corruptions that passes have found since the node started.
    pub total_corruptions: u64,
    /// The running pass, or else the last one.
    pub pass: Option<ScrubPass>,
    /// The last requested pass, if a periodic one has started since.
    pub earlier_request: Option<ScrubPass>,
}

impl ScrubReport {
    /// Returns the last pass that an operator requested.
    pub fn requested(&self) -> Option<&ScrubPass> {
        let latest = self.pass.as_ref().filter(|pass| pass.number > 0);
        latest.or(self.earlier_request.as_ref())
    }
}

/// The progress and the findings of one pass. Its lists are truncated if they are long.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ScrubPass {
    /// The number from [`Message::Scrub`](crate::Message::Scrub), or 0 if the pass is periodic.
    pub number: u64,
    /// What the pass is doing.
    pub phase: ScrubPhase,
    /// The progress of that phase.
    pub percent: u8,
    /// The number of bytes of the store that were verified.
    pub read_bytes: u64,
    /// The number of corruptions found.
    pub corruptions: u64,
    /// Describes them, each naming its file.
    pub corrupt: Vec<String>,
    /// The number of shards whose replicas were compared.
    pub compared_shards: u64,
    /// The number of shards that cannot be compared because they are in data format 1.
    pub skipped_shards: u64,
    /// Describes each shard whose replicas differ.
    pub diverged: Vec<String>,
    /// Describes each shard whose comparison did not finish, with the reason.
    pub uncompared: Vec<String>,
    /// The error that ended the pass early.
    pub error: Option<String>,
}

/// The phases of a pass, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScrubPhase {
    /// Verifies the checksums of the node's files.
    #[default]
    Verifying,
    /// Compares the replicas of the shards that the node leads.
    Comparing,
    /// The pass is complete or has failed.
    Ended,
}
