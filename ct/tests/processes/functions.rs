//! Function libraries on real nodes, and what scripts and functions can see of their node.

use anyhow::{Result, ensure};
use rkv_ct::processes::{Processes, Redis, Reply, eventually};

use super::messages::strong;

/// Sends a command whose arguments are separated by `|`, and checks the start of the reply.
fn expect(redis: &mut Redis, line: &str, prefix: &str) -> Result<()> {
    let reply = redis.call(&Vec::from_iter(line.split('|')))?.text();
    ensure!(reply.starts_with(prefix), "{line}: {reply:?}");
    Ok(())
}

fn flattened(reply: &Reply) -> String {
    match reply {
        Reply::Array(items) => Vec::from_iter(items.iter().map(flattened)).join(" "),
        other => other.text(),
    }
}

/// Loads the library `name`, which has one function of the same name.
fn load(redis: &mut Redis, name: &str, flags: &str, body: &str) -> Result<()> {
    let code = format!(
        "#!lua name={name}\nredis.register_function{{function_name='{name}', flags={{{flags}}}, \
         callback=function(keys, args) {body} end}}"
    );
    expect(redis, &format!("FUNCTION|LOAD|REPLACE|{code}"), name)
}

#[test]
fn libraries_are_visible_everywhere_and_durable() -> Result<()> {
    let mut cluster = Processes::cluster(3, "fjall")?;
    let connections = cluster.nodes.iter().map(|node| strong(node.redis));
    let mut all = connections.collect::<Result<Vec<_>>>()?;
    for round in 0..9 {
        load(&mut all[round % 3], "f", "", &format!("return {round}"))?;
        for redis in &mut all {
            expect(redis, "FCALL|F|0", &round.to_string())?;
        }
    }
    // Concurrent changes on different nodes cannot register one name twice.
    for (at, redis) in all.iter_mut().enumerate() {
        let code = format!("#!lua name=l{at}\nredis.register_function('g', redis.log)");
        redis.send(&["FUNCTION", "LOAD", &code])?;
    }
    let replies = all.iter_mut().map(|redis| Ok(redis.reply()?.text()));
    let mut replies = replies.collect::<Result<Vec<_>>>()?;
    replies.sort();
    ensure!(
        replies[..2] == ["ERR Function g already exists"; 2],
        "{replies:?}"
    );
    expect(
        &mut all[0],
        &format!("FUNCTION|DELETE|{}", replies[2]),
        "OK",
    )?;
    expect(&mut all[1], "FCALL|g|0", "ERR Function not found")?;

    load(
        &mut all[0],
        "add",
        "",
        "return redis.call('incrby', keys[1], args[1])",
    )?;
    expect(&mut all[1], "FLUSHALL", "OK")?;
    expect(&mut cluster.nodes[1].redis()?, "FLUSHALL", "OK")?;
    cluster.nodes[0].cli(&["keyspace", "create", "later", "rule=strong", "shards=2..2"])?;
    expect(&mut all[0], "RKV.USE|later", "OK")?;
    expect(&mut all[0], "FCALL|add|1|a|2", "2")?;
    expect(&mut all[0], "FCALL|add|1|b|3", "3")?;
    expect(&mut all[0], "FCALL|add|2|a|b|3", "CROSSSLOT")?;
    load(&mut all[0], "whole", "'no-cluster'", "return 1")?;
    expect(
        &mut all[0],
        "FCALL|whole|0",
        "ERR Can not run script on cluster",
    )?;
    expect(&mut all[1], "FCALL|whole|0", "1")?;

    let dir = tempfile::tempdir()?;
    let backup = dir.path().join("backup").display().to_string();
    cluster.nodes[0].cli(&["backup", &backup])?;
    load(&mut all[0], "f", "", "return 'new'")?;
    for node in &mut cluster.nodes {
        node.kill()?;
    }
    for node in &mut cluster.nodes[1..] {
        node.start()?;
    }
    let mut redis = strong(cluster.nodes[2].redis)?;
    expect(&mut redis, "FCALL|f|0", "new")?;

    let other = Processes::start(1, "memory", "batch")?;
    other.nodes[0].cli(&["restore", &backup])?;
    let mut redis = strong(other.nodes[0].redis)?;
    expect(&mut redis, "FCALL|f|0", "8")?;
    // A restore also invalidates the caches.
    load(&mut redis, "f", "", "return 'new'")?;
    other.nodes[0].cli(&["restore", "--overwrite", &backup])?;
    expect(&mut redis, "FCALL|f|0", "8")
}

#[test]
fn functions_obey_flags_and_acl_rules_and_can_be_killed() -> Result<()> {
    let users = tempfile::NamedTempFile::new()?;
    std::fs::write(
        &users,
        "user default on nopass ~* &* +@all\n\
         user app on >pw ~app:* +@all -function -info\n\
         user tenant on >pw ~* +@all keyspace=strong\n",
    )?;
    let path = users.path().display().to_string();
    let settings = [
        ("RKV_REDIS__USERS_FILE", &*path),
        ("RKV_LIMITS__REQUEST_MS", "60000"),
    ];
    let cluster = Processes::start_with(1, "memory", "batch", &settings)?;
    let port = cluster.nodes[0].redis;
    let (mut admin, mut app) = (strong(port)?, strong(port)?);
    load(&mut admin, "run", "", "return redis.pcall(unpack(args))")?;
    load(
        &mut admin,
        "read",
        "'no-writes'",
        "return redis.pcall(unpack(args))",
    )?;
    load(
        &mut admin,
        "may",
        "",
        "return tostring(redis.acl_check_cmd(unpack(args)))",
    )?;
    load(
        &mut admin,
        "spin",
        "",
        "redis.call('set', 'w', 1) while true do end",
    )?;
    let elsewhere = "redis.call('select', 0) local r = redis.pcall('set', 'w', 1) \
                     redis.call('select', 1) return r.err .. redis.call('exists', 'w')";
    for (line, prefix) in [
        ("FCALL|run|0|info|server", "# Server"),
        ("FCALL|run|0|select|1", "OK"),
        ("FCALL|run|0|select|99", "ERR DB index is out of range"),
        (
            &format!("EVAL|{elsewhere}|0"),
            "ERR a script cannot access another",
        ),
        ("FCALL|run|0|cluster|keyslot|a", "15495"),
        ("FCALL|run|0|pubsub|numpat", "0"),
        ("FCALL|run|0|wait|1|0", "0"),
        (
            "FCALL|run|0|config|get|port",
            "ERR This Redis command is not allowed",
        ),
        (
            "FCALL|run|0|slowlog|reset",
            "ERR This Redis command is not allowed",
        ),
        (
            "FCALL|run|0|fcall|run|0",
            "ERR This Redis command is not allowed",
        ),
        (
            "FCALL_RO|run|0|ping",
            "ERR Can not execute a script with write flag",
        ),
        ("FCALL|read|0|set|k|v", "ERR Write commands are not allowed"),
        (
            "FCALL_RO|read|0|publish|c|m",
            "ERR Write commands are not allowed",
        ),
        ("FCALL|run|1", "ERR Number of keys can't be greater"),
        (
            "EVAL|#!lua flags=no-writes\nredis.call('del', 'k')|0",
            "ERR Write commands",
        ),
        (
            "EVAL_RO|#!lua\nreturn 1|0",
            "ERR Can not execute a script with write flag",
        ),
        ("SCRIPT|LOAD|#!lua flags=x\nreturn 1", "ERR Unexpected flag"),
        // FCALL would run before the change.
        ("MULTI", "OK"),
        ("FUNCTION|DELETE|run", "QUEUED"),
        ("FCALL|run|0|ping", "ERR"),
        ("EXEC", "EXECABORT"),
    ] {
        expect(&mut admin, line, prefix)?;
    }
    for (line, prefix) in [
        ("AUTH|app|pw", "OK"),
        ("FCALL|run|1|other", "NOPERM"),
        ("FCALL|run|0|set|app:1|v", "OK"),
        ("FCALL_RO|read|0|get|app:1", "v"),
        (
            "FCALL|read|0|del|app:1",
            "ERR Write commands are not allowed",
        ),
        (
            "FCALL|run|0|set|other|v",
            "ERR The user executing the script",
        ),
        ("FCALL|run|0|info", "ERR The user executing the script"),
        ("FCALL|may|0|get|app:1", "true"),
        ("FCALL|may|0|get|other", "false"),
        ("FUNCTION|FLUSH", "NOPERM"),
        ("RKV.USE|redis-functions", "NOPERM"),
        ("AUTH|tenant|pw", "OK"),
        ("FUNCTION|FLUSH", "NOPERM"),
        ("FCALL|run|0|get|app:1", "v"),
    ] {
        expect(&mut app, line, prefix)?;
    }

    expect(&mut admin, "CONFIG|SET|busy-reply-threshold|1", "OK")?;
    app.send(&["FCALL", "spin", "0"])?;
    eventually("the node replies BUSY", || {
        expect(&mut admin, "GET|w", "BUSY").is_ok()
    })?;
    let stats = flattened(&admin.call(&["FUNCTION", "STATS"])?);
    ensure!(stats.contains("name spin command fcall spin 0"), "{stats}");
    expect(&mut admin, "SCRIPT|KILL", "BUSY")?;
    expect(&mut admin, "FUNCTION|KILL", "OK")?;
    ensure!(app.reply()?.text().contains("killed by user"));
    expect(&mut admin, "EXISTS|w", "0")?;
    expect(&mut admin, "FUNCTION|KILL", "NOTBUSY")
}
