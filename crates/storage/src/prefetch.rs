//! Prefetches memory before it is needed.
//!
//! A cache miss costs as much as some hundred instructions. Asked for early, several are fetched at once while the
//! processor goes on.

use mem_prefetch::prefetch_read_data;

/// What a processor fetches at once.
const LINE_BYTES: usize = 64;

/// Into the nearest cache.
const NEAREST: i32 = 3;

/// Has the beginning of `thing` fetched.
pub fn fetch<T>(thing: &T) {
    prefetch_read_data::<T, NEAREST>(thing);
}

/// Has all of `things` fetched.
pub(crate) fn fetch_all<T>(things: &[T]) {
    let each = (LINE_BYTES / size_of::<T>().max(1)).max(1);
    things.iter().step_by(each).for_each(fetch);
    // They need not begin where a line does.
    things.last().into_iter().for_each(fetch);
}
