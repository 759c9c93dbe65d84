//! Promise 13: what a read shows lives, and what it does not show has ended, also at a node whose clock is off, by true time and
//! within what drift explains. It holds while all other clocks are right and have been heard.

use std::collections::{BTreeMap, BTreeSet};

use rkv_quorum::object::Kind;
use rkv_ring::{NodeName, Ring, Status};

use crate::history::History;
use crate::node::{SimNode, WALL_START_MS};

/// So much may the clocks that are right differ from true time and each other, with the drift that hybrid time follows and the
/// time that a late message was under way.
const TOLERATED_MS: u64 = 2_000;
/// A clock is right if it is off by no more.
const RIGHT_MS: u64 = 500;
/// So long ago must the last clock have been set, and the node have started: by then it has heard the others.
const HEARD_AFTER_MS: u64 = 1_000;

/// Which reads are judged.
#[derive(Default)]
pub struct Clocks {
    /// When something last happened after which clocks are to be heard anew.
    unheard_ms: u64,
    /// Reads under way.
    reads: BTreeSet<usize>,
    /// The members that each node knows and that tell it their time: those that are joining do not.
    members: BTreeMap<NodeName, BTreeSet<NodeName>>,
}

impl Clocks {
    /// A clock was set, a node started, or a link is not as it was.
    pub fn disturbed(&mut self, now_ms: u64) {
        self.unheard_ms = now_ms;
        self.reads.clear();
    }

    /// A node adopted a ring: members that are new to it have not told it their time.
    pub fn adopted(&mut self, node: &NodeName, ring: &Ring, now_ms: u64) {
        let members = ring.members.iter();
        let members = members.filter(|(_, member)| member.status != Status::Joining);
        let members: BTreeSet<NodeName> = members.map(|(name, _)| name.clone()).collect();
        let before = self.members.insert(node.clone(), members.clone());
        if before.is_none_or(|before| !members.is_subset(&before)) {
            self.disturbed(now_ms);
        }
    }

    /// Get `number` is about to begin at node `by`, which reaches `linked`.
    pub fn begins(
        &mut self,
        nodes: &[SimNode],
        (by, linked): (usize, &[usize]),
        number: usize,
        now_ms: u64,
    ) {
        let is_right = |at: usize| nodes[at].offset_ms().unsigned_abs() <= RIGHT_MS;
        let known = self.members.get(&nodes[by].name);
        let is_known = |at: usize| known.is_some_and(|known| known.contains(&nodes[at].name));
        let is_there =
            |at: usize| nodes[at].running.is_some() && linked.contains(&at) && is_known(at);
        let mut others = (0..nodes.len()).filter(|at| *at != by);
        if now_ms >= self.unheard_ms + HEARD_AFTER_MS
            && others.all(|at| is_there(at) && is_right(at))
        {
            self.reads.insert(number);
        }
    }

    /// Looks at the reads that have ended.
    pub fn step(&mut self, history: &History, now_ms: u64) -> Result<(), String> {
        let mut wrong = None;
        self.reads.retain(|number| {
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
                    true if true_ms > ends_ms + TOLERATED_MS => "shows what has ended for",
                    false if true_ms + TOLERATED_MS < ends_ms => "does not show what lives for",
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
