//! Lists chains. A chain's segments are listed on demand, because a week has 120,000 of them.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::try_join_all;
use rkv_changes::Position;
use rkv_changes::mirror::Source;
use serde::{Deserialize, Serialize};

use crate::Store;
use crate::catalog::Definition;
use crate::error::Result;
use crate::heartbeat::Heartbeat;
use crate::names::{self, BaseId, CHAINS, ChainId, Marker, ScanId, SegmentId, hour_of, parse_all};
use crate::store::Stamp;

/// The number of objects or listings that are read together.
pub(crate) const CONCURRENT_READS: usize = 8;
/// Maximum total size of several objects that are read together.
const BATCH_BYTES: u64 = 48 << 20;
/// A larger step of the clocks ends a chain, which would otherwise claim times that it lacks.
pub(crate) const MAX_CLOCK_STEP_MS: u64 = 2_000;

/// Segments, in the order of their starts.
pub(crate) type Segments = BTreeMap<SegmentId, Stamp>;

/// Returns how many of the next objects are read together, given their sizes.
pub(crate) fn batch_length(sizes: impl Iterator<Item = u64>) -> usize {
    let mut total = 0_u64;
    let fits = |(index, bytes): &(usize, u64)| {
        total = total.saturating_add(*bytes);
        *index == 0 || total <= BATCH_BYTES
    };
    sizes
        .take(CONCURRENT_READS)
        .enumerate()
        .take_while(fits)
        .count()
}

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
    pub(crate) hours: Vec<u64>,
    pub(crate) markers: BTreeSet<Marker>,
    /// The stored segment that ends last.
    pub(crate) last_segment: Option<SegmentId>,
    /// The heartbeat's idle range after that segment, or else that segment.
    pub(crate) head: Option<SegmentId>,
    /// A position that the keyspace's newest chain is known to have reached.
    pub(crate) acknowledged: Position,
}

pub(crate) async fn list_ids(store: &Store) -> Result<Vec<ChainId>> {
    Ok(parse_all(
        &store.list(CHAINS).await?.prefixes,
        ChainId::parse,
    ))
}

pub(crate) async fn list_hour(store: &Store, chain: &ChainId, hour: u64) -> Result<Segments> {
    let mut segments = store.list(&chain.hour(hour)).await?.parse(SegmentId::parse);
    segments.retain(|it, _| hour_of(it.through) == hour);
    Ok(segments)
}

impl Chain {
    /// Reads chains, and orders them from the oldest to the newest. Concurrent uploaders may have
    /// started the same generation, of which the one that went further counts as newer.
    /// `heartbeat` must have been read before `ids`.
    pub(crate) async fn read_all(
        store: &Store,
        ids: Vec<ChainId>,
        heartbeat: &Heartbeat,
    ) -> Result<Vec<Chain>> {
        let mut chains = Vec::new();
        for id in ids {
            chains.push(Chain::read(store, id, heartbeat).await?);
        }
        chains.sort_by_key(|it| {
            (
                it.id.number,
                it.id.generation,
                it.last_segment.map(|it| it.through),
            )
        });
        Ok(chains)
    }

    /// Returns the newest chain of a keyspace.
    pub(crate) async fn newest(
        store: &Store,
        all: &[ChainId],
        number: u32,
        heartbeat: &Heartbeat,
    ) -> Result<Option<Chain>> {
        let mut ids = Vec::from_iter(all.iter().filter(|it| it.number == number).cloned());
        let generation = ids.last().map(|it| it.generation);
        ids.retain(|it| Some(it.generation) == generation);
        Ok(Chain::read_all(store, ids, heartbeat).await?.pop())
    }

    async fn read(store: &Store, id: ChainId, heartbeat: &Heartbeat) -> Result<Chain> {
        let bases = store.list(&id.path("bases")).await?;
        let hours = parse_all(
            &store.list(&id.path("log")).await?.prefixes,
            names::parse_padded,
        );
        let mut last_segment = None;
        for hour in hours.iter().rev() {
            last_segment = list_hour(store, &id, *hour)
                .await?
                .into_keys()
                .max_by_key(|it| it.through);
            if last_segment.is_some() {
                break;
            }
        }
        let log = heartbeat.logs.get(&id.number).cloned().unwrap_or_default();
        let continues = |range: &SegmentId| {
            range.is_idle
                && range.after < range.through
                && last_segment.is_some_and(|it| {
                    it.through == range.after && it.clock_step_ms(range) <= MAX_CLOCK_STEP_MS
                })
        };
        Ok(Chain {
            id,
            bases: parse_all(&bases.objects, BaseId::parse),
            scans: parse_all(&bases.prefixes, ScanId::parse),
            hours,
            markers: bases.parse(Marker::parse).into_keys().collect(),
            last_segment,
            head: log.idle.into_iter().rfind(continues).or(last_segment),
            acknowledged: log.acknowledged,
        })
    }

    /// Returns the chain with only one base, and the log from its start on.
    pub(crate) fn since(&self, base: BaseId) -> Chain {
        let mut chain = Chain {
            bases: vec![base],
            ..self.clone()
        };
        chain.hours.retain(|it| *it >= hour_of(base.scan.start));
        chain
    }

    /// Returns the bases whose end the log has passed.
    pub(crate) fn exact_bases(&self) -> impl DoubleEndedIterator<Item = &BaseId> {
        let is_exact = |base: &&BaseId| self.head.is_some_and(|it| base.is_exact_with(&it));
        self.bases.iter().filter(is_exact)
    }

    /// Returns the first and last restorable time, provided that no object is damaged.
    pub(crate) fn span(&self) -> Option<(u64, u64)> {
        Some((self.exact_bases().next()?.first_ms(), self.head?.unix_ms))
    }

    /// Lists all segments.
    pub(crate) async fn segments(&self, store: &Store) -> Result<Segments> {
        // An idle segment may since have been replaced by one in a new directory.
        let mut segments = Segments::from_iter(
            self.head
                .into_iter()
                .chain(self.last_segment)
                .map(|it| (it, Stamp::default())),
        );
        for hours in self.hours.chunks(CONCURRENT_READS) {
            let listings =
                Vec::from_iter(hours.iter().map(|hour| list_hour(store, &self.id, *hour)));
            segments.extend(try_join_all(listings).await?.into_iter().flatten());
        }
        Ok(segments)
    }
}
