//! Finds the differing entries of a key range in one round trip.
//!
//! The standby reads the range, divides its entries into *buckets* by the hashes of their keys, and
//! sends one hash per bucket. The primary does the same, and returns the keys and digests of its
//! entries in the buckets that differ.

use std::collections::BTreeSet;

use bytes::Bytes;
use rkv_changes::Error;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::exchange::{self, Remote, Reply, Request};
use super::items::{Contents, Item, Summary};
use super::suspects::Suspects;

/// The size of a bucket's entries. Its hash costs 9 bytes, and a difference all its keys.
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

/// A half-open range of keys, which may be unbounded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Range {
    pub(super) from: Bytes,
    pub(super) to: Option<Bytes>,
}

impl Range {
    fn contains(&self, key: &Bytes) -> bool {
        self.from <= *key && self.to.as_ref().is_none_or(|to| key < to)
    }
}

/// The result of [`compare`].
pub(super) struct Compared {
    /// The start of the part of the range that was not compared, if there is one.
    pub(super) next: Option<Bytes>,
    /// The number of its local entries that clients can read.
    pub(super) entries: u64,
    pub(super) suspects: Suspects,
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

/// Answers [`Request::Range`].
pub(super) async fn serve(
    contents: &dyn Contents,
    range: &Range,
    wall_ms: u64,
    standby_hashes: &[u64],
) -> Result<Reply, Error> {
    let count = standby_hashes.len();
    if count == 0 {
        return Err(Error::Failed("the comparison has no hashes".to_owned()));
    }
    let scanned = scan(contents, range, wall_ms, REMOTE_LIMIT).await?;
    let mut items = scanned.items;
    let is_too_large = scanned.end.is_some() || size_of(&items) > REMOTE_LIMIT.bytes;
    if let Some(end) = scanned.first_end.filter(|_| is_too_large) {
        return Ok(Reply::TooLarge(end));
    }
    let hashes = bucket_hashes(&items, count);
    let differs = |bucket: &usize| hashes[*bucket] != standby_hashes[*bucket];
    let buckets = BTreeSet::from_iter((0..count).filter(differs));
    items.retain(|item| buckets.contains(&bucket_of(item, count)));
    let summaries = items.iter().map(|item| (item.key.clone(), item.summary()));
    let summaries = summaries.collect();
    Ok(Reply::Buckets { buckets, summaries })
}

/// Compares the first few megabytes from the key `from` on.
pub(super) async fn compare(
    local: &dyn Contents,
    remote: Remote<'_>,
    from: Bytes,
) -> Result<Compared, Error> {
    let mut range = Range { from, to: None };
    let wall_ms = local.wall_ms();
    let scanned = scan(local, &range, wall_ms, LOCAL_LIMIT).await?;
    let mut own = scanned.items;
    range.to = scanned.end;
    for _ in 0..MAX_ATTEMPTS {
        let count = 1 + (size_of(&own) / BUCKET_BYTES).min(4 * own.len());
        let request = Request::Range {
            range: range.clone(),
            wall_ms,
            hashes: bucket_hashes(&own, count),
        };
        match exchange::call(remote, &request).await? {
            Reply::TooLarge(end) => {
                own.retain(|item| item.key < end);
                range.to = Some(end);
            }
            Reply::Entries(_) => return Err(exchange::unexpected_reply()),
            Reply::Buckets { buckets, summaries } => {
                let entries = own.iter().filter(|item| item.digest.is_some()).count();
                own.retain(|item| buckets.contains(&bucket_of(item, count)));
                return Ok(Compared {
                    next: range.to,
                    entries: entries as u64,
                    suspects: suspects(&own, &summaries),
                });
            }
        }
    }
    let text = "a key range of the primary keeps growing";
    Err(Error::Unavailable(text.to_owned()))
}

/// Returns the entries that differ. It copies their keys, which would keep whole pages in memory.
fn suspects(local: &[Item], source: &[(Bytes, Summary)]) -> Suspects {
    let Suspects(mut all) = Suspects::default();
    for item in local {
        let suspect = all.entry(Bytes::copy_from_slice(&item.key)).or_default();
        suspect.local = Some(item.summary());
    }
    for (key, summary) in source {
        let suspect = all.entry(Bytes::copy_from_slice(key)).or_default();
        suspect.source = Some(*summary);
    }
    all.retain(|_, suspect| {
        let [local, source] = suspect.digests();
        local != source
    });
    Suspects(all)
}
