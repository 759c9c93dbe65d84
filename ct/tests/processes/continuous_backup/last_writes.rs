//! The writes that a keyspace acknowledges just before it is dropped or replaced.

use anyhow::{Context, Result, ensure};
use rkv_client::Client;
use rkv_ct::processes::{DEFAULT_TIMEOUT, Processes};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use super::{Site, await_backup, expect, expect_refusal};

/// Starts a backup of the keyspace `orders`, and waits for its base.
fn start_site(rule: &str) -> Result<Site> {
    let site = Site::start(1, &[])?;
    let node = &site.cluster.nodes[0];
    node.cli(&["keyspace", "create", "orders", rule])?;
    expect(&mut node.keyspace("orders")?, "SET state first", "OK")?;
    await_backup(node)?;
    Ok(site)
}

#[test]
fn backup_has_the_last_write_of_a_dropped_keyspace() -> Result<()> {
    let site = start_site("rule=lww")?;
    let node = &site.cluster.nodes[0];
    expect(&mut node.keyspace("orders")?, "SET state last", "OK")?;
    node.cli(&["keyspace", "drop", "orders", "--yes"])?;
    node.cli(&["restore", &site.url, "--keyspace", "orders"])?;
    expect(&mut node.keyspace("orders")?, "GET state", "last")
}

#[test]
fn backup_has_the_last_write_of_a_keyspace_that_a_rust_client_drops() -> Result<()> {
    let site = start_site("rule=strong")?;
    let (node, runtime) = (&site.cluster.nodes[0], Runtime::new()?);
    let builder = Client::builder().seeds([node.peer_address()]);
    let client = runtime.block_on(builder.timeout(DEFAULT_TIMEOUT).build())?;
    expect(&mut node.keyspace("orders")?, "SET state last", "OK")?;
    runtime.block_on(client.deregister_keyspace("orders"))?;
    node.cli(&["restore", &site.url, "--keyspace", "orders"])?;
    expect(&mut node.keyspace("orders")?, "GET state", "last")
}

#[test]
fn backup_has_the_last_write_of_a_replaced_keyspace() -> Result<()> {
    let site = start_site("rule=strong")?;
    let node = &site.cluster.nodes[0];
    expect(&mut node.keyspace("orders")?, "SET state last", "OK")?;
    node.cli(&["restore", &site.url, "--keyspace", "orders", "--replace"])?;
    // The check of the ranges fails until the new keyspace has a base.
    await_backup(node)?;
    let end_ms = site.ranges("orders")?[0]["to_ms"].as_u64();
    let mut copy = site.copy_at("orders", end_ms.context("no time")?)?;
    expect(&mut copy, "GET state", "last")
}

#[test]
fn target_rejects_writes_between_the_last_check_and_the_swap() -> Result<()> {
    let cluster = Processes::cluster(2, "memory")?;
    let (node, other) = (&cluster.nodes[0], &cluster.nodes[1]);
    node.cli(&["keyspace", "set", "default", "counters=true"])?;
    let post = |step: &str, body: Value| -> Result<Value> {
        let url = format!("http://127.0.0.1:{}/v1/restore/{step}", node.http);
        let config = ureq::Agent::config_builder().timeout_global(Some(DEFAULT_TIMEOUT));
        let mut response = ureq::Agent::from(config.build())
            .post(&url)
            .send_json(body)?;
        Ok(response.body_mut().read_json()?)
    };
    post("prepare", json!({}))?;
    post("fence", post("stage", json!({"keyspace": "default"}))?)?;
    let mut redis = other.redis()?;
    for write in ["SET a 1", "INCR b", "HSET c field 1", "MSET {d}1 1 {d}2 2"] {
        let reply = redis.call(&Vec::from_iter(write.split(' ')))?;
        ensure!(reply.text().starts_with("TRYAGAIN "), "{write}: {reply:?}");
    }
    expect(&mut redis, "EXISTS a", "0")?;
    node.cli(&["restore", "--abandon", "default"])?;
    expect(&mut redis, "SET a 1", "OK")
}

#[test]
#[ignore = "waits 15 s for the upload"]
fn drop_is_refused_while_the_store_is_down() -> Result<()> {
    let site = start_site("rule=strong")?;
    let (node, drop) = (
        &site.cluster.nodes[0],
        ["keyspace", "drop", "orders", "--yes"],
    );
    site.with_outage(|| {
        expect(&mut node.keyspace("orders")?, "SET state last", "OK")?;
        expect_refusal(node, &drop, "has not caught up with orders")?;
        expect(&mut node.keyspace("orders")?, "GET state", "last")?;
        node.cli(&[&drop[..], &["--accept-data-loss"]].concat())
    })?;
    Ok(())
}
