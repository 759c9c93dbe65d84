//! Reads the pages of one feed for one command.

use std::time::{Duration, Instant};

use rkv_changes::{Change, Page, Position};
use rkv_resp::Reply;
use rkv_server::watch::{Watch, WatchError};

use super::entries::{entry, error_reply, id, is_visible, progress, restrict};
use crate::raft::request::StrongRequest;
use crate::server::buffers::{BUFFERS_FULL, BufferShare};

/// How long XREAD skips the changes of other keys before it replies with its progress.
const MAX_SKIP_TIME: Duration = Duration::from_secs(1);
/// The limits of one XRANGE. It fails beyond them, because a short reply would hide a gap.
const MAX_RANGE_TIME: Duration = Duration::from_secs(20);
const MAX_RANGE_BYTES: usize = 32 << 20;
/// The approximate memory of an entry without its key and value.
const ENTRY_BYTES: usize = 512;

/// A position in a feed. Its methods fail with the error reply.
pub(super) struct Cursor<'a> {
    watch: Watch,
    request: &'a StrongRequest,
    count: usize,
    /// The position that the client has.
    start: Position,
    /// The position up to which the log has been read.
    position: Position,
}

impl<'a> Cursor<'a> {
    /// Returns a cursor whose replies have at most `count` entries.
    pub(super) fn new(watch: Watch, request: &'a StrongRequest, count: usize) -> Cursor<'a> {
        Cursor {
            watch: watch.for_count(count),
            request,
            count,
            start: Position::default(),
            position: Position::default(),
        }
    }

    /// Moves to `after`, or to the present if that is `None`.
    pub(super) async fn seek(&mut self, after: Option<Position>) -> Result<(), Reply> {
        self.start = match after {
            Some(after) => after,
            None => self.latest().await?,
        };
        self.position = self.start;
        self.watch.set_client_position(after);
        Ok(())
    }

    /// Returns a progress entry with the position of the last [`Cursor::seek`].
    pub(super) fn start_entry(&self) -> Reply {
        progress(self.start)
    }

    async fn latest(&mut self) -> Result<Position, Reply> {
        self.watch.latest().await.map_err(error_reply)
    }

    async fn next_page(&mut self, wait_ms: u64) -> Result<Page<Change>, WatchError> {
        let (rules, command) = (&self.request.rules, &self.request.commands[0]);
        let may_see = |change: &Change| rules.iter().all(|it| is_visible(change, it, command));
        let mut page = self
            .watch
            .read_visible(self.position, wait_ms, may_see)
            .await?;
        self.position = page.through;
        if let Some(rules) = rules {
            restrict(&mut page.items, rules, command);
        }
        Ok(page)
    }

    /// XREAD. Returns no entries only if no matching change was committed before the call.
    pub(super) async fn read(&mut self, wait_ms: u64) -> Result<Vec<Reply>, Reply> {
        let (started, mut end) = (Instant::now(), None);
        let remaining_ms = || wait_ms.saturating_sub(started.elapsed().as_millis() as u64);
        loop {
            let page = self.next_page(remaining_ms()).await.map_err(error_reply)?;
            if !page.items.is_empty() {
                return Ok(page.items.into_iter().take(self.count).map(entry).collect());
            }
            // A busy keyspace always has more, so a fixed position must end the search.
            if page.has_more && end.is_none() {
                end = Some(self.latest().await?);
            }
            let is_behind = page.has_more && Some(self.position) < end;
            let advanced_ms = self.position.ms.saturating_sub(self.start.ms);
            let reports_progress = match is_behind {
                true => started.elapsed() >= MAX_SKIP_TIME && self.position > self.start,
                false => advanced_ms >= self.watch.progress_interval_ms(),
            };
            if reports_progress {
                return Ok(vec![progress(self.position)]);
            } else if !is_behind && remaining_ms() == 0 {
                return Ok(Vec::new());
            }
        }
    }

    /// XRANGE, from the oldest change if `after` is `None`. `through` has no timeline.
    pub(super) async fn range(
        mut self,
        after: Option<Position>,
        through: Position,
        mut buffers: BufferShare,
    ) -> Result<Reply, Reply> {
        let through = through.min(self.latest().await?.with_timeline(0));
        let (started, mut entries, mut bytes) = (Instant::now(), Vec::new(), 0);
        self.position = after.unwrap_or_default();
        while bytes <= MAX_RANGE_BYTES && started.elapsed() <= MAX_RANGE_TIME {
            let page = match self.next_page(0).await {
                Err(WatchError::Compacted(oldest)) if after.is_none() && entries.is_empty() => {
                    self.position = oldest;
                    continue;
                }
                page => page.map_err(error_reply)?,
            };
            let changes = page.items.into_iter().take(self.count - entries.len());
            for change in changes.take_while(|it| it.position.with_timeline(0) <= through) {
                bytes +=
                    ENTRY_BYTES + change.key.len() + change.value.as_ref().map_or(0, |it| it.len());
                entries.push(entry(change));
            }
            if entries.len() == self.count || self.position.with_timeline(0) >= through {
                return Ok(Reply::Array(entries));
            }
            // The entries so far count as a reply while the next page is read.
            buffers.record(0);
            if !buffers.try_reserve(bytes) {
                return Err(Reply::error(BUFFERS_FULL));
            }
        }
        Err(Reply::error(
            "ERR the range covers too many changes; narrow it, give a lower COUNT, or use XREAD",
        ))
    }

    /// XINFO STREAM. It has only fields that Redis has, because some clients reject others.
    pub(super) async fn info(mut self) -> Result<Reply, Reply> {
        let oldest = self.watch.oldest().await.map_err(error_reply)?;
        Ok(Reply::fields([
            ("last-generated-id", id(self.latest().await?)),
            ("max-deleted-entry-id", id(oldest)),
            ("groups", Reply::Integer(0)),
            ("first-entry", Reply::Null),
            ("last-entry", Reply::Null),
        ]))
    }
}
