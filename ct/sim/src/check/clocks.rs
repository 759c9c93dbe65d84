//! Invariant 13: a read returns a key if and only if it has not expired in true time, within the
//! tolerated drift, even at a node whose clock is wrong. This holds while all other clocks are
//! correct and the node has received their readings, even directly after a step of its own clock.

use std::collections::{BTreeMap, BTreeSet};

use rkv_quorum::object::Kind;
use rkv_ring::{NodeName, Ring, Status};

use crate::history::History;
use crate::node::{SimNode, WALL_START_MS};

/// The tolerated error: the offsets of correct clocks, the drift that the hybrid clock follows, and
/// the delay of a late message.
const TOLERATED_MS: u64 = 2_000;
/// The maximum offset of a correct clock.
const MAX_CORRECT_OFFSET_MS: u64 = 500;
/// The time after a peer's clock change or a node start within which a node receives its peers'
/// readings.
const HEARD_AFTER_MS: u64 = 1_000;

/// Tracks the reads to which the invariant applies.
#[derive(Default)]
pub struct Clocks {
    /// The time of the last event after which nodes must exchange clock readings again.
    unheard_ms: u64,
    /// The time at which each node's clock was last set.
    stepped_ms: BTreeMap<usize, u64>,
    /// The tracked reads in flight, and their coordinators.
    reads: BTreeMap<usize, usize>,
    /// The members that each node knows and that send it clock readings, which joining members do
    /// not.
    members: BTreeMap<NodeName, BTreeSet<NodeName>>,
}

impl Clocks {
    /// Records that a node started or a link changed.
    pub fn disturbed(&mut self, now_ms: u64) {
        self.unheard_ms = now_ms;
        self.reads.clear();
    }

    /// Records that the clock of `node` was set. Only the other nodes need a new reading.
    pub fn stepped(&mut self, node: usize, now_ms: u64) {
        self.stepped_ms.insert(node, now_ms);
        self.reads.retain(|_, by| *by == node);
    }

    /// Records that a node adopted a ring. It has no clock readings from new members yet.
    pub fn adopted(&mut self, node: &NodeName, ring: &Ring, now_ms: u64) {
        let members = ring.members.iter();
        let members = members.filter(|(_, member)| member.status != Status::Joining);
        let members: BTreeSet<NodeName> = members.map(|(name, _)| name.clone()).collect();
        let before = self.members.insert(node.clone(), members.clone());
        if before.is_none_or(|before| !members.is_subset(&before)) {
            self.disturbed(now_ms);
        }
    }

    /// Starts tracking get `number` at node `by`, which reaches `linked`, if the invariant applies.
    pub fn begins(
        &mut self,
        nodes: &[SimNode],
        (by, linked): (usize, &[usize]),
        number: usize,
        now_ms: u64,
    ) {
        let is_right = |at: usize| nodes[at].offset_ms().unsigned_abs() <= MAX_CORRECT_OFFSET_MS;
        let known = self.members.get(&nodes[by].name);
        let is_known = |at: usize| known.is_some_and(|known| known.contains(&nodes[at].name));
        let is_there =
            |at: usize| nodes[at].running.is_some() && linked.contains(&at) && is_known(at);
        let is_heard = |at: usize| {
            let stepped_ms = self.stepped_ms.get(&at);
            stepped_ms.is_none_or(|stepped_ms| now_ms >= stepped_ms + HEARD_AFTER_MS)
        };
        let mut others = (0..nodes.len()).filter(|at| *at != by);
        if now_ms >= self.unheard_ms + HEARD_AFTER_MS
            && others.all(|at| is_there(at) && is_right(at) && is_heard(at))
        {
            self.reads.insert(number, by);
        }
    }

    /// Checks the tracked reads that have completed.
    pub fn step(&mut self, history: &History, now_ms: u64) -> Result<(), String> {
        let mut wrong = None;
        self.reads.retain(|number, _| {
            let get = &history.gets[*number];
            let (Some((at, _)), Some(saw)) = (&get.end, &get.saw) else {
                return get.end.is_none() && now_ms < get.began_ms + 2 * HEARD_AFTER_MS;
            };
            let ends_ms = saw.version.ends_ms();
            let is_value = saw
                .version
                .kind()
                .is_some_and(|kind| kind != Kind::Tombstone);
            if let Some(ends_ms) = ends_ms.filter(|_| is_value) {
                let true_ms = WALL_START_MS + at;
                let what = match saw.live {
                    true if true_ms > ends_ms + TOLERATED_MS => {
                        "returns a value that has been expired for"
                    }
                    false if true_ms + TOLERATED_MS < ends_ms => {
                        "misses a value with a remaining TTL of"
                    }
                    _ => return false,
                };
                let by_ms = true_ms.abs_diff(ends_ms);
                wrong.get_or_insert(format!("get {number} of {} {what} {by_ms} ms", get.key));
            }
            false
        });
        wrong.map_or(Ok(()), Err)
    }
}
