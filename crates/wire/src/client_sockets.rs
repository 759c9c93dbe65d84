//! The allowance of sockets that all client listeners of a process share.
//!
//! It is global because the open file limit is. Without a call of [`set_limit`], it is unlimited.

use std::sync::atomic::{AtomicUsize, Ordering};

static LIMIT: AtomicUsize = AtomicUsize::new(usize::MAX);
static OPEN: AtomicUsize = AtomicUsize::new(0);

/// Sets the maximum number of sockets. Those that exceed it stay open.
pub fn set_limit(sockets: usize) {
    LIMIT.store(sockets, Ordering::Relaxed);
}

/// The right to keep one client's socket open, until this is dropped.
#[derive(Debug)]
pub struct SocketPermit(());

impl SocketPermit {
    /// Returns `None` if the allowance is used up. The caller must then close the socket.
    pub fn try_acquire() -> Option<SocketPermit> {
        let open = OPEN.fetch_add(1, Ordering::Relaxed);
        // A permit that is not returned undoes the increment as it is dropped.
        let permit = SocketPermit(());
        (open < LIMIT.load(Ordering::Relaxed)).then_some(permit)
    }
}

impl Drop for SocketPermit {
    fn drop(&mut self) {
        OPEN.fetch_sub(1, Ordering::Relaxed);
    }
}
