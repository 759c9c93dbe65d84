//! Tests the client against two scripted nodes, of which the preferred one stops replying.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::poll_immediate;
use parking_lot::Mutex;
use rkv_client::{Client, Error};
use rkv_messages::message::{Envelope, Message, RequestId};
use rkv_messages::request::{Remedy, Reply, Request, RequestError, RoutingTable, TableNode};
use rkv_ring::{NodeName, PartitionCount};
use rkv_wire::handshake::{PeerInfo, Role};
use rkv_wire::tcp::TcpTransport;
use rkv_wire::{Handler, Peer};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::support::LONG;
use crate::wire::{RING, transport};

/// The requests to which a node does not reply yet.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
enum Withheld {
    #[default]
    None,
    /// All but probes, like a node that executes blocking commands.
    Data,
    All,
}

#[derive(Default)]
struct NodeState {
    withheld: Withheld,
    pending: Vec<(Peer, RequestId, Reply)>,
    /// The keys of the puts that have arrived.
    keys: Vec<Bytes>,
    probes: usize,
}

/// A node that finds no key, and rejects every put with an error that contains its name.
struct ScriptedNode {
    name: &'static str,
    transport: TcpTransport,
    table: RoutingTable,
    state: Mutex<NodeState>,
}

impl ScriptedNode {
    /// Starts the nodes `first` and `second`, which replicate every key in that order.
    async fn start_pair() -> [Arc<ScriptedNode>; 2] {
        let (mut listeners, mut nodes) = (Vec::new(), Vec::new());
        for name in ["first", "second"] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            nodes.push(TableNode {
                name: name.into(),
                address: listener.local_addr().unwrap().to_string(),
                up: true,
            });
            listeners.push(listener);
        }
        let table = RoutingTable {
            ring: RING,
            partitions: PartitionCount::new(8).unwrap(),
            replicas: 2,
            nodes,
            rows: vec![vec![0, 1]; 8],
            sessions: None,
            unreachable_shards: Vec::new(),
        };
        [(0, "first"), (1, "second")].map(|(index, name)| {
            let node = Arc::new(ScriptedNode {
                name,
                transport: transport(name, Role::Peer, &table.nodes[index].address),
                table: table.clone(),
                state: Mutex::default(),
            });
            node.transport
                .start(Some(listeners.remove(0)), node.clone());
            node
        })
    }

    /// Returns a client whose seed is the first node.
    async fn client(&self) -> Client {
        let builder = Client::builder().seeds([self.table.nodes[0].address.clone()]);
        builder.timeout(LONG).build().await.unwrap()
    }

    /// Sends the pending replies, and withholds further ones.
    fn withhold(&self, withheld: Withheld) {
        let mut state = self.state.lock();
        state.withheld = withheld;
        for (client, id, reply) in state.pending.drain(..) {
            self.reply(&client, id, reply);
        }
    }

    fn reply(&self, client: &Peer, id: RequestId, reply: Reply) {
        let message = Message::Reply {
            id,
            ring: RING,
            reply: Box::new(reply),
            body: Bytes::new(),
        };
        self.transport.send(client, Envelope { clock: 0, message });
    }

    fn has_received(&self, prefix: &str) -> bool {
        let state = self.state.lock();
        state
            .keys
            .iter()
            .any(|key| key.starts_with(prefix.as_bytes()))
    }
}

impl Handler for ScriptedNode {
    fn message(&self, from: &PeerInfo, envelope: Envelope) {
        let Message::Request { id, request, .. } = envelope.message else {
            panic!("{envelope:?}");
        };
        let mut state = self.state.lock();
        let (reply, is_withheld) = match request {
            Request::Get { .. } => {
                let reply = Reply::Got {
                    found: false,
                    context: None,
                    replicas: Default::default(),
                };
                (reply, state.withheld != Withheld::None)
            }
            Request::Put { key, .. } => {
                state.keys.push(key);
                let error = RequestError {
                    remedy: Remedy::Yours,
                    kind: "refused".into(),
                    reason: "scripted".into(),
                    text: format!("reply of {}", self.name),
                    replicas: Default::default(),
                };
                let reply = Reply::Refused(Box::new(error));
                (reply, state.withheld != Withheld::None)
            }
            _ => {
                state.probes += 1;
                let reply = Reply::Ring(Box::new(self.table.clone()));
                (reply, state.withheld == Withheld::All)
            }
        };
        match is_withheld {
            true => state.pending.push((from.peer(), id, reply)),
            false => self.reply(&from.peer(), id, reply),
        }
    }

    fn unreachable(&self, _: &NodeName, _: Vec<Envelope>) {}
}

/// Puts a new key that starts with `prefix`, so that the put waits for no earlier one.
fn start_put(client: &Client, prefix: &str) -> JoinHandle<Error> {
    static PUTS: AtomicUsize = AtomicUsize::new(0);
    let key = format!("{prefix}{}", PUTS.fetch_add(1, Ordering::Relaxed));
    let client = client.clone();
    tokio::spawn(async move { client.put(key, "v").await.unwrap_err() })
}

async fn eventually(description: &str, mut condition: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !condition().await {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(LONG / 2, wait).await.expect(description);
}

#[tokio::test]
async fn new_writes_avoid_a_silent_node_and_pending_ones_are_not_resent() {
    let [first, second] = ScriptedNode::start_pair().await;
    let client = first.client().await;
    first.withhold(Withheld::All);
    let pending = start_put(&client, "pending");
    eventually("the put arrives", async || first.has_received("pending")).await;
    eventually("puts go to the second node", async || {
        start_put(&client, "new");
        second.has_received("new")
    })
    .await;

    first.withhold(Withheld::None);
    let error = pending.await.unwrap();
    assert!(error.to_string().contains("reply of first"), "{error}");
    eventually("puts return to the first node", async || {
        start_put(&client, "later");
        first.has_received("later")
    })
    .await;
    assert!(!second.has_received("pending"));
}

#[tokio::test]
async fn read_at_a_silent_node_is_hedged_before_a_slow_one_would_be() {
    let [first, _second] = ScriptedNode::start_pair().await;
    // A busy host can fail any single attempt.
    eventually("the second node replies in time", async || {
        first.withhold(Withheld::None);
        let client = first.client().await.within(Duration::from_millis(450));
        first.withhold(Withheld::All);
        client.get("k").await.is_ok()
    })
    .await;
}

#[tokio::test]
async fn slow_requests_do_not_move_traffic_from_a_node_that_answers_probes() {
    let [first, second] = ScriptedNode::start_pair().await;
    let client = first.client().await;
    first.withhold(Withheld::Data);
    eventually("the first node is probed", async || {
        start_put(&client, "slow");
        first.state.lock().probes >= 4
    })
    .await;
    assert!(!second.has_received("slow"));
}

#[tokio::test]
async fn write_waits_for_a_cancelled_one_at_a_silent_node() {
    let [first, second] = ScriptedNode::start_pair().await;
    let client = first.client().await;
    first.withhold(Withheld::All);
    tokio::select! {
        result = client.put("key", "old") => panic!("{result:?}"),
        () = eventually("puts of other keys go to the second node", async || {
            start_put(&client, "other");
            first.has_received("key") && second.has_received("other")
        }) => {}
    }
    let mut new = pin!(client.put("key", "new"));
    assert!(poll_immediate(&mut new).await.is_none());
    start_put(&client, "marker").await.unwrap();
    assert!(!second.has_received("key"));

    first.withhold(Withheld::None);
    let error = new.await.unwrap_err();
    assert!(error.to_string().contains("reply of"), "{error}");
}
