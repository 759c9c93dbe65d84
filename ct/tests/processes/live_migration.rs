//! `rkv import --follow` and `--cut-over`, from a real server under a job queue's writes.
//!
//! `RKV_SOURCE` names another server program than `redis-server`.

mod queue;

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rkv_ct::processes::{DEFAULT_TIMEOUT, Processes, Redis, binary, eventually, run_alone};
use rkv_ct::replies::server::RedisServer;
use rkv_ring::keyspace::STANDALONE_DATABASES;
use serde_json::Value;

use queue::{Queue, dataset, run};

/// Limits that a loaded machine meets.
const CUT_OVER: [&str; 5] = [
    "--cut-over",
    "--max-lag-ms",
    "5000",
    "--cut-over-timeout-ms",
    "120000",
];

/// A running `rkv import`, which is killed on drop.
struct Importer(Child);

impl Importer {
    fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill(Pid::from_raw(self.0.id().try_into()?), signal)?)
    }

    fn exit_code(&mut self) -> Result<Option<i32>> {
        eventually("the importer exits", || {
            !matches!(self.0.try_wait(), Ok(None))
        })?;
        Ok(self.0.wait()?.code())
    }
}

impl Drop for Importer {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A source and a cluster in standalone mode.
struct Migration {
    cluster: Processes,
    server: RedisServer,
    source: Redis,
    /// The node that importers and clients contact.
    node: usize,
}

impl Migration {
    fn start(nodes: usize, settings: &[(&str, &str)]) -> Result<Migration> {
        let program = std::env::var_os("RKV_SOURCE").map(PathBuf::from);
        let options = [
            "--repl-diskless-sync-delay",
            "0",
            "--repl-backlog-size",
            "64mb",
        ];
        let server =
            RedisServer::start_program(&program.unwrap_or("redis-server".into()), &options)?;
        // The default Sentinel port is not reserved for this test.
        let mode = [
            ("RKV_REDIS__MODE", "standalone"),
            ("RKV_LISTEN__SENTINEL", "off"),
        ];
        let cluster = Processes::cluster_with(nodes, "fjall", &[&mode, settings].concat())?;
        let source = Redis::connect(server.port)?;
        Ok(Migration {
            cluster,
            server,
            source,
            node: 0,
        })
    }

    fn url(&self, login: &str) -> String {
        format!("redis://{login}127.0.0.1:{}", self.server.port)
    }

    /// Runs `rkv import` and checks its exit code.
    fn import(&self, login: &str, options: &[&str], code: i32) -> Result<Value> {
        let url = self.url(login);
        let args = [&["import", "--redis", &url], options].concat();
        let (status, document) = self.cluster.nodes[self.node].cli_raw(&args)?;
        ensure!(status == Some(code), "{options:?}: {status:?} {document}");
        Ok(document)
    }

    fn spawn(&self, options: &[&str]) -> Result<Importer> {
        let node = format!("http://127.0.0.1:{}", self.cluster.nodes[self.node].http);
        let mut command = Command::new(binary());
        command.args([
            "--node",
            &node,
            "--quiet",
            "import",
            "--redis",
            &self.url(""),
        ]);
        Ok(Importer(
            command.args(options).stdout(Stdio::null()).spawn()?,
        ))
    }

    /// Repeats commands on the target until it has a leader for them, and returns the last reply.
    fn on_target(&self, lines: &str) -> Result<String> {
        let mut reply = None;
        eventually("the target replies", || {
            let redis = self.cluster.nodes[self.node].redis();
            reply = redis.and_then(|mut it| run(&mut it, lines)).ok();
            let is_transient = |it: &str| it.starts_with("LOADING") || it.starts_with("TRYAGAIN");
            reply.as_deref().is_some_and(|it| !is_transient(it))
        })?;
        reply.context("no reply")
    }

    /// Waits until the target has applied everything that the source has executed so far.
    fn await_replication(&mut self) -> Result<()> {
        let wanted = run(&mut self.source, "INCR marker")?;
        eventually("the target gets the marker", || {
            self.on_target("GET marker").is_ok_and(|it| it == wanted)
        })
    }

    fn info(&mut self, field: &str) -> Result<u64> {
        let info = run(&mut self.source, "INFO")?;
        let value = info
            .lines()
            .find_map(|it| it.strip_prefix(field)?.strip_prefix(':'));
        Ok(value.context("no such field")?.parse()?)
    }

    /// Waits until the target has applied new jobs from the stream.
    fn await_progress(&self, queue: &Queue) -> Result<()> {
        // The first jobs may come from a snapshot that is still being loaded.
        for _ in 0..2 {
            let wanted = queue.added() + 12;
            eventually("the target gets new jobs", || {
                let id = self.on_target("GET jobs:id");
                id.is_ok_and(|it| it.parse().is_ok_and(|id: u64| id >= wanted))
            })?;
        }
        Ok(())
    }

    fn load_library(&mut self, name: &str) -> Result<()> {
        let code = format!(
            "#!lua name={name}\nredis.register_function('{name}', function() return 7 end)"
        );
        let reply = self.source.call(&["FUNCTION", "LOAD", &code])?.text();
        ensure!(reply == name, "{reply}");
        Ok(())
    }

    /// Cuts over, and checks that the target has exactly the source's data.
    fn cut_over(&mut self, mut queue: Queue) -> Result<()> {
        let summary = self.import("", &CUT_OVER, 0)?;
        queue.stop()?;
        eprintln!("{} jobs: {summary}", queue.added());
        ensure!(run(&mut self.source, "SET a 1")?.starts_with("NOREPLICAS"));
        ensure!(self.on_target("GET jobs:id")? == queue.added().to_string());
        let mut difference = String::new();
        let mut compare = || -> Result<bool> {
            let source = dataset(&mut self.source)?;
            let target = dataset(&mut self.cluster.nodes[self.node].redis()?)?;
            let mut keys = source.keys().chain(target.keys());
            let key = keys.find(|key| source.get(*key) != target.get(*key));
            let describe = |key| format!("{key}: {:?} and {:?}", source.get(key), target.get(key));
            difference = key.map(describe).unwrap_or_default();
            Ok(key.is_none())
        };
        // The last locks expire at slightly different times.
        eventually("the datasets are equal", || compare().unwrap_or(false)).context(difference)?;
        for database in [0, 2, 3] {
            ensure!(self.on_target(&format!("SELECT {database};SET a 1"))? == "OK");
        }
        Ok(())
    }

    /// Checks the exit codes of imports that cannot start, and that they leave the target as it was.
    fn check_refusals(&mut self) -> Result<()> {
        run(
            &mut self.source,
            "ACL SETUSER limited on >secret ~* +@all -psync;SELECT 2;SET old 1;SELECT 0",
        )?;
        ensure!(self.on_target("SELECT 2;SET mine 1")? == "OK");
        for (login, code) in [("limited:wrong@", 4), ("", 11), ("limited:secret@", 10)] {
            let error = &self.import(login, &["--follow"], code)?["error"];
            ensure!(error["written"] == false, "{error}");
            ensure!(self.on_target("DEL absent")? == "0");
            if code == 11 {
                ensure!(self.on_target("SELECT 2;GET mine")? == "1");
                self.on_target("SELECT 2;DEL mine")?;
            }
        }
        Ok(())
    }
}

#[test]
#[cfg_attr(not(has_redis), ignore = "needs redis-server")]
fn job_queue_is_migrated_although_the_importer_is_killed() -> Result<()> {
    let mut migration = Migration::start(3, &[])?;
    migration.load_library("old")?;
    let queue = Queue::start(Redis::connect(migration.server.port)?)?;
    migration.check_refusals()?;

    let mut importer = migration.spawn(&["--follow"])?;
    migration.await_progress(&queue)?;
    ensure!(migration.on_target("SET a 1")?.starts_with("READONLY"));
    migration.import("", &["--abandon"], 0)?;
    ensure!(importer.exit_code()? == Some(0));
    ensure!(migration.on_target("DBSIZE")? == "0" && migration.on_target("DEL absent")? == "0");

    let importer = migration.spawn(&["--follow"])?;
    migration.await_progress(&queue)?;
    let snapshots = migration.info("sync_full")?;
    drop(importer);
    migration.load_library("new")?;
    run(&mut migration.source, "FUNCTION DELETE old")?;
    let mut importer = migration.spawn(&["--follow"])?;
    migration.await_progress(&queue)?;

    let too_short = [&CUT_OVER[..4], &["1"]].concat();
    migration.import("", &too_short, 12)?;
    ensure!(importer.exit_code()? == Some(0));
    ensure!(migration.on_target("SET a 1")?.starts_with("READONLY"));
    let added = queue.added();
    eventually("the source accepts writes", || queue.added() > added + 1)?;

    migration.cut_over(queue)?;
    let repeated = migration.import("", &CUT_OVER, 11)?;
    ensure!(repeated["error"]["reason"] == "cut_over", "{repeated}");
    ensure!(migration.info("sync_full")? == snapshots);
    ensure!(migration.on_target("FCALL new 0")? == "7");
    ensure!(migration.on_target("FCALL old 0")?.contains("not found"));
    Ok(())
}

#[test]
#[cfg_attr(not(has_redis), ignore = "needs redis-server")]
fn failed_command_leaves_a_running_import_intact() -> Result<()> {
    let limits = [
        ("RKV_LIMITS__VALUE_BYTES", "64KiB"),
        ("RKV_LIMITS__REQUEST_BYTES", "1MiB"),
    ];
    let mut migration = Migration::start(1, &limits)?;
    let _importer = migration.spawn(&["--follow"])?;
    migration.await_replication()?;

    // This user may replicate, but not fence the source.
    let user = "ACL SETUSER limited on >secret ~* +@all -config";
    run(&mut migration.source, user)?;
    let error = &migration.import("limited:secret@", &CUT_OVER, 4)?["error"];
    ensure!(error["written"] == false, "{error}");
    migration.await_replication()?;

    // This transaction does not fit in one request.
    let script = "for i = 1, 30 do redis.call('set', i, string.rep('x', 60000)) end";
    migration.source.call(&["EVAL", script, "0"])?;
    migration.await_replication()?;
    ensure!(migration.on_target("DBSIZE")? == "31");

    // A takeover stops at a position that it cannot decode, after it has reached database 0.
    let (port, keyspace) = (migration.cluster.nodes[0].http, STANDALONE_DATABASES[9]);
    let route = format!("http://127.0.0.1:{port}/v1/import");
    eventually("database 9 has a position", || {
        let step = format!("{route}/step?keyspace={keyspace}&expected=&next=foreign");
        let agent = ureq::Agent::config_builder().timeout_global(Some(DEFAULT_TIMEOUT));
        let agent: ureq::Agent = agent.build().into();
        agent.post(&step).send_empty().is_ok()
    })?;
    let error = &migration.import("", &["--follow"], 1)?["error"];
    ensure!(migration.on_target("SET a 1")?.starts_with("READONLY"));
    ensure!(error["written"] == true, "{error}");
    Ok(())
}

#[test]
#[cfg_attr(not(has_redis), ignore = "needs redis-server")]
fn abandoned_importer_claims_no_further_database() -> Result<()> {
    let mut migration = Migration::start(1, &[])?;
    let mut importer = migration.spawn(&["--follow"])?;
    // The first marker may come from the snapshot.
    migration.await_replication()?;
    migration.await_replication()?;
    importer.signal(Signal::SIGSTOP)?;
    migration.import("", &["--abandon"], 0)?;
    run(&mut migration.source, "SELECT 5;SET late 1")?;
    importer.signal(Signal::SIGCONT)?;
    ensure!(importer.exit_code()? == Some(0));
    let reply = migration.on_target("SELECT 5;DEL late")?;
    ensure!(reply == "0", "{reply}");
    Ok(())
}

#[test]
#[ignore = "takes minutes"]
fn migration_survives_faults_of_either_side() -> Result<()> {
    run_alone();
    let mut migration = Migration::start(3, &[])?;
    let queue = Queue::start(Redis::connect(migration.server.port)?)?;
    let delay = "CONFIG SET repl-diskless-sync-delay 2";
    run(&mut migration.source, delay)?;
    let mut importer = migration.spawn(&["--follow"])?;
    eventually("the importer requests a snapshot", || {
        migration.info("sync_full").is_ok_and(|it| it == 1)
    })?;

    // Every leader is killed once, and so is the node that the importer contacts: at first while it
    // waits for the snapshot.
    for at in 0..3 {
        migration.cluster.nodes[at].kill()?;
        migration.node = (at + 1) % 3;
        migration.await_progress(&queue)?;
        migration.cluster.nodes[at].start()?;
        migration.cluster.settle()?;
    }
    for at in 0..3 {
        migration.cluster.nodes[at].pause()?;
        migration.node = (at + 1) % 3;
        migration.await_progress(&queue)?;
        migration.cluster.nodes[at].resume()?;
        migration.cluster.settle()?;
    }
    run(&mut migration.source, "CLIENT KILL TYPE replica")?;
    migration.await_progress(&queue)?;

    let process = Pid::from_raw(migration.info("process_id")?.try_into()?);
    kill(process, Signal::SIGSTOP)?;
    let attempt = migration.import("", &CUT_OVER, 3);
    kill(process, Signal::SIGCONT)?;
    attempt?;
    migration.await_progress(&queue)?;
    ensure!(migration.info("sync_full")? == 1);

    // This needs a new snapshot, which comes in the other framing.
    run(
        &mut migration.source,
        "CONFIG SET repl-diskless-sync no;SWAPDB 2 3",
    )?;
    eventually("a second snapshot", || {
        migration.info("sync_full").is_ok_and(|it| it == 2)
    })?;
    migration.await_progress(&queue)?;
    migration.cut_over(queue)?;
    ensure!(importer.exit_code()? == Some(0));
    Ok(())
}

#[test]
#[cfg_attr(not(has_redis), ignore = "needs redis-server")]
fn clients_cannot_change_libraries_until_the_import_ends() -> Result<()> {
    let mut migration = Migration::start(1, &[])?;
    migration.load_library("imported")?;
    let _importer = migration.spawn(&["--follow"])?;
    migration.await_replication()?;

    let node = &migration.cluster.nodes[0];
    let dir = tempfile::tempdir()?;
    let backup = dir.path().to_str().context("not UTF-8")?;
    node.cli(&["backup", backup])?;
    let restore = [
        "restore",
        backup,
        "--keyspace",
        "redis-functions",
        "--overwrite",
    ];
    for command in [&restore[..], &["import", "--redis", &migration.url("")]] {
        let (_, refusal) = node.cli_raw(command)?;
        ensure!(refusal["error"]["reason"] == "importing", "{refusal}");
    }

    let code = "#!lua name=own\nredis.register_function('own', function() return 1 end)";
    let load = ["FUNCTION", "LOAD", code];
    // The libraries are shared with the databases that are not imported.
    let mut redis = migration.cluster.nodes[0].database(5)?;
    for command in [
        load,
        ["FUNCTION", "DELETE", "imported"],
        ["FUNCTION", "FLUSH", "SYNC"],
    ] {
        let reply = redis.call(&command)?.text();
        ensure!(reply.starts_with("READONLY"), "{command:?}: {reply}");
    }
    migration.import("", &CUT_OVER, 0)?;
    ensure!(redis.call(&load)?.text() == "own");
    ensure!(migration.on_target("FCALL imported 0")? == "7");
    Ok(())
}
