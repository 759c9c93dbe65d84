//! Confirms the differences of a Raft keyspace. The caller repairs them with a new copy.
//!
//! Values can repeat, as those of a lock do, so two equal readings prove nothing. The standby instead
//! takes a position, waits until its mirror has reached it, and compares again. It ignores every entry
//! that a later record writes. The others were read as of that position in both sites.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{Either, select};
use rkv_changes::mirror::{self, Status};
use rkv_changes::protocol::{Op, Output, ShardReply, ShardRequest, cursor_slot, decode, encode};
use rkv_changes::{Endpoint, Error, Position, Reader, Transport};
use xxhash_rust::xxh3::xxh3_64;

use super::suspects::Differences;
use super::{
    CATCH_UP_TIMEOUT_MS, Contents, Findings, Item, ItemPage, Mirror, POLL_INTERVAL_MS, Remote,
    Suspects, lags, not_ready,
};
use crate::Pending;

/// The size of a page of records. It equals the follower's, whose acknowledgements release them.
const RECORDS_PAGE_BYTES: usize = 4 << 20;

/// The store entries of a Raft keyspace, according to the leaders of its shards.
pub struct RaftContents {
    /// The way to those.
    pub keyspace: Arc<dyn Transport>,
    /// Returns whether a mirror stores the entry with this key.
    pub is_mirrored: fn(&[u8]) -> bool,
}

impl Contents for RaftContents {
    /// Expiry is logged, so the time is irrelevant.
    fn wall_ms(&self) -> u64 {
        0
    }

    fn page(&self, from: Bytes, _: u64) -> Pending<'_, ItemPage> {
        Box::pin(async move {
            // A `Reader` needs a log, which a standby usually does not keep.
            let slot = cursor_slot(&from);
            let request = ShardRequest {
                close_ms: 0,
                max_age_ms: u64::MAX,
                op: Op::Scan(from),
            };
            let reply = self
                .keyspace
                .call(Endpoint::Log, slot, encode(&request))
                .await?;
            let (_, Output::Entries(mut entries, next)) = decode::<ShardReply>(&reply)?? else {
                return Err(Error::Failed("unexpected reply to a scan".to_owned()));
            };
            entries.retain(|(key, _)| (self.is_mirrored)(key));
            let item = |(key, value): (Bytes, Bytes)| Item {
                digest: Some(xxh3_64(&value)),
                key,
                value,
            };
            Ok(ItemPage {
                items: entries.into_iter().map(item).collect(),
                next,
            })
        })
    }
}

/// A standby's Raft keyspace.
pub struct RaftMirror {
    /// Its entries.
    pub contents: RaftContents,
    /// The primary's keyspace.
    pub source: Arc<dyn Transport>,
}

/// The keys that no record of the source has written since a position.
struct UnwrittenKeys {
    keys: BTreeSet<Bytes>,
    reader: Reader,
    /// The records up to here have been read.
    position: Position,
}

impl UnwrittenKeys {
    /// Reads the next records. The call can be cancelled.
    async fn advance(&mut self) -> Result<(), Error> {
        let page = (self.reader.read_records(self.position, POLL_INTERVAL_MS)).await?;
        for record in page.items {
            let contents = record.contents()?;
            if contents.header.flushes {
                let (first, end) = contents.header.slots;
                (self.keys).retain(|key| !(first..end).contains(&cursor_slot(key)));
            }
            for (key, _) in &contents.writes {
                self.keys.remove(key);
            }
        }
        self.position = page.through;
        Ok(())
    }

    /// Reads the records as they are committed, because the source deletes them soon afterwards.
    async fn follow(&mut self) -> Result<Infallible, Error> {
        loop {
            self.advance().await?;
        }
    }

    /// Reads all records that are committed now.
    async fn finish(mut self) -> Result<BTreeSet<Bytes>, Error> {
        let end = self.reader.latest().await?;
        while self.position.offset() < end.offset() {
            self.advance().await?;
        }
        Ok(self.keys)
    }
}

impl RaftMirror {
    /// Returns the status of the mirror. Fails unless it is a complete copy of the source's history.
    async fn verified_status(&self) -> Result<Status, Error> {
        let status = mirror::status(&self.contents.keyspace).await;
        let status = status.map_err(|error| Error::Unavailable(error.to_string()))?;
        let mut source = Reader::new(self.source.clone());
        if !status.has_complete_copy()
            || status.position().is_none()
            || status.has_diverged(&mut source).await?
        {
            return Err(not_ready());
        }
        Ok(status)
    }

    /// Waits for the records that are committed now, and compares the suspects again.
    async fn compare_again(
        &self,
        remote: Remote<'_>,
        suspects: &Suspects,
    ) -> Result<Differences, Error> {
        let last = Reader::new(self.source.clone()).status().await?.last;
        let until_ms = self.now_ms() + CATCH_UP_TIMEOUT_MS;
        while self
            .verified_status()
            .await?
            .position()
            .map(Position::offset)
            < Some(last.offset())
        {
            if self.now_ms() >= until_ms {
                return Err(lags());
            }
            self.source.sleep(POLL_INTERVAL_MS).await;
        }
        suspects.unchanged(&self.contents, remote).await
    }
}

impl Mirror for RaftMirror {
    fn contents(&self) -> &dyn Contents {
        &self.contents
    }

    fn now_ms(&self) -> u64 {
        self.source.now_ms()
    }

    fn check_ready(&self) -> Pending<'_, ()> {
        Box::pin(async { self.verified_status().await.map(drop) })
    }

    fn resolve<'a>(&'a self, remote: Remote<'a>, suspects: Suspects) -> Pending<'a, Findings> {
        Box::pin(async move {
            let mut reader = Reader::new(self.source.clone()).with_page_bytes(RECORDS_PAGE_BYTES);
            let mut unwritten = UnwrittenKeys {
                keys: suspects.0.keys().cloned().collect(),
                position: reader.latest().await?,
                reader,
            };
            let mut differences = {
                let comparison = pin!(self.compare_again(remote, &suspects));
                match select(comparison, pin!(unwritten.follow())).await {
                    Either::Left((result, _)) => result?,
                    Either::Right((Err(error), _)) => return Err(error),
                }
            };
            let keys = unwritten.finish().await?;
            differences.retain(|key, _| keys.contains(key));
            let confirmed = differences.values();
            self.check_ready().await?;
            Ok(Findings {
                remaining: confirmed.len() as u64,
                surplus: confirmed.filter(|it| it.source.is_none()).count() as u64,
                ..Findings::default()
            })
        })
    }
}
