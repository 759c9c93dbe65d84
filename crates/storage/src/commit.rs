//! Group commit: one thread writes for everybody.
//!
//! It takes all queued jobs, applies them in order, hands them to the operating system once, syncs once if any of them
//! needs it, and then completes all. So a system call and an fsync are shared by everything that came in during the one
//! before. Where syncing takes most of the time, it waits a moment for callers that were just answered (`commit_wait`).

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::sync::{Arc, Weak};
use std::thread::{JoinHandle, ThreadId};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};

use crate::backend::{Backend, Batch, Scan, Stats};
use crate::commit_wait::{CommitWait, Wait};
use crate::error::Error;
use crate::faults::Faults;
use crate::pace::Pace;
use crate::problem::Problem;
use crate::store::{Awaited, Done, Durability, Ended, Job, Listener, Snapshot, Store};

/// At most this many jobs wait; one more is answered with [`Error::Busy`].
pub const QUEUE_JOBS: usize = 65_536;

/// At most this many bytes wait, but always one job.
pub const QUEUE_BYTES: usize = 256 << 20;

/// One group takes at most this many jobs.
pub const GROUP_JOBS: usize = 1024;

/// One group takes no more once it amounts to this many bytes.
pub const GROUP_BYTES: usize = 16 << 20;

/// Batches are merged into one of the engine's up to this size.
const MERGE_BYTES: usize = 4 << 20;

enum Work {
    Write(Job),
    Repeatable(Batch, Done),
    Awaited(Batch, Awaited),
    Drop(Bytes, Bytes, Done),
    Snapshot(Bytes, Bytes, Snapshot),
    Sync(Done),
    /// Of what was applied at once.
    Land(u64, Done),
}

impl Work {
    fn batch(&self) -> Option<&Batch> {
        match self {
            Work::Write(Job { batch, .. })
            | Work::Repeatable(batch, _)
            | Work::Awaited(batch, _) => Some(batch),
            Work::Drop(..) | Work::Snapshot(..) | Work::Sync(_) | Work::Land(..) => None,
        }
    }

    fn bytes(&self) -> usize {
        self.batch().map_or(0, Batch::bytes)
    }

    /// Whether it brings values.
    fn needs_room(&self) -> bool {
        self.batch().is_some_and(Batch::needs_room)
    }

    /// Whom to tell that it failed. A snapshot's asker hears of failures only.
    fn failed(self, error: Error) -> Told {
        match self {
            Work::Write(job) => Told::Done(job.done, Err(error)),
            Work::Awaited(_, awaited) => Told::Awaited(awaited, Err(error)),
            Work::Repeatable(_, done)
            | Work::Drop(_, _, done)
            | Work::Land(_, done)
            | Work::Sync(done) => Told::Done(done, Err(error)),
            Work::Snapshot(_, _, done) => {
                let done = Box::new(|result: Result<(), Error>| done(result.map(|()| nothing())));
                Told::Done(done, Err(error))
            }
        }
    }

    fn refuse(self, error: Error) {
        self.failed(error).tell(&Ok(()));
    }
}

fn nothing() -> Scan {
    Box::new(std::iter::empty())
}

#[derive(Default)]
struct Queue {
    work: VecDeque<(usize, Work)>,
    bytes: usize,
    is_closed: bool,
    /// The writer waits for so many; 0: it does not wait.
    awaited: usize,
}

impl Queue {
    /// Whether so many jobs are there, or as many bytes as one group takes.
    fn has(&self, jobs: usize) -> bool {
        self.work.len() >= jobs || self.bytes >= GROUP_BYTES
    }
}

#[derive(Default)]
struct Line {
    queue: Mutex<Queue>,
    arrived: Condvar,
}

impl Line {
    fn push(&self, work: Work) {
        let bytes = work.bytes();
        let refusal = {
            let mut queue = self.queue.lock();
            let is_full = queue.work.len() >= QUEUE_JOBS
                || (!queue.work.is_empty() && queue.bytes + bytes > QUEUE_BYTES);
            if queue.is_closed {
                Error::Closed
            } else if is_full {
                Error::Busy
            } else {
                queue.bytes += bytes;
                queue.work.push_back((bytes, work));
                if queue.awaited > 0 && queue.has(queue.awaited) {
                    queue.awaited = 0;
                    self.arrived.notify_one();
                }
                return;
            }
        };
        work.refuse(refusal);
    }

    /// How many wait.
    fn len(&self) -> usize {
        self.queue.lock().work.len()
    }

    /// Waits for work until `deadline`, then for as much of it as `wait` says. `None`: closed, and nothing is left.
    fn take(&self, deadline: Option<Instant>, wait: Option<Wait>) -> Option<Vec<Work>> {
        let mut queue = self.queue.lock();
        while queue.work.is_empty() {
            if queue.is_closed {
                return None;
            }
            queue.awaited = 1;
            match deadline {
                None => self.arrived.wait(&mut queue),
                Some(deadline) => {
                    if self.arrived.wait_until(&mut queue, deadline).timed_out() {
                        break;
                    }
                }
            }
        }
        if let Some(Wait { jobs, until }) = wait {
            while !queue.has(jobs) && !queue.is_closed {
                queue.awaited = jobs;
                if self.arrived.wait_until(&mut queue, until).timed_out() {
                    break;
                }
            }
        }
        queue.awaited = 0;
        let mut group = Vec::with_capacity(queue.work.len().min(GROUP_JOBS));
        let mut taken = 0;
        while group.len() < GROUP_JOBS && taken < GROUP_BYTES {
            let Some((bytes, work)) = queue.work.pop_front() else {
                break;
            };
            queue.bytes -= bytes;
            taken += bytes;
            group.push(work);
        }
        Some(group)
    }

    fn close(&self) {
        self.queue.lock().is_closed = true;
        self.arrived.notify_one();
    }
}

/// The store of a disk: reads go to the engine, jobs to its one thread.
pub struct Writer {
    line: Arc<Line>,
    backend: Arc<dyn Backend>,
    faults: Faults,
    pace: Arc<Pace>,
    thread: Mutex<Option<JoinHandle<Result<(), Error>>>>,
    thread_id: ThreadId,
    /// Whoever has space given back.
    tidying: Mutex<Option<JoinHandle<()>>>,
    durability: Durability,
    takes_at_once: bool,
    beside: Arc<Beside>,
}

/// What the thread and those that write beside it tell each other.
#[derive(Default)]
struct Beside {
    /// The thread knows that there is something to sync.
    is_noted: AtomicBool,
    /// To hand writes to the operating system took long: the thread does it until it is quick again.
    is_slow: AtomicBool,
}

/// Longer than that no caller is to wait for it.
const LONG_PUSH: Duration = Duration::from_millis(1);

impl Writer {
    /// Starts the thread over `backend`.
    pub fn start(
        backend: Arc<dyn Backend>,
        durability: Durability,
        sync_interval: Duration,
        faults: Faults,
    ) -> Result<Writer, Error> {
        let line = Arc::new(Line::default());
        let pace = Arc::new(Pace::default());
        let beside = Arc::new(Beside::default());
        let takes_at_once = backend.takes_at_once();
        let mut committer = Committer {
            line: Arc::clone(&line),
            backend: Arc::clone(&backend),
            faults: faults.clone(),
            pace: Arc::clone(&pace),
            durability,
            sync_interval,
            // What an earlier process wrote may still be on its way to the disk.
            unsynced_since: Some(Instant::now()),
            owes_sync: false,
            was_full: false,
            synced_in: None,
            company: CommitWait::default(),
            beside: Arc::clone(&beside),
        };
        let thread = std::thread::Builder::new()
            .name("rkv-storage".to_owned())
            .spawn(move || committer.run())
            .map_err(|error| Error::Broken(format!("cannot start the writer: {error}")))?;
        Ok(Writer {
            line,
            backend,
            faults,
            pace,
            thread_id: thread.thread().id(),
            thread: Mutex::new(Some(thread)),
            tidying: Mutex::new(None),
            durability,
            takes_at_once,
            beside,
        })
    }

    /// Waits for a job's end. The completion of a job would wait for the writer that runs it, for ever: it is told to try
    /// again elsewhere.
    fn wait(&self, submit: impl FnOnce(Done)) -> Result<(), Error> {
        if std::thread::current().id() == self.thread_id {
            return Err(Error::Busy);
        }
        let (sender, receiver) = mpsc::channel();
        submit(Box::new(move |result| {
            // Nobody listens any more only if the caller is gone.
            let _ = sender.send(result);
        }));
        receiver.recv().unwrap_or(Err(Error::Closed))
    }
}

impl Store for Writer {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.backend.get(key)
    }

    fn page(
        &self,
        start: &[u8],
        end: &[u8],
        entries: usize,
        bytes: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
        self.backend.page(start, end, entries, bytes)
    }

    fn expect(&self, keys: &[&[u8]]) {
        self.backend.expect(keys);
    }

    fn submit(&self, job: Job) {
        self.line.push(Work::Write(job));
    }

    fn submit_awaited(&self, batch: Batch, awaited: Awaited) {
        self.line.push(Work::Awaited(batch, awaited));
    }

    fn submit_repeatable(&self, batch: Batch, done: Done) {
        self.line.push(Work::Repeatable(batch, done));
    }

    fn snapshot(&self, start: Bytes, end: Bytes, done: Snapshot) {
        self.line.push(Work::Snapshot(start, end, done));
    }

    fn drop_range(&self, start: Bytes, end: Bytes, done: Done) {
        self.line.push(Work::Drop(start, end, done));
    }

    fn sync(&self, done: Done) {
        self.line.push(Work::Sync(done));
    }

    fn apply(&self, batch: &Batch) -> Result<(), Error> {
        self.wait(|done| {
            let (batch, sync) = (batch.clone(), false);
            self.submit(Job { batch, sync, done });
        })
    }

    fn takes_at_once(&self) -> bool {
        self.takes_at_once && self.faults.get().is_none()
    }

    fn apply_at_once(&self, make: &mut dyn FnMut() -> Batch) -> Option<Result<(), Error>> {
        match self.takes_at_once() {
            true => self.backend.apply_at_once(make),
            false => None,
        }
    }

    fn life(&self) -> u64 {
        self.backend.life()
    }

    fn land_at_once(&self, life: u64) -> Option<Result<(), Error>> {
        if self.durability == Durability::Always || self.beside.is_slow.load(Ordering::Relaxed) {
            return None;
        }
        let began = Instant::now();
        let pushed = self.backend.push_at_once()?;
        if began.elapsed() > LONG_PUSH {
            self.beside.is_slow.store(true, Ordering::Relaxed);
        }
        if !self.beside.is_noted.swap(true, Ordering::AcqRel) {
            self.line.push(Work::Land(life, Box::new(|_| {})));
        }
        Some(pushed.and_then(|()| has_lived(&*self.backend, life)))
    }

    fn land(&self, life: u64, done: Done) {
        self.line.push(Work::Land(life, done));
    }

    fn drop_now(&self, start: &[u8], end: &[u8]) -> Result<(), Error> {
        let (start, end) = (Bytes::copy_from_slice(start), Bytes::copy_from_slice(end));
        self.wait(|done| self.drop_range(start, end, done))
    }

    fn take_damaged(&self) -> Vec<Bytes> {
        self.backend.take_damaged()
    }

    fn stats(&self) -> Stats {
        self.backend.stats()
    }

    fn tidy(&self, live: u64) {
        let mut tidying = self.tidying.lock();
        if tidying.as_ref().is_some_and(|it| !it.is_finished()) {
            return;
        }
        let backend = Arc::downgrade(&self.backend);
        let tidy = move || {
            let tidied = backend
                .upgrade()
                .map(|backend| backend.tidy(live, &|| Ok(())));
            if let Some(Err(error)) = tidied {
                tracing::debug!(%error, "no space was given back");
            }
        };
        let thread = std::thread::Builder::new().name("rkv-tidy".to_owned());
        *tidying = thread.spawn(tidy).ok();
    }

    fn problems(&self) -> Vec<Problem> {
        let pretended = self.faults.problem();
        let mut problems: Vec<Problem> = pretended.into_iter().collect();
        let slow = self.pace.problem(Instant::now());
        for problem in self.backend.problems().into_iter().chain(slow) {
            if !problems.iter().any(|known| known.kind == problem.kind) {
                problems.push(problem);
            }
        }
        problems
    }

    fn refusal(&self) -> Option<Error> {
        self.faults.refusal().or_else(|| self.backend.refusal())
    }

    fn is_lost(&self) -> bool {
        self.backend.is_lost()
    }

    fn is_volatile(&self) -> bool {
        self.backend.is_volatile()
    }

    fn has_ended(&self) -> bool {
        self.line.queue.lock().is_closed
    }

    fn close(&self) -> Result<(), Error> {
        // It has the engine in hand.
        let tidying = self.tidying.lock().take();
        let _ = tidying.map(JoinHandle::join);
        self.line.close();
        if std::thread::current().id() == self.thread_id {
            return Ok(());
        }
        match self.thread.lock().take().map(JoinHandle::join) {
            None => Ok(()),
            Some(Ok(result)) => result,
            Some(Err(_)) => Err(Error::Broken("the writer panicked".to_owned())),
        }
    }
}

/// Whether the engine has not been replaced since: then what was applied to it went with it.
fn has_lived(backend: &dyn Backend, life: u64) -> Result<(), Error> {
    match backend.life() == life {
        true => Ok(()),
        false => Err(Error::Broken(
            "the engine failed before these writes had left it".to_owned(),
        )),
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if let Err(error) = self.close() {
            tracing::error!(%error, "the store did not close well");
        }
    }
}

/// The thread's side.
struct Committer {
    line: Arc<Line>,
    backend: Arc<dyn Backend>,
    faults: Faults,
    pace: Arc<Pace>,
    durability: Durability,
    sync_interval: Duration,
    /// When the oldest write was applied that is not known to be synced.
    unsynced_since: Option<Instant>,
    /// A sync in the background failed: the next group syncs, and is told.
    owes_sync: bool,
    /// There was no room for the last values.
    was_full: bool,
    /// How long the sync of the group under way took.
    synced_in: Option<Duration>,
    company: CommitWait,
    beside: Arc<Beside>,
}

/// A job carried out, about to be told.
enum Told {
    Done(Done, Result<(), Error>),
    Awaited(Awaited, Result<(), Error>),
    /// Shares no batch's fate, only the group's.
    Synced(Done),
    /// The same, if the engine is that of this life still.
    Landed(u64, Done),
    Snapshot(Snapshot, Scan),
}

impl Told {
    /// Tells of this one alone; `landed` is how the group did.
    fn tell(self, landed: &Result<(), Error>) {
        match self {
            Told::Done(done, result) => done(result.and_then(|()| landed.clone())),
            Told::Awaited(awaited, result) => awaited.tell(result.and_then(|()| landed.clone())),
            Told::Synced(done) | Told::Landed(_, done) => done(landed.clone()),
            Told::Snapshot(done, scan) => done(Ok(scan)),
        }
    }
}

/// Ends that one listener is about to be told.
#[derive(Default)]
struct Together {
    by: Option<Weak<dyn Listener>>,
    ended: Vec<Ended>,
}

impl Together {
    fn add(&mut self, awaited: Awaited, result: Result<(), Error>) {
        let Awaited { by, of, number } = awaited;
        if !self.by.as_ref().is_some_and(|to| Weak::ptr_eq(to, &by)) {
            self.tell();
            self.by = Some(by);
        }
        self.ended.push(Ended { of, number, result });
    }

    fn tell(&mut self) {
        let listener = self.by.take().and_then(|by| by.upgrade());
        let ended = std::mem::take(&mut self.ended);
        if let Some(listener) = listener {
            listener.landed(ended);
        }
    }
}

/// A group being carried out.
#[derive(Default)]
struct Group {
    told: Vec<Told>,
    merged: Batch,
    merged_bytes: usize,
    merged_has_puts: bool,
    merged_needs_room: bool,
    /// Where in `told` the jobs of `merged` begin.
    merged_from: usize,
    applied: bool,
    /// Somebody asked for a sync.
    wants_sync: bool,
    /// Something in it is synced where each write is.
    has_lasting: bool,
}

impl Committer {
    fn run(&mut self) -> Result<(), Error> {
        loop {
            let deadline = match (self.durability, self.unsynced_since) {
                (Durability::Batch, Some(since)) => Some(since + self.sync_interval),
                _ => None,
            };
            // At other levels a group syncs only when somebody asks for it.
            let wait = match self.durability {
                Durability::Always => self.company.wait(Instant::now()),
                Durability::Batch | Durability::Os => None,
            };
            let Some(group) = self.line.take(deadline, wait) else {
                break;
            };
            self.pace.begins(Instant::now());
            if !group.is_empty() {
                self.company.came(wait, group.len());
                self.commit(group);
            }
            // Anew: the group may have synced, or it may be the first since the last sync.
            let is_due = self.durability == Durability::Batch
                && self
                    .unsynced_since
                    .is_some_and(|since| since.elapsed() >= self.sync_interval);
            if is_due && let Err(error) = self.sync() {
                if !self.owes_sync {
                    tracing::error!(%error, "writes could not be synced; it is tried again until it works");
                }
                self.owes_sync = true;
                // Tried again after another interval, or with the next group.
                self.unsynced_since = Some(Instant::now());
            }
            self.pace.ends(Instant::now());
        }
        self.sync()
    }

    fn commit(&mut self, work: Vec<Work>) {
        let mut group = Group {
            told: Vec::with_capacity(work.len()),
            ..Group::default()
        };
        let (began, jobs) = (Instant::now(), work.len());
        let has_fault = self.faults.get().is_some();
        for work in work {
            let fault = match &work {
                Work::Snapshot(..) => Ok(()),
                work if has_fault => self.faults.check(work.needs_room()),
                _ => Ok(()),
            };
            match fault {
                Ok(()) => self.carry_out(&mut group, work),
                Err(error) => group.told.push(work.failed(error)),
            }
        }
        self.flush(&mut group);
        self.synced_in = None;
        let landed = self.land(&group);
        let in_flight = (jobs + self.line.len()).min(GROUP_JOBS);
        let mut together = Together::default();
        for told in group.told {
            match told {
                Told::Awaited(awaited, result) => {
                    together.add(awaited, result.and_then(|()| landed.clone()));
                }
                Told::Landed(life, done) => {
                    together.tell();
                    done(
                        landed
                            .clone()
                            .and_then(|()| has_lived(&*self.backend, life)),
                    );
                }
                told => {
                    // Whoever is told: in the order in which they were submitted.
                    together.tell();
                    told.tell(&landed);
                }
            }
        }
        together.tell();
        let synced_in = self.synced_in.unwrap_or_default();
        let rest = began.elapsed().saturating_sub(synced_in);
        self.company.told(in_flight, synced_in, rest);
    }

    fn carry_out(&mut self, group: &mut Group, work: Work) {
        match work {
            Work::Snapshot(start, end, done) => {
                self.flush(group);
                let scan = self.backend.scan(&start, &end);
                group.told.push(Told::Snapshot(done, scan));
                group.merged_from = group.told.len();
            }
            Work::Write(Job { batch, sync, done }) => {
                self.write(group, batch);
                group.wants_sync |= sync;
                group.has_lasting = true;
                group.told.push(Told::Done(done, Ok(())));
            }
            Work::Repeatable(batch, done) => {
                self.write(group, batch);
                group.told.push(Told::Done(done, Ok(())));
            }
            Work::Awaited(batch, awaited) => {
                self.write(group, batch);
                group.has_lasting = true;
                group.told.push(Told::Awaited(awaited, Ok(())));
            }
            Work::Drop(start, end, done) => {
                self.flush(group);
                let result = self.backend.drop_range(&start, &end).map(|_| ());
                (group.applied, group.has_lasting) = (true, true);
                group.told.push(Told::Done(done, result));
                group.merged_from = group.told.len();
            }
            Work::Sync(done) => {
                group.wants_sync = true;
                group.told.push(Told::Synced(done));
            }
            Work::Land(life, done) => {
                (group.applied, group.has_lasting) = (true, true);
                group.told.push(Told::Landed(life, done));
            }
        }
    }

    /// Takes a batch in; whom to tell of it is noted behind that.
    fn write(&mut self, group: &mut Group, batch: Batch) {
        let bytes = batch.bytes();
        let is_large = group.merged_bytes > 0 && group.merged_bytes + bytes > MERGE_BYTES;
        // A full disk refuses puts and takes deletes: these must not share the fate of those.
        let has_puts = batch.has_puts();
        let needs_room = batch.needs_room();
        // What is noted of deletions shares the fate of puts only where there is room: mixing costs less than it does.
        let is_mixed = !group.merged.is_empty()
            && (group.merged_has_puts != has_puts
                || (self.was_full && group.merged_needs_room != needs_room));
        if is_large || (is_mixed && !batch.is_empty()) {
            self.flush(group);
        }
        group.merged_bytes += bytes;
        if group.merged.is_empty() {
            group.merged_has_puts = has_puts;
            group.merged_needs_room = needs_room;
            group.merged = batch;
        } else {
            group.merged_needs_room |= needs_room;
            group.merged.without_values &= batch.without_values;
            group.merged.ops.extend(batch.ops);
        }
    }

    /// Applies what was merged; its jobs share its fate.
    fn flush(&mut self, group: &mut Group) {
        let merged = std::mem::take(&mut group.merged);
        let from = std::mem::replace(&mut group.merged_from, group.told.len());
        group.merged_bytes = 0;
        if merged.is_empty() {
            return;
        }
        group.applied = true;
        let applied = self.backend.apply(&merged);
        if merged.needs_room() {
            self.was_full = applied == Err(Error::Full);
        }
        if let Err(error) = applied {
            for told in &mut group.told[from..] {
                if let Told::Done(_, result) | Told::Awaited(_, result) = told {
                    *result = Err(error.clone());
                }
            }
        }
    }

    /// What was applied leaves the process and, if it must, reaches the disk.
    fn land(&mut self, group: &Group) -> Result<(), Error> {
        if group.applied {
            self.unsynced_since.get_or_insert_with(Instant::now);
        }
        let is_due = self.durability == Durability::Always && group.has_lasting;
        if group.wants_sync || self.owes_sync || is_due {
            self.sync()
        } else if group.applied {
            let began = Instant::now();
            let pushed = self.backend.push();
            let is_slow = began.elapsed() > LONG_PUSH;
            self.beside.is_slow.store(is_slow, Ordering::Relaxed);
            pushed
        } else {
            Ok(())
        }
    }

    fn sync(&mut self) -> Result<(), Error> {
        if self.unsynced_since.is_some() {
            let began = Instant::now();
            // What is written from here on is told of anew.
            self.beside.is_noted.swap(false, Ordering::AcqRel);
            self.backend.sync()?;
            self.synced_in = Some(began.elapsed());
            self.unsynced_since = None;
            self.owes_sync = false;
        }
        Ok(())
    }
}

impl Drop for Committer {
    /// Whether it ended or panicked: nothing that is queued waits for ever.
    fn drop(&mut self) {
        let left = {
            let mut queue = self.line.queue.lock();
            queue.is_closed = true;
            queue.bytes = 0;
            std::mem::take(&mut queue.work)
        };
        for (_, work) in left {
            work.refuse(Error::Closed);
        }
    }
}
