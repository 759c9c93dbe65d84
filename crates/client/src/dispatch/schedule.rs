//! Decides when an attempt without a reply reports that, and when it also tries the next node.

use std::time::Duration;

use tokio::time::Instant;

use super::REPLY_MARGIN;

/// Delay after which an idempotent request is also sent to a second node, even if the first is not
/// silent.
const HEDGE_AFTER: Duration = Duration::from_millis(500);
/// Interval at which a request reports that it is overdue, until [`HEDGE_AFTER`] has passed.
const OVERDUE_INTERVAL: Duration = Duration::from_millis(25);

/// Whether a pending request may also be sent to another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Resend {
    /// A write without a session. Both copies could be applied, with another client's write between
    /// them.
    Never,
    /// An idempotent request is hedged once: when its node is silent, or after [`HEDGE_AFTER`].
    Hedge,
    /// Like `Hedge`, but silence does not suffice, because the copy that loses has a lasting cost.
    HedgeLate,
    /// A write in a session is sent again at this interval.
    Every(Duration),
}

/// The timers of one attempt.
#[derive(Debug)]
pub(super) struct Schedule {
    resend: Resend,
    resend_at: Option<Instant>,
    report_at: Option<Instant>,
    until: Instant,
}

impl Schedule {
    /// Starts an attempt at `now`, whose deadline is `until`.
    pub(super) fn new(resend: Resend, now: Instant, until: Instant) -> Schedule {
        let resend_at = match resend {
            Resend::Never => None,
            Resend::Hedge | Resend::HedgeLate => Some(now + HEDGE_AFTER),
            Resend::Every(interval) => Some(now + interval),
        };
        Schedule {
            resend,
            resend_at,
            report_at: Some(now + OVERDUE_INTERVAL),
            until,
        }
    }

    /// Returns the time of the next [`step`](Self::step), or the deadline if that is earlier.
    pub(super) fn next_step_at(&self) -> Instant {
        let times = self.resend_at.into_iter().chain(self.report_at);
        times.fold(self.until, Instant::min)
    }

    /// Advances to `now`, while the request has been pending since `sent`. Returns whether to send
    /// it to the next node too.
    pub(super) fn step(&mut self, now: Instant, sent: Instant, is_node_silent: bool) -> bool {
        self.report_at = (now < sent + HEDGE_AFTER).then(|| now + OVERDUE_INTERVAL);
        let is_due = self.resend_at.is_some_and(|at| at <= now);
        let is_early = is_node_silent && self.resend == Resend::Hedge;
        match self.resend {
            Resend::Hedge | Resend::HedgeLate if is_due || is_early => {
                self.resend = Resend::Never;
                self.resend_at = None;
                true
            }
            Resend::Every(interval) if is_due => {
                self.resend_at = Some(now + interval).filter(|at| *at + REPLY_MARGIN < self.until);
                true
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the times at which a request with a timeout of 3 s is resent, if its node is silent
    /// from `silent_from_ms` on.
    fn resends_ms(resend: Resend, silent_from_ms: u128) -> Vec<u128> {
        let start = Instant::now();
        let until = start + Duration::from_secs(3);
        let mut schedule = Schedule::new(resend, start, until);
        let mut times_ms = Vec::new();
        while schedule.next_step_at() < until {
            let now = schedule.next_step_at();
            let elapsed_ms = (now - start).as_millis();
            if schedule.step(now, start, elapsed_ms >= silent_from_ms) {
                times_ms.push(elapsed_ms);
            }
        }
        times_ms
    }

    #[test]
    fn read_is_hedged_once_and_early_only_if_its_node_is_silent() {
        assert_eq!(resends_ms(Resend::Hedge, 46), [50]);
        assert_eq!(resends_ms(Resend::Hedge, u128::MAX), [500]);
        assert_eq!(resends_ms(Resend::HedgeLate, 46), [500]);
    }

    #[test]
    fn silence_does_not_resend_a_write() {
        assert!(resends_ms(Resend::Never, 0).is_empty());
        let in_session = Resend::Every(Duration::from_secs(1));
        assert_eq!(resends_ms(in_session, 0), [1_000, 2_000]);
    }
}
