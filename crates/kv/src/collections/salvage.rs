//! Reads the keys of a quorum keyspace from the [recovered entries](Recovered) of a damaged store.

use bytes::Bytes;
use rkv_quorum::object::{Collection, Object, Version};
use rkv_ring::slot::SLOTS;
use rkv_storage::key_encoding::after;
use rkv_storage::salvage::Recovered;
use rkv_storage::{Backend as _, Error, StoreKey};

use super::{KeyRead, KeyType, living, score_of, text};
use crate::keyspace::StringMode;
use crate::replica::KV;

/// Size of a page of elements.
const PAGE_BYTES: usize = 1 << 20;

/// The bit of the keyspace ID under which elements are stored.
const ELEMENTS: u32 = 1 << 31;

/// A value, or a page of a collection.
#[derive(Debug, Clone, PartialEq)]
pub enum Page {
    /// A string or a counter.
    String(Bytes),
    /// A page of concurrently written values, oldest first.
    Siblings(Vec<Bytes>),
    /// Fields and values.
    Hash(Vec<(Bytes, Bytes)>),
    /// The members of a set.
    Set(Vec<Bytes>),
    /// Members and scores.
    SortedSet(Vec<(Bytes, f64)>),
}

/// The stored elements of collections.
#[doc(hidden)]
pub trait ElementSource: Sync {
    /// Returns the first readable entries of `from..to`, until they reach `max_bytes`.
    fn elements(
        &self,
        from: &Bytes,
        to: &Bytes,
        max_bytes: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, Error>;
}

impl ElementSource for Recovered {
    fn elements(
        &self,
        from: &Bytes,
        to: &Bytes,
        max_bytes: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
        self.page(from, to, usize::MAX, max_bytes)
    }
}

/// Reads one key, a page at a time.
pub struct KeyPages<'a> {
    source: &'a dyn ElementSource,
    head: Object,
    strings: StringMode,
    floor: u64,
    now_ms: u64,
    /// The elements that remain; `None` after the last page.
    rest: Option<(Bytes, Bytes)>,
    /// The store key of the key's own record.
    key: Bytes,
    /// The names of the siblings that remain, newest first.
    siblings: Vec<Bytes>,
}

impl<'a> KeyPages<'a> {
    /// Starts to read the key with this store key and record. `None` if it is deleted, has expired
    /// at `now_ms`, or is below the flush watermark `floor`.
    pub fn new(
        recovered: &'a Recovered,
        head: (&Bytes, Object),
        settings: (StringMode, u64),
        now_ms: u64,
    ) -> Option<KeyPages<'a>> {
        KeyPages::from_source(recovered, head, settings, now_ms)
    }

    /// Like [`KeyPages::new`], with the elements of `source`.
    #[doc(hidden)]
    pub fn from_source(
        source: &'a dyn ElementSource,
        (key, head): (&Bytes, Object),
        (strings, floor): (StringMode, u64),
        now_ms: u64,
    ) -> Option<KeyPages<'a>> {
        let exists = |it: &Version| it.is_live(now_ms) || it.collection_at(now_ms).is_some();
        Some(KeyPages {
            head: head.above(floor).filter(|head| exists(head.version()))?,
            rest: Some(StoreKey::parts_of(key)),
            key: key.clone(),
            siblings: Vec::new(),
            source,
            strings,
            floor,
            now_ms,
        })
    }

    /// Returns the key's expiry time in Unix milliseconds.
    pub fn ends_ms(&self) -> Option<u64> {
        self.head.version().ends_ms()
    }

    /// Returns the live elements of the next page, which may be none.
    fn elements(&mut self) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let Some((from, to)) = self.rest.take() else {
            return Ok(Vec::new());
        };
        let page = self.source.elements(&from, &to, PAGE_BYTES)?;
        self.rest = page.last().map(|(last, _)| (after(last), to));
        let if_live = |(key, stored): (Bytes, Bytes)| {
            let element = Object::decode(stored).ok();
            let element = element.filter(|it| it.version().above(self.floor).is_some());
            let value = living(self.head.version(), element.as_ref(), self.now_ms)?;
            Some((StoreKey::split_part(&key)?.3, value))
        };
        Ok(page.into_iter().filter_map(if_live).collect())
    }

    /// Returns a string that is stored as elements.
    fn text(&mut self) -> Result<Option<Page>, Error> {
        let mut parts = Vec::new();
        while self.rest.is_some() {
            parts.extend(self.elements()?);
            // Siblings may not fit in memory together, so their values are read again in order.
            if self.strings == StringMode::Siblings && parts.len() + self.siblings.len() > 1 {
                self.siblings.extend(parts.drain(..).map(|(name, _)| name));
            }
        }
        if !self.siblings.is_empty() {
            self.siblings.sort_by(|one, other| other.cmp(one));
            return self.next_siblings();
        }
        let key_read = KeyRead {
            what: match self.head.version().has_value_beneath() || !parts.is_empty() {
                true => KeyType::String,
                false => KeyType::Nothing,
            },
            head: Some(self.head.clone()),
            parts,
            ..KeyRead::default()
        };
        let object = text::assemble(&key_read, self.strings);
        Ok(object.and_then(|it| it.read(self.now_ms).cloned().map(Page::String)))
    }

    /// Returns the oldest siblings that remain.
    fn next_siblings(&mut self) -> Result<Option<Page>, Error> {
        let (mut values, mut bytes) = (Vec::new(), 0);
        while bytes < PAGE_BYTES
            && let Some(name) = self.siblings.pop()
        {
            let key = StoreKey::part(&self.key, Collection::Text as u8, &name);
            self.rest = Some((key.clone(), after(&key)));
            for (_, value) in self.elements()? {
                bytes += value.len();
                values.push(value);
            }
        }
        self.rest = None;
        Ok((!values.is_empty()).then_some(Page::Siblings(values)))
    }

    /// Returns the next page, which is not empty.
    pub fn next_page(&mut self) -> Result<Option<Page>, Error> {
        if !self.siblings.is_empty() {
            return self.next_siblings();
        }
        while self.rest.is_some() {
            let collection = self.head.version().collection_at(self.now_ms);
            let collection_type = match collection.map(|it| it.of) {
                None => {
                    self.rest = None;
                    return Ok(Some(Page::String(self.head.body().clone())));
                }
                Some(Collection::Text) => return self.text(),
                Some(collection_type) => collection_type,
            };
            let elements = self.elements()?.into_iter();
            return Ok(Some(match collection_type {
                _ if elements.len() == 0 => continue,
                Collection::Set => Page::Set(elements.map(|(member, _)| member).collect()),
                Collection::SortedSet => {
                    let scored = elements.map(|(member, score)| (member, score_of(&score)));
                    Page::SortedSet(scored.collect())
                }
                Collection::Hash | Collection::Text => Page::Hash(elements.collect()),
            }));
        }
        Ok(None)
    }
}

/// Gives a suspect metadata record to each collection of `keyspace` that has lost its own, so that
/// the elements of its latest version can be read.
pub fn restore_heads(recovered: &Recovered, keyspace: u32) -> Result<(), Error> {
    if recovered.is_complete() {
        return Ok(());
    }
    for element in recovered.entries_in(KV.0, 0..SLOTS, keyspace | ELEMENTS) {
        let element = element?;
        let version = element.value.and_then(|it| Version::peek(&it).ok());
        let collection = version.and_then(|version| version.linked_collection());
        let Some(((key, ..), collection)) = StoreKey::split_part(&element.key).zip(collection)
        else {
            continue;
        };
        let is_needed = match recovered.entry(&key)? {
            None => recovered.newest_gap(&key, &after(&key)).is_some(),
            Some(head) if head.is_verified() => false,
            Some(head) => {
                let version = head.value.and_then(|it| Version::peek(&it).ok());
                version.is_none_or(|it| it.collection().is_some_and(|it| it.time < collection.time))
            }
        };
        if is_needed {
            let head = Object::birth(collection.of, collection.as_stamp(), None);
            recovered.put_unverified(key, &head.encode())?;
        }
    }
    Ok(())
}
