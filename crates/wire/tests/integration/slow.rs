//! Tests deliberately slow peers, authenticated or not, over loopback sockets.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use rkv_messages::codec::{Batch, Decoder, Frame, Kind, Limits};
use rkv_messages::message::{Answer, RequestId};
use rkv_messages::request::Request;
use rkv_ring::Incarnation;
use rkv_wire::handshake::{Handshake, PROTOCOL_MAX, PROTOCOL_MIN, Purpose, Remote, Role, Step};
use rkv_wire::tcp::{MAX_HANDSHAKES, TcpConfig, TcpTransport, Timings};
use rkv_wire::{Envelope, FaultSwitch, Handler, Identity, Message, Peer, PeerInfo, Secrets};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// Generous, because the host may be busy and the tests do not measure time.
const TIMEOUT: Duration = Duration::from_secs(30);
const SHORT: Duration = Duration::from_millis(400);

/// Reports the sender of each message, and the number of undelivered messages.
struct Recorder(
    UnboundedSender<(&'static str, PeerInfo)>,
    UnboundedSender<usize>,
);

impl Handler for Recorder {
    fn message(&self, from: &PeerInfo, _: Envelope) {
        let _ = self.0.send(("message", from.clone()));
    }

    fn unreachable(&self, _: &rkv_ring::NodeName, undelivered: Vec<Envelope>) {
        let _ = self.1.send(undelivered.len());
    }
}

struct Node {
    transport: TcpTransport,
    address: String,
    received: UnboundedReceiver<(&'static str, PeerInfo)>,
    lost: UnboundedReceiver<usize>,
}

fn identity(name: &str, role: Role, address: &str) -> Identity {
    Identity {
        name: name.into(),
        incarnation: Incarnation(7),
        boot: 1,
        role,
        address: address.to_owned(),
        cluster: "test".into(),
        protocol: (PROTOCOL_MIN, PROTOCOL_MAX),
    }
}

async fn node(timings: Timings) -> Node {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let transport = TcpTransport::new(TcpConfig {
        identity: identity("a", Role::Peer, &address),
        secrets: Secrets::none(),
        tls: None,
        timings,
        faults: Arc::new(FaultSwitch::new()),
    });
    let ((received_tx, received), (lost_tx, lost)) = (unbounded_channel(), unbounded_channel());
    transport.start(Some(listener), Arc::new(Recorder(received_tx, lost_tx)));
    Node {
        transport,
        address,
        received,
        lost,
    }
}

async fn send_frame(stream: &mut TcpStream, kind: Kind, header: &[u8]) {
    let mut batch = Batch::new();
    batch.push_bare(kind, header);
    let mut bytes = BytesMut::new();
    batch.copy_to(&mut bytes);
    stream.write_all(&bytes).await.unwrap();
}

async fn read_frame(stream: &mut TcpStream, decoder: &mut Decoder, buffer: &mut BytesMut) -> Frame {
    loop {
        if let Some(frame) = decoder.next(buffer).unwrap() {
            return frame;
        }
        assert_ne!(
            stream.read_buf(buffer).await.unwrap(),
            0,
            "unexpected end of stream"
        );
    }
}

/// Opens a client connection by driving the handshake directly.
async fn connect_raw_client(address: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let (mut decoder, mut buffer) = (Decoder::new(Limits::HANDSHAKE), BytesMut::new());
    let me = identity("app", Role::Client, "");
    let dialled = Handshake::dial(
        me,
        Secrets::none(),
        Purpose::Requests,
        [1; 32],
        None,
        Remote::Loopback,
    );
    let (mut handshake, hello) = dialled.unwrap();
    send_frame(&mut stream, Kind::Handshake, &hello).await;
    loop {
        let frame = read_frame(&mut stream, &mut decoder, &mut buffer).await;
        match handshake.step(frame.header()) {
            Step::Send(message) => send_frame(&mut stream, Kind::Handshake, &message).await,
            Step::Done { .. } => return stream,
            Step::Failed { error, .. } => panic!("{error}"),
        }
    }
}

async fn wait_until_closed(stream: &mut TcpStream) {
    let mut rest = Vec::new();
    let read = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut rest)).await;
    // A reset also counts as closed.
    let _ = read.expect("the connection is closed");
}

/// Verifies that idle or trickling connections cannot lock out legitimate peers.
#[tokio::test]
#[ignore = "system tier: waits for real timers"]
async fn incomplete_handshakes_time_out_and_free_their_permits() {
    let node = node(Timings {
        accept_handshake: SHORT,
        ..Timings::default()
    })
    .await;
    // The largest allowed handshake frame, of which only a part is sent.
    let mut batch = Batch::new();
    batch.push_bare(Kind::Handshake, &[0; 4096]);
    let mut frame = BytesMut::new();
    batch.copy_to(&mut frame);
    for partial in [&b""[..], b"rkv", &frame[..24], &frame[..4000]] {
        let mut stream = TcpStream::connect(&node.address).await.unwrap();
        stream.write_all(partial).await.unwrap();
        wait_until_closed(&mut stream).await;
    }
    let mut slow = TcpStream::connect(&node.address).await.unwrap();
    let trickling = async {
        for byte in frame.iter().cycle() {
            if slow.write_all(&[*byte]).await.is_err() {
                return;
            }
            tokio::time::sleep(SHORT / 20).await;
        }
    };
    let closed_in_time = tokio::time::timeout(TIMEOUT, trickling).await;
    closed_in_time.expect("the connection is closed");

    let mut crowd = Vec::new();
    for _ in 0..2 * MAX_HANDSHAKES {
        crowd.push(TcpStream::connect(&node.address).await.unwrap());
    }
    for stream in &mut crowd {
        wait_until_closed(stream).await;
    }
    connect_raw_client(&node.address).await;
}

/// Otherwise its queued replies would hold memory indefinitely.
#[tokio::test]
async fn client_that_stops_reading_is_disconnected() {
    let mut node = node(Timings {
        beat: Duration::from_millis(50),
        silent_beats: u32::MAX,
        stuck_beats: 4,
        ..Timings::default()
    })
    .await;
    let mut stream = connect_raw_client(&node.address).await;
    let request = Envelope {
        clock: 0,
        message: Message::Request {
            id: RequestId(1),
            within_ms: 1_000,
            cluster: None,
            request: Request::Ring,
            body: Bytes::new(),
        },
    };
    let mut batch = Batch::new();
    batch.push(&request).unwrap();
    let mut bytes = BytesMut::new();
    batch.copy_to(&mut bytes);
    stream.write_all(&bytes).await.unwrap();
    let received = tokio::time::timeout(TIMEOUT, node.received.recv()).await;
    let (_, from) = received.expect("the request arrives").unwrap();
    let to = Peer {
        name: from.name,
        address: String::new(),
    };
    for id in 0..64 {
        let answer = Message::Answer {
            id: RequestId(id),
            answer: Answer::Found,
            body: Bytes::from(vec![0; 1 << 20]),
        };
        let (clock, message) = (0, answer);
        node.transport.send(&to, Envelope { clock, message });
    }
    let lost = tokio::time::timeout(TIMEOUT, node.lost.recv()).await;
    assert!(lost.expect("the stall is detected").unwrap() > 0);
    wait_until_closed(&mut stream).await;
}
