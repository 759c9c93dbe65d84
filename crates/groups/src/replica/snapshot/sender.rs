//! Sends a leader's stored state to the members that are too far behind.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::groups::{GroupMessage, SnapshotReport};
use rkv_messages::items::ItemsWriter;
use rkv_raft::message::transfer_allowance_ms;
use rkv_raft::{Event, ReplicaId, SnapshotMeta};
use rkv_storage::{Error, Scan};
use rkv_types::store::key_layout::replot;

use super::attempts::Attempts;
use super::pacing::Pacing;
use super::progress::SnapshotProgress;
use super::{PAGE_NUMBER_BITS, PROBE_FLAG};
use crate::replica::TaskOutput;
use crate::replica::context::ReplicaContext;
use crate::replica::raft_node::RaftNode;
use crate::replica::store_progress::StoreProgress;
use crate::store::prefix_map::PrefixMap;
use crate::task::TaskLength;

const PAGE_BYTES: usize = 1 << 20;
/// How long a page may be unacknowledged before it is probed for or retransmitted.
const RETRY_MS: u64 = 1_000;
/// Maximum number of transmissions of one page.
const MAX_TRIES: u32 = 15;
/// How long probes may go unanswered, in addition to the page's transfer allowance.
const PROBE_TIMEOUT_MS: u64 = 60_000;
/// Interval at which a page that waits for the transfer budget is tried again.
const BUDGET_POLL_MS: u64 = 50;
/// A snapshot up to this size does not wait for the transfer budget.
const SMALL_SNAPSHOT_BYTES: usize = 16 << 10;

/// A leader's outgoing snapshots.
#[derive(Default)]
pub(crate) struct SnapshotSender {
    /// The transfer to each member; `None` until it starts.
    transfers: BTreeMap<ReplicaId, Option<Sending>>,
    /// The number of tasks that have read a page.
    reads: u64,
    pacing: Pacing,
    attempts: Attempts,
    /// When to try the pages that wait for the transfer budget again.
    poll_at: Option<u64>,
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

    sent_at: u64,
    tries: u32,
    progress: SnapshotProgress,
}

/// The output of the task that reads a page.
pub(crate) struct PageRead {
    to: ReplicaId,
    task: u64,
    page: Result<(Bytes, bool), Error>,
    rest: Scan,
}

impl Sending {
    /// Returns whether the current page has been read, and waits for the transfer budget.
    fn awaits_budget(&self) -> bool {
        self.rest.is_some() && self.tries == 0
    }

    /// Returns whether the current page has been sent, and is not acknowledged yet.
    fn is_in_flight(&self) -> bool {
        self.rest.is_some() && self.tries > 0
    }

    /// Returns the number of a loss probe for the latest transmission of the current page.
    fn probe_number(&self) -> u64 {
        PROBE_FLAG | u64::from(self.tries) << PAGE_NUMBER_BITS | self.number
    }

    /// Sends the page with this number, or a probe.
    fn send(
        &self,
        to: &ReplicaId,
        number: u64,
        body: Bytes,
        raft: &RaftNode,
        env: &mut ReplicaContext<'_>,
    ) {
        let message = GroupMessage::Page {
            group: raft.group_id(),
            from: raft.id().clone(),
            to: to.clone(),
            base: self.base.clone(),
            number,
            is_last: self.is_last,
            is_expendable: raft.has_majority_without(to),
        };
        env.out.send(to.site.node.clone(), message, body);
    }
}

/// Reads the next page of a state, and returns it with whether it is the last.
fn read_page(
    rest: &mut Scan,
    prefix_map: &PrefixMap,
    page_bytes: usize,
) -> Result<(Bytes, bool), Error> {
    let mut items = ItemsWriter::new();
    for entry in rest {
        let (key, value) = entry?;
        if prefix_map.holds(&key) {
            items.push(&replot(&key, 0), &value);
        }
        if items.bytes() >= page_bytes {
            return Ok((items.finish(), false));
        }
    }
    Ok((items.finish(), true))
}

impl SnapshotSender {
    /// Queues a snapshot for a member.
    pub(crate) fn queue(&mut self, to: ReplicaId) {
        self.transfers.insert(to, None);
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.transfers.is_empty()
    }

    /// Drops all transfers, because the leadership has ended.
    pub(crate) fn clear(&mut self) {
        self.transfers.clear();
        self.pacing = Pacing::default();
        self.attempts = Attempts::default();
        self.poll_at = None;
    }

    /// Returns when [`SnapshotSender::send_waiting`] must be called.
    pub(crate) fn due(&self) -> Option<u64> {
        self.poll_at
    }

    /// Returns the progress of the transfers.
    pub(crate) fn reports(&self, now: u64) -> Vec<SnapshotReport> {
        let transfers = self.transfers.iter();
        let reports =
            transfers.filter_map(|(to, it)| Some(it.as_ref()?.progress.report(now, &to.site.node)));
        reports.collect()
    }

    /// Returns the members that snapshots have repeatedly failed to bring up to date.
    pub(crate) fn repeating(&self) -> impl Iterator<Item = &ReplicaId> {
        self.attempts.repeating()
    }

    /// Forgets the snapshots of the members that have caught up or left.
    pub(crate) fn review_attempts(&mut self, raft: &RaftNode) {
        self.attempts.retain(|member| {
            self.transfers.contains_key(member)
                || raft.members().all().any(|id| id == member) && !raft.is_keeping_up(member)
        });
    }

    fn sending(&mut self, to: &ReplicaId) -> Option<&mut Sending> {
        self.transfers.get_mut(to)?.as_mut()
    }

    /// Starts the queued transfers of the stored state, which has about `keys` keys. No write batch
    /// may be in flight.
    pub(in crate::replica) fn start_queued(
        &mut self,
        stored: &StoreProgress,
        keys: i64,
        raft: &mut RaftNode,
        env: &mut ReplicaContext<'_>,
    ) {
        let queued = self.transfers.iter().filter(|(_, it)| it.is_none());
        for to in Vec::from_iter(queued.map(|(to, _)| to.clone())) {
            // A group's first entry is never applied, because it stands for the empty state. The
            // other first voters need that state before any later entry can commit.
            let Some(base) = raft.head(stored.stored_index().max(1)) else {
                self.end(env.now, &to, raft);
                continue;
            };
            let sending = Sending {
                base: Box::new(base),
                prefix_map: stored.stored_location().clone(),
                rest: None,
                reading: None,
                number: 0,
                page: Bytes::new(),
                is_last: false,
                sent_at: env.now,
                tries: 0,
                progress: SnapshotProgress::new(env.now, keys),
            };
            self.transfers.insert(to.clone(), Some(sending));
            self.attempts.record_start(&to);
            env.out.snapshot(env.writer, to);
        }
    }

    /// Starts sending once the scan is open. A failed scan ends the transfer.
    pub(crate) fn scan_opened(
        &mut self,
        to: &ReplicaId,
        scan: Result<Scan, Error>,
        raft: &mut RaftNode,
        env: &mut ReplicaContext<'_>,
    ) {
        if let Some(sending) = self
            .sending(to)
            .filter(|it| it.rest.is_none() && it.reading.is_none())
        {
            sending.rest = scan.ok();
            self.read_next_page(to, raft, env);
        }
    }

    fn read_next_page(
        &mut self,
        to: &ReplicaId,
        raft: &mut RaftNode,
        env: &mut ReplicaContext<'_>,
    ) {
        self.reads += 1;
        let task = self.reads;
        let budget = self.pacing.budget(to, raft, env);
        let page_bytes = budget.map_or(PAGE_BYTES, |it| it.page_bytes(PAGE_BYTES));
        let Some(sending) = self.sending(to) else {
            return;
        };
        let Some(mut rest) = sending.rest.take() else {
            return self.end(env.now, to, raft);
        };
        sending.reading = Some(task);
        let (to, prefix_map) = (to.clone(), sending.prefix_map.clone());
        env.spawn(TaskLength::Long, move |_| {
            let page = read_page(&mut rest, &prefix_map, page_bytes);
            TaskOutput::SnapshotPage(PageRead {
                to,
                task,
                page,
                rest,
            })
        });
    }

    /// Sends the page that a task has read.
    pub(crate) fn page_read(
        &mut self,
        read: PageRead,
        raft: &mut RaftNode,
        env: &mut ReplicaContext<'_>,
    ) {
        let Some(sending) = self
            .sending(&read.to)
            .filter(|it| it.reading == Some(read.task))
        else {
            return;
        };
        let Ok((page, is_last)) = read.page else {
            return self.end(env.now, &read.to, raft);
        };
        (sending.rest, sending.reading) = (Some(read.rest), None);
        (sending.page, sending.is_last) = (page, is_last);
        self.send_page(&read.to, raft, env);
    }

    /// Sends the pages that have waited for the transfer budget, as far as it allows.
    pub(crate) fn send_waiting(&mut self, raft: &mut RaftNode, env: &mut ReplicaContext<'_>) {
        if self.poll_at.take_if(|at| *at <= env.now).is_none() {
            return;
        }
        let transfers = self.transfers.iter();
        let waiting = transfers.filter(|(_, it)| it.as_ref().is_some_and(Sending::awaits_budget));
        for to in Vec::from_iter(waiting.map(|(to, _)| to.clone())) {
            self.send_page(&to, raft, env);
        }
    }

    /// Transmits the current page, unless it must wait for the transfer budget.
    fn send_page(&mut self, to: &ReplicaId, raft: &mut RaftNode, env: &mut ReplicaContext<'_>) {
        let budget = self.pacing.budget(to, raft, env);
        let Some(sending) = self.sending(to) else {
            return;
        };
        if sending.tries >= MAX_TRIES {
            return self.end(env.now, to, raft);
        }
        if let Some(budget) = budget {
            if raft.first_retained() > sending.base.at.index + 1 {
                return self.end_overtaken(env.now, to, raft);
            }
            let bytes = sending.page.len();
            let is_small = sending.number == 0 && sending.is_last && bytes <= SMALL_SNAPSHOT_BYTES;
            if sending.awaits_budget() && !is_small && !budget.allows(env.now) {
                self.poll_at.get_or_insert(env.now + BUDGET_POLL_MS);
                return;
            }
            budget.spend(env.now, bytes);
        }
        sending.sent_at = env.now;
        sending.tries += 1;
        sending.send(to, sending.number, sending.page.clone(), raft, env);
    }

    /// Ends a limited transfer that the log no longer continues. Raft then requests another.
    fn end_overtaken(&mut self, now: u64, to: &ReplicaId, raft: &mut RaftNode) {
        tracing::warn!(
            node = %to.site.node,
            "writes outpace the snapshot for a new Raft replica; sending it again without the \
             limit of transfers.bytes_per_s"
        );
        self.pacing.record_overtaken(to);
        self.end(now, to, raft);
    }

    /// Ends a transfer, whether or not it succeeded.
    fn end(&mut self, now: u64, to: &ReplicaId, raft: &mut RaftNode) {
        self.transfers.remove(to);
        raft.take(now, Event::SnapshotEnded { to: to.clone() });
    }

    /// Probes for overdue pages, and retransmits those whose timeout has passed.
    pub(crate) fn retransmit(&mut self, raft: &mut RaftNode, env: &mut ReplicaContext<'_>) {
        let mut timed_out = Vec::new();
        for (to, transfer) in &self.transfers {
            let is_overdue = |it: &&Sending| it.is_in_flight() && env.now >= it.sent_at + RETRY_MS;
            let Some(sending) = transfer.as_ref().filter(is_overdue) else {
                continue;
            };
            let can_probe = raft.answers_loss_probes(to, env.now);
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
                sending.send(to, sending.probe_number(), Bytes::new(), raft, env);
            }
        }
        for to in timed_out {
            self.send_page(&to, raft, env);
        }
    }

    /// Handles the acknowledgement of a page, or the reply to a probe for a lost one.
    pub(crate) fn acknowledge(
        &mut self,
        from: &ReplicaId,
        index: u64,
        number: u64,
        raft: &mut RaftNode,
        env: &mut ReplicaContext<'_>,
    ) {
        let is_awaited = |it: &&mut Sending| it.is_in_flight() && it.base.at.index == index;
        let Some(sending) = self.sending(from).filter(is_awaited) else {
            return;
        };
        if number == sending.probe_number() {
            self.send_page(from, raft, env);
        } else if number == sending.number && sending.is_last {
            self.end(env.now, from, raft);
        } else if number == sending.number {
            sending.progress.acknowledge(env.now, &sending.page);
            sending.number += 1;
            sending.tries = 0;
            self.read_next_page(from, raft, env);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::{Serving, replica_id};

    #[test]
    fn page_is_retransmitted_until_it_is_acknowledged() {
        let Serving {
            mut node,
            mut raft,
            state,
            ..
        } = Serving::new();
        let (mut sender, to) = (SnapshotSender::default(), replica_id("b"));
        sender.queue(to.clone());
        sender.start_queued(&StoreProgress::of(&state), 0, &mut raft, &mut node.env());
        let (scan_sender, scan) = std::sync::mpsc::channel();
        let (start, end) = crate::store::layout::states();
        node.store
            .snapshot(start, end, Box::new(move |it| drop(scan_sender.send(it))));
        sender.scan_opened(&to, scan.recv().unwrap(), &mut raft, &mut node.env());
        let TaskOutput::SnapshotPage(read) = node.run_task() else {
            panic!("no page")
        };
        sender.page_read(read, &mut raft, &mut node.env());
        sender.retransmit(&mut raft, &mut node.env());
        assert_eq!(node.messages().len(), 1);

        node.now += 2 * RETRY_MS;
        sender.retransmit(&mut raft, &mut node.env());
        assert_eq!(node.messages().len(), 1);
        let index = state.applied.index;
        sender.acknowledge(&to, index + 1, 0, &mut raft, &mut node.env());
        assert!(!sender.is_idle());
        sender.acknowledge(&to, index, 0, &mut raft, &mut node.env());
        assert!(sender.is_idle());
    }
}
