//! Case 33: the throughput of a node on two cores over that of a node on one. Needs `taskset`.
//!
//! The requests are expensive and encoded beforehand, because the load generator takes its time from
//! the node on a host with two cores. Each line names the lowest ratio that meets its goal.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use rkv_testkit::Rng;

use super::connection_pool::{ConnectionPool, Pipeline};
use super::peers::Peer;
use super::table::Line;
use super::{RunSize, absolute_lines, in_turns, lines, servers};
use crate::processes::{Processes, processor_seconds};

/// Commands per pipeline. A node gives unpipelined requests only half of its cores.
const PIPELINE: usize = 8;
const SORTED_SETS: u64 = 256;

struct Workload {
    name: &'static str,
    shards: usize,
    /// The goal for the throughput over Valkey's.
    valkey_goal: Option<f64>,
    setup: Vec<Pipeline>,
    /// Sent in a cycle.
    pipelines: Vec<Pipeline>,
}

fn words(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|it| it.to_owned().into()).collect()
}

/// The sets share half of their members.
fn intersections() -> Workload {
    let add = |key: &str, first: usize| {
        let members = Vec::from_iter((first..first + 1_000).map(|it| format!("member:{it}")));
        words(&format!("SADD {key} {}", members.join(" ")))
    };
    Workload {
        name: "SINTERCARD of 2 x 1,000, one shard",
        shards: 1,
        valkey_goal: Some(1.2),
        setup: Pipeline::split(&[add("{s}a", 0), add("{s}b", 500)]),
        pipelines: vec![Pipeline::new(&vec![
            words("SINTERCARD 2 {s}a {s}b");
            PIPELINE
        ])],
    }
}

/// Each request changes all scores of a sorted set.
fn score_updates() -> Workload {
    let mut rng = Rng(1);
    let commands = Vec::from_iter((0..16 * SORTED_SETS).map(|_| {
        let pairs = Vec::from_iter((0..40).map(|it| format!("{} member:{it}", rng.below(1 << 30))));
        words(&format!(
            "ZADD z:{} CH {}",
            rng.below(SORTED_SETS),
            pairs.join(" ")
        ))
    }));
    Workload {
        name: "ZADD of 40 members, eight shards",
        shards: 8,
        valkey_goal: None,
        setup: Vec::new(),
        pipelines: commands.chunks(PIPELINE).map(Pipeline::new).collect(),
    }
}

pub(super) fn two_over_one(case: u8, size: RunSize) -> Result<Vec<Line>> {
    let cpus = allowed_cpus(&std::fs::read_to_string("/proc/self/status")?)?;
    let [first, second, ..] = cpus[..] else {
        let why = "the host has one core".to_owned();
        return Ok(vec![Line::Skipped { case, why }]);
    };
    let duration = Duration::from_millis(size.of(2_500, 500) as u64);
    let mut all = Peer::Valkey.missing(case).unwrap_or_default();
    for workload in [intersections(), score_updates()] {
        let on_two = start_pinned(&format!("{first},{second}"), workload.shards)?;
        let on_one = start_pinned(&first.to_string(), workload.shards)?;
        let connect = |port, pid| Server::connect(port, pid, &workload, duration);
        let mut two = connect(on_two.nodes[0].redis, on_two.nodes[0].pid()?)?;
        let mut one = connect(on_one.nodes[0].redis, on_one.nodes[0].pid()?)?;
        let pairs = in_turns(size.rounds, || two.measure(), || one.measure())?;
        let name = format!("{}, two cores (goal 1.6)", workload.name);
        let figures = [
            (&*name, "one core", "/s"),
            ("the server's CPU use", "one core", "cores"),
        ];
        all.extend(lines(case, figures, &pairs));
        let figure = ("the load generator's CPU use", "cores");
        all.extend(absolute_lines(case, [figure], &two.generator_cores));

        if let Some(goal) = workload.valkey_goal.filter(|_| Peer::Valkey.is_installed()) {
            let peer = Peer::Valkey.start_one(true, &[])?;
            let mut valkey = connect(peer.port, peer.pid())?;
            let rate = |server: &mut Server<'_>| Ok([server.measure()?[0]]);
            let pairs = in_turns(size.rounds, || rate(&mut two), || rate(&mut valkey))?;
            let name = format!("{}, two cores (goal {goal})", workload.name);
            all.extend(lines(case, [(&name, "Valkey", "/s")], &pairs));
        }
    }
    Ok(all)
}

/// Returns the CPUs that the kernel's status of a process allows.
fn allowed_cpus(status: &str) -> Result<Vec<usize>> {
    let list = status
        .lines()
        .find_map(|it| it.strip_prefix("Cpus_allowed_list:"));
    let mut cpus = Vec::new();
    for range in list.context("no list of CPUs")?.trim().split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        cpus.extend(first.parse::<usize>()?..=last.parse()?);
    }
    Ok(cpus)
}

/// Starts a node from a pinned thread. The node inherits the CPUs, and sizes its pools for them.
fn start_pinned(cpus: &str, shards: usize) -> Result<Processes> {
    let start = || {
        let thread = nix::unistd::gettid().to_string();
        let output = Command::new("taskset")
            .args(["-pc", cpus, &thread])
            .output();
        let output = output.context("failed to run taskset")?;
        ensure!(output.status.success(), "taskset failed: {output:?}");
        servers::one_sharded_node(shards)
    };
    let result = std::thread::scope(|scope| scope.spawn(start).join());
    result.ok().context("the node's start panicked")?
}

struct Server<'a> {
    pool: ConnectionPool,
    pid: u32,
    pipelines: std::iter::Cycle<std::slice::Iter<'a, Pipeline>>,
    duration: Duration,
    /// The cores that this process used during each measurement.
    generator_cores: Vec<[f64; 1]>,
}

impl Server<'_> {
    /// Connects, creates the keys and warms the server up.
    fn connect(port: u16, pid: u32, workload: &Workload, duration: Duration) -> Result<Server<'_>> {
        let mut pool = ConnectionPool::connect(port)?;
        pool.send_on_each(&Pipeline::new(&[words("SELECT 1")]))?;
        pool.send_in_order(&workload.setup)?;
        let mut server = Server {
            pool,
            pid,
            pipelines: workload.pipelines.iter().cycle(),
            duration,
            generator_cores: Vec::new(),
        };
        server.measure()?;
        server.generator_cores.clear();
        Ok(server)
    }

    /// Returns the requests per second, and the cores that the server used.
    fn measure(&mut self) -> Result<[f64; 2]> {
        let cpu = || {
            anyhow::Ok((
                processor_seconds(self.pid)?,
                processor_seconds(std::process::id())?,
            ))
        };
        let (before, started) = (cpu()?, Instant::now());
        let pipelines = self
            .pipelines
            .by_ref()
            .take_while(|_| started.elapsed() < self.duration);
        let completed = self.pool.send_concurrently(pipelines)?;
        ensure!(completed > 0, "no request found or changed a member");
        let (after, seconds) = (cpu()?, started.elapsed().as_secs_f64());
        self.generator_cores.push([(after.1 - before.1) / seconds]);
        Ok([(completed * PIPELINE) as f64, after.0 - before.0].map(|it| it / seconds))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_list_has_ranges_and_single_cpus() {
        let status = "Cpus_allowed:\t74\nCpus_allowed_list:\t2,4-6\n";
        assert_eq!(allowed_cpus(status).unwrap(), [2, 4, 5, 6]);
    }
}
