//! Graceful restarts, one node at a time, in the order of the server's shutdown.

use std::ops::Range;

use rand::RngExt;

use super::ServiceEvent;
use crate::disk::Crash;
use crate::world::{SimEvent, World};

const POLL_MS: u64 = 20;
const RESIGN_TIMEOUT_MS: u64 = 6_000;
/// The time until a peer receives the goodbye.
const GOODBYE_MS: Range<u64> = 1..100;
const DRAIN_MS: u64 = 1_000;
const DOWN_MS: Range<u64> = 50..800;
/// The time after a start within which gossip tells all peers.
const REJOIN_MS: u64 = 300;

/// A graceful restart in progress.
#[derive(Clone, Copy)]
pub(super) struct Restart {
    node: usize,
    /// The boot that stops.
    boot: u64,
    phase: RestartPhase,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RestartPhase {
    Resigning { until_ms: u64 },
    Draining,
}

impl World {
    pub(super) fn begin_restart(&mut self, node: usize) {
        self.log(|| format!("{} resigns", self.nodes[node].name));
        self.with(node, |node_core| node_core.host().resign());
        let until_ms = self.now() + RESIGN_TIMEOUT_MS;
        self.services.restart = Some(Restart {
            node,
            boot: self.nodes[node].boot,
            phase: RestartPhase::Resigning { until_ms },
        });
        self.advance_restart();
    }

    /// Returns whether `node` still runs, but has told its peers to consider it down.
    pub(in crate::world) fn has_said_goodbye(&self, node: usize) -> bool {
        self.services.restart.is_some_and(|restart| {
            restart.node == node
                && restart.phase == RestartPhase::Draining
                && self.runs(node, restart.boot)
        })
    }

    /// Takes the next step. The restart ends at the first step after the process has exited.
    pub(super) fn advance_restart(&mut self) {
        let restart = self.services.restart.take();
        let Some(mut restart) = restart.filter(|restart| self.runs(restart.node, restart.boot))
        else {
            return;
        };
        let node = restart.node;
        let after = match restart.phase {
            _ if self.paused.contains_key(&node) => POLL_MS,
            RestartPhase::Resigning { until_ms }
                if self.now() < until_ms && !self.has_resigned(node) =>
            {
                POLL_MS
            }
            RestartPhase::Resigning { .. } => {
                self.say_goodbye(node);
                restart.phase = RestartPhase::Draining;
                DRAIN_MS
            }
            RestartPhase::Draining => {
                self.exit_cleanly(node);
                let down_ms = self.rng.random_range(DOWN_MS);
                self.push(down_ms, SimEvent::Start { node });
                down_ms + REJOIN_MS
            }
        };
        self.services.restart = Some(restart);
        self.push(after, SimEvent::Service(ServiceEvent::Restart));
    }

    fn has_resigned(&self, node: usize) -> bool {
        let running = self.nodes[node].running.as_ref();
        running.is_some_and(|running| {
            let host = running.engine.host();
            host.has_resigned() && !host.has_futures()
        })
    }

    fn say_goodbye(&mut self, node: usize) {
        self.log(|| format!("{} says goodbye", self.nodes[node].name));
        if !self.has_resigned(node) {
            self.count("resignation timed out");
        }
        for at in (0..self.nodes.len()).filter(|at| *at != node) {
            let after = self.rng.random_range(GOODBYE_MS);
            self.push(after, SimEvent::GossipArrives { at, of: node });
        }
    }

    /// Ends the process once its store has written all queued jobs.
    fn exit_cleanly(&mut self, node: usize) {
        self.count("graceful restart");
        let disk = &self.nodes[node].disk;
        disk.sync_all();
        disk.crash(Crash::Kill, |queued| queued);
        self.crash(node, Crash::Kill);
    }
}
