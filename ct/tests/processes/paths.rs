//! Paths in arguments and settings.

use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use rkv_ct::processes::{Processes, binary};

#[test]
fn url_is_never_taken_for_a_path() -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    let directory = tempfile::tempdir()?;
    let mut failures = Vec::new();
    for line in [
        "backup URL",
        "backup URL --check",
        "restore URL",
        "export URL",
        "export --rdb URL",
        "import URL",
        "import --rdb URL",
        "salvage URL --check",
        "salvage data --to URL",
        "status --token-file URL",
        "--ca-file URL status",
        "config check --config URL",
        "config from-redis URL",
        "config check --set node.data_dir=URL",
        "config check --set listen.redis_socket=URL",
    ] {
        let words = line.replace("URL", "gs://ann:hunter2@bucket/prod");
        let node = format!("http://127.0.0.1:{}", cluster.nodes[0].http);
        let mut command = Command::new(binary());
        command.args(words.split(' ')).env("RKV_NODE", node);
        command.current_dir(directory.path()).stdin(Stdio::null());
        let output = command.output()?;
        let text = String::from_utf8_lossy(&output.stderr);
        let is_explained = text.contains("not a URL") && !text.contains("hunter2");
        if output.status.code() != Some(2) || !is_explained {
            failures.push(format!("rkv {line}: {}: {text}", output.status));
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    ensure!(std::fs::read_dir(directory.path())?.next().is_none());
    Ok(())
}

#[test]
fn existing_data_directory_that_resembles_a_url_stays_usable() -> Result<()> {
    let directory = tempfile::tempdir()?;
    std::fs::create_dir_all(directory.path().join("s3:/bucket"))?;
    let mut command = Command::new(binary());
    command.args(["config", "check", "--set", "node.data_dir=s3://bucket"]);
    let output = command.current_dir(directory.path()).output()?;
    let text = String::from_utf8_lossy(&output.stderr);
    let is_noted = text.contains("local path");
    ensure!(output.status.success() && is_noted, "{text}");
    Ok(())
}
