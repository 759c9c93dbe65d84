//! Compacts a member's store at an operator's request.
//!
//! A compaction may take minutes, so the request has no reply. The member publishes the state and
//! the result in its status report.

use std::sync::{Arc, Weak};

use rkv_kv::NodeCore;
use rkv_messages::message::{CompactionReport, Message, StoreReport};
use rkv_ring::NodeName;
use rkv_storage::Compacted;
use rkv_vnode::World as _;

use crate::env::NodeEnv;

/// Starts compactions on this node and on its peers.
pub struct Compactor {
    node_core: Weak<NodeCore>,
    env: Weak<NodeEnv>,
}

impl Compactor {
    pub(crate) fn new(node_core: &Arc<NodeCore>, env: &Arc<NodeEnv>) -> Compactor {
        // Peers send requests only to a node that reports on its store.
        node_core.host().status().update_store_report(|_| ());
        Compactor {
            node_core: Arc::downgrade(node_core),
            env: Arc::downgrade(env),
        }
    }

    /// Asks `node` to start compaction `number`. The request may be lost.
    pub fn request(&self, node: &NodeName, number: u64) {
        match self.env.upgrade() {
            Some(env) if env.me() != node => env.send(node, Message::Compact { number }),
            _ => self.start(number),
        }
    }

    /// Compacts the local store on a new thread, unless the request is a duplicate or a compaction
    /// is running.
    pub(crate) fn start(&self, number: u64) {
        let Some(node_core) = self.node_core.upgrade() else {
            return;
        };
        let host = node_core.host();
        if !host
            .status()
            .update_store_report(|report| begin(report, number))
        {
            return;
        }
        let (store, weak) = (host.store().clone(), self.node_core.clone());
        let run = move || {
            let result = store.compact().map_err(|error| error.to_string());
            drop(store);
            if let Some(node_core) = weak.upgrade() {
                let host = node_core.host();
                host.status()
                    .update_store_report(|report| finish(report, result));
            }
        };
        let thread = std::thread::Builder::new().name("compaction".to_owned());
        if let Err(error) = thread.spawn(run) {
            let error = format!("failed to start a thread: {error}");
            host.status()
                .update_store_report(|report| finish(report, Err(error)));
        }
    }
}

/// Records the start of compaction `number`. Returns `false` if it must not start.
fn begin(report: &mut StoreReport, number: u64) -> bool {
    let may_start = number > report.compaction.number && !report.compaction.is_running;
    if may_start {
        report.compaction = CompactionReport {
            number,
            is_running: true,
            ..CompactionReport::default()
        };
    }
    may_start
}

fn finish(report: &mut StoreReport, result: Result<Compacted, String>) {
    report.compaction.is_running = false;
    match result {
        Ok(done) => report.compaction.bytes = Some((done.before_bytes, done.after_bytes)),
        Err(error) => report.compaction.error = Some(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_and_concurrent_requests_start_nothing() {
        let mut report = StoreReport::default();
        assert!(begin(&mut report, 1));
        assert!(!begin(&mut report, 1) && !begin(&mut report, 2));
        finish(&mut report, Err("no space left".to_owned()));
        assert!(!begin(&mut report, 1));
        assert!(begin(&mut report, 2));
        assert_eq!(report.compaction.error, None);
    }
}
