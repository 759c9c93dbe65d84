//! Verifies totals that stem from a summary, by counting the entries a second time during a scrub.
//! The same count replaces the estimates that a resize leaves.
//!
//! **Invariant:** the second tally covers exactly the entries below the cursor. An audit belongs to
//! the tally that it verifies, so it ends if that is replaced.

use bytes::Bytes;
use rkv_storage::fetch::{Read, ReadAhead};
use rkv_storage::{Error, Space, Store};

use super::count::Tally;
use super::{CountLimit, ReplicaStore};
use crate::service::{SizedMeta, Vnode};

/// Whether a tally has been compared with the entries since the boot.
#[derive(Debug, Clone, Default)]
pub(super) enum Audit {
    #[default]
    Unneeded,
    Required,
    Running(Box<SecondCount>),
}

#[derive(Debug, Clone)]
pub(super) struct SecondCount {
    cursor: Bytes,
    tally: Tally,
    read_ahead: ReadAhead,
}

/// The result of a step of an audit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AuditStep {
    /// The replica needs no audit.
    Idle,
    /// The step has read this many bytes.
    Read(usize),
    /// The totals were wrong, and the replica is being counted again.
    Mismatch,
}

impl Audit {
    pub(super) fn require(&mut self) {
        *self = Audit::Required;
    }

    /// Returns the second tally, if it must follow a write of `key`.
    #[inline]
    pub(super) fn tally_for(&mut self, key: &[u8]) -> Option<&mut Tally> {
        match self {
            Audit::Running(count) if *key < *count.cursor => Some(&mut count.tally),
            _ => None,
        }
    }
}

impl ReplicaStore {
    /// Starts or continues the audit. An error ends it, because it leads to a repair and a recount.
    pub(crate) fn audit_step(
        &mut self,
        store: &dyn Store,
        vnode: &dyn Vnode,
    ) -> Result<AuditStep, Error> {
        let (start, end) = self.range(Space::Data);
        let mut count = match std::mem::take(&mut self.tally.audit) {
            // A recount or the deletion will replace these totals anyway.
            _ if self.miscounted || !self.drops.is_empty() => return Ok(AuditStep::Idle),
            Audit::Unneeded if !self.is_estimate => return Ok(AuditStep::Idle),
            Audit::Running(count) => count,
            Audit::Unneeded | Audit::Required => Box::new(SecondCount {
                cursor: start,
                tally: self.empty_tally(),
                read_ahead: ReadAhead::default(),
            }),
        };
        let CountLimit { entries, bytes } = CountLimit::STEP;
        let mut read_bytes = 0;
        let next_page = || vec![Read::page(&count.cursor, &end, entries, bytes)];
        if count.read_ahead.is_ready(store, next_page) {
            let page = self.page_step(store, &count.cursor..&end, entries, bytes)?;
            for (key, entry) in page.entries {
                let (bytes, nature) = (entry.len(), vnode.nature(&entry));
                count.tally.add(&key, &SizedMeta { bytes, nature });
                // This corrects a due time that is too late.
                self.note_entry(&key, &nature, false);
                read_bytes += key.len() + bytes;
            }
            count.cursor = page.next.unwrap_or_else(|| end.clone());
        }
        if count.cursor < end {
            self.tally.audit = Audit::Running(count);
        } else if std::mem::take(&mut self.is_estimate) {
            self.tally = count.tally;
        } else if !count.tally.has_same_counts(&self.tally) {
            self.begin_count();
            return Ok(AuditStep::Mismatch);
        }
        Ok(AuditStep::Read(read_bytes))
    }
}
