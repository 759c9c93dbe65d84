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

    /// Returns the time of the newest sample of `node`, or 0. A copy is complete up to that time.
    pub(crate) fn newest_ms(&self, node: &NodeName) -> u64 {
        let newest = self.0.get(node).and_then(|history| history.samples.back());
        newest.map_or(0, |sample| sample.at_ms)
    }

    /// Returns the records that are missing from a copy that is complete up to `after_ms`.
    pub(crate) fn records_after(&self, node: &NodeName, after_ms: u64) -> Records {
        self.0.get(node).map_or_else(Records::default, |history| {
            let first = history.samples.partition_point(|it| it.at_ms <= after_ms);
            let events = history.events.iter().filter(|it| it.at_ms >= after_ms);
            Records {
                samples: history.samples.range(first..).copied().collect(),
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

    #[test]
    fn memory_is_bounded_however_long_a_node_runs() {
        let (mut archive, node) = (Archive::default(), NodeName::from("a"));
        for seconds in (0..=8_000).step_by(5) {
            archive.merge(seconds * 1_000, &node, records([seconds]));
        }
        let kept = archive.records_after(&node, 0);
        assert_eq!((kept.samples.len(), kept.events.len()), (721, MAX_EVENTS));
        assert_eq!(kept.events[MAX_EVENTS - 1].text, "8000");
        for number in 0..2 * MAX_NODES {
            archive.merge(8_000_000, &format!("n{number}").into(), records([8_000]));
        }
        assert_eq!(archive.samples().count(), MAX_NODES);
        archive.expire(12_000_000, |member| *member == node);
        assert_eq!(archive.samples().count(), 1);
        assert_eq!(archive.newest_ms(&node), 0);
    }

    #[test]
    fn records_merge_in_any_order_and_more_than_once() {
        let (mut archive, node) = (Archive::default(), NodeName::from("a"));
        for times_s in [[20, 25], [5, 10], [10, 20]] {
            archive.merge(30_000, &node, records(times_s));
        }
        assert_eq!(archive.records_after(&node, 0), records([5, 10, 20, 25]));
        assert_eq!(
            archive.records_after(&node, 20_000).samples,
            records([25]).samples
        );
    }

    #[test]
    fn sample_from_the_future_does_not_block_later_copies() {
        let (mut archive, node) = (Archive::default(), NodeName::from("a"));
        archive.merge(30_000, &node, records([25, 9_000]));
        assert_eq!(archive.newest_ms(&node), 25_000);
    }
}
