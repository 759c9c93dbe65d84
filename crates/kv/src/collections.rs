//! Multi-record values in eventual keyspaces: hashes, sets, sorted sets, counters and siblings.
//!
//! A collection (`rkv_quorum::object::Collection`) consists of a metadata record (`head`), stored
//! under the key itself, and one record per element (`part`). Each record is read and written
//! independently, with the usual quorums, so the cost of writing a field does not depend on the
//! size of the collection.
//!
//! ```text
//! key            -> metadata: type, collection version, delete watermark, expiry
//! key + "field1" -> element:  collection version, timestamp, value
//! key + "field2" -> element:  collection version, timestamp, value
//! ```
//!
//! An element's version is normally the time of its own write. Deleting the key only updates the
//! metadata record, which invalidates the elements of all earlier versions.
//!
//! - `read`: reads elements by name, in pages or through a fold.
//! - `plan`: decides what a write stores. `model` checks its rules in all short histories.
//! - `write`: writes and deletes elements.
//! - `counter`: INCR and related commands.
//! - `siblings`: concurrently written values.
//! - `text`: assembles strings that are stored as elements.
//! - `sloppy`: the quorum of the read that precedes a write.
//! - `fan_out`: runs many requests concurrently.
//! - `score`: the encoding of sorted set scores.
//! - [`salvage`]: reads the keys in a damaged store.

mod counter;
pub(crate) mod fan_out;
mod plan;
mod read;
pub mod salvage;
mod score;
mod siblings;
mod sloppy;
mod text;
mod write;

use bytes::Bytes;
use rkv_quorum::object::{Collection, Object, Version};

use rkv_storage::StoreKey;

use crate::coordinate::KeyLocation;
use crate::keyspace::Keyspace;

pub use crate::limits::{MAX_SIBLINGS, SIBLING_REPLY_BYTES};
pub use counter::{CounterStore, IncrementResult};
#[doc(hidden)]
pub use read::SiblingSelection;
pub use read::{CollectionReader, ElementFold, ElementSelection, Folded};
pub use score::{score_bytes, score_of};
pub use siblings::{CausalContext, Replaces, Sibling, SiblingStore, Siblings, ending_of};
pub use write::{Change, ChangeOutcome, Changed, CollectionWriter};

pub(crate) use counter::Consolidator;
pub(crate) use plan::{Rules, default_expiry, expiry_write};
pub(crate) use read::StaleReplicas;

#[doc(hidden)]
pub use crate::compat::collections_names::*;

/// The result of a quorum read of a key and its elements.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeyRead {
    /// The record stored under the key itself: a string, a tombstone or collection metadata.
    pub head: Option<Object>,
    /// The key's type.
    pub what: KeyType,
    /// The requested elements that exist, as (name, value) pairs. Range reads return them in name
    /// hash order.
    pub parts: Vec<(Bytes, Bytes)>,
    /// The cursor for the next page. `None` if there are no more pages.
    pub next: Option<u64>,
    /// The HLC time just before the read, which a write that follows takes as its own. `None` if it
    /// was not recorded.
    pub as_of: Option<u64>,
    /// The highest HLC time of the elements that were read by name, including removed ones.
    pub newest: u64,
    /// The highest version time of the elements that were read by name, except for removed ones.
    pub newest_version: u64,
    /// Whether the read was served without a majority of the owners because some are unavailable.
    /// It may then lack any write that this side of a network partition has not seen.
    pub is_partial: bool,
    /// The stored version of the element that an increment is about to write, even if it is not
    /// visible. `None` for all other reads.
    pub probed: Option<Version>,
}

impl KeyRead {
    /// Returns the key's expiry time in Unix milliseconds.
    pub fn ends_ms(&self) -> Option<u64> {
        self.head.as_ref()?.version().ends_ms()
    }
}

/// The type of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum KeyType {
    /// The key does not exist.
    #[default]
    Nothing,
    /// A string.
    String,
    /// A collection with at least one element, except in [`CollectionReader::read_named`].
    Collection(Collection),
}

impl KeyType {
    /// Returns the name that TYPE reports.
    pub fn as_str(self) -> &'static str {
        match self {
            KeyType::Nothing => "none",
            KeyType::String => "string",
            KeyType::Collection(collection_type) => collection_type.as_str(),
        }
    }
}

/// Returns the location of the element `name` of a key.
fn element_location(
    keyspace: &Keyspace,
    key: &[u8],
    collection_type: Collection,
    name: &[u8],
) -> KeyLocation {
    let (slot, store_key) = keyspace.locate(key);
    let key = StoreKey::part(&store_key, collection_type as u8, name);
    KeyLocation { slot, key }
}

/// Returns the location of the key's own record.
fn key_location(keyspace: &Keyspace, key: &[u8]) -> KeyLocation {
    let (slot, key) = keyspace.locate(key);
    KeyLocation { slot, key }
}

/// Returns the value of an element if it is live according to `head`.
fn living(head: &Version, part: Option<&Object>, wall_ms: u64) -> Option<Bytes> {
    let part = part.filter(|part| head.holds(part.version(), wall_ms))?;
    Some(part.body().clone())
}

#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;
