//! Opens a data folder and builds a node's state machines on it.

use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use parking_lot::Mutex;
use rkv_kv::{Engine, Keyspace};
use rkv_messages::trouble::Cause;
use rkv_quorum::clock::{Clock, Drift};
use rkv_ring::ClusterId;
use rkv_ring::cluster::{self, Cluster, Stored};
use rkv_ring::keeper::{Keeper, RingStore as _};
use rkv_storage::memory::Memory;
use rkv_storage::{Durability, Store};
use rkv_vnode::{Beginning, Fault, Host, World};
use rkv_wire::handshake::{self, Role, Secrets};
use rkv_wire::tcp::{TcpConfig, TcpTransport, Timings};
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::comeback::{await_earlier, come_back, merge_grace_ms};
use crate::gossip::Chat;
use crate::hearing::{Speaker, chat};
use crate::identity::{self, Identity};
use crate::node::Ending;
use crate::permissions::restrict_data_dir;
use crate::ring_disk::RingDisk;
use crate::ring_file::RingFile;
use crate::routine::{Pulse, TICK, keep};
use crate::service_registry::ServiceRegistry;
use crate::services::{check, check_machines, check_names, services};
use crate::settings::{Settings, Switches};
use crate::strong::Strong;
use crate::world::RealWorld;

/// How often quiet copies are compared with a peer's.
const ANTI_ENTROPY_MS: u64 = 10_000;
/// How long a request lasts at most, and twice as long as it usually may.
const VOID_AFTER_MS: u64 = 10_000;
/// How long a ring that is being written may take to land when a node ends.
pub(crate) const KEEPER_ENDS: Duration = Duration::from_secs(2);

/// Everything that is open, so that it can be closed in order.
pub(crate) struct Parts {
    pub(crate) identity: Arc<Mutex<Identity>>,
    pub(crate) store: Arc<dyn Store>,
    pub(crate) engine: Arc<Engine>,
    pub(crate) strong: Arc<Strong>,
    pub(crate) registry: ServiceRegistry,
    pub(crate) transport: Arc<TcpTransport>,
    pub(crate) gossip: Arc<Chat>,
    pub(crate) keeper: JoinHandle<()>,
    pub(crate) pulse: Pulse,
    pub(crate) world: Arc<RealWorld>,
    /// Whether the store ends with the process.
    pub(crate) is_volatile: bool,
    /// Whether this node waits to have its place back.
    pub(crate) comes_back: bool,
}

impl Parts {
    /// Lets everything go, the folder last. Waits for threads.
    pub(crate) fn end(self) {
        self.strong.close();
        drop((self.strong, self.registry, self.engine, self.world));
        drop(self.gossip);
        let until = Instant::now() + KEEPER_ENDS;
        while !self.keeper.is_finished() {
            if Instant::now() > until {
                tracing::warn!("the ring's keeper is still busy");
                break;
            }
            std::thread::sleep(TICK);
        }
        drop(self.store);
        drop(self.identity);
    }
}

/// Opens the folder and puts the machines together; gossip listens where `listener` does.
pub(crate) async fn open(
    settings: &Settings,
    listener: &TcpListener,
    switches: Switches,
    ending: watch::Sender<Option<Ending>>,
) -> anyhow::Result<Parts> {
    check(&services(settings))?;
    check_names(&settings.services)?;
    check_machines(&settings.services.machines)?;
    let (me, dir) = (&settings.name, &settings.data_dir);
    let mut identity = Identity::open(dir, me)?;
    let (mut ring_file, stored) = RingFile::open(dir)?;
    let storage_dir = dir.join("storage");
    let who = cluster::Identity {
        name: me.clone(),
        incarnation: identity.incarnation(),
        boot: identity.boot(),
        addresses: settings.addresses.clone(),
        zone: settings.zone.clone(),
        weight: settings.weight,
    };
    let is_founded_now = stored.is_none();
    let stored = match stored {
        Some(stored) => {
            warn_of_other_shape(settings, &stored);
            stored
        }
        None => {
            identity.check_foundable(&storage_dir)?;
            found(settings, &who, &mut ring_file)?
        }
    };
    let transport = Arc::new(TcpTransport::new(TcpConfig {
        identity: handshake::Identity {
            name: me.clone(),
            incarnation: identity.incarnation(),
            boot: identity.boot(),
            role: Role::Peer,
            address: settings.addresses.peer.clone(),
            cluster: settings.cluster.clone(),
            protocol: (handshake::PROTOCOL_MIN, handshake::PROTOCOL_MAX),
        },
        secrets: Secrets::new(
            settings.secret.as_deref(),
            settings.client_secret.as_deref(),
        )
        .with_verifier(settings.users.verifier()),
        tls: settings.tls.clone(),
        timings: Timings::default(),
        faults: switches.links.clone(),
    }));
    await_earlier(settings, &identity, &stored.ring, &transport, listener).await?;
    identity.moves_to(&settings.addresses.peer)?;
    let comeback = come_back(settings, &mut identity, &stored.ring, &storage_dir)?;
    let mut opened = rkv_storage::open(settings.backend, &storage_dir)?;
    restrict_data_dir(dir).map_err(crate::files::FileError::io(dir))?;
    if let Some(aside) = &opened.set_aside {
        tracing::warn!(folder = %aside.display(), "storage did not open and was set aside; the copies are filled again from the other nodes");
    }
    if identity.may_lack_writes() {
        tracing::warn!(
            "the machine went down, and the last writes may not have been on disk: the copies are filled again from the other nodes"
        );
    }
    if let Some(bytes) = settings.memory_bytes
        && opened.backend.is_volatile()
    {
        opened.backend = Arc::new(Memory::with_room_for(bytes));
    }
    let volatile = opened.backend.is_volatile();
    let is_lossy = volatile || opened.fresh || opened.lost.is_some() || identity.may_lack_writes();
    let beginning = match is_founded_now {
        true => Beginning::Founded,
        // What another process acknowledged as this node is not here.
        false if comeback.is_some() => Beginning::Lossy,
        false if is_lossy => Beginning::Lossy,
        false => Beginning::Intact,
    };
    // Then it is another voter in its groups: nobody counts on what it may have forgotten.
    let may_lack = opened.lost.is_some() || comeback.is_some();
    let store = rkv_storage::start(
        opened.backend,
        settings.durability,
        settings.sync_interval,
        switches.disk.clone(),
    )?;

    let boot_id = identity.boot_id();
    let clock = Arc::new(Clock::new(boot_id, settings.max_drift_ms));
    let (events, inbox) = mpsc::channel();
    let world = Arc::new(RealWorld::new(
        me.clone(),
        clock.clone(),
        transport.clone(),
        events,
        ending,
    ));
    world.listed_addresses(&stored.ring);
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
        services(settings),
        store.clone(),
        world.clone(),
        vnodes,
        beginning,
    )?;
    // The copies' phases say what may be missing: they go to the disk before the folder stops saying it.
    synced(&*store)?;
    identity.data_is_known(settings.durability == Durability::Always)?;
    for aside in rkv_storage::folders_set_aside(&storage_dir) {
        host.note(format!(
            "storage did not open and is set aside in {}: look at it, then remove it",
            aside.display()
        ));
    }
    if comeback.is_some() {
        let what = "a copy of this data folder, or a later state of it, took this node's place; this node waits to have it back";
        let remedy = "stop the process that runs on the copy; while a member runs an older version, `rkv cluster commit`";
        host.troubled(Cause::Cloned, what.to_owned(), remedy);
    }
    let engine = Engine::start(
        host,
        world.clone(),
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
        &engine,
        &world,
    )?;
    // So does the name that the groups have for this store: under the old one it would vote again where it has forgotten its vote.
    synced(&*store)?;
    rkv_storage::loss_is_known(&storage_dir)?;
    let machine_config = cluster::Config {
        seed: boot_id,
        wall_at_zero_ms: world.wall_ms().saturating_sub(world.now_ms()),
        removed_grace_ms: merge_grace_ms(settings),
        comeback,
        ..cluster::Config::default()
    };
    let machine = Cluster::new(who, stored, machine_config, world.now_ms());
    let facts = machine.facts();
    // Before clients can write what would be lost with the join.
    engine.resume_join(machine.asks(), !settings.seeds.is_empty());
    let ring_disk = RingDisk {
        file: ring_file,
        faults: switches.disk,
    };
    let keeper = Keeper::new(machine, Box::new(ring_disk));
    let pulse = Pulse::default();
    let driven = (Arc::downgrade(&engine), Arc::downgrade(&strong));
    let keeper = keep(keeper, inbox, driven, pulse.clone())?;
    let from = Speaker {
        listen: listener.local_addr()?,
        generation: world.wall_ms(),
        facts,
    };
    let gossip = chat(settings, from, &engine, &world, switches.links)?;
    world.gossip_is(&gossip);
    Ok(Parts {
        identity: Arc::new(Mutex::new(identity)),
        store,
        engine,
        strong,
        registry,
        transport,
        gossip,
        keeper,
        pulse,
        world,
        is_volatile: volatile,
        comes_back: comeback.is_some(),
    })
}

/// All that was written so far is on the disk when this returns.
pub(crate) fn synced(store: &dyn Store) -> Result<(), rkv_storage::Error> {
    let (tell, told) = mpsc::channel();
    store.sync(Box::new(move |result| drop(tell.send(result))));
    told.recv().unwrap_or(Err(rkv_storage::Error::Closed))
}

/// The ring of a cluster of one, on disk before there is any data that would belong to it.
fn found(
    settings: &Settings,
    who: &cluster::Identity,
    ring_file: &mut RingFile,
) -> anyhow::Result<Stored> {
    let partitions = settings.partitions;
    let id = ClusterId(identity::random()?);
    let (name, replicas) = (&settings.cluster, settings.replicas);
    let stored = Stored::found(who, id, name, partitions, replicas);
    ring_file
        .save(&stored)
        .map_err(anyhow::Error::msg)
        .context("cannot save the ring of a new cluster")?;
    Ok(stored)
}

fn warn_of_other_shape(settings: &Settings, stored: &Stored) {
    let (ring, asked) = (&stored.ring, settings);
    let has_others = ring.partitions != asked.partitions && !ring.resized;
    if has_others || ring.replicas != asked.replicas {
        tracing::warn!(
            "ring.partitions = {} and ring.replicas = {} are read only when a cluster is founded; this one has {} and {}",
            asked.partitions.get(),
            asked.replicas,
            ring.partitions.get(),
            ring.replicas
        );
    }
}
