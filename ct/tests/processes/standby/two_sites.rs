//! Two writable clusters, usually of three nodes and 100 ms apart in each direction.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use rkv_ct::chaos::values::{ValueType, create_keyspaces};
use rkv_ct::firewall::Firewall;
use rkv_ct::processes::{Node, Processes, Redis, Reply, eventually, run_alone};
use rkv_ct::transient::{check_reply, retry};
use rkv_testkit::{Rng, holds_within};

use super::quorum::{count_bases, dump};
use super::{await_reply, call, expect};

const DELAY: Duration = Duration::from_millis(100);
const ENVIRONMENT: [(&str, &str); 2] = [
    ("RKV_REDIS__DATABASES", "default,strong,carts"),
    // Only the horizon then keeps the tombstones through a long cut.
    ("RKV_DELETE__GRACE_S", "30"),
];
/// The commands with which the sites conflict. `#` is a small number, and `$` a unique value.
const COMMANDS: [&str; 18] = [
    "SET string# $",
    "SET string# $ PX 1500",
    "EXPIRE string# 3600",
    "DEL string#",
    "HSET hash# # $",
    "HSET hash# # $ # $",
    "HDEL hash# #",
    "PEXPIRE hash# 1500",
    "DEL hash#",
    "SADD set# #",
    "SADD set# # #",
    "SREM set# #",
    "EXPIRE set# 3600",
    "DEL set#",
    "INCR counter#",
    "DECRBY counter# #",
    "PEXPIRE counter# 1500",
    "DEL counter#",
];
const SIBLING_COMMANDS: [&str; 5] = [
    "RKV.PUT cart# $",
    "SET cart# $",
    "PEXPIRE cart# 1500",
    "EXPIRE cart# 3600",
    "DEL cart#",
];

pub(super) fn start_site(
    nodes: usize,
    environment: &[(&str, &str)],
    firewalls: &mut Vec<Firewall>,
) -> Result<Processes> {
    let mut site = Processes::start_with(0, "fjall", "batch", environment)?;
    for number in 1..=nodes {
        let mut node = site.unstarted(&format!("node{number}"))?;
        let firewall = Firewall::before(node.peer)?;
        node.sets.extend([
            format!("listen.peer={}", node.peer_address()),
            format!("advertise.peer={}", firewall.address),
        ]);
        node.peer = firewall.address.port();
        firewalls.push(firewall);
        node.start()?;
        site.nodes.push(node);
    }
    if nodes > 1 {
        site.join()?;
    }
    Ok(site)
}

/// The client of one site. Its node is never killed, so every command must succeed.
#[derive(Default)]
struct Writer {
    is_stopped: AtomicBool,
    rounds: AtomicU64,
}

impl Writer {
    fn run(&self, site: usize, [mut default, mut carts]: [Redis; 2]) -> Result<()> {
        let mut rng = Rng(site as u64 + 1);
        for round in (0..).take_while(|_| !self.is_stopped.load(Relaxed)) {
            let mut send = |redis: &mut Redis, template: &str| {
                let mut line = template.replace('$', &format!("{site}-{round}"));
                while line.contains('#') {
                    // The keys change over time, because later writes would hide a difference.
                    line = line.replacen('#', &(round / 50 + rng.below(5) as usize).to_string(), 1);
                }
                let reply = redis.call(&Vec::from_iter(line.split(' ')))?;
                ensure!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
                Ok(())
            };
            send(&mut default, COMMANDS[round % COMMANDS.len()])?;
            send(&mut carts, SIBLING_COMMANDS[round % SIBLING_COMMANDS.len()])?;
            send(&mut default, "INCR total")?;
            send(&mut default, "SADD all $")?;
            self.rounds.fetch_add(1, Relaxed);
            thread::sleep(Duration::from_millis(25));
        }
        Ok(())
    }
}

fn await_writes(writers: &[Writer; 2]) -> Result<()> {
    let targets = writers
        .each_ref()
        .map(|it| (it, it.rounds.load(Relaxed) + COMMANDS.len() as u64));
    eventually("writes on both sites", || {
        targets
            .iter()
            .all(|(it, target)| it.rounds.load(Relaxed) >= *target)
    })
}

fn clients(sites: &[Processes; 2]) -> [&Node; 2] {
    sites.each_ref().map(|it| &it.nodes[1])
}

/// Writes the keys whose merged result is known, and has a node down for a third of `duration`.
fn run_apart(sites: &mut [Processes; 2], writers: &[Writer; 2], duration: Duration) -> Result<()> {
    for (node, name) in clients(sites).into_iter().zip(["a", "b"]) {
        expect(node, "0", &["DEL", &format!("deleted-{name}")], "1")?;
        expect(node, "0", &["HSET", "merged", name, name], "1")?;
        expect(node, "2", &["SET", "merged", &format!("from-{name}")], "OK")?;
    }
    let write = || {
        thread::sleep(duration / 3);
        await_writes(writers)
    };
    write()?;
    sites.iter_mut().try_for_each(|it| it.nodes[0].kill())?;
    write()?;
    sites.iter_mut().try_for_each(|it| it.nodes[0].start())?;
    write()?;
    for (node, key) in clients(sites).into_iter().zip(["deleted-b", "deleted-a"]) {
        // This logs the deleted value again.
        expect(node, "0", &["EXPIRE", key, "3600"], "1").context("the sites were not cut")?;
    }
    Ok(())
}

fn converge_after_cut(duration: Duration) -> Result<()> {
    let mut firewalls = Vec::new();
    let mut start = || start_site(3, &ENVIRONMENT, &mut firewalls);
    let mut sites = [start()?, start()?];
    let [primary, standby] = clients(&sites);
    primary.cli(&["keyspace", "set", "default", "sites=both", "counters=true"])?;
    primary.cli(&["keyspace", "create", "carts", "rule=siblings", "sites=both"])?;
    expect(
        primary,
        "0",
        &["MSET", "deleted-a", "v", "deleted-b", "v"],
        "OK",
    )?;
    standby.cli(&["standby", "follow", &sites[0].nodes[0].peer_address()])?;
    firewalls.iter().for_each(|it| it.delay_other_site(DELAY));
    expect(standby, "1", &["SET", "k", "v"], "READONLY ")?;
    sites.iter().try_for_each(Processes::settle)?;
    let bases = count_bases(&sites)?;

    let writers = &<[Writer; 2]>::default();
    let connect = |node: &Node| anyhow::Ok([node.database(0)?, node.database(2)?]);
    let connections = [(0, connect(primary)?), (1, connect(standby)?)];
    thread::scope(|scope| {
        let threads =
            connections.map(|(site, redis)| scope.spawn(move || writers[site].run(site, redis)));
        let result = await_writes(writers).and_then(|()| {
            firewalls.iter().for_each(|it| it.cut_other_site(true));
            run_apart(&mut sites, writers, duration)?;
            firewalls.iter().for_each(|it| it.cut_other_site(false));
            await_writes(writers)
        });
        writers
            .iter()
            .for_each(|it| it.is_stopped.store(true, Relaxed));
        for thread in threads {
            thread.join().map_err(|_| anyhow!("a writer panicked"))??;
        }
        result
    })?;

    let total = writers
        .iter()
        .map(|it| it.rounds.load(Relaxed))
        .sum::<u64>()
        .to_string();
    let [primary, standby] = clients(&sites);
    for node in [primary, standby] {
        await_reply(node, "0", &["GET", "total"], &total)?;
        await_reply(node, "0", &["SCARD", "all"], &total)?;
    }
    for keyspace in ["default", "carts"] {
        let difference = || -> Result<BTreeSet<String>> {
            Ok(&dump(primary, keyspace)? ^ &dump(standby, keyspace)?)
        };
        eventually("equal dumps", || difference().is_ok_and(|it| it.is_empty()))
            .with_context(|| format!("{:?}", difference()))?;
    }
    ensure!(
        call(primary, "0", &["EXISTS", "deleted-a", "deleted-b"])? == "0",
        "a deleted key has returned"
    );
    expect(primary, "0", &["HMGET", "merged", "a", "b"], "a b")?;
    let carts = format!("{:?}", dump(primary, "carts")?);
    ensure!(carts.contains("from-a") && carts.contains("from-b"), carts);
    ensure!(count_bases(&sites)? == bases, "the cut caused a base");
    println!("{total} rounds of four writes");
    Ok(())
}

#[test]
fn sites_converge_after_a_cut_and_a_kill_on_each_side() -> Result<()> {
    converge_after_cut(Duration::ZERO)
}

#[test]
#[ignore = "full size; RKV_CT_CUT_S changes the length of the cut"]
fn sites_converge_after_a_cut_of_ten_minutes() -> Result<()> {
    run_alone();
    let seconds = std::env::var("RKV_CT_CUT_S").map_or(Ok(600), |it| it.parse())?;
    converge_after_cut(Duration::from_secs(seconds))
}

#[test]
fn writes_of_both_sites_survive_if_only_one_has_reaped_the_empty_key() -> Result<()> {
    const TYPES: [ValueType; 3] = [ValueType::Hash, ValueType::Set, ValueType::Siblings];
    let mut firewalls = Vec::new();
    let mut start = |grace_s| start_site(1, &[("RKV_DELETE__GRACE_S", grace_s)], &mut firewalls);
    let mut sites = [start("86400")?, start("12")?];
    let [keeper, reaper] = sites.each_mut().map(|it| &mut it.nodes[0]);
    create_keyspaces(keeper, "sites=both")?;
    reaper.cli(&["standby", "follow", &keeper.peer_address()])?;
    let run = |node: &Node, value_type: ValueType, line: String| {
        retry(|| check_reply(value_type.call(node, &line)?)).context(line)
    };
    let key = |value_type: ValueType| format!("{value_type:?}");
    for value_type in TYPES {
        let key = key(value_type);
        run(keeper, value_type, value_type.write(&key, 0))?;
        let removal = value_type.remove(&key, 0);
        run(keeper, value_type, removal.unwrap_or(format!("DEL {key}")))?;
    }

    // Each key has a metadata record and an element.
    let reaped = format!("rkv_tombstones_reaped_total {}", 2 * TYPES.len());
    let has_reaped = || (reaper.metrics()).is_ok_and(|it| it.lines().any(|line| line == reaped));
    let mut restarts = 0;
    while !holds_within(Duration::from_secs(20), DELAY, has_reaped) {
        ensure!(restarts < 8, "the keys were not reaped");
        restarts += 1;
        // With its long grace period, this site confirms deletions 11 s after its start, and then only
        // every five minutes.
        keeper.stop()?;
        keeper.start()?;
    }

    // The cut must be too recent for a site to notice, so the link carries writes until then.
    for number in 0..3 {
        for value_type in [ValueType::Hash, ValueType::Siblings] {
            run(reaper, value_type, value_type.write("recent", number))?;
            eventually("a write of the other site", || {
                (value_type.read_at(keeper, "recent")).is_ok_and(|it| it.contains(&number))
            })?;
        }
        thread::sleep(Duration::from_millis(500));
    }
    firewalls.iter().for_each(|it| it.cut_other_site(true));
    for (node, number) in [(&*keeper, 1), (&*reaper, 2)] {
        for value_type in TYPES {
            run(node, value_type, value_type.write(&key(value_type), number))?;
        }
    }
    firewalls.iter().for_each(|it| it.cut_other_site(false));
    for node in [&*keeper, &*reaper] {
        for value_type in TYPES {
            let read = || value_type.read_at(node, &key(value_type));
            let has_both = || read().is_ok_and(|it| it == BTreeSet::from([1, 2]));
            eventually("the writes of both sites", has_both)
                .with_context(|| format!("{value_type:?}: {:?}", read()))?;
        }
    }
    Ok(())
}
