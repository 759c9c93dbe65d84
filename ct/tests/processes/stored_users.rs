//! Redis users that ACL SETUSER, ACL DELUSER and CONFIG SET `requirepass` store in the cluster.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rkv_client::Client;
use rkv_ct::processes::{
    Node, NodeOptions, Processes, Redis, binary, eventually, use_production_timings,
};
use rkv_ct::transient::expect_once_served;
use tokio::runtime::Runtime;

use super::client_users::is_denied;
use super::messages::texts;
use super::redis_users::expect;
use super::rolling::clients::is_ready;
use super::rolling::restart;

const USERS: (&str, &str) = ("RKV_REDIS__USERS", "root:pw,ann:hers");

pub(crate) fn three_nodes(settings: &[(&str, &str)]) -> Result<Processes> {
    Processes::cluster_with(3, "fjall", settings)
}

/// Returns a connection that has sent AUTH with these arguments.
fn login(node: &Node, credentials: &str) -> Result<Redis> {
    let mut redis = node.redis()?;
    expect(&mut redis, &format!("AUTH {credentials}"), "OK")?;
    Ok(redis)
}

/// Checks the reply to the first request of a new connection.
pub(crate) fn expect_first(node: &Node, line: &str, prefix: &str) -> Result<()> {
    expect(&mut node.redis()?, line, prefix).with_context(|| node.name.clone())
}

pub(crate) fn restart_all(cluster: &mut Processes) -> Result<()> {
    cluster.nodes.iter_mut().try_for_each(Node::kill)?;
    cluster.nodes.iter_mut().try_for_each(Node::start)?;
    let mut nodes = cluster.nodes.iter();
    nodes.try_for_each(|node| eventually("the node is ready", || is_ready(node.http)))
}

fn check_replication(mode: &str) -> Result<()> {
    let mut cluster = three_nodes(&[USERS, ("RKV_REDIS__MODE", mode)])?;
    let mut root = login(&cluster.nodes[0], "root pw")?;
    let mut ann = login(&cluster.nodes[2], "ann hers")?;
    expect(&mut root, "ACL SETUSER app on >one ~* +@all", "OK")?;
    let mut app = login(&cluster.nodes[1], "app one")?;
    expect(&mut root, "ACL SETUSER app -set", "OK")?;
    expect(&mut app, "SET a 1", "NOPERM")?;
    expect(&mut ann, "SET a 1", "OK")?;
    expect(&mut root, "ACL DELUSER ann app", "2")?;
    ensure!(ann.call(&["PING"]).is_err() && app.call(&["PING"]).is_err());

    // Concurrent changes of one user on different nodes all take effect.
    let roots = cluster.nodes.iter().map(|node| login(node, "root pw"));
    let mut roots = roots.collect::<Result<Vec<_>>>()?;
    for (at, root) in roots.iter_mut().enumerate() {
        root.send(&["ACL", "SETUSER", "bob", "on", &format!(">p{at}")])?;
    }
    for root in &mut roots {
        ensure!(root.reply()?.text() == "OK");
    }
    restart_all(&mut cluster)?;
    for node in &cluster.nodes {
        expect_first(node, "AUTH ann hers", "WRONGPASS")?;
        expect_first(node, "AUTH app one", "WRONGPASS")?;
        (0..3).try_for_each(|at| expect_first(node, &format!("AUTH bob p{at}"), "OK"))?;
    }
    // A user that deletes itself gets the reply.
    let mut root = login(&cluster.nodes[1], "root pw")?;
    expect(&mut root, "RKV.USE redis:users", "NOPERM")?;
    expect(&mut root, "ACL DELUSER root", "1")?;
    ensure!(root.call(&["PING"]).is_err());
    Ok(())
}

#[test]
fn changes_reach_all_nodes_and_survive_a_restart_in_the_default_mode() -> Result<()> {
    check_replication("cluster")
}

#[test]
fn changes_reach_all_nodes_and_survive_a_restart_in_standalone_mode() -> Result<()> {
    check_replication("standalone")
}

#[test]
fn node_that_cannot_read_the_users_admits_nobody() -> Result<()> {
    let mut cluster = three_nodes(&[])?;
    let mut admin = cluster.nodes[0].redis()?;
    expect(&mut admin, "CONFIG SET requirepass secret", "OK")?;
    cluster.settle()?;
    // A node that has read the users keeps them without a majority.
    cluster.nodes[..2].iter_mut().try_for_each(Node::kill)?;
    expect_first(&cluster.nodes[2], "PING", "NOAUTH")?;
    expect_first(&cluster.nodes[2], "AUTH secret", "OK")?;

    cluster.nodes[2].kill()?;
    cluster.nodes[2].start()?;
    let mut redis = Redis::connect_within(cluster.nodes[2].redis, Duration::from_secs(60))?;
    let greeting = redis.reply()?.text();
    ensure!(greeting.starts_with("LOADING"), "{greeting}");
    ensure!(!is_ready(cluster.nodes[2].http));
    cluster.nodes[0].start()?;
    eventually("the users are loaded", || {
        expect_first(&cluster.nodes[2], "PING", "NOAUTH").is_ok()
    })
}

#[test]
fn first_change_needs_all_members_and_later_ones_a_majority() -> Result<()> {
    use_production_timings();
    let mut cluster = three_nodes(&[USERS])?;
    let mut root = Redis::connect_within(cluster.nodes[0].redis, Duration::from_secs(60))?;
    expect(&mut root, "AUTH root pw", "OK")?;
    cluster.nodes[2].kill()?;
    expect(&mut root, "ACL SETUSER app on >one", "TRYAGAIN")?;
    cluster.nodes[2].start()?;
    cluster.settle()?;
    expect_once_served("OK", || root.call(&["ACL", "SETUSER", "app", "on", ">one"]))?;
    cluster.settle()?;

    cluster.nodes[2].kill()?;
    expect(&mut root, "ACL DELUSER ann", "1")?;
    cluster.nodes[2].start()?;
    expect_first(&cluster.nodes[2], "AUTH ann hers", "WRONGPASS")?;
    expect_first(&cluster.nodes[2], "AUTH app one", "OK")
}

#[test]
fn hung_node_does_not_prevent_a_revocation_and_applies_it_when_it_resumes() -> Result<()> {
    use_production_timings();
    let cluster = three_nodes(&[USERS])?;
    let mut root = Redis::connect_within(cluster.nodes[0].redis, Duration::from_secs(60))?;
    expect(&mut root, "AUTH root pw", "OK")?;
    expect(&mut root, "ACL SETUSER app on >one &* +@all", "OK")?;
    cluster.settle()?;
    let mut subscriber = login(&cluster.nodes[2], "app one")?;
    subscriber.call(&["SUBSCRIBE", "news"])?;
    cluster.nodes[2].pause()?;
    // Once the node counts as down, it is sent no announcement.
    eventually("the node is unreachable", || {
        let status = cluster.nodes[0].cli(&["cluster", "status"]);
        status.is_ok_and(|it| {
            it["unreachable"]
                .as_array()
                .is_some_and(|it| !it.is_empty())
        })
    })?;
    expect(&mut root, "ACL DELUSER app", "1")?;
    expect_first(&cluster.nodes[1], "AUTH app one", "WRONGPASS")?;
    cluster.nodes[2].resume()?;
    eventually("the connection is closed", || {
        subscriber.call(&["PING"]).is_err()
    })?;
    expect_first(&cluster.nodes[2], "AUTH app one", "WRONGPASS")
}

#[test]
fn change_keeps_its_order_in_a_pipeline_and_a_transaction() -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    let mut redis = cluster.nodes[0].redis()?;
    for database in ["0", "1"] {
        let lines = format!(
            "SELECT {database};ACL SETUSER a on;ACL DELUSER a;MULTI;ACL SETUSER a on;SET k v;\
             ACL DELUSER a;EXEC"
        );
        let words = |line: &str| line.split(' ').map(str::to_owned).collect();
        let replies = redis.pipeline(&Vec::from_iter(lines.split(';').map(words)))?;
        ensure!(replies[2].text() == "1", "{replies:?}");
        ensure!(texts(&replies[7]) == ["OK", "OK", "1"], "{replies:?}");
    }
    Ok(())
}

#[test]
fn rust_client_of_a_deleted_user_is_denied_after_a_restart() -> Result<()> {
    let mut cluster = Processes::start_with(1, "fjall", "batch", &[USERS])?;
    let node = &mut cluster.nodes[0];
    let builder = || Client::builder().seeds([node.peer_address()]);
    let builder = || builder().timeout(Duration::from_secs(30));
    let runtime = Runtime::new()?;
    let ann = runtime.block_on(builder().user("ann", "hers").build())?;
    let root = runtime.block_on(builder().user("root", "pw").build())?;
    expect(&mut login(node, "root pw")?, "ACL DELUSER ann", "1")?;
    node.kill()?;
    node.start()?;
    eventually("the user is denied", || {
        let result = runtime.block_on(ann.get("a"));
        assert!(result.is_err(), "a deleted user was served");
        is_denied(result)
    })?;
    eventually("another user is served", || {
        runtime.block_on(root.get("a")).is_ok()
    })
}

#[test]
fn joining_node_adopts_the_users_and_closes_earlier_connections() -> Result<()> {
    let cluster = Processes::start(2, "memory", "batch")?;
    let mut admin = cluster.nodes[0].redis()?;
    expect(&mut admin, "CONFIG SET requirepass secret", "OK")?;
    let mut early = cluster.nodes[1].redis()?;
    expect(&mut early, "PING", "PONG")?;
    cluster.join()?;
    ensure!(early.call(&["GET", "a"]).is_err());
    expect(&mut admin, "PING", "PONG")?;
    expect_first(&cluster.nodes[1], "GET a", "NOAUTH")?;
    expect_first(&cluster.nodes[1], "AUTH secret", "OK")
}

#[test]
fn backup_includes_the_users() -> Result<()> {
    let source = Processes::start(1, "memory", "batch")?;
    let mut admin = source.nodes[0].redis()?;
    expect(&mut admin, "CONFIG SET requirepass hunter2", "OK")?;
    let dir = tempfile::tempdir()?;
    let backup = dir.path().join("backup").display().to_string();
    source.nodes[0].cli(&["backup", &backup])?;

    let target = Processes::start(1, "memory", "batch")?;
    let node = &target.nodes[0];
    let accepts = |password: &str| {
        eventually("the restored password applies", || {
            expect_first(node, &format!("AUTH {password}"), "OK").is_ok()
        })
    };
    node.cli(&["restore", &backup])?;
    accepts("hunter2")?;
    expect(
        &mut login(node, "hunter2")?,
        "CONFIG SET requirepass later",
        "OK",
    )?;
    ensure!(node.cli(&["restore", "--overwrite", &backup])?["kept"][0] == "redis:users");
    accepts("later")?;
    node.cli(&[
        "restore",
        "--overwrite",
        &backup,
        "--keyspace",
        "redis:users",
    ])?;
    accepts("hunter2")
}

#[test]
fn operator_recovers_from_a_lockout() -> Result<()> {
    let mut cluster = three_nodes(&[USERS])?;
    let mut root = login(&cluster.nodes[0], "root pw")?;
    expect(&mut root, "ACL DELUSER ann", "1")?;
    expect(&mut root, "ACL SETUSER root resetpass >forgotten", "OK")?;
    cluster.settle()?;
    cluster.nodes[2].sets = vec!["redis.stored_users=ignore".to_owned()];
    restart(&mut cluster, 2, None)?;
    expect_first(&cluster.nodes[0], "AUTH root pw", "WRONGPASS")?;
    let mut root = login(&cluster.nodes[2], "root pw")?;
    expect(&mut root, "ACL SETUSER root resetpass >new", "OK")?;
    expect_first(&cluster.nodes[0], "AUTH root new", "OK")?;
    expect_first(&cluster.nodes[0], "AUTH ann hers", "WRONGPASS")?;

    cluster.nodes[0].cli(&["keyspace", "drop", "redis:users", "--yes"])?;
    eventually("the configured users apply again", || {
        expect_first(&cluster.nodes[1], "AUTH ann hers", "OK").is_ok()
    })
}

mod upgrade {
    use super::*;

    fn old_cluster() -> Result<Processes> {
        let old = std::env::var_os("RKV_OLD").context("RKV_OLD names an earlier program")?;
        let options = NodeOptions {
            backend: "fjall".to_owned(),
            durability: "batch".to_owned(),
            environment: vec![("RKV_REDIS__PASSWORD".to_owned(), "pw".to_owned())],
            binary: Some(PathBuf::from(old)),
            ..NodeOptions::default()
        };
        let cluster = Processes::start_shaped(3, options)?;
        cluster.join()?;
        Ok(cluster)
    }

    /// Logs in and writes until `stop` is set, and returns the number of writes. Only the restart
    /// of the node may interrupt it, by closing the connection.
    fn write_as_default_user(port: u16, stop: &AtomicBool) -> Result<u64> {
        let mut writes = 0;
        while !stop.load(Ordering::Relaxed) {
            let Ok(mut redis) = Redis::connect_within(port, Duration::from_secs(60)) else {
                std::thread::park_timeout(Duration::from_millis(20));
                continue;
            };
            let Ok(reply) = redis.call(&["AUTH", "pw"]) else {
                continue;
            };
            ensure!(reply.text() == "OK", "AUTH: {reply:?}");
            let replies = (0..20).map_while(|_| redis.call(&["SET", "k", "v"]).ok());
            for reply in replies.map(|reply| reply.text()) {
                let is_denied = reply.starts_with("NOAUTH") || reply.starts_with("NOPERM");
                ensure!(!is_denied, "SET: {reply}");
                writes += u64::from(reply == "OK");
            }
        }
        Ok(writes)
    }

    fn upgrade_each(cluster: &mut Processes) -> Result<()> {
        restart(cluster, 0, Some(binary()))?;
        cluster.settle()?;
        let mut admin = login(&cluster.nodes[0], "pw")?;
        expect(&mut admin, "ACL SETUSER early on >one ~* +@all", "OK")?;
        let mut early = login(&cluster.nodes[0], "early one")?;
        for at in 1..3 {
            ensure!(login(&cluster.nodes[at], "early one").is_err());
            restart(cluster, at, Some(binary()))?;
            expect(&mut early, "SET a 1", "OK")?;
            for node in &cluster.nodes {
                expect_first(node, "GET a", "NOAUTH")?;
                expect(&mut login(node, "pw")?, "GET a", "1")?;
            }
        }
        cluster.settle()?;
        expect(&mut admin, "ACL SETUSER early", "OK")?;
        expect(&mut early, "GET a", "1")?;
        expect(&mut login(&cluster.nodes[2], "early one")?, "GET a", "1")?;
        // This restart has to load the stored users.
        restart(cluster, 1, None)?;
        expect_first(&cluster.nodes[1], "AUTH early one", "OK")
    }

    #[test]
    #[ignore = "needs an earlier binary in RKV_OLD; see scripts/upgrade"]
    fn clients_stay_authenticated_and_users_are_stored_only_after_the_upgrade() -> Result<()> {
        let mut cluster = old_cluster()?;
        let ports = Vec::from_iter(cluster.nodes.iter().map(|node| node.redis));
        let stop = &AtomicBool::new(false);
        std::thread::scope(|scope| {
            let start = |port| scope.spawn(move || write_as_default_user(port, stop));
            let clients = Vec::from_iter(ports.into_iter().map(start));
            let result = upgrade_each(&mut cluster);
            stop.store(true, Ordering::Relaxed);
            result?;
            for client in clients {
                let writes = client.join().expect("a client does not panic")?;
                ensure!(writes > 50, "too few writes: {writes}");
            }
            Ok(())
        })
    }
}
