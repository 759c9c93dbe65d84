//! In-process connections between a node and the clients in its own process.
//!
//! ```text
//! LocalTransport::send -> queue -> task -> the node's Handler
//! the client's Handler <------------------ TcpTransport::send
//! ```
//!
//! Messages are passed as values, without encoding or authentication. The node's handler sees an
//! ordinary client. A [`LocalListener`] outlives the node's transport, so that its clients keep
//! working when the node restarts within the process.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{fmt, io};

use parking_lot::RwLock;
use rkv_messages::message::Envelope;
use rkv_ring::NodeName;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use crate::connect_error::ConnectError;
use crate::handshake::{Identity, PeerInfo, Role};
use crate::transport::{Handler, SendTime};

/// The prefix of the names of in-process clients. Those of TCP clients start with `client-`.
const NAME_PREFIX: &str = "local-";
/// Maximum number of queued messages per client.
const MAX_QUEUE_MESSAGES: usize = 4096;
/// Maximum number of messages that are passed to the node at once.
const MAX_BATCH_MESSAGES: usize = 256;

/// The endpoint at which in-process clients reach one node. Cheap to clone.
#[derive(Clone)]
pub struct LocalListener(Arc<Shared>);

struct Shared {
    name: NodeName,
    runtime: Handle,
    /// `None` while the node is not running.
    node: watch::Sender<Option<Arc<Endpoint>>>,
    clients: RwLock<BTreeMap<NodeName, Arc<dyn Handler>>>,
    next_client: AtomicU64,
}

/// One end of a connection.
struct Endpoint {
    info: PeerInfo,
    handler: Arc<dyn Handler>,
}

impl Endpoint {
    fn new(identity: &Identity, handler: Arc<dyn Handler>) -> Endpoint {
        let info = PeerInfo {
            name: identity.name.clone(),
            incarnation: identity.incarnation,
            boot: identity.boot,
            role: identity.role,
            address: identity.address.clone(),
            cluster: identity.cluster.clone(),
            version: identity.protocol.1,
            user: None,
        };
        Endpoint { info, handler }
    }
}

impl PeerInfo {
    /// Returns whether this is a client in the node's own process.
    pub fn is_local_client(&self) -> bool {
        self.role == Role::Client && self.name.as_str().starts_with(NAME_PREFIX)
    }
}

impl LocalListener {
    /// Creates the endpoint of the node `name`, whose handler runs on `runtime`. Requests are
    /// returned as undelivered until a transport [serves](crate::tcp::TcpTransport::serve_local)
    /// it.
    pub fn new(name: NodeName, runtime: Handle) -> LocalListener {
        LocalListener(Arc::new(Shared {
            name,
            runtime,
            node: watch::Sender::new(None),
            clients: RwLock::default(),
            next_client: AtomicU64::new(0),
        }))
    }

    /// Connects a client, whose replies are delivered to `handler`.
    pub fn connect(&self, mut identity: Identity, handler: Arc<dyn Handler>) -> LocalTransport {
        let number = self.0.next_client.fetch_add(1, Ordering::Relaxed);
        let name = NodeName::from(format!("{NAME_PREFIX}{number}-{}", identity.name));
        identity.name = name.clone();
        self.0.clients.write().insert(name.clone(), handler.clone());
        let (queue, requests) = mpsc::channel(MAX_QUEUE_MESSAGES);
        let client = Endpoint::new(&identity, handler);
        let node = self.0.node.subscribe();
        let task = forward(requests, client, self.0.name.clone(), node);
        self.0.runtime.spawn(task);
        LocalTransport {
            listener: self.clone(),
            name,
            queue,
        }
    }

    /// Passes requests to `handler` until the returned guard is dropped.
    pub(crate) fn attach(&self, identity: &Identity, handler: Arc<dyn Handler>) -> Attachment {
        let node = Arc::new(Endpoint::new(identity, handler));
        self.0.node.send_replace(Some(node));
        Attachment(self.clone())
    }

    /// Delivers a reply. Returns `false` if the client or the node is gone.
    pub(crate) fn deliver(&self, to: &NodeName, envelope: Envelope) -> bool {
        let client = self.0.clients.read().get(to).cloned();
        let node = self.0.node.borrow().clone();
        let Some((client, node)) = client.zip(node) else {
            return false;
        };
        client.message(&node.info, envelope);
        true
    }
}

impl fmt::Debug for LocalListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("LocalListener").field(&self.0.name).finish()
    }
}

/// Keeps a node reachable through a [`LocalListener`].
pub(crate) struct Attachment(LocalListener);

impl Drop for Attachment {
    fn drop(&mut self) {
        self.0.0.node.send_replace(None);
    }
}

/// The client's end of an in-process connection. Dropping it disconnects.
#[derive(Debug)]
pub struct LocalTransport {
    listener: LocalListener,
    name: NodeName,
    queue: mpsc::Sender<Queued>,
}

/// A client's request on its way to the node.
struct Queued {
    envelope: Envelope,
    sent_at: Instant,
}

impl LocalTransport {
    /// Queues a message for the node. Never blocks, and never calls a [`Handler`] before it
    /// returns.
    ///
    /// Returns `false` if the message was dropped, because the queue is full or the node's runtime
    /// has shut down.
    #[must_use]
    pub fn send(&self, envelope: Envelope) -> bool {
        let sent_at = Instant::now();
        self.queue.try_send(Queued { envelope, sent_at }).is_ok()
    }

    /// Returns the identity of the node. Fails while it is not running.
    pub fn node(&self) -> Result<PeerInfo, ConnectError> {
        let node = self.listener.0.node.borrow();
        let refused = || io::Error::new(io::ErrorKind::ConnectionRefused, "it is not running");
        Ok(node.as_ref().ok_or_else(refused)?.info.clone())
    }
}

impl Drop for LocalTransport {
    fn drop(&mut self) {
        self.listener.0.clients.write().remove(&self.name);
    }
}

/// Passes a client's requests to the node, and notifies the client when the node stops.
async fn forward(
    mut requests: mpsc::Receiver<Queued>,
    client: Endpoint,
    name: NodeName,
    mut nodes: watch::Receiver<Option<Arc<Endpoint>>>,
) {
    let announce = |node: &Option<Arc<Endpoint>>| {
        if let Some(node) = node {
            client.handler.appeared(&node.info);
        }
    };
    let mut node = nodes.borrow_and_update().clone();
    announce(&node);
    let mut batch: Vec<Queued> = Vec::new();
    let mut envelopes = Vec::new();
    loop {
        tokio::select! {
            biased;
            Ok(()) = nodes.changed() => {
                let previous = std::mem::replace(&mut node, nodes.borrow_and_update().clone());
                if previous.is_some() {
                    let queued = std::iter::from_fn(|| requests.try_recv().ok());
                    let queued = queued.take(MAX_QUEUE_MESSAGES).map(|queued| queued.envelope);
                    client.handler.unreachable(&name, queued.collect());
                    client.handler.refused(&name);
                }
                announce(&node);
            }
            count = requests.recv_many(&mut batch, MAX_BATCH_MESSAGES) => match &node {
                Some(node) if count == 0 => {
                    return node.handler.client_disconnected(&client.info.name);
                }
                None if count == 0 => return,
                Some(node) => {
                    for Queued { envelope, sent_at } in batch.drain(..) {
                        envelopes.push(envelope);
                        let sent = SendTime::NotBefore(sent_at);
                        node.handler.messages_sent_at(&client.info, sent, &mut envelopes);
                    }
                }
                // `unreachable` would also report the requests that are still queued as lost.
                None => {
                    let unsent = batch.drain(..).map(|queued| queued.envelope);
                    client.handler.overloaded(&name, unsent.collect());
                }
            },
        }
    }
}
