//! Opens a custom backend in a data directory.
//!
//! rkv cannot tell why a program's engine fails to open, so it never quarantines one.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use super::CustomBackend;
use super::adapter::Adapter;
use crate::backend::{Backend, BackendKind};
use crate::checksum::CorruptionLog;
use crate::error::{Error, OpenError};
use crate::fence::Fenced;
use crate::memory_limits::MemoryLimits;
use crate::open::{
    FORMAT, MARK, Opened, check_marker, checksummed_and_cached, lost, prepare, put_mark,
    record_loss, space_of, write_marker,
};
use crate::reopen::{Opener, Reopening};

/// The subdirectory that belongs to the engine.
const ENGINE_DIR: &str = "custom";

const MAX_NAME_BYTES: usize = 32;

impl CustomBackend {
    /// Opens or creates the store in `dir`, with the same layers as in a node. The caller must
    /// ensure that no other process uses `dir`.
    #[doc(hidden)]
    pub fn open_store(&self, dir: &Path, limits: MemoryLimits) -> Result<Opened, OpenError> {
        if !is_valid_name(&self.name) {
            return Err(OpenError::InvalidName(self.name.clone()));
        }
        let is_complete = check_marker(dir, &self.name)?;
        prepare(dir)?;
        let failed = |source| OpenError::Engine {
            backend: self.name.clone(),
            dir: dir.to_owned(),
            source,
        };
        let engine_dir = dir.join(ENGINE_DIR);
        let created = fs::create_dir_all(&engine_dir).and_then(|()| File::open(dir)?.sync_all());
        created.map_err(failed)?;
        let engine = Adapter::open(self, &engine_dir).map_err(failed)?;

        let is_empty = engine.is_empty(&[], &[0xff])?;
        if !is_empty && (self.is_volatile || !is_complete) {
            return Err(failed(io::Error::other(
                "the store is new, but the engine already contains data",
            )));
        }
        let (backend, fresh): (Arc<dyn Backend>, bool) = if self.is_volatile {
            (Arc::new(engine), true)
        } else {
            let corruption = CorruptionLog::open(dir)?;
            let opener = self.opener(engine, &engine_dir, limits, Arc::clone(&corruption));
            let backend = Fenced::new(Reopening::open(opener, space_of(dir))?, &corruption)?;
            let is_marked = backend.get(MARK)?.is_some();
            if !is_marked {
                if is_complete {
                    record_loss(dir, "the engine has lost data")?;
                }
                put_mark(&backend)?;
            }
            (Arc::new(backend), is_empty && !is_marked)
        };
        write_marker(dir, &self.name, FORMAT)?;
        Ok(Opened {
            backend,
            set_aside: None,
            fresh,
            lost: lost(dir)?,
        })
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
        Box::new(move |has_failed| {
            let name = &backend.name;
            let first = first.lock().take();
            let engine = first.map_or_else(|| Adapter::open(&backend, &dir), Ok);
            let engine = engine.map_err(|error| Error::Broken(format!("{name}: {error}")))?;
            // A reopen must not lose writes, because the replicas keep voting.
            if has_failed && engine.get(MARK)?.is_none() {
                return Err(Error::Broken(format!("{name} has lost its data")));
            }
            Ok(Box::new(checksummed_and_cached(engine, &damage, limits)))
        })
    }
}

fn is_valid_name(name: &str) -> bool {
    let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
    (1..=MAX_NAME_BYTES).contains(&name.len())
        && name.bytes().all(is_allowed)
        && name.parse::<BackendKind>().is_err()
}
