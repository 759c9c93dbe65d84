//! Hands out committed entries, and cuts the log below what anybody needs.

use super::Group;
use crate::entry::{Content, Entry};
use crate::event::Effect;
use crate::id::RequestId;
use crate::members::Members;
use crate::progress::Feeding;
use crate::record::{Base, Record};

/// The log is cut once it holds this part of what may be kept, since each cut is a write.
const CUT_PART: usize = 16;

/// While a member receives a snapshot, the log behind that may grow to so many times what is kept otherwise. Beyond that the
/// member needs another snapshot.
const SNAPSHOT_TIMES: usize = 16;

impl Group {
    /// Gives out what is committed and on this disk.
    pub(super) fn give_out(&mut self) {
        let commit = self.commit();
        while self.given < commit {
            let index = self.given + 1;
            let bytes = self.log.get(index).expect("committed entries are here");
            let length = bytes.len();
            let entry = match Entry::decode(bytes) {
                Ok(entry) => entry,
                Err(error) => return self.stop(index, error),
            };
            self.given = index;
            let request = self.settle_request(index, length, entry.term);
            if let Content::Members(members) = &entry.content {
                self.let_go(index, members.clone());
            }
            self.out.push(Effect::Apply {
                index,
                entry,
                request,
            });
        }
    }

    fn settle_request(&mut self, index: u64, length: usize, term: u64) -> Option<RequestId> {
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

    /// Tells those whom a committed configuration leaves out.
    fn let_go(&mut self, index: u64, members: Members) {
        if let Some(leading) = &mut self.leading {
            leading.must_review = true;
            let before = self.log.members_at(index - 1).clone();
            for gone in before.all().filter(|id| !members.contains(id)) {
                self.dismiss(gone.clone());
            }
        }
    }

    /// The log may go up to what the state has on disk. It is kept for members that lack it, but not without end.
    pub(super) fn cut_log(&mut self) {
        let base = self.log.base().at.index;
        let mut upto = self.synced.min(self.everywhere);
        let keep_bytes = self.options.keep_bytes;
        if self.log.bytes() > SNAPSHOT_TIMES * keep_bytes {
            upto = self.synced;
        } else if self.log.bytes() > keep_bytes {
            upto = self.synced.min(self.kept_for_snapshots());
        } else if self.is_store_full && self.has_member_down() {
            upto = self.synced.min(self.kept_for_live_followers());
        }
        let enough = self.log.bytes() >= keep_bytes / CUT_PART;
        // After a restart the core learns only by and by what is committed.
        let upto = upto.min(self.core.commit());
        if upto > base && (enough || self.is_asleep) {
            let at = self.core.at(upto).expect("applied entries are here");
            let base = self.log.base_at(at);
            self.core.cut(upto);
            self.cut_at(base);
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

    /// Who receives a snapshot needs the log behind it afterwards.
    fn kept_for_snapshots(&self) -> u64 {
        let followers = self
            .leading
            .iter()
            .flat_map(|leading| leading.followers.values());
        let kept = followers.filter_map(|progress| match progress.feeding {
            Feeding::Snapshot { keep, .. } => Some(keep),
            _ => None,
        });
        kept.min().unwrap_or(u64::MAX)
    }

    pub(super) fn cut_at(&mut self, base: Base) {
        let first = self.log.base().at.index + 1;
        let last = base.at.index.min(self.log.last());
        if first <= last {
            self.disk.note(Record::Drop { first, last });
        }
        self.disk.note(Record::Base(base.clone()));
        self.log.cut(base);
    }
}
