//! Host names on the HTTP listener, file modes, secrets in output, and security warnings.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{Node, Processes, Redis, binary};
use rkv_ct::replies::server::RedisServer;

/// Sends a request as a browser does from a page at `host`. Returns the status and the response.
fn browse(node: &Node, host: &str, request: &str, token: &str) -> Result<(u16, String)> {
    let mut stream = TcpStream::connect(("127.0.0.1", node.http))?;
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    let body = r#"{"key":"k","value":"v"}"#;
    let text = format!(
        "{request} HTTP/1.1\r\nHost: {host}\r\nOrigin: http://{host}\r\n\
         Authorization: Bearer {token}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(text.as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let status = response.split(' ').nth(1).context("no status line")?;
    Ok((status.parse()?, response))
}

/// Runs the command line against `node` with the usual umask, whatever that of the tests is.
fn run(node: &Node, args: &[&str], environment: &[(&str, &str)]) -> Result<Output> {
    let mut command = Command::new("sh");
    command.args(["-c", "umask 022 && exec \"$@\"", "sh"]);
    command.arg(binary()).args(args);
    command.env("RKV_NODE", format!("http://127.0.0.1:{}", node.http));
    Ok(command.envs(environment.iter().copied()).output()?)
}

fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// Returns `path` and the paths below it that other users have any permission on.
fn accessible_to_others(path: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    if path.metadata()?.permissions().mode() & 0o077 != 0 {
        found.push(path.to_owned());
    }
    if path.is_dir() {
        for entry in path.read_dir()? {
            found.extend(accessible_to_others(&entry?.path())?);
        }
    }
    Ok(found)
}

#[test]
fn http_without_a_token_rejects_unknown_host_names() -> Result<()> {
    let mut cluster = Processes::start(1, "memory", "batch")?;
    let node = &mut cluster.nodes[0];
    for request in [
        "POST /v1/kv/put",
        "GET /v1/export",
        "POST /v1/keyspaces/drop",
        "GET /metrics",
        "GET /health/cluster",
        "GET /",
    ] {
        let (status, response) = browse(node, "other.test:8098", request, "")?;
        ensure!(
            status == 403 && response.contains("http.allowed_hosts"),
            "{request}: {response}"
        );
    }
    ensure!(node.cli(&["get", "k"])?["found"] == false);
    node.kill()?;
    node.sets.push("http.allowed_hosts=Proxy.test".into());
    node.sets.push("advertise.http=db1.test:8098".into());
    node.start()?;
    for host in ["localhost:1", "[::1]:1", "proxy.test", "db1.test:8098"] {
        let (status, response) = browse(node, host, "POST /v1/kv/put", "")?;
        ensure!(status == 200, "{host}: {response}");
    }
    Ok(())
}

/// Containers and Kubernetes reach nodes by service names that the node does not know.
#[test]
fn http_with_a_token_accepts_any_host_name() -> Result<()> {
    let cluster = Processes::start_with(1, "memory", "batch", &[("RKV_HTTP__TOKEN", "token")])?;
    let (node, host) = (&cluster.nodes[0], "rkv-0.rkv-nodes:8098");
    ensure!(browse(node, host, "POST /v1/kv/put", "token")?.0 == 200);
    ensure!(browse(node, host, "POST /v1/kv/put", "wrong")?.0 == 401);
    ensure!(browse(node, host, "GET /health/live", "")?.0 == 200);
    Ok(())
}

#[test]
fn data_backups_and_exports_are_private() -> Result<()> {
    let mut cluster = Processes::start(1, "fjall", "batch")?;
    let node = &mut cluster.nodes[0];
    node.cli(&["put", "k", "v"])?;
    let directory = tempfile::tempdir()?;
    let [backup, export, old_export] =
        ["backup", "export", "old"].map(|name| directory.path().join(name));
    std::fs::write(&old_export, "")?;
    std::fs::set_permissions(&old_export, PermissionsExt::from_mode(0o644))?;
    for (command, path) in [
        ("backup", &backup),
        ("export", &export),
        ("export", &old_export),
    ] {
        let output = run(node, &[command, &path.to_string_lossy()], &[])?;
        ensure!(output.status.success(), "{}", printed(&output));
    }
    node.stop()?;
    let mut open = Vec::new();
    for path in [node.data(), &backup, &export, &old_export] {
        open.extend(accessible_to_others(path)?);
    }
    ensure!(open.is_empty(), "other users can access {open:?}");
    Ok(())
}

#[test]
#[cfg_attr(not(has_redis), ignore = "needs redis-server")]
fn import_reads_the_redis_password_from_a_file_or_the_environment() -> Result<()> {
    let source = RedisServer::start_with(&["--requirepass", "hunter2"])?;
    let mut redis = Redis::connect(source.port)?;
    redis.call(&["AUTH", "hunter2"])?;
    redis.call(&["SET", "k", "v"])?;
    let cluster = Processes::start(1, "memory", "batch")?;
    let node = &cluster.nodes[0];
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(file.path(), "\u{feff}hunter2\r\n")?;
    let file = file.path().to_string_lossy();
    let url = format!("redis://127.0.0.1:{}", source.port);
    let url_with_password = format!("redis://:hunter2@127.0.0.1:{}", source.port);
    let import = |args: &[&str], environment: &[(&str, &str)]| {
        let output = run(node, &[&["import", "--redis"], args].concat(), environment)?;
        let text = printed(&output);
        ensure!(text.contains("imported 1 keys"), "{args:?}: {text}");
        ensure!(!text.contains("hunter2"), "{text}");
        Ok(text.contains("process list"))
    };
    ensure!(!import(&[&url, "--redis-password-file", &file], &[])?);
    ensure!(!import(&[&url], &[("RKV_IMPORT_PASSWORD", "hunter2")])?);
    ensure!(import(&[&url_with_password], &[])?, "no warning");
    Ok(())
}

#[test]
fn start_and_status_warn_about_a_missing_client_secret() -> Result<()> {
    let mut secrets = vec![
        ("RKV_REDIS__PASSWORD", "password"),
        ("RKV_HTTP__TOKEN", "token"),
        ("RKV_CLUSTER__SECRET", "secret"),
    ];
    for is_missing in [true, false] {
        let cluster = Processes::start_with(1, "memory", "batch", &secrets)?;
        let node = &cluster.nodes[0];
        let status = printed(&run(node, &["status"], &[("RKV_TOKEN", "token")])?);
        ensure!(status.contains("Health:"), "{status}");
        for text in [status, std::fs::read_to_string(node.log())?] {
            ensure!(
                text.contains("cluster.client_secret") == is_missing,
                "{text}"
            );
        }
        secrets.push(("RKV_CLUSTER__CLIENT_SECRET", "client secret"));
    }
    Ok(())
}
