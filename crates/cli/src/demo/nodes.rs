//! Starts and stops the demo's three nodes.
//!
//! **Invariant:** no node outlives the demo. A normal exit or a panic drops [`Nodes`], and
//! [`Nodes::kill_on_signal`] handles signals.

use std::fs::{self, File};
use std::net::{TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use parking_lot::Mutex;
use rkv_storage::{BackendKind, stall_factor};

use super::resp::{self, Redis};
use crate::api::Node;
use crate::failure::Failure;

/// The number of nodes in the demo.
pub(super) const COUNT: usize = 3;

/// The directory of the continuous backup, beside the data directories.
pub(super) const BACKUP_DIR: &str = "backup";

/// Timeout for a node to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(20);

/// Timeout for a graceful shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval for polling whether a node is ready or has exited.
const POLL: Duration = Duration::from_millis(20);

/// Below the ephemeral port range, so that no outgoing connection takes a node's port while the
/// node is down.
const PORTS: std::ops::Range<u16> = 20_000..30_000;

/// Three local nodes that share a temporary directory.
pub(super) struct Nodes {
    nodes: Vec<NodeInfo>,
    running: Running,
}

type Running = Arc<Mutex<[Option<Child>; COUNT]>>;

/// The name, addresses and files of one node.
#[derive(Debug, Clone)]
pub(super) struct NodeInfo {
    pub(super) name: String,
    /// The address of the Redis listener.
    pub(super) redis: String,
    /// The address of the peer listener.
    pub(super) peer: String,
    http: String,
    config: PathBuf,
    /// The data directory.
    pub(super) data: PathBuf,
    /// The file that receives its output.
    pub(super) log: PathBuf,
}

impl Nodes {
    /// Writes the configuration files of three nodes into `dir`, without starting them.
    pub(super) fn configure(dir: &Path, backend: BackendKind) -> Result<Nodes, Failure> {
        let ports = free_ports(3 * COUNT)?;
        let nodes = ports.chunks(3).enumerate().map(|(i, ports)| {
            let name = format!("node{}", i + 1);
            let info = NodeInfo {
                redis: format!("127.0.0.1:{}", ports[0]),
                peer: format!("127.0.0.1:{}", ports[1]),
                http: format!("127.0.0.1:{}", ports[2]),
                config: dir.join(format!("{name}.toml")),
                data: dir.join(&name),
                log: dir.join(format!("{name}.log")),
                name,
            };
            let text = info.configuration(backend);
            fs::write(&info.config, text).map_err(|error| cannot("write", &info.config, &error))?;
            Ok(info)
        });
        Ok(Nodes {
            nodes: nodes.collect::<Result<_, Failure>>()?,
            running: Arc::default(),
        })
    }

    /// Returns the name and addresses of node `i`.
    pub(super) fn info(&self, i: usize) -> &NodeInfo {
        &self.nodes[i]
    }

    /// Returns an HTTP client for node `i`.
    pub(super) fn api(&self, i: usize) -> Node {
        Node::plain(&self.nodes[i].http, None)
    }

    /// Opens a Redis connection to node `i`.
    pub(super) fn redis(&self, i: usize) -> Result<Redis, Failure> {
        let info = &self.nodes[i];
        resp::connect(&info.redis).map_err(|error| {
            Failure::internal(format!(
                "cannot connect to {} at {}: {error}",
                info.name, info.redis
            ))
        })
    }

    /// Starts node `i`, waits until it is ready and returns the time that took.
    pub(super) fn start(&self, i: usize) -> Result<Duration, Failure> {
        let begun = Instant::now();
        self.launch(i)?;
        self.await_ready(i, begun)
    }

    /// Starts node `i` without waiting for it.
    pub(super) fn launch(&self, i: usize) -> Result<(), Failure> {
        self.running.lock()[i] = Some(self.nodes[i].spawn()?);
        Ok(())
    }

    /// Waits until node `i`, which was launched at `begun`, is ready. Returns the time since then.
    pub(super) fn await_ready(&self, i: usize, begun: Instant) -> Result<Duration, Failure> {
        let (info, api) = (&self.nodes[i], self.api(i));
        loop {
            if api.get("/health/ready", &[]).is_ok() {
                return Ok(begun.elapsed());
            }
            let gone = match &mut self.running.lock()[i] {
                Some(child) => child.try_wait().ok().flatten(),
                None => None,
            };
            if let Some(status) = gone {
                return Err(info.failed(&format!("exited during startup ({status})")));
            }
            if begun.elapsed() > READY_TIMEOUT {
                return Err(info.failed(&format!("was not ready within {READY_TIMEOUT:?}")));
            }
            std::thread::sleep(POLL);
        }
    }

    /// Kills node `i` with SIGKILL.
    pub(super) fn kill(&self, i: usize) -> Result<(), Failure> {
        match self.running.lock()[i].take() {
            Some(child) => kill_and_wait(child)
                .map_err(|error| Failure::internal(format!("cannot kill a node: {error}"))),
            None => Ok(()),
        }
    }

    /// Stops node `i` with SIGTERM and returns its exit status.
    pub(super) fn stop(&self, i: usize) -> Result<ExitStatus, Failure> {
        let info = &self.nodes[i];
        let begun = Instant::now();
        if let Some(child) = &self.running.lock()[i] {
            let pid = i32::try_from(child.id())
                .map_err(|_| Failure::internal("process ID out of range"))?;
            kill(Pid::from_raw(pid), Signal::SIGTERM)
                .map_err(|error| Failure::internal(error.to_string()))?;
        }
        loop {
            if let Some(child) = &mut self.running.lock()[i]
                && let Some(status) = child
                    .try_wait()
                    .map_err(|error| Failure::internal(error.to_string()))?
            {
                return Ok(status);
            }
            if begun.elapsed() > STOP_TIMEOUT {
                return Err(
                    info.failed(&format!("did not stop within {STOP_TIMEOUT:?} of SIGTERM"))
                );
            }
            std::thread::sleep(POLL);
        }
    }

    /// Installs a signal handler that kills the nodes, deletes `dir` if given, and exits.
    pub(super) fn kill_on_signal(&self, dir: Option<PathBuf>) -> Result<(), Failure> {
        let running = self.running.clone();
        let failed = |error: std::io::Error| {
            Failure::internal(format!("cannot listen for signals: {error}"))
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(failed)?;
        std::thread::Builder::new()
            .name("signals".to_owned())
            .spawn(move || {
                let Ok(code) = runtime.block_on(termination_signal()) else {
                    return;
                };
                // The lock is held until exit, so that no other thread can start a node.
                let mut running = running.lock();
                running
                    .iter_mut()
                    .filter_map(Option::take)
                    .for_each(|child| drop(kill_and_wait(child)));
                if let Some(dir) = dir {
                    let _ = fs::remove_dir_all(dir);
                }
                std::process::exit(code);
            })
            .map(drop)
            .map_err(failed)
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        for child in self.running.lock().iter_mut().filter_map(Option::take) {
            let _ = kill_and_wait(child);
        }
    }
}

/// Waits for SIGINT, SIGTERM or SIGHUP and returns the conventional exit code for it.
async fn termination_signal() -> std::io::Result<i32> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    Ok(tokio::select! {
        _ = interrupt.recv() => 130,
        _ = terminate.recv() => 143,
        _ = hangup.recv() => 129,
    })
}

fn kill_and_wait(mut child: Child) -> std::io::Result<()> {
    child.kill()?;
    child.wait().map(drop)
}

impl NodeInfo {
    fn configuration(&self, backend: BackendKind) -> String {
        let NodeInfo {
            name,
            redis,
            peer,
            http,
            data,
            ..
        } = self;
        // A JSON string is a valid TOML string, including its escapes.
        let backup = serde_json::Value::from(data.with_file_name(BACKUP_DIR).to_string_lossy());
        let data = serde_json::Value::from(data.to_string_lossy());
        format!(
            "[node]\nname = \"{name}\"\ndata_dir = {data}\n\n[ring]\npartitions = 16\n\n[listen]\nredis = \"{redis}\"\n\
             peer = \"{peer}\"\nhttp = \"{http}\"\n\n[storage]\nbackend = \"{backend}\"\n\n[transfers]\ngrace_s = 1\n\n\
             [backup]\nurl = {backup}\n"
        )
    }

    fn spawn(&self) -> Result<Child, Failure> {
        let program = std::env::current_exe().map_err(|error| {
            Failure::internal(format!("cannot locate the rkv executable: {error}"))
        })?;
        let log = File::options().create(true).append(true).open(&self.log);
        let log = log.map_err(|error| cannot("write", &self.log, &error))?;
        let mut command = Command::new(program);
        command.arg("start").arg("--config").arg(&self.config);
        // The user's own configuration must not affect the demo's nodes.
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("RKV_") && name != stall_factor::VARIABLE {
                command.env_remove(name);
            }
        }
        let stdout = log
            .try_clone()
            .map_err(|error| cannot("write", &self.log, &error))?;
        command.stdin(Stdio::null()).stdout(stdout).stderr(log);
        command
            .spawn()
            .map_err(|error| Failure::internal(format!("cannot start {}: {error}", self.name)))
    }

    /// Returns a failure that includes the last lines of the node's log.
    fn failed(&self, problem: &str) -> Failure {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        let tail = lines[lines.len().saturating_sub(10)..].join("\n  ");
        Failure::internal(format!(
            "{} {problem}; last lines of {}:\n  {tail}",
            self.name,
            self.log.display()
        ))
    }
}

pub(super) fn cannot(verb: &str, path: &Path, error: &std::io::Error) -> Failure {
    Failure::internal(format!("cannot {verb} {}: {error}", path.display()))
}

/// Returns `count` loopback ports that are free for both TCP and UDP.
fn free_ports(count: usize) -> Result<Vec<u16>, Failure> {
    let mut random = [0; 2];
    getrandom::fill(&mut random)
        .map_err(|error| Failure::internal(format!("cannot get random bytes: {error}")))?;
    let first = usize::from(u16::from_le_bytes(random)) % PORTS.len();
    // Start at a random port, so that concurrent demos are unlikely to collide.
    let around = PORTS.skip(first).chain(PORTS.take(first));
    let ports: Vec<u16> = around.filter(|port| is_free(*port)).take(count).collect();
    if ports.len() == count {
        Ok(ports)
    } else {
        Err(Failure::internal("not enough free ports on this host"))
    }
}

fn is_free(port: u16) -> bool {
    TcpListener::bind(("127.0.0.1", port)).is_ok() && UdpSocket::bind(("127.0.0.1", port)).is_ok()
}
