//! Hashes, sets, sorted sets and strings in parts of eventual keyspaces.
//!
//! A collection is the key's own object, its head, and an object for each field or member, its parts
//! (`rkv_quorum::object::Collection`). Each is read and written by itself, with quorums like any key, so a write of one field costs
//! that field. `read` fields by name · `pages` all of them · `write` changes some · `several` runs many requests side by side.
//! `text` puts strings together · `count` INCR · `score` encodes scores · `siblings` values side by side.

mod count;
mod pages;
mod read;
mod score;
mod several;
mod siblings;
mod text;
mod write;

use bytes::Bytes;
use rkv_quorum::object::{Collection, Object, Version};
use rkv_ring::Slot;
use rkv_storage::StoreKey;

use crate::coordinate::Place;
use crate::keyspace::Keyspace;

pub use count::Added;
pub(crate) use count::Numbers;
pub use pages::Wanted;
pub use score::{score_bytes, score_of};
pub use siblings::{MOST_SIBLINGS, Over, Seen, Sibling, Siblings, ending_of};
pub use write::{Change, Changed};

/// What a quorum has told of a key.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Held {
    /// Its own object.
    pub head: Option<Object>,
    /// What it is.
    pub what: What,
    /// Those parts that were asked for and are there, by name: in the order of the names' hashes.
    pub parts: Vec<(Bytes, Bytes)>,
    /// Where to go on, of who asked for a page; none: there is no more.
    pub next: Option<u64>,
    /// The hybrid time before it was asked for. None: nobody noted it.
    pub as_of: Option<u64>,
}

impl Held {
    /// When it ends, in unix milliseconds.
    pub fn ends_ms(&self) -> Option<u64> {
        self.head.as_ref()?.version().ends_ms()
    }
}

/// What a key is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum What {
    /// Not there.
    #[default]
    Nothing,
    /// A string.
    String,
    /// One of these, with a part at least.
    Collection(Collection),
}

impl What {
    /// What TYPE calls it.
    pub fn as_str(self) -> &'static str {
        match self {
            What::Nothing => "none",
            What::String => "string",
            What::Collection(of) => of.as_str(),
        }
    }
}

/// Where the part `name` of a key lies.
fn place_of(keyspace: &Keyspace, key: &[u8], of: Collection, name: &[u8]) -> Place {
    let (slot, whole) = keyspace.locate(key);
    let key = StoreKey::part(&whole, of as u8, name);
    Place { slot, key }
}

/// A key's own place.
fn place_of_whole(keyspace: &Keyspace, key: &[u8]) -> Place {
    let (slot, key): (Slot, Bytes) = keyspace.locate(key);
    Place { slot, key }
}

/// The value of a part, if it is there.
fn living(head: &Version, part: Option<&Object>, wall_ms: u64) -> Option<Bytes> {
    let part = part.filter(|part| head.holds(part.version(), wall_ms))?;
    Some(part.body().clone())
}

#[cfg(test)]
mod tests;
