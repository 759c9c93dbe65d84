//! The replicated metadata of a shard's change log.
//!
//! Its times are *change times*: the log time plus a lead, which is usually 0. Wrong clocks can
//! leave the log times of two shards far apart, and readers wait for the slower one. That shard
//! then takes a lead, because a jump of its log time would expire keys early.

use std::collections::BTreeMap;

use rkv_changes::Position;
use rkv_ring::Epoch;
use serde::{Deserialize, Serialize};

use super::branches::ShardBranches;

/// A boundary between two rows of a track.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mark {
    /// The number of rows before it.
    pub(crate) row: u64,
    /// Their size.
    pub(crate) bytes: u64,
}

/// The end of a track. That of the shard's own track is stored with the applied index.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tail {
    pub(crate) end: Mark,
    /// The position of the last record.
    pub(crate) last: Position,
}

impl Tail {
    pub(crate) fn is_unused(&self) -> bool {
        *self == Tail::default()
    }
}

/// The retained records that one group has logged, as consecutively numbered rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Track {
    /// The number of that group.
    pub(crate) group: u64,
    pub(crate) start: Mark,
    pub(crate) tail: Tail,
}

impl Track {
    pub(crate) fn bytes(&self) -> u64 {
        self.tail.end.bytes - self.start.bytes
    }
}

/// A backup or a standby cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Consumer {
    /// The time at which it was added.
    pub(crate) added_ms: u64,
    /// It needs all records until it has acknowledged a position.
    pub(crate) acknowledged: Option<Position>,
}

/// The reasons to retain records.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Demand {
    /// The lineage and epoch of the ring that set them. A leader with an older ring keeps them.
    pub(crate) ring: Option<(u64, Epoch)>,
    /// `change_retention_s`, or 0.
    pub(crate) retention_s: u32,
    pub(crate) consumers: BTreeMap<String, Consumer>,
}

impl Demand {
    pub(crate) fn needs_log(&self) -> bool {
        self.retention_s > 0 || !self.consumers.is_empty()
    }
}

/// The log entry that starts, stops or trims the log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Retain {
    /// The group's generation. A later one may apply the entry, but lacks the rows that it names.
    pub(crate) generation: u32,
    pub(crate) demand: Demand,
    pub(crate) floor: Position,
    /// The new start of each trimmed track. Rows below the floor may remain for a later entry.
    pub(crate) starts: Vec<(u64, Mark)>,
    /// The least lead from now on.
    pub(crate) lead_ms: u64,
    /// Whether a lack of space has raised the floor.
    pub(crate) is_dropping: bool,
    /// A random number for the IDs of new branches. The first one starts the recording of branches.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) branch_seed: Option<u64>,
}

/// The metadata of a shard that keeps a log, or has kept one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Retention {
    pub(crate) demand: Demand,
    /// The group's generation in which the log was started, or 0 if it must start again. A forced
    /// recovery may have lost records that readers have seen.
    pub(crate) generation: u32,
    /// The number of forced recoveries of the shards that this one has absorbed.
    pub(crate) absorbed_recoveries: u32,
    /// All records after this position are retained.
    pub(crate) floor: Position,
    /// The time of the last [`Retain::is_dropping`].
    pub(crate) dropped_ms: Option<u64>,
    /// The change time minus the log time.
    pub(crate) lead_ms: u64,
    /// The time of the last split or merge.
    pub(crate) resharded_ms: u64,
    /// The start of the shard's own track.
    pub(crate) start: Mark,
    /// The tracks of absorbed shards.
    pub(crate) absorbed: Vec<Track>,
    /// `None` until all members support branches.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) branches: Option<ShardBranches>,
}

impl Retention {
    /// Returns whether every write since the floor has its record.
    pub(crate) fn is_recording(&self, generation: u32) -> bool {
        self.generation == generation && self.demand.needs_log()
    }

    /// Forgets old branches. A consumer below the floor still needs its own, to tell a gap from a
    /// fork. The floor never stays at a position that cannot be verified.
    pub(super) fn trim_branches(&mut self) {
        if let Some(branches) = &mut self.branches {
            let consumers = self.demand.consumers.values();
            let positions = consumers.map(|it| it.acknowledged.unwrap_or_default());
            let needed = positions.fold(self.floor, Position::min);
            self.floor = self.floor.max(branches.trim(needed));
        }
    }

    /// Returns all tracks, with that of `group` itself first.
    pub(crate) fn tracks(&self, group: u64, tail: Tail) -> impl Iterator<Item = Track> {
        let start = self.start;
        std::iter::once(Track { group, start, tail }).chain(self.absorbed.iter().copied())
    }

    /// Returns the metadata of a shard that is split off. The records stay here.
    pub(crate) fn split_off(
        &mut self,
        log_ms: u64,
        generation: u32,
        child_generation: u32,
    ) -> Retention {
        self.resharded_ms = log_ms + self.lead_ms;
        Retention {
            lead_ms: self.lead_ms,
            resharded_ms: self.resharded_ms,
            demand: self.demand.clone(),
            generation: if self.generation == generation {
                child_generation
            } else {
                0
            },
            floor: self.floor,
            branches: self.branches.as_ref().map(|_| ShardBranches::default()),
            ..Retention::default()
        }
    }
}

/// The part of a sealed shard's log that its left neighbour takes over with the rows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SealedLog {
    /// `None` if it was not recording.
    pub(crate) floor: Option<Position>,
    pub(crate) time_ms: u64,
    pub(crate) recoveries: u32,
    pub(crate) tracks: Vec<Track>,
}
