//! Runs in which the nodes find each other through seeds, and one restarts on an empty disk.
//!
//! Every node lists all nodes as its seeds and runs the server's [`Discovery`]. The operator only
//! commits joins, and with `cluster.expect` not even the first ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use rand::RngExt;
use rkv_ring::cluster::{AdminReply, AdminRequest};
use rkv_ring::discovery::{Action, Discovery, SEED_TIMEOUT_MS, Seed, SeedState};
use rkv_ring::{AdminError, Incarnation};

use super::{SimEvent, World};
use crate::disk::Crash;
use crate::links::Port;
use crate::node::WALL_START_MS;

/// The interval between rounds of probes.
const PROBE_MS: u64 = 300;

/// The discovery task of one boot of a node.
pub(super) struct SeedTask {
    discovery: Discovery,
    /// What gossip has reported about each other node.
    states: BTreeMap<usize, (Incarnation, SeedState)>,
    request: Arc<Mutex<RequestState>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum RequestState {
    #[default]
    Idle,
    InFlight,
    JoinStaged,
}

impl World {
    /// Starts the discovery task of a node that has just booted, in runs with seeds.
    pub(super) fn start_discovery(&mut self, node: usize) {
        if !self.options.has_seeds() {
            return;
        }
        let expect = self.options.expects_nodes.then_some(self.nodes.len());
        let task = SeedTask {
            discovery: Discovery::new(expect, self.options.discovery_fault, self.now()),
            states: BTreeMap::new(),
            request: Arc::default(),
        };
        self.seed_tasks.insert(node, task);
        if let Some(running) = &self.nodes[node].running {
            let machine = running.keeper.machine();
            running.engine.join_gate().resume(machine.asks(), true);
            running
                .engine
                .join_gate()
                .set_conflict(machine.conflict().as_ref());
        }
        let boot = self.nodes[node].boot;
        self.push(0, SimEvent::Discover { node, boot });
    }

    /// Records the gossip of `of`, which has reached `at`.
    pub(super) fn record_seed_state(&mut self, at: usize, of: usize) {
        let (Some(task), Some(facts), Some(running)) = (
            self.seed_tasks.get_mut(&at),
            self.nodes[of].facts,
            &self.nodes[of].running,
        ) else {
            return;
        };
        let state = SeedState {
            cluster: facts.cluster,
            has_peers: facts.is_asked,
            is_serving: Some(!running.engine.join_gate().awaits_join()),
        };
        task.states.insert(of, (facts.incarnation, state));
    }

    /// Runs a round of probes and performs the resulting action.
    pub(super) fn discover(&mut self, node: usize, boot: u64) {
        if !self.runs(node, boot) {
            return;
        }
        let seeds: Vec<Seed> = (0..self.nodes.len())
            .map(|of| self.probe(node, of))
            .collect();
        let (Some(task), Some(running)) =
            (self.seed_tasks.get_mut(&node), &self.nodes[node].running)
        else {
            return;
        };
        let state = task.request.clone();
        let before = *state.lock();
        if before == RequestState::JoinStaged {
            task.discovery.join_staged();
            *state.lock() = RequestState::Idle;
        }
        let action = match before {
            RequestState::InFlight => Action::Idle,
            _ => running
                .engine
                .join_gate()
                .discover(&mut task.discovery, &seeds),
        };
        self.log(|| format!("{} discovers: {action:?}", self.nodes[node].name));
        if action == Action::Done {
            return;
        }
        self.push(PROBE_MS, SimEvent::Discover { node, boot });
        let (request, on_success) = match action {
            Action::Join(seed) => {
                let peer = self.identity(seed).addresses.peer;
                (AdminRequest::Join { peer }, RequestState::JoinStaged)
            }
            Action::ClearJoins => (AdminRequest::Clear, RequestState::Idle),
            Action::Commit(plan) => {
                self.count("expected nodes committed");
                let (plan, wall_ms) = (Some(plan), WALL_START_MS + self.now());
                (AdminRequest::Commit { plan, wall_ms }, RequestState::Idle)
            }
            _ => return,
        };
        *state.lock() = RequestState::InFlight;
        let done = Box::new(move |result: Result<AdminReply, AdminError>| {
            *state.lock() = result.map_or(RequestState::Idle, |_| on_success);
        });
        self.with(node, |engine| engine.admin(request, done));
    }

    fn probe(&self, at: usize, of: usize) -> Seed {
        if at == of {
            return Seed::Itself;
        }
        let is_cut = [(at, of), (of, at)].map(|link| self.links.is_cut(link, Port::Peer));
        if is_cut.contains(&true) || !self.is_reachable(of) {
            return Seed::Unreachable;
        }
        let identity = self.identity(of);
        let known = self.seed_tasks.get(&at).and_then(|it| it.states.get(&of));
        let known = known.filter(|(incarnation, _)| *incarnation == identity.incarnation);
        Seed::Node {
            name: identity.name,
            incarnation: identity.incarnation,
            state: known.map(|(_, state)| *state),
        }
    }

    /// Returns the operator's request while nodes have yet to join: a commit at a node that serves.
    pub(super) fn commit_of_seeds(&self) -> Option<(usize, AdminRequest)> {
        let at = self.nodes.iter().position(|node| {
            node.running.as_ref().is_some_and(|running| {
                !running.engine.join_gate().awaits_join()
                    && !running.engine.view().ring().staged.is_empty()
            })
        })?;
        Some((at, self.commit()))
    }

    /// Restarts `victim` on an empty disk. Usually the other nodes are killed too, and return
    /// later, in some runs only after the victim has stopped waiting for its seeds.
    pub(super) fn restart_empty(&mut self, victim: usize) {
        self.crash(victim, Crash::Wiped);
        *self.nodes[victim].ring_file.lock() = None;
        self.nodes[victim].life += 1;
        self.push(200, SimEvent::Start { node: victim });
        if self.rng.random_range(0..4) == 0 {
            return;
        }
        self.count("empty node started first");
        for node in (0..self.nodes.len()).filter(|node| *node != victim) {
            self.crash(node, Crash::Kill);
            let after = self.rng.random_range(500..SEED_TIMEOUT_MS * 3 / 2);
            self.push(after, SimEvent::Start { node });
        }
    }
}
