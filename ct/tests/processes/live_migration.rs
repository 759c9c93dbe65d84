//! `rkv import --follow` and `--cut-over`, from a real server under a job queue's writes.
//!
//! `RKV_SOURCE` names another server program than `redis-server`.

mod queue;

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rkv_ct::processes::{Processes, Redis, binary, eventually};
use rkv_ct::replies::server::RedisServer;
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

/// A source and three nodes in standalone mode.
struct Migration {
    cluster: Processes,
    server: RedisServer,
    source: Redis,
    /// The node that importers and clients contact.
    node: usize,
}

impl Migration {
    fn start() -> Result<Option<Migration>> {
        let program = std::env::var_os("RKV_SOURCE").map(PathBuf::from);
        if program.is_none() && !RedisServer::is_installed() {
            eprintln!("skipped: redis-server is not installed");
            return Ok(None);
        }
        let options = [
            "--repl-diskless-sync-delay",
            "0",
            "--repl-backlog-size",
            "64mb",
        ];
        let server =
            RedisServer::start_program(&program.unwrap_or("redis-server".into()), &options)?;
        let mode = [("RKV_REDIS__MODE", "standalone")];
        let cluster = Processes::start_with(3, "fjall", "batch", &mode)?;
        cluster.join()?;
        let source = Redis::connect(server.port)?;
        Ok(Some(Migration {
            cluster,
            server,
            source,
            node: 0,
        }))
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

    /// Runs commands on the target until a connection survives them, and returns the last reply.
    fn on_target(&self, lines: &str) -> Result<String> {
        let mut reply = None;
        eventually("the target replies", || {
            let redis = self.cluster.nodes[self.node].redis();
            reply = redis.and_then(|mut it| run(&mut it, lines)).ok();
            reply.as_ref().is_some_and(|it| !it.starts_with("LOADING"))
        })?;
        reply.context("no reply")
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
fn job_queue_is_migrated_although_the_importer_is_killed() -> Result<()> {
    let Some(mut migration) = Migration::start()? else {
        return Ok(());
    };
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
    ensure!(migration.info("sync_full")? == snapshots);
    ensure!(migration.on_target("FCALL new 0")? == "7");
    ensure!(migration.on_target("FCALL old 0")?.contains("not found"));
    Ok(())
}

#[test]
#[ignore = "takes up to a minute"]
fn migration_survives_faults_of_either_side() -> Result<()> {
    let Some(mut migration) = Migration::start()? else {
        return Ok(());
    };
    let queue = Queue::start(Redis::connect(migration.server.port)?)?;
    let mut importer = migration.spawn(&["--follow"])?;
    migration.await_progress(&queue)?;

    // Every leader is killed once, and so is the node that the importer contacts.
    for at in 0..3 {
        migration.cluster.nodes[at].kill()?;
        migration.node = (at + 1) % 3;
        migration.await_progress(&queue)?;
        migration.cluster.nodes[at].start()?;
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
