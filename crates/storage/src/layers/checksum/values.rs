//! Handles what the checksum layer finds corrupt.
//!
//! A value with a wrong checksum is a loss of its key: a background thread records the loss and
//! deletes the value. Corruption that the engine reports and cannot repair is a loss of the store.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::JoinHandle;

use bytes::Bytes;
use parking_lot::Mutex;

use super::decode;
use crate::backend::{Backend, Batch, Op};
use crate::error::Error;
use crate::integrity::corruption::CorruptionLog;
use crate::key_encoding::after;

/// Maximum number of values that wait for their removal. Further ones wait for another read.
const MAX_QUEUED_KEYS: usize = 1_024;

/// Number of leading bytes of a key that an error shows.
const SHOWN_KEY_BYTES: usize = 64;

/// An engine, and the removal of its corrupt values.
pub(super) struct Values<B> {
    pub(super) engine: B,
    pub(super) corruption: Arc<CorruptionLog>,
    /// Held during a write, push or sync, because a removal writes too.
    pub(super) writing: Mutex<()>,
    queue: Mutex<Queue>,
}

#[derive(Default)]
struct Queue {
    engine_keys: BTreeSet<Bytes>,
    is_running: bool,
    thread: Option<JoinHandle<()>>,
}

impl<B> Values<B> {
    /// Waits for the queued removals.
    pub(super) fn finish(&self) {
        let thread = self.queue.lock().thread.take();
        let _ = thread.map(JoinHandle::join);
    }
}

impl<B: Backend> Values<B> {
    pub(super) fn new(engine: B, corruption: Arc<CorruptionLog>) -> Arc<Values<B>> {
        Arc::new(Values {
            engine,
            corruption,
            writing: Mutex::new(()),
            queue: Mutex::default(),
        })
    }

    /// Queues the removal of the corrupt value under `engine_key`, and returns the read's error.
    pub(super) fn report(self: &Arc<Self>, engine_key: &[u8]) -> Error {
        let cause = describe(&self.corruption, engine_key);
        self.corruption.report(&cause);
        self.corruption.remember_key(engine_key);
        let mut queue = self.queue.lock();
        if self.corruption.dir().is_some() && queue.engine_keys.len() < MAX_QUEUED_KEYS {
            queue.engine_keys.insert(Bytes::copy_from_slice(engine_key));
            if !queue.is_running {
                let _ = queue.thread.take().map(JoinHandle::join);
                let values = Arc::clone(self);
                let thread = std::thread::Builder::new().name("rkv-repair".to_owned());
                queue.thread = thread.spawn(move || values.remove_queued()).ok();
                queue.is_running = queue.thread.is_some();
            }
        }
        Error::Corrupt(cause)
    }

    fn remove_queued(&self) {
        loop {
            let mut queue = self.queue.lock();
            let Some(engine_key) = queue.engine_keys.pop_first() else {
                queue.is_running = false;
                return;
            };
            drop(queue);
            let removed = catch_unwind(AssertUnwindSafe(|| self.remove(engine_key)))
                .unwrap_or_else(|_| Err(Error::Broken("the engine panicked".to_owned())));
            if let Err(error) = removed {
                tracing::error!(%error, "failed to remove a corrupt value; its reads keep failing");
            }
        }
    }

    /// Deletes the value unless it has been replaced. A crash may bring it back, but only as a
    /// corrupt value, so no sync is needed.
    fn remove(&self, engine_key: Bytes) -> Result<(), Error> {
        let _writing = self.writing.lock();
        let stored = self.engine.get(&engine_key)?;
        if stored.is_none_or(|encoded| decode(&engine_key, &encoded).is_some()) {
            return Ok(());
        }
        let cause = describe(&self.corruption, &engine_key);
        let range = engine_key.clone()..after(&engine_key);
        let Some(_removal) = self.corruption.begin_removal(&[range], &cause)? else {
            return Ok(());
        };
        let mut batch = Batch::default();
        batch.ops.push(Op::Delete(engine_key));
        self.engine.apply(&batch)
    }
}

fn describe(corruption: &CorruptionLog, engine_key: &[u8]) -> String {
    let key = engine_key[..engine_key.len().min(SHOWN_KEY_BYTES)].escape_ascii();
    let location = corruption.dir().map(|dir| format!(" in {}", dir.display()));
    let location = location.unwrap_or_default();
    format!("the value of the key `{key}`{location} has a wrong checksum")
}

/// Handles the error of an engine's read, and returns it for the caller. An engine that
/// `repairs_in_place` has already named the file and started its repair.
pub(super) fn read_failure(
    corruption: &CorruptionLog,
    repairs_in_place: bool,
    error: Error,
) -> Error {
    match (error, corruption.dir()) {
        (Error::Corrupt(detail), Some(dir)) if !repairs_in_place => {
            let cause = format!("failed to read the store in {}: {detail}", dir.display());
            corruption.report(&cause);
            corruption.lose_store(&cause);
            Error::Corrupt(cause)
        }
        (error, _) => error,
    }
}
