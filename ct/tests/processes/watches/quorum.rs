//! Watches of quorum keyspaces.

use super::*;

/// Follows the feed up to an entry with the summary `expected`.
fn await_entry(redis: &mut Redis, after: &mut String, expected: &str) -> Result<()> {
    let mut last = String::new();
    let result = eventually(expected, || {
        let reply = call(redis, &format!("XREAD BLOCK 1000 STREAMS {USERS} {after}"));
        let all = reply.and_then(|it| first_stream(&it));
        last = format!("{all:?}");
        all.unwrap_or_default().chunks(1).any(|entry| {
            after.clone_from(&entry[0]["id"]);
            summary(entry) == expected
        })
    });
    result.context(last)
}

#[test]
fn feed_has_the_state_of_every_type_also_without_one_node() -> Result<()> {
    let mut cluster = Processes::cluster(3, "memory")?;
    let node = &cluster.nodes[0];
    rkv(
        node,
        "keyspace set default change_retention_s=600 counters=true",
    )?;
    rkv(
        node,
        "keyspace create carts rule=siblings change_retention_s=600",
    )?;
    let (redis, carts) = (&mut node.redis()?, &mut node.keyspace("carts")?);
    let mut after = latest(carts)?;
    for (line, entry) in [
        ("SET user:s a", "put user:s;"),
        ("DEL user:s", "delete user:s;"),
    ] {
        check_reply(call(carts, line)?)?;
        await_entry(carts, &mut after, entry)?;
    }
    for _ in 0..2 {
        carts.call(&["RKV.PUT", "user:large", &"v".repeat(5 << 20)])?;
        await_entry(carts, &mut after, "put user:large;")?;
    }
    after = latest(redis)?;
    for (line, entry) in [
        ("SET user:1 a", "put user:1 a;"),
        ("PEXPIRE user:1 300", "expire user:1;"),
        ("HSET user:h f v", "put user:h;"),
        ("HDEL user:h f", "delete user:h;"),
        ("INCRBY user:n 5", "put user:n 5;"),
        ("INCR user:n", "put user:n 6;"),
        ("FLUSHDB", "flush 0-16383;"),
    ] {
        check_reply(call(redis, line)?)?;
        await_entry(redis, &mut after, entry)?;
    }
    cluster.settle()?;
    cluster.nodes[2].kill()?;
    expect(redis, "SET user:2 b", "OK")?;
    await_entry(&mut cluster.nodes[1].redis()?, &mut after, "put user:2 b;")
}

#[test]
fn all_clients_can_watch_and_the_log_is_hidden() -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    let node = &cluster.nodes[0];
    rkv(node, "keyspace set default change_retention_s=600")?;
    let (redis, mut watcher) = (&mut node.redis()?, node.redis()?);
    let start = latest(redis)?;
    expect(redis, &format!("SET {USERS} v"), "read-only")?;
    watcher.send(&["XREAD", "BLOCK", "0", "STREAMS", USERS, &start])?;
    watcher.send(&["GET", "user:1"])?;
    await_blocked(redis, 1)?;
    call(redis, "SET user:1 a")?;
    assert_eq!(summary(&first_stream(&watcher.reply()?)?), "put user:1 a;");
    assert_eq!(watcher.reply()?.text(), "a", "GET waits for XREAD");
    watcher.send(&["XREAD", "BLOCK", "0", "STREAMS", "__changes__:key:z", "$"])?;
    await_blocked(redis, 1)?;
    drop(watcher);
    await_blocked(redis, 0)?;

    let range = call(redis, &format!("XRANGE {USERS} - + COUNT 1"))?;
    assert_eq!(summary(&entries(&range)?), "put user:1 a;");
    assert_eq!(
        rkv(node, &format!("watch user: --count 1 --after {start}"))?["value"],
        "a"
    );
    tokio::runtime::Runtime::new()?.block_on(async {
        let client = rkv_client::Client::connect([node.peer_address()]).await?;
        let batch = client
            .changes()
            .after(start.parse()?)
            .await?
            .try_next()
            .await?;
        ensure!(format!("{batch:?}").contains("user:1"), "{batch:?}");
        Ok(())
    })?;

    let sample = r#"rkv_export_lag_seconds{keyspace="default"}"#;
    eventually(sample, || {
        node.metrics().is_ok_and(|it| it.contains(sample))
    })?;
    assert!(
        !node
            .metrics()?
            .contains(r#"rkv_strong_keys{keyspace="default:"#)
    );
    for text in [
        rkv(node, "keyspace list")?.to_string(),
        call(redis, "INFO everything")?.text(),
    ] {
        assert!(!text.contains(":log-"), "{text}");
    }
    rkv(node, "keyspace set default change_retention_s=default")?;
    rkv(node, "keyspace set default change_retention_s=600")?;
    expect(
        redis,
        &format!("XREAD STREAMS {USERS} {start}"),
        "COMPACTED",
    )
}
