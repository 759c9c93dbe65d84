//! Keeps a restarted primary from accepting writes if its partner has taken over meanwhile.

use std::sync::Arc;
use std::time::Duration;

use rkv_kv::NodeCore;
use rkv_ring::Ring;
use tokio::time::timeout;

use super::link::LinkCache;
use super::protocol::{Description, is_standby, state_of};
use crate::raft::Strong;
use crate::settings::Settings;

/// The most that a silent partner delays a start.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The description of the partner that has replaced this cluster, if a starting node has found one.
#[derive(Clone, Default)]
pub(crate) struct FirstContact(pub(super) Option<Arc<Description>>);

impl FirstContact {
    /// Tries all addresses of the partner once, if `ring` has one and claims the primary's role.
    /// Call it before the node serves peers or clients.
    pub(crate) async fn attempt(settings: &Settings, ring: &Ring) -> FirstContact {
        // The coordinator logs a state that cannot be decoded.
        let Ok(state) = state_of(ring) else {
            return FirstContact::default();
        };
        let Some(partner) = state
            .partner
            .as_ref()
            .filter(|_| state.phase.claims_primary())
        else {
            return FirstContact::default();
        };
        let link = LinkCache::new(settings).to(partner);
        let Ok(Ok(other)) = timeout(TIMEOUT, link.describe_through_any()).await else {
            tracing::warn!(
                "failed to reach the standby cluster; assuming that it was not promoted"
            );
            return FirstContact::default();
        };
        FirstContact(
            state
                .must_yield(ring.cluster, &other.state)
                .then(|| Arc::new(other)),
        )
    }

    /// Applies the restrictions of the cluster's role to a starting node.
    pub(crate) fn restrict(&self, node_core: &NodeCore, strong: &Strong) {
        node_core
            .role_gate()
            .set_standby(is_standby(node_core.view().ring()));
        strong.set_deposed(self.0.is_some());
    }
}
