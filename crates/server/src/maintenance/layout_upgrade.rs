//! Switches the store to the disk layout of format 2 once this node's cluster uses that format.
//!
//! The switch prevents a downgrade. Every new node first bootstraps a cluster of its own, in format
//! 2 by default, although it may be about to join a cluster in format 1. The ring alone therefore
//! does not decide: the node waits until its cluster has another member, or until it stores data
//! without having asked to join elsewhere.

use rkv_kv::NodeCore;
use rkv_ring::Status;
use rkv_storage::Layout;

/// Interval between checks of the ring and the store.
const CHECK_INTERVAL_MS: u64 = 200;
/// Delay before a failed switch is retried.
const RETRY_INTERVAL_MS: u64 = 10_000;

/// Starts the migration and reports its progress.
#[derive(Default)]
pub(crate) struct LayoutUpgrade {
    next_check_ms: u64,
}

impl LayoutUpgrade {
    /// Starts the migration if it is due. May block on the disk.
    pub(crate) fn follow(&mut self, node_core: &NodeCore) {
        let now_ms = node_core.now_ms();
        if now_ms < self.next_check_ms {
            return;
        }
        self.next_check_ms = now_ms + CHECK_INTERVAL_MS;
        let host = node_core.host();
        let store = host.store();
        let is_due = store.layout() == Layout::Released && is_committed_to_format_2(node_core);
        if is_due {
            host.status()
                .update_store_report(|report| report.migrated_percent = Some(0));
            if let Err(error) = store.upgrade_layout() {
                tracing::warn!(
                    target: "rkv_server::layout_upgrade",
                    %error, "failed to switch the store to format 2; will retry"
                );
                self.next_check_ms = now_ms + RETRY_INTERVAL_MS;
            }
        }
        let percent = match store.layout() {
            Layout::Released => is_due.then_some(0),
            Layout::Migrating { percent } => Some(percent),
            Layout::Current => None,
        };
        host.status()
            .update_store_report(|report| report.migrated_percent = percent);
    }
}

/// Returns whether the ring is in format 2 and this node will not trade it for another cluster's.
fn is_committed_to_format_2(node_core: &NodeCore) -> bool {
    let view = node_core.view();
    let members = view.ring().members.values();
    let members = members.filter(|member| member.status != Status::Joining);
    let has_data = || {
        let report = node_core.host().report();
        report.copies.iter().any(|replica| replica.live > 0)
            || report.groups.iter().any(|group| group.keys > 0)
    };
    view.ring().format_2
        && (members.count() > 1 || node_core.join_gate().contact().is_none() && has_data())
}
