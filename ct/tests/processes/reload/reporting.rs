//! What `status`, `config status` and `config show` say about the configuration in force.

use std::process::Command;

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use rkv_ct::processes::{Node, binary, eventually};
use serde_json::{Value, json};

use super::{configure, reload, request, start};

/// Returns the warnings of `rkv status`, as one text.
fn warnings(node: &Node) -> String {
    let status = node.cli(&["status"]);
    status.map_or_else(|error| error.to_string(), |it| it["warnings"].to_string())
}

#[test]
fn peers_report_failed_reloads_pending_restarts_and_differences() -> Result<()> {
    let mut cluster = start(2, |node| configure(node, "redis.password = 'hunter2'"))?;
    cluster.commit_joins()?;
    cluster.settle()?;
    let (first, second) = (&cluster.nodes[0], &cluster.nodes[1]);
    let changed = "redis.password = 'hunter3'\nlimits.connections = 77\nlog.format = 'json'";
    reload(second, changed)?;
    configure(second, "log.levl = 'debug'")?;
    second.signal(Signal::SIGHUP)?;
    eventually("the failure in the status", || {
        warnings(first).contains("node2: the last reload failed")
    })?;
    let shown = second.cli(&["config", "show"])?;
    ensure!(
        shown["config"]["limits.connections"]["value"] == 77,
        "{shown}"
    );

    let mut status = Value::Null;
    eventually("the report of node2", || {
        status = first.cli(&["config", "status"]).unwrap_or_default();
        status["nodes"][1]["state"] == "reported"
    })?;
    let config = &status["nodes"][1]["config"];
    ensure!(config["needs_restart"] == json!(["log.format"]), "{config}");
    ensure!(config["values"]["log.format"] == "text", "{config}");
    ensure!(config["reload_error"].to_string().contains("log.levl"));
    let differences = status["differences"].as_array().into_iter().flatten();
    let unexpected = differences.filter(|it| it["is_per_node"] == false);
    let keys = Value::from_iter(unexpected.map(|it| it["key"].clone()));
    ensure!(
        keys == json!(["limits.connections", "redis.password"]),
        "{keys}"
    );
    ensure!(!status.to_string().contains("hunter"), "{status}");

    reload(second, "redis.password = 'hunter2'")?;
    let remaining = warnings(second);
    ensure!(!remaining.contains("reload") && !remaining.contains("restart"));
    cluster.nodes[1].stop()?;
    let status = cluster.nodes[0].cli(&["config", "status"])?;
    ensure!(status["nodes"][1]["state"] == "unreachable", "{status}");
    Ok(())
}

#[test]
fn edit_that_a_stored_user_overrides_is_reported() -> Result<()> {
    let users = |state| format!("[redis.users]\nann = 'hers'\nbob.rules = '{state} >his ~* +@all'");
    let cluster = start(1, |node| configure(node, &users("on")))?;
    let node = &cluster.nodes[0];
    let mut admin = node.redis()?;
    ensure!(request(&mut admin, "AUTH ann hers")? == "OK");
    ensure!(request(&mut admin, "ACL SETUSER bob -flushall")? == "OK");
    let reloaded = reload(node, &users("off"))?;
    ensure!(reloaded["applied"] == json!([]), "{reloaded}");
    ensure!(reloaded["warnings"].to_string().contains("user bob"));
    ensure!(warnings(node).contains("ACL SETUSER bob off"));
    let status = node.cli(&["config", "status"])?;
    ensure!(status["nodes"][0]["config"]["overridden_users"] == json!(["bob"]));
    ensure!(request(&mut admin, "ACL SETUSER bob off")? == "OK");
    ensure!(!warnings(node).contains("bob"));
    Ok(())
}

#[test]
fn command_finds_its_node_by_the_configuration_and_accepts_rule_raft() -> Result<()> {
    let cluster = start(1, |node| {
        let lines = format!(
            "listen.http = '127.0.0.1:{}'\nhttp.token = 'its'",
            node.http
        );
        configure(node, &lines)
    })?;
    let mut command = Command::new(binary());
    command.args([
        "--json",
        "keyspace",
        "create",
        "locks",
        "rule=raft",
        "--config",
    ]);
    let output = command.arg(&cluster.nodes[0].config).output()?;
    ensure!(output.status.success(), "{output:?}");
    let created: Value = serde_json::from_slice(&output.stdout)?;
    ensure!(created["keyspace"]["rule"] == "strong", "{created}");
    Ok(())
}
