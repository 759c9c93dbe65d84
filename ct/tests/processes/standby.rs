//! A standby cluster: following, switchovers and promotion.
//!
//! The slow scenarios run with `scripts/system --ignored standby::slow`.

mod clients;
mod drops;
mod lag;
mod lost_partition;
mod quorum;
mod rollback;
mod saturated_link;
mod second_copy;
mod slow;
mod switchover;
mod two_sites;
mod users;
mod verify;
mod verify_faults;

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{Node, Processes, Reply, entries, eventually, expect_all, set_all};

const LIBRARY: &str = "#!lua name=lib\nredis.register_function{function_name='one', \
                       callback=function() return 1 end, flags={'no-writes'}}";

/// Starts a cluster of one node, whose database 0 is a Raft keyspace and 1 a quorum keyspace.
fn start(cluster_secret: &str, standby_secret: &str) -> Result<Processes> {
    let environment = [
        ("RKV_CLUSTER__SECRET", cluster_secret),
        ("RKV_CLUSTER__EXPECT", "1"),
        ("RKV_CLUSTER__STANDBY_SECRET", standby_secret),
        ("RKV_REDIS__DATABASES", "strong,default,orders"),
    ];
    Processes::start_with(1, "fjall", "always", &environment)
}

fn call(node: &Node, database: &str, command: &[&str]) -> Result<String> {
    let mut redis = node.redis()?;
    let selected = redis.call(&["SELECT", database])?;
    ensure!(selected.text() == "OK", "{selected:?}");
    Ok(match redis.call(command)? {
        Reply::Array(items) => Vec::from_iter(items.iter().map(Reply::text)).join(" "),
        reply => reply.text(),
    })
}

fn expect(node: &Node, database: &str, command: &[&str], part: &str) -> Result<()> {
    let reply = call(node, database, command)?;
    ensure!(reply.contains(part), "{command:?}: {reply}");
    Ok(())
}

fn await_reply(node: &Node, database: &str, command: &[&str], expected: &str) -> Result<()> {
    let matches = || call(node, database, command).is_ok_and(|it| it == expected);
    eventually(expected, matches)
        .with_context(|| format!("{command:?}: {:?}", call(node, database, command)))
}

fn expect_failure(node: &Node, args: &[&str], part: &str) -> Result<()> {
    let (code, document) = node.cli_raw(args)?;
    ensure!(
        code != Some(0) && document.to_string().contains(part),
        "{args:?}: {document}"
    );
    Ok(())
}

fn await_phase(node: &Node, phase: &str) -> Result<()> {
    let status = || node.cli_raw(&["standby", "status"]);
    eventually(phase, || status().is_ok_and(|(_, it)| it["phase"] == phase))
        .with_context(|| format!("{:?}", status()))
}

#[test]
fn standby_mirrors_data_and_definitions_and_rejects_writes() -> Result<()> {
    let sites = [
        start("a", "shared")?,
        start("b", "shared")?,
        start("a", "other")?,
    ];
    let [primary, standby, stranger] = sites.each_ref().map(|it| &it.nodes[0]);
    let follow = ["standby", "follow", &primary.peer_address()];
    set_all(&mut primary.redis()?, entries(0..200))?;
    expect_failure(stranger, &follow, "cluster.standby_secret")?;
    expect_failure(primary, &follow, "belongs to this cluster")?;
    ensure!(standby.cli(&follow)?["omitted"] == serde_json::json!([]));
    expect_all(&mut standby.redis()?, entries(0..200))?;

    for database in ["0", "1"] {
        for command in [
            &["SET", "k", "v"][..],
            &["HSET", "h", "f", "v"],
            &["FLUSHDB"],
            &["FLUSHALL"],
        ] {
            expect(standby, database, command, "READONLY ")?;
        }
    }
    expect(standby, "0", &["FUNCTION", "LOAD", LIBRARY], "READONLY ")?;
    expect(standby, "0", &["ACL", "SETUSER", "app"], "READONLY ")?;
    expect(standby, "0", &["INFO", "replication"], "role:slave")?;
    expect(
        standby,
        "0",
        &["ROLE"],
        &format!("slave 127.0.0.1 {}", primary.redis),
    )?;
    let create = ["keyspace", "create", "orders", "rule=strong", "shards=2"];
    expect_failure(standby, &create, "read_only")?;

    primary.cli(&create)?;
    expect(primary, "2", &["RPUSH", "list", "a", "b"], "2")?;
    expect(primary, "0", &["FUNCTION", "LOAD", LIBRARY], "lib")?;
    expect(
        primary,
        "0",
        &["ACL", "SETUSER", "app", "on", ">password"],
        "OK",
    )?;
    await_reply(standby, "2", &["LRANGE", "list", "0", "-1"], "a b")?;
    await_reply(standby, "0", &["FCALL_RO", "one", "0"], "1")?;
    await_reply(standby, "0", &["AUTH", "app", "password"], "OK")?;
    primary.cli(&["keyspace", "drop", "orders", "--yes"])?;
    let show = ["keyspace", "show", "orders"];
    eventually("the drop", || {
        expect_failure(standby, &show, "no_such_keyspace").is_ok()
    })?;

    // The primary retains nothing for a dropped standby, which therefore needs a new copy.
    primary.cli(&["standby", "drop"])?;
    expect_failure(standby, &["standby", "status"], "does not list")?;
    expect(primary, "0", &["FLUSHDB"], "OK")?;
    set_all(&mut primary.redis()?, entries(200..210))?;
    standby.cli(&follow)?;
    await_reply(standby, "0", &["DBSIZE"], "10")?;
    expect_all(&mut standby.redis()?, entries(200..210))
}

#[test]
fn old_primary_keeps_unreplicated_writes_after_a_promotion_until_they_are_discarded() -> Result<()>
{
    let mut sites = [start("a", "shared")?, start("b", "shared")?];
    let [old, new] = sites.each_mut().map(|it| &mut it.nodes[0]);
    expect(old, "0", &["SET", "replicated", "1"], "OK")?;
    new.cli(&["standby", "follow", &old.peer_address()])?;
    let promote = ["standby", "promote", "--accept-data-loss"];
    expect_failure(new, &promote, "the primary is running")?;
    new.kill()?;
    expect(old, "0", &["SET", "straggler", "2"], "OK")?;
    expect(old, "0", &["ACL", "SETUSER", "app", "on", ">old"], "OK")?;
    old.kill()?;
    new.start()?;
    expect_failure(new, &["standby", "switchover"], "failed to reach")?;
    expect_failure(new, &promote[..2], "--accept-data-loss")?;
    new.cli(&promote)?;
    expect(new, "0", &["INCRBY", "replicated", "41"], "42")?;
    expect(new, "0", &["ACL", "SETUSER", "app", "on", ">new"], "OK")?;

    old.start()?;
    for database in ["1", "0"] {
        expect(old, database, &["SET", "k", "v"], "READONLY ")?;
    }
    await_phase(old, "deposed")?;
    let follow = ["standby", "follow", &new.peer_address(), "--discard-data"];
    expect_failure(old, &follow[..3], "possibly unreplicated")?;
    await_reply(old, "0", &["GET", "straggler"], "2")?;
    let backup = tempfile::tempdir()?;
    old.cli(&["backup", &backup.path().to_string_lossy()])?;
    old.cli(&follow)?;
    await_reply(old, "0", &["AUTH", "app", "new"], "OK")?;
    expect(old, "0", &["AUTH", "app", "old"], "WRONGPASS")?;
    old.cli(&["standby", "switchover"])?;
    expect(old, "0", &["INCR", "replicated"], "43")?;
    for node in [old, new] {
        await_reply(node, "0", &["MGET", "replicated", "straggler"], "43 ")?;
    }
    Ok(())
}

#[test]
fn unused_standalone_database_takes_properties_and_its_standby_rejects_flushall() -> Result<()> {
    let environment = [
        ("RKV_CLUSTER__STANDBY_SECRET", "shared"),
        ("RKV_REDIS__MODE", "standalone"),
    ];
    let start = || Processes::start_with(1, "memory", "batch", &environment);
    let sites = [start()?, start()?];
    let [primary, standby] = sites.each_ref().map(|it| &it.nodes[0]);
    expect_failure(
        primary,
        &["keyspace", "set", "redis-5", "shards=x"],
        "shards",
    )?;
    expect_failure(
        primary,
        &["keyspace", "show", "redis-5"],
        "no_such_keyspace",
    )?;
    primary.cli(&["keyspace", "set", "redis-0", "change_retention_s=60"])?;
    standby.cli(&["standby", "follow", &primary.peer_address()])?;
    ensure!(standby.document("keyspaces/redis-0")?["properties"]["change_retention_s"] == 60);
    let reply = call(standby, "0", &["FLUSHALL"])?;
    ensure!(
        reply.contains("READONLY ") && !reply.contains("emptied"),
        "{reply}"
    );
    Ok(())
}

#[test]
fn switchover_needs_equal_settings() -> Result<()> {
    let mut sites = [start("a", "shared")?, start("b", "shared")?];
    let [primary, standby] = sites.each_mut().map(|it| &mut it.nodes[0]);
    let follow = ["standby", "follow", &primary.peer_address()];
    let switchover = ["standby", "switchover"];
    expect(primary, "1", &["SET", "k", "v"], "OK")?;
    ensure!(standby.cli(&follow)?["in_sync"] == true);
    ensure!(primary.cli(&["standby", "status"])?["in_sync"] == true);
    ensure!(standby.document("status")?["standby_role"] == "standby");
    for (key, value) in [
        ("redis.mode", "standalone"),
        ("limits.value_bytes", "99999"),
    ] {
        standby.kill()?;
        standby.sets.push(format!("{key}={value}"));
        standby.start()?;
        standby.sets.pop();
        for command in [&follow[..], &switchover, &["standby", "status"]] {
            expect_failure(standby, command, &format!("{key} is {value}"))?;
        }
    }
    standby.kill()?;
    standby.start()?;
    standby.cli(&follow)?;
    ensure!(standby.cli(&["get", "k"])?.to_string().contains("\"v\""));
    standby.cli(&switchover)?;
    expect(standby, "1", &["DBSIZE"], "1")?;
    let backup = tempfile::tempdir()?;
    primary.cli(&["backup", &backup.path().to_string_lossy()])?;
    await_reply(primary, "1", &["GET", "k"], "v")
}

#[test]
fn primary_that_has_forgotten_a_switchover_accepts_no_write() -> Result<()> {
    let mut sites = [start("a", "shared")?, start("b", "shared")?];
    let [old, new] = sites.each_mut().map(|it| &mut it.nodes[0]);
    let follow = ["standby", "follow", &old.peer_address()];
    new.cli(&follow)?;
    let saved = old.data().with_extension("saved");
    old.kill()?;
    second_copy::copy_dir(old.data(), &saved)?;
    old.start()?;
    new.cli(&follow)?;
    new.cli(&["standby", "switchover"])?;
    old.kill()?;
    second_copy::copy_dir(&saved, old.data())?;
    old.start()?;
    for database in ["1", "0"] {
        expect(old, database, &["SET", "k", "v"], "READONLY ")?;
        expect(new, database, &["SET", "k", "v"], "OK")?;
    }
    await_phase(old, "deposed")?;
    expect_failure(old, &["standby", "status"], "has taken over")?;
    eventually("the alarm", || {
        old.document("status")
            .is_ok_and(|it| it.to_string().contains("has taken over"))
    })?;
    expect_failure(new, &["standby", "status"], "is deposed")?;
    old.cli(&["standby", "follow", &new.peer_address(), "--discard-data"])?;
    await_reply(old, "0", &["GET", "k"], "v")
}
