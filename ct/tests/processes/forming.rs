//! Empty and recreated nodes: they form one cluster, or join the one that exists.

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{
    Node, Processes, Reply, entries, eventually, expect_all, set_all, use_production_timings,
};
use rkv_ct::transient::expect_once_served;
use serde_json::Value;

use super::joining::{call, commit_and_read, expect_no_service, is_ready, seeds};

/// Returns three stopped, empty nodes that list each other as seeds.
fn seeded(settings: &[&str]) -> Result<Processes> {
    let mut cluster = Processes::start(0, "fjall", "batch")?;
    for name in ["node1", "node2", "node3"] {
        cluster.nodes.push(cluster.unstarted(name)?);
    }
    let seeds = seeds(&cluster.nodes);
    for node in &mut cluster.nodes {
        node.sets = settings.iter().map(|it| (*it).to_owned()).collect();
        node.sets.push(seeds.clone());
    }
    Ok(cluster)
}

fn status(node: &Node) -> Value {
    node.cli(&["status"]).unwrap_or_default()
}

fn has_alarm(node: &Node, cause: &str) -> bool {
    let status = status(node);
    let mut alarms = status["troubles"].as_array().into_iter().flatten();
    alarms.any(|alarm| alarm["cause"] == cause)
}

fn await_alarm(node: &Node, cause: &str) -> Result<()> {
    eventually(cause, || has_alarm(node, cause))
}

fn await_join_at(node: &Node, contact: &str) -> Result<()> {
    eventually("the join is staged", || status(node)["joining"] == contact)
}

fn count_members(node: &Node, state: &str) -> usize {
    let members = node.cli(&["cluster", "members"]).unwrap_or_default();
    let members = members["members"].as_array().into_iter().flatten();
    members.filter(|member| member["status"] == state).count()
}

fn await_formed(cluster: &Processes) -> Result<()> {
    eventually("three members are ready", || {
        let mut nodes = cluster.nodes.iter();
        nodes.all(|node| count_members(node, "valid") == 3 && is_ready(node))
    })?;
    cluster.settle()
}

fn write_key(node: &Node) -> Result<()> {
    for database in ["0", "1"] {
        expect_once_served("OK", || call(node, database, "SET key value"))?;
    }
    // The first write bootstraps a Raft group, which then gains its other replicas.
    node.cli(&["cluster", "wait", "--timeout", "60"]).map(drop)
}

fn recreate(node: &mut Node) -> Result<()> {
    node.kill()?;
    node.wipe()?;
    node.start()
}

/// Returns a stopped cluster of three nodes with data, whose first node has lost its directory.
fn stopped_with_first_wiped() -> Result<Processes> {
    let mut cluster = Processes::cluster(3, "fjall")?;
    write_key(&cluster.nodes[0])?;
    cluster.nodes.iter_mut().try_for_each(Node::kill)?;
    cluster.nodes[0].wipe()?;
    Ok(cluster)
}

#[test]
fn wiped_first_seed_that_starts_alone_waits_for_its_cluster() -> Result<()> {
    let mut cluster = stopped_with_first_wiped()?;
    cluster.nodes[0].sets = vec![seeds(&cluster.nodes)];
    cluster.nodes[0].start()?;
    expect_no_service(&cluster.nodes[0])?;
    await_alarm(&cluster.nodes[0], "not_joined")?;
    expect_no_service(&cluster.nodes[0])?;
    cluster.nodes[1..].iter_mut().try_for_each(Node::start)?;
    commit_and_read(&cluster.nodes[1], &cluster.nodes[0])?;
    eventually("the alarms have cleared", || {
        status(&cluster.nodes[0])["troubles"] == serde_json::json!([])
    })
}

#[test]
fn node_that_another_cluster_lists_stops_serving() -> Result<()> {
    let mut cluster = stopped_with_first_wiped()?;
    cluster.nodes[0].start()?;
    ensure!(call(&cluster.nodes[0], "1", "SET lock mine NX")?.text() == "OK");
    cluster.nodes[1..].iter_mut().try_for_each(Node::start)?;
    await_alarm(&cluster.nodes[0], "other_cluster")?;
    expect_no_service(&cluster.nodes[0])?;
    let (_, reply) = cluster.nodes[0].cli_raw(&["cluster", "bootstrap"])?;
    ensure!(reply["error"]["reason"] == "other_cluster", "{reply}");
    expect_once_served("value", || call(&cluster.nodes[1], "1", "GET key"))?;

    // The node remembers the conflict until an operator dismisses it.
    cluster.nodes.iter_mut().try_for_each(Node::kill)?;
    let node = &mut cluster.nodes[0];
    node.start()?;
    expect_no_service(node)?;
    ensure!(node.cli(&["cluster", "bootstrap"])?["changed"] == true);
    expect_once_served("mine", || call(node, "1", "GET lock"))
}

#[test]
fn clusters_that_share_their_seeds_raise_an_alarm() -> Result<()> {
    use_production_timings();
    let mut cluster = Processes::start(2, "fjall", "batch")?;
    let seeds = seeds(&cluster.nodes);
    for node in &mut cluster.nodes {
        // A node with keys in a Raft keyspace cannot join another.
        write_key(node)?;
        node.stop()?;
        node.sets = vec![seeds.clone()];
        node.start()?;
    }
    for node in &cluster.nodes {
        await_alarm(node, "duplicate_cluster")?;
    }
    cluster.nodes[1].stop()?;
    eventually("the alarm has cleared", || {
        status(&cluster.nodes[0])["troubles"] == serde_json::json!([])
    })
}

#[test]
fn operator_bootstraps_a_cluster_without_a_missing_seed() -> Result<()> {
    let mut cluster = seeded(&[])?;
    cluster.nodes[1].start()?;
    expect_no_service(&cluster.nodes[1])?;
    cluster.nodes[1].cli(&["cluster", "bootstrap"])?;
    write_key(&cluster.nodes[1])?;
    // The node that serves outranks the first seed.
    cluster.nodes[0].start()?;
    await_join_at(&cluster.nodes[0], "node2")?;
    commit_and_read(&cluster.nodes[1], &cluster.nodes[0])
}

#[test]
fn expected_nodes_form_a_cluster_exactly_once() -> Result<()> {
    let mut cluster = seeded(&["cluster.expect=3", "redis.mode=standalone"])?;
    cluster.nodes[2].start()?;
    cluster.nodes[0].start()?;
    ensure!(!is_ready(&cluster.nodes[0]) && !is_ready(&cluster.nodes[2]));
    cluster.nodes[1].start()?;
    await_formed(&cluster)?;
    write_key(&cluster.nodes[1])?;

    cluster.nodes[2].kill()?;
    cluster.nodes[..2].iter_mut().try_for_each(Node::kill)?;
    cluster.nodes[..2].iter_mut().try_for_each(recreate)?;
    await_join_at(&cluster.nodes[1], "node1")?;
    await_alarm(&cluster.nodes[0], "not_joined")?;
    for node in &cluster.nodes[..2] {
        let reply = call(node, "0", "SET lock mine NX")?;
        ensure!(matches!(&reply, Reply::Error(text) if text.starts_with("LOADING")));
    }
    // Both give way to the member that returns.
    cluster.nodes[2].start()?;
    for node in &cluster.nodes[..2] {
        await_alarm(node, "other_cluster")?;
        ensure!(!is_ready(node));
    }
    eventually("the staged join is discarded", || {
        count_members(&cluster.nodes[0], "joining") == 0
    })
}

#[test]
fn cluster_forms_although_nodes_are_recreated_meanwhile() -> Result<()> {
    let mut cluster = seeded(&["cluster.expect=4"])?;
    cluster.nodes.iter_mut().try_for_each(Node::start)?;
    for recreated in [0, 1] {
        eventually("both joins are staged", || {
            count_members(&cluster.nodes[0], "joining") == 2
        })?;
        recreate(&mut cluster.nodes[recreated])?;
    }
    cluster.nodes[0].stop()?;
    cluster.nodes[0].sets.push("cluster.expect=3".to_owned());
    cluster.nodes[0].start()?;
    await_formed(&cluster)
}

#[test]
fn second_join_of_a_recreated_node_replaces_the_first() -> Result<()> {
    let mut cluster = Processes::start(2, "memory", "batch")?;
    write_key(&cluster.nodes[0])?;
    let mut joiner = cluster.nodes.pop().context("two nodes")?;
    let member = &cluster.nodes[0];
    let join = ["cluster", "join", &member.peer_address()];
    joiner.cli(&join)?;
    recreate(&mut joiner)?;
    joiner.cli(&join)?;
    commit_and_read(member, &joiner)
}

#[test]
fn commit_advises_a_command_that_discards_a_lost_joiner() -> Result<()> {
    let mut cluster = Processes::start(3, "memory", "batch")?;
    let mut lost = cluster.nodes.pop().context("three nodes")?;
    let member = &cluster.nodes[0];
    for node in [&cluster.nodes[1], &lost] {
        node.cli(&["cluster", "join", &member.peer_address()])?;
    }
    lost.kill()?;
    let (_, reply) = member.cli_raw(&["cluster", "commit"])?;
    ensure!(
        reply.to_string().contains("`rkv cluster remove node3`"),
        "{reply}"
    );
    member.cli(&["cluster", "remove", "node3"])?;
    member.cli(&["cluster", "commit"])?;
    cluster.settle()?;
    ensure!(count_members(member, "valid") == 2);
    Ok(())
}

#[test]
fn wiped_member_adopts_the_shape_of_its_resized_cluster() -> Result<()> {
    let mut cluster = Processes::cluster(3, "fjall")?;
    write_key(&cluster.nodes[0])?;
    set_all(&mut cluster.nodes[0].redis()?, entries(0..200))?;
    cluster.nodes[0].cli(&["cluster", "resize", "32"])?;
    cluster.nodes[0].cli(&["cluster", "commit"])?;
    cluster.settle()?;
    cluster.nodes[2].sets = vec![seeds(&cluster.nodes)];
    recreate(&mut cluster.nodes[2])?;
    commit_and_read(&cluster.nodes[0], &cluster.nodes[2])?;
    cluster.settle()?;
    let metrics = cluster.nodes[2].metrics()?;
    ensure!(
        metrics.lines().any(|line| line == "rkv_copies_entries 201"),
        "{metrics}"
    );
    cluster.nodes[2].stop()?;
    cluster.nodes[2].start()?;
    cluster.settle()?;
    expect_all(&mut cluster.nodes[2].redis()?, entries(0..200))
}

#[test]
fn only_a_node_without_data_adopts_another_shape() -> Result<()> {
    let cluster = Processes::start(1, "fjall", "batch")?;
    write_key(&cluster.nodes[0])?;
    let mut node = cluster.unstarted("node2")?;
    node.sets = vec![
        "ring.partitions=64".to_owned(),
        "ring.replicas=2".to_owned(),
    ];
    node.start()?;
    ensure!(call(&node, "0", "SET own value")?.text() == "OK");
    node.stop()?;
    node.sets.push(seeds(&cluster.nodes));
    node.start()?;
    await_alarm(&node, "not_joined")?;
    ensure!(status(&node).to_string().contains("ring.partitions"));
    recreate(&mut node)?;
    commit_and_read(&cluster.nodes[0], &node)
}

#[test]
fn survivor_recovers_while_the_lost_members_run_with_empty_directories() -> Result<()> {
    let mut cluster = seeded(&["cluster.expect=3", "redis.mode=standalone"])?;
    cluster.nodes.iter_mut().try_for_each(Node::start)?;
    await_formed(&cluster)?;
    write_key(&cluster.nodes[2])?;
    cluster.nodes[..2].iter_mut().try_for_each(Node::kill)?;
    for node in &mut cluster.nodes[..2] {
        // Without seeds it does not join the survivor, but still replies to it.
        node.sets = vec!["redis.mode=standalone".to_owned()];
        recreate(node)?;
        await_alarm(node, "other_cluster")?;
    }
    let survivor = &cluster.nodes[2];
    await_alarm(survivor, "no_leader")?;
    let recover = "cluster recover --without node1 node2 --accept-data-loss";
    let recover = Vec::from_iter(recover.split(' '));
    eventually("the recovery", || survivor.cli(&recover).is_ok())?;
    expect_once_served("value", || call(survivor, "0", "GET key"))
}

#[test]
fn node_that_has_lost_its_mode_does_not_answer_from_another_keyspace() -> Result<()> {
    let mut cluster = seeded(&["cluster.expect=3", "redis.mode=standalone"])?;
    cluster.nodes.iter_mut().try_for_each(Node::start)?;
    await_formed(&cluster)?;
    write_key(&cluster.nodes[0])?;
    let node = &mut cluster.nodes[2];
    node.kill()?;
    let mode = node.sets.remove(1);
    node.start()?;
    await_alarm(node, "database_conflict")?;
    ensure!(!is_ready(node));
    let reply = node.redis()?.reply()?.text();
    ensure!(reply.contains("redis.mode"), "{reply}");

    node.kill()?;
    node.sets.push(mode);
    node.start()?;
    expect_once_served("value", || call(node, "0", "GET key"))
}

#[test]
fn node_cannot_stop_if_a_keyspace_requires_all_replicas() -> Result<()> {
    let cluster = Processes::cluster(3, "fjall")?;
    let node = &cluster.nodes[0];
    write_key(node)?;
    let can_stop = || node.cli(&["cluster", "can-stop"]).is_ok();
    eventually("the node can stop", can_stop)?;
    node.cli(&["keyspace", "set", "strong", "min_majority=3"])?;
    let (_, verdict) = node.cli_raw(&["cluster", "can-stop"])?;
    ensure!(verdict["keyspaces"][0] == "strong", "{verdict}");
    Ok(())
}
