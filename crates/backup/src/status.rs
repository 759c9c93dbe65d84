//! Determines which times a restore would reach now, by planning one.

use futures::future::try_join_all;
use rkv_changes::{Error, Reader};

use crate::catalog::{self, Catalog, Definition};
use crate::chain::{self, CONCURRENT_READS, Chain};
use crate::destination::Destination;
use crate::error::{BackupError, Result};
use crate::heartbeat::Heartbeat;
use crate::history::History;
use crate::history::sample::{Budget, Sample};
use crate::names::ChainId;

/// The lag that the interval of the heartbeat cannot explain.
const MAX_LAG_MS: u64 = 35_000;
/// The time without any reply after which a store counts as hung.
const SILENCE_MS: u64 = 8_000;
const POLL_INTERVAL_MS: u64 = 250;
/// The time to wait for a keyspace's leaders. It is below [`SILENCE_MS`], which blames the store.
const VERIFY_MS: u64 = 7_000;
/// The time that one status spends on reading parts and segments.
const READ_MS: u64 = 3_000;
/// The limits of those reads for each keyspace.
const READ_OBJECTS: usize = 256;
const READ_BYTES: u64 = 128 << 20;

/// The start of a [`Coverage::problem`] that is no evidence of damage. Clients match this text.
#[doc(hidden)]
pub const UNVERIFIED: &str = "failed to compare the backup with the keyspace";

/// The state of a running backup.
#[derive(Debug, Default)]
pub struct Status {
    /// The reason why a restore of all keyspaces would fail, or yield another writer's data.
    pub problem: Option<String>,
    /// The used keyspaces, by name.
    pub keyspaces: Vec<(String, Coverage)>,
}

/// The state of a keyspace's newest chain.
#[derive(Debug, Default)]
pub struct Coverage {
    /// The first and last time of its last restorable range; `None` without an intact base
    /// from the keyspace's history. It ends where a current stall of the export began.
    pub span: Option<(u64, u64)>,
    /// The time of the base that restores the last time.
    pub base_ms: Option<u64>,
    /// The damage that keeps later uploads from being restored, or the reason that this is unknown.
    pub problem: Option<String>,
    /// The number of objects for the last time that exist, but have not been read within a day.
    pub unread_objects: u64,
}

impl Status {
    /// Returns whether all keyspaces can be restored up to a recent heartbeat.
    pub(crate) fn is_current(&self, wall_ms: u64) -> bool {
        let is_recent = |span: (u64, u64)| wall_ms.saturating_sub(span.1) < MAX_LAG_MS;
        self.problem.is_none()
            && self
                .keyspaces
                .iter()
                .all(|(_, it)| it.problem.is_none() && it.span.is_some_and(is_recent))
    }
}

/// Inspects the backup. Fails if the store does, or stops replying.
pub(crate) async fn read(destination: &Destination) -> Result<Status> {
    let (host, store) = (&destination.host, &destination.store);
    let silence = async {
        let mut last = (store.replies(), host.now_ms());
        while host.now_ms() < last.1 + SILENCE_MS {
            host.sleep(POLL_INTERVAL_MS).await;
            if store.replies() != last.0 {
                last = (store.replies(), host.now_ms());
            }
        }
    };
    tokio::select! {
        biased;
        status = inspect(destination) => status,
        () = silence => Err(BackupError::Store {
            operation: "read",
            object: store.location().to_string(),
            cause: format!("the store did not reply within {} s", SILENCE_MS / 1_000),
        }),
    }
}

async fn inspect(destination: &Destination) -> Result<Status> {
    let Destination {
        host, store, lease, ..
    } = destination;
    let mut status = Status::default();
    catalog::check_owner(store, host.cluster()).await?;
    match Catalog::at(store, u64::MAX).await {
        Err(error) if error.is_damage() => status.problem = Some(error.to_string()),
        result => drop(result?),
    }
    let keyspaces = host.catalog().used();
    let heartbeat = match Heartbeat::read(store).await? {
        Some(it) if lease.is_foreign(&it)? => {
            status.problem = Some(lease.conflict().to_string());
            status.keyspaces.extend(
                keyspaces
                    .into_iter()
                    .map(|it| (it.name, Coverage::default())),
            );
            return Ok(status);
        }
        heartbeat => heartbeat.unwrap_or_default(),
    };
    let ids = chain::list_ids(store).await?;
    let deadline_ms = Some(host.now_ms() + READ_MS);
    let budget = Budget {
        objects: READ_OBJECTS,
        bytes: READ_BYTES,
        deadline_ms,
        rereads: true,
    };
    for batch in keyspaces.chunks(CONCURRENT_READS) {
        let reads = Vec::from_iter(
            batch
                .iter()
                .map(|it| cover(destination, it, &ids, &heartbeat, budget)),
        );
        let results = try_join_all(reads).await?;
        status
            .keyspaces
            .extend(batch.iter().map(|it| it.name.clone()).zip(results));
    }
    Ok(status)
}

async fn cover(
    Destination {
        host, store, reads, ..
    }: &Destination,
    keyspace: &Definition,
    ids: &[ChainId],
    heartbeat: &Heartbeat,
    budget: Budget,
) -> Result<Coverage> {
    let chain = Chain::newest(store, ids, keyspace.number, heartbeat).await?;
    let Some(chain) = chain.filter(|it| it.id.keyspace == keyspace.name) else {
        return Ok(Coverage::default());
    };
    let mut reader = Reader::new(host.transport(&keyspace.name));
    let head = Vec::from_iter(chain.last_segment.map(|it| it.through));
    let unverified = tokio::select! {
        biased;
        result = reader.verify(&head) => match result {
            // After a rollback, a restore would yield writes that the keyspace has lost.
            Err(Error::Compacted { .. }) => return Ok(Coverage::default()),
            result => result.err().map(|it| it.to_string()),
        },
        () = host.sleep(VERIFY_MS) => Some("no reply in time".to_owned()),
    };
    let unverified = unverified.map(|it| format!("{UNVERIFIED}: {it}"));
    let mut history =
        History::sampled(store, chain, Sample::within(budget, reads, &**host)).await?;
    // The latest time has the first claim on the budget.
    let mut plan = history.latest_plan(u64::MAX, &mut |_| {}).await?;
    let known_damage = history.damaged_objects();
    history.verify(&mut |_| {}).await?;
    if history.damaged_objects() > known_damage {
        plan = history.latest_plan(u64::MAX, &mut |_| {}).await?;
    }
    history.mark_corrupt_objects().await;
    let (mut span, mut unverified) = (history.ranges().pop(), unverified);
    if let (Some((first_ms, last_ms)), Some(plan)) = (&mut span, &plan) {
        match history.incomplete_from_ms(plan).await {
            Err(error) if error.is_damage() => unverified = Some(error.to_string()),
            result => *last_ms = result?.map_or(*last_ms, |it| it.max(*first_ms)),
        }
    }
    Ok(Coverage {
        span,
        base_ms: plan.as_ref().map(|it| it.base.unix_ms),
        problem: history.shortfall(plan.as_ref()).or(unverified),
        unread_objects: plan.map_or(0, |it| it.unread_objects),
    })
}
