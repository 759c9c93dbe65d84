//! Completes a local read that waits for a round of heartbeats, or for a slow disk.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rkv_groups::local_reads::{Acquired, ColdKey};
use rkv_groups::{Driver, EncodedRequest, Failure};
use tokio::sync::oneshot;

use super::gateway::run_inline;
use super::local_reads;
use crate::clock::MonotonicClock;

/// After this time, the driver takes over a read whose fetch has not ended. If the disk hangs, it can
/// pass the read to another leader.
const FETCH_TIMEOUT_MS: u64 = 500;

/// A read that goes to the driver unless it can be served after its wait.
pub(super) struct DeferredRead<Done> {
    pub(super) driver: Arc<Driver>,
    pub(super) clock: MonotonicClock,
    pub(super) keyspace: String,
    pub(super) request: EncodedRequest,
    pub(super) until_ms: u64,
    pub(super) done: Done,
}

impl<Done: FnOnce(Result<Bytes, Failure>) + Send + 'static> DeferredRead<Done> {
    /// Fetches the read's key, and starts the read again as if it had just arrived.
    pub(super) async fn serve_after_fetch(self, key: ColdKey) {
        let (sender, fetched) = oneshot::channel();
        key.fetch(move || _ = sender.send(()));
        let timeout_ms = FETCH_TIMEOUT_MS.min(self.until_ms.saturating_sub(self.clock.now_ms()));
        // Without its fetch, the read misses again and goes to the driver.
        let _ = tokio::time::timeout(Duration::from_millis(timeout_ms), fetched).await;
        match (self.driver).acquire_read(self.clock.now_ms(), &self.keyspace, &self.request) {
            Some((acquired, guard)) => {
                run_inline(guard);
                self.serve(acquired, drop).await;
            }
            None => self.submit(),
        }
    }

    /// Serves the read once its leadership is confirmed. Passes its budget steps to `record_cost`.
    pub(super) async fn serve(mut self, acquired: Acquired, record_cost: impl FnOnce(u64)) {
        let read = match acquired {
            Acquired::Ready(read) => Some(read),
            Acquired::Waiting(mut wait) => {
                (&mut wait).await;
                wait.acquire(self.clock.now_ms())
            }
        };
        let Some(read) = read.filter(|_| !local_reads::is_suspended()) else {
            return self.submit();
        };
        match local_reads::serve(&self.driver, read, &mut self.request, record_cost) {
            Ok(replies) => (self.done)(Ok(replies)),
            Err(_) => self.submit(),
        }
    }

    fn submit(self) {
        (self.driver).ask(
            &self.keyspace,
            self.request,
            self.until_ms,
            Box::new(self.done),
        );
    }
}
