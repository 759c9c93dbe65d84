//! Finds the differing entries of a key range in one round trip.
//!
//! The standby reads the range, divides its entries into *buckets* by the hashes of their keys, and
//! sends one hash per bucket. The primary does the same, and returns its entries of the buckets
//! that differ. It keeps no state between requests.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rkv_changes::Error;
use rkv_changes::protocol::{decode, encode};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::Pending;

/// The size of a bucket's entries. Its hash costs 9 bytes, and a difference costs the whole bucket.
const BUCKET_BYTES: usize = 4 << 10;
/// The standby ends a range at these limits.
const LOCAL_LIMIT: Limit = Limit {
    pages: 2,
    bytes: 2 << 20,
};
/// The primary rejects a range beyond these, unless it fits into one page.
const REMOTE_LIMIT: Limit = Limit {
    pages: 6,
    bytes: 4 << 20,
};
/// Maximum number of times that a range is shortened.
const MAX_ATTEMPTS: usize = 8;

struct Limit {
    pages: usize,
    bytes: usize,
}

/// Passes a request to [`serve`] on a node of the primary.
pub type Remote<'a> = &'a (dyn Fn(Bytes) -> Pending<'static, Bytes> + Sync);

/// The entries of a keyspace, under keys that are the same in both sites.
pub trait Contents: Send + Sync {
    /// Returns the Unix time by which both sites should judge expiry, if that matters.
    fn wall_ms(&self) -> u64;

    /// Returns the entries from the key `from` on, as clients see them at `wall_ms`.
    fn page(&self, from: Bytes, wall_ms: u64) -> Pending<'_, ItemPage>;
}

/// A stored entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "EncodedItem", into = "EncodedItem")]
pub struct Item {
    pub(super) key: Bytes,
    pub(super) value: Bytes,
    /// `None` if the entry reads like a missing one, as a tombstone does.
    pub(super) digest: Option<u64>,
}

type EncodedItem = (Bytes, Bytes, Option<u64>);

impl From<EncodedItem> for Item {
    fn from((key, value, digest): EncodedItem) -> Item {
        Item { key, value, digest }
    }
}

impl From<Item> for EncodedItem {
    fn from(item: Item) -> EncodedItem {
        (item.key, item.value, item.digest)
    }
}

/// Consecutive entries.
pub struct ItemPage {
    pub(super) items: Vec<Item>,
    /// The start of the next page; `None` after the last.
    pub(super) next: Option<Bytes>,
}

/// A half-open range of keys, which may be unbounded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Range {
    pub(super) from: Bytes,
    pub(super) to: Option<Bytes>,
}

impl Range {
    pub(super) fn contains(&self, key: &Bytes) -> bool {
        self.from <= *key && self.to.as_ref().is_none_or(|to| key < to)
    }
}

/// The entries of one key in both sites.
#[derive(Debug, Default)]
pub(super) struct Difference {
    pub(super) local: Option<Item>,
    pub(super) source: Option<Item>,
}

pub(super) type Differences = BTreeMap<Bytes, Difference>;

impl Difference {
    /// Returns whether neither entry has been written since `before`. A tombstone may be reaped
    /// meanwhile, but a new one shows a write.
    pub(super) fn is_same_as(&self, before: &Difference) -> bool {
        self.digests() == before.digests()
            && (self.local.is_none() || before.local.is_some())
            && (self.source.is_none() || before.source.is_some())
    }

    fn digests(&self) -> [Option<u64>; 2] {
        [&self.local, &self.source].map(|item| item.as_ref()?.digest)
    }
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Request {
    range: Range,
    wall_ms: u64,
    hashes: Vec<u64>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reply {
    /// The buckets whose hashes differ, and their entries.
    Differing {
        buckets: BTreeSet<usize>,
        items: Vec<Item>,
    },
    /// The primary has too many entries in the range, which should end at this key.
    TooLarge(Bytes),
}

/// The result of [`compare`].
pub(super) struct Compared {
    /// The part of the requested range that was compared.
    pub(super) range: Range,
    /// The number of its local entries that clients can read.
    pub(super) entries: u64,
    /// The size of the entries that were read and received.
    pub(super) bytes: usize,
    pub(super) differences: Differences,
}

fn size_of(items: &[Item]) -> usize {
    let sizes = items.iter().map(|item| item.key.len() + item.value.len());
    sizes.sum()
}

fn bucket_of(item: &Item, buckets: usize) -> usize {
    (xxh3_64(&item.key) % buckets as u64) as usize
}

fn bucket_hashes(items: &[Item], buckets: usize) -> Vec<u64> {
    let mut hashes = vec![0u64; buckets];
    for item in items {
        if let Some(digest) = item.digest {
            let sum = &mut hashes[bucket_of(item, buckets)];
            *sum = sum.wrapping_add(xxh3_64_with_seed(&item.key, digest));
        }
    }
    hashes
}

/// The first entries of a range.
struct Scanned {
    items: Vec<Item>,
    /// The end of the first page, and that of the last, unless the range ends there.
    first_end: Option<Bytes>,
    end: Option<Bytes>,
}

async fn scan(
    contents: &dyn Contents,
    range: &Range,
    wall_ms: u64,
    limit: Limit,
) -> Result<Scanned, Error> {
    let mut scanned = Scanned {
        items: Vec::new(),
        first_end: None,
        end: Some(range.from.clone()),
    };
    for _ in 0..limit.pages {
        let has_capacity = size_of(&scanned.items) < limit.bytes;
        let Some(from) = scanned.end.take_if(|_| has_capacity) else {
            break;
        };
        let mut page = contents.page(from, wall_ms).await?;
        page.items.retain(|item| range.contains(&item.key));
        scanned.items.extend(page.items);
        scanned.end = page.next.filter(|next| range.contains(next));
        scanned.first_end = scanned.first_end.or(scanned.end.clone());
    }
    Ok(scanned)
}

/// Answers a request of the standby.
pub async fn serve(contents: &dyn Contents, request: &[u8]) -> Result<Bytes, Error> {
    let request: Request = decode(request)?;
    let count = request.hashes.len();
    if count == 0 {
        return Err(Error::Failed("the comparison has no hashes".to_owned()));
    }
    let scanned = scan(contents, &request.range, request.wall_ms, REMOTE_LIMIT).await?;
    let mut items = scanned.items;
    let is_too_large = scanned.end.is_some() || size_of(&items) > REMOTE_LIMIT.bytes;
    if let Some(end) = scanned.first_end.filter(|_| is_too_large) {
        return Ok(encode(&Reply::TooLarge(end)));
    }
    let hashes = bucket_hashes(&items, count);
    let differs = |bucket: &usize| hashes[*bucket] != request.hashes[*bucket];
    let buckets = BTreeSet::from_iter((0..count).filter(differs));
    items.retain(|item| buckets.contains(&bucket_of(item, count)));
    Ok(encode(&Reply::Differing { buckets, items }))
}

/// Compares the first few megabytes of a range.
pub(super) async fn compare(
    local: &dyn Contents,
    remote: Remote<'_>,
    mut range: Range,
) -> Result<Compared, Error> {
    let wall_ms = local.wall_ms();
    let scanned = scan(local, &range, wall_ms, LOCAL_LIMIT).await?;
    let mut own = scanned.items;
    range.to = scanned.end.or(range.to);
    for _ in 0..MAX_ATTEMPTS {
        let own_bytes = size_of(&own);
        let count = 1 + (own_bytes / BUCKET_BYTES).min(4 * own.len());
        let request = Request {
            range: range.clone(),
            wall_ms,
            hashes: bucket_hashes(&own, count),
        };
        match decode(&remote(encode(&request)).await?)? {
            Reply::TooLarge(end) => {
                own.retain(|item| item.key < end);
                range.to = Some(end);
            }
            Reply::Differing { buckets, items } => {
                let entries = own.iter().filter(|item| item.digest.is_some()).count();
                own.retain(|item| buckets.contains(&bucket_of(item, count)));
                return Ok(Compared {
                    range,
                    entries: entries as u64,
                    bytes: own_bytes + size_of(&items),
                    differences: differences(own, items),
                });
            }
        }
    }
    let text = "a key range of the primary keeps growing";
    Err(Error::Unavailable(text.to_owned()))
}

fn differences(local: Vec<Item>, source: Vec<Item>) -> Differences {
    let mut all = Differences::new();
    for item in local {
        let difference = all.entry(item.key.clone()).or_default();
        difference.local = Some(item);
    }
    for item in source {
        let difference = all.entry(item.key.clone()).or_default();
        difference.source = Some(item);
    }
    all.retain(|_, difference| {
        let [local, source] = difference.digests();
        local != source
    });
    all
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::FutureExt;
    use rkv_testkit::Rng;

    use super::*;

    /// An empty value is a tombstone.
    #[derive(Clone)]
    struct Table {
        entries: BTreeMap<Bytes, Bytes>,
        page_entries: usize,
    }

    impl Contents for Table {
        fn wall_ms(&self) -> u64 {
            0
        }

        fn page(&self, from: Bytes, _: u64) -> Pending<'_, ItemPage> {
            let mut rest = self.entries.range(from..).map(|(key, value)| Item {
                key: key.clone(),
                value: value.clone(),
                digest: (!value.is_empty()).then(|| xxh3_64(value)),
            });
            let items = rest.by_ref().take(self.page_entries).collect();
            let next = rest.next().map(|item| item.key);
            std::future::ready(Ok(ItemPage { items, next })).boxed()
        }
    }

    fn key(number: u64) -> Bytes {
        format!("{number:08}").into()
    }

    /// Returns the differing keys, and the number of bytes exchanged.
    fn compare_all(local: &Table, source: &Table) -> (Vec<Bytes>, usize) {
        let traffic = AtomicUsize::new(0);
        let remote = |request: Bytes| {
            let reply = serve(source, &request).now_or_never().unwrap().unwrap();
            traffic.fetch_add(request.len() + reply.len(), Ordering::Relaxed);
            crate::fuzz(&request);
            crate::fuzz(&reply[..reply.len() / 2]);
            std::future::ready(Ok(reply)).boxed()
        };
        let (mut keys, mut next) = (Vec::new(), Some(Bytes::new()));
        while let Some(from) = next {
            let compared = compare(local, &remote, Range { from, to: None });
            let compared = compared.now_or_never().unwrap().unwrap();
            keys.extend(compared.differences.into_keys());
            next = compared.range.to;
        }
        (keys, traffic.into_inner())
    }

    #[test]
    fn each_readable_difference_is_found_once_whatever_the_pages() {
        let values = ["".to_owned(), "a".repeat(900), "b".to_owned()].map(Bytes::from);
        for seed in 1..100 {
            let mut rng = Rng(seed);
            let common = (0..100).map(|number| (key(number), values[1].clone()));
            let [local, source] = [(); 2].map(|()| {
                let mut entries = BTreeMap::from_iter(common.clone());
                let lost = key(rng.below(100))..key(rng.below(130));
                entries.retain(|key, _| !lost.contains(key));
                for _ in 0..rng.below(20) {
                    entries.insert(key(rng.below(120)), values[rng.below(3) as usize].clone());
                }
                Table {
                    entries,
                    page_entries: 1 + rng.below(30) as usize,
                }
            });
            let expected = (0..120).map(key).filter(|key| {
                let read = |table: &Table| table.entries.get(key).cloned().unwrap_or_default();
                read(&local) != read(&source)
            });
            assert_eq!(compare_all(&local, &source).0, Vec::from_iter(expected));
        }
    }

    #[test]
    fn traffic_is_a_small_part_of_the_data() {
        let value = Bytes::from("v".repeat(92));
        let source = Table {
            entries: (0..20_000).map(|n| (key(n), value.clone())).collect(),
            page_entries: 5_000,
        };
        let mut local = source.clone();
        assert!(compare_all(&local, &source).1 < 6_000);
        local.entries.remove(&key(7));
        local.entries.remove(&key(15_000));
        assert!(compare_all(&local, &source).1 < 20_000);
    }
}
