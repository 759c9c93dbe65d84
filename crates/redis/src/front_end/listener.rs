//! Accepts Redis connections.

use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;

use futures::future::BoxFuture;
use rkv_kv::NodeCore;
use rkv_tls::gate::{Accepted, TlsGate};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::task::{JoinError, JoinSet};

use super::FrontEnd;
use super::threads::Runtimes;
use crate::config::RedisConfig;
use crate::connection::{Connection, Migration};
use crate::net::socket::{ACCEPT_RETRY_DELAY, reject, set_socket_options};
use crate::net::tls::{TlsSocket, reject_plaintext};
use crate::sentinel;
use crate::server::Server;

/// The sockets on which Redis clients connect.
#[derive(Debug)]
pub struct Listeners {
    /// `listen.redis`
    pub tcp: TcpListener,
    /// `listen.redis_socket`
    pub unix: Option<UnixListener>,
}

impl From<TcpListener> for Listeners {
    fn from(tcp: TcpListener) -> Listeners {
        Listeners { tcp, unix: None }
    }
}

/// Serves the Redis protocol on `listeners` until `shutdown` becomes true or its sender is dropped.
///
/// It then stops accepting connections, completes the requests in flight, and returns once all
/// connections have closed.
pub async fn serve(
    listeners: impl Into<Listeners>,
    node_core: Arc<NodeCore>,
    config: RedisConfig,
    threads: Runtimes,
    shutdown: watch::Receiver<bool>,
) {
    let Listeners { tcp, unix } = listeners.into();
    serve_sockets(Some(tcp), unix, node_core, config, threads, shutdown).await;
}

/// Like [`serve`], with an optional TCP listener.
///
/// Boxing makes this crate compile the connections' futures, instead of every calling crate.
#[doc(hidden)]
pub fn serve_sockets(
    tcp: Option<TcpListener>,
    unix: Option<UnixListener>,
    node_core: Arc<NodeCore>,
    config: RedisConfig,
    threads: Runtimes,
    shutdown: watch::Receiver<bool>,
) -> BoxFuture<'static, ()> {
    Box::pin(accept_loop(tcp, unix, node_core, config, threads, shutdown))
}

async fn accept_loop(
    tcp: Option<TcpListener>,
    unix: Option<UnixListener>,
    node_core: Arc<NodeCore>,
    config: RedisConfig,
    threads: Runtimes,
    mut shutdown: watch::Receiver<bool>,
) {
    let local = match &tcp {
        Some(listener) => listener.local_addr().ok(),
        None => Some(SocketAddr::from(([127, 0, 0, 1], 0))),
    };
    let front_end = FrontEnd::start_at(node_core, config, local);
    let server = &front_end.server;
    let mut connections = JoinSet::new();
    let mut sentinel = Box::pin(sentinel::run(server));
    loop {
        tokio::select! {
            biased;
            // Drop the returned guard so that it is not held across an await.
            () = async { drop(shutdown.wait_for(|stop| *stop).await) } => break,
            () = &mut sentinel => {}
            Some(exit) = connections.join_next() => handle_exit(exit, &threads, &mut connections),
            accepted = after_loading(server, accept_tcp(tcp.as_ref())) => match accepted {
                Ok((stream, addr)) => {
                    let Some(connection) = admit(server, &stream, addr) else {
                        reject(stream, server.rejection());
                        continue;
                    };
                    match server.config.door.clone() {
                        None => connections.spawn_on(connection.run(stream), &threads.calls),
                        Some(door) => {
                            let run = run_tls(connection, stream, door);
                            connections.spawn_on(run, &threads.calls)
                        }
                    };
                }
                Err(error) => accept_failed(&error).await,
            },
            accepted = after_loading(server, accept_unix(unix.as_ref())) => match accepted {
                Ok(stream) => {
                    if let Some((connection, stream)) = admit_unix(server, stream) {
                        connections.spawn_on(connection.run(stream), &threads.calls);
                    }
                }
                Err(error) => accept_failed(&error).await,
            },
        }
    }
    drop((tcp, unix, sentinel));
    server.clients.stop();
    while let Some(exit) = connections.join_next().await {
        handle_exit(exit, &threads, &mut connections);
    }
    front_end.tunnels_closed().await;
}

async fn accept_failed(error: &io::Error) {
    tracing::warn!(target: "rkv_node::redis::listener", "failed to accept a Redis connection: {error}; retrying");
    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
}

/// Runs `accept` once the stored settings and users are loaded, or the wait has timed out.
async fn after_loading<T>(server: &Server, accept: impl Future<Output = T>) -> T {
    server.await_settings().await;
    server.user_replication.after_users(accept).await
}

/// Never completes if there is no listener.
async fn accept_tcp(listener: Option<&TcpListener>) -> io::Result<(TcpStream, SocketAddr)> {
    match listener {
        Some(listener) => {
            let (stream, mut address) = listener.accept().await?;
            // A listener on `[::]` reports IPv4 clients as `::ffff:a.b.c.d`.
            address.set_ip(address.ip().to_canonical());
            Ok((stream, address))
        }
        None => std::future::pending().await,
    }
}

/// Never completes if there is no listener.
async fn accept_unix(listener: Option<&UnixListener>) -> io::Result<UnixStream> {
    match listener {
        Some(listener) => Ok(listener.accept().await?.0),
        None => std::future::pending().await,
    }
}

/// Registers a client of the Unix socket, or rejects it if it is not admitted.
fn admit_unix(server: &Arc<Server>, stream: UnixStream) -> Option<(Connection, UnixStream)> {
    let no_address = SocketAddr::from(([0, 0, 0, 0], 0));
    let Some(admitted) = server.admit(no_address, stream.as_raw_fd()) else {
        let _ = stream.into_std().ok()?.write(server.rejection());
        return None;
    };
    admitted.client.info.lock().is_on_unix_socket = true;
    Some((Connection::new(admitted), stream))
}

fn admit(server: &Arc<Server>, stream: &TcpStream, addr: SocketAddr) -> Option<Connection> {
    let admitted = server.admit(addr, stream.as_raw_fd())?;
    if let Err(error) = set_socket_options(stream) {
        tracing::debug!(target: "rkv_node::redis::listener", "failed to set socket options for Redis client {addr}: {error}");
    }
    Some(Connection::new(admitted))
}

/// Handles a finished connection task, and respawns the connection if it is migrating.
fn handle_exit(
    exit: Result<Option<Box<Migration>>, JoinError>,
    threads: &Runtimes,
    connections: &mut JoinSet<Option<Box<Migration>>>,
) {
    match exit {
        Ok(None) => {}
        Ok(Some(migration)) => threads.resume(migration, connections),
        Err(error) => {
            tracing::error!(target: "rkv_node::redis::listener", "Redis connection closed by an internal error: {error}")
        }
    }
}

/// Runs a connection on a listener that has a certificate.
async fn run_tls(
    mut connection: Connection,
    stream: TcpStream,
    gate: TlsGate,
) -> Option<Box<Migration>> {
    let caller = tokio::select! {
        caller = gate.open(stream) => caller?,
        () = connection.cancelled() => return None,
    };
    match caller {
        Accepted::Plain(stream) => connection.run(stream).await,
        Accepted::Tls(stream) => {
            let (stream, session) = stream.into_inner();
            connection.run(TlsSocket::new(stream, session)).await
        }
        Accepted::PlainRejected(stream) => {
            reject_plaintext(stream).await;
            None
        }
    }
}
