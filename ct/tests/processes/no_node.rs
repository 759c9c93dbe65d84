//! The command line when its node is not running, or accepts connections and never replies.

use std::net::TcpListener;
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use rkv_ct::processes::{Processes, binary};

/// Runs all `commands` concurrently in `directory`. Each must exit with `code` within `seconds`.
fn expect_exit(
    port: u16,
    directory: &std::path::Path,
    commands: &[&str],
    code: i32,
    seconds: u64,
) -> Result<()> {
    let mut children = Vec::new();
    for line in commands {
        let mut command = Command::new("timeout");
        command.arg(seconds.to_string()).arg(binary());
        command.args(line.split(' ')).current_dir(directory);
        command.env("RKV_NODE", format!("http://127.0.0.1:{port}"));
        command.stdin(Stdio::null()).stdout(Stdio::null());
        children.push((line, command.stderr(Stdio::piped()).spawn()?));
    }
    let mut failures = Vec::new();
    for (line, child) in children {
        let output = child.wait_with_output()?;
        let text = String::from_utf8_lossy(&output.stderr);
        if output.status.code() != Some(code) || !text.starts_with("error: ") {
            failures.push(format!("rkv {line}: {}: {text}", output.status));
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

#[test]
fn commands_exit_with_3_when_the_node_is_not_running() -> Result<()> {
    let mut cluster = Processes::start(1, "memory", "batch")?;
    let node = &mut cluster.nodes[0];
    let directory = tempfile::tempdir()?;
    let path = |name| directory.path().join(name);
    node.cli(&["put", "k", "v"])?;
    node.cli(&["backup", &path("backup").to_string_lossy()])?;
    node.cli(&["export", &path("keys").to_string_lossy()])?;
    std::fs::copy(path("keys"), path("earlier"))?;
    node.kill()?;
    let commands = [
        "export",
        "export earlier",
        "import keys",
        "import -",
        "backup backup",
        "restore backup",
        "status",
        "top --once",
        "ping",
        "get k",
        "put k v",
        "delete k",
        "keyspace list",
        "keyspace drop orders --yes",
        "cluster members",
        "cluster commit",
        "cluster transfers --watch",
        "cluster repair",
        "cluster wait",
        "cluster can-stop",
    ];
    expect_exit(node.http, directory.path(), &commands, 3, 20)?;
    ensure!(
        std::fs::read(path("earlier"))? == std::fs::read(path("keys"))?,
        "a failed export truncated the earlier one"
    );
    Ok(())
}

#[test]
fn long_running_commands_exit_with_5_when_the_node_hangs() -> Result<()> {
    // The kernel completes the TCP handshake, as it does for a paused process.
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let directory = tempfile::tempdir()?;
    std::fs::write(directory.path().join("keys"), r#"{"key":"k","value":"v"}"#)?;
    let commands = [
        "export",
        "import keys",
        "cluster wait --timeout 1",
        "top --once",
        "get k --timeout 1s",
    ];
    let port = listener.local_addr()?.port();
    expect_exit(port, directory.path(), &commands, 5, 25)
}
