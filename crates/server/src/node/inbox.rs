//! Dispatches the messages that arrive from peers and clients.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use rkv_kv::{NodeCore, SenderStatus};
use rkv_messages::message::{Command, Envelope, Message};
use rkv_ring::NodeName;
use rkv_wire::handshake::{PeerInfo, Role};
use rkv_wire::transport::{Handler, SendTime};

use crate::clients::{Clients, RequestTimeout};
use crate::env::NodeEnv;
use crate::maintenance::compaction::Compactor;
use crate::maintenance::scrubber::Scrubber;
use crate::membership::clone_detection::CloneDetector;
use crate::peers::redis::RedisPeers;
use crate::peers::telemetry::TelemetryPeers;
use crate::raft::Strong;

/// Returns the store key of a get or put command.
fn key_of(envelope: &Envelope) -> Option<&Bytes> {
    match &envelope.message {
        Message::Command {
            command: Command::Get { key } | Command::Put { key, .. },
            ..
        } => Some(key),
        _ => None,
    }
}

/// Returns the number of gets and puts in a message.
fn operations_in(envelope: &Envelope) -> usize {
    match &envelope.message {
        Message::Commands(all) => all.iter().count(),
        _ => usize::from(key_of(envelope).is_some()),
    }
}

/// Returns whether `node` may belong to this node's cluster: the ring lists it, it was
/// force-removed and may still be handing off, or this node is joining and lacks that ring.
fn may_share_cluster(node_core: &NodeCore, node: &NodeName) -> bool {
    let view = node_core.host().view_now();
    let ring = view.ring();
    ring.members.contains_key(node)
        || ring.removed.iter().any(|removed| removed.node == *node)
        || node_core.join_gate().contact().is_some()
}

/// The transport's handler, which passes incoming messages to the node core.
pub(crate) struct Inbox {
    pub(crate) node_core: Weak<NodeCore>,
    pub(crate) strong: Weak<Strong>,
    pub(crate) feed: Weak<rkv_feed::Feed>,
    pub(crate) redis: Arc<RedisPeers>,
    pub(crate) env: Arc<NodeEnv>,
    pub(crate) clones: Arc<CloneDetector>,
    pub(crate) clients: Arc<Clients>,
    pub(crate) compactor: Arc<Compactor>,
    pub(crate) scrubber: Arc<Scrubber>,
    pub(crate) telemetry: Arc<TelemetryPeers>,
}

impl Inbox {
    /// Handles a client's message. Only requests are accepted: a client's clock and address are
    /// ignored, whatever name it uses.
    fn handle_client(
        &self,
        node_core: &Arc<NodeCore>,
        from: &PeerInfo,
        sent: SendTime,
        envelope: Envelope,
    ) {
        if let Message::Request {
            id,
            within_ms,
            cluster,
            request,
            body,
        } = envelope.message
        {
            let mut timeout = RequestTimeout::starting_now(node_core, within_ms);
            if request.is_write() {
                // The clock is read before the age, so that a pause in between adds no time.
                timeout = timeout.started_earlier(sent.age_ms());
            }
            let call = (cluster, request, body);
            self.clients.request(node_core, from, id, timeout, call);
        }
    }

    fn route(&self, node_core: &NodeCore, from: &NodeName, envelope: Envelope) {
        match envelope.message {
            // These do not name their cluster, so only the ring shows that the sender shares it.
            Message::Redis { .. }
            | Message::Compact { .. }
            | Message::Scrub { .. }
            | Message::Telemetry { .. }
            | Message::Feed { .. }
                if !may_share_cluster(node_core, from) => {}
            Message::Raft { message, body } => {
                if let Some(strong) = self.strong.upgrade() {
                    strong.receive(from, *message, body);
                }
            }
            Message::Feed { body } => {
                if let Some(feed) = self.feed.upgrade() {
                    feed.receive(from, body);
                }
            }
            Message::Redis { message, body } => self.redis.receive(from, message, body),
            Message::Compact { number } => self.compactor.start(number),
            Message::Scrub {
                number,
                bytes_per_s,
            } => self.scrubber.start(number, bytes_per_s),
            Message::Telemetry { body } => self.telemetry.receive(from, body),
            _ => node_core.dispatch(from, envelope),
        }
    }

    /// Handles a batch of messages from a peer. Its identity and clock are checked once per batch.
    fn handle_peer(&self, node_core: &NodeCore, from: &PeerInfo, envelopes: &mut Vec<Envelope>) {
        let start = (from.incarnation, from.boot);
        let is_itself = node_core
            .peers()
            .verify_identity(&from.name, start.0, start.1);
        if is_itself {
            self.env.record_address(&from.name, &from.address);
            let clocks = envelopes.iter().map(|envelope| envelope.clock);
            node_core
                .clock()
                .observe(&from.name, clocks.max().unwrap_or(0));
        }
        let mut is_isolated = self.env.forks.isolates(from);
        for envelope in envelopes.drain(..) {
            if let Message::Cluster(message) = &envelope.message {
                if let Some(branch) = &message.branch {
                    if is_itself && self.env.forks.observe(from, branch) != is_isolated {
                        is_isolated = !is_isolated;
                        self.env.announce_branch(&from.name);
                    }
                    continue;
                }
            } else if is_isolated {
                continue;
            }
            let heard = match is_itself {
                true => node_core
                    .peers()
                    .classify_verified(&from.name, start.0, &envelope.message),
                false => node_core
                    .peers()
                    .classify(&from.name, start, &envelope.message),
            };
            match heard {
                SenderStatus::Itself => self.route(node_core, &from.name, envelope),
                SenderStatus::Stranger => {
                    let clock = 0;
                    node_core.dispatch(&from.name, Envelope { clock, ..envelope });
                }
                SenderStatus::Not => {}
            }
        }
    }
}

impl Handler for Inbox {
    fn message(&self, from: &PeerInfo, envelope: Envelope) {
        self.messages(from, &mut vec![envelope]);
    }

    fn messages(&self, from: &PeerInfo, envelopes: &mut Vec<Envelope>) {
        self.messages_sent_at(from, SendTime::Unknown, envelopes);
    }

    fn has_just_stalled(&self) -> bool {
        let node_core = self.node_core.upgrade();
        node_core.is_some_and(|node_core| node_core.coordinator().has_just_stalled())
    }

    fn messages_sent_at(&self, from: &PeerInfo, sent: SendTime, envelopes: &mut Vec<Envelope>) {
        let Some(node_core) = self.node_core.upgrade() else {
            return envelopes.clear();
        };
        match from.role {
            Role::Client => {
                rkv_yielding::came(envelopes.len());
                for envelope in envelopes.drain(..) {
                    self.handle_client(&node_core, from, sent, envelope);
                }
            }
            Role::Peer => {
                envelopes.retain_mut(|Envelope { message, .. }| {
                    !message.expires() || message.deduct_age(sent.age_ms())
                });
                rkv_yielding::came(envelopes.iter().map(operations_in).sum());
                node_core
                    .records()
                    .prefetch_keys(envelopes.iter().filter_map(key_of));
                self.handle_peer(&node_core, from, envelopes);
            }
        }
    }

    fn unreachable(&self, name: &NodeName, undelivered: Vec<Envelope>) {
        // Replies go only to clients. Losing a client says nothing about any node, even one with
        // the same name.
        let is_reply = |envelope: &Envelope| matches!(envelope.message, Message::Reply { .. });
        if undelivered.iter().any(is_reply) {
            return;
        }
        if let Some(node_core) = self.node_core.upgrade() {
            node_core.connection_lost(name);
            node_core.unreachable(name, &undelivered);
        }
    }

    fn refused(&self, name: &NodeName) {
        let node_core = self.node_core.upgrade();
        let is_member =
            |node_core: &Arc<NodeCore>| node_core.view().ring().members.contains_key(name);
        let is_member = node_core.as_ref().is_some_and(is_member);
        if !is_member && !self.env.liveness.is_heard(name) {
            return;
        }
        self.env.liveness.refused(name, |up| {
            match is_member {
                true => tracing::warn!(
                    target: "rkv_server::inbox",
                    node = %name, "peer is down: nobody listens at its address"
                ),
                false => tracing::info!(
                    target: "rkv_server::inbox",
                    node = %name, "a node that is not a member has exited: nobody listens at its address"
                ),
            }
            if let Some(node_core) = node_core {
                node_core.suspect(name, up);
            }
        });
    }

    /// Marks a member as down if another incarnation has taken its address. That can happen before
    /// any connection is refused.
    fn dialled(&self, address: &str, peer: &PeerInfo) {
        let Some(node_core) = self.node_core.upgrade() else {
            return;
        };
        let view = node_core.view();
        let is_replaced = view.ring().members.get(&peer.name).is_some_and(|member| {
            member.addresses.peer == address && member.incarnation != peer.incarnation
        });
        // Gossip clears the mark when it reports the new incarnation, so it must not have done so.
        if is_replaced && self.env.seed_state(peer).is_none() {
            self.env.liveness.refused(&peer.name, |up| {
                tracing::warn!(
                    target: "rkv_server::inbox",
                    node = %peer.name,
                    "peer is down: a node with its name but another data directory has its address"
                );
                node_core.suspect(&peer.name, up);
            });
        }
    }

    fn appeared(&self, peer: &PeerInfo) {
        let node_core = self.node_core.upgrade();
        let is_another = |node_core: &Arc<NodeCore>| {
            !node_core
                .peers()
                .verify_identity(&peer.name, peer.incarnation, peer.boot)
        };
        if node_core.as_ref().is_some_and(is_another) {
            return;
        }
        if let Some(node_core) = &node_core {
            node_core.connected(&peer.name);
        }
        self.env.liveness.appeared(&peer.name, |up| {
            tracing::info!(target: "rkv_server::inbox", node = %peer.name, "peer is reachable again");
            if let Some(node_core) = node_core {
                node_core.suspect(&peer.name, up);
            }
        });
    }

    fn greeting(&self) -> Option<Envelope> {
        Some(self.env.envelope(self.env.forks.announcement()))
    }

    fn client_disconnected(&self, name: &NodeName) {
        if let Some(tunnels) = self.clients.tunnel_handler() {
            tunnels.disconnected(name);
        }
    }

    fn holds_back(&self, peer: &PeerInfo) -> bool {
        let start = (peer.incarnation, peer.boot);
        let liveness = &self.env.liveness;
        liveness.holds_back(&peer.name, start, &peer.address)
    }

    fn twin_called(&self, peer: &PeerInfo, from: SocketAddr) {
        if let Some(node_core) = self.node_core.upgrade() {
            let view = node_core.view();
            let me = view.ring().members.get(view.me());
            let at = match me.is_some_and(|me| me.addresses.peer == peer.address) {
                // The clone has a copy of the configuration too, so it advertises this node's
                // address.
                true => format!("a port of {}", from.ip()),
                false => peer.address.clone(),
            };
            self.clones.record_clone(&self.env, &node_core, &at);
        }
    }

    fn is_missed(&self, name: &NodeName) -> bool {
        self.env.liveness.is_heard(name)
    }

    fn overloaded(&self, name: &NodeName, undelivered: Vec<Envelope>) {
        if let Some(node_core) = self.node_core.upgrade() {
            node_core.unreachable(name, &undelivered);
        }
    }
}

#[cfg(test)]
mod tests {
    use rkv_messages::redis::RedisMessage;
    use rkv_ring::cluster::AdminRequest;
    use tokio::net::TcpListener;
    use tokio::sync::{mpsc, oneshot};

    use super::*;
    use crate::node::Node;
    use crate::settings::{FaultSwitches, Settings};

    async fn start(name: &str, dir: &std::path::Path) -> (Node, String) {
        let listener = TcpListener::from_std(rkv_testkit::peer_listener()).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let settings = Settings::in_memory(name.into(), dir.join(name), address.clone());
        let node = Node::start(&settings, listener, FaultSwitches::default()).await;
        (node.unwrap(), address)
    }

    #[tokio::test]
    async fn redis_message_from_another_cluster_is_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let (receiver, address) = start("a", dir.path()).await;
        let (sender, _) = start("b", dir.path()).await;
        let (bodies, mut received) = mpsc::unbounded_channel();
        let record = move |_: &NodeName, _, body| drop(bodies.send(body));
        receiver.redis_peers().listen(record);
        sender.env().record_address(&"a".into(), &address);
        let send = |body: &'static str| {
            let (message, body) = (RedisMessage::Events, body.into());
            rkv_vnode::World::send(sender.env(), &"a".into(), Message::Redis { message, body });
        };

        send("from another cluster");
        let (done, staged) = oneshot::channel();
        let join = AdminRequest::Join { peer: address };
        let done = Box::new(move |result| drop(done.send(result)));
        sender.node_core().admin(join, done);
        staged.await.unwrap().unwrap();
        send("from a listed node");
        assert_eq!(received.recv().await.unwrap(), "from a listed node");
        sender.kill().await.unwrap();
        receiver.kill().await.unwrap();
    }
}
