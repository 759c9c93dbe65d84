//! Brings entries into the store's caches before a replica is locked, while the disk's reads are slow.

use bytes::Bytes;
use futures::channel::oneshot;
use rkv_storage::fetch::{Fetch, Priority, Read};
use rkv_storage::{Store, StoreKey};

/// The most keys that are fetched before the size of their entries is known.
const MAX_UNMEASURED_KEYS: usize = 64;

/// Performs those of `reads` that are not known to be cached.
pub(super) async fn fetch(store: &dyn Store, reads: impl FnOnce() -> Vec<Read>) {
    let Some(fetcher) = store.fetcher() else {
        return;
    };
    let mut reads = reads();
    reads.retain(|read| !matches!(read, Read::Key(key) if fetcher.is_cached(key)));
    if reads.is_empty() {
        return;
    }
    let (sender, ended) = oneshot::channel();
    fetcher.submit(Fetch {
        reads,
        priority: Priority::Background,
        held_bytes: 0,
        done: Box::new(move || sender.send(()).unwrap_or(())),
    });
    // The reads that follow report any failure.
    let _ = ended.await;
}

/// Returns the lookups of `keys`, and of the metadata record of each element.
pub(super) fn lookups<'a>(keys: impl IntoIterator<Item = &'a Bytes>) -> Vec<Read> {
    let mut all = Vec::new();
    for key in keys {
        all.extend(StoreKey::split_part(key).map(|(collection, ..)| collection));
        all.push(key.clone());
    }
    all.sort_unstable();
    all.dedup();
    all.into_iter().map(Read::Key).collect()
}

/// Fetches the first of `keys`, until their entries have about `max_bytes`. Returns their number.
pub(super) async fn fetch_first(store: &dyn Store, keys: &[Bytes], max_bytes: usize) -> usize {
    let (mut count, mut bytes) = (0, 0);
    while count < keys.len() && bytes < max_bytes {
        let end = keys.len().min(count + count.clamp(1, MAX_UNMEASURED_KEYS));
        fetch(store, || lookups(&keys[count..end])).await;
        for key in &keys[count..end] {
            let _ = store.look(key, &mut |entry| bytes += entry.map_or(0, <[u8]>::len));
        }
        count = end;
    }
    count
}
