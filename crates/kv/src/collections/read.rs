//! Reads the elements of a collection, and determines the type of a key.
//!
//! An element that is read by name takes one quorum get. Ranges have their own protocol:
//!
//! - `pages`: reads all elements, or a page of them.
//! - `fold`: streams all elements in bounded memory.
//! - `siblings`: reads as many siblings as fit in a reply.
//! - `sibling_alarm`: reports a key that has nearly too many.

mod fold;
mod pages;
mod sibling_alarm;
mod siblings;

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_quorum::object::{Collection, Object};
use rkv_quorum::outcome::GetOutcome;
use rkv_quorum::policy::GetOptions;

use super::fan_out::{ReplySize, fan_out};
use super::plan::newest_of;
use super::sloppy::has_fallback;
use super::text::assemble;
use super::{KeyRead, KeyType, element_location, key_location, living};
use crate::coordinate::KeyLocation;
use crate::environment::Done;
use crate::error::KvError;
use crate::keyspace::{Keyspace, StringMode};
use crate::local_node::LocalNode;
use crate::range_read::RangeReader;
use crate::store::{ReadMode, RecordStore};

pub use fold::{ElementFold, Folded};
pub(super) use pages::ElementQuery;
pub use pages::ElementSelection;
use sibling_alarm::CrowdedKey;
pub use siblings::SiblingSelection;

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
    /// Reads the named elements of a collection of the given type. The result has no elements if
    /// the key has another type.
    ///
    /// A collection of the given type is reported as such even if all its elements were removed.
    /// [`CollectionReader::key_type`] detects that, but may have to read all their tombstones.
    pub fn read_named(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        (collection_type, names): (Collection, Vec<Bytes>),
        done: Done<Result<KeyRead, KvError>>,
    ) {
        let head_location = key_location(keyspace, key);
        let parts = names
            .iter()
            .map(|name| element_location(keyspace, key, collection_type, name));
        let locations = std::iter::once(head_location).chain(parts).collect();
        let (reader, space, name) = (self.clone(), keyspace.clone(), key.to_vec());
        let callback = move |results: Vec<Result<GetOutcome, KvError>>| {
            let results: Result<Vec<_>, _> = results.into_iter().collect();
            let results = match results {
                Ok(results) => results,
                Err(error) => return done(Err(error)),
            };
            let is_partial = results
                .iter()
                .any(|got| reader.is_partial(&space, &name, got));
            let elements = results.iter().skip(1).flat_map(|got| &got.object);
            let (newest, newest_version) = newest_of(elements.map(|it| *it.version()));
            let mut objects = results.into_iter().map(|got| got.object);
            let head = objects.next().flatten();
            let wall_ms = reader.node.wall_ms();
            let lives = |(name, part): (Bytes, Option<Object>)| {
                let value = living(head.as_ref()?.version(), part.as_ref(), wall_ms)?;
                Some((name, value))
            };
            let parts: Vec<_> = names.into_iter().zip(objects).filter_map(lives).collect();
            let collection = head
                .as_ref()
                .and_then(|it| it.version().collection_at(wall_ms));
            if !parts.is_empty() || collection.is_some_and(|it| it.of == collection_type) {
                return done(Ok(KeyRead {
                    head,
                    what: KeyType::Collection(collection_type),
                    parts,
                    newest,
                    newest_version,
                    is_partial,
                    ..KeyRead::default()
                }));
            }
            let record = head.clone();
            let callback = Box::new(move |key_type: Result<KeyType, KvError>| {
                done(key_type.map(|key_type| KeyRead {
                    head,
                    what: key_type,
                    newest,
                    newest_version,
                    is_partial,
                    ..KeyRead::default()
                }));
            });
            reader.key_type(&space, &name, record.as_ref(), callback);
        };
        self.get_records(
            keyspace,
            key,
            (collection_type, locations),
            Box::new(callback),
        );
    }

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
            let got = match got {
                Ok(got) if got.object.as_ref().is_some_and(is_text) => got,
                got => return done(got.map(without_elements)),
            };
            let Some(reader) = reader.upgrade() else {
                return done(Ok(without_elements(got)));
            };
            let callback = Box::new(move |selected: Result<(KeyRead, usize), KvError>| {
                done(selected.map(|(key_read, omitted)| TextRead {
                    got,
                    elements: Some(key_read),
                    omitted,
                }));
            });
            reader.read_selected(space, name, (read, selection), callback);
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
        let wall_ms = self.node.wall_ms();
        let version = object.map(Object::version);
        if version.is_some_and(|version| version.is_live(wall_ms)) {
            return done(Ok(KeyType::String));
        }
        if version.is_none_or(|version| version.collection_at(wall_ms).is_none()) {
            return done(Ok(KeyType::Nothing));
        }
        let callback = Box::new(move |key_read: Result<KeyRead, KvError>| {
            done(key_read.map(|key_read| key_read.what))
        });
        self.read(keyspace, key, ElementSelection::Any, callback);
    }

    /// Returns whether `got` is partial; see [`KeyRead::is_partial`].
    pub(crate) fn is_partial(&self, keyspace: &Keyspace, key: &[u8], got: &GetOutcome) -> bool {
        let reachable = || self.records.reachable(key, keyspace.defaults.n);
        has_fallback(&got.replicas) || !reachable().has_majority()
    }

    /// Reads the records at `locations`, each of which is `key` itself or one of its elements.
    fn get_records(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        (collection_type, locations): (Collection, Vec<KeyLocation>),
        done: Done<Vec<Result<GetOutcome, KvError>>>,
    ) {
        let (space, key) = (keyspace.clone(), Bytes::copy_from_slice(key));
        let records = self.records.clone();
        let get = move |location: KeyLocation, done| {
            records.get_at(
                &space,
                &key,
                location,
                (&GetOptions::default(), ReadMode::Partial),
                done,
            );
        };
        let value_bytes: ReplySize<Result<GetOutcome, KvError>> = |got| {
            let object = got.as_ref().ok().and_then(|got| got.object.as_ref());
            object.map_or(0, |object| object.body().len())
        };
        let has_large_values = matches!(collection_type, Collection::Hash | Collection::Text);
        let reply_size = has_large_values.then_some(value_bytes);
        fan_out(locations, Box::new(get), reply_size, done);
    }
}
