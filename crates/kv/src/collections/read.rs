//! Reads elements by name, each with a quorum get, and determines the type of a key.

pub(crate) mod fold;
pub(crate) mod page_quorum;
pub(crate) mod pages;

use std::sync::Arc;

use bytes::Bytes;
use rkv_quorum::object::{Collection, Object};
use rkv_quorum::outcome::GetOutcome;
use rkv_quorum::policy::GetOptions;

use super::fan_out::fan_out;
use super::sloppy::has_fallback;
use super::{ElementSelection, KeyRead, KeyType, living, place_of, place_of_key};
use crate::coordinate::KeyLocation;
use crate::error::KvError;
use crate::keyspace::Keyspace;
use crate::node_core::{Done, NodeCore};

impl NodeCore {
    /// Reads the named elements of a collection of type `of`. The result has no elements if the key
    /// has another type.
    pub fn parts_named(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        (of, names): (Collection, Vec<Bytes>),
        done: Done<Result<KeyRead, KvError>>,
    ) {
        let done = self.dated(done);
        let whole = place_of_key(keyspace, key);
        let parts = names.iter().map(|name| place_of(keyspace, key, of, name));
        let places = std::iter::once(whole).chain(parts).collect();
        let (engine, space, name) = (self.clone(), keyspace.clone(), key.to_vec());
        let callback = move |results: Vec<Result<GetOutcome, KvError>>| {
            let results: Result<Vec<_>, _> = results.into_iter().collect();
            let results = match results {
                Ok(results) => results,
                Err(error) => return done(Err(error)),
            };
            let is_partial = results
                .iter()
                .any(|got| engine.is_partial(&space, &name, got));
            let mut objects = results.into_iter().map(|got| got.object);
            let head = objects.next().flatten();
            let wall_ms = engine.wall_ms();
            let lives = |(name, part): (Bytes, Option<Object>)| {
                let value = living(head.as_ref()?.version(), part.as_ref(), wall_ms)?;
                Some((name, value))
            };
            let parts: Vec<_> = names.into_iter().zip(objects).filter_map(lives).collect();
            if !parts.is_empty() {
                return done(Ok(KeyRead {
                    head,
                    what: KeyType::Collection(of),
                    parts,
                    is_partial,
                    ..KeyRead::default()
                }));
            }
            let held = head.clone();
            let callback = Box::new(move |what: Result<KeyType, KvError>| {
                done(what.map(|what| KeyRead {
                    head,
                    what,
                    is_partial,
                    ..KeyRead::default()
                }));
            });
            engine.what(&space, &name, held.as_ref(), callback);
        };
        self.get_places(keyspace, key, places, Box::new(callback));
    }

    /// Wraps `done` so that the result carries the current HLC time in [`KeyRead::as_of`].
    pub(super) fn dated(
        &self,
        done: Done<Result<KeyRead, KvError>>,
    ) -> Done<Result<KeyRead, KvError>> {
        let as_of = Some(self.clock().reading(self.wall_ms()));
        Box::new(move |held| done(held.map(|held| KeyRead { as_of, ..held })))
    }

    /// Determines the type of a key from its record `object`. For a collection, also checks that it
    /// has at least one element.
    pub fn what(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        object: Option<&Object>,
        done: Done<Result<KeyType, KvError>>,
    ) {
        let wall_ms = self.wall_ms();
        let version = object.map(Object::version);
        if version.is_some_and(|version| version.is_live(wall_ms)) {
            return done(Ok(KeyType::String));
        }
        if version.is_none_or(|version| version.collection_at(wall_ms).is_none()) {
            return done(Ok(KeyType::Nothing));
        }
        let callback =
            Box::new(move |held: Result<KeyRead, KvError>| done(held.map(|held| held.what)));
        self.parts(keyspace, key, ElementSelection::Any, callback);
    }

    /// Reads the metadata record of a collection. The result may be partial.
    pub(super) fn get_metadata(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        done: Done<Result<GetOutcome, KvError>>,
    ) {
        let place = place_of_key(keyspace, key);
        self.get_at(keyspace, key, place, (&GetOptions::default(), true), done);
    }

    /// Returns whether `got` is partial; see [`KeyRead::is_partial`].
    pub(super) fn is_partial(&self, keyspace: &Keyspace, key: &[u8], got: &GetOutcome) -> bool {
        has_fallback(&got.replicas) || !self.reachable(key, keyspace.defaults.n).has_majority()
    }

    /// Reads the records at `places`, each of which is `key` itself or one of its elements.
    fn get_places(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        places: Vec<KeyLocation>,
        done: Done<Vec<Result<GetOutcome, KvError>>>,
    ) {
        let (space, key) = (keyspace.clone(), Bytes::copy_from_slice(key));
        let get = move |engine: &Arc<NodeCore>, place: KeyLocation, done| {
            engine.get_at(&space, &key, place, (&GetOptions::default(), true), done);
        };
        fan_out(self, places, Box::new(get), done);
    }
}
