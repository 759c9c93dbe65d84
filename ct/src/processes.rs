//! Runs real nodes for tests.
//!
//! [`binary`] is the program under test. Every node gets free ports and a temporary data directory,
//! and is killed when its cluster is dropped. Tests wait for conditions, never for a fixed time.
//! An unplanned suspicion or election fails the test when its cluster is dropped.
//! Set `RKV_CT_KEEP` to keep the data directories and logs.

mod conditions;
mod disturbances;
mod keys;
mod ports;

use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, ExitStatus, Output, Stdio};
use std::sync::{Arc, OnceLock, mpsc};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use parking_lot::Mutex;
use serde_json::Value;
use tempfile::TempDir;

pub use self::conditions::{
    run_alone, run_as_tool, run_on_disk, timing_environment, use_production_timings,
};
use self::disturbances::{DisturbanceCheck, Disturbances};
pub use self::keys::{entries, expect_all, expect_equal_copies, set_all};
use self::ports::PortReservation;
pub use self::ports::free_ports;
pub use crate::redis::{Redis, Reply};
pub use crate::usage::processor_seconds;

/// The default timeout of every wait. Generous, because test hosts are busy.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a node may take to start, and a command line to exit.
pub(crate) const PROCESS_TIMEOUT: Duration = Duration::from_secs(300);

/// The name under which this package builds `rkv`. Cargo builds a package's own binaries for its
/// tests, but not those of its dependencies.
pub const NODE_BINARY: &str = "rkv-ct-node";

static BINARY: OnceLock<PathBuf> = OnceLock::new();

/// Chooses the program under test. Fails if [`binary`] has been called.
pub fn set_binary(path: PathBuf) -> Result<()> {
    ensure!(BINARY.set(path).is_ok(), "the program is already chosen");
    Ok(())
}

/// Returns the program under test: `RKV_BIN` if it is set, or else this package's build of `rkv`.
pub fn binary() -> &'static Path {
    BINARY.get_or_init(|| {
        if let Some(given) = std::env::var_os("RKV_BIN") {
            return given.into();
        }
        package_binary(NODE_BINARY)
    })
}

/// Returns the path of the binary `name` in the build of the running program, even if it is missing.
pub(crate) fn package_binary(name: &str) -> PathBuf {
    let program = std::env::current_exe().expect("the running program has a path");
    // Cargo keeps test executables in a directory below the package's binaries.
    let mut candidates = program.ancestors().skip(1).map(|it| it.join(name));
    (candidates.find(|it| it.is_file())).unwrap_or_else(|| program.with_file_name(name))
}

/// Polls until `condition` holds. Fails after [`DEFAULT_TIMEOUT`] with an error that quotes
/// `description`.
pub fn eventually(description: &str, condition: impl FnMut() -> bool) -> Result<()> {
    let holds = rkv_testkit::holds_within(DEFAULT_TIMEOUT, Duration::from_millis(40), condition);
    ensure!(holds, "timed out waiting for: {description}");
    Ok(())
}

/// One node.
pub struct Node {
    /// Its name.
    pub name: String,
    /// The address of its listeners, from its next start on.
    pub host: Ipv4Addr,
    /// The network namespace that it runs in, from its next start on.
    pub namespace: Option<String>,
    /// Its Redis port.
    pub redis: u16,
    /// Its peer port.
    pub peer: u16,
    /// Its HTTP port.
    pub http: u16,
    /// `cluster.secret`, from its next start on.
    pub secret: Option<String>,
    /// Further configuration as `KEY=VALUE`, from its next start on.
    pub sets: Vec<String>,
    /// Further environment variables, from its next start on.
    pub environment: Vec<(String, String)>,
    /// The configuration file. Default: `config/ct.toml`.
    pub config: PathBuf,
    /// A program to run instead of the one under test, from its next start on.
    pub program: Option<PathBuf>,
    shape: NodeOptions,
    data: PathBuf,
    child: Option<Child>,
    _reservation: PortReservation,
    disturbances: Arc<Mutex<Disturbances>>,
}

/// The settings that all nodes of a cluster share.
#[derive(Debug, Clone, Default)]
pub struct NodeOptions {
    /// `storage.backend`.
    pub backend: String,
    /// `storage.durability`. Empty for the default.
    pub durability: String,
    /// Settings passed as environment variables, which secrets require.
    pub environment: Vec<(String, String)>,
    /// Whether fault injection is enabled.
    pub faults: bool,
    /// Whether the nodes have the cluster's own Redis databases. Otherwise database 0 is the quorum
    /// keyspace `default`, unless a test sets `redis.databases` or standalone mode.
    pub has_cluster_databases: bool,
    /// A program to run instead of [`binary`], such as an older version.
    pub binary: Option<PathBuf>,
}

/// A set of nodes. Each is a single-node cluster until it joins another.
pub struct Processes {
    // First, so that it is dropped while the nodes run and their logs exist.
    check: DisturbanceCheck,
    /// The nodes.
    pub nodes: Vec<Node>,
    shape: NodeOptions,
    folder: TempDir,
}

impl Processes {
    /// Starts `count` single nodes.
    pub fn start(count: usize, backend: &str, durability: &str) -> Result<Processes> {
        Processes::start_with(count, backend, durability, &[])
    }

    /// Starts `count` nodes with durability `batch`, and joins them.
    pub fn cluster(count: usize, backend: &str) -> Result<Processes> {
        Processes::cluster_with(count, backend, &[])
    }

    /// Like [`Processes::cluster`], with settings as environment variables.
    pub fn cluster_with(
        count: usize,
        backend: &str,
        environment: &[(&str, &str)],
    ) -> Result<Processes> {
        let cluster = Processes::start_with(count, backend, "batch", environment)?;
        if count > 1 {
            cluster.join()?;
        }
        Ok(cluster)
    }

    /// Like [`Processes::start`], with settings as environment variables.
    pub fn start_with(
        count: usize,
        backend: &str,
        durability: &str,
        environment: &[(&str, &str)],
    ) -> Result<Processes> {
        let environment = environment
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let shape = NodeOptions {
            backend: backend.to_owned(),
            durability: durability.to_owned(),
            environment: environment.collect(),
            ..NodeOptions::default()
        };
        Processes::start_shaped(count, shape)
    }

    /// Starts `count` single nodes with the settings of `shape`.
    pub fn start_shaped(count: usize, mut shape: NodeOptions) -> Result<Processes> {
        shape.environment.splice(..0, timing_environment());
        let mut processes = Processes {
            check: DisturbanceCheck::default(),
            nodes: Vec::new(),
            shape,
            folder: conditions::cluster_directory()?,
        };
        for at in 0..count {
            let node = processes.another(&format!("node{}", at + 1))?;
            processes.nodes.push(node);
        }
        Ok(processes)
    }

    /// Starts another single node and returns it, without adding it to `nodes`.
    pub fn another(&self, name: &str) -> Result<Node> {
        let mut node = self.unstarted(name)?;
        node.start()?;
        Ok(node)
    }

    /// Returns a node with a new data directory and free ports, for the caller to start and keep.
    pub fn unstarted(&self, name: &str) -> Result<Node> {
        self.on_folder(name, self.folder.path().join(name))
    }

    /// Returns an unstarted node with free ports and the data directory `data`, which may already
    /// exist.
    pub fn on_folder(&self, name: &str, data: PathBuf) -> Result<Node> {
        let reservation = PortReservation::new()?;
        let [redis, peer, http] = reservation.ports;
        let node = Node {
            data,
            name: name.to_owned(),
            host: Ipv4Addr::LOCALHOST,
            namespace: None,
            redis,
            peer,
            http,
            secret: None,
            sets: Vec::new(),
            environment: Vec::new(),
            config: concat!(env!("CARGO_MANIFEST_DIR"), "/../config/ct.toml").into(),
            program: None,
            shape: self.shape.clone(),
            child: None,
            _reservation: reservation,
            disturbances: self.check.0.clone(),
        };
        self.check.0.lock().add_node(name, node.log());
        Ok(node)
    }

    /// Returns an unstarted node with free ports on a clone of `node`'s data directory. The clone
    /// is made with `cp -a`, even while `node` is running.
    pub fn copy_of(&self, node: &Node, folder: &str) -> Result<Node> {
        let data = self.folder.path().join(folder);
        // Ignore the exit code: `cp` fails on files that the engine deletes during the copy.
        Command::new("cp")
            .args(["-a", "--"])
            .args([&node.data, &data])
            .stderr(Stdio::null())
            .status()?;
        let mut copy = self.on_folder(&node.name, data)?;
        copy.secret = node.secret.clone();
        copy.sets = node.sets.clone();
        copy.program = node.program.clone();
        Ok(copy)
    }

    /// Joins all nodes to the first, commits the plan and waits until the cluster has settled.
    pub fn join(&self) -> Result<()> {
        self.commit_joins()?;
        self.settle()
    }

    /// Like [`Processes::join`], but does not wait for the handoffs.
    pub fn commit_joins(&self) -> Result<()> {
        let first = self.nodes[0].peer_address();
        for node in &self.nodes[1..] {
            node.cli(&["cluster", "join", &first])?;
        }
        let plan = self.nodes[0].cli(&["cluster", "plan"])?;
        let id = plan["plan"].as_str().context("the plan has no id")?;
        let commit = ["cluster", "commit", "--plan", id];
        self.nodes[0].cli(&commit).map(drop)
    }

    /// Waits until the running members reach each other, and then until the cluster has settled.
    /// Stopped and paused members are ignored.
    pub fn settle(&self) -> Result<()> {
        self.await_connected()?;
        let wait = ["cluster", "wait", "--timeout", "60", "--allow-unreachable"];
        self.nodes[0].cli(&wait).map(drop)
    }

    /// Waits until each running member has received a report from every other.
    pub fn await_connected(&self) -> Result<()> {
        let mut outcome = Ok(());
        let waited = eventually("the running members to reach each other", || {
            outcome = self.expect_connected();
            outcome.is_ok()
        });
        outcome.and(waited)
    }

    /// Fails if a running member of the first node's cluster gets no report from another.
    fn expect_connected(&self) -> Result<()> {
        let running_members = |observer: &Node| -> Result<Vec<(&Node, bool)>> {
            let document = observer.cli(&["cluster", "members"])?;
            let members = document["members"].as_array().context("no members")?;
            let valid = members.iter().filter(|member| member["status"] == "valid");
            let running = valid.filter_map(|member| {
                let mut nodes = self.nodes.iter().filter(|node| node.is_scheduled());
                let node = nodes.find(|node| member["name"] == node.name.as_str())?;
                Some((node, !member["version"].is_null()))
            });
            Ok(running.collect())
        };
        for (observer, _) in running_members(&self.nodes[0])? {
            for (member, has_reported) in running_members(observer)? {
                ensure!(
                    has_reported,
                    "{} does not reach {}",
                    observer.name,
                    member.name
                );
            }
        }
        Ok(())
    }
}

impl Node {
    /// Starts the node and waits for its `ready` line.
    pub fn start(&mut self) -> Result<()> {
        let mut stdout = BufReader::new(self.launch()?);
        let (sender, first_line) = mpsc::channel();
        std::thread::spawn(move || {
            let mut line = String::new();
            let _ = sender.send(stdout.read_line(&mut line).map(|_| line));
            // Keep draining: a custom program may print more, and `println!` panics on a closed
            // pipe.
            std::io::copy(&mut stdout, &mut std::io::sink())
        });
        let line = first_line.recv_timeout(PROCESS_TIMEOUT);
        let line = line.with_context(|| format!("{} did not become ready", self.name))??;
        if !line.starts_with("ready ") {
            let log = std::fs::read_to_string(self.log())?;
            let last = log.lines().last().unwrap_or_default();
            bail!(
                "{} printed {line:?}; its last log line is: {last}",
                self.name
            );
        }
        Ok(())
    }

    /// Starts the process without waiting for it to become ready. Returns its stdout.
    pub fn launch(&mut self) -> Result<ChildStdout> {
        let address = |port: u16| format!("{}:{port}", self.host);
        let mut sets = vec![
            format!("node.name={}", self.name),
            format!("node.data_dir={}", self.data.display()),
            format!("listen.redis={}", address(self.redis)),
            format!("listen.peer={}", address(self.peer)),
            format!("listen.http={}", address(self.http)),
            format!("storage.backend={}", self.shape.backend),
        ];
        if !self.shape.durability.is_empty() {
            sets.push(format!("storage.durability={}", self.shape.durability));
        }
        let other = self.program.as_ref().or(self.shape.binary.as_ref());
        let program = other.map_or_else(|| binary(), PathBuf::as_path);
        let mut command = Command::new(program);
        if let Some(namespace) = &self.namespace {
            // The network between namespaces has faults of its own.
            self.plan_fault();
            command = Command::new("ip");
            command.args(["netns", "exec", namespace]).arg(program);
        }
        command.args(["start", "--config"]).arg(&self.config);
        if self.shape.faults {
            command.arg("--faults");
        }
        // The oldest release lacks the key, and all earlier ones have these databases anyway.
        let is_program = |variable| std::env::var_os(variable).is_some_and(|path| path == program);
        let is_earlier_release = is_program("RKV_OLD") || is_program("RKV_OLD_BIN");
        if !self.shape.has_cluster_databases && !self.is_standalone() && !is_earlier_release {
            command.env("RKV_REDIS__DATABASES", "default,strong");
        }
        let environment = self.shape.environment.iter().chain(&self.environment);
        command.envs(environment.map(|(name, value)| (name, value)));
        for set in sets.iter().chain(&self.sets) {
            command.args(["--set", set]);
        }
        if let Some(secret) = &self.secret {
            command.env("RKV_CLUSTER__SECRET", secret);
        }
        let log = std::fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.log())?;
        let mut child = command.stdout(Stdio::piped()).stderr(log).spawn()?;
        let stdout = child.stdout.take().context("stdout is piped")?;
        self.child = Some(child);
        Ok(stdout)
    }

    /// Returns whether the node's settings or environment select standalone mode.
    fn is_standalone(&self) -> bool {
        let mut environment = self.shape.environment.iter().chain(&self.environment);
        environment.any(|(name, value)| name == "RKV_REDIS__MODE" && value == "standalone")
            || self.sets.iter().any(|set| set == "redis.mode=standalone")
    }

    /// Returns the process ID. Fails if the node is not running.
    pub fn pid(&self) -> Result<u32> {
        Ok(self.child.as_ref().context("the node is not running")?.id())
    }

    /// Returns the resident memory of the process in bytes.
    pub fn resident_bytes(&self) -> Result<u64> {
        resident_bytes(self.pid()?)
    }

    /// Returns the highest resident memory since the process started, in bytes.
    pub fn peak_resident_bytes(&self) -> Result<u64> {
        status_bytes(self.pid()?, "VmHWM:")
    }

    /// Returns the CPU time that the process has used.
    pub fn processor_seconds(&self) -> Result<f64> {
        processor_seconds(self.pid()?)
    }

    /// Returns `host:port` of its peer listener.
    pub fn peer_address(&self) -> String {
        format!("{}:{}", self.host, self.peer)
    }

    /// Returns the data directory.
    pub fn data(&self) -> &Path {
        &self.data
    }

    /// Returns the path of the log file.
    pub fn log(&self) -> PathBuf {
        self.data.with_extension("log")
    }

    /// Kills the process with SIGKILL, if it is running, and waits for it.
    pub fn kill(&mut self) -> Result<()> {
        if let Some(mut child) = self.child.take() {
            self.plan_fault();
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// Returns whether the node was started and has not been killed or stopped since.
    pub fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// Returns the exit status if the process has exited by itself.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.as_mut()?.try_wait().ok().flatten()
    }

    /// Assigns new ports, which take effect at the next start.
    pub fn move_away(&mut self) -> Result<()> {
        [self.redis, self.peer, self.http] = free_ports()?;
        Ok(())
    }

    /// Deletes the data directory. Fails if the node is running.
    pub fn wipe(&self) -> Result<()> {
        ensure!(self.child.is_none(), "{} is still running", self.name);
        Ok(std::fs::remove_dir_all(&self.data)?)
    }

    /// Permits elections, and suspicions of and by this node, from now on. The methods that inject
    /// a fault call it themselves.
    pub fn plan_fault(&self) {
        self.disturbances.lock().plan_fault(&self.name);
    }

    /// Permits elections in the node's cluster from now on.
    pub fn plan_election(&self) {
        self.disturbances.lock().plan_election();
    }

    /// Replaces its set of faults (`POST /v1/faults`).
    pub fn set_faults(&self, set: &Value) -> Result<()> {
        self.plan_fault();
        let url = format!("http://127.0.0.1:{}/v1/faults", self.http);
        http_agent(DEFAULT_TIMEOUT).post(&url).send_json(set)?;
        Ok(())
    }

    /// Returns the node's Prometheus metrics.
    pub fn metrics(&self) -> Result<String> {
        let url = format!("http://127.0.0.1:{}/metrics", self.http);
        let mut response = http_agent(DEFAULT_TIMEOUT).get(&url).call()?;
        Ok(response.body_mut().read_to_string()?)
    }

    /// Returns the document at `/v1/PATH`.
    pub fn document(&self, path: &str) -> Result<Value> {
        let url = format!("http://127.0.0.1:{}/v1/{path}", self.http);
        let mut response = http_agent(DEFAULT_TIMEOUT).get(&url).call()?;
        Ok(response.body_mut().read_json()?)
    }

    /// Pauses the process with SIGSTOP. The kernel still accepts data on its sockets.
    pub fn pause(&self) -> Result<()> {
        self.signal(Signal::SIGSTOP)?;
        // The other threads keep serving until one has been scheduled to take the signal.
        eventually("the process to pause", || !self.is_scheduled())
    }

    /// Returns whether the process exists, and has neither been paused nor exited.
    fn is_scheduled(&self) -> bool {
        let Ok(pid) = self.pid() else {
            return false;
        };
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        let states = ["(running)", "(sleeping)", "(disk sleep)"];
        states.iter().any(|state| status.contains(state))
    }

    /// Resumes the process with SIGCONT.
    pub fn resume(&self) -> Result<()> {
        self.signal(Signal::SIGCONT)
    }

    /// Sends a signal to the process.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        self.plan_fault();
        let child = self.child.as_ref().context("the node is not running")?;
        Ok(kill(Pid::from_raw(i32::try_from(child.id())?), signal)?)
    }

    /// Stops the process with SIGTERM and returns its exit status.
    pub fn stop(&mut self) -> Result<ExitStatus> {
        self.signal(Signal::SIGTERM)?;
        let mut child = self.child.take().context("the node is not running")?;
        let mut ended = None;
        eventually("a clean stop", || {
            ended = child.try_wait().ok().flatten();
            ended.is_some()
        })?;
        ended.context("the node did not exit")
    }

    /// Runs the command line with `--json` and returns its output. Fails if the exit code is not 0.
    pub fn cli(&self, args: &[&str]) -> Result<Value> {
        let (status, document) = self.cli_raw(args)?;
        if status != Some(0) {
            let error = anyhow::Error::from(crate::admin::AdminError(document["error"].clone()));
            return Err(error.context(format!("rkv {args:?} exited with {status:?}: {document}")));
        }
        Ok(document)
    }

    /// Like [`Node::cli`], but returns the exit code too and accepts any.
    pub fn cli_raw(&self, args: &[&str]) -> Result<(Option<i32>, Value)> {
        match args {
            ["raft", "elect", ..] => self.plan_election(),
            ["cluster", "leave"] => self.plan_fault(),
            ["cluster", "leave" | "remove" | "replace", node, ..] => {
                self.disturbances.lock().plan_fault(node)
            }
            _ => {}
        }
        self.asked().cli_raw(args)
    }

    /// Returns a handle that runs the command line against this node without borrowing it.
    pub fn asked(&self) -> CliTarget {
        CliTarget {
            http: (self.host, self.http).into(),
        }
    }

    /// Connects to the node's Redis listener.
    pub fn redis(&self) -> Result<Redis> {
        Redis::connect(self.redis)
    }

    /// Connects to the node's Redis listener, and selects a database.
    pub fn database(&self, number: u8) -> Result<Redis> {
        self.redis_after(&["SELECT", &number.to_string()])
    }

    /// Connects to the node's Redis listener, and selects a keyspace.
    pub fn keyspace(&self, name: &str) -> Result<Redis> {
        self.redis_after(&["RKV.USE", name])
    }

    fn redis_after(&self, command: &[&str]) -> Result<Redis> {
        let mut redis = self.redis()?;
        let reply = redis.call(command)?;
        ensure!(reply.text() == "OK", "{command:?}: {reply:?}");
        Ok(redis)
    }
}

/// The HTTP address of a node, for running the command line against it.
#[derive(Debug, Clone, Copy)]
pub struct CliTarget {
    http: SocketAddr,
}

impl CliTarget {
    /// As [`Node::cli_raw`].
    pub fn cli_raw(self, args: &[&str]) -> Result<(Option<i32>, Value)> {
        let url = format!("http://{}", self.http);
        let mut command = Command::new(binary());
        command.args(["--node", &url, "--json"]).args(args);
        let output = output_within(&mut command, PROCESS_TIMEOUT)?;
        let text = String::from_utf8_lossy(&output.stdout);
        let document = serde_json::from_str(&text)
            .with_context(|| format!("rkv {args:?} printed {text:?}"))?;
        Ok((output.status.code(), document))
    }
}

/// Returns an HTTP client whose requests fail after `timeout`.
pub(crate) fn http_agent(timeout: Duration) -> ureq::Agent {
    let config = ureq::Agent::config_builder().timeout_global(Some(timeout));
    config.build().into()
}

/// Runs `command` and collects its output. Kills it and fails if it runs longer than `timeout`.
pub(crate) fn output_within(command: &mut Command, timeout: Duration) -> Result<Output> {
    command.stdin(Stdio::null());
    let child = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    let pid = Pid::from_raw(i32::try_from(child.id())?);
    let (sender, output) = mpsc::channel();
    std::thread::spawn(move || sender.send(child.wait_with_output()));
    let Ok(output) = output.recv_timeout(timeout) else {
        kill(pid, Signal::SIGKILL)?;
        bail!("{command:?} did not exit within {timeout:?}");
    };
    Ok(output?)
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.kill();
    }
}

/// Returns the resident memory of a process in bytes.
pub(crate) fn resident_bytes(process: u32) -> Result<u64> {
    status_bytes(process, "VmRSS:")
}

/// Reads a size from the kernel's status of a process.
pub fn status_bytes(process: u32, label: &str) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{process}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(label));
    let kib = line.and_then(|line| line.trim().strip_suffix(" kB"));
    let kib: u64 = kib.context("no size in kB")?.trim().parse()?;
    Ok(kib * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_that_hangs_fails_after_its_timeout() {
        let error = output_within(Command::new("sleep").arg("60"), Duration::from_millis(50));
        assert!(error.unwrap_err().to_string().contains("did not exit"));
    }
}
