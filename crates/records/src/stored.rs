//! Converts between records and the values in a node's store.

use bytes::Bytes;
use rkv_quorum::object::Collection;
use rkv_types::values::stored_key::InlineValue;

use crate::record::{Content, Field};

/// The names and values of the elements of a collection in a quorum keyspace.
type Elements = Vec<(Bytes, Bytes)>;

/// Converts a value that a Raft keyspace stores within the key's metadata record.
impl From<InlineValue> for Content {
    fn from(value: InlineValue) -> Content {
        let field = |((name, value), expires_at_ms)| Field {
            name,
            value,
            expires_at_ms,
        };
        match value {
            InlineValue::String(value) => Content::String(value),
            InlineValue::Hash(fields) => Content::hash(fields.into_iter().map(field).collect()),
            InlineValue::Set(members) => Content::Set(members),
            InlineValue::SortedSet(members) => Content::SortedSet(members),
            InlineValue::List(elements) => Content::List(elements),
        }
    }
}

impl Content {
    /// Converts the elements of a collection in a quorum keyspace. `score` decodes a score.
    ///
    /// # Panics
    ///
    /// If the collection is a counter, which is read as a string.
    pub fn from_elements(
        collection: Collection,
        elements: Elements,
        score: fn(&[u8]) -> f64,
    ) -> Content {
        let elements = elements.into_iter();
        match collection {
            Collection::Hash => Content::Hash(elements.collect()),
            Collection::Set => Content::Set(elements.map(|(member, _)| member).collect()),
            Collection::SortedSet => {
                Content::SortedSet(elements.map(|it| (it.0, score(&it.1))).collect())
            }
            Collection::Text => unreachable!("the node core returns Text collections as strings"),
        }
    }

    /// The inverse of [`Content::from_elements`]; `score` encodes a score. Returns `None` unless
    /// the content is a collection that a quorum keyspace can store.
    pub fn into_elements(self, score: fn(f64) -> Bytes) -> Option<(Collection, Elements)> {
        Some(match self {
            Content::Hash(fields) => (Collection::Hash, fields),
            Content::Set(members) => {
                let elements = members.into_iter().map(|member| (member, Bytes::new()));
                (Collection::Set, elements.collect())
            }
            Content::SortedSet(members) => {
                let elements = members.into_iter().map(|it| (it.0, score(it.1)));
                (Collection::SortedSet, elements.collect())
            }
            _ => return None,
        })
    }
}
