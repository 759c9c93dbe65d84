//! Rolling upgrade and rollback while clients write hashes, sets, sorted sets, counters and siblings.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, bail, ensure};
use rkv_ct::processes::{NodeOptions, Processes, Redis, Reply, run_alone};

use super::{OLD, Written, change, supports_current_ring};
use crate::rolling::clients::is_ready;

/// The rounds after which a client removes an element again.
const KEPT_ROUNDS: u64 = 20;

/// A client that writes its own collections and siblings, and a counter that all clients share.
struct Writer {
    name: String,
    /// The Redis and HTTP ports of the nodes.
    ports: Vec<(u16, u16)>,
    node: usize,
    connection: Option<Redis>,
    rounds: u64,
    /// The increments that were acknowledged, and those that may have been applied too.
    increments: u64,
    unknown_increments: u64,
}

impl Writer {
    /// Sends a command to the current node. After a failure, the next goes to another that is ready.
    fn try_call(&mut self, keyspace: &str, command: &[&str]) -> Result<Reply> {
        let mut redis = match self.connection.take() {
            Some(redis) => redis,
            None => {
                let next = (1..=self.ports.len()).map(|it| (self.node + it) % self.ports.len());
                let mut ready = next.filter(|node| is_ready(self.ports[*node].1));
                self.node = ready.next().context("no node is ready")?;
                Redis::connect(self.ports[self.node].0)?
            }
        };
        for command in [&["RKV.USE", keyspace], command] {
            redis.send(command)?;
        }
        let replies = [redis.reply()?, redis.reply()?];
        ensure!(
            !replies.iter().any(|it| matches!(it, Reply::Error(_))),
            "{command:?}: {replies:?}"
        );
        self.connection = Some(redis);
        let [_, reply] = replies;
        Ok(reply)
    }

    /// Sends a command that may be repeated. It turns to another node if its own is stopping.
    fn call(&mut self, keyspace: &str, command: &[&str]) -> Result<Reply> {
        self.try_call(keyspace, command)
            .or_else(|_| self.try_call(keyspace, command))
    }

    fn write_round(&mut self) -> Result<()> {
        let [hash, set, sorted] = self.keys();
        let (new, old) = (
            self.rounds.to_string(),
            self.rounds.wrapping_sub(KEPT_ROUNDS).to_string(),
        );
        for command in [
            &["HSET", &hash, &new, &new][..],
            &["SADD", &set, &new],
            &["ZADD", &sorted, &new, &new],
            &["EXPIRE", &set, "100000"],
            &["HDEL", &hash, &old],
            &["SREM", &set, &old],
            &["ZREM", &sorted, &old],
        ] {
            self.call("counted", command)?;
        }
        let value = self.call("counted", &["HGET", &hash, &new])?;
        ensure!(value.text() == new, "{hash} has {value:?} for {new}");
        self.call("carts", &["SET", &self.name.clone(), &new])?;
        match self.try_call("counted", &["INCR", "counter"]) {
            Ok(_) => self.increments += 1,
            Err(_) => self.unknown_increments += 1,
        }
        self.rounds += 1;
        Ok(())
    }

    fn keys(&self) -> [String; 3] {
        ["hash", "set", "sorted"].map(|kind| format!("{}-{kind}", self.name))
    }

    /// Fails unless `redis` shows the last rounds of this client.
    fn expect_writes(&self, redis: &mut Redis) -> Result<()> {
        let kept = self.rounds.saturating_sub(KEPT_ROUNDS)..self.rounds;
        let expected = BTreeSet::from_iter(kept.map(|round| round.to_string()));
        let [hash, set, sorted] = self.keys();
        redis.call(&["RKV.USE", "counted"])?;
        for command in [
            &["HVALS", &hash][..],
            &["SMEMBERS", &set],
            &["ZRANGE", &sorted, "0", "-1"],
        ] {
            let Reply::Array(elements) = redis.call(command)? else {
                bail!("{command:?} has failed");
            };
            let elements = BTreeSet::from_iter(elements.iter().map(Reply::text));
            ensure!(
                elements == expected,
                "{command:?}: {elements:?}, not {expected:?}"
            );
        }
        let ttl = redis.call(&["TTL", &set])?;
        ensure!(
            matches!(ttl, Reply::Integer(1..)),
            "{set} has the TTL {ttl:?}"
        );
        redis.call(&["RKV.USE", "carts"])?;
        let sibling = redis.call(&["GET", &self.name])?;
        ensure!(
            sibling.text() == (self.rounds - 1).to_string(),
            "{sibling:?}"
        );
        Ok(())
    }
}

fn possible_sums(writers: &[Writer]) -> RangeInclusive<u64> {
    let acknowledged: u64 = writers.iter().map(|it| it.increments).sum();
    let unknown: u64 = writers.iter().map(|it| it.unknown_increments).sum();
    acknowledged..=acknowledged + unknown
}

#[test]
#[ignore = "needs an earlier binary in RKV_OLD; see scripts/upgrade"]
fn upgrade_and_rollback_under_a_load_of_all_types_lose_nothing() -> Result<()> {
    run_alone();
    let old = std::env::var_os(OLD).context("RKV_OLD names an earlier program")?;
    let old = std::path::PathBuf::from(old);
    if !supports_current_ring(&old)? {
        println!("skipped: this release has other rules for these types");
        return Ok(());
    }
    let shape = NodeOptions {
        backend: "fjall".to_owned(),
        durability: "batch".to_owned(),
        binary: Some(old.clone()),
        ..NodeOptions::default()
    };
    let mut cluster = Processes::start_shaped(3, shape)?;
    cluster.join()?;
    cluster.nodes[0].cli(&["keyspace", "create", "counted", "counters=true"])?;
    cluster.nodes[0].cli(&["keyspace", "create", "carts", "rule=siblings"])?;
    cluster.settle()?;

    let ports = Vec::from_iter(cluster.nodes.iter().map(|node| (node.redis, node.http)));
    let mut writers = Vec::from_iter((0..ports.len()).map(|node| Writer {
        name: format!("writer{node}"),
        ports: ports.clone(),
        node,
        connection: None,
        rounds: 0,
        increments: 0,
        unknown_increments: 0,
    }));
    let stop = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(writers.iter_mut().map(|writer| {
            scope.spawn(move || -> Result<()> {
                while writer.rounds == 0 || !stop.load(Ordering::Relaxed) {
                    writer.write_round()?;
                }
                Ok(())
            })
        }));
        let changed = change(&mut cluster, &old, &mut Written::new(), || Ok(()));
        stop.store(true, Ordering::Relaxed);
        let mut results = threads
            .into_iter()
            .map(|it| it.join().expect("a client does not panic"));
        results.try_for_each(|result| result).and(changed)
    })?;

    let possible = possible_sums(&writers);
    for node in &cluster.nodes {
        let mut redis = node.redis()?;
        writers
            .iter()
            .try_for_each(|it| it.expect_writes(&mut redis))?;
        redis.call(&["RKV.USE", "counted"])?;
        let sum: u64 = redis.call(&["GET", "counter"])?.text().parse()?;
        ensure!(
            possible.contains(&sum),
            "the counter is {sum}, not in {possible:?}"
        );
    }
    println!("{possible:?} increments verified");
    Ok(())
}
