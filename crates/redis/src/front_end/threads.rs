//! Chooses the runtime that a connection runs on.
//!
//! A client that sends one request at a time costs mostly system calls. Extra threads would only
//! wake each other and take CPU time from clients and peers. A pipelining client brings much work
//! per read, so those connections are spread over all cores. A connection therefore starts on the
//! node's main runtime and migrates once its client pipelines.

use std::io;

use tokio::net::{TcpStream, UnixStream};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::connection::Connection;
use crate::net::socket::Parked;

/// A connection counts as pipelined once its moving average of requests per turn reaches this
/// value. Fixed point, in units of 1/16.
const PIPELINED_MIN_DEPTH: u32 = 4 * 16;
/// A connection stops counting as pipelined once the average falls to this value.
const UNPIPELINED_MAX_DEPTH: u32 = 2 * 16;
/// Cap on one turn's sample, so that a single large pipeline does not cause a migration.
const MAX_SAMPLE: u32 = 32 * 16;
/// Each turn contributes the reciprocal of this value to the moving average.
const SMOOTHING: u32 = 16;

/// The traffic pattern of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum TrafficPattern {
    /// One or a few requests at a time.
    #[default]
    Calls,
    /// Many requests at a time.
    Pipelines,
}

/// Detects the traffic pattern of a connection.
#[derive(Debug, Default)]
pub(crate) struct PatternDetector {
    /// The moving average of requests per turn, in units of 1/16.
    depth: u32,
    now: TrafficPattern,
}

impl PatternDetector {
    /// Records the number of requests in a turn.
    pub(crate) fn record(&mut self, requests: u64) {
        if requests == 0 {
            return;
        }
        let requests = u32::try_from(requests).unwrap_or(MAX_SAMPLE);
        let depth = requests.saturating_mul(16).min(MAX_SAMPLE);
        self.depth = (self.depth * (SMOOTHING - 1) + depth) / SMOOTHING;
        self.now = match self.now {
            TrafficPattern::Calls if self.depth >= PIPELINED_MIN_DEPTH => TrafficPattern::Pipelines,
            TrafficPattern::Pipelines if self.depth <= UNPIPELINED_MAX_DEPTH => {
                TrafficPattern::Calls
            }
            same => same,
        };
    }

    pub(crate) fn now(&self) -> TrafficPattern {
        self.now
    }
}

/// The runtimes that connections run on, by traffic pattern.
#[derive(Debug, Clone)]
pub struct Runtimes {
    /// The node's main runtime, for clients that do not pipeline. Peer connections and the other
    /// listeners run there too.
    pub calls: Handle,
    /// The runtimes for pipelining clients. Each serves its own set of connections.
    pub pipelines: Vec<Handle>,
}

/// A connection that is migrating to another runtime.
pub(crate) struct Migration {
    pub(crate) connection: Connection,
    pub(crate) stream: Parked,
}

impl Runtimes {
    /// Resumes a connection on the runtime for its traffic pattern.
    pub(crate) fn resume(
        &self,
        migration: Box<Migration>,
        connections: &mut JoinSet<Option<Box<Migration>>>,
    ) {
        let threads = match migration.connection.traffic_pattern() {
            TrafficPattern::Calls => &self.calls,
            TrafficPattern::Pipelines => self.least_loaded(),
        };
        connections.spawn_on(run_migrated(migration), threads);
    }

    /// Returns the pipeline runtime with the fewest connections.
    fn least_loaded(&self) -> &Handle {
        let connections = |thread: &&Handle| thread.metrics().num_alive_tasks();
        let least_loaded = self.pipelines.iter().min_by_key(connections);
        least_loaded.unwrap_or(&self.calls)
    }
}

async fn run_migrated(migration: Box<Migration>) -> Option<Box<Migration>> {
    let Migration { connection, stream } = *migration;
    match stream {
        Parked::Plain(stream) => match TcpStream::from_std(stream) {
            Ok(stream) => connection.run(stream).await,
            Err(error) => lost(&error),
        },
        Parked::Unix(stream) => match UnixStream::from_std(stream) {
            Ok(stream) => connection.run(stream).await,
            Err(error) => lost(&error),
        },
        Parked::TlsSocket(stream) => match stream.unpark() {
            Ok(stream) => connection.run(stream).await,
            Err(error) => lost(&error),
        },
    }
}

/// Logs a failed migration.
pub(crate) fn lost(error: &io::Error) -> Option<Box<Migration>> {
    tracing::warn!(target: "rkv_node::redis::threads", "closed a Redis connection that failed to migrate to another runtime: {error}");
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_changes_only_after_sustained_traffic() {
        let mut pattern_detector = PatternDetector::default();
        pattern_detector.record(8);
        for _ in 0..100 {
            pattern_detector.record(1);
        }
        pattern_detector.record(1_000);
        assert_eq!(
            pattern_detector.now(),
            TrafficPattern::Calls,
            "one burst changes nothing"
        );
        for _ in 0..10 {
            pattern_detector.record(16);
        }
        assert_eq!(pattern_detector.now(), TrafficPattern::Pipelines);
        for _ in 0..100 {
            pattern_detector.record(3);
            pattern_detector.record(0);
        }
        assert_eq!(
            pattern_detector.now(),
            TrafficPattern::Pipelines,
            "an intermediate depth changes nothing"
        );
        for _ in 0..100 {
            pattern_detector.record(1);
        }
        assert_eq!(pattern_detector.now(), TrafficPattern::Calls);
        for _ in 0..100 {
            pattern_detector.record(3);
        }
        assert_eq!(
            pattern_detector.now(),
            TrafficPattern::Calls,
            "an intermediate depth changes nothing"
        );
    }
}
