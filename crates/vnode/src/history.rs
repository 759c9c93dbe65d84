//! Recognises a store that is an older copy of itself.
//!
//! While its replicas are written, a node adds a *checkpoint* to its store several times a second,
//! and then announces it. Its peers store the latest checkpoint and report it back. A store that
//! lacks a checkpoint that it has announced was rolled back, and may lack acknowledged writes.
//!
//! **Invariants:**
//!
//! - A peer keeps the evidence of a rollback until the replicas are rebuilt, because no new
//!   checkpoint is announced before then. A crash during the rebuild therefore cannot hide the
//!   rollback.
//! - A store so old that tombstones for its values may have been reaped reveals no entry before the
//!   peers have reported.
//! - A store becomes obsolete only by the first reports after a start, and stays so only while no
//!   report comes from an equally old store. Otherwise it may have the last copy of acknowledged
//!   writes.
//! - A checkpoint that follows a long pause is synced before it is announced. Losing it in a power
//!   failure would make the store seem as old as the previous checkpoint.

use std::collections::{BTreeMap, BTreeSet};

use rkv_messages::message::history::{HistoryReport, StoreCheckpoint};
use rkv_ring::NodeName;
use serde::{Deserialize, Serialize};

use crate::gc::absence::Absence;
use crate::settings::Settings;
use crate::view::View;

/// Minimum interval between two checkpoints. A shorter rollback can go unnoticed.
const CHECKPOINT_INTERVAL_MS: u64 = 200;
/// The number of checkpoints that an idle store gets per delete grace period.
const IDLE_CHECKPOINTS: u64 = 16;
/// How long the survey waits for further peers after the first report.
const SURVEY_TIMEOUT_MS: u64 = 1_000;
/// Maximum number of boots whose checkpoints are kept.
const MAX_BOOTS: usize = 8;

/// The stored part of a [`History`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct HistoryRecord {
    /// The last checkpoint of each recent boot, oldest first.
    #[serde(rename = "marks")]
    checkpoints: Vec<StoreCheckpoint>,
    /// Checkpoints up to this time are not missed: they were pruned, or a rebuild has followed.
    settled_ms: u64,
    /// The latest checkpoint of each peer.
    peers: BTreeMap<NodeName, StoreCheckpoint>,
    /// See [`HistoryReport::reaping_ms`].
    reaping_ms: u64,
    absence: Absence,
}

impl HistoryRecord {
    pub(crate) fn last_checkpoint(&self) -> Option<StoreCheckpoint> {
        self.checkpoints.last().copied()
    }

    fn contains(&self, checkpoint: StoreCheckpoint) -> bool {
        let covers =
            |it: &StoreCheckpoint| it.boot == checkpoint.boot && it.time_ms >= checkpoint.time_ms;
        checkpoint.time_ms <= self.settled_ms || self.checkpoints.iter().any(covers)
    }

    fn add_checkpoint(&mut self, boot: u64, wall_ms: u64) {
        let last_ms = self.last_checkpoint().map_or(0, |it| it.time_ms);
        let time_ms = wall_ms.max(last_ms.max(self.settled_ms).saturating_add(1));
        self.checkpoints.pop_if(|it| it.boot == boot);
        self.checkpoints.push(StoreCheckpoint { boot, time_ms });
        if self.checkpoints.len() > MAX_BOOTS {
            self.settled_ms = self.settled_ms.max(self.checkpoints.remove(0).time_ms);
        }
    }
}

/// The progress of a store's verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The peers' first reports are being collected.
    Surveying,
    /// The store would resurrect deleted keys, and must be replaced.
    Obsolete,
    /// The store is in use.
    Accepted,
}

/// The evidence of a rollback, until the replicas are rebuilt.
#[derive(Debug, Clone, Copy, Default)]
struct Gap {
    /// The time of the latest missing checkpoint.
    until_ms: u64,
    /// Whether tombstones that the store lacks may have been reaped.
    has_reaping: bool,
}

/// The history of this node's store, and its knowledge of the peers' stores.
#[derive(Debug)]
pub(crate) struct History {
    record: HistoryRecord,
    boot: u64,
    grace_ms: u64,
    stage: Stage,
    /// Whether the replicas were opened for a rebuild.
    is_lossy: bool,
    /// Whether tombstones may have been written and reaped since the last checkpoint.
    is_old: bool,
    /// The time from which on a reaping may have removed tombstones that the opened store lacks.
    merges_until_ms: u64,
    reported: BTreeSet<NodeName>,
    first_report_ms: Option<u64>,
    /// Whether a peer remembers a checkpoint that the store has.
    has_peer_of_same_age: bool,
    gap: Option<Gap>,
    /// The latest checkpoint of this boot that is in the store.
    stored: Option<StoreCheckpoint>,
    checkpoint_ms: Option<u64>,
    saved_ms: u64,
    is_dirty: bool,
    is_saving: bool,
    needs_sync: bool,
}

impl History {
    /// Continues `record` in a new boot. `is_lossy` says that all replicas are rebuilt anyway.
    pub(crate) fn open(
        record: HistoryRecord,
        settings: &Settings,
        is_lossy: bool,
        wall_ms: u64,
    ) -> History {
        let grace_ms = settings.delete_grace_ms;
        let last_ms = record.last_checkpoint().map_or(u64::MAX, |it| it.time_ms);
        let merges_until_ms = last_ms.saturating_add(grace_ms / 2);
        History {
            record,
            boot: settings.boot,
            grace_ms,
            stage: Stage::Surveying,
            is_lossy,
            is_old: wall_ms.saturating_sub(settings.void_after_ms) >= merges_until_ms,
            merges_until_ms,
            reported: BTreeSet::new(),
            first_report_ms: None,
            has_peer_of_same_age: false,
            gap: None,
            stored: None,
            checkpoint_ms: None,
            saved_ms: 0,
            is_dirty: false,
            is_saving: false,
            needs_sync: false,
        }
    }

    pub(crate) fn stage(&self) -> Stage {
        self.stage
    }

    /// Returns whether the replicas must not reveal their entries to other nodes.
    pub(crate) fn is_quarantined(&self) -> bool {
        self.stage != Stage::Accepted && (self.is_old || self.has_reaping_in_gap())
    }

    /// Returns whether the replicas are quarantined, or not yet rebuilt after a rollback.
    pub(crate) fn is_outdated(&self) -> bool {
        self.is_quarantined() || self.gap.is_some()
    }

    /// Returns whether the store is obsolete by the reports of all peers.
    pub(crate) fn is_obsolete_for_all(&self, view: &View) -> bool {
        self.stage == Stage::Obsolete
            && !self.has_peer_of_same_age
            && view.peers().all(|peer| self.reported.contains(peer))
    }

    fn has_reaping_in_gap(&self) -> bool {
        self.gap.is_some_and(|gap| gap.has_reaping)
    }

    /// Returns the report for `peer`.
    pub(crate) fn report(&self, peer: &NodeName) -> HistoryReport {
        let may_announce = self.gap.is_none() && self.reported.contains(peer);
        HistoryReport {
            sender: self.stored.filter(|_| may_announce),
            receiver: self.record.peers.get(peer).copied(),
            reaping_ms: self.record.reaping_ms,
        }
    }

    /// Handles the report of a member. Returns whether the replicas must now start a rebuild.
    pub(crate) fn receive(&mut self, now_ms: u64, from: &NodeName, report: HistoryReport) -> bool {
        self.reported.insert(from.clone());
        self.first_report_ms.get_or_insert(now_ms);
        if let Some(checkpoint) = report.sender {
            let previous = self.record.peers.get(from);
            if previous
                .is_none_or(|it| it.boot != checkpoint.boot || it.time_ms < checkpoint.time_ms)
            {
                self.record.peers.insert(from.clone(), checkpoint);
                self.is_dirty = true;
            }
        }
        let Some(checkpoint) = report.receiver else {
            return false;
        };
        if self.record.contains(checkpoint) {
            self.has_peer_of_same_age = true;
            return false;
        }
        let is_news = self.gap.is_none();
        let gap = self.gap.get_or_insert_default();
        gap.until_ms = gap.until_ms.max(checkpoint.time_ms);
        gap.has_reaping |= checkpoint.time_ms.min(report.reaping_ms) >= self.merges_until_ms;
        is_news && !self.is_lossy
    }

    /// Decides from the peers' reports so far whether the store is accepted or obsolete.
    ///
    /// The survey (the collection of reports after a start) waits without a timeout for the first
    /// report, even if all peers seem to be down, because only a peer can reveal a rollback. It
    /// then ends once every peer has reported or is down, or after `SURVEY_TIMEOUT_MS`. A node
    /// without peers accepts its store immediately.
    ///
    /// The store becomes obsolete only if both of these hold:
    ///
    /// - It was rolled back so far that the cluster may have reaped tombstones that it lacks.
    ///   Merging it with the other replicas could then resurrect deleted keys.
    /// - No peer has reported a checkpoint that the store contains. Such a peer may have been
    ///   rolled back too, so this store may have the last copy of acknowledged writes.
    ///
    /// **Invariant:** an accepted store never becomes obsolete, because it may have acknowledged
    /// new writes. A rollback that is detected later only causes a rebuild.
    pub(crate) fn review(&mut self, now_ms: u64, wall_ms: u64, view: &View) {
        // The report of an equally old peer can arrive after the survey, and reverses its result.
        if self.stage == Stage::Obsolete && self.has_peer_of_same_age {
            self.accept(wall_ms);
        }
        if self.stage != Stage::Surveying {
            return;
        }
        let is_awaited = |peer: &NodeName| match self.first_report_ms {
            Some(first_ms) if now_ms >= first_ms + SURVEY_TIMEOUT_MS => false,
            Some(_) => !view.is_down(peer) && !self.reported.contains(peer),
            None => true,
        };
        if view.peers().any(is_awaited) {
            return;
        }
        match self.has_reaping_in_gap() && !self.has_peer_of_same_age {
            true => self.stage = Stage::Obsolete,
            false => self.accept(wall_ms),
        }
    }

    /// Puts the store into use.
    pub(crate) fn accept(&mut self, wall_ms: u64) {
        self.stage = Stage::Accepted;
        if self.is_lossy {
            self.record.settled_ms = self.record.settled_ms.max(wall_ms);
        }
    }

    /// Returns whether [`History::rebuilt`] is due once no replica is being rebuilt.
    pub(crate) fn awaits_rebuild(&self) -> bool {
        self.stage == Stage::Accepted && self.gap.is_some()
    }

    /// Closes the gap. Returns whether deleted keys may have returned.
    pub(crate) fn rebuilt(&mut self, wall_ms: u64) -> bool {
        let gap = self.gap.take().unwrap_or_default();
        self.record.settled_ms = self.record.settled_ms.max(gap.until_ms).max(wall_ms);
        self.checkpoint_ms = None;
        gap.has_reaping
    }

    /// Records that the cluster prepares to reap tombstones.
    pub(crate) fn record_reaping(&mut self, wall_ms: u64) {
        (self.record.reaping_ms, self.is_dirty) = (wall_ms, true);
    }

    /// Follows the absence of members, including that of this node.
    pub(crate) fn review_absence(&mut self, wall_ms: u64, view: &View) {
        if view.peers().next().is_none() {
            self.record.absence = Absence::default();
        } else if view.peers().all(|peer| view.is_up(peer)) {
            self.is_dirty |= self.record.absence.record_all_up(wall_ms, self.grace_ms);
        }
    }

    /// See [`Absence::max_cutoff_ms`].
    pub(crate) fn max_reap_cutoff_ms(&self) -> u64 {
        self.record.absence.max_cutoff_ms()
    }

    /// Returns the record if it is due for storing, and whether it has a new checkpoint.
    /// `has_writes` says that a replica was written since the last one.
    pub(crate) fn next_save(
        &mut self,
        (now_ms, wall_ms): (u64, u64),
        has_writes: bool,
        view: &View,
    ) -> Option<(HistoryRecord, bool)> {
        if self.is_saving || self.stage != Stage::Accepted || self.reported.is_empty() {
            return None;
        }
        let interval_ms = match has_writes {
            true => CHECKPOINT_INTERVAL_MS,
            false => CHECKPOINT_INTERVAL_MS.max(self.grace_ms / IDLE_CHECKPOINTS),
        };
        let has_checkpoint = self
            .checkpoint_ms
            .is_none_or(|at| now_ms >= at + interval_ms);
        if has_checkpoint {
            let last_ms = self
                .record
                .last_checkpoint()
                .map_or(wall_ms, |it| it.time_ms);
            self.needs_sync |= wall_ms.saturating_sub(last_ms) >= self.grace_ms / 4;
            self.record.add_checkpoint(self.boot, wall_ms);
            self.checkpoint_ms = Some(now_ms);
        } else if !self.is_dirty || now_ms < self.saved_ms + CHECKPOINT_INTERVAL_MS {
            return None;
        }
        let members = &view.ring().members;
        self.record
            .peers
            .retain(|node, _| members.contains_key(node));
        (self.saved_ms, self.is_dirty, self.is_saving) = (now_ms, false, true);
        Some((self.record.clone(), has_checkpoint))
    }

    /// Returns whether the record from [`History::next_save`] must be synced.
    pub(crate) fn needs_sync(&self) -> bool {
        self.needs_sync
    }

    /// Handles the result of storing the record. Returns whether there is a new checkpoint to
    /// announce.
    pub(crate) fn saved(&mut self, is_stored: bool) -> bool {
        self.is_saving = false;
        self.is_dirty |= !is_stored;
        self.needs_sync &= !is_stored;
        let checkpoint = self.record.last_checkpoint();
        is_stored && std::mem::replace(&mut self.stored, checkpoint) != checkpoint
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::Fixture;

    const GRACE_MS: u64 = 100_000;

    /// The node `a` of three. Both of its clocks read `now_ms`.
    struct Node {
        history: History,
        view: View,
        now_ms: u64,
    }

    impl Node {
        fn boot(record: &HistoryRecord, now_ms: u64) -> Node {
            let fixture = Fixture::new(&["a", "b", "c"]);
            let settings = Settings {
                boot: now_ms,
                delete_grace_ms: GRACE_MS,
                ..fixture.settings
            };
            let history = History::open(record.clone(), &settings, false, now_ms);
            Node {
                history,
                view: fixture.view,
                now_ms,
            }
        }

        /// Passes the report of a peer that last saw `record`. Returns whether a rebuild starts.
        fn hear(&mut self, peer: &str, record: &HistoryRecord, reaping_ms: u64) -> bool {
            let report = HistoryReport {
                sender: None,
                receiver: record.last_checkpoint(),
                reaping_ms,
            };
            let must_rebuild = self.history.receive(self.now_ms, &peer.into(), report);
            self.history.review(self.now_ms, self.now_ms, &self.view);
            must_rebuild
        }

        fn hear_all(&mut self, record: &HistoryRecord) -> bool {
            self.hear("b", record, 0) | self.hear("c", record, 0)
        }

        fn write_after(&mut self, ms: u64) -> HistoryRecord {
            self.now_ms += ms;
            let save = self
                .history
                .next_save((self.now_ms, self.now_ms), true, &self.view);
            assert!(self.history.saved(true));
            save.unwrap().0
        }
    }

    /// Returns two records of one boot.
    fn copies(apart_ms: u64) -> (HistoryRecord, HistoryRecord) {
        let mut node = Node::boot(&HistoryRecord::default(), 1);
        node.hear_all(&HistoryRecord::default());
        (node.write_after(0), node.write_after(apart_ms))
    }

    #[test]
    fn restarts_are_not_rollbacks() {
        let (first, mut latest) = copies(1_000);
        for boot in 1..3 * MAX_BOOTS as u64 {
            let mut node = Node::boot(&latest, boot * GRACE_MS);
            assert!(!node.hear("b", &latest, u64::MAX) && !node.hear("c", &first, u64::MAX));
            latest = node.write_after(0);
        }
    }

    #[test]
    fn rollback_is_recognised_at_every_start_until_the_rebuild_is_complete() {
        let (mut copy, latest) = copies(CHECKPOINT_INTERVAL_MS);
        for (now_ms, is_rebuilt) in [(2_000, false), (3_000, true)] {
            let mut node = Node::boot(&copy, now_ms);
            assert!(node.hear_all(&latest));
            if is_rebuilt {
                assert!(!node.history.rebuilt(now_ms));
            }
            copy = node.write_after(0);
            assert_eq!(
                node.history.report(&"b".into()).sender.is_some(),
                is_rebuilt
            );
        }
        assert!(!Node::boot(&copy, 4_000).hear_all(&latest));
    }

    #[test]
    fn old_copy_is_obsolete_only_after_a_reaping_and_without_an_equally_old_peer() {
        let (copy, latest) = copies(GRACE_MS);
        for (other, reaping_ms, stage) in [
            (&latest, GRACE_MS, Stage::Obsolete),
            (&latest, 0, Stage::Accepted),
            (&copy, GRACE_MS, Stage::Accepted),
        ] {
            let mut node = Node::boot(&copy, 2 * GRACE_MS);
            assert!(node.history.is_quarantined());
            node.hear("b", &latest, reaping_ms);
            node.hear("c", other, 0);
            assert_eq!(node.history.stage(), stage);
            assert_eq!(node.history.is_quarantined(), stage == Stage::Obsolete);
        }
    }

    #[test]
    fn late_evidence_does_not_discard_a_store_that_is_in_use() {
        let (copy, latest) = copies(GRACE_MS);
        let mut node = Node::boot(&copy, 2 * GRACE_MS);
        node.hear_all(&HistoryRecord::default());
        assert!(node.hear("c", &latest, GRACE_MS));
        assert!(node.history.awaits_rebuild() && node.history.rebuilt(node.now_ms));
    }

    #[test]
    fn obsolete_store_is_kept_if_an_equally_old_peer_starts_later() {
        let (copy, latest) = copies(GRACE_MS);
        let mut node = Node::boot(&copy, 2 * GRACE_MS);
        node.hear("b", &latest, GRACE_MS);
        node.now_ms += SURVEY_TIMEOUT_MS;
        node.hear("b", &latest, GRACE_MS);
        assert_eq!(node.history.stage(), Stage::Obsolete);
        assert!(!node.history.is_obsolete_for_all(&node.view));
        node.hear("c", &copy, 0);
        assert!(node.history.awaits_rebuild() && node.history.is_outdated());
    }

    #[test]
    fn copy_from_the_end_of_a_long_outage_is_obsolete_once_missed_deletes_may_be_reaped() {
        let mut node = Node::boot(&HistoryRecord::default(), GRACE_MS);
        node.hear_all(&HistoryRecord::default());
        node.history.review_absence(node.now_ms, &node.view);
        let before = node.write_after(0);
        let deleted_ms = node.now_ms + 1;

        let mut node = Node::boot(&before, 3 * GRACE_MS);
        node.hear_all(&before);
        node.history.review_absence(node.now_ms, &node.view);
        let copy = node.write_after(0);
        let mut latest = node.write_after(1_000);
        while node.history.max_reap_cutoff_ms() < deleted_ms {
            latest = node.write_after(1_000);
            node.history.review_absence(node.now_ms, &node.view);
        }

        let reaping_ms = node.now_ms;
        let mut node = Node::boot(&copy, reaping_ms);
        node.hear("b", &latest, reaping_ms);
        node.hear("c", &latest, reaping_ms);
        assert_eq!(node.history.stage(), Stage::Obsolete);
    }

    #[test]
    fn checkpoint_after_a_long_outage_is_synced_before_it_is_announced() {
        let (_, latest) = copies(1_000);
        let mut node = Node::boot(&latest, GRACE_MS);
        node.hear_all(&latest);
        for (needs_sync, is_stored) in [(true, false), (true, true), (false, true)] {
            node.now_ms += CHECKPOINT_INTERVAL_MS;
            let clocks = (node.now_ms, node.now_ms);
            node.history.next_save(clocks, true, &node.view).unwrap();
            assert_eq!(node.history.needs_sync(), needs_sync);
            assert_eq!(node.history.saved(is_stored), is_stored);
        }
    }
}
