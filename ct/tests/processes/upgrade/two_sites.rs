//! A rolling upgrade of two writable sites, under a load of all types.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use rkv_ct::chaos::pipelines::Pipelines;
use rkv_ct::chaos::stats::Stats;
use rkv_ct::chaos::values::{ValueType, create_keyspaces};
use rkv_ct::pending_unless;
use rkv_ct::processes::{Node, NodeOptions, Processes, binary};
use rkv_ct::transient::{Pending, check_reply, retry};

use super::{CURRENT_RING_VERSION, OLD, await_migration, restart};

const CLIENTS_PER_SITE: usize = 3;
/// The threads that verify a site's keys, of which there are thousands.
const READERS: usize = 9;
/// Writes to a string in different sites are ordered by clocks, which count milliseconds.
const SKEW: Duration = Duration::from_millis(50);

fn start_site(old: &Path) -> Result<Processes> {
    let options = NodeOptions {
        backend: "fjall".to_owned(),
        durability: "batch".to_owned(),
        binary: Some(old.to_owned()),
        ..NodeOptions::default()
    };
    let site = Processes::start_shaped(3, options)?;
    site.join().map(|()| site)
}

/// Sends a command that must succeed, and returns its reply as text.
fn call(node: &Node, value_type: ValueType, line: &str) -> Result<String> {
    let reply = check_reply(value_type.call(node, line)?);
    Ok(reply.with_context(|| line.to_owned())?.text())
}

/// Waits until a key has exactly these writes, and a TTL or none.
fn await_key(
    node: &Node,
    (value_type, key): (ValueType, &str),
    writes: &[usize],
    has_ttl: bool,
) -> Result<()> {
    retry(|| {
        let seen = value_type.read_at(node, key)?;
        let ttl: i64 = call(node, value_type, &format!("TTL {key}"))?.parse()?;
        pending_unless!(
            seen == BTreeSet::from_iter(writes.iter().copied()) && (ttl >= 0) == has_ttl,
            "{key} has the writes {seen:?} and the TTL {ttl}; expected {writes:?}, TTL: {has_ttl}"
        );
        Ok(())
    })
}

/// The keys that get a TTL in one stage of the upgrade, and a second write in the next one, from the
/// other site. Of each type, one key lasts and one expires in between.
struct KeysWithTtls {
    stage: usize,
}

impl KeysWithTtls {
    fn keys(&self) -> [(ValueType, String, String); 6] {
        ValueType::ALL.map(|value_type| {
            let key = |kind| format!("{kind}:{value_type:?}:{}", self.stage);
            (value_type, key("lasting"), key("expiring"))
        })
    }

    /// Returns the nodes of the first and the second write.
    fn nodes<'a>(&self, sites: &'a [Processes; 2]) -> [&'a Node; 2] {
        [0, 1].map(|turn| &sites[(self.stage + turn) % 2].nodes[(self.stage + turn) % 3])
    }

    fn create(&self, sites: &[Processes; 2]) -> Result<()> {
        let [first, second] = self.nodes(sites);
        for (value_type, lasting, expiring) in self.keys() {
            call(first, value_type, &value_type.write(&lasting, 0))?;
            call(first, value_type, &value_type.write(&expiring, 0))?;
            ensure!(call(first, value_type, &format!("EXPIRE {lasting} 3600"))? == "1");
        }
        for (value_type, _, expiring) in self.keys() {
            await_key(second, (value_type, &expiring), &[0], false)?;
            ensure!(call(first, value_type, &format!("PEXPIRE {expiring} 500"))? == "1");
        }
        Ok(())
    }

    fn write_again(&self, sites: &[Processes; 2]) -> Result<()> {
        let [_, second] = self.nodes(sites);
        for (value_type, lasting, expiring) in self.keys() {
            await_key(second, (value_type, &lasting), &[0], true)?;
            await_key(second, (value_type, &expiring), &[], false)?;
            let mut write = value_type.write(&lasting, 1);
            if value_type == ValueType::String {
                write.push_str(" KEEPTTL");
            }
            call(second, value_type, &write)?;
            call(second, value_type, &value_type.write(&expiring, 1))?;
        }
        Ok(())
    }

    fn verify(&self, node: &Node) -> Result<()> {
        for (value_type, lasting, expiring) in self.keys() {
            let writes: &[usize] = match value_type {
                ValueType::String => &[1],
                _ => &[0, 1],
            };
            await_key(node, (value_type, &lasting), writes, true)?;
            await_key(node, (value_type, &expiring), &[1], false)?;
        }
        Ok(())
    }
}

/// Two sites under load, whose upgrade proceeds in stages.
struct Upgrade<'a> {
    sites: [Processes; 2],
    pipelines: &'a Pipelines<'a>,
    /// The number of completed stages.
    stages: usize,
}

impl Upgrade<'_> {
    /// Runs a step of the upgrade between the two writes of new keys with TTLs.
    fn stage(&mut self, step: impl FnOnce(&mut [Processes; 2]) -> Result<()>) -> Result<()> {
        let stage = self.stages;
        let keys = KeysWithTtls { stage };
        keys.create(&self.sites)
            .and_then(|()| step(&mut self.sites))
            .and_then(|()| keys.write_again(&self.sites))
            .with_context(|| format!("stage {stage}"))?;
        self.stages += 1;
        Ok(())
    }

    /// Waits until both sites have all acknowledged writes.
    fn verify(&self) -> Result<()> {
        let keys = self.pipelines.keys();
        for site in &self.sites {
            std::thread::scope(|scope| {
                let shares = keys.chunks(keys.len().div_ceil(READERS).max(1));
                let readers = shares.zip(site.nodes.iter().cycle());
                let readers = Vec::from_iter(
                    readers.map(|(keys, node)| scope.spawn(|| self.verify_keys(node, keys))),
                );
                (readers.into_iter())
                    .try_for_each(|it| it.join().map_err(|_| anyhow!("a reader panicked"))?)
            })?;
            for (stage, node) in (0..self.stages).zip(site.nodes.iter().cycle()) {
                KeysWithTtls { stage }.verify(node)?;
            }
        }
        Ok(())
    }

    fn verify_keys(&self, node: &Node, keys: &[String]) -> Result<()> {
        for key in keys {
            retry(|| {
                let checked = self.pipelines.check_key(node, key, SKEW)?;
                Ok(checked.map_err(Pending)?)
            })?;
        }
        Ok(())
    }

    /// Runs `steps` while clients use all nodes of both sites, and then verifies their keys.
    fn under_load(&mut self, steps: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        let ports = (self.sites.each_ref())
            .map(|site| Vec::from_iter(site.nodes.iter().map(|node| node.redis)));
        let (pipelines, ports, stop) = (self.pipelines, &ports, &AtomicBool::new(false));
        let seed = self.stages as u64;
        std::thread::scope(|scope| {
            let clients = Vec::from_iter((0..2 * CLIENTS_PER_SITE).map(|client| {
                let ports = move || ports[client % 2].clone();
                scope.spawn(move || pipelines.run_client(client, seed, ports, stop))
            }));
            let result = steps(self);
            stop.store(true, Ordering::Relaxed);
            for client in clients {
                client.join().map_err(|_| anyhow!("a client panicked"))??;
            }
            result
        })?;
        self.verify()
    }
}

fn upgrade_ring(site: &Processes) -> Result<()> {
    retry(|| site.nodes[0].cli(&["cluster", "upgrade"]))?;
    site.nodes.iter().try_for_each(await_migration)
}

#[test]
#[ignore = "needs an earlier binary in RKV_OLD; see scripts/upgrade"]
fn two_writable_sites_lose_nothing_before_or_after_the_upgrade() -> Result<()> {
    let old = PathBuf::from(std::env::var_os(OLD).context("RKV_OLD names an earlier program")?);
    let version = String::from_utf8(Command::new(&old).arg("--version").output()?.stdout)?;
    if [" 0.1.", " 0.5."].iter().any(|it| version.contains(it)) {
        println!(
            "not applicable: {} has no writable second site",
            old.display()
        );
        return Ok(());
    }
    let sites = [start_site(&old)?, start_site(&old)?];
    let [primary, standby] = sites.each_ref().map(|it| &it.nodes[0]);
    create_keyspaces(primary, "sites=both")?;
    standby.cli(&["standby", "follow", &primary.peer_address()])?;
    sites.iter().try_for_each(Processes::settle)?;

    let stats = Stats::new(false);
    let pipelines = Pipelines::new(&stats, true);
    let mut upgrade = Upgrade {
        sites,
        pipelines: &pipelines,
        stages: 0,
    };
    // The standby has the new ring while the primary still runs the old binary.
    for site in [1, 0] {
        upgrade.under_load(|upgrade| {
            (0..3).try_for_each(|node| {
                upgrade.stage(|sites| restart(&mut sites[site], node, Some(binary())))
            })
        })?;
        upgrade.under_load(|upgrade| {
            upgrade.stage(|sites| upgrade_ring(&sites[site]))?;
            // Each site makes the first write to a key with a TTL once.
            (0..2).try_for_each(|_| upgrade.stage(|_| Ok(())))
        })?;
    }
    println!("{stats}");
    pipelines.expect_progress(50)?;
    for site in &upgrade.sites {
        let status = site.nodes[0].document("status")?;
        ensure!(status["ring_version"] == CURRENT_RING_VERSION, "{status}");
    }
    Ok(())
}
