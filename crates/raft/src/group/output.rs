//! Emits committed entries and compacts the log.

use super::Group;
use crate::entry::{Content, Entry};
use crate::event::Effect;
use crate::id::RequestId;
use crate::log::Log;
use crate::members::Members;
use crate::progress::ProgressState;
use crate::record::{Record, SnapshotMeta};

/// Each compaction costs a write, so it waits until the log reaches `keep_bytes` divided by this.
const COMPACTION_DIVISOR: usize = 16;

/// While a member receives a snapshot, the log may grow to this multiple of `keep_bytes`. Beyond
/// that it is compacted, and the member needs the archive or another snapshot.
const SNAPSHOT_RETENTION_FACTOR: usize = 16;

/// The cost of an entry in the apply budget, in addition to its size.
const ENTRY_OVERHEAD_BYTES: usize = 256;

/// How far the committed entries have been applied.
#[derive(Debug)]
pub(super) struct ApplyProgress {
    /// The last index that was emitted as [`Effect::Apply`] or is already part of the state.
    pub(super) index: u64,
    /// The applied state is durable up to this index.
    pub(super) synced: u64,
    /// See [`Group::set_apply_budget`].
    pub(super) budget: usize,
    /// The last committed entry that waits to be emitted, or else `index`.
    pub(super) committed: u64,
    /// The size of the entries that wait.
    pub(super) backlog_bytes: usize,
}

impl ApplyProgress {
    /// Returns the progress of a replica whose durable state is at `index`.
    pub(super) fn new(index: u64, budget: usize) -> ApplyProgress {
        ApplyProgress {
            index,
            synced: index,
            budget,
            committed: index,
            backlog_bytes: 0,
        }
    }

    pub(super) fn record_sync(&mut self, index: u64) {
        self.synced = self.synced.max(index.min(self.index));
    }

    fn commit_to(&mut self, commit: u64, log: &Log) {
        while self.committed < commit {
            self.committed += 1;
            self.backlog_bytes += log.get(self.committed).map_or(0, |it| it.len());
        }
    }

    /// Records that the next entry, of `bytes`, has been emitted.
    fn advance(&mut self, bytes: usize) {
        self.index += 1;
        self.backlog_bytes -= bytes;
        self.budget = self.budget.saturating_sub(bytes + ENTRY_OVERHEAD_BYTES);
    }
}

impl Group {
    /// Emits [`Effect::Apply`] for the entries that are committed and on the local disk, within the
    /// apply budget.
    pub(super) fn emit_committed(&mut self) {
        let commit = self.commit();
        self.applied.commit_to(commit, &self.log);
        while self.applied.index < commit && self.applied.budget > 0 && !self.has_lost_state {
            let index = self.applied.index + 1;
            let bytes = self
                .log
                .get(index)
                .expect("committed entries are in the log");
            let length = bytes.len();
            let entry = match Entry::decode(bytes) {
                Ok(entry) => entry,
                Err(error) => return self.stop(index, error),
            };
            self.applied.advance(length);
            let request = self.complete_request(index, length, entry.term);
            if let Content::Members(members) = &entry.content {
                self.dismiss_removed(index, members.clone());
            }
            self.out.push(Effect::Apply {
                index,
                entry,
                request,
            });
        }
    }

    fn complete_request(&mut self, index: u64, length: usize, term: u64) -> Option<RequestId> {
        let is_current = term == self.core.term();
        let leading = self.leading.as_mut().filter(|_| is_current)?;
        leading.is_ready = true;
        leading.pending_bytes = leading.pending_bytes.saturating_sub(length);
        let request = leading.requests.front().filter(|(at, _)| *at == index);
        let request = request.map(|(_, request)| *request);
        if request.is_some() {
            leading.requests.pop_front();
        }
        request
    }

    /// Notifies the members that a committed configuration removes.
    fn dismiss_removed(&mut self, index: u64, members: Members) {
        if let Some(leading) = &mut self.leading {
            leading.must_review = true;
            let before = self.log.members_at(index - 1).clone();
            for removed in before.all().filter(|id| !members.contains(id)) {
                self.dismiss(removed.clone());
            }
        }
    }

    /// Compacts the log, at most up to the durable applied index. Entries that a member lacks are
    /// retained, within the size limits.
    pub(super) fn compact_log(&mut self) {
        let base = self.log.base().at.index;
        let mut upto = self.applied.synced.min(self.everywhere);
        let keep_bytes = self.options.keep_bytes.min(self.log_limit);
        let max_bytes = SNAPSHOT_RETENTION_FACTOR * self.options.keep_bytes;
        if self.log.bytes() > max_bytes.min(self.log_limit) {
            upto = self.applied.synced;
        } else if self.log.bytes() > keep_bytes {
            upto = self.applied.synced.min(self.kept_for_snapshots());
        } else if self.is_store_full && self.has_member_down() {
            upto = self.applied.synced.min(self.kept_for_live_followers());
        }
        let is_worthwhile = self.log.bytes() >= keep_bytes / COMPACTION_DIVISOR;
        // After a restart, the core relearns the commit index only gradually.
        let upto = upto.min(self.core.commit());
        if upto > base && (is_worthwhile || self.is_asleep) {
            let at = self.core.at(upto).expect("applied entries are in the log");
            self.archive_or_compact(self.log.base_at(at));
        }
    }

    fn has_member_down(&self) -> bool {
        let mut members = self.log.members().all();
        members.any(|id| self.down.contains(&id.site.node))
    }

    /// Returns the highest index that every follower which is up has stored.
    fn kept_for_live_followers(&self) -> u64 {
        let followers = self.leading.iter().flat_map(|it| it.followers.keys());
        let live = followers.filter(|id| !self.down.contains(&id.site.node));
        let matched = live.map(|id| self.core.matched(id.number));
        matched.min().unwrap_or(u64::MAX)
    }

    /// Returns the highest compaction index that keeps the entries which snapshot recipients need
    /// next.
    fn kept_for_snapshots(&self) -> u64 {
        let followers = self
            .leading
            .iter()
            .flat_map(|leading| leading.followers.values());
        let kept = followers.filter_map(|progress| match progress.state {
            ProgressState::Snapshot { keep, .. } => Some(keep),
            _ => None,
        });
        kept.min().unwrap_or(u64::MAX)
    }

    pub(super) fn compact_to(&mut self, base: SnapshotMeta) {
        let first = self.log.base().at.index + 1;
        let last = base.at.index.min(self.log.last());
        if first <= last {
            self.disk.push(Record::Drop { first, last });
        }
        self.disk.push(Record::Base(base.clone()));
        self.log.compact(base);
    }
}
