//! Interleaves callers, completions, timers and wake-ups of the driver thread by a seed.

use rkv_testkit::Rng;

use super::{Scheduler, ThreadStep};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Activity {
    Idle,
    HoldsGuard,
    BeginsTurn,
    /// The turn's result; see [`Scheduler::end_inline`].
    EndsTurn(Option<u64>),
    SleepsUntil(u64),
}

/// A deliberate bug in the use of the scheduler.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bug {
    CallerIgnoresLaterOrders,
    GuardIsLeaked,
    NoNotificationAfterTurn,
}

struct Simulation {
    rng: Rng,
    bug: Option<Bug>,
    scheduler: Scheduler<u64>,
    thread: Activity,
    callers: [Activity; 3],
    now: u64,
    /// The timer that the latest turn has set.
    due: u64,
    sent: u64,
    processed: u64,
}

impl Simulation {
    fn next_order(&mut self) -> u64 {
        self.sent += 1;
        self.sent
    }

    fn turn(&mut self, is_inline: bool) -> Activity {
        let may_run = |order: &u64| !is_inline || !order.is_multiple_of(7);
        let Some(orders) = self.scheduler.take_if_all(2, may_run) else {
            return Activity::EndsTurn(None);
        };
        for order in orders {
            self.processed += 1;
            assert_eq!(order, self.processed);
        }
        self.due = self.now + 1 + self.rng.below(20);
        Activity::EndsTurn(Some(self.due))
    }

    fn step_thread(&mut self) {
        self.thread = match self.thread {
            Activity::BeginsTurn => self.turn(false),
            Activity::EndsTurn(_) => {
                self.scheduler.end_turn(self.due);
                Activity::Idle
            }
            // Wake-ups may be spurious.
            Activity::SleepsUntil(until) if self.now < until && self.rng.chance(950) => return,
            _ => match self.scheduler.step_thread(self.now) {
                ThreadStep::Turn => Activity::BeginsTurn,
                ThreadStep::SleepUntil(until) => Activity::SleepsUntil(until),
            },
        };
    }

    fn step_caller(&mut self, caller: usize) {
        // Two callers share a slot.
        let (slot, before) = (caller as u32 % 2, self.callers[caller]);
        let begins = |has_turn: bool| has_turn.then_some(Activity::BeginsTurn);
        let after = match (before, self.rng.below(12)) {
            (Activity::Idle, 0) => {
                let order = self.next_order();
                self.scheduler.send(order);
                None
            }
            (Activity::Idle, 1) => {
                let order = self.next_order();
                begins(self.scheduler.send_and_begin(order))
            }
            (Activity::Idle, 2) => {
                let order = self.next_order();
                self.scheduler
                    .send_guarded(order, slot)
                    .then_some(Activity::HoldsGuard)
            }
            (Activity::HoldsGuard, 0) if self.bug == Some(Bug::GuardIsLeaked) => None,
            (Activity::HoldsGuard, 0) => {
                self.scheduler.drop_guard(slot);
                None
            }
            (Activity::HoldsGuard, _) => begins(self.scheduler.use_guard(slot)),
            (Activity::BeginsTurn, _) => Some(self.turn(true)),
            (Activity::EndsTurn(Some(due)), _)
                if self.bug == Some(Bug::CallerIgnoresLaterOrders) =>
            {
                self.scheduler.end_turn(due);
                None
            }
            (Activity::EndsTurn(due), _) => begins(self.scheduler.end_inline(due)),
            _ => return,
        };
        self.callers[caller] = after.unwrap_or(Activity::Idle);
        let forgets = self.bug == Some(Bug::NoNotificationAfterTurn)
            && matches!(before, Activity::EndsTurn(_));
        if !forgets && self.scheduler.take_notification() {
            assert!(matches!(self.thread, Activity::SleepsUntil(_)));
            self.thread = Activity::Idle;
        }
    }

    fn check(&self) -> Result<(), &'static str> {
        let all = self.callers.iter().chain([&self.thread]);
        let turns = all.filter(|it| matches!(it, Activity::BeginsTurn | Activity::EndsTurn(_)));
        let is_unguarded =
            self.processed < self.sent && !self.callers.contains(&Activity::HoldsGuard);
        match (turns.count(), self.thread) {
            (2.., _) => Err("two threads have the turn"),
            (0, Activity::SleepsUntil(_)) if is_unguarded => Err("an order has no runner"),
            (0, Activity::SleepsUntil(until)) if until > self.due => Err("a timer has no runner"),
            _ => Ok(()),
        }
    }
}

fn run(seed: u64, bug: Option<Bug>) -> Result<(), &'static str> {
    let mut simulation = Simulation {
        rng: Rng(seed),
        bug,
        scheduler: Scheduler::new(),
        thread: Activity::Idle,
        callers: [Activity::Idle; 3],
        now: 0,
        due: 0,
        sent: 0,
        processed: 0,
    };
    for _ in 0..2_000 {
        match simulation.rng.below(7) {
            caller @ 0..3 => simulation.step_caller(caller as usize),
            3 => simulation.now += 1,
            _ => simulation.step_thread(),
        }
        simulation.check()?;
    }
    (simulation.processed > simulation.sent / 2)
        .then_some(())
        .ok_or("orders are starved")
}

#[test]
fn every_order_and_timer_has_a_runner() {
    for seed in rkv_testkit::seeds(0, 1_000) {
        assert_eq!(run(seed, None), Ok(()), "seed {seed}");
    }
}

#[test]
fn lost_wake_ups_are_caught() {
    for bug in [
        Bug::CallerIgnoresLaterOrders,
        Bug::GuardIsLeaked,
        Bug::NoNotificationAfterTurn,
    ] {
        assert!((0..20).any(|seed| run(seed, Some(bug)).is_err()), "{bug:?}");
    }
}
