//! A map in the order of store keys. Many of them begin alike, so they are compared as numbers, not byte by byte: see [`order`].

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use ref_cast::RefCast;

use crate::place::order;

/// What is known of some store keys.
#[derive(Debug, Clone)]
pub(crate) struct Ordered<T>(BTreeMap<Key, T>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Key(Bytes);

impl Ord for Key {
    fn cmp(&self, other: &Key) -> Ordering {
        order(&self.0, &other.0)
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Key) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// A store key as it is looked for.
#[derive(PartialEq, Eq, RefCast)]
#[repr(transparent)]
struct Sought([u8]);

impl Ord for Sought {
    fn cmp(&self, other: &Sought) -> Ordering {
        order(&self.0, &other.0)
    }
}

impl PartialOrd for Sought {
    fn partial_cmp(&self, other: &Sought) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Borrow<Sought> for Key {
    fn borrow(&self) -> &Sought {
        Sought::ref_cast(&self.0)
    }
}

impl<T> Default for Ordered<T> {
    fn default() -> Ordered<T> {
        Ordered(BTreeMap::new())
    }
}

impl<T> Ordered<T> {
    pub(crate) fn get(&self, key: &[u8]) -> Option<&T> {
        self.0.get(Sought::ref_cast(key))
    }

    pub(crate) fn insert(&mut self, key: Bytes, value: T) {
        self.0.insert(Key(key), value);
    }

    /// From the first key on to before the second.
    pub(crate) fn range<'a>(
        &'a self,
        from: &[u8],
        to: &[u8],
    ) -> impl DoubleEndedIterator<Item = (&'a Bytes, &'a T)> + use<'a, T> {
        self.between(from, Bound::Excluded(Sought::ref_cast(to)))
    }

    /// From this key on.
    pub(crate) fn from<'a>(
        &'a self,
        from: &[u8],
    ) -> impl DoubleEndedIterator<Item = (&'a Bytes, &'a T)> + use<'a, T> {
        self.between(from, Bound::Unbounded)
    }

    fn between<'a>(
        &'a self,
        from: &[u8],
        to: Bound<&Sought>,
    ) -> impl DoubleEndedIterator<Item = (&'a Bytes, &'a T)> + use<'a, T> {
        let from = Bound::Included(Sought::ref_cast(from));
        let found = self.0.range::<Sought, _>((from, to));
        found.map(|(key, value)| (&key.0, value))
    }

    /// All, in order.
    pub(crate) fn into_iter(self) -> impl Iterator<Item = (Bytes, T)> {
        self.0.into_iter().map(|(key, value)| (key.0, value))
    }
}
