//! The replies that clients do not read count against the memory budget.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};

use rkv_node::prelude::*;
use rkv_resp::Reply;

use crate::support::{TIMEOUT, tolerant_config};

/// More than a socket accepts. The budget for the buffers is 96 MiB.
const VALUE_BYTES: usize = 8_000_000;

/// Sends inline requests, and waits until a reply starts or the connection closes.
fn send(node: &NodeHandle, requests: &str) -> TcpStream {
    let mut stream = TcpStream::connect(node.redis_address().unwrap()).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream
        .write_all(format!("{requests}\n").as_bytes())
        .unwrap();
    stream.peek(&mut [0]).unwrap();
    stream
}

fn replies(mut stream: TcpStream) -> String {
    stream.shutdown(Shutdown::Write).unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    text
}

fn retain_changes(node: &NodeHandle) {
    let address = node.http_address().unwrap();
    let body = r#"{"name": "strong", "properties": {"change_retention_s": 600}}"#;
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    write!(
        stream,
        "POST /v1/keyspaces/set HTTP/1.0\r\nhost: {address}\r\ncontent-type: application/json\r\n\
         content-length: {}\r\n\r\n{body}",
        body.len()
    )
    .unwrap();
    let response = std::io::read_to_string(stream).unwrap();
    assert!(response.contains(" 200 OK"), "{response}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "system tier: moves hundreds of megabytes"]
async fn slow_clients_cannot_exceed_the_budget() {
    let dir = tempfile::tempdir().unwrap();
    let config = tolerant_config("a", dir.path().join("a"))
        .listen_peer("127.0.0.1:0")
        .listen_redis("127.0.0.1:0")
        .listen_http("127.0.0.1:0")
        .set("storage.backend", "memory")
        .set("redis.databases", "strong,default")
        .set("limits.memory_budget_bytes", "256MiB");
    let node = Node::default().start(config).await.unwrap();
    let stream = TcpStream::connect(node.redis_address().unwrap()).unwrap();
    let (mut redis, value) = (
        rkv_resp::client::Client::new(stream),
        "v".repeat(VALUE_BYTES),
    );
    for database in ["1", "0"] {
        redis.call(&["SELECT", database]).unwrap();
        assert_eq!(redis.call(&["SET", "k", &value]).unwrap(), Reply::OK);
    }
    redis.call(&["RPUSH", "list", &value]).unwrap();
    retain_changes(&node);
    for key in 0..200 {
        let set = ["SET", &format!("feed{key}"), &value[..VALUE_BYTES / 200]];
        assert_eq!(redis.call(&set).unwrap(), Reply::OK);
    }
    let call = |requests: &str| replies(send(&node, requests));
    let mut slow = Vec::from_iter((0..14).map(|_| send(&node, "GET k")));
    for read in [
        "GET k",
        "GET k\nGET k",
        "INCR n\nGET k",
        "MULTI\nGET k\nEXEC",
        "LRANGE list 0 -1",
        "XRANGE __changes__:prefix:feed - +",
        "SELECT 1\nGET k",
        "SELECT 1\nMGET k k k",
    ] {
        let text = call(read);
        assert!(
            text.len() < 1_000 && text.contains("-BUSY"),
            "{read}: {text:.200}"
        );
    }
    assert!(call("GET n").starts_with("$1\r\n1\r\n"));
    let pipeline = call(&["GETRANGE k 0 999999"; 12].join("\n"));
    assert!(pipeline.len() > 12_000_000, "smaller replies still fit");
    assert!(call("MULTI\nINCR n\nGET k\nEXEC").len() > VALUE_BYTES);

    slow.extend((0..14).map(|_| send(&node, "GETEX k PERSIST")));
    let complete = slow
        .into_iter()
        .map(replies)
        .filter(|it| it.len() > VALUE_BYTES)
        .count();
    assert!(
        (18..=21).contains(&complete),
        "{complete} replies were kept"
    );
    assert!(call("GET k").len() > VALUE_BYTES);
}
