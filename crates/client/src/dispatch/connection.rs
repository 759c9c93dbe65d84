//! The connections of a client: over TCP to every member, or in-process to one node.

use rkv_messages::message::Envelope;
use rkv_messages::request::{RoutingTable, TableNode};
use rkv_wire::handshake::PeerInfo;
use rkv_wire::local::LocalTransport;
use rkv_wire::tcp::{ConnectError, TcpTransport};
use rkv_wire::transport::Peer;

use crate::error::Error;

/// Carries a client's requests.
pub(crate) enum Transport {
    /// One connection to each member.
    Tcp(TcpTransport),
    /// A connection to the node in this process, which coordinates every request.
    Local(LocalTransport),
}

impl Transport {
    /// Queues a message. Returns `false` if it was dropped and the handler will not be notified.
    #[must_use]
    pub(crate) fn send(&self, to: &Peer, envelope: Envelope) -> bool {
        match self {
            Transport::Tcp(tcp) => {
                tcp.send(to, envelope);
                true
            }
            Transport::Local(local) => local.send(envelope),
        }
    }

    /// Returns the identity of the node at `address`.
    pub(crate) async fn connect(&self, address: &str) -> Result<PeerInfo, ConnectError> {
        match self {
            Transport::Tcp(tcp) => tcp.connect(address).await,
            Transport::Local(local) => local.node(),
        }
    }

    /// Returns the reason why a request to `peer` was not sent.
    pub(crate) fn not_sent_error(&self, peer: &Peer) -> Error {
        let rejection = match self {
            Transport::Tcp(tcp) => tcp.login_rejection_by(&peer.name),
            Transport::Local(_) => None,
        };
        match rejection {
            Some(cause) => Error::rejected_by(peer, cause),
            None => Error::Unreachable(format!(
                "{} at {} cannot be reached",
                peer.name, peer.address
            )),
        }
    }

    /// Restricts the table that `source` has sent to the nodes that this transport reaches.
    pub(crate) fn restrict(&self, mut table: RoutingTable, source: &Peer) -> RoutingTable {
        if let Transport::Local(_) = self {
            table.nodes = vec![TableNode {
                name: source.name.clone(),
                address: source.address.clone(),
                up: true,
            }];
            table.rows.fill(vec![0]);
            table.unreachable_shards.clear();
        }
        table
    }
}
