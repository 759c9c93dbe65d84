//! The source's side of a handoff session.
//!
//! A session starts with an empty replica at the target and ends when both replicas are equal at a
//! barrier in the source's write order. The source keeps serving throughout. It forwards each write
//! in order and acknowledges it only once the target has it too. Pages are read from the live
//! replica with a cursor. Writes made after the session began are forwarded anyway, and the target
//! merges everything, so no write is missed or overwritten.
//!
//! ```text
//! Opening -> Filling -> Marking -> Equal -> Ready
//! ```
//!
//! If the target is silent for [`SILENCE_MS`], the session is aborted. The next session compares
//! the replicas and sends only the difference. Resuming from a saved cursor would be wrong, because
//! writes between the two sessions were acknowledged without the target.

use bytes::Bytes;
use rkv_messages::items::{ItemsWriter, one_item};
use rkv_messages::message::{Message, SessionId, Totals, VnodeId};
use rkv_ring::{NodeName, RingId};
use rkv_storage::fetch::{Read, ReadAhead};
use rkv_storage::{Error, Space};

use crate::background::Activity;
use crate::cx::Cx;
use crate::effect::Effect;
use crate::fault::Fault;
use crate::ids::Ids;
use crate::repair::anti_entropy::{Exchange, ExchangeMode};
use crate::replica_store::{Contents, ReplicaStore};
use crate::transfer::budget::Urgency;
use crate::transfer::progress::{Amount, Progress};

/// How long to wait for an outstanding reply from the target before aborting the session.
pub const SILENCE_MS: u64 = 2_000;
/// The interval at which an unanswered open request or barrier is resent.
const REPEAT_MS: u64 = 300;
/// Maximum number of pages in flight.
const MAX_PAGES_IN_FLIGHT: u64 = 8;
/// Maximum entries and approximate bytes per page.
const PAGE_ENTRIES: usize = 128;
const PAGE_BYTES: usize = 256 << 10;
/// A large replica is sent in longer pages, because each costs a seek on both nodes.
const LARGE_REPLICA_ENTRIES: u64 = 4_096;
const LARGE_PAGE_ENTRIES: usize = 512;

/// The stage of a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// The open request was sent to the target.
    Opening,
    /// Pages are being sent.
    Filling,
    /// The target has all pages, and a barrier was sent.
    Marking,
    /// The replicas were equal at the barrier. The source is persisting its `Forwarding` phase.
    Equal,
    /// The phase is persisted. The target may become the owner at any moment.
    Ready,
}

/// The source's side of one session.
#[derive(Debug)]
pub struct HandoffOut {
    vnode_id: VnodeId,
    /// The target node.
    pub to: NodeName,
    /// The session's ID.
    pub session: SessionId,
    /// The attempt number of the handoff.
    pub attempt: u32,
    /// The current stage.
    pub stage: Stage,
    /// The start of the next page. `None` if all pages were sent or the session is a resumed one.
    cursor: Option<Bytes>,
    read_ahead: ReadAhead,
    /// Whether the target may keep the data of earlier sessions.
    resume: bool,
    /// Finds the entries that the target is missing, if it kept such data.
    resumed: Option<Exchange>,
    items_sent: u64,
    items_acked: u64,
    forwards_sent: u64,
    forwards_took: u64,
    /// The number of forwarded writes before the last barrier sent.
    barrier: u64,
    last_received_ms: u64,
    last_sent_ms: u64,
    progress: Progress,
}

impl HandoffOut {
    /// Creates a session in the `Opening` stage. Writes do not wait for the target until it
    /// accepts.
    pub fn new(
        vnode_id: VnodeId,
        to: NodeName,
        session: SessionId,
        attempt: u32,
        resume: bool,
        now_ms: u64,
    ) -> HandoffOut {
        HandoffOut {
            vnode_id,
            to,
            session,
            attempt,
            stage: Stage::Opening,
            cursor: None,
            read_ahead: ReadAhead::default(),
            resume,
            resumed: None,
            items_sent: 0,
            items_acked: 0,
            forwards_sent: 0,
            forwards_took: 0,
            barrier: 0,
            last_received_ms: now_ms,
            last_sent_ms: 0,
            progress: Progress::default(),
        }
    }

    /// Returns whether the target has accepted the session. From then on every write is forwarded.
    pub fn is_open(&self) -> bool {
        self.stage != Stage::Opening
    }

    /// Forwards a write and returns its sequence number. The write must not be acknowledged until
    /// the target has confirmed that number.
    pub fn forward(&mut self, key: &Bytes, value: &Bytes, effects: &mut Vec<Effect>) -> u64 {
        self.forward_items(one_item(key, value), effects)
    }

    /// Like [`forward`](Self::forward), for encoded items that the target stores atomically.
    pub(crate) fn forward_items(&mut self, body: Bytes, effects: &mut Vec<Effect>) -> u64 {
        self.forwards_sent += 1;
        let message = Message::HandoffForward {
            copy: self.vnode_id,
            session: self.session,
            seq: self.forwards_sent,
            body,
        };
        effects.push(Effect::send(self.to.clone(), message));
        self.forwards_sent
    }

    /// Returns the number of writes forwarded.
    pub fn forwards_sent(&self) -> u64 {
        self.forwards_sent
    }

    /// Returns the number of forwarded writes that the target has confirmed.
    pub fn forwards_took(&self) -> u64 {
        self.forwards_took
    }

    /// Handles the target's acceptance. `kept` describes the data that it kept, if any. In-flight
    /// writes are forwarded immediately, because a page read before they complete could miss them.
    pub fn opened(
        &mut self,
        cx: &Cx<'_>,
        kept: Option<Totals>,
        replica: &ReplicaStore,
        effects: &mut Vec<Effect>,
    ) {
        self.last_received_ms = cx.now_ms;
        if self.stage != Stage::Opening {
            return;
        }
        self.stage = Stage::Filling;
        self.progress.begin(cx.now_ms);
        match kept {
            Some(kept) => {
                self.progress.begin_behind(cx.now_ms, kept.into());
                if cx.settings.fault.active() != Fault::ResumeByCursorAlone {
                    let to = self.to.clone();
                    self.resumed = Some(Exchange::new(
                        self.vnode_id,
                        to,
                        ExchangeMode::Resume,
                        replica,
                    ));
                }
            }
            None => self.cursor = Some(replica.range(Space::Data).0),
        }
        for (key, value) in replica.in_flight_puts(Space::Data) {
            self.forward(&key, &value, effects);
        }
    }

    /// Returns the exchange that compares with the data of an earlier session, if any.
    pub fn resumed_mut(&mut self) -> Option<&mut Exchange> {
        self.resumed.as_mut()
    }

    /// Records that a message from the target arrived.
    pub fn note_heard(&mut self, now_ms: u64) {
        self.last_received_ms = now_ms;
    }

    /// Records that the target has stored all pages and forwarded writes up to these numbers.
    pub fn took(&mut self, now_ms: u64, items: u64, forwards: u64) {
        self.last_received_ms = now_ms;
        self.items_acked = self.items_acked.max(items.min(self.items_sent));
        self.forwards_took = self.forwards_took.max(forwards.min(self.forwards_sent));
    }

    /// Handles the target's reply to a barrier. Returns `true` the first time that the replicas are
    /// equal. Fails if they differ.
    pub fn barrier_checked(
        &mut self,
        now_ms: u64,
        forwards: u64,
        equal: bool,
    ) -> Result<bool, String> {
        self.last_received_ms = now_ms;
        if self.stage != Stage::Marking || forwards > self.barrier {
            return Ok(false);
        }
        if !equal {
            return Err("the replicas differ after the transfer".to_owned());
        }
        self.stage = Stage::Equal;
        Ok(true)
    }

    /// Sends the page or the barrier that is due. Fails if the store cannot be read.
    pub fn pump(
        &mut self,
        cx: &Cx<'_>,
        contents: Contents<'_>,
        ids: &mut Ids,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Error> {
        let replica = contents.holding;
        match self.stage {
            Stage::Opening => {}
            Stage::Filling => {
                while self.may_send_page(cx) {
                    if !self.send_next_range(cx, replica, effects)? {
                        break;
                    }
                }
                while self.may_send_page(cx) {
                    if !self.send_missing(cx, contents, ids, effects)? {
                        break;
                    }
                }
                if self.has_sent_all()
                    && self.items_acked == self.items_sent
                    && replica.is_counted()
                {
                    self.stage = Stage::Marking;
                    self.send_barrier(cx.now_ms, replica, effects);
                }
            }
            Stage::Marking => {
                if cx.now_ms.saturating_sub(self.last_sent_ms) >= REPEAT_MS && replica.is_counted()
                {
                    self.send_barrier(cx.now_ms, replica, effects);
                }
            }
            Stage::Equal | Stage::Ready => {}
        }
        Ok(())
    }

    fn may_send_page(&self, cx: &Cx<'_>) -> bool {
        self.items_sent - self.items_acked < MAX_PAGES_IN_FLIGHT
            && !cx.is_paused()
            && cx.budget.allows(Urgency::Move, cx.now_ms)
    }

    fn has_sent_all(&self) -> bool {
        let resumed = self.resumed.as_ref();
        self.cursor.is_none() && resumed.is_none_or(|c| c.is_done() && !c.has_lacking())
    }

    /// Sends a page of the entries that the target is missing, or continues searching for them.
    /// Returns whether there may be another page.
    fn send_missing(
        &mut self,
        cx: &Cx<'_>,
        contents: Contents<'_>,
        ids: &mut Ids,
        effects: &mut Vec<Effect>,
    ) -> Result<bool, Error> {
        let Some(resumed) = self.resumed.as_mut() else {
            return Ok(false);
        };
        if !resumed.has_lacking() {
            resumed.pump(cx, contents, ids, effects)?;
        }
        let max_entries = contents.holding.page_entries(PAGE_ENTRIES);
        let lookups = || resumed.lookups_of_lacking(max_entries);
        if !resumed.has_lacking() || !cx.may_read(Activity::Handoff, &mut self.read_ahead, lookups)
        {
            return Ok(false);
        }
        let max_bytes = cx.budget.message_bytes(PAGE_BYTES);
        let (mut entries, mut bytes) = (Vec::new(), 0);
        while entries.len() < max_entries && bytes < max_bytes {
            let Some(key) = resumed.next_lacking() else {
                break;
            };
            if let Some(value) = contents.holding.get(cx.store, &key)? {
                bytes += key.len() + value.len();
                entries.push((key, value));
            }
        }
        if !entries.is_empty() {
            self.send_page(cx, &entries, effects);
        }
        Ok(true)
    }

    /// Sends the page at the cursor. Returns whether there may be another page.
    fn send_next_range(
        &mut self,
        cx: &Cx<'_>,
        replica: &ReplicaStore,
        effects: &mut Vec<Effect>,
    ) -> Result<bool, Error> {
        let Some(cursor) = &self.cursor else {
            return Ok(false);
        };
        let end = replica.range(Space::Data).1;
        let bytes = cx.budget.message_bytes(PAGE_BYTES);
        let entries = replica.page_entries(match replica.totals().entries {
            ..LARGE_REPLICA_ENTRIES => PAGE_ENTRIES,
            _ => LARGE_PAGE_ENTRIES,
        });
        let read = || vec![Read::page(cursor, &end, entries, bytes)];
        if !cx.may_read(Activity::Handoff, &mut self.read_ahead, read) {
            return Ok(false);
        }
        let page = replica.page_step(cx.store, cursor..&end, entries, bytes)?;
        if !page.entries.is_empty() {
            self.send_page(cx, &page.entries, effects);
        }
        self.cursor = page.next;
        Ok(true)
    }

    fn send_page(&mut self, cx: &Cx<'_>, entries: &[(Bytes, Bytes)], effects: &mut Vec<Effect>) {
        let mut items = ItemsWriter::new();
        let mut sent = Amount::default();
        for (key, value) in entries {
            items.push(key, value);
            sent += Amount::one(key, value);
        }
        cx.spend(Urgency::Move, items.bytes());
        self.items_sent += 1;
        self.progress.add(cx.now_ms, sent);
        let message = Message::HandoffItems {
            copy: self.vnode_id,
            session: self.session,
            seq: self.items_sent,
            body: items.finish(),
        };
        effects.push(Effect::send(self.to.clone(), message));
    }

    fn send_barrier(&mut self, now_ms: u64, replica: &ReplicaStore, effects: &mut Vec<Effect>) {
        self.last_sent_ms = now_ms;
        self.barrier = self.forwards_sent;
        let message = Message::HandoffMark {
            copy: self.vnode_id,
            session: self.session,
            items: self.items_sent,
            forwards: self.forwards_sent,
            totals: replica.totals(),
        };
        effects.push(Effect::send(self.to.clone(), message));
    }

    /// Sends or resends the open request, if it is due. `reaped` is the highest timestamp of a
    /// tombstone that the source has reaped.
    pub fn ask(&mut self, now_ms: u64, (ring, reaped): (RingId, u64), effects: &mut Vec<Effect>) {
        if self.stage == Stage::Opening && now_ms.saturating_sub(self.last_sent_ms) >= REPEAT_MS {
            self.last_sent_ms = now_ms;
            let message = Message::HandoffOpen {
                copy: self.vnode_id,
                session: self.session,
                ring,
                attempt: self.attempt,
                resume: self.resume,
                reaped,
            };
            effects.push(Effect::send(self.to.clone(), message));
        }
    }

    /// Returns the amount sent and the rate in entries per second, for status reports. Once all
    /// pages are sent, the amount equals `totals`, which includes forwarded writes.
    pub fn progress(&self, totals: Totals, now_ms: u64) -> (Amount, u64) {
        let done = match self.stage {
            Stage::Opening | Stage::Filling => self.progress.done(),
            Stage::Marking | Stage::Equal | Stage::Ready => totals.into(),
        };
        (done, self.progress.entries_per_s(now_ms))
    }

    /// Returns whether an outstanding reply from the target has timed out.
    pub fn is_silent(&self, now_ms: u64) -> bool {
        !self.was_quiet() && now_ms.saturating_sub(self.last_received_ms) >= SILENCE_MS
    }

    /// Returns whether no reply is outstanding, so that the timeout should restart.
    pub fn was_quiet(&self) -> bool {
        self.stage != Stage::Opening
            && self.stage != Stage::Marking
            && !self.resumed.as_ref().is_some_and(Exchange::waits)
            && self.items_acked == self.items_sent
            && self.forwards_took == self.forwards_sent
    }

    /// Restarts the timeout.
    pub fn note_quiet(&mut self, now_ms: u64) {
        self.last_received_ms = now_ms;
    }
}
