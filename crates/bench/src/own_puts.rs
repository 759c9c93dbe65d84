//! Remembers the values that a worker has put, to verify its reads.

use std::collections::HashMap;

use rand::{Rng, RngExt};

use crate::values::ValueRef;

/// Maximum number of keys that all workers remember in total. Beyond it, a new key evicts a random
/// one.
const MAX_REMEMBERED: usize = 1 << 20;
/// Minimum capacity per worker, however many workers there are.
const MIN_REMEMBERED: usize = 16;

/// The puts that one worker remembers.
#[derive(Debug)]
pub(crate) struct OwnPuts {
    capacity: usize,
    numbers: Vec<u64>,
    /// The expected value of each key; `None` if its last put was not acknowledged.
    expected: HashMap<u64, Option<ValueRef>>,
}

impl OwnPuts {
    pub(crate) fn new(workers: usize) -> OwnPuts {
        OwnPuts {
            capacity: (MAX_REMEMBERED / workers).max(MIN_REMEMBERED),
            numbers: Vec::new(),
            expected: HashMap::new(),
        }
    }

    /// Records that a put of this key is about to be sent.
    pub(crate) fn begin(&mut self, number: u64, rng: &mut impl Rng) {
        if self.expected.contains_key(&number) {
            return;
        }
        self.expected.insert(number, None);
        if self.numbers.len() < self.capacity {
            self.numbers.push(number);
            return;
        }
        let index = rng.random_range(0..self.capacity);
        let forgotten = std::mem::replace(&mut self.numbers[index], number);
        self.expected.remove(&forgotten);
    }

    /// Records the outcome of a put: its value, or `None` if it failed.
    pub(crate) fn end(&mut self, number: u64, expected: Option<ValueRef>) {
        if let Some(entry) = self.expected.get_mut(&number) {
            *entry = expected;
        }
    }

    /// Returns a random remembered key.
    pub(crate) fn any(&self, rng: &mut impl Rng) -> Option<u64> {
        let len = self.numbers.len();
        (len > 0).then(|| self.numbers[rng.random_range(0..len)])
    }

    /// Returns the value that the key must have, if known.
    pub(crate) fn expected(&self, number: u64) -> Option<ValueRef> {
        self.expected.get(&number).copied().flatten()
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand_chacha::ChaCha8Rng;

    use super::*;
    use crate::values::Values;

    #[test]
    fn memory_is_bounded_and_failed_put_clears_expected_value() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let value_ref = Values::Fixed(9).sample(&mut rng);
        let mut own = OwnPuts::new(MAX_REMEMBERED);
        assert_eq!(own.any(&mut rng), None);
        for number in 0..100 {
            own.begin(number, &mut rng);
            own.end(number, Some(value_ref));
        }
        assert_eq!(own.numbers.len(), MIN_REMEMBERED);
        assert_eq!(own.expected.len(), MIN_REMEMBERED);
        let number = own.any(&mut rng).unwrap();
        assert_eq!(own.expected(number), Some(value_ref));
        own.end(number, None);
        assert_eq!(own.expected(number), None);
    }
}
