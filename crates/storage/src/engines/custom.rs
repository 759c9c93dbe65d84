//! Storage backends that a program supplies.
//!
//! A program implements [`Engine`], an ordered map of bytes with atomic batches, and names it with
//! a [`CustomBackend`]. rkv adds snapshots, checksums, an entry cache, group commit and reopening
//! after failures. [`contract::check`](crate::contract::check) tests an implementation.

pub(crate) mod adapter;

use std::fmt;
use std::io;
use std::ops::{ControlFlow, Range};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use crate::backend::Op;
use crate::backend::page::Direction;

/// An ordered map of bytes that holds all data of a node: quorum keyspaces, Raft logs and votes,
/// and the states of machines and services.
///
/// - **Order.** Keys are compared as unsigned bytes, and a prefix sorts first. Keys and values are
///   opaque. A key has at most 65,534 bytes; a value can be as large as the largest request.
/// - **Atomicity.** After a crash, the engine contains a prefix of the batches that were written,
///   and no part of any other batch.
/// - **Durability.** That prefix includes all batches before the last successful
///   [`flush`](Engine::flush) if the process crashed, and before the last successful
///   [`sync`](Engine::sync) if the host did. Raft's safety depends on `sync`.
/// - **Threads.** Calls may block. `write`, `flush` and `sync` never overlap each other. Reads run
///   concurrently with them and with each other, on threads that serve requests, so they should
///   take no longer than a local disk does.
/// - **Errors.** After an error or a panic, rkv fails the affected requests, drops the engine and
///   opens it again. It must then contain every batch that was flushed.
pub trait Engine: Send + Sync + 'static {
    /// Returns the value of `key`, or `None` if there is none.
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>>;

    /// Calls `visit` with each key and value in `keys`, ordered by `direction`, until it returns
    /// `Break`. The range is half-open, and its start is less than its end.
    ///
    /// This need not be a snapshot: each entry may be read at any time during the call. `visit`
    /// does not call the engine, so a lock may be held meanwhile.
    fn range(
        &self,
        keys: Range<&[u8]>,
        direction: Direction,
        visit: &mut dyn FnMut(Bytes, Bytes) -> ControlFlow<()>,
    ) -> io::Result<()>;

    /// Applies a batch, which is sorted by key and names no key twice. Deleting a missing key is
    /// not an error.
    ///
    /// All changes must be visible on return, but may still be buffered. Concurrent reads may see
    /// some of them before others.
    fn write(&self, batch: &[Op]) -> io::Result<()>;

    /// Makes all written batches survive a process crash. rkv calls this or `sync` before it
    /// acknowledges a write. The default calls `sync`, which is correct but slow.
    fn flush(&self) -> io::Result<()> {
        self.sync()
    }

    /// Makes all written batches survive a power failure. rkv also calls it after opening the
    /// engine, for the batches of a crashed process, and before dropping one that has not failed.
    fn sync(&self) -> io::Result<()>;

    /// Returns the approximate size of the data for the metric `rkv_storage_bytes`. Default: 0.
    fn size_bytes(&self) -> u64 {
        0
    }
}

type OpenFn = dyn Fn(&Path) -> io::Result<Box<dyn Engine>> + Send + Sync;

/// A named [`Engine`] and the function that opens it.
///
/// The name has 1 to 32 lowercase ASCII letters, digits, `-` or `_`, and is not that of a built-in
/// backend. It is recorded in the data directory, which no other backend will open.
#[derive(Clone)]
pub struct CustomBackend {
    pub(crate) name: String,
    open: Arc<OpenFn>,
    pub(crate) is_volatile: bool,
}

impl CustomBackend {
    /// Describes a durable backend.
    ///
    /// `open` creates or recovers the engine in an existing directory, which no other engine is
    /// using. The engine must keep all of its data there, because rkv discards an outdated store by
    /// moving the directory. If `open` finds that synced data is missing or corrupt, it must fail
    /// rather than return the rest.
    pub fn new<E: Engine>(
        name: impl Into<String>,
        open: impl Fn(&Path) -> io::Result<E> + Send + Sync + 'static,
    ) -> CustomBackend {
        CustomBackend {
            name: name.into(),
            open: Arc::new(move |dir| Ok(Box::new(open(dir)?))),
            is_volatile: false,
        }
    }

    /// Describes a backend that keeps its data in memory. `create` returns an empty engine.
    ///
    /// A restarted node rebuilds its replicas from the other nodes. Writes run on the threads that
    /// serve requests, `flush` and `sync` are never called, and `limits.memory_bytes` does not
    /// apply. An error fails only its request.
    pub fn volatile<E: Engine>(
        name: impl Into<String>,
        create: impl Fn() -> E + Send + Sync + 'static,
    ) -> CustomBackend {
        CustomBackend {
            is_volatile: true,
            ..CustomBackend::new(name, move |_| Ok(create()))
        }
    }

    /// Returns the backend's name.
    pub fn name(&self) -> &str {
        &self.name
    }
}

impl fmt::Debug for CustomBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("CustomBackend").field(&self.name).finish()
    }
}
