//! Limits how many copies with little in them a node sends at once.
//!
//! What their moves take is mostly waiting, for the other node and for both disks. A few at a time, the thousands of a new cluster's
//! first join would take a quarter of an hour. So they have places of their own: many in all, and to one target no more than it
//! takes in.

use std::collections::BTreeMap;

use rkv_messages::message::CopyId;
use rkv_ring::NodeName;

use super::STALE_MS;

/// Up to so many bytes are little. As many as may be sent at once are half of what two large copies may have on the way.
pub const SMALL_BYTES: u64 = 16 << 10;
/// For each transfer that may run, so many small copies may be sent.
pub const SMALL_AT_ONCE: usize = 64;

/// Who sends, and who waits to.
#[derive(Debug, Default)]
pub(super) struct Small {
    all: usize,
    by_target: BTreeMap<NodeName, usize>,
    /// What was given as `most` last.
    most: usize,
    /// Who was turned away, by target, and when each asked last.
    asked: BTreeMap<NodeName, BTreeMap<CopyId, u64>>,
    /// The target of who was told last.
    told: Option<NodeName>,
}

impl Small {
    fn has_room(&self, to: &NodeName) -> bool {
        let there = self.by_target.get(to).copied().unwrap_or(0);
        self.all < self.most * SMALL_AT_ONCE && there < self.most
    }

    /// Whether `copy` may be sent now to a node that takes in `most` at once.
    pub(super) fn take(&mut self, copy: CopyId, to: &NodeName, most: usize, now_ms: u64) -> bool {
        self.most = most;
        if !self.has_room(to) {
            let asked = self.asked.entry(to.clone()).or_default();
            asked.insert(copy, now_ms);
            return false;
        }
        if let Some(asked) = self.asked.get_mut(to) {
            asked.remove(&copy);
        }
        self.all += 1;
        *self.by_target.entry(to.clone()).or_default() += 1;
        true
    }

    pub(super) fn give_back(&mut self, to: &NodeName) {
        self.all -= 1;
        if let Some(there) = self.by_target.get_mut(to) {
            *there -= 1;
            if *there == 0 {
                self.by_target.remove(to);
            }
        }
    }

    /// Who was turned away and would not be now. Targets take turns.
    pub(super) fn next(&mut self, now_ms: u64) -> Option<CopyId> {
        let told = self.told.take();
        while self.all < self.most * SMALL_AT_ONCE {
            let is_behind = |to: &&NodeName| told.as_ref().is_none_or(|told| *to > told);
            let behind = self.asked.keys().filter(is_behind);
            let mut targets = behind.chain(self.asked.keys());
            let to = targets.find(|to| self.has_room(to))?.clone();
            match self.asked.get_mut(&to)?.pop_first() {
                Some((copy, asked_ms)) if now_ms.saturating_sub(asked_ms) < STALE_MS => {
                    self.told = Some(to);
                    return Some(copy);
                }
                Some(_) => {}
                None => drop(self.asked.remove(&to)),
            }
        }
        None
    }
}
