//! Hands the memtables of a failed WAL to its successor, so that no visible write is lost.
//!
//! A failed sync may drop the unsynced records, although their writes were visible and the node has
//! acted on them. The successor first replays what is left, which is a prefix of the writes. It
//! then logs the rest as one record, so that a crash still leaves a prefix.

use std::sync::Arc;

use parking_lot::Mutex;

use super::memtable::{Memtable, Writes};
use super::{Wal, number};
use crate::backend::{Backend, Batch, Op};
use crate::error::Error;

/// Sorts after all keys.
const END: &[u8] = &[0xff, 0xff];

/// The memtables of a store's failed WAL, oldest first. Empty once a successor has synced them.
#[derive(Default)]
pub(crate) struct Carryover(Mutex<Vec<Arc<Memtable>>>);

impl<B: Backend> Wal<B> {
    /// Durably restores the writes in `carryover`, and leaves this WAL's memtables there if it fails
    /// in turn. Call it before any other write. After an error, `carryover` is unchanged.
    pub(crate) fn take_over(&mut self, carryover: &Arc<Carryover>) -> Result<(), Error> {
        let mut tables = carryover.0.lock();
        let mut writes = Writes::new();
        for table in tables.iter() {
            table.copy_range(&[], END, &mut writes);
        }
        writes.remove(number::KEY);
        // Leave out the replayed writes, because the disk may have no room for them twice.
        let engine = &self.shared.engine;
        let lost = writes.into_iter().filter_map(|write| match write {
            (key, Some(value)) if engine.get(&key).is_ok_and(|it| it == Some(value.clone())) => {
                None
            }
            (key, Some(value)) => Some(Op::Put(key, value)),
            (key, None) => (engine.may_contain(&key) != Ok(false)).then_some(Op::Delete(key)),
        });
        let batch = Batch {
            ops: lost.collect(),
            ..Batch::default()
        };
        if !batch.is_empty() {
            self.apply(&batch)?;
            self.sync()?;
        }
        tables.clear();
        self.carryover = Some(Arc::clone(carryover));
        Ok(())
    }

    /// Closes the WAL with `finish`. Its memtables go to the successor if that fails or panics.
    pub(super) fn hand_over_unless(
        &self,
        finish: impl FnOnce() -> Result<(), Error>,
    ) -> Result<(), Error> {
        let Some(carryover) = &self.carryover else {
            return finish();
        };
        let tables = self.shared.tables.read();
        *carryover.0.lock() = (tables.sealed.iter().chain([&tables.active]).cloned()).collect();
        drop(tables);
        finish().inspect(|()| carryover.0.lock().clear())
    }
}
