//! Follows the changes of one shard.
//!
//! One poll is always in flight, and waits at the leader. A second one, which does not wait, is
//! sent when the reply to a write must not be released before its invalidations.

use std::sync::Arc;

use super::{Effect, WaitId};
use crate::request::invalidations::{Cursor, Page, Poll};

/// A reply proves that no change was missed until its poll was sent. Cached keys are kept for at
/// most this long after that moment.
pub const LEASE_MS: u64 = 2_000;
/// The pause after a failed poll.
const RETRY_MS: u64 = 200;

/// Identifies a poll in flight.
#[derive(Debug, Clone)]
pub struct PollId {
    /// The keyspace to which the poll is sent.
    pub keyspace: Arc<str>,
    pub(super) first_slot: u16,
    number: u64,
    sent_at: u64,
}

#[derive(Debug)]
pub(super) struct Feed {
    pub(super) slots: (u16, u16),
    /// The last change seen. `None` while changes may be missed.
    cursor: Option<Cursor>,
    expires_at: u64,
    retry_at: u64,
    /// The number of the poll that waits at the leader.
    long_poll: Option<u64>,
    /// The number of the other poll, and the waits that its reply ends.
    sync_poll: Option<(u64, Vec<WaitId>)>,
    /// Waits that began after that poll was sent.
    waits: Vec<WaitId>,
}

impl Feed {
    /// Returns a feed whose slots no client has cached.
    pub(super) fn new(now: u64, slots: (u16, u16), cursor: Option<Cursor>) -> Feed {
        Feed {
            slots,
            cursor,
            expires_at: now + LEASE_MS,
            retry_at: 0,
            long_poll: None,
            sync_poll: None,
            waits: Vec::new(),
        }
    }

    pub(super) fn has(&self, slot: u16) -> bool {
        (self.slots.0..self.slots.1).contains(&slot)
    }

    pub(super) fn is_established(&self) -> bool {
        self.cursor.is_some()
    }

    pub(super) fn has_expired(&self, now: u64) -> bool {
        now >= self.expires_at
    }

    /// Adds a wait for the changes so far. Returns `false` if the feed cannot report them.
    pub(super) fn add_wait(&mut self, wait: WaitId) -> bool {
        self.waits.extend(self.cursor.map(|_| wait));
        self.is_established()
    }

    pub(super) fn take_waits(&mut self) -> Vec<WaitId> {
        let (_, mut waits) = self.sync_poll.take().unwrap_or_default();
        waits.append(&mut self.waits);
        waits
    }

    /// Gives up the position and returns all waits. The caller must flush the clients' caches.
    pub(super) fn restart(&mut self, now: u64) -> Vec<WaitId> {
        (self.cursor, self.expires_at) = (None, now + LEASE_MS);
        self.take_waits()
    }

    pub(super) fn back_off(&mut self, now: u64) {
        self.retry_at = now + RETRY_MS;
    }

    /// Ends a poll and returns its waits. `None` if the poll is obsolete.
    pub(super) fn complete(&mut self, poll: &PollId) -> Option<Vec<WaitId>> {
        let long_poll = self.long_poll.take_if(|number| *number == poll.number);
        let sync_poll = self.sync_poll.take_if(|(number, _)| *number == poll.number);
        long_poll.map(|_| Vec::new()).or(sync_poll.map(|it| it.1))
    }

    /// Moves to the end of a page, and returns the index up to which its changes were already seen.
    /// `None` if there is a gap before the page.
    pub(super) fn advance(&mut self, poll: &PollId, page: &Page) -> Option<u64> {
        let cursor = self.cursor.as_mut()?;
        let seen = cursor.index;
        if page.slots != self.slots || page.to.group != cursor.group || page.from > seen {
            return None;
        }
        cursor.index = seen.max(page.to.index);
        self.expires_at = self.expires_at.max(poll.sent_at + LEASE_MS);
        Some(seen)
    }

    /// Sends the polls that are needed and not in flight.
    pub(super) fn send_polls(
        &mut self,
        now: u64,
        keyspace: &Arc<str>,
        last_number: &mut u64,
        effects: &mut Vec<Effect>,
    ) {
        let (slots, after) = (self.slots, self.cursor);
        let mut send = |waits| {
            *last_number += 1;
            let id = PollId {
                keyspace: keyspace.clone(),
                first_slot: slots.0,
                number: *last_number,
                sent_at: now,
            };
            let poll = Poll {
                slots,
                waits,
                after,
            };
            effects.push(Effect::Poll(id, poll.encode()));
            *last_number
        };
        if self.long_poll.is_none() && now >= self.retry_at {
            self.long_poll = Some(send(true));
        }
        if self.sync_poll.is_none() && !self.waits.is_empty() {
            self.sync_poll = Some((send(false), std::mem::take(&mut self.waits)));
        }
    }
}
