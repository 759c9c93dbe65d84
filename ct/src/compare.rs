//! Compares the performance of rkv with that of other systems on the same host, in one run.
//!
//! Both sides of a case are started beforehand and measured in alternating order. Each round yields
//! a ratio; the result is the median ratio, with the minimum and maximum. Cases without a
//! comparable system report only rkv's results.
//!
//! In reading order:
//!
//! - [`spread`]: medians and quantiles
//! - [`table`]: the results
//! - [`servers`]: starts the servers
//! - [`benchmark`]: runs redis-benchmark
//! - [`client`]: an asynchronous Redis connection
//! - `load` and `peers`: a load generator, and the startup of Valkey and Kvrocks
//! - `connection_pool`: sends a fixed list of requests
//! - the cases: `one_node` (1, 2), `three_nodes` (4), `replicated_write` (5), `memory` (6),
//!   `strong` (9), `types` (10), `large` (11), `groups` (12), `tls` (13),
//!   `engines` (15), `latency` (17), `thousand` (18), `ageing` (19),
//!   `on_disk` (20 to 22), `scale_out` (23, 31), `distant` (24), `scrub` (25), `goals` (26),
//!   `tail_latency` (27), `beyond_memory` (28, 35), `change_log` (29), `quorum_cost` (30),
//!   `watches` (32, 37), `cores` (33), `serial_time` (34), `quorum_types` (36)
//! - [`commands`]: compares every data command with Valkey instead
//! - [`before`]: compares with an older rkv binary instead

mod ageing;
pub mod before;
pub mod benchmark;
mod beyond_memory;
mod change_log;
pub mod client;
pub mod commands;
mod connection_pool;
mod cores;
mod distant;
mod engines;
mod goals;
mod groups;
mod large;
mod latency;
mod load;
mod memory;
mod on_disk;
mod one_node;
mod peers;
mod quorum_cost;
mod quorum_types;
mod replicated_write;
mod scale_out;
mod scrub;
mod serial_time;
pub mod servers;
pub mod spread;
mod strong;
pub mod table;
mod tail_latency;
mod thousand;
mod three_nodes;
mod tls;
mod types;
mod watches;

use anyhow::Result;

use self::on_disk::Deployment;
use self::table::{Case, Line};

/// The size of a run.
#[derive(Debug, Clone, Copy)]
pub struct RunSize {
    /// Rounds of each case.
    pub rounds: usize,
    /// Whether this is a smoke test, whose results are too rough to publish.
    pub is_quick: bool,
}

impl RunSize {
    /// Returns `quick` in a smoke test and `whole` otherwise.
    pub fn of(&self, whole: usize, quick: usize) -> usize {
        if self.is_quick { quick } else { whole }
    }
}

/// Runs one of the [`CASES`]. Yields [`Line::Skipped`] if the other system is not installed.
pub fn run(case: u8, extent: RunSize) -> Result<Vec<Line>> {
    match case {
        1 => one_node::in_memory(extent),
        2 => one_node::durable(extent),
        4 => three_nodes::many_at_once(extent),
        5 => replicated_write::against_redis_cluster(extent),
        6 => memory::per_key(extent),
        9 => strong::against_etcd(extent),
        10 => types::on_database_1(extent),
        11 => large::collections(extent),
        12 => groups::costs(extent),
        13 => tls::over_tls(extent),
        15 => engines::beside_engines(extent),
        17 => latency::one_connection(extent),
        18 => thousand::simulated(extent),
        19 => ageing::patterns(extent),
        20 => on_disk::compare(case, Deployment::Unsynced, extent),
        21 => on_disk::compare(case, Deployment::Synced, extent),
        22 => on_disk::compare(case, Deployment::Replicated, extent),
        23 => scale_out::busiest_node(case, extent),
        24 => distant::reads_against_writes(case, extent),
        25 => scrub::against_no_scrub(case, extent),
        26 => goals::against_valkey(extent),
        27 => tail_latency::at_half_load(case, extent),
        28 => beyond_memory::against_kvrocks(case, beyond_memory::UNCACHED, extent),
        29 => change_log::against_no_log(case, extent),
        30 => quorum_cost::against_valkey(case, extent),
        31 => scale_out::total_cost(case, extent),
        32 => watches::costs(case, extent),
        33 => cores::two_over_one(case, extent),
        34 => serial_time::against_valkey(case, extent),
        35 => beyond_memory::against_kvrocks(case, beyond_memory::BULK, extent),
        36 => quorum_types::against_valkey(case, extent),
        37 => watches::rare_writes(case, extent),
        _ => anyhow::bail!("there is no case {case}"),
    }
}

/// The cases, in the order in which they run. The first three make up the main table.
pub const CASES: [Case; 32] = [
    Case {
        number: 20,
        what: "one node, database 0, against Valkey and Kvrocks without syncs",
    },
    Case {
        number: 21,
        what: "one node, database 1, against Valkey and Kvrocks with every write synced",
    },
    Case {
        number: 22,
        what: "three nodes, database 1, against Valkey and Kvrocks with two replicas",
    },
    Case {
        number: 23,
        what: "CPU per request of the busiest of 3, 6 and 12 nodes, on disk",
    },
    Case {
        number: 24,
        what: "strong reads against strong writes, three nodes with a 20 ms round trip",
    },
    Case {
        number: 1,
        what: "one node, memory, against redis-server without a log",
    },
    Case {
        number: 2,
        what: "one node, fjall, always synced, against appendfsync always",
    },
    Case {
        number: 4,
        what: "three nodes, n=3 r=w=2, memory, many at once",
    },
    Case {
        number: 5,
        what: "three nodes, n=3 w=2, memory, against Redis Cluster 3+3, SET then WAIT 1",
    },
    Case {
        number: 6,
        what: "memory per key, against redis-server",
    },
    Case {
        number: 9,
        what: "Raft keyspace, three nodes, synced, against etcd",
    },
    Case {
        number: 10,
        what: "data types on database 1, one node, memory, against redis-server",
    },
    Case {
        number: 11,
        what: "large and small collections on database 1, one node, memory",
    },
    Case {
        number: 12,
        what: "groups: synced writes, leaders that die, and rest",
    },
    Case {
        number: 13,
        what: "one node, memory, over TLS, against redis-server over TLS",
    },
    Case {
        number: 15,
        what: "ten million keys on disk, against fjall and RocksDB used directly",
    },
    Case {
        number: 17,
        what: "the slowest calls of one connection, one node, memory, against redis-server",
    },
    Case {
        number: 18,
        what: "1,000 nodes with 16,384 partitions, simulated",
    },
    Case {
        number: 19,
        what: "CPU per command on database 1 as data ages and grows, three nodes, on disk",
    },
    Case {
        number: 25,
        what: "database 1 during a scrub at the default rate, three nodes, on disk",
    },
    Case {
        number: 26,
        what: "the goals for CPU time and disk writes in standalone mode, against Valkey",
    },
    Case {
        number: 27,
        what: "p99 at half of the saturating load in standalone mode, against Valkey",
    },
    Case {
        number: 28,
        what: "data larger than memory in standalone mode, against Kvrocks",
    },
    Case {
        number: 29,
        what: "CPU per write with a continuous backup or retained changes, against neither",
    },
    Case {
        number: 30,
        what: "CPU per quorum request, three nodes, on disk, against Valkey with two replicas",
    },
    Case {
        number: 31,
        what: "total CPU and TCP segments per quorum request, 12 nodes against 3, on disk",
    },
    Case {
        number: 32,
        what: "CPU and lag of a quorum keyspace's log, and CPU of idle watches",
    },
    Case {
        number: 33,
        what: "expensive Raft commands on two cores, against one core and Valkey",
    },
    Case {
        number: 34,
        what: "CPU time and serial time of Raft requests on one node, against Valkey",
    },
    Case {
        number: 35,
        what: "a bulk load beyond the memory budget and hot reads, against Kvrocks",
    },
    Case {
        number: 36,
        what: "CPU per command by type in a quorum keyspace, three nodes, on disk, against Valkey",
    },
    Case {
        number: 37,
        what: "CPU per write at 20 a second beside idle watches, three nodes, one and four shards",
    },
];

/// Measures both sides in alternating order. Returns one `(rkv, peer)` pair per round.
fn in_turns<T>(
    rounds: usize,
    mut rkv: impl FnMut() -> Result<T>,
    mut peer: impl FnMut() -> Result<T>,
) -> Result<Vec<(T, T)>> {
    let mut pairs = Vec::with_capacity(rounds);
    for round in 0..rounds {
        pairs.push(match round % 2 {
            0 => {
                let ours = rkv()?;
                (ours, peer()?)
            }
            _ => {
                let theirs = peer()?;
                (rkv()?, theirs)
            }
        });
    }
    Ok(pairs)
}

/// A metric of a case: its name, the baseline and the unit.
type Figure<'a> = (&'a str, &'a str, &'static str);

/// Turns the measurements of all rounds into one table line per metric.
fn lines<const N: usize>(
    case: u8,
    figures: [Figure<'_>; N],
    pairs: &[([f64; N], [f64; N])],
) -> Vec<Line> {
    let line = |(at, (what, against, unit)): (usize, Figure<'_>)| {
        Line::Measured(table::Measured {
            case,
            what: what.to_owned(),
            against: against.to_owned(),
            unit,
            rkv: pairs.iter().map(|(rkv, _)| rkv[at]).collect(),
            peer: pairs.iter().map(|(_, peer)| peer[at]).collect(),
        })
    };
    figures.into_iter().enumerate().map(line).collect()
}

/// Like [`lines`], for metrics without a baseline. Each is given by its name and unit.
fn absolute_lines<const N: usize>(
    case: u8,
    figures: [(&'static str, &'static str); N],
    rounds: &[[f64; N]],
) -> Vec<Line> {
    let line = |(at, (what, unit)): (usize, (&str, _))| {
        Line::Measured(table::Measured {
            case,
            what: what.to_owned(),
            against: String::new(),
            unit,
            rkv: rounds.iter().map(|round| round[at]).collect(),
            peer: Vec::new(),
        })
    };
    figures.into_iter().enumerate().map(line).collect()
}
