//! Clients that use queues, streams and leases in the Raft keyspace.
//!
//! All nodes share the queue `queue` and the busy stream `stream`. Each node also has a worker
//! that blocks on a queue of its own, and the `feed` streams are rarely written, so that a request
//! that is never woken up is not hidden by other clients.

use std::collections::BTreeMap;

use rand::RngExt;

use super::World;
use crate::commands::{CommandOp, CommandOutcome, FIELD_LEASE_PREFIX, Pop};
use crate::options::FormatPlan;

/// The timeouts of blocking commands; 0 blocks indefinitely.
const TIMEOUTS_MS: [u64; 6] = [50, 300, 1_000, 2_000, 6_000, 0];
const TTLS_MS: [u64; 3] = [300, 1_000, 2_000];
const FEEDS: u32 = 3;
const WORKER_QUEUE_PREFIX: &str = "jobs";

/// The consumer of one node's own queue.
#[derive(Debug, Clone, Copy, Default)]
struct Worker {
    /// Names its queue. A pop with an unknown outcome could take any later element, so the worker
    /// continues with a new queue.
    generation: u32,
    /// The number of its last pop.
    pop: Option<usize>,
}

/// The workers, by node.
#[derive(Debug, Default)]
pub(super) struct Workers(BTreeMap<usize, Worker>);

impl Workers {
    fn queue(&self, node: usize) -> String {
        let generation = self.0.get(&node).map_or(0, |worker| worker.generation);
        format!("{WORKER_QUEUE_PREFIX}{node}.{generation}")
    }
}

/// Returns whether a key is the queue of a worker, which is its only consumer.
pub(super) fn is_worker_queue(key: &str) -> bool {
    key.starts_with(WORKER_QUEUE_PREFIX)
}

impl World {
    /// Sends a command on a queue, a stream or a lease to `node`.
    pub(super) fn use_blocking_types(&mut self, node: usize) {
        let number = self.commands.all.len() as u64;
        let timeout_ms = TIMEOUTS_MS[self.rng.random_range(0..TIMEOUTS_MS.len())];
        let feed = format!("feed{}", self.rng.random_range(0..FEEDS));
        let lease = match self.rng.random_range(0..2) {
            1 if self.options.format == FormatPlan::V2 => {
                format!("{FIELD_LEASE_PREFIX}{}", [0, 1, 3][number as usize % 3])
            }
            which => format!("lease{which}"),
        };
        let (key, deed) = match self.rng.random_range(0..32) {
            0..3 => ("queue".to_owned(), CommandOp::Enqueue(number)),
            3..7 => {
                let pop = [Pop::Lpop, Pop::Blpop, Pop::Blmpop, Pop::Blmove];
                let pop = pop[self.rng.random_range(0..pop.len())];
                ("queue".to_owned(), CommandOp::Dequeue { pop, timeout_ms })
            }
            7..11 => {
                let worker = self.rng.random_range(0..self.nodes.len());
                (self.workers.queue(worker), CommandOp::Enqueue(number))
            }
            11 | 12 => ("stream".to_owned(), CommandOp::Append(number)),
            13 | 14 => {
                let after = Some(self.last_position("stream"));
                let after = after.filter(|_| self.rng.random_range(0..3) > 0);
                ("stream".to_owned(), CommandOp::Follow { after, timeout_ms })
            }
            15 | 16 => (feed, CommandOp::Append(number)),
            17 | 18 => {
                let (after, timeout_ms) = (None, timeout_ms * 4);
                (feed, CommandOp::Follow { after, timeout_ms })
            }
            19..25 => {
                let ttl_ms = TTLS_MS[self.rng.random_range(0..TTLS_MS.len())];
                let holder = number;
                (lease, CommandOp::Acquire { holder, ttl_ms })
            }
            25..31 => (lease, CommandOp::Holder),
            _ => return self.disconnect_client(),
        };
        self.send_command(node, &key, deed);
    }

    /// Returns the position of the last acknowledged entry of a stream.
    fn last_position(&self, key: &str) -> u64 {
        let all = self.commands.of(key);
        let appends = all.filter(|it| matches!(it.deed, CommandOp::Append(_)));
        let positions = appends.filter_map(|it| it.reply()?.first().copied());
        positions.max().unwrap_or(0)
    }

    /// Blocks the worker of a node again if its last pop has ended.
    pub(super) fn resume_worker(&mut self, node: usize) {
        let worker = self.workers.0.entry(node).or_default();
        if let Some(pop) = worker.pop {
            if self.pending.contains_key(&pop) {
                return;
            }
            worker.generation += u32::from(self.commands.all[pop].fate == CommandOutcome::Unknown);
            worker.pop = None;
        }
        if !self.takes_commands(node) || self.rng.random_range(0..2) == 0 {
            return;
        }
        let times_out = self.has_traffic(node) && self.rng.random_range(0..3) == 0;
        let timeout_ms = if times_out { 1_500 } else { 0 };
        let pop = [Pop::Blpop, Pop::Blmpop, Pop::Blmove][self.commands.all.len() % 3];
        let queue = self.workers.queue(node);
        let pop = self.send_command(node, &queue, CommandOp::Dequeue { pop, timeout_ms });
        self.workers.0.entry(node).or_default().pop = pop;
    }

    /// Pushes a job for every worker through `node`.
    pub(super) fn push_jobs(&mut self, node: usize) {
        if !self.takes_commands(node) {
            return;
        }
        for worker in 0..self.nodes.len() {
            let job = CommandOp::Enqueue(self.commands.all.len() as u64);
            self.send_command(node, &self.workers.queue(worker), job);
        }
    }

    /// A blocked client disconnects. Its command may still take effect.
    fn disconnect_client(&mut self) {
        let is_blocked = |number: usize| self.commands.all[number].deed.timeout_ms().is_some();
        let blocked = self.pending.iter().map(|(number, it)| (*number, it.node));
        let blocked =
            blocked.filter(|(number, node)| is_blocked(*number) && self.is_reachable(*node));
        let blocked: Vec<(usize, usize)> = blocked.collect();
        if blocked.is_empty() {
            return;
        }
        let (number, _) = blocked[self.rng.random_range(0..blocked.len())];
        self.disconnect(number);
    }

    /// Reads each queue and stream once more.
    pub(super) fn read_blocking_types_back(&mut self) {
        let reads = self.commands.all.iter().filter_map(|it| match it.deed {
            CommandOp::Enqueue(_) => Some((it.key.clone(), CommandOp::Queue)),
            CommandOp::Append(_) => Some((it.key.clone(), CommandOp::Range)),
            _ => None,
        });
        let reads: BTreeMap<String, CommandOp> = reads.collect();
        let nodes = (0..self.nodes.len()).filter(|node| self.is_reachable(*node));
        let nodes: Vec<usize> = nodes.collect();
        for ((key, deed), node) in reads.into_iter().zip(nodes.into_iter().cycle()) {
            self.send_command(node, &key, deed);
        }
    }
}
