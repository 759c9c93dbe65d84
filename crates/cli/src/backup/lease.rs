//! Excludes concurrent writers from a bucket, because object stores have no locks.
//!
//! The holder keeps rewriting the object `lock`, and all writes are conditional. Another process
//! watches that object: a change shows that the holder is running, and a long silence that it was
//! killed. No two clocks are compared.

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::bucket::Bucket;
use super::storage::LOCK;
use crate::failure::Failure;

const HELD: &str = "held";
const RELEASED: &str = "released";

#[derive(Debug, Clone, Copy)]
pub(super) struct LeaseTimes {
    /// The interval between the holder's writes.
    renewal: Duration,
    /// The time without a write after which another process takes over.
    expiry: Duration,
}

impl Default for LeaseTimes {
    fn default() -> LeaseTimes {
        LeaseTimes {
            renewal: Duration::from_secs(3),
            expiry: Duration::from_secs(30),
        }
    }
}

/// The right to write to a bucket. A thread renews it until it is dropped.
#[derive(Debug)]
pub(super) struct Lease {
    /// The mutex keeps two renewals from conflicting with each other.
    bucket: Arc<Mutex<Arc<Bucket>>>,
    /// The thread ends when the sender is dropped.
    renewer: Option<(Sender<()>, JoinHandle<()>)>,
}

/// Fails if another process has written the object since this one last read or wrote it.
fn write(bucket: &Bucket, state: &str) -> Result<(), Failure> {
    // An object's version is a hash of its contents, so they must never repeat.
    let nonce = getrandom::u64().map_err(|error| Failure::internal(error.to_string()))?;
    bucket.replace(LOCK, format!("{state} {nonce:016x}\n").into())
}

impl Lease {
    /// Returns `None` if the holder is running. Waits until that is known, or its lease expires.
    pub(super) fn acquire(
        bucket: &Arc<Bucket>,
        times: LeaseTimes,
    ) -> Result<Option<Lease>, Failure> {
        let first = bucket.read(LOCK)?;
        let is_held = first
            .as_ref()
            .is_some_and(|text| !text.starts_with(RELEASED.as_bytes()));
        let since = Instant::now();
        while is_held && since.elapsed() < times.expiry {
            thread::sleep(times.renewal / 4);
            if bucket.read(LOCK)? != first {
                return Ok(None);
            }
        }
        match write(bucket, HELD) {
            Err(failure) if failure.has_reason("in_use") => return Ok(None),
            result => result?,
        }
        let bucket = Arc::new(Mutex::new(Arc::clone(bucket)));
        let (stop, stopped) = mpsc::channel();
        let shared = Arc::clone(&bucket);
        let renewer = thread::spawn(move || {
            while stopped.recv_timeout(times.renewal) == Err(RecvTimeoutError::Timeout) {
                // The holder learns of a lasting failure when it calls `renew`.
                let _ = write(&shared.lock(), HELD);
            }
        });
        Ok(Some(Lease {
            bucket,
            renewer: Some((stop, renewer)),
        }))
    }

    /// Fails if another process has taken over.
    pub(super) fn renew(&self) -> Result<(), Failure> {
        write(&self.bucket.lock(), HELD)
    }

    fn stop_renewing(&mut self) {
        if let Some((stop, renewer)) = self.renewer.take() {
            drop(stop);
            let _ = renewer.join();
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.stop_renewing();
        // After an error, the lease expires.
        let _ = write(&self.bucket.lock(), RELEASED);
    }
}

#[cfg(test)]
mod tests {
    use rkv_backup::Store;

    use super::*;

    /// Acquires the lease as another process would.
    fn acquire(store: &Store, expiry: Duration) -> Option<Lease> {
        let renewal = Duration::from_millis(10);
        let bucket = Bucket::of(store.clone()).unwrap();
        Lease::acquire(&bucket, LeaseTimes { renewal, expiry }).unwrap()
    }

    #[test]
    fn running_holder_is_not_displaced() {
        let store = Store::in_memory();
        let holder = acquire(&store, Duration::MAX).unwrap();
        assert!(acquire(&store, Duration::MAX).is_none());
        holder.renew().unwrap();
        drop(holder);
        assert!(acquire(&store, Duration::MAX).is_some());
    }

    #[test]
    fn stalled_holder_is_replaced_and_fenced() {
        let store = Store::in_memory();
        let mut stalled = acquire(&store, Duration::MAX).unwrap();
        stalled.stop_renewing();
        let successor = acquire(&store, Duration::from_millis(50)).unwrap();
        assert!(stalled.renew().unwrap_err().has_reason("in_use"));
        drop(stalled);
        successor.renew().unwrap();
    }
}
