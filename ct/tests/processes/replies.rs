//! Runs the scripts of `ct/replies` on redis-server and on one node. `scripts/replies` also runs
//! them on three nodes.

use anyhow::{Result, ensure};
use rkv_ct::processes::Processes;
use rkv_ct::replies::script::Script;
use rkv_ct::replies::server::RedisServer;
use rkv_ct::sentinel::SentinelCluster;
use rkv_ct::{differential, replies};

#[test]
#[cfg_attr(not(has_redis), ignore = "needs redis-server")]
fn replies_match_redis_server_byte_for_byte() -> Result<()> {
    let node = Processes::start(1, "memory", "batch")?;
    let mut differences = Vec::new();
    for entry in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/replies"))? {
        let script = Script::read(&entry?.path())?;
        let password = script.password.as_deref();
        let secured;
        let rkv = match password {
            None => &node,
            Some(password) => {
                let secret = [("RKV_REDIS__PASSWORD", password)];
                secured = Processes::start_with(1, "memory", "batch", &secret)?;
                &secured
            }
        };
        let reference = RedisServer::start(script.is_for_cluster, password)?;
        let outcome = replies::run(&script, reference.port, rkv.nodes[0].redis)?;
        differences.extend(outcome.differences);
    }
    ensure!(differences.is_empty(), "{}", differences.join("\n"));
    Ok(())
}

#[test]
#[cfg_attr(not(has_redis), ignore = "needs redis-server")]
fn generated_commands_give_the_results_of_redis_server() -> Result<()> {
    let redis = RedisServer::start(false, None)?;
    let node = Processes::start(1, "memory", "batch")?;
    let report = differential::run(redis.port, node.nodes[0].redis, 0, 20_000)?;
    ensure!(report.failures == 0, "{report}");
    Ok(())
}

#[test]
#[cfg_attr(not(has_redis), ignore = "needs redis-server")]
fn connections_to_three_nodes_behave_like_connections_to_one_redis_server() -> Result<()> {
    let redis = RedisServer::start(false, None)?;
    let cluster = SentinelCluster::start()?;
    let report = differential::connections::run(redis.port, &cluster, 0, 1_500)?;
    ensure!(
        report.failures.is_empty() && report.messages > 0,
        "{report}"
    );
    Ok(())
}
