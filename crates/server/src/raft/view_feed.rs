//! Decides when the Raft groups receive the node's view of the cluster.
//!
//! Deriving their view is costly, so most changes wait for the next tick.
//!
//! **Invariant:** the groups receive a ring that makes the cluster read-only or writable before the
//! node routes by that ring or announces it, and never an older ring afterwards. A role that any
//! node has seen this one adopt is therefore enforced here.

use std::sync::Arc;

use rkv_ring::Ring;
use rkv_vnode::View;

use super::seen_by_groups;

/// A pure state machine. The caller passes the views that it returns to the groups, in order.
#[derive(Default)]
pub(crate) struct ViewFeed {
    /// The node's view at the last refresh.
    view: Option<Arc<View>>,
    /// The groups' ring while it is newer than that of `view`.
    ring_ahead: Option<Arc<Ring>>,
    /// See [`rkv_kv::RoleGate::set_deposed`].
    is_deposed: bool,
}

impl ViewFeed {
    /// Handles the node's current view. Returns `None` if it has not changed.
    pub(crate) fn refresh(&mut self, view: Arc<View>) -> Option<rkv_groups::View> {
        if self.view.as_ref().is_some_and(|it| Arc::ptr_eq(it, &view)) {
            return None;
        }
        self.ring_ahead.take_if(|ring| ring.id() == view.id());
        self.view = Some(view);
        self.groups_view()
    }

    /// Handles a ring that the node is about to adopt. Returns `None` if it can wait for a refresh.
    pub(crate) fn adopt(&mut self, ring: &Arc<Ring>) -> Option<rkv_groups::View> {
        let current = self.view.as_ref()?.ring();
        let has_new_role = current.is_read_only() != ring.is_read_only();
        // After a swap, the replaced keyspace must not acknowledge another write.
        let may_swap = current.keyspaces.staged().next().is_some();
        // A refresh may skip rings, so only the latest one is certain to clear `ring_ahead`.
        if !has_new_role && !may_swap && self.ring_ahead.is_none() {
            return None;
        }
        self.ring_ahead = Some(ring.clone());
        self.groups_view()
    }

    /// Makes the groups read-only whatever their ring says, or ends that. Returns `None` if nothing
    /// has changed.
    pub(crate) fn set_deposed(&mut self, is_deposed: bool) -> Option<rkv_groups::View> {
        if std::mem::replace(&mut self.is_deposed, is_deposed) == is_deposed {
            return None;
        }
        self.groups_view()
    }

    fn groups_view(&self) -> Option<rkv_groups::View> {
        let view = self.view.as_ref()?;
        let mut seen = match &self.ring_ahead {
            Some(ring) => seen_by_groups(&view.with_ring(ring.clone())),
            None => seen_by_groups(view),
        };
        seen.read_only |= self.is_deposed;
        Some(seen)
    }
}
