//! A client that records the timing and outcome of its requests.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::cluster::Cluster;
use super::history::{Op, Outcome};
use crate::processes::{Redis, Reply};
use crate::transient::NOT_APPLIED;

/// Limits connecting, and reading a reply that has begun to arrive.
const IO_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often a client moves to another node although its connection works.
const MOVE_PROBABILITY: f64 = 0.02;

/// The state that the clients and the nemesis of a run share.
pub struct Shared<'a> {
    /// The cluster under test.
    pub cluster: &'a Cluster,
    /// Clients connect to the nodes below this index.
    pub joined: AtomicUsize,
    /// Set when faults and new work are to stop.
    pub is_stopping: AtomicBool,
    /// Set when clients are to abandon blocked requests.
    pub is_over: AtomicBool,
    seed: u64,
    started: Instant,
    next_id: AtomicU64,
    events: Mutex<Vec<String>>,
}

impl Shared<'_> {
    /// Starts the clock of a run.
    pub fn new(cluster: &Cluster, members: usize, seed: u64) -> Shared<'_> {
        Shared {
            cluster,
            joined: members.into(),
            is_stopping: false.into(),
            is_over: false.into(),
            seed,
            started: Instant::now(),
            next_id: 1.into(),
            events: Mutex::default(),
        }
    }

    /// Returns the microseconds since the start of the run.
    pub fn now_us(&self) -> u64 {
        self.started.elapsed().as_micros() as u64
    }

    /// Returns a number that is unique in this run.
    pub fn unique(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns one of the independent random streams of the run's seed.
    pub fn rng(&self, stream: u64) -> ChaCha8Rng {
        let mut rng = ChaCha8Rng::seed_from_u64(self.seed);
        rng.set_stream(stream);
        rng
    }

    /// Returns whether clients are to start more operations.
    pub fn is_running(&self) -> bool {
        !self.is_stopping.load(Ordering::Relaxed)
    }

    /// Records a fault or a membership change.
    pub fn log(&self, event: &str) {
        let seconds = self.started.elapsed().as_secs_f64();
        self.events.lock().push(format!("{seconds:7.3} s  {event}"));
    }

    /// Returns the recorded events, one per line.
    pub fn events(&self) -> String {
        self.events.lock().join("\n")
    }
}

/// A client with one connection, which moves to a random node after a failure.
pub struct Client<'a> {
    /// The run.
    pub shared: &'a Shared<'a>,
    /// The client's random stream.
    pub rng: ChaCha8Rng,
    connection: Option<Redis>,
}

impl<'a> Client<'a> {
    /// Returns a client that is not connected yet.
    pub fn new(shared: &'a Shared<'a>, stream: u64) -> Client<'a> {
        let rng = shared.rng(stream);
        Client {
            shared,
            rng,
            connection: None,
        }
    }

    /// Sleeps for a random time below `max_ms`.
    pub fn pause(&mut self, max_ms: u64) {
        std::thread::sleep(Duration::from_millis(self.rng.random_range(0..max_ms)));
    }

    /// Sends command lines and waits up to `timeout` for the reply to the last one. The value is nil
    /// unless the outcome is `Ok`. Fails on an error that no network fault explains.
    pub fn call(&mut self, lines: &[String], timeout: Duration) -> Result<Op<Reply>> {
        let moves = self.rng.random_bool(MOVE_PROBABILITY);
        let node = self
            .rng
            .random_range(0..self.shared.joined.load(Ordering::Relaxed));
        let connection = self.connection.take().filter(|_| !moves);
        let mut connection =
            connection.or_else(|| self.shared.cluster.connect(node, IO_TIMEOUT).ok());
        let start_us = self.shared.now_us();
        let reply = connection
            .as_mut()
            .map(|redis| self.exchange(redis, lines, timeout));
        let end_us = self.shared.now_us();
        let mut value = Reply::Bulk(None);
        let outcome = match reply {
            None => Outcome::Failed,
            Some(Err(_)) => Outcome::Unknown,
            Some(Ok(Reply::Error(error))) => match error.split(' ').next() {
                Some(code) if NOT_APPLIED.contains(&code) => Outcome::Failed,
                Some("UNKNOWN") => Outcome::Unknown,
                _ => bail!("{lines:?} failed at {end_us} us: {error}"),
            },
            Some(Ok(reply)) => {
                (self.connection, value) = (connection, reply);
                Outcome::Ok
            }
        };
        Ok(Op {
            start_us,
            end_us,
            outcome,
            value,
        })
    }

    /// Returns the last reply, or the first error if that aborted a transaction.
    fn exchange(&self, redis: &mut Redis, lines: &[String], timeout: Duration) -> Result<Reply> {
        let start = Instant::now();
        for line in lines {
            redis.send(&line.split(' ').collect::<Vec<_>>())?;
        }
        let (mut last, mut first_error) = (Reply::Bulk(None), None);
        for _ in lines {
            while !redis.is_readable_within(POLL_INTERVAL)? {
                if start.elapsed() > timeout || self.shared.is_over.load(Ordering::Relaxed) {
                    bail!("no reply");
                }
            }
            last = redis.reply()?;
            if matches!(last, Reply::Error(_)) {
                first_error.get_or_insert_with(|| last.clone());
            }
        }
        Ok(first_error
            .filter(|_| last.text().starts_with("EXECABORT"))
            .unwrap_or(last))
    }
}
