//! Tests the encryption of connections.

use std::sync::Mutex;

use tokio::io::{AsyncRead, AsyncWrite};

use super::*;

/// The recorded traffic in each direction.
#[derive(Clone, Default)]
struct Recording(Arc<Mutex<[Vec<u8>; 2]>>);

impl Recording {
    fn contains(&self, text: &[u8]) -> bool {
        let [there, back] = &*self.0.lock().unwrap();
        let contains = |bytes: &Vec<u8>| bytes.windows(text.len()).any(|some| some == text);
        contains(there) || contains(back)
    }

    async fn copy(
        self,
        from: usize,
        mut read: impl AsyncRead + Unpin,
        mut write: impl AsyncWrite + Unpin,
    ) {
        let mut bytes = vec![0; 64 * 1024];
        while let Ok(some @ 1..) = read.read(&mut bytes).await {
            self.0.lock().unwrap()[from].extend_from_slice(&bytes[..some]);
            if write.write_all(&bytes[..some]).await.is_err() {
                return;
            }
        }
    }
}

/// Starts a recording proxy in front of `peer`. Returns the proxy as a destination, and its
/// recording.
async fn recording_proxy(peer: &Peer) -> (Peer, Recording) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let through = Peer {
        name: peer.name.clone(),
        address: listener.local_addr().unwrap().to_string(),
    };
    let (recording, to) = (Recording::default(), peer.address.clone());
    let recorded = recording.clone();
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let far = TcpStream::connect(&to).await.unwrap();
            let ((near_read, near_write), (far_read, far_write)) =
                (near.into_split(), far.into_split());
            tokio::spawn(recording.clone().copy(0, near_read, far_write));
            tokio::spawn(recording.clone().copy(1, far_read, near_write));
        }
    });
    (through, recorded)
}

fn put(key: &'static str, value: &'static str) -> Envelope {
    Envelope {
        clock: 1,
        message: Message::Request {
            id: RequestId(1),
            within_ms: 1000,
            cluster: None,
            request: Request::Put {
                keyspace: None,
                key: Bytes::from(key),
                ttl_ms: None,
                n: None,
                w: None,
                pw: None,
            },
            body: Bytes::from(value),
        },
    }
}

#[tokio::test]
async fn secret_hides_keys_and_values_in_transit() {
    let secret = Secrets::new(Some("of the peers"), Some("of the clients"));
    for (secrets, is_plain) in [(secret, false), (Secrets::none(), true)] {
        let with_secrets = |name| {
            let mut setup = setup(name);
            setup.secrets = secrets.clone();
            setup
        };
        let mut node = with_secrets("a").start().await;
        let (through, recording) = recording_proxy(&node.peer).await;
        for mut other in [
            with_secrets("b").start().await,
            with_secrets("app").client(),
        ] {
            other.send(&through, put("a key of theirs", "a value of theirs"));
            let (from, envelope) = node.message().await;
            assert_eq!(envelope, put("a key of theirs", "a value of theirs"));
            if from.role == Role::Client {
                node.send(&from.peer(), answer(2, Bytes::from("an answer of ours")));
                assert_eq!(other.message().await.1.clock, 2);
                assert_eq!(recording.contains(b"an answer of ours"), is_plain);
            }
            assert_eq!(recording.contains(b"a key of theirs"), is_plain);
            assert_eq!(recording.contains(b"a value of theirs"), is_plain);
            *recording.0.lock().unwrap() = Default::default();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn encrypted_messages_arrive_intact_and_in_order() {
    const COUNT: u64 = 2_000;
    let with_secret = |name| {
        let mut setup = setup(name);
        setup.secrets = Secrets::new(Some("of the peers"), None);
        setup
    };
    let body = |id: u64| match id % 500 {
        0 => Bytes::from(vec![id as u8; 3_000_000]),
        rest => Bytes::from(vec![id as u8; rest as usize * 30]),
    };
    let (mut a, mut b) = (
        with_secret("a").start().await,
        with_secret("b").start().await,
    );
    for id in 1..=COUNT {
        a.send(&b.peer, bulk(id, body(id)));
        b.send(&a.peer, bulk(id, body(id)));
    }
    for node in [&mut a, &mut b] {
        for id in 1..=COUNT {
            assert!(node.message().await.1 == bulk(id, body(id)), "{id}");
        }
    }
    for id in 0..100 {
        a.send(&b.peer, bulk(id, body(id)));
    }
    a.transport.close(TIMEOUT).await;
    for id in 0..100 {
        let envelope = loop {
            // Ignore events about the closed connection.
            if let Event::Message(_, envelope) = b.event().await {
                break envelope;
            }
        };
        assert_eq!(envelope.clock, id);
    }
}
