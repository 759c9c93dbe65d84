//! Tests that the stack depth does not depend on the length of a request.

use super::*;

/// Sends one request as an array, which unlike an inline request may have any length.
async fn call(client: &mut Client, words: &str) -> String {
    let mut request = BytesMut::new();
    let words = words.split(' ').map(str::to_owned);
    Reply::bulks(words).write(rkv_resp::Protocol::Resp2, &mut request);
    client.stream.write_all(&request).await.unwrap();
    shown(&client.reply().await.expect("a reply"))
}

#[tokio::test]
async fn deeply_nested_commands_are_rejected_while_monitored() {
    let running = memory().await;
    let (mut monitor, mut client) = (running.client().await, running.client().await);
    assert_eq!(monitor.say("MONITOR").await, ["+OK"]);
    for prefix in ["COMMAND GETKEYS ", "ACL DRYRUN default COMMAND GETKEYS "] {
        let request = format!("COMMAND GETKEYS {}GET k", prefix.repeat(100_000));
        let reply = call(&mut client, &request).await;
        assert!(reply.starts_with("-ERR"), "{reply}");
        // The line exceeds the limit of the reply parser.
        while !monitor.buffer.ends_with(b"\r\n") {
            assert!(monitor.stream.read_buf(&mut monitor.buffer).await.unwrap() > 0);
        }
        monitor.buffer.clear();
    }
    call(&mut client, "COMMAND GETKEYS ACL DRYRUN u AUTH hunter2").await;
    let line = shown(&monitor.reply().await.unwrap());
    assert!(line.ends_with(r#""AUTH" "(redacted)""#), "{line}");
}

#[tokio::test]
#[ignore = "10,000 keys"]
async fn set_operations_accept_many_keys() {
    let running = memory().await;
    let mut client = running.client().await;
    client.say("SADD s a").await;
    for (command, expected) in [("SUNION", "['a']"), ("SINTER", "[]"), ("SDIFF", "['a']")] {
        let request = format!("{command} s{}", " missing".repeat(10_000));
        assert_eq!(call(&mut client, &request).await, expected);
    }
}
