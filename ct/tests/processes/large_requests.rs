//! The default limits of standalone mode admit large values and long scripts.

use anyhow::{Result, ensure};
use rkv_ct::processes::Reply;
use rkv_ct::sentinel::SentinelCluster;

use super::tracking::expect;

const SCRIPT: &str = "local start = os.clock() while os.clock() - start < 6 do end \
    return redis.call('incr', 'runs')";

#[test]
fn large_value_and_long_script_need_no_settings() -> Result<()> {
    let cluster = SentinelCluster::start_with(|node| {
        node.sets.push("limits.memory_budget_bytes=1GiB".to_owned());
        Ok(())
    })?;
    let master = cluster.leading_master(0)?;
    let nodes = &cluster.processes.nodes;
    let (mut client, mut other) = (nodes[(master + 1) % 3].redis()?, nodes[master].redis()?);
    expect(&mut other, "SELECT 3; SET n 0", "OK; OK")?;

    // A larger value would only make the test slow. `rkv-config` tests the limit itself.
    let value = "0123456789abcdef".repeat(9 << 16);
    let reply = client.call(&["SET", "large", &value])?;
    ensure!(reply.text() == "OK", "{reply:?}");
    ensure!(
        client.call(&["GET", "large"])? == Reply::Bulk(Some(value.into())),
        "it differs"
    );

    client.send(&["EVAL", SCRIPT, "0"])?;
    let mut writes = 0;
    while !client.is_readable_within(std::time::Duration::from_millis(100))? {
        writes += 1;
        expect(&mut other, "INCR n", &writes.to_string())?;
    }
    ensure!(
        writes >= 3,
        "another database completed only {writes} writes"
    );
    expect(&mut client, "", "1")
}
