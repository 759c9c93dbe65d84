//! Tracks nodes that were removed by force but still run: their replicas count as long as they answer.
//!
//! Whoever removes a node need not wait for it. But if it runs, it may have what its groups acknowledged last. So these go on with
//! it, and let it go as any other member; it counts as lost once it has been silent for a while.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_messages::groups::Held;
use rkv_ring::NodeName;

use super::Groups;
use crate::event::View;

/// Who does not answer for so long is gone.
const SILENT_MS: u64 = 3_000;
/// A replica that finds no leader in this time, counted from the removal, has nobody to hand over to.
const LEADERLESS_MS: u64 = 10_000;

/// A removed node.
#[derive(Debug)]
struct Outcast {
    since: u64,
    heard_at: u64,
    is_silent: bool,
    /// None: it has not said since it was removed.
    holds: Option<Vec<Held>>,
}

/// All that the ring remembers.
#[derive(Debug, Default)]
pub(super) struct Outcasts(BTreeMap<NodeName, Outcast>);

impl Outcasts {
    /// The ring has removed these lately.
    pub(super) fn are(&mut self, now: u64, view: &View, me: &NodeName) {
        self.0.retain(|node, _| view.removed.contains(node));
        for node in view.removed.iter().filter(|node| *node != me) {
            let outcast = || Outcast {
                since: now,
                heard_at: now,
                is_silent: false,
                holds: None,
            };
            self.0.entry(node.clone()).or_insert_with(outcast);
        }
    }

    /// Whether no node was removed lately.
    pub(super) fn are_none(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a node was removed, and has answered lately.
    pub(super) fn still_runs(&self, node: &NodeName) -> bool {
        self.0.get(node).is_some_and(|outcast| !outcast.is_silent)
    }

    /// It speaks. True: it was taken for gone.
    pub(super) fn speaks(&mut self, now: u64, node: &NodeName) -> bool {
        let Some(outcast) = self.0.get_mut(node) else {
            return false;
        };
        outcast.heard_at = now;
        std::mem::take(&mut outcast.is_silent)
    }

    /// It says what it holds.
    pub(super) fn holds(&mut self, node: &NodeName, holds: &[Held]) {
        if let Some(outcast) = self.0.get_mut(node) {
            outcast.holds = Some(holds.to_vec());
        }
    }

    /// Whether all have said what they hold, or are gone.
    pub(super) fn are_known(&self) -> bool {
        let mut all = self.0.values();
        all.all(|outcast| outcast.is_silent || outcast.holds.is_some())
    }

    /// The replicas of those who answer, as far as their groups can let them go.
    pub(super) fn held(&self, now: u64) -> impl Iterator<Item = (Held, NodeName)> {
        let there = self.0.iter().filter(|(_, outcast)| !outcast.is_silent);
        there.flat_map(move |(node, outcast)| {
            let is_new = now < outcast.since + LEADERLESS_MS;
            let holds = outcast.holds.iter().flatten();
            let counted = holds.filter(move |held| held.is_led || is_new);
            counted.map(|held| (*held, node.clone()))
        })
    }

    /// Those who have been silent for too long since the last time.
    fn fall_silent(&mut self, now: u64) -> Vec<NodeName> {
        let falls = |outcast: &Outcast| !outcast.is_silent && now >= outcast.heard_at + SILENT_MS;
        let silent = self.0.iter_mut().filter(|(_, outcast)| falls(outcast));
        let silent = silent.map(|(node, outcast)| {
            outcast.is_silent = true;
            node.clone()
        });
        silent.collect()
    }
}

impl Groups {
    /// Asks removed nodes whether they still run, and takes those who do not answer for lost.
    pub(super) fn look_after_outcasts(&mut self, now: u64) {
        for node in self.outcasts.fall_silent(now) {
            self.is_known_to_be(now, &node, false);
        }
        let Some(view) = self.view.as_ref().filter(|_| !self.outcasts.are_none()) else {
            return;
        };
        let hello = self.hello(view, true);
        for (node, _) in self.outcasts.0.iter().filter(|(_, it)| !it.is_silent) {
            self.out.send(node.clone(), hello.clone(), Bytes::new());
        }
    }
}
