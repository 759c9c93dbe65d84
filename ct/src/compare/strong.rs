//! Case 9: a Raft keyspace against etcd, with three nodes each and every write synced.
//!
//! rkv is loaded through the Rust client, and etcd by the same number of callers in `ct/etcd`, a
//! separate gRPC program. Both use one connection per node.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rkv_client::{Client, Strong};
use tempfile::TempDir;
use tokio::task::JoinSet;

use super::table::Line;
use super::{RunSize, in_turns, lines, servers, three_nodes};
use crate::processes::{binary, eventually, free_ports};

/// Size of the key space.
const KEYS: usize = 100_000;
/// Number of callers during the warm-up.
const MANY: usize = 64;

/// The metrics of a round: name, number of callers, and whether they write.
pub(super) const ROUND: [(&str, usize, bool); 6] = [
    ("strong put, 64 callers", 64, true),
    ("strong get, 64 callers", 64, false),
    ("strong put, 256 callers", 256, true),
    ("strong get, 256 callers", 256, false),
    ("strong put, 1 caller", 1, true),
    ("strong get, 1 caller", 1, false),
];

/// Returns the duration of each measurement.
fn long(extent: RunSize) -> Duration {
    Duration::from_millis(extent.of(3_000, 500) as u64)
}

pub(super) fn against_etcd(extent: RunSize) -> Result<Vec<Line>> {
    let installed = Command::new("etcd").arg("--version").output();
    if !installed.is_ok_and(|output| output.status.success()) {
        let why = "etcd is not installed (apt-get install etcd-server)".to_owned();
        return Ok(vec![Line::Skipped { case: 9, why }]);
    }
    let program = servers::build("etcd")?;
    let long = long(extent);
    let mut rkv = rkv(binary(), extent)?;
    let etcd = Etcd::start()?;
    etcd.ask(&program, MANY, true, long / 2)?;
    let pairs = in_turns(extent.rounds, &mut rkv, || {
        let mut rates = [0.0; ROUND.len()];
        for (rate, (_, callers, writes)) in rates.iter_mut().zip(ROUND) {
            *rate = etcd.ask(&program, callers, writes, long)?;
        }
        Ok(rates)
    })?;
    let figures = ROUND.map(|(what, ..)| (what, "etcd", "/s"));
    Ok(lines(9, figures, &pairs))
}

/// Starts three nodes from `binary`. Returns a closure that measures one round.
pub(super) fn rkv(
    binary: &Path,
    extent: RunSize,
) -> Result<impl FnMut() -> Result<[f64; ROUND.len()]> + use<>> {
    let long = long(extent);
    let nodes = servers::three_nodes_on_disk(binary)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let client: Client = runtime.block_on(three_nodes::client(&nodes))?;
    let keys = client.strong::<String>("strong");
    runtime.block_on(callers(&keys, MANY, true, long / 2))?;
    Ok(move || {
        // The closure owns the nodes and stops them when dropped.
        let _running = &nodes;
        let mut rates = [0.0; ROUND.len()];
        for (rate, (_, count, writes)) in rates.iter_mut().zip(ROUND) {
            *rate = runtime.block_on(callers(&keys, count, writes, long))?;
        }
        Ok(rates)
    })
}

/// Returns the total operations per second of `count` callers, each with one request in flight.
async fn callers(keys: &Strong<String>, count: usize, writes: bool, long: Duration) -> Result<f64> {
    let begun = Instant::now();
    let mut tasks = JoinSet::new();
    for caller in 0..count {
        let keys = keys.clone();
        tasks.spawn(async move {
            let value = "v".repeat(100);
            let mut done = 0_u64;
            let mut at = caller * KEYS / count;
            while begun.elapsed() < long {
                at = (at + 7_919) % KEYS;
                let key = format!("key:{at:012}");
                match writes {
                    true => keys.put(key, &value).await?,
                    false => drop(keys.get(key).await?),
                }
                done += 1;
            }
            Ok::<u64, rkv_client::Error>(done)
        });
    }
    let mut all = 0;
    while let Some(done) = tasks.join_next().await {
        all += done??;
    }
    Ok(all as f64 / begun.elapsed().as_secs_f64())
}

/// Three etcd nodes, which are killed on drop.
struct Etcd {
    nodes: Vec<Child>,
    endpoints: Vec<String>,
    _folder: TempDir,
}

impl Etcd {
    fn start() -> Result<Etcd> {
        let folder = tempfile::tempdir()?;
        let ports = [free_ports()?, free_ports()?, free_ports()?];
        let url = |port: u16| format!("http://127.0.0.1:{port}");
        let peers = ports.iter().enumerate();
        let peers: Vec<String> = peers
            .map(|(number, [_, peer, _])| format!("node{number}={}", url(*peer)))
            .collect();
        let mut etcd = Etcd {
            nodes: Vec::new(),
            endpoints: ports.iter().map(|[client, ..]| url(*client)).collect(),
            _folder: folder,
        };
        for (number, [client, peer, _]) in ports.into_iter().enumerate() {
            let (client, peer) = (url(client), url(peer));
            let child = Command::new("etcd")
                .args(["--name", &format!("node{number}"), "--data-dir"])
                .arg(etcd._folder.path().join(number.to_string()))
                .args(["--listen-client-urls", &client])
                .args(["--advertise-client-urls", &client])
                .args(["--listen-peer-urls", &peer])
                .args(["--initial-advertise-peer-urls", &peer])
                .args(["--initial-cluster", &peers.join(",")])
                .args(["--initial-cluster-state", "new", "--log-level", "error"])
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()?;
            etcd.nodes.push(child);
        }
        eventually("etcd has a leader", || {
            let health = |url: &String| ureq::get(format!("{url}/health")).call().is_ok();
            etcd.endpoints.iter().all(health)
        })?;
        Ok(etcd)
    }

    /// Returns the total operations per second of `callers` callers.
    fn ask(&self, program: &Path, callers: usize, writes: bool, long: Duration) -> Result<f64> {
        let output = Command::new(program)
            .arg(if writes { "put" } else { "get" })
            .args([callers.to_string(), long.as_secs_f64().to_string()])
            .args(&self.endpoints)
            .output()?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.success(),
            "the etcd load generator failed: {said}"
        );
        let rate = String::from_utf8_lossy(&output.stdout);
        rate.trim().parse().context("the program prints a rate")
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            let _ = node.kill();
            let _ = node.wait();
        }
    }
}
