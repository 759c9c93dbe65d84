//! What Redis clients expect of a replica: scripts and keyspace events.

use anyhow::{Result, ensure};

use super::{await_reply, call, expect, start};
use crate::messages::texts;

#[test]
fn standby_loads_and_runs_scripts_that_only_read() -> Result<()> {
    let sites = [start("a", "shared")?, start("b", "shared")?];
    let [primary, standby] = sites.each_ref().map(|it| &it.nodes[0]);
    expect(primary, "0", &["SET", "k", "value"], "OK")?;
    let stored = call(
        primary,
        "0",
        &["SCRIPT", "LOAD", "return redis.call('del', 'k')"],
    )?;
    standby.cli(&["standby", "follow", &primary.peer_address()])?;
    let read = "redis.call('select', 0) return redis.call('get', KEYS[1])";
    let cached = call(standby, "0", &["SCRIPT", "LOAD", read])?;
    for command in ["EVALSHA", "EVALSHA_RO"] {
        expect(standby, "0", &[command, &cached, "1", "k"], "value")?;
    }
    expect(standby, "0", &["EVALSHA", &stored, "0"], "READONLY ")?;
    expect(standby, "0", &["SCRIPT", "FLUSH"], "OK")?;
    expect(standby, "0", &["SCRIPT", "EXISTS", &cached, &stored], "0 1")
}

#[test]
fn standby_publishes_each_event_of_its_classes_once() -> Result<()> {
    let sites = [start("a", "shared")?, start("b", "shared")?];
    let [primary, standby] = sites.each_ref().map(|it| &it.nodes[0]);
    primary.cli(&["keyspace", "create", "orders", "rule=strong", "shards=2"])?;
    expect(primary, "2", &["SET", "copied", "1"], "OK")?;
    standby.cli(&["standby", "follow", &primary.peer_address()])?;
    await_reply(standby, "2", &["GET", "copied"], "1")?;
    for (node, classes) in [(primary, "EA"), (standby, "Kg$t")] {
        expect(
            node,
            "0",
            &["CONFIG", "SET", "notify-keyspace-events", classes],
            "OK",
        )?;
    }
    let mut listener = standby.redis()?;
    listener.call(&["PSUBSCRIBE", "*"])?;
    for (line, names) in [
        ("INCR a", "incrby"),
        ("RPUSH b x", ""),
        ("SET b 1 PX 1", "set expire del"),
        ("XADD s 1 f v", "xadd"),
        ("XDELEX s IDS 1 2", ""),
        ("XDELEX s IDS 1 1", "xdel"),
        ("DEL s", "del"),
    ] {
        let command = Vec::from_iter(line.split(' '));
        call(primary, "2", &command)?;
        let channel = format!("__keyspace@2__:{}", command[1]);
        for name in names.split_whitespace() {
            let message = texts(&listener.reply()?);
            ensure!(
                message[2..] == [channel.as_str(), name],
                "{line}: {message:?}"
            );
        }
    }
    Ok(())
}
