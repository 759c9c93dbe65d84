//! Sends snapshots to members that are too far behind, and installs received ones.
//!
//! A snapshot is the state at one applied index. It is sent page by page, each after the previous
//! one is stored. The receiver writes it under a new prefix and switches over in one batch once it
//! is complete and synced. After a crash, the prefix's marker record identifies a partial snapshot.
//!
//! An unacknowledged page is followed by loss probes on the same connection, and is retransmitted
//! only if the receiver reports it missing. Receivers that do not reply to probes get a timeout.

pub(crate) mod progress;

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::groups::{GroupMessage, SnapshotReport};
use rkv_messages::items::{ItemsWriter, read_items};
use rkv_raft::message::transfer_allowance_ms;
use rkv_raft::{Event, GroupId, ReplicaId, SnapshotMeta};
use rkv_storage::{Error, Op, Scan};
use rkv_types::key_layout::replot;

use super::{Replica, ReplicaContext};
use crate::machine::stop::Stop;
use crate::state::State;
use crate::store::corrupt;
use crate::store::prefix_map::{PrefixMap, PrefixRange};
use crate::store::prefixes::Prefixes;
use crate::store::write_queue::After;
use crate::task::{ShouldYield, TaskLength};
use progress::SnapshotProgress;

const PAGE_BYTES: usize = 1 << 20;
/// How long a page may be unacknowledged before it is probed for or retransmitted.
const RETRY_MS: u64 = 1_000;
/// Maximum number of transmissions of one page.
const MAX_TRIES: u32 = 15;
/// How long probes may go unanswered, in addition to the page's transfer allowance.
const PROBE_TIMEOUT_MS: u64 = 60_000;
/// Marks a page number as a loss probe. Bits 48 to 62 identify the transmission that is probed for.
const PROBE_FLAG: u64 = 1 << 63;
const PAGE_NUMBER_BITS: u32 = 48;

/// An outgoing snapshot.
#[derive(Default)]
pub(super) struct Outgoing {
    /// `None` until the transfer starts.
    sending: Option<Sending>,
}

struct Sending {
    base: Box<SnapshotMeta>,
    /// The location of the state being sent. The replica may have switched prefixes since.
    prefix_map: Arc<PrefixMap>,
    /// `None` while the scan is being opened or read.
    rest: Option<Scan>,
    /// The number of the task that reads the next page.
    reading: Option<u64>,
    number: u64,
    page: Bytes,
    is_last: bool,
    /// Whether the other members were a healthy majority when the page was last sent or probed for.
    is_expendable: bool,
    sent_at: u64,
    tries: u32,
    progress: SnapshotProgress,
}

/// An incoming snapshot.
pub(super) struct Incoming {
    from: ReplicaId,
    base: Box<SnapshotMeta>,
    prefix: u32,
    /// The next expected page.
    next: u64,
    /// The number of pages that are written and were acknowledged.
    stored: u64,
    is_whole: bool,
    /// Whether the leader has a healthy majority without this replica.
    is_expendable: bool,
    /// The received state, once a task has opened it.
    state: Option<Result<State, Error>>,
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
            is_expendable: self.is_expendable,
        }
    }
}

/// Reads the next page of a state, and returns it with whether it is the last.
fn read_page(rest: &mut Scan, prefix_map: &PrefixMap) -> Result<(Bytes, bool), Error> {
    let mut items = ItemsWriter::new();
    for entry in rest {
        let (key, value) = entry?;
        if prefix_map.holds(&key) {
            items.push(&replot(&key, 0), &value);
        }
        if items.bytes() >= PAGE_BYTES {
            return Ok((items.finish(), false));
        }
    }
    Ok((items.finish(), true))
}

impl Replica {
    /// Queues a snapshot for a member.
    pub(super) fn queue_snapshot(&mut self, to: ReplicaId) {
        if self.has_lost_state() {
            return;
        }
        // A member that has lost its state may be ahead of the last checkpoint.
        let is_behind = self.state.is_in_memory() && self.shown.0 < self.state.applied.index;
        if is_behind && self.checkpoint.is_none() && self.group.reports_lost_state(&to) {
            self.apply_queue.is_checkpoint_due = true;
        }
        self.outgoing.insert(to, Outgoing::default());
    }

    /// Returns whether a received snapshot is complete, and Raft is about to install or discard it.
    pub(crate) fn is_installing(&self) -> bool {
        let incoming = self.incoming.as_ref().filter(|_| !self.has_ended);
        incoming.is_some_and(|it| it.is_whole && it.stored == it.next)
    }

    /// Returns whether a snapshot is arriving from a leader that does not need this replica.
    pub(super) fn may_drop_state(&self) -> bool {
        !self.is_installing() && self.incoming.as_ref().is_some_and(|it| it.is_expendable)
    }

    /// Returns the progress of the outgoing snapshots.
    pub(crate) fn snapshot_reports(&self, now: u64) -> Vec<SnapshotReport> {
        let reports = self.outgoing.iter().filter_map(|(to, outgoing)| {
            let sending = outgoing.sending.as_ref()?;
            Some(sending.progress.report(now, &to.site.node))
        });
        reports.collect()
    }

    /// Starts the queued snapshots if no write batch is in flight.
    pub(super) fn begin_sending(&mut self, env: &mut ReplicaContext<'_>) {
        let waits = |outgoing: &Outgoing| outgoing.sending.is_none();
        let is_consistent = self.write_queue.is_still() && self.shown.0 >= self.partly_applied;
        if !is_consistent || !self.outgoing.values().any(waits) {
            return;
        }
        let waiting = self.outgoing.iter().filter(|(_, outgoing)| waits(outgoing));
        let waiting: Vec<ReplicaId> = waiting.map(|(to, _)| to.clone()).collect();
        for to in waiting {
            let (index, prefix_map) = self.shown.clone();
            let Some(base) = self.group.head(index) else {
                self.has_sent(&to, env.now);
                continue;
            };
            let sending = Sending {
                base: Box::new(base),
                prefix_map,
                rest: None,
                reading: None,
                number: 0,
                page: Bytes::new(),
                is_last: false,
                is_expendable: false,
                sent_at: env.now,
                tries: 0,
                progress: SnapshotProgress::new(env.now, self.state.applied.keys),
            };
            let sending = Some(sending);
            self.outgoing.insert(to.clone(), Outgoing { sending });
            env.out.snapshot(self.of, self.life, to);
        }
    }

    /// Starts sending once the scan is open.
    pub(crate) fn opened(
        &mut self,
        to: &ReplicaId,
        entries: Result<Scan, Error>,
        env: &mut ReplicaContext<'_>,
    ) {
        let sending = self.outgoing.get_mut(to);
        let sending = sending.and_then(|outgoing| outgoing.sending.as_mut());
        if let Some(sending) = sending.filter(|it| it.rest.is_none() && it.reading.is_none()) {
            // A failed scan ends the transfer.
            sending.rest = entries.ok();
            self.send_next_page(to, env);
        }
    }

    /// Reads the next page in a task, and then sends it.
    fn send_next_page(&mut self, to: &ReplicaId, env: &mut ReplicaContext<'_>) {
        let sending = self.outgoing.get_mut(to);
        let Some(sending) = sending.and_then(|outgoing| outgoing.sending.as_mut()) else {
            return;
        };
        let Some(mut rest) = sending.rest.take() else {
            return self.has_sent(to, env.now);
        };
        self.jobs += 1;
        sending.reading = Some(self.jobs);
        let (reading, to) = (sending.reading, to.clone());
        let prefix_map = sending.prefix_map.clone();
        let read = move |_: ShouldYield<'_>| (read_page(&mut rest, &prefix_map), rest);
        self.spawn(
            TaskLength::Long,
            env,
            read,
            move |replica, (page, rest), env| {
                let sending = replica.outgoing.get_mut(&to);
                let sending = sending.and_then(|outgoing| outgoing.sending.as_mut());
                let Some(sending) = sending.filter(|it| it.reading == reading) else {
                    return;
                };
                let Ok((page, is_last)) = page else {
                    return replica.has_sent(&to, env.now);
                };
                (sending.rest, sending.reading) = (Some(rest), None);
                (sending.page, sending.is_last) = (page, is_last);
                replica.send_page(&to, env);
            },
        );
    }

    fn send_page(&mut self, to: &ReplicaId, env: &mut ReplicaContext<'_>) {
        let sending = self.outgoing.get_mut(to);
        let Some(sending) = sending.and_then(|outgoing| outgoing.sending.as_mut()) else {
            return;
        };
        if sending.tries >= MAX_TRIES {
            return self.has_sent(to, env.now);
        }
        sending.sent_at = env.now;
        sending.tries += 1;
        sending.is_expendable = self.group.has_majority_without(to);
        let message = sending.message(self.of, &self.id, to, sending.number);
        let page = sending.page.clone();
        env.out.send(to.site.node.clone(), message, page);
    }

    /// Ends a transfer, whether or not it succeeded.
    fn has_sent(&mut self, to: &ReplicaId, now: u64) {
        self.outgoing.remove(to);
        self.take(now, Event::SnapshotEnded { to: to.clone() });
    }

    /// Probes for overdue pages, and retransmits those whose timeout has passed.
    pub(super) fn send_again(&mut self, env: &mut ReplicaContext<'_>) {
        let mut timed_out = Vec::new();
        for (to, outgoing) in &mut self.outgoing {
            let is_overdue =
                |it: &&mut Sending| it.rest.is_some() && env.now >= it.sent_at + RETRY_MS;
            let Some(sending) = outgoing.sending.as_mut().filter(is_overdue) else {
                continue;
            };
            let can_probe = self.group.answers_loss_probes(to, env.now);
            let allowance = transfer_allowance_ms(sending.page.len());
            let timeout = match can_probe {
                true => PROBE_TIMEOUT_MS + allowance,
                false if sending.tries == 1 => RETRY_MS + allowance,
                // The receiver is probably gone, and the log is retained until the sender gives up.
                false => RETRY_MS,
            };
            if env.now >= sending.sent_at + timeout {
                timed_out.push(to.clone());
            } else if can_probe {
                sending.is_expendable = self.group.has_majority_without(to);
                let probe = sending.message(self.of, &self.id, to, sending.probe_number());
                env.out.send(to.site.node.clone(), probe, Bytes::new());
            }
        }
        for to in timed_out {
            self.send_page(&to, env);
        }
    }

    /// Handles the acknowledgement of a page, or the reply to a probe for a lost one.
    pub(crate) fn paged(
        &mut self,
        from: &ReplicaId,
        index: u64,
        number: u64,
        env: &mut ReplicaContext<'_>,
    ) {
        let sending = self.outgoing.get_mut(from);
        let Some(sending) = sending.and_then(|outgoing| outgoing.sending.as_mut()) else {
            return;
        };
        if sending.rest.is_none() {
            return;
        }
        if (sending.base.at.index, sending.probe_number()) == (index, number) {
            return self.send_page(from, env);
        }
        if (sending.base.at.index, sending.number) != (index, number) {
            return;
        }
        if sending.is_last {
            return self.has_sent(from, env.now);
        }
        sending.progress.acknowledge(env.now, &sending.page);
        sending.number += 1;
        sending.tries = 0;
        self.send_next_page(from, env);
    }

    /// Handles a snapshot page or a loss probe.
    pub(crate) fn page(
        &mut self,
        from: ReplicaId,
        base: Box<SnapshotMeta>,
        (number, is_last, is_expendable): (u64, bool, bool),
        body: Bytes,
        env: &mut ReplicaContext<'_>,
    ) {
        if self.has_ended {
            return;
        }
        let is_probe = number & PROBE_FLAG != 0;
        let page = number & ((1 << PAGE_NUMBER_BITS) - 1);
        let continues = |it: &Incoming| it.from == from && it.base.at == base.at;
        let incoming = self.incoming.as_mut().filter(|it| continues(it));
        let (stored, received) = incoming.map_or((0, 0), |incoming| {
            incoming.is_expendable = is_expendable;
            (incoming.stored, incoming.next)
        });
        let first_needed = self.state.applied.index + u64::from(!self.has_lost_state());
        if base.at.index < first_needed || page < stored {
            // The page is not needed or its acknowledgement was lost.
            return self.has_page(&from, base.at.index, page, env);
        }
        if is_probe {
            if page >= received {
                self.has_page(&from, base.at.index, number, env);
            }
            return;
        }
        if number == 0 && !self.incoming.as_ref().is_some_and(continues) {
            self.discard_incoming();
            let prefix = env.prefixes.allocate();
            self.write_queue
                .write([Prefixes::unused(PrefixRange::whole(prefix))], false);
            self.incoming = Some(Incoming {
                from: from.clone(),
                base: base.clone(),
                prefix,
                next: 0,
                stored: 0,
                is_whole: false,
                is_expendable,
                state: None,
            });
        }
        let incoming = self.incoming.as_mut().filter(|it| continues(it));
        let Some(incoming) = incoming.filter(|it| it.next == number) else {
            return;
        };
        let Ok(items) = read_items(body) else {
            return;
        };
        incoming.next += 1;
        incoming.is_whole = is_last;
        let prefix = incoming.prefix;
        let put = |(key, value): (Bytes, Bytes)| Op::Put(replot(&key, prefix), value);
        self.write_queue.write(items.into_iter().map(put), true);
        self.write_queue.then(After::Page { prefix, number });
        if is_last {
            self.write_queue.sync();
        }
    }

    pub(super) fn page_written(&mut self, prefix: u32, number: u64, env: &mut ReplicaContext<'_>) {
        let incoming = self.incoming.as_mut().filter(|it| it.prefix == prefix);
        let Some(incoming) = incoming else {
            return;
        };
        let is_whole = incoming.is_whole && incoming.next == number + 1;
        if is_whole && incoming.state.is_none() {
            // The last page is acknowledged afterwards, or the leader would send another snapshot.
            return self.open_incoming(prefix, number, env);
        }
        incoming.stored = number + 1;
        let (from, base) = (incoming.from.clone(), incoming.base.clone());
        self.has_page(&from, base.at.index, number, env);
        if is_whole {
            self.take(env.now, Event::Received(*base));
        }
    }

    /// Opens the received state in a task, because that decodes a state machine's whole state.
    fn open_incoming(&mut self, prefix: u32, last_page: u64, env: &mut ReplicaContext<'_>) {
        let (store, machines) = (self.state.guard.unguarded(), self.state.machines.clone());
        let open = move |_: ShouldYield<'_>| State::open(store, prefix, machines);
        self.spawn(TaskLength::Long, env, open, move |replica, state, env| {
            if let Some(incoming) = replica.incoming.as_mut().filter(|it| it.prefix == prefix) {
                incoming.state = Some(state);
                replica.page_written(prefix, last_page, env);
            }
        });
    }

    fn has_page(&self, to: &ReplicaId, index: u64, number: u64, env: &mut ReplicaContext<'_>) {
        let message = GroupMessage::Paged {
            group: self.of,
            from: self.id.clone(),
            to: to.clone(),
            index,
            number,
        };
        env.out.send(to.site.node.clone(), message, Bytes::new());
    }

    /// Replaces this replica's state with the received snapshot.
    pub(super) fn install(&mut self, index: u64, env: &mut ReplicaContext<'_>) {
        let incoming = self.incoming.take();
        let Some(incoming) = incoming.filter(|it| it.base.at.index == index) else {
            // This is the group's first entry, for which the empty state is correct.
            return;
        };
        self.write_queue
            .write([self.record(incoming.prefix)], false);
        let used = Prefixes::used(PrefixRange::whole(incoming.prefix));
        self.write_queue.write([used], false);
        self.discard_checkpoint();
        self.delete_loss_marker();
        self.abandon(self.state.prefix_map.all());
        self.reset_apply_queue(env);
        match incoming
            .state
            .unwrap_or_else(|| Err(corrupt("the snapshot is incomplete")))
        {
            Ok(state) => {
                if self.has_lost_state() {
                    tracing::info!(
                        group = self.of.number,
                        "replaced a lost state with a snapshot"
                    );
                }
                // Freeing a state machine's state takes as long as it is large.
                let old = std::mem::replace(&mut self.state, state);
                self.spawn(TaskLength::Long, env, |_| drop(old), |_, (), _| {});
            }
            Err(error) => {
                let reason = format!("failed to read a received snapshot: {error}");
                self.stop(Stop::new(reason));
            }
        }
        // The recorded index may be lower if the last entries changed nothing.
        self.state.applied.index = index;
        self.note_change();
        self.noted = 0;
        if let Some(why) = self.state.lacks.take() {
            self.record_and_stop(&why);
        }
        if self.state.is_in_memory() {
            let prefix_map = self.state.prefix_map.clone();
            self.write_queue.then(After::Applied { index, prefix_map });
        }
        self.notify_role();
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

    pub(crate) fn discard_incoming(&mut self) {
        if let Some(incoming) = self.incoming.take() {
            self.abandon([PrefixRange::whole(incoming.prefix)]);
        }
    }
}
