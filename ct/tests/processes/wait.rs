//! WAIT in a quorum keyspace, while the owners have writes in flight.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use anyhow::{Result, ensure};
use rkv_ct::processes::{NodeOptions, Processes, Redis, Reply};
use serde_json::json;

/// One write of each kind. `#` is replaced by a number.
const WRITES: [&str; 5] = [
    "SET k# v",
    "SADD s# x",
    "HSET h# f v",
    "ZADD z# 1 x",
    "INCR c#",
];

fn start() -> Result<Processes> {
    let options = NodeOptions {
        backend: "fjall".to_owned(),
        durability: "always".to_owned(),
        faults: true,
        ..NodeOptions::default()
    };
    let cluster = Processes::start_shaped(3, options)?;
    cluster.join()?;
    cluster.nodes[0].cli(&[
        "keyspace",
        "set",
        "default",
        "quorum=strict",
        "counters=true",
    ])?;
    cluster.settle()?;
    Ok(cluster)
}

fn send(redis: &mut Redis, write: &str, number: usize) -> Result<()> {
    let write = write.replace('#', &number.to_string());
    let reply = redis.call(&Vec::from_iter(write.split(' ')))?;
    ensure!(!matches!(reply, Reply::Error(_)), "{write}: {reply:?}");
    Ok(())
}

/// The full owner rejects a put at once, but each delivery of its hint is briefly in flight. Many
/// clients make it likely that a poll meets one.
#[test]
fn owner_with_a_full_disk_is_not_counted() -> Result<()> {
    let cluster = start()?;
    cluster.nodes[2].set_faults(&json!({"disk": "full"}))?;
    let node = &cluster.nodes[0];
    let run_client = |number| {
        let mut redis = node.redis()?;
        for write in WRITES {
            send(&mut redis, write, number)?;
            let reply = redis.call(&["WAIT", "2", "2000"])?;
            ensure!(matches!(reply, Reply::Integer(0 | 1)), "{write}: {reply:?}");
        }
        Ok(())
    };
    thread::scope(|scope| {
        let clients = Vec::from_iter((0..16).map(|number| scope.spawn(move || run_client(number))));
        clients
            .into_iter()
            .try_for_each(|client| client.join().unwrap())
    })
}

#[test]
fn all_owners_are_counted_while_other_clients_keep_writing_the_key() -> Result<()> {
    let cluster = start()?;
    for write in WRITES {
        let is_done = &AtomicBool::new(false);
        let wait = || {
            let mut redis = cluster.nodes[0].redis()?;
            (0..10).try_for_each(|_| {
                send(&mut redis, write, 0)?;
                let reply = redis.call(&["WAIT", "2", "30000"])?;
                ensure!(reply == Reply::Integer(2), "{write}: {reply:?}");
                Ok(())
            })
        };
        thread::scope(|scope| {
            for node in &cluster.nodes {
                scope.spawn(move || {
                    let mut redis = node.redis().unwrap();
                    while !is_done.load(Ordering::Relaxed) {
                        send(&mut redis, write, 0).unwrap();
                    }
                });
            }
            let result = wait();
            is_done.store(true, Ordering::Relaxed);
            result
        })?;
    }
    Ok(())
}
