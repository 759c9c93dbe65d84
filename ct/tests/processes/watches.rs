//! Watches through the `__changes__` streams, and the monitoring of change logs.

mod failover;
mod quorum;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};
use rkv_ct::processes::{Node, Processes, Redis, Reply, eventually};
use rkv_ct::transient::check_reply;
use serde_json::Value;

const USERS: &str = "__changes__:prefix:user:";

/// The fields of a stream entry, and its `id`.
type Entry = BTreeMap<String, String>;

fn rkv(node: &Node, line: &str) -> Result<Value> {
    node.cli(&Vec::from_iter(line.split(' ')))
}

fn call(redis: &mut Redis, line: &str) -> Result<Reply> {
    redis.call(&Vec::from_iter(line.split(' ')))
}

fn expect(redis: &mut Redis, line: &str, part: &str) -> Result<()> {
    let reply = call(redis, line)?;
    ensure!(reply.text().contains(part), "{line}: {reply:?}");
    Ok(())
}

fn connect(port: u16) -> Result<Redis> {
    let mut redis = Redis::connect(port)?;
    check_reply(call(&mut redis, "RKV.USE orders")?)?;
    Ok(redis)
}

fn array(reply: &Reply) -> Result<&[Reply]> {
    match reply {
        Reply::Array(all) => Ok(all),
        other => bail!("expected an array: {other:?}"),
    }
}

/// Decodes a reply to XRANGE.
fn entries(reply: &Reply) -> Result<Vec<Entry>> {
    let entry = |entry| {
        let entry = array(entry)?;
        let fields = array(&entry[1])?
            .chunks(2)
            .map(|it| (it[0].text(), it[1].text()));
        Ok(fields.chain([("id".into(), entry[0].text())]).collect())
    };
    array(reply)?.iter().map(entry).collect()
}

/// Decodes the first stream of a reply to XREAD.
fn first_stream(reply: &Reply) -> Result<Vec<Entry>> {
    entries(&array(&array(reply)?[0])?[1])
}

/// Formats entries as in `put a 1, delete b;`, where a semicolon ends a transaction.
fn summary(entries: &[Entry]) -> String {
    let texts = entries.iter().map(|entry| {
        let fields = ["op", "key", "value", "slots"].into_iter();
        let words = Vec::from_iter(fields.filter_map(|it| entry.get(it).cloned()));
        words.join(" ") + if entry["last"] == "1" { ";" } else { "," }
    });
    Vec::from_iter(texts).join(" ")
}

fn latest(redis: &mut Redis) -> Result<String> {
    Ok(array(&call(redis, &format!("XINFO STREAM {USERS}"))?)?[1].text())
}

fn start(retention_s: &str, environment: &[(&str, &str)]) -> Result<(Processes, Redis)> {
    let cluster = Processes::start_with(1, "memory", "batch", environment)?;
    let create = format!("keyspace create orders rule=strong change_retention_s={retention_s}");
    rkv(&cluster.nodes[0], &create)?;
    let redis = connect(cluster.nodes[0].redis)?;
    Ok((cluster, redis))
}

fn await_blocked(redis: &mut Redis, count: usize) -> Result<()> {
    let line = format!("blocked_clients:{count}");
    eventually(&line, || expect(redis, "INFO clients", &line).is_ok())
}

#[test]
fn feed_has_each_change_and_resumes_within_a_transaction() -> Result<()> {
    let (_cluster, mut redis) = start("600", &[("RKV_REDIS__MODE", "standalone")])?;
    let redis = &mut redis;
    let start = latest(redis)?;
    for line in [
        "MSET user:1 a user:2 a z a",
        "HSET user:h f v",
        "DEL user:1",
        "FLUSHDB",
    ] {
        call(redis, line)?;
    }
    let all = first_stream(&call(redis, &format!("XREAD STREAMS {USERS} {start}"))?)?;
    assert_eq!(
        summary(&all[2..]),
        "put user:h; delete user:1; flush 0-16383;"
    );
    assert_eq!([&all[0]["last"], &all[1]["last"]], ["0", "1"]);
    let (first, third) = (&all[0]["id"], &all[2]["id"]);
    let next = call(redis, &format!("xread count 1 streams {USERS} {first}"))?;
    assert_eq!(first_stream(&next)?, all[1..2]);
    for (range, expected) in [
        ("- +".to_owned(), &all[..]),
        (format!("{first} {third}"), &all[..3]),
        (format!("({first} ({third}"), &all[1..2]),
        (format!("{third} + COUNT 2"), &all[2..4]),
    ] {
        let reply = call(redis, &format!("XRANGE {USERS} {range}"))?;
        assert_eq!(entries(&reply)?, expected, "{range}");
    }
    let both = call(
        redis,
        &format!("XREAD BLOCK 0 STREAMS __changes__:key:z {USERS} {start} {start}"),
    )?;
    assert_eq!(array(&both)?.len(), 2);
    assert_eq!(summary(&first_stream(&both)?), "put z a; flush 0-16383;");

    let quiet = first_stream(&call(redis, &format!("XREAD BLOCK 1 STREAMS {USERS} $"))?)?;
    assert_eq!(summary(&quiet), "progress;");
    call(redis, "SET user:3 b")?;
    let both = call(
        redis,
        &format!(
            "XREAD STREAMS {USERS} __changes__:key:z {} $",
            quiet[0]["id"]
        ),
    )?;
    assert_eq!(summary(&first_stream(&both)?), "put user:3 b;");
    assert_eq!(array(&both)?.len(), 2, "`$` always yields an ID");

    redis.say(b"HELLO 3\r\n")?;
    let map = redis.say(format!("XREAD STREAMS {USERS} {start}\r\n").as_bytes())?;
    assert!(map.starts_with(b"%1\r\n"));
    let future = u64::MAX / 2;
    let timeout = redis.say(format!("XREAD BLOCK 1 STREAMS {USERS} {future}\r\n").as_bytes())?;
    assert_eq!(timeout, b"_\r\n");
    Ok(())
}

#[test]
fn large_transaction_is_read_in_bounded_pages() -> Result<()> {
    const KEYS: usize = 12_000;
    let (_cluster, mut redis) = start("600", &[])?;
    let (mut after, mut all) = (latest(&mut redis)?, Vec::new());
    let pairs = Vec::from_iter((0..KEYS).map(|it| format!("user:{it} v")));
    expect(&mut redis, &format!("MSET {}", pairs.join(" ")), "OK")?;
    for count in [10, 10, 0, 0] {
        let reply = call(
            &mut redis,
            &format!("XREAD COUNT {count} STREAMS {USERS} {after}"),
        )?;
        all.extend(first_stream(&reply)?);
        after.clone_from(&all[all.len() - 1]["id"]);
    }
    assert_eq!(all.iter().position(|it| it["last"] == "1"), Some(KEYS - 1));
    assert_eq!(
        BTreeSet::from_iter(all.iter().map(|it| &it["key"])).len(),
        KEYS
    );
    Ok(())
}

#[test]
fn blocked_read_ends_with_a_change_an_unblock_or_its_client() -> Result<()> {
    let (cluster, mut redis) = start("600", &[])?;
    let mut watcher = connect(cluster.nodes[0].redis)?;
    let id = call(&mut watcher, "CLIENT ID")?.text();
    let block = |watcher: &mut Redis, redis: &mut Redis| {
        let after = latest(watcher)?;
        watcher.send(&["XREAD", "BLOCK", "0", "STREAMS", USERS, &after])?;
        await_blocked(redis, 1)
    };
    block(&mut watcher, &mut redis)?;
    call(&mut redis, "SET user:1 a")?;
    assert_eq!(summary(&first_stream(&watcher.reply()?)?), "put user:1 a;");
    block(&mut watcher, &mut redis)?;
    expect(&mut redis, &format!("CLIENT UNBLOCK {id} ERROR"), "1")?;
    assert!(watcher.reply()?.text().starts_with("UNBLOCKED"));
    block(&mut watcher, &mut redis)?;
    drop(watcher);
    await_blocked(&mut redis, 0)
}

#[test]
fn quiet_watch_progresses_and_old_position_is_compacted() -> Result<()> {
    let (cluster, mut redis) = start("1", &[])?;
    let (node, start) = (&cluster.nodes[0], latest(&mut redis)?);
    eventually("a progress entry", || {
        let reply = call(&mut redis, &format!("XREAD BLOCK 0 STREAMS {USERS} $"));
        reply
            .and_then(|it| first_stream(&it))
            .is_ok_and(|it| summary(&it) == "progress;")
    })?;
    let read = format!("XREAD STREAMS {USERS} {start}");
    eventually("the position expires", || {
        drop(call(&mut redis, "INCR user:1"));
        expect(&mut redis, &read, "COMPACTED the oldest position is ").is_ok()
    })?;
    expect(
        &mut redis,
        &format!("XRANGE {USERS} {start} +"),
        "COMPACTED",
    )?;
    let (_, document) = node.cli_raw(&["watch", "--keyspace", "orders", "--after", &start])?;
    assert_eq!(document["error"]["reason"], "compacted");
    tokio::runtime::Runtime::new()?.block_on(async {
        let client = rkv_client::Client::connect([node.peer_address()]).await?;
        let result = client
            .keyspace("orders")
            .changes()
            .after(start.parse()?)
            .await;
        ensure!(
            matches!(result, Err(rkv_client::Error::Compacted(_))),
            "{result:?}"
        );
        Ok(())
    })
}

#[test]
fn acl_rules_filter_keys_and_values() -> Result<()> {
    let (_cluster, mut redis) = start("600", &[])?;
    let redis = &mut redis;
    let rules = "~user:a %W~user:w +@read +@connection +rkv.use (~user:k +xread)";
    expect(redis, &format!("ACL SETUSER ann on >secret {rules}"), "OK")?;
    let start = latest(redis)?;
    call(redis, "MSET user:a 1 user:b 2 user:w 3 user:z 4")?;
    call(redis, "SET user:k 5")?;
    expect(redis, "AUTH ann secret", "OK")?;
    expect(redis, "RKV.USE orders", "OK")?;
    let reply = call(redis, &format!("XREAD STREAMS __changes__:prefix: {start}"))?;
    assert_eq!(summary(&first_stream(&reply)?), "put user:a 1; put user:k;");
    let reply = call(redis, &format!("XRANGE {USERS} - +"))?;
    assert_eq!(summary(&entries(&reply)?), "put user:a 1;");
    expect(redis, "XREAD STREAMS __changes__:key:user:b $", "NOPERM")
}

#[test]
fn names_are_reserved_only_while_changes_are_retained() -> Result<()> {
    let (cluster, mut redis) = start("default", &[])?;
    let (node, redis) = (&cluster.nodes[0], &mut redis);
    let read = format!("XREAD BLOCK 0 STREAMS {USERS} 0");
    expect(
        &mut node.redis()?,
        &read,
        "rkv keyspace set default change_retention_s=",
    )?;
    expect(redis, &read, "rkv keyspace set orders change_retention_s=")?;
    expect(redis, &format!("XADD {USERS} 1-1 op real last 1"), "1-1")?;
    assert_eq!(summary(&first_stream(&call(redis, &read)?)?), "real;");

    rkv(node, "keyspace set orders change_retention_s=600")?;
    latest(redis)?;
    for (line, reply) in [
        ("SET @ v", "read-only"),
        ("XADD @ * f v", "read-only"),
        ("XGROUP CREATE @ g $ MKSTREAM", "no consumer groups"),
        ("XREADGROUP GROUP g c STREAMS @ >", "no consumer groups"),
        ("XREAD STREAMS @ other $ $", "ordinary streams"),
        ("XREAD STREAMS __changes__:user $", "must be named"),
        ("XREAD STREAMS @ soon", "Invalid stream ID"),
        ("XREAD STREAMS @ 0", "COMPACTED"),
        ("EVAL return(1) 1 @", "or a script"),
        ("EVAL return(redis.call('XLEN',ARGV[1])) 0 @", "or a script"),
        ("SET name @", "OK"),
        ("MULTI", "OK"),
        ("XRANGE @ - +", "in a transaction"),
        ("EXEC", "EXECABORT"),
    ] {
        expect(redis, &line.replace('@', USERS), reply)?;
    }
    rkv(node, "keyspace set orders change_retention_s=default")?;
    assert_eq!(summary(&first_stream(&call(redis, &read)?)?), "real;");
    Ok(())
}

#[test]
fn full_log_raises_an_alarm_until_retention_ends() -> Result<()> {
    let (cluster, mut redis) = start("600", &[("RKV_LIMITS__CHANGE_LOG_BYTES", "1MiB")])?;
    let (node, value) = (&cluster.nodes[0], "x".repeat(20_000));
    latest(&mut redis)?;
    (0..100).try_for_each(|_| expect(&mut redis, &format!("SET k {value}"), "OK"))?;
    let status = || node.document("status").unwrap_or_default();
    eventually("the log is truncated", || {
        status()["change_logs"][0]["is_truncated"] == true
    })?;
    let metrics = node.metrics()?;
    for sample in [
        r#"rkv_trouble{cause="changes_dropped"} 1"#,
        r#"rkv_change_log_retention_seconds{keyspace="orders"} 600"#,
    ] {
        metrics.find(sample).context(sample)?;
    }
    rkv(node, "keyspace set orders change_retention_s=default")?;
    eventually("the alarm ends", || status()["health"] == "ok")
}
