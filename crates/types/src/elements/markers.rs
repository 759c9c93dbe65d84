//! The markers by which commands leave the deletion of elements to the sweeper.
//!
//! Dropping a large collection deletes its metadata record immediately and writes a *drop marker*
//! with the collection's ID. A *trim marker* is a drop marker with one more byte in its key. It
//! stands for the [hidden ranges](super::hidden) of a collection that still exists.

use bytes::Bytes;

use super::Elements;
use crate::encoding::head::Split;
use crate::store::changes::after;
use crate::store::key_layout::{ID, Tag};
use crate::{Evaluation, ReadError, Table};

/// Returns the drop marker of the collection to which the store key `key` belongs.
fn drop_marker(key: &[u8]) -> Bytes {
    let marker = [&key[..ID.start], &[0; 8], &[Tag::Dropped as u8], &key[ID]];
    marker.concat().into()
}

/// Returns the trim marker of the collection to which the store key `key` belongs.
pub(crate) fn trim_marker(key: &[u8]) -> Bytes {
    after(&drop_marker(key))
}

impl Evaluation<'_> {
    /// Leaves all entries under the store key prefix `collection` to the sweeper.
    pub(crate) fn drop_elements(&mut self, collection: &[u8], has_hidden: bool) {
        if has_hidden {
            self.changes.delete(trim_marker(collection));
        }
        let marker = drop_marker(collection);
        self.changes.put(marker.clone(), Bytes::new());
        self.dropped.push(marker);
    }

    /// Drops the elements of the collection at `key`, and all records about them.
    pub(crate) fn drop_collection(&mut self, key: &[u8], split: &Split) {
        let slot = Elements::of(key, split).slot;
        let collection = self.context.place.collection(slot, split.id);
        if split.is_detached_string() && !split.is_extended() {
            let segment = Elements::of(key, split).key(self, Tag::Segment, &[&[0; 4]]);
            self.changes.delete(segment);
            // With `maxmemory`, the deleted value is read for its size.
            if let Some(Err(error)) = self
                .changes
                .budget
                .map(|it| it.spend_on(0, split.detached_bytes()))
            {
                self.fail_later(error.into());
            }
        } else {
            self.drop_elements(&collection, split.has_hidden);
        }
        if split.home.is_some()
            && let Err(error) = self.forget_displaced(&collection)
        {
            self.fail_later(error);
        }
    }

    /// Prepares a command's access to a collection that is displaced or has hidden ranges.
    pub(crate) fn open_extended(
        &mut self,
        key: &[u8],
        split: &mut Split,
        is_write: bool,
    ) -> Result<(), ReadError> {
        let slot = Elements::of(key, split).slot;
        let collection = self.context.place.collection(slot, split.id).freeze();
        // The sweeper does not update metadata records, so the flag may be outdated.
        split.has_hidden =
            split.has_hidden && self.changes.get(&trim_marker(&collection))?.is_some();
        match is_write && split.home.is_some() {
            true => self.mirror(collection),
            false => Ok(()),
        }
    }
}
