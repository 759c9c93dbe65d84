//! A closed-loop load generator for Redis commands that runs for a fixed time on one thread.
//!
//! Unlike redis-benchmark, it can follow each pipeline with another command, such as WAITAOF, and
//! send each server only the keys that it owns.

use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Result, ensure};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rkv_resp::Reply;
use tokio::task::JoinSet;

use super::client::{Connection, command};

/// Stands for a random number of as many digits, anywhere in a command.
pub(super) const NUMBER: &str = "############";

/// A server, and the part of the load that it gets.
#[derive(Debug, Clone)]
pub(super) struct Target {
    pub(super) port: u16,
    /// A command that each connection sends first, such as SELECT.
    pub(super) prologue: Option<Vec<String>>,
    /// The values of [`NUMBER`].
    pub(super) numbers: Arc<[u32]>,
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

    /// Loads all targets concurrently. Fails at the first error reply.
    pub(super) fn run(&self, targets: &[Target]) -> Result<Completed> {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().build()?.block_on(self.drive(targets))
    }

    async fn drive(&self, targets: &[Target]) -> Result<Completed> {
        let mut connections = Vec::new();
        for target in targets {
            ensure!(!target.numbers.is_empty(), "a server owns no key");
            for _ in 0..self.connections {
                let mut connection = Connection::open(target.port).await?;
                if let Some(words) = &target.prologue {
                    let words = Vec::from_iter(words.iter().map(String::as_str));
                    connection.ask(&command(&words), 1).await?;
                }
                connections.push((connection, target.numbers.clone()));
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
