//! Samples the resources of the nodes, and decides whether they have levelled off.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Instant;

use anyhow::Result;

use super::memory::Memory;
use super::retry;
use crate::processes::Node;
use crate::usage::directory_bytes;

const MIB: f64 = (1 << 20) as f64;
/// A rise counts if it exceeds this share of the earlier level plus [`MIN_RISE`].
const MIN_RISE_SHARE: f64 = 0.03;
/// In MiB or descriptors.
const MIN_RISE: f64 = 2.0;

/// The samples of a run.
pub(super) struct History<'a> {
    nodes: &'a [Node],
    backup: &'a Path,
    started: Instant,
    /// The elapsed time and the nodes' CPU time at the last sample, in seconds.
    last: (f64, f64),
    series: BTreeMap<String, Vec<f64>>,
}

fn cpu_seconds(nodes: &[Node]) -> Result<f64> {
    nodes.iter().map(Node::processor_seconds).sum()
}

impl<'a> History<'a> {
    /// Prints the header of the table.
    pub(super) fn start(nodes: &'a [Node], backup: &'a Path) -> Result<History<'a>> {
        let columns =
            " | resident MiB steady MiB named accounted  fds disk MiB".repeat(nodes.len());
        println!("minute  req/s cores backup MiB{columns}");
        Ok(History {
            nodes,
            backup,
            started: Instant::now(),
            last: (0.0, cpu_seconds(nodes)?),
            series: BTreeMap::new(),
        })
    }

    /// Records and prints a sample. `requests` were sent since the last one.
    pub(super) fn sample(&mut self, requests: u32) -> Result<()> {
        let now = (
            self.started.elapsed().as_secs_f64(),
            cpu_seconds(self.nodes)?,
        );
        let last = std::mem::replace(&mut self.last, now);
        let [rate, cores] = [f64::from(requests), now.1 - last.1].map(|it| it / (now.0 - last.0));
        let mut record = |name: &str, owner: &str, value: f64| {
            self.series
                .entry(format!("{name} of {owner}"))
                .or_default()
                .push(value);
            value
        };
        let backup = record(
            "MiB",
            "the backup",
            directory_bytes(self.backup) as f64 / MIB,
        );
        let mut line = format!("{:6.1} {rate:6.0} {cores:5.2} {backup:10.1}", now.0 / 60.0);
        for node in self.nodes {
            let memory = Memory::parse(&retry(|| node.metrics())?)?;
            let resident = memory.resident / MIB;
            let steady = record("steady MiB", &node.name, memory.steady / MIB);
            let [named, accounted] =
                [memory.named, memory.accounted].map(|it| 100.0 * it / memory.resident);
            let descriptors = std::fs::read_dir(format!("/proc/{}/fd", node.pid()?))?.count();
            record("descriptors", &node.name, descriptors as f64);
            let disk = record(
                "disk MiB",
                &node.name,
                directory_bytes(node.data()) as f64 / MIB,
            );
            line += &format!(" | {resident:12.1} {steady:10.1} {named:3.0} % {accounted:7.0} %");
            line += &format!(" {descriptors:4} {disk:8.1}");
        }
        println!("{line}");
        Ok(())
    }

    /// Prints the parts of each node's memory.
    pub(super) fn print_memory_metrics(&self) -> Result<()> {
        for node in self.nodes {
            let is_use = |it: &&str| it.starts_with("rkv_memory_") && !it.contains("_limit_");
            for line in retry(|| node.metrics())?.lines().filter(is_use) {
                println!("{} {line}", node.name);
            }
        }
        Ok(())
    }

    /// Describes the resources that have not levelled off.
    pub(super) fn growing(&self) -> Vec<String> {
        let series = self.series.iter();
        series
            .filter_map(|(name, it)| Some(format!("{name}: {:.0?}", rising_minima(it)?)))
            .collect()
    }
}

/// Returns the minima of the last three quarters of a run, if each exceeds the one before. Minima
/// leave out the memory and files that flushes and compactions release.
fn rising_minima(samples: &[f64]) -> Option<[f64; 3]> {
    let minimum = |quarter: usize| {
        let [start, end] = [quarter, quarter + 1].map(|it| it * samples.len() / 4);
        samples[start..end].iter().copied().reduce(f64::min)
    };
    let minima = [minimum(1)?, minimum(2)?, minimum(3)?];
    let rises = |pair: &[f64]| pair[1] > pair[0] * (1.0 + MIN_RISE_SHARE) + MIN_RISE;
    minima.windows(2).all(rises).then_some(minima)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leak_is_growth_but_a_warm_up_or_a_sawtooth_is_not() {
        let grows = |extra: fn(f64) -> f64| {
            let samples = (0..120).map(|minute| 150.0 + extra(f64::from(minute)));
            rising_minima(&Vec::from_iter(samples)).is_some()
        };
        assert!(grows(|minute| minute / 3.0));
        assert!(grows(|minute| minute + 5.0 * (minute % 7.0)));
        assert!(!grows(|minute| 2.0 * minute.min(50.0)));
        assert!(!grows(|minute| 5.0 * (minute % 25.0)));
    }
}
