//! Configuration that changes on an existing cluster takes effect, is rejected, or is reported.

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{Node, Processes, entries, eventually, expect_all, set_all};

fn warnings(node: &Node) -> Vec<String> {
    let status = node.cli(&["status"]).unwrap_or_default();
    serde_json::from_value(status["warnings"].clone()).unwrap_or_default()
}

/// Waits for the warning that contains `text`, and returns it.
fn await_warning(node: &Node, text: &str) -> Result<String> {
    let mut found = None;
    eventually(text, || {
        found = warnings(node).into_iter().find(|it| it.contains(text));
        found.is_some()
    })?;
    found.context("a warning")
}

/// Runs the commands that the warning about `key` advises, and waits until it is gone.
fn follow_advice(node: &Node, key: &str) -> Result<()> {
    let warning = await_warning(node, key)?;
    for command in warning.split('`').filter_map(|it| it.strip_prefix("rkv ")) {
        node.cli(&command.split(' ').collect::<Vec<_>>())?;
    }
    eventually("the warning is gone", || {
        !warnings(node).iter().any(|it| it.contains(key))
    })
}

fn restart_with(node: &mut Node, settings: &[&str]) -> Result<()> {
    node.stop()?;
    node.sets = settings.iter().map(|it| (*it).to_owned()).collect();
    node.start()
}

#[test]
fn settings_that_the_ring_overrides_are_reported_with_their_commands() -> Result<()> {
    let mut cluster = Processes::cluster(2, "fjall")?;
    cluster.nodes[0].cli(&["keyspace", "set", "default", "w=2"])?;
    ensure!(warnings(&cluster.nodes[0]).is_empty());
    let settings = [
        "node.zone=rack-1",
        "node.weight=2",
        "default.w=1",
        "ring.partitions=32",
        "ring.replicas=5",
        "ring.format=1",
    ];
    restart_with(&mut cluster.nodes[1], &settings)?;
    let first = &cluster.nodes[0];
    for key in ["node.zone", "node.weight", "default.w", "ring.partitions"] {
        follow_advice(first, &format!("node2: {key} is"))?;
        let log = std::fs::read_to_string(cluster.nodes[1].log())?;
        ensure!(log.contains(&format!("{key} is")), "{key} is not logged");
    }
    await_warning(
        first,
        "ring.replicas is 5, but the cluster uses 3: it cannot",
    )?;
    await_warning(first, "ring.format is 1, but the cluster uses 2: the key")?;

    restart_with(&mut cluster.nodes[1], &[])?;
    await_warning(&cluster.nodes[1], "`rkv cluster zone node2 --none`").map(drop)
}

#[test]
fn settings_that_differ_between_members_are_reported() -> Result<()> {
    let mut cluster = Processes::cluster(2, "fjall")?;
    let settings = [
        "default.r=1",
        "limits.key_bytes=100",
        "limits.value_bytes=1000",
        "redis.notify_keyspace_events=Ex",
        "clock.max_drift_ms=900",
        "delete.grace_s=60",
    ];
    restart_with(&mut cluster.nodes[1], &settings)?;
    for setting in settings {
        let (key, value) = setting.split_once('=').context("a key and a value")?;
        let warning = await_warning(&cluster.nodes[0], &format!("{key} is"))?;
        ensure!(
            warning.contains(value) && warning.contains("on node2"),
            "{warning}"
        );
    }
    restart_with(&mut cluster.nodes[0], &settings)?;
    cluster.settle()?;
    let remaining = warnings(&cluster.nodes[0]);
    ensure!(remaining.is_empty(), "{remaining:?}");
    Ok(())
}

/// Restarts each node in turn, and reads all keys through every node after each restart.
fn roll_and_read(cluster: &mut Processes, settings: &[&str], keys: usize) -> Result<()> {
    for index in 0..cluster.nodes.len() {
        restart_with(&mut cluster.nodes[index], settings)?;
        cluster.settle()?;
        for node in &cluster.nodes {
            expect_all(&mut node.redis()?, entries(0..keys))?;
        }
    }
    Ok(())
}

#[test]
fn removing_default_n_hides_no_key() -> Result<()> {
    let mut cluster = Processes::start(0, "fjall", "batch")?;
    for name in ["node1", "node2", "node3"] {
        let mut node = cluster.unstarted(name)?;
        node.sets.push("default.n=1".to_owned());
        node.start()?;
        cluster.nodes.push(node);
    }
    cluster.join()?;
    // Routine anti-entropy would eventually copy the keys to the other owners.
    cluster.nodes[0].cli(&["cluster", "handoff", "pause"])?;
    set_all(&mut cluster.nodes[0].redis()?, entries(0..500))?;
    roll_and_read(&mut cluster, &[], 500)
}

#[test]
fn added_default_n_takes_effect_only_through_the_advised_command() -> Result<()> {
    let mut cluster = Processes::cluster(3, "fjall")?;
    restart_with(&mut cluster.nodes[1], &["default.n=1"])?;
    cluster.settle()?;
    set_all(&mut cluster.nodes[1].redis()?, entries(0..500))?;
    expect_all(&mut cluster.nodes[0].redis()?, entries(0..500))?;
    follow_advice(&cluster.nodes[0], "default.n is 1, but the cluster uses 3")?;
    cluster.settle()?;
    expect_all(&mut cluster.nodes[2].redis()?, entries(0..500))
}

#[test]
fn node_refuses_to_start_under_another_cluster_name() -> Result<()> {
    let mut cluster = Processes::start_with(1, "fjall", "batch", &[])?;
    let node = &mut cluster.nodes[0];
    ensure!(node.stop()?.success());
    node.sets.push("cluster.name=other".to_owned());
    let refusal = rkv_ct::damage::operator::start_or_refusal(node)?;
    ensure!(refusal.is_some_and(|log| log.contains("cannot be renamed")));
    node.sets.pop();
    node.start()?;
    Ok(())
}

/// Verifies that the code copes with the highest values that the configuration accepts.
#[test]
fn node_serves_with_extreme_settings() -> Result<()> {
    let cluster = Processes::start(0, "fjall", "batch")?;
    let mut node = cluster.unstarted("node1")?;
    let sets = [
        "ring.replicas=255",
        "default.n=255",
        "node.weight=1000",
        "storage.scrub_bytes_per_s=8000TiB",
        "limits.change_log_bytes=8000TiB",
        "limits.request_ms=3600000",
        "request.timeout_ms=3600000",
        "transfers.limit=1024",
        "transfers.bytes_per_s=8000TiB",
        "transfers.grace_s=31536000",
        "clock.max_drift_ms=86400000",
        "delete.grace_s=3153600000",
    ];
    node.sets = sets.map(str::to_owned).into();
    node.start()?;
    for database in [0, 1] {
        let mut redis = node.database(database)?;
        ensure!(redis.call(&["HSET", "hash", "field", "value"])?.text() == "1");
        ensure!(redis.call(&["HGET", "hash", "field"])?.text() == "value");
        ensure!(redis.call(&["DEL", "hash"])?.text() == "1");
    }
    ensure!(node.stop()?.success());
    Ok(())
}
