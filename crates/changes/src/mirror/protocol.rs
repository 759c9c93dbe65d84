//! The messages of [`MirrorRead`](crate::Endpoint::MirrorRead), which has an empty body, and of
//! [`MirrorWrite`](crate::Endpoint::MirrorWrite), which carries a [`Step`].
//!
//! A shard only compares and replaces its state. The sender decides which transitions are valid.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Error, Position, Record, RecordContents};

/// A half-open range of slots.
pub type Slots = (u16, u16);

/// Determines which writes a shard accepts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// Those of clients and of its leader.
    #[default]
    Writable,
    /// None.
    Fenced,
    /// Those of a restore.
    Restoring,
    /// Those of a standby's follower.
    Following,
}

impl Role {
    /// Returns the predicate of a sentence about a keyspace in this role.
    pub fn description(self) -> &'static str {
        match self {
            Role::Writable => "accepting writes",
            Role::Fenced => "fenced for a switchover",
            Role::Restoring => "being restored",
            Role::Following => "a standby's copy",
        }
    }
}

/// A part of each shard's replicated state. It outlives a mirror, so that late steps still fail.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorState {
    /// The number of steps that the slots have seen. The shard sets it.
    pub revision: u64,
    /// The data time of the last step. The shard sets it.
    pub stepped_ms: u64,
    /// The slots of a flush that needs further steps. The shard sets it.
    pub flushing: Option<Slots>,
    /// The shard's role.
    pub role: Role,
    /// The highest epoch of an operation on the shard.
    pub epoch: u64,
    /// Identifies the base. Each new one has a higher number.
    pub base: u64,
    /// The number of the last page of the base that had entries for this shard.
    pub page: u64,
    /// The source's records up to this position have been applied.
    pub position: Position,
    /// The end of the base; `None` until all its pages are loaded.
    pub exact_from: Option<Position>,
    /// Whether the source forbids splitting the mirror.
    pub is_single_shard: bool,
    /// The *data time* minus the log time. Expiry times, leases and delivery times are stored in
    /// data time, which a copy takes over from its source.
    pub shift_ms: i64,
}

impl MirrorState {
    /// Returns whether the shard has never seen a step.
    pub fn is_unused(&self) -> bool {
        self.revision == 0
    }

    /// Returns whether clients and the leader may change the data.
    pub fn is_writable(&self) -> bool {
        self.role == Role::Writable
    }

    /// Returns whether the shard applies a source's changes.
    pub fn is_mirror(&self) -> bool {
        matches!(self.role, Role::Restoring | Role::Following)
    }

    /// Returns whether the shard is a mirror that has not reached the end of its base.
    pub fn is_incomplete(&self) -> bool {
        self.is_mirror()
            && self
                .exact_from
                .is_none_or(|end| self.position.offset() < end.offset())
    }

    /// Returns whether the shard's own consumers must not copy it. The intermediate states of a
    /// restore would pass for the keyspace's latest one.
    pub fn is_partial(&self) -> bool {
        self.is_incomplete() || self.role == Role::Restoring
    }

    /// Returns whether the data must not be read.
    pub fn is_loading(&self) -> bool {
        self.is_incomplete() || self.flushing.is_some()
    }

    /// Returns whether the shard may split. Both halves inherit the state.
    pub fn allows_split(&self) -> bool {
        !(self.is_mirror() && self.is_single_shard) && self.flushing.is_none()
    }

    /// Returns whether the shard belongs to a standby's copy that must have one shard.
    pub fn requires_merge(&self) -> bool {
        self.role == Role::Following && self.is_single_shard && self.flushing.is_none()
    }

    /// Returns whether the shard may merge with `other`. Mirrors must have applied the same records.
    pub fn allows_merge_with(&self, other: &MirrorState) -> bool {
        let progress = |it: &MirrorState| (it.epoch, it.base, it.position, it.exact_from);
        self.is_writable() && other.is_writable()
            || self.requires_merge() && other.requires_merge() && progress(self) == progress(other)
    }

    /// Includes the state of an absorbed shard.
    pub fn absorb(&mut self, right: &MirrorState) {
        // A page that only one of them has loaded is sent again.
        self.page = self.page.min(right.page);
        self.revision = self.revision.max(right.revision);
        self.epoch = self.epoch.max(right.epoch);
        self.base = self.base.max(right.base);
    }

    /// Converts a log time to data time.
    pub fn data_ms(&self, log_ms: u64) -> u64 {
        log_ms.saturating_add_signed(self.shift_ms)
    }

    /// Converts a data time to log time.
    pub fn log_ms(&self, data_ms: u64) -> u64 {
        data_ms.saturating_add_signed(self.shift_ms.saturating_neg())
    }
}

/// Replaces a shard's state and applies writes, in one log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// The slots that the shard must have.
    pub slots: Slots,
    /// The next state, with the revision that the shard must have.
    pub state: MirrorState,
    /// Whether the shard must have no keys.
    pub requires_empty: bool,
    /// Encoded [`RecordContents`] within `slots`. If they flush too many entries of a part of the
    /// shard, the step only deletes some of them and must be sent again.
    pub contents: Bytes,
    /// The last reply's [`ShardStatus::flush_cursor`].
    pub flush_cursor: Bytes,
}

impl Step {
    /// Decodes the writes.
    pub fn contents(&self) -> Result<RecordContents, Error> {
        Record::from((self.state.position, self.contents.clone())).contents()
    }
}

/// The reply to a read or a step.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardStatus {
    /// The shard's slots.
    pub slots: Slots,
    /// Its state, after the step.
    pub state: MirrorState,
    /// The effect of the request.
    pub verdict: Verdict,
    /// The number of keys.
    pub keys: u64,
    /// The leader's log time.
    pub log_ms: u64,
    /// The log time minus Unix time.
    pub clock_offset_ms: i64,
    /// Whether a transaction or a collection may span slots.
    pub spans_slots: bool,
    /// Whether the shard is in data format 2, and has indexed all its TTLs.
    pub is_upgraded: bool,
    /// Whether it is the target of a live migration.
    pub is_importing: bool,
    /// The store key at which an unfinished flush continues, or empty for its start.
    pub flush_cursor: Bytes,
}

/// The effect of a request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// It was a read, or a step whose conditions did not hold.
    #[default]
    Unchanged,
    /// The step was logged.
    Applied,
    /// The step has a collection that spans slots, and the shard does not have all slots.
    NeedsSingleShard,
}

impl ShardStatus {
    /// Returns the leader's data time.
    pub fn data_ms(&self) -> u64 {
        self.state.data_ms(self.log_ms)
    }

    /// Returns the step from this status to `state`.
    pub(super) fn step(&self, state: MirrorState, contents: &RecordContents) -> Step {
        Step {
            slots: self.slots,
            state: MirrorState {
                revision: self.state.revision,
                ..state
            },
            requires_empty: false,
            contents: contents.encode(),
            flush_cursor: self.flush_cursor.clone(),
        }
    }

    /// Returns a step without writes; `None` if the shard already has `state`.
    pub(super) fn step_to(&self, state: MirrorState) -> Option<Step> {
        (state != self.state).then(|| self.step(state, &RecordContents::default()))
    }

    /// Returns a step that deletes all entries in `slots`.
    pub(super) fn flush(&self, state: MirrorState, slots: Slots) -> Step {
        let mut contents = RecordContents::default();
        (contents.header.flushes, contents.header.slots) = (true, slots);
        self.step(state, &contents)
    }
}

/// Returns the slots that two ranges share, if any.
pub(super) fn overlap(one: Slots, other: Slots) -> Option<Slots> {
    Some((one.0.max(other.0), one.1.min(other.1))).filter(|(first, end)| first < end)
}
