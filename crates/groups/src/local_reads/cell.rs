//! The state that one replica shares with its readers. No evaluation runs under its lock.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

use rkv_raft::{Fault, GroupId, ReadAuthority};
use rkv_types::{BlockCache, Counts, Write};

use super::handle::ReadHandle;
use crate::evaluator::Evaluator;

/// Reads that have waited this long for a round go to the driver, which enforces their timeouts.
const MAX_WAIT_MS: u64 = 500;
/// Maximum number of idle [`Scratch`] values of a shard.
const MAX_SCRATCHES: usize = 8;

/// The caches that a read borrows, and leaves to the next one.
#[derive(Default)]
pub(super) struct Scratch {
    pub(super) evaluator: Evaluator,
    pub(super) blocks: BlockCache,
}

/// A read's place among those that wait for a round.
#[derive(Clone, Copy)]
pub(super) struct Ticket {
    number: u64,
    epoch: u64,
    /// The first round that can confirm the read.
    round: u64,
}

/// The reads that share a ticket.
struct Waiters {
    ticket: Ticket,
    since: u64,
    wakers: Vec<Waker>,
}

/// The permission for one evaluation.
pub(super) struct Grant {
    pub(super) handle: Arc<ReadHandle>,
    pub(super) log_time_ms: u64,
    pub(super) seed: u64,
    pub(super) scratch: Scratch,
    epoch: u64,
}

/// The way in which a new read proceeds.
pub(super) enum Admission {
    Granted(Grant),
    /// The flag is set for the first read with this ticket, which must request the round.
    Waits(Ticket, bool),
}

#[derive(Default)]
struct CellState {
    handle: Option<Arc<ReadHandle>>,
    authority: ReadAuthority,
    /// The number of revocations.
    epoch: u64,
    /// Oldest first.
    waiters: VecDeque<Waiters>,
    tickets: u64,
    scratches: Vec<Scratch>,
    /// The last entry that has changed a sorted set block. Older handles share no blocks.
    blocks_index: u64,
    seed: u64,
    /// The number of commands since the last load measurement.
    load: u64,
    counts: Counts,
}

impl CellState {
    fn grant(&mut self, now: u64) -> Option<Grant> {
        let handle = self.handle.clone()?;
        let is_current = self.blocks_index <= handle.context.index;
        self.seed = self
            .seed
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        Some(Grant {
            handle,
            log_time_ms: self.authority.clock.time_ms(now),
            seed: self.seed,
            scratch: self.scratches.pop_if(|_| is_current).unwrap_or_default(),
            epoch: self.epoch,
        })
    }
}

/// The place where a replica publishes its read handles.
pub(crate) struct ReadCell {
    pub(super) group_id: GroupId,
    pub(crate) fault: Fault,
    /// Whether the replica could publish a handle. It only saves readers work.
    may_serve: AtomicBool,
    /// Whether a read has asked for a handle since [`ReadCell::take_demand`].
    has_demand: AtomicBool,
    state: Mutex<CellState>,
}

impl ReadCell {
    pub(crate) fn new(group_id: GroupId, seed: u64, fault: Fault) -> ReadCell {
        ReadCell {
            group_id,
            fault,
            may_serve: AtomicBool::new(false),
            has_demand: AtomicBool::new(false),
            state: Mutex::new(CellState {
                seed: !seed,
                ..CellState::default()
            }),
        }
    }

    fn lock(&self) -> MutexGuard<'_, CellState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    // ---- the replica ----------------------------------------------------------------------------

    pub(crate) fn set_may_serve(&self, may_serve: bool) {
        self.may_serve.store(may_serve, Ordering::Relaxed);
    }

    pub(crate) fn take_demand(&self) -> bool {
        self.has_demand.load(Ordering::Relaxed) && self.has_demand.swap(false, Ordering::Relaxed)
    }

    /// Replaces the handle and its authority, and wakes the reads whose wait is over.
    pub(crate) fn publish(&self, now: u64, handle: Arc<ReadHandle>, authority: ReadAuthority) {
        let mut state = self.lock();
        (state.handle, state.authority) = (Some(handle), authority);
        let is_over = |it: &Waiters| {
            it.ticket.round <= authority.confirmed_round
                || authority.uses_lease
                || now >= it.since + MAX_WAIT_MS
        };
        let count = state.waiters.iter().take_while(|it| is_over(it)).count();
        let woken = Vec::from_iter(state.waiters.drain(..count));
        drop(state);
        woken
            .into_iter()
            .flat_map(|it| it.wakers)
            .for_each(Waker::wake);
    }

    /// Removes the handle, and sends all reads that wait or are in progress to the driver.
    pub(crate) fn revoke(&self) {
        let mut state = self.lock();
        (state.handle, state.epoch) = (None, state.epoch + 1);
        state.scratches.clear();
        let woken = std::mem::take(&mut state.waiters);
        drop(state);
        woken
            .into_iter()
            .flat_map(|it| it.wakers)
            .for_each(Waker::wake);
    }

    /// Drops the cached blocks that the entry at `index` changes.
    pub(crate) fn follow_blocks(&self, index: u64, writes: &[Write]) {
        if BlockCache::is_affected_by(writes) {
            let mut state = self.lock();
            state.blocks_index = index;
            for scratch in &mut state.scratches {
                scratch.blocks.follow(writes);
            }
        }
    }

    /// Returns the number of commands that were served since the last call.
    pub(crate) fn take_load(&self) -> u64 {
        std::mem::take(&mut self.lock().load)
    }

    /// Returns the totals of all served reads.
    pub(crate) fn counts(&self) -> Counts {
        self.lock().counts
    }

    // ---- readers --------------------------------------------------------------------------------

    pub(super) fn may_serve(&self) -> bool {
        self.may_serve.load(Ordering::Relaxed)
    }

    /// Admits a read of the slots from `first` to `last`, which needs this version of the settings.
    pub(super) fn admit(
        &self,
        now: u64,
        version: u64,
        (first, last): (u16, u16),
    ) -> Option<Admission> {
        self.has_demand.store(true, Ordering::Relaxed);
        let (mut state, fault) = (self.lock(), self.fault.active());
        let handle = state.handle.as_ref()?;
        let (start, end) = handle.context.slots;
        let is_obsolete = handle.version < version && fault != Fault::HandleKeptAfterSettings;
        if is_obsolete || first < start || last >= end {
            return None;
        } else if now < state.authority.confirmed_until {
            return state.grant(now).map(Admission::Granted);
        } else if state.authority.uses_lease {
            // The driver renews the lease, and serves the read from its remainder.
            return None;
        }
        // A round is published before its messages are sent, so the next one follows this read.
        let round = state.authority.started_round + u64::from(fault != Fault::EarlierRoundShared);
        if let Some(last) = state.waiters.back().filter(|it| it.ticket.round == round) {
            return Some(Admission::Waits(last.ticket, false));
        }
        state.tickets += 1;
        let ticket = Ticket {
            number: state.tickets,
            epoch: state.epoch,
            round,
        };
        state.waiters.push_back(Waiters {
            ticket,
            since: now,
            wakers: Vec::new(),
        });
        Some(Admission::Waits(ticket, true))
    }

    /// Returns `Ready` if the wait is over, and otherwise wakes `waker` when it is.
    pub(super) fn poll(&self, ticket: Ticket, waker: &Waker) -> Poll<()> {
        let mut state = self.lock();
        let mut all = state.waiters.iter_mut();
        let Some(waiters) = all.rfind(|it| it.ticket.number == ticket.number) else {
            return Poll::Ready(());
        };
        waiters.wakers.push(waker.clone());
        Poll::Pending
    }

    /// Returns a grant if the ticket's round has confirmed the leadership that issued it.
    pub(super) fn redeem(&self, now: u64, ticket: Ticket) -> Option<Grant> {
        let mut state = self.lock();
        let is_confirmed =
            state.epoch == ticket.epoch && ticket.round <= state.authority.confirmed_round;
        is_confirmed.then(|| state.grant(now))?
    }

    /// Ends a read, and returns its handle unless that was revoked. `served` has the number of its
    /// commands and their counts, if it has succeeded.
    pub(super) fn release(
        &self,
        grant: Grant,
        served: Option<(u64, Counts)>,
    ) -> Option<Arc<ReadHandle>> {
        let mut state = self.lock();
        if state.epoch != grant.epoch {
            return None;
        }
        if state.blocks_index <= grant.handle.context.index && state.scratches.len() < MAX_SCRATCHES
        {
            state.scratches.push(grant.scratch);
        }
        if let Some((commands, counts)) = served {
            state.load += commands;
            state.counts += counts;
        }
        Some(grant.handle)
    }
}
