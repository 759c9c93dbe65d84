//! What a node serves and reports between its start and the end of its join.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rkv_client::Client;
use rkv_ct::processes::{
    Node, Processes, Reply, eventually, expect_all, set_all, use_production_timings,
};
use rkv_ct::transient::expect_once_served;
use serde_json::Value;

fn peer(node: &Node) -> String {
    format!("127.0.0.1:{}", node.peer)
}

pub(super) fn seeds(nodes: &[Node]) -> String {
    let peers: Vec<String> = nodes.iter().map(peer).collect();
    format!("cluster.seeds={}", peers.join(","))
}

/// Returns the status code and the body of a health check.
fn health(node: &Node, check: &str) -> Result<(u16, Value)> {
    let agent = ureq::Agent::config_builder()
        .timeout_global(Some(Duration::from_secs(10)))
        .http_status_as_error(false);
    let agent: ureq::Agent = agent.build().into();
    let url = format!("http://127.0.0.1:{}/health/{check}", node.http);
    let mut response = agent.get(&url).call()?;
    let body = serde_json::from_str(&response.body_mut().read_to_string()?)?;
    Ok((response.status().as_u16(), body))
}

pub(super) fn is_ready(node: &Node) -> bool {
    health(node, "ready").is_ok_and(|(code, _)| code == 200)
}

pub(super) fn call(node: &Node, database: &str, command: &str) -> Result<Reply> {
    let mut redis = node.redis()?;
    redis.call(&["SELECT", database])?;
    redis.call(&command.split(' ').collect::<Vec<_>>())
}

/// Starts a cluster in which `key` is `value` in databases 0 and 1.
fn cluster_with_key(nodes: usize) -> Result<Processes> {
    let cluster = Processes::cluster(nodes, "memory")?;
    for database in ["0", "1"] {
        let reply = call(&cluster.nodes[0], database, "SET key value")?;
        ensure!(reply.text() == "OK", "{reply:?}");
    }
    Ok(cluster)
}

pub(super) fn expect_no_service(node: &Node) -> Result<()> {
    let (code, ready) = health(node, "ready")?;
    ensure!(code == 503 && ready["reason"] == "joining", "{ready}");
    ensure!(health(node, "cluster")?.0 == 503);
    let commands = [
        "GET key",
        "SET key other",
        "DEL key",
        "EXISTS key",
        "MGET key other",
        "HGETALL hash",
        "HSET hash field value",
        "INCR counter",
        "TTL key",
        "DBSIZE",
        "SCAN 0",
        "KEYS *",
        "RANDOMKEY",
        "FLUSHDB",
        "FLUSHALL",
    ];
    for database in ["0", "1"] {
        for command in commands {
            let reply = call(node, database, command)?;
            let is_rejected = matches!(&reply, Reply::Error(text) if text.starts_with("LOADING"));
            ensure!(is_rejected, "{command} on database {database}: {reply:?}");
        }
    }
    ensure!(call(node, "0", "PING")?.text() == "PONG");
    for command in [
        "get key",
        "get --keyspace strong key",
        "put key other",
        "keyspace list",
        "keyspace create orders",
    ] {
        let (_, reply) = node.cli_raw(&command.split(' ').collect::<Vec<_>>())?;
        ensure!(reply["error"]["reason"] == "joining", "{command}: {reply}");
    }
    ensure!(node.cli(&["status"])?["awaits_join"] == true);
    ensure!(node.cli_raw(&["cluster", "status"])?.1["settled"] == false);
    Ok(())
}

/// Commits the join of `node`. From then on no read through it may miss the key.
pub(super) fn commit_and_read(member: &Node, node: &Node) -> Result<()> {
    // A node with seeds stages its join in the background.
    eventually("the join is staged", || {
        member
            .cli(&["cluster", "plan"])
            .is_ok_and(|it| !it["plan"].is_null())
    })?;
    member.cli(&["cluster", "commit"])?;
    for database in ["1", "0"] {
        let mut reply = Reply::Bulk(None);
        eventually("a read succeeds", || {
            let Ok(read) = call(node, database, "GET key") else {
                return false;
            };
            reply = read;
            !matches!(reply, Reply::Error(_))
        })?;
        ensure!(reply.text() == "value", "database {database}: {reply:?}");
    }
    eventually("the new member is ready", || is_ready(node))
}

#[test]
fn empty_node_with_seeds_serves_nothing_until_its_join_is_committed() -> Result<()> {
    let cluster = cluster_with_key(2)?;
    let directory = tempfile::tempdir()?;
    let mut third = cluster.on_folder("node3", directory.path().join("node3"))?;
    third.sets = vec![seeds(&cluster.nodes)];
    third.start()?;
    expect_no_service(&third)?;

    let runtime = tokio::runtime::Runtime::new()?;
    let builder = Client::builder().seeds([peer(&third)]);
    let client = runtime.block_on(builder.timeout(Duration::from_secs(2)).build());
    let error = client.err().context("a client took the node's own ring")?;
    ensure!(error.to_string().contains("joining"), "{error}");
    commit_and_read(&cluster.nodes[0], &third)
}

/// With two members, gossip shows no other node of the survivor's cluster.
#[test]
fn wiped_first_seed_does_not_bootstrap_another_cluster() -> Result<()> {
    let mut cluster = Processes::cluster(2, "memory")?;
    let seeds = seeds(&cluster.nodes);
    let first = &mut cluster.nodes[0];
    first.kill()?;
    first.wipe()?;
    first.sets = vec![seeds];
    first.start()?;
    expect_no_service(first)
}

#[test]
fn empty_node_serves_nothing_while_a_manual_join_is_staged() -> Result<()> {
    let cluster = cluster_with_key(2)?;
    let mut third = cluster.another("node3")?;
    let join = ["cluster", "join", &peer(&cluster.nodes[0])];
    third.cli(&join)?;
    expect_no_service(&third)?;
    third.stop()?;
    third.start()?;
    expect_no_service(&third)?;
    third.cli(&["cluster", "clear"])?;
    eventually("it serves after the join is withdrawn", || {
        is_ready(&third) && call(&third, "0", "GET key").is_ok_and(|it| it == Reply::Bulk(None))
    })?;
    third.cli(&join)?;
    commit_and_read(&cluster.nodes[0], &third)
}

const SECRET: [(&str, &str); 1] = [("RKV_CLUSTER__SECRET", "a secret of the cluster")];

#[test]
fn wiped_member_with_a_secret_that_starts_first_waits_for_its_join() -> Result<()> {
    let mut cluster = Processes::cluster_with(3, "fjall", &SECRET)?;
    for database in ["0", "1"] {
        expect_once_served("OK", || call(&cluster.nodes[0], database, "SET key value"))?;
    }
    cluster.settle()?;
    for node in &mut cluster.nodes {
        node.kill()?;
    }
    let (wiped, members) = cluster.nodes.split_first_mut().context("three nodes")?;
    wiped.wipe()?;
    for sets in [vec![], vec![seeds(std::slice::from_ref(wiped))], vec![]] {
        wiped.kill()?;
        wiped.sets = sets;
        wiped.start()?;
        expect_no_service(wiped)?;
    }
    let status = wiped.cli(&["status"])?.to_string();
    ensure!(status.contains("rkv cluster join MEMBER"), "{status}");

    for member in members.iter_mut() {
        member.start()?;
    }
    wiped.cli(&["cluster", "join", &peer(&members[0])])?;
    commit_and_read(&members[0], wiped)
}

#[test]
fn single_node_with_a_secret_needs_one_bootstrap() -> Result<()> {
    let mut cluster = Processes::start_with(1, "memory", "batch", &SECRET)?;
    let node = &mut cluster.nodes[0];
    expect_no_service(node)?;
    ensure!(node.cli(&["cluster", "bootstrap"])?["changed"] == true);
    ensure!(node.cli(&["status"])?["troubles"] == serde_json::json!([]));
    node.kill()?;
    node.start()?;
    ensure!(node.cli(&["status"])?["awaits_join"] != true);
    expect_once_served("OK", || call(node, "0", "SET key value"))
}

#[test]
fn nodes_with_data_keep_serving() -> Result<()> {
    let mut cluster = Processes::start(3, "fjall", "batch")?;
    call(&cluster.nodes[0], "0", "SET first value")?;
    call(&cluster.nodes[1], "0", "SET own value")?;
    call(&cluster.nodes[2], "1", "SET own value")?;
    let seeds = seeds(&cluster.nodes);
    for node in &mut cluster.nodes {
        node.stop()?;
        node.sets = vec![seeds.clone()];
    }
    cluster.nodes[0].start()?;
    eventually("the first seed is ready", || is_ready(&cluster.nodes[0]))?;
    ensure!(call(&cluster.nodes[0], "0", "SET key value")?.text() == "OK");
    cluster.nodes[1].start()?;
    cluster.nodes[2].start()?;
    eventually("the second node has staged its join", || {
        let status = cluster.nodes[1].cli(&["status"]).unwrap_or_default();
        status["joining"].is_string()
    })?;
    ensure!(call(&cluster.nodes[1], "0", "GET own")?.text() == "value");
    expect_once_served("value", || call(&cluster.nodes[2], "1", "GET own"))?;
    // A node is ready only once it has seen that its Raft replicas have caught up.
    eventually("all nodes are ready", || cluster.nodes.iter().all(is_ready))
}

/// Starts a node named `name` on the ports of `former`, which has stopped.
fn successor(cluster: &Processes, former: &Node, name: &str) -> Result<Node> {
    let mut node = cluster.on_folder(name, former.data().with_file_name(name))?;
    (node.redis, node.peer, node.http) = (former.redis, former.peer, former.http);
    node.start()?;
    Ok(node)
}

#[test]
fn new_node_joins_at_the_address_of_a_former_member() -> Result<()> {
    let mut cluster = Processes::cluster(3, "memory")?;
    let mut former = cluster.nodes.pop().context("three nodes")?;
    former.cli(&["cluster", "leave"])?;
    cluster.nodes[0].cli(&["cluster", "commit"])?;
    eventually("the node has left", || former.ended().is_some())?;
    let node = successor(&cluster, &former, "other")?;
    // This member forwards the request, so the claimant knows only the address.
    node.cli(&["cluster", "join", &peer(&cluster.nodes[1])])?;
    cluster.nodes[0].cli(&["cluster", "commit"])?;
    cluster.settle()?;
    let status = cluster.nodes[0].cli(&["cluster", "status"])?;
    ensure!(status["unreachable"] == serde_json::json!([]), "{status}");
    Ok(())
}

#[test]
fn new_node_replaces_a_dead_member_at_its_address() -> Result<()> {
    use_production_timings();
    let mut cluster = Processes::cluster(3, "memory")?;
    set_all(&mut cluster.nodes[0].redis()?, keys(100))?;
    let mut dead = cluster.nodes.pop().context("three nodes")?;
    dead.kill()?;
    let node = successor(&cluster, &dead, "other")?;
    let first = &cluster.nodes[0];
    node.cli(&["cluster", "join", &peer(first)])?;
    first.cli(&["cluster", "replace", "node3", "other", "--force"])?;
    first.cli(&["cluster", "commit"])?;
    cluster.settle()?;
    ensure!(entries(&node)? == 100);
    expect_all(&mut node.redis()?, keys(100))
}

fn keys(count: usize) -> impl Iterator<Item = (String, String)> {
    (0..count).map(|index| (format!("key{index}"), format!("{index:0100}")))
}

fn entries(node: &Node) -> Result<usize> {
    let metrics = node.metrics()?;
    let mut lines = metrics.lines();
    let entries = lines.find_map(|line| line.strip_prefix("rkv_copies_entries "));
    Ok(entries.context("a count of entries")?.parse()?)
}

#[test]
fn readiness_and_cluster_wait_cover_the_rebuild_of_a_wiped_node() -> Result<()> {
    use_production_timings();
    const KEYS: usize = 2_000;
    // Slow gossip widens the gap in which the members still suspect the node that has rejoined.
    let slow = [
        ("RKV_TRANSFERS__BYTES_PER_S", "100000"),
        ("RKV_CLUSTER__GOSSIP_INTERVAL_MS", "300"),
    ];
    let mut cluster = Processes::cluster_with(3, "memory", &slow)?;
    set_all(&mut cluster.nodes[0].redis()?, keys(KEYS))?;
    let mut wiped = cluster.nodes.pop().context("three nodes")?;
    wiped.kill()?;
    wiped.wipe()?;
    wiped.start()?;
    wiped.cli(&["cluster", "join", &peer(&cluster.nodes[0])])?;
    cluster.nodes[0].cli(&["cluster", "commit"])?;
    let (when_settled, when_ready) = std::thread::scope(|scope| {
        let ready = scope.spawn(|| {
            eventually("the node is ready", || is_ready(&wiped))?;
            entries(&wiped)
        });
        let settled = cluster.settle().and_then(|()| entries(&wiped));
        (settled, ready.join().expect("the thread does not panic"))
    });
    let counts = (when_settled?, when_ready?);
    ensure!(
        counts == (KEYS, KEYS),
        "entries when settled and when ready: {counts:?}"
    );
    Ok(())
}

#[test]
fn join_waits_for_a_stalled_member() -> Result<()> {
    use_production_timings();
    let cluster = Processes::cluster(3, "memory")?;
    let (member, joiner) = (&cluster.nodes[1], cluster.another("node4")?);
    member.pause()?;
    std::thread::scope(|scope| {
        let join = scope.spawn(|| joiner.cli(&["cluster", "join", &peer(member)]));
        // The length of the stall, which exceeds the timeout of a handshake.
        std::thread::sleep(std::time::Duration::from_secs(3));
        member.resume()?;
        join.join().expect("the command does not panic")
    })?;
    cluster.nodes[0].cli(&["cluster", "commit"])?;
    cluster.settle()?;
    eventually("the new member is ready", || is_ready(&joiner))
}

#[test]
fn commit_waits_for_a_suspected_joiner() -> Result<()> {
    use_production_timings();
    let cluster = Processes::start(2, "memory", "batch")?;
    let (member, joiner) = (&cluster.nodes[0], &cluster.nodes[1]);
    joiner.cli(&["cluster", "join", &peer(member)])?;
    let is_logged = |text| std::fs::read_to_string(member.log()).is_ok_and(|it| it.contains(text));
    eventually("gossip from the joiner", || is_logged("peer is up"))?;
    joiner.pause()?;
    eventually("a suspicion", || is_logged("seems to be down"))?;
    std::thread::scope(|scope| {
        let commit = scope.spawn(|| member.cli(&["cluster", "commit"]));
        // The rest of the stall.
        std::thread::sleep(std::time::Duration::from_secs(1));
        joiner.resume()?;
        commit.join().expect("the command does not panic")
    })?;
    cluster.settle()
}
