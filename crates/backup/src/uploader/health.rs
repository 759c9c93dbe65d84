//! Retries the requests of a keyspace's backup, and passes their errors to the node's monitor.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::host::Host;

pub(crate) const RETRY_DELAY_MS: u64 = 1_000;

/// A job with its own error, which the success of another must not clear.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Job {
    Segments,
    Acknowledgements,
    Bases,
    Heartbeat,
    Catalogs,
    Retention,
    /// Having a recent base. Its lack is normal for a while, so it is not logged.
    Coverage,
}

/// The errors of one keyspace's jobs.
pub(crate) struct Health {
    host: Arc<dyn Host>,
    keyspace: String,
    errors: Mutex<BTreeMap<Job, String>>,
}

impl Health {
    /// Also clears the report of an earlier uploader.
    pub(crate) fn new(host: Arc<dyn Host>, keyspace: String) -> Health {
        host.report_error(&keyspace, None);
        host.report_activity(&keyspace, None);
        Health {
            host,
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
        self.host
            .report_error(keyspace, errors.values().next().cloned());
        result.ok()
    }

    /// Forgets the error of a job that has ended.
    pub(crate) fn clear(&self, job: Job) {
        self.record(job, Ok::<_, &str>(()));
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
            self.host.sleep(RETRY_DELAY_MS).await;
        }
    }

    pub(crate) fn set_activity(&self, activity: Option<String>) {
        self.host.report_activity(&self.keyspace, activity);
    }
}
