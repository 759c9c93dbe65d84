//! Stores the summaries of the key-value replicas at shutdown, and verifies them during a scrub.

use std::sync::atomic::Ordering;

use rkv_storage::{Batch, Error};

use super::Host;
use crate::replica_store::LargeSizes;

impl Host {
    /// Ends all work of the replicas, and writes their summaries. The store must be closed next.
    /// After an error, the next boot counts the entries instead.
    #[doc(hidden)]
    pub fn close(&self) -> Result<(), Error> {
        if let Err(error) = self.service_resources.aborts.close() {
            self.warn(format!("failed to close the abort journal: {error}"));
        }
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
        for mailbox in self.mailboxes() {
            let mut actor = mailbox.actor.lock();
            actor.replica_mut().request_audit();
            self.update_active(mailbox, &actor);
            drop(actor);
            self.serve_queued(mailbox);
        }
    }

    /// Has replicas of any size keep summaries and due keys, for tests and the simulator.
    #[doc(hidden)]
    pub fn treat_replicas_as_large(&self) {
        for mailbox in self.mailboxes() {
            mailbox.actor.lock().replica_mut().sizes = LargeSizes::ANY;
        }
    }

    /// Shrinks the pages of all background work, so that the simulator's replicas have several.
    #[doc(hidden)]
    pub fn limit_pages(&self, entries: usize) {
        for mailbox in self.mailboxes() {
            mailbox.actor.lock().replica_mut().sizes.page_entries = entries;
        }
    }
}
