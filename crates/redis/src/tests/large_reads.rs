//! Tests the results, the cost and the memory of reads that cover whole collections.

use std::collections::BTreeSet;

use super::three_nodes::ThreeNodes;
use super::*;

const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";

/// Sends `command` with the arguments `items`, in as many requests as their size requires.
async fn fill(client: &mut Client, command: &str, items: impl Iterator<Item = String>) {
    let items = Vec::from_iter(items);
    for chunk in items.chunks(50_000 / (items[0].len() + 8)) {
        let reply = client.say(&format!("{command} {}", chunk.join(" "))).await;
        assert_eq!(reply, [chunk.len().to_string()]);
    }
}

async fn call(client: &mut Client, line: &str) -> Reply {
    client.send(line).await;
    client.reply().await.unwrap()
}

/// Starts a server whose connections share `bytes` of buffers.
async fn with_buffers(bytes: usize) -> Running {
    let mut config = RedisConfig::default();
    config.memory.client_buffer_bytes = bytes;
    start(BackendKind::Memory, config, NodeLimits::default()).await
}

#[tokio::test]
async fn set_operations_agree_with_a_model() {
    let running = memory().await;
    let mut client = running.client().await;
    let numbers =
        |step, end| BTreeSet::from_iter((0..end).step_by(step).map(|it| format!("m{it}")));
    let size = rkv_testkit::by_tier(1_500, 15_000);
    let sets = BTreeMap::from([
        ("none", BTreeSet::new()),
        ("tiny", numbers(size / 4, size * 3 / 2)),
        ("few", numbers(size / 70, size * 3 / 2)),
        ("small", numbers(15, size * 3 / 2)),
        ("even", numbers(2, size * 2 / 3)),
        ("large", numbers(1, size)),
    ]);
    for (key, members) in sets.iter().filter(|(_, it)| !it.is_empty()) {
        fill(&mut client, &format!("SADD {key}"), members.iter().cloned()).await;
    }
    for keys in [
        "few even",
        "tiny large",
        "large small",
        "small large",
        "even large",
        "large even tiny",
        "small small",
        "small none",
        "none small",
    ] {
        for command in ["SINTER", "SDIFF", "SUNION"] {
            let operands = keys.split(' ').map(|key| sets[key].clone());
            let expected = operands.reduce(|result, set| match command {
                "SINTER" => &result & &set,
                "SDIFF" => &result - &set,
                _ => &result | &set,
            });
            let Reply::Array(reply) = call(&mut client, &format!("{command} {keys}")).await else {
                panic!("{command} {keys} failed");
            };
            let mut members = Vec::from_iter(reply.iter().map(|it| shown(it).replace('\'', "")));
            members.sort();
            assert!(members.iter().eq(&expected.unwrap()), "{command} {keys}");
        }
    }
}

/// The expected replies are those of redis-server 7.0.15.
#[tokio::test]
async fn types_and_order_match_redis() {
    let running = memory().await;
    let mut client = running.client().await;
    let setup =
        "SADD a 30 -1 200 4\nSADD b 4 30 5\nSET k v\nHSET h f v\nHSET gone f v\nHDEL gone f";
    client.say(setup).await;
    for (line, expected) in [
        ("SMEMBERS a", "['-1' '4' '30' '200']"),
        ("SINTER a b", "['4' '30']"),
        ("SDIFF a b gone", "['-1' '200']"),
        ("SUNION a b gone", "['-1' '4' '5' '30' '200']"),
        ("SINTER a gone", "[]"),
        ("SINTER nosuch k", WRONG_TYPE),
        ("SINTER a h", WRONG_TYPE),
        ("SDIFF nosuch h", WRONG_TYPE),
        ("SUNION a k", WRONG_TYPE),
        ("HGETALL a", WRONG_TYPE),
        ("HKEYS k", WRONG_TYPE),
        ("HMGET k f", WRONG_TYPE),
        ("SSCAN h 0", WRONG_TYPE),
        ("SSCAN gone 0", "['0' []]"),
        ("HMGET h f g f", "['v' nil 'v']"),
    ] {
        assert_eq!(client.say(line).await, [expected], "{line}");
    }
    client.say("HELLO 3").await;
    let replies = client.say("HGETALL h\nHGETALL nosuch\nHVALS h").await;
    assert_eq!(replies, ["{'f':'v'}", "{}", "['v']"]);
    assert_eq!(
        call(&mut client, "SINTER a gone").await,
        Reply::Set(Vec::new())
    );
}

#[tokio::test]
async fn intersection_and_difference_do_not_read_the_larger_set() {
    let (cluster, running) = ThreeNodes::start().await;
    let mut client = running.client().await;
    let member = |number: usize| format!("{number:0100}");
    fill(&mut client, "SADD large", (0..1_000).map(member)).await;
    fill(
        &mut client,
        "SADD small",
        [7, 5_000].into_iter().map(member),
    )
    .await;
    let read_all = async { assert_eq!(client.say("SCARD large").await, ["1000"]) };
    let whole = cluster.traffic_of(read_all).await;
    for (line, expected) in [("SINTER large small", 7), ("SDIFF small large", 5_000)] {
        let expected = format!("['{}']", member(expected));
        let read = async { assert_eq!(client.say(line).await, [expected]) };
        let traffic = cluster.traffic_of(read).await;
        assert!(traffic < whole / 3, "{line}: {traffic} of {whole}");
    }
}

#[tokio::test]
async fn reply_that_exceeds_the_budget_is_an_error() {
    let running = with_buffers(256 << 10).await;
    let mut client = running.client().await;
    let names = || (0..300).map(|number| format!("{number:01000}"));
    fill(&mut client, "SADD s", names()).await;
    fill(
        &mut client,
        "HSET h",
        names().map(|it| format!("{it} {it}")),
    )
    .await;
    fill(&mut client, "ZADD z", names().map(|it| format!("1 {it}"))).await;
    client.say(&format!("HSET one f {:01000}", 0)).await;
    let repeated = format!("HMGET one{}", " f".repeat(300));
    for line in [
        "SMEMBERS s",
        "SUNION s nosuch",
        "SINTER s s",
        "SDIFF s nosuch",
        "SRANDMEMBER s 300",
        "HKEYS h",
        "HVALS h",
        "HGETALL h",
        "ZRANGE z 0 -1",
        &repeated,
    ] {
        let reply = client.say(line).await.remove(0);
        let is_rejected = reply.starts_with("-ERR") && reply.contains("memory_budget_bytes");
        assert!(is_rejected, "{line:.20}: {reply:.100}");
    }
    let replies = client.say("SCARD s\nHLEN h\nSDIFF s s").await;
    assert_eq!(replies, ["300", "300", "[]"]);
}

#[tokio::test]
async fn reads_take_turns_when_pages_are_scarce() {
    let mut config = RedisConfig::default();
    config.memory.collection_pages = 1;
    let (_cluster, running) = ThreeNodes::start_with(config).await;
    let mut client = running.client().await;
    fill(&mut client, "SADD s", (0..300).map(|it| format!("m{it}"))).await;
    let replies = client.say(&["SMEMBERS s\nSCARD s"; 8].join("\n")).await;
    for pair in replies.chunks(2) {
        assert_eq!((pair[0].matches('m').count(), &*pair[1]), (300, "300"));
    }
}

#[tokio::test]
async fn collection_that_is_replaced_between_pages_is_read_again() {
    let config = RedisConfig::default();
    let running = start(BackendKind::Memory, config.clone(), NodeLimits::default()).await;
    let (mut reader, mut writer) = (running.client().await, running.client().await);
    fill(&mut writer, "SADD s", (0..300).map(|it| format!("m{it}"))).await;
    // Without a permit, the read stops after a small first page.
    let server = config.handle.data().unwrap().0;
    let permits = &server.page_permits;
    let all = permits.try_acquire_many(permits.available_permits() as u32);
    reader.send("PING\nSMEMBERS s").await;
    reader.reply().await;
    writer.say("DEL s\nSADD s new").await;
    drop(all);
    assert_eq!(shown(&reader.reply().await.unwrap()), "['new']");
}

#[tokio::test]
async fn field_that_is_named_repeatedly_is_read_once() {
    let (cluster, running) = super::three_nodes::ThreeNodes::start().await;
    let mut client = running.client().await;
    client.say("HSET h f v\nWAIT 2 60000").await;
    let mut traffic = Vec::new();
    for count in [1, 200] {
        let read = async {
            let reply = call(&mut client, &format!("HMGET h{}", " f".repeat(count))).await;
            assert_eq!(reply, Reply::Array(vec![Reply::bulk("v"); count]));
        };
        traffic.push(cluster.traffic_of(read).await);
    }
    assert!(traffic[1] < 5 * traffic[0], "{traffic:?}");
}
