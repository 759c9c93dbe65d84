//! Disk fault injection.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::error::Error;
use crate::problem::{Problem, ProblemKind};

/// A disk fault to inject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskFault {
    /// Every write fails.
    Error,
    /// The disk is full: writes of values fail.
    Full,
}

/// Controls the faults injected into a store. Clones share their state. Reads are never affected.
/// The writer checks for a fault once per group.
#[derive(Debug, Clone, Default)]
pub struct Faults(Arc<AtomicU8>);

impl Faults {
    /// Injects `fault`, or clears the current fault if it is `None`.
    pub fn set(&self, fault: Option<DiskFault>) {
        let number = match fault {
            None => 0,
            Some(DiskFault::Error) => 1,
            Some(DiskFault::Full) => 2,
        };
        self.0.store(number, Ordering::Relaxed);
    }

    /// Returns the current fault.
    pub fn get(&self) -> Option<DiskFault> {
        match self.0.load(Ordering::Relaxed) {
            0 => None,
            1 => Some(DiskFault::Error),
            _ => Some(DiskFault::Full),
        }
    }

    /// Returns the problem to report for the current fault.
    pub(crate) fn problem(&self) -> Option<Problem> {
        let (kind, what) = match self.get()? {
            DiskFault::Error => (
                ProblemKind::DiskFailing,
                "storage is failing (injected fault)",
            ),
            DiskFault::Full => (ProblemKind::DiskFull, "the disk is full (injected fault)"),
        };
        let what = what.to_owned();
        Some(Problem { kind, what })
    }

    /// Returns [`Error::Full`] if a full disk is being simulated.
    pub(crate) fn write_error(&self) -> Option<Error> {
        (self.get() == Some(DiskFault::Full)).then_some(Error::Full)
    }

    /// Fails if the current fault affects a job. `needs_room` is true if the job writes values.
    pub(crate) fn check(&self, needs_room: bool) -> Result<(), Error> {
        match self.get() {
            Some(DiskFault::Error) => Err(Error::Broken("injected fault".to_owned())),
            Some(DiskFault::Full) if needs_room => Err(Error::Full),
            None | Some(DiskFault::Full) => Ok(()),
        }
    }
}

/// The corrupt blocks of a simulated disk, each given by its key range.
#[derive(Debug, Default)]
pub struct BadBlocks(Mutex<Vec<BadBlock>>);

#[derive(Debug)]
struct BadBlock {
    keys: Range<Bytes>,
    was_read: bool,
}

impl BadBlocks {
    /// The cause in the errors of [`BadBlocks::check`].
    pub const CAUSE: &str = "a block has the wrong checksum (injected fault)";

    /// Corrupts the block that holds `keys`.
    pub fn add(&self, keys: Range<Bytes>) {
        let was_read = false;
        self.0.lock().push(BadBlock { keys, was_read });
    }

    /// Returns whether no block is corrupt.
    pub fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Fails if a read of `start..end` meets a corrupt block.
    pub fn check(&self, start: &[u8], end: &[u8]) -> Result<(), Error> {
        let mut blocks = self.0.lock();
        let is_met = |it: &&mut BadBlock| *start < it.keys.end[..] && it.keys.start[..] < *end;
        let Some(block) = blocks.iter_mut().find(is_met) else {
            return Ok(());
        };
        block.was_read = true;
        Err(Error::Corrupt(BadBlocks::CAUSE.to_owned()))
    }

    /// Removes and returns the blocks that a read has met, or all of them for a scrub.
    pub fn take(&self, is_scrub: bool) -> Vec<Range<Bytes>> {
        let mut blocks = self.0.lock();
        let detected = blocks.extract_if(.., |block| is_scrub || block.was_read);
        detected.map(|block| block.keys).collect()
    }
}
