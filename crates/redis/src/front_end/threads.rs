//! Chooses the runtime that a connection runs on.
//!
//! A client that sends one request at a time costs mostly system calls. Extra threads would only
//! wake each other and take CPU time from clients and peers. A pipelining client brings much work
//! per read, so those connections are spread over all cores. A connection therefore starts on the
//! node's main runtime and migrates once its client pipelines, or keeps sending long reads.

use tokio::net::{TcpStream, UnixStream};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::connection::traffic_pattern::TrafficPattern;
use crate::connection::{Migration, migration_failed};
use crate::net::socket::Parked;

/// The runtimes that connections run on, by traffic pattern.
#[derive(Debug, Clone)]
pub struct Runtimes {
    /// The node's main runtime, for clients that do not pipeline. Peer connections and the other
    /// listeners run there too.
    pub calls: Handle,
    /// The runtimes for pipelining clients. Each serves its own set of connections.
    pub pipelines: Vec<Handle>,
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
            Err(error) => migration_failed(&error),
        },
        Parked::Unix(stream) => match UnixStream::from_std(stream) {
            Ok(stream) => connection.run(stream).await,
            Err(error) => migration_failed(&error),
        },
        Parked::TlsSocket(stream) => match stream.unpark() {
            Ok(stream) => connection.run(stream).await,
            Err(error) => migration_failed(&error),
        },
    }
}
