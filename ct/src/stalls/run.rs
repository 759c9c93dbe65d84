//! Runs a scenario on three nodes and judges each step.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};

use super::probe::{self, Observed};
use super::scenario::{Expect, Scenario, Step};
use crate::compare::servers;
use crate::compare::spread::quantile;
use crate::processes::{Node, Processes, Redis, binary};
use crate::template::send_all;
use crate::usage::directory_bytes;

/// The memory budget of each node, unless the scenario sets another.
const BUDGET: &str = "limits.memory_budget_bytes=1073741824";
/// The factor by which a node may exceed its budget.
const MAX_BUDGET_RATIO: f64 = 1.25;
const TTL: Duration = Duration::from_secs(1);
const MAX_EVENT_DELAY: Duration = Duration::from_secs(1);
/// What a node logs when one of its replicas wins an election.
const ELECTED: &str = "became the leader of a Raft group";

/// The measurements of one step.
#[derive(Debug, Clone, Default)]
pub struct Row {
    /// The step's line.
    pub step: String,
    /// Its duration.
    pub seconds: f64,
    /// The CPU time of all nodes during that time.
    pub cpu_seconds: f64,
    /// The probe's 99th percentile latency.
    pub p99_ms: f64,
    /// The highest resident memory of any node.
    pub peak_bytes: u64,
    /// The size of the first node's data directory afterwards.
    pub disk_bytes: u64,
    /// Whether the step ended with an error that names a limit.
    pub is_limited: bool,
    /// The reasons why the step failed; empty if it passed.
    pub failures: Vec<String>,
}

/// Runs `scenario`, and calls `report` after each measured step. The caller judges the latency.
pub fn run(scenario: &Scenario, mut report: impl FnMut(Row)) -> Result<()> {
    let settings = ["redis.notify_keyspace_events=Ex", BUDGET].into_iter();
    let settings = Vec::from_iter(settings.chain(scenario.settings.iter().map(String::as_str)));
    let mut nodes = servers::three_nodes_with(binary(), &settings)?;
    nodes.nodes[0].cli(&["keyspace", "create", probe::KEYSPACE, "rule=strong"])?;
    let mut redis = connect(&nodes)?;
    nodes.settle()?;
    let budgets = settings.iter().filter_map(|setting| {
        let (key, value) = setting.split_once('=')?;
        value
            .parse::<f64>()
            .ok()
            .filter(|_| BUDGET.starts_with(key))
    });
    let max_bytes = budgets.fold(0.0, |_, last| last) * MAX_BUDGET_RATIO;
    let files = tempfile::tempdir()?;
    for (line, step) in &scenario.steps {
        let mut row = match step {
            Step::Load(count, template) => {
                let error = send_all(&mut redis, (0..*count).map(|at| template.command(at)))?;
                ensure!(error.is_none(), "{line}: {}", error.unwrap_or_default());
                continue;
            }
            Step::Restart => restart(&mut nodes, &mut redis)?,
            _ => measure(&nodes, || execute(step, &nodes, &mut redis, files.path()))?,
        };
        if redis.call(&["PING"]).is_err() {
            redis = connect(&nodes)?;
        }
        if row.peak_bytes as f64 > max_bytes {
            row.failures.push("memory over budget".to_owned());
        }
        row.step.clone_from(line);
        row.disk_bytes = directory_bytes(nodes.nodes[0].data());
        report(row);
    }
    Ok(())
}

/// Connects to database 1 through the first node, once both keyspaces have a leader.
fn connect(nodes: &Processes) -> Result<Redis> {
    probe::connect(nodes)?;
    let mut redis = nodes.nodes[0].redis()?;
    redis.call(&["SELECT", "1"])?;
    redis.call(&["DEL", "nothing"])?;
    Ok(redis)
}

/// Runs `step`, which returns whether it hit a limit, under the probe.
fn measure(nodes: &Processes, step: impl FnOnce() -> Result<bool>) -> Result<Row> {
    let cpu_seconds = || -> Result<f64> { nodes.nodes.iter().map(Node::processor_seconds).sum() };
    let elections_before = elections(nodes)?;
    let mut row = Row::default();
    let (outcome, observed) = probe::during(nodes, || {
        let (started, cpu_before) = (Instant::now(), cpu_seconds()?);
        let outcome = step();
        row.seconds = started.elapsed().as_secs_f64();
        row.cpu_seconds = cpu_seconds()? - cpu_before;
        outcome
    })?;
    let mut failure = |error: anyhow::Error| row.failures.push(format!("{error:#}"));
    let is_limited = outcome.map_err(&mut failure).unwrap_or(false);
    let mut observed: Observed = observed.map_err(&mut failure).unwrap_or_default();
    (row.is_limited, row.peak_bytes) = (is_limited, observed.peak_bytes);
    row.p99_ms = quantile(&mut observed.latencies_ms, 0.99).unwrap_or(f64::NAN);
    if elections(nodes)? > elections_before {
        row.failures.push("a leader was elected".to_owned());
    }
    Ok(row)
}

fn execute(step: &Step, nodes: &Processes, redis: &mut Redis, files: &Path) -> Result<bool> {
    match step {
        Step::Send {
            expect,
            count,
            is_transaction,
            template,
        } => {
            let bracket = |name: &str| is_transaction.then(|| vec![name.to_owned()]);
            let commands = (0..*count).map(|at| template.command(at));
            let commands = bracket("MULTI").into_iter().chain(commands);
            let error = send_all(redis, commands.chain(bracket("EXEC")))?;
            return match (error, expect) {
                (None, Expect::Limit) => bail!("no limit was reached"),
                (None, _) => Ok(false),
                (Some(error), Expect::Limit | Expect::Either) if error.contains("limits.") => {
                    Ok(true)
                }
                (Some(error), _) => bail!("{error}"),
            };
        }
        Step::Cli(args) => {
            let file = files.join("file").display().to_string();
            let args = args.iter().map(|it| if it == "FILE" { &file } else { it });
            nodes.nodes[0].cli(&Vec::from_iter(args.map(String::as_str)))?;
        }
        Step::Wait(duration) => std::thread::sleep(*duration),
        Step::Expire => expire(&nodes.nodes[0], redis)?,
        Step::Load(..) | Step::Restart => unreachable!("these run without the probe"),
    }
    Ok(false)
}

fn expire(node: &Node, redis: &mut Redis) -> Result<()> {
    const KEYS: usize = 5;
    let mut subscriber = Redis::connect_within(node.redis, 10 * TTL)?;
    subscriber.call(&["SUBSCRIBE", "__keyevent@1__:expired"])?;
    let ttl_ms = TTL.as_millis().to_string();
    for at in 0..KEYS {
        redis.call(&["SET", &format!("expiring{at}"), "v", "PX", &ttl_ms])?;
    }
    let expired = Instant::now() + TTL;
    for _ in 0..KEYS {
        subscriber.reply()?;
    }
    let delay = expired.elapsed();
    ensure!(delay <= MAX_EVENT_DELAY, "an event was {delay:?} late");
    Ok(())
}

fn restart(nodes: &mut Processes, redis: &mut Redis) -> Result<Row> {
    let started = Instant::now();
    nodes.nodes.iter_mut().try_for_each(Node::kill)?;
    std::thread::scope(|scope| {
        let starts = nodes.nodes.iter_mut().map(|it| scope.spawn(|| it.start()));
        let mut starts = Vec::from_iter(starts).into_iter();
        starts.try_for_each(|start| start.join().expect("starting a node does not panic"))
    })?;
    *redis = connect(nodes)?;
    let mut row = Row {
        seconds: started.elapsed().as_secs_f64(),
        ..Row::default()
    };
    for node in &nodes.nodes {
        row.cpu_seconds += node.processor_seconds()?;
        row.peak_bytes = row.peak_bytes.max(node.peak_resident_bytes()?);
    }
    Ok(row)
}

fn elections(nodes: &Processes) -> Result<usize> {
    let count = |node: &Node| {
        Ok(std::fs::read_to_string(node.log())?
            .matches(ELECTED)
            .count())
    };
    nodes.nodes.iter().map(count).sum()
}
