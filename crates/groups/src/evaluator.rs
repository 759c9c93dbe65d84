//! Evaluates requests inline, because a handover to a worker would take longer than most of them.
//!
//! A request that exceeds the inline budget has changed nothing, and the caller restarts it on a
//! worker. A script that exceeds the interpreter's inline limits goes there directly the next time.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use bytes::Bytes;
use rkv_ring::keyspace::Eviction;
use rkv_scripts::{Kill, Limits, Scripts};
use rkv_types::Budget;

use crate::evaluate::{Evaluated, budget};
use crate::request::{Request, RequestTraits};

/// The interpreter's limits. One of its steps is about 10 ns of computation. Each attempt sets the
/// time limit.
const SCRIPT_LIMITS: Limits = Limits {
    steps: 2_000,
    time: Duration::ZERO,
    memory: 4 << 20,
};
/// Maximum size of a script that is compiled inline.
const MAX_SOURCE_BYTES: usize = 64 << 10;
/// Maximum number of commands in an inline request with scripts. A worker evaluates larger ones
/// while this thread accepts more.
const MAX_SCRIPT_COMMANDS: usize = 64;
/// Maximum number of scripts remembered as long.
const MAX_LONG_SCRIPTS: usize = 1_000;
/// The number of inline budgets that a replica may spend on expensive requests in one turn of the
/// driver. Further requests of that turn get only a fraction.
const BUDGETS_PER_TURN: u64 = 4;
/// The divisor for that fraction, which still suffices for short requests.
const REDUCED_BUDGET_DIVISOR: u64 = 16;

thread_local! {
    static SCRIPTS: RefCell<Scripts> = RefCell::new(new_interpreter());
}

fn new_interpreter() -> Scripts {
    Scripts::brief(SCRIPT_LIMITS, Kill::default())
}

/// Divides the budgets of a whole turn among the commands of `request`, at most one to each. If
/// they exceed their shares from the start, the attempt still ends after one budget.
pub(crate) fn allow_whole_turn(budget: &Budget, request: &Request, limits: &rkv_types::Limits) {
    let commands = request.commands.len() as u64;
    let steps = limits.inline_steps.saturating_mul(BUDGETS_PER_TURN);
    budget.allow_per_command(steps / commands.max(BUDGETS_PER_TURN), commands);
}

/// The outcome of a request, or the error for the client.
pub(crate) type EvalResult = Result<Evaluated, String>;

/// A replica's inputs to evaluations, and what it has learned from its inline attempts.
#[derive(Default)]
pub(crate) struct Evaluator {
    seed: u64,
    /// The keyspace's `maxmemory` and its policy.
    eviction: Eviction,
    /// The number of jobs so far.
    jobs: u64,
    /// The sources of scripts that exceeded the interpreter's limits.
    long_scripts: BTreeSet<Bytes>,
    /// The time of the current turn, and the steps that expensive requests have taken in it.
    spent: (u64, u64),
}

impl Evaluator {
    pub(crate) fn new(seed: u64) -> Evaluator {
        Evaluator {
            seed,
            ..Evaluator::default()
        }
    }

    /// Returns the seed of the latest evaluation.
    pub(crate) fn seed(&self) -> u64 {
        self.seed
    }

    pub(crate) fn next_seed(&mut self) -> u64 {
        self.seed = self.seed.wrapping_mul(6_364_136_223_846_793_005) + 1;
        self.seed
    }

    pub(crate) fn next_job_number(&mut self) -> u64 {
        self.jobs += 1;
        self.jobs
    }

    pub(crate) fn eviction(&self) -> Eviction {
        self.eviction
    }

    pub(crate) fn set_eviction(&mut self, settings: Eviction) {
        self.eviction = settings;
    }

    fn record_long_script(&mut self, source: &Bytes) {
        if self.long_scripts.len() >= MAX_LONG_SCRIPTS {
            self.long_scripts.clear();
        }
        // Copy it, so that the request's buffer can be freed.
        self.long_scripts.insert(Bytes::copy_from_slice(source));
    }

    /// Returns whether a request with scripts must go to a worker without an inline attempt.
    fn has_long_scripts(&self, request: &Request) -> bool {
        let is_long =
            |text: &Bytes| text.len() > MAX_SOURCE_BYTES || self.long_scripts.contains(text);
        request.commands.len() > MAX_SCRIPT_COMMANDS || request.scripts().any(is_long)
    }

    /// Calls `evaluate` with the inline budget for `request`, and with an interpreter if it has
    /// scripts. Returns `None` if the request must be evaluated on a worker.
    pub(crate) fn attempt(
        &mut self,
        request: &Request,
        traits: RequestTraits,
        now: u64,
        limits: &rkv_types::Limits,
        evaluate: impl FnOnce(Option<&mut Scripts>, &Budget) -> EvalResult,
    ) -> Option<EvalResult> {
        if traits.needs_worker || traits.is_long && self.has_long_scripts(request) {
            return None;
        }
        let (turn, spent) = self.spent;
        let spent = if turn == now { spent } else { 0 };
        let mut steps = limits.inline_steps;
        if spent > steps.saturating_mul(BUDGETS_PER_TURN) {
            steps /= REDUCED_BUDGET_DIVISOR;
        }
        let ordinary = budget::ordinary_steps(limits, request);
        let budget = budget::inline(limits, steps.saturating_add(ordinary));
        let mut result = match traits.is_long {
            true => SCRIPTS.with_borrow_mut(|scripts| {
                scripts.set_time_limit(limits.inline_time);
                self.run_scripts(scripts, &budget, evaluate)
            }),
            false => Some(evaluate(None, &budget)),
        };
        if budget.exceeded().is_some() {
            result = None;
        }
        let steps = match result {
            Some(_) => budget.steps(),
            None => budget.allowance().steps,
        };
        let excess = steps.saturating_sub(ordinary);
        self.spent = (now, spent.saturating_add(excess));
        result
    }

    fn run_scripts(
        &mut self,
        scripts: &mut Scripts,
        budget: &Budget,
        evaluate: impl FnOnce(Option<&mut Scripts>, &Budget) -> EvalResult,
    ) -> Option<EvalResult> {
        let Ok(result) = catch_unwind(AssertUnwindSafe(|| evaluate(Some(scripts), budget))) else {
            // The panic has been reported. Discard the interpreter's state.
            *scripts = new_interpreter();
            return None;
        };
        let Some(source) = scripts.take_ended() else {
            return Some(result);
        };
        // An exceeded budget may be due to the data or to other requests.
        if budget.exceeded().is_none() {
            self.record_long_script(&source);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expensive_requests_share_the_budget_of_a_turn() {
        let (limits, mut evaluator) = (rkv_types::Limits::default(), Evaluator::new(1));
        let body = Request::single(vec!["get".into(), "a".into()]);
        let mut allowance = |spent_at| {
            evaluator.spent = (spent_at, u64::MAX / 2);
            let mut steps = 0;
            let result =
                evaluator.attempt(&body, RequestTraits::default(), 1, &limits, |_, budget| {
                    steps = budget.allowance().steps;
                    Err(String::new())
                });
            assert!(result.is_some());
            steps
        };
        let (in_this_turn, in_an_earlier_turn) = (allowance(1), allowance(0));
        assert!(in_this_turn < in_an_earlier_turn / 2);
    }
}
