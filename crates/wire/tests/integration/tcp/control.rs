//! Raft control messages behind large messages on the requests lane.

use rkv_messages::groups::GroupMessage;

use super::*;

const BACKLOG: usize = 64;

/// Queues 64 MiB and then a control message for a peer that speaks up to `version`. Returns how
/// many of the large messages arrive first.
async fn position_of_control_message(version: u16) -> usize {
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

    let large = Bytes::from(vec![0; 1 << 20]);
    (0..BACKLOG).for_each(|id| a.send(&b.peer, answer(id as u64, large.clone())));
    let message = Message::Raft {
        message: Box::new(GroupMessage::Letters(Vec::new())),
        body: Bytes::new(),
    };
    a.send(&b.peer, Envelope { clock: 0, message });
    let mut position = 0;
    while !matches!(b.message().await.1.message, Message::Raft { .. }) {
        position += 1;
    }
    position
}

#[tokio::test]
async fn raft_heartbeat_overtakes_a_backlog() {
    assert!(position_of_control_message(PROTOCOL_MAX).await < BACKLOG);
}

#[tokio::test]
async fn older_peer_gets_no_control_connection() {
    assert_eq!(position_of_control_message(2).await, BACKLOG);
}
