//! Rotations in which a node or a client still uses the old secret.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rkv_client::Error;

use super::rotation::{ROTATION, secret_lines};
use super::*;

/// Returns the number of connections to `node` that have logged in with the secret `key`.
fn connections(node: &Node, key: &str) -> Result<u64> {
    let document = node.cli(&["config", "secrets"])?;
    let holders = document["nodes"][&node.name]["secrets"][key]["holders"].as_array();
    let holders = holders.with_context(|| format!("no {key} in {document}"))?;
    Ok(holders
        .iter()
        .filter_map(|it| it["connections"].as_u64())
        .sum())
}

fn expect_refusal(node: &Node, lines: &str, words: &str) -> Result<()> {
    configure(node, lines)?;
    let (code, document) = node.cli_raw(&["config", "reload"])?;
    ensure!(
        code == Some(4) && document.to_string().contains(words),
        "{document}"
    );
    Ok(())
}

/// Returns whether both statuses blame the secret, and propose to give up no member.
///
/// The node that is not the claimant has no majority. That can be either node, because one that
/// stops does not always lose the role.
fn both_blame_the_secret(nodes: [&Node; 2]) -> bool {
    let statuses = nodes.map(|node| node.cli_raw(&["status"]).unwrap_or_default().1.to_string());
    let blames_the_secret = |status: &String| {
        status.contains("cluster.secret differs")
            && status.contains("unreachable")
            && !status.contains("cluster recover")
            && !status.contains("cluster remove")
    };
    statuses.iter().all(blames_the_secret) && statuses.iter().any(|it| it.contains("no_majority"))
}

#[test]
fn early_step_is_refused_by_a_reload_and_explained_after_a_restart() -> Result<()> {
    let [add, swap, finish] = ROTATION.map(|step| secret_lines("cluster.secret", step));
    let old = secret_lines("cluster.secret", ("old", None));
    let mut cluster = start(2, |node| configure(node, &old))?;
    cluster.join()?;
    let (first, second) = (&cluster.nodes[0], &cluster.nodes[1]);
    reload(first, &add)?;
    expect_refusal(first, &swap, "is rejected by node2")?;
    reload(second, &add)?;
    reload(first, &swap)?;
    expect_refusal(first, &finish, "is still used by node2")?;
    ensure!(connections(first, "cluster.secondary_secret")? > 0);
    let document = second.cli(&["config", "secrets"])?;
    ensure!(document["nodes"]["node1"].is_object(), "{document}");

    cluster.nodes[0].stop()?;
    cluster.nodes[0].start()?;
    eventually("the statuses to name the secret", || {
        both_blame_the_secret([&cluster.nodes[0], &cluster.nodes[1]])
    })?;

    reload(&cluster.nodes[1], &swap)?;
    cluster.settle()?;
    reload(&cluster.nodes[1], &finish).map(drop)
}

#[test]
fn running_client_changes_its_credentials_or_learns_that_they_are_rejected() -> Result<()> {
    let lines = |step| {
        let keys = ["cluster.client_secret", "redis.password"];
        keys.map(|key| secret_lines(key, step)).concat()
    };
    let cluster = start(1, |node| configure(node, &lines(ROTATION[1])))?;
    let (node, runtime) = (&cluster.nodes[0], Runtime::new()?);
    let builder = || {
        Client::builder()
            .seeds([node.peer_address()])
            .timeout(Duration::from_secs(60))
    };
    let updated = runtime.block_on(builder().secret("old").build())?;
    let left_behind = runtime.block_on(builder().user("default", "old").build())?;
    let stop = Arc::new(AtomicBool::new(false));
    let [updated_load, left_behind_load] = [&updated, &left_behind].map(|client| {
        let (client, stop) = (client.clone(), stop.clone());
        runtime.spawn(async move {
            while !stop.load(Ordering::Relaxed) {
                client.put("key", "value").await?;
            }
            Ok::<(), Error>(())
        })
    });

    let mistake = runtime.block_on(updated.set_secret("mistyped"));
    ensure!(matches!(mistake, Err(Error::TurnedAway(_))), "{mistake:?}");
    ensure!(connections(node, "cluster.secondary_client_secret")? > 0);
    runtime.block_on(updated.set_secret("new"))?;
    eventually("the client to reconnect", || {
        connections(node, "cluster.secondary_client_secret").is_ok_and(|count| count == 0)
    })?;
    ensure!(connections(node, "redis.secondary_password")? > 0);

    reload(node, &lines(ROTATION[2]))?;
    let result = runtime.block_on(left_behind_load)?;
    ensure!(matches!(result, Err(Error::TurnedAway(_))), "{result:?}");
    runtime.block_on(left_behind.set_user("default", "new"))?;
    runtime.block_on(left_behind.put("key", "value"))?;
    stop.store(true, Ordering::Relaxed);
    Ok(runtime.block_on(updated_load)??)
}
