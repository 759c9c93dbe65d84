//! Deletes the objects that no time within the retention period needs.
//!
//! A keyspace that exists keeps its newest restorable state, however old. A base's manifest is
//! deleted first, so that an interrupted run leaves no base with missing objects.

use rkv_changes::Position;

use crate::chain::{self, Chain};
use crate::error::Result;
use crate::{Store, catalog};

/// Keeps the times from `cutoff_ms` on restorable. `is_dropped` takes a keyspace's number.
pub(crate) async fn enforce(
    store: &Store,
    cutoff_ms: u64,
    is_dropped: impl Fn(u32) -> bool,
) -> Result<()> {
    let chains = Chain::read_all(store, chain::list_ids(store).await?).await?;
    let mut oldest_ms = cutoff_ms;
    for (index, chain) in chains.iter().enumerate() {
        let replaces = |it: &Chain| it.id.number == chain.id.number && it.span().is_some();
        let is_closed = is_dropped(chain.id.number) || chains[index + 1..].iter().any(replaces);
        let end_ms = chain.head.map_or(chain.id.started_ms, |it| it.unix_ms);
        let oldest_base = chain.exact_bases().rfind(|it| it.first_ms() <= cutoff_ms);
        if is_closed && end_ms < cutoff_ms {
            delete_before(store, chain, Position::at_ms(u64::MAX)).await?;
        } else if let Some(base) = oldest_base {
            delete_before(store, chain, base.scan.start).await?;
            oldest_ms = oldest_ms.min(base.unix_ms);
        }
    }
    let catalogs = catalog::list(store).await?;
    let first_kept = catalogs
        .iter()
        .rposition(|it| it.unix_ms <= oldest_ms)
        .unwrap_or(0);
    let names = Vec::from_iter(catalogs[..first_kept].iter().map(|it| it.path()));
    store.delete(&names).await
}

/// Deletes the bases that start before `start`, and the segments that end before it.
async fn delete_before(store: &Store, chain: &Chain, start: Position) -> Result<()> {
    for base in chain.bases.iter().filter(|it| it.scan.start < start) {
        store.delete(&[chain.id.base(base)]).await?;
    }
    for scan in chain.scans.iter().filter(|it| it.start < start) {
        let directory = chain.id.parts(*scan);
        let parts = store.list(&directory).await?.objects;
        let names = Vec::from_iter(parts.iter().map(|it| format!("{directory}/{it}")));
        store.delete(&names).await?;
    }
    for hour in &chain.hours {
        let segments = chain::list_hour(store, hour).await?;
        let expired = segments.iter().filter(|it| it.through < start);
        let names = Vec::from_iter(expired.map(|it| chain.id.segment(it)));
        store.delete(&names).await?;
        if names.len() < segments.len() {
            break;
        }
    }
    Ok(())
}
