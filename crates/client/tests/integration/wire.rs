//! Tests the client's guarantees against a misbehaving server, and the reverse.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{FutureExt, join_all};
use rkv_client::{Client, Error, TestCluster};
use rkv_messages::message::{self, Command, Envelope, Message, RequestId, ServiceId};
use rkv_messages::request::{Remedy, Reply, Request, RequestError, RoutingTable, TableNode};
use rkv_ring::{ClusterId, Epoch, Incarnation, NodeName, PartitionCount, RingId};
use rkv_wire::handshake::{Identity, PROTOCOL_MAX, PROTOCOL_MIN, PeerInfo, Role, Secrets};
use rkv_wire::tcp::{TcpConfig, TcpTransport, Timings};
use rkv_wire::{FaultSwitch, Handler, Peer};
use tokio::net::TcpListener;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn transport(name: &str, role: Role, address: &str) -> TcpTransport {
    faulty_transport(name, role, address, FaultSwitch::new())
}

pub(crate) fn faulty_transport(
    name: &str,
    role: Role,
    address: &str,
    faults: FaultSwitch,
) -> TcpTransport {
    TcpTransport::new(TcpConfig {
        identity: Identity {
            name: name.into(),
            incarnation: Incarnation(7),
            boot: 1,
            role,
            address: address.to_owned(),
            cluster: "test".to_owned(),
            protocol: (PROTOCOL_MIN, PROTOCOL_MAX),
        },
        secrets: Secrets::none(),
        tls: None,
        timings: Timings::default(),
        faults: Arc::new(faults),
    })
}

/// A node that serves a single-node ring and executes no other request.
struct Silent {
    address: String,
    transport: OnceLock<Arc<TcpTransport>>,
    puts: AtomicUsize,
    on_put: OnPut,
}

#[derive(Debug, Clone, Copy)]
enum OnPut {
    Ignore,
    /// Closes all connections, like a crash.
    HangUp,
    /// Rejects the put, like a node that is shutting down.
    Redirect,
}

pub(crate) const RING: RingId = RingId {
    cluster: ClusterId(1),
    lineage: 0,
    epoch: Epoch(1),
};

impl Silent {
    async fn start(on_put: OnPut) -> Arc<Silent> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let transport = Arc::new(transport("silent", Role::Peer, &address));
        let node = Arc::new(Silent {
            address,
            transport: transport.clone().into(),
            puts: AtomicUsize::new(0),
            on_put,
        });
        transport.start(Some(listener), node.clone());
        node
    }

    fn puts(&self) -> usize {
        self.puts.load(Ordering::Relaxed)
    }

    fn ring(&self) -> Reply {
        Reply::Ring(Box::new(RoutingTable {
            ring: RING,
            partitions: PartitionCount::new(8).unwrap(),
            replicas: 1,
            nodes: vec![TableNode {
                name: "silent".into(),
                address: self.address.clone(),
                up: true,
            }],
            rows: vec![vec![0]; 8],
            sessions: None,
            unreachable_shards: Vec::new(),
        }))
    }
}

impl Handler for Silent {
    fn message(&self, from: &PeerInfo, envelope: Envelope) {
        let transport = self.transport.get().unwrap();
        let Message::Request { id, request, .. } = envelope.message else {
            panic!("{envelope:?}");
        };
        let reply = |reply| {
            let message = Message::Reply {
                id,
                ring: RING,
                reply: Box::new(reply),
                body: Bytes::new(),
            };
            transport.send(&from.peer(), Envelope { clock: 0, message });
        };
        if matches!(request, Request::Ring) {
            return reply(self.ring());
        }
        self.puts.fetch_add(1, Ordering::Relaxed);
        match self.on_put {
            OnPut::Ignore => {}
            OnPut::HangUp => {
                let transport = transport.clone();
                tokio::spawn(async move { transport.abort().await });
            }
            OnPut::Redirect => {
                let refusal = RequestError {
                    remedy: Remedy::Elsewhere,
                    kind: "refused".into(),
                    reason: "draining".into(),
                    text: "shutting down".into(),
                    replicas: Default::default(),
                };
                reply(Reply::Refused(Box::new(refusal)));
            }
        }
    }

    fn unreachable(&self, _: &NodeName, _: Vec<Envelope>) {}
}

async fn client_of(node: &Silent, timeout_ms: u64) -> Client {
    let builder = Client::builder().seeds([node.address.clone()]);
    let builder = builder.timeout(Duration::from_millis(timeout_ms));
    builder.build().await.unwrap()
}

#[tokio::test]
#[ignore = "system tier: waits for real timers"]
async fn write_with_unknown_outcome_is_not_resent() {
    for on_put in [OnPut::HangUp, OnPut::Ignore] {
        let node = Silent::start(on_put).await;
        let client = client_of(&node, 1500).await;
        let error = client.put("k", "v").await.unwrap_err();
        assert!(
            error.was_maybe_applied() && !error.is_retryable(),
            "{error:?}"
        );
        assert_eq!(node.puts(), 1, "{on_put:?}");
    }
    let node = Silent::start(OnPut::Ignore).await;
    let insist = |tries: u32, _: &Error| (tries < 3).then_some(Duration::from_millis(1));
    let builder = Client::builder()
        .seeds([node.address.clone()])
        .retry(insist);
    let client = builder
        .timeout(Duration::from_secs(30))
        .build()
        .await
        .unwrap();
    let brief = Duration::from_millis(100);
    client.put_quorum("k", "v", 1, 1, brief).await.unwrap_err();
    assert_eq!(node.puts(), 1, "the first attempt uses up the timeout");
}

#[tokio::test]
async fn write_in_transit_to_a_closing_node_is_known_not_to_be_applied() {
    let node = Silent::start(OnPut::Redirect).await;
    let builder = Client::builder().seeds([node.address.clone()]);
    let builder = builder.retry(|_: u32, _: &Error| None).timeout(TIMEOUT);
    let client = builder.build().await.unwrap();
    let mut writes = tokio::task::JoinSet::new();
    let mut write = async || {
        let client = client.clone();
        let key = writes.len().to_string();
        writes.spawn(async move { client.put(key, "v").await.unwrap_err() });
        tokio::task::yield_now().await;
    };
    while node.puts() == 0 {
        write().await;
    }
    // A write starts at each turn of the runtime, so some are in transit at the close.
    let transport = node.transport.get().unwrap().clone();
    let close = tokio::spawn(async move { transport.close(TIMEOUT).await });
    while !close.is_finished() {
        write().await;
    }
    let errors = writes.join_all().await;
    let unknown = errors.iter().filter(|error| error.was_maybe_applied());
    assert_eq!(unknown.count(), 0, "{errors:?}");
    assert!(errors.len() > node.puts());
}

#[tokio::test]
#[ignore = "system tier: waits for real timers"]
async fn calls_to_a_silent_node_end_with_their_timeout() {
    // Far above the CPU time of preparing and failing 8,000 keys, which counts towards the bound.
    const LIMIT: Duration = Duration::from_secs(5);
    let node = Silent::start(OnPut::Ignore).await;
    let builder = Client::builder().seeds([node.address.clone()]);
    let patient = builder.timeout(Duration::MAX).build().await.unwrap();
    let (client, strong) = (
        patient.within(LIMIT),
        patient.strong::<i64>("s").within(LIMIT),
    );
    let keys = Vec::from_iter((0..8_000).map(|key| key.to_string()));
    macro_rules! late_calls {
        ($($call:expr;)*) => {
            join_all([$(async {
                let is_late = tokio::time::timeout(LIMIT * 2, $call).await.is_err();
                is_late.then_some(stringify!($call))
            }.boxed()),*]).await
        };
    }
    let late = late_calls! {
        client.get("k");
        client.get_many(keys);
        client.scan("*").next();
        client.try_lock("k", LIMIT);
        client.changes().latest();
        client.changes().start();
        client.redis().transaction([["INCR", "k"]]);
        client.redis().subscribe(["news"]);
        client.create("s", Default::default());
        client.raft("s").add_server("other");
        strong.update("k", |n| *n += 1);
        strong.shards();
        strong.raft().status();
    };
    assert_eq!(Vec::from_iter(late.into_iter().flatten()), [""; 0]);
    let error = client.list_keyspaces().await.unwrap_err();
    let source = std::error::Error::source(&error).and_then(|it| it.downcast_ref());
    assert_eq!(source, Some(&Error::Timeout(LIMIT)));
}

pub(crate) struct Recorder(pub(crate) UnboundedSender<Option<Envelope>>);

impl Handler for Recorder {
    fn message(&self, _: &PeerInfo, envelope: Envelope) {
        let _ = self.0.send(Some(envelope));
    }

    fn unreachable(&self, _: &NodeName, _: Vec<Envelope>) {
        let _ = self.0.send(None);
    }
}

/// Verifies that a client can neither bypass quorums nor impersonate a member.
#[tokio::test]
async fn client_that_sends_node_messages_is_disconnected() {
    let cluster = TestCluster::start(2).await.unwrap();
    let client = cluster.client().await.unwrap();
    client.put("k", "v").await.unwrap();
    let node1 = Peer {
        name: "node1".into(),
        address: cluster.seeds()[0].clone(),
    };
    // Uses a member's name and an unreachable address.
    let impostor = transport("node2", Role::Client, "127.0.0.1:1");
    let (sender, mut receiver) = unbounded_channel();
    impostor.start(None, Arc::new(Recorder(sender)));
    let ask = |message| {
        impostor.send(
            &node1,
            Envelope {
                clock: u64::MAX,
                message,
            },
        );
    };
    ask(Message::Request {
        id: RequestId(1),
        within_ms: 1000,
        cluster: None,
        request: Request::Ring,
        body: Bytes::new(),
    });
    let answer = tokio::time::timeout(TIMEOUT, receiver.recv())
        .await
        .unwrap();
    let table = match answer.unwrap().map(|envelope| envelope.message) {
        Some(Message::Reply { reply, .. }) => match *reply {
            Reply::Ring(table) => table,
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    };
    ask(Message::Command {
        id: RequestId(2),
        service: ServiceId(1),
        slot: rkv_ring::Slot::of(b"k"),
        ring: table.ring,
        role: message::Role::Owner,
        within_ms: 1000,
        command: Command::Get {
            key: Bytes::from_static(b"k"),
        },
        body: Bytes::new(),
    });
    let cut = tokio::time::timeout(TIMEOUT, receiver.recv())
        .await
        .unwrap();
    assert_eq!(cut, Some(None), "the connection must close without a reply");
    // node1 must still reach the real node2, because w=3 needs both nodes.
    for number in 0..20 {
        let key = format!("after:{number}");
        let put = client.put_quorum(key, "v", 3, 3, TIMEOUT).await.unwrap();
        assert!(
            put.result
                .iter()
                .any(|replica| replica.node.as_str() == "node2")
        );
    }
    impostor.abort().await;
}
