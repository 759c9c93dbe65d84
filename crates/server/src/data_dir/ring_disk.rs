//! Saves the ring of a running node. The ring files share a disk with the store, and so its injected
//! faults.

use rkv_ring::cluster::Stored;
use rkv_ring::driver::RingStore;
use rkv_storage::{DiskFault, Faults};

use crate::data_dir::downgrade_guard::DowngradeGuard;
use crate::data_dir::ring_file::RingFile;

/// The ring files, their guard and the store's fault switch.
pub(crate) struct RingDisk {
    pub(crate) file: RingFile,
    pub(crate) guard: DowngradeGuard,
    pub(crate) faults: Faults,
}

impl RingStore for RingDisk {
    fn save(&mut self, stored: &Stored) -> Result<(), String> {
        match self.faults.get() {
            None => {
                self.guard.follow(&stored.ring);
                self.file.save(stored)
            }
            Some(DiskFault::Full) => Err("No space left on device (injected fault)".to_owned()),
            Some(DiskFault::Error) => Err("Input/output error (injected fault)".to_owned()),
        }
    }
}
