//! Independent random choices that are constant for a seed.

use rkv_ring::keyspace::Quorum;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The choices of one seed. Each is a hash of the seed and its name, so choices with different
/// names are independent, and a new one changes no other.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Draws(pub(crate) u64);

impl Draws {
    /// Returns a number below `limit`.
    pub(crate) fn below(self, name: &str, limit: u64) -> u64 {
        xxh3_64_with_seed(name.as_bytes(), self.0) % limit
    }

    /// Returns true for `count` seeds in `total`.
    pub(crate) fn ratio(self, name: &str, count: u64, total: u64) -> bool {
        self.below(name, total) < count
    }

    /// Returns true for one seed in `total`.
    pub(crate) fn one_in(self, name: &str, total: u64) -> bool {
        self.ratio(name, 1, total)
    }

    /// Returns one of `values`, which must not be empty.
    pub(crate) fn pick<T: Copy>(self, name: &str, values: &[T]) -> T {
        values[self.below(name, values.len() as u64) as usize]
    }

    /// Chooses the kind of quorum. Most runs have the default.
    pub(crate) fn quorum(self) -> Quorum {
        match self.one_in("sloppy", 3) {
            true => Quorum::Sloppy,
            false => Quorum::default(),
        }
    }
}
