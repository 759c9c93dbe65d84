//! Finishes the counts that replicas began when they were opened.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use rkv_messages::message::VnodeId;
use rkv_storage::Error;

use super::Host;
use super::mailbox::Mailbox;

/// The time for which one tick counts, and the most steps that it takes.
const TICK_BUDGET_US: u64 = 10_000;
const MAX_TICK_STEPS: usize = 32;

/// The steps that a replica is charged while its entries are being fetched. Only a few replicas
/// then fetch at once, so that their pages stay cached until they are counted.
const FETCH_STEPS: usize = 8;

/// The delay after a failed step.
const RETRY_DELAY_MS: u64 = 1_000;

/// The earliest time of the next step of each replica whose last step failed.
#[derive(Debug, Default)]
pub(super) struct CountRetries(Mutex<BTreeMap<VnodeId, u64>>);

impl CountRetries {
    fn is_due(&self, vnode_id: VnodeId, now_ms: u64) -> bool {
        let mut retries = self.0.lock();
        retries.retain(|_, at_ms| *at_ms > now_ms);
        !retries.contains_key(&vnode_id)
    }

    fn defer(&self, vnode_id: VnodeId, now_ms: u64) {
        self.0.lock().insert(vnode_id, now_ms + RETRY_DELAY_MS);
    }
}

/// The state of a count after a step.
enum CountState {
    Advanced,
    Fetching,
    Finished,
}

impl Host {
    /// Counts replicas, one after another, for one tick's budget.
    pub(super) fn advance_counts(&self) {
        let (mut steps, mut began_us) = (0, None);
        for (vnode_id, mailbox) in self.uncounted() {
            let now_ms = self.env.now_ms();
            while self.count_retries.is_due(vnode_id, now_ms) {
                let now_us = self.env.now_us();
                let spent_us = now_us.saturating_sub(*began_us.get_or_insert(now_us));
                if steps >= MAX_TICK_STEPS || spent_us >= TICK_BUDGET_US {
                    return;
                }
                steps += 1;
                match self.count_step(mailbox) {
                    Ok(CountState::Finished) => break,
                    Ok(CountState::Advanced) => {}
                    Ok(CountState::Fetching) => {
                        steps += FETCH_STEPS;
                        break;
                    }
                    Err(error) => {
                        self.count_retries.defer(vnode_id, now_ms);
                        self.warn(format!("failed to count a replica; will retry: {error}"));
                    }
                }
            }
        }
    }

    /// Returns whether every replica has been counted since it was opened. Until then, the key
    /// counts in [`Host::report`] are too low.
    pub fn is_counted(&self) -> bool {
        self.uncounted().next().is_none()
    }

    fn uncounted(&self) -> impl Iterator<Item = (VnodeId, &Mailbox)> {
        let vnode_ids = self.active_replicas().into_iter();
        let mailboxes = vnode_ids.filter_map(|vnode_id| Some((vnode_id, self.mailbox(vnode_id)?)));
        mailboxes.filter(|(_, mailbox)| !self.look(mailbox, |actor| actor.replica().is_counted()))
    }

    /// Takes one step.
    fn count_step(&self, mailbox: &Mailbox) -> Result<CountState, Error> {
        let result = mailbox.actor.lock().count_step(&*self.store);
        // Also handles the events that were queued in the meantime.
        let is_counted = self.look(mailbox, |actor| actor.replica().is_counted());
        Ok(match result? {
            _ if is_counted => CountState::Finished,
            true => CountState::Advanced,
            false => CountState::Fetching,
        })
    }
}
