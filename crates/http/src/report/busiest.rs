//! Finds the partitions with the highest request rates.
//!
//! Members count the commands that each replica executes. A rate is the difference between two
//! samples at least a second apart, so the first sample yields none.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use rkv_kv::replica::KV;
use rkv_ring::{NodeName, Partition};
use serde::Serialize;

use super::ClusterReport;

const MIN_SAMPLE_INTERVAL_MS: u64 = 1_000;
/// Maximum number of partitions to report.
const MAX_PARTITIONS: usize = 8;

/// The request rate of one partition.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct PartitionRate {
    partition: Partition,
    /// The partition's owners.
    nodes: Vec<NodeName>,
    /// Commands per second, summed over all replicas.
    per_s: f64,
}

/// Holds the previous sample and the rates computed from it.
#[derive(Debug, Default)]
pub(crate) struct Busiest(Mutex<Sample>);

#[derive(Debug, Default)]
struct Sample {
    at_ms: u64,
    /// The command count of each replica.
    counts: BTreeMap<(NodeName, Partition), u64>,
    busiest: Vec<PartitionRate>,
}

impl Busiest {
    /// Takes a sample and returns the busiest partitions in descending order. Returns the previous
    /// result if the last sample is too recent.
    pub(crate) fn sample(&self, cluster_report: &ClusterReport, now_ms: u64) -> Vec<PartitionRate> {
        let mut last = self.0.lock();
        let elapsed_ms = now_ms.saturating_sub(last.at_ms);
        if elapsed_ms < MIN_SAMPLE_INTERVAL_MS {
            return last.busiest.clone();
        }
        let replicas = cluster_report.reports.iter().flat_map(|(node, report)| {
            let replicas = report.copies.iter().filter(|it| it.copy.service == KV);
            replicas.map(move |it| ((node.clone(), it.copy.partition), it.asked))
        });
        let counts: BTreeMap<(NodeName, Partition), u64> = replicas.collect();
        let mut deltas: BTreeMap<Partition, u64> = BTreeMap::new();
        for (replica, count) in &counts {
            // A new replica has no previous count, and a restarted node counts from zero.
            let before = last.counts.get(replica).copied().unwrap_or(*count);
            *deltas.entry(replica.1).or_default() += count.saturating_sub(before);
        }
        let mut busiest: Vec<(Partition, u64)> = deltas.into_iter().collect();
        busiest.retain(|(_, count)| *count > 0);
        busiest.sort_by_key(|(partition, count)| (std::cmp::Reverse(*count), *partition));
        busiest.truncate(MAX_PARTITIONS);
        let busiest = busiest.into_iter().map(|(partition, count)| PartitionRate {
            partition,
            nodes: cluster_report.ring().row(partition).to_vec(),
            per_s: count as f64 * 1_000.0 / elapsed_ms as f64,
        });
        *last = Sample {
            at_ms: now_ms,
            counts,
            busiest: busiest.collect(),
        };
        last.busiest.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixture::{bootstrapped, healthy_report, with_report};
    use super::*;

    #[test]
    fn ranks_partitions_by_rate_from_the_second_sample() {
        let asked = |counts: &'static [(u16, u64)]| {
            with_report(healthy_report(bootstrapped(), &[]), "node1", |report| {
                for copy in &mut report.copies {
                    let found = counts.iter().find(|(it, _)| *it == copy.copy.partition.0);
                    copy.asked = found.map_or(0, |(_, count)| *count);
                }
            })
        };
        let busiest = Busiest::default();
        assert!(
            busiest
                .sample(&asked(&[(3, 100), (5, 100)]), 10_000)
                .is_empty()
        );
        let now = busiest.sample(&asked(&[(3, 300), (5, 1100), (7, 0)]), 12_000);
        let rates: Vec<_> = now.iter().map(|it| (it.partition.0, it.per_s)).collect();
        assert_eq!(rates, [(5, 500.0), (3, 100.0)]);
        let soon = busiest.sample(&asked(&[]), 12_500);
        assert_eq!(soon, now, "samples must be a second apart");
        assert!(
            busiest.sample(&asked(&[]), 14_000).is_empty(),
            "a restart resets the counters"
        );
    }
}
