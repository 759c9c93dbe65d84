//! FLUSHALL while a node is down, and key counts.

use std::time::Instant;

use anyhow::{Result, ensure};
use rkv_ct::processes::{Processes, Redis, Reply, entries, eventually, expect_all, set_all};

fn size(redis: &mut Redis) -> Result<String> {
    Ok(redis.call(&["DBSIZE"])?.text())
}

fn expect_none(redis: &mut Redis, from: usize, to: usize) -> Result<()> {
    let names: Vec<String> = entries(from..to).map(|(key, _)| key).collect();
    for some in names.chunks(200) {
        let mut command = vec!["EXISTS".to_owned()];
        command.extend_from_slice(some);
        let found = redis.pipeline(&[command])?.remove(0).text();
        ensure!(found == "0", "{found} flushed keys reappeared");
    }
    Ok(())
}

/// The states of the three replicas of `key`.
fn states(redis: &mut Redis, key: &str) -> Result<Vec<String>> {
    let Reply::Array(replicas) = redis.call(&["RKV.REPLICAS", key])? else {
        anyhow::bail!("no array");
    };
    let state = |replica: &Reply| match replica {
        Reply::Array(fields) => fields.get(4).map(Reply::text).unwrap_or_default(),
        other => other.text(),
    };
    Ok(replicas.iter().map(state).collect())
}

/// Kills node3, flushes without it, writes new keys and restarts it.
fn check_flush_survives_rejoin(backend: &str) -> Result<()> {
    let mut cluster = Processes::cluster(3, backend)?;
    let mut redis = cluster.nodes[0].redis()?;
    set_all(&mut redis, entries(0..2_000))?;
    cluster.settle()?;
    ensure!(size(&mut redis)? == "2000", "{}", size(&mut redis)?);
    cluster.nodes[2].kill()?;
    // The flush waits for node3 until it is detected as down.
    let reply = redis.call(&["FLUSHALL"])?;
    ensure!(reply.text() == "OK", "{reply:?}");
    expect_none(&mut redis, 0, 2_000)?;
    set_all(&mut redis, entries(1_000..1_500))?;
    cluster.nodes[2].start()?;
    cluster.settle()?;
    for node in &cluster.nodes {
        let mut redis = node.redis()?;
        expect_none(&mut redis, 0, 1_000)?;
        expect_all(&mut redis, entries(1_000..1_500))?;
        eventually("500 keys", || {
            size(&mut redis).is_ok_and(|size| size == "500")
        })?;
        // A restarted node may still be rebuilding or appear unreachable, but it must not store the
        // key.
        let flushed = states(&mut redis, "key3")?;
        let holds = |state: &String| state == "value" || state == "tombstone";
        ensure!(!flushed.iter().any(holds), "key3 is {flushed:?}");
        eventually("key3 to be missing and key1003 to be everywhere", || {
            let all_are = |redis: &mut Redis, key, state: &str| {
                states(redis, key).is_ok_and(|found| found == [state; 3])
            };
            all_are(&mut redis, "key3", "missing") && all_are(&mut redis, "key1003", "value")
        })?;
    }
    Ok(())
}

#[test]
fn flush_survives_the_rejoin_of_a_node_on_fjall() -> Result<()> {
    check_flush_survives_rejoin("fjall")
}

#[test]
fn flush_survives_the_rebuild_of_a_node_in_memory() -> Result<()> {
    check_flush_survives_rejoin("memory")
}

#[test]
fn key_counts_cover_the_whole_cluster() -> Result<()> {
    let cluster = Processes::cluster(3, "memory")?;
    let mut redis = cluster.nodes[1].redis()?;
    ensure!(
        redis.call(&["RANDOMKEY"])?.text() == "",
        "no key is there yet"
    );
    set_all(
        &mut redis,
        (0..300).map(|i| (format!("{{t}}{i}"), "v".to_owned())),
    )?;
    redis.call(&["DEL", "{t}0"])?;
    redis.call(&["SET", "{t}1", "v", "PXAT", "1"])?;
    eventually("the key count to be updated", || {
        // An expired key is counted until it is swept.
        size(&mut redis).is_ok_and(|size| size == "299")
    })?;
    let slot = "15891";
    for node in &cluster.nodes {
        let mut redis = node.redis()?;
        let count = redis.call(&["CLUSTER", "COUNTKEYSINSLOT", slot])?.text();
        ensure!(count == "298", "{count} in the slot");
        let Reply::Array(names) = redis.call(&["CLUSTER", "GETKEYSINSLOT", slot, "20"])? else {
            anyhow::bail!("no array");
        };
        ensure!(names.len() == 20 && names.iter().all(|key| key.text().starts_with("{t}")));
        let key = redis.call(&["RANDOMKEY"])?.text();
        ensure!(key.starts_with("{t}"), "{key}");
    }
    let began = Instant::now();
    let replies = redis.pipeline(&[
        vec!["SET".into(), "{t}9".into(), "w".into()],
        vec!["FLUSHDB".into(), "ASYNC".into()],
        vec!["GET".into(), "{t}9".into()],
        vec!["SET".into(), "{t}9".into(), "x".into()],
        vec!["GET".into(), "{t}9".into()],
    ])?;
    let texts: Vec<String> = replies.iter().map(Reply::text).collect();
    ensure!(
        texts == ["OK", "OK", "", "OK", "x"],
        "{texts:?} in {:?}",
        began.elapsed()
    );
    Ok(())
}
