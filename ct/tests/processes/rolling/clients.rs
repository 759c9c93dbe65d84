//! Redis clients of several nodes. One kind follows `/health/ready` like a load balancer; the other
//! stays with a node until a request fails. A failed request is retried once on another node.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use rkv_ct::processes::{Node, Redis, Reply};

/// Longer than any request may take.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Interval of the load balancer's health checks.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// One node as a client sees it.
pub(crate) struct Endpoint {
    redis: u16,
    http: u16,
    is_ready: AtomicBool,
}

impl Endpoint {
    /// Returns the endpoint of `node`, initially marked as ready.
    pub(crate) fn of(node: &Node) -> Endpoint {
        Endpoint {
            redis: node.redis,
            http: node.http,
            is_ready: AtomicBool::new(true),
        }
    }
}

/// Returns whether `/health/ready` responds with 200.
pub(crate) fn is_ready(http: u16) -> bool {
    let url = format!("http://127.0.0.1:{http}/health/ready");
    let agent = ureq::Agent::config_builder().timeout_global(Some(TIMEOUT));
    let agent: ureq::Agent = agent.build().into();
    agent.get(&url).call().is_ok()
}

/// Polls the readiness of all nodes until `stop` is set, as a load balancer does.
pub(crate) fn balance(endpoints: &[Endpoint], stop: &AtomicBool) {
    while !stop.load(Ordering::Relaxed) {
        for endpoint in endpoints {
            endpoint
                .is_ready
                .store(is_ready(endpoint.http), Ordering::Relaxed);
        }
        std::thread::park_timeout(POLL_INTERVAL);
    }
}

/// How a client chooses the node for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Choice {
    /// The next node that is ready.
    Ready,
    /// The node that answered last.
    Same,
}

/// The results of one client.
#[derive(Debug, Default)]
pub(crate) struct ClientStats {
    /// Number of requests sent.
    pub(crate) requests: u64,
    /// The errors that caused a retry on another node.
    pub(crate) failures: Vec<String>,
}

impl ClientStats {
    /// Returns the key and value of the SET with this request number.
    fn write(prefix: &str, request: u64) -> (String, String) {
        (format!("{prefix}{}", request % 100), request.to_string())
    }

    /// Returns the last value written to each key.
    pub(crate) fn written(&self, prefix: &str) -> BTreeMap<String, String> {
        let writes = (0..self.requests).step_by(2);
        writes
            .map(|request| ClientStats::write(prefix, request))
            .collect()
    }
}

/// A client with a connection to each node.
pub(crate) struct Client<'a> {
    endpoints: &'a [Endpoint],
    choice: Choice,
    connections: Vec<Option<Redis>>,
    at: usize,
    database: &'static str,
    stats: ClientStats,
}

impl<'a> Client<'a> {
    /// Creates a client that starts at node `at`.
    pub(crate) fn new(endpoints: &'a [Endpoint], choice: Choice, at: usize) -> Client<'a> {
        Client {
            endpoints,
            choice,
            connections: endpoints.iter().map(|_| None).collect(),
            at,
            database: "0",
            stats: ClientStats::default(),
        }
    }

    /// Selects another database.
    pub(crate) fn on(mut self, database: &'static str) -> Client<'a> {
        self.database = database;
        self
    }

    /// Writes and reads its own keys until `stop` is set. Fails if a request fails on two nodes.
    pub(crate) fn run(mut self, prefix: &str, stop: &AtomicBool) -> Result<ClientStats> {
        while !stop.load(Ordering::Relaxed) {
            let (key, value) = ClientStats::write(prefix, self.stats.requests);
            let set = self.request(&["SET", &key, &value])?;
            ensure!(set == Reply::Simple("OK".to_owned()), "SET {key}: {set:?}");
            let got = self.request(&["GET", &key])?;
            let expected = Reply::Bulk(Some(value.into_bytes()));
            ensure!(got == expected, "GET {key} is {got:?}, not {expected:?}");
        }
        Ok(self.stats)
    }

    fn request(&mut self, command: &[&str]) -> Result<Reply> {
        self.stats.requests += 1;
        self.choose();
        let first = match self.send(command) {
            Ok(reply) => return Ok(reply),
            Err(error) => format!("{command:?} at node{}: {error}", self.at + 1),
        };
        self.at = self.next(self.at);
        match self.send(command) {
            Ok(reply) => {
                self.stats.failures.push(first);
                Ok(reply)
            }
            Err(error) => bail!("{first}; then at node{}: {error}", self.at + 1),
        }
    }

    /// With [`Choice::Ready`], closes connections to nodes that are not ready and moves to the next
    /// node.
    fn choose(&mut self) {
        if self.choice == Choice::Ready {
            for (endpoint, connection) in self.endpoints.iter().zip(&mut self.connections) {
                if !endpoint.is_ready.load(Ordering::Relaxed) {
                    *connection = None;
                }
            }
            self.at = self.next(self.at);
        }
    }

    /// Returns the node after `at`. With [`Choice::Ready`], skips nodes that are not ready.
    fn next(&self, at: usize) -> usize {
        if self.choice == Choice::Same {
            return (at + 1) % self.endpoints.len();
        }
        let others = (1..=self.endpoints.len()).map(|step| (at + step) % self.endpoints.len());
        let is_ready = |at: &usize| self.endpoints[*at].is_ready.load(Ordering::Relaxed);
        let mut ready = others.filter(is_ready);
        ready.next().unwrap_or((at + 1) % self.endpoints.len())
    }

    fn send(&mut self, command: &[&str]) -> Result<Reply> {
        let mut connection = match self.connections[self.at].take() {
            Some(connection) => connection,
            None => self.connect()?,
        };
        match connection.call(command)? {
            Reply::Error(error) => bail!("{error}"),
            reply => {
                self.connections[self.at] = Some(connection);
                Ok(reply)
            }
        }
    }
    fn connect(&self) -> Result<Redis> {
        let mut connection = Redis::connect_within(self.endpoints[self.at].redis, TIMEOUT)?;
        if self.database != "0" {
            let chosen = connection.call(&["SELECT", self.database])?;
            ensure!(chosen == Reply::Simple("OK".to_owned()), "{chosen:?}");
        }
        Ok(connection)
    }
}
