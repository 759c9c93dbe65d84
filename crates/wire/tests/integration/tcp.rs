//! Tests the transport over loopback sockets.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rkv_messages::message::{Answer, RequestId, ServiceId, SessionId, VnodeId};
use rkv_messages::request::Request;
use rkv_ring::{Incarnation, NodeName, boot};
use rkv_wire::handshake::{HandshakeError, PROTOCOL_MAX, PROTOCOL_MIN, Role};
use rkv_wire::tcp::{ConnectError, MAX_QUEUE_MESSAGES, TcpConfig, TcpTransport, Timings, Tls};
use rkv_wire::{
    Envelope, FaultSwitch, Faults, Handler, Identity, MAX_BODY, Message, Peer, PeerInfo, Secrets,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

mod control;
mod encryption;
mod lanes;
#[path = "../../../tls/tests/made/mod.rs"]
mod made;
mod rotation;
mod tls;

const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
enum Event {
    Message(PeerInfo, Box<Envelope>),
    Unreachable(NodeName, Vec<Envelope>),
    Overloaded(NodeName, Vec<Envelope>),
    Rejected(HandshakeError),
}

struct Recorder(UnboundedSender<Event>);

impl Recorder {
    fn record(&self, event: Event) {
        let _ = self.0.send(event); // The test may have dropped the receiver.
    }
}

impl Handler for Recorder {
    fn message(&self, from: &PeerInfo, envelope: Envelope) {
        self.record(Event::Message(from.clone(), Box::new(envelope)));
    }

    fn unreachable(&self, name: &NodeName, undelivered: Vec<Envelope>) {
        self.record(Event::Unreachable(name.clone(), undelivered));
    }

    fn overloaded(&self, name: &NodeName, undelivered: Vec<Envelope>) {
        self.record(Event::Overloaded(name.clone(), undelivered));
    }

    fn turned_away(&self, _: &str, error: &HandshakeError) {
        self.record(Event::Rejected(error.clone()));
    }
}

struct Node {
    transport: TcpTransport,
    peer: Peer,
    events: UnboundedReceiver<Event>,
}

/// The settings of a test node.
struct Setup {
    name: &'static str,
    boot: u64,
    secrets: Secrets,
    tls: Option<Tls>,
    timings: Timings,
    listen: String,
}

fn setup(name: &'static str) -> Setup {
    Setup {
        name,
        boot: 1,
        secrets: Secrets::none(),
        tls: None,
        timings: Timings::default().with_stall_factor(5),
        listen: "127.0.0.1:0".into(),
    }
}

/// Like [`setup`], for a node that closes a connection after a second of silence.
fn detecting(name: &'static str) -> Setup {
    let timings = Timings {
        beat: Duration::from_millis(200),
        silent_beats: 5,
        ..Timings::default()
    };
    Setup {
        timings,
        ..setup(name)
    }
}

fn config(setup: &Setup, role: Role, address: String) -> TcpConfig {
    TcpConfig {
        identity: Identity {
            name: setup.name.into(),
            incarnation: Incarnation(7),
            boot: setup.boot,
            role,
            address,
            cluster: "test".into(),
            protocol: (PROTOCOL_MIN, PROTOCOL_MAX),
        },
        secrets: setup.secrets.clone(),
        tls: setup.tls.clone(),
        timings: setup.timings.clone(),
        faults: Arc::new(FaultSwitch::new()),
    }
}

impl Setup {
    async fn start(self) -> Node {
        let (sender, events) = unbounded_channel();
        let listener = TcpListener::bind(&self.listen).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let transport = TcpTransport::new(config(&self, Role::Peer, address.clone()));
        transport.start(Some(listener), Arc::new(Recorder(sender)));
        Node {
            transport,
            peer: Peer {
                name: self.name.into(),
                address,
            },
            events,
        }
    }

    fn client(self) -> Node {
        let (sender, events) = unbounded_channel();
        let transport = TcpTransport::new(config(&self, Role::Client, String::new()));
        transport.start(None, Arc::new(Recorder(sender)));
        Node {
            transport,
            peer: Peer {
                name: self.name.into(),
                address: String::new(),
            },
            events,
        }
    }
}

impl Node {
    fn send(&self, to: &Peer, envelope: Envelope) {
        self.transport.send(to, envelope);
    }

    async fn event(&mut self) -> Event {
        tokio::time::timeout(TIMEOUT, self.events.recv())
            .await
            .expect("an event arrives in time")
            .expect("the transport runs")
    }

    async fn message(&mut self) -> (PeerInfo, Envelope) {
        match self.event().await {
            Event::Message(from, envelope) => (from, *envelope),
            other => panic!("{other:?}"),
        }
    }

    async fn undelivered(&mut self) -> Vec<Envelope> {
        match self.event().await {
            Event::Unreachable(name, undelivered) => {
                assert_ne!(name, self.peer.name);
                undelivered
            }
            other => panic!("{other:?}"),
        }
    }

    /// Resends a request until `other` receives it. Returns the sender's identity as `other` saw
    /// it.
    async fn reach(&mut self, other: &mut Node, id: u64) -> PeerInfo {
        loop {
            self.send(&other.peer, request(id));
            tokio::select! {
                event = other.event() => {
                    if let Event::Message(from, envelope) = event
                        && *envelope == request(id)
                    {
                        return from;
                    }
                }
                _ = self.event() => {}
            }
        }
    }
}

fn request(id: u64) -> Envelope {
    Envelope {
        clock: id,
        message: Message::AskHints { id: RequestId(id) },
    }
}

/// Returns a message that clients may send.
fn ask(id: u64) -> Envelope {
    Envelope {
        clock: id,
        message: Message::Request {
            id: RequestId(id),
            within_ms: 1000,
            cluster: None,
            request: Request::Ring,
            body: Bytes::new(),
        },
    }
}

fn answer(id: u64, body: Bytes) -> Envelope {
    Envelope {
        clock: id,
        message: Message::Answer {
            id: RequestId(id),
            answer: Answer::Found,
            body,
        },
    }
}

fn bulk(seq: u64, body: Bytes) -> Envelope {
    Envelope {
        clock: seq,
        message: Message::HandoffItems {
            copy: VnodeId {
                service: ServiceId(1),
                partition: rkv_ring::Partition(3),
            },
            session: SessionId { boot: 1, number: 1 },
            seq,
            body,
        },
    }
}

fn is_request(envelope: &Envelope, id: u64) -> bool {
    *envelope == request(id)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ten_thousand_messages_each_way_arrive_in_order() {
    const COUNT: u64 = 10_000;
    let large = Bytes::from(vec![0xab; 8 * 1024 * 1024]);
    let body = |id: u64| match id % 1000 {
        0 => large.clone(),
        rest => Bytes::from(vec![id as u8; rest as usize * 6]),
    };
    let (mut a, mut b) = (setup("a").start().await, setup("b").start().await);
    for id in 1..=COUNT {
        let message = |id| match id % 10 {
            0 => bulk(id, body(id)),
            _ => answer(id, body(id)),
        };
        a.send(&b.peer, message(id));
        b.send(&a.peer, message(id));
    }
    for node in [&mut a, &mut b] {
        let (mut next_answer, mut next_bulk) = (1, 10);
        for _ in 0..COUNT {
            let (from, envelope) = node.message().await;
            assert_ne!(from.name, node.peer.name);
            let next = match envelope.message {
                Message::Answer { .. } => &mut next_answer,
                _ => &mut next_bulk,
            };
            assert_eq!(envelope.clock, *next);
            assert!(*envelope.message.body().unwrap() == body(*next));
            *next += match *next % 10 {
                0 => 10,
                9 => 2,
                _ => 1,
            };
        }
    }
}

#[tokio::test]
async fn unsent_messages_are_returned_in_order() {
    let mut a = setup("a").start().await;
    let free = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = free.local_addr().unwrap().to_string();
    drop(free);
    let absent = Peer {
        name: "b".into(),
        address: address.clone(),
    };
    for id in 0..100 {
        a.send(&absent, request(id));
    }
    let mut returned = Vec::new();
    while returned.len() < 100 {
        returned.append(&mut a.undelivered().await);
    }
    let expected: Vec<Envelope> = (0..100).map(request).collect();
    assert_eq!(returned, expected);

    let mut b = setup("b");
    b.listen = address;
    let mut b = b.start().await;
    a.reach(&mut b, 100).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_node_is_reconnected() {
    let mut a = setup("a");
    a.timings.backoff_start = 1000 * TIMEOUT;
    a.timings.backoff_most = 1000 * TIMEOUT;
    let mut a = a.start().await;
    let mut b = setup("b").start().await;
    a.reach(&mut b, 1).await;
    b.reach(&mut a, 2).await;
    b.transport.abort().await;
    // This message may be written before the close is noticed. It is then lost, but the lost
    // connection is still reported.
    a.send(&b.peer, request(3));
    a.undelivered().await;

    let mut again = setup("b");
    again.boot = 2;
    again.listen = b.peer.address.clone();
    let mut b = again.start().await;
    assert_eq!(b.reach(&mut a, 4).await.boot, 2);
    // The connection from b has ended a's backoff.
    let reached = tokio::time::timeout(TIMEOUT, a.reach(&mut b, 5)).await;
    assert!(reached.is_ok());
}

/// The transport must not disconnect a node because of its clone. The handler decides whose
/// messages count.
#[tokio::test]
async fn clone_does_not_replace_connections_of_the_original() {
    let mut first = setup("a").start().await;
    let mut b = setup("b").start().await;
    let mut other = setup("a");
    other.boot = boot::next(1, 0);
    let mut other = other.start().await;
    for id in 0..3 {
        assert_eq!(first.reach(&mut b, 2 * id).await.boot, 1);
        let seen = other.reach(&mut b, 2 * id + 1).await;
        assert_eq!(seen.boot, boot::next(1, 0));
    }
    let lost = |node: &mut Node| {
        std::iter::from_fn(|| node.events.try_recv().ok())
            .any(|event| matches!(event, Event::Unreachable(..)))
    };
    assert!(!lost(&mut first) && !lost(&mut other));
}

#[tokio::test]
async fn wrong_secret_is_reported_at_both_ends() {
    let mut a = setup("a");
    a.secrets = Secrets::new(Some("one"), None);
    let mut b = setup("b");
    b.secrets = Secrets::new(Some("other"), None);
    let (mut a, mut b) = (a.start().await, b.start().await);
    let wrong = HandshakeError::WrongSecret { role: Role::Peer };
    match a.transport.connect(&b.peer.address).await {
        Err(ConnectError::Handshake(error)) => assert_eq!(error, wrong),
        other => panic!("{other:?}"),
    }
    match b.event().await {
        Event::Rejected(error) => assert_eq!(error, wrong),
        other => panic!("{other:?}"),
    }
    a.send(&b.peer, request(1));
    assert!(is_request(&a.undelivered().await[0], 1));
    let rejection = a.transport.rejection_by(&b.peer.name);
    assert_eq!(rejection, Some(wrong.to_string()));
}

/// `cluster join` and seeds know only an address.
#[tokio::test]
async fn probe_identifies_the_node_at_an_address() {
    let mut a = setup("a").start().await;
    let mut b = setup("b").start().await;
    let found = a.transport.connect(&b.peer.address).await.unwrap();
    assert_eq!(found.peer(), b.peer);
    assert_eq!((found.boot, found.cluster.as_str()), (1, "test"));
    assert!(!a.transport.reaches(&found));
    a.send(&found.peer(), request(1));
    assert!(is_request(&b.message().await.1, 1));
    assert!(a.transport.reaches(&found));
    let mut other_boot = found.clone();
    other_boot.boot += 1;
    assert!(!a.transport.reaches(&other_boot));

    // Another node has taken over the address.
    let mistaken = Peer {
        name: "c".into(),
        address: b.peer.address.clone(),
    };
    a.send(&mistaken, request(2));
    assert!(is_request(&a.undelivered().await[0], 2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_closes_only_its_own_connection() {
    let mut a = setup("a").start().await;
    let mut b = setup("b").start().await;
    let address: SocketAddr = b.peer.address.parse().unwrap();
    let mut silent = Vec::new();
    for garbage in [
        &b"GET / HTTP/1.1\r\n\r\n"[..],
        &[0; 1000],
        &[0xff; 100_000],
        b"rkv\x01 and then something else that is long enough",
    ] {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let _ = stream.write_all(garbage).await;
        let mut end = Vec::new();
        let read = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut end)).await;
        assert!(read.is_ok(), "the connection is closed");
        silent.push(TcpStream::connect(address).await.unwrap());
    }
    a.reach(&mut b, 1).await;
}

#[tokio::test]
async fn clients_get_replies_on_their_own_connections() {
    let with_secret = |name| {
        let mut setup = setup(name);
        setup.secrets = Secrets::new(Some("peers"), Some("clients"));
        setup
    };
    let mut node = with_secret("a").start().await;
    let mut clients = [with_secret("app").client(), with_secret("app").client()];
    for (id, client) in (1..).zip(&mut clients) {
        client.send(&node.peer, ask(id));
    }
    for _ in 0..2 {
        let (from, envelope) = node.message().await;
        assert_eq!(from.role, Role::Client);
        node.send(&from.peer(), answer(envelope.clock, Bytes::new()));
    }
    for (id, client) in (1..).zip(&mut clients) {
        let (from, envelope) = client.message().await;
        assert_eq!((from.name, from.role), ("a".into(), Role::Peer));
        assert_eq!(envelope.clock, id);
    }
}

/// Otherwise the client secret would suffice to bypass quorums, vote on rings and move replicas.
#[tokio::test]
async fn client_that_sends_node_messages_is_disconnected() {
    let mut node = setup("a").start().await;
    for forbidden in [request(1), answer(2, Bytes::new()), bulk(3, Bytes::new())] {
        let mut client = setup("b").client();
        client.send(&node.peer, forbidden);
        assert_eq!(
            client.undelivered().await,
            [],
            "the message was sent, then the connection closed"
        );
    }
    let client = setup("b").client();
    client.send(&node.peer, ask(4));
    let (from, envelope) = node.message().await;
    assert_eq!((from.role, envelope), (Role::Client, ask(4)));
}

/// The kernel of a hung node keeps accepting data, so only missing heartbeats reveal it.
#[tokio::test]
#[ignore = "system tier: waits for real timers"]
async fn hung_node_is_detected() {
    let mut a = detecting("a").start().await;
    let (started_tx, started) = tokio::sync::oneshot::channel();
    let (release, hang) = std::sync::mpsc::channel::<()>();
    let frozen = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        let _b = runtime.block_on(async {
            let mut b = detecting("b").start().await;
            started_tx.send(b.peer.clone()).unwrap();
            b.message().await;
            b
        });
        let _ = hang.recv(); // The sockets stay open, but no task runs.
    });
    let b = started.await.unwrap();
    a.send(&b, request(1));
    assert_eq!(a.undelivered().await, []);
    drop(release);
    frozen.join().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "system tier: waits for real timers"]
async fn injected_faults_cut_and_delay_links() {
    let mut a = detecting("a").start().await;
    let mut b = detecting("b").start().await;
    a.reach(&mut b, 1).await;
    b.reach(&mut a, 2).await;
    let dropped = Faults {
        dropped: ["b".into()].into(),
        ..Faults::default()
    };
    a.transport.faults().set(dropped);
    a.send(&b.peer, request(3));
    b.send(&a.peer, request(4));
    assert_eq!(a.undelivered().await, []);
    assert_eq!(b.undelivered().await, []);
    a.send(&b.peer, request(5));
    assert!(is_request(&a.undelivered().await[0], 5));

    let delay = Duration::from_millis(150);
    let slow = Faults {
        delay: [("b".into(), delay)].into(),
        ..Faults::default()
    };
    a.transport.faults().set(slow);
    a.reach(&mut b, 6).await;
    b.reach(&mut a, 7).await;
    let begun = std::time::Instant::now();
    for id in 8..100 {
        a.send(&b.peer, request(id));
    }
    for id in 8..100 {
        assert!(is_request(&b.message().await.1, id));
    }
    assert!(begun.elapsed() >= delay);
    let begun = std::time::Instant::now();
    for id in 100..200 {
        b.send(&a.peer, request(id));
    }
    for id in 100..200 {
        assert!(is_request(&a.message().await.1, id));
    }
    assert!(begun.elapsed() >= delay);

    a.transport.faults().set(Faults::default());
    a.reach(&mut b, 200).await;
    b.reach(&mut a, 201).await;
}

#[tokio::test]
async fn overflowing_and_oversized_messages_are_returned() {
    let mut a = setup("a").start().await;
    let mut b = setup("b").start().await;
    a.reach(&mut b, 1).await;
    let over = answer(2, Bytes::from(vec![0; MAX_BODY + 1]));
    a.send(&b.peer, over.clone());
    match a.event().await {
        Event::Overloaded(name, returned) => assert_eq!((name, returned), ("b".into(), vec![over])),
        other => panic!("{other:?}"),
    }
    // The runtime has one thread, so nothing is written between these sends.
    let first = 10;
    let bound = first + MAX_QUEUE_MESSAGES as u64;
    for id in first..bound + 5 {
        a.send(&b.peer, request(id));
    }
    match a.event().await {
        Event::Overloaded(_, returned) => {
            let expected: Vec<Envelope> = (bound..bound + 5).map(request).collect();
            assert_eq!(returned, expected);
        }
        other => panic!("{other:?}"),
    }
    for id in first..bound {
        assert!(is_request(&b.message().await.1, id));
    }
}

#[tokio::test]
async fn close_flushes_queued_messages() {
    let a = setup("a").start().await;
    let mut b = setup("b").start().await;
    let body = Bytes::from(vec![1; 10_000]);
    for id in 0..1000 {
        a.send(&b.peer, answer(id, body.clone()));
    }
    let (closed, received) = tokio::join!(a.transport.close(TIMEOUT), async {
        for id in 0..1000 {
            assert_eq!(b.message().await.1.clock, id);
        }
    });
    assert_eq!((closed, received), ((), ()));
    let refused = b.transport.connect(&a.peer.address).await;
    assert!(matches!(refused, Err(ConnectError::Io(_))));
    a.send(&b.peer, request(1)); // Ignored after shutdown.
}
