//! Opens a data directory and builds a node's state machines on it.

use std::fs;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use parking_lot::Mutex;
use rkv_kv::{Keyspace, NodeCore};
use rkv_messages::alarm::{AWAITS_REJOIN, AlarmKind};
use rkv_quorum::clock::{Clock, Drift};
use rkv_ring::cluster::{self, Cluster, ConflictScope, Stored};
use rkv_ring::driver::{RingDriver, RingStore as _};
use rkv_ring::{ClusterId, Ring};
use rkv_storage::engines::memory::Memory;
use rkv_storage::stall_factor;
use rkv_storage::{Durability, OnDamage, OpenError, Store};
use rkv_vnode::{BootKind, Fault, Host, World};
use rkv_wire::handshake::{self, Role};
use rkv_wire::tcp::{TcpConfig, TcpTransport, Timings};
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::clock::TICK;
use crate::data_dir::abort_file;
use crate::data_dir::downgrade_guard::DowngradeGuard;
use crate::data_dir::files::FileError;
use crate::data_dir::identity::{self, Identity};
use crate::data_dir::permissions::restrict_data_dir;
use crate::data_dir::ring_disk::RingDisk;
use crate::data_dir::ring_file::RingFile;
use crate::data_dir::sync_store;
use crate::env::NodeEnv;
use crate::gossip::Gossip;
use crate::membership::clone_detection::CloneDetector;
use crate::membership::forks::ForkGuard;
use crate::membership::former_cluster;
use crate::membership::gossip_events::{self, GossipOrigin};
use crate::membership::rejoin::{await_earlier_process, merge_grace_ms, prepare_rejoin};
use crate::node::ticker::{DriverWatchdog, spawn_ring_driver};
use crate::raft::Strong;
use crate::services::registry::ServiceRegistry;
use crate::services::{all_services, check, check_machines, check_names};
use crate::settings::{FaultSwitches, Settings};
use crate::shutdown::reason::StopReason;
use crate::standby::FirstContact;

/// Log filters refer to this target, so it does not follow the module name.
const LOG_TARGET: &str = "rkv_server::opening";

/// Interval between anti-entropy exchanges of idle replicas.
const ANTI_ENTROPY_MS: u64 = 10_000;
/// Upper bound on the lifetime of a request: twice the usual timeout.
const VOID_AFTER_MS: u64 = 10_000;
/// How long startup waits for the previous run in this process to close its engine.
const ENGINE_CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long shutdown waits for a write of the identity file.
const IDENTITY_WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long shutdown waits for the ring driver to finish saving a ring.
pub(crate) const RING_DRIVER_EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// A service or state machine has an invalid name, number or policy.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct InvalidProgram(anyhow::Error);

/// The data directory belongs to a cluster with another name.
#[doc(hidden)]
#[derive(Debug, thiserror::Error)]
#[error(
    "cluster.name is {configured:?}, but node.data_dir belongs to the cluster {stored:?}, which \
     cannot be renamed; set cluster.name to {stored:?}, or use another directory"
)]
pub struct OtherCluster {
    configured: String,
    stored: String,
}

/// The open components of a node, kept so that they can be closed in order.
pub(crate) struct Components {
    pub(crate) identity: Arc<Mutex<Identity>>,
    pub(crate) store: Arc<dyn Store>,
    pub(crate) node_core: Arc<NodeCore>,
    pub(crate) strong: Arc<Strong>,
    pub(crate) registry: ServiceRegistry,
    pub(crate) transport: Arc<TcpTransport>,
    pub(crate) gossip: Arc<Gossip>,
    pub(crate) clones: Arc<CloneDetector>,
    pub(crate) ring_driver: JoinHandle<()>,
    pub(crate) watchdog: DriverWatchdog,
    pub(crate) env: Arc<NodeEnv>,
    /// Whether the store's contents are lost when the process exits.
    pub(crate) is_volatile: bool,
    /// Whether this node is waiting to reclaim its identity from a clone.
    pub(crate) is_rejoining: bool,
    /// The n of keyspaces that do not set it.
    pub(crate) default_n: Option<u8>,
    /// Why the store has lost data, if it had when it was opened.
    pub(crate) lost_at_open: Option<String>,
    pub(crate) first_contact: FirstContact,
}

impl Components {
    /// Drops all components, the directory lock last. Blocks while their threads exit.
    pub(crate) fn end(self) {
        self.strong.close();
        drop((self.strong, self.registry, self.node_core, self.env));
        drop(self.gossip);
        let until = Instant::now() + RING_DRIVER_EXIT_TIMEOUT;
        while !self.ring_driver.is_finished() {
            if Instant::now() > until {
                tracing::warn!(target: LOG_TARGET, "timed out waiting for the ring driver to exit");
                break;
            }
            std::thread::sleep(TICK);
        }
        drop(self.store);
        unlock_data_dir(self.identity);
    }
}

/// Releases the directory lock once no other thread shares `identity`. Aborting the membership task
/// does not cancel its blocking write, which must finish before another node opens the directory.
fn unlock_data_dir(identity: Arc<Mutex<Identity>>) {
    let until = Instant::now() + stall_factor::scale(IDENTITY_WRITE_TIMEOUT);
    while Arc::strong_count(&identity) > 1 {
        if Instant::now() > until {
            tracing::warn!(
                target: LOG_TARGET,
                "timed out waiting for a write of the identity; the data directory stays locked \
                 until it finishes"
            );
            return;
        }
        std::thread::sleep(TICK);
    }
}

/// Waits for a killed node of this process to close its engine, which its last tasks can keep open
/// after the directory was unlocked. Opening the store reports any error that remains.
async fn await_previous_engine(storage_dir: &Path) {
    let until = Instant::now() + stall_factor::scale(ENGINE_CLOSE_TIMEOUT);
    while rkv_storage::open::check_unused(storage_dir).is_err() && Instant::now() < until {
        tokio::time::sleep(TICK).await;
    }
}

/// Opens the data directory and assembles the components. Gossip binds to the address of
/// `listener`.
pub(crate) async fn open(
    settings: &Settings,
    listener: &TcpListener,
    switches: FaultSwitches,
    stop_reason: watch::Sender<Option<StopReason>>,
) -> anyhow::Result<Components> {
    check(&all_services(&settings.services)).map_err(InvalidProgram)?;
    check_names(&settings.services).map_err(InvalidProgram)?;
    check_machines(&settings.services.machines).map_err(InvalidProgram)?;
    if let factor @ 2.. = stall_factor::get()
        && std::env::var_os(stall_factor::VARIABLE).is_some()
    {
        tracing::warn!(
            target: LOG_TARGET,
            factor, "{} delays failure detection; use it only in tests", stall_factor::VARIABLE
        );
    }
    let (me, dir) = (&settings.name, &settings.data_dir);
    let storage_dir = dir.join("storage");
    rkv_storage::disk::ballast::make_room_to_start(&storage_dir);
    let mut identity = Identity::open(dir, me)?;
    await_previous_engine(&storage_dir).await;
    let (mut ring_file, stored) = RingFile::open(dir)?;
    let member = cluster::Identity {
        name: me.clone(),
        incarnation: identity.incarnation(),
        boot: identity.boot(),
        addresses: settings.addresses.clone(),
        zone: settings.zone.clone(),
        weight: settings.weight,
    };
    let is_founded_now = stored.is_none();
    let stored = match stored {
        // Gossip uses the configured name and joins the stored one, so no node could join.
        Some(stored) if stored.ring.cluster_name != settings.cluster => {
            identity.revert()?;
            let (configured, stored) = (settings.cluster.clone(), stored.ring.cluster_name.clone());
            return Err(OtherCluster { configured, stored }.into());
        }
        Some(stored) => stored,
        None => {
            identity.check_foundable(&storage_dir)?;
            bootstrap(settings, &member, &mut ring_file)?
        }
    };
    let tcp = TcpConfig {
        identity: handshake::Identity {
            name: me.clone(),
            incarnation: identity.incarnation(),
            boot: identity.boot(),
            role: Role::Peer,
            address: settings.addresses.peer.clone(),
            cluster: settings.cluster.clone(),
            protocol: (handshake::PROTOCOL_MIN, handshake::PROTOCOL_MAX),
        },
        secrets: settings.effective_keyring().transport,
        tls: settings.tls.clone(),
        timings: Timings::default().with_stall_factor(stall_factor::get()),
        faults: switches.links.clone(),
    };
    let memory = settings.memory;
    let files = rkv_storage::file_budget::FileBudget::current();
    rkv_wire::client_sockets::set_limit(files.client_sockets);
    let transport = TcpTransport::with_queue_limit(tcp, memory.peer_queue_bytes);
    let transport = Arc::new(transport.with_handshake_limit(files.handshakes));
    await_earlier_process(settings, &identity, &stored.ring, &transport, listener).await?;
    let first_contact = FirstContact::attempt(settings, &stored.ring).await;
    identity.moves_to(&settings.addresses.peer)?;
    let rejoin = prepare_rejoin(settings, &mut identity, &stored.ring, &storage_dir)?;
    let custom = settings.services.backend.as_ref();
    let is_replicated = rkv_vnode::is_replicated(&stored.ring, me, settings.defaults.n);
    let on_damage = match is_replicated {
        true => OnDamage::Rebuild,
        false => OnDamage::Refuse,
    };
    let needs_store = !is_replicated && identity.has_had_store() && rejoin.is_none();
    let opened = match needs_store && is_missing(&storage_dir) {
        true => Err(OpenError::Damaged {
            dir: storage_dir.clone(),
            cause: "the directory is missing or empty, and no other node has its data".to_owned(),
        }),
        false => rkv_storage::open_backend_with(
            settings.backend,
            custom,
            &storage_dir,
            memory.storage,
            on_damage,
        ),
    };
    let mut opened = opened.inspect_err(|_| {
        let founded = is_founded_now.then_some((&ring_file, storage_dir.as_path()));
        if let Err(error) = undo_start(&mut identity, founded) {
            tracing::warn!(target: LOG_TARGET, %error, "failed to undo the aborted start");
        }
    })?;
    let downgrade_guard = DowngradeGuard::new(storage_dir.clone(), &stored.ring);
    restrict_data_dir(dir).map_err(FileError::io(dir))?;
    if let Some(aside) = &opened.set_aside {
        tracing::warn!(target: LOG_TARGET, folder = %aside.display(), "the store failed to open and was set aside; rebuilding the replicas from the other nodes");
    }
    if identity.may_lack_writes() {
        tracing::warn!(
            target: LOG_TARGET,
            "the last writes may not have been synced, because the host went down or the store \
             failed; comparing the replicas with those of any other nodes"
        );
    }
    if let Some(bytes) = settings.memory_bytes
        && custom.is_none()
        && opened.backend.is_volatile()
    {
        opened.backend = Arc::new(Memory::with_room_for(bytes));
    }
    let volatile = opened.backend.is_volatile();
    let is_lossy = volatile || opened.fresh || opened.lost.is_some() || identity.may_lack_writes();
    let beginning = match is_founded_now {
        true => BootKind::Founded,
        // This store lacks the writes that another process acknowledged under this identity.
        false if rejoin.is_some() => BootKind::Lossy,
        false if is_lossy => BootKind::Lossy,
        false => BootKind::Intact,
    };
    // Such a store becomes a new voter in its Raft groups, so that no group relies on state that it
    // may have lost.
    let may_lack = opened.lost.is_some() || rejoin.is_some();
    if let Some(losses) = opened.backend.losses() {
        losses.set_repairable(is_replicated);
        // Until the repair watch has checked the vnodes.
        losses.set_rebuilding(true);
        losses.restart_on_unsynced();
    }
    let store = rkv_storage::start_within(
        opened.backend,
        settings.durability,
        settings.sync_interval,
        switches.disk.clone(),
        memory.storage,
    )?;

    let boot_id = identity.boot_id();
    let clock = Arc::new(Clock::new(boot_id, settings.max_drift_ms));
    let (events, inbox) = mpsc::channel();
    let env = Arc::new(NodeEnv::new(
        me.clone(),
        clock.clone(),
        transport.clone(),
        events,
        stop_reason,
        ForkGuard::new(member.clone(), &stored.ring),
    ));
    env.record_ring_addresses(&stored.ring);
    let void_after_ms = VOID_AFTER_MS + 2 * settings.max_drift_ms;
    let vnodes = rkv_vnode::Settings {
        boot: boot_id,
        max_drift_ms: settings.max_drift_ms,
        transfers: settings.transfers,
        bytes_per_s: settings.bytes_per_s,
        grace_ms: settings.grace.as_millis() as u64,
        delete_grace_ms: (settings.delete_grace.as_millis() as u64).max(void_after_ms),
        void_after_ms,
        anti_entropy_ms: ANTI_ENTROPY_MS,
        fault: Fault::None,
    };
    let mut numbered = settings.clone();
    let partitions = stored.ring.partitions;
    let registry = ServiceRegistry::open(dir, store.clone(), partitions, &mut numbered.services)?;
    let settings = &numbered;
    let host = Host::open(
        me.clone(),
        stored.ring.clone(),
        all_services(&settings.services),
        store.clone(),
        env.clone(),
        vnodes,
        beginning,
    )?;
    host.set_min_share(settings.min_background_share);
    let service_memory = &host.service_resources().memory;
    service_memory.set_limits(
        memory.service_queue_bytes(),
        memory.service_schedule_bytes(),
    );
    // A full disk must not keep the node from serving reads.
    if !settings.services.on_ring.is_empty()
        && let Err(error) = abort_file::open(dir, &host)
    {
        host.status().add_warning(format!(
            "failed to open the file `aborts`, so a timer could abort this node repeatedly: {error}"
        ));
    }
    let backend = settings.backend_name().to_owned();
    host.status()
        .update_store_report(|report| report.backend = Some(backend));
    // The replica phases record what may be missing. They must be durable before the identity file
    // stops recording it.
    sync_store(&*store)?;
    identity.data_is_known(settings.durability == Durability::Always)?;
    if !volatile {
        identity.record_store()?;
    }
    for aside in rkv_storage::folders_set_aside(&storage_dir) {
        host.status().add_warning(format!(
            "damaged or outdated files were set aside in {}; inspect it, then remove it",
            aside.display()
        ));
    }
    if rejoin.is_some() {
        let remedy = "stop any process that runs on a copy; if half of the members or more wait to \
            rejoin, run `rkv cluster recover --without` with their names on a member that does \
            not; if a member runs an older version, run `rkv cluster commit`";
        host.alarms()
            .raise(AlarmKind::Cloned, AWAITS_REJOIN.to_owned(), remedy);
    }
    let node_core = NodeCore::start(
        host,
        env.clone(),
        clock,
        Drift::new(settings.max_drift_ms),
        Keyspace::default_with(settings.defaults),
        settings.bounds,
        boot_id,
    );
    let life = format!("{me}~{}", identity.incarnation());
    let voter = rkv_groups::Identity {
        node: me.clone(),
        life: life.into(),
        boot: identity.boot(),
        seed: identity::random()? as u64,
        may_lack,
    };
    let machines = settings.services.machines.clone();
    let strong = Strong::start(
        &voter,
        machines,
        (store.clone(), &settings.data_dir),
        &node_core,
        (Arc::<NodeEnv>::downgrade(&env), env.monotonic),
        &memory,
    )?;
    env.attach_strong(&strong);
    first_contact.restrict(&node_core, &strong);
    // The new Raft store ID must be durable too. Under the old ID, the node could vote again in a
    // term whose vote it has forgotten.
    sync_store(&*store)?;
    rkv_storage::loss_is_known(&storage_dir)?;
    let machine_config = cluster::Config {
        seed: boot_id,
        wall_at_zero_ms: env.wall_ms().saturating_sub(env.now_ms()),
        removed_grace_ms: merge_grace_ms(settings),
        comeback: rejoin,
        conflict_scope: match settings.seeds.is_empty() {
            true => ConflictScope::SameAddress,
            false => ConflictScope::AnyAddress,
        },
        ..cluster::Config::default()
    };
    let mut machine = Cluster::new(member, stored, machine_config, env.now_ms());
    machine.set_stall_factor(stall_factor::get());
    machine.set_default_n(settings.defaults.n);
    let initial_state = machine.gossip_state();
    if let Some(period) = former_cluster::listening_period(settings) {
        machine.listen_until(env.now_ms() + period.as_millis() as u64);
    }
    node_core.join_gate().set_listening(machine.is_listening());
    if machine.is_provisional() && former_cluster::needs_confirmation(settings) {
        node_core.join_gate().await_confirmation();
    }
    // This must precede client writes, which the join could lose.
    node_core
        .join_gate()
        .resume(machine.asks(), !settings.seeds.is_empty());
    node_core
        .join_gate()
        .set_conflict(machine.conflict().as_ref());
    let ring_disk = RingDisk {
        file: ring_file,
        guard: downgrade_guard,
        faults: switches.disk,
    };
    let ring_driver = RingDriver::new(machine, Box::new(ring_disk));
    let watchdog = DriverWatchdog::default();
    let driven = (Arc::downgrade(&node_core), Arc::downgrade(&strong));
    let ring_driver = spawn_ring_driver(ring_driver, inbox, driven, watchdog.clone())?;
    let from = GossipOrigin {
        listen: listener.local_addr()?,
        generation: env.wall_ms(),
        initial_state,
    };
    let clones = Arc::new(CloneDetector::default());
    let gossip = gossip_events::start(
        settings,
        from,
        &node_core,
        &env,
        clones.clone(),
        switches.links,
    )?;
    env.attach_gossip(&gossip);
    Ok(Components {
        identity: Arc::new(Mutex::new(identity)),
        store,
        node_core,
        strong,
        registry,
        transport,
        gossip,
        clones,
        ring_driver,
        watchdog,
        env,
        is_volatile: volatile,
        is_rejoining: rejoin.is_some(),
        default_n: settings.defaults.n,
        lost_at_open: opened.lost,
        first_contact,
    })
}

/// Returns whether `dir` does not exist or is empty. An unreadable one is neither.
fn is_missing(dir: &Path) -> bool {
    match fs::read_dir(dir) {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    }
}

/// Reverts the changes of a start whose store did not open. `founded` has the ring and the storage
/// directory if this start bootstrapped the cluster; the directory was empty before.
fn undo_start(
    identity: &mut Identity,
    founded: Option<(&RingFile, &Path)>,
) -> Result<(), FileError> {
    if let Some((ring_file, storage_dir)) = founded {
        // In this order, because a node with data but no ring does not start.
        for entry in fs::read_dir(storage_dir).into_iter().flatten().flatten() {
            let path = entry.path();
            let removed = fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path));
            removed.map_err(FileError::io(&path))?;
        }
        ring_file.remove()?;
    }
    identity.revert()
}

/// Bootstraps a single-node cluster. Its ring is saved before any data can be written.
fn bootstrap(
    settings: &Settings,
    member: &cluster::Identity,
    ring_file: &mut RingFile,
) -> anyhow::Result<Stored> {
    let partitions = settings.partitions;
    let id = ClusterId(identity::random()?);
    let (name, replicas) = (&settings.cluster, settings.replicas);
    let first = Stored::found(member, id, name, partitions, replicas);
    let mut stored = match settings.format_2 {
        true => {
            let mut ring = Ring::clone(&first.ring).with_current_features();
            ring.databases = settings.databases;
            Stored::fresh(ring.with_default_n(settings.defaults.n))
        }
        false => first,
    };
    stored.is_provisional = true;
    ring_file
        .save(&stored)
        .map_err(anyhow::Error::msg)
        .context("failed to save the ring of the new cluster")?;
    Ok(stored)
}
