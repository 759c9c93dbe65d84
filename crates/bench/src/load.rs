//! Preloads the keys that a run needs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::driver::{Call, Connection, Failed, Target};
use crate::keys::Key;
use crate::plan::{BenchError, Driver, Plan};
use crate::values::Pool;

/// Minimum number of loader tasks, so that loading is fast even for a run with one worker.
const MIN_LOADERS: usize = 16;
/// Number of SET commands per write.
const REDIS_BATCH: u64 = 64;
/// Maximum attempts per put.
const MAX_ATTEMPTS: usize = 5;

/// Writes a random value to every key that the plan's operations expect to exist.
pub(crate) async fn load(plan: &Plan, target: &Target, pool: &Pool) -> Result<(), BenchError> {
    let next = Arc::new(AtomicU64::new(0));
    let mut loaders = JoinSet::new();
    for number in 0..plan.workers.max(MIN_LOADERS) {
        let loader = Loader {
            plan: plan.clone(),
            connection: target.connection(number).await?,
            pool: pool.clone(),
            rng: plan.seed.rng(u32::MAX, number as u32),
            next: next.clone(),
        };
        loaders.spawn(loader.run());
    }
    while let Some(joined) = loaders.join_next().await {
        let loaded =
            joined.map_err(|error| BenchError::Failed(format!("loader task failed: {error}")))?;
        loaded.map_err(|failed| {
            BenchError::Failed(format!("failed to preload keys: {}", failed.message))
        })?;
    }
    Ok(())
}

struct Loader {
    plan: Plan,
    connection: Connection,
    pool: Pool,
    rng: ChaCha8Rng,
    next: Arc<AtomicU64>,
}

impl Loader {
    async fn run(mut self) -> Result<(), Failed> {
        let count = self.plan.keys.count();
        let batch_size = match self.plan.driver {
            Driver::Redis => REDIS_BATCH,
            Driver::Native | Driver::Quorum | Driver::Strong | Driver::Service => 1,
        };
        loop {
            let first = self.next.fetch_add(batch_size, Ordering::Relaxed);
            if first >= count {
                return Ok(());
            }
            let numbers = first..(first + batch_size).min(count);
            let calls: Vec<Call> = numbers.map(|number| self.call(number)).collect();
            self.put(&calls).await?;
        }
    }

    fn call(&mut self, number: u64) -> Call {
        let value_ref = self.plan.values.sample(&mut self.rng);
        Call {
            key: Key::of(number),
            put: Some(self.pool.value(value_ref)),
        }
    }

    /// Writes `calls`, retrying on failure. Loading a key twice is harmless.
    async fn put(&mut self, calls: &[Call]) -> Result<(), Failed> {
        let mut attempt = 1;
        loop {
            let limit: Duration = self.plan.timeout * 2;
            let put = timeout(limit, put_once(&mut self.connection, calls)).await;
            let put = put.unwrap_or_else(|_| Err(Failed::new("timeout", "request timed out")));
            match put {
                Err(_) if attempt < MAX_ATTEMPTS => self.connection.abandon(),
                result => return result,
            }
            attempt += 1;
        }
    }
}

async fn put_once(connection: &mut Connection, calls: &[Call]) -> Result<(), Failed> {
    connection.send(calls).await?;
    let mut put = Ok(());
    for call in calls {
        let reply = connection.reply(call).await;
        put = put.and(reply.map(drop));
    }
    put
}
