//! Chooses the objects that a node reads, because it cannot read a whole backup for each status.
//!
//! Listings reveal every missing object. Corruption takes a read, so those objects come first that
//! have been modified or that the node has not read yet.

use std::cmp::Reverse;
use std::collections::HashMap;

use parking_lot::Mutex;

use super::verifier::Listed;
use crate::host::Host;

/// The time after which an object counts as unread again.
const MAX_AGE_MS: u64 = 86_400_000;

/// The times at which a node has found objects intact, by their fingerprints.
#[derive(Default)]
pub(crate) struct ReadLog(Mutex<HashMap<u64, u64>>);

/// The limits of one inspection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Budget {
    pub(crate) objects: usize,
    pub(crate) bytes: u64,
    /// The end of all reads, on the host's monotonic clock.
    pub(crate) deadline_ms: Option<u64>,
    /// Whether the remainder is spent on objects that have been read before.
    pub(crate) rereads: bool,
}

/// The reads that remain for one inspection. Without a budget, it includes every object.
pub(crate) struct Sample<'a>(Option<(Budget, &'a ReadLog, &'a dyn Host)>);

impl<'a> Sample<'a> {
    pub(crate) fn all() -> Sample<'a> {
        Sample(None)
    }

    pub(crate) fn within(budget: Budget, log: &'a ReadLog, host: &'a dyn Host) -> Sample<'a> {
        let now_ms = host.now_ms();
        log.0.lock().retain(|_, at_ms| now_ms < *at_ms + MAX_AGE_MS);
        Sample(Some((budget, log, host)))
    }

    pub(super) fn is_all(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the objects to read, given in the order of their upload.
    pub(super) fn choose<'o>(&mut self, objects: Vec<&'o Listed>) -> Vec<&'o Listed> {
        let Some((budget, log, _)) = &mut self.0 else {
            return objects;
        };
        let (log, mut ranked) = (log.0.lock(), Vec::new());
        for (index, object) in objects.iter().enumerate() {
            let (read_ms, modified) = (log.get(&object.fingerprint()), object.stamp.modified_us);
            let is_in_order = objects
                .get(index + 1)
                .is_some_and(|it| modified <= it.stamp.modified_us);
            if read_ms.is_none() || budget.rereads {
                ranked.push((read_ms, is_in_order, Reverse(modified), index));
            }
        }
        ranked.sort_unstable();
        let fits = |object: &&Listed| {
            let has_room = budget.objects > 0 && budget.bytes > 0;
            budget.objects = budget.objects.saturating_sub(1);
            budget.bytes = budget.bytes.saturating_sub(object.stamp.bytes);
            has_room
        };
        ranked
            .iter()
            .map(|it| objects[it.3])
            .take_while(fits)
            .collect()
    }

    /// Returns the host and the time that remains, if that is limited.
    pub(super) fn time_limit(&self) -> Option<(&'a dyn Host, u64)> {
        let (budget, _, host) = self.0?;
        Some((host, budget.deadline_ms?.saturating_sub(host.now_ms())))
    }

    pub(super) fn record(&self, object: &Listed, is_intact: bool) {
        match self.0 {
            Some((_, log, host)) if is_intact => {
                log.0.lock().insert(object.fingerprint(), host.now_ms())
            }
            Some((_, log, _)) => log.0.lock().remove(&object.fingerprint()),
            None => None,
        };
    }

    pub(super) fn count_unread(&self, objects: &[Listed]) -> u64 {
        self.0.map_or(0, |(_, log, _)| {
            let log = log.0.lock();
            objects
                .iter()
                .filter(|it| !log.contains_key(&it.fingerprint()))
                .count() as u64
        })
    }
}
