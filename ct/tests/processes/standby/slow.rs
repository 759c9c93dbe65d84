//! Scenarios that wait for production timeouts.

use anyhow::Result;
use rkv_ct::processes::{Processes, eventually, run_alone};

use super::{await_phase, await_reply, expect, expect_failure};

#[test]
#[ignore = "waits for a forced recovery"]
fn standby_keeps_its_copy_after_a_forced_recovery_of_the_primary() -> Result<()> {
    run_alone();
    let mut site = Processes::start(3, "fjall", "always")?;
    let standby = &site.another("standby")?;
    site.join()?;
    standby.cli(&["standby", "follow", &site.nodes[0].peer_address()])?;
    let can_stop = || site.nodes[0].cli(&["cluster", "can-stop"]).is_ok();
    eventually("three replicas", can_stop)?;
    expect(&site.nodes[0], "1", &["SET", "k", "old"], "OK")?;
    site.nodes[2].stop()?;
    await_reply(&site.nodes[0], "1", &["SET", "lost", "1"], "OK")?;
    await_reply(standby, "1", &["GET", "lost"], "1")?;
    site.nodes[0].cli(&["keyspace", "create", "late", "rule=strong"])?;
    let show = ["keyspace", "show", "late"];
    eventually("the new keyspace", || standby.cli(&show).is_ok())?;
    site.nodes[..2].iter_mut().try_for_each(|it| it.kill())?;
    site.nodes[2].start()?;
    let primary = &site.nodes[2];
    let recover = [
        "cluster",
        "recover",
        "--without",
        "node1",
        "node2",
        "--accept-data-loss",
    ];
    eventually("the recovery", || primary.cli(&recover).is_ok())?;
    await_reply(primary, "1", &["SET", "k", "new"], "OK")?;

    let has_stopped = || {
        standby
            .document("status")
            .is_ok_and(|it| it.to_string().contains("recovered by force"))
    };
    eventually("the follower's error", has_stopped)?;
    expect_failure(standby, &["standby", "switchover"], "recovered by force")?;
    expect(standby, "1", &["MGET", "k", "lost"], "old 1")?;
    standby.cli(&show)?;
    standby.cli(&[
        "standby",
        "follow",
        &primary.peer_address(),
        "--discard-data",
    ])?;
    expect_failure(standby, &show, "no_such_keyspace")?;
    await_reply(standby, "1", &["MGET", "k", "lost"], "new ")
}

#[test]
#[ignore = "waits for the primary to abandon a switchover"]
fn primary_accepts_writes_again_if_the_standby_hangs_during_a_switchover() -> Result<()> {
    run_alone();
    let sites = Processes::start(2, "fjall", "always")?;
    let (primary, standby) = (&sites.nodes[0], &sites.nodes[1]);
    standby.cli(&["standby", "follow", &primary.peer_address()])?;
    let mut redis = primary.redis()?;
    let switchover = standby.asked();
    let command = std::thread::spawn(move || switchover.cli_raw(&["standby", "switchover"]));
    // The standby must stop before it is ready, which takes two more ring epochs.
    eventually("the fence", || {
        redis
            .call(&["INFO", "replication"])
            .is_ok_and(|it| it.text().contains("role:slave"))
    })?;
    standby.pause()?;
    await_reply(primary, "1", &["SET", "k", "v"], "OK")?;
    standby.resume()?;
    let (_, document) = command.join().expect("the command does not panic")?;
    assert_eq!(document["error"]["reason"], "abandoned");
    await_phase(standby, "following")?;
    standby.cli(&["standby", "switchover"])?;
    expect(standby, "1", &["GETDEL", "k"], "v")
}

#[test]
#[ignore = "waits for the failure detector"]
fn follow_waits_for_a_suspected_member() -> Result<()> {
    run_alone();
    let site = Processes::cluster(3, "memory")?;
    let primary = site.another("primary")?;
    site.nodes[2].pause()?;
    std::thread::sleep(std::time::Duration::from_secs(5));
    let (standby, address) = (site.nodes[0].asked(), primary.peer_address());
    let command = std::thread::spawn(move || standby.cli_raw(&["standby", "follow", &address]));
    std::thread::sleep(std::time::Duration::from_secs(2));
    site.nodes[2].resume()?;
    let (code, document) = command.join().expect("the command does not panic")?;
    assert_eq!(code, Some(0), "{document}");
    Ok(())
}
