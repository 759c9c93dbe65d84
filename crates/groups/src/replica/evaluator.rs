//! Evaluates requests inline, because a handover to a worker would take longer than most of them.
//!
//! A request that exceeds the inline budget has changed nothing, and the caller restarts it on a
//! worker. A script that exceeds the interpreter's inline limits goes there directly the next time.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use bytes::Bytes;
use rkv_scripts::{Kill, Limits, Scripts};
use rkv_types::Budget;

use super::{Replica, ReplicaContext};
use crate::evaluate::Evaluated;
use crate::evaluate::budget;
use crate::request::Request;

/// The interpreter's limits. One of its steps is about 10 ns of computation. Their number also
/// bounds the call depth to what any thread's stack can hold. Each attempt sets the time limit.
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

/// The result of an inline attempt.
#[expect(
    clippy::large_enum_variant,
    reason = "the large variant is the common one"
)]
pub(super) enum Attempt {
    /// The outcome, or the error for the client.
    Done(Result<Evaluated, String>),
    /// The request must be evaluated on a worker.
    TooLong,
}

/// What a replica has learned from its inline attempts.
#[derive(Default)]
pub(super) struct InlineEval {
    /// The sources of scripts that exceeded the interpreter's limits.
    long_scripts: BTreeSet<Bytes>,
    /// The time of the current turn, and the steps that expensive requests have taken in it.
    spent: (u64, u64),
}

impl InlineEval {
    fn note_long_script(&mut self, source: &Bytes) {
        if self.long_scripts.len() >= MAX_LONG_SCRIPTS {
            self.long_scripts.clear();
        }
        // Copy it, so that the request's buffer can be freed.
        self.long_scripts.insert(Bytes::copy_from_slice(source));
    }

    fn has_long_scripts(&self, request: &Request) -> bool {
        let is_long =
            |text: &Bytes| text.len() > MAX_SOURCE_BYTES || self.long_scripts.contains(text);
        request.commands.len() > MAX_SCRIPT_COMMANDS || request.scripts().any(is_long)
    }
}

impl Replica {
    /// Calls `evaluate` with the inline budget for `request`.
    pub(super) fn attempt(
        &mut self,
        request: &Request,
        env: &ReplicaContext<'_>,
        evaluate: impl FnOnce(&mut Replica, &Budget) -> Attempt,
    ) -> Attempt {
        let (turn, spent) = self.inline.spent;
        let spent = if turn == env.now { spent } else { 0 };
        let mut steps = env.limits.inline_steps;
        if spent > steps.saturating_mul(BUDGETS_PER_TURN) {
            steps /= REDUCED_BUDGET_DIVISOR;
        }
        let ordinary = budget::ordinary_steps(&env.limits, request);
        let budget = budget::inline(&env.limits, steps.saturating_add(ordinary));
        let attempt = evaluate(self, &budget);
        let (attempt, steps) = match (attempt, budget.exceeded()) {
            (Attempt::Done(result), None) => (Attempt::Done(result), budget.steps()),
            _ => (Attempt::TooLong, budget.allowance().steps),
        };
        self.inline.spent = (
            env.now,
            spent.saturating_add(steps.saturating_sub(ordinary)),
        );
        attempt
    }

    /// Evaluates a request inline, as of the last appended entry. Only for the leader.
    pub(super) fn evaluate_inline(
        &mut self,
        request: &mut Request,
        has_scripts: bool,
        env: &ReplicaContext<'_>,
    ) -> Attempt {
        if has_scripts && self.inline.has_long_scripts(request) {
            return Attempt::TooLong;
        }
        self.resolve_watches(request, self.group.log_time_ms(env.now));
        self.attempt(request, env, |replica, budget| match has_scripts {
            true => SCRIPTS.with_borrow_mut(|it| replica.run_scripts(request, it, budget, env)),
            false => {
                let evaluated = replica.evaluate_within(request, None, budget, env);
                evaluated.map_or(Attempt::TooLong, Attempt::Done)
            }
        })
    }

    fn run_scripts(
        &mut self,
        request: &Request,
        scripts: &mut Scripts,
        budget: &Budget,
        env: &ReplicaContext<'_>,
    ) -> Attempt {
        scripts.set_time_limit(env.limits.inline_time);
        let run = AssertUnwindSafe(|| self.evaluate_within(request, Some(scripts), budget, env));
        let Ok(evaluated) = catch_unwind(run) else {
            // The panic has been reported. Discard the interpreter's state.
            *scripts = new_interpreter();
            return Attempt::TooLong;
        };
        match scripts.take_ended() {
            None => evaluated.map_or(Attempt::TooLong, Attempt::Done),
            Some(source) => {
                // An exceeded budget may be due to the data or to other requests.
                if budget.exceeded().is_none() {
                    self.inline.note_long_script(&source);
                }
                Attempt::TooLong
            }
        }
    }
}
