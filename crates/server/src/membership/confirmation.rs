//! Confirms periodically that the cluster still recognises this process as the node.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use rkv_kv::NodeCore;
use rkv_messages::alarm::AlarmKind;
use rkv_ring::NodeName;

use crate::data_dir::identity::Identity;

/// Interval between requests for a newer ring. A member that knows a later boot of this node says
/// so in its reply.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of consecutive checks without such a reply after which the membership counts as
/// confirmed.
const CONFIRM_AFTER_CHECKS: u32 = 5;
/// Number of checks between updates of the confirmation time on disk.
const RECORD_EVERY_CHECKS: u32 = 600;

/// Runs the check and records the time of the last confirmation in the data directory.
/// `is_rejoining` is set if the node is waiting to reclaim its identity from a clone.
pub(crate) async fn confirm_membership(
    identity: Arc<Mutex<Identity>>,
    node_core: Weak<NodeCore>,
    mut is_rejoining: bool,
) {
    let mut checks = 0;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some(node_core) = node_core.upgrade() else {
            return;
        };
        let view = node_core.view();
        let own_incarnation = identity.lock().incarnation();
        let me = view.ring().members.get(view.me());
        let is_listed = me.is_some_and(|member| member.incarnation == own_incarnation);
        let up: Vec<&NodeName> = view.peers_up().collect();
        let has_majority = up.len() + 1 > view.peers().count().div_ceil(2);
        if !is_listed || !has_majority {
            checks = 0;
            continue;
        }
        if std::mem::take(&mut is_rejoining) {
            tracing::info!(
                target: "rkv_server::membership",
                "this node has reclaimed its identity"
            );
            node_core.host().alarms().clear(AlarmKind::Cloned);
        }
        if !up.is_empty() {
            node_core.looks_for_ring(up[checks as usize % up.len()]);
        }
        checks += 1;
        if checks % RECORD_EVERY_CHECKS == CONFIRM_AFTER_CHECKS {
            let (identity, now_ms) = (identity.clone(), node_core.wall_ms());
            let noted = move || identity.lock().is_member_at(now_ms);
            if let Ok(Err(error)) = tokio::task::spawn_blocking(noted).await {
                tracing::warn!(
                    target: "rkv_server::membership",
                    %error, "failed to record the membership confirmation"
                );
            }
        }
    }
}
