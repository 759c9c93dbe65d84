//! The interface between a node and its transport.
//!
//! Messages to one node on one lane arrive in order, each at most once. They may be lost, because
//! nothing is retransmitted. Messages that are known not to have been sent are returned to the
//! handler, so the sender can safely report them as not applied. The outcome of any other message
//! is unknown until a reply arrives or the sender times out.

use std::net::SocketAddr;

use rkv_ring::NodeName;
use tokio::time::Instant;

use crate::handshake::{HandshakeError, PeerInfo, Role};
use rkv_messages::message::{Envelope, Message, RequestId};

/// The destination of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// The node's name, optionally [qualified by its incarnation](PeerInfo::life). Nothing is sent
    /// if a different node listens at the address.
    pub name: NodeName,
    /// `host:port` of its peer listener. Empty for a client, which receives replies on its own
    /// connection.
    pub address: String,
}

impl PeerInfo {
    /// Returns the destination for replies to this peer.
    pub fn peer(&self) -> Peer {
        Peer {
            name: self.name.clone(),
            address: self.address.clone(),
        }
    }

    /// Returns the name qualified by the incarnation, which distinguishes this node from others
    /// with the same name.
    pub fn life(&self) -> NodeName {
        format!("{}~{}", self.name, self.incarnation).into()
    }

    /// Returns whether the peer's role allows it to send `message`.
    pub fn may_say(&self, message: &Message) -> bool {
        self.role == Role::Peer || message.is_clients()
    }
}

/// What the receiver knows about when messages that [expire](Message::expires) were sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SendTime {
    /// The sender does not report it.
    #[default]
    Unknown,
    /// At this instant, or slightly later.
    NotBefore(Instant),
    /// They have waited through a stall of this process, and their sender has disconnected.
    Abandoned,
}

impl SendTime {
    /// Returns the age of the messages in milliseconds, which is 0 if it is unknown.
    pub fn age_ms(self) -> u32 {
        match self {
            SendTime::Unknown => 0,
            SendTime::NotBefore(at) => u32::try_from(at.elapsed().as_millis()).unwrap_or(u32::MAX),
            SendTime::Abandoned => u32::MAX,
        }
    }
}

/// Receives the messages and connection events of a transport.
///
/// Methods are called on the transport's tasks, sequentially for each connection. A slow handler
/// slows down that peer. A blocking one stalls the runtime, so that all peers consider this node
/// dead.
pub trait Handler: Send + Sync + 'static {
    /// Handles a message. Messages from clients also arrive here, but only those that clients may
    /// send.
    fn message(&self, from: &PeerInfo, envelope: Envelope);

    /// Handles messages that arrived together, and must leave `envelopes` empty. The default passes
    /// each to [`Handler::message`] in order.
    fn messages(&self, from: &PeerInfo, envelopes: &mut Vec<Envelope>) {
        for envelope in envelopes.drain(..) {
            self.message(from, envelope);
        }
    }

    /// Like [`Handler::messages`], which is the default, with the time at which they were sent.
    fn messages_sent_at(&self, from: &PeerInfo, sent: SendTime, envelopes: &mut Vec<Envelope>) {
        let _ = sent;
        self.messages(from, envelopes);
    }

    /// Returns whether input that is read now may have waited through a stall of this process.
    fn has_just_stalled(&self) -> bool {
        false
    }

    /// Called whenever bytes have arrived from `from`, even if they complete no message.
    #[doc(hidden)]
    fn received_data(&self, from: &NodeName) {
        let _ = from;
    }

    /// Called when dialling `name` failed or the connection was lost. `undelivered` holds, in
    /// order, the messages known not to have been sent.
    ///
    /// Also called for messages sent during the backoff. After the backoff, the next send dials
    /// again.
    fn unreachable(&self, name: &NodeName, undelivered: Vec<Envelope>);

    /// Called on a client when the node `name` is about to close the connection. The node executes
    /// no request of this connection with the ID `first_unread` or a higher one. Replies to earlier
    /// requests may still follow.
    #[doc(hidden)]
    fn closing(&self, name: &NodeName, first_unread: RequestId) {
        let _ = (name, first_unread);
    }

    /// Called when the address of `name` refused the connection. The node is down, whatever gossip
    /// reports.
    fn refused(&self, name: &NodeName) {
        let _ = name;
    }

    /// Called before [`Handler::appeared`] when `peer` has accepted a connection to `address`.
    /// Unlike an advertised address, this proves which process listens there.
    #[doc(hidden)]
    fn dialled(&self, address: &str, peer: &PeerInfo) {
        let _ = (address, peer);
    }

    /// Called when `peer` has completed a handshake.
    fn appeared(&self, peer: &PeerInfo) {
        let _ = peer;
    }

    /// Returns the message that precedes all others on each outgoing connection, if any.
    #[doc(hidden)]
    fn greeting(&self) -> Option<Envelope> {
        None
    }

    /// Called when the connection of the client `name` has closed.
    fn client_disconnected(&self, name: &NodeName) {
        let _ = name;
    }

    /// Called when another process with this node's identity connects from `from`. It runs on a
    /// clone of the data directory, and its messages are ignored.
    fn twin_called(&self, peer: &PeerInfo, from: SocketAddr) {
        let _ = (peer, from);
    }

    /// Returns whether to ignore `peer` for now, because another process has the same identity. Its
    /// connection is then closed, and it will dial again.
    fn holds_back(&self, peer: &PeerInfo) -> bool {
        let _ = peer;
        false
    }

    /// Returns whether to redial `name` after a lost or failed connection even with nothing to
    /// send, to learn quickly whether it is down.
    fn is_missed(&self, name: &NodeName) -> bool {
        let _ = name;
        false
    }

    /// Called with messages that were not sent because the queue for `name` was full or they exceed
    /// a size limit. The default calls [`Handler::unreachable`].
    fn overloaded(&self, name: &NodeName, undelivered: Vec<Envelope>) {
        self.unreachable(name, undelivered);
    }

    /// Called when the handshake of an incoming connection from `remote` was rejected. The
    /// transport also logs this.
    fn turned_away(&self, remote: &str, error: &HandshakeError) {
        let _ = (remote, error);
    }
}
