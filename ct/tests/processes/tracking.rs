//! Client-side caching, MONITOR, CLIENT UNBLOCK and CLIENT PAUSE.

use std::time::Duration;

use anyhow::{Result, ensure};
use rkv_ct::processes::{Processes, Redis, Reply, eventually, use_production_timings};
use rkv_resp::Protocol;

use super::messages::strong;

/// Formats a reply or a push message as words.
pub(super) fn words(reply: &Reply) -> String {
    match reply {
        Reply::Array(all) => Vec::from_iter(all.iter().map(words)).join(" "),
        Reply::Bulk(None) => "nil".to_owned(),
        other => other.text(),
    }
}

/// Sends the commands, which are separated by `;`, without waiting for their replies.
fn send(redis: &mut Redis, commands: &str) -> Result<()> {
    let mut commands = commands.split(';').filter(|it| !it.is_empty());
    commands.try_for_each(|it| redis.send(&Vec::from_iter(it.split_whitespace())))
}

/// Sends the commands, and checks the next replies and push messages.
pub(super) fn expect(redis: &mut Redis, commands: &str, expected: &str) -> Result<()> {
    send(redis, commands)?;
    for expected in expected.split("; ") {
        let got = words(&redis.reply()?);
        let matches = match expected.strip_prefix("..") {
            Some(part) => got.contains(part),
            None => got == expected,
        };
        ensure!(matches, "{commands}: got '{got}' instead of '{expected}'");
    }
    Ok(())
}

fn tracking(port: u16, options: &str) -> Result<Redis> {
    let mut redis = Redis::open(port, Protocol::Resp3, None)?;
    let commands = format!("SELECT 1; CLIENT TRACKING ON {options}");
    expect(&mut redis, &commands, "OK; OK")?;
    Ok(redis)
}

pub(super) fn wait_for_blocked(redis: &mut Redis, count: usize) -> Result<()> {
    eventually("the clients are blocked", || {
        let info = redis.call(&["INFO", "clients"]);
        info.is_ok_and(|it| it.text().contains(&format!("blocked_clients:{count}\r")))
    })
}

#[test]
fn single_node_serves_the_connection_features() -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    let port = cluster.nodes[0].redis;
    let mut other = strong(port)?;
    expect(&mut other, "SET warm 1", "OK")?;
    invalidations_are_ordered_with_replies(port, &mut other)?;
    modes_choose_the_keys(port, &mut other)?;
    unblock_and_monitor(port, &mut other)
}

fn invalidations_are_ordered_with_replies(port: u16, other: &mut Redis) -> Result<()> {
    let client = &mut tracking(port, "")?;
    expect(client, "GET a", "nil")?;
    expect(client, "SET a 1; GET b", "OK; invalidate a; nil")?;
    expect(other, "SET b 1", "OK")?;
    expect(client, "PING", "invalidate b; PONG")?;
    let script = "EVAL return(redis.call('get','undeclared')) 0";
    expect(client, script, "nil")?;
    expect(other, "SET undeclared 1", "OK")?;
    expect(client, "PING", "invalidate undeclared; PONG")?;
    let library = "#!lua name=cache\n\
                   redis.register_function('read', function() return redis.call('get', 'f') end)";
    other.call(&["FUNCTION", "LOAD", library])?;
    expect(client, "FCALL read 0", "nil")?;
    expect(other, "SET f 1", "OK")?;
    expect(client, "GET a; BLPOP q 0", "invalidate f; 1")?;
    expect(other, "DEL a", "1")?;
    expect(client, "", "invalidate a")?;
    expect(other, "RPUSH q x", "1")?;
    expect(client, "XREAD BLOCK 0 STREAMS s 0", "q x")?;
    wait_for_blocked(other, 1)?;
    expect(other, "XADD s 1 f v", "1-0")?;
    ensure!(client.say(b"")?.starts_with(b"%1"), "the reply comes first");
    expect(client, "", "invalidate s")?;
    expect(
        client,
        "MULTI; FLUSHDB; EXEC",
        "OK; QUEUED; OK; invalidate nil",
    )?;
    expect(client, "SELECT 0; GET a", "OK; ..cannot be tracked")?;
    let commands = "CLIENT TRACKING OFF; GET a; CLIENT TRACKING ON BCAST";
    expect(client, commands, "OK; nil; ..requires a Raft keyspace")
}

fn modes_choose_the_keys(port: u16, other: &mut Redis) -> Result<()> {
    let client = &mut tracking(port, "OPTIN NOLOOP")?;
    let commands = "CLIENT CACHING YES; MULTI; GET a; GET b; EXEC; GET c";
    expect(client, commands, "OK; OK; QUEUED; QUEUED; nil nil; nil")?;
    expect(client, "SET a 1; PING", "OK; PONG")?;
    expect(other, "MSET a 2 c 2", "OK")?;
    expect(client, "PING", "invalidate a; PONG")?;

    let listener = &mut strong(port)?;
    let id = listener.call(&["CLIENT", "ID"])?.text();
    expect(listener, "SUBSCRIBE __redis__:invalidate", "..subscribe")?;
    let client = &mut tracking(port, &format!("BCAST PREFIX p: REDIRECT {id}"))?;
    expect(other, "MSET p:1 1 q:1 1 p:2 1", "OK")?;
    expect(listener, "", "message __redis__:invalidate p:1 p:2")?;
    expect(listener, "QUIT", "OK")?;
    expect(other, "DEL p:1", "1")?;
    expect(client, "", &format!("tracking-redir-broken {id}"))?;
    expect(other, "CLIENT LIST", "..flags=tRB")
}

fn unblock_and_monitor(port: u16, other: &mut Redis) -> Result<()> {
    let worker = &mut strong(port)?;
    let id = worker.call(&["CLIENT", "ID"])?.text();
    expect(other, &format!("CLIENT UNBLOCK {id}"), "0")?;
    for (reason, reply) in [("TIMEOUT", "nil"), ("ERROR", "..UNBLOCKED")] {
        send(worker, "BLPOP jobs 0")?;
        wait_for_blocked(other, 1)?;
        expect(other, &format!("CLIENT UNBLOCK {id} {reason}"), "1")?;
        expect(worker, "", reply)?;
    }
    expect(other, "RPUSH jobs x; LLEN jobs", "1; 1")?;

    expect(worker, "MONITOR", "OK")?;
    let commands = "AUTH secret; CLIENT LIST; MULTI; EVAL return(redis.call('incr','n')) 0; EXEC";
    expect(other, commands, "..ERR; ..flags=O; OK; QUEUED; 1")?;
    let lines = r#"..] "AUTH" "(redacted)"; .."MULTI"; .."EVAL"; .."EXEC"; ..[1 lua] "incr" "n""#;
    expect(worker, "", lines)
}

/// Caches `key` at its current value, however many invalidations precede the reply.
fn cache(client: &mut Redis, key: &str) -> Result<()> {
    client.send(&["GET", key])?;
    while let Reply::Array(_) = client.reply()? {}
    Ok(())
}

/// Waits for an invalidation of `key` or of all keys.
fn expect_invalidation(client: &mut Redis, key: &str) -> Result<()> {
    let got = words(&client.reply()?);
    let is_expected = got == "invalidate nil" || got == format!("invalidate {key}");
    ensure!(is_expected, "{key}: {got}");
    Ok(())
}

#[test]
fn caches_are_invalidated_and_pauses_hold_across_nodes() -> Result<()> {
    use_production_timings();
    let mut cluster = Processes::cluster(3, "fjall")?;
    let ports = Vec::from_iter(cluster.nodes.iter().map(|node| node.redis));
    expect(&mut strong(ports[0])?, "SET warm 1", "OK")?;
    super::strong::wait_for_voters(&cluster)?;

    let (admin, writer) = (&mut strong(ports[0])?, &mut strong(ports[1])?);
    expect(admin, "CLIENT PAUSE 60000 WRITE", "OK")?;
    expect(writer, "GET warm; SET warm 2", "1")?;
    wait_for_blocked(&mut strong(ports[1])?, 1)?;
    ensure!(!writer.is_readable_within(Duration::from_millis(50))?);
    expect(&mut strong(ports[2])?, "GET warm; CLIENT UNPAUSE", "1; OK")?;
    expect(writer, "", "OK")?;

    let mut clients = Vec::new();
    for port in &ports {
        clients.push(tracking(*port, "")?);
    }
    let leads = |at: &usize| {
        let info = strong(ports[*at]).and_then(|mut it| it.call(&["INFO", "cluster"]));
        info.is_ok_and(|it| it.text().contains("strong_leaders:1"))
    };
    for is_killed in [false, true] {
        let mut leader = None;
        eventually("there is a leader", || {
            leader = (0..3).find(leads);
            leader.is_some()
        })?;
        let (victim, key) = (leader.unwrap_or(0), format!("killed:{is_killed}"));
        clients.iter_mut().try_for_each(|it| cache(it, &key))?;
        match is_killed {
            true => cluster.nodes[victim].kill()?,
            false => cluster.nodes[victim].pause()?,
        }
        let commands = format!("SET {key} new");
        expect(&mut strong(ports[(victim + 1) % 3])?, &commands, "OK")?;
        for survivor in (0..3).filter(|at| *at != victim) {
            expect_invalidation(&mut clients[survivor], &key)?;
        }
        if !is_killed {
            cluster.nodes[victim].resume()?;
            expect_invalidation(&mut clients[victim], &key)?;
        }
    }
    Ok(())
}
