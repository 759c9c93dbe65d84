//! The keyspace that the command line uses in each `redis.mode`.

use std::process::Command;

use anyhow::{Result, ensure};
use rkv_ct::processes::{Node, Processes, binary, eventually};

/// Runs a command that must succeed, and returns its stdout and stderr.
fn run(node: &Node, line: &str) -> Result<(String, String)> {
    let url = format!("http://127.0.0.1:{}", node.http);
    let mut command = Command::new(binary());
    command.args(["--node", &url]).args(line.split(' '));
    let output = command.output()?;
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    let (stdout, stderr) = (text(&output.stdout), text(&output.stderr));
    ensure!(output.status.success(), "rkv {line}: {stderr}");
    Ok((stdout, stderr))
}

#[test]
fn standalone_mode_defaults_to_database_0() -> Result<()> {
    let settings = [
        ("RKV_REDIS__MODE", "standalone"),
        ("RKV_LISTEN__SENTINEL", "off"),
    ];
    let cluster = Processes::start_with(1, "memory", "batch", &settings)?;
    let node = &cluster.nodes[0];
    let mut redis = node.redis()?;
    // The database does not exist yet.
    ensure!(run(node, "export")?.0.is_empty());
    redis.call(&["SET", "food", "nuts"])?;
    let (value, notes) = run(node, "get food")?;
    ensure!(value == "nuts\n", "{notes}");
    ensure!(notes == "using database 0 (keyspace redis-0)\n", "{notes}");
    let (lines, _) = run(node, "export")?;
    ensure!(lines.contains("food"), "{lines}");

    ensure!(node.cli(&["put", "drink", "tea"])?["keyspace"] == "redis-0");
    ensure!(redis.call(&["GET", "drink"])?.text() == "tea");
    run(node, "delete food")?;
    ensure!(node.cli(&["get", "food"])?["found"] == false);

    let directory = tempfile::tempdir()?;
    let path = directory.path().join("keys").display().to_string();
    std::fs::write(&path, lines)?;
    node.cli(&["import", &path])?;
    ensure!(redis.call(&["GET", "food"])?.text() == "nuts");
    node.cli(&["import", &path, "--database", "2"])?;
    run(node, "put only here --database 2")?;
    ensure!(run(node, "get food --database 2")?.0 == "nuts\n");
    ensure!(run(node, "export --database 2")?.0.contains("only"));
    node.cli(&["export", "--rdb", &path, "--database", "2"])?;
    let checked = node.cli(&["import", "--rdb", &path, "--check", "--overwrite"])?;
    let is_alone = checked["keys"] == 2 && checked["databases"][0]["database"] == 2;
    ensure!(is_alone, "{checked}");
    ensure!(node.cli_raw(&["get", "k", "--database", "16"])?.0 == Some(2));

    run(node, "put old value --keyspace default")?;
    eventually("the keys of `default` cause a warning", || {
        run(node, "get old").is_ok_and(|(_, notes)| notes.contains("--keyspace default"))
    })
}

#[test]
fn cluster_mode_defaults_to_the_keyspace_default() -> Result<()> {
    let settings = [("RKV_REDIS__DATABASES", "strong,default")];
    let cluster = Processes::start_with(1, "memory", "batch", &settings)?;
    let node = &cluster.nodes[0];
    ensure!(run(node, "put k v")?.1.is_empty());
    ensure!(run(node, "get k --keyspace default")?.0 == "v\n");
    ensure!(run(node, "get k --database 1")?.0 == "v\n");
    ensure!(run(node, "get k --database 0")?.0.is_empty());
    Ok(())
}
