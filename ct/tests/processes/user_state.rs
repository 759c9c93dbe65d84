//! Backs up, restores, exports and imports the state of user-defined machines and services.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rkv_client::Client;
use rkv_ct::processes::{Node, NodeOptions, Processes, binary, use_production_timings};
use serde_json::json;
use tokio::runtime::Runtime;

use super::own_services::{Limiter, Put, Store};
use super::salvage::sample::{run, text};

const KEYS: usize = 20;
/// A limit and a window that outlasts the test.
const CALL: (u64, u64) = (1_000, u64::MAX);

/// Starts nodes of the example program with this name.
fn start(directory: &Path, program: &str, count: usize) -> Result<Processes> {
    start_with(directory, program, count, &[])
}

fn start_with(
    directory: &Path,
    program: &str,
    count: usize,
    environment: &[(String, String)],
) -> Result<Processes> {
    let link = directory.join(program);
    if !link.exists() {
        std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_rkv-example-node"), &link)?;
    }
    let options = NodeOptions {
        backend: "memory".to_owned(),
        durability: "batch".to_owned(),
        binary: Some(link),
        environment: environment.to_vec(),
        ..NodeOptions::default()
    };
    Processes::start_shaped(count, options)
}

async fn connect(node: &Node) -> Result<Client> {
    let builder = Client::builder().seeds([node.peer_address()]);
    Ok(builder.timeout(Duration::from_secs(60)).build().await?)
}

fn put(key: &str, value: &str) -> Put {
    Put(key.to_owned(), value.to_owned())
}

async fn write_all(client: &Client, value: &str) -> Result<()> {
    client.put_slice("plain", value).await?;
    let store = client.machine::<Store>("store");
    store.write(put("k", value)).await?;
    for key in (0..KEYS).map(|number| format!("key{number}")) {
        let store = client.machines::<Store>("stores").at(&key);
        store.write(put(&key, value)).await?;
        let limiter = client.machines::<Limiter>("limiter").at(&key);
        limiter.write(CALL).await?;
        client.service().call("tags", &key, value).await?;
    }
    Ok(())
}

/// Checks the state after [`write_all`] with each of `values`.
async fn expect_all(client: &Client, values: &[&str]) -> Result<()> {
    let last = values.last().copied();
    let store = client.machine::<Store>("store");
    ensure!(store.read("k".into()).await?.as_deref() == last);
    for key in (0..KEYS).map(|number| format!("key{number}")) {
        let store = client.machines::<Store>("stores").at(&key);
        ensure!(store.read(key.clone()).await?.as_deref() == last, "{key}");
        let limiter = client.machines::<Limiter>("limiter").at(&key);
        ensure!(limiter.read(()).await? == values.len() as u64, "{key}");
        for tag in values {
            let (is_known, ..) = client.service().call("tags", &key, tag).await?;
            ensure!(is_known == "true", "{key} lacks {tag}");
        }
    }
    Ok(())
}

/// Runs a command that must fail with `expected` in its error, and write nothing.
fn expect_rejected(node: &Node, args: &[&str], expected: &str) -> Result<()> {
    let before = node.cli(&["keyspace", "list"])?;
    let (status, document) = node.cli_raw(args)?;
    let is_rejected = status != Some(0) && document.to_string().contains(expected);
    ensure!(is_rejected, "{args:?}: {document}");
    let after = node.cli(&["keyspace", "list"])?;
    let names_and_keys = |listed: &serde_json::Value| -> Vec<_> {
        let all = listed["keyspaces"].as_array().into_iter().flatten();
        all.map(|it| json!([it["name"], it["keys"]])).collect()
    };
    ensure!(names_and_keys(&before) == names_and_keys(&after), "{after}");
    Ok(())
}

#[test]
fn machines_and_services_are_restored_or_rejected_before_any_write() -> Result<()> {
    use_production_timings();
    let (directory, runtime) = (tempfile::tempdir()?, Runtime::new()?);
    let path = |name: &str| directory.path().join(name).to_string_lossy().into_owned();
    let (backup, file) = (path("backup"), path("stores.jsonl"));
    let mut source = start(directory.path(), "user-state", 3)?;
    source.join()?;
    let client = runtime.block_on(connect(&source.nodes[0]))?;
    runtime.block_on(write_all(&client, "first"))?;
    source.nodes[0].cli(&["keyspace", "set", "stores", "stale_reads=false"])?;
    let taken = source.nodes[0].cli(&["backup", &backup])?;
    ensure!(taken["omitted"] == json!([]), "{taken}");
    runtime.block_on(write_all(&client, "the second"))?;
    source.settle()?;

    // A write to a leader that hangs is executed once, through another node.
    let store = client.machine::<Store>("store");
    let leader = runtime.block_on(store.leader())?;
    runtime.block_on(store.write(put("hang", "before")))?;
    let is_leader = |node: &Node| node.name == leader.as_str();
    let leader = source.nodes.iter().position(is_leader);
    let leader = leader.context("the leader is a node")?;
    source.nodes[leader].pause()?;
    let previous = runtime.block_on(store.write(put("hang", "during")))?;
    ensure!(previous.as_deref() == Some("before"), "{previous:?}");
    runtime.block_on(store.write(put("hang", "after")))?;
    source.nodes[leader].resume()?;
    source.settle()?;
    let value = runtime.block_on(store.read("hang".into()))?;
    ensure!(value.as_deref() == Some("after"), "{value:?}");

    // The incremental backup does not need every node.
    source.nodes[2].kill()?;
    source.nodes[0].cli(&["backup", &backup])?;
    source.nodes[0].cli(&["export", "--keyspace", "stores", &file])?;
    drop(source);

    let plain = Processes::start(1, "memory", "batch")?;
    expect_rejected(&plain.nodes[0], &["restore", &backup], "cannot import the")?;
    let other = start(directory.path(), "other-user-state", 1)?;
    let other = &other.nodes[0];
    expect_rejected(other, &["restore", &backup], "limiter: cannot decode")?;
    let only_store = ["restore", &backup, "--keyspace", "store"];
    expect_rejected(other, &only_store, "machine store cannot decode")?;
    let import_as = |name| ["import", "--keyspace", name, &file];
    expect_rejected(other, &import_as("store"), "has a single state")?;
    ensure!(other.cli(&import_as("stores"))?["keys"] == KEYS);

    let target = start(directory.path(), "user-state", 1)?;
    let target = &target.nodes[0];
    target.cli(&["restore", &backup])?;
    let client = runtime.block_on(connect(target))?;
    runtime.block_on(expect_all(&client, &["first", "the second"]))?;
    let shown = target.cli(&["keyspace", "show", "stores"])?;
    ensure!(shown["properties"]["stale_reads"] == false, "{shown}");

    // A keyspace may be named differently from its machine.
    target.cli(&["restore", &backup, "--keyspace", "stores", "--as", "copy"])?;
    let copy = path("copy");
    target.cli(&["backup", &copy, "--keyspace", "copy"])?;
    other.cli(&["restore", &copy])?;
    let copied = runtime.block_on(connect(other))?.machines::<Store>("copy");
    let value = runtime.block_on(copied.at("key1").read("key1".into()))?;
    ensure!(value.as_deref() == Some("the second"), "{value:?}");

    let store = client.machine::<Store>("store");
    runtime.block_on(store.write(put("k", "changed")))?;
    let (status, document) = target.cli_raw(&only_store)?;
    ensure!(status != Some(0) && document.to_string().contains("--overwrite"));
    target.cli(&["restore", &backup, "--overwrite"])?;
    runtime.block_on(expect_all(&client, &["first", "the second"]))
}

#[test]
fn machines_and_services_are_salvaged_by_their_own_program() -> Result<()> {
    use_production_timings();
    let (directory, runtime) = (tempfile::tempdir()?, Runtime::new()?);
    let target = start(directory.path(), "user-state", 1)?;
    let program = directory.path().join("user-state");
    let options = NodeOptions {
        backend: "fjall".to_owned(),
        durability: "always".to_owned(),
        binary: Some(program.clone()),
        ..NodeOptions::default()
    };
    let mut source = Processes::start_shaped(1, options)?;
    let client = runtime.block_on(connect(&source.nodes[0]))?;
    runtime.block_on(write_all(&client, "first"))?;
    source.nodes[0].stop()?;
    let outdated = source.copy_of(&source.nodes[0], "earlier")?;
    source.nodes[0].start()?;
    let client = runtime.block_on(connect(&source.nodes[0]))?;
    runtime.block_on(write_all(&client, "second"))?;
    source.nodes[0].kill()?;

    let (data, backup) = (
        text(source.nodes[0].data()),
        directory.path().join("backup"),
    );
    let (code, report) = run(binary(), &["salvage", "--check", data])?;
    let omitted = report["omitted_services"].as_array().map(Vec::len);
    ensure!(code == Some(7) && omitted == Some(2), "{report}");
    let args = [
        "salvage",
        data,
        text(outdated.data()),
        "--to",
        text(&backup),
    ];
    let (code, report) = run(&program, &args)?;
    ensure!(code == Some(0), "{report}");
    target.nodes[0].cli(&["restore", text(&backup)])?;
    let client = runtime.block_on(connect(&target.nodes[0]))?;
    runtime.block_on(expect_all(&client, &["first", "second"]))
}

#[test]
fn state_that_is_larger_than_a_request_is_restored() -> Result<()> {
    let (directory, runtime) = (tempfile::tempdir()?, Runtime::new()?);
    let backup = directory.path().join("backup");
    let (backup, value) = (backup.to_string_lossy(), "x".repeat(4 << 20));
    let keys = Vec::from_iter((0..20).map(|number| format!("key{number}")));
    // The lowest default, which a small host has.
    let limit = [("RKV_LIMITS__REQUEST_BYTES".into(), (64 << 20).to_string())];
    let source = start_with(directory.path(), "user-state", 1, &limit)?;
    let client = runtime.block_on(connect(&source.nodes[0]))?;
    for key in &keys {
        runtime.block_on(client.machine::<Store>("store").write(put(key, &value)))?;
    }
    source.nodes[0].cli(&["backup", &backup])?;
    drop(source);

    let target = start_with(directory.path(), "user-state", 1, &limit)?;
    target.nodes[0].cli(&["restore", &backup])?;
    let client = runtime.block_on(connect(&target.nodes[0]))?;
    for key in keys {
        let restored = runtime.block_on(client.machine::<Store>("store").read(key))?;
        ensure!(restored.as_ref() == Some(&value));
    }
    Ok(())
}
