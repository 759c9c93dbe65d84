//! The entries of a keyspace, in a form that is the same for both kinds of keyspace.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::Pending;

/// The entries of a keyspace, under keys that are the same in both sites.
pub trait Contents: Send + Sync {
    /// Returns the Unix time by which both sites should judge expiry, if that matters.
    fn wall_ms(&self) -> u64;

    /// Returns the entries from the key `from` on, as clients see them at `wall_ms`.
    fn page(&self, from: Bytes, wall_ms: u64) -> Pending<'_, ItemPage>;

    /// Returns the existing entries of `keys`, which are sorted. By default, it reads the pages
    /// that they are in.
    fn read(&self, keys: Vec<Bytes>, wall_ms: u64) -> Pending<'_, Vec<Item>> {
        Box::pin(async move {
            let (mut items, mut rest) = (Vec::new(), &keys[..]);
            while let Some(first) = rest.first() {
                let page = self.page(first.clone(), wall_ms).await?;
                let is_in_page = |key: &Bytes| page.next.as_ref().is_none_or(|next| key < next);
                let (in_page, later) = rest.split_at(rest.partition_point(is_in_page).max(1));
                let is_requested = |item: &&Item| in_page.binary_search(&item.key).is_ok();
                items.extend(page.items.iter().filter(is_requested).map(Item::detached));
                rest = later;
            }
            Ok(items)
        })
    }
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

impl Item {
    pub(super) fn summary(&self) -> Summary {
        Summary {
            digest: self.digest,
            value_bytes: self.value.len() as u32,
        }
    }

    /// Returns a copy that does not keep the buffer of a whole page in memory.
    fn detached(&self) -> Item {
        Item {
            key: Bytes::copy_from_slice(&self.key),
            value: Bytes::copy_from_slice(&self.value),
            digest: self.digest,
        }
    }
}

/// What a comparison needs to know of an [`Item`] until it repairs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "EncodedSummary", into = "EncodedSummary")]
pub(crate) struct Summary {
    pub(super) digest: Option<u64>,
    pub(super) value_bytes: u32,
}

type EncodedSummary = (Option<u64>, u32);

impl From<EncodedSummary> for Summary {
    fn from((digest, value_bytes): EncodedSummary) -> Summary {
        Summary {
            digest,
            value_bytes,
        }
    }
}

impl From<Summary> for EncodedSummary {
    fn from(summary: Summary) -> EncodedSummary {
        (summary.digest, summary.value_bytes)
    }
}

/// Consecutive entries.
pub struct ItemPage {
    pub(super) items: Vec<Item>,
    /// The start of the next page; `None` after the last.
    pub(super) next: Option<Bytes>,
}
