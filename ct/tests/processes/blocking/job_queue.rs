//! A steady producer and blocked workers, which reconnect when their node goes away.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Result, ensure};
use rkv_client::Client;
use rkv_ct::processes::{Node, Redis, Reply, eventually};
use tokio::runtime::Runtime;

const REDIS_WORKERS: usize = 42;
const RUST_WORKERS: usize = 8;
/// The pause between two jobs, and before a client reconnects.
const INTERVAL: Duration = Duration::from_millis(10);
/// Enough jobs for every worker to get one.
const JOBS_PER_CYCLE: usize = REDIS_WORKERS + RUST_WORKERS;
/// The job that ends a worker.
const STOP: &str = "stop";

/// The fate of the jobs, which are numbered from 1.
#[derive(Default)]
struct Ledger {
    /// The jobs that have been sent, and that no worker has received.
    outstanding: BTreeSet<u64>,
    acknowledged: BTreeSet<u64>,
    received: usize,
    /// The jobs that were received twice or never sent, and unexpected replies.
    anomalies: Vec<String>,
}

#[derive(Default)]
struct Shared {
    ports: Vec<u16>,
    ledger: Mutex<Ledger>,
    is_stopping: AtomicBool,
}

impl Shared {
    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().expect("a client panicked")
    }

    fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    /// Records a job that a worker has received. Returns whether the worker continues.
    fn receive(&self, job: &str) -> bool {
        let mut ledger = self.ledger();
        ledger.received += 1;
        if job != STOP && !job.parse().is_ok_and(|it| ledger.outstanding.remove(&it)) {
            ledger.anomalies.push(job.to_owned());
        }
        job != STOP
    }

    /// Connects to the next node that is up, in turn; `None` if the test has ended.
    fn connect(&self, node: &mut usize) -> Option<Redis> {
        loop {
            *node += 1;
            match Redis::connect(self.ports[*node % self.ports.len()]) {
                Ok(redis) => return Some(redis),
                Err(_) if self.is_stopping() => return None,
                Err(_) => thread::sleep(INTERVAL),
            }
        }
    }

    fn produce(&self) {
        let (mut node, mut job) = (0, 0);
        while let Some(mut redis) = self.connect(&mut node) {
            loop {
                if self.is_stopping() {
                    return;
                }
                job += 1;
                self.ledger().outstanding.insert(job);
                let reply = redis.call(&["RPUSH", "jobs", &job.to_string()]);
                thread::sleep(INTERVAL);
                match reply {
                    Ok(Reply::Integer(_)) => self.ledger().acknowledged.insert(job),
                    _ => break,
                };
            }
        }
    }

    fn work(&self, mut node: usize) {
        while let Some(mut redis) = self.connect(&mut node) {
            // Moving on after a few jobs gives a restarted node workers again.
            for _ in 0..3 {
                match redis.call(&["BLPOP", "jobs", "0"]) {
                    Ok(Reply::Array(popped)) if self.receive(&popped[1].text()) => {}
                    Ok(Reply::Array(_)) => return,
                    Ok(reply) if !reply.text().starts_with("LOADING") => {
                        self.ledger().anomalies.push(format!("{reply:?}"));
                    }
                    _ => break,
                }
            }
            thread::sleep(INTERVAL);
        }
    }

    async fn work_in_rust(&self, redis: rkv_client::redis::Redis) {
        loop {
            let popped = redis.command(("BLPOP", "jobs", 0)).await;
            let job = popped
                .as_ref()
                .ok()
                .and_then(|it| it.as_array()?[1].as_str());
            match job {
                Some(job) if self.receive(job) => {}
                Some(_) => return,
                None => tokio::time::sleep(INTERVAL).await,
            }
        }
    }
}

/// The clients of the list `jobs` in database 0 of a standalone cluster.
pub(super) struct JobQueue {
    shared: Arc<Shared>,
    producer: JoinHandle<()>,
    workers: Vec<JoinHandle<()>>,
    rust_workers: Vec<tokio::task::JoinHandle<()>>,
    _runtime: Runtime,
}

impl JobQueue {
    pub(super) fn start(nodes: &[Node]) -> Result<JobQueue> {
        let shared = Arc::new(Shared {
            ports: nodes.iter().map(|node| node.redis).collect(),
            ..Shared::default()
        });
        let runtime = Runtime::new()?;
        let seeds = Vec::from_iter(nodes.iter().map(Node::peer_address));
        let client = runtime.block_on(Client::builder().seeds(seeds).build())?;
        let rust_worker = |_| {
            let (shared, redis) = (shared.clone(), client.keyspace("redis-0").redis());
            runtime.spawn(async move { shared.work_in_rust(redis).await })
        };
        let worker = |number| {
            let shared = shared.clone();
            thread::spawn(move || shared.work(number))
        };
        let producer = shared.clone();
        Ok(JobQueue {
            rust_workers: (0..RUST_WORKERS).map(rust_worker).collect(),
            workers: (0..REDIS_WORKERS).map(worker).collect(),
            producer: thread::spawn(move || producer.produce()),
            shared,
            _runtime: runtime,
        })
    }

    /// Waits until the workers have received some more jobs.
    pub(super) fn await_progress(&self) -> Result<()> {
        let received = || self.shared.ledger().received;
        let before = received();
        // Each job has its own timeout, because they are slow on a busy host.
        (1..=JOBS_PER_CYCLE)
            .try_for_each(|jobs| eventually("a job to be received", || received() >= before + jobs))
    }

    /// Returns the jobs that have been sent and not received.
    pub(super) fn outstanding(&self) -> BTreeSet<u64> {
        self.shared.ledger().outstanding.clone()
    }

    /// Lets the workers empty the queue. Returns the acknowledged jobs that none has received.
    pub(super) fn finish(self) -> Result<BTreeSet<u64>> {
        self.shared.is_stopping.store(true, Ordering::Relaxed);
        eventually("the producer to end", || self.producer.is_finished())?;
        let mut push = vec!["RPUSH", "jobs"];
        // Some are spare, because a worker that never ends would hide the list of lost jobs.
        push.extend([STOP; 2 * JOBS_PER_CYCLE]);
        Redis::connect(self.shared.ports[0])?.call(&push)?;
        eventually("the workers to end", || {
            self.workers.iter().all(JoinHandle::is_finished)
                && self.rust_workers.iter().all(|it| it.is_finished())
        })?;
        let ledger = self.shared.ledger();
        ensure!(ledger.anomalies.is_empty(), "{:?}", ledger.anomalies);
        println!("{} jobs were acknowledged", ledger.acknowledged.len());
        Ok(&ledger.outstanding & &ledger.acknowledged)
    }
}

impl Drop for JobQueue {
    fn drop(&mut self) {
        self.shared.is_stopping.store(true, Ordering::Relaxed);
    }
}
