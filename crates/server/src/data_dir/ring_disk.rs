//! Applies injected disk faults to the ring files, which share a disk with the store.

use rkv_ring::cluster::Stored;
use rkv_ring::driver::RingStore;
use rkv_storage::{DiskFault, Faults};

use crate::data_dir::ring_file::RingFile;

/// The ring files and the store's fault switch.
pub(crate) struct RingDisk {
    pub(crate) file: RingFile,
    pub(crate) faults: Faults,
}

impl RingStore for RingDisk {
    fn save(&mut self, stored: &Stored) -> Result<(), String> {
        match self.faults.get() {
            None => self.file.save(stored),
            Some(DiskFault::Full) => Err("No space left on device (injected fault)".to_owned()),
            Some(DiskFault::Error) => Err("Input/output error (injected fault)".to_owned()),
        }
    }
}
