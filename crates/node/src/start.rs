//! Starts the program's listeners and its node, and stops them.
//!
//! Up: the listeners' sockets, the node ([`rkv_server`]), and last the listeners for clients. Down: the reverse, each part
//! finishing what it has begun.

use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use rkv_kv::Bounds;
use rkv_quorum::policy::Defaults;
use rkv_ring::{Addresses, NodeName, PartitionCount};
use rkv_server::node::DISK;
use rkv_server::{Ending, Node, Services, Settings, Switches};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::watch;

use crate::signals::{Signals, outlive_the_terminal};
use crate::tls;
use rkv_config::{Config, Secret, Speaks};
use rkv_http::{AllowedHosts, FaultsHandle, Http, NodeState, Patience, Watched};
use rkv_redis::{RedisConfig, Threads};
use rkv_server::process;
use rkv_server::users::Users;

/// How long a node that is told to stop serves on: `/health/ready` says 503 and the other nodes have heard of it, so that whoever
/// has a choice goes elsewhere before connections close.
const LAST_CALL: Duration = Duration::from_secs(1);
/// How long a stop waits for requests under way.
const FINISH: Duration = Duration::from_secs(6);
/// How long a node that the cluster let go still answers, so that its clients hear of it.
const FAREWELL: Duration = Duration::from_secs(1);
/// How long a stop waits for the epoch that lets this node go, where one is on its way out: until then it has a vote, which the others
/// would miss.
const LAST_EPOCH: Duration = Duration::from_secs(3);

/// Runs one node until it is told to stop.
pub(crate) fn run(config: Config, faults: bool, services: Services) -> anyhow::Result<()> {
    process::raise_open_files(u64::from(config.limits.connections));
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    // Half of the cores for what comes one by one, the clients' and the peers' own work taking the rest.
    let node = runtime("rkv", cores.div_ceil(2))?;
    let pipelines = (0..cores).map(|_| runtime("rkv-pipelines", 1));
    let pipelines: Vec<Runtime> = pipelines.collect::<anyhow::Result<_>>()?;
    let threads = Threads {
        calls: node.handle().clone(),
        pipelines: pipelines.iter().map(|it| it.handle().clone()).collect(),
    };
    let mut config = config;
    let mut is_first = true;
    loop {
        let served = serve(&mut config, &services, threads.clone(), faults, is_first);
        match node.block_on(served) {
            Ok(Then::End) => return Ok(()),
            Ok(Then::Return) => is_first = false,
            Err(error) => {
                // Else a thread that a dead disk holds would keep the process from ending.
                node.shutdown_background();
                return Err(error);
            }
        }
    }
}

/// What follows when a node has ended in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Then {
    /// The process ends.
    End,
    /// The node starts again on its folder, to take its place back.
    Return,
}

fn runtime(name: &str, threads: usize) -> anyhow::Result<Runtime> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let built = builder
        .enable_all()
        .on_thread_park(rkv_yielding::let_others_go)
        .worker_threads(threads)
        .thread_name(name)
        .build();
    built.with_context(|| format!("cannot start the {threads} threads of {name}"))
}

async fn serve(
    config: &mut Config,
    services: &Services,
    threads: Threads,
    faults: bool,
    is_first: bool,
) -> anyhow::Result<Then> {
    outlive_the_terminal()?;
    let hosts = config.http_hosts();
    let certificates = config.certificates()?.map(Arc::new);
    let Listeners {
        redis: redis_listener,
        peer,
        http: http_listener,
        addresses,
    } = Listeners::bind(config).await?;
    // Where it starts again, its clients look for it at the same ports.
    config.listen.redis = redis_listener.local_addr()?.to_string();
    config.listen.peer = peer.local_addr()?.to_string();
    config.listen.http = http_listener.local_addr()?.to_string();
    let switches = Switches::default();
    let settings = Settings {
        services: services.clone(),
        tls: tls::of_peers(
            certificates.as_ref(),
            config.tls.peer.unwrap_or(Speaks::Off),
        ),
        ..settings(config, addresses.clone())?
    };
    let node = Node::start(&settings, peer, switches.clone()).await?;
    let folder = settings.data_dir.clone();
    let space = move || process::disk_space(&folder);
    node.engine().host().knows_disk(Box::new(space));
    for warning in config.security_warnings() {
        tracing::warn!("{warning}");
        node.engine().host().note(warning);
    }

    let state = Arc::new(NodeState::default());
    let (stop, stopped) = watch::channel(false);
    let handle = faults.then(|| FaultsHandle::new(switches.links, switches.disk));
    let token = config.http.token.as_ref().map(|t| t.expose().to_owned());
    let door = |speaks| tls::gate(certificates.as_ref(), config.tls.speaks(speaks));
    let http_door = door(config.tls.http);
    let mut redis_config = redis_config(config, &addresses);
    redis_config.door = door(config.tls.redis);
    redis_config.strong = Some(node.strong().clone());
    redis_config.peers = Some(node.redis_peers().clone());
    let watched = Watched {
        backend: config.storage.backend.to_string(),
        redis: redis_config.figures.clone(),
        strong: redis_config.strong.clone(),
    };
    let http = Http::new(
        node.engine().clone(),
        token,
        handle,
        state.clone(),
        watched,
        Patience::default(),
    );
    let router = rkv_http::router(http, hosts.map_or(AllowedHosts::Any, AllowedHosts::Only));
    let mut http_stop = stopped.clone();
    let http = tokio::spawn(rkv_http::serve(
        http_listener,
        http_door,
        router,
        Patience::default(),
        async move {
            let _ = http_stop.wait_for(|stop| *stop).await;
        },
    ));
    let redis = tokio::spawn(rkv_redis::serve(
        redis_listener,
        node.engine().clone(),
        redis_config,
        threads,
        stopped,
    ));
    if let Some(certificates) = certificates {
        let engine = Arc::downgrade(node.engine());
        tokio::spawn(tls::renew(certificates, engine));
    }
    // Before anybody is told: who waits for the line may send a signal at once.
    let mut signals = Signals::listen()?;
    state.set_ready();
    if is_first {
        announce(&addresses)?;
    }

    let mut then = Then::End;
    let go_on = tokio::select! {
        signal = signals.stop() => {
            tracing::info!("stopping: {signal}");
            LAST_CALL
        }
        why = node.let_go() => match why {
            Ending::LetGo => {
                tracing::info!("stopping: the cluster let this node go");
                state.set_let_go();
                FAREWELL
            }
            Ending::Superseded { may_return: true } => {
                tracing::warn!("starting again with a new incarnation, to take this node's place back with the data that it holds");
                then = Then::Return;
                Duration::ZERO
            }
            Ending::IsCopy(twin) => {
                node.close().await?;
                return Err(twin.into());
            }
            Ending::Superseded { may_return: false } => {
                node.close().await?;
                anyhow::bail!(
                    "this data folder is older than the membership of {} in its cluster, so what it holds is out of date: set the folder aside, start on an empty one, and `rkv cluster join` under the same name",
                    config.node.name
                );
            }
        },
        () = node.services_renumbered() => {
            tracing::warn!("restarting to use the service numbers of the cluster");
            then = Then::Return;
            Duration::ZERO
        }
        part = node.broken() => {
            // Who half lives answers some and keeps others waiting; whoever is dead is missed, and waited for by nobody.
            let _ = tokio::time::timeout(FINISH, node.kill()).await;
            if part == DISK {
                anyhow::bail!(
                    "the disk of node.data_dir has not let the storage close and open again for a minute, so this node ends; look at the disk, then start it again"
                );
            }
            anyhow::bail!(
                "{part} has ended by a fault of ours, so this node ends as by a crash; start it again, and report what the log says"
            );
        }
    };
    signals.stopping();
    if node.is_leaving_ring()
        && tokio::time::timeout(LAST_EPOCH, node.let_go())
            .await
            .is_err()
    {
        tracing::warn!(
            "this node stops before the cluster has let it go; when it still had copies to hand off, start it again"
        );
    }
    state.set_draining();
    node.leave_groups().await;
    node.say_goodbye();
    if node.engine().view().peers_up().next().is_some() {
        tokio::time::sleep(go_on).await;
    }
    stop.send_replace(true);
    let finished = tokio::time::timeout(FINISH, async {
        let _ = redis.await;
        let _ = http.await;
        node.finished().await;
    });
    if finished.await.is_err() {
        tracing::warn!("requests were still under way after {FINISH:?}");
    }
    node.close().await?;
    Ok(then)
}

/// What the node itself is told.
fn settings(config: &Config, addresses: Addresses) -> anyhow::Result<Settings> {
    let expose = |secret: &Secret| secret.expose().to_owned();
    Ok(Settings {
        name: NodeName::from(config.node.name.as_str()),
        data_dir: config.node.data_dir.clone(),
        zone: config.node.zone.clone(),
        weight: config.node.weight,
        addresses,
        cluster: config.cluster.name.clone(),
        secret: config.cluster.secret.as_ref().map(expose),
        client_secret: config.cluster.client_secret.as_ref().map(expose),
        users: Users {
            accounts: config.login_accounts(),
            scope: config.login_scope(),
        },
        tls: None,
        seeds: config.cluster.seeds.clone(),
        gossip_interval: Duration::from_millis(config.cluster.gossip_interval_ms),
        small_cluster: config.cluster.small,
        partitions: PartitionCount::new(config.ring.partitions)?,
        replicas: config.ring.replicas,
        backend: config.storage.backend,
        durability: config.storage.durability,
        sync_interval: Duration::from_millis(config.storage.sync_interval_ms),
        defaults: Defaults {
            n: config.default.n,
            r: config.default.r,
            w: config.default.w,
            timeout_ms: config.request.timeout_ms,
            ..Defaults::default()
        },
        bounds: Bounds {
            key_bytes: config.limits.key_bytes as usize,
            value_bytes: config.limits.value_bytes as usize,
            ..Bounds::default()
        },
        memory_bytes: config.limits.memory_bytes.or_else(process::memory_share),
        transfers: config.transfers.limit as usize,
        bytes_per_s: config.transfers.bytes_per_s.unwrap_or(0),
        grace: Duration::from_secs(config.transfers.grace_s),
        delete_grace: Duration::from_secs(config.delete.grace_s),
        max_drift_ms: config.clock.max_drift_ms,
        services: Services::default(),
    })
}

fn redis_config(config: &Config, addresses: &Addresses) -> RedisConfig {
    let expose = |secret: &Secret| secret.expose().to_owned();
    let users = config.redis.users.iter();
    let events = config.redis.notify_keyspace_events.as_ref();
    let events = events.and_then(|it| rkv_types::EventClasses::parse(it.as_bytes()));
    RedisConfig {
        event_classes: events.unwrap_or_default(),
        password: config.redis.password.as_ref().map(expose),
        users: users
            .map(|(name, user)| (name.clone(), user.account()))
            .collect(),
        databases: config.redis.databases.clone(),
        connections: config.limits.connections as usize,
        announced: addresses.redis.clone(),
        ..RedisConfig::default()
    }
}

/// The one line that scripts wait for.
fn announce(addresses: &Addresses) -> anyhow::Result<()> {
    let Addresses { redis, peer, http } = addresses;
    let mut stdout = std::io::stdout();
    writeln!(stdout, "ready redis={redis} peer={peer} http={http}")?;
    Ok(stdout.flush()?)
}

/// The three listeners, bound before anything is opened: a port in use must cost nothing.
struct Listeners {
    redis: TcpListener,
    peer: TcpListener,
    http: TcpListener,
    /// What others are told.
    addresses: Addresses,
}

impl Listeners {
    async fn bind(config: &Config) -> anyhow::Result<Listeners> {
        let listen = &config.listen;
        let redis = bind("listen.redis", &listen.redis).await?;
        let peer = bind("listen.peer", &listen.peer).await?;
        let http = bind("listen.http", &listen.http).await?;
        let told = |advertised: &Option<String>, listener: &TcpListener| {
            let local = listener.local_addr();
            match advertised {
                Some(address) => Ok(address.clone()),
                None => local.map(|address| address.to_string()),
            }
        };
        let addresses = Addresses {
            redis: told(&config.advertise.redis, &redis)?,
            peer: told(&config.advertise.peer, &peer)?,
            http: told(&config.advertise.http, &http)?,
        };
        Ok(Listeners {
            redis,
            peer,
            http,
            addresses,
        })
    }
}

async fn bind(key: &str, address: &str) -> anyhow::Result<TcpListener> {
    let bound = TcpListener::bind(address).await;
    bound.with_context(|| {
        format!("cannot listen on {key} = {address}; is it in use? Set {key} to a free address")
    })
}
