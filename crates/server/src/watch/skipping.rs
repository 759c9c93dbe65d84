//! Decides when the tail of a log with several shards may lag behind records that wake no watch.
//!
//! Reading such a log in order costs each shard a commit. While the tail *skips*, it only peeks at
//! the shards, and reads in order once a record matches a filter, or after [`MAX_LAG`].

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

/// Maximum duration of one skip.
const MAX_LAG: Duration = Duration::from_secs(1);
/// A watch that waits for less needs the tail to be current, or would read the log itself.
const MIN_WAIT: Duration = Duration::from_millis(1_500);
/// How long the tail stays current after such a wait.
const HOLD: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Skipping {
    not_before: Option<Instant>,
    interrupt: Arc<Notify>,
}

impl Skipping {
    /// Returns a wait that ends with the next skip, or `None` if the tail must not skip now.
    pub(super) fn begin(&self, now: Instant) -> Option<impl Future<Output = ()> + use<>> {
        if self.not_before.is_some_and(|not_before| now < not_before) {
            return None;
        }
        let interrupt = self.interrupt.clone();
        Some(async move { drop(tokio::time::timeout(MAX_LAG, interrupt.notified()).await) })
    }

    /// Ends the current or next skip, because a new filter may match a record that it has passed.
    pub(super) fn interrupt(&self) {
        self.interrupt.notify_one();
    }

    /// Records that a watch waits from `now` until `deadline`.
    pub(super) fn watch_waits(&mut self, now: Instant, deadline: Instant) {
        if deadline < now + MIN_WAIT {
            self.not_before = Some(now + HOLD);
            self.interrupt();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn short_wait_ends_a_skip_and_prevents_the_next() {
        let (mut skipping, now) = (Skipping::default(), Instant::now());
        let mut skip = Box::pin(skipping.begin(now).unwrap());
        skipping.watch_waits(now, now + MIN_WAIT);
        assert!(skipping.begin(now).is_some());
        skipping.watch_waits(now, now + MAX_LAG);
        assert!(skip.as_mut().now_or_never().is_some());
        assert!(skipping.begin(now + HOLD / 2).is_none());
        assert!(skipping.begin(now + HOLD).is_some());
    }
}
