//! Which partitions are asked the most.
//!
//! Members count the commands that their copies have carried out. What came between two looks, a second apart at least, is a rate; so
//! the first look knows none.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use rkv_kv::replica::KV;
use rkv_ring::{NodeName, Partition};
use serde::Serialize;

use super::survey::Survey;

const APART_MS: u64 = 1_000;
/// So many are told.
const MOST: usize = 8;

/// One of them.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Busy {
    partition: Partition,
    /// Its owners.
    nodes: Vec<NodeName>,
    /// Commands a second of all its copies together.
    per_s: f64,
}

/// What was seen last.
#[derive(Debug, Default)]
pub(crate) struct Busiest(Mutex<Seen>);

#[derive(Debug, Default)]
struct Seen {
    at_ms: u64,
    /// What each copy had carried out.
    asked: BTreeMap<(NodeName, Partition), u64>,
    busiest: Vec<Busy>,
}

impl Busiest {
    /// Those of now, the busiest first.
    pub(crate) fn look(&self, survey: &Survey, now_ms: u64) -> Vec<Busy> {
        let mut seen = self.0.lock();
        let passed_ms = now_ms.saturating_sub(seen.at_ms);
        if passed_ms < APART_MS {
            return seen.busiest.clone();
        }
        let copies = survey.reports.iter().flat_map(|(node, report)| {
            let copies = report.copies.iter().filter(|it| it.copy.service == KV);
            copies.map(move |it| ((node.clone(), it.copy.partition), it.asked))
        });
        let asked: BTreeMap<(NodeName, Partition), u64> = copies.collect();
        let mut grown: BTreeMap<Partition, u64> = BTreeMap::new();
        for (copy, count) in &asked {
            // One that is new here, or whose node was started again, has begun to count anew.
            let before = seen.asked.get(copy).copied().unwrap_or(*count);
            *grown.entry(copy.1).or_default() += count.saturating_sub(before);
        }
        let mut busiest: Vec<(Partition, u64)> = grown.into_iter().collect();
        busiest.retain(|(_, count)| *count > 0);
        busiest.sort_by_key(|(partition, count)| (std::cmp::Reverse(*count), *partition));
        busiest.truncate(MOST);
        let busiest = busiest.into_iter().map(|(partition, count)| Busy {
            partition,
            nodes: survey.ring().row(partition).to_vec(),
            per_s: count as f64 * 1_000.0 / passed_ms as f64,
        });
        *seen = Seen {
            at_ms: now_ms,
            asked,
            busiest: busiest.collect(),
        };
        seen.busiest.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::super::survey::fixture::{founded, reporting, survey};
    use super::*;

    /// Lost without it: one key that everybody asks for slows three nodes, and nobody finds out which partition it is in.
    #[test]
    fn the_busiest_come_first_from_the_second_look_on() {
        let asked = |counts: &'static [(u16, u64)]| {
            reporting(survey(founded(), &[]), "node1", |report| {
                for copy in &mut report.copies {
                    let found = counts.iter().find(|(it, _)| *it == copy.copy.partition.0);
                    copy.asked = found.map_or(0, |(_, count)| *count);
                }
            })
        };
        let busiest = Busiest::default();
        assert!(
            busiest
                .look(&asked(&[(3, 100), (5, 100)]), 10_000)
                .is_empty()
        );
        let now = busiest.look(&asked(&[(3, 300), (5, 1100), (7, 0)]), 12_000);
        let told: Vec<_> = now.iter().map(|it| (it.partition.0, it.per_s)).collect();
        assert_eq!(told, [(5, 500.0), (3, 100.0)]);
        let soon = busiest.look(&asked(&[]), 12_500);
        assert_eq!(soon, now, "half a second tells no rate");
        assert!(
            busiest.look(&asked(&[]), 14_000).is_empty(),
            "all were started again"
        );
    }
}
