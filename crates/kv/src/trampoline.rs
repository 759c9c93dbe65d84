//! Runs a chain of callbacks in separate turns instead of recursively.
//!
//! A local replica may reply inline, and the callback of one page then requests the next. The
//! stack, and the time for which the thread serves nothing else, would otherwise grow with the
//! amount of data.

use std::cell::RefCell;
use std::collections::VecDeque;

use crate::environment::Environment;

type Step = Box<dyn FnOnce()>;

thread_local! {
    /// The steps that wait for this thread's running step. `None` if there is no such step.
    static QUEUE: RefCell<Option<VecDeque<Step>>> = const { RefCell::new(None) };
}

/// Ends the loop, even if a step panics.
struct LoopGuard;

impl Drop for LoopGuard {
    fn drop(&mut self) {
        QUEUE.take();
    }
}

/// Runs `step` immediately, or in a later turn if it continues an enclosing step.
pub(crate) fn run(env: &dyn Environment, step: impl FnOnce() + Send + 'static) {
    match QUEUE.with_borrow(Option::is_some) {
        true => run_later(env, step),
        false => enter(step),
    }
}

/// Runs `step` after the node's other work that is ready.
pub(crate) fn run_later(env: &dyn Environment, step: impl FnOnce() + Send + 'static) {
    env.yield_to_others(Box::new(move || enter(step)));
}

/// Runs `step` on this thread. It waits for an enclosing step, which exists only in an environment
/// that has no other work to yield to.
fn enter(step: impl FnOnce() + 'static) {
    if let Some(mut queue) = QUEUE.replace(Some(VecDeque::new())) {
        queue.push_back(Box::new(step));
        return QUEUE.set(Some(queue));
    }
    let _guard = LoopGuard;
    step();
    while let Some(next) = QUEUE.with_borrow_mut(|queue| queue.as_mut()?.pop_front()) {
        next();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_step_runs_last_even_after_a_panic() {
        std::panic::catch_unwind(|| enter(|| panic!("injected"))).unwrap_err();
        let (outer, order) = std::sync::mpsc::channel();
        let inner = outer.clone();
        enter(move || {
            enter(move || inner.send(2).unwrap());
            outer.send(1).unwrap();
        });
        assert_eq!(Vec::from_iter(order.try_iter()), [1, 2]);
    }
}
