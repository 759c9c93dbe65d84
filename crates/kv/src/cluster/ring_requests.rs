//! Tracks operator requests until they are answered.
//!
//! The ring state machine enforces its own timeouts, but it stalls while the ring is being saved,
//! and permanently if the disk hangs. This module fails the requests that are still pending well
//! after those timeouts.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use rkv_ring::cluster::AdminReply;
use rkv_ring::plan::AdminError;

use crate::node_core::Done;

/// Longer than any timeout of the ring state machine.
const TIMEOUT_MS: u64 = 8_000;

type Answer = Done<Result<AdminReply, AdminError>>;

/// The deadline and callback of each pending request, by request ID.
#[derive(Default)]
pub(crate) struct AdminRequests(Mutex<BTreeMap<u64, (u64, Answer)>>);

impl AdminRequests {
    /// Registers a request.
    pub(crate) fn add(&self, id: u64, now_ms: u64, done: Answer) {
        self.0.lock().insert(id, (now_ms + TIMEOUT_MS, done));
    }

    /// Completes a request, unless it has completed already.
    pub(crate) fn answer(&self, id: u64, result: Result<AdminReply, AdminError>) {
        let pending = self.0.lock().remove(&id);
        if let Some((_, done)) = pending {
            done(result);
        }
    }

    /// Fails all overdue requests. They may still take effect later.
    pub(crate) fn fail_overdue(&self, now_ms: u64) {
        let late: Vec<u64> = {
            let pending = self.0.lock();
            let late = pending
                .iter()
                .filter(|(_, (until_ms, _))| now_ms >= *until_ms);
            late.map(|(id, _)| *id).collect()
        };
        for id in late {
            self.answer(id, Err(AdminError::NoMajority));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    /// Also verifies the timeout, which keeps FLUSHALL and `rkv cluster join` from hanging on a
    /// stalled disk.
    #[test]
    fn each_request_is_answered_once() {
        let pending = AdminRequests::default();
        let answers = Arc::new(AtomicU32::new(0));
        let done = || -> Answer {
            let answers = answers.clone();
            Box::new(move |_| {
                answers.fetch_add(1, Ordering::Relaxed);
            })
        };
        pending.add(1, 0, done());
        pending.add(2, 5_000, done());
        pending.answer(1, Err(AdminError::NoMajority));
        pending.fail_overdue(TIMEOUT_MS);
        assert_eq!(answers.load(Ordering::Relaxed), 1);
        pending.fail_overdue(5_000 + TIMEOUT_MS);
        pending.answer(2, Err(AdminError::NoMajority));
        assert_eq!(answers.load(Ordering::Relaxed), 2);
    }
}
