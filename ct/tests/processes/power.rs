//! Power failures that discard the unsynced writes of all nodes.

use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Result, ensure};
use rkv_ct::power::PowerSupply;
use rkv_ct::processes::{NodeOptions, Processes, eventually};

const CLIENTS: usize = 4;
const WRITES_BEFORE_FAILURE: usize = 400;

/// Cuts the power while clients write. Returns the number of acknowledged writes that are lost.
fn lost_writes(nodes: usize, settings: &[&str]) -> Result<usize> {
    let supply = PowerSupply::new()?;
    let options = NodeOptions {
        backend: "fjall".to_owned(),
        ..NodeOptions::default()
    };
    let mut cluster = Processes::start_shaped(0, options)?;
    for number in 1..=nodes {
        let mut node = cluster.unstarted(&format!("node{number}"))?;
        node.sets.extend(settings.iter().map(ToString::to_string));
        supply.connect(&mut node)?;
        node.start()?;
        cluster.nodes.push(node);
    }
    if nodes > 1 {
        cluster.join()?;
    }

    let total = AtomicUsize::new(0);
    let acknowledged = std::thread::scope(|scope| -> Result<Vec<String>> {
        let mut clients = Vec::new();
        for client in 0..CLIENTS {
            let (mut redis, total) = (cluster.nodes[client % nodes].redis()?, &total);
            clients.push(scope.spawn(move || {
                let keys = (0..).map(|number| format!("key{client}-{number}"));
                let is_written = |key: &String| {
                    total.fetch_add(1, Ordering::Relaxed);
                    let reply = redis.call(&["SET", key, key]);
                    reply.is_ok_and(|reply| reply.text() == "OK")
                };
                Vec::from_iter(keys.take_while(is_written))
            }));
        }
        let has_written = || total.load(Ordering::Relaxed) >= WRITES_BEFORE_FAILURE;
        let waited = eventually("the clients have written", has_written);
        // This also ends the clients.
        supply.cut(&mut cluster.nodes)?;
        waited?;
        let keys = clients.into_iter().map(|client| client.join().unwrap());
        Ok(keys.flatten().collect())
    })?;

    for node in &mut cluster.nodes {
        node.start()?;
    }
    cluster.settle()?;
    let (mut redis, mut lost) = (cluster.nodes[0].redis()?, 0);
    for key in &acknowledged {
        lost += usize::from(redis.call(&["GET", key])?.text() != *key);
    }
    Ok(lost)
}

#[test]
fn power_failure_loses_no_acknowledged_write_by_default() -> Result<()> {
    for nodes in [1, 3] {
        let lost = lost_writes(nodes, &[])?;
        ensure!(lost == 0, "{nodes} nodes have lost {lost} writes");
    }
    Ok(())
}

/// Shows that the failure discards data, without which the test above would prove nothing.
#[test]
fn power_failure_loses_writes_that_were_not_synced() -> Result<()> {
    ensure!(lost_writes(1, &["storage.durability=os"])? > 0);
    Ok(())
}
