//! Small messages beside large values.

use super::*;

const BACKLOG: usize = 16;

#[tokio::test]
async fn small_request_overtakes_large_values_with_every_protocol_version() {
    for version in [PROTOCOL_MIN, PROTOCOL_MAX] {
        let mut a = setup("a").start().await;
        let (sender, events) = unbounded_channel();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let mut config = config(&setup("b"), Role::Peer, address.clone());
        config.identity.protocol.1 = version;
        let name = "b".into();
        let mut b = Node {
            transport: TcpTransport::new(config),
            peer: Peer { name, address },
            events,
        };
        b.transport
            .start(Some(listener), Arc::new(Recorder(sender)));
        a.reach(&mut b, 0).await;

        let large = Bytes::from(vec![0; 1 << 20]);
        (0..BACKLOG).for_each(|id| a.send(&b.peer, answer(id as u64, large.clone())));
        a.send(&b.peer, request(1));
        let mut last = request(1);
        for _ in 0..=BACKLOG {
            (_, last) = b.message().await;
        }
        assert!(!is_request(&last, 1), "version {version}");
    }
}
