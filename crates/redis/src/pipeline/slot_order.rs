//! Orders a connection's operations per hash slot.
//!
//! The requests of a pipeline run concurrently. Only operations in the same slot wait for each
//! other: a write waits for all earlier operations, and a read for earlier writes. The writes of
//! one request, such as MSET, have no order, and wait for each other only if they have the same key.

use std::collections::{BTreeMap, VecDeque};

use rkv_ring::Slot;
use smallvec::SmallVec;

use crate::replies::inbox::{Access, Ticket};

/// The running and waiting operations of one connection, by hash slot.
#[derive(Debug)]
pub(crate) struct SlotOrder<T> {
    slots: BTreeMap<Slot, SlotQueue<T>>,
}

#[derive(Debug)]
struct SlotQueue<T> {
    readers: usize,
    /// The key hashes of the running writes. They belong to one request, or to one batch; see
    /// [`SlotOrder::join`].
    writers: SmallVec<[u64; 2]>,
    /// The reply queue entry of the request that has started a write last.
    writing_request: u64,
    waiting: VecDeque<(Ticket, T)>,
}

impl<T> SlotQueue<T> {
    fn admits(&self, ticket: &Ticket) -> bool {
        match ticket.access {
            Access::Read => self.writers.is_empty(),
            Access::Write if self.writers.is_empty() => self.readers == 0,
            Access::Write => {
                self.writing_request == ticket.slot && !self.writers.contains(&ticket.key)
            }
        }
    }

    fn admit(&mut self, ticket: &Ticket) {
        match ticket.access {
            Access::Read => self.readers += 1,
            Access::Write => {
                self.writers.push(ticket.key);
                self.writing_request = ticket.slot;
            }
        }
    }

    fn release(&mut self, ticket: &Ticket) {
        if ticket.access == Access::Read {
            self.readers -= 1;
        } else if let Some(at) = self.writers.iter().position(|key| *key == ticket.key) {
            self.writers.swap_remove(at);
        }
    }
}

impl<T> SlotOrder<T> {
    pub(crate) fn new() -> SlotOrder<T> {
        SlotOrder {
            slots: BTreeMap::new(),
        }
    }

    /// Returns whether a new operation may start now. If so, call [`SlotOrder::began`] unless it
    /// completes inline. If not, pass it to [`SlotOrder::park`].
    pub(crate) fn is_free(&self, ticket: &Ticket) -> bool {
        self.slots
            .get(&ticket.hash_slot)
            .is_none_or(|queue| queue.waiting.is_empty() && queue.admits(ticket))
    }

    /// Returns whether an operation in `slot` is running or waiting.
    pub(crate) fn has_operations(&self, slot: Slot) -> bool {
        self.slots.contains_key(&slot)
    }

    /// Records that an operation is in flight.
    pub(crate) fn began(&mut self, ticket: &Ticket) {
        self.queue(ticket.hash_slot).admit(ticket);
    }

    /// Queues an operation behind the earlier ones in its slot.
    pub(crate) fn park(&mut self, ticket: Ticket, operation: T) {
        let queue = self.queue(ticket.hash_slot);
        queue.waiting.push_back((ticket, operation));
    }

    /// Records that an operation has completed. Appends the operations that this unblocks to
    /// `begin` and counts them as started.
    pub(crate) fn complete(&mut self, ticket: &Ticket, begin: &mut VecDeque<(Ticket, T)>) {
        let Some(queue) = self.slots.get_mut(&ticket.hash_slot) else {
            return;
        };
        queue.release(ticket);
        while let Some(&(next, _)) = queue.waiting.front()
            && queue.admits(&next)
        {
            queue.admit(&next);
            begin.extend(queue.waiting.pop_front());
        }
        if queue.readers == 0 && queue.writers.is_empty() {
            self.slots.remove(&ticket.hash_slot);
        }
    }

    /// Starts the next waiting write in `slot` if it `can_join` the write that is about to start.
    /// The caller executes both as one.
    pub(crate) fn join(
        &mut self,
        slot: Slot,
        can_join: impl FnOnce(&T) -> bool,
    ) -> Option<(Ticket, T)> {
        let queue = self.slots.get_mut(&slot)?;
        let (ticket, operation) = queue
            .waiting
            .pop_front_if(|(ticket, next)| ticket.access == Access::Write && can_join(next))?;
        queue.admit(&ticket);
        Some((ticket, operation))
    }

    fn queue(&mut self, slot: Slot) -> &mut SlotQueue<T> {
        self.slots.entry(slot).or_insert_with(|| SlotQueue {
            readers: 0,
            writers: SmallVec::new(),
            writing_request: 0,
            waiting: VecDeque::new(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the ticket of an operation such as `w1a3`: a write in slot 1, of the key `a`, by
    /// request 3.
    fn ticket(word: &str) -> Ticket {
        let [access, slot, key, request, ..] = *word.as_bytes() else {
            panic!("invalid operation {word}");
        };
        Ticket {
            operation: 0,
            slot: request.into(),
            part: 0,
            hash_slot: Slot(slot.into()),
            key: key.into(),
            access: match access {
                b'r' => Access::Read,
                _ => Access::Write,
            },
        }
    }

    /// Submits `operations`, then completes those in `ends` in order. Returns the operations in
    /// flight initially and after each completion.
    fn run(operations: &str, ends: &str) -> Vec<String> {
        let mut order = SlotOrder::new();
        let mut running = Vec::new();
        for word in operations.split(' ') {
            if order.is_free(&ticket(word)) {
                order.began(&ticket(word));
                running.push(word);
            } else {
                order.park(ticket(word), word);
            }
        }
        let mut seen = vec![running.join(" ")];
        for end in ends.split(' ') {
            running.remove(running.iter().position(|word| *word == end).unwrap());
            let mut begun = VecDeque::new();
            order.complete(&ticket(end), &mut begun);
            running.extend(begun.into_iter().map(|(_, word)| word));
            seen.push(running.join(" "));
        }
        assert!(order.slots.is_empty());
        seen
    }

    #[test]
    fn only_operations_in_one_slot_wait_for_each_other() {
        let operations = "w1a1 w1b2 r1c3 w2d4 r2d5";
        assert_eq!(
            run(operations, operations),
            ["w1a1 w2d4", "w2d4 w1b2", "w2d4 r1c3", "w2d4", "r2d5", ""]
        );
    }

    #[test]
    fn write_waits_for_earlier_reads_and_is_not_overtaken() {
        assert_eq!(
            run("r1a1 r1b2 w1a3 r1a4 r1b5", "r1b2 r1a1 w1a3 r1b5 r1a4"),
            ["r1a1 r1b2", "r1a1", "w1a3", "r1a4 r1b5", "r1a4", ""]
        );
    }

    #[test]
    fn writes_of_one_request_wait_only_for_the_same_key() {
        assert_eq!(
            run("w1a1 w1b1 w1a1+ w1c2 w1d2", "w1a1 w1a1+ w1b1 w1d2 w1c2"),
            ["w1a1 w1b1", "w1b1 w1a1+", "w1b1", "w1c2 w1d2", "w1c2", ""]
        );
    }
}
