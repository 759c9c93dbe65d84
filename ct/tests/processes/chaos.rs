//! A short chaos run. `scripts/ct chaos` runs a long one.

use std::time::Duration;

use anyhow::{Result, ensure};
use rkv_ct::chaos::fleet::Fleet;
use rkv_ct::chaos::ledger::Entry;
use rkv_ct::chaos::progress::{Progress, REPORT_INTERVAL};
use rkv_ct::chaos::rebuild::Losses;
use rkv_ct::chaos::stats::Stats;
use rkv_ct::chaos::{Chaos, evidence, verify};
use rkv_ct::processes::{
    Processes, Reply, eventually, expect_equal_copies, run_alone, use_production_timings,
};

#[test]
fn no_acknowledged_write_is_lost_under_faults_and_membership_changes() -> Result<()> {
    run_alone();
    let chaos = Chaos {
        lasts: Duration::from_secs(8),
        nodes: 4,
        backend: "fjall".to_owned(),
        seed: 3,
        writers: 6,
        callers: 2,
        preloaded: 1_000,
        aloud: true,
    };
    let (stats, findings, keys) = chaos.run()?;
    println!("{stats}");
    ensure!(findings.is_clean(), "{findings:#?}");
    ensure!(keys > 1_000, "too few keys: {keys}");
    ensure!(stats.sum("acknowledged") > 200, "{stats}");
    ensure!(stats.how_often("strong: answered") > 50, "{stats}");
    ensure!(
        stats.sum("member: ") > 0,
        "no membership change occurred: {stats}"
    );
    ensure!(stats.how_often("reads of unwritten values") == 0, "{stats}");
    Ok(())
}

#[test]
fn evidence_outlives_the_cluster_and_shows_three_voters_before_the_first_fault() -> Result<()> {
    let fleet = Fleet::new(Processes::cluster(3, "memory")?);
    Losses::prepare(&fleet)?;
    let stats = Stats::new(false);
    stats.say("an event");
    let directory = evidence::save(&fleet, &stats)?;
    drop(fleet);
    let [events, view, log] = ["events.txt", "node2.txt", "node3.log"]
        .map(|name| std::fs::read_to_string(directory.join(name)));
    std::fs::remove_dir_all(directory)?;
    let (events, view, log) = (events?, view?, log?);
    ensure!(events.contains("an event") && !log.is_empty(), "{events}");
    let voters = view.matches(r#""is_voter": true"#).count();
    ensure!(voters == 3, "{view}");
    Ok(())
}

#[test]
fn final_comparison_retries_a_briefly_suspected_replica() -> Result<()> {
    use_production_timings();
    let processes = Processes::cluster(3, "memory")?;
    let mut redis = processes.nodes[0].redis()?;
    redis.call(&["SET", "key", "value"])?;
    eventually("equal replicas", || {
        expect_equal_copies(&mut redis, "key").is_ok()
    })?;
    let fleet = Fleet::new(processes);
    let paused = &fleet.members()[2];
    paused.node.lock().pause()?;
    eventually("a suspected replica", || {
        let Ok(Reply::Array(rows)) = redis.call(&["RKV.REPLICAS", "key"]) else {
            return false;
        };
        let is_unreachable = |field: &Reply| field.text() == "unreachable";
        rows.iter()
            .any(|row| matches!(row, Reply::Array(row) if row.iter().any(is_unreachable)))
    })?;
    let unequal = std::thread::scope(|scope| {
        scope.spawn(|| {
            std::thread::sleep(Duration::from_millis(1_200));
            paused.node.lock().resume()
        });
        verify::unequal(
            &fleet,
            &[Entry::new("key".to_owned())],
            &Progress::start(REPORT_INTERVAL, drop),
        )
    })?;
    ensure!(unequal.is_empty(), "{unequal:?}");
    Ok(())
}
