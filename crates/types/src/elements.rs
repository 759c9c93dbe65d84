//! Access to the separately stored elements of one collection.
//!
//! All reads and writes of elements go through [`Elements`], which knows the slot that holds them
//! (see [`crate::elements::displaced`]) and skips the ranges that are
//! [hidden](crate::elements::hidden).
//!
//! - `hidden`: ranges of elements that are deleted lazily.
//! - `displaced`: the location of the elements after RENAME.
//! - `markers`: the records that tell the sweeper about deleted elements.

pub(crate) mod displaced;
pub(crate) mod hidden;
pub(crate) mod markers;

use std::ops::ControlFlow;

use bytes::{Bytes, BytesMut};
use rkv_ring::Slot;

pub(crate) use crate::Order;
use crate::encoding::head::{Ends, Split};
use crate::error::Result;
use crate::store::changes::after;
use crate::store::key_layout::{Stem, Tag};
use crate::{Entry, Evaluation, Format, Table, Visitor};

/// Maximum number of entries per range read of [`Elements::walk`].
const MAX_PAGE: usize = 1_000;

/// The location of a collection's elements.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Elements {
    pub(crate) id: u64,
    /// The slot under which the elements are stored.
    pub(crate) slot: u16,
    is_displaced: bool,
    /// Whether some range may be hidden.
    pub(crate) has_hidden: bool,
}

impl Elements {
    /// Allocates the location of a new collection at `key`.
    pub(crate) fn create(on: &mut Evaluation<'_>, key: &[u8]) -> Elements {
        Elements {
            id: on.new_id(),
            slot: Slot::of(key).0,
            is_displaced: false,
            has_hidden: false,
        }
    }

    /// Returns the location of the existing collection at `key`.
    pub(crate) fn of(key: &[u8], split: &Split) -> Elements {
        Elements {
            id: split.id,
            slot: split.home.unwrap_or_else(|| Slot::of(key).0),
            is_displaced: split.home.is_some(),
            has_hidden: split.has_hidden,
        }
    }

    /// Returns the descriptor of a collection at this location.
    pub(crate) fn split(self, count: u64, ends: Ends) -> Split {
        Split {
            id: self.id,
            home: self.is_displaced.then_some(self.slot),
            has_hidden: self.has_hidden,
            count,
            ends,
        }
    }

    /// Returns the store key prefix of the elements with this tag.
    pub(crate) fn stem(self, on: &Evaluation<'_>, tag: Tag) -> Stem {
        on.context.place.stem(self.slot, self.id, tag)
    }

    /// Like [`Elements::stem`], as a buffer to which a suffix can be appended.
    pub(crate) fn prefix(self, on: &Evaluation<'_>, tag: Tag) -> BytesMut {
        on.context.place.parts(self.slot, self.id, tag)
    }

    /// Returns the store key of one element. The pieces of `name` form the suffix after the tag.
    pub(crate) fn key(self, on: &Evaluation<'_>, tag: Tag, name: &[&[u8]]) -> Bytes {
        on.context.place.part(self.slot, self.id, tag, name)
    }

    /// Returns the half-open store key range of all elements.
    pub(crate) fn bounds(self, on: &Evaluation<'_>) -> (Stem, Stem) {
        (self.stem(on, Tag::Field), self.stem(on, Tag::Hidden))
    }

    pub(crate) fn is_hidden(self, on: &Evaluation<'_>, key: &[u8]) -> Result<bool> {
        Ok(self.has_hidden && hidden::containing(&on.changes, key)?.is_some())
    }

    pub(crate) fn get(self, on: &Evaluation<'_>, key: &[u8]) -> Result<Option<Bytes>> {
        match self.is_hidden(on, key)? {
            true => Ok(None),
            false => Ok(on.changes.get(key)?),
        }
    }

    /// Writes an element, which is visible even if its key was hidden.
    pub(crate) fn put(self, on: &mut Evaluation<'_>, key: Bytes, value: Bytes) {
        if self.has_hidden
            && let Err(error) = hidden::reveal(&mut on.changes, &key)
        {
            on.fail_later(error);
        }
        on.changes.put(key, value);
    }

    /// Returns the first `max_count` elements in `from..to`, in the given order.
    pub(crate) fn range(
        self,
        on: &Evaluation<'_>,
        (from, to): (&[u8], &[u8]),
        order: Order,
        max_count: usize,
    ) -> Result<Vec<Entry>> {
        Ok(match (order, self.has_hidden) {
            (Order::Ascending, false) => on.changes.range(from, to, max_count)?,
            (Order::Ascending, true) => hidden::range(&on.changes, from, to, max_count)?,
            (Order::Descending, false) => on.changes.range_back(from, to, max_count)?,
            (Order::Descending, true) => hidden::range_back(&on.changes, from, to, max_count)?,
        })
    }

    /// Lends each element in `from..to` to `visit`, until it returns `false`, which is expected
    /// after about `expected` elements. It must not read the table.
    pub(crate) fn visit(
        self,
        on: &Evaluation<'_>,
        (from, to): (&[u8], &[u8]),
        order: Order,
        expected: u64,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool>,
    ) -> Result<()> {
        let mut result = Ok(());
        let visitor: &mut Visitor<'_> = &mut |key, value| match visit(key, value) {
            Ok(true) => ControlFlow::Continue(()),
            last => {
                result = last.map(drop);
                ControlFlow::Break(())
            }
        };
        match self.has_hidden {
            true => self.walk(on, (from, to), order, expected, |(key, value)| {
                Ok(visitor(&key, &value).is_continue())
            })?,
            false => on
                .changes
                .visit(from, to, order, expected as usize, visitor)?,
        }
        result
    }

    /// Like [`Elements::visit`], but copies the elements in pages, so `visit` may read the table.
    pub(crate) fn walk(
        self,
        on: &Evaluation<'_>,
        (from, to): (&[u8], &[u8]),
        order: Order,
        expected: u64,
        mut visit: impl FnMut(Entry) -> Result<bool>,
    ) -> Result<()> {
        let mut max_count = expected.clamp(1, MAX_PAGE as u64) as usize;
        let mut resume: Option<Bytes> = None;
        loop {
            let bounds = match (&resume, order) {
                (None, _) => (from, to),
                (Some(from), Order::Ascending) => (&from[..], to),
                (Some(to), Order::Descending) => (from, &to[..]),
            };
            let page = self.range(on, bounds, order, max_count)?;
            resume = page.get(max_count - 1).map(|(last, _)| match order {
                Order::Ascending => after(last),
                Order::Descending => last.clone(),
            });
            for entry in page {
                if !visit(entry)? {
                    return Ok(());
                }
            }
            if resume.is_none() {
                return Ok(());
            }
            max_count = MAX_PAGE.min(4 * max_count);
        }
    }

    /// Deletes the elements in `from..to` with a few writes, and leaves their entries to the
    /// sweeper. The caller must check [`Evaluation::should_hide`], and save the metadata record.
    pub(crate) fn hide(&mut self, on: &mut Evaluation<'_>, from: &[u8], to: &[u8]) -> Result<()> {
        if from < to {
            let marker = hidden::hide(&mut on.changes, from, to)?;
            on.dropped.extend(marker);
            self.has_hidden = true;
        }
        Ok(())
    }
}

impl Evaluation<'_> {
    /// Returns whether a range of `count` elements should be hidden, not deleted one by one.
    pub(crate) fn should_hide(&self, count: u64) -> bool {
        self.context.format >= Format::V2 && count > self.context.limits.inline_deletes
    }
}
