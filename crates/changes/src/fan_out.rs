//! Sends a request to all shards of a keyspace while they split and merge.
//!
//! Every record is in exactly one shard: a split leaves it in the parent, and a merge moves it to
//! the left. Replies that cover all slots can still miss records, if a merge and a split happen
//! between them. They count only as a *cut*: there is a change time at which all of their shards
//! existed together.

use std::sync::Arc;

use futures::future::try_join_all;
use rkv_ring::slot::SLOTS;

use crate::history::{Branches, History};
use crate::protocol::{LogReply, LogRequest, Output, ShardView, decode, encode};
use crate::{Endpoint, Error, Position, Transport};

/// Maximum number of attempts to obtain a cut, or to let the shards' change times pass a position.
pub(crate) const MAX_ATTEMPTS: usize = 10;

/// The shards of a keyspace.
pub(crate) struct Shards {
    pub(crate) transport: Arc<dyn Transport>,
    /// Their first slots, according to the last replies.
    first_slots: Vec<u16>,
}

/// The replies of all shards, in slot order.
pub(crate) struct Cut {
    views: Vec<ShardView>,
    pub(crate) outputs: Vec<Output>,
    pub(crate) history: History,
}

impl Shards {
    pub(crate) fn new(transport: Arc<dyn Transport>) -> Shards {
        Shards {
            transport,
            first_slots: vec![0],
        }
    }

    /// Returns the number of shards, according to the last replies.
    pub(crate) fn count(&self) -> usize {
        self.first_slots.len()
    }

    /// Returns their half-open slot ranges, according to the last replies.
    pub(crate) fn slot_ranges(&self) -> impl Iterator<Item = (u16, u16)> {
        let ends = self.first_slots.iter().copied().skip(1).chain([SLOTS]);
        self.first_slots.iter().copied().zip(ends)
    }

    pub(crate) async fn call(&self, slot: u16, request: &LogRequest) -> Result<LogReply, Error> {
        decode(
            &self
                .transport
                .call(Endpoint::Log, slot, encode(request))
                .await?,
        )?
    }

    /// Sends `request` to all shards, and repeats it until the replies form a cut.
    pub(crate) async fn call_all(&mut self, mut request: LogRequest) -> Result<Cut, Error> {
        let mut error = Error::Unavailable("the keyspace's shards keep changing".to_owned());
        for _ in 0..MAX_ATTEMPTS {
            let Some(cut) = self.cover(&request).await? else {
                continue;
            };
            self.first_slots = cut.views.iter().map(|view| view.slots.0).collect();
            let changed_ms = cut.max(|view| view.changed_ms);
            if cut.views.len() == 1 || changed_ms < cut.frontier().ms {
                return Ok(cut);
            }
            request.close_ms = request.close_ms.max(changed_ms);
            error = cut.behind(changed_ms);
        }
        Err(error)
    }

    /// Returns replies that cover each slot once; `None` if they overlap.
    async fn cover(&self, request: &LogRequest) -> Result<Option<Cut>, Error> {
        let calls = self
            .first_slots
            .iter()
            .map(|slot| self.call(*slot, request));
        let mut replies = try_join_all(calls).await?;
        let (mut views, mut outputs, mut slot) = (Vec::new(), Vec::new(), 0);
        let mut branches = Branches::default();
        while slot < SLOTS {
            let index = replies.iter().position(|it| it.0.slots.0 == slot);
            let LogReply(view, output, shard_branches) = match index {
                Some(index) => replies.swap_remove(index),
                None => self.call(slot, request).await?,
            };
            if view.slots.0 != slot || view.slots.1 <= slot {
                return Ok(None);
            }
            slot = view.slots.1;
            views.push(view);
            outputs.push(output);
            shard_branches.inspect(|shard_branches| branches.absorb(shard_branches));
        }
        let shares = views.iter().map(|view| view.timeline_share);
        let frontier = views.iter().map(|view| view.frontier).min();
        let end = frontier
            .max(views.iter().map(|view| view.last).max())
            .unwrap_or_default();
        let history = History::new(shares.fold(0, u32::wrapping_add), branches, end.ms);
        Ok(Some(Cut {
            views,
            outputs,
            history,
        }))
    }
}

impl Cut {
    fn max<T: Ord + Default>(&self, field: impl Fn(&ShardView) -> T) -> T {
        self.views.iter().map(field).max().unwrap_or_default()
    }

    fn slowest(&self) -> &ShardView {
        let slowest = self.views.iter().min_by_key(|view| view.frontier);
        slowest.expect("a cut has a shard")
    }

    /// Returns the lowest position after which no shard lacks a record.
    pub(crate) fn floor(&self) -> Position {
        self.max(|view| view.floor)
    }

    /// Returns a position that no existing record exceeds.
    pub(crate) fn last(&self) -> Position {
        self.max(|view| view.last)
    }

    /// Returns a position that all future records exceed.
    pub(crate) fn frontier(&self) -> Position {
        self.slowest().frontier
    }

    pub(crate) fn clock_offset_ms(&self) -> i64 {
        self.slowest().clock_offset_ms
    }

    /// Returns whether the log can be read after a consumer's position.
    pub(crate) fn continues(&self, after: Position) -> bool {
        after.offset() >= self.floor() && self.history.contains(after)
    }

    /// Returns the error for a shard whose change time does not reach `time_ms`.
    pub(crate) fn behind(&self, time_ms: u64) -> Error {
        let ShardView {
            slots, frontier, ..
        } = self.slowest();
        Error::Unavailable(format!(
            "the log of slots {}-{} is {} ms behind that of another shard; check its leader and the clocks",
            slots.0,
            slots.1 - 1,
            time_ms.saturating_sub(frontier.ms)
        ))
    }
}
