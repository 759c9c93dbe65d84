//! Blocked clients that leave: they disconnect at any step of their command, or their node crashes
//! or shuts down gracefully.
//!
//! When a worker has gone, a job is pushed to its queue, which nobody may consume.

use std::ops::Range;

use bytes::Bytes;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rkv_groups::{Event, Request, RequestId};
use rkv_messages::groups::GroupMessage;
use rkv_messages::items::read_items;

use super::blocking::is_worker_queue;
use super::{SimEvent, World};
use crate::check::departed::Departed;
use crate::commands::{CommandOp, CommandOutcome};
use crate::disk::Crash;

/// One in this many blocking commands, and of those that a push wakes, loses its client.
const DISCONNECT_ONE_IN: u32 = 10;
/// The time until it does. It spans the request or wake-up, the claim, the commit and the reply.
const DISCONNECT_AFTER_MS: Range<u64> = 0..30;
/// The time from a worker's departure to the next job: either before any failure is detected, or
/// after its first attempt has stopped being valid and before the leader misses its polls.
const JOB_AFTER_MS: [Range<u64>; 2] = [1..300, 2_100..3_000];
/// How long a node keeps serving after it has announced its shutdown.
const DRAIN_MS: Range<u64> = 0..1_000;
/// How long it then waits for its requests, and the interval at which it checks them.
const SHUTDOWN_TIMEOUT_MS: u64 = 6_000;
const SHUTDOWN_POLL_MS: u64 = 10;

pub(super) enum DepartureEvent {
    /// The client of this command disconnects.
    Disconnect(usize),
    /// A job is pushed to the queue of this pop, whose client has gone.
    Job(usize),
    /// The graceful shutdown advances.
    Shutdown,
}

/// A graceful shutdown in progress.
#[derive(Debug, Clone, Copy)]
struct Shutdown {
    node: usize,
    boot: u64,
    /// When the node exits at the latest. `None` while it still accepts commands.
    deadline_ms: Option<u64>,
    /// How long it stays down.
    down_ms: u64,
}

pub(super) struct Departures {
    /// Separate from the world's generator, so that a decision against an event changes no run.
    rng: ChaCha8Rng,
    shutdown: Option<Shutdown>,
    pub(super) departed: Departed,
}

impl Departures {
    pub(super) fn new(seed: u64) -> Departures {
        Departures {
            rng: ChaCha8Rng::seed_from_u64(!seed),
            shutdown: None,
            departed: Departed::default(),
        }
    }

    pub(super) fn has_shutdown(&self) -> bool {
        self.shutdown.is_some()
    }

    /// Returns whether a node that is shutting down has closed its listeners.
    pub(super) fn is_closed(&self, node: usize) -> bool {
        (self.shutdown).is_some_and(|it| it.node == node && it.deadline_ms.is_some())
    }
}

impl World {
    pub(super) fn departure_event(&mut self, event: DepartureEvent) {
        match event {
            DepartureEvent::Disconnect(number) => self.disconnect(number),
            DepartureEvent::Job(pop) => self.push_job_for_departed(pop),
            DepartureEvent::Shutdown => self.continue_shutdown(),
        }
    }

    // ---- disconnects ----

    /// Sometimes disconnects the client of a new blocking command, or one that a new push wakes.
    /// The node has received command `number` and not started it yet.
    pub(super) fn plan_disconnect(&mut self, number: usize) {
        let rng = &mut self.departures.rng;
        if self.healed || rng.random_range(0..DISCONNECT_ONE_IN) != 0 {
            return;
        }
        let after_ms = rng.random_range(DISCONNECT_AFTER_MS);
        let (all, command) = (&self.commands.all, &self.commands.all[number]);
        let blocks =
            |it: &usize| all[*it].key == command.key && all[*it].deed.timeout_ms().is_some();
        let client = match command.deed {
            CommandOp::Enqueue(_) => self.pending.keys().copied().find(blocks),
            _ => Some(number).filter(blocks),
        };
        match client {
            Some(client) if client == number && after_ms < 5 => {
                self.count("client disconnected before its command started");
                self.disconnect(client);
            }
            Some(client) => {
                let event = DepartureEvent::Disconnect(client);
                self.push(after_ms, SimEvent::Departure(event));
            }
            None => {}
        }
    }

    /// Disconnects the client of a blocking command. A pop in flight may still take effect.
    pub(super) fn disconnect(&mut self, number: usize) {
        let pending = self.pending.get(&number).copied();
        let pending =
            pending.filter(|it| self.runs(it.node, it.boot) && self.is_reachable(it.node));
        if let Some(pending) = pending {
            self.log(|| format!("the client of command {number} disconnects"));
            self.count("blocked client disconnected");
            self.pending.remove(&number);
            self.client_left(number);
            self.step_groups(pending.node, Event::Forget(RequestId(number as u64)));
        }
    }

    /// Returns whether a message is lost because it is a cancellation. Half of them are, even on a
    /// reliable network, since nothing may depend on them.
    pub(super) fn loses_cancellation(&mut self, message: &GroupMessage) -> bool {
        matches!(message, GroupMessage::Forget { .. }) && self.departures.rng.random()
    }

    /// Records that the clients of a node are losing their connections.
    pub(super) fn clients_left(&mut self, node: usize) {
        for number in self.pending_at(node) {
            self.client_left(number);
        }
    }

    fn pending_at(&self, node: usize) -> Vec<usize> {
        let pending = self.pending.iter();
        let pending = pending.filter(|(_, it)| it.node == node && self.runs(node, it.boot));
        pending.map(|(number, _)| *number).collect()
    }

    fn client_left(&mut self, number: usize) {
        let (now_ms, command) = (self.now(), &self.commands.all[number]);
        if matches!(command.deed, CommandOp::Dequeue { .. }) && is_worker_queue(&command.key) {
            self.departures.departed.client_left(number, now_ms);
            let rng = &mut self.departures.rng;
            let range = JOB_AFTER_MS[rng.random_range(0..JOB_AFTER_MS.len())].clone();
            let after_ms = rng.random_range(range);
            self.push(after_ms, SimEvent::Departure(DepartureEvent::Job(number)));
        }
    }

    fn push_job_for_departed(&mut self, pop: usize) {
        let nodes = Vec::from_iter((0..self.nodes.len()).filter(|it| self.takes_commands(*it)));
        if self.healed || nodes.is_empty() {
            return;
        }
        let node = nodes[self.departures.rng.random_range(0..nodes.len())];
        let queue = self.commands.all[pop].key.clone();
        let job = CommandOp::Enqueue(self.commands.all.len() as u64);
        self.count("job for a departed worker");
        self.send_command(node, &queue, job);
    }

    /// Observes a message that is being delivered.
    pub(super) fn observe_blocking_message(&mut self, message: &GroupMessage, body: &Bytes) {
        let request = match message {
            GroupMessage::Wake { .. } => return self.count("blocked client woken"),
            GroupMessage::Ask { attempt: 1, .. } => Some(body.clone()),
            // Any relayed request counts as a first attempt.
            GroupMessage::Relayed { .. } => {
                let item = read_items(body.clone()).ok().and_then(|mut it| it.pop());
                item.map(|(_, body)| body)
            }
            _ => None,
        };
        let request = request.and_then(Request::decode);
        let blocking = request.filter(|it| it.waits_ms.is_some());
        for args in blocking.iter().flat_map(|it| &it.commands) {
            for key in rkv_groups::keys_of(args).unwrap_or_default() {
                let (key, now_ms) = (String::from_utf8_lossy(key).into_owned(), self.now());
                self.departures.departed.first_attempt_arrived(key, now_ms);
            }
        }
    }

    /// Handles the end of a command at `node`. Returns whether a shutdown has ended it without a
    /// reply, in which case it must have consumed nothing.
    pub(super) fn ended_by_shutdown(&mut self, node: usize, number: usize) -> bool {
        let command = &self.commands.all[number];
        let is_interrupted = self.departures.is_closed(node) && command.deed.timeout_ms().is_some();
        match &command.fate {
            CommandOutcome::Unknown => self.client_left(number),
            CommandOutcome::Done(reply) if is_interrupted && reply.is_empty() => {
                self.count("blocking command ended by a shutdown");
                self.commands.end(number, CommandOutcome::Nothing);
                return true;
            }
            CommandOutcome::Done(_) | CommandOutcome::Nothing => {}
        }
        false
    }

    // ---- graceful shutdown ----

    /// Sometimes begins a graceful shutdown, after which the node is down for `down_ms`. Returns
    /// whether it did.
    pub(super) fn try_shut_down(&mut self, node: usize, down_ms: u64) -> bool {
        let rng = &mut self.departures.rng;
        if !self.options.strong || self.options.volatile || rng.random_range(0..3) != 0 {
            return false;
        }
        let drain_ms = rng.random_range(DRAIN_MS);
        self.log(|| format!("{} announces its shutdown", self.nodes[node].name));
        self.count("graceful shutdown");
        self.departures.shutdown = Some(Shutdown {
            node,
            boot: self.nodes[node].boot,
            deadline_ms: None,
            down_ms,
        });
        self.step_groups(node, Event::Resign);
        // Its peers treat the announcement like a failure.
        for peer in (0..self.nodes.len()).filter(|peer| *peer != node) {
            self.false_suspicions.insert((peer, node), u64::MAX);
            self.push(1, SimEvent::GossipArrives { at: peer, of: node });
        }
        self.fault_counts.record(node);
        self.disturb();
        self.push(drain_ms, SimEvent::Departure(DepartureEvent::Shutdown));
        true
    }

    /// Closes the listeners and interrupts the blocked clients, and exits once all have replies.
    fn continue_shutdown(&mut self) {
        let Some(shutdown) = self.departures.shutdown else {
            return;
        };
        let (node, now_ms) = (shutdown.node, self.now());
        let pending = self.pending_at(node);
        self.disturb();
        let has_ended = !self.runs(node, shutdown.boot);
        let is_over = |deadline_ms| pending.is_empty() || now_ms >= deadline_ms;
        if has_ended || shutdown.deadline_ms.is_some_and(is_over) {
            self.departures.shutdown = None;
            self.false_suspicions.retain(|(_, of), _| *of != node);
            if !has_ended {
                self.nodes[node].disk.sync_all();
                self.crash(node, Crash::Kill);
                let down_ms = if self.healed { 1 } else { shutdown.down_ms };
                self.push(down_ms, SimEvent::Start { node });
            }
            return;
        }
        if shutdown.deadline_ms.is_none() && self.is_reachable(node) {
            self.departures.shutdown = Some(Shutdown {
                deadline_ms: Some(now_ms + SHUTDOWN_TIMEOUT_MS),
                ..shutdown
            });
            for number in pending {
                self.step_groups(node, Event::Unblock(RequestId(number as u64)));
            }
        }
        let event = SimEvent::Departure(DepartureEvent::Shutdown);
        self.push(SHUTDOWN_POLL_MS, event);
    }
}
