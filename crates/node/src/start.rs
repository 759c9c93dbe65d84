//! Starts and stops one run of a node and its listeners.
//!
//! Startup binds the sockets, starts the node ([`rkv_server`]), and finally serves clients.
//! Shutdown runs in reverse order, and each part completes its in-flight work.

mod settings_report;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use rkv_config::{Config, ConfigError, Loaded, Secret, TlsMode};
use rkv_kv::{NodeCore, NodeLimits};
use rkv_quorum::policy::Defaults;
use rkv_ring::{Addresses, DatabaseMapping, NodeName, PartitionCount};
use rkv_server::shutdown::Phase;
use rkv_server::task;
use rkv_server::{FaultSwitches, Services, Settings, process};
use rkv_wire::local::LocalListener;
use tokio::runtime::Handle;

use crate::error::NodeError;
use crate::listeners::{Embedding, Listeners, Serving};
use crate::machines::binding::bind;
use crate::reload::Reloader;
use crate::{Node, tls};

/// Maximum wait for the threads of a killed node.
const KILL_TIMEOUT: Duration = Duration::from_secs(6);
/// Maximum wait for client connections to close when the node cannot shut down gracefully.
const ABORT_TIMEOUT: Duration = Duration::from_millis(200);

/// Where a node's configuration comes from, for reloads.
#[cfg_attr(not(feature = "http"), expect(dead_code))]
pub(crate) struct ConfigSource {
    /// Reads all layers again. This may block.
    pub(crate) load: Arc<dyn Fn() -> Result<Loaded, ConfigError> + Send + Sync>,
    /// Applies the keys that affect the whole process. `None` for an embedded node.
    pub(crate) apply_to_process: Option<fn(&Config)>,
}

/// Everything that is needed to start a node, and to restart it within the process.
pub(crate) struct Launch {
    /// The program: its services and whatever else the builder holds.
    pub(crate) program: Node,
    /// The validated configuration.
    pub(crate) config: Config,
    /// Keeps the changes of the configuration since then.
    pub(crate) reloader: Arc<Reloader>,
    /// Whether the HTTP listener allows fault injection.
    pub(crate) faults: bool,
    /// The Redis databases of a cluster that the node bootstraps.
    pub(crate) databases: DatabaseMapping,
    /// The runtimes for pipelining Redis clients.
    pub(crate) pipelines: Vec<Handle>,
    /// The endpoint of in-process clients.
    pub(crate) local: LocalListener,
    /// Set once the node has stopped and will not restart.
    pub(crate) stop_flag: Arc<AtomicBool>,
}

impl Launch {
    /// Prepares a node that runs entirely on `runtime`.
    pub(crate) fn new(
        program: Node,
        config: Config,
        source: ConfigSource,
        runtime: &Handle,
    ) -> Launch {
        Launch {
            local: LocalListener::new(config.node.name.as_str().into(), runtime.clone()),
            stop_flag: Arc::default(),
            reloader: Reloader::new(&config, source),
            databases: config.redis.initial_mapping(),
            program,
            config,
            faults: false,
            pipelines: vec![runtime.clone()],
        }
    }

    /// Prepares the node of [`Node::start`].
    ///
    /// If the program adds Redis commands, database 0 of a new cluster is `default`. Their handlers
    /// reach the caller's database through the Rust client, and share it with the rest of the
    /// program, whose clients use that keyspace.
    pub(crate) fn embedded(
        program: Node,
        config: Config,
        source: ConfigSource,
        runtime: &Handle,
    ) -> Launch {
        let launch = Launch::new(program, config, source, runtime);
        #[cfg(feature = "redis")]
        if !launch.program.commands.is_empty() && launch.config.redis.databases.is_none() {
            return Launch {
                databases: DatabaseMapping::QuorumFirst,
                ..launch
            };
        }
        launch
    }

    /// Starts the node on the current runtime. Opening the data directory blocks, so it happens on
    /// a thread of the blocking pool.
    pub(crate) async fn start(self) -> Result<Running, NodeError> {
        let runtime = Handle::current();
        let opened = tokio::task::spawn_blocking(move || runtime.block_on(self.open()));
        opened.await.map_err(NodeError::from_task)?
    }

    async fn open(mut self) -> Result<Running, NodeError> {
        #[cfg(feature = "redis")]
        self.program.commands.check()?;
        let reloads = self.reloader.clone().pause(&mut self.config).await;
        let keyring = self.config.keyring();
        let certificates = tls::load(&self.config)?;
        let (peer, listeners) = Listeners::bind(&mut self.config).await?;
        let (config, addresses) = (&self.config, listeners.addresses.clone());
        let switches = FaultSwitches::default();
        // The parts of the program replace their defaults here.
        let settings = Settings {
            services: bind(
                &self.program.services,
                &self.program.handlers,
                Some(&self.local),
            ),
            tls: tls::peer_tls(
                certificates.as_ref(),
                config.tls.peer.unwrap_or(TlsMode::Off),
            ),
            keyring: Some(keyring.clone()),
            databases: self.databases,
            ..settings(config, addresses.clone()).map_err(NodeError::config)?
        };
        let node = rkv_server::Node::start(&settings, peer, switches.clone()).await;
        let node = node.map_err(NodeError::from_server)?;
        node.strong().set_cores(config.usable_cores());
        if let Some(commit) = crate::COMMIT {
            node.node_core().host().status().set_commit(commit);
        }
        let dir = settings.data_dir.clone();
        let space = move || process::disk_space(&dir);
        node.node_core()
            .host()
            .status()
            .set_disk_source(Box::new(space));
        for warning in config.security_warnings() {
            tracing::warn!("{warning}");
        }
        report_security_warnings(config, node.node_core());
        settings_report::publish(config, &settings, node.node_core());
        node.serve_local(&self.local);
        let faults = self.faults.then_some(switches);
        let serving = listeners.serve(
            config,
            &settings,
            &node,
            certificates.as_ref(),
            faults,
            Embedding {
                program: &self.program,
                local: &self.local,
                pipelines: &self.pipelines,
            },
        );
        reloads.resume(
            node.node_core(),
            &serving.api,
            keyring,
            certificates.clone(),
        );
        if let Some(certificates) = certificates {
            let node_core = Arc::downgrade(node.node_core());
            task::spawn(tls::renew(certificates, node_core));
        }
        Ok(Running {
            node: KillOnDrop(Some(node)),
            serving,
            addresses,
            launch: self,
        })
    }
}

/// A node that serves its peers and clients.
pub(crate) struct Running {
    node: KillOnDrop,
    pub(crate) serving: Serving,
    /// The advertised addresses. That of a disabled listener is empty.
    pub(crate) addresses: Addresses,
    pub(crate) launch: Launch,
}

impl Running {
    pub(crate) fn node(&self) -> &rkv_server::Node {
        self.node.0.as_ref().expect(TAKEN_BY_VALUE)
    }

    /// Shuts down gracefully, and returns what a restart needs. If the node has peers, it keeps
    /// serving for `drain_delay` after it has notified them.
    pub(crate) async fn shut_down(mut self, drain_delay: Duration) -> Result<Launch, NodeError> {
        let node = self.node.0.as_ref().expect(TAKEN_BY_VALUE);
        for phase in Phase::sequence(drain_delay) {
            match phase {
                Phase::Removal => node.run_phase(phase, node.let_go()).await,
                Phase::Handover => {
                    self.serving.set_draining();
                    self.serving.sentinel.hand_over().await;
                }
                Phase::LeaveGroups => node.leave_groups().await,
                Phase::Drain(_) => {
                    // Handlers are clients of this node, which the goodbye turns away.
                    self.serving.commands.drain().await;
                    node.resign().await;
                    node.say_goodbye();
                    node.run_phase(phase, std::future::pending::<()>()).await;
                }
                Phase::Requests => {
                    let finished = async {
                        self.serving.stop().await;
                        node.finished().await;
                    };
                    node.run_phase(phase, finished).await;
                }
            }
        }
        self.close().await
    }

    /// Closes the listeners and the store without waiting for requests.
    pub(crate) async fn close(self) -> Result<Launch, NodeError> {
        self.serving.abort(ABORT_TIMEOUT).await;
        let closed = self.node.take().close().await;
        closed.map_err(NodeError::from_server)?;
        Ok(self.launch)
    }

    /// Stops like a crash. Gives up on threads that are blocked on the disk.
    pub(crate) async fn kill(self) {
        self.serving.abort(ABORT_TIMEOUT).await;
        let _ = tokio::time::timeout(KILL_TIMEOUT, self.node.take().kill()).await;
    }
}

const TAKEN_BY_VALUE: &str = "the node is taken only by methods that consume its owner";

/// Kills a node that is dropped while it runs: its runtime has shut down, or its start was
/// cancelled. The node's threads would otherwise keep running.
struct KillOnDrop(Option<rkv_server::Node>);

impl KillOnDrop {
    fn take(mut self) -> rkv_server::Node {
        self.0.take().expect(TAKEN_BY_VALUE)
    }
}

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let Some(node) = self.0.take() else {
            return;
        };
        // Killing waits for the node's tasks, which the current thread may have yet to drop.
        let kill = move || match tokio::runtime::Builder::new_current_thread().build() {
            Ok(runtime) => runtime.block_on(node.kill()),
            Err(error) => Err(error.into()),
        };
        let thread = std::thread::Builder::new().name("rkv-kill".to_owned());
        if let Err(error) = thread.spawn(kill) {
            tracing::error!(%error, "failed to stop the threads of a dropped node");
        }
    }
}

/// Makes the node's status show the security warnings about `config`, instead of earlier ones.
pub(crate) fn report_security_warnings(config: &Config, node_core: &NodeCore) {
    let status = node_core.host().status();
    status.set_warnings("security", config.security_warnings());
}

/// Converts the configuration to the settings of [`rkv_server::Node`].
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
        standby_secret: config.cluster.standby_secret.as_ref().map(expose),
        users: config.login_users(),
        keyring: None,
        tls: None,
        seeds: config.cluster.seeds.clone(),
        expect: config.cluster.expect.map(usize::from),
        gossip_interval: Duration::from_millis(config.cluster.gossip_interval_ms),
        small_cluster: config.cluster.small,
        partitions: PartitionCount::new(config.ring.partitions)?,
        replicas: config.ring.replicas,
        format_2: config.ring.format == 2,
        databases: config.redis.initial_mapping(),
        backend: config.storage.backend,
        durability: config.storage.durability,
        sync_interval: Duration::from_millis(config.storage.sync_interval_ms),
        scrub: rkv_server::ScrubSettings {
            interval: Duration::from_secs(config.storage.scrub_interval_s),
            bytes_per_s: config.storage.scrub_bytes_per_s,
        },
        defaults: Defaults {
            n: config.default.n,
            r: config.default.r,
            w: config.default.w,
            timeout_ms: config.request.timeout_ms,
            ..Defaults::default()
        },
        bounds: NodeLimits {
            key_bytes: config.limits.key_bytes as usize,
            value_bytes: config.limits.value_bytes as usize,
            request_bytes: config.request_bytes() as usize,
            request_ms: config.limits.request_ms,
            in_flight_bytes: config.memory_budget().quorum_request_bytes,
            ..NodeLimits::default()
        },
        memory_bytes: config.memory_bytes(),
        change_log_bytes: config.limits.change_log_bytes,
        memory: config.memory_budget(),
        transfers: config.transfers.limit as usize,
        bytes_per_s: config.transfers.bytes_per_s.unwrap_or(0),
        min_background_share: config.background.min_share,
        grace: Duration::from_secs(config.transfers.grace_s),
        delete_grace: Duration::from_secs(config.delete.grace_s),
        max_drift_ms: config.clock.max_drift_ms,
        services: Services::default(),
    })
}
