//! Verifies the segments of an open WAL, so that corruption is repaired before a crash needs them.

use std::io::ErrorKind;

use super::synced::Synced;
use super::{LOG_TARGET, Wal, replay};
use crate::backend::Backend;
use crate::error::Error;
use crate::integrity::scrub::ScrubStep;

impl<B: Backend> Wal<B> {
    /// Reads the synced part of the unretired segments from the disk: at most two segments. If any
    /// of it is unreadable, flushes the memtables, which have the same writes, and so retires them.
    /// Blocks, and runs concurrently with reads and writes.
    pub fn verify_segments(&self) -> Result<ScrubStep, Error> {
        let Synced { previous, current } = self.synced_file.lock().get();
        let mut step = ScrubStep::default();
        for position in [previous, current] {
            let is_needed = || {
                // In this order, because a segment is sealed before the next one becomes current.
                self.log.lock().name() == position.name
                    || self.shared.flush.lock().sealed == Some(position.name)
            };
            if position.bytes == 0 || !is_needed() {
                continue;
            }
            let path = position.name.path(&self.shared.dir);
            let fault = match replay::verify(&path, position.name.nonce, position.bytes) {
                Ok(valid_bytes) if valid_bytes >= position.bytes => None,
                Ok(valid_bytes) => Some(format!("is corrupt after byte {valid_bytes}")),
                // It has just been retired.
                Err(error) if error.kind() == ErrorKind::NotFound && position == previous => None,
                Err(error) if error.kind() == ErrorKind::NotFound => Some("is missing".to_owned()),
                Err(error) if error.raw_os_error() == Some(nix::libc::EIO) => {
                    Some(format!("is unreadable: {error}"))
                }
                // Such as too many open files, which says nothing about the segment or the engine.
                Err(error) => {
                    tracing::warn!(target: LOG_TARGET, %error, "failed to verify {}", path.display());
                    continue;
                }
            };
            step.read_bytes += position.bytes;
            // The file of a segment that was retired meanwhile may already hold another.
            if let Some(fault) = fault.filter(|_| is_needed()) {
                let cause = format!("WAL segment {} {fault}", path.display());
                tracing::error!(target: LOG_TARGET, "{cause}; flushing its writes from memory");
                step.corrupt.push(cause);
            }
        }
        if !step.corrupt.is_empty() {
            self.flush_all()?;
        }
        Ok(step)
    }
}
