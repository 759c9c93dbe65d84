//! Starts, runs and crashes simulated nodes.

use std::cmp::Ordering::{Equal, Greater, Less};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use rand::RngExt;
use rkv_kv::{Keyspace, KvService, NodeCore};
use rkv_messages::message::Message;
use rkv_quorum::clock::{Clock, Drift};
use rkv_ring::cluster::{Cluster, Config, Event, Identity, Stored, Target};
use rkv_ring::driver::RingDriver;
use rkv_ring::{
    Addresses, ClusterId, Incarnation, Member, NodeName, PartitionCount, Placement, Ring, Status,
    boot, cluster,
};
use rkv_vnode::service::ping::Ping;
use rkv_vnode::{BootKind, Fault, Host, Service, Settings};

use super::{SimEvent, TICK_MS, World};
use crate::check::new_owners::UnownedReplicas;
use crate::check::no_lost_writes::has_kept_quorum_data;
use crate::coverage::death_before;
use crate::disk::Crash;
use crate::node::{
    CrashPoint, Crashing, NodeEffect, NodeWorld, Running, SimRingFile, WALL_START_MS,
};
use crate::options::FormatPlan;
use crate::services::bank;
use crate::services::counters::{self, NodeHandle};
use crate::services::sets::Sets;

pub(super) const MAX_DRIFT_MS: u64 = 500;
/// The delay before restarting a node that could not open its data directory.
const START_AGAIN_MS: u64 = 200;
/// Most crashed nodes restart within this time.
const EXIT_LOST_MS: u64 = 2_500;

impl World {
    pub(super) fn start(&mut self, node: usize) {
        if self.nodes[node].running.is_some() || self.nodes[node].left {
            return;
        }
        if self.nodes[node].disk.refusal().is_some() || self.stalled_for(node).is_some() {
            // A node cannot start on an unwritable data directory; its supervisor retries.
            return self.push(START_AGAIN_MS, SimEvent::Start { node });
        }
        let Some(has_lost_writes) = self.open_store(node) else {
            return;
        };
        self.nodes[node].boot += 1;
        self.disturb();
        self.observer.started(node);
        self.note_space(node);
        self.observer.clocks_disturbed(self.now());
        // A restarted peer counts as reachable until its first probes have gone unanswered.
        self.isolation = Default::default();
        let sim = &mut self.nodes[node];
        // The boot count stands in for a random number: it differs for every boot.
        sim.folder_boot = boot::next(sim.folder_boot, sim.boot as u16);
        let boot = self.nodes[node].boot;
        self.note(4, node);
        self.log(|| format!("{} starts, boot {boot}", self.nodes[node].name));
        let identity = self.identity(node);
        let saved = self.nodes[node].ring_file.lock().clone();
        let beginning = match (&saved, self.options.volatile) {
            (None, _) => BootKind::Founded,
            (Some(_), true) => BootKind::Lossy,
            (Some(saved), _) if self.nodes[node].comes_back(&saved.ring) => BootKind::Lossy,
            (Some(_), false) => self.nodes[node].beginning(),
        };
        let stored = saved.unwrap_or_else(|| self.bootstrap(&identity));
        *self.nodes[node].ring_file.lock() = Some(stored.clone());
        let wishes: Arc<Mutex<Vec<NodeEffect>>> = Arc::default();
        let holds_groups = Arc::new(AtomicBool::new(false));
        let around = (&wishes, &holds_groups);
        let engine = self.engine(node, &stored, beginning, around);
        let mut strong = self.open_strong(node, &stored, &holds_groups, has_lost_writes);
        if let Some(strong) = &mut strong {
            let link = Box::new(super::raft_services::Link(wishes.clone()));
            strong
                .groups
                .serve_services(engine.host().link_raft_services(link));
        }
        let mortal = Arc::new(CrashPoint::default());
        let file = SimRingFile {
            disk: self.nodes[node].disk.clone(),
            saved: self.nodes[node].ring_file.clone(),
            mortal: mortal.clone(),
            wishes: wishes.clone(),
        };
        let config = self.config(node, boot);
        let machine = Cluster::new(identity, stored, config, self.now());
        self.nodes[node].facts = Some(machine.gossip_state());
        self.nodes[node].running = Some(Running {
            engine,
            keeper: RingDriver::new(machine, Box::new(file)),
            strong,
            wishes,
            mortal,
        });
        self.start_discovery(node);
        self.with(node, |_| ());
        self.groups_start(node);
        let jitter = self.rng.random_range(0..TICK_MS);
        self.push(jitter, SimEvent::Tick { node, boot });
        self.gossip_round(node);
    }

    pub(super) fn identity(&self, node: usize) -> Identity {
        let name = self.nodes[node].name.clone();
        Identity {
            incarnation: Incarnation(
                u128::from(self.options.seed) << 32
                    | u128::from(self.nodes[node].life) << 16
                    | (node as u128 + 1),
            ),
            boot: self.nodes[node].folder_boot,
            addresses: addresses(&name),
            zone: self.zone_of(node).map(|zone| format!("z{zone}")),
            weight: 1.0,
            name,
        }
    }

    /// Bootstraps a single-node cluster for a node that starts for the first time.
    fn bootstrap(&self, me: &Identity) -> Stored {
        let member = Member {
            incarnation: me.incarnation,
            status: Status::Valid,
            addresses: me.addresses.clone(),
            zone: me.zone.clone(),
            weight: 1.0,
        };
        let q = PartitionCount::new(self.options.partitions).expect("a power of two");
        let id = cluster_of(me);
        let mut ring = Ring::found(id, "sim", q, 3, me.name.clone(), member);
        if self.options.format == FormatPlan::V2 {
            ring = ring.with_current_features();
        }
        if self.options.ignores_zones {
            ring.placement = Placement::Balanced;
        }
        Stored::fresh(ring)
    }

    fn engine(
        &self,
        node: usize,
        stored: &Stored,
        beginning: BootKind,
        (wishes, holds_groups): (&Arc<Mutex<Vec<NodeEffect>>>, &Arc<AtomicBool>),
    ) -> Arc<NodeCore> {
        let sim = &self.nodes[node];
        let jobs = wishes.clone();
        sim.disk
            .wake(Arc::new(move || jobs.lock().push(NodeEffect::DiskJob)));
        let world = Arc::new(NodeWorld {
            now_ms: self.now_ms.clone(),
            wall_offset_ms: sim.wall_offset_ms.clone(),
            wishes: wishes.clone(),
            holds_groups: holds_groups.clone(),
        });
        let boot_id = boot_id(node, sim.boot) | self.site.as_ref().map_or(0, |it| it.index << 7);
        let settings = Settings {
            boot: boot_id,
            max_drift_ms: MAX_DRIFT_MS,
            transfers: 2,
            bytes_per_s: 0,
            grace_ms: 500,
            delete_grace_ms: self.options.delete_grace_ms,
            void_after_ms: self.options.delete_grace_ms,
            anti_entropy_ms: 1_000,
            fault: self.options.fault,
        };
        let mut services: Vec<Arc<dyn Service>> = vec![Arc::new(Ping), Arc::new(KvService)];
        if self.site.is_some() || self.options.services.is_some() {
            services = vec![Arc::new(KvService)];
        }
        if self.options.coverage_calls {
            services.push(super::coverage_calls::service());
        }
        if self.options.raft_services {
            services.push(bank::service());
        }
        let node_handle = NodeHandle::default();
        if self.options.services.is_some() {
            let (abort_file, journal) =
                (self.services.aborts.file_of(node), &self.services.journal);
            services.push(counters::service(
                journal.clone(),
                node_handle.clone(),
                abort_file,
            ));
            services.push(Arc::new(Sets(journal.clone())));
        }
        let host = Host::open(
            sim.name.clone(),
            stored.ring.clone(),
            services,
            sim.disk.clone(),
            world.clone(),
            settings,
            beginning,
        )
        .expect("failed to open a simulated disk");
        if self.options.services.is_some() {
            self.services.aborts.open(node, &host);
        }
        // No simulated slot is large enough for chunks of the production size.
        if let entries @ 1.. = (self.options.draws().below("chunks", 3) + node as u64) % 3 {
            host.use_small_chunks(entries as usize);
        }
        self.enlarge_store(node, &host, wishes);
        self.drive_slices(node, &host, wishes);
        let node_core = NodeCore::start(
            host,
            world,
            Arc::new(Clock::new(boot_id, MAX_DRIFT_MS)),
            Drift::new(MAX_DRIFT_MS),
            Keyspace::default_with(self.options.request_defaults()),
            self.options.bounds(),
            // Request numbers count up from here, and must not reach those of another boot. They
            // have 43 bits, which leaves room for 2,048 boots.
            boot_id << 24,
        );
        if self.options.consolidations {
            node_core.counters().consolidate_eagerly();
        }
        node_handle.get_or_init(|| Arc::downgrade(&node_core));
        node_core
    }

    fn config(&self, node: usize, boot: u64) -> Config {
        let council = self.options.council;
        Config {
            detection_ms: council.detection_ms,
            epoch_interval_ms: council.epoch_interval_ms,
            wall_at_zero_ms: WALL_START_MS,
            removed_grace_ms: self.options.delete_grace_ms / 2,
            exit_lost_ms: EXIT_LOST_MS,
            comeback: self.nodes[node].comeback,
            conflict_scope: match self.options.has_seeds() {
                true => cluster::ConflictScope::AnyAddress,
                false => cluster::ConflictScope::Off,
            },
            seed: self.options.seed ^ boot_id(node, boot),
            fault: match self.options.fault {
                Fault::PromiseNotPersisted => cluster::Fault::PromiseNotPersisted,
                Fault::MajoritySkipped => cluster::Fault::MajoritySkipped,
                Fault::ActOnOldReady => cluster::Fault::ActOnOldReady,
                Fault::DeadIdentityReused => cluster::Fault::DeadIdentityReused,
                _ => cluster::Fault::None,
            },
            ..Config::default()
        }
    }

    /// Calls `act` on a node, if it runs, and executes the resulting effects.
    pub(super) fn with(&mut self, node: usize, act: impl FnOnce(&Arc<NodeCore>)) {
        let Some(running) = &self.nodes[node].running else {
            return;
        };
        let engine = running.engine.clone();
        let wishes = running.wishes.clone();
        act(&engine);
        if let Some(violation) = self.nodes[node].disk.bounded_steps.take_violation() {
            self.node_violation.get_or_insert(violation);
        }
        let boot = self.nodes[node].boot;
        let wished = std::mem::take(&mut *wishes.lock());
        for wish in wished {
            self.execute_effect(node, boot, &engine, wish);
        }
    }

    fn execute_effect(&mut self, node: usize, boot: u64, engine: &Arc<NodeCore>, wish: NodeEffect) {
        match wish {
            NodeEffect::Send(to, message) => {
                if let Some(to) = self.index(&to) {
                    self.send(node, to, engine.clock().reading(), message);
                }
            }
            NodeEffect::SendCluster(target, message) => {
                self.observer.sent_to_cluster(&self.nodes[node], &message);
                let to = match &target {
                    Target::Node(name) => self.index(name),
                    Target::Address(address) => {
                        let name = address.split(':').next().unwrap_or_default();
                        self.index(&NodeName::from(name))
                    }
                };
                if let Some(to) = to {
                    self.send(node, to, 0, Message::Cluster(Box::new(message)));
                }
            }
            NodeEffect::Keeper(event) => {
                let event = Box::new(event);
                self.push(0, SimEvent::Keeper { node, boot, event });
            }
            NodeEffect::Publish(facts) => {
                self.nodes[node].facts = Some(facts);
                self.gossip_round(node);
            }
            NodeEffect::Defer(_) if !self.runs(node, boot) => {}
            NodeEffect::Defer(task) => match &mut self.pipeline {
                Some(deferred) => deferred.push(task),
                None => self.with(node, |_| task.0()),
            },
            NodeEffect::Link(_) if !self.runs(node, boot) => {}
            NodeEffect::Link(request) => self.execute_link_request(node, *request),
            NodeEffect::Spawn(work) => self.schedule_spawned(node, boot, work),
            NodeEffect::DiskJob => self.queued(node, boot),
            NodeEffect::Slice => self.schedule_slice(node, boot),
            NodeEffect::Fetch => {
                let after = self.fetch_ms();
                self.push(after, SimEvent::Fetched { node, boot });
            }
            NodeEffect::Written(by, result) => {
                self.step_groups(node, rkv_groups::Event::Written { by, result });
            }
            NodeEffect::NotSaved => self.count("ring not saved"),
            NodeEffect::Saved(stored) => self.observer.saved(&self.nodes[node].name, &stored),
            NodeEffect::Adopted(ring) => {
                self.note(5, node);
                let name = &self.nodes[node].name;
                self.log(|| {
                    let (epoch, rows, moves) = (ring.epoch, &ring.rows, &ring.moves);
                    format!("{name} adopts {epoch}: {rows:?} moves {moves:?}")
                });
                if ring.epoch.0 > self.epochs {
                    let now = self.partitions.replace(ring.partitions);
                    match now.map(|before| before.get().cmp(&ring.partitions.get())) {
                        Some(Less) => self.count("partitions split"),
                        Some(Greater) => self.count("partitions joined"),
                        Some(Equal) | None => {}
                    }
                }
                self.epochs = self.epochs.max(ring.epoch.0);
                let now_ms = self.now();
                self.observer.adopted(&self.nodes[node].name, &ring, now_ms);
            }
            NodeEffect::Superseded => self.rejoin(node),
            NodeEffect::Left => {
                self.count("left");
                if self.is_removed_long_ago(node) {
                    self.observer
                        .given_up(&self.nodes, node, &self.history.lock());
                }
                self.nodes[node].left = true;
                self.crash(node, Crash::Kill);
            }
            NodeEffect::Warn(text) => {
                self.check_warning(&text);
                self.log(|| format!("{} warns: {text}", self.nodes[node].name))
            }
        }
    }

    /// Returns whether a node was force-removed so long ago that its peers no longer accept its
    /// data.
    fn is_removed_long_ago(&self, node: usize) -> bool {
        let life = self.identity(node).incarnation;
        let wall_ms = WALL_START_MS + self.now();
        let grace_ms = self.options.delete_grace_ms / 2;
        let stored = self.nodes[node].ring_file.lock();
        let mut removed = stored.iter().flat_map(|stored| &stored.ring.removed);
        removed.any(|it| it.incarnation == life && wall_ms >= it.at_ms + grace_ms)
    }

    /// Passes an event to a node's ring driver, which may crash between any two of its effects.
    pub(super) fn step_keeper(&mut self, node: usize, event: Event) {
        let council = self.council();
        let Some(mut running) = self.nodes[node].running.take() else {
            return;
        };
        let mortal = running.mortal.clone();
        if !(self.faults_are_active() && self.may_crash()) {
            mortal.leave(u64::MAX);
        } else if mortal.left() > council.dies_within {
            mortal.leave(self.rng.random_range(0..council.dies_within));
        }
        let crashing = Crashing {
            engine: &running.engine.clone(),
            mortal: &mortal,
        };
        let unowned = UnownedReplicas::of(&running.engine);
        running.keeper.step(self.now(), event, &crashing);
        self.observer.check_new_owner(&unowned, &running.engine);
        running
            .engine
            .join_gate()
            .set_contact(running.keeper.machine().asks());
        let conflict = running.keeper.machine().conflict();
        running.engine.join_gate().set_conflict(conflict.as_ref());
        self.nodes[node].running = Some(running);
        self.with(node, |_| ());
        if let Some(what) = mortal.died_before() {
            self.count(death_before(&what));
            self.crash(node, Crash::Kill);
            let after = self.rng.random_range(council.back_ms.0..council.back_ms.1);
            self.push(after, SimEvent::Start { node });
        }
    }

    pub(super) fn crash(&mut self, node: usize, how: Crash) {
        self.note(6, node);
        self.log(|| format!("{} crashes: {how:?}", self.nodes[node].name));
        self.count(format!("crash {how:?}"));
        if self.nodes[node].running.is_none() {
            return;
        }
        self.observer.before_crash(&self.nodes, node);
        if how == Crash::Wiped || self.options.volatile {
            self.groups_lose_a_disk();
        }
        self.fault_counts.record(node);
        self.count_steps(node);
        self.clients_left(node);
        self.maybe_summarise(node);
        self.nodes[node].running = None;
        // Events deferred by a pause are lost with the process, but the periodic disk sync
        // continues.
        for waiting in self.paused.remove(&node).unwrap_or_default() {
            if let SimEvent::DiskSync { .. } = waiting {
                self.push(0, waiting);
            }
        }
        self.nodes[node].facts = None;
        let disk = self.nodes[node].disk.clone();
        if disk.is_untold() {
            self.count("crashed before reporting a batch");
        }
        if how == Crash::PowerCut && self.options.services.is_some() {
            self.services
                .output_gate
                .record_power_cut(&self.nodes[node]);
        }
        let entries_before = disk.entries();
        let rng = &mut self.rng;
        disk.crash(how, |n| rng.random_range(0..=n));
        // A node that syncs before it replies restarts as after a kill, and is held to the same.
        let how = match how {
            Crash::PowerCut if self.options.survives_power_cuts() => Crash::Kill,
            how => how,
        };
        self.nodes[node].crashed(how);
        self.note_space(node);
        self.disturb();
        // A power cut that lost nothing excuses nothing.
        let how = match how {
            Crash::PowerCut
                if self.options.services.is_some() && disk.entries() != entries_before =>
            {
                how
            }
            Crash::PowerCut if has_kept_quorum_data(&disk, &entries_before) => Crash::Kill,
            how => how,
        };
        self.observer
            .crashed(&self.nodes, node, how, &self.history.lock());
        if how != Crash::Kill {
            let is_quorum_lost = self.observer.is_excused();
            self.replica_changes.lock().disk_lost_writes(is_quorum_lost);
        }
        self.gossip_round(node);
    }

    /// Pauses a node's process. Its events are deferred until it resumes.
    pub(super) fn pause(&mut self, node: usize, for_ms: u64) {
        self.log(|| format!("{} pauses for {for_ms} ms", self.nodes[node].name));
        self.fault_counts.record(node);
        self.paused.entry(node).or_default();
        self.observer.paused(node);
        self.disturb();
        self.gossip_round(node);
        self.push(for_ms, SimEvent::Resume { node });
    }

    pub(super) fn resume(&mut self, node: usize) {
        let Some(waiting) = self.paused.remove(&node) else {
            return;
        };
        self.log(|| format!("{} resumes", self.nodes[node].name));
        self.disturb();
        self.observer.clocks_disturbed(self.now());
        for sim_event in waiting {
            self.push(0, sim_event);
        }
        self.gossip_round(node);
    }

    pub(super) fn index(&self, name: &NodeName) -> Option<usize> {
        self.nodes.iter().position(|node| node.name == *name)
    }
}

/// Returns the ID of the cluster that a node bootstraps.
pub(super) fn cluster_of(founder: &Identity) -> ClusterId {
    ClusterId(founder.incarnation.0 | 1 << 120)
}

/// Returns an ID that is unique among all boots of all nodes.
fn boot_id(node: usize, boot: u64) -> u64 {
    (boot << 8) | (node as u64 + 1)
}

fn addresses(name: &NodeName) -> Addresses {
    Addresses {
        peer: format!("{name}:7000"),
        redis: format!("{name}:6379"),
        http: format!("{name}:8098"),
    }
}
