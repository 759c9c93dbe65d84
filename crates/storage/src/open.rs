//! Opens the engine in a data directory, and responds to the damage that it finds there.
//!
//! The file `STORAGE` records the format version and the backend. The engine's files are in a
//! subdirectory named after the backend, or in `lsm` for fjall's layout 2. The WAL is in another.
//! [`custom`](crate::engines::custom) backends use the subdirectory `custom`.
//!
//! **Invariant:** a damaged store is refused or [set aside](crate::disk::set_aside) before recovery
//! changes it. Any failure that does not prove damage is returned as an error and leaves the data
//! untouched: for example a directory that is locked, unreadable, or written by another backend or
//! version.
//!
//! - `inspect`: searches for damage.
//! - `damage`: responds to it.
//! - `logs`: removes damaged entries from the Raft logs.
//! - `custom`: opens an engine that a program supplies.

mod custom;
mod damage;
#[cfg(feature = "fjall")]
mod inspect;
mod logs;

use std::any::Any;
use std::fs::{File, TryLockError};
use std::io;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::backend::{Backend, Batch};
use crate::backend_kind::BackendKind;
use crate::disk::files::sync_dir;
use crate::disk::headroom::{self, Headroom};
use crate::disk::marker::{DirContents, check_marker, write_marker};
use crate::disk::names::TREE;
#[cfg(feature = "fjall")]
use crate::disk::names::WAL;
use crate::disk::strays;
use crate::engines::custom::CustomBackend;
use crate::engines::memory::Memory;
use crate::error::{Error, OpenError, data_dir, dir_error, in_file, panic_message};
use crate::fetch::latency::ReadLatency;
use crate::integrity::loss::{
    DataLossCallback, LossExtent, Losses, METADATA_RANGES, fail_on_missing,
};
use crate::key_encoding::{MARK, StoreKey, after};
use crate::layers::cached::Cached;
use crate::layers::checksum::{Checksummed, CorruptionLog};
use crate::layers::fence::Fenced;
use crate::layers::reopen::{DiskSpaceFn, Opener, Reopening};
use crate::memory_limits::MemoryLimits;
use crate::wal::{Carryover, Survey};

use damage::{Damage, OpenEngine, Recovery};

pub use crate::disk::lost_file::loss_is_known;
pub use crate::disk::set_aside::folders_set_aside;
pub use crate::memory_limits::Sizes;
pub use damage::OnDamage;

/// Limits of the pages in which the metadata is verified.
const PAGE_ENTRIES: usize = 4_096;
const PAGE_BYTES: usize = 4 << 20;

/// The result of opening a store.
pub struct Opened {
    /// The engine.
    pub backend: Arc<dyn Backend>,
    /// The directory that has the previous store, if `lost` is set.
    pub set_aside: Option<PathBuf>,
    /// Whether the store has no data from an earlier run: it is new, replaced or volatile.
    pub fresh: bool,
    /// A description of the lost data, or `None` if nothing is lost.
    pub lost: Option<String>,
}

/// Opens or creates the store in `dir`. The caller must ensure that no other process uses `dir`.
pub fn open(kind: BackendKind, dir: &Path) -> Result<Opened, Error> {
    open_sized(kind, dir, Sizes::default())
}

/// Like [`open`], with custom sizes.
pub fn open_sized(kind: BackendKind, dir: &Path, sizes: Sizes) -> Result<Opened, Error> {
    open_within(kind, dir, sizes.into())
}

/// Like [`open`], with custom memory limits.
pub fn open_within(kind: BackendKind, dir: &Path, limits: MemoryLimits) -> Result<Opened, Error> {
    open_builtin(kind, dir, limits, OnDamage::Rebuild).map_err(|error| error.into_error(dir))
}

/// Like [`open_within`], but opens `custom` if there is one. `kind` must then be the default.
pub fn open_backend(
    kind: BackendKind,
    custom: Option<&CustomBackend>,
    dir: &Path,
    limits: MemoryLimits,
) -> Result<Opened, OpenError> {
    open_backend_with(kind, custom, dir, limits, OnDamage::Rebuild)
}

/// Like [`open_backend`], with a choice of the response to a damaged store.
pub fn open_backend_with(
    kind: BackendKind,
    custom: Option<&CustomBackend>,
    dir: &Path,
    limits: MemoryLimits,
    on_damage: OnDamage,
) -> Result<Opened, OpenError> {
    match custom {
        None => open_builtin(kind, dir, limits, on_damage),
        Some(custom) if kind == BackendKind::Fjall => custom.open_with(dir, limits, on_damage),
        Some(custom) => Err(OpenError::Conflict {
            configured: kind,
            custom: custom.name().to_owned(),
        }),
    }
}

fn open_builtin(
    kind: BackendKind,
    dir: &Path,
    limits: MemoryLimits,
    on_damage: OnDamage,
) -> Result<Opened, OpenError> {
    let contents = check_marker(dir, kind.as_str())?;
    if !kind.is_built() {
        return Err(OpenError::NotBuilt(kind));
    }
    prepare(dir)?;
    if kind == BackendKind::Memory {
        write_marker(dir, kind.as_str(), false)?;
        return Ok(Opened {
            backend: Arc::new(Memory::new()),
            set_aside: None,
            fresh: true,
            lost: None,
        });
    }
    let repairs_logs = on_damage == OnDamage::Rebuild && contents.is_upgraded;
    let (damage, mut survey) = inspect(kind, dir, &contents, repairs_logs)?;
    let recovery = Recovery::new(dir, kind.as_str(), contents.clone(), on_damage);
    let recovery = Arc::new(recovery);
    let opened = recovery.run(damage, |is_emptied| {
        strays::sweep(kind, dir, &contents)?;
        let layers = Layers::new(kind, dir, limits)?;
        if is_emptied {
            layers.corruption.report("the store was set aside");
        }
        let survey = survey.take().filter(|_| !is_emptied);
        let expects_data = contents.is_complete && !is_emptied;
        let losses = Arc::clone(layers.corruption.losses());
        let (backend, is_fresh) = open_engine(layers, &recovery, survey, expects_data)?;
        if repairs_logs {
            logs::repair(&*backend, &losses)?;
        }
        Ok((backend, is_fresh))
    })?;
    #[cfg(feature = "fjall")]
    if kind == BackendKind::Fjall {
        // If they were evidence of a loss, they have been set aside.
        crate::engines::fjall::journal::remove_torn(&dir.join(kind.as_str()));
    }
    Ok(opened)
}

/// Fails if a fjall engine is open in `dir`, because its files would then change while they are read.
#[doc(hidden)]
pub fn check_unused(dir: &Path) -> Result<(), Error> {
    for path in [dir.join(TREE), dir.join("fjall/lock")] {
        let Ok(file) = File::open(&path) else {
            continue;
        };
        match file.try_lock() {
            // Closing is not enough while a process that has just been forked shares the descriptor.
            Ok(()) => drop(file.unlock()),
            Err(TryLockError::Error(error)) => return Err(in_file(&path)(error)),
            Err(TryLockError::WouldBlock) => {
                let message = "fjall: the directory is locked by another process";
                return Err(Error::Broken(message.to_owned()));
            }
        }
    }
    Ok(())
}

/// Returns the damage that can be found without opening the engine, and the WAL if it was read.
/// With `repairs_logs`, the Raft logs of an engine that repairs itself are not read.
#[cfg_attr(not(feature = "fjall"), allow(unused_variables))]
fn inspect(
    kind: BackendKind,
    dir: &Path,
    contents: &DirContents,
    repairs_logs: bool,
) -> Result<(Vec<Damage>, Option<Survey>), Error> {
    #[cfg(feature = "fjall")]
    if kind == BackendKind::Fjall {
        let inspection = inspect::inspect(dir, contents, repairs_logs)?;
        return Ok((inspection.damage, inspection.survey));
    }
    // sled would start an empty database.
    let file = dir.join("sled/db");
    let is_lost = match file.metadata() {
        Ok(metadata) => metadata.len() == 0,
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    };
    let damage = (is_lost && contents.is_complete)
        .then(|| Damage::Engine(format!("{} is missing or empty", file.display())));
    Ok((damage.into_iter().collect(), None))
}

/// Creates the directory and checks that it is writable.
pub(crate) fn prepare(dir: &Path) -> Result<(), Error> {
    let prepare = || -> io::Result<()> {
        if !dir.exists() {
            std::fs::create_dir_all(dir)?;
            sync_dir(data_dir(dir))?;
        }
        let probe = dir.join("probe");
        File::create(&probe)?;
        std::fs::remove_file(&probe)
    };
    prepare().map_err(|error| dir_error(dir, format!("node.data_dir must be writable: {error}")))
}

/// Opens the engine with all its layers.
fn open_engine(
    layers: Layers,
    recovery: &Arc<Recovery>,
    survey: Option<Survey>,
    expects_data: bool,
) -> Result<OpenEngine, Error> {
    let (space, engine_dir) = (space_of(&layers.dir), layers.engine_dir());
    let (corruption, dir) = (Arc::clone(&layers.corruption), layers.dir.clone());
    let (recovery, survey) = (Arc::clone(recovery), Mutex::new(survey));
    let has_mark = Arc::new(AtomicBool::new(false));
    let may_reopen = Arc::clone(&has_mark);
    let opener: Opener = Box::new(move |has_failed| match has_failed {
        false => layers.open(false, survey.lock().take(), &|it| {
            recovery.report_missing(it)
        }),
        true if may_reopen.load(Ordering::Acquire) => layers.reopen(),
        // A reopen would take the missing mark of a new store for a loss.
        true => Err(Error::Broken("the engine failed at startup".to_owned())),
    });
    let backend = Fenced::new(Reopening::open(opener, space)?.in_dir(&dir), &corruption)?;
    let is_fresh = backend.get(MARK)?.is_none();
    if is_fresh {
        if expects_data || !backend.is_empty(&[], &[0xff])? {
            let cause = format!("the engine in {} has lost data", engine_dir.display());
            return Err(Error::Corrupt(cause));
        }
        put_mark(&backend)?;
    }
    has_mark.store(true, Ordering::Release);
    Ok((Arc::new(backend), is_fresh))
}

/// Reads the entries of [`METADATA_RANGES`] from `start` onwards, so that corruption there is found
/// before a replica relies on them. `dir` names the engine.
pub(crate) fn check_metadata(engine: &dyn Backend, dir: &Path, start: &[u8]) -> Result<(), Error> {
    check_ranges(
        engine,
        dir,
        &METADATA_RANGES.map(|it| it.start.max(start)..it.end),
    )
}

/// Like [`check_metadata`], for the given `ranges`.
fn check_ranges(engine: &dyn Backend, dir: &Path, ranges: &[Range<&[u8]>]) -> Result<(), Error> {
    let check = || {
        for range in ranges {
            let mut from = Bytes::copy_from_slice(range.start);
            while *from < *range.end {
                let page = engine.page(&from, range.end, PAGE_ENTRIES, PAGE_BYTES)?;
                // Point reads also use the filters, but log entries are only read in ranges.
                for (key, _) in page.iter().filter(|(key, _)| !StoreKey::is_log(key)) {
                    engine.get(key)?;
                }
                let Some((last, _)) = page.last() else { break };
                from = after(last);
            }
        }
        Ok(())
    };
    check().map_err(|error| in_engine(dir, error))
}

/// Adds the engine's directory to a report of corruption that does not name a file in it.
fn in_engine(dir: &Path, error: Error) -> Error {
    match error {
        Error::Corrupt(cause) if !cause.contains(&*dir.to_string_lossy()) => {
            Error::Corrupt(format!("{}: {cause}", dir.display()))
        }
        error => error,
    }
}

/// Records that the reopened engine of a store without a WAL may lack writes that were visible.
pub(crate) fn record_unsynced(losses: &Losses, dir: &Path) {
    let dir = dir.display();
    let cause = format!("the engine in {dir} has failed, and may have lost its unsynced writes");
    losses.record(LossExtent::Unsynced, cause);
}

/// Durably writes [`MARK`].
pub(crate) fn put_mark(backend: &dyn Backend) -> Result<(), Error> {
    let mut batch = Batch::default();
    batch.put(Bytes::from_static(MARK), Bytes::from_static(b"1"));
    // A node must start on a full disk too.
    batch.without_values = true;
    backend.apply(&batch)?;
    backend.sync()
}

/// Opens a built-in disk engine with the layers below [`Reopening`], and has the state that outlives
/// a reopen.
struct Layers {
    kind: BackendKind,
    dir: PathBuf,
    limits: MemoryLimits,
    corruption: Arc<CorruptionLog>,
    carryover: Arc<Carryover>,
    read_latency: Arc<ReadLatency>,
}

impl Layers {
    fn new(kind: BackendKind, dir: &Path, limits: MemoryLimits) -> Result<Layers, Error> {
        Ok(Layers {
            kind,
            dir: dir.to_owned(),
            limits: Headroom::of(dir, || 0).fit(limits),
            corruption: CorruptionLog::open(dir)?,
            carryover: Arc::default(),
            read_latency: Arc::default(),
        })
    }

    fn engine_dir(&self) -> PathBuf {
        match self.kind {
            BackendKind::Sled => self.dir.join(self.kind.as_str()),
            _ => self.dir.clone(),
        }
    }

    #[cfg_attr(not(feature = "fjall"), allow(unused_variables))]
    fn open(
        &self,
        has_failed: bool,
        survey: Option<Survey>,
        missing: DataLossCallback<'_>,
    ) -> Result<Box<dyn Backend>, Error> {
        let (dir, limits, engine_dir) = (&self.dir, self.limits, self.engine_dir());
        crate::disk::ballast::make_room_to_start(dir);
        // Both engines panic on some kinds of corruption.
        let opened = catch_unwind(AssertUnwindSafe(|| -> Result<Box<dyn Backend>, Error> {
            match self.kind {
                #[cfg(feature = "sled")]
                BackendKind::Sled => {
                    let sled = crate::engines::sled::Sled::with_cache(
                        &engine_dir,
                        limits.block_cache_bytes,
                    )?;
                    sled.check_complete()?;
                    let engine = checksummed_and_cached(sled, &self.corruption, limits)
                        .measured_by(&self.read_latency);
                    check_metadata(&engine, &engine_dir, &[])?;
                    Ok(Box::new(engine))
                }
                #[cfg(feature = "fjall")]
                BackendKind::Fjall => {
                    let fjall = crate::engines::upgrade::Upgradable::open(dir, limits, missing)?;
                    let tables = fjall.released_tables();
                    if has_failed {
                        tables.clone().verify_in_background(&self.corruption);
                        // If the disk still rejects writes, the engine would open but fail on its
                        // next flush.
                        fjall.probe()?;
                    }
                    let engine = checksummed_and_cached(fjall, &self.corruption, limits)
                        .measured_by(&self.read_latency);
                    let (bytes, logs) = (limits.sizes.log_bytes, dir.join(WAL));
                    let wal = crate::wal::Wal::recover(bytes, engine, &logs, survey, missing);
                    // A compaction of a corrupt table may have failed the engine already.
                    let mut wal = wal.map_err(|error| match error {
                        Error::Broken(_) if !has_failed => {
                            tables.find_corrupt().map_or(error, Error::Corrupt)
                        }
                        error => error,
                    })?;
                    wal.take_over(&self.carryover)?;
                    Ok(Box::new(wal))
                }
                kind => Err(OpenError::NotBuilt(kind).into_error(dir)),
            }
        }));
        let opened = opened.unwrap_or_else(|panic| Err(panicked(self.kind, &engine_dir, &*panic)));
        opened.map_err(|error| in_engine(&engine_dir, error))
    }

    /// Replaces an engine that has failed. The replicas keep voting, so this must lose nothing
    /// without recording it.
    fn reopen(&self) -> Result<Box<dyn Backend>, Error> {
        let reopen = || {
            let contents = check_marker(&self.dir, self.kind.as_str());
            let contents = contents.map_err(|error| error.into_error(&self.dir))?;
            if !contents.has_files() {
                // The disk may be unmounted, and return.
                return Err(dir_error(&self.dir, "it is missing or empty"));
            }
            let (damage, survey) = inspect(self.kind, &self.dir, &contents, true)?;
            if let Some(Damage::Writes(cause) | Damage::Engine(cause)) = damage.into_iter().next() {
                return Err(Error::Corrupt(cause));
            }
            strays::sweep(self.kind, &self.dir, &contents)?;
            let engine = self.open(true, survey, &fail_on_missing)?;
            match engine.get(MARK)? {
                Some(_) => Ok(engine),
                None => Err(in_engine(
                    &self.engine_dir(),
                    Error::Corrupt("data is lost".into()),
                )),
            }
        };
        let reopened = reopen();
        match &reopened {
            Err(Error::Corrupt(cause)) => self.corruption.lose_engine(cause),
            Ok(_) if self.kind == BackendKind::Sled => {
                record_unsynced(self.corruption.losses(), &self.engine_dir());
            }
            _ => {}
        }
        reopened
    }
}

/// Adds the layers that every disk engine has.
pub(crate) fn checksummed_and_cached<B: Backend>(
    engine: B,
    damage: &Arc<CorruptionLog>,
    limits: MemoryLimits,
) -> Cached<Checksummed<B>> {
    let engine = Checksummed::noting(engine, Arc::clone(damage));
    Cached::with_capacity(engine, limits.entry_cache_bytes).following(damage)
}

/// Classifies a panic during open. One that contains an OS error is caused by limits or permissions
/// and does not prove corruption.
fn panicked(kind: BackendKind, dir: &Path, panic: &(dyn Any + Send)) -> Error {
    let message = format!(
        "{kind} panicked in {}: {}",
        dir.display(),
        panic_message(panic)
    );
    match message.contains("Os { code:") {
        true => Error::Broken(message),
        false => Error::Corrupt(message),
    }
}

pub(crate) fn space_of(dir: &Path) -> DiskSpaceFn {
    let dir = dir.to_owned();
    Box::new(move || headroom::space(&dir))
}
