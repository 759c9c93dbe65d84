//! How Redis clients find the right node: through Sentinel, a proxy, or the slot map.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::Signal;
use rkv_ct::firewall::Firewall;
use rkv_ct::processes::{Node, Processes, Redis, Reply, eventually, use_production_timings};
use rkv_ct::sentinel::{MASTER_NAME, SentinelCluster};

fn items(reply: Reply) -> Result<Vec<Reply>> {
    match reply {
        Reply::Array(items) => Ok(items),
        other => bail!("{other:?} is not an array"),
    }
}

fn subscribe(cluster: &SentinelCluster, node: usize) -> Result<Redis> {
    let mut subscriber = Redis::connect(cluster.ports[node])?;
    subscriber.call(&["PSUBSCRIBE", "+s[dw]*"])?;
    Ok(subscriber)
}

/// Reads the events that announce a switch away from `from`, and returns the new master.
fn expect_switch(cluster: &SentinelCluster, subscriber: &mut Redis, from: usize) -> Result<usize> {
    let nodes = &cluster.processes.nodes;
    let address = |node: &Node| format!("127.0.0.1 {}", node.redis);
    let mut event = || -> Result<String> {
        let message = items(subscriber.reply()?)?;
        Ok(format!("{} {}", message[2].text(), message[3].text()))
    };
    let old = format!("{MASTER_NAME} {}", address(&nodes[from]));
    let down = event()?;
    ensure!(down == format!("+sdown master {old}"), "{down}");
    let switch = event()?;
    let is_new = |node: &Node| switch == format!("+switch-master {old} {}", address(node));
    nodes.iter().position(is_new).context(switch)
}

/// The check of a typical HAProxy configuration.
fn passes_proxy_check(node: &Node) -> bool {
    let check = || -> Result<bool> {
        let mut redis = node.redis()?;
        Ok(redis.call(&["PING"])?.text() == "PONG"
            && (redis.call(&["INFO", "replication"])?.text()).contains("role:master"))
    };
    check().unwrap_or(false)
}

fn is_ready(node: &Node) -> bool {
    let url = format!("http://127.0.0.1:{}/health/ready", node.http);
    ureq::get(url).call().is_ok()
}

fn others(node: usize) -> [usize; 2] {
    [(node + 1) % 3, (node + 2) % 3]
}

#[test]
fn master_moves_on_request_on_partition_and_before_a_stop() -> Result<()> {
    use_production_timings();
    let mut cluster = SentinelCluster::start()?;
    ensure!(
        cluster.agreed_master(&[0, 1, 2])? == 0,
        "before database 0 exists"
    );
    let master = cluster.leading_master(1)?;
    let [follower, _] = others(master);
    let mut sentinel = Redis::connect(cluster.ports[follower])?;
    eventually("two other Sentinels", || {
        let listed = sentinel.call(&["SENTINEL", "SENTINELS", MASTER_NAME]);
        listed.and_then(items).is_ok_and(|it| it.len() == 2)
    })?;

    let mut before_switch = Instant::now();
    let mut subscriber = subscribe(&cluster, follower)?;
    sentinel.send(&["SENTINEL", "FAILOVER", MASTER_NAME])?;
    eventually("another master", || {
        let now = Instant::now();
        let is_unchanged = cluster.master_according_to(follower) == Some(master);
        if is_unchanged {
            before_switch = now;
        }
        !is_unchanged
    })
    .with_context(|| format!("SENTINEL FAILOVER returned {:?}", sentinel.reply()))?;
    ensure!(expect_switch(&cluster, &mut subscriber, master)? != master);
    // Waiting clients must have their answers before the event. Load only lengthens the delay.
    let delay = before_switch.elapsed();
    ensure!(delay >= Duration::from_millis(250), "{delay:?}");
    let reply = sentinel.reply()?;
    ensure!(reply.text() == "OK", "{reply:?}");

    let master = cluster.leading_master(0)?;
    let node = &cluster.processes.nodes[master];
    let mut subscriber = subscribe(&cluster, others(master)[0])?;
    let (mut idle, mut worker) = (node.redis()?, node.redis()?);
    let mut stranded_subscriber = subscribe(&cluster, master)?;
    idle.call(&["PING"])?;
    worker.send(&["BLPOP", "jobs", "0"])?;
    cluster.set_isolated(master, true)?;
    expect_switch(&cluster, &mut subscriber, master)?;
    cluster.agreed_master(&others(master))?;
    for client in [&mut idle, &mut worker, &mut stranded_subscriber] {
        let reply = client.reply();
        let is_closed = |error: &anyhow::Error| error.to_string().contains("closed");
        ensure!(reply.as_ref().is_err_and(is_closed), "{reply:?}");
    }
    ensure!(!passes_proxy_check(node) && !is_ready(node));
    ensure!(cluster.master_according_to(master).is_none());
    let error = node.redis()?.reply()?.text();
    ensure!(error.starts_with("LOADING "), "{error}");
    cluster.set_isolated(master, false)?;
    eventually("the node to serve again", || {
        passes_proxy_check(node) && is_ready(node)
    })?;

    // The stopping node's own subscribers learn of its successor.
    let master = cluster.leading_master(0)?;
    let mut subscriber = subscribe(&cluster, master)?;
    ensure!(cluster.processes.nodes[master].stop()?.success());
    ensure!(expect_switch(&cluster, &mut subscriber, master)? != master);
    cluster.agreed_master(&others(master)).map(drop)
}

/// The Sentinel of the stopping node lags behind the election, and may still name that node.
#[test]
fn master_that_stops_just_after_an_election_leaves_the_winner_in_place() -> Result<()> {
    let mut cluster = SentinelCluster::start()?;
    let mut successor = 0;
    for _ in 0..3 {
        let master = cluster.leading_master(successor)?;
        [successor, _] = others(master);
        let nodes = &mut cluster.processes.nodes;
        let name = nodes[successor].name.clone();
        let elected = nodes[successor].cli(&["raft", "elect", "redis-0", &name])?;
        ensure!(nodes[master].stop()?.success());

        let status = nodes[successor].cli(&["raft", "status", "redis-0"])?;
        let (before, after) = (&elected["groups"][0], &status["groups"][0]);
        ensure!(after["leader"] == before["leader"], "{status}");
        ensure!(
            after["term"].is_u64() && after["term"] == before["term"],
            "{status}"
        );
        nodes[master].start()?;
    }
    Ok(())
}

#[test]
fn master_does_not_wait_for_a_successor_when_all_nodes_stop() -> Result<()> {
    let mut cluster = SentinelCluster::start()?;
    let master = cluster.leading_master(0)?;
    let nodes = &mut cluster.processes.nodes;
    for node in [master].into_iter().chain(others(master)) {
        nodes[node].signal(Signal::SIGTERM)?;
    }
    for node in nodes {
        eventually("the node to exit", || node.ended().is_some())?;
        ensure!(node.ended().is_some_and(|status| status.success()));
        let log = std::fs::read_to_string(node.log())?;
        ensure!(!log.contains("failed to hand over"), "{log}");
    }
    Ok(())
}

#[test]
fn master_whose_peer_port_is_blocked_is_neither_ready_nor_named() -> Result<()> {
    use_production_timings();
    let mut firewalls = Vec::new();
    let cluster = SentinelCluster::start_with(|node| {
        let firewall = Firewall::before(node.peer)?;
        // A node keeps the connection of its join, so that must pass through the relay too.
        node.sets.extend([
            format!("listen.peer={}", node.peer_address()),
            format!("advertise.peer={}", firewall.address),
        ]);
        node.peer = firewall.address.port();
        firewalls.push(firewall);
        Ok(())
    })?;
    let master = cluster.leading_master(0)?;
    let nodes = &cluster.processes.nodes;
    nodes[master].plan_fault();
    firewalls[master].drop_tcp(true);
    eventually("the master to be unready", || !is_ready(&nodes[master]))?;
    eventually("the master to give up its role", || {
        cluster.master_according_to(master).is_none() && !passes_proxy_check(&nodes[master])
    })?;
    for node in others(master) {
        eventually("a master that serves", || {
            let named = cluster.master_according_to(node).filter(|it| *it != master);
            let write = |named: usize| nodes[named].redis()?.call(&["SET", "k", "v"]);
            named.is_some_and(|it| write(it).is_ok_and(|reply| reply.text() == "OK"))
        })?;
        eventually("the others to be ready", || is_ready(&nodes[node]))?;
    }
    firewalls[master].drop_tcp(false);
    eventually("the node to serve again", || {
        passes_proxy_check(&nodes[master]) && is_ready(&nodes[master])
    })
}

#[test]
fn node_starts_without_a_sentinel_if_the_default_port_is_taken() -> Result<()> {
    let cluster = Processes::start(0, "memory", "batch")?;
    let mut node = cluster.unstarted("node1")?;
    let default_address = |node: &Node| format!("127.0.0.1:{}", node.redis + 20_000);
    let taken = loop {
        match std::net::TcpListener::bind(default_address(&node)) {
            Ok(listener) => break listener,
            Err(_) => node.move_away()?,
        }
    };
    let address = taken.local_addr()?;
    node.sets = vec!["redis.mode=standalone".to_owned()];
    node.start()?;
    node.kill()?;
    node.sets.push(format!("listen.sentinel={address}"));
    let error = node.start().err().context("it started")?.to_string();
    ensure!(error.contains("listen.sentinel"), "{error}");
    Ok(())
}

/// Returns the first slot and the master's port of each range in the node's slot map.
fn slot_map(node: &Node, keyspace: &str) -> Result<Vec<(String, String)>> {
    let mut redis = node.redis()?;
    redis.call(&["RKV.USE", keyspace])?;
    let range = |range| {
        let range = items(range)?;
        Ok((range[0].text(), items(range[2].clone())?[1].text()))
    };
    let ranges = items(redis.call(&["CLUSTER", "SLOTS"])?)?;
    ranges.into_iter().map(range).collect()
}

#[test]
fn slot_map_of_a_strong_keyspace_names_its_leader_on_every_node() -> Result<()> {
    // One of four nodes has no replica.
    let cluster = Processes::cluster(4, "memory")?;
    let nodes = &cluster.nodes;
    ensure!(
        slot_map(&nodes[0], "strong")?.len() == 1,
        "before it exists"
    );
    ensure!(slot_map(&nodes[0], "default")?.len() == 16);
    let mut redis = nodes[0].database(1)?;
    ensure!(redis.call(&["SET", "key", "1"])?.text() == "OK");
    cluster.settle()?;
    for _ in 0..2 {
        nodes[0].cli(&["raft", "elect", "strong"])?;
        eventually("all slot maps to name the leader", || {
            let keyspace = nodes[0].cli(&["keyspace", "show", "strong"]);
            let shard = &keyspace.unwrap_or_default()["shards"][0];
            let leader = nodes.iter().find(|it| shard["leader"] == it.name);
            let expected = leader.map(|it| vec![("0".to_owned(), it.redis.to_string())]);
            leader.is_some()
                && nodes
                    .iter()
                    .all(|it| slot_map(it, "strong").ok() == expected)
        })?;
    }
    Ok(())
}
