//! Serves the Redis protocol.

use std::sync::Arc;

use rkv_config::{Config, Secret, SentinelAuth, StoredUsers};
pub(crate) use rkv_redis::CustomCommands;
use rkv_redis::{FrontEnd, RedisConfig, RedisHandle, RedisMetrics, Runtimes, SentinelConfig};
use tokio::net::{TcpListener, UnixListener};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::listeners::ListenerContext;
use crate::listeners::unix_socket::SocketFile;
use crate::tls;

/// The node's Sentinel, if it is in standalone mode.
pub(crate) struct Sentinel(Option<Arc<rkv_redis::Sentinel>>);

impl Sentinel {
    /// `listener` is the Sentinel listener with its advertised address.
    pub(crate) fn new(
        listener: Option<(TcpListener, String)>,
        context: &ListenerContext<'_>,
    ) -> Sentinel {
        let (config, me) = (context.config, context.node.node_core().me());
        let (listener, advertised) = listener.unzip();
        let sentinel_config = SentinelConfig {
            names: config.sentinel.names.clone(),
            checks_passwords: config.sentinel.auth == SentinelAuth::Password,
            advertised: advertised.unwrap_or_default(),
        };
        let new = || {
            Arc::new(rkv_redis::Sentinel::new(
                me.clone(),
                sentinel_config,
                listener,
            ))
        };
        Sentinel(config.redis.is_standalone().then(new))
    }

    /// Moves Sentinel clients to another node before a shutdown.
    pub(crate) async fn hand_over(&self) {
        if let Some(sentinel) = &self.0 {
            sentinel.hand_over().await;
        }
    }
}

/// Returns the program's commands for this run of the node.
pub(crate) fn bind_commands(context: &ListenerContext<'_>) -> CustomCommands {
    let embedding = &context.embedding;
    embedding.program.commands.bind(embedding.local)
}

/// Adds the front end's task to `tasks`, and returns its metrics and its handle.
pub(crate) fn serve(
    listener: Option<TcpListener>,
    socket: Option<(UnixListener, SocketFile)>,
    sentinel: &Sentinel,
    commands: &CustomCommands,
    context: &ListenerContext<'_>,
    tasks: &mut JoinSet<()>,
) -> (RedisMetrics, RedisHandle) {
    let (config, node) = (context.config, context.node);
    let mut redis_config = redis_config(config);
    redis_config.announced = context.settings.addresses.redis.clone();
    redis_config.door = tls::gate(context.certificates, config.tls.speaks(config.tls.redis));
    redis_config.strong = Some(node.strong().clone());
    redis_config.peers = Some(node.redis_peers().clone());
    redis_config.sentinel = sentinel.0.clone();
    let embedding = &context.embedding;
    redis_config.custom_commands = commands.clone();
    redis_config.report_unknown_commands(commands, node.node_core());
    let handles = (redis_config.figures.clone(), redis_config.handle.clone());
    if listener.is_none() && socket.is_none() {
        // Rust clients send Redis commands over their own connections.
        let front_end = FrontEnd::start(Arc::clone(node.node_core()), redis_config);
        tasks.spawn(front_end.run(context.stopped.clone()));
        return handles;
    }
    let threads = Runtimes {
        calls: Handle::current(),
        pipelines: embedding.pipelines.to_vec(),
    };
    let (unix, socket_file) = socket.unzip();
    let served = rkv_redis::serve_sockets(
        listener,
        unix,
        Arc::clone(node.node_core()),
        redis_config,
        threads,
        context.stopped.clone(),
    );
    tasks.spawn(async move {
        served.await;
        drop(socket_file);
    });
    handles
}

/// Returns the settings of the front end that follow from the configuration alone.
pub(crate) fn redis_config(config: &Config) -> RedisConfig {
    let expose = |secret: &Secret| secret.expose().to_owned();
    let users = config.redis.users.iter();
    let events = config.redis.notify_keyspace_events.as_ref();
    let events = events.and_then(|it| rkv_types::EventClasses::parse(it.as_bytes()));
    RedisConfig {
        event_classes: events.unwrap_or_default(),
        password: config.redis.password.as_ref().map(expose),
        secondary_password: config.redis.secondary_password.as_ref().map(expose),
        users: users
            .map(|(name, user)| (name.clone(), user.account()))
            .collect(),
        ignores_stored_users: config.redis.stored_users == StoredUsers::Ignore,
        is_standalone: config.redis.is_standalone(),
        databases: config.redis.databases.clone(),
        connections: config.limits.connections as usize,
        memory_bytes: config.memory_bytes(),
        memory: config.memory_budget(),
        ..RedisConfig::default()
    }
}
