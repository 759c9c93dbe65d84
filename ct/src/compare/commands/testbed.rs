//! Measures workloads on four servers: rkv and Valkey, each with fresh and with churned fixtures.
//!
//! Each batch runs on all four in turn, so that other load on the host affects them alike.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::catalogue::{self, Workload};
use super::fixtures::{self, Age, Shape};
use super::pattern::{Command, Pattern, Request};
use crate::compare::connection_pool::{ConnectionPool, Pipeline};
use crate::compare::peers::Peer;
use crate::compare::{RunSize, load, servers};
use crate::damage::files::TABLES;
use crate::processes::{Node, Processes, Redis, Reply};
use crate::replies::server::RedisServer;
use crate::usage;

/// The first value of `{u}`: above all element numbers, and long enough as a TTL.
pub(super) const FIRST_UNIQUE: usize = 1_000_000;
const BATCHES_PER_ROUND: usize = 3;
/// How long a server must be idle before and after the measured requests.
const QUIET_TIME: Duration = Duration::from_micros(200);
/// The same around writes of whole large keys, whose background work pauses for syncs.
const BULK_QUIET_TIME: Duration = Duration::from_millis(15);
/// Maximum number of MiB to write until rkv flushes its memtable.
const MAX_FILLER_MIB: usize = 1_024;

/// The CPU time per request of each batch in microseconds, as `[rkv, Valkey]`.
#[derive(Debug, Default)]
pub(in crate::compare) struct Costs {
    pub(in crate::compare) fresh: [Vec<f64>; 2],
    pub(in crate::compare) churned: [Vec<f64>; 2],
    pub(super) batch_requests: usize,
}

pub(in crate::compare) struct Testbed {
    /// rkv and Valkey with fresh fixtures, and then with churned ones.
    servers: Vec<Server>,
    shape: Shape,
    next_unique: usize,
    _processes: Vec<(Processes, Vec<RedisServer>)>,
}

struct Server {
    is_valkey: bool,
    port: u16,
    pid: u32,
    clients: ConnectionPool,
}

struct Batch {
    quiet_time: Duration,
    before: Vec<Pipeline>,
    requests: Vec<Pipeline>,
    valkey_requests: Option<Vec<Pipeline>>,
    after: Vec<Pipeline>,
    expects_content: Option<bool>,
}

impl Testbed {
    /// Starts the servers and builds the fixtures of these workloads.
    pub(in crate::compare) fn start(workloads: &[Workload], shape: Shape) -> Result<Testbed> {
        let (mut servers, mut processes) = (Vec::new(), Vec::new());
        for age in [Age::Fresh, Age::Churned] {
            let (nodes, valkey) = (servers::standalone(1, &[])?, Peer::Valkey.start(true, 0)?);
            let node = &nodes.nodes[0];
            // A rewrite would be charged to whichever workload runs when it ends.
            let no_rewrites = ["CONFIG", "SET", "auto-aof-rewrite-percentage", "0"];
            Redis::connect(valkey[0].port)?.call(&no_rewrites)?;
            let mut pair = [
                Server::connect(false, node.redis, node.pid()?)?,
                Server::connect(true, valkey[0].port, valkey[0].pid())?,
            ];
            let script = fixtures::script(&catalogue::fixtures(workloads), shape, age)?;
            for stage in [script.load, script.churn] {
                let pipelines = Pipeline::split(&stage);
                for server in &mut pair {
                    server.clients.send_in_order(&pipelines)?;
                }
                if age == Age::Churned {
                    flush_memtable(node)?;
                }
            }
            servers.extend(pair);
            processes.push((nodes, valkey));
        }
        Ok(Testbed {
            servers,
            shape,
            next_unique: FIRST_UNIQUE,
            _processes: processes,
        })
    }

    /// Measures a workload. Fails if a server replies with an error or finds nothing to do.
    pub(in crate::compare) fn measure(
        &mut self,
        workload: &Workload,
        size: RunSize,
    ) -> Result<Costs> {
        let first_reply = self.run_first(workload)?;
        let target = Duration::from_millis(size.of(100, 25) as u64);
        let count = self.warm_up(workload, &first_reply, target)?;
        let mut costs = Costs {
            batch_requests: count,
            ..Costs::default()
        };
        for _ in 0..BATCHES_PER_ROUND * size.rounds {
            let batch = self.batch(workload, count, &first_reply);
            let results = costs.fresh.iter_mut().chain(&mut costs.churned);
            for (server, results) in self.servers.iter_mut().zip(results) {
                results.push(1e6 * server.run(&batch)? / count as f64);
            }
        }
        Ok(costs)
    }

    /// Runs growing batches. Returns the number of requests for which the slowest server needs about
    /// `target` of CPU time, including the unmeasured commands.
    fn warm_up(
        &mut self,
        workload: &Workload,
        first_reply: &[u8],
        target: Duration,
    ) -> Result<usize> {
        let max_requests = workload.max_batch_requests(self.shape);
        let (mut count, mut is_cold) = (max_requests.min(2), true);
        loop {
            let batch = self.batch(workload, count, first_reply);
            let mut slowest: f64 = 0.0;
            for server in &mut self.servers {
                let before = usage::processor_seconds(server.pid)?;
                server.run(&batch)?;
                slowest = slowest.max(usage::processor_seconds(server.pid)? - before);
            }
            let affordable = (count as f64 * target.as_secs_f64() / slowest) as usize;
            if count == max_requests || (affordable < 2 * count && !is_cold) {
                return Ok(count);
            }
            // The first run of a batch fills the caches, so it is repeated before the search ends.
            is_cold = affordable >= 2 * count;
            if is_cold {
                count = affordable.min(max_requests);
            }
        }
    }

    /// Runs the workload's `first` command on all servers, and returns Valkey's reply.
    fn run_first(&self, workload: &Workload) -> Result<Vec<u8>> {
        let mut reply = Vec::new();
        if let Some(first) = &workload.first {
            let command = first.expand(&self.request(0, &[]));
            let words: Vec<_> = command
                .iter()
                .map(|it| str::from_utf8(it))
                .collect::<Result<_, _>>()?;
            for server in &self.servers {
                match Redis::connect(server.port)?.call(&words)? {
                    Reply::Error(error) => bail!(error),
                    Reply::Bulk(Some(bytes)) => reply = bytes,
                    _ => {}
                }
            }
        }
        Ok(reply)
    }

    fn request<'a>(&self, number: usize, first_reply: &'a [u8]) -> Request<'a> {
        Request {
            shape: self.shape,
            number,
            unique: self.next_unique + number,
            first_reply,
        }
    }

    fn batch(&mut self, workload: &Workload, count: usize, first_reply: &[u8]) -> Batch {
        let requests = Vec::from_iter((0..count).map(|number| self.request(number, first_reply)));
        self.next_unique += count;
        let expand = |patterns: &[Pattern]| -> Vec<Vec<Command>> {
            let commands = |request| patterns.iter().map(|it| it.expand(request)).collect();
            requests.iter().map(commands).collect()
        };
        let measured = |patterns| {
            expand(patterns)
                .iter()
                .map(|it| Pipeline::new(it))
                .collect()
        };
        // Undoing pops in reverse restores the order of a list.
        let mut after = expand(&workload.after);
        after.reverse();
        let is_bulky = workload.flushes || (workload.copies_keys() && self.shape.keys == 1);
        Batch {
            quiet_time: if is_bulky {
                BULK_QUIET_TIME
            } else {
                QUIET_TIME
            },
            before: Pipeline::split(&expand(&workload.before).concat()),
            requests: measured(&workload.request),
            valkey_requests: workload.valkey_request.as_deref().map(measured),
            after: Pipeline::split(&after.concat()),
            expects_content: workload.expects_content,
        }
    }
}

impl Server {
    fn connect(is_valkey: bool, port: u16, pid: u32) -> Result<Server> {
        let clients = ConnectionPool::connect(port)?;
        Ok(Server {
            is_valkey,
            port,
            pid,
            clients,
        })
    }

    /// Runs a batch, and returns the CPU seconds of its measured part.
    fn run(&mut self, batch: &Batch) -> Result<f64> {
        let result = self.send(batch);
        if result.is_err() {
            self.clients = ConnectionPool::connect(self.port)?;
        }
        result.context(if self.is_valkey { "Valkey" } else { "rkv" })
    }

    fn send(&mut self, batch: &Batch) -> Result<f64> {
        let replacement = batch.valkey_requests.as_ref().filter(|_| self.is_valkey);
        let requests = replacement.unwrap_or(&batch.requests);
        self.clients.send_in_order(&batch.before)?;
        let before = usage::settled_processor_seconds(self.pid, batch.quiet_time)?;
        let with_content = self.clients.send_concurrently(requests)?;
        let seconds = usage::settled_processor_seconds(self.pid, batch.quiet_time)? - before;
        self.clients.send_in_order(&batch.after)?;
        if let Some(expects_content) = batch.expects_content {
            let expected = if expects_content { requests.len() } else { 0 };
            ensure!(
                with_content == expected,
                "{with_content} replies had content instead of {expected}"
            );
        }
        Ok(seconds)
    }
}

/// Overwrites one key until the node writes a new table. Unlike a full compaction, this keeps the
/// tombstones and the old versions.
fn flush_memtable(node: &Node) -> Result<()> {
    let (mut redis, filler) = (node.redis()?, load::text(1 << 10).repeat(1 << 10));
    let old_tables = tables(node.data())?;
    for number in 0..MAX_FILLER_MIB {
        let reply = redis.call(&["SET", "filler", &filler[number..]])?;
        ensure!(reply.text() == "OK", "failed to fill the WAL: {reply:?}");
        if !tables(node.data())?.is_subset(&old_tables) {
            redis.call(&["DEL", "filler"])?;
            return usage::wait_until_idle(node.pid()?);
        }
    }
    bail!("the node wrote no table within {MAX_FILLER_MIB} MiB of writes")
}

fn tables(data: &Path) -> Result<BTreeSet<PathBuf>> {
    // A new node switches to this layout shortly after its first write.
    if !data.join(TABLES).exists() {
        return Ok(BTreeSet::new());
    }
    let entries = std::fs::read_dir(data.join(TABLES)).context("failed to list the tables")?;
    entries.map(|entry| Ok(entry?.path())).collect()
}
