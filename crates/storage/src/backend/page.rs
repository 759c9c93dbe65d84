//! The direction and size limit of a range read.

use std::ops::Range;

use bytes::Bytes;

use crate::key_encoding::after;

/// Entries in the order in which they were read.
pub(crate) type Page = Vec<(Bytes, Bytes)>;

/// The order in which a range is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// In ascending order of keys.
    Forward,
    /// In descending order of keys.
    Backward,
}

impl Direction {
    /// Takes the next item from the end of `items` at which a read begins.
    pub(crate) fn next<T>(self, items: &mut impl DoubleEndedIterator<Item = T>) -> Option<T> {
        match self {
            Direction::Forward => items.next(),
            Direction::Backward => items.next_back(),
        }
    }

    /// Sorts entries by key. The sort is stable, and takes linear time for two sorted runs.
    pub(crate) fn sort(self, page: &mut Page) {
        page.sort_by(|(one, _), (other, _)| match self {
            Direction::Forward => one.cmp(other),
            Direction::Backward => other.cmp(one),
        });
    }

    /// Returns the part of `range` that a read has covered once it has returned the key `last`.
    pub(crate) fn through(self, range: &Range<Bytes>, last: &Bytes) -> Range<Bytes> {
        match self {
            Direction::Forward => range.start.clone()..after(last),
            Direction::Backward => last.clone()..range.end.clone(),
        }
    }

    /// Returns the part of `range` that remains after a read has covered `covered`.
    pub(crate) fn rest(self, range: &Range<Bytes>, covered: &Range<Bytes>) -> Range<Bytes> {
        match self {
            Direction::Forward => covered.end.clone()..range.end.clone(),
            Direction::Backward => range.start.clone()..covered.start.clone(),
        }
    }
}

/// The space left in a page, as described at [`Backend::page`](crate::Backend::page).
#[derive(Debug, Clone, Copy)]
pub(crate) struct PageLimit {
    /// 0 once the page is full.
    pub(crate) entries: usize,
    pub(crate) bytes: usize,
}

impl PageLimit {
    /// Accounts for an entry that is added to the page, which must not be full.
    pub(crate) fn take(&mut self, (key, value): &(Bytes, Bytes)) {
        self.bytes = self.bytes.saturating_sub(key.len() + value.len());
        self.entries = if self.bytes == 0 { 0 } else { self.entries - 1 };
    }

    /// Moves entries to `page` until it is full.
    pub(crate) fn fill(
        &mut self,
        page: &mut Page,
        entries: impl IntoIterator<Item = (Bytes, Bytes)>,
    ) {
        let mut entries = entries.into_iter();
        page.reserve(entries.size_hint().0.min(self.entries));
        while self.entries > 0
            && let Some(entry) = entries.next()
        {
            self.take(&entry);
            page.push(entry);
        }
    }

    /// Returns whether `page` is full, so that more entries may follow it.
    pub(crate) fn is_reached_by(self, page: &[(Bytes, Bytes)]) -> bool {
        let sizes = page.iter().map(|(key, value)| key.len() + value.len());
        page.len() >= self.entries || sizes.sum::<usize>() >= self.bytes
    }
}
