//! Tests that the counters of an eventual keyspace reply as Redis does.

use super::*;

const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";
const NO_INTEGER: &str = "-ERR value is not an integer or out of range";
const OVERFLOW: &str = "-ERR increment or decrement would overflow";

/// The expected replies are those of redis-server 7.0.15.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replies_match_redis() {
    let table = [
        ("INCR n", "1"),
        ("INCRBY n 41", "42"),
        ("DECR n", "41"),
        ("DECRBY n 50", "-9"),
        ("GET n", "'-9'"),
        ("MGET n nosuch", "['-9' nil]"),
        ("TYPE n", "+string"),
        ("STRLEN n", "2"),
        ("GETRANGE n 1 1", "'9'"),
        ("EXISTS n", "1"),
        ("TTL n", "-1"),
        ("EXPIRE n 100", "1"),
        ("INCR n", "-8"),
        ("TTL n", "100"),
        ("GETEX n PERSIST", "'-8'"),
        ("TTL n", "-1"),
        ("DBSIZE", "1"),
        ("SET n 5 EX 100", "+OK"),
        ("INCR n", "6"),
        ("TTL n", "100"),
        ("SET n 7 KEEPTTL", "+OK"),
        ("TTL n", "100"),
        ("DEL n", "1"),
        ("GET n", "nil"),
        ("EXISTS n", "0"),
        ("TYPE n", "+none"),
        ("INCRBY n 0", "0"),
        ("GET n", "'0'"),
        ("SET n x", "+OK"),
        ("INCR n", NO_INTEGER),
        ("INCRBY n x", NO_INTEGER),
        (
            "DECRBY n -9223372036854775808",
            "-ERR decrement would overflow",
        ),
        ("SET n 9223372036854775806", "+OK"),
        ("INCRBY n 2", OVERFLOW),
        ("INCR n", "9223372036854775807"),
        ("INCR n", OVERFLOW),
        ("HSET h a 1", "1"),
        ("INCR h", WRONG_TYPE),
        ("SADD n m", WRONG_TYPE),
        ("INCR", "-ERR wrong number of arguments for 'incr' command"),
        ("MULTI", "+OK"),
        ("SET n 1", "+QUEUED"),
        ("INCR n", "+QUEUED"),
        ("EXEC", "[+OK 2]"),
        ("GET n", "'2'"),
    ];
    for kind in [BackendKind::Memory, BackendKind::Fjall] {
        let running = start(kind, RedisConfig::default(), NodeLimits::default()).await;
        let mut client = running.client().await;
        client.say("RKV.USE counts").await;
        for (line, expected) in table {
            let reply = client.say(line).await.remove(0);
            assert!(
                is_expected(line, &reply, expected),
                "{line} on {kind}: {reply}, not {expected}"
            );
        }
        let lines = "INCR p\n".repeat(50) + "GET p";
        let replies = client.say(&lines).await;
        assert_eq!(replies[49..], ["50", "'50'"], "in one write, on {kind}");

        // A call of SCAN has a time limit, so a slow host needs several.
        let (mut cursor, mut matches) = ("0".to_owned(), 0);
        loop {
            let line = format!("SCAN {cursor} COUNT 100000 MATCH p TYPE string");
            let page = client.say(&line).await.remove(0);
            matches += page.matches("'p'").count();
            page.split('\'').nth(1).unwrap().clone_into(&mut cursor);
            if cursor == "0" {
                break;
            }
        }
        assert_eq!(matches, 1, "a counter is listed as a string, on {kind}");
    }
}

#[tokio::test]
async fn error_without_counters_names_both_remedies() {
    let running = memory().await;
    let mut client = running.client().await;
    for line in ["INCR n", "DECR n", "INCRBY n 2", "DECRBY n x"] {
        let reply = client.say(line).await.remove(0);
        let (name, _) = line.split_once(' ').unwrap();
        assert!(
            reply.starts_with(&format!("-ERR {name} would lose counts")),
            "{reply}"
        );
        assert!(
            reply.contains("SELECT 1") && reply.contains("counters=true"),
            "{reply}"
        );
    }
}
