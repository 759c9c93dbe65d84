//! What is wrong with a node at the moment, in a form that other nodes can show.

use serde::{Deserialize, Serialize};

/// The kinds of trouble that a node can name. A node has each of them once at most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The disk has no room for further values.
    DiskFull,
    /// The disk refuses or loses writes.
    DiskFailing,
    /// The disk takes so long that writes wait for it.
    DiskSlow,
    /// The backend `memory` holds as much as it may.
    MemoryFull,
    /// The node's clock differs from its peers' by more than `clock.max_drift_ms`.
    ClockOff,
    /// The ring could not be saved, so the node takes no part in choosing the next one.
    RingNotSaved,
    /// Another process runs with a copy of this node's data folder.
    Cloned,
    /// A member of the cluster that the node would join has its name, and is up.
    NameTaken,
    /// The node has not heard from a majority of the cluster's members.
    NoMajority,
    /// A strong keyspace has no leader: nothing of it is served.
    NoLeader,
    /// A replica of a strong keyspace or state machine has stopped, because it cannot decode or
    /// apply its data.
    ReplicaStopped,
    /// The node holds a replica of a state machine that its program does not have.
    MachineMissing,
    /// Another member runs one of the node's services under a different service number.
    ServiceConflict,
    /// Members to which the node gets no connection, though others hear them.
    CutLinks,
    /// An address or a name does not lead to the node that it belongs to.
    Address,
    /// The certificate of the node's listeners has ended or will soon, or a new one cannot be used.
    Certificate,
    /// A cause that a later version has added.
    #[serde(other)]
    Other,
}

impl Cause {
    /// All that this version names, the most urgent first.
    pub const ALL: [Cause; 17] = [
        Cause::NoLeader,
        Cause::NoMajority,
        Cause::ReplicaStopped,
        Cause::MachineMissing,
        Cause::ServiceConflict,
        Cause::DiskFailing,
        Cause::DiskFull,
        Cause::MemoryFull,
        Cause::Cloned,
        Cause::NameTaken,
        Cause::ClockOff,
        Cause::RingNotSaved,
        Cause::CutLinks,
        Cause::DiskSlow,
        Cause::Address,
        Cause::Certificate,
        Cause::Other,
    ];

    /// Its word, as in documents and labels.
    pub fn as_str(self) -> &'static str {
        match self {
            Cause::DiskFull => "disk_full",
            Cause::DiskFailing => "disk_failing",
            Cause::DiskSlow => "disk_slow",
            Cause::MemoryFull => "memory_full",
            Cause::ClockOff => "clock_off",
            Cause::RingNotSaved => "ring_not_saved",
            Cause::Cloned => "cloned",
            Cause::NameTaken => "name_taken",
            Cause::NoMajority => "no_majority",
            Cause::NoLeader => "no_leader",
            Cause::ReplicaStopped => "replica_stopped",
            Cause::MachineMissing => "machine_missing",
            Cause::ServiceConflict => "service_conflict",
            Cause::CutLinks => "cut_links",
            Cause::Address => "address",
            Cause::Certificate => "certificate",
            Cause::Other => "other",
        }
    }

    /// Whether a node with it refuses or fails what is written to its copies.
    pub fn refuses_writes(self) -> bool {
        matches!(
            self,
            Cause::DiskFull | Cause::DiskFailing | Cause::MemoryFull
        )
    }
}

/// How far a clock is off, as people say it: "3600 s ahead of".
pub fn apart(ahead_ms: i64) -> String {
    let ms = ahead_ms.unsigned_abs();
    let many = |unit_ms: u64| (ms + unit_ms / 2) / unit_ms;
    let far = match ms {
        0..1_000 => format!("{ms} ms"),
        1_000..10_000 => format!("{:.1} s", ms as f64 / 1_000.0),
        10_000..7_200_000 => format!("{} s", many(1_000)),
        7_200_000..172_800_000 => format!("{} hours", many(3_600_000)),
        _ => format!("{} days", many(86_400_000)),
    };
    match ahead_ms < 0 {
        true => format!("{far} behind"),
        false => format!("{far} ahead of"),
    }
}

/// One thing that is wrong with a node now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trouble {
    /// Which kind.
    pub cause: Cause,
    /// A short sentence without the node's name: "the disk is full: 12 MiB of 20 GiB are free".
    pub what: String,
    /// What an operator does about it: "free some space on it; writes go on by themselves".
    pub remedy: String,
    /// Unix time in milliseconds at which it began, by the node's own clock.
    pub since_ms: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lost without it: a report of a later version cannot be read by this one.
    #[test]
    fn a_cause_of_a_later_version_is_read() {
        let later = rmp_serde::to_vec_named("moon_phase").expect("a word is plain");
        assert_eq!(
            rmp_serde::from_slice::<Cause>(&later).ok(),
            Some(Cause::Other)
        );
        let known = rmp_serde::to_vec_named(&Cause::DiskFull).expect("a word is plain");
        assert_eq!(
            rmp_serde::from_slice::<Cause>(&known).ok(),
            Some(Cause::DiskFull)
        );
    }

    /// Lost without it: a cause has one word in documents and another in metrics, or is missing from them.
    #[test]
    fn each_cause_has_one_word() {
        for cause in Cause::ALL {
            let named = rmp_serde::to_vec_named(cause.as_str()).expect("a word is plain");
            assert_eq!(rmp_serde::from_slice::<Cause>(&named).ok(), Some(cause));
        }
    }

    /// Lost without it: an operator reads "-3599500 ms" and has to find out which way and how much that is.
    #[test]
    fn clocks_are_apart_in_units_that_people_read() {
        for (ahead_ms, said) in [
            (3_599_500, "3600 s ahead of"),
            (-3_600_400, "3600 s behind"),
            (-700, "700 ms behind"),
            (2_500, "2.5 s ahead of"),
            (18_000_000, "5 hours ahead of"),
            (-31_536_000_000, "365 days behind"),
        ] {
            assert_eq!(apart(ahead_ms), said);
        }
    }
}
