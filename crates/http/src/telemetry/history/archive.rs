//! Stores the samples and events of all nodes within fixed bounds.
//!
//! Merging is idempotent, so a record may arrive from any peer, in any order and more than once.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rkv_ring::NodeName;
use serde::{Deserialize, Serialize};

use super::events::Event;
use super::sample::{INTERVAL_MS, Sample};

/// How long samples are kept.
pub(crate) const SAMPLE_RETENTION_MS: u64 = 3_600_000;
/// How long events are kept.
const EVENT_RETENTION_MS: u64 = 24 * 3_600_000;
/// Records that are further in the future come from a wrong clock, and are dropped.
const MAX_AHEAD_MS: u64 = 60_000;
/// Maximum number of events per node.
const MAX_EVENTS: usize = 200;
/// Maximum number of nodes with a history.
pub(crate) const MAX_NODES: usize = 128;

/// Samples and events that one node has recorded.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub(crate) struct Records {
    pub(crate) samples: Vec<Sample>,
    pub(crate) events: Vec<Event>,
}

/// The range of a node's records that a copy holds. The default is the empty range.
///
/// A copy can lack old records as well as new ones, because its source may have just restarted.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Coverage {
    oldest_sample_ms: u64,
    oldest_event_ms: u64,
    newest_sample_ms: u64,
}

#[derive(Debug, Default)]
struct NodeHistory {
    /// In order of time, with at most one sample per interval.
    samples: VecDeque<Sample>,
    events: BTreeSet<Event>,
}

impl NodeHistory {
    fn expire(&mut self, now_ms: u64) {
        let kept = |retention_ms| now_ms.saturating_sub(retention_ms)..=now_ms + MAX_AHEAD_MS;
        let (samples, events) = (kept(SAMPLE_RETENTION_MS), kept(EVENT_RETENTION_MS));
        let is_expired = |sample: &Sample| !samples.contains(&sample.at_ms);
        while self.samples.front().is_some_and(is_expired) {
            self.samples.pop_front();
        }
        while self.samples.back().is_some_and(is_expired) {
            self.samples.pop_back();
        }
        self.events.retain(|event| events.contains(&event.at_ms));
        while self.events.len() > MAX_EVENTS {
            self.events.pop_first();
        }
    }
}

/// The history of this node and the copies of its peers'.
#[derive(Debug, Default)]
pub(crate) struct Archive(BTreeMap<NodeName, NodeHistory>);

impl Archive {
    /// Adds records of `node`. Ignores them if that would exceed [`MAX_NODES`].
    pub(crate) fn merge(&mut self, now_ms: u64, node: &NodeName, records: Records) {
        if self.0.len() >= MAX_NODES && !self.0.contains_key(node) {
            return;
        }
        let history = self.0.entry(node.clone()).or_default();
        let samples = records.samples.into_iter();
        for sample in samples.filter(|it| it.at_ms.is_multiple_of(INTERVAL_MS)) {
            let stored = &mut history.samples;
            if let Err(index) = stored.binary_search_by_key(&sample.at_ms, |it| it.at_ms) {
                stored.insert(index, sample);
            }
        }
        history.events.extend(records.events);
        history.expire(now_ms);
    }

    /// Drops old records, and the nodes that have no sample left and are not members.
    pub(crate) fn expire(&mut self, now_ms: u64, is_member: impl Fn(&NodeName) -> bool) {
        self.0.retain(|node, history| {
            history.expire(now_ms);
            !history.samples.is_empty() || is_member(node)
        });
    }

    /// Returns the range of the records of `node` that this archive holds.
    pub(crate) fn coverage(&self, node: &NodeName) -> Coverage {
        self.0
            .get(node)
            .map_or_else(Coverage::default, |history| Coverage {
                oldest_sample_ms: history.samples.front().map_or(0, |it| it.at_ms),
                oldest_event_ms: history.events.first().map_or(u64::MAX, |it| it.at_ms),
                newest_sample_ms: history.samples.back().map_or(0, |it| it.at_ms),
            })
    }

    /// Returns the records of `node` that a copy with this coverage may lack.
    pub(crate) fn records_outside(&self, node: &NodeName, covered: Coverage) -> Records {
        self.0.get(node).map_or_else(Records::default, |history| {
            let has_samples = covered.oldest_sample_ms..=covered.newest_sample_ms;
            let has_events = covered.oldest_event_ms..covered.newest_sample_ms;
            let (samples, events) = (history.samples.iter(), history.events.iter());
            let samples = samples.filter(|it| !has_samples.contains(&it.at_ms));
            let events = events.filter(|it| !has_events.contains(&it.at_ms));
            Records {
                samples: samples.copied().collect(),
                events: events.cloned().collect(),
            }
        })
    }

    /// Returns the samples of each node, oldest first.
    pub(crate) fn samples(&self) -> impl Iterator<Item = (&NodeName, &VecDeque<Sample>)> {
        self.0.iter().map(|(node, it)| (node, &it.samples))
    }

    /// Returns all events with their observers.
    pub(crate) fn events(&self) -> impl Iterator<Item = (&Event, &NodeName)> {
        let all = self.0.iter();
        all.flat_map(|(node, it)| it.events.iter().map(move |event| (event, node)))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::super::events::EventKind;
    use super::*;

    /// Returns one sample and one event at each of these times.
    pub(crate) fn records(times_s: impl IntoIterator<Item = u64>) -> Records {
        let record = |seconds: u64| {
            let at_ms = seconds * 1_000;
            let sample = Sample {
                at_ms,
                memory_bytes: Some(seconds),
                ..Sample::default()
            };
            let event = Event {
                at_ms,
                kind: EventKind::Other,
                node: None,
                text: seconds.to_string(),
            };
            (sample, event)
        };
        let (samples, events) = times_s.into_iter().map(record).unzip();
        Records { samples, events }
    }

    fn all(archive: &Archive, node: &NodeName) -> Records {
        archive.records_outside(node, Coverage::default())
    }

    #[test]
    fn memory_is_bounded_however_long_a_node_runs() {
        let (mut archive, node) = (Archive::default(), NodeName::from("a"));
        for seconds in (0..=8_000).step_by(5) {
            archive.merge(seconds * 1_000, &node, records([seconds]));
        }
        let kept = all(&archive, &node);
        assert_eq!((kept.samples.len(), kept.events.len()), (721, MAX_EVENTS));
        assert_eq!(kept.events[MAX_EVENTS - 1].text, "8000");
        for number in 0..2 * MAX_NODES {
            archive.merge(8_000_000, &format!("n{number}").into(), records([8_000]));
        }
        assert_eq!(archive.samples().count(), MAX_NODES);
        archive.expire(12_000_000, |member| *member == node);
        assert_eq!(archive.samples().count(), 1);
        assert_eq!(all(&archive, &node).samples, []);
    }

    #[test]
    fn records_merge_in_any_order_and_more_than_once() {
        let (mut archive, node) = (Archive::default(), NodeName::from("a"));
        for times_s in [[20, 25], [5, 10], [10, 20]] {
            archive.merge(30_000, &node, records(times_s));
        }
        assert_eq!(all(&archive, &node), records([5, 10, 20, 25]));
    }

    #[test]
    fn copy_receives_the_older_and_the_newer_records_that_it_lacks() {
        let node = NodeName::from("a");
        let (mut source, mut copy) = (Archive::default(), Archive::default());
        source.merge(30_000, &node, records([5, 10, 15, 20, 25]));
        copy.merge(30_000, &node, records([10, 15, 20]));
        let missing = source.records_outside(&node, copy.coverage(&node));
        assert_eq!(missing.samples, records([5, 25]).samples);
        // Another event may have followed at the time of the newest sample.
        assert_eq!(missing.events, records([5, 20, 25]).events);
    }

    #[test]
    fn sample_from_the_future_does_not_block_later_copies() {
        let (mut archive, node) = (Archive::default(), NodeName::from("a"));
        archive.merge(30_000, &node, records([25, 9_000]));
        assert_eq!(archive.coverage(&node).newest_sample_ms, 25_000);
    }
}
