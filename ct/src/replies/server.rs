//! Starts a real redis-server.

use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use crate::processes::{eventually, free_ports, processor_seconds, resident_bytes};
use crate::redis::Redis;

const INSTALL: &str = "on Debian, run: apt-get install redis-server";

/// A local redis-server, which is killed on drop.
pub struct RedisServer {
    /// Its port.
    pub port: u16,
    child: Child,
    folder: TempDir,
}

impl RedisServer {
    /// Returns whether redis-server is installed.
    pub fn is_installed() -> bool {
        let version = Command::new("redis-server").arg("--version").output();
        version.is_ok_and(|output| output.status.success())
    }

    /// Fails unless redis-server is installed.
    pub fn require() -> Result<()> {
        let is_installed = RedisServer::is_installed();
        ensure!(is_installed, "redis-server is not installed; {INSTALL}");
        Ok(())
    }

    /// Starts a server on a free port in a temporary directory, standalone or in cluster mode with
    /// all slots.
    pub fn start(is_cluster: bool, password: Option<&str>) -> Result<RedisServer> {
        let [bus, ..] = free_ports()?;
        let bus = bus.to_string();
        let mut options = Vec::new();
        if is_cluster {
            options.extend(["--cluster-enabled", "yes", "--cluster-port", &bus]);
        }
        if let Some(password) = password {
            options.extend(["--requirepass", password]);
        }
        let server = RedisServer::start_with(&options)?;
        if is_cluster {
            server.takes_all_slots()?;
        }
        Ok(server)
    }

    /// Starts a server with additional command-line options. Persistence is off unless they enable
    /// it.
    pub fn start_with(options: &[&str]) -> Result<RedisServer> {
        RedisServer::require()?;
        RedisServer::start_program(Path::new("redis-server"), options)
    }

    /// Like [`RedisServer::start_with`], for another build of Redis or Valkey.
    pub fn start_program(program: &Path, options: &[&str]) -> Result<RedisServer> {
        let defaults = ["--save", "", "--appendonly", "no"];
        RedisServer::start_plain(program, &[&defaults, options].concat())
    }

    /// Starts any server that accepts `--port`, `--bind` and `--dir`.
    pub fn start_plain(program: &Path, options: &[&str]) -> Result<RedisServer> {
        let folder = tempfile::tempdir()?;
        let [port, ..] = free_ports()?;
        let child = Command::new(program)
            .args(["--port", &port.to_string(), "--bind", "127.0.0.1"])
            .arg("--dir")
            .arg(folder.path())
            .args(options)
            // SORT ALPHA collates by the locale.
            .env("LC_ALL", "C")
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .with_context(|| format!("failed to start {}", program.display()))?;
        let server = RedisServer {
            port,
            child,
            folder,
        };
        eventually("redis-server listens", || {
            TcpStream::connect(("127.0.0.1", port)).is_ok()
        })?;
        Ok(server)
    }

    fn takes_all_slots(&self) -> Result<()> {
        let mut connection = Redis::connect(self.port)?;
        let reply = connection.say(b"CLUSTER ADDSLOTSRANGE 0 16383\r\n")?;
        ensure!(reply == b"+OK\r\n", "redis-server rejected the slots");
        eventually("redis-server reports cluster_state:ok", || {
            let info = connection.say(b"CLUSTER INFO\r\n").unwrap_or_default();
            String::from_utf8_lossy(&info).contains("cluster_state:ok")
        })
    }

    /// Returns the data directory.
    pub fn data(&self) -> &Path {
        self.folder.path()
    }

    /// Returns the process ID.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the resident memory of the process in bytes.
    pub fn resident_bytes(&self) -> Result<u64> {
        resident_bytes(self.child.id())
    }

    /// Returns the CPU time that the process has used.
    pub fn processor_seconds(&self) -> Result<f64> {
        processor_seconds(self.child.id())
    }
}

impl Drop for RedisServer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
