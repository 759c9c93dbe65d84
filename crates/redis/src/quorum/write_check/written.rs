//! Remembers, in bounded memory, which elements of one key a connection has written.

use bytes::Bytes;
use rkv_quorum::object::Collection;

/// Maximum number of remembered names.
const MAX_NAMES: usize = 1_024;
/// Limit on their total size in bytes.
const MAX_NAME_BYTES: usize = 32 << 10;
/// A buffer with a larger capacity in bytes is freed instead of reused.
const KEPT_BYTES: usize = 1_024;

/// The written elements of one key.
#[derive(Debug, Clone, Default)]
pub(crate) struct Written {
    /// The names, concatenated.
    names: Vec<u8>,
    /// The collection type and the length of each name.
    entries: Vec<(Collection, u16)>,
    /// The collection types with written elements whose names are not remembered, each with a lower
    /// bound on the HLC time of those writes.
    unnamed: Vec<(Collection, u64)>,
    /// A lower bound on the HLC time of the last write. Recorded only if the keyspace sets w.
    pub(crate) last_began: Option<u64>,
}

impl Written {
    #[inline]
    pub(crate) fn clear(&mut self) {
        if self.names.capacity() > KEPT_BYTES || self.entries.capacity() > KEPT_BYTES / 4 {
            *self = Written::default();
        }
        self.names.clear();
        self.entries.clear();
        self.unnamed.clear();
        self.last_began = None;
    }

    /// Records writes of the elements `names`, which start at the HLC time `now` or later.
    pub(crate) fn add_named<'a>(
        &mut self,
        collection_type: Collection,
        names: impl Iterator<Item = &'a Bytes>,
        now: u64,
    ) {
        for name in names {
            if self.entries.len() == MAX_NAMES || self.names.len() + name.len() > MAX_NAME_BYTES {
                return self.add_unnamed(collection_type, now);
            }
            self.names.extend_from_slice(name);
            self.entries.push((collection_type, name.len() as u16));
        }
    }

    /// Records a write of elements with unknown names, which starts at the HLC time `now` or later.
    pub(crate) fn add_unnamed(&mut self, collection_type: Collection, now: u64) {
        match self.unnamed.iter_mut().find(|it| it.0 == collection_type) {
            // The clock may have been set back.
            Some((_, since)) => *since = now.min(*since),
            None => self.unnamed.push((collection_type, now)),
        }
    }

    /// Returns the remembered names, with repetitions.
    pub(super) fn named(&self) -> impl Iterator<Item = (Collection, &[u8])> {
        let mut rest = &self.names[..];
        self.entries.iter().map(move |(collection_type, length)| {
            let name;
            (name, rest) = rest.split_at(usize::from(*length));
            (*collection_type, name)
        })
    }

    /// Returns the collection types with written elements whose names are not remembered, each with
    /// a lower bound on the HLC time of those writes.
    pub(super) fn unnamed(&self) -> &[(Collection, u64)] {
        &self.unnamed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_beyond_either_limit_are_replaced_by_a_time() {
        for (length, expected) in [(1, MAX_NAMES), (MAX_NAME_BYTES / 2, 2), (1 << 16, 0)] {
            let (mut written, name) = (Written::default(), Bytes::from(vec![b'x'; length]));
            for now in 0..2 * MAX_NAMES as u64 {
                written.add_named(Collection::Set, [&name].into_iter(), now);
            }
            assert_eq!(written.named().filter(|it| it.1 == name).count(), expected);
            assert_eq!(written.unnamed(), [(Collection::Set, expected as u64)]);
        }
    }
}
