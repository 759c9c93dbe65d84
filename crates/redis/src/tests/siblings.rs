//! Tests that a keyspace with rule `siblings` keeps concurrent writes and shows plain clients one
//! value.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn siblings_are_kept_until_a_context_covers_them() {
    for kind in [BackendKind::Memory, BackendKind::Fjall] {
        let running = start(kind, RedisConfig::default(), NodeLimits::default()).await;
        let mut client = running.client().await;
        let lines = "RKV.USE carts\nGET k\nRKV.PUT k a\nRKV.PUT k b\nGET k\nTYPE k\nSTRLEN k\nEXISTS k\nDBSIZE";
        let replies = client.say(lines).await;
        assert_eq!(replies[1], "nil");
        assert_eq!(replies[4..], ["'b'", "+string", "1", "1", "1"], "{kind}");
        let read = client.say("RKV.GET k").await.remove(0);
        let (values, rest) = read.split_once("] '").unwrap();
        let (context, _) = rest.split_once('\'').unwrap();
        assert_eq!((values, context.len()), ("[['b' 'a'", 85), "{read}");
        // A write with a context that does not cover the third value keeps that value.
        let lines = format!(
            "RKV.PUT k c\nRKV.PUT k ab CONTEXT {context}\nRKV.GET k\nRKV.GET k KEYSPACE carts"
        );
        let replies = client.say(&lines).await;
        assert!(
            replies[2].starts_with("[['ab' 'c'] '") && replies[2] == replies[3],
            "{replies:?}"
        );
        let lines = "SET k d EX 100\nRKV.GET k\nTTL k\nSET k e\nTTL k\nMGET k l\nDEL k l\nGET k\nDEL k\nEXISTS k";
        let replies = client.say(lines).await;
        assert!(replies[1].starts_with("[['d'] '"), "{}", replies[1]);
        assert!(is_expected("TTL k", &replies[2], "100"), "{replies:?}");
        let expected = ["+OK", "-1", "['e' nil]", "1", "nil", "0", "0"];
        assert_eq!(replies[3..], expected, "{kind}");
        let refused = client.say("RKV.PUT k a CONTEXT x").await.remove(0);
        assert!(refused.starts_with("-ERR invalid context: "), "{refused}");
    }
}

#[tokio::test]
async fn collections_and_counters_are_rejected_with_siblings() {
    let running = memory().await;
    let mut client = running.client().await;
    client.say("RKV.USE carts").await;
    for line in [
        "HSET h a 1",
        "SMEMBERS s",
        "ZADD z 1 a",
        "SUNION a b",
        "HSCAN h 0",
        "INCR n",
    ] {
        let reply = client.say(line).await.remove(0);
        let (name, _) = line.split_once(' ').unwrap();
        assert!(
            reply.starts_with(&format!("-ERR {name} is refused in keyspace 'carts'")),
            "{reply}"
        );
        assert!(reply.contains(": use a keyspace with rule=lww"), "{reply}");
    }
}
