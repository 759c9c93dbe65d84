//! A cache whose hits are arbitrary, in front of a disk whose reads are slow for most of the time.

use std::sync::Arc;

use parking_lot::Mutex;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rkv_storage::fetch::{Fetch, Fetcher, Priority, Read};
use rkv_storage::{Span, SpanRequest};

/// The number of unfinished fetches at which the queue is full.
const MAX_FETCHES: usize = 256;

/// The fetches of one disk.
#[derive(Default)]
pub(crate) struct ColdReads(Mutex<Option<State>>);

struct State {
    rng: ChaCha8Rng,
    is_slow: bool,
    fetches: Vec<Fetch>,
    wake: Arc<dyn Fn() + Send + Sync>,
}

impl ColdReads {
    /// Makes the reads of a new boot slow. `wake` is called for each fetch.
    pub(crate) fn start(&self, seed: u64, wake: Arc<dyn Fn() + Send + Sync>) {
        *self.0.lock() = Some(State {
            rng: ChaCha8Rng::seed_from_u64(seed),
            is_slow: true,
            fetches: Vec::new(),
            wake,
        });
    }

    fn with_state<T>(&self, change: impl FnOnce(&mut State) -> T) -> Option<T> {
        self.0.lock().as_mut().map(change)
    }

    /// Returns whether reads are slow, which may change between any two of them.
    pub(super) fn is_slow(&self) -> bool {
        let is_slow = self.with_state(|state| {
            if state.rng.random_ratio(1, 200) {
                state.is_slow = state.rng.random_ratio(4, 5);
            }
            state.is_slow
        });
        is_slow == Some(true)
    }

    /// Returns whether a fetch is unfinished.
    pub(crate) fn is_fetching(&self) -> bool {
        self.with_state(|state| !state.fetches.is_empty()) == Some(true)
    }

    /// Ends any one of the unfinished fetches.
    pub(crate) fn finish_one(&self) {
        let fetch = self.with_state(|state| {
            let at = state.rng.random_range(0..state.fetches.len());
            state.fetches.swap_remove(at)
        });
        fetch.into_iter().for_each(|fetch| (fetch.done)());
    }
}

impl Fetcher for ColdReads {
    fn is_cached(&self, _: &[u8]) -> bool {
        self.with_state(|state| state.rng.random()) == Some(true)
    }

    fn read_cached_span(&self, _: SpanRequest<'_>, _: &mut Span) -> bool {
        false
    }

    fn is_full(&self, _: Priority) -> bool {
        self.with_state(|state| state.fetches.len()) >= Some(MAX_FETCHES)
    }

    fn submit(&self, fetch: Fetch) {
        self.with_state(|state| {
            state.fetches.push(fetch);
            (state.wake)();
        });
    }

    fn fetch_now(&self, _: &Read) {}
}
