use ClockSource::{Agreed, LowerBound, Unconfirmed};

use super::*;

const START_MS: u64 = 1_700_000_000_000;
const HOUR: i64 = 3_600_000;
const DAY: i64 = 24 * HOUR;

/// A replica whose entries are applied at once. True time is `START_MS + now`.
struct Replica {
    timeline: Timeline,
    log: LogState,
    now: u64,
}

impl Replica {
    /// Opens a replica whose last entry is `age_ms` behind true time.
    fn open(age_ms: i64, offset_ms: i64) -> Replica {
        let log = LogState {
            time_ms: START_MS.saturating_add_signed(-age_ms),
            clock: LoggedClock {
                offset_ms,
                is_detached: false,
            },
            is_machine: false,
        };
        let timeline = Timeline::default();
        Replica {
            timeline,
            log,
            now: 0,
        }
    }

    fn leading(mut self) -> Replica {
        self.timeline.lead(self.now);
        self
    }

    /// Passes a second and a reading that is `error_ms` ahead. Returns how far the log time is
    /// ahead of true time.
    fn read(&mut self, source: ClockSource, error_ms: i64) -> i64 {
        self.now += 1_000;
        self.log.time_ms += 1_000;
        self.timeline.set_reading(Some(ClockReading {
            at_ms: self.now,
            unix_ms: (START_MS + self.now).saturating_add_signed(error_ms),
            source,
        }));
        let time_ms = self.timeline.step(self.now, self.log);
        self.log.time_ms = self.log.time_ms.max(time_ms.unwrap_or(0));
        if let Some(clock) = self.timeline.unlogged() {
            self.timeline.has_appended(clock);
            self.log.clock = clock;
        }
        self.log.time_ms.cast_signed() - (START_MS + self.now).cast_signed()
    }
}

#[test]
fn downtime_counts_once_the_clock_is_confirmed() {
    let mut replica = Replica::open(HOUR, 0).leading();
    assert_eq!(replica.read(Unconfirmed, DAY), -HOUR);
    assert!(replica.timeline.defers_until().is_some());
    assert_eq!(replica.read(Agreed, 0), 0);
    assert!(replica.timeline.defers_until().is_none() && replica.log.clock.is_unix());
}

#[test]
fn step_during_a_split_does_not_move_the_log_time_of_the_new_group() {
    for mut parent in [Replica::open(0, 0), Replica::open(0, 0).leading()] {
        assert_eq!(parent.read(Agreed, 0), 0);
        let timeline = parent.timeline.for_child(parent.now, parent.log);
        let mut child = Replica { timeline, ..parent }.leading();
        assert_eq!(child.read(Agreed, HOUR), 0);
        assert_eq!(child.log.clock.offset_ms, -HOUR);
    }
}

#[test]
fn steps_change_the_offset_and_not_the_log_time() {
    let mut replica = Replica::open(0, 0).leading();
    for error_ms in [0, DAY, -HOUR, 0] {
        assert_eq!(replica.read(Agreed, error_ms), 0);
        assert_eq!(replica.log.clock.offset_ms, -error_ms);
        assert_eq!(replica.timeline.ahead_ms(), None);
    }
}

#[test]
fn follower_does_not_take_a_step_into_its_term() {
    let mut replica = Replica::open(HOUR, 0);
    replica.read(Agreed, 0);
    replica.read(Agreed, DAY);
    assert_eq!(replica.leading().read(Agreed, DAY), 0);
}

#[test]
fn follower_that_started_after_a_step_adopts_the_logged_offset() {
    for source in [Agreed, Unconfirmed] {
        let mut replica = Replica::open(0, 0);
        replica.read(Agreed, DAY);
        replica.log.clock.offset_ms = -DAY;
        let mut replica = replica.leading();
        assert_eq!(
            [replica.read(source, DAY), replica.read(source, DAY)],
            [0, 0]
        );
    }
}

#[test]
fn restart_keeps_the_offset_unless_the_step_was_undone() {
    for step_ms in [DAY, -DAY] {
        for error_ms in [step_ms, 0] {
            let mut replica = Replica::open(HOUR, -step_ms).leading();
            assert_eq!(replica.read(Agreed, error_ms), 0);
            assert_eq!(replica.log.clock.offset_ms, -error_ms);
        }
    }
}

#[test]
fn leader_with_a_wrong_clock_starts_from_the_time_of_the_majority() {
    let mut replica = Replica::open(HOUR, 0).leading();
    replica.read(LowerBound, -20);
    assert_eq!(replica.read(LowerBound, -20), -20);
    assert_eq!(replica.read(Agreed, 0), 0);
    assert!(replica.log.clock.is_unix());
}

#[test]
fn time_that_ran_without_a_confirmed_clock_does_not_jump_under_the_next_leader() {
    let mut first = Replica::open(HOUR, 0).leading();
    first.read(Unconfirmed, 0);
    assert_eq!(first.read(Unconfirmed, 0), -HOUR);
    let mut second = Replica::open(HOUR, 0);
    second.read(Agreed, 0);
    second.log.clock = first.log.clock;
    assert_eq!(second.leading().read(Agreed, 0), -HOUR);
}

#[test]
fn log_that_is_far_ahead_is_reported_until_it_is_corrected() {
    let mut replica = Replica::open(-DAY, 0).leading();
    assert_eq!(replica.read(Agreed, 0), DAY);
    assert_eq!(replica.timeline.ahead_ms(), Some(DAY.unsigned_abs()));
    assert_eq!(replica.timeline.offset_ms(), Some(DAY));
    assert!(replica.log.clock.is_unix());
    replica.timeline.correct();
    assert_eq!([replica.read(Agreed, 0), replica.read(Agreed, 0)], [DAY; 2]);
    assert_eq!(replica.log.clock.offset_ms, DAY);
    assert_eq!(replica.timeline.ahead_ms(), None);
}

#[test]
fn report_ends_if_the_clock_was_the_cause() {
    let mut replica = Replica::open(0, 0).leading();
    assert_eq!(replica.read(Agreed, -DAY), 0);
    assert!(replica.timeline.ahead_ms().is_some());
    assert_eq!(replica.read(Agreed, 0), 0);
    assert!(replica.timeline.ahead_ms().is_none() && replica.log.clock.is_unix());
}

#[test]
fn state_machine_follows_the_agreed_clock_without_an_offset() {
    let mut replica = Replica::open(0, 0).leading();
    replica.log.is_machine = true;
    assert_eq!(
        [replica.read(Agreed, 0), replica.read(Agreed, DAY)],
        [0, DAY]
    );
    replica.read(Agreed, 0);
    assert!(replica.timeline.ahead_ms().is_some() && replica.log.clock.is_unix());
}
