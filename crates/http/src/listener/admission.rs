//! Limits the number of connections, and makes room for a new one by closing the oldest.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, timeout_at};

/// The time for which a new connection is left open, so that its first request can arrive.
const MIN_AGE: Duration = Duration::from_millis(500);
/// The time after which the next connection is closed too, because the last one is not idle.
const CLOSE_INTERVAL: Duration = Duration::from_millis(10);

/// A connection's permit, and the signal to close it after its current response.
pub(super) type Admitted = (OwnedSemaphorePermit, watch::Receiver<bool>);

/// The connections of one listener.
pub(super) struct Admission {
    permits: Arc<Semaphore>,
    limit: usize,
    /// Those that have not been told to close, oldest first. Some may have ended.
    open: VecDeque<(Instant, watch::Sender<bool>)>,
}

impl Admission {
    pub(super) fn new(limit: usize) -> Admission {
        Admission {
            permits: Arc::new(Semaphore::new(limit)),
            limit,
            open: VecDeque::new(),
        }
    }

    /// Waits until there is room for one more connection.
    pub(super) async fn admit(&mut self) -> Admitted {
        if self.open.len() >= self.limit {
            self.open.retain(|(_, close)| !close.is_closed());
        }
        let permit = loop {
            if self.permits.available_permits() == 0
                && self
                    .open
                    .front()
                    .is_some_and(|(since, _)| since.elapsed() >= MIN_AGE)
                && let Some((_, close)) = self.open.pop_front()
            {
                close.send_replace(true);
            }
            let permit = self.permits.clone().acquire_owned();
            if let Ok(permit) = timeout_at(Instant::now() + CLOSE_INTERVAL, permit).await {
                break permit.expect("the semaphore is never closed");
            }
        };
        let (close, is_closing) = watch::channel(false);
        self.open.push_back((Instant::now(), close));
        (permit, is_closing)
    }

    pub(super) fn close_all(&mut self) {
        for (_, close) in self.open.drain(..) {
            close.send_replace(true);
        }
    }
}
