//! Chooses the keys of a run.
//!
//! Keys are numbers below N, formatted as in redis-benchmark: `key:000000000042`, 16 bytes. The
//! popular keys are the low numbers, which hash to different slots anyway.

use std::collections::VecDeque;
use std::fmt;
use std::str::FromStr;

use rand::distr::Distribution;
use rand::{Rng, RngExt};
use rand_distr::Zipf;

/// The skew of the Zipfian distribution, as in YCSB.
const ZIPF_EXPONENT: f64 = 0.99;
/// Maximum number of keys. Leaves enough digits in [`Key`] for newly inserted keys.
const MAX_KEYS: u64 = 100_000_000_000;

/// The key distribution and the number of keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keys {
    /// `uniform_int:N`: all keys are equally likely.
    Uniform(u64),
    /// `sequential`, `sequential:N`: in order, wrapping around.
    Sequential(u64),
    /// `zipfian`, `zipfian:N`: a few keys are hot.
    Zipfian(u64),
    /// `latest`, `latest:N`: puts and inserts create keys beyond the first N, and reads favour the
    /// newest.
    Latest(u64),
}

impl Keys {
    /// The default number of keys.
    pub const USUAL: u64 = 100_000;

    /// Returns the initial number of keys.
    pub fn count(self) -> u64 {
        match self {
            Keys::Uniform(n) | Keys::Sequential(n) | Keys::Zipfian(n) | Keys::Latest(n) => n,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Keys::Uniform(_) => "uniform_int",
            Keys::Sequential(_) => "sequential",
            Keys::Zipfian(_) => "zipfian",
            Keys::Latest(_) => "latest",
        }
    }
}

/// Parses, for example, `uniform_int:100000`, `sequential` or `zipfian:1000`. The number defaults
/// to [`Keys::USUAL`].
impl FromStr for Keys {
    type Err = String;

    fn from_str(text: &str) -> Result<Keys, String> {
        let (name, count) = match text.split_once(':') {
            Some((name, count)) => (name, Some(count)),
            None => (text, None),
        };
        let keys = match name {
            "uniform_int" => Keys::Uniform,
            "sequential" => Keys::Sequential,
            "zipfian" => Keys::Zipfian,
            "latest" => Keys::Latest,
            _ => {
                return Err(format!(
                    "keys must be uniform_int, sequential, zipfian or latest, with an optional count as in uniform_int:100000, \
                     not {text:?}"
                ));
            }
        };
        let count = match count {
            None => Some(Keys::USUAL),
            Some(count) => count.parse().ok(),
        };
        let count = count.filter(|count| (1..=MAX_KEYS).contains(count));
        count.map(keys).ok_or_else(|| {
            format!("{text:?}: the number of keys must be a whole number from 1 to {MAX_KEYS}")
        })
    }
}

impl fmt::Display for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.name(), self.count())
    }
}

/// A key as sent to the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Key([u8; 16]);

impl Key {
    pub(crate) fn of(mut number: u64) -> Key {
        let mut bytes = *b"key:000000000000";
        for digit in bytes[4..].iter_mut().rev() {
            *digit = b'0' + (number % 10) as u8;
            number /= 10;
        }
        Key(bytes)
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// A worker's index and the number of workers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WorkerId {
    pub(crate) worker: u64,
    pub(crate) workers: u64,
}

/// The key generator of one worker.
#[derive(Debug)]
pub(crate) struct KeyChooser {
    keys: Keys,
    id: WorkerId,
    zipf: Option<Zipf<f64>>,
    /// Number of sequential keys chosen so far.
    taken: u64,
    /// Number of new keys that this worker has started to write, and how many of those writes are
    /// known to have completed.
    fresh: u64,
    readable: u64,
    /// For each new key that is not yet readable, the index of the operation that writes it.
    begun: VecDeque<u64>,
}

impl KeyChooser {
    pub(crate) fn new(keys: Keys, id: WorkerId) -> KeyChooser {
        let zipf = || {
            let zipf = Zipf::new(keys.count() as f64, ZIPF_EXPONENT);
            zipf.expect("the key count and the exponent are positive")
        };
        KeyChooser {
            keys,
            id,
            zipf: matches!(keys, Keys::Zipfian(_) | Keys::Latest(_)).then(zipf),
            taken: 0,
            fresh: 0,
            readable: 0,
            begun: VecDeque::new(),
        }
    }

    /// Records the start of the worker's operation number `operation`.
    ///
    /// At most `max_in_flight` operations are in flight, so any that started that many operations
    /// ago has completed. Actual completions are ignored, so that a seed yields the same keys
    /// whatever the latencies are.
    pub(crate) fn advance(&mut self, operation: u64, max_in_flight: u64) {
        while self
            .begun
            .front()
            .is_some_and(|begun| begun + max_in_flight <= operation)
        {
            self.begun.pop_front();
            self.readable += 1;
        }
    }

    /// Returns an existing key to read or update.
    pub(crate) fn existing(&mut self, rng: &mut impl Rng) -> u64 {
        match self.keys {
            Keys::Uniform(n) => rng.random_range(0..n),
            Keys::Sequential(n) => {
                let number = self.id.worker + self.taken * self.id.workers;
                self.taken += 1;
                number % n
            }
            Keys::Zipfian(_) => self.rank(rng),
            Keys::Latest(n) => match self.rank(rng) {
                rank if rank < self.readable => self.number_of_fresh(self.readable - 1 - rank),
                rank => n - 1 - (rank - self.readable).min(n - 1),
            },
        }
    }

    /// Returns the key for a put, which is a new key under `latest`.
    pub(crate) fn put(&mut self, operation: u64, rng: &mut impl Rng) -> u64 {
        match self.keys {
            Keys::Latest(_) => self.fresh(operation),
            _ => self.existing(rng),
        }
    }

    /// Returns a key that has never been written, for operation number `operation`.
    pub(crate) fn fresh(&mut self, operation: u64) -> u64 {
        let number = self.number_of_fresh(self.fresh);
        self.fresh += 1;
        self.begun.push_back(operation);
        number
    }

    /// Returns the key near `number` that only this worker puts. Keys are assigned round-robin.
    pub(crate) fn owned(&self, number: u64) -> u64 {
        let (n, WorkerId { worker, workers }) = (self.keys.count(), self.id);
        if number >= n {
            return number;
        }
        let owned = number - number % workers + worker;
        if owned < n { owned } else { owned - workers }
    }

    fn number_of_fresh(&self, index: u64) -> u64 {
        self.keys.count() + self.id.worker + index * self.id.workers
    }

    /// Samples a popularity rank; 0 is the most popular.
    fn rank(&self, rng: &mut impl Rng) -> u64 {
        let zipf = self.zipf.as_ref().expect("the distribution has ranks");
        (zipf.sample(rng) as u64).clamp(1, self.keys.count()) - 1
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::SeedableRng;
    use rand_chacha::ChaCha8Rng;

    use super::*;

    const ALONE: WorkerId = WorkerId {
        worker: 0,
        workers: 1,
    };

    #[test]
    fn parses_key_distributions() {
        for (text, expected) in [
            ("uniform_int:10", Keys::Uniform(10)),
            ("uniform_int", Keys::Uniform(100_000)),
            ("sequential", Keys::Sequential(100_000)),
            ("zipfian:5", Keys::Zipfian(5)),
            ("latest", Keys::Latest(100_000)),
        ] {
            let keys: Keys = text.parse().unwrap();
            assert_eq!(keys, expected);
            assert_eq!(keys.to_string().parse(), Ok(keys));
        }
        for (wrong, why) in [
            ("", "keys must be"),
            ("pareto", "keys must be"),
            ("uniform_int:0", "whole number from 1"),
            ("uniform_int:x", "whole number from 1"),
            ("zipfian:100000000001", "whole number from 1"),
        ] {
            let error = wrong.parse::<Keys>().unwrap_err();
            assert!(error.contains(why), "{wrong}: {error}");
        }
        assert_eq!(Key::of(42).as_bytes(), b"key:000000000042");
    }

    #[test]
    fn zipfian_favours_first_key_and_stays_in_range() {
        let mut rng = ChaCha8Rng::seed_from_u64(3);
        let mut keys = KeyChooser::new(Keys::Zipfian(1000), ALONE);
        let chosen: Vec<u64> = (0..20_000).map(|_| keys.existing(&mut rng)).collect();
        assert!(chosen.iter().all(|number| *number < 1000));
        // The first key's share is 1 / (1 + 1/2^0.99 + ... + 1/1000^0.99).
        let first = chosen.iter().filter(|number| **number == 0).count();
        assert!((2300..2900).contains(&first), "{first}");
        let one = KeyChooser::new(Keys::Zipfian(1), ALONE).existing(&mut rng);
        assert_eq!(one, 0);
    }

    #[test]
    fn workers_own_disjoint_keys() {
        let owned = |worker| -> BTreeSet<u64> {
            let id = WorkerId { worker, workers: 3 };
            let chooser = KeyChooser::new(Keys::Uniform(100), id);
            (0..100).map(|number| chooser.owned(number)).collect()
        };
        let all: Vec<BTreeSet<u64>> = (0..3).map(owned).collect();
        assert_eq!(all.iter().map(BTreeSet::len).sum::<usize>(), 100);
        assert_eq!(all.iter().flatten().collect::<BTreeSet<_>>().len(), 100);
        assert!(all.iter().flatten().all(|number| *number < 100));
    }

    #[test]
    fn latest_reads_only_completed_inserts() {
        let mut rng = ChaCha8Rng::seed_from_u64(5);
        let mut keys = KeyChooser::new(
            Keys::Latest(10),
            WorkerId {
                worker: 1,
                workers: 2,
            },
        );
        assert_eq!((keys.fresh(0), keys.fresh(1)), (11, 13));
        keys.advance(3, 4);
        assert!((0..100).all(|_| keys.existing(&mut rng) < 10));
        keys.advance(4, 4);
        let read: BTreeSet<u64> = (0..500).map(|_| keys.existing(&mut rng)).collect();
        assert!(read.contains(&11) && !read.contains(&13) && read.contains(&9));
        assert_eq!(keys.put(9, &mut rng), 15);
    }

    #[test]
    fn sequential_wraps_around() {
        let mut rng = ChaCha8Rng::seed_from_u64(5);
        let mut keys = KeyChooser::new(Keys::Sequential(3), ALONE);
        let chosen: Vec<u64> = (0..5).map(|_| keys.existing(&mut rng)).collect();
        assert_eq!(chosen, [0, 1, 2, 0, 1]);
    }
}
