//! CPU cache prefetching.
//!
//! A cache miss costs as much as several hundred instructions. Prefetching overlaps several misses
//! with each other and with useful work.

use mem_prefetch::prefetch_read_data;

/// Size of a cache line.
const LINE_BYTES: usize = 64;

/// The locality hint for the L1 cache.
const NEAREST: i32 = 3;

/// Prefetches the first cache line of `thing`.
pub fn fetch<T>(thing: &T) {
    prefetch_read_data::<T, NEAREST>(thing);
}

/// Prefetches all of `things`.
pub(crate) fn fetch_all<T>(things: &[T]) {
    let each = (LINE_BYTES / size_of::<T>().max(1)).max(1);
    things.iter().step_by(each).for_each(fetch);
    // The slice may not be aligned to a cache line.
    things.last().into_iter().for_each(fetch);
}
