//! Looks for leaks on three nodes under a long, steady load without faults.
//!
//! The keys and all retention periods are bounded, so every resource must level off.
//!
//! - `traffic`: the clients of one keyspace, and its expected contents
//! - `watcher`: a copy of a keyspace, kept by a watch
//! - `resources`: samples the nodes, and judges their growth
//! - `memory`: a node's memory, from its metrics

mod memory;
mod resources;
mod traffic;
mod watcher;

use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, Error, Result, ensure};
use rkv_client::Client;
use tokio::runtime::Runtime;

use self::resources::History;
use self::traffic::{BURST_REQUESTS, Traffic};
use self::watcher::Watcher;
use crate::compare::servers;
use crate::pending_unless;
use crate::processes::{Node, PROCESS_TIMEOUT, binary};
use crate::transient::{is_transient, retry_if};

/// A quorum keyspace and a Raft keyspace.
const KEYSPACES: [&str; 2] = ["default", "orders"];
/// These let the caches, the tombstones and the backup reach their limits early.
const SETTINGS: [&str; 3] = [
    "limits.memory_budget_bytes=256MiB",
    "delete.grace_s=60",
    "backup.retention_s=180",
];
/// A stall of a busy host must not act as a fault, after which a sloppy quorum may read stale data.
const TIMINGS: [&str; 2] = ["test_stall_factor=30", "request.timeout_ms=30000"];
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The interval at which the data is verified and the nodes are sampled.
const ROUND: Duration = Duration::from_secs(60);
/// In a shorter run, filling caches and logs look like a leak.
const MIN_JUDGED_DURATION: Duration = Duration::from_secs(30 * 60);
/// How long the restore of a quorum keyspace may lack an acknowledged write.
const EXPORT_DELAY: Duration = Duration::from_secs(5);

/// The parameters of a run.
#[derive(Debug, Clone)]
pub struct Soak {
    /// The duration of the load.
    pub duration: Duration,
    /// Requests per second.
    pub rate: u32,
    /// Further settings of the nodes, as `KEY=VALUE`.
    pub settings: Vec<String>,
}

impl Soak {
    /// Runs the load and prints its samples. Fails if data is wrong or a resource keeps growing.
    pub fn run(&self) -> Result<()> {
        let backup = tempfile::tempdir()?;
        let url = backup.path().join("backup").display().to_string();
        let location = format!("backup.url={url}");
        let further = self.settings.iter().chain([&location]).map(String::as_str);
        let settings = Vec::from_iter(SETTINGS.into_iter().chain(TIMINGS).chain(further));
        let cluster = servers::three_nodes_with(binary(), &settings)?;
        let nodes = &cluster.nodes[..];
        servers::create_sharded(&cluster, KEYSPACES[1], 2)?;
        for name in KEYSPACES {
            retry(|| nodes[0].cli(&["keyspace", "set", name, "change_retention_s=120"]))?;
        }
        retry(|| nodes[0].cli(&["backup", "--continuous", "start"]))?;
        retry(|| cluster.settle())?;

        let runtime = Runtime::new()?;
        let connect = || Client::connect(nodes.iter().map(Node::peer_address));
        let client = retry(|| Ok(runtime.block_on(connect())?))?;
        let mut keyspaces = Vec::new();
        for name in KEYSPACES {
            let watch = |reconnects| Watcher::start(&runtime, &client.keyspace(name), reconnects);
            keyspaces.push(Traffic::connect(
                nodes,
                name,
                [watch(false)?, watch(true)?],
            )?);
        }

        let (started, mut history) = (Instant::now(), History::start(nodes, backup.path())?);
        while let Some(remaining) = self.duration.checked_sub(started.elapsed()) {
            let requests = self.load(&mut keyspaces, remaining.min(ROUND))?;
            history.sample(requests)?;
            for (name, traffic) in KEYSPACES.iter().zip(&mut keyspaces) {
                traffic
                    .verify()
                    .with_context(|| format!("keyspace {name}"))?;
            }
        }
        history.print_memory_metrics()?;
        await_backup(&nodes[0])?;
        for (name, traffic) in KEYSPACES.iter().zip(&keyspaces) {
            let copy = restore(&nodes[0], &url, name)?;
            traffic.verify_at(&copy).context(copy)?;
        }
        println!("the keyspaces, the watchers' copies and the restored backup are correct");
        if self.duration < MIN_JUDGED_DURATION {
            println!("the run is too short to judge growth");
            return Ok(());
        }
        let growing = history.growing();
        ensure!(growing.is_empty(), "still growing: {}", growing.join("; "));
        println!("no resource keeps growing");
        Ok(())
    }

    /// Sends bursts at the configured rate, or as fast as they complete. Returns the requests sent.
    fn load(&self, keyspaces: &mut [Traffic<'_>], duration: Duration) -> Result<u32> {
        let (started, mut requests) = (Instant::now(), 0);
        while started.elapsed() < duration {
            for (name, traffic) in KEYSPACES.iter().zip(&mut *keyspaces) {
                traffic
                    .burst()
                    .with_context(|| format!("keyspace {name}"))?;
                requests += BURST_REQUESTS;
                let due = Duration::from_secs(requests.into()) / self.rate;
                std::thread::sleep(due.min(duration).saturating_sub(started.elapsed()));
            }
        }
        Ok(requests)
    }
}

/// Repeats `attempt` while its error can result from a busy host. Wrong data fails at once.
fn retry<T>(attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let may_repeat = |error: &Error| {
        is_transient(error)
            || error
                .downcast_ref()
                .is_some_and(rkv_client::Error::is_retryable)
            || matches!(
                error.downcast_ref(),
                Some(ureq::Error::Timeout(_) | ureq::Error::StatusCode(503 | 504))
            )
    };
    retry_if(PROCESS_TIMEOUT, RETRY_INTERVAL, may_repeat, attempt)
}

/// Restores a keyspace, and returns the name of the copy. Each attempt starts a new copy.
fn restore(node: &Node, url: &str, keyspace: &str) -> Result<String> {
    let mut attempt = 0;
    retry(|| {
        attempt += 1;
        let copy = format!("restored-{keyspace}-{attempt}");
        node.cli(&["restore", url, "--keyspace", keyspace, "--as", &copy])
            .inspect_err(|error| eprintln!("a restore failed: {error}"))?;
        Ok(copy)
    })
}

/// Waits until the backup has all acknowledged writes.
fn await_backup(node: &Node) -> Result<()> {
    let needed_ms = (UNIX_EPOCH.elapsed()? + EXPORT_DELAY).as_millis() as u64;
    retry(|| {
        // Each status request reads objects of the backup.
        std::thread::sleep(Duration::from_secs(1));
        let status = node.document("backup")?;
        let keyspaces = status["keyspaces"].as_array().into_iter().flatten();
        let to_ms = keyspaces.map(|it| it["to_ms"].as_u64()).min().flatten();
        pending_unless!(to_ms > Some(needed_ms), "the backup is behind: {status}");
        Ok(())
    })
}
