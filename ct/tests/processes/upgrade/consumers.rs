//! The consumers of the change log during a rolling upgrade.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use rkv_ct::processes::{Node, NodeOptions, Processes, Reply, binary, eventually, run_alone};

use super::{OLD, restart};
use crate::continuous_backup::await_backup;

fn flatten(reply: &Reply) -> Vec<String> {
    match reply {
        Reply::Array(items) => items.iter().flat_map(flatten).collect(),
        reply => vec![reply.text()],
    }
}

fn latest(node: &Node) -> Result<String> {
    let words = flatten(
        &node
            .database(1)?
            .call(&["XINFO", "STREAM", "__changes__:key:n"])?,
    );
    let field = words.windows(2).find(|it| it[0] == "last-generated-id");
    Ok(field.with_context(|| format!("{words:?}"))?[1].clone())
}

/// Returns the position of the last change of the key `n` after `position`, and all its values.
fn watch(node: &Node, position: &str) -> Result<(String, Vec<String>)> {
    let read = ["XREAD", "STREAMS", "__changes__:key:n", position];
    let words = flatten(&node.database(1)?.call(&read)?);
    let Some(last) = words.windows(3).rfind(|it| it[1..] == ["op", "put"]) else {
        bail!("no change after {position}: {words:?}");
    };
    let values = words.windows(2).filter(|it| it[0] == "value");
    Ok((last[0].clone(), values.map(|it| it[1].clone()).collect()))
}

/// Sets `n`, and waits until the standby has the value.
fn replicate(sites: &[Processes; 2], value: &str) -> Result<()> {
    let call = |site: usize, command: &[&str]| -> Result<String> {
        Ok(sites[site].nodes[0].database(1)?.call(command)?.text())
    };
    ensure!(call(0, &["SET", "n", value])? == "OK");
    eventually("the standby", || {
        call(1, &["GET", "n"]).is_ok_and(|it| it == value)
    })
}

#[test]
#[ignore = "needs an earlier binary in RKV_OLD; see scripts/upgrade"]
fn standby_backup_and_watch_continue_without_a_new_copy() -> Result<()> {
    run_alone();
    let old = PathBuf::from(std::env::var_os(OLD).context("RKV_OLD names an earlier program")?);
    if !Command::new(&old)
        .args(["standby", "--help"])
        .output()?
        .status
        .success()
    {
        println!("not applicable: {} has no change log", old.display());
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let url = dir.path().join("backup").display().to_string();
    let start = || -> Result<Processes> {
        let shape = NodeOptions {
            backend: "fjall".to_owned(),
            durability: "batch".to_owned(),
            binary: Some(old.clone()),
            environment: vec![("RKV_BACKUP__URL".to_owned(), url.clone())],
            ..NodeOptions::default()
        };
        let site = Processes::start_shaped(3, shape)?;
        site.join().map(|()| site)
    };
    let mut sites = [start()?, start()?];
    let [primary, standby] = sites.each_ref().map(|it| &it.nodes[0]);
    for node in [primary, standby] {
        node.cli(&["keyspace", "set", "strong", "change_retention_s=3600"])?;
    }
    standby.cli(&["standby", "follow", &primary.peer_address()])?;
    primary.cli(&["backup", "--continuous", "start"])?;
    let starts = [latest(primary)?, latest(standby)?];
    replicate(&sites, "0")?;
    await_backup(primary)?;
    // A new copy would invalidate the standby's own positions.
    let positions = [watch(primary, &starts[0])?.0, watch(standby, &starts[1])?.0];
    let bases = || {
        Command::new("find")
            .args([&url, "-path", "*/base*", "-type", "f"])
            .output()
    };
    let first_bases = bases()?.stdout;

    let mut values = Vec::new();
    for (site, node) in [1, 0]
        .into_iter()
        .flat_map(|site| (0..4).map(move |node| (site, node)))
    {
        match node {
            3 => drop(sites[site].nodes[0].cli(&["cluster", "upgrade"])?),
            _ => restart(&mut sites[site], node, Some(binary()))?,
        }
        let value = format!("{site}.{node}");
        replicate(&sites, &value)?;
        values.push(value);
    }
    for (site, position) in sites.iter().zip(positions) {
        ensure!(watch(&site.nodes[0], &position)?.1 == values);
        eventually("the standby to be in sync", || {
            site.nodes[0].cli(&["standby", "status"]).is_ok()
        })?;
    }
    let [primary, standby] = sites.each_ref().map(|it| &it.nodes[0]);
    await_backup(primary)?;
    ensure!(
        !first_bases.is_empty() && bases()?.stdout == first_bases,
        "the backup took a new base"
    );
    // Quorum keyspaces are mirrored only once `follow` is repeated.
    ensure!(primary.redis()?.call(&["SET", "k", "v"])?.text() == "OK");
    let read = || anyhow::Ok(standby.redis()?.call(&["GET", "k"])?.text());
    if standby.cli(&["standby", "status"])?["omitted"][0] == "default" {
        ensure!(read()?.contains("is not mirrored"));
        let (_, refusal) = standby.cli_raw(&["standby", "switchover"])?;
        ensure!(refusal.to_string().contains("default (keys: 1)"), refusal);
        standby.cli(&["standby", "switchover", "--leave-unmirrored"])?;
        primary.cli(&["standby", "switchover"])?;
        standby.cli(&["standby", "follow", &primary.peer_address()])?;
    }
    standby.cli(&["standby", "switchover"])?;
    ensure!(read()? == "v");
    standby.cli(&["restore", &url, "--keyspace", "strong", "--as", "copy"])?;
    ensure!(Some(standby.keyspace("copy")?.call(&["GET", "n"])?.text()) == values.pop());
    Ok(())
}
