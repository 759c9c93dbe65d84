//! Releases each worker when its next operation is due.
//!
//! **Invariant:** the work of an open loop depends on its rate, not on its number of workers. Idle
//! workers form a queue. Only the first has a timer, and the others are not woken.

use std::io;
use std::time::{Duration, Instant};

use tokio::sync::Mutex;

use crate::alarm::Alarm;
use crate::schedule::{Schedule, Turn};

/// Maximum time until the first idle worker notices that the round was stopped.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A schedule, and the timer that its workers share.
#[derive(Debug)]
pub(crate) struct Pacer {
    pub(crate) schedule: Schedule,
    /// Present only in an open loop. The lock is fair, so the workers take turns.
    alarm: Option<Mutex<Alarm>>,
}

impl Pacer {
    /// Creates the pacer of `schedule`. Must be called within a runtime.
    pub(crate) fn new(schedule: Schedule) -> io::Result<Pacer> {
        let alarm = schedule.is_open().then(Alarm::new).transpose()?;
        Ok(Pacer {
            schedule,
            alarm: alarm.map(Mutex::new),
        })
    }

    /// Claims the next operation and waits until it is due. Returns `None` if the round ends first.
    pub(crate) async fn next(&self) -> io::Result<Option<Turn>> {
        let (schedule, now) = (&self.schedule, Instant::now());
        let Some(alarm) = &self.alarm else {
            return Ok(schedule.next(now));
        };
        if schedule.is_over(now) {
            return Ok(None);
        }
        // A backlog bypasses the queue, which would limit it to one thread.
        if let Some(turn) = schedule.another(now) {
            return Ok(Some(turn));
        }
        let alarm = alarm.lock().await;
        let Some(turn) = schedule.next(Instant::now()) else {
            return Ok(None);
        };
        loop {
            let now = Instant::now();
            if schedule.is_over(now) {
                return Ok(None);
            }
            if now >= turn.from {
                return Ok(Some(turn));
            }
            alarm.wait(turn.from.min(now + STOP_CHECK_INTERVAL)).await?;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::pin::pin;
    use std::sync::Arc;

    use tokio::task::JoinSet;

    use super::*;
    use crate::plan::{Mode, RunLength};

    #[tokio::test]
    async fn queued_workers_sleep_until_the_round_is_stopped() {
        const WORKERS: usize = 100;
        let begin = Instant::now() + Duration::from_secs(3600);
        let schedule = Schedule::new(begin, Duration::ZERO, RunLength::Count(1000), Mode::Rate(1));
        let pacer = Arc::new(Pacer::new(schedule).unwrap());
        let mut workers = JoinSet::new();
        for _ in 0..WORKERS {
            let pacer = pacer.clone();
            workers.spawn(async move {
                let mut polls = 0;
                let mut next = pin!(pacer.next());
                let counted = poll_fn(|cx| {
                    polls += 1;
                    next.as_mut().poll(cx)
                });
                assert_eq!(counted.await.unwrap(), None);
                polls
            });
        }
        tokio::time::sleep(STOP_CHECK_INTERVAL + Duration::from_millis(20)).await;
        pacer.schedule.stop(Instant::now());
        let polls = workers.join_all().await;
        let woken = polls.iter().filter(|polls| **polls > 2);
        assert!(woken.count() <= 1, "{polls:?}");
    }
}
