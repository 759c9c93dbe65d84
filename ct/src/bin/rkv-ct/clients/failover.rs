//! Measures how long a Sentinel client pauses when its master fails.
//!
//! The client's script `sentinel` gets the Sentinel ports in `SENTINELS`, and a key prefix in
//! `PREFIX`. The first port is the master's, which is the worst case. The script runs a producer and
//! a worker until it is killed, and prints:
//!
//!     acked N     the producer has appended N to the list PREFIX:writes, and enqueued job N
//!     done N      the worker, which blocks on the queue, has received job N

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::process::{Child, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use rkv_ct::processes::Reply;
use rkv_ct::sentinel::SentinelCluster;

use super::install::Installed;

/// Each fault with its column in the table, and the longest pause that passes, in seconds.
const FAULTS: [(Fault, &str, f64); 4] = [
    (Fault::Kill, "sigkill", 3.0),
    (Fault::Pause, "sigstop", 5.0),
    (Fault::Partition, "partition", 5.0),
    (Fault::Stop, "sigterm", 3.0),
];
/// The number of jobs that show that the client works.
const STEADY_JOBS: usize = 50;
/// A client that makes no progress for this long is stranded.
const TIMEOUT: Duration = Duration::from_secs(30);
/// A blocking pop loses the job that is in flight when its connection breaks, as with Redis. That
/// can happen when the fault begins, and when a paused node resumes.
const MAX_LOST_JOBS: usize = 2;

#[derive(Clone, Copy)]
enum Fault {
    Kill,
    Pause,
    Partition,
    Stop,
}

/// Runs the client through each fault. Returns the failure of each, which is empty if it passed.
pub(super) fn run(
    cluster: &mut SentinelCluster,
    name: &str,
    client: &Installed,
) -> Result<BTreeMap<String, String>> {
    let mut lines = BTreeMap::new();
    for (fault, line, limit_s) in FAULTS {
        let result = measure(cluster, client, &format!("{name}:{line}"), fault);
        let result = result.and_then(|(producer_s, worker_s, lost_jobs)| {
            eprintln!(
                "   note {line}: the producer paused for {producer_s:.1} s, the worker for \
                 {worker_s:.1} s; {lost_jobs} jobs in flight were lost"
            );
            ensure!(
                producer_s.max(worker_s) <= limit_s,
                "paused for more than {limit_s} s"
            );
            ensure!(lost_jobs <= MAX_LOST_JOBS, "lost {lost_jobs} jobs");
            Ok(())
        });
        let failure = result.err().map(|error| format!("{error:#}"));
        failure
            .iter()
            .for_each(|it| eprintln!("   fail {line}: {it}"));
        lines.insert(line.to_owned(), failure.unwrap_or_default());
    }
    Ok(lines)
}

/// Returns the longest pauses of the producer and the worker, and the number of lost jobs. Fails if
/// the client is stranded or an acknowledged write is lost.
fn measure(
    cluster: &mut SentinelCluster,
    client: &Installed,
    prefix: &str,
    fault: Fault,
) -> Result<(f64, f64, usize)> {
    let master = cluster.leading_master(0)?;
    let ports = [0, 1, 2].map(|at| cluster.ports[(master + at) % 3].to_string());
    let mut run = Run::start(client, &ports.join(" "), prefix)?;
    run.await_progress().context("before the fault")?;
    ensure!(
        cluster.agreed_master(&[0, 1, 2])? == master,
        "the master moved before the fault"
    );

    let begun = Instant::now();
    let node = &mut cluster.processes.nodes[master];
    match fault {
        Fault::Kill => node.kill()?,
        Fault::Pause => node.pause()?,
        Fault::Partition => cluster.set_isolated(master, true)?,
        Fault::Stop => drop(node.stop()?),
    }
    let resumed = run.await_progress();
    let pauses = [&run.acked, &run.done].map(|events| longest_pause(events, begun));
    let node = &mut cluster.processes.nodes[master];
    match fault {
        Fault::Kill | Fault::Stop => node.start()?,
        Fault::Pause => node.resume()?,
        Fault::Partition => cluster.set_isolated(master, false)?,
    }
    resumed.context("during the fault")?;
    // A node that was cut off rejects Redis and Sentinel clients until it reaches a majority.
    cluster.agreed_master(&[0, 1, 2])?;
    let master = cluster.leading_master(0)?;
    run.await_progress().context("after the fault")?;

    let mut redis = cluster.processes.nodes[master].redis()?;
    let stored = match redis.call(&["LRANGE", &format!("{prefix}:writes"), "0", "-1"])? {
        Reply::Array(items) => BTreeSet::from_iter(items.iter().map(Reply::text)),
        other => bail!("LRANGE: {other:?}"),
    };
    let acked = || run.acked.iter().map(|(_, number)| *number);
    let lost = Vec::from_iter(acked().filter(|it| !stored.contains(&it.to_string())));
    ensure!(lost.is_empty(), "acknowledged writes were lost: {lost:?}");
    // The queue is served in order.
    let done = BTreeSet::from_iter(run.done.iter().map(|(_, number)| *number));
    let lost_jobs = acked().filter(|it| Some(it) < done.last() && !done.contains(it));
    Ok((pauses[0], pauses[1], lost_jobs.count()))
}

/// Returns the longest interval between two events that ends after `since`, in seconds.
fn longest_pause(events: &[(Instant, u64)], since: Instant) -> f64 {
    let intervals = events.windows(2).filter(|pair| pair[1].0 > since);
    let longest = intervals.map(|pair| pair[1].0 - pair[0].0).max();
    longest.unwrap_or_default().as_secs_f64()
}

/// A running client with the events that it has reported. Dropping it kills its processes.
struct Run {
    child: Child,
    lines: Receiver<(Instant, String)>,
    acked: Vec<(Instant, u64)>,
    done: Vec<(Instant, u64)>,
}

impl Run {
    fn start(client: &Installed, sentinels: &str, prefix: &str) -> Result<Run> {
        let mut command = client.command("sentinel");
        command.env("SENTINELS", sentinels).env("PREFIX", prefix);
        // If this program is killed, the client exits because its output is closed.
        command.stdin(Stdio::null()).stdout(Stdio::piped());
        let mut child = command.process_group(0).spawn()?;
        let stdout = child.stdout.take().context("stdout is piped")?;
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            let mut lines = BufReader::new(stdout).lines().map_while(Result::ok);
            lines.try_for_each(|line| sender.send((Instant::now(), line)))
        });
        Ok(Run {
            child,
            lines,
            acked: Vec::new(),
            done: Vec::new(),
        })
    }

    /// Waits until [`STEADY_JOBS`] more jobs have been enqueued, and the last of them is done.
    fn await_progress(&mut self) -> Result<()> {
        while let Ok(line) = self.lines.try_recv() {
            self.record(line);
        }
        let (last, begun) = (self.acked.len() + STEADY_JOBS, Instant::now());
        loop {
            let (stranded, events) = match (self.acked.get(last), self.done.last()) {
                (Some((_, acked)), Some((_, done))) if done >= acked => return Ok(()),
                (Some(_), _) => ("worker", &self.done),
                (None, _) => ("producer", &self.acked),
            };
            let deadline = events.last().map_or(begun, |(at, _)| begun.max(*at)) + TIMEOUT;
            let line = deadline.checked_duration_since(Instant::now());
            let line = line.and_then(|left| self.lines.recv_timeout(left).ok());
            self.record(line.with_context(|| format!("the {stranded} is stranded"))?);
        }
    }

    fn record(&mut self, (at, line): (Instant, String)) {
        match line
            .split_once(' ')
            .map(|(event, number)| (event, number.parse()))
        {
            Some(("acked", Ok(number))) => self.acked.push((at, number)),
            Some(("done", Ok(number))) => self.done.push((at, number)),
            _ => {}
        }
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        if let Ok(group) = i32::try_from(self.child.id()) {
            let _ = killpg(Pid::from_raw(group), Signal::SIGKILL);
        }
        let _ = self.child.wait();
    }
}
