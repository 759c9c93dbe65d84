//! A load generator for Redis commands that runs for a fixed time on one thread.
//!
//! Unlike redis-benchmark, it can follow each pipeline with another command, such as WAITAOF, and
//! send each server only the keys that it owns.

use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Result, ensure};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rkv_resp::Reply;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::client::{Connection, command};

/// Stands for a random number of as many digits, anywhere in a command.
pub(super) const NUMBER: &str = "############";

/// Returns random characters, which LZ4 cannot compress.
pub(super) fn text(length: usize) -> String {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let mut letter = || char::from(rng.random_range(b'0'..=b'z'));
    (0..length).map(|_| letter()).collect()
}

/// A server, and the part of the load that it gets.
#[derive(Debug, Clone)]
pub(super) struct Target {
    pub(super) port: u16,
    /// A command that each connection sends first, such as SELECT.
    pub(super) prologue: Option<Vec<String>>,
    /// The values of [`NUMBER`].
    pub(super) numbers: Arc<[u32]>,
}

impl Target {
    async fn connect(&self) -> Result<Connection> {
        let mut connection = Connection::open(self.port).await?;
        if let Some(words) = &self.prologue {
            let words = Vec::from_iter(words.iter().map(String::as_str));
            connection.ask(&command(&words), 1).await?;
        }
        Ok(connection)
    }
}

/// The requests of a run.
#[derive(Debug, Clone, Copy)]
pub(super) struct Load<'a> {
    pub(super) command: &'a [&'a str],
    /// Connections per target.
    pub(super) connections: usize,
    pub(super) pipeline: usize,
    /// A command that ends each pipeline and does not count as a request.
    pub(super) epilogue: Option<&'a [&'a str]>,
    pub(super) duration: Duration,
}

/// The result of a run.
#[derive(Debug, Clone, Copy)]
pub(super) struct Completed {
    pub(super) requests: f64,
    pub(super) seconds: f64,
}

/// One encoded pipeline, whose numbers are overwritten in place.
#[derive(Debug, Clone)]
struct Pipeline {
    bytes: Vec<u8>,
    offsets: Vec<usize>,
}

impl Pipeline {
    fn new(load: &Load<'_>) -> Pipeline {
        let mut bytes = command(load.command).repeat(load.pipeline);
        let windows = bytes.windows(NUMBER.len()).enumerate();
        let matches = windows.filter(|(_, it)| *it == NUMBER.as_bytes());
        let offsets = matches.map(|(offset, _)| offset).collect();
        if !load.sends_epilogue_separately() {
            bytes.extend(load.epilogue.map(command).unwrap_or_default());
        }
        Pipeline { bytes, offsets }
    }

    fn fill(&mut self, mut next: impl FnMut() -> u32) -> &[u8] {
        for offset in &self.offsets {
            let mut number = next();
            for digit in self.bytes[*offset..][..NUMBER.len()].iter_mut().rev() {
                *digit = b'0' + (number % 10) as u8;
                number /= 10;
            }
        }
        &self.bytes
    }
}

impl Load<'_> {
    /// Returns whether the epilogue waits for the pipeline's replies. A lone client that pipelines
    /// WAITAOF with its write completes only a few writes per second on Valkey 9.1.
    fn sends_epilogue_separately(&self) -> bool {
        self.connections == 1
    }

    /// Loads all targets concurrently, in a closed loop. Fails at the first error reply.
    pub(super) fn run(&self, targets: &[Target]) -> Result<Completed> {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().build()?.block_on(self.drive(targets))
    }

    /// Loads one target in an open loop, with `rate` pipelines per second and no epilogue. Returns
    /// the latencies in seconds. Each counts from when its pipeline was due, so a stall of the server
    /// shows in all requests that it delays.
    pub(super) fn run_at(&self, rate: f64, target: &Target) -> Result<Vec<f64>> {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime
            .enable_all()
            .build()?
            .block_on(self.drive_at(rate, target))
    }

    async fn drive_at(&self, rate: f64, target: &Target) -> Result<Vec<f64>> {
        let count = (rate * self.duration.as_secs_f64()) as usize;
        let (mut queues, mut tasks) = (Vec::new(), JoinSet::new());
        let first_seed = UNIX_EPOCH.elapsed()?.as_micros() as u64;
        for seed in (first_seed..).take(self.connections) {
            let (mut connection, numbers) = (target.connect().await?, target.numbers.clone());
            let mut pipeline = Pipeline::new(&Load {
                epilogue: None,
                ..*self
            });
            let (mut rng, replies) = (ChaCha8Rng::seed_from_u64(seed), self.pipeline);
            let (queue, mut due_times) = mpsc::channel::<Instant>(count.max(1));
            queues.push(queue);
            tasks.spawn(async move {
                let mut latencies = Vec::new();
                while let Some(due) = due_times.recv().await {
                    let bytes = pipeline.fill(|| numbers[rng.random_range(0..numbers.len())]);
                    connection.ask(bytes, replies).await?;
                    latencies.push(due.elapsed().as_secs_f64());
                }
                anyhow::Ok(latencies)
            });
        }
        // Tokio's timers round up to a millisecond, so a thread keeps the schedule.
        std::thread::spawn(move || {
            let started = Instant::now();
            for (number, queue) in (0..count).zip(queues.iter().cycle()) {
                let due = started + Duration::from_secs_f64(number as f64 / rate);
                std::thread::sleep(due.saturating_duration_since(Instant::now()));
                if queue.try_send(due).is_err() {
                    break;
                }
            }
        });
        let mut all = Vec::with_capacity(count);
        while let Some(latencies) = tasks.join_next().await {
            all.extend(latencies??);
        }
        Ok(all)
    }

    async fn drive(&self, targets: &[Target]) -> Result<Completed> {
        let mut connections = Vec::new();
        for target in targets {
            ensure!(!target.numbers.is_empty(), "a server owns no key");
            for _ in 0..self.connections {
                connections.push((target.connect().await?, target.numbers.clone()));
            }
        }
        let (template, duration) = (Pipeline::new(self), self.duration);
        let separate = self.epilogue.filter(|_| self.sends_epilogue_separately());
        let replies = self.pipeline + usize::from(self.epilogue.is_some() && separate.is_none());
        // Repeating the previous run's keys would only measure caches.
        let first_seed = UNIX_EPOCH.elapsed()?.as_micros() as u64;
        let (started, mut tasks) = (Instant::now(), JoinSet::new());
        for (seed, (mut connection, numbers)) in (first_seed..).zip(connections) {
            let (mut pipeline, separate) = (template.clone(), separate.map(command));
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            tasks.spawn(async move {
                let mut sent = 0;
                while started.elapsed() < duration {
                    let bytes = pipeline.fill(|| numbers[rng.random_range(0..numbers.len())]);
                    let mut last = connection.ask(bytes, replies).await?;
                    if let Some(epilogue) = &separate {
                        last = connection.ask(epilogue, 1).await?;
                    }
                    let has_timed_out =
                        matches!(&last, Reply::Array(it) if it.contains(&Reply::Integer(0)));
                    ensure!(!has_timed_out, "WAITAOF timed out");
                    sent += 1;
                }
                Ok(sent)
            });
        }
        let mut pipelines = 0;
        while let Some(sent) = tasks.join_next().await {
            pipelines += sent??;
        }
        Ok(Completed {
            requests: (pipelines * self.pipeline) as f64,
            seconds: started.elapsed().as_secs_f64(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_placeholder_gets_its_own_number() {
        let key = format!("key:{NUMBER}");
        let mut pipeline = Pipeline::new(&Load {
            command: &["GET", &key],
            connections: 2,
            pipeline: 2,
            epilogue: Some(&["PING"]),
            duration: Duration::ZERO,
        });
        pipeline.fill(|| u32::MAX);
        let mut numbers = [7, 120].into_iter();
        let expected = [
            command(&["GET", "key:000000000007"]),
            command(&["GET", "key:000000000120"]),
            command(&["PING"]),
        ];
        assert_eq!(pipeline.fill(|| numbers.next().unwrap()), expected.concat());
    }
}
