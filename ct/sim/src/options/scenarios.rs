//! The scenarios and injected bugs from which a run chooses.

/// A directed scenario of two sites, in which a deleted key must not return.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SiteScript {
    /// A writable site misses a delete, but keeps logging markers, and then sets a TTL on the key.
    UnseenDelete,
    /// The primary returns to a copy from before a delete whose tombstone the standby has reaped.
    UndoneDelete,
}

/// The n of a keyspace that does not simply use the ring's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyspaceN {
    /// The keyspace keeps this n.
    Fixed(u8),
    /// An operator keeps changing it.
    Changing,
}

/// The conditions of a run with user-defined services.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServiceScenario {
    /// Graceful restarts, joins, leaves, resizes and delays, without crashes or false suspicion.
    Planned,
    /// The same, with the usual faults and with network partitions.
    Faults,
    /// The first joins, and then one cut link between two members.
    CutLink,
}

/// A known bug in the cursor of a coverage call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CursorFault {
    /// The cursor steps through the partitions that the ring had when the call began.
    ByPartition,
    /// The cursor names a slot but no key.
    SlotOnly,
}

/// A known bug in the handling of storage faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StorageBug {
    /// The entries of a corrupt block read as missing.
    CorruptionReadAsMissing,
    /// A node with a hole in its WAL deletes its Raft data although no other node has it.
    SoleCopyDiscarded,
    /// A node keeps its state in memory after a failed sync has lost writes.
    FailedSyncIgnored,
    /// Any damage to a Raft log makes a node replace its store immediately.
    LogDamageLosesStore,
    /// A node replaces a store that is beyond repair without its peers' consent.
    StoreReplacedAtOnce,
}

impl StorageBug {
    /// All bugs.
    pub const ALL: [StorageBug; 5] = [
        StorageBug::CorruptionReadAsMissing,
        StorageBug::SoleCopyDiscarded,
        StorageBug::FailedSyncIgnored,
        StorageBug::LogDamageLosesStore,
        StorageBug::StoreReplacedAtOnce,
    ];
}

/// A restart on an older copy of a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rollback {
    /// One node loses about a second.
    Recent,
    /// One node returns to a state from before the reaping of tombstones.
    Old,
    /// All nodes return to copies from slightly different moments.
    All,
}

/// The data format in which a run starts and ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FormatPlan {
    /// Format 1 throughout.
    V1,
    /// Format 1, until the operator upgrades the cluster halfway through the faults.
    Upgraded,
    /// Format 2 throughout.
    V2,
}

/// A membership fault: a change of one member other than a normal join or leave.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MembershipFault {
    /// The node is force-removed while it runs.
    RemoveLive,
    /// The node crashes, is force-removed, and restarts with its old disk.
    RemoveDead,
    /// A new node replaces it by handoff.
    Replace,
    /// The node crashes, is replaced by force, and restarts with its old disk.
    ForceReplace,
    /// The node loses its disk and joins under its old name.
    Rejoin,
    /// The node's disk is restored from a backup. Once its peers notify it, it rejoins with a new
    /// incarnation, and keeps its data if that is recent enough to be merged.
    OldDisk,
    /// The node loses its disk and finds its cluster through seeds, with which it was also formed.
    EmptyRestart,
}

impl MembershipFault {
    pub(super) const ALL: [MembershipFault; 6] = [
        MembershipFault::RemoveLive,
        MembershipFault::RemoveDead,
        MembershipFault::Replace,
        MembershipFault::ForceReplace,
        MembershipFault::Rejoin,
        MembershipFault::OldDisk,
    ];
}
