//! Member discovery: changed addresses, host names and seed lists.

use std::net::UdpSocket;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{
    Node, Processes, Reply, binary, eventually, expect_all, set_all, use_production_timings,
};
use serde_json::Value;

fn keys() -> impl Iterator<Item = (String, String)> {
    (0..200).map(|i| (format!("key{i}"), format!("value{i}")))
}

/// Returns the Redis ports that `node` lists in CLUSTER SLOTS.
fn slots(node: &Node) -> Result<Vec<i64>> {
    fn ports(reply: &Reply, found: &mut Vec<i64>) {
        if let Reply::Array(items) = reply {
            // A node: host, port, id and more.
            if let [Reply::Bulk(_), Reply::Integer(port), Reply::Bulk(_), ..] = &items[..] {
                found.push(*port);
            }
            items.iter().for_each(|item| ports(item, found));
        }
    }
    let mut found = Vec::new();
    ports(&node.redis()?.call(&["CLUSTER", "SLOTS"])?, &mut found);
    found.sort_unstable();
    found.dedup();
    Ok(found)
}

fn wait_for_slot_ports(cluster: &Processes) -> Result<()> {
    let mut wanted: Vec<i64> = cluster.nodes.iter().map(|node| node.redis.into()).collect();
    wanted.sort_unstable();
    for node in &cluster.nodes {
        let what = format!("{} sends clients to {wanted:?}", node.name);
        eventually(&what, || slots(node).is_ok_and(|ports| ports == wanted))?;
    }
    Ok(())
}

/// Containers get a new address on every restart.
#[test]
fn restarted_member_is_advertised_at_its_new_address() -> Result<()> {
    let mut cluster = Processes::cluster(3, "fjall")?;
    wait_for_slot_ports(&cluster)?;
    set_all(&mut cluster.nodes[0].redis()?, keys())?;
    // Covers the claimant and another member, and both a crash and a clean stop.
    for (at, is_crash) in [(2, false), (0, true)] {
        let node = &mut cluster.nodes[at];
        match is_crash {
            true => node.kill()?,
            false => drop(node.stop()?),
        }
        node.move_away()?;
        node.start()?;
        let begun = Instant::now();
        wait_for_slot_ports(&cluster)?;
        let took = begun.elapsed();
        ensure!(took < Duration::from_secs(20), "that took {took:?}");
        cluster.settle()?;
        let members = cluster.nodes[1].cli(&["cluster", "members"])?;
        let node = &cluster.nodes[at];
        let listed = members["members"].as_array().context("a list")?;
        let listed = listed
            .iter()
            .find(|member| member["name"] == node.name.as_str());
        for (listener, port) in [("peer", node.peer), ("http", node.http)] {
            let address = &listed.context("it is listed")?[listener];
            ensure!(
                *address == format!("127.0.0.1:{port}"),
                "{listener}: {address}"
            );
        }
        expect_all(&mut node.redis()?, keys())?;
    }
    Ok(())
}

#[test]
fn ipv4_and_ipv6_nodes_form_a_cluster() -> Result<()> {
    if UdpSocket::bind("[::1]:0").is_err() {
        eprintln!("this machine has no IPv6");
        return Ok(());
    }
    let mut cluster = Processes::start(3, "memory", "batch")?;
    let node = &mut cluster.nodes[1];
    node.stop()?;
    node.wipe()?;
    node.sets = vec![format!("listen.peer=[::1]:{}", node.peer)];
    node.start()?;
    let first = format!("127.0.0.1:{}", cluster.nodes[0].peer);
    for node in &cluster.nodes[1..] {
        node.cli(&["cluster", "join", &first])?;
    }
    cluster.nodes[0].cli(&["cluster", "commit"])?;
    cluster.settle()?;
    set_all(&mut cluster.nodes[1].redis()?, keys())?;
    expect_all(&mut cluster.nodes[2].redis()?, keys())
}

/// Returns three new, stopped nodes that share one seed list.
fn seeded() -> Result<Processes> {
    let mut cluster = Processes::start(3, "memory", "batch")?;
    let all = cluster
        .nodes
        .iter()
        .map(|node| format!("127.0.0.1:{}", node.peer));
    let seeds = format!("cluster.seeds={}", all.collect::<Vec<_>>().join(","));
    for node in &mut cluster.nodes {
        node.stop()?;
        node.wipe()?;
        std::fs::remove_file(node.log())?;
        node.sets = vec![seeds.clone()];
    }
    Ok(cluster)
}

#[test]
#[ignore = "the others wait ten seconds for the first"]
fn first_seed_joins_the_others_if_it_starts_late() -> Result<()> {
    let mut cluster = seeded()?;
    cluster.nodes[2].start()?;
    cluster.nodes[1].start()?;
    let asked = |node: &Node| {
        let status = node.cli(&["status"]).unwrap_or_default();
        status["joining"].as_str().map(str::to_owned)
    };
    eventually("the third node has requested to join the second", || {
        asked(&cluster.nodes[2]).is_some_and(|name| name == cluster.nodes[1].name)
    })?;
    cluster.nodes[0].start()?;
    eventually("the first node has requested to join the second", || {
        asked(&cluster.nodes[0]).is_some_and(|name| name == cluster.nodes[1].name)
    })?;
    cluster.nodes[1].cli(&["cluster", "commit"])?;
    cluster.settle()
}

#[test]
fn identical_seed_lists_form_one_cluster() -> Result<()> {
    let mut cluster = seeded()?;
    // The first seed starts last.
    for node in cluster.nodes.iter_mut().rev() {
        node.start()?;
    }
    let [first, second, _] = &cluster.nodes[..] else {
        unreachable!("three were started");
    };
    eventually("both joins are staged at the first node", || {
        let plan = first.cli(&["cluster", "plan"]).unwrap_or_default();
        plan["changes"]
            .as_array()
            .is_some_and(|changes| changes.len() == 2)
    })?;
    eventually("the second node reports its join target", || {
        let status = second.cli(&["status"]).unwrap_or_default();
        status["joining"] == first.name.as_str()
    })?;
    first.cli(&["cluster", "commit"])?;
    cluster.settle()?;
    let members = second.cli(&["cluster", "members"])?;
    ensure!(
        members["members"].as_array().map(Vec::len) == Some(3),
        "{members}"
    );
    ensure!(second.cli(&["status"])?["joining"] == Value::Null);
    let log = std::fs::read_to_string(first.log())?;
    let warning = log
        .lines()
        .find(|line| line.contains("WARN") && line.contains("join"));
    ensure!(
        warning.is_none(),
        "the first node warns about joining itself: {warning:?}"
    );
    Ok(())
}

/// A container that is recreated on its old volume has a different host name.
#[test]
fn data_directory_keeps_its_node_name() -> Result<()> {
    let mut cluster = Processes::start(1, "fjall", "batch")?;
    let node = &mut cluster.nodes[0];
    set_all(&mut node.redis()?, keys())?;
    node.stop()?;
    let mut command = Command::new(binary());
    command.args(["config", "show", "--json"]);
    command.args(["--set", &format!("node.data_dir={}", node.data().display())]);
    let shown = command.stderr(Stdio::inherit()).output()?;
    let shown: Value = serde_json::from_slice(&shown.stdout)?;
    let name = &shown["config"]["node.name"]["value"];
    ensure!(
        *name == node.name.as_str(),
        "without a configured name it is {name}"
    );
    // Only an explicitly configured name conflicts with the stored one.
    node.sets = vec!["node.name=somebody".to_owned()];
    let refused = node.start();
    ensure!(refused.is_err(), "the node started under a different name");
    Ok(())
}

#[test]
fn wrong_port_fails_fast_with_a_clear_error() -> Result<()> {
    use_production_timings();
    let cluster = Processes::start(1, "memory", "batch")?;
    let node = &cluster.nodes[0];
    let begun = Instant::now();
    let (code, message) = node.cli_raw(&["cluster", "join", "127.0.0.1:1"])?;
    let took = begun.elapsed();
    ensure!(
        code == Some(4) && message["error"]["reason"] == "not_reachable",
        "{message}"
    );
    ensure!(
        took < Duration::from_secs(3),
        "it was refused after {took:?}"
    );
    for (port, key) in [(node.redis, "listen.redis"), (node.peer, "listen.peer")] {
        let url = format!("http://127.0.0.1:{port}");
        let output = Command::new(binary())
            .args(["--node", &url, "status"])
            .output()?;
        let message = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.code() == Some(3), "{message}");
        ensure!(
            message.contains(key) && message.contains("listen.http"),
            "{message}"
        );
    }
    Ok(())
}
