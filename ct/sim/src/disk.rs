//! A simulated disk, and what survives a crash.
//!
//! A write is queued, then applied (it has left the process), then synced. A kill loses the tail of
//! the queue. A power cut also loses the tail of the applied but unsynced writes. A volatile disk
//! loses everything.
//!
//! ```text
//! submit --> queued --------> applied ----------> synced
//!            lost by a kill   lost by a power cut   lost by a wipe
//! ```
//!
//! An inline write is visible immediately, but a kill loses it until a later job has been applied.
//!
//! [`Batching`] selects how queued jobs are batched. A disk that rejects writes applies nothing,
//! not even the ring's files. A full store still has a reserve: it rejects only the batches that
//! need space for values. `damage` corrupts the contents, and `cold_reads` delays reads.

mod cold_reads;
mod damage;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_storage::backend::covered;
use rkv_storage::fetch::Fetcher;
use rkv_storage::key_encoding::after;
use rkv_storage::{Batch, Done, Error, Job, Losses, Op, Scan, Snapshot, Stats, Store, WriteTicket};

use crate::batching::{AppliedBatch, Batching, Completion};
use crate::check::bounded_steps::BoundedSteps;

/// A kind of crash, which determines what the disk loses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Crash {
    /// The process is killed.
    Kill,
    /// The host loses power.
    PowerCut,
    /// The disk is lost.
    Wiped,
}

struct Queued {
    batch: Batch,
    drop: Option<(Bytes, Bytes)>,
    sync: bool,
    completion: Completion,
}

#[derive(Default)]
struct State {
    applied: BTreeMap<Bytes, Bytes>,
    synced: BTreeMap<Bytes, Bytes>,
    unsynced: Vec<(Batch, Option<(Bytes, Bytes)>)>,
    /// For each inline write, its index in `unsynced` and the batch that reverts it.
    inline: Vec<(usize, Batch)>,
    queue: VecDeque<Queued>,
    /// The applied batch whose completions have not been delivered yet.
    unreported: Option<AppliedBatch>,
    is_full: bool,
    /// Whether a synchronous write has failed since the node started.
    has_failed_write: bool,
    damage: damage::Damage,
}

impl State {
    fn has_room_for(&self, batch: &Batch) -> bool {
        !(self.is_full && batch.needs_room())
    }
}

/// The result of applying a batch of jobs.
pub struct BatchResult {
    /// The number of replicas whose writes complete in this batch.
    pub copies: usize,
    /// Whether the batch was rejected or its sync failed. All its jobs then fail, although after a
    /// failed sync their data may be on disk.
    pub has_failed: bool,
}

/// One node's disk.
pub struct SimDisk {
    volatile: bool,
    pub(crate) cold_reads: cold_reads::ColdReads,
    pub(crate) bounded_steps: BoundedSteps,
    takes_inline_writes: AtomicBool,
    /// The error for every write, if the disk rejects writes.
    refuses: Mutex<Option<Error>>,
    state: Mutex<State>,
    /// Called for each job that is queued, so that the world completes it later.
    wake: Mutex<Arc<dyn Fn() + Send + Sync>>,
}

impl SimDisk {
    /// Returns an empty disk. A `volatile` disk loses everything in any crash.
    pub fn new(volatile: bool) -> SimDisk {
        SimDisk {
            volatile,
            cold_reads: Default::default(),
            bounded_steps: BoundedSteps::default(),
            takes_inline_writes: AtomicBool::new(volatile),
            refuses: Mutex::default(),
            state: Mutex::default(),
            wake: Mutex::new(Arc::new(|| {})),
        }
    }

    /// Enables [`Store::apply_at_once`], which a volatile disk always supports.
    pub fn allow_inline_writes(&self) {
        self.takes_inline_writes.store(true, Ordering::Relaxed);
    }

    /// Sets the callback that is called for each queued job.
    pub fn wake(&self, wake: Arc<dyn Fn() + Send + Sync>) {
        *self.wake.lock() = wake;
    }

    /// Makes every write fail with `error` before it is applied. `None` restores the disk.
    pub fn refuse(&self, error: Option<Error>) {
        *self.refuses.lock() = error;
    }

    /// Returns the error with which the disk currently rejects writes, if any.
    pub fn refusal(&self) -> Option<Error> {
        self.refuses.lock().clone()
    }

    fn check_writable(&self) -> Result<(), Error> {
        self.refusal().map_or(Ok(()), Err)
    }

    fn accepts(&self, state: &State, batch: &Batch) -> Result<(), Error> {
        self.check_writable()?;
        state.damage.losses.check_write()?;
        state.has_room_for(batch).then_some(()).ok_or(Error::Full)
    }

    /// Sets whether the store is full. Losing its contents also ends that.
    pub fn set_full(&self, is_full: bool) {
        self.state.lock().is_full = is_full;
    }

    /// Returns whether the store has no space for values, with or without a reserve.
    pub fn is_full(&self) -> bool {
        self.state.lock().is_full || self.check_writable() == Err(Error::Full)
    }

    /// Returns whether a synchronous write has failed since the node started. All writes of a
    /// volatile disk are synchronous.
    pub fn has_failed_write(&self) -> bool {
        self.state.lock().has_failed_write
    }

    /// Returns whether the disk is volatile, so that every crash loses all data.
    pub fn is_forgetful(&self) -> bool {
        self.volatile
    }

    /// Applies the oldest job, and reports it done.
    pub fn complete_one(&self) {
        let mut state = self.state.lock();
        let Some(job) = state.queue.pop_front() else {
            return;
        };
        if let Err(error) = self.accepts(&state, &job.batch) {
            drop(state);
            return job.completion.tell(Err(error));
        }
        apply(&mut state.applied, &job.batch, job.drop.as_ref());
        state.unsynced.push((job.batch, job.drop));
        if job.sync {
            sync(&mut state);
        }
        drop(state);
        job.completion.tell(Ok(()));
    }

    /// Applies the queued jobs as one batch, and syncs it if `landing` or a job requires that. The
    /// sync fails if `fails` is set. Returns `None` if the queue is empty or the previous batch has
    /// not been reported yet.
    pub fn land_all(&self, landing: Batching, fails: bool) -> Option<BatchResult> {
        let mut state = self.state.lock();
        if state.unreported.is_some() || state.queue.is_empty() {
            return None;
        }
        // A group has one result, so it ends where a full store would treat a job differently.
        let verdict = self.accepts(&state, &state.queue[0].batch);
        let is_alike = |job: &&Queued| self.accepts(&state, &job.batch) == verdict;
        let alike = state.queue.iter().take_while(is_alike).count();
        let jobs: Vec<Queued> = state.queue.drain(..alike).collect();
        if let Err(error) = verdict {
            let completion = jobs.into_iter();
            let group = AppliedBatch {
                completion: completion.map(|job| job.completion).collect(),
                result: Err(error),
            };
            let copies = group.copies();
            state.unreported = Some(group);
            return Some(BatchResult {
                copies,
                has_failed: true,
            });
        }
        let mut syncs = landing == Batching::Synced;
        let mut completion = Vec::new();
        for job in jobs {
            apply(&mut state.applied, &job.batch, job.drop.as_ref());
            state.unsynced.push((job.batch, job.drop));
            syncs |= job.sync;
            completion.push(job.completion);
        }
        let has_failed = syncs && fails;
        let result = match has_failed {
            true => Err(Error::Broken("simulated sync failure".to_owned())),
            false => Ok(()),
        };
        if syncs && !has_failed {
            sync(&mut state);
        }
        let group = AppliedBatch { completion, result };
        let copies = group.copies();
        state.unreported = Some(group);
        Some(BatchResult { copies, has_failed })
    }

    /// Delivers the completions of the applied batch.
    pub fn tell_landed(&self) {
        let unreported = self.state.lock().unreported.take();
        if let Some(group) = unreported {
            group.tell();
        }
    }

    /// Returns whether an applied batch has not been reported yet.
    pub fn is_untold(&self) -> bool {
        self.state.lock().unreported.is_some()
    }

    /// Returns whether any job is queued.
    pub fn is_queued(&self) -> bool {
        !self.state.lock().queue.is_empty()
    }

    /// Returns whether a queued job deletes `key`. A crash may still apply that job.
    pub(crate) fn is_delete_queued(&self, key: &Bytes) -> bool {
        let state = self.state.lock();
        let mut ops = state.queue.iter().flat_map(|job| &job.batch.ops);
        ops.any(|op| matches!(op, Op::Delete(deleted) if deleted == key))
    }

    /// The periodic sync of the `batch` durability.
    pub fn sync_all(&self) {
        if self.check_writable().is_ok() {
            sync(&mut self.state.lock());
        }
    }

    /// Simulates a crash. `survivors(n)` chooses how many of `n` in-flight writes survive.
    pub fn crash(&self, how: Crash, mut survivors: impl FnMut(usize) -> usize) {
        let mut state = self.state.lock();
        if self.volatile || how == Crash::Wiped {
            *state = State::default();
            return;
        }
        state.unreported = None;
        state.has_failed_write = false;
        let queued: Vec<Queued> = state.queue.drain(..).collect();
        let queued = queued.into_iter();
        let is_fenced = state.damage.losses.check_write().is_err();
        let is_accepted = |job: &Queued| !is_fenced && state.has_room_for(&job.batch);
        let queued: Vec<Queued> = queued.filter(is_accepted).collect();
        let landed = survivors(queued.len());
        for job in queued.into_iter().take(landed) {
            apply(&mut state.applied, &job.batch, job.drop.as_ref());
            state.unsynced.push((job.batch, job.drop));
        }
        for (index, undo) in std::mem::take(&mut state.inline).into_iter().rev() {
            if index + 1 == state.unsynced.len() {
                state.unsynced.pop();
                apply(&mut state.applied, &undo, None);
            }
        }
        if how == Crash::PowerCut {
            let kept = survivors(state.unsynced.len());
            let unsynced = std::mem::take(&mut state.unsynced);
            for (batch, drop) in unsynced.into_iter().take(kept) {
                apply(&mut state.synced, &batch, drop.as_ref());
            }
            state.applied = state.synced.clone();
        }
    }

    /// Replaces the contents with an earlier backup and discards all later writes.
    pub fn put_back(&self, entries: BTreeMap<Bytes, Bytes>) {
        *self.state.lock() = State {
            synced: entries.clone(),
            applied: entries,
            ..State::default()
        };
    }

    /// Returns a copy of all applied entries, synced or not.
    pub fn entries(&self) -> BTreeMap<Bytes, Bytes> {
        self.look(BTreeMap::clone)
    }

    /// Calls `look` with the applied entries, without copying them. The disk is locked meanwhile,
    /// so `look` must not access it.
    pub fn look<T>(&self, look: impl FnOnce(&BTreeMap<Bytes, Bytes>) -> T) -> T {
        look(&self.state.lock().applied)
    }

    /// Reads one entry as a power cut would leave it.
    pub fn synced_entry(&self, key: &[u8]) -> Option<Bytes> {
        self.state.lock().synced.get(key).cloned()
    }

    /// Reads one entry.
    pub fn entry(&self, key: &[u8]) -> Option<Bytes> {
        self.state.lock().applied.get(key).cloned()
    }
}

fn sync(state: &mut State) {
    state.inline.clear();
    for (batch, drop) in std::mem::take(&mut state.unsynced) {
        apply(&mut state.synced, &batch, drop.as_ref());
    }
}

fn apply(map: &mut BTreeMap<Bytes, Bytes>, batch: &Batch, drop: Option<&(Bytes, Bytes)>) {
    if let Some((start, end)) = drop {
        let gone: Vec<Bytes> = map
            .range(start.clone()..end.clone())
            .map(|(key, _)| key.clone())
            .collect();
        for key in gone {
            map.remove(&key);
        }
    }
    for op in &batch.ops {
        match op {
            Op::Put(key, value) => {
                map.insert(key.clone(), value.clone());
            }
            Op::Delete(key) => {
                map.remove(key);
            }
        }
    }
}

impl Store for SimDisk {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let state = self.state.lock();
        state.damage.check(key, &after(key))?;
        Ok(state.applied.get(key).cloned())
    }

    fn page(
        &self,
        start: &[u8],
        end: &[u8],
        entries: usize,
        _: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let state = self.state.lock();
        let (start, end) = (Bytes::copy_from_slice(start), Bytes::copy_from_slice(end));
        let range = state
            .applied
            .range(start.clone()..end.clone())
            .take(entries);
        let page = Vec::from_iter(range.map(|(k, v)| (k.clone(), v.clone())));
        let is_fetched = || self.cold_reads.has_fetched(&start);
        (self.bounded_steps).read(&start[..]..&end[..], page.len(), is_fetched);
        (state.damage).check(&start, &covered(&page, &end, entries, usize::MAX))?;
        Ok(page)
    }

    fn apply(&self, batch: &Batch) -> Result<(), Error> {
        let mut state = self.state.lock();
        let accepted = self.accepts(&state, batch);
        state.has_failed_write |= accepted.is_err();
        accepted?;
        apply(&mut state.applied, batch, None);
        if !self.volatile {
            state.unsynced.push((batch.clone(), None));
        }
        Ok(())
    }

    fn fetcher(&self) -> Option<&dyn Fetcher> {
        self.cold_reads.is_slow().then_some(&self.cold_reads)
    }

    fn takes_at_once(&self) -> bool {
        self.takes_inline_writes.load(Ordering::Relaxed)
    }

    fn apply_at_once(&self, make: &mut dyn FnMut() -> Batch) -> Option<Result<(), Error>> {
        if self.volatile {
            return Some(self.apply(&make()));
        }
        if self.is_full() || self.accepts(&self.state.lock(), &Batch::default()).is_err() {
            return None;
        }
        let (batch, mut undo) = (make(), Batch::default());
        let mut state = self.state.lock();
        for Op::Put(key, _) | Op::Delete(key) in &batch.ops {
            match state.applied.get(key) {
                Some(value) => undo.put(key.clone(), value.clone()),
                None => undo.delete(key.clone()),
            }
        }
        apply(&mut state.applied, &batch, None);
        let index = state.unsynced.len();
        state.inline.push((index, undo));
        state.unsynced.push((batch, None));
        Some(Ok(()))
    }

    fn land(&self, _: u64, done: Done) {
        self.enqueue(Batch::default(), None, false, Completion::Done(done));
    }

    fn drop_now(&self, start: &[u8], end: &[u8]) -> Result<(), Error> {
        self.check_writable()?;
        self.bounded_steps.touched(start, usize::MAX / 2, || false);
        let range = (Bytes::copy_from_slice(start), Bytes::copy_from_slice(end));
        let mut state = self.state.lock();
        apply(&mut state.applied, &Batch::default(), Some(&range));
        if !self.volatile {
            state.unsynced.push((Batch::default(), Some(range)));
        }
        Ok(())
    }

    fn submit(&self, job: Job) {
        self.enqueue(job.batch, None, job.sync, Completion::Done(job.done));
    }

    fn submit_awaited(&self, batch: Batch, awaited: WriteTicket) {
        self.enqueue(batch, None, false, Completion::Awaited(awaited));
    }

    fn drop_range(&self, start: Bytes, end: Bytes, done: Done) {
        self.bounded_steps.touched(&start, usize::MAX / 2, || false);
        let range = Some((start, end));
        self.enqueue(Batch::default(), range, false, Completion::Done(done));
    }

    fn snapshot(&self, start: Bytes, end: Bytes, done: Snapshot) {
        let page = self.page(&start, &end, usize::MAX, usize::MAX);
        done(page.map(|entries| -> Scan { Box::new(entries.into_iter().map(Ok)) }));
    }

    fn sync(&self, done: Done) {
        self.enqueue(Batch::default(), None, true, Completion::Done(done));
    }

    fn refusal(&self) -> Option<Error> {
        self.is_full().then_some(Error::Full)
    }

    fn losses(&self) -> Option<Arc<Losses>> {
        Some(self.current_losses())
    }

    fn stats(&self) -> Stats {
        Stats::default()
    }

    fn close(&self) -> Result<(), Error> {
        Ok(())
    }

    fn is_volatile(&self) -> bool {
        self.volatile
    }
}

impl SimDisk {
    fn enqueue(
        &self,
        batch: Batch,
        drop: Option<(Bytes, Bytes)>,
        sync: bool,
        completion: Completion,
    ) {
        self.state.lock().queue.push_back(Queued {
            batch,
            drop,
            sync,
            completion,
        });
        let wake = self.wake.lock().clone();
        wake();
    }
}
