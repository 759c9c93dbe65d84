//! Tests that a transaction is carried out whole and in order, or not at all.

use super::*;

const ABORTED: &str = "-EXECABORT Transaction discarded because of previous errors.";

async fn on(kind: BackendKind) -> Running {
    start(kind, RedisConfig::default(), Bounds::default()).await
}

/// Lost without it: clients that send their pipelines in MULTI, as redis-py does, get errors for writes that took effect. The
/// replies are those of redis-server 7.0.15.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_are_carried_out_at_exec_in_their_order() {
    let table = [
        ("SET m old", "+OK"),
        ("MULTI", "+OK"),
        ("SET m new", "+QUEUED"),
        ("GET m", "+QUEUED"),
        ("MULTI", "-ERR MULTI calls can not be nested"),
        ("WATCH m", "-ERR WATCH inside MULTI is not allowed"),
        ("MSET a 1 b 2 m 3", "+QUEUED"),
        ("MGET a m c", "+QUEUED"),
        ("SET m x FOO", "+QUEUED"),
        ("UNWATCH", "+QUEUED"),
        ("DEL a c", "+QUEUED"),
        ("EXISTS a b m", "+QUEUED"),
        (
            "EXEC",
            "[+OK 'new' +OK ['1' '3' nil] -ERR syntax error +OK 1 2]",
        ),
        ("GET m", "'3'"),
        ("MULTI", "+OK"),
        ("EXEC", "[]"),
        ("EXEC", "-ERR EXEC without MULTI"),
        ("DISCARD", "-ERR DISCARD without MULTI"),
        ("UNWATCH", "+OK"),
        ("MULTI", "+OK"),
        ("SET m 4", "+QUEUED"),
        ("DISCARD", "+OK"),
        ("GET m", "'3'"),
        ("MULTI", "+OK"),
        ("SET m 5", "+QUEUED"),
        ("RESET", "+RESET"),
        ("GET m", "'3'"),
        ("EXEC", "-ERR EXEC without MULTI"),
    ];
    for kind in [BackendKind::Memory, BackendKind::Fjall] {
        let running = on(kind).await;
        // Each by itself, then all in one write.
        let mut client = running.client().await;
        for (line, expected) in table {
            assert_eq!(client.say(line).await, [expected], "{line} on {kind}");
        }
        let lines = table.map(|(line, _)| line).join("\n");
        let replies = client.say(&lines).await;
        for ((line, expected), reply) in table.iter().zip(replies) {
            assert_eq!(reply, *expected, "{line} on {kind}, in one write");
        }
    }
}

/// Lost without it: half of a transaction takes effect, and its client was told an error.
#[tokio::test]
async fn nothing_is_carried_out_of_a_transaction_with_a_refused_command() {
    let running = on(BackendKind::Memory).await;
    let mut client = running.client().await;
    for refused in [
        "INCR m",
        "SET lock me NX",
        "SET m 1 GET",
        "LPUSH list 1",
        "NOSUCH",
        "GET",
        "MSET a",
        "CLIENT NOSUCH",
        "CLIENT REPLY OFF",
        "CLUSTER MEET 127.0.0.1 1",
        "DISCARD x",
    ] {
        let lines = format!("MULTI\nSET m new\n{refused}\nSET n new\nEXEC\nMGET m n");
        let replies = client.say(&lines).await;
        assert!(replies[2].starts_with("-ERR "), "{refused}: {}", replies[2]);
        assert_eq!(replies[..2], ["+OK", "+QUEUED"], "{refused}");
        assert_eq!(replies[3..], ["+QUEUED", ABORTED, "[nil nil]"], "{refused}");
    }
    let arity =
        "-EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command";
    let lines = "EXEC x\nMULTI\nSET m new\nEXEC x\nGET m\nEXEC";
    let expected = [
        arity,
        "+OK",
        "+QUEUED",
        arity,
        "nil",
        "-ERR EXEC without MULTI",
    ];
    assert_eq!(client.say(lines).await, expected);
}

/// Lost without it: a client that does not look at the reply to WATCH overwrites what another has written meanwhile.
#[tokio::test]
async fn no_transaction_succeeds_behind_a_watch_that_is_not_kept() {
    let running = on(BackendKind::Memory).await;
    let mut client = running.client().await;
    let behind_watch = "-EXECABORT Transaction discarded because this connection asked for a WATCH";
    for (forgets, exec) in [
        ("PING", behind_watch),
        ("UNWATCH", "[+OK]"),
        ("RESET", "[+OK]"),
        ("EXEC", behind_watch),
    ] {
        let lines = format!("WATCH m\n{forgets}\nMULTI\nSET m 1\nEXEC\nMULTI\nSET m 2\nEXEC");
        let replies = client.say(&lines).await;
        assert!(replies[0].starts_with("-ERR WATCH "), "{}", replies[0]);
        assert!(replies[4].starts_with(exec), "{forgets}: {}", replies[4]);
        assert_eq!(
            replies[7], "[+OK]",
            "{forgets}: the next one relies on none"
        );
    }
}

/// Lost without it: a long transaction mixes its replies up, overtakes itself, or is cut off where the connection has no more
/// room.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_transaction_keeps_its_order() {
    for kind in [BackendKind::Memory, BackendKind::Fjall] {
        let running = on(kind).await;
        let mut client = running.client().await;
        let (mut lines, mut expected) = ("MULTI\n".to_owned(), Vec::new());
        for round in 0..500 {
            for key in 0..4 {
                lines += &format!("SET k{key} {round}\nGET k{key}\n");
                expected.extend(["+OK".to_owned(), format!("'{round}'")]);
            }
            if round == 250 {
                // Alone on its connection, and then several keys at once.
                lines += "DBSIZE\nMGET k1 k2\n";
                expected.extend(["4", "['250' '250']"].map(str::to_owned));
            }
        }
        lines += "EXEC\nGET k0";
        let replies = client.say(&lines).await;
        let [.., exec, last] = &replies[..] else {
            panic!("{replies:?}")
        };
        assert_eq!(*exec, format!("[{}]", expected.join(" ")), "{kind}");
        assert_eq!(last, "'499'", "{kind}: what comes behind comes after");
        // More than a connection may hold of replies.
        let value = "v".repeat(60_000);
        let gets = "GET big\n".repeat(700);
        let lines = format!("SET big {value}\nMULTI\n{gets}EXEC\nPING");
        let replies = client.say(&lines).await;
        assert_eq!(replies[702].len(), 700 * (60_000 + 3) + 1, "{kind}");
        assert_eq!(replies[703], "+PONG", "{kind}");
    }
}

/// Lost without it: a client that goes away behind its EXEC leaves half of a transaction.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_ends_although_its_client_is_gone() {
    let running = on(BackendKind::Fjall).await;
    let mut watcher = running.client().await;
    // The replies are more than a connection may hold: it stops before the last command.
    let value = "v".repeat(60_000);
    assert_eq!(watcher.say(&format!("SET big {value}")).await, ["+OK"]);
    for round in 0..3 {
        let mut client = running.client().await;
        let keys: Vec<String> = (0..1_500).map(|key| format!("r{round}:{key}")).collect();
        let commands: String = keys
            .iter()
            .map(|key| format!("SET {key} 1\nGET big\n"))
            .collect();
        client.send(&format!("MULTI\n{commands}EXEC")).await;
        while !contains(&client.buffer, b"*3000\r\n") {
            client.stream.read_buf(&mut client.buffer).await.unwrap();
        }
        let all = format!("EXISTS {}", keys.join(" "));
        assert_ne!(watcher.say(&all).await, ["1500"], "the test is too small");
        drop(client);
        let patience = Instant::now() + Duration::from_secs(20);
        while watcher.say(&all).await != ["1500"] {
            assert!(Instant::now() < patience, "a part is missing");
        }
        // One that was not told to go on leaves nothing.
        let mut client = running.client().await;
        assert_eq!(client.say("MULTI\nSET x 1").await, ["+OK", "+QUEUED"]);
        drop(client);
        assert_eq!(watcher.say("GET x").await, ["nil"]);
    }
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

/// Lost without it: whoever queues without end takes the node's memory.
#[tokio::test]
async fn what_is_queued_is_bounded_and_shown() {
    let running = on(BackendKind::Memory).await;
    let mut client = running.client().await;
    let lines = "MULTI\nSET a 1\nSET b 2";
    assert_eq!(client.say(lines).await, ["+OK", "+QUEUED", "+QUEUED"]);
    let mut other = running.client().await;
    let list = other.say("CLIENT LIST").await.remove(0);
    assert!(
        list.contains(" flags=x ") && list.contains(" multi=2 "),
        "{list}"
    );
    assert!(
        list.contains(" flags=N ") && list.contains(" multi=-1 "),
        "{list}"
    );
    assert_eq!(client.say("EXEC").await, ["[+OK +OK]"]);
    let value = "v".repeat(60_000);
    let sets = format!("SET a {value}\n").repeat(1_200);
    let replies = client.say(&format!("MULTI\n{sets}EXEC\nGET a")).await;
    let refused = replies.iter().position(|reply| reply.starts_with("-ERR "));
    assert!(refused.is_some_and(|at| at > 1_000), "{refused:?}");
    assert_eq!(replies[1_201..], [ABORTED, "'1'"]);
}

/// Lost without it: clients that agree on a protocol or prove themselves inside a transaction lose their place in the stream.
#[tokio::test]
async fn a_session_may_change_inside() {
    let config = RedisConfig {
        password: Some("secret".to_owned()),
        ..RedisConfig::default()
    };
    let running = start(BackendKind::Memory, config, Bounds::default()).await;
    let mut client = running.client().await;
    let no = "-NOAUTH Authentication required.";
    let lines = "MULTI\nEXEC\nAUTH secret\nMULTI\nAUTH wrong\nGET a\nHELLO 3\nGET a\nEXEC\nGET a";
    client.send(lines).await;
    let mut bytes = Vec::new();
    client.send("MULTI\nSET a 1\nQUIT\nEXEC").await;
    client.stream.read_to_end(&mut bytes).await.unwrap();
    let text = String::from_utf8(bytes).unwrap();
    let queued = "+QUEUED\r\n".repeat(4);
    let begins = format!("{no}\r\n{no}\r\n+OK\r\n+OK\r\n{queued}*4\r\n-WRONGPASS");
    assert!(text.starts_with(&begins), "{text}");
    assert!(text.contains("\r\n$-1\r\n%7\r\n"), "{text}");
    let ends = "*0\r\n_\r\n_\r\n+OK\r\n+QUEUED\r\n+OK\r\n";
    assert!(text.ends_with(ends), "{text}");
    let mut other = running.client().await;
    assert_eq!(other.say("AUTH secret\nGET a").await, ["+OK", "nil"]);
}
