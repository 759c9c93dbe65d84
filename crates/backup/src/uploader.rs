//! Uploads the log and the bases of one keyspace.
//!
//! The uploader has no state of its own: it continues from the last segment in the store. Objects
//! are immutable and named after their contents, so a deposed uploader only adds overlaps.
//!
//! - `segments`: ships the log
//! - `audit`: verifies the chain meanwhile, and decides when it needs a base
//! - `bases`: copies one
//! - `health`: reports their errors

mod audit;
mod bases;
pub(crate) mod health;
mod segments;

use std::sync::Arc;

use bytes::Bytes;
use rkv_changes::mirror::{self, MirrorError};
use rkv_changes::{Error, Position, Reader, Transport};

use crate::catalog::Definition;
use crate::chain::{self, Chain};
use crate::destination::{Destination, TICK_MS};
use crate::heartbeat::Heartbeat;
use crate::names::{ChainId, SegmentId};
use crate::{BackupError, time};
use health::{Health, Job};
use segments::Shipping;

/// The payload size at which a segment or a part of a base is complete.
const OBJECT_BYTES: usize = 4 << 20;
/// How far a position that should be current may trail the present.
pub(crate) const MAX_AGE_MS: u64 = 200;

/// The reason for leaving a chain.
enum Interruption {
    /// The log no longer continues the chain after this segment, for this cause.
    Gap(SegmentId, &'static str),
    /// The store has a newer chain, or has lost this one.
    Replaced,
    /// New bases have not made the chain restorable.
    Broken,
}

/// The uploader of one keyspace.
pub(crate) struct Uploader<'a> {
    destination: &'a Destination,
    keyspace: Definition,
    transport: Arc<dyn Transport>,
    health: &'a Health,
}

impl<'a> Uploader<'a> {
    pub(crate) fn new(
        destination: &'a Destination,
        keyspace: Definition,
        health: &'a Health,
    ) -> Uploader<'a> {
        let transport = destination.host.transport(&keyspace.name);
        Uploader {
            destination,
            keyspace,
            transport,
            health,
        }
    }

    /// Runs until it is dropped. Failed requests are reported and retried.
    pub(crate) async fn run(self) {
        let (host, keyspace, mut previous_end) =
            (&self.destination.host, &self.keyspace.name, None);
        loop {
            let (chain, head) = self.open_chain(previous_end.take()).await;
            let shipping = Shipping::after(head);
            let audit = async {
                // The first upload shows that the log continues an existing chain.
                while head.after != head.through && shipping.head() == head {
                    host.sleep(TICK_MS).await;
                }
                audit::run(&self, &chain, &shipping).await
            };
            let interruption = tokio::select! {
                biased;
                interruption = audit => interruption,
                interruption = segments::ship(&self, &chain, &shipping) => interruption,
            };
            self.health.set_activity(None);
            match interruption {
                Interruption::Gap(last, cause) => {
                    let after = time::format(last.unix_ms);
                    tracing::warn!(%keyspace, %after, "the continuous backup may have a gap: {cause}");
                    previous_end = Some((chain, last.through));
                }
                Interruption::Broken => previous_end = Some((chain, Position::at_ms(u64::MAX))),
                Interruption::Replaced => {}
            }
            host.sleep(health::RETRY_DELAY_MS).await;
        }
    }

    /// Returns the newest chain with its last segment. Starts a chain if that one ended at
    /// `previous_end`, unless a deposed uploader has continued it beyond that position.
    async fn open_chain(&self, previous_end: Option<(ChainId, Position)>) -> (ChainId, SegmentId) {
        let newest = || async {
            self.destination.lease.confirm().await?;
            let heartbeat = Heartbeat::read(&self.destination.store).await?;
            self.newest_chain(&heartbeat.unwrap_or_default()).await
        };
        let mut generation = 1;
        if let Some(chain) = self.health.retry(Job::Segments, newest).await {
            if let Some(last) = chain.last_segment
                && previous_end.is_none_or(|(id, end)| id != chain.id || last.through > end)
                && self
                    .health
                    .retry(Job::Segments, || self.continues(&chain, last))
                    .await
            {
                return (chain.id, last);
            }
            // The heartbeat is about to forget the chain's last idle range.
            if let Some(idle) = chain.head.filter(|_| chain.head != chain.last_segment) {
                self.put(Job::Segments, &chain.id.segment(&idle), Bytes::new())
                    .await;
            }
            generation = chain.id.generation.saturating_add(1);
        }
        let present = || async {
            // Fails while a restore loads the keyspace, which would end each new chain.
            mirror::describe(&self.transport).await?;
            let mut reader = self.current_reader();
            let start = reader.latest().await?;
            Ok::<_, MirrorError>((start, start.unix_ms(reader.status().await?.clock_offset_ms)))
        };
        let (start, unix_ms) = self.health.retry(Job::Segments, present).await;
        let chain = ChainId {
            number: self.keyspace.number,
            generation,
            started_ms: unix_ms,
            keyspace: self.keyspace.name.clone(),
        };
        let head = SegmentId {
            after: start,
            through: start,
            unix_ms,
            is_idle: true,
        };
        self.put(Job::Segments, &chain.segment(&head), Bytes::new())
            .await;
        tracing::info!(keyspace = %chain.keyspace, at = %time::format(unix_ms), "started a backup chain");
        (chain, head)
    }

    /// Returns whether a chain's `last` segment and its newest base are in the keyspace's history.
    async fn continues(&self, chain: &Chain, last: SegmentId) -> Result<bool, Error> {
        let mut positions = vec![last.through];
        positions.extend(
            chain
                .bases
                .last()
                .map(|it| it.end)
                .filter(|it| *it > last.through),
        );
        let mut reader = self.current_reader();
        // A stray object's name can lie in the future, and an upload would never pass it.
        let is_past = last.through.offset() <= reader.latest().await?.offset();
        match reader.verify(&positions).await {
            Ok(()) if is_past && chain.id.keyspace == self.keyspace.name => return Ok(true),
            Ok(()) | Err(Error::Compacted { .. }) => {}
            Err(error) => return Err(error),
        }
        let (keyspace, after) = (&self.keyspace.name, time::format(last.unix_ms));
        tracing::warn!(%keyspace, %after, "the continuous backup may have a gap: the log has another history");
        Ok(false)
    }

    async fn newest_chain(&self, heartbeat: &Heartbeat) -> Result<Option<Chain>, BackupError> {
        let Destination { store, lease, .. } = self.destination;
        lease.confirm().await?;
        Chain::newest(
            store,
            &chain::list_ids(store).await?,
            self.keyspace.number,
            heartbeat,
        )
        .await
    }

    /// Returns a reader that makes idle shards advance their log time.
    fn current_reader(&self) -> Reader {
        Reader::new(self.transport.clone()).with_max_age_ms(MAX_AGE_MS)
    }

    async fn put(&self, job: Job, name: &str, payload: Bytes) {
        let write = || self.destination.write(name, payload.clone());
        self.health.retry(job, write).await;
    }
}
