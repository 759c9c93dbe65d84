//! A leader feeds its followers, and notices when a majority no longer hears it.

use std::collections::{BTreeMap, VecDeque};

use super::Group;
use super::reads::Reads;
use crate::event::{Effect, Refusal};
use crate::id::{Position, ReplicaId, RequestId};
use crate::message::{Append, Message};
use crate::progress::{Feeding, Progress};

/// What only a leader has.
#[derive(Debug)]
pub(super) struct Leading {
    pub(super) followers: BTreeMap<ReplicaId, Progress>,
    /// When it shows next that it lives.
    pub(super) beats_at: u64,
    /// An entry of this term was given out, so all of earlier terms were.
    pub(super) is_ready: bool,
    /// Proposals that wait to be applied: index and request.
    pub(super) requests: VecDeque<(u64, RequestId)>,
    pub(super) pending_bytes: usize,
    pub(super) reads: Reads,
    pub(super) transfer: Option<Transfer>,
    /// When the group last had work to do.
    pub(super) busy_at: u64,
    /// Whether the members are to be compared with the target.
    pub(super) must_review: bool,
}

/// Leadership on its way to another member.
#[derive(Debug)]
pub(super) struct Transfer {
    pub(super) to: ReplicaId,
    until: u64,
    /// When it is asked to stand, or to do so again.
    asks_at: u64,
}

impl Group {
    pub(super) fn begin_leading(&mut self) {
        self.leader = Some(self.me.clone());
        self.candidacy = None;
        self.leading = Some(Leading {
            followers: BTreeMap::new(),
            beats_at: self.next_beat(),
            is_ready: false,
            requests: VecDeque::new(),
            pending_bytes: 0,
            reads: Reads::default(),
            transfer: None,
            busy_at: self.now,
            must_review: true,
        });
        self.meet_followers();
    }

    pub(super) fn cease_leading(&mut self) {
        let leading = self.leading.take().expect("it led");
        self.lose_leader();
        self.is_asleep = false;
        self.inquired_at = self.now;
        for (_, request) in leading.requests {
            let why = Refusal::Unsure;
            self.out.push(Effect::Refused { request, why });
        }
        for request in leading.reads.requests() {
            let why = Refusal::NotLeader { leader: None };
            self.out.push(Effect::Refused { request, why });
        }
        self.forget_own_removal();
        self.draw_timer();
    }

    /// Keeps a [`Progress`] for each member but this one.
    pub(super) fn meet_followers(&mut self) {
        let Some(leading) = &mut self.leading else {
            return;
        };
        let members = self.log.members();
        leading.followers.retain(|id, _| members.contains(id));
        for id in members.all().filter(|id| **id != self.me) {
            let next = self.log.last();
            let progress = || Progress::new(self.now, next);
            let known = leading.followers.entry(id.clone());
            known.or_insert_with(progress);
        }
    }

    /// All groups of a node beat at the same moments, so that their messages travel together.
    fn next_beat(&self) -> u64 {
        let beat = self.options.heartbeat_ms.max(1);
        (self.now / beat + 1) * beat
    }

    /// Shows the followers that it lives. A leader that hears no majority steps down, and so does one whose disk hangs: others may
    /// be able to go on.
    pub(super) fn beat(&mut self) {
        let (now, beats_at) = (self.now, self.next_beat());
        let patience = 2 * self.options.election_ms;
        let leading = self.leading.as_mut().expect("it leads");
        leading.beats_at = beats_at;
        leading.must_review = true;
        leading.transfer.take_if(|transfer| now >= transfer.until);
        for (id, progress) in &mut leading.followers {
            progress.is_due = true;
            progress.check_overdue(now, self.options.resend_ms, self.core.matched(id.number));
        }
        let followers = &leading.followers;
        let hears = |id: &ReplicaId| {
            followers
                .get(id)
                .is_some_and(|f| now < f.heard_at + patience)
        };
        let is_heard = self
            .log
            .members()
            .has_majority(|id| *id == self.me || hears(id));
        if !is_heard || self.disk.waits_ms(now) > patience {
            self.core.learn(self.core.term() + 1);
        }
    }

    pub(super) fn hear_appended(
        &mut self,
        from: &ReplicaId,
        term: u64,
        last: Position,
        round: u64,
        is_asleep: bool,
        failed_probe: Option<u64>,
    ) {
        let (now, given) = (self.now, self.given);
        self.core.hear_appended(from.number, term, last);
        let leading = self.leading.as_mut().filter(|_| self.core.is_leader());
        let progress = leading.and_then(|leading| leading.followers.get_mut(from));
        let Some(progress) = progress.filter(|_| term == self.core.term()) else {
            return;
        };
        progress.heard_at = now;
        progress.round = progress.round.max(round);
        progress.is_asleep = is_asleep;
        let matched = self.core.matched(from.number);
        if last.index < matched {
            // outdated
        } else if self.core.contains(last) {
            progress.agrees(now, matched);
        } else if let Some(common) = self.core.common(last) {
            progress.probe(now, common.index + 1);
        } else if progress.needs_snapshot(now, given) {
            self.out.push(Effect::SendSnapshot { to: from.clone() });
        }
        progress.on_probe_reply(now, failed_probe, matched);
    }

    /// Returns whether this replica leads, and `follower` is responsive and runs a release that
    /// replies to loss probes.
    pub fn answers_loss_probes(&self, follower: &ReplicaId, now: u64) -> bool {
        let progress = self
            .leading
            .as_ref()
            .and_then(|it| it.followers.get(follower));
        let timeout = 2 * self.options.election_ms;
        progress.is_some_and(|it| it.answers_loss_probes && now < it.heard_at + timeout)
    }

    pub(super) fn snapshot_ended(&mut self, to: &ReplicaId) {
        let leading = self.leading.as_mut();
        let progress = leading.and_then(|leading| leading.followers.get_mut(to));
        if let Some(progress) = progress
            && let Feeding::Snapshot { has_ended, .. } = &mut progress.feeding
        {
            *has_ended = true;
            progress.is_due = true;
        }
    }

    /// Sends each follower what it lacks, as far as there is room, and whoever is due at least a sign of life.
    ///
    /// Entries leave while this leader's own disk still writes them; the commit that is told does not run ahead of the disk.
    pub(super) fn feed_followers(&mut self) {
        if self.disk.is_grave() {
            return;
        }
        let Some(mut leading) = self.leading.take() else {
            return;
        };
        let matched = leading
            .followers
            .keys()
            .map(|id| self.core.matched(id.number));
        let everywhere = matched.chain([self.landed_index()]).min().unwrap_or(0);
        self.everywhere = self.everywhere.max(everywhere);
        let call = Append {
            term: self.core.term(),
            commit: self.commit(),
            everywhere: self.everywhere,
            round: leading.reads.latest(),
            may_sleep: self.may_sleep(&leading),
            ..Append::default()
        };
        for (id, progress) in &mut leading.followers {
            self.feed(id, progress, &call);
        }
        self.fall_asleep(&leading);
        self.hand_over(&mut leading);
        self.leading = Some(leading);
    }

    fn feed(&mut self, to: &ReplicaId, progress: &mut Progress, call: &Append) {
        let last = self.log.last();
        // What it lacks has left the log: its answer shows whether it needs a snapshot.
        let is_cut = progress.next <= self.log.base().at.index;
        if is_cut && !matches!(progress.feeding, Feeding::Snapshot { .. }) {
            progress.probe(self.now, last + 1);
        }
        // To who does not answer only signs of life are sent.
        let is_there = self.now < progress.heard_at + self.options.election_ms;
        let window = self.options.window_bytes;
        while is_there && progress.next <= last && progress.has_room(window) {
            let mut append = self.entries_from(progress.next, call);
            let bytes = append.entries.iter().map(|entry| entry.len()).sum();
            let end = append.prev.index + append.entries.len() as u64;
            let was_idle = !progress.has_entries_in_flight();
            if !progress.try_send(self.now, end, bytes) {
                break;
            }
            append.is_bulk = progress.is_bulk;
            // An append replaces the heartbeat only if it is likely to arrive as quickly.
            progress.is_due &= append.is_bulk || !was_idle;
            self.send_append(to, append);
        }
        if std::mem::take(&mut progress.is_due) {
            self.send_append(to, self.heartbeat(progress, call));
        }
        if std::mem::take(&mut progress.is_loss_probe_due) && progress.has_entries_in_flight() {
            let probe = Append {
                loss_probe: Some(self.now),
                is_bulk: progress.is_bulk,
                ..self.heartbeat(progress, call)
            };
            self.send_append(to, probe);
        }
    }

    /// Returns an empty append that follows the last entry sent.
    fn heartbeat(&self, progress: &Progress, call: &Append) -> Append {
        let prev = self.core.at(progress.next - 1);
        Append {
            prev: prev.unwrap_or_else(|| self.core.last()),
            ..call.clone()
        }
    }

    fn send_append(&mut self, to: &ReplicaId, append: Append) {
        self.out.push(Effect::Send {
            to: to.clone(),
            message: Message::Append(append),
        });
    }

    fn entries_from(&self, first: u64, call: &Append) -> Append {
        let mut append = Append {
            prev: self.core.at(first - 1).expect("the log begins before it"),
            ..call.clone()
        };
        let mut bytes = 0;
        let mut index = first;
        while let Some(entry) = self.log.get(index) {
            bytes += entry.len();
            if index > first && bytes > self.options.message_bytes {
                break;
            }
            let length = u32::try_from(entry.len()).expect("entries are bounded far below this");
            append.lengths.push(length);
            append.entries.push(entry.clone());
            index += 1;
        }
        append
    }

    /// Asks another member to take over; until it does, nothing is proposed here.
    pub(super) fn transfer(&mut self, to: ReplicaId) {
        let until = self.now + self.options.election_ms;
        let is_voter = self.log.members().is_voter(&to) && to != self.me;
        if let Some(leading) = self.leading.as_mut().filter(|_| is_voter) {
            let asks_at = self.now;
            leading.transfer = Some(Transfer { to, until, asks_at });
            self.wake();
        }
    }

    /// The successor stands as soon as it has the whole log.
    fn hand_over(&mut self, leading: &mut Leading) {
        let Some(transfer) = &mut leading.transfer else {
            return;
        };
        let has_all = self.core.matched(transfer.to.number) == self.log.last();
        if has_all && self.now >= transfer.asks_at {
            transfer.asks_at = self.now + self.options.heartbeat_ms;
            let (to, term) = (transfer.to.clone(), self.core.term());
            let message = Message::Stand { term };
            self.out.push(Effect::Send { to, message });
        }
    }
}
