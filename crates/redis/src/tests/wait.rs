//! Tests that WAIT counts the nodes that have a connection's writes to a quorum keyspace.

use rkv_storage::DiskFault;

use super::three_nodes::ThreeNodes;
use super::*;

/// Runs `writes`, and checks that all three nodes are counted.
async fn write_everywhere(client: &mut Client, writes: &str) {
    let replies = client.say(&format!("{writes}\nWAIT 2 60000")).await;
    assert_eq!(replies.last().unwrap(), "2", "{writes:.80}: {replies:?}");
}

/// Runs `writes` while the last node's disk fails.
async fn write_to_two(cluster: &ThreeNodes, client: &mut Client, writes: &str) {
    cluster.disks[2].set(Some(DiskFault::Error));
    let replies = client.say(writes).await;
    assert!(!replies.iter().any(|it| it.starts_with('-')), "{replies:?}");
    cluster.disks[2].set(None);
}

/// Checks that exactly two nodes are counted. WAIT reports all nodes that it finds, so the first
/// reply does not depend on a timeout.
async fn assert_on_two(client: &mut Client, case: &str) {
    assert_eq!(client.say("WAIT 1 60000").await, ["1"], "{case}");
    assert_ne!(client.say("WAIT 2 30").await, ["2"], "{case}");
}

#[tokio::test]
async fn node_that_missed_an_element_is_not_counted() {
    let (cluster, running) = ThreeNodes::start().await;
    for (keyspace, first, second) in [
        ("default", "SET k 1", "SET k 2"),
        ("default", "HSET h a 1", "HSET h b 2"),
        ("default", "HSET i a 1", "HSET i a 2"),
        ("default", "HSET j a 1 b 2", "HDEL j a"),
        ("default", "HSET l a 1", "EXPIRE l 100"),
        ("default", "HSET m a 1", "DEL m"),
        ("default", "SADD s a", "SADD s b"),
        ("default", "SADD t a b", "SREM t a"),
        ("default", "ZADD y 1 a", "ZADD y 2 b"),
        ("default", "ZADD z 1 a 2 b", "ZREM z a"),
        ("counts", "INCR n", "INCR n"),
        ("carts", "SET c 1", "SET c 2"),
        ("carts", "RKV.PUT d 1", "RKV.PUT d 2"),
        ("carts", "SET e 1", "DEL e"),
    ] {
        let mut client = running.client().await;
        write_everywhere(&mut client, &format!("RKV.USE {keyspace}\n{first}")).await;
        write_to_two(&cluster, &mut client, second).await;
        assert_on_two(&mut client, second).await;
    }
}

#[tokio::test]
async fn later_write_does_not_stand_for_an_earlier_one() {
    let (cluster, running) = ThreeNodes::start().await;
    let (mut client, mut other) = (running.client().await, running.client().await);
    write_everywhere(&mut client, "HSET h a 1").await;
    write_to_two(&cluster, &mut client, "HSET h b 2").await;
    write_everywhere(&mut other, "HSET h c 3").await;
    client.say("HSET h d 4").await;
    assert_on_two(&mut client, "another field").await;
    write_everywhere(&mut other, "HSET h b 5").await;
    assert_eq!(client.say("WAIT 2 60000").await, ["2"]);
}

#[tokio::test]
async fn missed_writes_of_other_connections_do_not_delay_the_reply() {
    let (cluster, running) = ThreeNodes::start().await;
    let (mut client, mut other) = (running.client().await, running.client().await);
    write_everywhere(&mut client, "HSET h a 1").await;
    write_to_two(&cluster, &mut other, "HSET h b 2").await;
    assert_eq!(client.say("WAIT 2 60000").await, ["2"]);
}

#[tokio::test]
async fn elements_beyond_the_remembered_names_are_compared() {
    let (cluster, running) = ThreeNodes::start().await;
    let (mut client, mut other) = (running.client().await, running.client().await);
    let add = |prefix: &str| {
        let adds = (0..20).map(|at| format!("SADD s {prefix}{at:030000}"));
        Vec::from_iter(adds).join("\n")
    };
    write_everywhere(&mut other, "SADD s first").await;
    write_to_two(&cluster, &mut other, "SADD s unrelated").await;
    assert_on_two(&mut other, "one member").await;
    write_everywhere(&mut other, "SADD s second").await;
    write_everywhere(&mut client, &add("a")).await;
    client.say(&add("b")).await;
    write_to_two(&cluster, &mut client, "SADD s last").await;
    assert_on_two(&mut client, "the last of many members").await;
}

#[tokio::test]
async fn owners_that_agree_on_an_older_version_are_not_counted_with_a_low_w() {
    for (first, second, third) in [
        ("SET k 1", "SET k 2", "SET k 3"),
        ("HSET h f 1", "HSET h f 2", "HSET h f 3"),
    ] {
        let (cluster, running) = ThreeNodes::start().await;
        let mut client = running.client().await;
        write_everywhere(&mut client, &format!("RKV.USE w1\n{first}")).await;

        // Only the last node stores the write, and is then unreachable.
        let others = &cluster.disks[..2];
        others.iter().for_each(|it| it.set(Some(DiskFault::Error)));
        let reply = client.say(second).await;
        assert!(!reply[0].starts_with('-'), "{reply:?}");
        others.iter().for_each(|it| it.set(None));
        cluster.set_last_up(false);
        assert_eq!(client.say("WAIT 1 30").await, ["0"], "{second}");

        client.say(third).await;
        assert_eq!(client.say("WAIT 1 60000").await, ["1"], "{third}");
    }
}
