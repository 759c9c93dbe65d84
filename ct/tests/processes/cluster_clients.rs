//! In standalone mode, the CLIENT commands cover the connections to all nodes.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{Node, Redis, Reply, eventually, use_production_timings};
use rkv_ct::sentinel::SentinelCluster;

use super::tracking::{expect, wait_for_blocked, words};

/// Returns a connection with this name, and its ID.
fn connect(node: &Node, name: &str) -> Result<(Redis, String)> {
    let mut redis = node.redis()?;
    expect(&mut redis, &format!("CLIENT SETNAME {name}"), "OK")?;
    let id = redis.call(&["CLIENT", "ID"])?.text();
    Ok((redis, id))
}

/// Returns the values of a field of CLIENT LIST, without the empty ones.
fn list(redis: &mut Redis, filter: &[&str], field: &str) -> Result<Vec<String>> {
    let text = redis.call(&[&["CLIENT", "LIST"], filter].concat())?.text();
    ensure!(text.is_empty() || text.starts_with("id="), "{text}");
    let values = text
        .split_whitespace()
        .filter_map(|it| it.strip_prefix(field));
    Ok(values
        .filter(|it| !it.is_empty())
        .map(str::to_owned)
        .collect())
}

fn is_closed(redis: &mut Redis) -> bool {
    redis
        .reply()
        .is_err_and(|it| it.to_string().contains("closed"))
}

fn start() -> Result<SentinelCluster> {
    let cluster = SentinelCluster::start()?;
    cluster.leading_master(0)?;
    Ok(cluster)
}

#[test]
fn list_kill_and_unblock_reach_other_nodes() -> Result<()> {
    let cluster = &SentinelCluster::start()?;
    cluster.leading_master(0)?;
    let nodes = &cluster.processes.nodes;
    let (mut admin, admin_id) = connect(&nodes[0], "admin")?;
    let (mut worker, worker_id) = connect(&nodes[1], "worker")?;
    let (mut reader, reader_id) = connect(&nodes[2], "reader")?;
    let admin = &mut admin;
    let names = BTreeSet::from_iter(list(admin, &[], "name=")?);
    ensure!(names.iter().eq(["admin", "reader", "worker"]), "{names:?}");
    ensure!(BTreeSet::from([&admin_id, &worker_id, &reader_id]).len() == 3);
    ensure!(list(admin, &["ID", &worker_id], "name=")? == ["worker"]);
    expect(&mut reader, "SUBSCRIBE news", "subscribe news 1")?;
    ensure!(list(admin, &["TYPE", "pubsub"], "name=")? == ["reader"]);

    // These lines need several pages.
    let crowd = (0..200).map(|_| connect(&nodes[1], &"x".repeat(1000)));
    let crowd = crowd.collect::<Result<Vec<_>>>()?;
    ensure!(list(admin, &[], "name=x")?.len() == crowd.len());
    drop(crowd);

    expect(
        admin,
        &format!("CLIENT UNBLOCK {worker_id}; CLIENT UNBLOCK 7"),
        "0; 0",
    )?;
    for (reason, reply) in [("TIMEOUT", "nil"), ("ERROR", "..UNBLOCKED")] {
        worker.send(&["BLPOP", "jobs", "0"])?;
        wait_for_blocked(&mut nodes[1].redis()?, 1)?;
        expect(admin, &format!("CLIENT UNBLOCK {worker_id} {reason}"), "1")?;
        expect(&mut worker, "", reply)?;
    }

    let address = list(admin, &["ID", &reader_id], "addr=")?
        .pop()
        .context("no address")?;
    let kill = format!("CLIENT KILL {address}");
    expect(admin, &format!("{kill}; {kill}"), "OK; ..No such client")?;
    let transaction = format!("MULTI; SET k v; CLIENT KILL ID {worker_id}; EXEC");
    expect(admin, &transaction, "OK; QUEUED; QUEUED; OK 1")?;
    ensure!(is_closed(&mut reader) && is_closed(&mut worker));

    let (mut other, _) = connect(&nodes[2], "other")?;
    let killed: u32 = admin
        .call(&["CLIENT", "KILL", "USER", "default", "SKIPME", "no"])?
        .text()
        .parse()?;
    ensure!(killed >= 2 && is_closed(admin) && is_closed(&mut other));
    Ok(())
}

#[test]
fn confined_user_reaches_only_its_own_connections_on_other_nodes() -> Result<()> {
    let cluster = &SentinelCluster::start()?;
    cluster.leading_master(0)?;
    let nodes = &cluster.processes.nodes;
    let login = |node: &Node, name| -> Result<Redis> {
        let (mut redis, _) = connect(node, name)?;
        let commands = "ACL SETUSER app on >secret ~* +@all keyspace=redis-0; AUTH app secret";
        expect(&mut redis, commands, "OK; OK")?;
        Ok(redis)
    };
    let (mut first, _second) = (login(&nodes[0], "first")?, login(&nodes[1], "second")?);
    let (mut admin, id) = connect(&nodes[1], "admin")?;
    let names = BTreeSet::from_iter(list(&mut first, &[], "name=")?);
    ensure!(names.iter().eq(["first", "second"]), "{names:?}");
    let commands = format!("CLIENT KILL ID {id}; CLIENT TRACKING ON REDIRECT {id}");
    expect(&mut first, &commands, "0; ..does not exist")?;
    expect(&mut admin, "PING", "PONG")
}

#[test]
fn hung_node_is_left_out_and_ids_are_not_reused_after_a_restart() -> Result<()> {
    use_production_timings();
    let mut cluster = start()?;
    let nodes = &mut cluster.processes.nodes;
    let (mut admin, _) = connect(&nodes[0], "admin")?;
    let (_worker, worker_id) = connect(&nodes[1], "worker")?;
    let (_hung, hung_id) = connect(&nodes[2], "hung")?;
    nodes[2].pause()?;
    expect(&mut admin, &format!("CLIENT KILL ID {worker_id}"), "1")?;
    eventually("a list without the hung node", || {
        list(&mut admin, &[], "name=").is_ok_and(|names| names == ["admin"])
    })?;
    nodes[2].kill()?;
    nodes[2].start()?;
    let (_restarted, id) = connect(&nodes[2], "restarted")?;
    ensure!(id.parse::<u64>()? > hung_id.parse()?);
    eventually("the restarted node's connection", || {
        list(&mut admin, &["ID", &id], "name=").is_ok_and(|names| names == ["restarted"])
    })
}

/// Reads messages until one invalidates `keys`. An election may add null invalidations.
fn await_invalidation(subscriber: &mut Redis, keys: &str) -> Result<()> {
    while words(&subscriber.reply()?) != format!("message __redis__:invalidate {keys}") {}
    Ok(())
}

#[test]
fn invalidations_are_redirected_to_another_node_and_never_lost_silently() -> Result<()> {
    use_production_timings();
    let cluster = SentinelCluster::start()?;
    let master = cluster.leading_master(0)?;
    let [leader, source, target] = [0, 1, 2].map(|it| &cluster.processes.nodes[(master + it) % 3]);
    let (mut subscriber, id) = connect(target, "subscriber")?;
    expect(
        &mut subscriber,
        "SUBSCRIBE __redis__:invalidate",
        "..subscribe",
    )?;
    let (mut writer, mut reader) = (leader.redis()?, source.redis()?);
    let enable = format!("CLIENT TRACKING ON REDIRECT {id}; CLIENT GETREDIR; GET a; GET b");
    expect(&mut reader, &enable, &format!("OK; {id}; nil; nil"))?;
    let invalid = "CLIENT TRACKING ON REDIRECT 7; CLIENT GETREDIR";
    expect(&mut reader, invalid, &format!("..does not exist; {id}"))?;
    expect(&mut writer, "SET a 1", "OK")?;
    await_invalidation(&mut subscriber, "a")?;

    target.pause()?;
    let mut observer = source.redis()?;
    eventually("the target's node to count as down", || {
        list(&mut observer, &[], "name=").is_ok_and(|names| names.is_empty())
    })?;
    expect(&mut writer, "SET b 1", "OK")?;
    ensure!(is_closed(&mut reader));
    target.resume()?;
    await_invalidation(&mut subscriber, "nil")?;

    let (mut subscriber, id) = connect(leader, "subscriber")?;
    expect(
        &mut subscriber,
        "SUBSCRIBE __redis__:invalidate",
        "..subscribe",
    )?;
    expect(
        &mut observer,
        &format!("CLIENT TRACKING ON REDIRECT {id}"),
        "OK",
    )?;
    source.pause()?;
    await_invalidation(&mut subscriber, "nil")
}

#[test]
fn info_counts_the_blocked_clients_of_all_nodes() -> Result<()> {
    let cluster = start()?;
    let nodes = &cluster.processes.nodes;
    let mut workers = [nodes[1].redis()?, nodes[2].redis()?];
    (workers.iter_mut()).try_for_each(|it| it.send(&["BLPOP", "jobs", "0"]))?;
    let mut redis = nodes[0].redis()?;
    eventually("two blocked clients", || {
        (redis.call(&["INFO"])).is_ok_and(|it| it.text().contains("blocked_clients:2\r"))
    })?;
    eventually("one blocking key", || {
        (redis.call(&["INFO"])).is_ok_and(|it| it.text().contains("total_blocking_keys:1\r"))
    })
}

#[test]
fn redirected_invalidations_are_not_merged() -> Result<()> {
    let cluster = SentinelCluster::start()?;
    cluster.leading_master(0)?;
    let nodes = &cluster.processes.nodes;
    let (mut source, mut target) = (nodes[0].redis()?, nodes[1].redis()?);
    let id = target.call(&["CLIENT", "ID"])?.text();
    target.call(&["SUBSCRIBE", "__redis__:invalidate"])?;
    source.call(&["CLIENT", "TRACKING", "on", "REDIRECT", &id])?;
    source.call(&["MGET", "a", "b", "c"])?;
    source.call(&["MSET", "a", "1", "b", "1", "c", "1"])?;
    let message = target.reply()?;
    let Reply::Array(parts) = &message else {
        anyhow::bail!("{message:?}");
    };
    ensure!(
        matches!(&parts[2], Reply::Array(keys) if keys.len() == 1),
        "{message:?}"
    );
    Ok(())
}

#[test]
fn first_invalidation_for_a_disconnected_target_breaks_the_redirect() -> Result<()> {
    let cluster = SentinelCluster::start()?;
    cluster.leading_master(0)?;
    let nodes = &cluster.processes.nodes;
    let (mut source, mut target) = (nodes[0].redis()?, nodes[1].redis()?);
    let id = target.call(&["CLIENT", "ID"])?.text();
    source.call(&["CLIENT", "TRACKING", "on", "REDIRECT", &id])?;
    source.call(&["GET", "a"])?;
    drop(target);
    eventually("the target has disconnected", || {
        (source.call(&["CLIENT", "LIST", "ID", &id])).is_ok_and(|it| it.text().is_empty())
    })?;
    source.call(&["SET", "a", "1"])?;
    eventually("the redirect is broken", || {
        (source.call(&["CLIENT", "INFO"])).is_ok_and(|it| it.text().contains("flags=tR"))
    })
}
