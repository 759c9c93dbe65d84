//! Dropping a standby or a keyspace while both sites accept writes.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use rkv_ct::firewall::Firewall;
use rkv_ct::processes::{DEFAULT_TIMEOUT, Processes, Redis, eventually};

use super::two_sites::start_site;
use super::{await_reply, call, expect, expect_failure};

const DROP_STANDBY: [&str; 3] = ["standby", "drop", "--accept-data-loss"];
const DROP_KEYSPACE: [&str; 4] = ["keyspace", "drop", "carts", "--yes"];
const ENVIRONMENT: [(&str, &str); 1] = [("RKV_REDIS__DATABASES", "default,strong,carts")];
const CARTS: &str = "2";

/// Starts a primary and its standby, which both accept writes to `carts`.
fn start_sites() -> Result<([Processes; 2], Vec<Firewall>)> {
    let mut firewalls = Vec::new();
    let mut start = || start_site(1, &ENVIRONMENT, &mut firewalls);
    let sites = [start()?, start()?];
    let [primary, standby] = sites.each_ref().map(|it| &it.nodes[0]);
    primary.cli(&["keyspace", "create", "carts", "sites=both"])?;
    standby.cli(&["standby", "follow", &primary.peer_address()])?;
    Ok((sites, firewalls))
}

/// Returns the number of keys that were acknowledged before the first `READONLY`.
fn write_until_rejected(mut redis: Redis) -> Result<usize> {
    let (started, mut count) = (Instant::now(), 0);
    loop {
        let reply = redis.call(&["SET", &count.to_string(), "v"])?.text();
        if reply.contains("READONLY ") {
            return Ok(count);
        }
        ensure!(reply == "OK" && started.elapsed() < DEFAULT_TIMEOUT, reply);
        count += 1;
        thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn drop_of_a_standby_first_stops_and_receives_its_writes() -> Result<()> {
    let (sites, _firewalls) = start_sites()?;
    let [primary, standby] = sites.each_ref().map(|it| &it.nodes[0]);
    let redis = standby.keyspace("carts")?;
    let writer = thread::spawn(move || write_until_rejected(redis));
    await_reply(primary, CARTS, &["GET", "0"], "v")?;
    primary.cli(&DROP_STANDBY[..2])?;
    let acknowledged = writer
        .join()
        .map_err(|_| anyhow!("the writer panicked"))??;
    ensure!(call(primary, CARTS, &["DBSIZE"])? == acknowledged.to_string());
    ensure!(primary.document("keyspaces/carts")?["properties"]["sites"] == "both");
    Ok(())
}

#[test]
fn standby_acknowledges_no_write_to_a_dropped_keyspace() -> Result<()> {
    let (sites, firewalls) = start_sites()?;
    let [primary, standby] = sites.each_ref().map(|it| &it.nodes[0]);
    let mut redis = standby.keyspace("carts")?;
    firewalls[0].delay_other_site(Duration::from_millis(100));
    primary.cli(&DROP_KEYSPACE)?;
    ensure!(redis.call(&["SET", "k", "v"])?.text() != "OK");
    eventually("the drop", || {
        expect_failure(standby, &["keyspace", "show", "carts"], "no_such_keyspace").is_ok()
    })
}

#[test]
fn drops_need_consent_while_the_standby_is_unreachable() -> Result<()> {
    let (mut sites, _firewalls) = start_sites()?;
    let [primary, standby] = sites.each_mut().map(|it| &mut it.nodes[0]);
    expect(standby, CARTS, &["SET", "k", "v"], "OK")?;
    standby.stop()?;
    expect_failure(
        primary,
        &DROP_KEYSPACE,
        "may keep acknowledging writes to carts",
    )?;
    expect_failure(primary, &DROP_STANDBY[..2], "may have writes to carts")?;
    // The standby has not learnt of this.
    primary.cli(&["keyspace", "set", "carts", "sites=primary"])?;
    expect_failure(primary, &DROP_STANDBY[..2], "--accept-data-loss")?;
    primary.cli(&DROP_STANDBY)?;
    standby.start()?;
    write_until_rejected(standby.keyspace("carts")?)?;
    expect(standby, CARTS, &["GET", "k"], "v")
}

#[test]
fn failed_follow_leaves_a_dropped_standby_readable() -> Result<()> {
    let (sites, mut firewalls) = start_sites()?;
    let successor = start_site(1, &ENVIRONMENT, &mut firewalls)?;
    let [primary, standby] = sites.each_ref().map(|it| &it.nodes[0]);
    let follow = ["standby", "follow", &primary.peer_address()];
    primary.cli(&DROP_STANDBY[..2])?;
    successor.nodes[0].cli(&follow)?;
    expect_failure(standby, &follow, "it has another standby")?;
    ensure!(call(standby, CARTS, &["EXISTS", "k"])? == "0");
    expect(&successor.nodes[0], CARTS, &["SET", "k", "v"], "OK")
}
