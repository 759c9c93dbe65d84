//! The steps of one local read. Anything may happen to the replica between two of them.

use std::pin::Pin;
use std::sync::{Arc, PoisonError};
use std::task::{Context, Poll};

use bytes::Bytes;
use rkv_raft::{Fault, GroupId};
use rkv_storage::Store;
use rkv_storage::fetch::{Fetch, Priority, Read};

use super::cell::{Admission, Grant, ReadCell, Scratch, Ticket};
use crate::evaluate::{EvalContext, Evaluated, Source, evaluate_within};
use crate::evaluator::allow_whole_turn;
use crate::request::slots::keys_of;
use crate::request::{EncodedRequest, Request, RequestTraits};
use crate::store::overlay::{Layered, StoredTable};
use crate::store::probe::Probe;
use crate::store::read_view::ReadView;

/// A read whose leader is on this node.
#[allow(
    clippy::large_enum_variant,
    reason = "a box would cost every read an allocation"
)]
pub enum Acquired {
    /// The leader is the sole voter or has a lease.
    Ready(LocalRead),
    /// A round of heartbeats must confirm the leadership first.
    Waiting(RoundWait),
}

impl Acquired {
    pub(super) fn new(
        cell: Arc<ReadCell>,
        admission: Admission,
        now: u64,
        body: Request,
    ) -> Acquired {
        match admission {
            Admission::Granted(grant) => Acquired::Ready(LocalRead::new(cell, grant, now, body)),
            Admission::Waits(ticket, is_first) => Acquired::Waiting(RoundWait {
                cell,
                ticket,
                is_first,
                body,
            }),
        }
    }
}

/// A future that completes once a round has confirmed the read, or is no longer expected to.
pub struct RoundWait {
    cell: Arc<ReadCell>,
    ticket: Ticket,
    is_first: bool,
    body: Request,
}

impl RoundWait {
    /// Returns the group for which the caller must submit [`Event::LocalReads`](crate::Event);
    /// `None` if another read has requested the round.
    pub fn round_to_start(&self) -> Option<GroupId> {
        self.is_first.then_some(self.cell.group_id)
    }

    /// Acquires the current handle; `None` if the read is not confirmed.
    pub fn acquire(self, now: u64) -> Option<LocalRead> {
        let grant = self.cell.redeem(now, self.ticket)?;
        Some(LocalRead::new(self.cell, grant, now, self.body))
    }
}

impl Future for RoundWait {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.cell.poll(self.ticket, cx.waker())
    }
}

/// The only key of a read, which is not cached.
#[doc(hidden)]
pub struct ColdKey {
    store: Arc<dyn Store>,
    reads: Vec<Read>,
}

impl ColdKey {
    /// Calls `done` after the fetch, or immediately if the readers are busy or no longer needed.
    pub fn fetch(self, done: impl FnOnce() + Send + 'static) {
        match self.store.fetcher() {
            Some(fetcher) if !fetcher.is_full(Priority::Request) => fetcher.submit(Fetch {
                reads: self.reads,
                priority: Priority::Request,
                held_bytes: 0,
                done: Box::new(done),
            }),
            _ => done(),
        }
    }
}

/// A read that has a handle.
pub struct LocalRead {
    cell: Arc<ReadCell>,
    grant: Grant,
    now: u64,
    body: Request,
    /// The number of failed reads of the state before this one.
    failed_reads: u64,
    result: Option<Evaluated>,
    /// The read at which the evaluation stopped, because it would wait for the disk.
    misses: Vec<Read>,
}

impl LocalRead {
    fn new(cell: Arc<ReadCell>, grant: Grant, now: u64, body: Request) -> LocalRead {
        LocalRead {
            failed_reads: grant.handle.store.failed_reads(),
            cell,
            grant,
            now,
            body,
            result: None,
            misses: Vec::new(),
        }
    }

    /// Evaluates the read, and returns its cost in budget steps. If it exceeds the inline budget,
    /// marks `request` so that the driver does not attempt it again.
    pub fn evaluate(&mut self, request: &mut EncodedRequest) -> u64 {
        let (handle, body) = (&*self.grant.handle, &self.body);
        let context = EvalContext {
            now_ms: self.grant.log_time_ms,
            seed: self.grant.seed,
            is_no_touch: Request::is_no_touch(&request.body),
            ..handle.context
        };
        let traits = RequestTraits {
            is_long: request.is_long,
            ..RequestTraits::default()
        };
        let Scratch { evaluator, blocks } = &mut self.grant.scratch;
        let (mut steps, mut has_conflict) = (0, false);
        let probe = handle.store.fetcher().map(Probe::until_first_miss);
        // Each read is a turn of its own.
        let turn = context.seed;
        let result = evaluator.attempt(body, traits, turn, &context.limits, |scripts, budget| {
            if !traits.is_long {
                allow_whole_turn(budget, body, &context.limits);
            }
            let stored = StoredTable::new(&*handle.store, &handle.prefix_map)
                .metered(budget)
                .probed(probe.as_ref());
            let table = Layered {
                layers: &[&handle.fresh],
                stored,
            };
            let view = ReadView::new(&table, &handle.written, false);
            let mut source =
                Source::of(&table, std::mem::take(blocks)).recording(handle.accesses.as_deref());
            source.table = &view;
            let result = evaluate_within(body, source, context, scripts, budget);
            (steps, has_conflict) = (budget.steps(), view.has_conflict());
            result
        });
        if let Some(probe) = probe {
            self.misses = probe.into_misses();
        }
        match result {
            _ if !self.misses.is_empty() => {}
            None => request.require_worker(),
            // An expiry must be logged first, or another leader's clock could revive the key.
            Some(Ok(read)) if read.ended_ms > Some(handle.context.now_ms) => {}
            Some(Ok(read)) if !has_conflict && !read.has_effects() => self.result = Some(read),
            Some(_) => {}
        }
        steps
    }

    /// Returns the key that the evaluation has missed, unless the read has others. The driver
    /// fetches those concurrently.
    #[doc(hidden)]
    #[inline]
    pub fn take_cold_key(&mut self) -> Option<ColdKey> {
        let ([Read::Key(_), ..], [command]) = (&self.misses[..], &self.body.commands[..]) else {
            return None;
        };
        self.misses.dedup();
        (keys_of(command).ok()?.len() == 1).then(|| ColdKey {
            store: self.grant.handle.store.clone(),
            reads: std::mem::take(&mut self.misses),
        })
    }

    /// Counts the evaluated read and returns its encoded [`Replies`](crate::Replies); `None` if it
    /// must go to the driver.
    pub fn validate(mut self) -> Option<Bytes> {
        // The replica learns of a failed read only in its next turn.
        let store = &self.grant.handle.store;
        let is_intact = !store.is_tainted() && store.failed_reads() == self.failed_reads
            || self.cell.fault.active() == Fault::HandleKeptAfterFailedRead;
        let Some(read) = self.result.filter(|_| is_intact) else {
            self.cell.release(self.grant, None);
            return None;
        };
        self.grant.scratch.blocks = read.blocks;
        let commands = &self.body.commands;
        let served = (commands.len() as u64, read.counts);
        let handle = self.cell.release(self.grant, Some(served))?;
        handle.node_stats.add(read.counts, &read.script_calls);
        let mut hot_keys = handle
            .hot_keys
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        hot_keys.record(self.now, commands);
        Some(read.outcome.replies)
    }
}
