//! The names of the virtual streams through which clients watch the changes of a keyspace.

use bytes::Bytes;

/// The start of every such name.
const NAMESPACE: &[u8] = b"__changes__:";

/// The error for a transaction or a script that names a change feed.
pub const NOT_ATOMIC: &str = "ERR a __changes__ stream cannot be used in a transaction or a script";

/// Returns whether `key` is reserved for change feeds in a keyspace that retains its changes.
#[inline]
pub fn is_reserved(key: &[u8]) -> bool {
    key.starts_with(NAMESPACE)
}

/// The keys whose changes a virtual stream contains.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Feed {
    /// `__changes__:prefix:P`: the keys that start with these bytes.
    Prefix(Bytes),
    /// `__changes__:key:K`: one key.
    Key(Bytes),
}

impl Feed {
    /// Parses the name of a stream. `None` if it has neither form.
    pub fn parse(name: &[u8]) -> Option<Feed> {
        let rest = name.strip_prefix(NAMESPACE)?;
        let after = |form: &[u8]| rest.strip_prefix(form).map(Bytes::copy_from_slice);
        let prefix = after(b"prefix:".as_slice()).map(Feed::Prefix);
        prefix.or_else(|| after(b"key:".as_slice()).map(Feed::Key))
    }

    /// Returns the name of the stream.
    pub fn name(&self) -> Bytes {
        let (form, bytes) = match self {
            Feed::Prefix(prefix) => ("prefix:", prefix),
            Feed::Key(key) => ("key:", key),
        };
        Bytes::from([NAMESPACE, form.as_bytes(), &bytes[..]].concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip() {
        for text in ["", "user:", "key:prefix:", "__changes__:key:a"] {
            for feed in [Feed::Prefix(text.into()), Feed::Key(text.into())] {
                assert!(is_reserved(&feed.name()));
                assert_eq!(Feed::parse(&feed.name()), Some(feed));
            }
        }
        for name in ["__changes__:", "__changes__:prefix", "key:a"] {
            assert_eq!(Feed::parse(name.as_bytes()), None);
        }
    }
}
