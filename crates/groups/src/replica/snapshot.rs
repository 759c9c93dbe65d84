//! Sends the state to a member that lacks too much of the log, and takes in another's.
//!
//! The state is read as it is at one applied index, and travels page by page, each when the one before is stored. The receiver
//! keeps it in a plot of its own until it is whole and synced; then one batch changes over. What is left of half a state is
//! found by its plot's note.
//!
//! An unacknowledged page is followed by loss probes on the same connection, and is retransmitted
//! only if the receiver reports it missing. Receivers that do not reply to probes get a timeout.

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::groups::GroupMessage;
use rkv_messages::items::{ItemsWriter, read_items};
use rkv_raft::message::transfer_allowance_ms;
use rkv_raft::{Base, Event, GroupId, ReplicaId};
use rkv_storage::{Error, Op, Scan};
use rkv_types::place::replot;

use super::{Around, Replica};
use crate::ground::{Ground, Piece};
use crate::journal::After;
use crate::plots::Plots;
use crate::state::State;

const PAGE_BYTES: usize = 1 << 20;
/// How long a page may be unacknowledged before it is probed for or retransmitted.
const AGAIN_MS: u64 = 1_000;
/// Maximum number of transmissions of one page.
const MOST_TRIES: u32 = 15;
/// How long probes may go unanswered, in addition to the page's transfer allowance.
const PROBE_TIMEOUT_MS: u64 = 60_000;
/// Marks a page number as a loss probe. Bits 48 to 62 identify the transmission that is probed for.
const PROBE_FLAG: u64 = 1 << 63;
const PAGE_NUMBER_BITS: u32 = 48;

/// A state on its way to a member.
#[derive(Default)]
pub(super) struct Outgoing {
    /// None: it has not begun.
    sending: Option<Sending>,
}

struct Sending {
    base: Box<Base>,
    /// Where the state lies that is sent. The replica may have moved on.
    ground: Arc<Ground>,
    /// None: it is being opened.
    rest: Option<Scan>,
    number: u64,
    page: Bytes,
    is_last: bool,
    sent_at: u64,
    tries: u32,
}

/// A state that comes in.
pub(super) struct Incoming {
    from: ReplicaId,
    base: Box<Base>,
    plot: u32,
    /// The page that comes next.
    next: u64,
    /// The number of pages that are written and were acknowledged.
    stored: u64,
    is_whole: bool,
}

impl Outgoing {
    pub(super) fn index(&self) -> Option<u64> {
        self.sending.as_ref().map(|sending| sending.base.at.index)
    }
}

impl Sending {
    /// Returns the number of a loss probe for the latest transmission of the current page.
    fn probe_number(&self) -> u64 {
        PROBE_FLAG | u64::from(self.tries) << PAGE_NUMBER_BITS | self.number
    }

    fn message(
        &self,
        group: GroupId,
        from: &ReplicaId,
        to: &ReplicaId,
        number: u64,
    ) -> GroupMessage {
        GroupMessage::Page {
            group,
            from: from.clone(),
            to: to.clone(),
            base: self.base.clone(),
            number,
            is_last: self.is_last,
        }
    }

    /// Reads the next page. False: the store cannot be read.
    fn read(&mut self) -> bool {
        let Some(rest) = &mut self.rest else {
            return false;
        };
        let mut items = ItemsWriter::new();
        self.is_last = loop {
            match rest.next() {
                None => break true,
                Some(Err(_)) => return false,
                Some(Ok((key, value))) if self.ground.holds(&key) => {
                    items.push(&replot(&key, 0), &value);
                }
                Some(Ok(_)) => {}
            }
            if items.bytes() >= PAGE_BYTES {
                break false;
            }
        };
        self.page = items.finish();
        true
    }
}

impl Replica {
    /// A member is to get the state.
    pub(super) fn is_to_send(&mut self, to: ReplicaId) {
        self.outgoing.insert(to, Outgoing::default());
    }

    /// Begins to send, if the store shows exactly what it was given.
    pub(super) fn begin_sending(&mut self, around: &mut Around<'_>) {
        let waits = |outgoing: &Outgoing| outgoing.sending.is_none();
        if !self.journal.is_still() || !self.outgoing.values().any(waits) {
            return;
        }
        let waiting = self.outgoing.iter().filter(|(_, outgoing)| waits(outgoing));
        let waiting: Vec<ReplicaId> = waiting.map(|(to, _)| to.clone()).collect();
        for to in waiting {
            let (index, ground) = self.shown.clone();
            let Some(base) = self.group.head(index) else {
                self.has_sent(&to, around.now);
                continue;
            };
            let sending = Sending {
                base: Box::new(base),
                ground,
                rest: None,
                number: 0,
                page: Bytes::new(),
                is_last: false,
                sent_at: around.now,
                tries: 0,
            };
            let sending = Some(sending);
            self.outgoing.insert(to.clone(), Outgoing { sending });
            around.out.snapshot(self.of, self.life, to);
        }
    }

    /// The state can be read.
    pub(crate) fn opened(
        &mut self,
        to: &ReplicaId,
        entries: Result<Scan, Error>,
        around: &mut Around<'_>,
    ) {
        let sending = self.outgoing.get_mut(to);
        let sending = sending.and_then(|outgoing| outgoing.sending.as_mut());
        if let Some(sending) = sending.filter(|sending| sending.rest.is_none()) {
            // One that failed ends the sending.
            sending.rest = entries.ok();
            self.send_next_page(to, around);
        }
    }

    fn send_next_page(&mut self, to: &ReplicaId, around: &mut Around<'_>) {
        let sending = self.outgoing.get_mut(to);
        let sending = sending.and_then(|outgoing| outgoing.sending.as_mut());
        match sending.is_some_and(Sending::read) {
            true => self.send_page(to, around),
            false => self.has_sent(to, around.now),
        }
    }

    fn send_page(&mut self, to: &ReplicaId, around: &mut Around<'_>) {
        let sending = self.outgoing.get_mut(to);
        let Some(sending) = sending.and_then(|outgoing| outgoing.sending.as_mut()) else {
            return;
        };
        if sending.tries >= MOST_TRIES {
            return self.has_sent(to, around.now);
        }
        sending.sent_at = around.now;
        sending.tries += 1;
        let message = sending.message(self.of, &self.id, to, sending.number);
        let page = sending.page.clone();
        around.out.send(to.site.node.clone(), message, page);
    }

    /// The sending is over, however it went.
    fn has_sent(&mut self, to: &ReplicaId, now: u64) {
        self.outgoing.remove(to);
        self.take(now, Event::SnapshotEnded { to: to.clone() });
    }

    /// Probes for overdue pages, and retransmits those whose timeout has passed.
    pub(super) fn send_again(&mut self, around: &mut Around<'_>) {
        let mut timed_out = Vec::new();
        for (to, outgoing) in &self.outgoing {
            let is_overdue =
                |it: &&Sending| it.rest.is_some() && around.now >= it.sent_at + AGAIN_MS;
            let Some(sending) = outgoing.sending.as_ref().filter(is_overdue) else {
                continue;
            };
            let can_probe = self.group.answers_loss_probes(to, around.now);
            let allowance = transfer_allowance_ms(sending.page.len());
            let timeout = match can_probe {
                true => PROBE_TIMEOUT_MS + allowance,
                false if sending.tries == 1 => AGAIN_MS + allowance,
                // The receiver is probably gone, and the log is retained until the sender gives up.
                false => AGAIN_MS,
            };
            if around.now >= sending.sent_at + timeout {
                timed_out.push(to.clone());
            } else if can_probe {
                let probe = sending.message(self.of, &self.id, to, sending.probe_number());
                around.out.send(to.site.node.clone(), probe, Bytes::new());
            }
        }
        for to in timed_out {
            self.send_page(&to, around);
        }
    }

    /// Handles the acknowledgement of a page, or the reply to a probe for a lost one.
    pub(crate) fn paged(
        &mut self,
        from: &ReplicaId,
        index: u64,
        number: u64,
        around: &mut Around<'_>,
    ) {
        let sending = self.outgoing.get_mut(from);
        let Some(sending) = sending.and_then(|outgoing| outgoing.sending.as_mut()) else {
            return;
        };
        if (sending.base.at.index, sending.probe_number()) == (index, number) {
            return self.send_page(from, around);
        }
        if (sending.base.at.index, sending.number) != (index, number) {
            return;
        }
        if sending.is_last {
            return self.has_sent(from, around.now);
        }
        sending.number += 1;
        sending.tries = 0;
        self.send_next_page(from, around);
    }

    /// A page of a state came.
    pub(crate) fn page(
        &mut self,
        from: ReplicaId,
        base: Box<Base>,
        (number, is_last): (u64, bool),
        body: Bytes,
        around: &mut Around<'_>,
    ) {
        if self.has_ended {
            return;
        }
        let is_probe = number & PROBE_FLAG != 0;
        let page = number & ((1 << PAGE_NUMBER_BITS) - 1);
        let goes_on = |it: &Incoming| it.from == from && it.base.at == base.at;
        let incoming = self.incoming.as_ref().filter(|it| goes_on(it));
        let (stored, received) = incoming.map_or((0, 0), |it| (it.stored, it.next));
        if base.at.index <= self.state.applied.index || page < stored {
            // It has that, and its answer was lost.
            return self.has_page(&from, base.at.index, page, around);
        }
        if is_probe {
            if page >= received {
                self.has_page(&from, base.at.index, number, around);
            }
            return;
        }
        if number == 0 && !self.incoming.as_ref().is_some_and(goes_on) {
            self.discard_incoming();
            let plot = around.plots.allot();
            self.journal
                .write([Plots::unused(Piece::whole(plot))], false);
            self.incoming = Some(Incoming {
                from: from.clone(),
                base: base.clone(),
                plot,
                next: 0,
                stored: 0,
                is_whole: false,
            });
        }
        let incoming = self.incoming.as_mut().filter(|it| goes_on(it));
        let Some(incoming) = incoming.filter(|it| it.next == number) else {
            return;
        };
        let Ok(items) = read_items(body) else {
            return;
        };
        incoming.next += 1;
        incoming.is_whole = is_last;
        let plot = incoming.plot;
        let put = |(key, value): (Bytes, Bytes)| Op::Put(replot(&key, plot), value);
        self.journal.write(items.into_iter().map(put), true);
        self.journal.then(After::Page { plot, number });
        if is_last {
            self.journal.sync();
        }
    }

    pub(super) fn page_landed(&mut self, plot: u32, number: u64, around: &mut Around<'_>) {
        let incoming = self.incoming.as_mut().filter(|it| it.plot == plot);
        let Some(incoming) = incoming else {
            return;
        };
        incoming.stored = number + 1;
        let (from, base) = (incoming.from.clone(), incoming.base.clone());
        let is_whole = incoming.is_whole && incoming.next == number + 1;
        self.has_page(&from, base.at.index, number, around);
        if is_whole {
            self.take(around.now, Event::Received(*base));
        }
    }

    fn has_page(&self, to: &ReplicaId, index: u64, number: u64, around: &mut Around<'_>) {
        let message = GroupMessage::Paged {
            group: self.of,
            from: self.id.clone(),
            to: to.clone(),
            index,
            number,
        };
        around.out.send(to.site.node.clone(), message, Bytes::new());
    }

    /// The state that came takes the place of this replica's.
    pub(super) fn install(&mut self, index: u64, _around: &mut Around<'_>) {
        let incoming = self.incoming.take();
        let Some(incoming) = incoming.filter(|it| it.base.at.index == index) else {
            // The group's first entry: an empty state is as far.
            return;
        };
        self.journal.write([self.record(incoming.plot)], false);
        let used = Plots::used(Piece::whole(incoming.plot));
        self.journal.write([used], false);
        self.discard_saving();
        self.abandon(self.state.ground.all());
        let (store, machines) = (self.state.store.clone(), self.state.machines.clone());
        match State::open(store, incoming.plot, machines) {
            Ok(state) => self.state = state,
            Err(error) => {
                let reason = format!("failed to read a received snapshot: {error}");
                self.stop(super::Stop::new(reason));
            }
        }
        // What the state notes of itself may be below the index, if the last entries changed nothing.
        self.state.applied.index = index;
        self.noted = 0;
        if let Some(why) = self.state.lacks.take() {
            self.cannot_go_on(&why);
        }
        if self.state.is_in_memory() {
            let ground = self.state.ground.clone();
            self.journal.then(After::Applied { index, ground });
        }
        self.tell_role();
    }

    pub(super) fn discard(&mut self, index: u64) {
        if self
            .incoming
            .as_ref()
            .is_some_and(|it| it.base.at.index == index)
        {
            self.discard_incoming();
        }
    }

    pub(super) fn discard_incoming(&mut self) {
        if let Some(incoming) = self.incoming.take() {
            self.abandon([Piece::whole(incoming.plot)]);
        }
    }
}
