//! The alarms that a node raises, in a form that other nodes can display.

use serde::{Deserialize, Serialize};

#[doc(hidden)]
pub use crate::compat::alarm_names::*;

/// The description of [`AlarmKind::Cloned`] on a node that is not a member until it has rejoined.
#[doc(hidden)]
pub const AWAITS_REJOIN: &str = "a copy or later state of this data directory took this node's \
    place; this node is waiting to rejoin";

/// The kind of an alarm. A node has at most one active alarm of each kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AlarmKind {
    /// The disk has no space for more values.
    DiskFull,
    /// The disk fails or loses writes.
    DiskFailing,
    /// Disk latency is high enough to stall writes.
    DiskSlow,
    /// Stored data was corrupt or lost, and the affected replicas have not been rebuilt yet.
    DataCorrupt,
    /// The `memory` backend has reached its capacity.
    MemoryFull,
    /// The node's clock differs from its peers' by more than `clock.max_drift_ms`.
    ClockOff,
    /// The ring could not be persisted, so the node does not vote on the next one.
    RingNotSaved,
    /// Another process runs on a clone of this node's data directory.
    Cloned,
    /// The cluster that the node is joining has a live member with the same name.
    NameTaken,
    /// Another cluster lists the node as a member.
    OtherCluster,
    /// The node waits for its seeds, or its join through them was rejected.
    NotJoined,
    /// The node has not heard from a majority of the cluster's members.
    NoMajority,
    /// A Raft keyspace has no leader and is unavailable.
    NoLeader,
    /// A replica of a Raft keyspace or state machine has stopped, because it cannot decode or
    /// apply its data.
    ReplicaStopped,
    /// A Raft replica is in contact with its group, but stores or commits no entries.
    ReplicaStalled,
    /// The node holds a replica of a state machine that its program does not have.
    MachineMissing,
    /// The replicas of a shard have different states at the same log position.
    StateDiverged,
    /// Another member runs one of the node's services under a different service number.
    ServiceConflict,
    /// The node cannot connect to some members that other nodes can reach.
    CutLinks,
    /// An address or host name does not lead to the expected node.
    Address,
    /// The node's TLS certificate has expired or expires soon, or its replacement is unusable.
    Certificate,
    /// The log time of a Raft keyspace is far ahead of the clocks, for no known reason.
    LogTimeAhead,
    /// A Redis database number selects another keyspace than on a majority of the members.
    DatabaseConflict,
    /// A change log reached its size limit and lost changes that were still needed.
    ChangesDropped,
    /// The continuous backup is far behind a keyspace.
    BackupLag,
    /// A standby cluster is far behind a keyspace of its primary.
    StandbyLag,
    /// A keyspace rejects requests until its restore is completed or abandoned.
    Restoring,
    /// A peer's ring is on another branch of the cluster's history.
    RingForked,
    /// The change log of a quorum keyspace is far behind its writes.
    ExportLag,
    /// Tombstones and expired elements accumulate, because the other site may still need them.
    TombstonesRetained,
    /// A key has nearly as many siblings as puts accept.
    ManySiblings,
    /// A user-defined service fails where no caller sees it, for example in a timer or a merge.
    ServiceFailing,
    /// Acknowledged writes may be lost, and no operator has confirmed the report yet.
    DataLoss,
    /// Another cluster with the same name and secret serves requests.
    DuplicateCluster,
    /// A cause that was added in a newer version.
    #[serde(other)]
    Other,
}

impl AlarmKind {
    /// All causes known to this version, most urgent first.
    pub const ALL: [AlarmKind; 35] = [
        AlarmKind::RingForked,
        AlarmKind::NoLeader,
        AlarmKind::NoMajority,
        AlarmKind::ReplicaStopped,
        AlarmKind::MachineMissing,
        AlarmKind::StateDiverged,
        AlarmKind::ServiceConflict,
        AlarmKind::DatabaseConflict,
        AlarmKind::DataLoss,
        AlarmKind::DataCorrupt,
        AlarmKind::DiskFailing,
        AlarmKind::DiskFull,
        AlarmKind::MemoryFull,
        AlarmKind::Cloned,
        AlarmKind::NameTaken,
        AlarmKind::OtherCluster,
        AlarmKind::DuplicateCluster,
        AlarmKind::NotJoined,
        AlarmKind::ClockOff,
        AlarmKind::LogTimeAhead,
        AlarmKind::RingNotSaved,
        AlarmKind::CutLinks,
        AlarmKind::DiskSlow,
        AlarmKind::ReplicaStalled,
        AlarmKind::ServiceFailing,
        AlarmKind::Restoring,
        AlarmKind::ChangesDropped,
        AlarmKind::BackupLag,
        AlarmKind::StandbyLag,
        AlarmKind::ExportLag,
        AlarmKind::TombstonesRetained,
        AlarmKind::ManySiblings,
        AlarmKind::Address,
        AlarmKind::Certificate,
        AlarmKind::Other,
    ];

    /// Returns the name used in JSON output and metric labels.
    pub fn as_str(self) -> &'static str {
        match self {
            AlarmKind::DiskFull => "disk_full",
            AlarmKind::DiskFailing => "disk_failing",
            AlarmKind::DiskSlow => "disk_slow",
            AlarmKind::DataCorrupt => "data_corrupt",
            AlarmKind::DataLoss => "data_loss",
            AlarmKind::MemoryFull => "memory_full",
            AlarmKind::ClockOff => "clock_off",
            AlarmKind::LogTimeAhead => "log_time_ahead",
            AlarmKind::RingNotSaved => "ring_not_saved",
            AlarmKind::RingForked => "ring_forked",
            AlarmKind::Cloned => "cloned",
            AlarmKind::NameTaken => "name_taken",
            AlarmKind::OtherCluster => "other_cluster",
            AlarmKind::DuplicateCluster => "duplicate_cluster",
            AlarmKind::NotJoined => "not_joined",
            AlarmKind::NoMajority => "no_majority",
            AlarmKind::NoLeader => "no_leader",
            AlarmKind::ReplicaStopped => "replica_stopped",
            AlarmKind::ReplicaStalled => "replica_stalled",
            AlarmKind::MachineMissing => "machine_missing",
            AlarmKind::StateDiverged => "state_diverged",
            AlarmKind::ServiceConflict => "service_conflict",
            AlarmKind::DatabaseConflict => "database_conflict",
            AlarmKind::ChangesDropped => "changes_dropped",
            AlarmKind::BackupLag => "backup_lag",
            AlarmKind::StandbyLag => "standby_lag",
            AlarmKind::ExportLag => "export_lag",
            AlarmKind::TombstonesRetained => "tombstones_retained",
            AlarmKind::ManySiblings => "many_siblings",
            AlarmKind::ServiceFailing => "service_failing",
            AlarmKind::Restoring => "restoring",
            AlarmKind::CutLinks => "cut_links",
            AlarmKind::Address => "address",
            AlarmKind::Certificate => "certificate",
            AlarmKind::Other => "other",
        }
    }

    /// Returns whether this alarm makes writes to the node's replicas fail.
    pub fn refuses_writes(self) -> bool {
        matches!(
            self,
            AlarmKind::DiskFull | AlarmKind::DiskFailing | AlarmKind::MemoryFull
        )
    }
}

/// Formats a clock offset for display, for example "3600 s ahead of".
pub fn apart(ahead_ms: i64) -> String {
    let ms = ahead_ms.unsigned_abs();
    let rounded = |unit_ms: u64| (ms + unit_ms / 2) / unit_ms;
    let offset = match ms {
        0..1_000 => format!("{ms} ms"),
        1_000..10_000 => format!("{:.1} s", ms as f64 / 1_000.0),
        10_000..7_200_000 => format!("{} s", rounded(1_000)),
        7_200_000..172_800_000 => format!("{} hours", rounded(3_600_000)),
        _ => format!("{} days", rounded(86_400_000)),
    };
    match ahead_ms < 0 {
        true => format!("{offset} behind"),
        false => format!("{offset} ahead of"),
    }
}

/// An active alarm of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alarm {
    /// The kind of alarm.
    pub cause: AlarmKind,
    /// A short description of the problem, without the node's name.
    pub what: String,
    /// The action that an operator should take.
    pub remedy: String,
    /// Unix time in milliseconds at which the alarm was raised, by the node's clock.
    pub since_ms: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_cause_decodes_as_other() {
        let later = rmp_serde::to_vec_named("moon_phase").expect("a string can be encoded");
        assert_eq!(
            rmp_serde::from_slice::<AlarmKind>(&later).ok(),
            Some(AlarmKind::Other)
        );
        let known = rmp_serde::to_vec_named(&AlarmKind::DiskFull).expect("a string can be encoded");
        assert_eq!(
            rmp_serde::from_slice::<AlarmKind>(&known).ok(),
            Some(AlarmKind::DiskFull)
        );
    }

    #[test]
    fn as_str_matches_the_serialized_name() {
        for cause in AlarmKind::ALL {
            let named = rmp_serde::to_vec_named(cause.as_str()).expect("a string can be encoded");
            assert_eq!(rmp_serde::from_slice::<AlarmKind>(&named).ok(), Some(cause));
        }
    }

    #[test]
    fn clock_offset_is_formatted_in_readable_units() {
        for (ahead_ms, expected) in [
            (3_599_500, "3600 s ahead of"),
            (-3_600_400, "3600 s behind"),
            (-700, "700 ms behind"),
            (2_500, "2.5 s ahead of"),
            (18_000_000, "5 hours ahead of"),
            (-31_536_000_000, "365 days behind"),
        ] {
            assert_eq!(apart(ahead_ms), expected);
        }
    }
}
