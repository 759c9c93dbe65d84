//! Invariant 11: a get succeeds promptly while R owners of its key are healthy, even if the others
//! are down, paused, slow or cut off, and not yet suspected.
//!
//! An owner is healthy for a get if, from the start of the get, it runs, uses the ring that routed
//! the get, has a replica that serves reads immediately, is not suspected by the coordinator, and
//! no message between the two is lost or delayed. The coordinator must also keep running with that
//! ring. Other gets are not checked here. The time limit does not end while a healthy owner fetches
//! entries from a slow disk.

use std::collections::BTreeMap;
use std::sync::Arc;

use rkv_messages::message::{ServiceId, VnodeId};
use rkv_quorum::get::HEDGE_MS;
use rkv_ring::{Partition, RingId, Slot};
use rkv_vnode::View;

use crate::history::{GetResult, History, R};
use crate::node::SimNode;

/// The time limit after the coordinator's hedge delay: a tick, one round trip and a margin.
const AFTER_HEDGE_MS: u64 = 75;

/// A get that must succeed.
struct Awaited {
    number: usize,
    /// Its coordinator.
    by: usize,
    ring: RingId,
    partition: Partition,
    /// The owners that have been healthy so far, each with its number of replica positions.
    healthy: BTreeMap<usize, usize>,
    until_ms: u64,
}

/// Tracks the gets that must succeed, and their deadlines.
#[derive(Default)]
pub struct ReadLatency {
    awaited: Vec<Awaited>,
    hedged: u64,
}

impl ReadLatency {
    /// Starts tracking get `number` at node `by`. `linked` lists the nodes that are not paused and
    /// are connected to `by` in both directions.
    pub fn begins(
        &mut self,
        nodes: &[SimNode],
        (by, linked): (usize, &[usize]),
        number: u64,
        history: &History,
    ) {
        let (Some(view), Some(running)) = (view(&nodes[by]), &nodes[by].running) else {
            return;
        };
        let number = number as usize;
        let get = &history.gets[number];
        let partition = view.ring().partition_of(Slot::of(get.key.as_bytes()));
        let (mut healthy, mut hedge_ms) = (BTreeMap::new(), 0);
        for owner in view.ring().row(partition) {
            hedge_ms = running.engine.coordinator().hedge_ms(owner).max(hedge_ms);
            let is_it = |at: &&usize| nodes[**at].name == *owner;
            if let Some(at) = linked.iter().find(is_it) {
                *healthy.entry(*at).or_default() += 1;
            }
        }
        self.awaited.push(Awaited {
            number,
            by,
            ring: view.id(),
            partition,
            healthy,
            until_ms: get.began_ms + hedge_ms + AFTER_HEDGE_MS,
        });
    }

    /// Records that a message between two nodes was lost or delayed.
    pub fn hindered(&mut self, from: usize, to: usize) {
        for get in &mut self.awaited {
            if get.by == from {
                get.healthy.remove(&to);
            } else if get.by == to {
                get.healthy.remove(&from);
            }
        }
    }

    /// Records that a node was paused.
    pub fn paused(&mut self, node: usize) {
        self.awaited.retain(|get| get.by != node);
        for get in &mut self.awaited {
            get.healthy.remove(&node);
        }
    }

    /// Returns the number of gets that completed only after a hedged request.
    pub fn hedged(&self) -> u64 {
        self.hedged
    }

    /// Fails if a tracked get has failed or is overdue.
    pub fn step(
        &mut self,
        nodes: &[SimNode],
        now_ms: u64,
        history: &History,
    ) -> Result<(), String> {
        for mut get in std::mem::take(&mut self.awaited) {
            if !get.must_be_answered(nodes) {
                continue;
            }
            if get
                .healthy
                .keys()
                .any(|owner| nodes[*owner].disk.cold_reads.is_fetching())
            {
                get.until_ms = get.until_ms.max(now_ms + AFTER_HEDGE_MS);
            }
            let record = &history.gets[get.number];
            match &record.end {
                None if now_ms < get.until_ms => self.awaited.push(get),
                None => return Err(get.unanswered(nodes, history, "is overdue")),
                Some((_, GetResult::Failed)) => {
                    return Err(get.unanswered(nodes, history, "failed"));
                }
                Some((at, _)) => self.hedged += u64::from(*at >= record.began_ms + HEDGE_MS),
            }
        }
        Ok(())
    }
}

impl Awaited {
    /// Removes the owners that are no longer healthy, and returns whether enough remain.
    fn must_be_answered(&mut self, nodes: &[SimNode]) -> bool {
        let Some(by) = view(&nodes[self.by]).filter(|by| by.id() == self.ring) else {
            return false;
        };
        let partition = self.partition;
        self.healthy.retain(|at, _| {
            let owner = &nodes[*at];
            by.is_up(&owner.name) && answers(owner, self.ring, partition)
        });
        self.healthy.values().sum::<usize>() >= R
    }

    fn unanswered(&self, nodes: &[SimNode], history: &History, what: &str) -> String {
        let get = &history.gets[self.number];
        let healthy = self.healthy.keys().map(|at| nodes[*at].name.to_string());
        let healthy: Vec<String> = healthy.collect();
        format!(
            "get {} of {} begun by {} at {} ms {what}, although its owners {} are healthy",
            self.number,
            get.key,
            nodes[self.by].name,
            get.began_ms,
            healthy.join(", ")
        )
    }
}

/// Returns a node's view, if it runs and serves clients.
fn view(node: &SimNode) -> Option<Arc<View>> {
    let running = node.running.as_ref()?;
    Some(running.engine.view()).filter(|view| view.serves())
}

/// Returns whether an owner replies to a read under `ring` in the step that receives it.
fn answers(owner: &SimNode, ring: RingId, partition: Partition) -> bool {
    let Some(running) = &owner.running else {
        return false;
    };
    let copy = VnodeId {
        service: ServiceId(1),
        partition,
    };
    let view = running.engine.view();
    let host = running.engine.host();
    let answers = host.inspect(copy, |_, actor| actor.serves_by_itself(&view));
    view.id() == ring && answers == Some(true) && !owner.disk.is_damaged() && !host.is_quarantined()
}
