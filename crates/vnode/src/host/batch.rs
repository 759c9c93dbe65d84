//! Executes the puts and gets of a coordinator's batch.
//!
//! Each command runs inline if its replica is idle, and like a single message otherwise. The reads
//! share one reply. The puts share one job of the store, which persists them, and one reply.
//!
//! **Invariant:** nothing confirms an inline write before it is persisted. The batch's own reply
//! waits for its job. Before a replica handles any other event, it counts such writes as in flight.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use rkv_messages::message::{Answer, Message, RequestId, Role, ServiceId, VnodeId};
use rkv_messages::packed::{Answers, AnswersWriter, Commands, PackedCommand};
use rkv_ring::{NodeName, Slot};
use rkv_storage::steps::{Step, StepKind};
use rkv_storage::{Error, defer_wakeup};
use smallvec::SmallVec;

use super::cold_reads::is_cold;
use super::mailbox::{Fence, Persistence};
use super::{Host, Route};
use crate::actor::{Actor, Event, PendingCommit};
use crate::fault::Fault;

/// The number of keys whose entries are prefetched together.
const PREFETCH_KEYS: usize = 32;

/// The puts of a batch that were executed inline.
struct InlinePuts {
    commit: Arc<PendingCommit>,
    replies: AnswersWriter,
    slots: SmallVec<[Slot; 16]>,
    /// Set once the store has declined a write. Each further attempt could wait for its lock.
    is_store_busy: bool,
}

/// Converts a page that has the whole range into a reply that can be packed.
#[inline]
fn as_packed(reply: (Answer, Bytes)) -> (Answer, Bytes) {
    match reply {
        (Answer::Keys { next: None, .. }, items) if items.is_empty() => (Answer::NotFound, items),
        (Answer::Keys { next: None, .. }, items) => (Answer::Found, items),
        other => other,
    }
}

impl Host {
    /// Executes the commands of the node `from`, or of this node if it is `None`.
    pub(crate) fn execute_batch(&self, from: Option<&NodeName>, commands: &Commands) {
        let _step = Step::begin(StepKind::Batch, None);
        let (view, wall_ms, service) = (self.view(), self.wall_ms(), commands.service);
        let items: SmallVec<[_; 4]> = commands.iter().collect();
        let (mut reads, mut puts) = (AnswersWriter::default(), None);
        let fetcher = self.store.fetcher();
        let inline = |item: &PackedCommand<'_>, persistence: Persistence<'_>| {
            let partition = view.ring().partition_of(item.slot);
            let mailbox = self.mailbox_in(&view, VnodeId { service, partition })?;
            let fence = Fence {
                ring: commands.ring,
                role: Role::Owner,
            };
            let (command, body) = commands.unpack(item);
            if fetcher.is_some_and(|fetcher| is_cold(fetcher, &command)) {
                return None;
            }
            self.execute_inline(mailbox, fence, command, body, persistence, || wall_ms)
                // The attempt may have held the actor, and a fenced command does not return to it.
                .inspect_err(|_| self.serve_queued(mailbox))
                .ok()
        };
        let chunks = items.chunks(PREFETCH_KEYS);
        for item in chunks.inspect(|chunk| self.prefetch(chunk)).flatten() {
            if item.is_read() {
                match inline(item, Persistence::None).map(as_packed) {
                    Some((outcome, body)) if reads.push(item.id, &outcome, &body, items.len()) => {}
                    Some((outcome, body)) => self.reply(from, item.id, outcome, body),
                    None => self.execute_single(from, commands, item),
                }
                continue;
            }
            let puts = puts.get_or_insert_with(|| self.begin_puts());
            let reply = match self.fault() {
                Fault::BatchStoresFirstPutOnly if !puts.slots.is_empty() => {
                    Some((Answer::Stored, Bytes::new()))
                }
                _ if puts.is_store_busy => None,
                _ => inline(item, Persistence::Batch(&puts.commit)),
            };
            puts.is_store_busy |= matches!(reply, Some((Answer::Busy, _)));
            match reply {
                Some((Answer::Stored, _)) => {
                    puts.replies
                        .push(item.id, &Answer::Stored, &[], items.len());
                    puts.slots.push(item.slot);
                }
                Some((Answer::Busy, _)) | None => self.execute_single(from, commands, item),
                Some((outcome, body)) => self.reply(from, item.id, outcome, body),
            }
        }
        if let Some(puts) = puts {
            self.commit_puts(from, service, puts);
        }
        if let Some(answers) = reads.finish() {
            self.reply_batch(from, answers);
        }
    }

    fn prefetch(&self, items: &[PackedCommand<'_>]) {
        if items.len() > 1 {
            let keys: SmallVec<[_; PREFETCH_KEYS]> = items.iter().map(|it| it.key).collect();
            self.store.expect(&keys);
        }
    }

    fn execute_single(&self, from: Option<&NodeName>, all: &Commands, item: &PackedCommand<'_>) {
        let route = Route {
            id: item.id,
            service: all.service,
            slot: item.slot,
            ring: all.ring,
            role: Role::Owner,
            within_ms: item.within_ms,
        };
        let (command, body) = all.unpack(item);
        if let Some(from) = from {
            self.remote_command(from, route, command, body);
        } else if let Some((outcome, body)) = self.ask_here(route, command, body) {
            self.reply(None, item.id, outcome, body);
        }
    }

    fn begin_puts(&self) -> InlinePuts {
        InlinePuts {
            commit: Arc::new(PendingCommit {
                generation: self.store.life(),
                is_done: AtomicBool::new(self.store.is_volatile()),
            }),
            replies: AnswersWriter::default(),
            slots: SmallVec::new(),
            is_store_busy: false,
        }
    }

    /// Persists the puts and then replies. The writer thread does that, so that a stalled disk
    /// does not block this one.
    fn commit_puts(&self, to: Option<&NodeName>, service: ServiceId, puts: InlinePuts) {
        let Some(answers) = puts.replies.finish() else {
            return;
        };
        if self.store.is_volatile() {
            return self.reply_batch(to, answers);
        }
        self.record_write();
        let (host, to, generation) = (self.this.clone(), to.cloned(), puts.commit.generation);
        let (commit, slots) = (puts.commit, puts.slots);
        let done = Box::new(move |result: Result<(), Error>| {
            let Some(host) = host.upgrade() else {
                return;
            };
            let Err(error) = result else {
                commit.is_done.store(true, Ordering::Release);
                return host.reply_batch(to.as_ref(), answers);
            };
            host.fail_inline_writes(service, &slots, &error);
            commit.is_done.store(true, Ordering::Release);
            let failed = Answer::Failed {
                text: error.to_string(),
                maybe_applied: true,
            };
            for (id, _, body) in answers.iter() {
                host.reply(to.as_ref(), id, failed.clone(), body);
            }
        });
        if let Some(wakeup) = defer_wakeup(|| self.store.land(generation, done)) {
            self.env.wake_writer_soon(wakeup);
        }
    }

    /// Reports a failed write to the replica of each slot.
    fn fail_inline_writes(&self, service: ServiceId, slots: &[Slot], error: &Error) {
        let view = self.view();
        let mut partitions = Vec::from_iter(slots.iter().map(|it| view.ring().partition_of(*it)));
        partitions.sort_unstable();
        partitions.dedup();
        let mut outbox = super::Outbox::default();
        for partition in partitions {
            if let Some(mailbox) = self.mailbox_in(&view, VnodeId { service, partition }) {
                let token = mailbox.actor.lock().replica_mut().begin_commit();
                let result = Err(error.clone());
                self.deliver(mailbox, Event::Landed { token, result }, &mut outbox);
            }
        }
        self.dispatch(outbox);
    }

    /// Turns the replica's unpersisted inline writes, if any, into an ordinary in-flight write.
    pub(super) fn track_inline_writes(&self, actor: &mut Actor) {
        if let Some(commit) = actor.host_state().pending_commit.take()
            && !commit.is_done.load(Ordering::Acquire)
        {
            let done = self.when_landed(actor.id(), actor.replica_mut().begin_commit());
            self.store.land(commit.generation, done);
        }
    }

    pub(super) fn reply(&self, to: Option<&NodeName>, id: RequestId, outcome: Answer, body: Bytes) {
        match to {
            Some(to) => self.reply_remote(to, id, outcome, body),
            None => self.events().answered(id, self.view().me(), outcome, body),
        }
    }

    fn reply_batch(&self, to: Option<&NodeName>, answers: Answers) {
        match to {
            Some(to) => self.env.send(to, Message::Answers(answers)),
            None => self.events().answered_batch(self.view().me(), &answers),
        }
    }
}
