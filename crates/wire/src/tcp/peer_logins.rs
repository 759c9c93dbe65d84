//! The logins of the peer listener.

use std::net::IpAddr;

use parking_lot::Mutex;
use rkv_ring::NodeName;
use tokio::time::Instant;

use crate::handshake::{HandshakeError, PeerInfo, ProvenKey, Role};
use crate::listener_logins::ListenerLogins;
use crate::login::STANDBY_USER;
use crate::secret_usage::{Holder, OpenLogin};
use crate::tcp::rejected_nodes::RejectedNodes;

pub(super) struct PeerLogins {
    /// Its throttle applies to clients only, so that no other process on a node's host can keep
    /// that node out of the cluster.
    pub(super) listener: ListenerLogins,
    rejected_nodes: Mutex<RejectedNodes>,
}

impl PeerLogins {
    pub(super) fn new() -> PeerLogins {
        PeerLogins {
            listener: ListenerLogins::new("listen.peer"),
            rejected_nodes: Mutex::default(),
        }
    }

    /// Records the result of a handshake whose dialler claims to be `node`.
    pub(super) fn record_node(
        &self,
        node: &NodeName,
        from: IpAddr,
        error: Option<&HandshakeError>,
    ) {
        let mut rejected_nodes = self.rejected_nodes.lock();
        match error {
            None => rejected_nodes.forget(node),
            Some(error) if error.is_rejection() => {
                self.listener.throttle.count_wrong_login();
                rejected_nodes.record(Instant::now(), node, from.to_canonical(), error.clone());
            }
            Some(_) => {}
        }
    }

    /// Describes why this node has recently rejected `node`, if it has.
    pub(super) fn rejection_of(&self, node: &NodeName) -> Option<String> {
        self.rejected_nodes.lock().describe(Instant::now(), node)
    }

    /// Records that `peer` has logged in with `key`.
    pub(super) fn record_login(&self, key: &ProvenKey, peer: &PeerInfo, from: IpAddr) -> OpenLogin {
        let is_other_site = peer.user.as_deref() == Some(STANDBY_USER);
        let holder = Holder {
            is_node: peer.role == Role::Peer || is_other_site,
            name: match is_other_site {
                true => "the other site".to_owned(),
                false => peer.name.to_string(),
            },
            address: from.to_canonical(),
        };
        self.listener.usage.record(key.id(), holder)
    }
}
