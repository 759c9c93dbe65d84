//! The simulated cluster: nodes with disks, a network, and a stand-in for the ring.

mod control;
mod damage;
mod images;
mod local_reads;
mod probe;
mod scrub;
mod tasks;
mod votes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use rkv_groups::groups::Interleaver;
use rkv_groups::groups::LossReport;
use rkv_groups::machine::{MachineCall, answered};
use rkv_groups::{
    Effect, Event, Failure, Groups, Identity, Job, ListedGroup, Machines, Replies, RequestId, View,
    Writer,
};
use rkv_messages::groups::GroupMessage;
use rkv_raft::{Fault, Options};
use rkv_ring::keyspace::{Keyspace, Rule, Settings, ShardChange, group_number};
use rkv_ring::slot::SLOTS;
use rkv_ring::{ClusterId, Epoch, KeyspaceChange, Keyspaces, NodeName, Slot};
use rkv_scripts::Scripts;
use rkv_storage::engines::memory::Memory;
use rkv_storage::store::direct::Direct;
use rkv_storage::{Batch, Faults, Store};
use rkv_testkit::EventQueue;
use rkv_types::{Format, Limits};

use crate::clients::{Clients, request};
use crate::counters::{self, Effects, MACHINE};
use crate::jobs::{self, Jobs};

pub(crate) const MS: u64 = 1_000;
const CLUSTER: ClusterId = ClusterId(7);

/// One node.
struct Node {
    store: Arc<dyn Store>,
    groups: Option<Groups>,
    /// The boot ID. Events from an earlier boot are discarded.
    boot: u64,
    /// When the last submitted write completes.
    lands_at: u64,
    ticks_at: u64,
}

enum SimEvent {
    Tick(String, u64),
    Hear(String, String, GroupMessage, Bytes),
    Land(String, u64, Writer, Arc<Batch>),
    Work(String, u64, Writer, Box<Job>),
    RunTask(String, u64, rkv_groups::Task),
    Read(
        String,
        u64,
        RequestId,
        Box<rkv_groups::local_reads::SteppedRead>,
    ),
    View(String),
    /// The end of a turn that has taken several events.
    Settle(String),
    Ask(usize),
}

pub(crate) struct World {
    now: u64,
    rng: ChaCha8Rng,
    nodes: BTreeMap<String, Node>,
    queue: EventQueue<SimEvent>,
    keyspaces: Keyspaces,
    epoch: u64,
    format: Format,
    is_standby: bool,
    consumers: BTreeSet<String>,
    has_branches: bool,
    row: Vec<String>,
    /// Overrides `row` for the shards whose home is in each quarter of the slots.
    rows: [Option<Vec<String>>; 4],
    fault: Fault,
    /// Force-removed nodes that are still running.
    removed: BTreeSet<String>,
    cut: BTreeSet<String>,
    probe: probe::Probe,
    /// The stores that a test may corrupt.
    disks: BTreeMap<String, Arc<damage::Disk>>,
    /// Nodes whose tasks do not complete for now.
    pub(crate) hanging: BTreeSet<String>,
    /// Nodes that receive no ring updates.
    pub(crate) blind: BTreeSet<String>,
    /// The exports of stale generations.
    pub(crate) asides: Arc<Mutex<Vec<u8>>>,
    /// The possible losses that any node has reported.
    pub(crate) loss_reports: Arc<Mutex<Vec<LossReport>>>,
    loss_percent: u32,
    asks: bool,
    pub(crate) clients: Clients,
    /// Multiplier for the clients' pause between requests.
    pub(crate) pace: u64,
    /// The test's own latest request, and its result.
    asked: Option<(RequestId, Option<Result<Bytes, Failure>>)>,
    scripts: Scripts,
    /// The inline budget. In every third seed it is so small that requests restart on a worker.
    inline_steps: u64,
    /// In every fifth seed it is so small that most entries are stored and applied in parts.
    chunk_bytes: usize,
    /// The minimum limit on log archives. In every other seed it is too small to avoid snapshots.
    pub(crate) archive_bytes: usize,
    /// The total time of the occasional slow evaluations, in microseconds.
    pub(crate) slow_work_us: u64,
    /// Whether turns take several events, so that concurrent rounds are frequent. Some of their
    /// steps then write to the store themselves.
    pub(crate) has_long_turns: bool,
    /// Whether there are clients with jobs.
    pub(crate) has_jobs: bool,
    pub(crate) jobs: Jobs,
    /// The state machines that the nodes run.
    machines: Machines,
    /// The side effects of state machine commands.
    pub(crate) effects: Effects,
    votes: votes::StoredVotes,
    /// Crashes a node at the nth batch that allocates or releases a prefix: just after the batch is
    /// written if the flag is set, otherwise just before.
    pub(crate) dies_with: Option<(u32, bool)>,
}

impl World {
    /// Creates a cluster of `nodes` nodes, with the group placed on `row`.
    pub(crate) fn new(seed: u64, row: &[&str], nodes: usize) -> World {
        World::begin(seed, row, nodes, None)
    }

    /// Like [`World::new`], with the counters in a state machine.
    pub(crate) fn with_machine(seed: u64, row: &[&str], nodes: usize, is_one: bool) -> World {
        World::begin(seed, row, nodes, Some(is_one))
    }

    fn begin(seed: u64, row: &[&str], nodes: usize, is_one: Option<bool>) -> World {
        let effects = Effects::default();
        let machines = is_one.map(|is_one| counters::machines(is_one, 1, &effects));
        let mut world = World {
            now: 0,
            rng: ChaCha8Rng::seed_from_u64(seed),
            nodes: BTreeMap::new(),
            queue: EventQueue::default(),
            keyspaces: Keyspaces::default(),
            epoch: 1,
            format: Format::V2,
            is_standby: false,
            consumers: BTreeSet::new(),
            has_branches: true,
            rows: Default::default(),
            fault: Fault::None,
            row: row.iter().map(|&node| node.to_owned()).collect(),
            removed: BTreeSet::new(),
            cut: BTreeSet::new(),
            probe: probe::Probe::default(),
            disks: BTreeMap::new(),
            hanging: BTreeSet::new(),
            blind: BTreeSet::new(),
            asides: Arc::default(),
            loss_reports: Arc::default(),
            loss_percent: 0,
            asks: true,
            clients: Clients::of(is_one),
            pace: 1,
            asked: None,
            scripts: Scripts::new(Default::default(), Default::default()),
            inline_steps: match seed % 3 {
                2 => seed / 3 % 4 * 4,
                _ => Limits::default().inline_steps,
            },
            chunk_bytes: match seed % 5 {
                3 => 48,
                _ => Limits::default().chunk_bytes,
            },
            archive_bytes: (seed as usize + 1) % 2 * (256 << 10),
            slow_work_us: 0,
            has_long_turns: false,
            has_jobs: false,
            votes: Default::default(),
            jobs: Jobs::default(),
            machines: machines.unwrap_or_default(),
            effects,
            dies_with: None,
        };
        for name in ["a", "b", "c", "d"].into_iter().take(nodes) {
            let node = Node {
                store: empty(),
                groups: None,
                boot: 0,
                lands_at: 0,
                ticks_at: u64::MAX,
            };
            world.nodes.insert(name.to_owned(), node);
        }
        let names: Vec<String> = world.nodes.keys().cloned().collect();
        names.iter().for_each(|name| world.start(name));
        (0..8).for_each(|client| world.at(MS, SimEvent::Ask(client)));
        world
    }

    fn at(&mut self, after: u64, what: SimEvent) {
        self.queue.push(self.now + after, what);
    }

    pub(crate) fn start(&mut self, name: &str) {
        let seed = self.rng.random();
        let now = self.now / MS;
        let node = self.nodes.get_mut(name).unwrap();
        if node.groups.is_some() {
            return;
        }
        node.boot += 1;
        let identity = Identity {
            node: name.into(),
            life: name.into(),
            boot: node.boot,
            seed,
            may_lack: false,
        };
        let options = Options {
            keep_bytes: 64 << 10,
            fault: self.fault,
            ..Options::default()
        };
        let limits = Limits {
            value_bytes: 8 << 20,
            inline_steps: self.inline_steps,
            chunk_bytes: self.chunk_bytes,
            ..Limits::default()
        };
        let (machines, store) = (self.machines.clone(), node.store.clone());
        let groups = Groups::open_with(machines, &identity, store, options, limits, now);
        let mut groups = groups.unwrap();
        groups.archive_logs(self.archive_bytes);
        let asides = self.asides.clone();
        groups.keeps_asides(Arc::new(move |aside| {
            let mut asides = asides.lock().unwrap();
            aside.write(&mut *asides).unwrap();
            aside.is_kept();
        }));
        let reports = self.loss_reports.clone();
        groups.report_losses(
            Box::new(move |report| reports.lock().unwrap().push(report)),
            node.store
                .losses()
                .is_some_and(|losses| losses.is_rebuilding()),
        );
        node.groups = Some(groups);
        node.lands_at = 0;
        node.ticks_at = u64::MAX;
        self.votes.restart(name);
        self.step(name, Event::Clock(Some(1_700_000_000_000 + now)));
        self.tell_all();
    }

    /// Crashes a node, which loses its in-flight writes.
    pub(crate) fn crash(&mut self, name: &str) {
        self.nodes.get_mut(name).unwrap().groups = None;
        self.tell_all();
    }

    /// Restarts a node with an empty store, like an in-memory node.
    pub(crate) fn empty(&mut self, name: &str) {
        self.crash(name);
        self.nodes.get_mut(name).unwrap().store = empty();
        self.start(name);
    }

    /// Stops a node gracefully and restarts it with an empty store. Returns `false`, and keeps the
    /// store, if its groups did not remove it in time.
    pub(crate) fn restart_in_memory(&mut self, name: &str) -> bool {
        self.step(name, Event::Leave);
        let has_left = (0..500).any(|_| {
            self.run(20 * MS);
            let groups = self.nodes[name].groups.as_ref();
            groups.is_none_or(|groups| groups.figures().replicas == 0)
        });
        match has_left {
            true => self.empty(name),
            false => {
                self.crash(name);
                self.start(name);
            }
        }
        has_left
    }

    /// Destroys nodes permanently and removes them from the ring.
    pub(crate) fn remove(&mut self, names: &[&str]) {
        self.nodes.retain(|name, _| !names.contains(&name.as_str()));
        self.row.retain(|name| !names.contains(&name.as_str()));
        self.list();
    }

    /// Force-removes nodes from the ring while they keep running.
    pub(crate) fn force_remove(&mut self, names: &[&str]) {
        self.removed
            .extend(names.iter().map(|&name| name.to_owned()));
        self.row.retain(|name| !names.contains(&name.as_str()));
        self.list();
    }

    /// Adds a node to the group's preference list.
    pub(crate) fn takes_over(&mut self, name: &str) {
        self.row.push(name.to_owned());
        self.list();
    }

    /// Partitions a node from all others.
    pub(crate) fn cut_off(&mut self, name: &str) {
        self.cut.insert(name.to_owned());
    }

    /// Heals all partitions.
    pub(crate) fn heal(&mut self) {
        self.cut.clear();
    }

    /// Accepts, as an operator, that the latest acknowledged writes may be lost.
    pub(crate) fn accept_loss(&mut self, at: &str) {
        let groups = self.nodes[at].groups.as_ref().unwrap();
        let lost = groups.reports().into_iter().filter(|it| it.is_lost);
        let lost = lost.map(|it| it.group).collect();
        self.step(at, Event::AcceptLoss(lost));
    }

    /// Pauses the clients and lets the cluster settle.
    pub(crate) fn pause(&mut self) {
        self.asks = false;
        self.run(8_000 * MS);
    }

    pub(crate) fn resume(&mut self) {
        self.asks = true;
        (0..8).for_each(|client| self.at(MS, SimEvent::Ask(client)));
    }

    fn tell_all(&mut self) {
        let names: Vec<String> = self.nodes.keys().cloned().collect();
        for name in names {
            let after = self.rng.random_range(1..300) * MS;
            self.at(after, SimEvent::View(name));
        }
    }

    fn view_of(&self, name: &str) -> View {
        let members = self.nodes.iter();
        let members = members.filter(|(other, _)| !self.removed.contains(*other));
        let others = members.filter(|(other, _)| *other != name);
        View {
            cluster: CLUSTER,
            ring: (0, Epoch(self.epoch)),
            others: others
                .map(|(name, node)| (name.as_str().into(), node.groups.is_some()))
                .collect(),
            removed: self.removed.iter().map(|it| it.as_str().into()).collect(),
            groups: self.listed(),
            highest: group_number(self.keyspaces.highest()),
            keyspaces: self
                .strong()
                .map(|(number, _)| group_number(number))
                .collect(),
            retired: self.retired(),
            lets_go: self.removed.contains(name),
            read_only: self.is_standby,
            change_consumers: self.consumers.clone(),
            quorum_consumers: Default::default(),
            has_change_branches: self.has_branches,
            paused_services: Default::default(),
            format: self.format,
        }
    }

    /// Injects a random fault or moves the group. A majority of its replicas keeps its data.
    pub(crate) fn inject_fault(&mut self) {
        let names: Vec<String> = self.nodes.keys().cloned().collect();
        let name = names[self.rng.random_range(0..names.len())].clone();
        let all_up = self.nodes.values().all(|node| node.groups.is_some());
        match self.rng.random_range(0..10) {
            0..=2 if all_up => self.crash(&name),
            3 => names.iter().for_each(|name| self.crash(name)),
            4 => self.loss_percent = self.rng.random_range(0..20),
            5 => {
                self.cut.insert(name);
            }
            9 if all_up => {
                self.restart_in_memory(&name);
            }
            6 if all_up => {
                let row: Vec<String> = names.into_iter().filter(|it| *it != name).collect();
                match self.rng.random_range(0..5) {
                    0 => self.row = row,
                    part => self.rows[part - 1] = Some(row),
                }
                self.list();
            }
            _ => {
                self.cut.clear();
                names.iter().for_each(|name| self.start(name));
            }
        }
    }

    /// Sets the ring's data format.
    pub(crate) fn set_format(&mut self, format: Format) {
        self.format = format;
        self.list();
    }

    /// Sets the consumer of the change log, and whether the cluster is a standby.
    pub(crate) fn set_change_log(&mut self, consumer: &str, is_standby: bool) {
        (self.consumers, self.is_standby) = ([consumer.to_owned()].into(), is_standby);
        self.list();
    }

    /// Sets whether the ring lets change logs record their branches.
    pub(crate) fn set_branches(&mut self, has_branches: bool) {
        self.has_branches = has_branches;
        self.list();
    }

    /// Places the shards of each quarter of the slots on one node, without further replicas.
    pub(crate) fn spread_over(&mut self, nodes: [&str; 4]) {
        self.rows = nodes.map(|node| Some(vec![node.to_owned()]));
        self.list();
    }

    fn list(&mut self) {
        self.epoch += 1;
        self.tell_all();
    }

    fn strong(&self) -> impl Iterator<Item = (u32, &Keyspace)> {
        let all = self.keyspaces.all();
        all.filter(|(_, listed)| listed.rule == Rule::Strong)
    }

    fn retired(&self) -> BTreeSet<u64> {
        let retired = self.strong().flat_map(|(number, listed)| {
            let retired = listed.shards.retired.iter();
            retired.map(move |group| group_number(number) + u64::from(*group))
        });
        retired.collect()
    }

    fn listed(&self) -> Vec<ListedGroup> {
        let row = |keyspace: &Keyspace, home: Slot| {
            if !keyspace.members.is_empty() {
                return self.place_chosen(keyspace, home);
            }
            let row = self.rows[usize::from(home.0) * 4 / usize::from(SLOTS)].as_ref();
            let row = row.unwrap_or(&self.row).iter();
            let there = row.filter(|node| !self.removed.contains(*node));
            there.map(|node| node.as_str().into()).collect()
        };
        rkv_groups::listed(&self.keyspaces, CLUSTER, row)
    }

    /// Applies a change to the ring, unless the ring rejects it.
    fn change(&mut self, change: &KeyspaceChange) {
        if let Ok(changed) = self.keyspaces.after(change, 3) {
            self.keyspaces = changed;
            self.list();
        }
    }

    /// Sets properties of the keyspace.
    pub(crate) fn set(&mut self, settings: &[(&str, &str)]) {
        let (name, settings) = ("strong".to_owned(), Settings::of(settings));
        self.change(&KeyspaceChange::Set { name, settings });
    }

    /// Returns the number of shards, now and after pending changes.
    pub(crate) fn shards(&self) -> (usize, usize) {
        let (_, listed) = self.keyspaces.named("strong").expect("the keyspace exists");
        listed.shard_count()
    }

    /// Requests a split of the first shard at this slot.
    pub(crate) fn split_at(&mut self, at: u16) {
        let group = (self.listed()[0].group.number & u64::from(u32::MAX)) as u32;
        let (name, change) = ("strong".to_owned(), ShardChange::Split { group, at });
        self.change(&KeyspaceChange::Shards { name, change });
    }

    /// Requests a merge of the first two shards.
    pub(crate) fn merge_first(&mut self) {
        let (name, change) = ("strong".to_owned(), ShardChange::Merge { left: 0 });
        self.change(&KeyspaceChange::Shards { name, change });
    }

    /// Requests a random split or merge.
    pub(crate) fn reshard(&mut self) {
        let listed = self.listed();
        let one = &listed[self.rng.random_range(0..listed.len())];
        let group = (one.group.number & u64::from(u32::MAX)) as u32;
        let change = match self.rng.random_range(0..2) {
            0 => ShardChange::Merge { left: group },
            _ => ShardChange::Split {
                group,
                at: self.rng.random_range(one.slots.0..one.slots.1),
            },
        };
        let name = "strong".to_owned();
        self.change(&KeyspaceChange::Shards { name, change });
    }

    /// Creates a cluster whose nodes run with an injected bug.
    pub(crate) fn with_fault(seed: u64, row: &[&str], nodes: usize, fault: Fault) -> World {
        let mut world = World::new(seed, row, nodes);
        world.fault = fault;
        let names: Vec<String> = world.nodes.keys().cloned().collect();
        names.iter().for_each(|name| world.crash(name));
        names.iter().for_each(|name| world.start(name));
        world
    }

    // ---- event loop -----------------------------------------------------------------------------

    pub(crate) fn run(&mut self, time: u64) {
        let until = self.now + time;
        while let Some((at, what)) = self.queue.pop_until(until) {
            self.now = at;
            self.happens(what);
        }
        self.now = until;
    }

    fn happens(&mut self, what: SimEvent) {
        let whose = match &what {
            SimEvent::Tick(name, _)
            | SimEvent::Hear(_, name, ..)
            | SimEvent::Land(name, ..)
            | SimEvent::Read(name, ..)
            | SimEvent::Work(name, ..) => Some(name),
            SimEvent::View(name) | SimEvent::Settle(name) | SimEvent::RunTask(name, ..) => {
                Some(name)
            }
            SimEvent::Ask(_) => None,
        };
        if whose.is_some_and(|name| !self.nodes.contains_key(name)) {
            return;
        }
        match what {
            SimEvent::Tick(name, boot) => {
                let now = self.now / MS;
                let node = self.nodes.get_mut(&name).unwrap();
                let is_due = |groups: &mut Groups| groups.due() <= now;
                if node.boot == boot && node.ticks_at <= now {
                    node.ticks_at = u64::MAX;
                    if node.groups.as_mut().is_some_and(is_due) {
                        self.settle(&name);
                    }
                    self.plan(&name);
                }
            }
            SimEvent::Hear(from, to, message, body) => {
                let from = NodeName::from(from.as_str());
                self.step(
                    &to,
                    Event::Heard {
                        from,
                        message,
                        body,
                    },
                );
            }
            SimEvent::Work(name, boot, by, job) => {
                let node = &self.nodes[&name];
                if node.boot == boot && node.groups.is_some() {
                    let worked = Box::new(job.run(&mut self.scripts));
                    self.step(&name, Event::Worked { by, worked });
                }
            }
            SimEvent::Land(name, boot, by, batch) => {
                let node = &self.nodes[&name];
                if node.boot == boot && node.groups.is_some() {
                    if let Some(is_written) = self.dies_now(&batch) {
                        if is_written {
                            self.nodes[&name].store.apply(&batch).unwrap();
                        }
                        return self.crash(&name);
                    }
                    let result = self.nodes[&name].store.apply(&batch);
                    if result.is_ok() {
                        self.votes.check(&name, &batch);
                    }
                    self.step(&name, Event::Written { by, result });
                }
            }
            SimEvent::Read(name, boot, ask, read) => self.step_read(&name, boot, ask, *read),
            SimEvent::RunTask(name, boot, task) => self.run_task(name, boot, task),
            SimEvent::View(name) if self.blind.contains(&name) => {}
            SimEvent::View(name) => {
                let view = self.view_of(&name);
                self.step(&name, Event::View(view));
            }
            SimEvent::Settle(name) => {
                self.settle(&name);
                self.plan(&name);
            }
            SimEvent::Ask(client) => self.client(client),
        }
    }

    /// Returns `Some` if the node crashes at this batch, with whether the batch is written first.
    fn dies_now(&mut self, batch: &Batch) -> Option<bool> {
        let name = b"groups/plot/";
        let is_of_plot = |key: &Bytes| key.windows(name.len()).any(|part| part == name);
        if !batch.ops.iter().any(|op| is_of_plot(op.key())) {
            return None;
        }
        let (left, _) = self.dies_with.as_mut()?;
        *left -= 1;
        self.dies_with
            .take_if(|(left, _)| *left == 0)
            .map(|(_, is_written)| is_written)
    }

    fn client(&mut self, client: usize) {
        if !self.asks {
            return;
        }
        let up = self.nodes.iter().filter(|(_, node)| node.groups.is_some());
        let up = up.filter(|(name, _)| !self.removed.contains(*name));
        let up: Vec<String> = up.map(|(name, _)| name.clone()).collect();
        if !up.is_empty() {
            let name = up[client % up.len()].clone();
            // Sometimes submit several requests concurrently.
            let count = if self.rng.random_ratio(1, 5) { 3 } else { 1 };
            for left in (0..count).rev() {
                let (ask, request) = match self.has_jobs {
                    true => self.jobs.ask(self.rng.random()),
                    false => self.clients.ask(self.rng.random()),
                };
                let is_local = self.start_read(&name, ask, request.clone());
                let event = self.asks(ask, request);
                match left {
                    _ if is_local => self.flush(&name),
                    0 => self.step(&name, event),
                    _ => self.take(&name, event),
                }
            }
        }
        let after = self.rng.random_range(5..40) * MS * self.pace;
        self.at(after, SimEvent::Ask(client));
    }

    fn ask(&mut self, name: &str, ask: RequestId, request: rkv_groups::Request) {
        let event = self.asks(ask, request);
        self.step(name, event);
    }

    fn asks(&self, ask: RequestId, request: rkv_groups::Request) -> Event {
        let until_ms = self.now / MS + 4_000 + request.waits_ms.unwrap_or(0);
        let keyspace = "strong".to_owned();
        Event::Ask {
            ask,
            keyspace,
            request: request.into(),
            until_ms,
        }
    }

    /// Delivers an event without settling, so its effects follow with the next one.
    fn take(&mut self, name: &str, event: Event) {
        let now = self.now / MS;
        if let Some(groups) = &mut self.nodes.get_mut(name).unwrap().groups {
            groups.take(now, event);
        }
    }

    fn step(&mut self, name: &str, event: Event) {
        let now = self.now / MS;
        if let Some(groups) = &mut self.nodes.get_mut(name).unwrap().groups {
            groups.take(now, event);
            if self.has_long_turns && self.rng.random_ratio(3, 4) {
                return self.at(
                    2 * MS - self.now % (2 * MS),
                    SimEvent::Settle(name.to_owned()),
                );
            }
            self.settle(name);
            self.plan(name);
        }
    }

    fn settle(&mut self, name: &str) {
        let now = self.now / MS;
        let mut effects = Vec::new();
        let node = self.nodes.get_mut(name).unwrap();
        if let Some(groups) = &mut node.groups {
            let mut apply = |batch: &Batch| {
                node.store.apply(batch)?;
                self.votes.check(name, batch);
                Ok(())
            };
            let may_apply = self.has_long_turns && node.lands_at < self.now && self.rng.random();
            let executor = &mut Interleaver {
                seed: self.now,
                apply: may_apply.then_some(&mut apply),
            };
            groups.settle_with(now, &mut effects, Some(executor));
            if self.clients.machine.is_some() && !self.probe.may_diverge {
                let mut comparisons = groups.comparisons().into_iter();
                assert_eq!(comparisons.find_map(|it| it.divergence), None);
            }
        }
        for effect in effects {
            self.execute(name, effect);
        }
    }

    fn plan(&mut self, name: &str) {
        let now = self.now / MS;
        let node = self.nodes.get_mut(name).unwrap();
        let Some(due) = node.groups.as_ref().map(|groups| groups.due().max(now)) else {
            return;
        };
        if due < node.ticks_at {
            node.ticks_at = due;
            let boot = node.boot;
            let after = (due * MS).saturating_sub(self.now).max(1);
            self.at(after, SimEvent::Tick(name.to_owned(), boot));
        }
    }

    fn execute(&mut self, name: &str, effect: Effect) {
        match effect {
            Effect::Write { by, batch, .. } => {
                // With tiny chunks an entry takes many writes, which would overload a slower disk.
                let speedup = if self.chunk_bytes < 1_024 { 30 } else { 1 };
                let took = self.rng.random_range(100..4_000) / speedup;
                let node = self.nodes.get_mut(name).unwrap();
                node.lands_at = node.lands_at.max(self.now + took) + 1;
                let (after, boot) = (node.lands_at - self.now, node.boot);
                self.at(after, SimEvent::Land(name.to_owned(), boot, by, batch));
            }
            Effect::Evaluate { by, job } => {
                // The job reads the store as it is by then. A few take long enough for an election.
                let max_us = if self.rng.random_ratio(1, 2_000) {
                    2_000 * MS
                } else {
                    MS
                };
                let (after, boot) = (self.rng.random_range(1..max_us), self.nodes[name].boot);
                self.slow_work_us += after.saturating_sub(MS);
                self.at(after, SimEvent::Work(name.to_owned(), boot, by, job));
            }
            Effect::Task(task) => self.schedule_task(name, task),
            Effect::Snapshot { by, to, range } => {
                let (tell, told) = std::sync::mpsc::channel();
                let done = Box::new(move |entries| drop(tell.send(entries)));
                self.nodes[name].store.snapshot(range.0, range.1, done);
                let entries = told.recv().unwrap();
                self.step(name, Event::Opened { by, to, entries });
            }
            Effect::DropRange(from, to) => {
                self.nodes[name].store.drop_now(&from, &to).unwrap();
            }
            Effect::Notify { .. } | Effect::Publish(_) | Effect::AfterDelivery(_) => {
                unreachable!("simulated nodes have no subscribers")
            }
            Effect::Run(later) => counters::run(later),
            Effect::Send { to, message, body } => self.send(name, to.as_str(), message, body),
            Effect::Answer { ask, result } if self.probe.replies.contains_key(&ask) => {
                self.probe.replies.insert(ask, Some(result));
            }
            Effect::Answer { ask, result } => match &mut self.asked {
                Some((asked, answer)) if *asked == ask => *answer = Some(result),
                _ if ask.0 >= u64::MAX / 2 => assert!(result.is_ok(), "{result:?}"),
                _ if ask.0 > jobs::FIRST => self.jobs.answered(ask, &result),
                _ => self.clients.answered(ask, &result),
            },
            Effect::Begin {
                keyspace,
                group,
                over,
                store,
            } => self.change(&KeyspaceChange::Begin {
                name: keyspace,
                group,
                over,
                founder: name.into(),
                store: store.0,
                is_machine: false,
            }),
            Effect::Shards { keyspace, change } => {
                let name = keyspace;
                self.change(&KeyspaceChange::Shards { name, change });
            }
        }
    }

    fn send(&mut self, from: &str, to: &str, message: GroupMessage, body: Bytes) {
        let is_lost = self.rng.random_range(0..100) < self.loss_percent;
        if is_lost || self.cut.contains(from) || self.cut.contains(to) {
            return;
        }
        let Some((message, body)) = self.probe.pass((from, to), message, body) else {
            return;
        };
        let after = self.rng.random_range(100..3_000);
        // Round-trip the message through its wire encoding.
        let message = rmp_serde::to_vec_named(&message).unwrap();
        let message = rmp_serde::from_slice(&message).unwrap();
        let hear = SimEvent::Hear(from.to_owned(), to.to_owned(), message, body);
        self.at(after, hear);
    }

    /// Heals all faults, reads the remaining jobs, and checks that none was lost.
    pub(crate) fn take_the_rest(&mut self) {
        (self.asks, self.loss_percent) = (false, 0);
        self.cut.clear();
        let names: Vec<String> = self.nodes.keys().cloned().collect();
        names.iter().for_each(|name| self.start(name));
        self.run(20_000 * MS);
        let ask = RequestId(u64::MAX);
        self.asked = Some((ask, None));
        self.ask(&names[0], ask, request(&["lrange", "jobs", "0", "-1"]));
        self.run(5_000 * MS);
        let answer = self.asked.take().unwrap().1;
        let replies = Replies::decode(answer.expect("answered").expect("served")).unwrap();
        let text = String::from_utf8(replies.0[0].to_vec()).unwrap();
        for job in text.lines().filter(|line| !line.starts_with(['*', '$'])) {
            self.jobs.took(job.parse().unwrap());
        }
        self.jobs.finish();
    }

    // ---- final checks ---------------------------------------------------------------------------

    /// Heals all faults, then checks that the counters match the acknowledged writes and that all
    /// replicas agree.
    pub(crate) fn finish(&mut self) {
        (self.asks, self.loss_percent) = (false, 0);
        self.cut.clear();
        let names: Vec<String> = self.nodes.keys().cloned().collect();
        names.iter().for_each(|name| self.start(name));
        self.run(15_000 * MS);
        let mut there = 0;
        for counter in 0..self.clients.counters.max(3) {
            let request = self.clients.request(true, counter);
            let held = self.answer(request);
            let held = self.clients.value(&held);
            self.clients.ends(counter, held);
            there += i64::from(held > 0);
        }
        self.run(10_000 * MS);
        match self.clients.machine {
            Some(true) => return self.finish_machine(&names),
            Some(false) => {
                counters::happened_once(&self.effects);
                assert_eq!(self.keys(), there, "keys are counted");
            }
            None => {
                let counted = self.answer(request(&["dbsize"]));
                assert_eq!(self.clients.value(&counted), there, "keys are counted");
            }
        }
        let (now, then) = self.shards();
        assert_eq!(now, then, "{:?}", self.keyspaces);
        for listed in self.listed() {
            self.is_at_rest(&listed);
        }
        names.iter().for_each(|name| self.holds_nothing_else(name));
    }

    /// Checks that the replicas of each shard agree, and that the leaders count this many keys.
    pub(crate) fn assert_keys(&mut self, keys: usize) {
        self.run(10_000 * MS);
        assert_eq!(self.keys(), keys as i64, "keys are counted");
        self.listed().iter().for_each(|it| self.is_at_rest(it));
    }

    /// Returns the total number of keys that the leaders report.
    fn keys(&self) -> i64 {
        let there = self.nodes.values().filter_map(|node| node.groups.as_ref());
        let reports = there.flat_map(|groups| groups.reports());
        let led = reports.filter(|report| report.led.is_some());
        led.map(|report| report.keys as i64).sum()
    }

    /// Submits a request whose reply is ignored, provided that it succeeds.
    pub(crate) fn tell(&mut self, request: rkv_groups::Request) {
        let name = self.nodes.keys().next().unwrap().clone();
        self.tell_at(&name, request);
    }

    pub(crate) fn tell_at(&mut self, name: &str, request: rkv_groups::Request) {
        let ask = RequestId(u64::MAX / 2 + self.queue.scheduled());
        self.ask(name, ask, request);
        self.run(2 * MS);
    }

    /// Submits a request and returns its reply.
    pub(crate) fn answer(&mut self, request: rkv_groups::Request) -> Bytes {
        let ask = RequestId(u64::MAX - self.queue.scheduled());
        self.asked = Some((ask, None));
        let name = self.nodes.keys().next().unwrap().clone();
        self.ask(&name, ask, request);
        self.run(5_000 * MS);
        let answer = self.asked.take().unwrap().1;
        answer.expect("answered").expect("served")
    }

    /// Checks that a group's replicas are exactly where the ring wants them and have equal states.
    fn is_at_rest(&self, listed: &ListedGroup) {
        let mut states = Vec::new();
        for (name, node) in &self.nodes {
            let groups = node.groups.as_ref().unwrap();
            let is_here = groups.glances().any(|glance| glance.group == listed.group);
            let is_wanted = listed.row.iter().any(|node| node.as_str() == name);
            let all = || -> Vec<_> {
                let there = self.nodes.values().filter_map(|node| node.groups.as_ref());
                let glances = there.flat_map(|groups| groups.glances());
                glances.filter(|it| it.group == listed.group).collect()
            };
            assert_eq!(is_here, is_wanted, "{name}: {listed:?} {:#?}", all());
            if is_here {
                states.push((name, groups.content(listed.group).unwrap()));
            }
        }
        for (name, state) in &states {
            assert_eq!(state, &states[0].1, "{name} and {}", states[0].0);
        }
    }

    /// Restarts a node with another version of the state machine.
    pub(crate) fn upgrade(&mut self, name: &str, version: u32) {
        self.machines = counters::machines(true, version, &self.effects);
        self.crash(name);
        self.start(name);
    }

    /// Queries the state machine replica on a node.
    pub(crate) fn ask_machine(
        &mut self,
        name: &str,
        key: &'static str,
        what: &'static str,
    ) -> Bytes {
        self.asked = Some((RequestId(u64::MAX), None));
        self.ask(
            name,
            RequestId(u64::MAX),
            MachineCall::Stale(what.into()).of(MACHINE, key.into()),
        );
        self.run(10 * MS);
        let answer = self
            .asked
            .take()
            .unwrap()
            .1
            .expect("a stale read completes immediately");
        answered(&answer.expect("served")).unwrap()
    }

    /// Checks that all state machine replicas agree, although they checkpoint at different times.
    fn finish_machine(&mut self, names: &[String]) {
        let mut expected = None;
        let row = self.listed().remove(0).row;
        for name in names {
            if !row.contains(&name.as_str().into()) {
                assert_eq!(self.state(name), [], "{name} has left");
                continue;
            }
            let state = self.ask_machine(name, "", "all");
            let expected = expected.get_or_insert_with(|| state.clone());
            assert_eq!(state, *expected, "{name}");
        }
        counters::happened_once(&self.effects);
    }

    fn state(&self, name: &str) -> Vec<(Bytes, Bytes)> {
        let store = &self.nodes[name].store;
        let entries = store.page(&[1, 2], &[1, 3], usize::MAX, usize::MAX);
        entries.unwrap()
    }

    /// Checks that no data is left of deleted groups or of slots that have moved.
    fn holds_nothing_else(&self, name: &str) {
        let node = &self.nodes[name];
        let groups = node.groups.as_ref().unwrap();
        let all = groups.glances().map(|glance| {
            let (_, rows) = groups.content(glance.group).unwrap();
            rows.len()
        });
        let entries = node.store.page(&[1, 2], &[1, 3], usize::MAX, usize::MAX);
        let entries = entries.unwrap();
        // The prefix map is local to each replica.
        let is_own = |key: &Bytes| key[2..4] == [0xff, 0xff] && key[8] == 4;
        let entries: Vec<&Bytes> = entries.iter().map(|(key, _)| key).collect();
        let count = entries.iter().filter(|key| !is_own(key)).count();
        assert_eq!(count, all.sum::<usize>(), "{name}: {entries:?}");
    }
}

fn empty() -> Arc<dyn Store> {
    Arc::new(Direct::new(Arc::new(Memory::new()), Faults::default()))
}
