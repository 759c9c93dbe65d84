//! The simulated operator: joins, leaves and commits.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rand::RngExt;
use rkv_ring::cluster::{AdminReply, AdminRequest, Stored};
use rkv_ring::plan::AdminError;
use rkv_ring::{HandoffChange, PartitionCount};

use super::membership_faults::Stage;
use super::{SimEvent, World};
use crate::node::{SimNode, WALL_START_MS};
use crate::options::FormatPlan;

/// The interval between operator requests: normally, and while staging and clearing continually.
const EVERY_MS: u64 = 700;
const UNREST_MS: u64 = 150;
/// The interval while handoffs are continually cancelled and restarted.
const AGAIN_MS: u64 = 250;
/// The time after which the operator stops waiting for a reply, because the node may have crashed.
const REPLY_TIMEOUT_MS: u64 = 8_000;

/// The operator's progress and pending request.
#[derive(Default)]
pub(super) struct Operator {
    step: usize,
    waiting: Arc<AtomicBool>,
    asked_ms: u64,
    leaver: Option<usize>,
}

impl World {
    /// Sends the operator's next request. The operator joins all nodes to the first and commits.
    /// Then, depending on the run, the last node leaves, or changes are staged and cleared.
    pub(super) fn operate(&mut self) {
        let unrest = self.council().unrest;
        let (every_ms, timeout_ms) = if unrest {
            (UNREST_MS, 4 * UNREST_MS)
        } else if self.options.is_delayed() && self.faults_are_active() {
            (AGAIN_MS, 4 * AGAIN_MS)
        } else {
            (EVERY_MS, REPLY_TIMEOUT_MS)
        };
        self.push(every_ms, SimEvent::Operator);
        let patient = self.now() < self.operator.asked_ms + timeout_ms;
        if patient && self.operator.waiting.load(Ordering::Relaxed) {
            return;
        }
        let request = self.next_request();
        self.operator.step += 1;
        let Some((at, request)) = request else {
            return;
        };
        if self.nodes[at].running.is_none() || self.paused.contains_key(&at) {
            return;
        }
        self.log(|| format!("{} receives {request:?}", self.nodes[at].name));
        let asked = format!("{request:?}");
        let verb = asked.split([' ', '(']).next().unwrap_or_default();
        self.count(format!("asked {verb}"));
        self.operator.asked_ms = self.now();
        let waiting = Arc::new(AtomicBool::new(true));
        self.operator.waiting = waiting.clone();
        let done = Box::new(move |_: Result<AdminReply, AdminError>| {
            waiting.store(false, Ordering::Relaxed);
        });
        self.with(at, |engine| engine.admin(request, done));
    }

    fn next_request(&mut self) -> Option<(usize, AdminRequest)> {
        let step = self.operator.step;
        if let Some(change) = self.upgrade().or_else(|| self.change_of_handoff()) {
            return Some(change);
        }
        let joiners: Vec<usize> = (1..self.nodes.len())
            .filter(|node| !self.is_joined(*node) && self.spare() != Some(*node))
            .collect();
        if !joiners.is_empty() && self.upheaval == Stage::Waiting {
            if self.options.has_seeds() {
                return self.commit_of_seeds();
            }
            let peer = "n1:7000".to_owned();
            return Some(match step % 3 {
                0 | 1 => (joiners[step % joiners.len()], AdminRequest::Join { peer }),
                _ => (0, self.commit()),
            });
        }
        if let Some(resize) = self.change_of_partitions() {
            return Some(resize);
        }
        let last = self.nodes.len() - 1;
        if self.options.leaves && self.operator.leaver.is_none() {
            self.operator.leaver = Some(last);
            let node = self.nodes[last].name.clone();
            return Some((0, AdminRequest::Leave { node }));
        }
        if self.operator.leaver.is_some() {
            return step.is_multiple_of(2).then_some((1, self.commit()));
        }
        if self.options.upheaval.is_some() {
            return self.advance_membership_fault(step);
        }
        if !self.council().unrest {
            return self.next_minor_change(step);
        }
        let at = self.rng.random_range(0..self.nodes.len());
        let node = self.nodes[self.rng.random_range(0..self.nodes.len())]
            .name
            .clone();
        let withdraw = self.rng.random_range(0..3) == 0;
        Some(if withdraw {
            (at, AdminRequest::Clear)
        } else {
            (at, AdminRequest::Leave { node })
        })
    }

    /// Returns a request to commit the staged changes, with the operator's current time.
    pub(super) fn commit(&self) -> AdminRequest {
        AdminRequest::Commit {
            plan: None,
            wall_ms: WALL_START_MS + self.now(),
        }
    }

    /// Returns a request to switch to format 2, if that is due. It fails while a member is down, so
    /// it is repeated, in turn with the other requests.
    fn upgrade(&self) -> Option<(usize, AdminRequest)> {
        let step = self.operator.step;
        let is_due = self.options.format == FormatPlan::Upgraded
            && self.now() >= self.options.trouble_ms / 2
            && step % 4 == 1;
        let at = step / 4 % self.nodes.len();
        let is_pending = |stored: &Stored| stored.ring.members.len() > 1 && !stored.ring.format_2;
        let stored = self.nodes[at].ring_file.lock();
        (is_due && stored.as_ref().is_some_and(is_pending)).then_some((at, AdminRequest::Upgrade))
    }

    /// Returns the next request that pauses, limits or resumes transfers. After the last fault, it
    /// only resumes them.
    fn change_of_handoff(&self) -> Option<(usize, AdminRequest)> {
        if !self.options.pauses {
            return None;
        }
        if self.healed {
            let is_held = |node: &SimNode| {
                let stored = node.ring_file.lock();
                let holds = |stored: &Stored| stored.ring.handoff.paused;
                !node.left && stored.as_ref().is_some_and(holds)
            };
            let at = self.nodes.iter().position(is_held)?;
            return Some((at, AdminRequest::Handoff(HandoffChange::Resume)));
        }
        let step = self.operator.step;
        let change = match step % 7 {
            2 => HandoffChange::Limit(Some(1 + (step / 7 % 3) as u16)),
            3 => HandoffChange::Pause,
            5 => HandoffChange::Resume,
            _ => return None,
        };
        Some((step % self.nodes.len(), AdminRequest::Handoff(change)))
    }

    /// Returns the next request that grows or shrinks the number of partitions.
    fn change_of_partitions(&self) -> Option<(usize, AdminRequest)> {
        let step = self.operator.step;
        if !self.options.resizes || self.healed {
            return None;
        }
        let request = match step % 5 {
            0 => {
                let times = [2, 1, 4, 2, 1][step / 5 % 5];
                let partitions = PartitionCount::new(times * self.options.partitions).ok()?;
                AdminRequest::Resize { partitions }
            }
            1 | 2 => self.commit(),
            _ => return None,
        };
        Some((step % self.nodes.len(), request))
    }

    /// Returns whether the operator joins the other nodes to `node`, which serves from the start.
    pub(super) fn is_bootstrap_node(&self, node: usize) -> bool {
        node == 0 && self.nodes[node].life == 0 && !self.options.has_seeds()
    }

    /// Returns whether `node` is, or was, in a cluster with other nodes.
    pub(super) fn is_joined(&self, node: usize) -> bool {
        let mut others = self.nodes.iter().enumerate().filter(|(at, _)| *at != node);
        if others.all(|(_, other)| other.left) {
            return true;
        }
        let stored = self.nodes[node].ring_file.lock();
        if self.options.has_seeds() {
            return stored.as_ref().is_some_and(|it| !it.ring.has_sole_member());
        }
        let members = stored.as_ref().map(|stored| stored.ring.members.len());
        self.nodes[node].left
            || members.is_some_and(|n| n > 1)
            || self.operator.leaver == Some(node)
    }
}
