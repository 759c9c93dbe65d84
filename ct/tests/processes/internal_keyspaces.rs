//! Clients cannot reach the keyspaces in which the Redis front end stores its own state.

use std::time::Duration;

use anyhow::{Result, ensure};
use rkv_client::{Client, Error, KeyspaceError};
use rkv_ct::processes::Processes;
use tokio::runtime::Runtime;

use super::client_users::is_denied;
use super::redis_users::expect;

const FUNCTIONS: &str = "redis-functions";
const LIBRARY: &str = "#!lua name=l\nredis.register_function('f', function() return 7 end)";

/// Starts a node with the function `f`, whose database 2 is the keyspace of the libraries.
fn start() -> Result<Processes> {
    let settings = [
        ("RKV_REDIS__MODE", "standalone"),
        ("RKV_REDIS__DATABASES", "strong,redis-0,redis-functions"),
        ("RKV_REDIS__NOTIFY_KEYSPACE_EVENTS", "KA"),
    ];
    let cluster = Processes::start_with(1, "memory", "batch", &settings)?;
    let mut redis = cluster.nodes[0].redis()?;
    let name = redis.call(&["FUNCTION", "LOAD", LIBRARY])?;
    ensure!(name.text() == "l", "{name:?}");
    Ok(cluster)
}

#[test]
fn redis_commands_cannot_reach_an_internal_keyspace() -> Result<()> {
    let cluster = start()?;
    let mut redis = cluster.nodes[0].redis()?;
    for (line, prefix) in [
        ("RKV.USE redis-functions", "NOPERM"),
        ("SELECT 2", "NOPERM"),
        ("HDEL libraries l", "0"),
        ("FLUSHALL", "OK"),
        ("FCALL f 0", "7"),
        ("RKV.USE default", "OK"),
        ("RKV.GET libraries KEYSPACE redis-functions", "NOPERM"),
    ] {
        expect(&mut redis, line, prefix)?;
    }
    Ok(())
}

#[test]
fn other_clients_cannot_reach_an_internal_keyspace() -> Result<()> {
    let cluster = start()?;
    let node = &cluster.nodes[0];
    let (code, output) = node.cli_raw(&["delete", "--keyspace", FUNCTIONS, "libraries"])?;
    ensure!(code != Some(0), "{output}");
    ensure!(output.to_string().contains("internal"), "{output}");
    Runtime::new()?.block_on(async {
        let builder = Client::builder().seeds([node.peer_address()]);
        let client = builder.timeout(Duration::from_secs(30)).build().await?;
        let internal = client.keyspace(FUNCTIONS);
        ensure!(is_denied(internal.get("libraries").await));
        ensure!(is_denied(internal.delete("libraries").await));
        let mut results = internal.put_many([("libraries", "")]).await;
        ensure!(is_denied(results.remove(0)));
        ensure!(is_denied(internal.scan("*").next().await.transpose()));
        ensure!(is_denied(client.strong::<i64>(FUNCTIONS).add("n", 1).await));
        let redis = internal.redis();
        ensure!(is_denied(redis.command(["HDEL", "libraries", "l"]).await));
        ensure!(is_denied(redis.command(["FLUSHDB"]).await));
        ensure!(is_denied(redis.keyspace_events("*").await));
        let script = "return redis.call('del', 'libraries')";
        let result = redis.command(["EVAL", script, "0"]).await;
        ensure!(result.is_err());
        let result = client.deregister_keyspace(FUNCTIONS).await;
        ensure!(matches!(
            result,
            Err(KeyspaceError::Request(Error::Invalid { .. }))
        ));
        Ok(())
    })?;
    expect(&mut node.redis()?, "FCALL f 0", "7")
}
