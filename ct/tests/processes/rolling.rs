//! Rolling restarts under client load, and restarts of the whole cluster.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, ensure};
use rkv_client::{Client, Never};
use rkv_ct::pending_unless;
use rkv_ct::processes::{Processes, eventually, expect_all, expect_equal_copies, set_all};
use rkv_ct::transient::retry;

#[path = "rolling/clients.rs"]
pub(crate) mod clients;

use clients::{Choice, Endpoint, balance, is_ready};

/// Writes and reads back its own keys in sequence. Fails at the first error.
async fn run_client(client: Client, prefix: &str, stop: &AtomicBool) -> Result<u64> {
    let mut done = 0;
    while !stop.load(Ordering::Relaxed) {
        let (key, value) = (format!("{prefix}{}", done % 100), format!("{done}"));
        let failed = |what: &str, why| anyhow::anyhow!("{what} {key}, request {done}: {why}");
        let put = client.put(&key, value.clone()).await;
        put.map_err(|why| failed("put", why))?;
        let got = client.get(&key).await.map_err(|why| failed("get", why))?;
        ensure!(got.as_deref() == Some(value.as_bytes()), "{key}: {got:?}");
        done += 1;
    }
    Ok(done)
}

/// Stops a node once `can-stop` allows it and restarts it, with `program` if given. Returns when
/// the node is ready.
pub(crate) fn restart(cluster: &mut Processes, at: usize, program: Option<&Path>) -> Result<()> {
    let name = cluster.nodes[at].name.clone();
    let other = &cluster.nodes[(at + 1) % cluster.nodes.len()];
    eventually("it can be stopped", || {
        let (code, _) = other
            .cli_raw(&["cluster", "can-stop", &name])
            .unwrap_or_default();
        code == Some(0)
    })?;
    let ended = cluster.nodes[at].stop()?;
    ensure!(ended.success(), "{name} exited with {ended}");
    if let Some(program) = program {
        cluster.nodes[at].program = Some(program.to_owned());
    }
    cluster.nodes[at].start()?;
    let http = cluster.nodes[at].http;
    eventually("it is ready", || is_ready(http))
}

/// Restarts each node in turn with [`restart`].
fn restart_each(cluster: &mut Processes) -> Result<()> {
    (0..cluster.nodes.len()).try_for_each(|at| restart(cluster, at, None))
}

fn on_three_nodes(restarts: impl Fn(&mut Processes) -> Result<()>) -> Result<()> {
    // Without syncs, clients have more requests in flight during a restart.
    let mut cluster = Processes::start(3, "fjall", "os")?;
    cluster.join()?;
    restarts(&mut cluster)
}

#[test]
fn ready_node_serves_requests() -> Result<()> {
    on_three_nodes(restart_and_send_immediately)
}

fn restart_and_send_immediately(cluster: &mut Processes) -> Result<()> {
    for round in 0..3 {
        let at = round % 3;
        cluster.nodes[at].stop()?;
        let all = || (0..50).map(move |i| (format!("{round}-{i}"), i.to_string()));
        let other = &cluster.nodes[(at + 1) % 3];
        set_all(&mut other.redis()?, all())?;
        cluster.nodes[at].start()?;
        // The listeners are open. Requests that arrive before the node has contacted its peers must
        // wait, not fail.
        let mut redis = cluster.nodes[at].redis()?;
        set_all(
            &mut redis,
            (0..50).map(|i| (format!("early{i}"), i.to_string())),
        )?;
        expect_all(&mut redis, all())?;
        let http = cluster.nodes[at].http;
        eventually("it is ready", || is_ready(http))?;
        set_all(&mut redis, all())?;
        expect_all(&mut redis, all())?;
        let status = retry(|| {
            let (_, status) = cluster.nodes[at].cli_raw(&["cluster", "can-stop"])?;
            pending_unless!(!status.to_string().contains("has a newer ring"), "{status}");
            Ok(status)
        })?;
        ensure!(status["can_stop"] == true, "{status}");
        cluster.settle()?;
    }
    Ok(())
}

/// A client that follows `/health/ready` sees no error. Other clients retry once on another node,
/// which the Rust client does automatically.
#[test]
fn rolling_restart_is_invisible_to_clients() -> Result<()> {
    on_three_nodes(restart_under_load)
}

fn restart_under_load(cluster: &mut Processes) -> Result<()> {
    let runtime = tokio::runtime::Runtime::new()?;
    let seeds = cluster
        .nodes
        .iter()
        .map(|node| format!("127.0.0.1:{}", node.peer));
    let client = Client::builder().seeds(seeds).retry(Never).build();
    let client = runtime.block_on(client)?;
    let endpoints: Vec<Endpoint> = cluster.nodes.iter().map(Endpoint::of).collect();
    let (endpoints, stop) = (&endpoints[..], &AtomicBool::new(false));
    std::thread::scope(|scope| -> Result<()> {
        scope.spawn(|| balance(endpoints, stop));
        let redis = [
            ("balanced-a", Choice::Ready),
            ("balanced-b", Choice::Ready),
            ("staying-a", Choice::Same),
            ("staying-b", Choice::Same),
        ];
        let redis = redis.into_iter().enumerate().map(|(at, (name, choice))| {
            let client = clients::Client::new(endpoints, choice, at % endpoints.len());
            (choice, scope.spawn(move || client.run(name, stop)))
        });
        let redis: Vec<_> = redis.collect();
        let loads = ["a", "b"].map(|prefix| {
            let (client, runtime) = (client.clone(), &runtime);
            scope.spawn(move || runtime.block_on(run_client(client, prefix, stop)))
        });
        let restarted = restart_each(cluster);
        stop.store(true, Ordering::Relaxed);
        for (choice, client) in redis {
            let done = client.join().expect("a client does not panic")?;
            println!("{choice:?}: {done:?}");
            ensure!(done.requests > 50, "too few requests: {}", done.requests);
            let failures = done.failures;
            let max_failures = if choice == Choice::Ready { 0 } else { 3 };
            ensure!(failures.len() <= max_failures, "{choice:?}: {failures:#?}");
        }
        for load in loads {
            let done = load.join().expect("a load does not panic")?;
            ensure!(done > 50, "too few requests: {done}");
        }
        restarted
    })
}

#[test]
fn cluster_recovers_from_a_crash_of_all_nodes_in_any_start_order() -> Result<()> {
    for (backend, order) in [("fjall", [2, 0, 1]), ("sled", [1, 2, 0])] {
        let mut cluster = Processes::cluster(3, backend)?;
        let all = || (0..600).map(|i| (format!("key{i}"), format!("value{i}")));
        set_all(&mut cluster.nodes[0].redis()?, all())?;
        for node in &mut cluster.nodes {
            node.kill()?;
        }
        for at in order {
            cluster.nodes[at].start()?;
        }
        eventually("all nodes are reachable", || {
            cluster.nodes.iter().all(|node| {
                let status = node.cli(&["cluster", "status"]).unwrap_or_default();
                status["unreachable"].as_array().is_some_and(Vec::is_empty)
            })
        })?;
        cluster.settle()?;
        for node in &cluster.nodes {
            expect_all(&mut node.redis()?, all())?;
        }
        let mut redis = cluster.nodes[0].redis()?;
        for i in (0..600).step_by(30) {
            expect_equal_copies(&mut redis, &format!("key{i}"))?;
        }
    }
    Ok(())
}

#[test]
fn memory_cluster_serves_again_after_losing_all_replicas() -> Result<()> {
    let mut cluster = Processes::cluster(3, "memory")?;
    let before = (0..100).map(|i| (format!("key{i}"), "before".to_owned()));
    set_all(&mut cluster.nodes[0].redis()?, before)?;
    for node in &mut cluster.nodes {
        node.kill()?;
    }
    for node in cluster.nodes.iter_mut().rev() {
        node.start()?;
    }
    cluster.settle()?;
    let after = || (0..100).map(|i| (format!("key{i}"), "after".to_owned()));
    set_all(&mut cluster.nodes[1].redis()?, after())?;
    for node in &cluster.nodes {
        expect_all(&mut node.redis()?, after())?;
    }
    Ok(())
}
