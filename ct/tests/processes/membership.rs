//! Membership changes on real nodes: weight, zone, replacement, a lost disk and a lost majority.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{
    Node, Processes, Reply, entries, eventually, expect_all, expect_equal_copies, set_all,
};
use serde_json::Value;

/// A counter in database 1, which every node must serve at all times.
#[derive(Default)]
struct Visits(i64);

impl Visits {
    fn count(&mut self, node: &Node) -> Result<()> {
        let mut redis = node.database(1)?;
        self.0 += 1;
        let counted = redis.call(&["INCR", "visits"])?;
        let name = &node.name;
        ensure!(
            counted == Reply::Integer(self.0),
            "{name}: {counted:?}, not {}",
            self.0
        );
        Ok(())
    }

    fn count_all(&mut self, cluster: &Processes) -> Result<()> {
        let mut nodes = cluster.nodes.iter();
        nodes.try_for_each(|node| self.count(node))
    }
}

/// Returns whether the node has a replica of database 1.
fn has_visits(node: &Node) -> bool {
    let info = || node.redis()?.call(&["INFO", "cluster"]);
    info().is_ok_and(|info| info.text().contains("strong_replicas:1"))
}

fn peer(node: &Node) -> String {
    format!("127.0.0.1:{}", node.peer)
}

/// Commits the staged plan, waits until the cluster has settled, and returns the plan.
fn commit(cluster: &Processes) -> Result<Value> {
    let plan = cluster.nodes[0].cli(&["cluster", "plan"])?;
    let id = plan["plan"].as_str().context("no plan is staged")?;
    cluster.nodes[0].cli(&["cluster", "commit", "--plan", id])?;
    cluster.settle()?;
    Ok(plan)
}

fn staged(cluster: &Processes, args: &[&str]) -> Result<Value> {
    cluster.nodes[0].cli(&[&["cluster"], args].concat())?;
    commit(cluster)
}

/// Returns the entry of `name` in `rkv cluster members`.
fn member(cluster: &Processes, name: &str) -> Result<Value> {
    let shown = cluster.nodes[0].cli(&["cluster", "members"])?;
    let all = shown["members"].as_array().cloned().unwrap_or_default();
    let mut named = all.into_iter().filter(|member| member["name"] == name);
    named.next().with_context(|| format!("{name} is a member"))
}

fn replica_count(cluster: &Processes, name: &str) -> Result<u64> {
    let member = member(cluster, name)?;
    member["vnodes"].as_u64().context("no replica count")
}

fn replica_sets(cluster: &Processes) -> Result<Vec<BTreeSet<String>>> {
    let ring = cluster.nodes[0].cli(&["cluster", "ring"])?;
    Ok(serde_json::from_value(ring["owners"].clone())?)
}

fn expect_clean_exit(node: &mut Node) -> Result<()> {
    let mut exit_status = None;
    eventually("the node exits by itself", || {
        exit_status = node.ended();
        exit_status.is_some()
    })?;
    let exit_status = exit_status.context("the node did not exit")?;
    ensure!(
        exit_status.success(),
        "{} exited with {exit_status}",
        node.name
    );
    Ok(())
}

fn wait_until_down(cluster: &Processes, name: &str) -> Result<()> {
    eventually("the node is detected as down", || {
        member(cluster, name).is_ok_and(|member| member["reachable"] == false)
    })
}

#[test]
fn every_membership_change_follows_its_plan_and_keeps_all_keys() -> Result<()> {
    let mut cluster = Processes::cluster(4, "fjall")?;
    set_all(&mut cluster.nodes[0].redis()?, entries(0..400))?;
    let mut visits = Visits::default();
    visits.count_all(&cluster)?;

    staged(&cluster, &["weight", "node1", "2"])?;
    ensure!(
        replica_count(&cluster, "node1")? == 16,
        "expected a replica of every partition"
    );
    staged(&cluster, &["weight", "node1", "1"])?;
    ensure!(
        replica_count(&cluster, "node1")? == 12,
        "expected a quarter of the replicas"
    );

    for (node, zone) in [
        ("node1", "a"),
        ("node2", "a"),
        ("node3", "b"),
        ("node4", "b"),
    ] {
        cluster.nodes[0].cli(&["cluster", "zone", node, zone])?;
    }
    let warnings = commit(&cluster)?["warnings"].to_string();
    ensure!(
        warnings.contains("share a zone"),
        "three in two zones: {warnings}"
    );
    let zone_a = BTreeSet::from(["node1".to_owned(), "node2".to_owned()]);
    for replicas in replica_sets(&cluster)? {
        let in_a = replicas.intersection(&zone_a).count();
        ensure!(
            replicas.len() == 3 && (1..=2).contains(&in_a),
            "{replicas:?}"
        );
    }

    // node5 takes over the replicas of node4, which then exits.
    let before = replica_sets(&cluster)?;
    let fifth = cluster.another("node5")?;
    fifth.cli(&["cluster", "join", &peer(&cluster.nodes[0])])?;
    cluster.nodes[0].cli(&["cluster", "zone", "node5", "b"])?;
    staged(&cluster, &["replace", "node4", "node5"])?;
    let renamed = |replicas: &BTreeSet<String>| -> BTreeSet<String> {
        replicas.iter().map(|name| name.replace('4', "5")).collect()
    };
    let expected: Vec<_> = before.iter().map(renamed).collect();
    ensure!(
        replica_sets(&cluster)? == expected,
        "other replicas have moved too"
    );
    expect_clean_exit(&mut cluster.nodes[3])?;
    cluster.nodes[3] = fifth;
    visits.count_all(&cluster)?;

    // The node rejoins under its name with an empty disk, and keeps its replica positions.
    cluster.nodes[3].kill()?;
    cluster.nodes[3].wipe()?;
    cluster.nodes[3].start()?;
    cluster.nodes[3].cli(&["cluster", "join", &peer(&cluster.nodes[0])])?;
    commit(&cluster)?;
    visits.count_all(&cluster)?;
    ensure!(
        replica_sets(&cluster)? == expected,
        "replica positions have changed"
    );
    expect_all(&mut cluster.nodes[3].redis()?, entries(0..400))?;

    // The node is lost permanently, and its replacement is rebuilt from the remaining replicas.
    cluster.nodes[3].kill()?;
    wait_until_down(&cluster, "node5")?;
    let sixth = cluster.another("node6")?;
    sixth.cli(&["cluster", "join", &peer(&cluster.nodes[0])])?;
    staged(&cluster, &["replace", "node5", "node6", "--force"])?;
    cluster.nodes[3] = sixth;
    ensure!(
        replica_count(&cluster, "node6")? == 12,
        "the replacement is not in its predecessor's zone"
    );
    visits.count_all(&cluster)?;
    expect_all(&mut cluster.nodes[3].redis()?, entries(0..400))?;

    // The node is lost permanently and is not replaced.
    cluster.nodes[3].kill()?;
    wait_until_down(&cluster, "node6")?;
    staged(&cluster, &["remove", "node6"])?;
    ensure!(
        replica_count(&cluster, "node1")? == 16,
        "each of three nodes must have every partition"
    );
    cluster.nodes.truncate(3);
    visits.count_all(&cluster)?;
    ensure!(
        cluster.nodes.iter().all(has_visits),
        "each node must have a replica of database 1"
    );
    let mut redis = cluster.nodes[1].redis()?;
    expect_all(&mut redis, entries(0..400))?;
    for i in (0..400).step_by(40) {
        expect_equal_copies(&mut redis, &format!("key{i}"))?;
    }
    Ok(())
}

#[test]
fn wiped_member_rejoins_before_gossip_has_detected_its_failure() -> Result<()> {
    let mut cluster = Processes::cluster(3, "fjall")?;
    set_all(&mut cluster.nodes[0].redis()?, entries(0..100))?;
    // The peers are paused during the restart, so that none of their connections is refused.
    let (wiped, peers) = cluster.nodes.split_last_mut().context("no nodes")?;
    peers.iter().try_for_each(Node::pause)?;
    wiped.kill()?;
    wiped.wipe()?;
    wiped.start()?;
    peers.iter().try_for_each(Node::resume)?;

    wiped.cli(&["cluster", "join", &peer(&peers[0])])?;
    commit(&cluster)?;
    expect_all(&mut cluster.nodes[2].redis()?, entries(0..100))
}

#[test]
fn cancel_stops_transfers_in_progress_and_keeps_all_keys() -> Result<()> {
    let slow = [("RKV_TRANSFERS__BYTES_PER_S", "20000")];
    let mut cluster = Processes::start_with(3, "fjall", "batch", &slow)?;
    let third = cluster.nodes.pop().context("three were started")?;
    cluster.join()?;
    set_all(&mut cluster.nodes[0].redis()?, entries(0..4_000))?;
    let before = replica_sets(&cluster)?;
    third.cli(&["cluster", "join", &peer(&cluster.nodes[0])])?;
    cluster.nodes[0].cli(&["cluster", "commit"])?;
    eventually("a transfer is in progress", || {
        let status = cluster.nodes[0].cli(&["cluster", "status"]);
        status.unwrap_or_default()["transfers_active"].as_u64() > Some(0)
    })?;
    cluster.nodes[0].cli(&["cluster", "cancel"])?;
    let begun = Instant::now();
    cluster.settle()?;
    ensure!(
        begun.elapsed() < Duration::from_secs(20),
        "the transfers continued"
    );
    let moved = replica_sets(&cluster)?
        .iter()
        .zip(&before)
        .filter(|(now, then)| now != then)
        .count();
    ensure!(moved < 16, "all transfers completed before the cancel");
    for node in [&cluster.nodes[0], &cluster.nodes[1], &third] {
        expect_all(&mut node.redis()?, entries(0..4_000))?;
    }
    Ok(())
}

/// Verifies that recovery requires the operator to accept the data loss, and that the data of lost
/// nodes is merged if they return.
#[test]
fn cluster_recovers_from_a_lost_majority() -> Result<()> {
    let mut cluster = Processes::cluster(5, "fjall")?;
    let mut visits = Visits::default();
    visits.count_all(&cluster)?;
    cluster.settle()?;
    set_all(&mut cluster.nodes[0].redis()?, entries(0..400))?;
    // Only one of the three replicas of database 1 survives.
    cluster.nodes.sort_by_key(|node| !has_visits(node));
    cluster.nodes.swap(1, 3);
    let names: Vec<String> = cluster.nodes.iter().map(|node| node.name.clone()).collect();
    for lost in &mut cluster.nodes[2..5] {
        lost.kill()?;
    }
    for lost in &names[2..] {
        wait_until_down(&cluster, lost)?;
    }
    let lost = names[2..].iter().map(String::as_str);
    let recover: Vec<&str> = ["cluster", "recover", "--without"]
        .into_iter()
        .chain(lost)
        .collect();
    let (code, shown) = cluster.nodes[0].cli_raw(&recover)?;
    ensure!(
        code == Some(4) && shown["error"]["reason"] == "data_loss",
        "{code:?} {shown}"
    );
    let names_keyspace = shown["error"].to_string().contains("keyspace strong");
    ensure!(names_keyspace, "no warning about database 1: {shown}");
    cluster.nodes[0].cli(&[&recover[..], &["--accept-data-loss"]].concat())?;
    visits.count(&cluster.nodes[1])?;
    cluster.settle()?;
    for replicas in replica_sets(&cluster)? {
        let two = names[..2].iter().cloned().collect();
        ensure!(replicas == two, "{replicas:?}");
    }
    set_all(
        &mut cluster.nodes[1].redis()?,
        [("after".into(), "1".into())].into_iter(),
    )?;

    // The lost nodes restart, hand off their data and exit.
    for lost in &mut cluster.nodes[2..5] {
        lost.start()?;
    }
    for lost in &mut cluster.nodes[2..5] {
        expect_clean_exit(lost)?;
    }
    cluster.settle()?;
    for at in [0, 1] {
        visits.count(&cluster.nodes[at])?;
        expect_all(&mut cluster.nodes[at].redis()?, entries(0..400))?;
    }
    Ok(())
}

/// Returns the number of entries repaired by read repair and anti-entropy on all nodes.
fn repairs(cluster: &Processes) -> Result<f64> {
    let names = ["rkv_anti_entropy_repairs_total", "rkv_read_repairs_total"];
    let mut sum = 0.0;
    for node in &cluster.nodes {
        for line in node.metrics()?.lines() {
            if names.iter().any(|name| line.starts_with(name)) {
                let value = line.rsplit(' ').next().unwrap_or_default();
                sum += value.parse::<f64>()?;
            }
        }
    }
    Ok(sum)
}

/// Keeps a node down for `downtime` under writes and deletes, then checks that it catches up.
fn check_catch_up(downtime: Duration) -> Result<()> {
    let mut cluster = Processes::cluster(3, "fjall")?;
    set_all(&mut cluster.nodes[0].redis()?, entries(0..1_000))?;
    cluster.nodes[2].kill()?;
    let (mut redis, begun, mut round) = (cluster.nodes[0].redis()?, Instant::now(), 0);
    while begun.elapsed() < downtime {
        round += 1;
        let some = (0..1_000).filter(|i| i % 3 == round % 3);
        let value = format!("round{round}");
        set_all(
            &mut redis,
            some.clone().map(|i| (format!("key{i}"), value.clone())),
        )?;
        for i in some.filter(|i| i % 5 == 0) {
            redis.call(&["DEL", &format!("key{i}")])?;
        }
    }
    cluster.nodes[2].start()?;
    cluster.settle()?;
    // There are no reads, so all repairs from here on are background repairs.
    let (mut before, mut since) = (repairs(&cluster)?, Instant::now());
    eventually("no repair occurs for three seconds", || {
        let now = repairs(&cluster).unwrap_or(-1.0);
        if now != before {
            (before, since) = (now, Instant::now());
        }
        since.elapsed() > Duration::from_secs(3)
    })?;
    for i in 0..1_000 {
        expect_equal_copies(&mut redis, &format!("key{i}"))?;
    }
    ensure!(repairs(&cluster)? == before, "reads triggered repairs");
    Ok(())
}

#[test]
fn restarted_node_catches_up_without_reads() -> Result<()> {
    check_catch_up(Duration::from_secs(3))
}

#[test]
#[ignore = "takes more than a minute"]
fn restarted_node_catches_up_after_a_minute() -> Result<()> {
    check_catch_up(Duration::from_secs(60))
}

#[test]
#[ignore = "starts ten nodes"]
fn ten_nodes_join_in_one_plan() -> Result<()> {
    let mut cluster = Processes::start(10, "fjall", "batch")?;
    set_all(&mut cluster.nodes[0].redis()?, entries(0..10_000))?;
    let begun = Instant::now();
    cluster.join()?;
    println!("ten nodes joined in {:?}", begun.elapsed());
    ensure!(
        begun.elapsed() < Duration::from_secs(60),
        "the join took over a minute"
    );
    expect_all(&mut cluster.nodes[9].redis()?, entries(0..10_000))?;
    cluster.nodes[9].stop().map(drop)
}
