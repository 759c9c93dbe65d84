//! Keeps a copy of a keyspace's strings from a watch alone.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;
use rkv_client::Client;
use rkv_client::changes::Change;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use super::retry;
use crate::pending_unless;

/// The prefix of the watched keys.
pub(super) const PREFIX: &str = "key:";
const RECONNECT_INTERVAL: Duration = Duration::from_secs(5);

/// Values by key.
pub(super) type Contents = BTreeMap<Bytes, Bytes>;

pub(super) struct Watcher {
    copy: Arc<Mutex<Contents>>,
    /// Ends only with an error.
    task: JoinHandle<Result<()>>,
}

impl Watcher {
    /// Starts with an empty copy. With `reconnects`, it regularly resumes on a new connection.
    pub(super) fn start(runtime: &Runtime, client: &Client, reconnects: bool) -> Result<Watcher> {
        let changes = client.changes().prefix(PREFIX);
        let mut stream = retry(|| Ok(runtime.block_on(changes.start())?))?;
        let copy = Arc::<Mutex<Contents>>::default();
        let (shared, mut connected_at) = (copy.clone(), Instant::now());
        let task = runtime.spawn(async move {
            loop {
                let batch = match stream.try_next().await {
                    Err(error) if error.is_retryable() => {
                        eprintln!("a watch failed to read: {error}");
                        continue;
                    }
                    result => result?.context("the stream ended")?,
                };
                for change in batch.changes {
                    match change {
                        Change::Put {
                            key,
                            value: Some(value),
                        } => shared.lock().insert(key, value),
                        Change::Delete(key) => shared.lock().remove(&key),
                        other => bail!("unexpected change: {other:?}"),
                    };
                }
                if reconnects && connected_at.elapsed() >= RECONNECT_INTERVAL {
                    match changes.after(batch.token).await {
                        // The old stream continues at the same position.
                        Err(error) if error.is_retryable() => {
                            eprintln!("a watch failed to resume: {error}");
                        }
                        result => stream = result?,
                    }
                    connected_at = Instant::now();
                }
            }
        });
        Ok(Watcher { copy, task })
    }

    /// Waits until the copy equals `expected`.
    pub(super) fn verify(&mut self, expected: &Contents) -> Result<()> {
        retry(|| {
            if let Some(result) = (&mut self.task).now_or_never() {
                bail!("a watch failed: {result:?}");
            }
            let copy = self.copy.lock();
            let mut keys = expected.keys().chain(copy.keys());
            let wrong = keys.find(|key| copy.get(*key) != expected.get(*key));
            pending_unless!(wrong.is_none(), "a watcher's copy differs in {wrong:?}");
            Ok(())
        })
    }
}
