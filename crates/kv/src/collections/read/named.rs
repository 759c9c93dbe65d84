//! Reads the metadata record of a collection, and elements by name.
//!
//! A single element shares one request with the record, if that can be part of a batch. Otherwise,
//! and if the replicas disagree, each takes a quorum get, which also repairs them.

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::items::read_items;
use rkv_messages::packed::PackedPage;
use rkv_quorum::object::{Collection, Object};
use rkv_quorum::outcome::GetOutcome;
use rkv_quorum::policy::GetOptions;
use rkv_storage::StoreKey;
use rkv_storage::key_encoding::after;

use super::CollectionReader;
use crate::collections::fan_out::{ReplySize, fan_out};
use crate::collections::plan::newest_of;
use crate::collections::{KeyRead, KeyType, element_location, key_location, living};
use crate::coordinate::{KeyLocation, PageReplies};
use crate::environment::Done;
use crate::error::KvError;
use crate::expire::timing::has_expired_during;
use crate::keyspace::{Keyspace, read_watermark};
use crate::store::ReadMode;

/// A read in progress.
struct NamedRead {
    keyspace: Keyspace,
    key: Bytes,
    collection_type: Collection,
    names: Vec<Bytes>,
    done: Done<Result<KeyRead, KvError>>,
}

/// A metadata record and one element, as far as they are stored.
#[derive(Default)]
struct Stored {
    record: Option<Object>,
    element: Option<Object>,
}

impl Stored {
    fn decode(items: Bytes) -> Option<Stored> {
        let mut stored = Stored::default();
        for (key, entry) in read_items(items).ok()? {
            let object = Some(Object::decode(entry).ok()?);
            match StoreKey::is_part(&key) {
                true => stored.element = object,
                false => stored.record = object,
            }
        }
        Some(stored)
    }

    /// Merges the replies. `None` if a replica needs a repair.
    fn agreed(replies: PageReplies) -> Option<Stored> {
        let mut replies = replies.into_iter().map(|reply| reply.items);
        let first = replies.next()?;
        let mut merged = Stored::decode(first.clone())?;
        for other in replies.filter(|other| *other != first) {
            let other = Stored::decode(other)?;
            let (record, other_record) = (merged.record.as_mut()?, other.record?);
            if merged.element != other.element
                || !record.version().shows_same_elements(other_record.version())
            {
                return None;
            }
            record.merge(&other_record);
        }
        Some(merged)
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
        let view = self.node.host().view_now();
        let policy = (self.records).get_policy(&view, keyspace, key, &GetOptions::default());
        drop(view);
        let location = key_location(keyspace, key);
        let read = NamedRead {
            keyspace: keyspace.clone(),
            key: location.key.slice(location.key.len() - key.len()..),
            collection_type,
            names,
            done,
        };
        // A page counts the replicas that store nothing.
        let (Some(policy), [name]) = (policy.ok().filter(|it| it.notfound_ok), &read.names[..])
        else {
            return self.get_each(read);
        };
        let to = after(&StoreKey::part(&location.key, collection_type as u8, name));
        let page = PackedPage {
            from: to.slice(..to.len() - 1),
            to,
            most: 1,
            bare: false,
        };
        let (reader, began_ms) = (self.clone(), self.node.now_ms());
        let done = Box::new(move |replies: Option<PageReplies>| {
            let has_just_expired = |record: &Object| {
                let read_ms = reader.node.now_ms().saturating_sub(began_ms);
                has_expired_during(record.version(), read_ms, || reader.node.wall_ms())
            };
            let is_final = |stored: &Stored| !stored.record.as_ref().is_some_and(has_just_expired);
            let Some(stored) = replies.and_then(Stored::agreed).filter(is_final) else {
                return reader.get_each(read);
            };
            let floor = read_watermark(&reader.node.host().view_now(), read.keyspace.id);
            match floor {
                Ok(floor) => {
                    let unflushed = |it: Option<Object>| it?.above(floor);
                    let element = [unflushed(stored.element)];
                    reader.conclude(read, unflushed(stored.record), &element, false);
                }
                Err(error) => (read.done)(Err(error)),
            }
        });
        self.records.get_page(location, page, policy, done);
    }

    /// Reads the record and each element with a quorum get.
    fn get_each(self: &Arc<Self>, read: NamedRead) {
        let (keyspace, key, of) = (
            read.keyspace.clone(),
            read.key.clone(),
            read.collection_type,
        );
        let elements = (read.names.iter()).map(|name| element_location(&keyspace, &key, of, name));
        let locations = std::iter::once(key_location(&keyspace, &key))
            .chain(elements)
            .collect();
        let records = self.records.clone();
        let get = move |location: KeyLocation, done| {
            let options = (&GetOptions::default(), ReadMode::Partial);
            records.get_at(&keyspace, &key, location, options, done);
        };
        let value_bytes: ReplySize<Result<GetOutcome, KvError>> = |got| {
            let object = got.as_ref().ok().and_then(|got| got.object.as_ref());
            object.map_or(0, |object| object.body().len())
        };
        let has_large_values = matches!(of, Collection::Hash | Collection::Text);
        let reader = self.clone();
        let done = move |results: Vec<Result<GetOutcome, KvError>>| {
            let results = match Result::<Vec<_>, _>::from_iter(results) {
                Ok(results) => results,
                Err(error) => return (read.done)(Err(error)),
            };
            let is_partial =
                (results.iter()).any(|got| reader.is_partial(&read.keyspace, &read.key, got));
            let mut objects = results.into_iter().map(|got| got.object);
            let record = objects.next().flatten();
            reader.conclude(read, record, &Vec::from_iter(objects), is_partial);
        };
        let reply_size = has_large_values.then_some(value_bytes);
        fan_out(locations, Box::new(get), reply_size, Box::new(done));
    }

    /// Replies with the `elements` that are live, which are in the order of the names.
    fn conclude(
        self: &Arc<Self>,
        read: NamedRead,
        record: Option<Object>,
        elements: &[Option<Object>],
        is_partial: bool,
    ) {
        let (newest, newest_version) = newest_of(elements.iter().flatten().map(|it| *it.version()));
        let (version, wall_ms) = (record.as_ref().map(Object::version), self.node.wall_ms());
        let if_live = |(name, element): (Bytes, &Option<Object>)| {
            Some((name, living(version?, element.as_ref(), wall_ms)?))
        };
        let parts = Vec::from_iter(read.names.into_iter().zip(elements).filter_map(if_live));
        let current = version.and_then(|it| it.collection_at(wall_ms));
        let key_read = KeyRead {
            head: record,
            what: KeyType::Collection(read.collection_type),
            parts,
            newest,
            newest_version,
            is_partial,
            ..KeyRead::default()
        };
        if !key_read.parts.is_empty() || current.is_some_and(|it| it.of == read.collection_type) {
            return (read.done)(Ok(key_read));
        }
        let (record, done) = (key_read.head.clone(), read.done);
        let done = Box::new(move |key_type: Result<KeyType, KvError>| {
            done(key_type.map(|what| KeyRead { what, ..key_read }));
        });
        self.key_type(&read.keyspace, &read.key, record.as_ref(), done);
    }
}
