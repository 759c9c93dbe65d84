//! The kinds of background jobs, and the classes that share the time.

/// Work of a replica that proceeds page by page.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Activity {
    /// Runs the exchanges that a service's commands wait for.
    Settlement,
    /// Counts entries and hints.
    Count,
    /// Converts the data of another cluster to hints.
    Import,
    /// Delivers hints.
    Hints,
    /// Runs the exchanges that rebuild the replica.
    CatchUp,
    /// Sends the replica to the target of a handoff.
    Handoff,
    /// Runs all other exchanges.
    Repair,
    /// Loads or recovers the marks of the change log.
    Marks,
    /// Deletes a replica that this node no longer owns.
    Deletion,
    /// Deletes flushed entries.
    Sweep,
    /// Frees expired values.
    Expiry,
    /// Reopens entries that a wrong clock has purged.
    EarlyPurges,
    /// Purges the elements of deleted collections.
    Purge,
    /// Removes tombstones.
    Reaping,
    /// Verifies totals, or replaces estimates.
    Audit,
}

impl Activity {
    pub(super) const ALL: [Activity; 15] = [
        Activity::Settlement,
        Activity::Count,
        Activity::Import,
        Activity::Hints,
        Activity::CatchUp,
        Activity::Handoff,
        Activity::Repair,
        Activity::Marks,
        Activity::Deletion,
        Activity::Sweep,
        Activity::Expiry,
        Activity::EarlyPurges,
        Activity::Purge,
        Activity::Reaping,
        Activity::Audit,
    ];

    /// Returns the name in the log line of a slow slice.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Activity::Settlement => "settlement",
            Activity::Count => "count",
            Activity::Import => "import",
            Activity::Hints => "hints",
            Activity::CatchUp => "catch-up",
            Activity::Handoff => "handoff",
            Activity::Repair => "repair",
            Activity::Marks => "marks",
            Activity::Deletion => "deletion",
            Activity::Sweep => "sweep",
            Activity::Expiry => "expiry",
            Activity::EarlyPurges => "early purges",
            Activity::Purge => "purge",
            Activity::Reaping => "reaping",
            Activity::Audit => "audit",
        }
    }

    pub(super) fn class(self) -> Class {
        match self {
            Activity::Settlement => Class::Immediate,
            Activity::Count | Activity::Import | Activity::Hints | Activity::CatchUp => {
                Class::Recovery
            }
            Activity::Handoff | Activity::Repair | Activity::Marks => Class::Transfer,
            Activity::Deletion
            | Activity::Sweep
            | Activity::Expiry
            | Activity::EarlyPurges
            | Activity::Purge
            | Activity::Reaping
            | Activity::Audit => Class::Cleanup,
        }
    }
}

/// A group of jobs that take turns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Class {
    /// Work that commands wait for. It goes first, whatever the share.
    Immediate,
    /// Pages from other replicas. They hold memory, and their senders wait.
    Incoming,
    /// Work that requests, or other jobs, may be waiting for.
    Recovery,
    Transfer,
    /// Work that only frees space or verifies.
    Cleanup,
}

impl Class {
    pub(super) const ALL: [Class; 5] = [
        Class::Immediate,
        Class::Incoming,
        Class::Recovery,
        Class::Transfer,
        Class::Cleanup,
    ];

    /// Returns the factor by which the class is charged for its time. If the last four are
    /// busy, they share it 4:4:2:1.
    pub(super) fn price(self) -> u64 {
        match self {
            Class::Immediate => 0,
            Class::Incoming | Class::Recovery => 1,
            Class::Transfer => 2,
            Class::Cleanup => 4,
        }
    }
}
