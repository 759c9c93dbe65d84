//! Binds a node's sockets, and runs the optional Redis and HTTP listeners.
//!
//! `redis` and `http` start the front ends. `unix_socket` manages the Redis socket file.

#[cfg_attr(not(feature = "http"), path = "features/http_listener.rs")]
mod http;
#[cfg_attr(not(feature = "redis"), path = "features/redis_listener.rs")]
mod redis;
mod unix_socket;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rkv_config::Config;
use rkv_ring::Addresses;
use rkv_server::{FaultSwitches, Settings};
use rkv_wire::bind;
use rkv_wire::local::LocalListener;
use tokio::net::{TcpListener, UnixListener};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;

pub(crate) use self::http::Http;
#[cfg(feature = "http")]
pub(crate) use self::redis::redis_config;
use crate::error::NodeError;
use crate::listeners::unix_socket::SocketFile;
use crate::tls::Certificates;

/// Maximum number of attempts to get a port that is free for both TCP and UDP.
const MAX_PORT_ATTEMPTS: usize = 50;

/// The client listeners. They are bound before storage is opened, so that a port conflict has no
/// side effects.
pub(crate) struct Listeners {
    redis: Option<TcpListener>,
    redis_socket: Option<(UnixListener, SocketFile)>,
    /// The Sentinel listener with its advertised address.
    sentinel: Option<(TcpListener, String)>,
    http: Option<TcpListener>,
    /// The advertised addresses. That of a disabled listener is empty.
    pub(crate) addresses: Addresses,
}

/// The parts of the application that the listeners use.
pub(crate) struct Embedding<'a> {
    pub(crate) program: &'a crate::Node,
    /// The endpoint of in-process clients.
    pub(crate) local: &'a LocalListener,
    /// The runtimes for pipelining Redis clients.
    pub(crate) pipelines: &'a [Handle],
}

/// What a client listener needs to serve a node.
pub(crate) struct ListenerContext<'a> {
    pub(crate) config: &'a Config,
    pub(crate) settings: &'a Settings,
    pub(crate) node: &'a rkv_server::Node,
    pub(crate) certificates: Option<&'a Arc<Certificates>>,
    /// Set if the HTTP listener allows fault injection.
    pub(crate) faults: Option<FaultSwitches>,
    pub(crate) embedding: Embedding<'a>,
    /// Becomes true when the listener must close.
    pub(crate) stopped: watch::Receiver<bool>,
}

impl Listeners {
    /// Binds the peer listener and the client listeners that are enabled.
    ///
    /// Writes the bound addresses back to `config`, because an in-process restart must reuse the
    /// ports that clients know.
    pub(crate) async fn bind(config: &mut Config) -> Result<(TcpListener, Listeners), NodeError> {
        let sentinel_address = config.sentinel_address();
        let (listen, advertise) = (&mut config.listen, &config.advertise);
        let redis = bind_if_enabled("listen.redis", &mut listen.redis).await?;
        let peer = bind_peer(&mut listen.peer).await?;
        let http = bind_if_enabled("listen.http", &mut listen.http).await?;
        let mut redis_socket = None;
        if let Some(path) = &listen.redis_socket {
            let bound = unix_socket::bind(path, listen.redis_socket_access).await;
            let failed =
                |error| NodeError::listen("listen.redis_socket", &path.to_string_lossy(), error);
            redis_socket = Some(bound.map_err(failed)?);
        }
        let advertised = |advertised: &Option<String>, bound: &String| {
            let advertised = advertised.as_ref().filter(|_| !bound.is_empty());
            advertised.unwrap_or(bound).clone()
        };
        let addresses = Addresses {
            redis: advertised(&advertise.redis, &listen.redis),
            peer: advertised(&advertise.peer, &listen.peer),
            http: advertised(&advertise.http, &listen.http),
        };
        let listeners = Listeners {
            redis,
            redis_socket,
            sentinel: bind_sentinel(config, sentinel_address).await?,
            http,
            addresses,
        };
        Ok((peer, listeners))
    }

    /// Starts to serve clients on the current runtime.
    pub(crate) fn serve(
        self,
        config: &Config,
        settings: &Settings,
        node: &rkv_server::Node,
        certificates: Option<&Arc<Certificates>>,
        faults: Option<FaultSwitches>,
        embedding: Embedding<'_>,
    ) -> Serving {
        let (stop, stopped) = watch::channel(false);
        let context = ListenerContext {
            config,
            settings,
            node,
            certificates,
            faults,
            embedding,
            stopped,
        };
        let mut tasks = JoinSet::new();
        let sentinel = redis::Sentinel::new(self.sentinel, &context);
        let commands = redis::bind_commands(&context);
        let metrics = redis::serve(
            self.redis,
            self.redis_socket,
            &sentinel,
            &commands,
            &context,
            &mut tasks,
        );
        let backup = http::run_backup(&context, &mut tasks);
        let (api, health) = http::serve(self.http, &context, metrics, backup, &mut tasks);
        Serving {
            stop,
            tasks,
            sentinel,
            commands,
            api,
            health,
        }
    }
}

/// The running client listeners. Dropping this aborts them.
pub(crate) struct Serving {
    stop: watch::Sender<bool>,
    tasks: JoinSet<()>,
    pub(crate) sentinel: redis::Sentinel,
    pub(crate) commands: redis::CustomCommands,
    /// The HTTP API, which the application can call even if its listener is off.
    pub(crate) api: Arc<Http>,
    health: Arc<http::NodeState>,
}

impl Serving {
    /// Makes the health checks report that the node has started.
    pub(crate) fn set_ready(&self) {
        self.health.set_ready();
    }

    /// Makes the health checks report that the node is shutting down.
    pub(crate) fn set_draining(&self) {
        self.health.set_draining();
    }

    /// Makes the HTTP API report that the node was removed from the cluster.
    pub(crate) fn set_removed(&self) {
        self.health.set_let_go();
    }

    /// Closes the listeners, and waits until their connections have completed their requests.
    pub(crate) async fn stop(&mut self) {
        self.stop.send_replace(true);
        while self.tasks.join_next().await.is_some() {}
    }

    /// Like [`stop`](Serving::stop), but aborts the connections that remain after `timeout`.
    pub(crate) async fn abort(mut self, timeout: Duration) {
        let _ = tokio::time::timeout(timeout, self.stop()).await;
        self.tasks.shutdown().await;
    }
}

/// Binds `address` unless it is empty, and replaces it with the bound address.
async fn bind_if_enabled(
    key: &'static str,
    address: &mut String,
) -> Result<Option<TcpListener>, NodeError> {
    if address.is_empty() {
        return Ok(None);
    }
    let failed = |error| NodeError::listen(key, address, error);
    let listener = bind::tcp(address).await.map_err(failed)?;
    let bound = listener.local_addr().map_err(failed)?;
    *address = bound.to_string();
    Ok(Some(listener))
}

/// Binds the Sentinel listener to `address`, and returns it with its advertised address. An address
/// that the operator has not chosen may be taken, and the node then runs without the listener.
async fn bind_sentinel(
    config: &mut Config,
    address: Option<String>,
) -> Result<Option<(TcpListener, String)>, NodeError> {
    let mut bound = address.unwrap_or_default();
    let is_default = config.listen.sentinel.is_none();
    match bind_if_enabled("listen.sentinel", &mut bound).await {
        Ok(Some(listener)) => {
            let advertised = config.advertised_sentinel(&bound);
            tracing::info!(listen = %bound, %advertised, "serving the Sentinel protocol");
            if !is_default {
                config.listen.sentinel = Some(bound);
            }
            Ok(Some((listener, advertised)))
        }
        Ok(None) => Ok(None),
        Err(error) if is_default => {
            tracing::warn!("{error}; continuing without the Sentinel listener");
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Binds the peer listener, and replaces `address` with the bound address. Also checks that the
/// UDP port is free, which gossip binds only after the data directory has been opened.
async fn bind_peer(address: &mut String) -> Result<TcpListener, NodeError> {
    let failed = |error| NodeError::listen("listen.peer", address, error);
    let is_any_port = rkv_config::keys::address(address).is_ok_and(|(_, port)| port == 0);
    let mut attempts = if is_any_port { MAX_PORT_ATTEMPTS } else { 1 };
    loop {
        let listener = bind::tcp(address).await.map_err(failed)?;
        let bound = listener.local_addr().map_err(failed)?;
        attempts -= 1;
        match bind::udp(bound) {
            Ok(_) => {
                *address = bound.to_string();
                return Ok(listener);
            }
            Err(_) if attempts > 0 => {}
            Err(error) => {
                let cause = format!("gossip needs the same port for UDP: {error}");
                return Err(failed(io::Error::new(error.kind(), cause)));
            }
        }
    }
}
