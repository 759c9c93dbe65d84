//! Tasks that increment a handler's counters, without request IDs. No call may fail.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use anyhow::{Result, ensure};
use parking_lot::Mutex;
use rkv_client::Vnodes;
use rkv_ct::processes::eventually;
use tokio::task::JoinSet;

use super::cluster::ActorCluster;
use super::counters::Counter;

const TASKS: usize = 16;
/// Few enough that the tasks contend, and enough that each change moves a counter.
const KEYS: [&str; 4] = ["a", "b", "c", "d"];
/// The tasks continue up to this number of failures, so that a run also shows lost updates.
const MAX_ERRORS: usize = 200;

#[derive(Default)]
struct Progress {
    is_stopping: AtomicBool,
    acknowledged: AtomicU64,
    errors: Mutex<Vec<rkv_client::Error>>,
}

impl Progress {
    fn total(&self) -> u64 {
        self.acknowledged.load(Ordering::Relaxed)
    }
}

pub(super) struct Increments {
    progress: Arc<Progress>,
    tasks: JoinSet<()>,
}

impl Increments {
    pub(super) fn start(cluster: &ActorCluster) -> Result<Increments> {
        let progress = Arc::<Progress>::default();
        let mut tasks = JoinSet::new();
        for key in KEYS.into_iter().cycle().take(TASKS) {
            // Separate clients learn of a change at different times.
            let counter = cluster.connect()?.vnodes("counter");
            let task = increment(counter, key, progress.clone());
            tasks.spawn_on(task, cluster.runtime.handle());
        }
        Ok(Increments { progress, tasks })
    }

    /// Waits for further increments, and returns their total number.
    pub(super) fn await_progress(&self) -> Result<u64> {
        let target = self.progress.total() + TASKS as u64;
        eventually("further increments", || self.progress.total() >= target)?;
        Ok(self.progress.total())
    }

    /// Stops the tasks, and compares the counters with the number of acknowledged increments.
    pub(super) fn expect_exact_sum(self, cluster: &ActorCluster) -> Result<()> {
        self.progress.is_stopping.store(true, Ordering::Relaxed);
        cluster.runtime.block_on(self.tasks.join_all());
        let counter = cluster.connect()?.vnodes::<Counter>("counter");
        let mut sum = 0;
        for key in KEYS {
            sum += cluster.runtime.block_on(counter.call(key, 0))?;
        }
        let total = self.progress.total();
        let errors = self.progress.errors.lock();
        ensure!(
            sum == total && errors.is_empty(),
            "the sum is {sum} after {total} increments and these failures: {errors:?}"
        );
        Ok(())
    }
}

async fn increment(counter: Vnodes<Counter>, key: &str, progress: Arc<Progress>) {
    while !progress.is_stopping.load(Ordering::Relaxed) {
        if let Err(error) = counter.call(key, 1).await {
            println!("failed to increment {key}: {error}");
            let mut errors = progress.errors.lock();
            errors.push(error);
            progress
                .is_stopping
                .fetch_or(errors.len() >= MAX_ERRORS, Ordering::Relaxed);
            continue;
        }
        progress.acknowledged.fetch_add(1, Ordering::Relaxed);
    }
}
