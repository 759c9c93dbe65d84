//! Case 34: the CPU time and the serial time of Raft requests on one node, over Valkey's CPU time.
//!
//! Serial time is spent in sections of which a node runs only one at a time, so it bounds the
//! throughput on any number of cores. Each line names the highest ratio that meets its goal.

use std::time::Duration;

use anyhow::Result;

use super::on_disk::{Row, System};
use super::peers::Peer;
use super::table::Line;
use super::{RunSize, in_turns, lines, servers};
use crate::processes::Node;
use crate::prometheus::sum_of;

const METRIC: &str = "rkv_raft_serial_seconds_total";
/// The cores of the host whose throughput is estimated.
const CORES: f64 = 16.0;

/// A row of [`super::on_disk`], its shards, and its goals for CPU time and for serial time.
const ROWS: [(&str, usize, Option<f64>, Option<f64>); 4] = [
    ("GET, pipeline 16", 1, Some(1.3), Some(0.1)),
    ("SET, pipeline 16", 1, Some(1.7), None),
    ("SET, pipeline 16", 8, None, Some(0.25)),
    ("SET of 16 kB", 1, Some(2.3), None),
];

/// The times of the Raft driver, of its wait for the slowest shard, and of the store's writer.
/// The writer runs concurrently with the other two.
type Sections = [f64; 3];

/// Returns the seconds of each section, or `None` if one is missing.
fn sections(metrics: &str) -> Result<Option<Sections>> {
    let mut all = Vec::new();
    for section in ["driver", "barrier", "store"] {
        all.extend(sum_of(
            metrics,
            &format!("{METRIC}{{section=\"{section}\"}}"),
        )?);
    }
    Ok(all.try_into().ok())
}

/// The cost of one request.
struct Cost {
    cpu_us: f64,
    /// `None` if the server does not export it.
    serial_us: Option<Sections>,
}

pub(super) fn against_valkey(case: u8, size: RunSize) -> Result<Vec<Line>> {
    if let Some(skipped) = Peer::Valkey.missing(case) {
        return Ok(skipped);
    }
    let duration = Duration::from_millis(size.of(2_000, 400) as u64);
    let mut all = Vec::new();
    for (name, shards, cpu_goal, serial_goal) in ROWS {
        let (nodes, database, label) = match shards {
            1 => (servers::standalone(1, &[])?, 0, name.to_owned()),
            _ => (
                servers::one_sharded_node(shards)?,
                1,
                format!("{name}, {shards} shards"),
            ),
        };
        let (node, peers, row) = (
            &nodes.nodes[0],
            Peer::Valkey.start(true, 0)?,
            Row::named(name)?,
        );
        let rkv = System::of_nodes(&nodes, node.redis, database);
        let valkey = System::of_peer("Valkey", &peers);
        for system in [&rkv, &valkey] {
            if row.is_read() {
                system.fill()?;
            }
            system.measure(&row, duration / 2)?;
        }
        let pairs = in_turns(
            size.rounds,
            || measure(&rkv, Some(node), &row, duration),
            || measure(&valkey, None, &row, duration),
        )?;
        all.extend(report(case, &label, [cpu_goal, serial_goal], &pairs));
    }
    Ok(all)
}

fn measure(
    system: &System<'_>,
    node: Option<&Node>,
    row: &Row,
    duration: Duration,
) -> Result<Cost> {
    let serial_seconds = || node.map_or(Ok(None), |it| sections(&it.metrics()?));
    let before = serial_seconds()?;
    let (completed, cpu_us) = system.run(row, duration)?;
    let serial_us = serial_seconds()?.zip(before).map(|(after, before)| {
        std::array::from_fn(|at| 1e6 * (after[at] - before[at]) / completed.requests)
    });
    Ok(Cost { cpu_us, serial_us })
}

fn report(case: u8, label: &str, goals: [Option<f64>; 2], pairs: &[(Cost, Cost)]) -> Vec<Line> {
    let [cpu_goal, serial_goal] =
        goals.map(|it| it.map(|it| format!(" (goal {it})")).unwrap_or_default());
    let cpu = Vec::from_iter(
        pairs
            .iter()
            .map(|(rkv, valkey)| ([rkv.cpu_us], [valkey.cpu_us])),
    );
    let mut all = lines(
        case,
        [(&format!("{label}: CPU{cpu_goal}"), "Valkey", "µs")],
        &cpu,
    );
    let serial = pairs.iter().map(|(rkv, valkey)| {
        let [driver, barrier, store] = rkv.serial_us?;
        let bound = 1e6 / (driver + barrier).max(store).max(rkv.cpu_us / CORES);
        let cpu = valkey.cpu_us;
        Some((
            [driver.max(store), driver, barrier, store, bound],
            [cpu, cpu, cpu, cpu, 1e6 / cpu],
        ))
    });
    match serial.collect::<Option<Vec<_>>>() {
        Some(serial) => {
            let time = format!("{label}: serial time{serial_goal}");
            let bound = format!("{label}: estimated bound on {CORES} cores");
            let figures = [
                (&*time, "Valkey's CPU", "µs"),
                ("- driver", "Valkey's CPU", "µs"),
                ("- barrier", "Valkey's CPU", "µs"),
                ("- store", "Valkey's CPU", "µs"),
                (&*bound, "Valkey on one core", "/s"),
            ];
            all.extend(lines(case, figures, &serial));
        }
        None => {
            let why = format!("{label}: {METRIC} is missing");
            all.push(Line::Skipped { case, why });
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bound_follows_from_serial_time_or_cpu_time_and_needs_the_metric() {
        let bound = |metrics: &str| {
            let serial_us = sections(metrics).unwrap();
            let cost = || Cost {
                cpu_us: 8.0,
                serial_us,
            };
            match report(0, "", [None; 2], &[(cost(), cost())]).pop()? {
                Line::Measured(line) => Some(line.rkv[0]),
                Line::Skipped { .. } => None,
            }
        };
        let metrics = |driver: u8, barrier: u8, store: u8| {
            let all = [("driver", driver), ("barrier", barrier), ("store", store)];
            all.map(|(name, value)| format!("{METRIC}{{section=\"{name}\"}} {value}\n"))
                .concat()
        };
        assert_eq!(bound(&metrics(1, 1, 1)), Some(5e5));
        assert_eq!(bound(&metrics(1, 1, 4)), Some(2.5e5));
        assert_eq!(bound(&metrics(0, 0, 0)), Some(2e6));
        assert_eq!(bound("rkv_other 1"), None);
    }
}
