//! Submits operator requests to the ring's state machine, and tracks them until they complete.
//!
//! The ring state machine enforces its own timeouts, but it stalls while the ring is being saved,
//! and permanently if the disk hangs. This module fails the requests that are still pending well
//! after those timeouts.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use rkv_ring::cluster::{AdminReply, AdminRequest, Event};
use rkv_ring::plan::AdminError;

use super::audit::{AuditRecord, Caller};
use crate::coordinate::Coordinator;
use crate::environment::Done;
use crate::local_node::LocalNode;

/// Longer than any timeout of the ring state machine.
const TIMEOUT_MS: u64 = 8_000;

/// Receives the result of an operator request.
pub(super) type AdminDone = Done<Result<AdminReply, AdminError>>;

component! {
    /// The operator requests that await a reply from the ring driver.
    pub(crate) struct RingRequests {
        node: Arc<LocalNode>,
        coordinator: Arc<Coordinator>,
    }
    state {
        /// The deadline and callback of each request, by request ID.
        pending: Mutex<BTreeMap<u64, (u64, AdminDone)>>,
    }
}

impl RingRequests {
    /// Passes a request to the ring's state machine, which forwards it to the claimant if needed.
    pub(crate) fn submit(&self, caller: Caller, request: AdminRequest, done: AdminDone) {
        let record = AuditRecord::of(caller, &request, self.node.view().ring());
        let done: AdminDone = Box::new(move |result| {
            if let Some(record) = record {
                record.log(&result);
            }
            done(result);
        });
        let id = self.coordinator.fresh_id().0;
        let until_ms = self.node.now_ms() + TIMEOUT_MS;
        self.pending.lock().insert(id, (until_ms, done));
        self.node.send_ring_event(Event::Admin { id, request });
    }

    /// Completes a request, unless it has completed already.
    pub(crate) fn complete(&self, id: u64, result: Result<AdminReply, AdminError>) {
        let pending = self.pending.lock().remove(&id);
        if let Some((_, done)) = pending {
            done(result);
        }
    }

    /// Fails all overdue requests. They may still take effect later.
    pub(crate) fn fail_overdue(&self, now_ms: u64) {
        let late: Vec<u64> = {
            let pending = self.pending.lock();
            let late = pending
                .iter()
                .filter(|(_, (until_ms, _))| now_ms >= *until_ms);
            late.map(|(id, _)| *id).collect()
        };
        for id in late {
            self.complete(id, Err(AdminError::NoMajority));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_node::{Foundation, callback, ring};

    /// Also verifies the timeout, which keeps FLUSHALL and `rkv cluster join` from hanging on a
    /// stalled disk.
    #[test]
    fn each_request_completes_once() {
        let base = Foundation::new(&ring());
        let requests = RingRequests::new(&base.node, &base.coordinator);
        let submit = || {
            let ((done, result), (keyspace, floor)) = (callback(), (0, 1));
            requests.submit(Caller::Node, AdminRequest::Flush { keyspace, floor }, done);
            let Ok(Event::Admin { id, .. }) = base.ring_events.try_recv() else {
                panic!("the ring driver must get the request");
            };
            (id, result)
        };
        let (first_id, first) = submit();
        base.network.advance(5_000);
        let (second_id, second) = submit();
        requests.complete(first_id, Err(AdminError::Counting));
        requests.fail_overdue(TIMEOUT_MS);
        assert!(matches!(first.try_recv(), Ok(Err(AdminError::Counting))));
        assert!(second.try_recv().is_err());
        requests.fail_overdue(5_000 + TIMEOUT_MS);
        requests.complete(second_id, Err(AdminError::Counting));
        assert!(matches!(second.try_recv(), Ok(Err(AdminError::NoMajority))));
    }
}
