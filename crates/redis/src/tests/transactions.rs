//! Tests that a transaction executes completely and in order, or not at all.

use super::*;

const ABORTED: &str = "-EXECABORT Transaction discarded because of previous errors.";

async fn on(kind: BackendKind) -> Running {
    start(kind, RedisConfig::default(), NodeLimits::default()).await
}

/// The expected replies are those of redis-server 7.0.15.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_runs_commands_in_order() {
    let table = [
        ("SET m old", "+OK"),
        ("MULTI", "+OK"),
        ("SET m new", "+QUEUED"),
        ("MULTI", "-ERR MULTI calls can not be nested"),
        ("WATCH m", "-ERR WATCH inside MULTI is not allowed"),
        ("MSET a 1 b 2 m 3", "+QUEUED"),
        ("SET m x FOO", "+QUEUED"),
        ("UNWATCH", "+QUEUED"),
        ("DEL a c", "+QUEUED"),
        ("EXEC", "[+OK +OK -ERR syntax error +OK 1]"),
        ("MULTI", "+OK"),
        ("MGET a m c", "+QUEUED"),
        ("EXISTS a b m", "+QUEUED"),
        ("EXEC", "[[nil '3' nil] 2]"),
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
        // Send the commands one at a time, then as one pipeline.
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

#[tokio::test]
async fn rejected_command_aborts_transaction() {
    let running = on(BackendKind::Memory).await;
    let mut client = running.client().await;
    for refused in [
        "INCR m",
        "SET lock me NX",
        "SET m 1 GET",
        "EXPIRE m 10 NX",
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

#[tokio::test]
async fn transaction_that_reads_and_writes_is_rejected() {
    let running = on(BackendKind::Memory).await;
    let mut client = running.client().await;
    client.say("SET token t").await;
    for (first, second) in [
        ("GET token", "DEL token"),
        ("DEL token", "EXISTS token"),
        ("GETEX token", "DEL token"),
        ("HGETALL other", "SET token u"),
        ("RKV.GET token", "RKV.DELETE token"),
        ("DBSIZE", "FLUSHDB"),
    ] {
        let lines = format!("MULTI\n{first}\nPING\n{second}\nEXEC\nGET token");
        let replies = client.say(&lines).await;
        let rejection = "-ERR a transaction that reads and writes needs a consistent answer";
        assert!(replies[3].starts_with(rejection), "{first}: {replies:?}");
        assert_eq!(replies[4..], [ABORTED, "'t'"], "{first}");
    }
}

#[tokio::test]
async fn rejected_watch_aborts_next_transaction() {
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
            "{forgets}: the next transaction is unaffected"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_transaction_keeps_its_order() {
    for kind in [BackendKind::Memory, BackendKind::Fjall] {
        let running = on(kind).await;
        let mut client = running.client().await;
        let (mut lines, mut expected) = ("MULTI\n".to_owned(), Vec::new());
        for round in 0..500 {
            for key in 0..4 {
                lines += &format!("DEL k{key}\nSET k{key} {round}\n");
                expected.extend([if round == 0 { "0" } else { "1" }, "+OK"]);
            }
            if round == 250 {
                // A command that waits for all writes, then multi-key commands.
                lines += "WAIT 0 0\nDEL k1 k2\nMSET k1 x k2 x\n";
                expected.extend(["0", "2", "+OK"]);
            }
        }
        lines += "EXEC\nGET k0";
        let replies = client.say(&lines).await;
        let [.., exec, last] = &replies[..] else {
            panic!("{replies:?}")
        };
        assert_eq!(*exec, format!("[{}]", expected.join(" ")), "{kind}");
        assert_eq!(last, "'499'", "{kind}: later commands run after EXEC");
        // More reply data than the connection may buffer.
        let value = "v".repeat(60_000);
        let gets = "GET big\n".repeat(700);
        let lines = format!("SET big {value}\nMULTI\n{gets}EXEC\nPING");
        let replies = client.say(&lines).await;
        assert_eq!(replies[702].len(), 700 * (60_000 + 3) + 1, "{kind}");
        assert_eq!(replies[703], "+PONG", "{kind}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "system tier: slow"]
async fn transaction_completes_after_client_disconnects() {
    let running = on(BackendKind::Fjall).await;
    let mut watcher = running.client().await;
    // The replies exceed the output limit, so execution stalls before the last command.
    let value = "v".repeat(30_000);
    for round in 0..3 {
        let mut client = running.client().await;
        let keys: Vec<String> = (0..1_500).map(|key| format!("r{round}:{key}")).collect();
        let commands: String = keys
            .iter()
            .map(|key| format!("SET {key} 1\nECHO {value}\n"))
            .collect();
        client.send(&format!("MULTI\n{commands}EXEC")).await;
        while !contains(&client.buffer, b"*3000\r\n") {
            client.stream.read_buf(&mut client.buffer).await.unwrap();
        }
        let all = format!("EXISTS {}", keys.join(" "));
        assert_ne!(watcher.say(&all).await, ["1500"], "the test is too small");
        drop(client);
        let deadline = Instant::now() + Duration::from_secs(20);
        while watcher.say(&all).await != ["1500"] {
            assert!(Instant::now() < deadline, "the transaction is incomplete");
        }
        // A transaction without EXEC has no effect.
        let mut client = running.client().await;
        assert_eq!(client.say("MULTI\nSET x 1").await, ["+OK", "+QUEUED"]);
        drop(client);
        assert_eq!(watcher.say("GET x").await, ["nil"]);
    }
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

#[tokio::test]
#[ignore = "system tier: slow"]
async fn queued_commands_are_bounded_and_shown_in_client_list() {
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

#[tokio::test]
async fn auth_and_hello_work_inside_transaction() {
    let config = RedisConfig {
        password: Some("secret".to_owned()),
        ..RedisConfig::default()
    };
    let running = start(BackendKind::Memory, config, NodeLimits::default()).await;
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
