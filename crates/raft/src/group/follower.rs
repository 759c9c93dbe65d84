//! A follower takes its leader's entries, and answers for what is on its disk.

use bytes::Bytes;

use super::{Group, mark, members_of};
use crate::core::Grown;
use crate::entry::EntryError;
use crate::event::Effect;
use crate::id::{Position, ReplicaId};
use crate::members::Members;
use crate::message::{Append, Message};
use crate::record::{Base, Record};

impl Group {
    pub(super) fn hear_append(&mut self, from: ReplicaId, append: Append) {
        if append.term < self.core.term() {
            // A leader of the past learns so of the later term.
            return self.answer(from);
        }
        let first = append.prev.index + 1;
        let mut marks = Vec::with_capacity(append.entries.len());
        for (index, bytes) in (first..).zip(&append.entries) {
            match mark(bytes) {
                Ok(mark) => marks.push(mark),
                Err(EntryError::Damaged) => return,
                Err(error) => return self.stop(index, error),
            }
        }
        let Append {
            term, commit, prev, ..
        } = append;
        let agrees = self
            .core
            .hear_append(from.number, term, commit, prev, marks);
        if !agrees {
            return self.stop(prev.index, EntryError::Damaged);
        }
        let has_grown = self.take_over(first, &append.entries);
        self.follow_core();
        self.follow(&from);
        self.everywhere = self.everywhere.max(append.everywhere);
        self.is_asleep = append.may_sleep && self.has_all(append.commit);
        let is_asked = append.round > self.heard_round;
        self.heard_round = self.heard_round.max(append.round);
        // Received entries count even if they are not durable yet: a slow disk is not a loss.
        if let Some(probe) = append.loss_probe.filter(|_| !self.core.contains(prev)) {
            return self.answer_with(from, probe);
        }
        // For entries it answers once they have landed.
        if !has_grown || is_asked {
            self.answer(from);
        }
    }

    fn follow(&mut self, leader: &ReplicaId) {
        if self.leader.as_ref() != Some(leader) {
            self.leader = Some(leader.clone());
        }
        self.candidacy = None;
        self.heard_at = Some(self.now);
        self.inquired_at = self.now;
    }

    /// Takes over what the core has appended, and what it has cut off.
    fn take_over(&mut self, first: u64, entries: &[Bytes]) -> bool {
        let Some((index, grown)) = self.core.take_grown() else {
            self.log.truncate(self.core.last().index);
            return false;
        };
        self.log.truncate(index - 1);
        let skipped = usize::try_from(index - first).expect("a part of one message");
        for (bytes, (_, kind)) in entries[skipped..].iter().zip(&grown) {
            let members = match kind {
                Grown::Members => mark(bytes).ok().as_ref().and_then(members_of),
                _ => None,
            };
            self.push(bytes.clone(), members);
        }
        let time_ms = self.log.time_at(self.log.last());
        self.clock.learn(self.now, time_ms);
        !grown.is_empty()
    }

    /// Tells a leader what is on this disk.
    fn answer(&mut self, to: ReplicaId) {
        self.answer_with(to, 0);
    }

    fn answer_with(&mut self, to: ReplicaId, failed_probe: u64) {
        let last = self.core.at(self.landed_index());
        let message = Message::Appended {
            term: self.core.term(),
            last: last.unwrap_or_default(),
            round: self.heard_round,
            is_asleep: self.is_asleep,
            failed_probe: Some(failed_probe),
        };
        self.say(to, message);
    }

    pub(super) fn answer_for_landed(&mut self) {
        if self.leading.is_none()
            && let Some(leader) = self.leader.clone()
        {
            self.answer(leader);
        }
    }

    /// Begins the group, unless something of it is here.
    pub(super) fn found(&mut self, members: Members) {
        if self.core.last() == Position::default() {
            let at = Position { term: 1, index: 1 };
            let base = Base {
                at,
                time_ms: 0,
                members,
            };
            let is_installed = self.core.install(&base);
            assert!(is_installed, "an empty log takes any beginning");
            self.begin_at(base);
            self.follow_core();
            self.stand_soon();
        }
    }

    /// The state of `base` is here: it takes the place of this replica's, unless that is further on.
    pub(super) fn install(&mut self, base: Base) {
        let index = base.at.index;
        let is_old = self.leading.is_some() || index <= self.given;
        if is_old || !self.core.install(&base) {
            self.out.push(Effect::Discard { index });
            return;
        }
        self.follow_core();
        self.begin_at(base);
        self.disk.install(Record::Install { index });
        if let Some(leader) = self.leader.clone() {
            self.answer(leader);
        }
    }

    /// The log begins behind `base`. Entries behind that stay if they follow from it.
    fn begin_at(&mut self, base: Base) {
        self.given = base.at.index;
        self.synced = base.at.index;
        let first = self.log.base().at.index + 1;
        if self.core.last().index == base.at.index {
            self.disk.end_at(first - 1);
            self.log.truncate(first - 1);
        }
        self.cut_at(base);
        self.clock
            .learn(self.now, self.log.time_at(self.log.last()));
    }
}
