//! Rolling upgrade from an earlier version, and rollback. `scripts/upgrade` provides the earlier
//! binaries and runs this test.

mod consumers;
mod services;
mod two_sites;
mod types;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{
    NodeOptions, Processes, Reply, binary, eventually, expect_equal_copies, run_alone,
};

use super::formats::await_migration;
use super::rolling::clients::{Choice, Client, ClientStats, Endpoint, balance};
use super::rolling::restart;

/// The environment variable that names the earlier binary.
const OLD: &str = "RKV_OLD";
/// The ring version after `rkv cluster upgrade`.
const CURRENT_RING_VERSION: u64 = 15;
/// Number of keys written between two restarts.
const KEYS: usize = 200;
/// Number of times that all nodes switch binaries.
const ROUNDS: usize = 3;

/// The expected value of each key; `None` if it was deleted.
type Written = BTreeMap<String, Option<String>>;

/// Writes new keys through one node, and updates and deletes existing keys through another.
fn write(cluster: &Processes, stage: usize, written: &mut Written) -> Result<()> {
    let ok = Reply::Simple("OK".to_owned());
    let (mut here, mut there) = (
        cluster.nodes[stage % 3].redis()?,
        cluster.nodes[(stage + 1) % 3].redis()?,
    );
    let before: Vec<String> = written.keys().cloned().collect();
    for key in before.iter().skip(stage).step_by(17) {
        ensure!(matches!(there.call(&["DEL", key])?, Reply::Integer(_)));
        written.insert(key.clone(), None);
    }
    for key in before.iter().skip(stage).step_by(19) {
        let value = format!("changed at stage {stage}");
        let reply = there.call(&["SET", key, &value, "EX", "100000"])?;
        ensure!(reply == ok, "{key}: {reply:?}");
        written.insert(key.clone(), Some(value));
    }
    for at in 0..KEYS {
        let (key, value) = (format!("stage{stage}-{at}"), format!("{at}"));
        let reply = here.call(&["SET", &key, &value])?;
        ensure!(reply == ok, "{key}: {reply:?}");
        written.insert(key, Some(value));
    }
    Ok(())
}

/// Reads every key through every node, and compares the replicas of a sample.
fn expect(cluster: &Processes, database: &str, written: &Written) -> Result<()> {
    for node in &cluster.nodes {
        let mut redis = node.redis()?;
        redis.call(&["SELECT", database])?;
        for (key, value) in written {
            let got = redis.call(&["GET", key])?;
            let wanted = Reply::Bulk(value.clone().map(String::into_bytes));
            ensure!(
                got == wanted,
                "{key} at {}: {got:?}, not {wanted:?}",
                node.name
            );
        }
        for key in written.keys().step_by(40).filter(|_| database == "0") {
            expect_equal_copies(&mut redis, key)?;
        }
    }
    Ok(())
}

/// Attempts a write to database 1 and returns the reply.
fn has_strong(cluster: &Processes) -> Result<Reply> {
    let mut redis = cluster.nodes[0].redis()?;
    match redis.call(&["SELECT", "1"])? {
        Reply::Error(error) => Ok(Reply::Error(error)),
        _ => redis.call(&["SET", "is there", "yes"]),
    }
}

/// Returns whether `program` has data format 2, in which it then bootstraps its clusters.
fn supports_format_2(program: &Path) -> Result<bool> {
    let mut command = Command::new(program);
    command.args(["config", "check", "--set", "ring.format=2"]);
    Ok(command.output()?.status.success())
}

/// Returns whether `program` bootstraps its clusters with the ring version of this release.
fn supports_current_ring(program: &Path) -> Result<bool> {
    let shape = NodeOptions {
        backend: "fjall".to_owned(),
        durability: "batch".to_owned(),
        binary: Some(program.to_owned()),
        ..NodeOptions::default()
    };
    let cluster = Processes::start_shaped(1, shape)?;
    Ok(cluster.nodes[0].document("status")?["ring_version"] == CURRENT_RING_VERSION)
}

/// Switches the nodes one by one to the new binary, back to the old one, and to the new one again.
/// Writes between the restarts, so that mixed clusters are covered.
fn change(
    cluster: &mut Processes,
    old: &Path,
    written: &mut Written,
    check_clients: impl Fn() -> Result<()>,
) -> Result<()> {
    let mut stage = 0;
    for program in [binary(), old].into_iter().cycle().take(ROUNDS) {
        for at in 0..cluster.nodes.len() {
            write(cluster, stage, written)?;
            stage += 1;
            restart(cluster, at, Some(program))?;
            check_clients()?;
            println!("{} is {}", cluster.nodes[at].name, program.display());
        }
        cluster.settle()?;
    }
    Ok(())
}

#[test]
#[ignore = "needs an earlier binary in RKV_OLD; see scripts/upgrade"]
fn upgrade_and_rollback_under_load_lose_nothing() -> Result<()> {
    run_alone();
    let old = std::env::var_os(OLD).context("RKV_OLD names an earlier program")?;
    let old = PathBuf::from(old);
    let shape = NodeOptions {
        backend: "fjall".to_owned(),
        durability: "batch".to_owned(),
        binary: Some(old.clone()),
        ..NodeOptions::default()
    };
    let mut cluster = Processes::start_shaped(3, shape)?;
    cluster.join()?;
    let is_strong = has_strong(&cluster)? == Reply::Simple("OK".to_owned());

    let endpoints: Vec<Endpoint> = cluster.nodes.iter().map(Endpoint::of).collect();
    let (endpoints, stop) = (&endpoints[..], &AtomicBool::new(false));
    let mut loads = vec![
        ("ready-a", Choice::Ready, "0"),
        ("ready-b", Choice::Ready, "0"),
        ("same-a", Choice::Same, "0"),
        ("same-b", Choice::Same, "0"),
    ];
    if is_strong {
        loads.extend([
            ("strong-a", Choice::Ready, "1"),
            ("strong-b", Choice::Same, "1"),
        ]);
    }
    let mut written = Written::new();
    let done = std::thread::scope(|scope| -> Result<Vec<ClientStats>> {
        scope.spawn(|| balance(endpoints, stop));
        let clients = loads
            .iter()
            .enumerate()
            .map(|(at, (name, choice, database))| {
                let client = Client::new(endpoints, *choice, at % endpoints.len()).on(database);
                scope.spawn(move || client.run(name, stop))
            });
        let clients: Vec<_> = clients.collect();
        // A client finishes early only if a request failed on two nodes.
        let check_clients = || {
            let has_failed = clients.iter().any(|client| client.is_finished());
            ensure!(!has_failed, "a client has failed");
            Ok(())
        };
        let changed = change(&mut cluster, &old, &mut written, check_clients);
        stop.store(true, Ordering::Relaxed);
        let done = clients
            .into_iter()
            .map(|client| client.join().expect("a client does not panic"));
        // A client's error is the more informative one, so report it first.
        let done = done.collect::<Result<Vec<_>>>();
        done.and_then(|done| changed.map(|()| done))
    })?;

    let mut strong = Written::new();
    for ((name, choice, database), done) in loads.iter().zip(&done) {
        println!(
            "{name}, {choice:?}: {} requests, {} of them retried",
            done.requests,
            done.failures.len()
        );
        let keys = done.written(name).into_iter();
        let keys = keys.map(|(key, value)| (key, Some(value)));
        match *database {
            "0" => written.extend(keys),
            _ => strong.extend(keys),
        }
    }
    expect(&cluster, "0", &written)?;
    expect(&cluster, "1", &strong)?;
    println!("{} keys verified", written.len() + strong.len());

    // From here on a rollback is impossible, which `status` reports.
    eventually("database 1 serves once all nodes support it", || {
        has_strong(&cluster).is_ok_and(|reply| reply == Reply::Simple("OK".to_owned()))
    })?;
    let status = cluster.nodes[0].cli(&["status"])?;
    let ring_version = status["ring_version"].as_u64();
    ensure!(ring_version >= Some(2), "{status}");

    let is_pending = status["format"]["upgrade_pending"] == true;
    ensure!(
        is_pending == (ring_version < Some(CURRENT_RING_VERSION)),
        "{status}"
    );
    ensure!(
        (ring_version < Some(13)) == (status["placement"] == "balanced"),
        "{status}"
    );
    cluster.nodes[1].cli(&["cluster", "upgrade"])?;
    await_migration(&cluster.nodes[0])?;
    expect(&cluster, "0", &written)?;
    expect(&cluster, "1", &strong)
}

#[test]
#[ignore = "needs an earlier binary in RKV_OLD; see scripts/upgrade"]
fn new_node_that_joins_an_old_cluster_can_be_downgraded() -> Result<()> {
    run_alone();
    let old = PathBuf::from(std::env::var_os(OLD).context("RKV_OLD names an earlier program")?);
    let mut cluster = Processes::start(0, "fjall", "batch")?;
    for (name, program) in [
        ("node1", Some(&old)),
        ("node2", Some(&old)),
        ("node3", None),
    ] {
        let mut node = cluster.unstarted(name)?;
        node.program = program.cloned();
        node.start()?;
        cluster.nodes.push(node);
    }
    let lacks_format_2 = !supports_format_2(&old)?;
    if lacks_format_2 {
        let new = cluster.nodes[2].peer_address();
        let (_, rejected) = cluster.nodes[1].cli_raw(&["cluster", "join", &new])?;
        ensure!(rejected.to_string().contains("data format 2"), "{rejected}");
    }

    cluster.join()?;
    let mut written = Written::new();
    write(&cluster, 0, &mut written)?;
    if lacks_format_2 {
        eventually("the upgrade is rejected", || {
            let result = cluster.nodes[2].cli_raw(&["cluster", "upgrade"]);
            result.is_ok_and(|(_, rejected)| rejected["error"]["reason"] == "too_old")
        })?;
        // An old node closes the connection if it cannot decode a message.
        let log = std::fs::read_to_string(cluster.nodes[2].log())?;
        ensure!(!log.contains("connection lost"), "{log}");
    }
    restart(&mut cluster, 2, Some(&old))?;
    cluster.settle()?;
    expect(&cluster, "0", &written)
}

#[test]
#[ignore = "needs an earlier binary in RKV_OLD; see scripts/upgrade"]
fn old_program_does_not_start_in_an_upgraded_cluster() -> Result<()> {
    run_alone();
    let old = PathBuf::from(std::env::var_os(OLD).context("RKV_OLD names an earlier program")?);
    let mut cluster = Processes::cluster(3, "fjall")?;
    let mut written = Written::new();
    write(&cluster, 0, &mut written)?;
    if supports_current_ring(&old)? {
        // Nothing excludes such a release, so it must serve the data.
        restart(&mut cluster, 2, Some(&old))?;
        cluster.settle()?;
        return expect(&cluster, "0", &written);
    }

    let node = &mut cluster.nodes[2];
    node.stop()?;
    let current = node.program.replace(old);
    ensure!(node.start().is_err(), "the old program has started");
    let log = std::fs::read_to_string(node.log())?;
    // Releases before 0.5 name the store's directory instead of its marker file.
    let refusals = ["STORAGE has format", "storage: it has format"];
    ensure!(refusals.iter().any(|text| log.contains(text)), "{log}");

    node.program = current;
    node.start()?;
    cluster.settle()?;
    expect(&cluster, "0", &written)
}

#[test]
fn upgrade_script_covers_every_archived_release() -> Result<()> {
    let script = include_str!("../../../scripts/upgrade");
    for archive in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/released"))? {
        let name = archive?.file_name().to_string_lossy().into_owned();
        let commit = name.trim_end_matches(".tar.gz");
        ensure!(script.contains(commit), "scripts/upgrade omits {commit}");
    }
    Ok(())
}
