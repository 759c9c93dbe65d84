//! Orders a connection's operations per key.
//!
//! The requests of a pipeline run concurrently. Only operations on the same key wait for each
//! other: a write waits for all earlier operations, and a read for earlier writes. Keys are
//! compared by hash, so a collision causes needless waiting, but only within one connection.

use std::collections::{BTreeMap, VecDeque};

use crate::replies::inbox::Access;

/// The running and waiting operations of one connection, by key hash.
#[derive(Debug)]
pub(crate) struct KeyOrder<T> {
    keys: BTreeMap<u64, KeyQueue<T>>,
}

#[derive(Debug)]
struct KeyQueue<T> {
    readers: usize,
    /// More than one only for a batch; see [`KeyOrder::join`].
    writers: usize,
    waiting: VecDeque<(Access, T)>,
}

impl<T> KeyQueue<T> {
    fn admits(&self, access: Access) -> bool {
        self.writers == 0 && (access == Access::Read || self.readers == 0)
    }

    fn admit(&mut self, access: Access) {
        match access {
            Access::Read => self.readers += 1,
            Access::Write => self.writers += 1,
        }
    }
}

impl<T> KeyOrder<T> {
    pub(crate) fn new() -> KeyOrder<T> {
        KeyOrder {
            keys: BTreeMap::new(),
        }
    }

    /// Returns whether a new operation on `key` may start now. If so, call [`KeyOrder::began`]
    /// unless it completes inline. If not, pass it to [`KeyOrder::park`].
    pub(crate) fn is_free(&self, key: u64, access: Access) -> bool {
        self.keys
            .get(&key)
            .is_none_or(|queue| queue.waiting.is_empty() && queue.admits(access))
    }

    /// Records that an operation on `key` is in flight.
    pub(crate) fn began(&mut self, key: u64, access: Access) {
        self.queue(key).admit(access);
    }

    /// Queues an operation behind the earlier ones on `key`.
    pub(crate) fn park(&mut self, key: u64, access: Access, operation: T) {
        self.queue(key).waiting.push_back((access, operation));
    }

    /// Records that an operation on `key` has completed. Appends the operations that this unblocks
    /// to `begin` and counts them as started.
    pub(crate) fn complete(&mut self, key: u64, access: Access, begin: &mut Vec<T>) {
        let Some(queue) = self.keys.get_mut(&key) else {
            return;
        };
        match access {
            Access::Read => queue.readers -= 1,
            Access::Write => queue.writers -= 1,
        }
        while let Some((access, _)) = queue.waiting.front()
            && queue.admits(*access)
        {
            if let Some((access, operation)) = queue.waiting.pop_front() {
                queue.admit(access);
                begin.push(operation);
            }
        }
        if queue.readers == 0 && queue.writers == 0 {
            self.keys.remove(&key);
        }
    }

    /// Starts the next waiting write on `key` if it `can_join` the write that is about to start.
    /// The caller executes both as one.
    pub(crate) fn join(&mut self, key: u64, can_join: impl FnOnce(&T) -> bool) -> Option<T> {
        let queue = self.keys.get_mut(&key)?;
        let (access, next) = queue.waiting.front()?;
        if *access != Access::Write || !can_join(next) {
            return None;
        }
        queue.writers += 1;
        queue.waiting.pop_front().map(|(_, operation)| operation)
    }

    fn queue(&mut self, key: u64) -> &mut KeyQueue<T> {
        self.keys.entry(key).or_insert_with(|| KeyQueue {
            readers: 0,
            writers: 0,
            waiting: VecDeque::new(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Submits operations such as `r1` (read key 1) or `w2`, then completes those in `ends` in
    /// order. Returns the operations in flight initially and after each completion.
    fn run(operations: &str, ends: &[&'static str]) -> Vec<String> {
        let parse = |word: &str| {
            let access = match word.as_bytes()[0] {
                b'r' => Access::Read,
                _ => Access::Write,
            };
            (access, u64::from(word.as_bytes()[1] - b'0'))
        };
        let mut order = KeyOrder::new();
        let mut running: Vec<String> = Vec::new();
        for word in operations.split(' ') {
            let (access, key) = parse(word);
            if order.is_free(key, access) {
                order.began(key, access);
                running.push(word.to_owned());
            } else {
                order.park(key, access, word.to_owned());
            }
        }
        let mut seen = vec![running.join(" ")];
        for end in ends {
            let (access, key) = parse(end);
            let at = running.iter().position(|word| word.starts_with(end));
            running.remove(at.unwrap());
            order.complete(key, access, &mut running);
            seen.push(running.join(" "));
        }
        if running.is_empty() {
            assert!(order.keys.is_empty());
        }
        seen
    }

    #[test]
    fn only_operations_on_one_key_wait_for_each_other() {
        assert_eq!(
            run("w1a w1b r1c w2d r2e", &["w1a", "w1b", "r1c", "w2d", "r2e"]),
            ["w1a w2d", "w2d w1b", "w2d r1c", "w2d", "r2e", ""]
        );
        // A write waits for earlier reads, and later reads do not overtake it.
        assert_eq!(
            run("r1a r1b w1c r1d r1e", &["r1b", "r1a", "w1c", "r1e", "r1d"]),
            ["r1a r1b", "r1a", "w1c", "r1d r1e", "r1d", ""]
        );
    }
}
