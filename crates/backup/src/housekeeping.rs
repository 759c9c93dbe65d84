//! The jobs that one node runs for all keyspaces: the heartbeat, the catalogs and retention.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::join_all;
use rkv_changes::{Position, Reader};
use tokio::sync::mpsc;

use crate::catalog::{self, Catalog};
use crate::destination::{Destination, TICK_MS};
use crate::error::Result;
use crate::heartbeat::{self, Heartbeat, LogProgress};
use crate::host::within;
use crate::names::SegmentId;
use crate::uploader::MAX_AGE_MS;
use crate::uploader::health::{Health, Job};
use crate::{CONSUMER, retention};

/// Limits the time for which an unavailable keyspace delays the heartbeat.
const PROBE_TIMEOUT_MS: u64 = 4_000;
/// The time between two runs of retention.
const RETENTION_INTERVAL_MS: u64 = 600_000;
const RETENTION_RETRY_DELAY_MS: u64 = 15_000;
/// Maximum number of catalogs that wait for the store. Further changes are merged.
const MAX_PENDING_CATALOGS: usize = 64;

struct Housekeeper<'a> {
    destination: &'a Destination,
    health: &'a Health,
    /// Increases while any keyspace uploads segments.
    uploads: AtomicU64,
}

/// Runs the jobs whenever `number` is the first used keyspace, until the future is dropped.
pub(crate) async fn run(destination: &Destination, number: Option<u32>, health: &Health) {
    let host = &destination.host;
    let await_turn = |is_first: bool| async move {
        while (host.catalog().used().first().map(|it| it.number) == number) != is_first {
            host.sleep(TICK_MS).await;
        }
    };
    loop {
        await_turn(true).await;
        let keeper = Housekeeper {
            destination,
            health,
            uploads: AtomicU64::new(0),
        };
        tokio::select! {
            biased;
            () = await_turn(false) => {}
            () = keeper.write_heartbeats() => {}
            () = keeper.save_catalogs() => {}
            () = keeper.expire() => {}
        }
        for job in [Job::Heartbeat, Job::Catalogs, Job::Retention] {
            health.clear(job);
        }
    }
}

impl Housekeeper<'_> {
    async fn write_heartbeats(&self) {
        let Destination {
            host,
            store,
            lease,
            retention_ms,
            ..
        } = self.destination;
        let (mut acknowledged, mut due_ms) = (BTreeMap::<u32, Position>::new(), 0);
        loop {
            let (started_ms, catalog) = (host.now_ms(), host.catalog());
            let probes = catalog.used().into_iter().map(|keyspace| async move {
                let log = within(&**host, PROBE_TIMEOUT_MS, self.probe(&keyspace.name)).await??;
                Some((keyspace.number, log))
            });
            let logs = Vec::from_iter(join_all(probes).await.into_iter().flatten());
            for (number, log) in &logs {
                if acknowledged.insert(*number, log.acknowledged) != Some(log.acknowledged) {
                    self.uploads.fetch_add(1, Ordering::Relaxed);
                    due_ms = 0;
                }
            }
            let update = |heartbeat: &mut Heartbeat| {
                for (number, log) in &logs {
                    heartbeat.logs.entry(*number).or_default().update(log);
                }
                // A dropped keyspace has no other record of its last idle period. The earlier
                // heartbeat's time keeps a brief step of the clock from expiring it.
                let cutoff_ms = heartbeat
                    .unix_ms
                    .min(host.wall_ms())
                    .saturating_sub(*retention_ms);
                heartbeat.logs.retain(|number, log| {
                    catalog.may_have(*number) || log.idle.iter().any(|it| it.unix_ms >= cutoff_ms)
                });
            };
            if started_ms >= due_ms
                && self
                    .health
                    .record(Job::Heartbeat, lease.renew(update).await)
                    .is_some()
            {
                due_ms = started_ms + heartbeat::max_interval_ms(store) - TICK_MS;
            }
            host.sleep((started_ms + heartbeat::INTERVAL_MS).saturating_sub(host.now_ms()))
                .await;
        }
    }

    /// Reads the progress of a log. The keyspace's uploader reports any error.
    async fn probe(&self, keyspace: &str) -> Option<LogProgress> {
        let reader = Reader::new(self.destination.host.transport(keyspace));
        let mut reader = reader.with_max_age_ms(MAX_AGE_MS);
        let status = reader.status().await.ok()?;
        let after = status
            .consumers
            .iter()
            .find(|it| it.name == CONSUMER)?
            .acknowledged?;
        let mut log = LogProgress {
            acknowledged: after,
            idle: Vec::new(),
        };
        if status.last.offset() <= after.offset()
            && let Ok(page) = reader.read_records(after, 0).await
            && page.items.is_empty()
        {
            let unix_ms = page.through.unix_ms(page.clock_offset_ms);
            log.idle.push(SegmentId {
                after,
                through: page.through,
                unix_ms,
                is_idle: true,
            });
        }
        Some(log)
    }

    /// Saves each change of the catalog, and replaces the newest catalog if it is damaged.
    async fn save_catalogs(&self) {
        let Destination {
            host, store, lease, ..
        } = self.destination;
        // The queue keeps the times of the changes while the store is down.
        let (queue, mut pending) = mpsc::channel(MAX_PENDING_CATALOGS);
        let observe = async {
            let mut queued = None;
            loop {
                let catalog = host.catalog();
                if queued.as_ref() != Some(&catalog) {
                    // The receiver lives as long as this future.
                    let _ = queue.send((catalog.clone(), host.wall_ms())).await;
                }
                queued = Some(catalog);
                host.sleep(TICK_MS).await;
            }
        };
        let save = async {
            let mut newest = pending.recv().await;
            while let Some((catalog, unix_ms)) = newest.clone() {
                let (requests, uploads) = (host.audit_requests(), self.uploads());
                let save = || async {
                    lease.confirm().await?;
                    catalog.save(store, host.cluster(), unix_ms).await
                };
                self.health.retry(Job::Catalogs, save).await;
                let interval_ms = self.destination.check_interval_ms();
                tokio::select! {
                    biased;
                    next = pending.recv() => newest = next,
                    () = self.destination.await_audit_request(requests) => {}
                    () = self.destination.pause(interval_ms, || self.uploads() != uploads) => {}
                }
            }
        };
        tokio::join!(observe, save);
    }

    async fn expire(&self) {
        let (host, max_ms) = (&self.destination.host, self.destination.retention_ms / 4);
        loop {
            let (started_ms, uploads) = (host.now_ms(), self.uploads());
            if self
                .health
                .record(Job::Retention, self.enforce_retention().await)
                .is_some()
            {
                let interval_ms = RETENTION_INTERVAL_MS.min(max_ms);
                self.destination
                    .pause(interval_ms, || self.uploads() != uploads)
                    .await;
            } else {
                // Each attempt may read whole bases.
                let elapsed_ms = host.now_ms() - started_ms;
                host.sleep(RETENTION_RETRY_DELAY_MS.max(elapsed_ms).min(max_ms))
                    .await;
            }
        }
    }

    async fn enforce_retention(&self) -> Result<()> {
        let Destination {
            host,
            store,
            lease,
            retention_ms,
            ..
        } = self.destination;
        lease.confirm().await?;
        catalog::check_owner(store, host.cluster()).await?;
        // One clock that runs ahead must not expire the backup.
        let cutoff_ms = store
            .now_ms()
            .await?
            .min(host.wall_ms())
            .saturating_sub(*retention_ms);
        let at_cutoff = match Catalog::at(store, cutoff_ms).await {
            Err(error) if error.is_damage() => Catalog::default(),
            result => result?,
        };
        let current = host.catalog();
        let was_dropped = |number| !at_cutoff.may_have(number) && !current.may_have(number);
        retention::enforce(store, cutoff_ms, was_dropped, || lease.confirm()).await
    }

    fn uploads(&self) -> u64 {
        self.uploads.load(Ordering::Relaxed)
    }
}
