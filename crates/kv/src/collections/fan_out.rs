//! Runs many requests with bounded concurrency and collects their results.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::environment::Done;

/// Maximum number of in-flight requests per caller.
const MAX_IN_FLIGHT: usize = 256;

/// Starts one request.
pub(super) type Begin<T, R> = Box<dyn Fn(T, Done<R>) + Send + Sync>;

struct FanOut<T, R> {
    begin: Begin<T, R>,
    state: Mutex<State<T, R>>,
}

struct State<T, R> {
    rest: std::vec::IntoIter<T>,
    results: Vec<Option<R>>,
    begun: usize,
    in_flight: usize,
    is_starting: bool,
    done: Option<Done<Vec<R>>>,
}

/// Starts one request for each item of `all`, and calls `done` with the results in the same order.
pub(super) fn fan_out<T, R>(all: Vec<T>, begin: Begin<T, R>, done: Done<Vec<R>>)
where
    T: Send + 'static,
    R: Send + 'static,
{
    let results = all.iter().map(|_| None).collect();
    let state = Mutex::new(State {
        rest: all.into_iter(),
        results,
        begun: 0,
        in_flight: 0,
        is_starting: false,
        done: Some(done),
    });
    let fan_out = FanOut { begin, state };
    Arc::new(fan_out).start_more();
}

impl<T: Send + 'static, R: Send + 'static> FanOut<T, R> {
    /// Starts as many requests as the limit allows, unless another call is already doing so. That
    /// check keeps requests that complete inline from recursing.
    fn start_more(self: &Arc<Self>) {
        let mut state = self.state.lock();
        if std::mem::replace(&mut state.is_starting, true) {
            return;
        }
        while state.in_flight < MAX_IN_FLIGHT
            && let Some(next) = state.rest.next()
        {
            let at = state.begun;
            state.begun += 1;
            state.in_flight += 1;
            drop(state);
            let all = self.clone();
            let on_result = Box::new(move |result| {
                let mut state = all.state.lock();
                state.results[at] = Some(result);
                state.in_flight -= 1;
                drop(state);
                all.start_more();
            });
            (self.begin)(next, on_result);
            state = self.state.lock();
        }
        state.is_starting = false;
        if state.in_flight == 0
            && let Some(done) = state.done.take()
        {
            let results = std::mem::take(&mut state.results);
            drop(state);
            done(results.into_iter().flatten().collect());
        }
    }
}
