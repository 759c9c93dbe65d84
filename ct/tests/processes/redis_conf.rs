//! `rkv config from-redis`, and a `redis.conf` in place of the configuration.

use std::process::Command;

use anyhow::{Result, ensure};
use rkv_ct::processes::binary;

#[test]
fn redis_conf_is_recognised_and_converts_to_a_valid_configuration() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let run = |line: &str| -> Result<_> {
        let mut command = Command::new(binary());
        command.args(line.split(' ')).current_dir(directory.path());
        let output = command.output()?;
        let [stdout, stderr] = [output.stdout, output.stderr].map(String::from_utf8);
        Ok((output.status.code(), stdout?, stderr?))
    };
    let text = "bind 127.0.0.1\r\nport 7000\r\nrequirepass hunter2\r\nhz 10\r\n";
    std::fs::write(directory.path().join("redis.conf"), text)?;
    let (code, _, error) = run("config check --config redis.conf")?;
    let is_explained = error.contains("rkv config from-redis redis.conf");
    ensure!(code == Some(2) && is_explained, "{error}");

    let (code, toml, report) = run("config from-redis redis.conf")?;
    let is_listed = report.contains("hz (redis.conf:4)") && !report.contains("hunter2");
    ensure!(code == Some(0) && is_listed, "{report}");
    ensure!(
        toml.contains("token = ") && report.contains("RKV_TOKEN"),
        "{report}"
    );
    std::fs::write(directory.path().join("rkv.toml"), toml)?;
    let (code, _, error) = run("config check --config rkv.toml")?;
    ensure!(code == Some(0), "{error}");
    let (_, shown, _) = run("config show --config rkv.toml")?;
    ensure!(shown.contains("127.0.0.1:7000"), "{shown}");
    Ok(())
}
