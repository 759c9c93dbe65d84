//! Opens the engine in a data directory, and quarantines it if it is corrupt.
//!
//! The file `STORAGE` records the format version and the backend. The engine's files are in a
//! subdirectory named after the backend, or in `lsm` for fjall's layout 2. The WAL is in another.
//! [`custom`](crate::custom) backends use the subdirectory `custom`.
//!
//! An engine that fails to open because of corruption, or has lost all its data, is quarantined
//! ("set aside") and never deleted. A new engine replaces it, and the WAL is replayed into that.
//! Any failure that does not prove corruption is returned as an error and leaves the data
//! untouched: for example a directory that is locked, unreadable, or written by another backend or
//! version.
//!
//! Missing synced writes are recorded in the file `LOST` before recovery destroys the evidence. The
//! file remains until the caller has persisted its response to the loss and called
//! [`loss_is_known`].

use std::any::Any;
use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use crate::backend::{Backend, BackendKind, Batch};
use crate::cached::Cached;
use crate::checksum::{Checksummed, CorruptionLog};
use crate::custom::CustomBackend;
use crate::error::{Error, OpenError};
use crate::fence::Fenced;
use crate::memory::Memory;
use crate::memory_limits::{MEMTABLE_BYTES, MemoryLimits};
use crate::reopen::{self, DiskSpaceFn, Opener, Reopening};
use crate::wal::{DataLossCallback, SEGMENT_BYTES, fail_on_missing};

/// Format version of the directory, store keys and stored values. Version 1 had no WAL, and
/// versions 2 and 3 named WAL segments by number only. They are otherwise identical.
pub(crate) const FORMAT: u32 = 4;

/// Format version from the start of the migration to layout 2. Earlier versions reject it.
const UPGRADED_FORMAT: u32 = 5;

const FIRST_FORMAT: u32 = 1;

const MARKER: &str = "STORAGE";

/// The directory of fjall's layout 2.
pub(crate) const TREE: &str = "lsm";

const LOST: &str = "LOST";

/// A key written when the engine is created. Sorts after all spaces, so that no range of entries
/// includes it.
pub(crate) const MARK: &[u8] = b"\xffrkv";

/// Sizes of WAL segments and memtables.
#[derive(Debug, Clone, Copy)]
pub struct Sizes {
    /// Size of a full WAL segment in bytes.
    pub log_bytes: u64,
    /// Memtable size in bytes at which fjall flushes it to a table.
    pub memtable_bytes: u64,
}

impl Default for Sizes {
    fn default() -> Sizes {
        Sizes {
            log_bytes: SEGMENT_BYTES,
            memtable_bytes: MEMTABLE_BYTES,
        }
    }
}

/// The result of opening a store.
pub struct Opened {
    /// The engine.
    pub backend: Arc<dyn Backend>,
    /// The directory to which a corrupt engine was moved, if any.
    pub set_aside: Option<PathBuf>,
    /// Whether the store has no data from an earlier run: it is new, replaced or volatile.
    pub fresh: bool,
    /// A description of the missing synced writes, or `None` if there are none.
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
    open_builtin(kind, dir, limits).map_err(|error| error.into_error(dir))
}

/// Like [`open_within`], but opens `custom` if there is one. `kind` must then be the default.
pub fn open_backend(
    kind: BackendKind,
    custom: Option<&CustomBackend>,
    dir: &Path,
    limits: MemoryLimits,
) -> Result<Opened, OpenError> {
    match custom {
        None => open_builtin(kind, dir, limits),
        Some(custom) if kind == BackendKind::Fjall => custom.open_store(dir, limits),
        Some(custom) => Err(OpenError::Conflict {
            configured: kind,
            custom: custom.name().to_owned(),
        }),
    }
}

fn open_builtin(kind: BackendKind, dir: &Path, limits: MemoryLimits) -> Result<Opened, OpenError> {
    let is_complete = check_marker(dir, kind.as_str())?;
    if !kind.is_built() {
        return Err(OpenError::NotBuilt(kind));
    }
    prepare(dir)?;
    if kind == BackendKind::Memory {
        write_marker(dir, kind.as_str(), FORMAT)?;
        return Ok(Opened {
            backend: Arc::new(Memory::new()),
            set_aside: None,
            fresh: true,
            lost: None,
        });
    }
    let expects_data = is_complete && lost(dir)?.is_none();
    let (engine, set_aside) = match open_engine(kind, dir, limits, expects_data) {
        Err(Error::Corrupt(what)) => {
            let aside = set_aside(kind, dir, &what)?;
            (open_engine(kind, dir, limits, false)?, Some(aside))
        }
        engine => (engine?, None),
    };
    let format = match is_upgraded(dir)? {
        true => UPGRADED_FORMAT,
        false => FORMAT,
    };
    write_marker(dir, kind.as_str(), format)?;
    let lost = lost(dir)?;
    #[cfg(feature = "fjall")]
    if kind == BackendKind::Fjall && lost.is_none() {
        crate::fjall::remove_torn(&dir.join(kind.as_str()));
    }
    let (backend, fresh) = engine;
    Ok(Opened {
        backend,
        set_aside,
        fresh,
        lost,
    })
}

/// Returns the contents of the `LOST` file, if it exists.
pub(crate) fn lost(dir: &Path) -> Result<Option<String>, Error> {
    match std::fs::read_to_string(dir.join(LOST)) {
        Ok(lost) => Ok(Some(lost.trim_end().to_owned())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(dir_error(dir, error)),
    }
}

/// Durably records in the `LOST` file that synced writes are missing.
pub(crate) fn record_loss(dir: &Path, what: &str) -> Result<(), Error> {
    tracing::error!("synced writes are missing in {}: {what}", dir.display());
    let record = || -> io::Result<()> {
        let path = dir.join(LOST);
        let mut file = OpenOptions::new().create(true).append(true).open(path)?;
        writeln!(file, "{what}")?;
        file.sync_all()?;
        File::open(dir)?.sync_all()
    };
    record().map_err(|error| dir_error(dir, error))
}

/// Acknowledges a data loss in `dir`, so that the next [`open`] does not report it again. Call this
/// only after the response to the loss is durable.
pub fn loss_is_known(dir: &Path) -> Result<(), Error> {
    match std::fs::remove_file(dir.join(LOST)) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(dir_error(dir, error)),
        _ => Ok(()),
    }
}

fn dir_error(dir: &Path, why: impl ToString) -> Error {
    Error::Folder {
        dir: dir.to_owned(),
        why: why.to_string(),
    }
}

/// The contents of a directory according to its `STORAGE` file.
struct DirContents {
    /// The name of the backend that wrote it.
    backend: Option<String>,
    /// Whether the engine was fully created.
    is_complete: bool,
    /// Whether the migration to layout 2 has started.
    is_upgraded: bool,
}

fn read_marker(dir: &Path) -> Result<DirContents, Error> {
    let marker = match std::fs::read_to_string(dir.join(MARKER)) {
        Ok(marker) => marker,
        Err(error) if error.kind() == ErrorKind::NotFound => {
            // The store is new, or a crash occurred after creating the engine but before writing
            // the file.
            let mut disks = [BackendKind::Sled, BackendKind::Fjall].into_iter();
            let kind = disks.find(|kind| dir.join(kind.as_str()).exists());
            let is_upgraded = dir.join(TREE).exists();
            let kind = is_upgraded.then_some(BackendKind::Fjall).or(kind);
            return Ok(DirContents {
                backend: kind.map(|kind| kind.to_string()),
                is_upgraded,
                is_complete: false,
            });
        }
        Err(error) => return Err(dir_error(dir, error)),
    };
    let words: Vec<&str> = marker.split_whitespace().collect();
    match words[..] {
        ["rkv-storage", "format", format, "backend", name] => {
            let reads = FIRST_FORMAT..=UPGRADED_FORMAT;
            if !format.parse().is_ok_and(|format| reads.contains(&format)) {
                let why =
                    format!("it has format {format}, this version reads up to {UPGRADED_FORMAT}");
                return Err(dir_error(dir, why));
            }
            Ok(DirContents {
                backend: Some(name.to_owned()),
                is_complete: true,
                is_upgraded: format.parse() == Ok(UPGRADED_FORMAT) || dir.join(TREE).exists(),
            })
        }
        _ => Err(dir_error(dir, format!("its {MARKER} file is malformed"))),
    }
}

/// Fails if a backend other than `wanted` wrote `dir`. Returns whether the engine was fully created.
pub(crate) fn check_marker(dir: &Path, wanted: &str) -> Result<bool, OpenError> {
    let existing = read_marker(dir)?;
    match existing.backend.filter(|holds| holds != wanted) {
        None => Ok(existing.is_complete),
        Some(holds) => Err(OpenError::OtherBackend {
            dir: dir.to_owned(),
            holds,
            wanted: wanted.to_owned(),
        }),
    }
}

/// Returns whether the store in `dir` has started the migration to layout 2.
pub(crate) fn is_upgraded(dir: &Path) -> Result<bool, Error> {
    Ok(read_marker(dir)?.is_upgraded)
}

/// Durably records the start of the migration to layout 2.
pub(crate) fn mark_upgraded(dir: &Path) -> Result<(), Error> {
    write_marker(dir, BackendKind::Fjall.as_str(), UPGRADED_FORMAT)
}

pub(crate) fn write_marker(dir: &Path, backend: &str, format: u32) -> Result<(), Error> {
    let write = || -> io::Result<()> {
        let path = dir.join(MARKER);
        let marker = format!("rkv-storage\nformat {format}\nbackend {backend}\n");
        if std::fs::read_to_string(&path).is_ok_and(|existing| existing == marker) {
            return Ok(());
        }
        let draft = dir.join(format!("{MARKER}.new"));
        let mut file = File::create(&draft)?;
        file.write_all(marker.as_bytes())?;
        file.sync_all()?;
        std::fs::rename(&draft, &path)?;
        File::open(dir)?.sync_all()
    };
    write().map_err(|error| dir_error(dir, error))
}

/// Creates the directory and checks that it is writable.
pub(crate) fn prepare(dir: &Path) -> Result<(), Error> {
    let prepare = || -> io::Result<()> {
        if !dir.exists() {
            std::fs::create_dir_all(dir)?;
            let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
            File::open(parent.unwrap_or(Path::new(".")))?.sync_all()?;
        }
        let probe = dir.join("probe");
        File::create(&probe)?;
        std::fs::remove_file(&probe)
    };
    prepare().map_err(|error| dir_error(dir, format!("node.data_dir must be writable: {error}")))
}

/// Moves the engine to a sibling directory of `dir` with the first unused number. The WAL stays in
/// place.
fn set_aside(kind: BackendKind, dir: &Path, what: &str) -> Result<PathBuf, Error> {
    record_loss(dir, what)?;
    let name = |number: u32| {
        let mut name = dir.as_os_str().to_owned();
        name.push(format!(".set-aside-{number}"));
        PathBuf::from(name)
    };
    let aside = (1..)
        .map(name)
        .find(|path| !path.exists())
        .expect("an unused number exists");
    let set_aside = || -> io::Result<()> {
        std::fs::create_dir(&aside)?;
        if dir.join(MARKER).exists() {
            std::fs::copy(dir.join(MARKER), aside.join(MARKER))?;
        }
        let mut names = [kind.as_str(), TREE]
            .into_iter()
            .filter(|name| dir.join(name).exists());
        names.try_for_each(|name| std::fs::rename(dir.join(name), aside.join(name)))
    };
    set_aside().map_err(|error| dir_error(dir, error))?;
    tracing::error!(
        "failed to open the {kind} store; moved it to {}: {what}",
        aside.display()
    );
    Ok(aside)
}

/// Returns the directories of the quarantined engines of the store in `dir`, sorted by name.
pub fn folders_set_aside(dir: &Path) -> Vec<PathBuf> {
    let (Some(parent), Some(name)) = (dir.parent(), dir.file_name()) else {
        return Vec::new();
    };
    let prefix = format!("{}.set-aside-", name.to_string_lossy());
    let entries = std::fs::read_dir(parent).into_iter().flatten().flatten();
    let aside = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(&prefix));
    let mut dirs: Vec<PathBuf> = aside.map(|entry| entry.path()).collect();
    dirs.sort();
    dirs
}

/// Opens the engine with all its layers. Also returns whether it has no data from an earlier run.
fn open_engine(
    kind: BackendKind,
    dir: &Path,
    limits: MemoryLimits,
    expects_data: bool,
) -> Result<(Arc<dyn Backend>, bool), Error> {
    let space = space_of(dir);
    let corruption = CorruptionLog::open(dir)?;
    let (data_dir, damage) = (dir.to_owned(), Arc::clone(&corruption));
    let opener: Opener = Box::new(move |has_failed| {
        // A reopen must not lose writes, because the replicas keep voting. Their state is
        // reassessed only at startup.
        let missing = |what: &str| match has_failed {
            false => record_loss(&data_dir, what),
            true => fail_on_missing(what),
        };
        open_raw(kind, &data_dir, limits, &damage, (has_failed, &missing))
    });
    let backend = Fenced::new(Reopening::open(opener, space)?, &corruption)?;
    if backend.get(MARK)?.is_some() {
        return Ok((Arc::new(backend), false));
    }
    let end: &[u8] = &[0xff];
    let is_empty = backend.is_empty(&[], end)?;
    if expects_data && is_empty {
        return Err(Error::Corrupt(
            "the engine has lost all of its data".to_owned(),
        ));
    }
    if !is_empty {
        record_loss(dir, "the engine has lost some of its data")?;
    }
    put_mark(&backend)?;
    Ok((Arc::new(backend), is_empty))
}

/// Durably writes [`MARK`].
pub(crate) fn put_mark(backend: &dyn Backend) -> Result<(), Error> {
    let mut batch = Batch::default();
    batch.put(Bytes::from_static(MARK), Bytes::from_static(b"1"));
    backend.apply(&batch)?;
    backend.sync()
}

/// Opens a disk engine with the layers below [`Reopening`].
#[cfg_attr(not(feature = "fjall"), allow(unused_variables))]
fn open_raw(
    kind: BackendKind,
    dir: &Path,
    limits: MemoryLimits,
    damage: &Arc<CorruptionLog>,
    (has_failed, missing): (bool, DataLossCallback<'_>),
) -> Result<Box<dyn Backend>, Error> {
    let path = dir.join(kind.as_str());
    // Both engines panic on some kinds of corruption.
    let opened = catch_unwind(AssertUnwindSafe(|| -> Result<Box<dyn Backend>, Error> {
        match kind {
            #[cfg(feature = "sled")]
            BackendKind::Sled => {
                let sled = crate::sled::Sled::with_cache(&path, limits.block_cache_bytes)?;
                Ok(Box::new(checksummed_and_cached(sled, damage, limits)))
            }
            #[cfg(feature = "fjall")]
            BackendKind::Fjall => {
                let fjall = crate::upgrade::Upgradable::open(dir, limits, missing)?;
                if has_failed {
                    // If the disk still rejects writes, the engine would open but fail on its next
                    // flush.
                    fjall.probe()?;
                }
                let engine = checksummed_and_cached(fjall, damage, limits);
                let (bytes, logs) = (limits.sizes.log_bytes, path.with_extension("log"));
                let wal = crate::wal::Wal::with_what_is_left(bytes, engine, &logs, missing)?;
                Ok(Box::new(wal))
            }
            _ => Err(OpenError::NotBuilt(kind).into_error(dir)),
        }
    }));
    opened.unwrap_or_else(|panic| Err(panicked(kind, &*panic)))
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
fn panicked(kind: BackendKind, panic: &(dyn Any + Send)) -> Error {
    let what = format!("{kind} panicked: {}", panic_message(panic));
    match what.contains("Os { code:") {
        true => Error::Broken(what),
        false => Error::Corrupt(what),
    }
}

pub(crate) fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    text.unwrap_or("no message")
}

pub(crate) fn space_of(dir: &Path) -> DiskSpaceFn {
    let dir = dir.to_owned();
    Box::new(move || reopen::space(&dir))
}
