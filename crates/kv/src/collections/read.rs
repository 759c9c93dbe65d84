//! Reads the elements of a collection, and determines the type of a key.
//!
//! - `named`: reads elements by name.
//! - `pages`: reads all elements, or a page of them.
//! - `emptiness`: decides whether pages without a live element prove that there is none.
//! - `fold`: streams all elements in bounded memory.
//! - `siblings`: reads as many siblings as fit in a reply.
//! - `stale`: finds the replicas whose elements are out of date.
//! - `sibling_alarm`: reports a key that has nearly too many.

mod emptiness;
mod fold;
mod named;
mod pages;
mod sibling_alarm;
mod siblings;
mod stale;

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_quorum::object::Object;
use rkv_quorum::outcome::GetOutcome;
use rkv_quorum::policy::GetOptions;

use super::sloppy::has_fallback;
use super::text::assemble;
use super::{KeyRead, KeyType};
use crate::environment::Done;
use crate::error::KvError;
use crate::keyspace::{Keyspace, StringMode};
use crate::local_node::LocalNode;
use crate::range_read::RangeReader;
use crate::store::RecordStore;

pub use fold::{ElementFold, Folded};
pub(super) use pages::ElementQuery;
pub use pages::ElementSelection;
use sibling_alarm::CrowdedKey;
pub use siblings::SiblingSelection;
pub(crate) use stale::StaleReplicas;

/// The result of [`CollectionReader::get_with_elements`].
pub(super) struct TextRead {
    pub(super) got: GetOutcome,
    /// The selected elements, in descending order of their names.
    pub(super) elements: Option<KeyRead>,
    /// The number of elements that did not fit.
    pub(super) omitted: usize,
}

component! {
    /// Reads the values that are stored as elements.
    pub struct CollectionReader {
        node: Arc<LocalNode>,
        ranges: Arc<RangeReader>,
        records: Arc<RecordStore>,
    }
    state {
        crowded_key: Mutex<Option<CrowdedKey>>,
    }
}

impl CollectionReader {
    /// Reads a string that may be stored as elements, and presents it as a single value.
    pub(crate) fn get_text(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        options: &GetOptions,
        done: Done<Result<GetOutcome, KvError>>,
    ) {
        let strings = keyspace.strings;
        let selection = match strings {
            StringMode::Siblings => SiblingSelection::up_to(0),
            _ => SiblingSelection::up_to(usize::MAX),
        };
        let callback = move |read: Result<TextRead, KvError>| {
            done(read.map(|TextRead { got, elements, .. }| match elements {
                Some(key_read) => GetOutcome {
                    object: assemble(&key_read, strings),
                    ..got
                },
                None => got,
            }));
        };
        self.get_with_elements(keyspace, key, (options, selection), Box::new(callback));
    }

    /// Reads a key's own record and, if it is a string stored as elements, those of `selection`.
    pub(super) fn get_with_elements(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        (options, selection): (&GetOptions, SiblingSelection),
        done: Done<Result<TextRead, KvError>>,
    ) {
        let (reader, space) = (Arc::downgrade(self), keyspace.clone());
        let (name, read) = (Bytes::copy_from_slice(key), *options);
        let looked = Box::new(move |got: Result<GetOutcome, KvError>| {
            let is_text = |object: &Object| object.version().is_text();
            let without_elements = |got| TextRead {
                got,
                elements: None,
                omitted: 0,
            };
            let mut got = match got {
                Ok(got) if got.object.as_ref().is_some_and(is_text) => got,
                got => return done(got.map(without_elements)),
            };
            let Some(reader) = reader.upgrade() else {
                return done(Ok(without_elements(got)));
            };
            let stale = StaleReplicas::default();
            let found_stale = stale.clone();
            let callback = Box::new(move |selected: Result<(KeyRead, usize), KvError>| {
                done(selected.map(|(key_read, omitted)| {
                    found_stale.correct(&mut got.replicas, key_read.what);
                    TextRead {
                        got,
                        elements: Some(key_read),
                        omitted,
                    }
                }));
            });
            reader.read_selected(space, name, (read, selection), stale, callback);
        });
        self.records.get_record(keyspace, key, options, looked);
    }

    /// Determines the type of a key from its record `object`. For a collection, also checks that it
    /// has at least one element.
    pub fn key_type(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        object: Option<&Object>,
        done: Done<Result<KeyType, KvError>>,
    ) {
        if let Some(key_type) = self.type_in_record(object) {
            return done(Ok(key_type));
        }
        let callback = Box::new(move |key_read: Result<KeyRead, KvError>| {
            done(key_read.map(|key_read| key_read.what))
        });
        self.read(keyspace, key, ElementSelection::Any, callback);
    }

    /// Like [`CollectionReader::key_type`], but also returns the record that has this type. The key
    /// may have changed its type since `object` was read.
    #[doc(hidden)]
    pub fn typed_record(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        object: Option<Object>,
        done: Done<Result<(KeyType, Option<Object>), KvError>>,
    ) {
        if let Some(key_type) = self.type_in_record(object.as_ref()) {
            return done(Ok((key_type, object)));
        }
        let callback = Box::new(move |key_read: Result<KeyRead, KvError>| {
            let type_of =
                |record: &Option<Object>| Some(record.as_ref()?.version().collection()?.of);
            done(key_read.map(
                |key_read| match type_of(&key_read.head) == type_of(&object) {
                    true => (key_read.what, object),
                    false => (key_read.what, key_read.head),
                },
            ))
        });
        self.read(keyspace, key, ElementSelection::Any, callback);
    }

    /// Returns the type of a key with the record `object`. `None` if that depends on its elements.
    fn type_in_record(&self, object: Option<&Object>) -> Option<KeyType> {
        let wall_ms = self.node.wall_ms();
        match object.map(Object::version) {
            Some(version) if version.is_live(wall_ms) => Some(KeyType::String),
            Some(version) if version.collection_at(wall_ms).is_some() => None,
            _ => Some(KeyType::Nothing),
        }
    }

    /// Returns whether `got` is partial; see [`KeyRead::is_partial`].
    pub(crate) fn is_partial(&self, keyspace: &Keyspace, key: &[u8], got: &GetOutcome) -> bool {
        let reachable = || self.records.reachable(key, keyspace.defaults.n);
        has_fallback(&got.replicas) || !reachable().has_majority()
    }
}
