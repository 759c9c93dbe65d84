//! The direction and size limit of a range read.

use std::cmp::Ordering;

use bytes::Bytes;

/// Entries in the order in which they were read.
pub(crate) type Page = Vec<(Bytes, Bytes)>;

/// The order in which a range is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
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

    pub(crate) fn reversed(self) -> Direction {
        match self {
            Direction::Forward => Direction::Backward,
            Direction::Backward => Direction::Forward,
        }
    }

    /// Compares two keys by the order in which they are read.
    #[inline]
    pub(crate) fn compare(self, one: &[u8], other: &[u8]) -> Ordering {
        match self {
            Direction::Forward => one.cmp(other),
            Direction::Backward => other.cmp(one),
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
        self.take_bytes(key.len() + value.len());
    }

    /// Like [`PageLimit::take`], given the size of the key and value.
    #[inline]
    pub(crate) fn take_bytes(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_sub(bytes);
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
