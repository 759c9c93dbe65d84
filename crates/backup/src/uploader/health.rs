//! Retries the requests of a keyspace's backup, and passes their errors to the node's monitor.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rkv_server::Strong;

use crate::CONSUMER;

pub(crate) const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A job with its own error, which the success of another must not clear.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Job {
    Segments,
    Acknowledgements,
    Bases,
    Catalogs,
    Retention,
    /// Having a recent base. Its lack is normal for a while, so it is not logged.
    Coverage,
}

/// The errors of one keyspace's jobs.
pub(crate) struct Health {
    strong: Arc<Strong>,
    keyspace: String,
    errors: Mutex<BTreeMap<Job, String>>,
}

impl Health {
    /// Also clears the report of an earlier uploader.
    pub(crate) fn new(strong: Arc<Strong>, keyspace: String) -> Health {
        strong
            .consumer_health()
            .update(CONSUMER, &keyspace, |it| *it = Default::default());
        Health {
            strong,
            keyspace,
            errors: Mutex::default(),
        }
    }

    /// Records the result of a request, and returns its value. Logs the first of a run of errors.
    pub(crate) fn record<T>(&self, job: Job, result: Result<T, impl Display>) -> Option<T> {
        let (mut errors, keyspace) = (self.errors.lock(), &self.keyspace);
        match &result {
            Ok(_) => drop(errors.remove(&job)),
            Err(error) => {
                if errors.insert(job, error.to_string()).is_none() && job != Job::Coverage {
                    tracing::warn!(%keyspace, ?job, "continuous backup failed: {error}; retrying");
                }
            }
        }
        let first = errors.values().next().cloned();
        self.strong
            .consumer_health()
            .update(CONSUMER, keyspace, |it| it.error = first);
        result.ok()
    }

    /// Repeats a request until it succeeds.
    pub(crate) async fn retry<T, E: Display, F: Future<Output = Result<T, E>>>(
        &self,
        job: Job,
        request: impl Fn() -> F,
    ) -> T {
        loop {
            if let Some(value) = self.record(job, request().await) {
                return value;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    pub(crate) fn set_activity(&self, activity: Option<String>) {
        self.strong
            .consumer_health()
            .update(CONSUMER, &self.keyspace, |it| it.activity = activity);
    }
}
