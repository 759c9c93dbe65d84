//! Sends a replica's messages, and deletes those that are delivered.
//!
//! **Invariant:** a message is deleted only after a majority of the receiver's owners has its
//! receipt, or by an operator.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::Turn;
use super::scheduled::{load, retry};
use crate::effect::is_writing;
use crate::fault::Fault;
use crate::replica_store::schedule::QueueId;
use crate::service::backlog::MAX_RUNNING_MESSAGES;
use crate::service::scheduled::{Delivery, Destination};
use crate::service::transaction::tombstone_of;

/// Maximum number of messages that one step reads.
const MAX_MESSAGES_PER_STEP: usize = 64;

/// The executor's side of the delivery of messages.
#[derive(Default)]
pub(super) struct Dispatcher {
    /// The store keys of the messages that were delivered, and have yet to be deleted.
    delivered: Vec<Bytes>,
}

impl Dispatcher {
    /// Marks messages that may be sent as running, and returns them. The destinations take turns.
    pub(super) fn next_messages(&mut self, turn: &mut Turn<'_>) -> Vec<Delivery> {
        let mut destinations = turn
            .writer
            .entries
            .schedule
            .due_destinations(turn.cx.timer_clock());
        let mut deliveries = Vec::new();
        while !destinations.is_empty() && deliveries.len() < MAX_MESSAGES_PER_STEP {
            destinations.retain(|destination| {
                let has_room = deliveries.len() < MAX_MESSAGES_PER_STEP;
                let delivery = has_room.then(|| next_message(turn, *destination)).flatten();
                delivery.map(|delivery| deliveries.push(delivery)).is_some()
            });
        }
        deliveries
    }

    pub(super) fn record_delivered(&mut self, key: Bytes) {
        self.delivered.push(key);
    }

    pub(super) fn has_delivered(&self) -> bool {
        !self.delivered.is_empty()
    }

    /// Removes the delivered messages if it is time to delete them in one batch.
    pub(super) fn take_delivered(&mut self, turn: &Turn<'_>, is_tick: bool) -> Option<Delivered> {
        let min_messages = if is_tick { 1 } else { MAX_RUNNING_MESSAGES / 2 };
        let is_due = self.delivered.len() >= min_messages && !is_writing(turn.effects);
        is_due.then(|| Delivered(std::mem::take(&mut self.delivered)))
    }
}

fn next_message(turn: &mut Turn<'_>, destination: Destination) -> Option<Delivery> {
    let (cx, clock, queue) = (
        turn.cx,
        turn.cx.timer_clock(),
        QueueId::Messages(destination),
    );
    let schedule = &mut turn.writer.entries.schedule;
    let due = schedule.peek_due(queue, clock)?;
    let is_blocked = cx.settings.fault.active() == Fault::MessagesShareOneWindow
        && cx.services.memory.has_messages_to_other_than(destination);
    if due.running >= MAX_RUNNING_MESSAGES || is_blocked {
        return None;
    }
    let permit = (cx.services.memory).take_window(destination, due.bytes, due.running == 0)?;
    let store_key = schedule.take_due(queue, clock)?;
    let (message, revision) = load(turn, &store_key)?;
    Some(Delivery {
        store_key,
        message,
        revision,
        permit: Arc::new(permit),
    })
}

/// The store keys of messages to delete. No output waits for that: if the deletion is lost, they are
/// sent again, and their receivers ignore them.
pub(super) struct Delivered(Vec<Bytes>);

impl Delivered {
    pub(super) fn tombstones(&self, turn: &Turn<'_>) -> BTreeMap<Bytes, Bytes> {
        let cx = turn.cx;
        let tombstone = |key: &Bytes| {
            let entry = turn.writer.entries.get(cx.store, key).ok()??;
            Some((key.clone(), tombstone_of(&entry, cx.view.me(), cx.wall_ms)))
        };
        self.0.iter().filter_map(tombstone).collect()
    }

    /// Has the messages sent again whose tombstones were not written.
    pub(super) fn retry_remaining(self, turn: &mut Turn<'_>) {
        for key in &self.0 {
            retry(turn, key, "it was delivered, but cannot be deleted");
        }
    }
}
