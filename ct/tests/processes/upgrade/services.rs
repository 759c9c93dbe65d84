//! A released program with handlers and a merging machine runs beside this version's build of it.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use anyhow::{Context, Result, ensure};
use rkv_client::{CallOptions, Client};
use rkv_ct::processes::{DEFAULT_TIMEOUT, NodeOptions, Processes, eventually};
use tokio::runtime::Runtime;

use super::OLD;
use crate::actors::counters::{Counter, LateCommand, LateCounter, MergingCounter, TOTAL};
use crate::rolling::restart;

const KEYS: usize = 32;

/// Increments all counters of every key, which must then be at `round`. The calls are sequential,
/// because older owners can lose concurrent updates.
async fn increment_all(client: &Client, round: u64) -> Result<()> {
    for key in (0..KEYS).map(|number| format!("key{number}")) {
        let count = client.vnodes::<Counter>("counter").call(&key, 1).await?;
        ensure!(
            count == round,
            "the handler's {key} is {count}, not {round}"
        );
        // The receipt of the last round may be that of the other release.
        for round in (round - 1).max(1)..=round {
            let (late, options) = (
                client.vnodes::<LateCounter>("late"),
                CallOptions::default().request_id(round.into()),
            );
            let (count, ..) = late
                .call_with(&key, LateCommand::Increment, &options)
                .await?;
            ensure!(count == round, "request {round} of {key} returned {count}");
        }
        let machine = client.machines::<MergingCounter>("merging").at(&key);
        machine.write(1).await?;
        let count = machine.read(()).await?;
        ensure!(
            count == round,
            "the machine's {key} is {count}, not {round}"
        );
    }
    Ok(())
}

#[test]
#[ignore = "needs an earlier program in RKV_OLD; see scripts/upgrade --services"]
fn counters_stay_exact_through_an_upgrade_and_a_downgrade() -> Result<()> {
    let old = PathBuf::from(std::env::var_os(OLD).context("RKV_OLD is not set")?);
    let directory = tempfile::tempdir()?;
    let new = directory.path().join("upgraded-counters");
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_rkv-example-node"), &new)?;
    let options = NodeOptions {
        backend: "fjall".to_owned(),
        durability: "batch".to_owned(),
        binary: Some(old.clone()),
        ..NodeOptions::default()
    };
    let mut cluster = Processes::start_shaped(3, options)?;
    cluster.join()?;
    let runtime = Runtime::new()?;
    let builder = Client::builder().seeds([cluster.nodes[0].peer_address()]);
    let client = runtime.block_on(builder.timeout(DEFAULT_TIMEOUT).build())?;
    runtime.block_on(increment_all(&client, 1))?;

    let round = AtomicU64::new(2);
    let is_stopping = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let load = scope.spawn(|| {
            while !is_stopping.load(Ordering::Relaxed) {
                runtime.block_on(increment_all(&client, round.load(Ordering::Relaxed)))?;
                round.fetch_add(1, Ordering::Relaxed);
            }
            anyhow::Ok(())
        });
        let restarts = [&new, &old, &new].into_iter().try_for_each(|program| {
            (0..3).try_for_each(|index| {
                ensure!(!load.is_finished(), "the calls have stopped");
                println!("node{} restarts with {}", index + 1, program.display());
                restart(&mut cluster, index, Some(program))?;
                cluster.settle()?;
                let target = round.load(Ordering::Relaxed) + 2;
                eventually("a whole round of calls", || {
                    load.is_finished() || round.load(Ordering::Relaxed) >= target
                })
            })
        });
        is_stopping.store(true, Ordering::Relaxed);
        load.join().expect("the load does not panic").and(restarts)
    })?;

    let expected = (round.into_inner() - 1) * KEYS as u64;
    let late = client.vnodes::<LateCounter>("late");
    eventually("all timers and messages to apply", || {
        let listing = cluster.nodes[0].cli(&["service", "list", "late"]);
        listing.is_ok_and(|listing| listing["commands"] == serde_json::json!([]))
    })?;
    let total = runtime.block_on(late.call(TOTAL, LateCommand::Add(0)))?;
    ensure!(total == expected, "the total is {total}, not {expected}");
    Ok(())
}
