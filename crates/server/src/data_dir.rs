//! The small files in a node's data directory, beside the store.
//!
//! - [`files`] and [`permissions`]: atomic writes and file modes.
//! - [`identity`]: the node's identity.
//! - [`ring_file`]: the ring. `ring_disk` injects faults into its writes.
//! - `abort_file`: the code of user-defined services that was running when the process ended.
//! - `downgrade_guard`: keeps old releases from rewriting a ring that is too new for them.

pub(crate) mod abort_file;
pub(crate) mod downgrade_guard;
pub mod files;
pub mod identity;
pub mod permissions;
pub(crate) mod ring_disk;
pub mod ring_file;

use std::sync::mpsc;

use rkv_storage::Store;

/// Blocks until all earlier writes to `store` are durable.
pub(crate) fn sync_store(store: &dyn Store) -> Result<(), rkv_storage::Error> {
    let (tx, rx) = mpsc::channel();
    store.sync(Box::new(move |result| drop(tx.send(result))));
    rx.recv().unwrap_or(Err(rkv_storage::Error::Closed))
}
