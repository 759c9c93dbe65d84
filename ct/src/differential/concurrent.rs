//! Concurrent clients of quorum keyspaces, on three nodes with strict quorums and without faults.
//!
//! A seed selects a keyspace and generates the commands of one key, but not their timing. The key
//! alternates between two kinds of phase. In a concurrent phase, the commands of several clients
//! overlap and must keep the guarantees of `rel/CONSISTENCY.md`. Once all have replied, the key is
//! observed. The sequential phase that follows must behave like Redis in the observed state.
//!
//! In reading order: `history` (commands, replies and states), `model` (judges sequential phases),
//! `invariants` (judges concurrent ones), `generator`, `syntax`, `client`, `rounds` (the phases of
//! one key), `report`.

mod client;
mod generator;
mod history;
mod invariants;
mod model;
mod report;
mod rounds;
mod syntax;
#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use parking_lot::Mutex;

use self::client::{Client, Key};
use self::generator::MAX_CLIENTS;
use self::history::{DEFAULT_TTL_HOURS, Keyspace, StringMode, Ttl};
pub use self::report::Report;
use self::rounds::{Failure, Rounds};
use self::syntax::HOUR_MS;
use crate::processes::{Node, Processes};

/// The number of keys that are tested at the same time.
const PARALLEL_KEYS: usize = 6;

const KEYSPACES: [(&str, StringMode, Ttl); 6] = [
    ("plain", StringMode::Plain, Ttl::Persistent),
    ("plain-ttl", StringMode::Plain, DEFAULT_TTL),
    ("counters", StringMode::Counters, Ttl::Persistent),
    ("counters-ttl", StringMode::Counters, DEFAULT_TTL),
    ("siblings", StringMode::Siblings, Ttl::Persistent),
    ("siblings-ttl", StringMode::Siblings, DEFAULT_TTL),
];
const DEFAULT_TTL: Ttl = Ttl::Hours(DEFAULT_TTL_HOURS);

/// Starts a cluster and tests the seeds from `first_seed` on for `duration`. Fails if the cluster
/// does not start or a connection breaks.
pub fn run(backend: &str, first_seed: u64, duration: Duration) -> Result<Report> {
    let cluster = Processes::cluster(3, backend)?;
    create_keyspaces(&cluster.nodes[0])?;
    cluster.settle()?;

    let nodes = &cluster.nodes;
    let next_seed = AtomicU64::new(first_seed);
    let report = Mutex::new(Report::default());
    let deadline = Instant::now() + duration;
    let test_keys = || -> Result<()> {
        let connections = nodes.iter().cycle().take(MAX_CLIENTS).map(Client::connect);
        let mut clients = connections.collect::<Result<Vec<_>>>()?;
        while Instant::now() < deadline {
            test_key(
                &mut clients,
                next_seed.fetch_add(1, Ordering::Relaxed),
                &report,
            )?;
        }
        Ok(())
    };
    thread::scope(|scope| {
        let threads = Vec::from_iter((0..PARALLEL_KEYS).map(|_| scope.spawn(test_keys)));
        let mut results = threads.into_iter().map(|thread| thread.join());
        results.try_for_each(|result| result.map_err(|_| anyhow!("a test thread panicked"))?)
    })?;
    Ok(report.into_inner())
}

fn create_keyspaces(node: &Node) -> Result<()> {
    let ttl_property = format!("ttl_ms={}", DEFAULT_TTL_HOURS * HOUR_MS);
    for (name, strings, default_ttl) in KEYSPACES {
        let mut arguments = vec!["keyspace", "create", name, "quorum=strict"];
        arguments.extend_from_slice(match strings {
            StringMode::Plain => &["collections=true"],
            StringMode::Counters => &["collections=true", "counters=true"],
            StringMode::Siblings => &["rule=siblings"],
        });
        if default_ttl == DEFAULT_TTL {
            arguments.push(&ttl_property);
        }
        node.cli(&arguments)?;
    }
    Ok(())
}

fn test_key(clients: &mut [Client], seed: u64, report: &Mutex<Report>) -> Result<()> {
    let (keyspace_name, strings, default_ttl) = KEYSPACES[(seed % KEYSPACES.len() as u64) as usize];
    let mut seeds = rkv_testkit::Rng(seed);
    for client in clients.iter_mut() {
        client.prepare(keyspace_name, seeds.draw())?;
    }
    let key = Key {
        keyspace: Keyspace {
            strings,
            default_ttl,
        },
        name: format!("k{seed}"),
        first_use: Instant::now(),
    };
    let mut rounds = Rounds::new(&key, clients, seeds.draw());
    let result = rounds.run();
    let mut report = report.lock();
    report.count_key(&rounds.events);
    match result {
        Ok(()) => {}
        Err(Failure::Violation(violation)) => {
            let heading = format!("seed {seed}, keyspace {keyspace_name}; start and end in µs");
            report.add_violation(heading, *violation, &rounds.events);
        }
        Err(Failure::Harness(error)) => return Err(error.context(format!("seed {seed} failed"))),
    }
    Ok(())
}
