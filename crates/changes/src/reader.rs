//! Reads the change log of a keyspace, by merging its shards up to their lowest frontier.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::fan_out::{Cut, MAX_ATTEMPTS, Shards};
use crate::history::BaseProof;
use crate::protocol::{LogReply, LogRequest, Op, Output, Read, cursor_slot};
use crate::{Change, Error, KeyFilter, Position, Record, Status, Transport, peek};

/// Interval at which a waiting reader probes a keyspace with several shards.
const PROBE_INTERVAL_MS: u64 = 50;
/// The pause after a page in which no change matched the filter.
const NO_MATCH_PAUSE_MS: u64 = 10;
/// A shard's page is at least this fraction of the reader's page, however many shards there are.
const MAX_PAGE_SHARES: usize = 8;

/// Consecutive records or changes. A page never divides a log entry, unless it starts within one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page<T> {
    /// All items after the requested position and up to `through`, in order.
    pub items: Vec<T>,
    /// The position from which to continue. It also advances while nothing changes.
    pub through: Position,
    /// Whether later records were already committed. The page may be empty nevertheless.
    pub has_more: bool,
    /// The current change time minus Unix time. Each record has that of its own time.
    pub clock_offset_ms: i64,
}

/// A page of a *base*: a scan of the live store entries of a keyspace.
///
/// Take [`Reader::latest`], scan all pages, and apply the records after that position. The result
/// is exact from the highest `position` of the pages onwards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BasePage {
    /// Store entries under prefix 0, in key order and from one shard.
    pub entries: Vec<(Bytes, Bytes)>,
    /// The cursor of the next page; `None` after the last.
    pub next: Option<Bytes>,
    /// The entries reflect no later record. Its timeline does not show a fork.
    pub position: Position,
    /// The highest collection ID that the shard has allocated.
    pub last_id: u64,
    /// The shard's change time minus Unix time.
    pub clock_offset_ms: i64,
}

/// A reader of one keyspace. It caches only the shards' bounds, so any call can be cancelled or
/// repeated, and a new reader on any node can continue from a position.
pub struct Reader {
    shards: Shards,
    max_age_ms: u64,
    page_bytes: usize,
    /// The span of change time to request from several shards. It keeps quiet shards from returning
    /// much that lies beyond the page of a busy one.
    window_ms: u64,
    /// The root timeline of the last cut.
    root: Option<u32>,
    /// The end of the last page.
    through: Option<Position>,
    /// Whether all returned positions have the root timeline.
    uses_root: bool,
}

/// A [`Record`] or a [`Change`].
trait Item: Sized {
    fn select(records: Vec<Record>, changes: Vec<Change>) -> Vec<Self>;
    fn position(&self) -> Position;
    fn set_position(&mut self, position: Position);
}

impl Item for Record {
    fn select(records: Vec<Record>, _: Vec<Change>) -> Vec<Record> {
        records
    }

    fn position(&self) -> Position {
        self.position
    }

    fn set_position(&mut self, position: Position) {
        self.position = position;
    }
}

impl Item for Change {
    fn select(_: Vec<Record>, changes: Vec<Change>) -> Vec<Change> {
        changes
    }

    fn position(&self) -> Position {
        self.position
    }

    fn set_position(&mut self, position: Position) {
        self.position = position;
    }
}

fn unexpected_reply() -> Error {
    Error::Failed("unexpected reply from the change log".to_owned())
}

impl Reader {
    /// Returns a reader with pages of about 1 MiB and a maximum age of 5 seconds.
    pub fn new(transport: Arc<dyn Transport>) -> Reader {
        Reader {
            shards: Shards::new(transport),
            max_age_ms: 5_000,
            page_bytes: 1 << 20,
            window_ms: u64::MAX,
            root: None,
            through: None,
            uses_root: false,
        }
    }

    /// Sets by how much [`Page::through`] may trail the present while nothing changes. Each idle
    /// shard logs an entry at that interval. Changes are never delayed by it.
    pub fn with_max_age_ms(self, max_age_ms: u64) -> Reader {
        Reader { max_age_ms, ..self }
    }

    /// Sets the approximate size of the records that one page covers. A shard returns at most
    /// 4 MiB, or one record.
    pub fn with_page_bytes(self, page_bytes: usize) -> Reader {
        Reader { page_bytes, ..self }
    }

    /// Sets whether the reader returns positions that readers of ring version 11 accept. These do
    /// not show a fork.
    pub(crate) fn with_root_timeline(self, uses_root: bool) -> Reader {
        Reader { uses_root, ..self }
    }

    /// Returns a cut that knows the timelines from the change time `from_ms` on.
    async fn call_all(
        &mut self,
        op: Op,
        close_ms: u64,
        max_age_ms: u64,
        from_ms: u64,
    ) -> Result<Cut, Error> {
        let request = LogRequest {
            close_ms,
            max_age_ms,
            op,
            branches_from_ms: Some(from_ms),
        };
        let cut = self.shards.call_all(request).await?;
        self.root = Some(cut.history.root());
        Ok(cut)
    }

    /// Returns a cut with the whole known history, and makes no shard log an entry.
    async fn probe(&mut self) -> Result<Cut, Error> {
        self.call_all(Op::Probe, 0, u64::MAX, 0).await
    }

    pub(crate) async fn root_timeline(&mut self) -> Result<u32, Error> {
        match self.root {
            Some(root) => Ok(root),
            None => Ok(self.probe().await?.history.root()),
        }
    }

    /// Adds the timeline to a position.
    fn locate(&self, cut: &Cut, position: Position) -> Position {
        match self.uses_root {
            true => position.with_timeline(cut.history.root()),
            false => cut.history.locate(position),
        }
    }

    /// Fails with [`Error::Compacted`] unless a consumer can continue.
    async fn require(&mut self, continues: bool) -> Result<(), Error> {
        if continues {
            return Ok(());
        }
        self.through = None;
        let cut = self.probe().await?;
        let oldest = self.locate(&cut, cut.floor());
        Err(Error::Compacted { oldest })
    }

    /// Fails with [`Error::Compacted`] unless all positions are in the keyspace's history. Their
    /// records need not be retained.
    #[doc(hidden)]
    pub async fn verify(&mut self, positions: &[Position]) -> Result<(), Error> {
        let history = self.probe().await?.history;
        let contains_all = positions.iter().all(|it| history.contains(*it));
        self.require(contains_all).await
    }

    /// Returns `cut`, or a later one, once all shards have closed `position`.
    async fn close(&mut self, mut cut: Cut, position: Position) -> Result<Cut, Error> {
        for _ in 0..MAX_ATTEMPTS {
            if cut.frontier() >= position {
                return Ok(cut);
            }
            cut = self
                .call_all(Op::Probe, position.ms, self.max_age_ms, 0)
                .await?;
        }
        Err(cut.behind(position.ms))
    }

    /// Returns a position that includes all writes acknowledged before the call, and none that
    /// starts after it returns.
    pub async fn latest(&mut self) -> Result<Position, Error> {
        let cut = self.call_all(Op::Probe, 0, self.max_age_ms, 0).await?;
        let last = cut.last();
        let cut = self.close(cut, last).await?;
        Ok(self.locate(&cut, cut.frontier()))
    }

    /// Returns the next records after a position, waiting up to `wait_ms` for one.
    pub async fn read_records(
        &mut self,
        after: Position,
        wait_ms: u64,
    ) -> Result<Page<Record>, Error> {
        self.read(after, None, wait_ms).await
    }

    /// Completes when [`Reader::read_records`] may have a wanted record after a position. With
    /// several shards, this costs far less than reading each record when it is written.
    #[doc(hidden)]
    pub async fn peek(&self, after: Position, is_wanted: impl Fn(&Record) -> bool + Sync) {
        peek::until_wanted(&self.shards, after, &is_wanted).await;
    }

    /// Returns whether the keyspace had several shards at the last call.
    #[doc(hidden)]
    pub fn is_sharded(&self) -> bool {
        self.shards.count() > 1
    }

    /// Returns the next matching changes after a position, waiting up to `wait_ms` for one.
    pub async fn read_changes(
        &mut self,
        after: Position,
        filter: &KeyFilter,
        wait_ms: u64,
    ) -> Result<Page<Change>, Error> {
        self.read(after, Some(filter), wait_ms).await
    }

    async fn read<T: Item>(
        &mut self,
        mut after: Position,
        filter: Option<&KeyFilter>,
        wait_ms: u64,
    ) -> Result<Page<T>, Error> {
        let transport = self.shards.transport.clone();
        let deadline = transport.now_ms().saturating_add(wait_ms);
        let remaining_ms = || deadline.saturating_sub(transport.now_ms());
        loop {
            let page = self.read_page(after, filter, remaining_ms()).await?;
            if !page.items.is_empty() || remaining_ms() == 0 {
                return Ok(page);
            }
            after = page.through;
            let pause_ms = match self.shards.count() {
                1 => NO_MATCH_PAUSE_MS,
                _ => PROBE_INTERVAL_MS,
            };
            if !page.has_more {
                transport.sleep(pause_ms.min(remaining_ms())).await;
            }
        }
    }

    async fn read_page<T: Item>(
        &mut self,
        after: Position,
        filter: Option<&KeyFilter>,
        wait_ms: u64,
    ) -> Result<Page<T>, Error> {
        let mut read = Read {
            after: after.offset(),
            until: Position::at_ms(u64::MAX),
            filter: filter.cloned(),
            max_bytes: self.page_bytes,
            wait_ms,
        };
        let mut last = Position::default();
        if self.shards.count() > 1 || self.root.is_none() {
            let cut = self
                .call_all(Op::Probe, 0, self.max_age_ms, after.ms)
                .await?;
            self.require(cut.continues(after)).await?;
            if self.shards.count() > 1 {
                last = cut.last();
                if last <= read.after {
                    return Ok(self.page(&cut, after, Vec::new(), cut.frontier()));
                }
                read.until = Position::at_ms(after.ms.saturating_add(self.window_ms));
                read.max_bytes /= self.shards.count().min(MAX_PAGE_SHARES);
                read.wait_ms = 0;
            }
        }
        let mut attempts = 0;
        loop {
            let mut cut = self
                .call_all(Op::Read(read.clone()), last.ms, self.max_age_ms, after.ms)
                .await?;
            self.require(cut.continues(after)).await?;
            let (items, through) = merge(std::mem::take(&mut cut.outputs))?;
            let is_partial = through < cut.frontier();
            if is_partial || !items.is_empty() || through >= last {
                self.window_ms = match is_partial && !items.is_empty() {
                    true => 2 * (through.ms.saturating_sub(after.ms) + 1),
                    false => u64::MAX,
                };
                return Ok(self.page(&cut, after, items, through));
            }
            attempts += 1;
            if attempts == MAX_ATTEMPTS {
                return Err(cut.behind(last.ms));
            }
        }
    }

    fn page<T: Item>(
        &mut self,
        cut: &Cut,
        after: Position,
        mut items: Vec<T>,
        through: Position,
    ) -> Page<T> {
        for item in &mut items {
            item.set_position(self.locate(cut, item.position()));
        }
        let through = match after.timeline() {
            _ if through > after.offset() => self.locate(cut, through),
            // The timeline of a time that is still open may change.
            0 => after.with_timeline(cut.history.root()),
            _ => after,
        };
        self.through = Some(through);
        Page {
            items,
            through,
            has_more: through.offset() < cut.last(),
            clock_offset_ms: cut.clock_offset_ms(),
        }
    }

    /// Returns a page of a base. The first cursor is empty.
    pub async fn scan(&mut self, cursor: Bytes) -> Result<BasePage, Error> {
        self.scan_base(cursor, &mut BaseProof::new(Position::default()))
            .await
    }

    /// Like [`Reader::scan`], and records the page's origin for [`Reader::end_of_base`].
    #[doc(hidden)]
    pub async fn scan_base(
        &mut self,
        cursor: Bytes,
        proof: &mut BaseProof,
    ) -> Result<BasePage, Error> {
        let (timeline, slot) = (self.root_timeline().await?, cursor_slot(&cursor));
        let request = LogRequest {
            close_ms: 0,
            max_age_ms: u64::MAX,
            op: Op::Scan(cursor),
            branches_from_ms: Some(0),
        };
        let reply = self.shards.call(slot, &request).await?;
        let LogReply(view, Output::Entries(entries, next), branches) = reply else {
            return Err(unexpected_reply());
        };
        proof.add_page(view.frontier, &branches.unwrap_or_default());
        Ok(BasePage {
            entries,
            next,
            position: view.frontier.with_timeline(timeline),
            last_id: view.last_id,
            clock_offset_ms: view.clock_offset_ms,
        })
    }

    /// Returns the position from which a base is exact. Fails with [`Error::Compacted`] unless its
    /// start and all its pages are in the history of that position.
    #[doc(hidden)]
    pub async fn end_of_base(&mut self, proof: &BaseProof) -> Result<Position, Error> {
        let mut cut = self.probe().await?;
        if cut.history.contains_base(proof) {
            cut = self.close(cut, proof.end).await?;
        }
        self.require(cut.history.contains_base(proof)).await?;
        Ok(self.locate(&cut, proof.end))
    }

    /// Releases the records up to `position` on behalf of a consumer that the ring lists. A new
    /// leader may have forgotten the last acknowledgement, so repeat it while nothing changes.
    pub async fn acknowledge(&mut self, consumer: &str, position: Position) -> Result<(), Error> {
        if self.through != Some(position) {
            self.verify(&[position]).await?;
        }
        let op = Op::Acknowledge(consumer.to_owned(), position.offset());
        self.call_all(op, 0, u64::MAX, u64::MAX).await.map(drop)
    }

    /// Returns the retention and the consumers' lag.
    pub async fn status(&mut self) -> Result<Status, Error> {
        let mut cut = self.call_all(Op::Status, 0, u64::MAX, 0).await?;
        let mut status = Status {
            oldest: self.locate(&cut, cut.floor()),
            last: self.locate(&cut, cut.last()),
            clock_offset_ms: cut.clock_offset_ms(),
            ..Status::default()
        };
        for output in std::mem::take(&mut cut.outputs) {
            let Output::Status(shard) = output else {
                return Err(unexpected_reply());
            };
            status.add(shard);
        }
        for consumer in &mut status.consumers {
            consumer.acknowledged = consumer.acknowledged.map(|it| self.locate(&cut, it));
        }
        Ok(status)
    }
}

/// Merges the shards' pages up to the end of the shortest.
fn merge<T: Item>(outputs: Vec<Output>) -> Result<(Vec<T>, Position), Error> {
    let (mut items, mut end) = (Vec::new(), Position::at_ms(u64::MAX));
    for output in outputs {
        let Output::Page {
            records,
            changes,
            through,
        } = output
        else {
            return Err(unexpected_reply());
        };
        items.extend(T::select(records, changes));
        end = end.min(through);
    }
    items.retain(|item| item.position() <= end);
    items.sort_by_key(T::position);
    Ok((items, end))
}
