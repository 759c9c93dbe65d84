//! The ring versions that the peers support, as they have gossiped them.

use std::collections::BTreeMap;

use parking_lot::RwLock;
use rkv_ring::{NodeName, Preflist, WITH_FULL_READS};
use rkv_vnode::View;

/// The highest ring version of each node that has gossiped since this node started.
#[derive(Debug, Default)]
pub(crate) struct PeerVersions(RwLock<BTreeMap<NodeName, u16>>);

impl PeerVersions {
    pub(crate) fn record(&self, node: &NodeName, version: u16) {
        if self.0.read().get(node) != Some(&version) {
            self.0.write().insert(node.clone(), version);
        }
    }

    /// Returns whether all members are known to support `version`.
    pub(crate) fn are_at_least(&self, view: &View, version: u16) -> bool {
        let versions = self.0.read();
        view.peers()
            .all(|peer| versions.get(peer).is_some_and(|theirs| *theirs >= version))
    }

    /// Returns whether a read may ask the owners in `preflist` for the replies of rebuilding
    /// replicas: they are known to support that, and no member is known not to. After a power
    /// failure, other members may never have gossiped.
    pub(crate) fn allow_full_read(&self, view: &View, preflist: &Preflist) -> bool {
        let versions = self.0.read();
        view.peers().all(|peer| match versions.get(peer) {
            Some(version) => *version >= WITH_FULL_READS,
            None => preflist.places.iter().all(|owner| owner.node != *peer),
        })
    }
}
