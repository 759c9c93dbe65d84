//! One seeded run: all workloads at once under faults and membership changes, then the checks.

use std::sync::atomic::Ordering;
use std::thread::{Scope, ScopedJoinHandle};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};

use super::client::{Client, Shared};
use super::cluster::Cluster;
use super::history::{Anomaly, Op};
use super::queue::Queue;
use super::sandbox::Sandbox;
use super::{append, lock, nemesis, queue, workloads};
use crate::chaos::waiting::{SLOW_POLL, holds_within, within};

const FAULT_DURATION: Duration = Duration::from_secs(26);
/// How long the healed cluster may take to serve a request, and consumers to drain the queues.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(20);
const APPEND_CLIENTS: usize = 5;
const LOCK_CLIENTS: usize = 4;
/// The BLPOP timeouts of each queue's consumers. A consumer that blocks indefinitely has a queue to
/// itself, because another would take the elements that it strands.
const CONSUMER_TIMEOUTS_MS: [&[u32]; 5] = [&[0], &[0], &[0], &[300], &[100, 1_000, 2_000]];
/// A run with fewer successful operations of a workload shows too little to pass.
const MIN_OPERATIONS: usize = 10;

type Task<'scope, T> = ScopedJoinHandle<'scope, Result<T>>;

struct Histories {
    transactions: Vec<append::Transaction>,
    queues: Vec<Queue>,
    leases: Vec<lock::Lease>,
}

/// Runs one seed on a new cluster, and returns a summary. Fails with the anomaly and the faults.
pub fn run(sandbox: &Sandbox, members: usize, seed: u64) -> Result<String> {
    let cluster = Cluster::start(sandbox, members, 1)?;
    let shared = Shared::new(&cluster, members, seed);
    let histories = std::thread::scope(|scope| {
        let histories = record(scope, &shared);
        shared.is_stopping.store(true, Ordering::Relaxed);
        shared.is_over.store(true, Ordering::Relaxed);
        histories
    });
    cluster
        .nodes
        .iter()
        .try_for_each(crate::admin::expect_no_panic)?;
    let summary = histories.and_then(|histories| histories.check());
    summary.with_context(|| format!("after these faults:\n{}", shared.events()))
}

fn join<T>(task: Task<'_, T>) -> Result<T> {
    task.join().map_err(|_| anyhow!("a client panicked"))?
}

fn join_all<T>(tasks: Vec<Task<'_, Vec<T>>>) -> Result<Vec<T>> {
    let histories: Result<Vec<_>> = tasks.into_iter().map(join).collect();
    Ok(histories?.into_iter().flatten().collect())
}

/// Repeats an operation until it succeeds, and records every attempt.
fn until_ok<T>(history: &mut Vec<Op<T>>, mut attempt: impl FnMut() -> Result<Op<T>>) -> Result<()> {
    let succeeded = within(RECOVERY_TIMEOUT, SLOW_POLL, || match attempt() {
        Ok(op) => {
            let is_ok = op.is_ok();
            history.push(op);
            is_ok.then_some(Ok(()))
        }
        Err(error) => Some(Err(error)),
    });
    succeeded.context("the healed cluster serves no requests")?
}

fn record<'scope>(
    scope: &'scope Scope<'scope, '_>,
    shared: &'scope Shared<'scope>,
) -> Result<Histories> {
    // Streams 0 and 1 are the nemesis's.
    let mut stream = 1;
    let mut client = || {
        stream += 1;
        Client::new(shared, stream)
    };
    let (mut appenders, mut lockers, mut producers, mut consumers) =
        (vec![], vec![], vec![], vec![]);
    for client in std::iter::repeat_with(&mut client).take(APPEND_CLIENTS) {
        appenders.push(scope.spawn(|| workloads::append(client)));
    }
    for client in std::iter::repeat_with(&mut client).take(LOCK_CLIENTS) {
        lockers.push(scope.spawn(|| workloads::lock(client)));
    }
    for (queue, timeouts) in CONSUMER_TIMEOUTS_MS.into_iter().enumerate() {
        let producer = client();
        producers.push(scope.spawn(move || workloads::produce(producer, queue)));
        let consume = |timeout: &'static u32| {
            let consumer = client();
            scope.spawn(move || workloads::consume(consumer, queue, *timeout))
        };
        consumers.push(timeouts.iter().map(consume).collect::<Vec<_>>());
    }
    let faults = scope.spawn(|| nemesis::inject_faults(shared));
    let changes = scope.spawn(|| nemesis::change_members(shared));
    holds_within(FAULT_DURATION, SLOW_POLL, || faults.is_finished());
    shared.is_stopping.store(true, Ordering::Relaxed);
    join(faults)?;
    shared.log("healed");
    let member = join(changes)?;

    let mut last = client();
    let mut transactions = join_all(appenders)?;
    until_ok(&mut transactions, || workloads::read_all_lists(&mut last))?;
    let mut queues = Vec::new();
    for (number, producer) in producers.into_iter().enumerate() {
        let mut pushes = join(producer)?;
        // Every blocked consumer must still be woken by a push.
        until_ok(&mut pushes, || workloads::push(&mut last, number))?;
        queues.push(Queue {
            pushes,
            ..Queue::default()
        });
    }
    let mut drained = Ok(());
    holds_within(RECOVERY_TIMEOUT, SLOW_POLL, || {
        drained = queues
            .iter_mut()
            .enumerate()
            .try_for_each(|(number, queue)| {
                let command = ["LRANGE", &format!("queue{number}"), "0", "-1"];
                queue.remaining = workloads::elements(&shared.cluster.retry(member, &command)?)?;
                anyhow::Ok(())
            });
        drained.is_err() || queues.iter().all(|queue| queue.remaining.is_empty())
    });
    drained?;
    // Replies with the last elements may still be in transit.
    std::thread::sleep(Duration::from_secs(2));
    shared.is_over.store(true, Ordering::Relaxed);
    for (queue, consumers) in queues.iter_mut().zip(consumers) {
        queue.pops = join_all(consumers)?;
        queue.has_blocked_consumer = true;
    }
    Ok(Histories {
        transactions,
        queues,
        leases: join_all(lockers)?,
    })
}

impl Histories {
    fn check(&self) -> Result<String> {
        let verdict = |name: &str, result: Result<(), Anomaly>| {
            result.map_err(|it| anyhow!("{name}: {}: {}", it.kind, it.evidence))
        };
        verdict("transactions", append::check(&self.transactions))?;
        verdict("lock", lock::check(&self.leases))?;
        for (number, queue) in self.queues.iter().enumerate() {
            verdict(&format!("queue{number}"), queue::check(queue))?;
        }
        let committed = self.transactions.iter().filter(|it| it.is_ok()).count();
        let pops = self.queues.iter().flat_map(|queue| &queue.pops);
        let delivered = pops.filter(|pop| pop.value.is_some()).count();
        let (transactions, leases) = (self.transactions.len(), self.leases.len());
        let summary = format!(
            "{committed} of {transactions} transactions committed, {delivered} elements delivered, {leases} leases"
        );
        ensure!(
            committed.min(delivered).min(leases) >= MIN_OPERATIONS,
            "too few operations: {summary}"
        );
        Ok(summary)
    }
}
