//! Measures the memory that a node uses for each of many clients.
//!
//! Uses real sockets and a real process, and reads its resident memory from the kernel.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use crate::processes::{DEFAULT_TIMEOUT, Node, Processes};

/// The number of clients and their load.
#[derive(Debug, Clone, Copy)]
pub struct Crowd {
    /// Number of idle clients.
    pub idle: usize,
    /// Number of additional clients that send pipelines.
    pub busy: usize,
    /// Duration of the load.
    pub busy_for: Duration,
}

/// Memory of the node, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct MemoryUsage {
    /// Before any client has connected.
    pub alone: u64,
    /// With the idle clients connected, before their first command.
    pub silent: u64,
    /// After each of them has written and read one key.
    pub used: u64,
    /// The peak under load.
    pub busy: u64,
    /// Number of requests that the busy clients completed.
    pub requests: u64,
}

/// Pipeline depth of a busy client: half SETs and half GETs, of 100 bytes.
pub const PIPELINE: usize = 16;
/// Number of threads that drive the busy clients.
const DRIVERS: usize = 4;

/// Raises the open file limit to the hard limit and returns it.
pub fn raise_open_files() -> Result<u64> {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard)?;
    Ok(hard)
}

impl Crowd {
    /// Starts an in-memory node, connects the clients and measures the node's memory.
    pub fn come(&self) -> Result<MemoryUsage> {
        let all = self.idle + self.busy;
        let granted = raise_open_files()?;
        ensure!(
            granted > all as u64 + 500,
            "{all} clients need more than the {granted} sockets that a process may have here (ulimit -Hn)"
        );
        let most = (all + 10).to_string();
        let environment = [("RKV_LIMITS__CONNECTIONS", most.as_str())];
        let nodes = Processes::start_with(1, "memory", "os", &environment)?;
        let node = &nodes.nodes[0];
        drop(client(node)?);
        let alone = node.resident_bytes()?;
        let mut idle = (0..self.idle)
            .map(|_| client(node))
            .collect::<Result<Vec<_>>>()?;
        self.connected(node, self.idle)?;
        let silent = node.resident_bytes()?;
        for (number, client) in idle.iter_mut().enumerate() {
            let key = format!("idle-{}", number % 1_000);
            let asked = format!("SET {key} {}\r\nGET {key}\r\n", "v".repeat(100));
            client.write_all(asked.as_bytes())?;
            expect(client, 5 + 6 + 102)?;
        }
        let used = node.resident_bytes()?;
        let (busy, requests) = self.run_load(node)?;
        self.connected(node, self.idle)?;
        Ok(MemoryUsage {
            alone,
            silent,
            used,
            busy,
            requests,
        })
    }

    /// Waits until the node reports `count` clients, not counting the polling connection.
    fn connected(&self, node: &Node, count: usize) -> Result<()> {
        let mut asking = node.redis()?;
        crate::processes::eventually("all are connected", || {
            let info = asking.call(&["INFO", "clients"]).map(|reply| reply.text());
            let wanted = format!("connected_clients:{}\r", count + 1);
            info.is_ok_and(|info| info.contains(&wanted))
        })
    }

    fn run_load(&self, node: &Node) -> Result<(u64, u64)> {
        let begun = Instant::now();
        let until = begun + self.busy_for;
        std::thread::scope(|scope| {
            let drivers: Vec<_> = (0..DRIVERS)
                .map(|driver| {
                    let count = self.busy / DRIVERS + usize::from(driver < self.busy % DRIVERS);
                    scope.spawn(move || drive(node, driver, count, until))
                })
                .collect();
            let mut most = 0;
            while drivers.iter().any(|driver| !driver.is_finished()) {
                most = most.max(node.resident_bytes()?);
                std::thread::park_timeout(Duration::from_millis(50));
            }
            let mut requests = 0;
            for driver in drivers {
                requests += driver.join().expect("a driver does not panic")?;
            }
            Ok((most, requests))
        })
    }
}

fn client(node: &Node) -> Result<TcpStream> {
    let stream = TcpStream::connect(("127.0.0.1", node.redis))
        .context("failed to connect another client")?;
    stream.set_read_timeout(Some(DEFAULT_TIMEOUT))?;
    Ok(stream)
}

/// Sends a pipeline on each of `count` connections and then reads all replies, until `until`.
/// Returns the number of requests.
fn drive(node: &Node, driver: usize, count: usize, until: Instant) -> Result<u64> {
    let clients = (0..count).map(|_| client(node));
    let mut clients = clients.collect::<Result<Vec<_>>>()?;
    let value = "v".repeat(100);
    let asked = |at: usize| -> String {
        let key = format!("busy-{driver}-{at}");
        let pair = format!("SET {key} {value}\r\nGET {key}\r\n");
        pair.repeat(PIPELINE / 2)
    };
    let asked: Vec<String> = (0..count).map(asked).collect();
    let mut requests = 0;
    while Instant::now() < until {
        for (client, asked) in clients.iter_mut().zip(&asked) {
            client.write_all(asked.as_bytes())?;
        }
        for client in &mut clients {
            expect(client, PIPELINE / 2 * (5 + 6 + 102))?;
            requests += PIPELINE as u64;
        }
    }
    Ok(requests)
}

/// Reads `bytes` bytes of replies, which must start with `+OK` and the value.
fn expect(client: &mut TcpStream, bytes: usize) -> Result<()> {
    let mut replies = vec![0; bytes];
    client.read_exact(&mut replies)?;
    ensure!(replies.starts_with(b"+OK\r\n$100\r\n"), "unexpected reply");
    Ok(())
}
