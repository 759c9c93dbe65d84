//! Opens a custom backend in a data directory.
//!
//! rkv cannot tell why a program's engine fails to open, so such an error never replaces the store.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::backend::Backend;
use crate::backend_kind::BackendKind;
use crate::disk::files::sync_dir;
use crate::disk::marker::check_marker;
use crate::disk::names::CUSTOM;
use crate::engines::custom::CustomBackend;
use crate::engines::custom::adapter::Adapter;
use crate::error::{Error, OpenError};
use crate::key_encoding::MARK;
use crate::layers::checksum::CorruptionLog;
use crate::layers::fence::Fenced;
use crate::layers::reopen::{Opener, Reopening};
use crate::memory_limits::MemoryLimits;
use crate::open::damage::{OpenEngine, Recovery};
use crate::open::{
    OnDamage, Opened, check_metadata, checksummed_and_cached, prepare, put_mark, record_unsynced,
    space_of,
};

const MAX_NAME_BYTES: usize = 32;

impl CustomBackend {
    /// Opens or creates the store in `dir`, with the same layers as in a node. The caller must
    /// ensure that no other process uses `dir`.
    #[doc(hidden)]
    pub fn open_store(&self, dir: &Path, limits: MemoryLimits) -> Result<Opened, OpenError> {
        self.open_with(dir, limits, OnDamage::Rebuild)
    }

    pub(crate) fn open_with(
        &self,
        dir: &Path,
        limits: MemoryLimits,
        on_damage: OnDamage,
    ) -> Result<Opened, OpenError> {
        if !is_valid_name(&self.name) {
            return Err(OpenError::InvalidName(self.name.clone()));
        }
        let contents = check_marker(dir, &self.name)?;
        prepare(dir)?;
        let is_complete = contents.is_complete;
        Recovery::new(dir, &self.name, contents, on_damage).run(Vec::new(), |is_emptied| {
            self.open_engine(dir, limits, is_complete && !is_emptied)
        })
    }

    /// Opens the engine with all its layers. `is_complete` says whether it has been opened before.
    fn open_engine(
        &self,
        dir: &Path,
        limits: MemoryLimits,
        is_complete: bool,
    ) -> Result<OpenEngine, OpenError> {
        let failed = |source| OpenError::Engine {
            backend: self.name.clone(),
            dir: dir.to_owned(),
            source,
        };
        let engine_dir = dir.join(CUSTOM);
        let created = fs::create_dir_all(&engine_dir).and_then(|()| sync_dir(dir));
        created.map_err(failed)?;
        let engine = Adapter::open(self, &engine_dir).map_err(failed)?;

        let is_empty = engine.is_empty(&[], &[0xff])?;
        if !is_empty && (self.is_volatile || !is_complete) {
            return Err(failed(io::Error::other(
                "the store is new, but the engine already contains data",
            )));
        }
        if self.is_volatile {
            return Ok((Arc::new(engine), true));
        }
        let corruption = CorruptionLog::open(dir)?;
        let opener = self.opener(engine, &engine_dir, limits, Arc::clone(&corruption));
        let backend = Reopening::open(opener, space_of(dir))?;
        check_metadata(&backend, &engine_dir, &[])?;
        let backend = Fenced::new(backend, &corruption)?;
        let is_marked = backend.get(MARK)?.is_some();
        if !is_marked {
            if is_complete {
                let cause = format!("the engine in {} has lost data", engine_dir.display());
                return Err(Error::Corrupt(cause).into());
            }
            put_mark(&backend)?;
        }
        Ok((Arc::new(backend), !is_marked))
    }

    /// Returns a function that adds the layers to `first`, and to a new engine after each failure.
    fn opener(
        &self,
        first: Adapter,
        dir: &Path,
        limits: MemoryLimits,
        damage: Arc<CorruptionLog>,
    ) -> Opener {
        let (backend, dir, first) = (self.clone(), dir.to_owned(), Mutex::new(Some(first)));
        let read_latency = Arc::default();
        Box::new(move |has_failed| {
            let name = &backend.name;
            let first = first.lock().take();
            let engine = first.map_or_else(|| Adapter::open(&backend, &dir), Ok);
            let engine = engine.map_err(|error| Error::Broken(format!("{name}: {error}")))?;
            // A reopen must record what it loses, because the replicas keep voting.
            if has_failed {
                if engine.get(MARK)?.is_none() {
                    let cause = format!("{name} has lost its data in {}", dir.display());
                    damage.lose_engine(&cause);
                    return Err(Error::Corrupt(cause));
                }
                record_unsynced(damage.losses(), &dir);
            }
            let engine = checksummed_and_cached(engine, &damage, limits);
            Ok(Box::new(engine.measured_by(&read_latency)))
        })
    }
}

fn is_valid_name(name: &str) -> bool {
    let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
    (1..=MAX_NAME_BYTES).contains(&name.len())
        && name.bytes().all(is_allowed)
        && name.parse::<BackendKind>().is_err()
}
