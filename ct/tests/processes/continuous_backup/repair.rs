//! A running backup whose objects are lost, and the restore of what remains.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{Node, eventually};

use super::sample::{last_entry, write_server_state};
use super::{Site, await_backup, expect, expect_refusal, named};

const STATUS: [&str; 3] = ["backup", "--continuous", "status"];

fn base_ms(node: &Node) -> Option<u64> {
    named(&node.cli(&STATUS).ok()?, "strong")["base_ms"].as_u64()
}

#[test]
fn any_node_reports_damage_and_has_the_uploader_copy_a_base() -> Result<()> {
    let site = Site::start(2, &[])?;
    expect(
        &mut site.cluster.nodes[0].keyspace("strong")?,
        "SET a 1",
        "OK",
    )?;
    for node in &site.cluster.nodes {
        eventually("a base", || base_ms(node).is_some())?;
        let first_ms = base_ms(node);
        node.cli(&["backup", "--continuous", "base"])?;
        eventually("the requested base", || base_ms(node) > first_ms)?;
    }
    let node = &site.cluster.nodes[1];
    let chain = last_entry(&Path::new(&site.url).join("chains"), "_strong")?;
    let damaged_ms = base_ms(node);
    for entry in fs::read_dir(chain.join("bases"))?
        .flatten()
        .filter(|it| it.path().is_dir())
    {
        fs::write(entry.path().join("00000000.part"), "damaged")?;
    }
    ensure!(base_ms(node).is_none_or(|it| Some(it) > damaged_ms));
    eventually("the repair", || base_ms(node) > damaged_ms)
}

#[test]
fn clone_is_refused_and_a_restore_skips_a_keyspace_and_keeps_the_users() -> Result<()> {
    let mut site = Site::start(1, &[])?;
    let (node, url) = (&site.cluster.nodes[0], site.url.as_str());
    write_server_state(node)?;
    node.cli(&["keyspace", "create", "late", "rule=strong"])?;
    expect(&mut node.keyspace("late")?, "SET a 1", "OK")?;
    expect(&mut node.keyspace("strong")?, "SET owner original", "OK")?;
    eventually("the first bases", || base_ms(node).is_some())?;
    site.cluster.nodes[0].kill()?;
    let mut clone = site.cluster.copy_of(&site.cluster.nodes[0], "clone")?;
    site.cluster.nodes[0].start()?;
    clone.start()?;
    expect(&mut clone.keyspace("strong")?, "SET owner clone", "OK")?;
    let node = &site.cluster.nodes[0];
    let at = await_backup(node)?.to_string();
    let (code, status) = clone.cli_raw(&STATUS)?;
    ensure!(
        code == Some(4) && status.to_string().contains("another writer"),
        "{status}"
    );
    expect_refusal(
        &clone,
        &["backup", "--continuous", "start"],
        "another writer",
    )?;
    clone.kill()?;

    // A copy of the objects has no uploader to repair it.
    site.cluster.nodes[0].kill()?;
    let copy = format!("{url}.copy");
    fs::rename(url, &copy)?;
    fs::remove_dir_all(last_entry(&Path::new(&copy).join("chains"), "_late")?.join("bases"))?;
    let node = &mut site.cluster.nodes[0];
    node.start()?;
    expect(&mut node.redis()?, "ACL DELUSER app", "1")?;
    expect(&mut node.redis()?, "FUNCTION FLUSH", "OK")?;
    let message = expect_refusal(
        node,
        &["restore", &copy, "--at", &at, "--replace"],
        "--skip late",
    )?;
    // A backup without its directory would refuse the replacement.
    node.cli(&["backup", "--continuous", "stop"])?;
    let command = message.split('`').nth(1).context("no command")?;
    let words = command.split(' ').skip(1).take_while(|it| *it != "--node");
    let report = node.cli(&Vec::from_iter(words))?;
    ensure!(
        report["kept"][0] == "redis:users" && report["server_state"][0]["name"] == "shop",
        "{report}"
    );
    expect(&mut node.redis()?, "AUTH app sample-password", "WRONGPASS")?;
    expect(&mut node.keyspace("strong")?, "GET owner", "original")
}

#[test]
fn lost_chain_of_a_replaced_keyspace_fails_the_check_and_the_restore() -> Result<()> {
    let mut site = Site::start(1, &[])?;
    let (node, url) = (&mut site.cluster.nodes[0], site.url.as_str());
    expect(&mut node.keyspace("strong")?, "SET a 1", "OK")?;
    eventually("a base", || base_ms(node).is_some())?;
    node.cli(&["restore", url, "--keyspace", "strong", "--replace"])?;
    await_backup(node)?;
    let chain = last_entry(&Path::new(url).join("chains"), "_strong")?;
    let number = &node.document("keyspaces/strong")?["number"];
    eventually("the heartbeat to list the chain", || {
        let heartbeat = fs::read(Path::new(url).join("heartbeat")).unwrap_or_default();
        String::from_utf8_lossy(&heartbeat).contains(&format!(r#""{number}":{{"acknowledged""#))
    })?;
    node.kill()?;
    let (fresh, check) = (site.cluster.another("fresh")?, ["backup", "--check", url]);
    let restore = ["restore", url, "--keyspace", "strong"];
    fresh.cli(&check)?;
    fs::remove_dir_all(chain.join("log"))?;
    expect_refusal(&fresh, &restore, "the end of")?;
    fs::remove_dir_all(chain)?;
    expect_refusal(&fresh, &check, "before it was replaced")?;
    expect_refusal(&fresh, &restore, "before it was replaced")?;
    fresh.cli(&[&restore[..], &["--accept-data-loss"]].concat())?;
    expect(&mut fresh.keyspace("strong")?, "GET a", "1")
}
