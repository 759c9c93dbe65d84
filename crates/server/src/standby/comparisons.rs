//! The stored results of comparing the sites' contents, and the decision when to compare again.

use std::collections::BTreeMap;

use rkv_feed::anti_entropy::Findings;
use rkv_ring::WITH_TIMESTAMP_ORDER;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::protocol::encode;
use super::site::Snapshot;

/// The pause between routine comparisons.
const INTERVAL_MS: u64 = 24 * 3_600_000;
/// The same while a difference awaits an operator, who may have rewritten the keys.
const DIFFERING_INTERVAL_MS: u64 = 3_600_000;
/// The age of the last comparison from which the next one no longer pauses.
const LATE_MS: u64 = 2 * INTERVAL_MS;
/// The age from which the next one counts as stuck, whatever the cause.
const OVERDUE_MS: u64 = 3 * INTERVAL_MS;
/// Maximum length of a key that is named as an example.
const MAX_EXAMPLE_BYTES: usize = 64;

/// Changes with each event in which a site can lose data without a record in its logs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Fingerprint {
    /// The ring's lineage, which a forced recovery raises.
    lineage: u64,
    /// A hash of the members' data directories, and of the recovered Raft groups.
    stores: u64,
    /// See [`SiteState::last_loss_ms`](super::phase::SiteState::last_loss_ms).
    #[serde(default)]
    last_loss_ms: u64,
}

impl Fingerprint {
    /// Returns `None` while the ring admits members that know no comparisons. Those would forget the
    /// results, and accept repairs that bring deleted keys back.
    pub(super) fn of(Snapshot { ring, state }: &Snapshot) -> Option<Fingerprint> {
        if ring.version() < WITH_TIMESTAMP_ORDER {
            return None;
        }
        let members = ring.members.values().map(|member| member.incarnation);
        let shards = ring
            .keyspaces
            .all()
            .flat_map(|(number, it)| it.shards(number));
        let recovered = shards
            .filter(|shard| shard.generation > 1)
            .map(|shard| (shard.number, shard.generation));
        Some(Fingerprint {
            lineage: ring.lineage,
            last_loss_ms: state.last_loss_ms,
            stores: xxh3_64(&encode(&(
                Vec::from_iter(members),
                Vec::from_iter(recovered),
            ))),
        })
    }
}

/// A completed comparison of all keyspaces.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastComparison {
    /// The Unix time of its start.
    pub started_ms: u64,
    /// That of its end.
    pub finished_ms: u64,
    /// The number of the standby's entries.
    pub entries: u64,
    /// The number of entries that it repaired.
    pub repaired: u64,
    /// The number that still differed.
    pub remaining: u64,
}

/// A comparison in progress.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningComparison {
    /// The share of all keyspaces' slots that it has completed.
    pub percent: u8,
    /// The number of entries so far.
    pub entries: u64,
    /// Why it does not advance.
    pub error: Option<String>,
}

/// The part of `rkv standby status` that concerns comparisons.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ComparisonStatus {
    /// The last one that was completed.
    pub last: Option<LastComparison>,
    /// The time since then.
    pub age_ms: Option<u64>,
    /// The one that this node runs.
    pub running: Option<RunningComparison>,
}

/// The state of a keyspace in which a comparison has found differences.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Differing {
    /// A repair has begun, and no comparison of the keyspace has ended since.
    Repairing,
    /// These entries were not repaired.
    Remaining { entries: u64, examples: Vec<String> },
}

impl Differing {
    /// Returns the state that follows from the comparison of a whole keyspace.
    pub(super) fn after(findings: &Findings) -> Option<Differing> {
        let quote = |key: &bytes::Bytes| {
            let start = &key[..key.len().min(MAX_EXAMPLE_BYTES)];
            format!("\"{}\"", start.escape_ascii())
        };
        (findings.remaining > 0).then(|| Differing::Remaining {
            entries: findings.remaining,
            examples: findings.examples.iter().map(quote).collect(),
        })
    }

    /// Describes a difference that awaits an operator.
    pub(super) fn problem(&self) -> Option<String> {
        let Differing::Remaining { entries, examples } = self else {
            return None;
        };
        let mut text = format!("{DIFFERENCE} (entries: {entries}");
        if !examples.is_empty() {
            text += &format!("; keys such as {}", examples.join(", "));
        }
        Some(text + "): one has lost them, or they have returned in the other after a delete")
    }
}

/// The start of a [problem](Differing::problem).
pub(super) const DIFFERENCE: &str = "the clusters differ";

/// The remedy for a [failure](Comparisons::failure).
pub(crate) const FAILURE_REMEDY: &str = "repair what `rkv status` reports in both clusters, and run \
    `rkv standby verify` on the standby";

/// The remedy for a [problem](Differing::problem).
pub(crate) const DIFFERENCE_REMEDY: &str = "save the standby's data with `rkv export`. Then write or \
    delete those keys on the primary and run `rkv standby verify`, or replace the standby's copy with \
    `rkv standby follow ADDRESS --discard-data`";

/// How soon a comparison is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Urgency {
    /// It may leave most of the time to clients.
    Routine,
    /// Data may have been lost, or an operator waits.
    Urgent,
}

/// What a standby knows from its comparisons. It is a part of its stored state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Comparisons {
    pub(super) last: Option<LastComparison>,
    /// The fingerprints of the standby and the primary throughout the last one.
    pub(super) sites: [Fingerprint; 2],
    /// Raising this makes all running comparisons start again.
    pub(super) restarts: u64,
    /// The keyspaces that are known or likely to differ, by name.
    pub(super) differing: BTreeMap<String, Differing>,
    /// The error of each keyspace whose comparison keeps failing.
    pub(super) failing: BTreeMap<String, String>,
}

impl Comparisons {
    pub(super) fn is_empty(&self) -> bool {
        *self == Comparisons::default()
    }

    /// Returns whether a site has been recovered by force, or has reported a loss, since the last
    /// comparison began.
    pub(super) fn precedes_loss(&self, sites: [Fingerprint; 2]) -> bool {
        let losses = |site: Fingerprint| (site.lineage, site.last_loss_ms);
        self.sites.map(losses) != sites.map(losses)
    }

    fn age_ms(&self, wall_ms: u64) -> Option<u64> {
        Some(wall_ms.saturating_sub(self.last?.finished_ms))
    }

    /// Describes why a keyspace is not being compared as it should be.
    pub(super) fn failure(&self, keyspace: &str, wall_ms: u64) -> Option<String> {
        if let Some(error) = self.failing.get(keyspace) {
            return Some(format!(
                "the comparison of the clusters keeps failing: {error}"
            ));
        }
        let age_ms = self.age_ms(wall_ms).filter(|ms| *ms >= OVERDUE_MS)?;
        let hours = age_ms / 3_600_000;
        Some(format!(
            "no comparison of the clusters has ended for {hours} hours"
        ))
    }

    /// Returns `None` unless a comparison is due.
    pub(super) fn due(&self, sites: [Fingerprint; 2], wall_ms: u64) -> Option<Urgency> {
        let is_repairing = self
            .differing
            .values()
            .any(|it| *it == Differing::Repairing);
        let is_late = !self.failing.is_empty() || self.age_ms(wall_ms) >= Some(LATE_MS);
        if is_repairing || is_late || self.precedes_loss(sites) {
            return Some(Urgency::Urgent);
        }
        let interval_ms = match self.differing.is_empty() {
            true => INTERVAL_MS,
            false => DIFFERING_INTERVAL_MS,
        };
        match self.last {
            Some(_) if self.sites != sites => Some(Urgency::Urgent),
            // The clock may have been ahead.
            Some(last) if wall_ms.abs_diff(last.finished_ms) < interval_ms => None,
            _ => Some(Urgency::Routine),
        }
    }

    /// Returns whether a keyspace has a difference that only an operator can end.
    pub(super) fn awaits_operator(&self, keyspace: &str) -> bool {
        matches!(
            self.differing.get(keyspace),
            Some(Differing::Remaining { .. })
        )
    }

    /// Has the known differences examined again, because an operator has begun a merge or a copy.
    pub(super) fn expect_repairs(&mut self) {
        for differing in self.differing.values_mut() {
            *differing = Differing::Repairing;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::standby::protocol::{State, decode};

    fn sites(lineage: u64, stores: u64) -> [Fingerprint; 2] {
        let primary = Fingerprint {
            lineage,
            stores,
            last_loss_ms: 0,
        };
        [Fingerprint::default(), primary]
    }

    #[test]
    fn comparison_is_due_daily_and_urgent_after_a_possible_loss() {
        let mut known = Comparisons::default();
        assert_eq!(known.due(sites(0, 7), 0), Some(Urgency::Routine));
        assert_eq!(known.due(sites(1, 7), 0), Some(Urgency::Urgent));
        (known.last, known.sites) = (Some(LastComparison::default()), sites(0, 7));
        assert_eq!(known.due(sites(0, 7), INTERVAL_MS - 1), None);
        assert_eq!(known.due(sites(0, 7), INTERVAL_MS), Some(Urgency::Routine));
        assert_eq!(known.due(sites(0, 8), 0), Some(Urgency::Urgent));
        assert!(known.precedes_loss(sites(1, 7)) && !known.precedes_loss(sites(0, 8)));
        for site in 0..2 {
            let mut after_alarm = sites(0, 7);
            after_alarm[site].last_loss_ms = 1;
            assert!(known.precedes_loss(after_alarm));
            assert_eq!(known.due(after_alarm, 0), Some(Urgency::Urgent));
        }
    }

    #[test]
    fn failing_or_overdue_comparison_is_urgent_and_reported() {
        let mut known = Comparisons::default();
        assert_eq!(known.failure("a", OVERDUE_MS), None);
        known.last = Some(LastComparison::default());
        assert_eq!(known.due(sites(0, 0), LATE_MS), Some(Urgency::Urgent));
        assert_eq!(known.failure("a", OVERDUE_MS - 1), None);
        assert!(
            known
                .failure("a", OVERDUE_MS)
                .unwrap()
                .ends_with("72 hours")
        );
        known.failing.insert("a".to_owned(), "no leader".to_owned());
        assert_eq!(known.due(sites(0, 0), 0), Some(Urgency::Urgent));
        assert!(known.failure("a", 0).unwrap().ends_with("no leader"));
        assert_eq!(known.failure("b", 0), None);
    }

    /// The sample is the stored state of a standby, as ring version 15 has it.
    #[test]
    fn committed_sample_opens_whole() {
        let path = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../ct/samples/standby-state-1.msgpack"
        );
        let site = |lineage, stores, last_loss_ms| Fingerprint {
            lineage,
            stores,
            last_loss_ms,
        };
        let remaining = Differing::Remaining {
            entries: 2,
            examples: vec!["\"lost\"".to_owned()],
        };
        let expected = Comparisons {
            last: Some(LastComparison {
                started_ms: 1_798_000_000_000,
                finished_ms: 1_798_000_019_000,
                entries: 1_000,
                repaired: 3,
                remaining: 2,
            }),
            sites: [site(0, u64::MAX, 1_797_000_000_000), site(4, 77, 0)],
            restarts: 1,
            differing: [
                ("default".to_owned(), remaining),
                ("strong".to_owned(), Differing::Repairing),
            ]
            .into(),
            failing: [("strong".to_owned(), "no leader".to_owned())].into(),
        };
        let state: State = decode(&std::fs::read(path).unwrap()).unwrap();
        assert_eq!(state.comparisons, expected);
        assert_eq!(state.needs_copy, [1].into());
        assert_eq!(state.last_loss_ms, 1_797_000_000_000);
        assert!(state.users_copy.unwrap().is_complete);
    }

    #[test]
    fn remaining_difference_is_examined_hourly_and_after_a_remedy() {
        let findings = Findings {
            remaining: 1,
            examples: vec!["a\n".into()],
            ..Findings::default()
        };
        let differing = Differing::after(&findings).unwrap();
        assert!(differing.problem().unwrap().contains(r#"such as "a\n")"#));
        let mut known = Comparisons {
            last: Some(LastComparison::default()),
            sites: sites(0, 0),
            differing: [("default".to_owned(), differing)].into(),
            ..Comparisons::default()
        };
        assert_eq!(known.due(sites(0, 0), 0), None);
        assert!(known.due(sites(0, 0), DIFFERING_INTERVAL_MS).is_some());
        known.expect_repairs();
        assert_eq!(known.due(sites(0, 0), 0), Some(Urgency::Urgent));
    }
}
