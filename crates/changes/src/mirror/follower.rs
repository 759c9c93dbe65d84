//! Keeps a mirror up to date with a running keyspace, one bounded round at a time.

use std::sync::Arc;

use bytes::Bytes;
use rkv_ring::slot::SLOTS;
use serde::{Deserialize, Serialize};

use super::applier::{Mirror, Owner};
use super::error::MirrorError;
use super::merge_wait::MergeWait;
use super::protocol::MirrorState;
use super::shards::{Status, conflict, status};
use super::source::Source;
use super::switchover::Fence;
use crate::protocol::cursor_slot;
use crate::{BaseProof, Error, Position, Reader, Record, Transport};

/// Approximate size of the records of one round.
const PAGE_BYTES: usize = 4 << 20;
/// Interval between acknowledgements, and between reads of records while a base is copied.
const ACKNOWLEDGE_INTERVAL_MS: u64 = 1_000;
/// Interval at which the source's clocks and sharding are compared with the mirror's.
const ALIGN_INTERVAL_MS: u64 = 10_000;

/// The state of a mirror after a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The source's position that all shards have reached.
    pub position: Position,
    /// Whether some shard still rejects reads.
    pub is_loading: bool,
    /// The share of the slots that has been copied, while a base is.
    pub copied_percent: Option<u8>,
    /// An upper bound of how long ago the source was at `position`.
    pub lag_ms: u64,
}

impl Progress {
    /// Returns whether the mirror has all changes of a fenced source.
    pub fn has_reached(&self, fence: &Fence) -> bool {
        !self.is_loading && fence.is_reached_at(self.position)
    }
}

/// Follows one keyspace. A new follower resumes from the positions that the mirror has stored, but
/// starts an unfinished base again.
pub struct Follower {
    owner: Owner,
    consumer: String,
    keeps_diverged_copy: bool,
    uses_root_timeline: bool,
    /// The reader, and the transport that it was created for.
    reader: Option<(Arc<dyn Transport>, Reader)>,
    session: Option<Session>,
}

/// The work on one base and the records after it. Times are those of the target's transport.
struct Session {
    mirror: Mirror,
    /// `None` once the base has ended.
    scan: Option<BaseScan>,
    /// The source's shards, and when they were requested. A slow link delays the reply.
    source: (Status, u64),
    /// Whether the last read has left records behind.
    has_more: bool,
    /// When the last records were requested. Unless it has more, the source had no later one then.
    current_at: u64,
    /// Converts positions to Unix time; `None` before the first page of records.
    clock_offset_ms: Option<i64>,
    acknowledge_at: u64,
    align_at: u64,
    /// The start of the last page that was put off for an early alignment.
    realigned_after: Option<Position>,
    merge_wait: MergeWait,
}

struct BaseScan {
    /// `None` after the last page.
    cursor: Option<Bytes>,
    proof: BaseProof,
}

impl Follower {
    /// Returns a follower that acknowledges as `consumer`. With `replaces_data`, it also takes over
    /// a keyspace that has keys of its own, and deletes them.
    pub fn new(epoch: u64, consumer: impl Into<String>, replaces_data: bool) -> Follower {
        Follower {
            owner: Owner::Follower {
                epoch,
                replaces_data,
                protected: None,
            },
            consumer: consumer.into(),
            keeps_diverged_copy: false,
            uses_root_timeline: false,
            reader: None,
            session: None,
        }
    }

    /// Makes the follower fail with [`MirrorError::Diverged`] instead of replacing a complete copy
    /// that is not in its source's history.
    pub fn keeping_diverged_copy(self) -> Follower {
        Follower {
            keeps_diverged_copy: true,
            ..self
        }
    }

    /// Makes the follower fail with [`MirrorError::NotEmpty`] instead of replacing any complete copy.
    /// `keyspace` is the number of its target.
    pub(super) fn keeping_complete_copy(mut self, keyspace: u32) -> Follower {
        if let Owner::Follower { protected, .. } = &mut self.owner {
            *protected = Some(keyspace);
        }
        self
    }

    /// Makes the follower store positions from which one of ring version 11 can resume. They do
    /// not show a fork of the source.
    #[doc(hidden)]
    pub fn with_root_timeline(self) -> Follower {
        Follower {
            uses_root_timeline: true,
            ..self
        }
    }

    /// See [`StagingFollower::failed_copies`](super::StagingFollower::failed_copies).
    pub(super) fn failed_copies(&self) -> u32 {
        let mirror = self.session.as_ref().map(|session| &session.mirror);
        let loading = mirror.filter(|mirror| !mirror.status.has_complete_copy());
        loading.map_or(0, Mirror::earlier_bases)
    }

    /// Copies a page of the base if one is needed, and applies the next records, waiting up to
    /// `wait_ms` for one. Begins a new base if the source no longer retains the mirror's position,
    /// or needs one shard and the mirror's cannot merge.
    /// A call may be cancelled, and repeated after any error.
    pub async fn advance(
        &mut self,
        source: &Arc<dyn Transport>,
        target: &Arc<dyn Transport>,
        wait_ms: u64,
    ) -> Result<Progress, MirrorError> {
        match self.run_round(source, target, wait_ms).await {
            Err(MirrorError::Replaced | MirrorError::Gap { .. }) => {
                self.session = None;
                Err(conflict())
            }
            result => result,
        }
    }

    async fn run_round(
        &mut self,
        source: &Arc<dyn Transport>,
        target: &Arc<dyn Transport>,
        wait_ms: u64,
    ) -> Result<Progress, MirrorError> {
        self.reader
            .take_if(|(transport, _)| !Arc::ptr_eq(transport, source));
        let new_reader = || {
            (
                source.clone(),
                Reader::new(source.clone())
                    .with_page_bytes(PAGE_BYTES)
                    .with_root_timeline(self.uses_root_timeline),
            )
        };
        let (_, reader) = self.reader.get_or_insert_with(new_reader);
        let session = match &mut self.session {
            Some(session) => session,
            empty => empty.insert(Session::open(self.owner, None, reader, source, target).await?),
        };
        let round = async {
            session.align(source, target).await?;
            session.copy_page(reader, target).await?;
            session
                .apply_page(reader, target, &self.consumer, wait_ms)
                .await
        };
        match round.await {
            Ok(()) => return Ok(session.progress(target.now_ms())),
            Err(MirrorError::Request(Error::Compacted { .. })) => {}
            // Empty shards are small enough to merge.
            Err(MirrorError::NeedsSingleShard) => {}
            Err(error) => return Err(error),
        }
        if self.keeps_diverged_copy && status(target).await?.has_diverged(reader).await? {
            return Err(MirrorError::Diverged);
        }
        let stuck_at = Some(session.mirror.position());
        *session = Session::open(self.owner, stuck_at, reader, source, target).await?;
        Ok(session.progress(target.now_ms()))
    }
}

impl Session {
    /// Resumes the mirror, or begins a base if there is none or it is at the position `stuck_at`.
    /// Another follower may have advanced it and released that position, which needs no base.
    async fn open(
        owner: Owner,
        stuck_at: Option<Position>,
        reader: &mut Reader,
        source: &Arc<dyn Transport>,
        target: &Arc<dyn Transport>,
    ) -> Result<Session, MirrorError> {
        let requested_at = target.now_ms();
        let source = (status(source).await?, requested_at);
        let status = status(target).await?;
        let resumed = Mirror::resume(owner, &status).filter(|it| Some(it.position()) != stuck_at);
        let (mirror, scan) = match resumed {
            Some(mirror) => (mirror, None),
            None => {
                let (description, start) = (Source::of(&source.0)?, reader.latest().await?);
                let mirror = Mirror::begin_as(owner, status, target, &description, start).await?;
                (
                    mirror,
                    Some(BaseScan {
                        cursor: Some(Bytes::new()),
                        proof: BaseProof::new(start),
                    }),
                )
            }
        };
        Ok(Session {
            mirror,
            scan,
            source,
            has_more: true,
            current_at: 0,
            clock_offset_ms: None,
            acknowledge_at: 0,
            align_at: 0,
            realigned_after: None,
            merge_wait: MergeWait::default(),
        })
    }

    /// Returns the source's Unix time when its shards were last read.
    fn source_unix_ms(&self) -> u64 {
        self.source
            .0
            .shards
            .iter()
            .map(|it| it.log_ms.saturating_sub_signed(it.clock_offset_ms))
            .max()
            .unwrap_or(0)
    }

    fn position_unix_ms(&self) -> Option<u64> {
        Some(self.mirror.position().unix_ms(self.clock_offset_ms?))
    }

    /// Follows changes of the source's clocks and sharding, if that is due.
    async fn align(
        &mut self,
        source: &Arc<dyn Transport>,
        target: &Arc<dyn Transport>,
    ) -> Result<(), MirrorError> {
        if target.now_ms() < self.align_at {
            return Ok(());
        }
        // Records may span slots until the mirror has reached a time at which the source did not.
        let may_span_slots = self.source.0.shards.iter().any(|it| it.spans_slots)
            || self.position_unix_ms() < Some(self.source_unix_ms());
        let before = self.mirror.status.read_again(target).await?;
        let requested_at = target.now_ms();
        self.source = (self.source.0.read_again(source).await?, requested_at);
        self.mirror.status.refresh(target).await?;
        let (source, after) = (Source::of(&self.source.0)?, &self.mirror.status.shards);
        let mut shifts = Vec::new();
        for (before, after) in before
            .shards
            .iter()
            .zip(after)
            .filter(|(a, b)| a.slots == b.slots)
        {
            shifts.extend(
                source
                    .corrected_shift(before, after)
                    .map(|ms| (after.slots, ms)),
            );
        }
        self.mirror
            .converge(target, |shard, state| {
                let shift = shifts.iter().find(|(slots, _)| *slots == shard.slots);
                Ok(shard.step_to(MirrorState {
                    shift_ms: shift.map_or(state.shift_ms, |(_, ms)| *ms),
                    is_single_shard: source.needs_single_shard
                        || state.is_single_shard && may_span_slots,
                    ..state
                }))
            })
            .await?;
        if source.needs_single_shard && self.mirror.status.shards.len() > 1 {
            return self.merge_wait.check(&self.mirror.status, target.now_ms());
        }
        self.merge_wait = MergeWait::default();
        self.align_at = target.now_ms() + ALIGN_INTERVAL_MS;
        Ok(())
    }

    /// Copies the next page of the base, if there is one.
    async fn copy_page(
        &mut self,
        reader: &mut Reader,
        target: &Arc<dyn Transport>,
    ) -> Result<(), MirrorError> {
        let Some(scan) = &mut self.scan else {
            return Ok(());
        };
        if let Some(cursor) = scan.cursor.clone() {
            // The page counts even if its step fails, because that may have been applied.
            let page = reader.scan_base(cursor, &mut scan.proof).await?;
            self.mirror.load(target, &page.entries).await?;
            scan.cursor = page.next;
        }
        if scan.cursor.is_none() {
            let end = reader.end_of_base(&scan.proof).await?;
            self.mirror.end_base(target, end).await?;
            self.scan = None;
        }
        Ok(())
    }

    /// Applies and acknowledges the next records. It also does so during a base, which could
    /// otherwise outlast the source's retention.
    async fn apply_page(
        &mut self,
        reader: &mut Reader,
        target: &Arc<dyn Transport>,
        consumer: &str,
        wait_ms: u64,
    ) -> Result<(), MirrorError> {
        if self.scan.is_some() && !self.has_more && target.now_ms() < self.acknowledge_at {
            return Ok(());
        }
        let after = self.mirror.position();
        let wait_ms = if self.mirror.status.is_loading() {
            0
        } else {
            wait_ms
        };
        let requested_at = target.now_ms();
        let page = reader.read_records(after, wait_ms).await?;
        let read_at = target.now_ms();
        if self.realigned_after != Some(after) && self.suggests_merge(&page.items) {
            // The records may span slots, so the mirror may have to merge before it applies them.
            (self.align_at, self.realigned_after) = (0, Some(after));
            return Ok(());
        }
        self.mirror.verify(reader, page.through).await?;
        self.mirror
            .apply(target, after, &page.items, page.through)
            .await?;
        (self.has_more, self.current_at) = (page.has_more, requested_at);
        self.clock_offset_ms = Some(page.clock_offset_ms);
        if read_at >= self.acknowledge_at {
            self.acknowledge_at = read_at + ACKNOWLEDGE_INTERVAL_MS;
            reader.acknowledge(consumer, self.mirror.position()).await?;
        }
        Ok(())
    }

    /// Returns whether the source of a split mirror may have merged into one shard unnoticed.
    fn suggests_merge(&self, records: &[Record]) -> bool {
        let is_whole = |it: &Record| it.header().is_ok_and(|header| header.slots == (0, SLOTS));
        self.mirror.status.shards.len() > 1
            && self.source.0.shards.len() > 1
            && records.last().is_some_and(is_whole)
    }

    fn progress(&self, now_ms: u64) -> Progress {
        let position = self.mirror.position();
        let slot = |scan: &BaseScan| scan.cursor.as_deref().map_or(SLOTS, cursor_slot);
        let percent = |scan| (100 * u32::from(slot(scan)) / u32::from(SLOTS)) as u8;
        let source_ms = self.source_unix_ms() + now_ms.saturating_sub(self.source.1);
        Progress {
            position,
            is_loading: self.mirror.status.is_loading(),
            copied_percent: self.scan.as_ref().map(percent),
            lag_ms: match self.has_more {
                true => source_ms.saturating_sub(self.position_unix_ms().unwrap_or(position.ms)),
                false => now_ms.saturating_sub(self.current_at),
            },
        }
    }
}
