//! Reports the versions that each owner stores for a key and its elements.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::items::read_items;
use rkv_messages::message::{Answer, Command};
use rkv_messages::stored_read::STORED_ONLY;
use rkv_quorum::object::{Collection, Version};
use rkv_ring::NodeName;
use rkv_storage::StoreKey;
use rkv_storage::key_encoding::after;

use super::{Inspection, Owner};
use crate::coordinate::Reply;
use crate::environment::Done;
use crate::error::KvError;
use crate::keyspace::Keyspace;
use crate::store::RecordStore;

/// A range of the store keys of one collection's elements.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ElementRange {
    /// The start, inclusive.
    pub from: Bytes,
    /// The end, exclusive.
    pub to: Bytes,
    /// Maximum number of elements per reply.
    pub limit: u32,
}

impl ElementRange {
    /// Returns the range that contains only the element `name`.
    pub fn named(keyspace: &Keyspace, key: &[u8], of: Collection, name: &[u8]) -> ElementRange {
        let from = StoreKey::part(&keyspace.locate(key).1, of as u8, name);
        let to = after(&from);
        ElementRange { from, to, limit: 1 }
    }

    /// Returns the range of all elements of a type.
    pub fn all(keyspace: &Keyspace, key: &[u8], of: Collection, limit: u32) -> ElementRange {
        let (from, to) = StoreKey::parts_from(&keyspace.locate(key).1, of as u8, 0);
        ElementRange { from, to, limit }
    }
}

/// The versions that one owner stores, without those that a flush has removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnerVersions {
    /// The owner.
    pub node: NodeName,
    /// The key's own record.
    pub record: Option<Version>,
    /// The elements, including tombstones, by store key.
    pub elements: BTreeMap<Bytes, Version>,
    /// The store key at which the reply ends, if that is before the end of the range.
    pub next: Option<Bytes>,
}

impl RecordStore {
    /// Calls `done` with the versions of the record of `key` and of the elements in `range`, from
    /// each owner that replies in time. An owner replies only once it has stored those versions.
    ///
    /// A range requires that the keyspace allows collections. An owner that is catching up or
    /// handing off does not report it.
    #[doc(hidden)]
    pub fn inspect_versions(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        range: Option<ElementRange>,
        timeout_ms: u64,
        done: Done<Result<Vec<OwnerVersions>, KvError>>,
    ) {
        if let Err(error) = self.may_read(&self.node.view(), keyspace, key) {
            return done(Err(error));
        }
        let (slot, key) = keyspace.locate(key);
        let command = match range {
            None => Command::Inspect { key },
            Some(range) => Command::Parts {
                whole: key,
                from: Box::new(range.from),
                to: Box::new(range.to),
                most: range.limit,
                bare: true,
            },
        };
        self.start_round(Inspection {
            keyspace: keyspace.id,
            slot,
            command,
            body: Bytes::from_static(STORED_ONLY),
            until_ms: self.node.now_ms().saturating_add(timeout_ms),
            parse: owner_versions,
            done: Box::new(|replies| done(replies.map(|it| it.into_iter().flatten().collect()))),
        });
    }
}

/// Returns `None` if the owner has not reported its versions, or one of them is invalid.
fn owner_versions(owner: Owner, reply: Option<Reply>) -> Option<OwnerVersions> {
    let Reply { answer, body, .. } = reply?;
    let (items, next) = match answer {
        Answer::Held(_) if body.is_empty() => (Vec::new(), None),
        Answer::Held(_) => (vec![(Bytes::new(), body)], None),
        Answer::Keys { next, .. } => (read_items(body).ok()?, next),
        _ => return None,
    };
    let mut versions = OwnerVersions {
        node: owner.node,
        record: None,
        elements: BTreeMap::new(),
        next,
    };
    for (key, entry) in items {
        match Version::peek(&entry).ok()?.above(owner.flush_watermark) {
            Some(element) if element.is_part() => {
                versions.elements.insert(key, element);
            }
            Some(record) => versions.record = Some(record),
            None => {}
        }
    }
    Some(versions)
}
