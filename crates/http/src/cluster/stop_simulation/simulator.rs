//! Nodes that run the Raft groups of one shard in virtual time.
//!
//! Messages, failure detection and rings arrive after random delays. As in the groups' driver, a
//! node's report is a copy that is refreshed periodically.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, mpsc};

use rkv_groups::{Effect, Event, Groups, Identity, Replies, Request, RequestId};
use rkv_messages::message::Report;
use rkv_resp::Protocol;
use rkv_ring::keyspace::{KeyspaceChange, STRONG_NAME};
use rkv_ring::{NodeName, Ring};
use rkv_server::seen_by_groups;
use rkv_storage::engines::memory::Memory;
use rkv_storage::store::direct::Direct;
use rkv_storage::{Faults, Store};
use rkv_testkit::{EventQueue, Rng};
use rkv_types::Limits;
use rkv_vnode::View;

use super::RECOVERY_TIMEOUT_MS;
use crate::report::ClusterReport;
use crate::report::fixture::{cluster, healthy_report};

const REPORT_INTERVAL_MS: u64 = 250;
const MAX_GOSSIP_DELAY_MS: u64 = 1_000;
/// Enough for many elections.
const WRITE_TIMEOUT_MS: u64 = 20_000;
const START_UNIX_MS: u64 = 1_700_000_000_000;

pub(super) fn name(node: usize) -> NodeName {
    format!("node{}", node + 1).into()
}

fn empty_store() -> Arc<dyn Store> {
    Arc::new(Direct::new(Arc::new(Memory::new()), Faults::default()))
}

enum Input {
    Groups(Box<Event>),
    Timer,
    RefreshReport,
    /// The node learns the current ring, and which nodes run.
    Gossip,
}

struct Node {
    store: Arc<dyn Store>,
    boot: u64,
    /// `None` while the node is down.
    groups: Option<Groups>,
    view: Arc<View>,
    report: Report,
    timer_at_ms: u64,
}

pub(super) struct Simulator {
    pub(super) rng: Rng,
    pub(super) now_ms: u64,
    ring: Arc<Ring>,
    nodes: Vec<Node>,
    queue: EventQueue<(usize, Input)>,
    max_latency_ms: u64,
    /// When the last message from one node to another arrives. Links preserve the order.
    arrivals_ms: BTreeMap<(usize, usize), u64>,
    /// Whether the pending write has succeeded, once it has a result.
    write_result: Option<bool>,
}

impl Simulator {
    /// Starts three nodes, or five with a shard on chosen members. Only the first three own
    /// partitions, so that the quorum of a partition does not imply the majority of the shard.
    pub(super) fn new(seed: u64) -> Simulator {
        let mut rng = Rng(seed);
        let count = *rng.pick(&[3, 5]);
        let mut ring = cluster(count);
        ring.rows.fill((0..3).map(name).collect());
        let reports = healthy_report(ring.clone(), &[]).reports;
        let ring = Arc::new(ring);
        let nodes = reports.into_iter().map(|(name, report)| Node {
            store: empty_store(),
            boot: 0,
            groups: None,
            view: Arc::new(View::new(name, ring.clone())),
            report,
            timer_at_ms: u64::MAX,
        });
        let mut sim = Simulator {
            nodes: nodes.collect(),
            max_latency_ms: *rng.pick(&[2, 20, 80]),
            rng,
            now_ms: 1,
            ring,
            queue: EventQueue::default(),
            arrivals_ms: BTreeMap::new(),
            write_result: None,
        };
        sim.start_all();
        sim.change_ring(&KeyspaceChange::Begin {
            name: STRONG_NAME.to_owned(),
            group: 0,
            over: None,
            founder: name(0),
            store: sim.nodes[0].groups.as_ref().unwrap().store().0,
            is_machine: false,
        });
        if count > 3 {
            sim.choose_members();
        }
        sim
    }

    /// Moves the shard to three random nodes.
    pub(super) fn choose_members(&mut self) {
        let mut members = BTreeSet::new();
        while members.len() < 3 {
            members.insert(name(self.pick_running()));
        }
        let (_, keyspace) = self.ring.keyspaces.named(STRONG_NAME).unwrap();
        self.change_ring(&KeyspaceChange::Members {
            name: STRONG_NAME.to_owned(),
            expected: keyspace.members.clone(),
            members,
        });
    }

    fn change_ring(&mut self, change: &KeyspaceChange) {
        let ring = Arc::make_mut(&mut self.ring);
        ring.keyspaces = ring.keyspaces.after(change, ring.replicas).unwrap();
        ring.epoch.0 += 1;
        self.schedule_gossip();
    }

    fn schedule_gossip(&mut self) {
        for node in 0..self.nodes.len() {
            let at_ms = self.now_ms + self.rng.below(MAX_GOSSIP_DELAY_MS);
            self.queue.push(at_ms, (node, Input::Gossip));
        }
    }

    fn is_running(&self, node: usize) -> bool {
        self.nodes[node].groups.is_some()
    }

    pub(super) fn pick_running(&mut self) -> usize {
        let running = Vec::from_iter((0..self.nodes.len()).filter(|it| self.is_running(*it)));
        *self.rng.pick(&running)
    }

    pub(super) fn kill(&mut self, node: usize) {
        self.nodes[node].groups = None;
        self.schedule_gossip();
    }

    pub(super) fn start(&mut self, index: usize, keeps_store: bool) {
        self.queue.retain(|(to, _)| *to != index);
        let (node, now_ms) = (&mut self.nodes[index], self.now_ms);
        if !keeps_store {
            node.store = empty_store();
        }
        node.boot += 1;
        node.timer_at_ms = u64::MAX;
        let identity = Identity {
            node: name(index),
            life: name(index),
            boot: node.boot,
            seed: self.rng.draw(),
            may_lack: false,
        };
        let (store, limits) = (node.store.clone(), Limits::default());
        let mut groups =
            Groups::open(&identity, store, Default::default(), limits, now_ms).unwrap();
        groups.take(now_ms, Event::Clock(Some(START_UNIX_MS + now_ms)));
        node.groups = Some(groups);
        self.handle(index, Input::Gossip);
        self.handle(index, Input::RefreshReport);
        self.schedule_gossip();
    }

    /// Starts the nodes that are down, with their stores.
    pub(super) fn start_all(&mut self) {
        for node in 0..self.nodes.len() {
            if !self.is_running(node) {
                self.start(node, true);
            }
        }
    }

    /// Starts all nodes. Returns whether the shard has become able to survive another fault.
    pub(super) fn recover(&mut self) -> bool {
        self.start_all();
        let view = seen_by_groups(&View::new(name(0), self.ring.clone()));
        (0..RECOVERY_TIMEOUT_MS / 100).any(|_| {
            self.run_for(100);
            let is_placed = |node: &&Node| view.groups[0].row.contains(node.view.me());
            let hosts = self
                .nodes
                .iter()
                .filter(is_placed)
                .flat_map(|it| &it.groups);
            let replicas = Vec::from_iter(hosts.flat_map(Groups::glances));
            let ids = BTreeSet::from_iter(replicas.iter().map(|it| it.id.clone()));
            let mut configurations = replicas.iter().map(|it| &it.status.members);
            ids.len() == 3 && configurations.all(|it| !it.is_joint() && it.voters == ids)
        })
    }

    /// Collects the reports of the running nodes that `contact` considers up.
    pub(super) fn report(&self, contact: usize) -> ClusterReport {
        let view = &self.nodes[contact].view;
        let replies = |node: &&Node| node.groups.is_some() && view.is_up(node.view.me());
        let reports = self.nodes.iter().filter(replies);
        let reports = reports.map(|node| (node.view.me().clone(), node.report.clone()));
        ClusterReport::new(view.clone(), reports.collect())
    }

    /// Writes through a random node, and returns whether that has succeeded.
    pub(super) fn commits_a_write(&mut self) -> bool {
        let request = Request {
            protocol: Protocol::Resp2,
            commands: vec![vec!["SET".into(), "k".into(), "v".into()]],
            waits_ms: None,
        };
        let until_ms = self.now_ms + WRITE_TIMEOUT_MS;
        let event = Event::Ask {
            ask: RequestId(self.now_ms),
            keyspace: STRONG_NAME.to_owned(),
            request: request.into(),
            until_ms,
        };
        let node = self.pick_running();
        self.handle(node, Input::Groups(Box::new(event)));
        while self.write_result.is_none() && self.now_ms < until_ms {
            self.run_for(10);
        }
        self.write_result.take() == Some(true)
    }

    pub(super) fn run_for(&mut self, duration_ms: u64) {
        let end_ms = self.now_ms + duration_ms;
        while let Some((at_ms, (node, input))) = self.queue.pop_until(end_ms) {
            self.now_ms = at_ms;
            self.handle(node, input);
        }
        self.now_ms = end_ms;
    }

    /// Updates a node's ring and liveness view.
    fn learn_gossip(&mut self, index: usize) {
        let mut view = self.nodes[index].view.with_ring(self.ring.clone());
        for node in &self.nodes {
            view = view.with_node(node.view.me(), node.groups.is_some());
        }
        let node = &mut self.nodes[index];
        if node.report.ring.replace(view.id()) != Some(view.id()) {
            node.report.digest = self.ring.digest().to_string();
        }
        node.view = Arc::new(view);
    }

    fn handle(&mut self, index: usize, input: Input) {
        if matches!(input, Input::Gossip) && self.is_running(index) {
            self.learn_gossip(index);
        }
        let (node, now_ms) = (&mut self.nodes[index], self.now_ms);
        let Some(groups) = &mut node.groups else {
            return;
        };
        match input {
            Input::Groups(event) => groups.take(now_ms, *event),
            Input::Gossip => groups.take(now_ms, Event::View(seen_by_groups(&node.view))),
            Input::Timer if node.timer_at_ms == now_ms => node.timer_at_ms = u64::MAX,
            Input::Timer => return,
            Input::RefreshReport => {
                node.report.groups = groups.reports();
                let at_ms = now_ms + 1 + self.rng.below(2 * REPORT_INTERVAL_MS);
                return self.queue.push(at_ms, (index, Input::RefreshReport));
            }
        }
        let mut effects = Vec::new();
        groups.settle(now_ms, &mut effects);
        let due_ms = groups.due().max(now_ms + 1);
        if due_ms < node.timer_at_ms {
            node.timer_at_ms = due_ms;
            self.queue.push(due_ms, (index, Input::Timer));
        }
        for effect in effects {
            self.execute(index, effect);
        }
    }

    fn execute(&mut self, node: usize, effect: Effect) {
        let store = &self.nodes[node].store;
        let (mut recipient, mut at_ms) = (node, self.now_ms);
        let event = match effect {
            Effect::Send { to, message, body } => {
                recipient = self
                    .nodes
                    .iter()
                    .position(|it| *it.view.me() == to)
                    .unwrap();
                let last_ms = self.arrivals_ms.entry((node, recipient)).or_default();
                at_ms = (at_ms + 1 + self.rng.below(self.max_latency_ms)).max(*last_ms);
                *last_ms = at_ms;
                let from = name(node);
                Event::Heard {
                    from,
                    message,
                    body,
                }
            }
            Effect::Write { by, batch, .. } => {
                let result = store.apply(&batch);
                Event::Written { by, result }
            }
            Effect::Snapshot { by, to, range } => {
                let (sender, receiver) = mpsc::channel();
                store.snapshot(range.0, range.1, Box::new(move |it| drop(sender.send(it))));
                let entries = receiver.recv().unwrap();
                Event::Opened { by, to, entries }
            }
            Effect::Task(task) => task.run(&|| false),
            Effect::DropRange(from, to) => return store.drop_now(&from, &to).unwrap(),
            Effect::Answer { result, .. } => {
                let is_ok = |replies| Replies::decode(replies).unwrap().0 == ["+OK\r\n"];
                self.write_result = Some(result.is_ok_and(is_ok));
                return;
            }
            // A forced recovery would hide the loss of a majority.
            Effect::Begin { .. } => return,
            _ => unreachable!("the simulation has no long requests, subscribers or splits"),
        };
        self.queue
            .push(at_ms, (recipient, Input::Groups(Box::new(event))));
    }
}
