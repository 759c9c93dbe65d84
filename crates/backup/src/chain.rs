//! Lists chains. A chain's segments are listed on demand, because a week has 120,000 of them.

use futures::future::try_join_all;
use rkv_changes::mirror::Source;
use serde::{Deserialize, Serialize};

use crate::Store;
use crate::catalog::Definition;
use crate::error::Result;
use crate::names::{BaseId, CHAINS, ChainId, ScanId, SegmentId, parse_all};

/// The number of objects or listings that are read together.
pub(crate) const CONCURRENT_READS: usize = 8;

/// The object that completes a base.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct BaseManifest {
    pub(crate) keyspace: Definition,
    pub(crate) source: Source,
    pub(crate) parts: u32,
}

/// The outline of a chain. All lists are in ascending order.
#[derive(Debug, Clone)]
pub(crate) struct Chain {
    pub(crate) id: ChainId,
    pub(crate) bases: Vec<BaseId>,
    /// The scans that have parts, whether or not they were completed.
    pub(crate) scans: Vec<ScanId>,
    /// The directories of the segments.
    pub(crate) hours: Vec<String>,
    /// The segment that ends last.
    pub(crate) head: Option<SegmentId>,
}

pub(crate) async fn list_ids(store: &Store) -> Result<Vec<ChainId>> {
    Ok(parse_all(
        &store.list(CHAINS).await?.prefixes,
        ChainId::parse,
    ))
}

pub(crate) async fn list_hour(store: &Store, hour: &str) -> Result<Vec<SegmentId>> {
    Ok(parse_all(
        &store.list(hour).await?.objects,
        SegmentId::parse,
    ))
}

impl Chain {
    /// Reads chains, and orders them from the oldest to the newest. Concurrent uploaders may have
    /// started the same generation, of which the one that went further counts as newer.
    pub(crate) async fn read_all(store: &Store, ids: Vec<ChainId>) -> Result<Vec<Chain>> {
        let mut chains = Vec::new();
        for id in ids {
            chains.push(Chain::read(store, id).await?);
        }
        chains.sort_by_key(|it| (it.id.number, it.id.generation, it.head.map(|it| it.through)));
        Ok(chains)
    }

    /// Returns the newest chain of a keyspace.
    pub(crate) async fn newest(store: &Store, number: u32) -> Result<Option<Chain>> {
        let mut ids = list_ids(store).await?;
        ids.retain(|it| it.number == number);
        let generation = ids.last().map(|it| it.generation);
        ids.retain(|it| Some(it.generation) == generation);
        Ok(Chain::read_all(store, ids).await?.pop())
    }

    async fn read(store: &Store, id: ChainId) -> Result<Chain> {
        let (bases, log) = (store.list(&id.path("bases")).await?, id.path("log"));
        let hours = store.list(&log).await?.prefixes;
        let hours = Vec::from_iter(hours.iter().map(|hour| format!("{log}/{hour}")));
        let mut head = None;
        for hour in hours.iter().rev() {
            head = list_hour(store, hour)
                .await?
                .into_iter()
                .max_by_key(|it| it.through);
            if head.is_some() {
                break;
            }
        }
        Ok(Chain {
            id,
            bases: parse_all(&bases.objects, BaseId::parse),
            scans: parse_all(&bases.prefixes, ScanId::parse),
            hours,
            head,
        })
    }

    /// Returns the bases whose end the log has passed.
    pub(crate) fn exact_bases(&self) -> impl DoubleEndedIterator<Item = &BaseId> {
        let is_exact = |base: &&BaseId| {
            self.head
                .is_some_and(|it| base.end <= it.through && base.unix_ms < it.unix_ms)
        };
        self.bases.iter().filter(is_exact)
    }

    /// Returns the first and last restorable time, provided that no object is damaged.
    pub(crate) fn span(&self) -> Option<(u64, u64)> {
        Some((self.exact_bases().next()?.first_ms(), self.head?.unix_ms))
    }

    /// Lists all segments, in the order of their starts.
    pub(crate) async fn segments(&self, store: &Store) -> Result<Vec<SegmentId>> {
        // An idle head may since have been replaced by one in a new directory.
        let mut segments = Vec::from_iter(self.head);
        for hours in self.hours.chunks(CONCURRENT_READS) {
            let listings = try_join_all(hours.iter().map(|hour| list_hour(store, hour))).await?;
            segments.extend(listings.into_iter().flatten());
        }
        segments.sort_unstable();
        segments.dedup();
        Ok(segments)
    }
}
