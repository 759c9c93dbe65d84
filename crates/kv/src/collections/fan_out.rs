//! Runs many requests with bounded concurrency and collects their results.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::environment::Done;

/// Maximum number of in-flight requests per caller.
const MAX_IN_FLIGHT: usize = 256;
/// The initial limit on in-flight requests if replies may be large. It can rise once half that many
/// replies have arrived. This many values of the default maximum size fit in a default send queue.
const FIRST_IN_FLIGHT: usize = 15;
/// The total size of the replies in flight that the limit aims at. A replica drops the replies that
/// overflow its send queue.
const REPLY_BYTES_IN_FLIGHT: usize = 8 << 20;

/// Returns the size of a reply in bytes.
pub(crate) type ReplySize<R> = fn(&R) -> usize;

/// Limits the in-flight requests by the size of the replies so far.
#[derive(Default)]
struct Window {
    replies: usize,
    largest_bytes: usize,
}

impl Window {
    fn record(&mut self, reply_bytes: usize) {
        self.replies += 1;
        self.largest_bytes = self.largest_bytes.max(reply_bytes);
    }

    fn limit(&self) -> usize {
        let max = match self.replies <= FIRST_IN_FLIGHT / 2 {
            true => FIRST_IN_FLIGHT,
            false => MAX_IN_FLIGHT,
        };
        (REPLY_BYTES_IN_FLIGHT / self.largest_bytes.max(1)).clamp(1, max)
    }
}

/// Starts one request.
pub(crate) type Begin<T, R> = Box<dyn Fn(T, Done<R>) + Send + Sync>;

struct FanOut<T, R> {
    begin: Begin<T, R>,
    reply_size: Option<ReplySize<R>>,
    state: Mutex<State<T, R>>,
}

struct State<T, R> {
    rest: std::vec::IntoIter<T>,
    results: Vec<Option<R>>,
    begun: usize,
    in_flight: usize,
    window: Window,
    is_starting: bool,
    done: Option<Done<Vec<R>>>,
}

/// Starts one request for each item of `all`, and calls `done` with the results in the same order.
/// `reply_size` is `None` if the replies are always small.
pub(crate) fn fan_out<T, R>(
    all: Vec<T>,
    begin: Begin<T, R>,
    reply_size: Option<ReplySize<R>>,
    done: Done<Vec<R>>,
) where
    T: Send + 'static,
    R: Send + 'static,
{
    let results = all.iter().map(|_| None).collect();
    let state = Mutex::new(State {
        rest: all.into_iter(),
        results,
        begun: 0,
        in_flight: 0,
        window: Window::default(),
        is_starting: false,
        done: Some(done),
    });
    let fan_out = FanOut {
        begin,
        reply_size,
        state,
    };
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
        while state.in_flight
            < self
                .reply_size
                .map_or(MAX_IN_FLIGHT, |_| state.window.limit())
            && let Some(next) = state.rest.next()
        {
            let at = state.begun;
            state.begun += 1;
            state.in_flight += 1;
            drop(state);
            let all = self.clone();
            let on_result = Box::new(move |result| {
                let mut state = all.state.lock();
                if let Some(reply_size) = all.reply_size {
                    state.window.record(reply_size(&result));
                }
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

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Answers 1,000 requests in order, each with `reply_bytes`. Returns the number of requests in
    /// flight at the start and after the first hundred replies.
    fn in_flight(reply_bytes: usize, reply_size: Option<ReplySize<usize>>) -> (usize, usize) {
        let pending = Arc::new(Mutex::new(VecDeque::<Done<usize>>::new()));
        let (sent, results) = (pending.clone(), Arc::new(Mutex::new(Vec::new())));
        let begin = Box::new(move |(), done| sent.lock().push_back(done));
        let received = results.clone();
        let done = Box::new(move |all| *received.lock() = all);
        fan_out(vec![(); 1_000], begin, reply_size, done);

        let mut counts = Vec::new();
        for _ in 0..1_000 {
            counts.push(pending.lock().len());
            let reply = pending.lock().pop_front().unwrap();
            reply(reply_bytes);
        }
        assert_eq!(results.lock().len(), 1_000);
        (counts[0], counts[100])
    }

    #[test]
    fn requests_in_flight_are_limited_by_the_size_of_their_replies() {
        assert_eq!(in_flight(1, None), (MAX_IN_FLIGHT, MAX_IN_FLIGHT));
        for (bytes, expected) in [
            (0, MAX_IN_FLIGHT),
            (100 << 10, 81),
            (5 << 20, 1),
            (1 << 30, 1),
        ] {
            assert_eq!(
                in_flight(bytes, Some(|it| *it)),
                (FIRST_IN_FLIGHT, expected)
            );
        }
    }
}
