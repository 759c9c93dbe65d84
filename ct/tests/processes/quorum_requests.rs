//! Requests to a quorum keyspace that suspicion or contention must not fail.

use anyhow::{Result, ensure};
use rkv_ct::processes::{Node, Processes, entries, eventually, set_all, use_production_timings};

const LONG_TIMEOUT: (&str, &str) = ("RKV_REQUEST__TIMEOUT_MS", "30000");

pub(crate) fn suspects(node: &Node, peer: &Node) -> bool {
    let log = std::fs::read_to_string(node.log()).unwrap_or_default();
    let mut lines = log.lines();
    lines.any(|line| line.contains("seems to be down") && line.contains(&peer.name))
}

#[test]
fn write_outlasts_the_suspicion_of_an_owner_that_it_needs() -> Result<()> {
    use_production_timings();
    let mut cluster = Processes::cluster_with(3, "memory", &[LONG_TIMEOUT])?;
    set_all(&mut cluster.nodes[0].redis()?, entries(0..10))?;
    cluster.nodes[2].kill()?;
    let [first, second, _] = &cluster.nodes[..] else {
        unreachable!("there are three nodes");
    };
    let mut redis = first.redis()?;
    second.pause()?;
    std::thread::scope(|scope| {
        let write = scope.spawn(move || redis.call(&["SET", "key", "value"]));
        eventually("the paused node is suspected", || suspects(first, second))?;
        second.resume()?;
        let reply = write.join().expect("the writer does not panic")?;
        ensure!(reply.text() == "OK", "{reply:?}");
        Ok(())
    })
}

#[test]
fn concurrent_writes_of_one_key_all_succeed() -> Result<()> {
    let cluster = Processes::cluster_with(3, "memory", &[LONG_TIMEOUT])?;
    let overwrite = |client: usize| -> Result<()> {
        let mut redis = cluster.nodes[client % 3].redis()?;
        for _ in 0..50 {
            let reply = redis.call(&["SET", "key", &client.to_string()])?;
            ensure!(reply.text() == "OK", "{reply:?}");
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let clients = (0..24).map(|client| scope.spawn(move || overwrite(client)));
        let clients: Vec<_> = clients.collect();
        let mut results = clients.into_iter().map(|client| client.join());
        results.try_for_each(|result| result.expect("the client does not panic"))
    })
}
