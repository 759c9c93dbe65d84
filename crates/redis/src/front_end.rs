//! Starts and stops the front end, and accepts its clients and the requests of its peers.
//!
//! - `listener`: accepts TCP and Unix connections. `threads` picks their runtime.
//! - `tunnel`: accepts the connections of Rust clients.
//! - `peer_requests`: answers the front ends of other nodes.

pub(crate) mod listener;
mod peer_requests;
pub(crate) mod threads;
pub(crate) mod tunnel;

use std::net::SocketAddr;
use std::sync::Arc;

use rkv_kv::NodeCore;
use rkv_messages::redis::RedisReport;
use rkv_server::task;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use self::tunnel::Tunnels;
use crate::commands::script_node;
use crate::config::RedisConfig;
use crate::connection::Connection;
use crate::quorum::hot_keys;
use crate::server::{Server, database_agreement, minority};
use crate::settings::EVENT_CLASSES;

/// A running Redis front end. Dropping it closes all its connections.
///
/// [`serve`](crate::serve) runs one together with a listener. Without a listener, it serves only
/// Rust clients and the Pub/Sub messages of other nodes. A node can run one front end, once.
pub struct FrontEnd {
    pub(crate) server: Arc<Server>,
    tunnels: Arc<Tunnels>,
    tasks: [JoinHandle<()>; 7],
}

impl FrontEnd {
    /// Starts a front end without a listener on the current runtime. Rust clients reach it if
    /// `config.peers` is set.
    pub fn start(node_core: Arc<NodeCore>, config: RedisConfig) -> FrontEnd {
        FrontEnd::start_at(node_core, config, None)
    }

    /// Starts a front end that reports `local` as the address of its listener.
    pub(crate) fn start_at(
        node_core: Arc<NodeCore>,
        config: RedisConfig,
        local: Option<SocketAddr>,
    ) -> FrontEnd {
        if local.is_some() {
            node_core.host().status().set_redis_report(RedisReport {
                mode: config.mode().to_owned(),
                databases: config.databases.clone().unwrap_or_default(),
            });
        }
        let local = local.unwrap_or(SocketAddr::from(([0, 0, 0, 0], 0)));
        let connection_bytes = size_of::<Connection>();
        let server = Arc::new(Server::new(node_core, config, local, connection_bytes));
        peer_requests::listen(&server);
        server.config.handle.attach(&server);
        script_node::attach(&server);
        hot_keys::attach(&server);
        let events = server
            .events
            .start(|| server.has_stored_setting(EVENT_CLASSES));
        let tunnels = Tunnels::start(server.clone());
        let tasks = [
            events,
            server.user_replication.start(),
            task::spawn(server.clone().poll_settings()),
            task::spawn(database_agreement::announce(Arc::downgrade(&server))),
            task::spawn(server.pubsub.serve(server.config.strong.as_deref())),
            task::spawn(minority::watch(Arc::downgrade(&server))),
            task::spawn(Tunnels::maintain(Arc::downgrade(&tunnels))),
        ];
        FrontEnd {
            server,
            tunnels,
            tasks,
        }
    }

    /// Runs until `shutdown` becomes true or its sender is dropped, and then gives the requests in
    /// flight time to complete.
    pub async fn run(self, mut shutdown: watch::Receiver<bool>) {
        drop(shutdown.wait_for(|stop| *stop).await);
        self.server.clients.stop();
        self.tunnels_closed().await;
    }

    /// Rejects further custom commands, and waits a limited time for those in progress.
    #[doc(hidden)]
    pub async fn drain_commands(&self) {
        self.server.config.custom_commands.drain().await;
    }

    /// Waits a limited time for the tunnels to close.
    pub(crate) async fn tunnels_closed(&self) {
        self.tunnels.closed().await;
    }
}

impl Drop for FrontEnd {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
        self.server.clients.stop();
        self.server.clients.all().iter().for_each(|it| it.kill());
    }
}
