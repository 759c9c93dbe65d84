//! The order of Pub/Sub messages and the subscriber counts on three standalone nodes.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rkv_ct::processes::{Redis, eventually, use_production_timings};
use rkv_ct::sentinel::SentinelCluster;

use super::messages::texts;
use super::quorum_requests::suspects;

const COUNT_AND_PUBLISH: &str = "return redis.call('publish', 'news', redis.call('incr', 'n'))";

fn subscribe(cluster: &SentinelCluster, node: usize, command: &[&str]) -> Result<Redis> {
    let mut redis = cluster.processes.nodes[node].redis()?;
    ensure!(texts(&redis.call(command)?)[1] == command[1]);
    Ok(redis)
}

fn next_payload(subscriber: &mut Redis) -> Result<String> {
    Ok(texts(&subscriber.reply()?).pop().unwrap_or_default())
}

/// Waits until the leader of database 0 counts the subscribers of every node, and returns it.
fn await_counts(cluster: &SentinelCluster) -> Result<usize> {
    let leader = cluster.leading_master(0)?;
    let mut redis = cluster.processes.nodes[leader].redis()?;
    let probes = (0..3).map(|node| subscribe(cluster, node, &["SUBSCRIBE", "probe"]));
    let _probes = probes.collect::<Result<Vec<_>>>()?;
    eventually("a script counts three subscribers", || {
        let count = redis.call(&["EVAL", "return redis.call('publish', 'probe', '')", "0"]);
        count.is_ok_and(|it| it.text() == "3")
    })?;
    Ok(leader)
}

#[test]
fn messages_of_concurrent_scripts_arrive_in_commit_order() -> Result<()> {
    let cluster = &SentinelCluster::start()?;
    cluster.leading_master(0)?;
    let subscribers = (0..3).map(|node| subscribe(cluster, node, &["SUBSCRIBE", "news"]));
    let mut subscribers = subscribers.collect::<Result<Vec<_>>>()?;
    thread::scope(|scope| {
        let publish = |client: usize| {
            let node = &cluster.processes.nodes[client % 3];
            scope.spawn(move || {
                let mut redis = node.redis()?;
                (0..100).try_for_each(|_| redis.call(&["EVAL", COUNT_AND_PUBLISH, "0"]).map(drop))
            })
        };
        let clients = Vec::from_iter((0..6).map(publish));
        clients.into_iter().try_for_each(|it| it.join().unwrap())
    })?;
    for subscriber in &mut subscribers {
        for expected in 1..=600 {
            let payload = next_payload(subscriber)?;
            ensure!(payload == expected.to_string(), "{payload} as {expected}");
        }
    }
    Ok(())
}

#[test]
fn events_and_messages_keep_the_order_of_their_commands() -> Result<()> {
    let cluster = &SentinelCluster::start()?;
    let leader = await_counts(cluster)?;
    let nodes = &cluster.processes.nodes;
    let mut on_leader = nodes[leader].redis()?;
    on_leader.call(&["CONFIG", "SET", "notify-keyspace-events", "K$"])?;
    let mut subscriber = subscribe(cluster, (leader + 1) % 3, &["PSUBSCRIBE", "*"])?;
    let mut redis = nodes[(leader + 2) % 3].redis()?;
    let script = "redis.call('publish', 'c', 'a') redis.call('append', 'k', 'x') \
                      redis.call('publish', 'c', 'b')";
    // Every replica that the script's entry reaches has also received the setting.
    eventually("the setting has spread", || {
        let has_it = |redis: &mut Redis| {
            let setting = redis.call(&["CONFIG", "GET", "notify-keyspace-events"]);
            setting.is_ok_and(|it| texts(&it)[1].contains('K'))
        };
        (nodes.iter()).all(|it| it.redis().is_ok_and(|mut it| has_it(&mut it)))
    })?;
    for _ in 0..50 {
        let commands = [
            vec!["PUBLISH", "c", "first"],
            vec!["MULTI"],
            vec!["SET", "k", "v"],
            vec!["EVAL", script, "0"],
            vec!["EXEC"],
        ];
        redis.pipeline(&commands.map(|it| it.into_iter().map(String::from).collect()))?;
        redis.call(&["PUBLISH", "c", "last"])?;
        for expected in ["first", "set", "a", "append", "b", "last"] {
            let payload = next_payload(&mut subscriber)?;
            ensure!(payload == expected, "{payload} instead of {expected}");
        }
    }
    Ok(())
}

#[test]
fn first_subscriber_does_not_receive_the_events_of_earlier_writes() -> Result<()> {
    const WRITE_MANY: &str = "for _ = 1, 1000 do redis.call('set', 'earlier', '') end";
    let cluster = &SentinelCluster::start()?;
    let leader = await_counts(cluster)?;
    let follower = &cluster.processes.nodes[(leader + 1) % 3];
    let mut redis = cluster.processes.nodes[leader].redis()?;
    redis.call(&["CONFIG", "SET", "notify-keyspace-events", "E$"])?;
    eventually("the probes have unsubscribed", || {
        let count = redis.call(&["EVAL", "return redis.call('publish', 'probe', '')", "0"]);
        count.is_ok_and(|it| it.text() == "0")
    })?;
    let mut subscriber = follower.redis()?;
    for round in 0..10 {
        subscriber.call(&["UNSUBSCRIBE"])?;
        // The follower resumes with both the events and the subscription in its sockets.
        follower.pause()?;
        redis.call(&["EVAL", WRITE_MANY, "0"])?;
        subscriber.send(&["SUBSCRIBE", "__keyevent@0__:set"])?;
        follower.resume()?;
        ensure!(texts(&subscriber.reply()?)[0] == "subscribe");
        redis.call(&["SET", "later", ""])?;
        let key = next_payload(&mut subscriber)?;
        ensure!(key == "later", "round {round}: an event for {key}");
    }
    Ok(())
}

#[test]
fn script_counts_the_subscribers_of_all_nodes() -> Result<()> {
    let cluster = &mut SentinelCluster::start()?;
    let leader = await_counts(cluster)?;
    let mut redis = cluster.processes.nodes[leader].redis()?;
    let mut count = || anyhow::Ok(redis.call(&["EVAL", COUNT_AND_PUBLISH, "0"])?.text());
    ensure!(count()? == "0");
    let [one, other] = [(leader + 1) % 3, (leader + 2) % 3];
    let _local = subscribe(cluster, leader, &["SUBSCRIBE", "news"])?;
    let _sharded = subscribe(cluster, one, &["SSUBSCRIBE", "news"])?;
    let _by_pattern = subscribe(cluster, one, &["PSUBSCRIBE", "n*"])?;
    let closed = subscribe(cluster, other, &["SUBSCRIBE", "news"])?;
    ensure!(count()? == "3");

    drop(closed);
    eventually("a closed connection does not count", || {
        count().is_ok_and(|it| it == "2")
    })?;
    cluster.processes.nodes[one].kill()?;
    cluster.processes.nodes[one].start()?;
    eventually("the subscribers of an earlier boot do not count", || {
        count().is_ok_and(|it| it == "1")
    })
}

#[test]
fn hung_node_with_a_subscriber_does_not_delay_every_message() -> Result<()> {
    use_production_timings();
    let cluster = SentinelCluster::start()?;
    let leader = await_counts(&cluster)?;
    let hung = (leader + 1) % 3;
    let mut subscriber = subscribe(&cluster, hung, &["SUBSCRIBE", "news"])?;
    let mut redis = cluster.processes.nodes[leader].redis()?;
    cluster.processes.nodes[hung].pause()?;
    let mut prompt = 0;
    for _ in 0..5 {
        let start = Instant::now();
        ensure!(redis.call(&["EVAL", COUNT_AND_PUBLISH, "0"])?.text() != "");
        prompt += usize::from(start.elapsed() < Duration::from_millis(500));
    }
    cluster.processes.nodes[hung].resume()?;
    ensure!(prompt > 0, "every script waited for the hung node");
    ensure!(next_payload(&mut subscriber)? == "1");
    Ok(())
}

#[test]
fn suspected_node_receives_messages_and_script_flushes_while_it_is_connected() -> Result<()> {
    // Gossip suspects the paused node long before its connections time out.
    let cluster = SentinelCluster::start_with(|node| {
        node.sets.push("cluster.gossip_interval_ms=50".to_owned());
        Ok(())
    })?;
    await_counts(&cluster)?;
    let nodes = &cluster.processes.nodes;

    let leader = cluster.leading_master(0)?;
    let paused = (leader + 1) % 3;
    let mut subscriber = subscribe(&cluster, paused, &["SUBSCRIBE", "news"])?;
    let mut redis = nodes[leader].redis()?;
    let digest = redis.call(&["SCRIPT", "LOAD", "return 1"])?.text();
    nodes[paused].pause()?;
    eventually("the paused node is suspected", || {
        suspects(&nodes[leader], &nodes[paused])
    })?;
    redis.call(&["PUBLISH", "news", "plain"])?;
    redis.call(&["EVAL", "redis.call('publish', 'news', 'scripted')", "0"])?;
    let flush = redis.call(&["SCRIPT", "FLUSH"])?;
    nodes[paused].resume()?;

    ensure!(flush.text() == "OK", "{flush:?}");
    ensure!(next_payload(&mut subscriber)? == "plain");
    ensure!(next_payload(&mut subscriber)? == "scripted");
    eventually("the script is gone", || {
        let exists = nodes[paused]
            .redis()
            .and_then(|mut it| it.call(&["SCRIPT", "EXISTS", &digest]));
        exists.is_ok_and(|it| texts(&it) == ["0"])
    })
}

#[test]
fn killed_subscriber_is_not_counted() -> Result<()> {
    let cluster = &SentinelCluster::start()?;
    let leader = await_counts(cluster)?;
    let mut redis = cluster.processes.nodes[leader].redis()?;
    let commands = [
        &["CLIENT", "KILL", "TYPE", "pubsub"][..],
        &["EVAL", COUNT_AND_PUBLISH, "0"],
    ];
    let commands = commands.map(|it| Vec::from_iter(it.iter().map(ToString::to_string)));
    // Many subscriptions make the connection slow to close.
    let channels = Vec::from_iter((0..20_000).map(|number| format!("channel{number}")));
    let mut subscription = vec!["SUBSCRIBE", "news"];
    subscription.extend(channels.iter().map(String::as_str));
    for round in 0..3 {
        let _subscriber = subscribe(cluster, round, &subscription)?;
        let replies = redis.pipeline(&commands)?;
        ensure!(replies[1].text() == "0", "round {round}: {replies:?}");
    }
    Ok(())
}
