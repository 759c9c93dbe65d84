//! A cache whose hits are arbitrary, in front of a disk whose reads are slow for most of the time.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rkv_storage::fetch::{Fetch, Fetcher, Priority, Read};
use rkv_storage::{Span, SpanRequest};

/// The number of unfinished fetches at which the queue is full.
const MAX_FETCHES: usize = 256;
/// The number of fetched ranges that stay cached.
const MAX_FETCHED_RANGES: usize = 1_024;

/// The fetches of one disk.
#[derive(Default)]
pub(crate) struct ColdReads(Mutex<Option<State>>);

struct State {
    rng: ChaCha8Rng,
    is_slow: bool,
    /// Whether reads stay slow. Only then can a job know that it must fetch.
    is_always_slow: bool,
    /// The ranges of the latest fetches.
    fetched: VecDeque<Range<Bytes>>,
    /// The number of fetches from each key on that no read has used yet. A job may be delayed for
    /// long between its fetch and its read, while other jobs fetch and read the same range.
    unread: BTreeMap<Bytes, u32>,
    fetches: Vec<Fetch>,
    wake: Arc<dyn Fn() + Send + Sync>,
}

impl State {
    /// Uses up one fetch from `start` on. Returns `false` if there is none.
    fn use_fetch(&mut self, start: &Bytes) -> bool {
        let unread = self.unread.get_mut(start).filter(|count| **count > 0);
        unread.map(|count| *count -= 1).is_some()
    }
}

impl ColdReads {
    /// Makes the reads of a new boot slow. `wake` is called for each fetch.
    pub(crate) fn start(&self, seed: u64, wake: Arc<dyn Fn() + Send + Sync>) {
        *self.0.lock() = Some(State {
            rng: ChaCha8Rng::seed_from_u64(seed),
            is_slow: true,
            is_always_slow: seed.is_multiple_of(3),
            fetched: VecDeque::new(),
            unread: BTreeMap::new(),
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
            if !state.is_always_slow && state.rng.random_ratio(1, 200) {
                state.is_slow = state.rng.random_ratio(4, 5);
            }
            state.is_slow
        });
        is_slow == Some(true)
    }

    /// Records a read from `start` on. Returns `false` if it certainly waits for the disk.
    pub(super) fn has_fetched(&self, start: &Bytes) -> bool {
        let is_cached = |state: &mut State| {
            !state.is_always_slow
                || state.use_fetch(start)
                || state.fetched.iter().any(|range| range.contains(start))
        };
        self.with_state(is_cached) != Some(false)
    }

    /// Returns whether a fetch is unfinished.
    pub(crate) fn is_fetching(&self) -> bool {
        self.with_state(|state| !state.fetches.is_empty()) == Some(true)
    }

    /// Ends any one of the unfinished fetches.
    pub(crate) fn finish_one(&self) {
        let fetch = self.with_state(|state| {
            let at = state.rng.random_range(0..state.fetches.len());
            let fetch = state.fetches.swap_remove(at);
            for range in fetch.reads.iter().filter_map(Read::range) {
                *state.unread.entry(range.start.clone()).or_default() += 1;
                state.fetched.push_front(range);
            }
            state.fetched.truncate(MAX_FETCHED_RANGES);
            fetch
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
