//! Runs a chain of callbacks in a loop instead of recursively.
//!
//! A local replica may reply inline, and the callback of one page then requests the next. The
//! stack would otherwise grow with the amount of data.

use std::cell::RefCell;
use std::collections::VecDeque;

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

/// Runs `step` on this thread: immediately, or after the enclosing step if there is one.
pub(crate) fn run(step: impl FnOnce() + 'static) {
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
        std::panic::catch_unwind(|| run(|| panic!("injected"))).unwrap_err();
        let (outer, order) = std::sync::mpsc::channel();
        let inner = outer.clone();
        run(move || {
            run(move || inner.send(2).unwrap());
            outer.send(1).unwrap();
        });
        assert_eq!(Vec::from_iter(order.try_iter()), [1, 2]);
    }
}
