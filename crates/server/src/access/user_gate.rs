//! Rejects users until the node knows which of them the cluster has changed or revoked.

use parking_lot::RwLock;
use rkv_ring::{ClusterId, Ring, RingId};

use crate::standby::users_copy;

/// The origin of a cluster's stored users. Users that were loaded from another are void.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UserSource {
    cluster: ClusterId,
    /// On a standby, the ID of the copy of the primary's users that has replaced its own.
    copy: Option<u64>,
}

impl UserSource {
    /// Returns `None` while a standby awaits the stored users of its primary.
    pub fn of(ring: &Ring) -> Option<UserSource> {
        let copy = users_copy(ring);
        copy.is_none_or(|copy| copy.is_complete)
            .then(|| UserSource {
                cluster: ring.cluster,
                copy: copy.map(|copy| copy.id),
            })
    }

    /// Returns whether users that were loaded from `loaded` are valid. A promotion keeps them.
    fn continues(&self, loaded: UserSource) -> bool {
        self.cluster == loaded.cluster && (self.copy.is_none() || self.copy == loaded.copy)
    }
}

/// Closed after a start or a join, and on a new standby, until the Redis front end has loaded the
/// cluster's stored users.
#[derive(Debug, Default)]
pub struct UserGate(RwLock<GateState>);

#[derive(Debug, Default)]
struct GateState {
    /// The origin of the users that the node enforces.
    loaded: Option<UserSource>,
    /// The cluster in which the gate never closes.
    exempt: Option<ClusterId>,
    /// The last ring under which the gate was open. It saves decoding the ring for each request.
    open_under: Option<RingId>,
}

impl UserGate {
    /// Returns whether the node may admit users, given its current ring.
    ///
    /// A ring without the keyspace of the users opens the gate, unless it is that of a standby which
    /// awaits them. It stays open when that keyspace is created, so the first change of a user
    /// interrupts no client.
    pub fn is_open(&self, ring: &Ring) -> bool {
        {
            let state = self.0.read();
            if state.open_under == Some(ring.id()) || state.exempt == Some(ring.cluster) {
                return true;
            }
        }
        let Some(source) = UserSource::of(ring) else {
            return false;
        };
        let mut state = self.0.write();
        if !ring.keyspaces.has_users() {
            state.loaded = Some(source);
        }
        let is_open = state.loaded.is_some_and(|loaded| source.continues(loaded));
        state.open_under = is_open.then(|| ring.id());
        is_open
    }

    /// Opens the gate for as long as the node belongs to `cluster`, whatever that stores.
    pub fn open(&self, cluster: ClusterId) {
        self.0.write().exempt = Some(cluster);
    }

    /// Records that the node enforces the stored users of `source`.
    #[doc(hidden)]
    pub fn record_loaded(&self, source: UserSource) {
        self.0.write().loaded = Some(source);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loaded_users_outlast_a_promotion_but_not_a_join_or_a_new_copy() {
        let source = |cluster, copy| UserSource {
            cluster: ClusterId(cluster),
            copy,
        };
        for (loaded, now, is_valid) in [
            (source(1, None), source(1, None), true),
            (source(1, None), source(2, None), false),
            (source(1, None), source(1, Some(5)), false),
            (source(1, Some(5)), source(1, Some(5)), true),
            (source(1, Some(5)), source(1, Some(6)), false),
            (source(1, Some(5)), source(1, None), true),
        ] {
            assert_eq!(now.continues(loaded), is_valid, "{loaded:?} {now:?}");
        }
    }
}
