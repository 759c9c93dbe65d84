//! Cases 28 and 35: ten times more data than the memory budget, against Kvrocks.
//!
//! Kvrocks's block cache is as large as rkv's caches together; its memtables have the default size.
//! Both sync every write. Each case runs once, whatever the number of rounds.

use std::fs::File;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use rkv_testkit::Rng;

use super::connection_pool::{ConnectionPool, Pipeline};
use super::peers::Peer;
use super::table::Line;
use super::{RunSize, lines, load, servers};
use crate::processes::{Node, status_bytes};
use crate::usage;

const MIB: u64 = 1 << 20;
const BUDGET_BYTES: u64 = 256 * MIB;
const VALUE_BYTES: usize = 1_000;
/// Values are random slices of a text of this size, so that blocks do not compress.
const TEXT_BYTES: usize = 4 << 20;
/// One key in this many is hot.
const HOT_STRIDE: usize = 50;
/// Exceeds the time for which rkv postpones compactions after a burst of writes.
const COMPACTION_DELAY: Duration = Duration::from_secs(12);
const EVICTION_INTERVAL: Duration = Duration::from_millis(100);

/// How the data is written and read.
#[derive(Clone, Copy)]
pub(super) struct Workload {
    /// Keys per MSET. Kvrocks would sync each SET of a pipeline separately.
    mset_keys: usize,
    /// Whether all connections write, instead of one.
    loads_concurrently: bool,
    /// Whether files are evicted from the page cache during reads, as without spare memory.
    evicts: bool,
}

pub(super) const UNCACHED: Workload = Workload {
    mset_keys: 16,
    loads_concurrently: true,
    evicts: true,
};
pub(super) const BULK: Workload = Workload {
    mset_keys: 500,
    loads_concurrently: false,
    evicts: false,
};

/// The results of [`Server::measure`], with their units.
const FIGURES: [(&str, &str); 8] = [
    ("load in random order: time", "s"),
    ("load and compactions: CPU", "s"),
    ("load and compactions: written", "GB"),
    ("uniform GET: time per request", "µs"),
    ("uniform GET: CPU per request", "µs"),
    ("GET of a hot 2 %: time per request", "µs"),
    ("GET of a hot 2 %: CPU per request", "µs"),
    ("peak resident memory", "MiB"),
];

pub(super) fn against_kvrocks(case: u8, workload: Workload, size: RunSize) -> Result<Vec<Line>> {
    if let Some(skipped) = Peer::Kvrocks.missing(case) {
        return Ok(skipped);
    }
    let keys = size.of(2_600_000, 400_000);
    let budget = BUDGET_BYTES.to_string();
    let nodes = servers::standalone(1, &[("RKV_LIMITS__MEMORY_BUDGET_BYTES", &budget)])?;
    let node = &nodes.nodes[0];
    let cache_mib = (cache_bytes(node)? / MIB).to_string();
    let rkv = Server::connect(node.redis, node.pid()?, node.data(), workload)?.measure(keys)?;
    drop(nodes);
    let peer = Peer::Kvrocks.start_one(true, &["--rocksdb.block_cache_size", &cache_mib])?;
    let kvrocks = Server::connect(peer.port, peer.pid(), peer.data(), workload)?.measure(keys)?;

    let against = format!("Kvrocks, {cache_mib} MiB cache");
    let figures = FIGURES.map(|(name, unit)| (name, &*against, unit));
    let mut all = lines(case, figures, &[(rkv, kvrocks)]);
    let ([.., (name, unit)], [.., peak_mib]) = (FIGURES, rkv);
    let pair = ([peak_mib], [(BUDGET_BYTES / MIB) as f64]);
    all.extend(lines(case, [(name, "the budget", unit)], &[pair]));
    Ok(all)
}

/// Returns the capacity of the node's caches together.
fn cache_bytes(node: &Node) -> Result<u64> {
    let metrics = node.metrics()?;
    let is_cache =
        |line: &&str| line.starts_with("rkv_memory_limit_bytes{") && line.contains("cache");
    let value = |line: &str| line.rsplit(' ').next()?.parse::<u64>().ok();
    let sum: Option<u64> = metrics.lines().filter(is_cache).map(value).sum();
    sum.filter(|sum| *sum > 0)
        .context("the metrics have no cache limits")
}

struct Server<'a> {
    pool: ConnectionPool,
    pid: u32,
    data: &'a Path,
    workload: Workload,
    rng: Rng,
}

impl Server<'_> {
    fn connect(port: u16, pid: u32, data: &Path, workload: Workload) -> Result<Server<'_>> {
        let pool = ConnectionPool::connect(port)?;
        Ok(Server {
            pool,
            pid,
            data,
            workload,
            rng: Rng(1),
        })
    }

    fn measure(mut self, keys: usize) -> Result<[f64; FIGURES.len()]> {
        let mut results = self.load(keys)?.to_vec();
        for stride in [1, HOT_STRIDE] {
            // The first pass warms the caches.
            self.read(keys, stride)?;
            results.extend(self.read(keys, stride)?);
        }
        results.push(status_bytes(self.pid, "VmHWM:")? as f64 / MIB as f64);
        Ok(results[..].try_into()?)
    }

    /// Writes every key once, and returns the first three [`FIGURES`].
    fn load(&mut self, keys: usize) -> Result<[f64; 3]> {
        let mut order = Vec::from_iter(0..keys);
        order.sort_by_cached_key(|_| self.rng.draw());
        let text = Bytes::from(load::text(TEXT_BYTES + VALUE_BYTES));
        let pipeline = |numbers: &[usize]| {
            let mut command = vec![Bytes::from("MSET")];
            for number in numbers {
                let offset = self.rng.below(TEXT_BYTES as u64) as usize;
                command.extend([key(*number), text.slice(offset..offset + VALUE_BYTES)]);
            }
            Pipeline::new(&[command])
        };
        let (cpu, written) = (
            usage::processor_seconds(self.pid)?,
            usage::written_bytes(self.pid)?,
        );
        let started = Instant::now();
        let pipelines = order.chunks(self.workload.mset_keys).map(pipeline);
        if self.workload.loads_concurrently {
            self.pool.send_concurrently(pipelines)?;
        } else {
            self.pool.send_in_order(pipelines)?;
        }
        let acknowledged = started.elapsed();
        usage::wait_until_idle(self.pid)?;
        std::thread::sleep(COMPACTION_DELAY);
        usage::wait_until_idle(self.pid)?;
        Ok([
            acknowledged.as_secs_f64(),
            usage::processor_seconds(self.pid)? - cpu,
            (usage::written_bytes(self.pid)? - written) as f64 / 1e9,
        ])
    }

    /// Reads random keys whose numbers are multiples of `stride`. Returns the elapsed time and the
    /// CPU time per request in microseconds.
    fn read(&mut self, keys: usize, stride: usize) -> Result<[f64; 2]> {
        let get = |_| {
            let number = stride * self.rng.below((keys / stride) as u64) as usize;
            Pipeline::new(&[vec!["GET".into(), key(number)]])
        };
        let requests = Vec::from_iter((0..keys / 10).map(get));
        let (data, evicts) = (self.data, self.workload.evicts);
        if evicts {
            evict_from_page_cache(data)?;
        }
        std::thread::scope(|scope| {
            let (_stop_on_drop, stop) = mpsc::channel::<()>();
            scope.spawn(move || {
                while evicts
                    && stop.recv_timeout(EVICTION_INTERVAL) == Err(RecvTimeoutError::Timeout)
                {
                    // A compaction may delete a file meanwhile; the next pass covers the rest.
                    let _ = evict_from_page_cache(data);
                }
            });
            let (cpu, started) = (usage::processor_seconds(self.pid)?, Instant::now());
            let missing = requests.len() - self.pool.send_concurrently(&requests)?;
            ensure!(missing == 0, "{missing} keys are missing");
            let seconds = [
                started.elapsed().as_secs_f64(),
                usage::processor_seconds(self.pid)? - cpu,
            ];
            Ok(seconds.map(|seconds| 1e6 * seconds / requests.len() as f64))
        })
    }
}

fn key(number: usize) -> Bytes {
    format!("key:{number:012}").into()
}

fn evict_from_page_cache(directory: &Path) -> Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            evict_from_page_cache(&path)?;
        } else if path.is_file() {
            posix_fadvise(
                File::open(path)?,
                0,
                0,
                PosixFadviseAdvice::POSIX_FADV_DONTNEED,
            )?;
        }
    }
    Ok(())
}
