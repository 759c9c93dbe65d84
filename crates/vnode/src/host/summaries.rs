//! Stores the summaries of the key-value replicas at shutdown, and verifies them during a scrub.

use std::sync::atomic::Ordering;

use rkv_storage::{Batch, Error};

use super::Host;
use crate::actor::Actor;
use crate::replica_store::{AuditStep, LargeSizes};

/// The bytes that one tick of an audit reads, and the most steps that it takes.
const TICK_BYTES: usize = 256 << 10;
const MAX_TICK_STEPS: usize = 4;

impl Host {
    /// Ends all work of the replicas, and writes their summaries. The store must be closed next.
    /// After an error, the next boot counts the entries instead.
    #[doc(hidden)]
    pub fn close(&self) -> Result<(), Error> {
        // A replica with a write in flight would get no summary.
        self.store.apply(&Batch::default())?;
        // A step checks this under its actor's lock, so none follows the summary.
        self.is_closed.store(true, Ordering::Relaxed);
        let records = self
            .mailboxes()
            .filter_map(|mailbox| mailbox.actor.lock().summarised_record());
        let mut batch = Batch::default();
        records.for_each(|(key, record)| batch.put(key, record));
        let is_intact = !self.is_broken()
            && !self.renumbers()
            && self.store.stats().damaged == 0
            && self.store.losses().is_none_or(|losses| losses.is_empty());
        match is_intact && !self.store.is_volatile() && self.store.refusal().is_none() {
            true => self.store.apply(&batch),
            false => Ok(()),
        }
    }

    /// Returns whether the replicas may take no more steps.
    #[inline]
    pub(super) fn has_ended(&self) -> bool {
        self.is_broken() || self.is_closed.load(Ordering::Relaxed)
    }

    /// Starts to compare the totals that stem from summaries with the entries, in the background.
    #[doc(hidden)]
    pub fn verify_summaries(&self) {
        self.audited_replica.lock().get_or_insert(0);
    }

    /// Audits the replicas one after another, for one tick's budget.
    pub(super) fn advance_audit(&self) {
        let Some(mut position) = *self.audited_replica.lock() else {
            return;
        };
        let mut mailboxes = self.mailboxes().skip(position).peekable();
        let (mut steps, mut bytes) = (0, 0);
        while steps < MAX_TICK_STEPS
            && bytes < TICK_BYTES
            && let Some(mailbox) = mailboxes.peek()
        {
            let step = mailbox.actor.lock().audit_step(&*self.store);
            let partition = self.look(mailbox, Actor::id).partition;
            match step {
                Ok(AuditStep::Read(read_bytes)) => (steps, bytes) = (steps + 1, bytes + read_bytes),
                Ok(AuditStep::Idle) => {
                    mailboxes.next();
                    position += 1;
                }
                Ok(AuditStep::Mismatch) => self.warn(format!(
                    "the stored totals of partition {partition} differ from its entries; counting them again"
                )),
                Err(error) => {
                    self.warn(format!("failed to verify the totals of partition {partition}: {error}"));
                    mailboxes.next();
                    position += 1;
                }
            }
        }
        *self.audited_replica.lock() = mailboxes.peek().map(|_| position);
    }

    /// Has replicas of any size keep summaries and due keys, for tests and the simulator.
    #[doc(hidden)]
    pub fn treat_replicas_as_large(&self) {
        for mailbox in self.mailboxes() {
            mailbox.actor.lock().replica_mut().sizes = LargeSizes::ANY;
        }
    }
}
