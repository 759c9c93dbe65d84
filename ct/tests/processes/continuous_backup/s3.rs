//! Both kinds of backup on a real S3 server.

use std::fs::{self, File};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{Node, Processes, binary, eventually, expect_all, set_all};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{Bank, await_backup, expect};

const SNAPSHOT: &str = "s3://backups/daily copy";
const CONTINUOUS: &str = "s3://backups/rkv/log";

/// A SeaweedFS server on loopback, with the bucket `backups`.
struct Server {
    process: Child,
    endpoint: String,
    /// The bucket's URL in the filer's own API.
    files: String,
    _dir: TempDir,
}

impl Server {
    fn start() -> Result<Server> {
        let dir = tempfile::tempdir()?;
        let credentials = json!([{"accessKey": "test", "secretKey": "test-secret"}]);
        let identity = json!({"name": "test", "credentials": credentials, "actions": ["Admin"]});
        fs::write(
            dir.path().join("s3.json"),
            json!({"identities": [identity]}).to_string(),
        )?;
        let mut command = Command::new("weed");
        let flags = "-logtostderr server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 \
                     -master.telemetry=false -master.peers=none -master.volumeSizeLimitMB=64 \
                     -volume.max=50 -s3 -s3.config=s3.json -s3.port.iceberg=0";
        command.args(flags.split(' ')).current_dir(&dir);
        let (allocator, mut ports) = (Processes::start(0, "memory", "batch")?, Vec::new());
        for service in ["master", "volume", "filer", "s3"] {
            let free = allocator.unstarted(service)?;
            command.arg(format!("-{service}.port={}", free.http));
            command.arg(format!("-{service}.port.grpc={}", free.peer));
            ports.push(free.http);
        }
        command
            .stdout(Stdio::null())
            .stderr(File::create(dir.path().join("log"))?);
        let server = Server {
            process: command.spawn().context("failed to run weed")?,
            endpoint: format!("http://127.0.0.1:{}", ports[3]),
            files: format!("http://127.0.0.1:{}/buckets/backups", ports[2]),
            _dir: dir,
        };
        eventually("the S3 port", || {
            TcpStream::connect(("127.0.0.1", ports[3])).is_ok()
        })?;
        eventually("the bucket", || server.put("other/file").is_ok())?;
        Ok(server)
    }

    fn put(&self, name: &str) -> Result<()> {
        let agent: ureq::Agent = ureq::Agent::config_builder().proxy(None).build().into();
        agent
            .put(format!("{}/{name}", self.files))
            .send("unrelated")?;
        Ok(())
    }

    /// Returns whether a process holds the lease of the snapshot backup.
    fn is_locked(&self) -> bool {
        let agent: ureq::Agent = ureq::Agent::config_builder().proxy(None).build().into();
        let response = agent
            .get(format!("{}/daily%20copy/lock", self.files))
            .call();
        let text = response.and_then(|mut it| it.body_mut().read_to_string());
        text.is_ok_and(|text| text.starts_with("held"))
    }

    /// Without credentials and an endpoint, the client would contact the instance metadata service
    /// and AWS. The endpoint for S3 overrides any other in the caller's environment.
    fn environment(&self) -> Vec<(&str, &str)> {
        vec![
            ("AWS_ACCESS_KEY_ID", "test"),
            ("AWS_SECRET_ACCESS_KEY", "test-secret"),
            ("AWS_ENDPOINT_URL_S3", &self.endpoint),
            ("NO_PROXY", "127.0.0.1"),
        ]
    }

    fn cli(&self, node: &Node, args: &[&str]) -> Command {
        let mut command = Command::new(binary());
        command.env_clear().envs(self.environment()).args(args);
        command.args(["--json", "--node", &format!("127.0.0.1:{}", node.http)]);
        command
    }

    fn run(&self, node: &Node, args: &[&str]) -> Result<Value> {
        let output = self.cli(node, args).output()?;
        ensure!(output.status.success(), "{args:?}: {output:?}");
        Ok(serde_json::from_slice(&output.stdout)?)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

fn expect_error(command: &mut Command, text: &str) -> Result<()> {
    let output = command.output()?;
    let is_named = String::from_utf8_lossy(&output.stdout).contains(text);
    ensure!(
        !output.status.success() && is_named,
        "expected {text}: {output:?}"
    );
    Ok(())
}

/// Enough for a multipart upload, and for a base of several parts.
fn large_values() -> impl Iterator<Item = (String, String)> {
    (0..100).map(|it| (format!("large{it}"), format!("{it:10}").repeat(10_000)))
}

#[test]
#[ignore = "needs weed, the program of SeaweedFS"]
fn backups_on_s3_are_restored() -> Result<()> {
    let server = Server::start()?;
    let mut environment = server.environment();
    environment.push(("RKV_BACKUP__URL", CONTINUOUS));
    let cluster = Processes::start_with(2, "memory", "batch", &environment)?;
    let (source, target) = (&cluster.nodes[0], &cluster.nodes[1]);
    set_all(&mut source.keyspace("strong")?, large_values())?;

    server.run(source, &["backup", SNAPSHOT])?;
    expect(&mut source.keyspace("strong")?, "SET added later", "OK")?;
    let written =
        server.run(source, &["backup", SNAPSHOT])?["keyspaces"][1]["written_bytes"].as_u64();
    ensure!(matches!(written, Some(1..500)), "{written:?}");
    // A running backup is not displaced, and a killed one does not block the location.
    let mut slow = server.cli(source, &["backup", SNAPSHOT, "--rate", "10K"]);
    let mut running = slow.stdout(Stdio::null()).spawn()?;
    let refusals = eventually("the lease", || server.is_locked()).and_then(|()| {
        expect_error(&mut server.cli(source, &["backup", SNAPSHOT]), "in_use")?;
        expect_error(
            &mut server.cli(target, &["backup", SNAPSHOT]),
            "other_cluster",
        )
    });
    let is_running = running.try_wait()?.is_none();
    running.kill().and_then(|()| running.wait())?;
    refusals?;
    ensure!(is_running);
    server.run(source, &["backup", SNAPSHOT, "--keep", "2"])?;
    server.run(target, &["backup", "--check", SNAPSHOT])?;
    server.run(target, &["restore", SNAPSHOT])?;
    expect_all(&mut target.keyspace("strong")?, large_values())?;
    expect(&mut target.keyspace("strong")?, "GET added", "later")?;

    let mut bank = Bank::open(source, "strong")?;
    source.cli(&["backup", "--continuous", "start"])?;
    let at_ms = bank.during(source, || {
        await_backup(source).and_then(|_| await_backup(source))
    })? - 1;
    server.run(target, &["backup", "--check", CONTINUOUS])?;
    server.run(
        target,
        &[
            "restore",
            CONTINUOUS,
            "--at",
            &at_ms.to_string(),
            "--as",
            "copy",
        ],
    )?;
    let log = fs::read_to_string(source.log())?;
    ensure!(!log.contains("job=Retention"), "{log}");
    bank.verify(&mut target.keyspace("copy")?, at_ms)?;
    expect_all(&mut target.keyspace("copy")?, large_values())?;

    server.put("daily%20copy/generation-000003.manifest")?;
    for (args, text) in [
        (
            ["restore", SNAPSHOT],
            "s3://backups/daily copy/generation-000003.manifest is corrupt",
        ),
        (["restore", "s3://backups/nothing"], "contains no backup"),
        (["restore", "s3://nothing"], "NoSuchBucket"),
        (["backup", "s3://backups/other"], "is not empty"),
        (["backup", CONTINUOUS], "contains a continuous backup"),
    ] {
        expect_error(&mut server.cli(target, &args), text)?;
    }
    let mut denied = server.cli(target, &["restore", CONTINUOUS]);
    expect_error(
        denied.env("AWS_SECRET_ACCESS_KEY", "wrong"),
        "SignatureDoesNotMatch",
    )
}
