//! Switchovers between two clusters of three nodes. `RKV_CT_SWITCHOVERS` sets their number.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};

use rkv_ct::processes::{Node, Redis, Reply, eventually};
use rkv_ct::sentinel::{MASTER_NAME, SentinelCluster};

use super::{await_phase, await_reply, call};

/// Lists in different shards.
const LISTS: [&str; 2] = ["a", "b"];

/// An acknowledged RPUSH.
struct Append {
    list: usize,
    element: String,
    length: usize,
}

#[derive(Default)]
struct Load {
    is_stopped: AtomicBool,
    acknowledged: AtomicUsize,
}

impl Load {
    /// Appends unique elements through one node, whatever the role of its cluster.
    fn run(&self, port: u16) -> Vec<Append> {
        let (mut appends, mut connection) = (Vec::new(), None);
        for number in (0..).take_while(|_| !self.is_stopped.load(Ordering::Relaxed)) {
            thread::sleep(Duration::from_millis(10));
            let Some(mut redis) = connection.take().or_else(|| Redis::connect(port).ok()) else {
                continue;
            };
            let (list, element) = (number % LISTS.len(), format!("{port}-{number}"));
            let reply = redis.call(&["RPUSH", LISTS[list], &element]);
            connection = reply.is_ok().then_some(redis);
            if let Ok(Reply::Integer(length)) = reply {
                appends.push(Append {
                    list,
                    element,
                    length: length as usize,
                });
                self.acknowledged.fetch_add(1, Ordering::Relaxed);
            }
        }
        appends
    }

    fn await_progress(&self) -> Result<()> {
        let count = || self.acknowledged.load(Ordering::Relaxed);
        let target = count() + 20;
        eventually("acknowledged writes", || count() >= target)
    }
}

fn master_port(sentinel: u16) -> Option<u16> {
    let question = ["SENTINEL", "GET-MASTER-ADDR-BY-NAME", MASTER_NAME];
    match Redis::connect(sentinel).ok()?.call(&question).ok()? {
        Reply::Array(address) => address.get(1)?.text().parse().ok(),
        _ => None,
    }
}

fn count_copies(sites: &[SentinelCluster]) -> Result<usize> {
    let count = |node: &Node| {
        Ok(std::fs::read_to_string(node.log())?
            .matches("copying from the primary")
            .count())
    };
    sites
        .iter()
        .flat_map(|it| &it.processes.nodes)
        .map(count)
        .sum()
}

/// Every second round kills the coordinators of both clusters, after a varying delay.
fn run_round(sites: &mut [SentinelCluster; 2], round: u64) -> Result<()> {
    sites.swap(0, 1);
    let is_interrupted = round % 2 == 1;
    if is_interrupted {
        sites[0].processes.nodes[1].cli_raw(&["standby", "switchover", "--timeout", "1ms"])?;
        thread::sleep(Duration::from_millis(round % 10 * 100));
        sites
            .iter_mut()
            .try_for_each(|it| it.processes.nodes[0].kill())?;
    }
    sites[0].processes.nodes[1].cli(&["standby", "switchover"])?;
    await_phase(&sites[1].processes.nodes[1], "following")?;
    if is_interrupted {
        sites
            .iter_mut()
            .try_for_each(|it| it.processes.nodes[0].start())?;
        sites.iter().try_for_each(|it| it.processes.settle())?;
    }
    let is_primary = |port| sites[0].processes.nodes.iter().any(|it| it.redis == port);
    eventually("all Sentinels to name the new primary", || {
        sites
            .iter()
            .flat_map(|it| it.ports)
            .all(|port| master_port(port).is_some_and(is_primary))
    })
}

#[test]
fn switchovers_under_load_lose_no_write_and_never_fork_the_history() -> Result<()> {
    let rounds = std::env::var("RKV_CT_SWITCHOVERS").map_or(Ok(2), |it| it.parse())?;
    let mut sites = [SentinelCluster::start()?, SentinelCluster::start()?];
    let [primary, standby] = sites.each_ref().map(|it| &it.processes.nodes[0]);
    primary.cli(&["keyspace", "create", "redis-0", "rule=strong", "shards=2"])?;
    standby.cli(&["standby", "follow", &primary.peer_address()])?;
    for site in &sites {
        let can_stop = || {
            site.processes.nodes[0]
                .cli(&["cluster", "can-stop"])
                .is_ok()
        };
        eventually("three replicas of each shard", can_stop)?;
    }
    let ports = Vec::from_iter(
        sites
            .iter()
            .flat_map(|it| &it.processes.nodes)
            .map(|it| it.redis),
    );
    let copies = count_copies(&sites)?;
    println!("{copies} initial copies");
    let load = &Load::default();
    let appends = thread::scope(|scope| -> Result<Vec<Vec<Append>>> {
        let writers = Vec::from_iter(ports.iter().map(|port| scope.spawn(|| load.run(*port))));
        let result = (0..rounds).try_for_each(|round| {
            load.await_progress()?;
            run_round(&mut sites, round)?;
            load.await_progress()
        });
        load.is_stopped.store(true, Ordering::Relaxed);
        result?;
        writers
            .into_iter()
            .map(|it| it.join().map_err(|_| anyhow!("a writer panicked")))
            .collect()
    })?;
    ensure!(
        count_copies(&sites)? == copies,
        "a switchover caused a copy"
    );
    // Two writable clusters would have assigned an index twice.
    let [primary, standby] = sites.each_ref().map(|it| &it.processes.nodes[1]);
    for (list, name) in LISTS.into_iter().enumerate() {
        let read = ["LRANGE", name, "0", "-1"];
        let contents = call(primary, "0", &read)?;
        let elements = Vec::from_iter(contents.split(' '));
        ensure!(
            BTreeSet::from_iter(&elements).len() == elements.len(),
            "duplicates in {name}"
        );
        for append in appends.iter().flatten().filter(|it| it.list == list) {
            let stored = elements.get(append.length - 1);
            ensure!(
                stored == Some(&&*append.element),
                "{} became {stored:?}",
                append.element
            );
        }
        await_reply(standby, "0", &read, &contents)?;
    }
    println!(
        "{rounds} switchovers, {:?} acknowledged writes",
        load.acknowledged
    );
    Ok(())
}
