//! Raft control messages behind large messages on the requests lane.

use rkv_messages::groups::{GroupMessage, LARGE_BODY_BYTES};

use super::*;

const BACKLOG: usize = 64;

/// Queues 16 MiB and then a control message for a peer that speaks up to `version`. Returns whether
/// the control message overtakes in one of `rounds`; the first round only opens its connection.
async fn control_message_overtakes(version: u16, rounds: usize) -> bool {
    let mut a = setup("a").start().await;
    let (sender, events) = unbounded_channel();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let mut config = config(&setup("b"), Role::Peer, address.clone());
    config.identity.protocol.1 = version;
    let mut b = Node {
        transport: TcpTransport::new(config),
        peer: Peer {
            name: "b".into(),
            address,
        },
        events,
    };
    b.transport
        .start(Some(listener), Arc::new(Recorder(sender)));
    a.reach(&mut b, 0).await;

    let large = Bytes::from(vec![0; LARGE_BODY_BYTES]);
    for _ in 0..rounds {
        (0..BACKLOG).for_each(|id| a.send(&b.peer, answer(id as u64, large.clone())));
        let message = Message::Raft {
            message: Box::new(GroupMessage::Letters(Vec::new())),
            body: Bytes::new(),
        };
        a.send(&b.peer, Envelope { clock: 0, message });
        for _ in 0..BACKLOG {
            if matches!(b.message().await.1.message, Message::Raft { .. }) {
                return true;
            }
        }
        b.message().await;
    }
    false
}

#[tokio::test]
async fn raft_heartbeat_overtakes_a_backlog() {
    assert!(control_message_overtakes(PROTOCOL_MAX, 50).await);
}

#[tokio::test]
async fn older_peer_gets_no_control_connection() {
    assert!(!control_message_overtakes(2, 3).await);
}
