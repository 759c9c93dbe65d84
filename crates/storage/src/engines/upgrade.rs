//! The fjall backend's two disk layouts, and the online migration from the first to the second.
//!
//! Layout 1 is a fjall database in the directory `fjall`, and layout 2 a tree in `lsm`. A migration
//! copies the entries in key order. Keys below its *cursor* are read from and written to the tree,
//! all others the database:
//!
//! ```text
//! |---------- lsm ----------|---------- fjall ----------|
//!                         cursor -->
//! ```
//!
//! **Invariant:** each key has one home. The tree stores the cursor in the same batch as the copied
//! entries, so a crash moves both back together. Writes that the tree then loses were not synced,
//! and the WAL replays them into the database.
//!
//! The tree is created as `lsm.new`. Then the file `STORAGE` gets a format that earlier versions
//! reject, which commits the upgrade, and only then is the tree renamed and used.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, MutexGuard, RwLock};

use crate::backend::discard::Discard;
use crate::backend::ingest::Ingest;
use crate::backend::layout::{Compacted, Layout};
use crate::backend::page::Direction;
use crate::backend::span::{Span, SpanRequest};
use crate::backend::{Backend, Batch, Op, Scan, Stats, covered, take_page};
use crate::backend_kind::BackendKind;
use crate::disk::files::sync_dir;
use crate::disk::names::{TREE, TREE_DRAFT};
use crate::disk::{headroom, marker};
use crate::engines::fjall::Fjall;
use crate::engines::lsm::Lsm;
use crate::error::Error;
use crate::integrity::corruption::CorruptionLog;
use crate::integrity::loss::DataLossCallback;
use crate::integrity::scrub::ScrubStep;
use crate::memory_limits::{MemoryLimits, MemoryUse};

/// Sorts after all entries. As the cursor, it marks a finished migration.
pub(crate) const END: &[u8] = b"\xff\xff";

/// The key under which the tree stores the number of copied entries, followed by the cursor.
const PROGRESS: &[u8] = b"\xff\xffmigration";

/// Maximum number of entries copied in one step, during which the WAL cannot flush.
const STEP_ENTRIES: usize = 4_096;

const STEP_BYTES: usize = 1 << 20;

/// Number of steps that [`Backend::upgrade_layout`] takes itself, which suffice for a new store.
const INLINE_STEPS: usize = 2;

/// Pause between steps, which leaves the disk and a core to requests.
const STEP_PAUSE: Duration = Duration::from_millis(5);

/// Delay after a failed step.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Interval between checks whether the database is still being read.
const REMOVE_INTERVAL: Duration = Duration::from_millis(100);

/// An engine in either layout, or between them.
pub(crate) struct Upgradable {
    shared: Arc<Shared>,
    /// The migration thread. Locked while an upgrade starts.
    thread: Mutex<Option<JoinHandle<()>>>,
}

/// State shared with the migration thread.
struct Shared {
    dir: PathBuf,
    limits: MemoryLimits,
    state: RwLock<State>,
    /// Held during a write and during a step. Lock it before `state`.
    writing: Mutex<()>,
    copied_entries: AtomicU64,
    corruption: OnceLock<Arc<CorruptionLog>>,
    /// The database after the migration, until its last reader has finished.
    retired: Mutex<Option<Arc<Fjall>>>,
    is_closing: Mutex<bool>,
    closing: Condvar,
}

#[derive(Clone)]
enum State {
    Released(Arc<Fjall>),
    Migrating {
        old: Arc<Fjall>,
        new: Arc<Lsm>,
        cursor: Bytes,
    },
    Current(Arc<Lsm>),
}

impl State {
    /// Returns the engine that holds `key`.
    fn home(&self, key: &[u8]) -> &dyn Backend {
        match self {
            State::Migrating { new, cursor, .. } if *key < **cursor => &**new,
            State::Released(old) | State::Migrating { old, .. } => &**old,
            State::Current(new) => &**new,
        }
    }

    /// Returns the engines in use, the tree first.
    fn engines(&self) -> impl Iterator<Item = &dyn Backend> {
        let engines: [Option<&dyn Backend>; 2] = match self {
            State::Released(old) => [None, Some(&**old)],
            State::Migrating { old, new, .. } => [Some(&**new), Some(&**old)],
            State::Current(new) => [Some(&**new), None],
        };
        engines.into_iter().flatten()
    }
}

fn from_io(error: io::Error) -> Error {
    Error::from_io(&error)
}

fn database_dir(dir: &Path) -> PathBuf {
    dir.join(BackendKind::Fjall.as_str())
}

fn remove_dir(dir: &Path) -> io::Result<()> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn progress(copied_entries: u64, cursor: &[u8]) -> Op {
    let value = [&copied_entries.to_be_bytes(), cursor].concat();
    Op::Put(Bytes::from_static(PROGRESS), value.into())
}

/// Durably creates an empty tree as a draft, with the given cursor.
fn create_draft(dir: &Path, limits: MemoryLimits, cursor: &[u8]) -> Result<(), Error> {
    remove_dir(&dir.join(TREE_DRAFT)).map_err(from_io)?;
    let tree = Lsm::create(&dir.join(TREE_DRAFT), limits)?;
    let mut batch = Batch::default();
    batch.ops.push(progress(0, cursor));
    tree.apply(&batch)?;
    tree.sync()?;
    sync_dir(dir).map_err(from_io)
}

fn adopt_draft(dir: &Path) -> Result<(), Error> {
    std::fs::rename(dir.join(TREE_DRAFT), dir.join(TREE)).map_err(from_io)?;
    sync_dir(dir).map_err(from_io)
}

/// Opens the tree. Also returns the number of copied entries and the cursor.
fn open_tree(dir: &Path, limits: MemoryLimits) -> Result<(Arc<Lsm>, u64, Bytes), Error> {
    let tree = Lsm::open(&dir.join(TREE), limits)?;
    let (copied_entries, cursor) = read_progress(&tree, &dir.join(TREE))?;
    Ok((Arc::new(tree), copied_entries, cursor))
}

/// Returns the number of copied entries and the cursor of the tree in `dir`.
pub(crate) fn read_progress(tree: &dyn Backend, dir: &Path) -> Result<(u64, Bytes), Error> {
    let stored = tree.get(PROGRESS)?.unwrap_or_default();
    let lost = || Error::Corrupt(format!("{} has lost its migration record", dir.display()));
    let (copied, cursor) = stored.split_first_chunk().ok_or_else(lost)?;
    Ok((u64::from_be_bytes(*copied), stored.slice_ref(cursor)))
}

impl Upgradable {
    /// Opens the engine in the store directory `dir`, and resumes its migration. A new directory
    /// gets layout 1. `missing` is as for [`Fjall::with_what_is_left`].
    pub(crate) fn open(
        dir: &Path,
        limits: MemoryLimits,
        missing: DataLossCallback<'_>,
    ) -> Result<Upgradable, Error> {
        let exists = |path: PathBuf| path.try_exists().map_err(from_io);
        let has_database = exists(database_dir(dir))?;
        let open_database =
            || Fjall::open_within(limits, &database_dir(dir), missing).map(Arc::new);
        if marker::is_upgraded(dir)? && !exists(dir.join(TREE))? {
            if !has_database {
                // The engine was set aside.
                create_draft(dir, limits, END)?;
            } else if !exists(dir.join(TREE_DRAFT))? {
                return Err(Error::Corrupt(format!("the directory `{TREE}` is missing")));
            }
            adopt_draft(dir)?;
        }
        let (state, copied_entries) = if exists(dir.join(TREE))? {
            let (new, copied_entries, cursor) = open_tree(dir, limits)?;
            if cursor == END {
                remove_dir(&database_dir(dir)).map_err(from_io)?;
                (State::Current(new), copied_entries)
            } else if has_database {
                let old = open_database()?;
                (State::Migrating { old, new, cursor }, copied_entries)
            } else {
                return Err(Error::Corrupt(
                    "the directory `fjall` is missing".to_owned(),
                ));
            }
        } else {
            (State::Released(open_database()?), 0)
        };
        let is_migrating = matches!(state, State::Migrating { .. });
        let shared = Arc::new(Shared {
            dir: dir.to_owned(),
            limits,
            state: RwLock::new(state),
            writing: Mutex::new(()),
            copied_entries: AtomicU64::new(copied_entries),
            corruption: OnceLock::new(),
            retired: Mutex::new(None),
            is_closing: Mutex::new(false),
            closing: Condvar::new(),
        });
        let thread = Mutex::new(is_migrating.then(|| shared.spawn()).transpose()?);
        Ok(Upgradable { shared, thread })
    }

    /// Returns the tables that are in layout 1.
    pub(crate) fn released_tables(&self) -> crate::engines::fjall::verify::Tables {
        match self.shared.state() {
            State::Released(old) | State::Migrating { old, .. } => old.tables(),
            State::Current(_) => Default::default(),
        }
    }

    /// Verifies that the disk is writable by flushing a table.
    pub(crate) fn probe(&self) -> Result<(), Error> {
        match self.shared.state() {
            State::Released(old) | State::Migrating { old, .. } => old.probe(),
            State::Current(new) => new.probe(),
        }
    }
}

impl Shared {
    /// Returns the state, for an operation that is too slow to hold its lock.
    fn state(&self) -> State {
        self.state.read().clone()
    }

    fn spawn(self: &Arc<Shared>) -> Result<JoinHandle<()>, Error> {
        let shared = Arc::clone(self);
        let thread = std::thread::Builder::new().name("rkv-migrate".to_owned());
        thread.spawn(move || shared.migrate()).map_err(from_io)
    }

    /// Migrates until that is finished or the engine closes.
    fn migrate(&self) {
        loop {
            let pause = match self.advance() {
                Ok(None) => return,
                Ok(Some(pause)) => pause,
                Err(error) => {
                    if let (Error::Corrupt(cause), Some(log)) = (&error, self.corruption.get()) {
                        log.lose_store(&format!("failed to read {}: {cause}", self.dir.display()));
                    }
                    tracing::warn!(
                        target: "rkv_storage::upgrade",
                        %error, "failed to migrate entries to disk layout 2; will retry"
                    );
                    RETRY_DELAY
                }
            };
            let mut is_closing = self.is_closing.lock();
            if !*is_closing {
                self.closing.wait_for(&mut is_closing, pause);
            }
            if *is_closing {
                return;
            }
        }
    }

    /// Takes the next step. Returns the pause before another, or `None` if nothing is left to do.
    fn advance(&self) -> Result<Option<Duration>, Error> {
        if self.copy_step()? {
            return Ok(Some(STEP_PAUSE));
        }
        let mut retired = self.retired.lock();
        if retired
            .as_ref()
            .is_some_and(|old| Arc::strong_count(old) > 1)
        {
            return Ok(Some(REMOVE_INTERVAL));
        }
        drop(retired.take());
        remove_dir(&database_dir(&self.dir)).map_err(from_io)?;
        tracing::info!(target: "rkv_storage::upgrade", "the store now has disk layout 2");
        Ok(None)
    }

    /// Copies the next entries to the tree. Returns whether any remain.
    fn copy_step(&self) -> Result<bool, Error> {
        let writing = self.writing.lock();
        let State::Migrating { old, new, cursor } = self.state() else {
            return Ok(false);
        };
        // Stop well before the store would reject puts.
        if headroom::space(&self.dir)
            .is_some_and(|(free, total)| free < 2 * headroom::reserve(total))
        {
            return Err(Error::Full);
        }
        let page = old.page(&cursor, END, STEP_ENTRIES, STEP_BYTES)?;
        let cursor = covered(&page, END, STEP_ENTRIES, STEP_BYTES);
        let copied_entries = self.copied_entries.load(Ordering::Relaxed) + page.len() as u64;
        let mut batch = Batch::default();
        page.into_iter()
            .for_each(|(key, value)| batch.put(key, value));
        batch.ops.push(progress(copied_entries, &cursor));
        new.apply(&batch)?;
        self.copied_entries.store(copied_entries, Ordering::Relaxed);
        let remain = cursor != END;
        if remain {
            *self.state.write() = State::Migrating { old, new, cursor };
        } else {
            new.sync()?;
            *self.state.write() = State::Current(new);
            *self.retired.lock() = Some(old);
        }
        MutexGuard::unlock_fair(writing);
        Ok(remain)
    }
}

/// Keeps `old`, and therefore its files, until `scan` is dropped.
fn pinned(old: &Arc<Fjall>, scan: Scan) -> Scan {
    let old = Arc::clone(old);
    Box::new(scan.inspect(move |_| {
        let _ = &old;
    }))
}

impl Backend for Upgradable {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.shared.state.read().home(key).get(key)
    }

    /// During a migration, a batch with keys on both sides of the cursor is applied in two parts.
    /// The WAL hides that from readers and from recovery.
    fn apply(&self, batch: &Batch) -> Result<(), Error> {
        let _writing = self.shared.writing.lock();
        match self.shared.state() {
            State::Released(old) => old.apply(batch),
            State::Current(new) => new.apply(batch),
            State::Migrating { old, new, cursor } => {
                let (below, above) = batch.ops.iter().cloned().partition(|op| *op.key() < cursor);
                let part = |ops| Batch { ops, ..*batch };
                new.apply(&part(below))?;
                old.apply(&part(above))
            }
        }
    }

    fn ingest(&self, ingest: Ingest<'_>) -> Result<(), Error> {
        match self.shared.state() {
            State::Current(new) => new.ingest(ingest),
            _ => ingest.apply_in_batches(self),
        }
    }

    fn push(&self) -> Result<(), Error> {
        self.shared.state().engines().try_for_each(Backend::push)
    }

    fn sync(&self) -> Result<(), Error> {
        self.shared.state().engines().try_for_each(Backend::sync)
    }

    fn scan(&self, start: &[u8], end: &[u8]) -> Scan {
        match &*self.shared.state.read() {
            State::Released(old) => pinned(old, old.scan(start, end)),
            State::Current(new) => new.scan(start, end.min(END)),
            State::Migrating { old, new, cursor } => {
                let above = pinned(old, old.scan(start.max(cursor), end));
                Box::new(new.scan(start, end.min(cursor)).chain(above))
            }
        }
    }

    fn page_back(
        &self,
        start: &[u8],
        end: &[u8],
        entries: usize,
        bytes: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
        match &*self.shared.state.read() {
            State::Released(old) => old.page_back(start, end, entries, bytes),
            State::Current(new) => new.page_back(start, end.min(END), entries, bytes),
            State::Migrating { old, new, cursor } => {
                let above = old.page_back(start.max(cursor), end, entries, bytes)?;
                let below = new.page_back(start, end.min(cursor), entries - above.len(), bytes)?;
                take_page(above.into_iter().chain(below).map(Ok), entries, bytes)
            }
        }
    }

    fn read_span(&self, mut request: SpanRequest<'_>, span: &mut Span) -> Result<(), Error> {
        request.end = request.end.min(END);
        match &*self.shared.state.read() {
            _ if request.is_empty() => Ok(()),
            State::Migrating { old, new, cursor }
                if request.start < cursor && cursor < request.end =>
            {
                let first_part = request.until(Some(cursor));
                match request.direction {
                    Direction::Forward => new.read_span(first_part, span)?,
                    Direction::Backward => old.read_span(first_part, span)?,
                }
                span.end_by(Some(cursor));
                Ok(())
            }
            state => state.home(request.start).read_span(request, span),
        }
    }

    fn may_contain(&self, key: &[u8]) -> Result<bool, Error> {
        self.shared.state.read().home(key).may_contain(key)
    }

    fn discard(&self, discard: &Arc<Discard>) -> Result<(), Error> {
        let state = self.shared.state();
        if let State::Current(new) = state {
            return new.discard(discard);
        }
        // Write through `self`, because a migration may start or advance meanwhile.
        let deleted = discard.delete_all(self)?;
        match state {
            State::Released(old) => old.compact_after(deleted),
            _ => Ok(()),
        }
    }

    fn tidy(&self, live: u64, prepare: &dyn Fn() -> Result<(), Error>) -> Result<(), Error> {
        match self.shared.state() {
            State::Released(old) => old.tidy(live, prepare),
            State::Migrating { .. } => Ok(()),
            State::Current(new) => new.tidy(live, prepare),
        }
    }

    /// During a migration only the tree is compacted, because the database is about to be deleted.
    fn compact(&self) -> Result<Compacted, Error> {
        let before_bytes = self.stats().bytes;
        let compact = |engine: &dyn Backend| engine.compact().map(drop);
        (self.shared.state().engines().take(1)).try_for_each(compact)?;
        Ok(Compacted {
            before_bytes,
            after_bytes: self.stats().bytes,
        })
    }

    fn layout(&self) -> Layout {
        match &*self.shared.state.read() {
            State::Released(_) => Layout::Released,
            State::Current(_) => Layout::Current,
            State::Migrating { old, .. } => {
                let copied = self.shared.copied_entries.load(Ordering::Relaxed);
                let percent = (copied * 100 / old.approximate_len().max(1)).min(99) as u8;
                Layout::Migrating { percent }
            }
        }
    }

    fn upgrade_layout(&self) -> Result<(), Error> {
        let (shared, mut thread) = (&self.shared, self.thread.lock());
        let State::Released(old) = shared.state() else {
            return Ok(());
        };
        // Replacing the draft is safe only before the commit.
        if !marker::is_upgraded(&shared.dir)? {
            create_draft(&shared.dir, shared.limits, &[])?;
            marker::mark_upgraded(&shared.dir)?;
        }
        if !shared.dir.join(TREE).exists() {
            adopt_draft(&shared.dir)?;
        }
        let (new, _, cursor) = open_tree(&shared.dir, shared.limits)?;
        if let Some(corruption) = shared.corruption.get() {
            new.report_to(corruption);
        }
        let writing = shared.writing.lock();
        *shared.state.write() = State::Migrating { old, new, cursor };
        drop(writing);
        // The thread retries a step that fails.
        if !(0..INLINE_STEPS).any(|_| shared.advance() == Ok(None)) {
            tracing::info!(target: "rkv_storage::upgrade", "migrating the store to disk layout 2");
            *thread = Some(shared.spawn()?);
        }
        Ok(())
    }

    fn scrub(&self, cursor: &[u8], max_bytes: u64) -> Result<ScrubStep, Error> {
        match self.shared.state() {
            State::Current(new) => new.scrub(cursor, max_bytes),
            State::Released(_) | State::Migrating { .. } => Ok(ScrubStep::default()),
        }
    }

    fn repairs_in_place(&self) -> bool {
        matches!(self.shared.state(), State::Current(_))
    }

    fn report_to(&self, corruption: &Arc<CorruptionLog>) {
        let _ = self.shared.corruption.set(Arc::clone(corruption));
        let state = self.shared.state();
        state.engines().for_each(|it| it.report_to(corruption));
    }

    fn memory_use(&self) -> MemoryUse {
        let mut total = MemoryUse::default();
        for used in self.shared.state().engines().map(Backend::memory_use) {
            total.block_cache_bytes += used.block_cache_bytes;
            total.memtables_bytes += used.memtables_bytes;
        }
        total
    }

    fn stats(&self) -> Stats {
        let state = self.shared.state();
        let bytes = state.engines().map(|engine| engine.stats().bytes).sum();
        let last = state.engines().last().map(Backend::stats);
        Stats {
            bytes,
            ..last.unwrap_or_default()
        }
    }
}

impl Drop for Upgradable {
    fn drop(&mut self) {
        *self.shared.is_closing.lock() = true;
        self.shared.closing.notify_all();
        let _ = self.thread.get_mut().take().map(JoinHandle::join);
    }
}
