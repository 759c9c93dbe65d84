//! The statistics of an evaluation, for INFO.

use std::ops::AddAssign;

/// What commands have found and changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counts {
    /// Keys that read commands have found.
    pub hits: u64,
    /// Keys that read commands have not found.
    pub misses: u64,
    /// Hash fields that were deleted because of their TTL.
    pub expired_fields: u64,
    /// Changes of keys. The caller of an evaluation counts these.
    pub changes: u64,
}

impl AddAssign for Counts {
    #[inline]
    fn add_assign(&mut self, more: Counts) {
        self.hits += more.hits;
        self.misses += more.misses;
        self.expired_fields += more.expired_fields;
        self.changes += more.changes;
    }
}

/// Which accesses of the current command to metadata records count as hits or misses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lookups {
    None,
    /// The next one.
    Next,
    /// Those that turn to another key, because a handler may open its key repeatedly.
    OfOtherKeys,
}
