//! Streams all elements of a collection through a fold, one page at a time.
//!
//! Memory is bounded by one page plus the fold's own state, and each page has its own timeout, so
//! the collection may have any size. If the collection is deleted or replaced between two pages,
//! the fold starts again. Its result therefore never mixes two versions.

use std::sync::Arc;

use bytes::Bytes;
use rkv_quorum::object::Collection;

use super::CollectionReader;
use super::pages::{ElementQuery, MAX_PAGE_ELEMENTS};
use crate::collections::{ElementSelection, KeyRead, KeyType};
use crate::environment::Done;
use crate::error::KvError;
use crate::keyspace::Keyspace;

/// Maximum number of times that a fold starts again.
const MAX_RESTARTS: u8 = 4;

/// Accumulates a result from the elements of a collection, which arrive in no useful order.
pub trait ElementFold: Clone + Send + 'static {
    /// Returns whether the values are needed. If not, [`ElementFold::add`] gets empty ones.
    fn needs_values(&self) -> bool;

    /// Adds one element.
    fn add(&mut self, name: &[u8], value: &[u8]);

    /// Returns the size of the state in bytes. The read fails if it exceeds `limits.value_bytes`.
    fn bytes(&self) -> usize;
}

/// The key's type, and the fold. The fold is unchanged unless the key has the requested type.
pub type Folded<F> = (KeyType, F);

struct Folding<F> {
    keyspace: Keyspace,
    key: Bytes,
    collection_type: Collection,
    initial: F,
    fold: F,
    /// The delete watermark of the pages so far; `None` before the first.
    watermark: Option<u64>,
    has_elements: bool,
    restarts: u8,
    done: Done<Result<Folded<F>, KvError>>,
}

impl CollectionReader {
    /// Adds every element of the collection `key` of the given type to `fold`. An element that is
    /// written or deleted meanwhile may or may not be added.
    pub fn fold<F: ElementFold>(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        (collection_type, fold): (Collection, F),
        done: Done<Result<Folded<F>, KvError>>,
    ) {
        let folding = Folding {
            keyspace: keyspace.clone(),
            key: Bytes::copy_from_slice(key),
            collection_type,
            initial: fold.clone(),
            fold,
            watermark: None,
            has_elements: false,
            restarts: 0,
            done,
        };
        self.fold_page(folding, 0);
    }

    /// Reads the [`ElementSelection::Page`] with these fields, for a caller that paces its own pass
    /// over a collection. Unless `has_values` is set, the values are empty.
    #[doc(hidden)]
    pub fn read_page(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        (of, from, most): (Collection, u64, u32),
        has_values: bool,
        done: Done<Result<KeyRead, KvError>>,
    ) {
        let query = ElementQuery {
            has_values,
            ..ElementSelection::Page { of, from, most }.into()
        };
        self.query(keyspace, key, query, done);
    }

    fn fold_page<F: ElementFold>(self: &Arc<Self>, folding: Folding<F>, from: u64) {
        let query = ElementQuery {
            has_values: folding.fold.needs_values(),
            ..ElementQuery::from(ElementSelection::Page {
                of: folding.collection_type,
                from,
                most: MAX_PAGE_ELEMENTS,
            })
        };
        let (reader, keyspace, key) = (self.clone(), folding.keyspace.clone(), folding.key.clone());
        let callback = Box::new(move |page| match page {
            Ok(page) => reader.add_page(folding, page),
            Err(error) => (folding.done)(Err(error)),
        });
        self.query(&keyspace, &key, query, callback);
    }

    fn add_page<F: ElementFold>(self: &Arc<Self>, mut folding: Folding<F>, page: KeyRead) {
        let wall_ms = self.node.wall_ms();
        let version = page.head.as_ref().map(|head| head.version());
        let watermark = version.and_then(|version| {
            let current = version.collection_at(wall_ms)?;
            (current.of == folding.collection_type).then(|| version.buries(wall_ms))
        });
        if folding.watermark.is_some() && folding.watermark != watermark {
            return self.restart_fold(folding);
        }
        folding.watermark = watermark;
        if watermark.is_some() {
            folding.has_elements |= !page.parts.is_empty();
            for (name, value) in &page.parts {
                folding.fold.add(name, value);
            }
        }
        let (length, max_bytes) = (folding.fold.bytes(), self.node.limits().value_bytes);

        match page.next {
            _ if length > max_bytes => (folding.done)(Err(KvError::Collection {
                length,
                most: max_bytes,
            })),
            _ if watermark.is_none() => {
                let (initial, done) = (folding.initial, folding.done);
                let callback = Box::new(move |key_type: Result<KeyType, KvError>| {
                    done(key_type.map(|key_type| (key_type, initial)));
                });
                self.key_type(
                    &folding.keyspace,
                    &folding.key,
                    page.head.as_ref(),
                    callback,
                );
            }
            Some(next) => self.fold_page(folding, next),
            None if folding.has_elements => {
                (folding.done)(Ok((
                    KeyType::Collection(folding.collection_type),
                    folding.fold,
                )));
            }
            None => (folding.done)(Ok((KeyType::Nothing, folding.fold))),
        }
    }

    fn restart_fold<F: ElementFold>(self: &Arc<Self>, folding: Folding<F>) {
        if folding.restarts == MAX_RESTARTS {
            let reason = "the collection was replaced repeatedly during the read".to_owned();
            return (folding.done)(Err(KvError::NotListed { why: reason }));
        }
        let folding = Folding {
            fold: folding.initial.clone(),
            watermark: None,
            has_elements: false,
            restarts: folding.restarts + 1,
            ..folding
        };
        self.fold_page(folding, 0);
    }
}
