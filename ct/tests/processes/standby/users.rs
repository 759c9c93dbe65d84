//! A new standby of a primary that has stored users.

use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use rkv_ct::firewall::Firewall;
use rkv_ct::processes::{Processes, Redis, eventually};

use super::two_sites::start_site;
use super::{await_reply, call, expect, expect_failure};

const SECRET: &str = "confidential";

/// Starts a primary whose only user has a stored password, and a cluster without any password.
fn start_sites(delay: Duration) -> Result<([Processes; 2], Vec<Firewall>)> {
    let mut firewalls = Vec::new();
    let mut start = || start_site(1, &[], &mut firewalls);
    let sites = [start()?, start()?];
    let primary = &sites[0].nodes[0];
    for database in ["0", "1"] {
        expect(primary, database, &["SET", "k", SECRET], "OK")?;
    }
    expect(
        primary,
        "0",
        &["CONFIG", "SET", "requirepass", "password"],
        "OK",
    )?;
    firewalls[0].delay_other_site(delay);
    Ok((sites, firewalls))
}

fn reads_secret(redis: &mut Redis) -> bool {
    redis
        .call(&["GET", "k"])
        .is_ok_and(|reply| reply.text() == SECRET)
}

#[test]
fn new_standby_serves_no_data_without_the_primarys_password() -> Result<()> {
    let (sites, _firewalls) = start_sites(Duration::ZERO)?;
    let [primary, standby] = sites.each_ref().map(|it| &it.nodes[0]);
    let mut earlier = [standby.database(0)?, standby.database(1)?];
    let (target, address) = (standby.asked(), primary.peer_address());
    let follow = thread::spawn(move || target.cli_raw(&["standby", "follow", &address]));
    while !follow.is_finished() {
        ensure!(!earlier.iter_mut().any(reads_secret), "an open connection");
        for database in [0, 1] {
            let is_served = (standby.database(database)).is_ok_and(|mut it| reads_secret(&mut it));
            ensure!(!is_served, "a new connection");
        }
        thread::sleep(Duration::from_millis(10));
    }
    let (code, report) = follow.join().map_err(|_| anyhow!("a thread panicked"))??;
    ensure!(code == Some(0), "{report}");
    ensure!(!earlier.iter_mut().any(reads_secret), "an open connection");
    eventually("a login", || {
        standby.redis().is_ok_and(|mut redis| {
            redis.call(&["AUTH", "password"]).is_ok() && reads_secret(&mut redis)
        })
    })
}

#[test]
fn promotion_without_the_primarys_users_needs_consent() -> Result<()> {
    // A copy takes many more round trips than `follow` needs to return.
    let (mut sites, _firewalls) = start_sites(Duration::from_millis(400))?;
    let [primary, standby] = sites.each_mut().map(|it| &mut it.nodes[0]);
    let mut earlier = standby.redis()?;
    let (target, address) = (standby.asked(), primary.peer_address());
    let follow =
        thread::spawn(move || target.cli_raw(&["standby", "follow", &address, "--timeout", "1ms"]));
    eventually("the end of the login", || {
        !earlier
            .call(&["PING"])
            .is_ok_and(|reply| reply.text() == "PONG")
    })?;
    primary.kill()?;
    follow.join().map_err(|_| anyhow!("a thread panicked"))??;
    expect_failure(
        standby,
        &["standby", "status"],
        "copying the stored users first",
    )?;
    let promote = ["standby", "promote", "--accept-data-loss", "--reset-users"];
    expect_failure(standby, &promote[..3], "retry with --reset-users")?;
    standby.cli(&promote)?;
    for database in ["0", "1"] {
        await_reply(standby, database, &["SET", "own", "v"], "OK")?;
        ensure!(call(standby, database, &["KEYS", "*"])? == "own");
    }
    Ok(())
}
