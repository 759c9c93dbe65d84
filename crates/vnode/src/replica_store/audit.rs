//! Verifies totals that stem from a summary, by counting the entries a second time during a scrub.
//! The same count replaces the estimates that a resize leaves.
//!
//! **Invariant:** the second tally covers exactly the entries below the cursor. An audit belongs to
//! the tally that it verifies, so it ends if that is replaced.

use rkv_storage::{Error, Space};

use super::ReplicaStore;
use super::count::EntryCounts;
use super::paged_scan::PagedScan;
use crate::background::Activity;
use crate::cx::Cx;
use crate::service::{SizedMeta, Vnode};

/// Whether a tally has been compared with the entries since the boot.
#[derive(Debug, Clone, Default)]
pub(super) enum Audit {
    #[default]
    Unneeded,
    Required,
    /// A scrub has asked for the audit.
    Requested,
    Running(Box<SecondCount>),
}

#[derive(Debug, Clone)]
pub(super) struct SecondCount {
    scan: PagedScan,
    tally: EntryCounts,
}

impl Audit {
    pub(super) fn require(&mut self) {
        *self = Audit::Required;
    }

    /// Has a running audit start over, because its second tally has become wrong.
    pub(super) fn restart(&mut self) {
        if matches!(self, Audit::Running(_)) {
            *self = Audit::Requested;
        }
    }

    /// Returns the second tally, if it must follow a write of `key`.
    #[inline]
    pub(super) fn tally_for(&mut self, key: &[u8]) -> Option<&mut EntryCounts> {
        match self {
            Audit::Running(count) if count.scan.has_passed(key) => Some(&mut count.tally),
            _ => None,
        }
    }
}

impl ReplicaStore {
    /// Has the totals verified if they stem from a summary.
    pub(crate) fn request_audit(&mut self) {
        if matches!(self.tally.audit, Audit::Required) {
            self.tally.audit = Audit::Requested;
        }
    }

    /// Returns whether an audit is requested or running.
    pub(crate) fn needs_audit(&self) -> bool {
        self.is_estimate || matches!(self.tally.audit, Audit::Requested | Audit::Running(_))
    }

    /// Counts the next page if this is a slice of the audit. Returns whether the totals have turned
    /// out to be wrong, so that the replica is being counted again. An error ends the audit, because
    /// it leads to a repair and a recount.
    pub(crate) fn advance_audit(&mut self, cx: &Cx<'_>, vnode: &dyn Vnode) -> Result<bool, Error> {
        if !self.needs_audit() || !self.is_exact() {
            return Ok(false);
        }
        let mut count = match std::mem::take(&mut self.tally.audit) {
            Audit::Running(count) => count,
            _ => Box::new(SecondCount {
                scan: PagedScan::of(self, Space::Data),
                tally: self.empty_tally(),
            }),
        };
        let page = count.scan.next_page(cx, Activity::Audit, self, |_, _| None);
        if page.is_err() && self.is_estimate {
            self.count_again();
        }
        for (key, stored) in page?.unwrap_or_default() {
            if let Some(entry) = self.visible(&key, stored) {
                let (bytes, nature) = (entry.len(), vnode.nature(&entry));
                count.tally.add(&key, &SizedMeta { bytes, nature });
                // This corrects a due time that is too late.
                self.note_entry(&key, &nature, false);
            }
        }
        if !count.scan.is_done() {
            self.tally.audit = Audit::Running(count);
        } else if std::mem::take(&mut self.is_estimate) {
            self.tally = count.tally;
        } else if !count.tally.has_same_counts(&self.tally) {
            self.begin_count();
            return Ok(true);
        }
        Ok(false)
    }
}
