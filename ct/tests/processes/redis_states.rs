//! What Redis clients see of a node's state: statistics, and rejections while it is out of memory,
//! busy or paused.

use std::time::Duration;

use anyhow::{Result, ensure};
use rkv_ct::processes::{Processes, Redis, eventually};

use super::messages::{strong, texts};

const OOM: &str = "OOM command not allowed when used memory > 'maxmemory'.";
const LIBRARY: &str = "#!lua name=library
    redis.register_function('write', function() return redis.call('incr', 'n') end)
    redis.register_function{
        function_name = 'read', callback = function() return 'read' end, flags = {'no-writes'}}";

/// Sends commands that are separated by `; `, and checks the start of the last reply.
fn expect(redis: &mut Redis, commands: &str, prefix: &str) -> Result<()> {
    let mut reply = String::new();
    for line in commands.split("; ") {
        reply = texts(&redis.call(&Vec::from_iter(line.split(' ')))?).join(" ");
    }
    ensure!(reply.starts_with(prefix), "{commands}: {reply}");
    Ok(())
}

/// Returns a field of INFO, which is empty if it is absent.
fn info(redis: &mut Redis, name: &str) -> Result<String> {
    let text = redis.call(&["INFO", "all"])?.text();
    let mut fields = text.lines().filter_map(|line| line.split_once(':'));
    let field = fields.find(|field| field.0 == name);
    Ok(field.unwrap_or_default().1.to_owned())
}

#[test]
fn transactions_and_functions_follow_the_state_of_the_node() -> Result<()> {
    let mode = [("RKV_REDIS__MODE", "standalone")];
    let cluster = Processes::start_with(1, "memory", "batch", &mode)?;
    let port = cluster.nodes[0].redis;
    let (app, admin) = (&mut strong(port)?, &mut strong(port)?);
    admin.call(&["FUNCTION", "LOAD", LIBRARY])?;
    full_database_rejects_commands_when_they_are_queued(app, admin)?;
    busy_node_ends_a_transaction_at_exec(app, admin, &mut strong(port)?)?;
    write_pause_admits_functions_without_writes(app, admin)?;

    let elsewhere = "EXECABORT Transaction discarded because a key in another database";
    expect(app, "WATCH a; SELECT 2; MULTI; INCR n; EXEC", elsewhere)?;
    expect(app, "WATCH a; SELECT 1; WATCH b; MULTI; EXEC", elsewhere)?;
    expect(app, "WATCH a; SELECT 2; SELECT 1; MULTI; ECHO a; EXEC", "a")?;
    expect(app, "MULTI; SHUTDOWN", "ERR Command not allowed inside")?;
    expect(app, "EXEC", "EXECABORT")?;
    expect(app, "MOVE a b", "ERR value is not an integer")?;
    expect(app, "SWAPDB 0 b", "ERR invalid second DB index")
}

fn full_database_rejects_commands_when_they_are_queued(
    app: &mut Redis,
    admin: &mut Redis,
) -> Result<()> {
    expect(admin, "SET a 1; CONFIG SET maxmemory 1", "OK")?;
    expect(app, "MULTI; DEL a", "QUEUED")?;
    expect(app, "SET b 1", OOM)?;
    for command in ["LOAD", "RESTORE"] {
        let reply = admin.call(&["FUNCTION", command, LIBRARY])?.text();
        ensure!(reply == OOM, "FUNCTION {command}: {reply}");
    }
    expect(admin, "CONFIG SET maxmemory 0", "OK")?;
    expect(app, "SET b 1", "QUEUED")?;
    let aborted = "EXECABORT Transaction discarded because of previous errors";
    expect(app, "EXEC", aborted)?;
    expect(app, "MULTI; EXISTS a b; SET b 1; EXEC", "1 OK")
}

fn busy_node_ends_a_transaction_at_exec(
    app: &mut Redis,
    admin: &mut Redis,
    runner: &mut Redis,
) -> Result<()> {
    expect(admin, "CONFIG SET busy-reply-threshold 1", "OK")?;
    expect(app, "MULTI; INCR a", "QUEUED")?;
    runner.send(&["EVAL", "while true do end", "0"])?;
    eventually("the node is busy", || expect(admin, "PING", "BUSY").is_ok())?;
    expect(
        app,
        "EXEC",
        "EXECABORT Transaction discarded because of: BUSY",
    )?;
    expect(admin, "SCRIPT KILL", "OK")?;
    runner.reply()?;
    eventually("the script has ended", || {
        expect(admin, "CONFIG SET busy-reply-threshold 0", "OK").is_ok()
    })?;
    expect(app, "GET a", "1")
}

fn write_pause_admits_functions_without_writes(app: &mut Redis, admin: &mut Redis) -> Result<()> {
    expect(admin, "CLIENT PAUSE 600000 WRITE", "OK")?;
    expect(app, "FCALL read 0", "read")?;
    expect(app, "MULTI; FCALL read 0; EXEC", "read")?;
    app.send(&["FCALL", "write", "0"])?;
    ensure!(!app.is_readable_within(Duration::from_millis(50))?);
    expect(admin, "CLIENT UNPAUSE", "OK")?;
    ensure!(app.reply()?.text() == "1");
    Ok(())
}

#[test]
fn info_counts_what_commands_find_and_change() -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    let redis = &mut strong(cluster.nodes[0].redis)?;
    redis.call(&["FUNCTION", "LOAD", LIBRARY])?;
    counts_hits_misses_and_changes(redis)?;
    counts_the_commands_of_scripts(redis)?;
    counts_field_ttls(redis)?;
    trims_streams_in_batches(redis)?;
    eventually("nothing is left to purge", || {
        info(redis, "lazyfree_pending_objects").is_ok_and(|it| it == "0")
    })
}

fn counts_hits_misses_and_changes(redis: &mut Redis) -> Result<()> {
    let names = [
        "keyspace_hits",
        "keyspace_misses",
        "rdb_changes_since_last_save",
    ];
    let totals = |redis: &mut Redis| -> Result<Vec<u64>> {
        let values = names.iter().map(|name| Ok(info(redis, name)?.parse()?));
        values.collect()
    };
    let read_group = "XREADGROUP GROUP g c STREAMS x";
    for (commands, expected) in [
        ("MSET a 1 b 2; HSET h f v", [0, 0, 3]),
        ("MGET a none b", [2, 1, 0]),
        ("HGET h none; HGET none f; HGETALL h", [2, 1, 0]),
        ("MULTI; GET a; INCR a; INCR a; GETDEL a; EXEC", [2, 0, 3]),
        (
            "EVAL redis.call('get','b')redis.call('del','b') 0",
            [1, 0, 1],
        ),
        ("WATCH h none; UNWATCH; FCALL read 0; KEYS *", [0, 0, 0]),
        (
            "SETBIT bits 0 0; SETBIT bits 0 0; SETBIT bits 0 1",
            [0, 0, 2],
        ),
        ("RPUSH l a; LMOVE l m LEFT LEFT", [0, 0, 2]),
        ("XGROUP CREATE x g 0 MKSTREAM; XADD x * f v", [0, 0, 2]),
        (&format!("{read_group} 0; {read_group} >"), [0, 0, 2]),
        (&format!("{read_group} 0; {read_group} >"), [0, 0, 0]),
        ("FLUSHDB", [0, 0, 4]),
    ] {
        let before = totals(redis)?;
        expect(redis, commands, "")?;
        let more = Vec::from_iter(totals(redis)?.iter().zip(before).map(|(a, b)| a - b));
        ensure!(more == expected, "{commands}: {more:?}");
    }
    Ok(())
}

fn counts_the_commands_of_scripts(redis: &mut Redis) -> Result<()> {
    expect(redis, "FCALL write 0; CONFIG RESETSTAT", "OK")?;
    let script = "redis.call('get', 'n') redis.pcall('set', 'n', 2) \
        redis.pcall('llen', 'n') redis.call('llen', 'n')";
    let reply = redis.call(&["EVAL_RO", script, "0"])?.text();
    ensure!(reply.starts_with("WRONGTYPE"), "{reply}");
    for (name, start, end) in [
        ("cmdstat_get", "calls=1,", "rejected_calls=0,failed_calls=0"),
        ("cmdstat_set", "calls=0,", "rejected_calls=1,failed_calls=0"),
        ("cmdstat_llen", "calls=2,", "failed_calls=2"),
        ("cmdstat_eval_ro", "calls=1,", "failed_calls=1"),
        ("errorstat_ERR", "count=", "=1"),
        ("errorstat_WRONGTYPE", "count=", "=2"),
        ("total_error_replies", "3", "3"),
    ] {
        let value = info(redis, name)?;
        let is_right = value.starts_with(start) && value.ends_with(end);
        ensure!(is_right, "{name}: {value}");
    }
    ensure!(info(redis, "cmdstat_incr")?.is_empty());
    Ok(())
}

fn counts_field_ttls(redis: &mut Redis) -> Result<()> {
    let fields = String::from_iter((0..200).map(|at| format!(" f{at} v")));
    for commands in [
        "HSETEX lasting EX 100000 FIELDS 1 f v",
        "HSETEX whole PX 1 FIELDS 2 f v g v",
        "HSET small f v g v; HPEXPIRE small 1 FIELDS 1 f",
        &format!("HSET large{fields}; HPEXPIRE large 1 FIELDS 2 f0 f1"),
    ] {
        expect(redis, commands, "1")?;
    }
    eventually("INFO counts the expired fields and the other hash", || {
        info(redis, "expired_subkeys").is_ok_and(|it| it == "5")
            && info(redis, "db1").is_ok_and(|it| it.ends_with(",subexpiry=1"))
    })
}

fn trims_streams_in_batches(redis: &mut Redis) -> Result<()> {
    expect(redis, "CONFIG SET stream-node-max-entries 10", "OK")?;
    expect(redis, &["XADD x * f v"; 60].join("; "), "")?;
    for (options, length) in [
        ("55", "55"),
        ("~ 44", "50"),
        ("~ 0 LIMIT 9", "50"),
        ("~ 0 LIMIT 25", "30"),
    ] {
        expect(redis, &format!("XTRIM x MAXLEN {options}; XLEN x"), length)?;
    }
    Ok(())
}
