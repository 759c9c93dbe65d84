//! Tests that hashes, sets and sorted sets of an eventual keyspace answer as Redis does.

use super::*;

const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";

/// The expected replies are those of redis-server 7.0.15.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replies_match_redis() {
    let table = [
        ("HSET h a 1 b 2", ":2"),
        ("HSET h b 3 c 4", ":1"),
        ("HGET h b", "'3'"),
        ("HGET h nosuch", "nil"),
        ("HMGET h a nosuch c", "['1' nil '4']"),
        ("HLEN h", ":3"),
        ("HEXISTS h a", ":1"),
        ("HSTRLEN h a", ":1"),
        ("HDEL h b c nosuch", ":2"),
        ("HGETALL h", "['a' '1']"),
        ("HKEYS h", "['a']"),
        ("HVALS h", "['1']"),
        ("HSCAN h 0", "['0' ['a' '1']]"),
        ("HSCAN h 0 MATCH b*", "['0' []]"),
        ("HMSET h a 5", "+OK"),
        ("TYPE h", "+hash"),
        ("EXISTS h nosuch h", ":2"),
        ("TTL h", ":-1"),
        ("EXPIRE h 100", ":1"),
        ("TTL h", ":100"),
        ("PERSIST h", ":1"),
        ("TTL h", ":-1"),
        ("GET h", WRONG_TYPE),
        ("STRLEN h", WRONG_TYPE),
        ("GETEX h PERSIST", WRONG_TYPE),
        ("MGET h", "[nil]"),
        ("SADD h m", WRONG_TYPE),
        ("SMEMBERS h", WRONG_TYPE),
        ("HDEL h a", ":1"),
        ("EXISTS h", ":0"),
        ("TYPE h", "+none"),
        ("GET h", "nil"),
        ("EXPIRE h 100", ":0"),
        ("SADD h m n m", ":2"),
        ("SCARD h", ":2"),
        ("SISMEMBER h n", ":1"),
        ("SMISMEMBER h n o", "[1 0]"),
        ("SREM h n o", ":1"),
        ("SMEMBERS h", "['m']"),
        ("SADD i m o", ":2"),
        ("SINTER h i", "['m']"),
        ("SDIFF i h", "['o']"),
        ("DEL h i nosuch", ":2"),
        ("SMEMBERS h", "[]"),
        ("ZADD h 2 b 1 a 0.5 c", ":3"),
        ("ZADD h 3 a", ":0"),
        ("ZRANGE h 0 -1 WITHSCORES", "['c' '0.5' 'b' '2' 'a' '3']"),
        ("ZSCORE h a", "'3'"),
        ("ZRANK h a", ":2"),
        ("ZCARD h", ":3"),
        ("ZCOUNT h (0.5 3", ":2"),
        ("ZRANGEBYSCORE h -inf 2", "['c' 'b']"),
        ("ZSCAN h 0 MATCH a", "['0' ['a' '3']]"),
        ("ZREM h c a", ":2"),
        ("ZADD h x a", "-ERR value is not a valid float"),
        ("SET h v", "+OK"),
        ("HGET h a", WRONG_TYPE),
        ("HSET h a 1", WRONG_TYPE),
        ("DEL h", ":1"),
        (
            "HSET h a",
            "-ERR wrong number of arguments for 'hset' command",
        ),
        (
            "HSET h a 1 b",
            "-ERR wrong number of arguments for 'hset' command",
        ),
        ("MULTI", "+OK"),
        ("HSET h a 1", "+QUEUED"),
        ("SADD s 1", "+QUEUED"),
        ("EXEC", "[1 1]"),
        ("HGET h a", "'1'"),
    ];
    for kind in [BackendKind::Memory, BackendKind::Fjall] {
        let running = start(kind, RedisConfig::default(), NodeLimits::default()).await;
        let mut client = running.client().await;
        for (line, expected) in table {
            let expected = expected.trim_start_matches(':');
            let reply = client.say(line).await.remove(0);
            assert!(
                is_expected(line, &reply, expected),
                "{line} on {kind}: {reply}, not {expected}"
            );
        }
    }
}

#[tokio::test]
async fn scan_filters_by_type() {
    let running = start(
        BackendKind::Memory,
        RedisConfig::default(),
        NodeLimits::default(),
    )
    .await;
    let mut client = running.client().await;
    client.say("HSET h a 1\nSADD s a\nSET k v").await;
    for (kind, expected) in [("hash", "'h'"), ("set", "'s'"), ("string", "'k'")] {
        let (mut cursor, mut found) = (String::from("0"), String::new());
        loop {
            let page = client
                .say(&format!("SCAN {cursor} COUNT 1000 TYPE {kind}"))
                .await;
            let (next, keys) = page[0][1..page[0].len() - 1].split_once(' ').unwrap();
            found += keys.trim_matches(['[', ']']);
            cursor = next.trim_matches('\'').to_owned();
            if cursor == "0" {
                break;
            }
        }
        assert_eq!(found, expected, "{kind}");
    }
}

#[tokio::test]
async fn unmergeable_commands_suggest_database_1() {
    let running = start(
        BackendKind::Memory,
        RedisConfig::default(),
        NodeLimits::default(),
    )
    .await;
    let mut client = running.client().await;
    for line in [
        "HSETNX h a 1",
        "HINCRBY h a 1",
        "SPOP s",
        "SMOVE s t a",
        "ZADD z NX 1 a",
        "ZADD z INCR 1 a",
        "ZPOPMIN z",
        "SUNIONSTORE s t",
        "LPUSH l a",
        "XADD x * a 1",
    ] {
        let reply = client.say(line).await.remove(0);
        assert!(
            reply.starts_with("-ERR ") && reply.contains("SELECT 1"),
            "{line}: {reply}"
        );
    }
}

/// Runs one command per number in pipelines, and returns the replies.
async fn for_each(
    client: &mut Client,
    numbers: std::ops::Range<usize>,
    line: impl Fn(usize) -> String,
) -> Vec<String> {
    let lines = Vec::from_iter(numbers.map(line));
    let mut replies = Vec::new();
    for pipeline in lines.chunks(500) {
        replies.extend(client.say(&pipeline.join("\n")).await);
    }
    replies
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "15,000 members"]
async fn counts_ranks_and_top_members_work_beyond_the_reply_limit() {
    let limits = NodeLimits {
        value_bytes: 50_000,
        ..NodeLimits::default()
    };
    let running = start(BackendKind::Memory, RedisConfig::default(), limits).await;
    let mut client = running.client().await;
    for_each(&mut client, 0..15_000, |at| format!("ZADD z {at} m{at}")).await;
    for_each(&mut client, 0..5_000, |at| format!("ZREM z m{at}")).await;
    for (line, expected) in [
        ("ZCARD z", "10000"),
        ("ZREVRANGE z 0 2", "['m14999' 'm14998' 'm14997']"),
        ("ZRANGE z -1 -1 WITHSCORES", "['m14999' '14999']"),
        ("ZRANGEBYSCORE z (7000 +inf LIMIT 1 2", "['m7002' 'm7003']"),
        ("ZCOUNT z 0 5999", "1000"),
        ("ZRANK z m5100", "100"),
        ("ZREVRANK z m5100", "9899"),
        ("ZRANK z m1", "nil"),
        (
            "ZRANGE z x 1",
            "-ERR value is not an integer or out of range",
        ),
        ("ZRANGE missing 0 1", "[]"),
        ("HLEN z", WRONG_TYPE),
    ] {
        assert_eq!(client.say(line).await, [expected], "{line}");
    }
    let random = for_each(&mut client, 0..3, |_| "ZRANDMEMBER z 5".to_owned()).await;
    assert!(random.iter().all(|reply| reply.matches('m').count() == 5));
    assert!(random[0] != random[1] || random[1] != random[2]);
    let all = client.say("ZRANGE z 0 -1").await.remove(0);
    assert!(all.contains("limits.value_bytes"), "{all}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pipelined_writes_to_one_key_reply_as_if_sent_one_by_one() {
    let limits = NodeLimits {
        key_bytes: 20,
        ..NodeLimits::default()
    };
    let running = start(BackendKind::Fjall, RedisConfig::default(), limits).await;
    let mut client = running.client().await;
    let table = [
        ("HSET h a 1", "1"),
        ("HSET h a 2 b 2", "1"),
        ("HSET h b 3 c", "-ERR wrong number"),
        ("HSET h c 4", "1"),
        ("HSET h a-name-that-is-too-long 1", "-ERR"),
        ("HSET h c 5", "0"),
        ("HSET h d 6", "1"),
        ("HMGET h a b c d", "['2' '2' '5' '6']"),
        ("EXPIRE h 100", "1"),
        ("HDEL h a b", "2"),
        ("HDEL h b c", "1"),
        ("HDEL h d", "1"),
        ("HSET h e 7", "1"),
        ("TTL h", "-1"),
        ("SADD h m", WRONG_TYPE),
        ("SADD h n", WRONG_TYPE),
    ];
    let replies = client.say(&table.map(|(line, _)| line).join("\n")).await;
    for ((line, expected), reply) in table.iter().zip(replies) {
        assert!(reply.starts_with(expected), "{line}: {reply}");
    }
}

#[tokio::test]
async fn dbsize_omits_emptied_collections() {
    let (_cluster, running) = super::three_nodes::ThreeNodes::start().await;
    let members = Vec::from_iter((0..100).map(|it| it.to_string())).join(" ");
    let many = (
        format!("SADD many {members}"),
        format!("SREM many {members}"),
    );
    for (keyspace, add, remove) in [
        ("default", "HSET h f v", "HDEL h f"),
        ("default", "ZADD z 1 a 2 b", "ZREM z a b"),
        ("default", &many.0, &many.1),
        ("carts", "SET cart v", "DEL cart"),
    ] {
        let mut client = running.client().await;
        client.say(&format!("RKV.USE {keyspace}\nSET kept v")).await;
        for (write, expected) in [(add, "2"), (remove, "1"), (add, "2"), (remove, "1")] {
            let replies = client.say(&format!("{write}\nDBSIZE")).await;
            assert_eq!(replies[1], expected, "{write}");
        }
    }
}
