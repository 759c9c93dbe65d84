//! What a replica reports about a collection in its reply to
//! [`Command::Keys`](crate::message::Command::Keys).
//!
//! A collection exists only while its merged replicas have a live element. The coordinator needs no
//! further read if all replicas report the same [`Evidence`], unless that is `Undecided`.

/// The body of a command whose sender understands [`Evidence`]. The value of each listed collection
/// then has it, and `live` counts all of them. An older replica ignores the body, and lists only the
/// keys that it finds live, without values.
pub const WITH_EVIDENCE: &[u8] = &[1];

/// The state of an unexpired collection on one replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Evidence {
    /// It has a live element. The hash covers the metadata record and the first such element.
    Live(u64),
    /// It has no live element. The hash covers the metadata record.
    Empty(u64),
    /// The elements that the replica has examined are not live, but there are more.
    Undecided,
}

impl Evidence {
    /// Returns the value of the listed item.
    pub fn encode(self) -> [u8; 9] {
        let (tag, hash) = match self {
            Evidence::Undecided => (0, 0),
            Evidence::Live(hash) => (1, hash),
            Evidence::Empty(hash) => (2, hash),
        };
        let mut encoded = [tag; 9];
        encoded[1..].copy_from_slice(&hash.to_be_bytes());
        encoded
    }

    /// Returns whether a key exists that all replicas have listed with `value`. `None` if only a
    /// read can tell.
    pub fn proves_live(value: &[u8]) -> Option<bool> {
        match value.first() {
            None | Some(1) => Some(true),
            Some(2) => Some(false),
            Some(_) => None,
        }
    }
}
