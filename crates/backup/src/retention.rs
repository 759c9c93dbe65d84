//! Deletes the objects that no time within the retention period needs.
//!
//! **Invariant:** the objects of a keyspace that exists are deleted only if they precede a base
//! that has just been read in full, with the records that make it exact. Every restore after that
//! base therefore works as before. Manifests are deleted first, so that an interrupted run leaves
//! no base with missing objects.

use rkv_changes::Position;

use crate::chain::{self, Chain};
use crate::error::Result;
use crate::heartbeat::Heartbeat;
use crate::history::History;
use crate::history::sample::Sample;
use crate::names::{self, BaseId};
use crate::{Store, catalog};

const END: Position = Position::at_ms(u64::MAX);

/// The names of objects to delete.
#[derive(Default)]
struct Expired {
    manifests: Vec<String>,
    others: Vec<String>,
}

/// Keeps the times from `cutoff_ms` on restorable. `was_dropped` tells whether the keyspace with a
/// number was dropped before that time. `confirm` fails unless this cluster may change the store.
pub(crate) async fn enforce<F: Future<Output = Result<()>>>(
    store: &Store,
    cutoff_ms: u64,
    was_dropped: impl Fn(u32) -> bool,
    confirm: impl Fn() -> F,
) -> Result<()> {
    let heartbeat = Heartbeat::read(store).await?.unwrap_or_default();
    let all = Chain::read_all(store, chain::list_ids(store).await?, &heartbeat).await?;
    let keyspaces = Vec::from_iter(all.chunk_by(|a, b| a.id.number == b.id.number));
    let mut oldest_ms = cutoff_ms;
    for chains in keyspaces {
        let expired = if was_dropped(chains[0].id.number) {
            Expired::of_ended(store, chains, cutoff_ms).await?
        } else if let Some((base, expired)) = replaced(store, chains, cutoff_ms).await? {
            oldest_ms = oldest_ms.min(base.unix_ms);
            expired
        } else {
            continue;
        };
        if !expired.is_empty() {
            confirm().await?;
            store.delete(&expired.manifests).await?;
            store.delete(&expired.others).await?;
        }
    }
    let catalogs = catalog::replaced_at(store, oldest_ms).await?;
    confirm().await?;
    store.delete(&catalogs).await
}

/// Returns the newest intact base up to `cutoff_ms`, and the objects that it replaces.
async fn replaced(
    store: &Store,
    chains: &[Chain],
    cutoff_ms: u64,
) -> Result<Option<(BaseId, Expired)>> {
    for (index, chain) in chains.iter().enumerate().rev() {
        let bases = Vec::from_iter(
            chain
                .exact_bases()
                .filter(|it| it.first_ms() <= cutoff_ms)
                .copied(),
        );
        for base in bases.into_iter().rev() {
            // After two writers, an older chain can have a later state than this base.
            let mut expired = Expired::of_ended(store, &chains[..index], base.first_ms()).await?;
            expired.add(store, chain, base.scan.start).await?;
            if expired.is_empty() || is_intact(store, chain, base).await? {
                return Ok(Some((base, expired)));
            }
        }
    }
    Ok(None)
}

async fn is_intact(store: &Store, chain: &Chain, base: BaseId) -> Result<bool> {
    let mut history = History::sampled(store, chain.since(base), Sample::all()).await?;
    let plan = history.latest_plan(base.first_ms(), &mut |_| {}).await?;
    history.mark_corrupt_objects().await;
    Ok(plan.is_some())
}

impl Expired {
    fn is_empty(&self) -> bool {
        self.manifests.is_empty() && self.others.is_empty()
    }

    /// Returns all objects of the chains that end before `cutoff_ms`.
    async fn of_ended(store: &Store, chains: &[Chain], cutoff_ms: u64) -> Result<Expired> {
        let mut expired = Expired::default();
        for chain in chains {
            if chain.head.map_or(chain.id.started_ms, |it| it.unix_ms) < cutoff_ms {
                expired.add(store, chain, END).await?;
                expired
                    .others
                    .extend(chain.markers.iter().map(|it| chain.id.marker(*it)));
            }
        }
        Ok(expired)
    }

    /// Adds the bases that start before `start`, and the segments that end before it.
    async fn add(&mut self, store: &Store, chain: &Chain, start: Position) -> Result<()> {
        let bases = chain.bases.iter().filter(|it| it.scan.start < start);
        self.manifests.extend(bases.map(|it| chain.id.base(it)));
        for scan in &chain.scans[..chain.scans.partition_point(|it| it.start < start)] {
            let listing = store.list(&chain.id.parts(*scan)).await?;
            let parts = names::parse_all(&listing.objects, names::parse_part);
            self.others
                .extend(parts.into_iter().map(|it| chain.id.part(*scan, it)));
        }
        for hour in &chain.hours {
            let segments = chain::list_hour(store, &chain.id, *hour).await?;
            let expired = segments.keys().filter(|it| it.through < start);
            self.others.extend(expired.map(|it| chain.id.segment(it)));
            if segments.keys().any(|it| it.through >= start) {
                break;
            }
        }
        Ok(())
    }
}
