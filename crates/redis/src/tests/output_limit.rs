//! Tests the node-wide limit on the output that clients have not read.

use tokio::net::TcpSocket;

use super::*;
use crate::RedisMetrics;

const LIMIT_BYTES: usize = 6 << 20;

async fn start_limited() -> (Running, RedisMetrics) {
    let mut config = RedisConfig::default();
    config.memory.client_buffer_bytes = LIMIT_BYTES / 3 * 2;
    let metrics = config.figures.clone();
    let running = start(BackendKind::Memory, config, NodeLimits::default()).await;
    (running, metrics)
}

/// Connects with a small receive buffer, and calls `command`.
async fn connect(running: &Running, command: &str) -> Client {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(128 << 10).unwrap();
    let mut client = Client {
        stream: socket.connect(running.addr).await.unwrap(),
        buffer: BytesMut::new(),
        parser: ReplyParser::new(ReplyLimits::default()),
    };
    client.say(command).await;
    client
}

/// Returns the number of receivers.
async fn publish(publisher: &mut Client, channel: &str, text: &str) -> i64 {
    let mut request = BytesMut::new();
    let args = ["PUBLISH", channel, text].map(|arg| Reply::bulk(arg.to_owned()));
    Reply::Array(args.into()).write(rkv_resp::Protocol::Resp2, &mut request);
    publisher.stream.write_all(&request).await.unwrap();
    match publisher.reply().await {
        Some(Reply::Integer(receivers)) => receivers,
        other => panic!("{other:?}"),
    }
}

async fn total_omem(client: &mut Client) -> usize {
    let list = client.say("CLIENT LIST").await.remove(0);
    let sizes = list
        .split(' ')
        .filter_map(|field| field.strip_prefix("omem="));
    sizes.map(|size| size.parse::<usize>().unwrap()).sum()
}

async fn wait_until_released(metrics: &RedisMetrics) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while metrics.buffer_bytes() > 0 {
        assert!(Instant::now() < deadline, "{}", metrics.buffer_bytes());
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test]
async fn subscribers_that_do_not_read_share_one_limit() {
    // Small messages are copied to the output, and large ones are not.
    for text in ["x".repeat(15_000), "x".repeat(500_000)] {
        let (running, metrics) = start_limited().await;
        let mut publisher = running.client().await;
        let mut reader = connect(&running, "SUBSCRIBE a").await;
        let _stalled = [
            connect(&running, "SUBSCRIBE a").await,
            connect(&running, "PSUBSCRIBE a*").await,
            connect(&running, "SUBSCRIBE b").await,
        ];
        let mut max_omem = 0;
        for round in 0.. {
            assert!(round * text.len() < 30 << 20, "no client was evicted");
            let receivers = publish(&mut publisher, "a", &text).await
                + publish(&mut publisher, "b", &text).await;
            assert!(reader.reply().await.is_some());
            max_omem = max_omem.max(total_omem(&mut publisher).await);
            assert!(metrics.buffer_bytes() < LIMIT_BYTES / 4 * 5);
            if receivers == 1 {
                break;
            }
        }
        assert!(max_omem > LIMIT_BYTES / 4 * 3, "{max_omem}");
        assert!(publisher.say("INFO stats").await[0].contains("evicted_clients:3\r"));
        wait_until_released(&metrics).await;
    }
}

#[tokio::test]
async fn messages_for_many_subscribers_count_once() {
    let (running, metrics) = start_limited().await;
    let mut publisher = running.client().await;
    let mut subscribers = Vec::new();
    for _ in 0..12 {
        subscribers.push(connect(&running, "SUBSCRIBE a").await);
    }
    let text = "x".repeat(1_000_000);
    for _ in 0..6 {
        assert_eq!(publish(&mut publisher, "a", &text).await, 12);
    }
    assert!(metrics.buffer_bytes() < LIMIT_BYTES);
    let message = Reply::Array(vec![
        Reply::bulk("message"),
        Reply::bulk("a"),
        Reply::bulk(text),
    ]);
    for subscriber in &mut subscribers {
        for _ in 0..6 {
            assert!(subscriber.reply().await.as_ref() == Some(&message));
        }
    }
    wait_until_released(&metrics).await;
}
