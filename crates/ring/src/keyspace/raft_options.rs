//! The Raft timeouts, batch size, write quorum and leader lease of a keyspace.

use std::ops::RangeInclusive;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::properties::Settings;
use crate::error::{AdminError, bad_property};

const MIN_ELECTION: &str = "min_election_timeout_ms";
const MAX_ELECTION: &str = "max_election_timeout_ms";
const HEARTBEAT: &str = "heartbeat_ms";
const BATCH_SIZE: &str = "batch_size";
const MIN_MAJORITY: &str = "min_majority";
const LEASE: &str = "lease_ms";
/// The value that resets a property.
const UNSET: &str = "default";

/// Heartbeats that must fit into the minimum election timeout, so that one may be lost and the
/// next one late.
const HEARTBEATS_PER_TIMEOUT: u64 = 3;

/// The Raft options of a keyspace, which apply to the groups of all its shards.
///
/// The setters accept any value. The cluster validates the options when they are applied.
///
/// ```
/// use std::time::Duration;
/// # use rkv_ring::keyspace::RaftOptions;
///
/// let wan = RaftOptions::default()
///     .election_timeout(Duration::from_secs(3)..=Duration::from_secs(6))
///     .heartbeat(Duration::from_millis(500));
/// assert_eq!(wan.heartbeat_ms, Some(500));
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RaftOptions {
    /// The minimum election timeout. `None` means 1,000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min_election_timeout_ms: Option<u64>,
    /// The maximum election timeout. `None` means twice the minimum.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_election_timeout_ms: Option<u64>,
    /// The heartbeat interval. `None` means 250.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub heartbeat_ms: Option<u64>,
    /// Maximum number of log entries per message. `None` limits only the size, to 1 MiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub batch_size: Option<u64>,
    /// Minimum number of replicas that store a write before it is acknowledged. `None` means a
    /// majority.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min_majority: Option<u64>,
    /// The duration of a leader's lease. `None` means that there are no leases.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease_ms: Option<u64>,
}

impl RaftOptions {
    /// The names of the keyspace properties.
    pub const PROPERTIES: [&str; 6] = [
        MIN_ELECTION,
        MAX_ELECTION,
        HEARTBEAT,
        BATCH_SIZE,
        MIN_MAJORITY,
        LEASE,
    ];
    /// The default minimum election timeout.
    pub const DEFAULT_ELECTION_MS: u64 = 1_000;
    /// The default heartbeat interval.
    pub const DEFAULT_HEARTBEAT_MS: u64 = 250;
    /// The longest lease. A restarted replica assumes that a leader holds one this long, so it must
    /// not be raised while older releases may be members.
    pub const MAX_LEASE_MS: u64 = 400;

    /// Sets the range from which a follower picks the time that it waits for a silent leader. The
    /// minimum is 50 ms to 30 s, and at least three heartbeats. The maximum is at most 60 s, and at
    /// least one heartbeat above the minimum.
    #[must_use]
    pub fn election_timeout(mut self, range: RangeInclusive<Duration>) -> RaftOptions {
        self.min_election_timeout_ms = Some(millis(*range.start()));
        self.max_election_timeout_ms = Some(millis(*range.end()));
        self
    }

    /// Sets the interval between a leader's heartbeats, from 10 ms to 1 s.
    #[must_use]
    pub fn heartbeat(mut self, interval: Duration) -> RaftOptions {
        self.heartbeat_ms = Some(millis(interval));
        self
    }

    /// Sets the maximum number of log entries in one message to a follower.
    #[must_use]
    pub fn batch_size(mut self, entries: u64) -> RaftOptions {
        self.batch_size = Some(entries);
        self
    }

    /// Acknowledges a write only once this many replicas have stored it, if that is more than a
    /// majority. The keyspace is unavailable while fewer are up.
    #[must_use]
    pub fn min_majority(mut self, replicas: u64) -> RaftOptions {
        self.min_majority = Some(replicas);
        self
    }

    /// Lets a leader serve reads without contacting its followers for this long after it last did,
    /// from 20 to 400 ms. A change of leader then takes up to 5/4 of this time longer.
    ///
    /// Reads stay linearizable only if the nodes' monotonic clocks keep running during a pause, and
    /// none runs a quarter faster than another.
    #[must_use]
    pub fn lease(mut self, duration: Duration) -> RaftOptions {
        self.lease_ms = Some(millis(duration));
        self
    }

    /// Returns whether no option is set.
    pub fn is_default(&self) -> bool {
        *self == RaftOptions::default()
    }

    /// Returns the minimum and maximum election timeout in milliseconds, with defaults filled in.
    pub fn election_range_ms(&self) -> (u64, u64) {
        let min = self.min_election_timeout_ms;
        let min = min.unwrap_or(RaftOptions::DEFAULT_ELECTION_MS);
        let max = self.max_election_timeout_ms;
        (min, max.unwrap_or(min.saturating_mul(2)))
    }

    /// Returns the heartbeat interval in milliseconds, or its default.
    pub fn heartbeat_interval_ms(&self) -> u64 {
        let interval = self.heartbeat_ms;
        interval.unwrap_or(RaftOptions::DEFAULT_HEARTBEAT_MS)
    }

    /// Returns the name and value of each property, with `None` for those that are not set.
    pub fn properties(&self) -> impl Iterator<Item = (&'static str, Option<u64>)> + use<> {
        RaftOptions::PROPERTIES.into_iter().zip([
            self.min_election_timeout_ms,
            self.max_election_timeout_ms,
            self.heartbeat_ms,
            self.batch_size,
            self.min_majority,
            self.lease_ms,
        ])
    }

    /// Returns the settings that replace all options of a keyspace with these.
    #[doc(hidden)]
    pub fn settings(&self) -> Settings {
        let text = |value: Option<u64>| value.map_or(UNSET.to_owned(), |it| it.to_string());
        let all = self.properties();
        Settings(all.map(|(name, it)| (name.to_owned(), text(it))).collect())
    }

    /// Sets one of [`Self::PROPERTIES`]. Fails if the value is out of range.
    pub(super) fn change(&mut self, name: &str, value: &str) -> Result<(), AdminError> {
        let (field, range) = match name {
            MIN_ELECTION => (&mut self.min_election_timeout_ms, 50..=30_000),
            MAX_ELECTION => (&mut self.max_election_timeout_ms, 60..=60_000),
            // Each step of a membership change may wait for a heartbeat. Idle groups send none, so
            // a longer interval would save nothing.
            HEARTBEAT => (&mut self.heartbeat_ms, 10..=1_000),
            BATCH_SIZE => (&mut self.batch_size, 1..=1_000_000),
            MIN_MAJORITY => (&mut self.min_majority, 1..=255),
            LEASE => (&mut self.lease_ms, 20..=RaftOptions::MAX_LEASE_MS),
            _ => return Err(bad_property(format!("there is no Raft option {name:?}"))),
        };
        *field = match value.trim().parse() {
            Ok(number) if range.contains(&number) => Some(number),
            _ if value.trim().eq_ignore_ascii_case(UNSET) => None,
            _ => {
                let (min, max) = range.into_inner();
                return Err(bad_property(format!(
                    "{name} must be a whole number from {min} to {max}, or `{UNSET}`, not {value:?}"
                )));
            }
        };
        Ok(())
    }

    /// Fails if the timeouts contradict each other.
    pub(super) fn check(&self) -> Result<(), AdminError> {
        let ((min, max), heartbeat) = (self.election_range_ms(), self.heartbeat_interval_ms());
        if min < HEARTBEATS_PER_TIMEOUT * heartbeat {
            Err(bad_property(format!(
                "{MIN_ELECTION}={min} must be at least {HEARTBEATS_PER_TIMEOUT} times \
                 {HEARTBEAT}={heartbeat}, or followers would depose a working leader"
            )))
        } else if max < min + heartbeat {
            Err(bad_property(format!(
                "{MAX_ELECTION}={max} must exceed {MIN_ELECTION}={min} by at least \
                 {HEARTBEAT}={heartbeat}, or candidates would keep splitting the vote"
            )))
        } else {
            Ok(())
        }
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::super::{KeyspaceChange, Keyspaces};
    use super::*;

    fn create(settings: &[(&str, &str)]) -> KeyspaceChange {
        KeyspaceChange::Create {
            name: "a".to_owned(),
            settings: Settings::of(&[settings, &[("rule", "strong")]].concat()),
        }
    }

    #[test]
    fn options_round_trip_and_raise_the_ring_version_while_they_are_set() {
        let values = ["300", "400", "100", "7", "3", "400"];
        let settings = Vec::from_iter(RaftOptions::PROPERTIES.into_iter().zip(values));
        for setting in &settings {
            assert_eq!(create(&[*setting]).version(), 9);
        }
        let all = Keyspaces::default().after(&create(&settings), 3).unwrap();
        let policy = all.named("a").unwrap().1.policy;
        assert_eq!((policy.set(), all.version()), (Settings::of(&settings), 9));
        assert_eq!(policy.raft.settings(), policy.set());
        let (name, settings) = ("a".to_owned(), RaftOptions::default().settings());
        let reset = all.after(&KeyspaceChange::Set { name, settings }, 3);
        assert_eq!(reset.unwrap().version(), 2);
    }

    #[test]
    fn invalid_or_contradictory_options_are_rejected() {
        for (setting, cause) in [
            ((HEARTBEAT, "0"), "from 10 to 1000"),
            ((HEARTBEAT, "1s"), "whole number"),
            ((HEARTBEAT, "334"), "3 times heartbeat_ms=334"),
            ((MIN_ELECTION, "749"), "3 times heartbeat_ms=250"),
            ((MIN_ELECTION, "18446744073709551615"), "to 30000"),
            ((MAX_ELECTION, "1249"), "min_election_timeout_ms=1000"),
            ((BATCH_SIZE, "0"), "from 1"),
            ((MIN_MAJORITY, "4"), "3 members"),
            ((LEASE, "401"), "from 20 to 400"),
        ] {
            let error = Keyspaces::default().after(&create(&[setting]), 3);
            let message = error.unwrap_err().message();
            assert!(message.contains(cause), "{message}");
        }
        let valid = create(&[(HEARTBEAT, " 333 "), (BATCH_SIZE, "Default")]);
        assert!(Keyspaces::default().after(&valid, 3).is_ok());
    }
}
