//! Reads all elements of a collection, or a page of them.
//!
//! The coordinator queries a read quorum of owners, so that at least one has every acknowledged
//! write. Each returns its metadata record and a range of elements. The replies are merged, and the
//! elements are filtered by the merged metadata again at the end. A collection that is deleted and
//! recreated during the read therefore never appears as a mix of both versions. If too few owners
//! are available, fallbacks stand in for them (`range_read`).

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::message::Command;
use rkv_quorum::object::{Collection, Kind, Object, Version};
use rkv_quorum::outcome::GetOutcome;
use rkv_quorum::policy::{GetOptions, GetPolicy};
use rkv_ring::keyspace::Rule;
use rkv_storage::StoreKey;
use rkv_storage::key_encoding::after;
use rkv_vnode::Fault;

use super::CollectionReader;
use crate::collections::{KeyRead, KeyType, key_location, living};
use crate::environment::Done;

use crate::coordinate::KeyLocation;
use crate::error::KvError;
use crate::keyspace::{Keyspace, StringMode, read_watermark};
use crate::range_read::{Pages, RangeRequest, ReplicaPage};

/// Maximum number of elements per reply.
pub(super) const MAX_PAGE_ELEMENTS: u32 = 4_096;
/// Number of elements in the first reply when one live element is enough.
const PROBE_ELEMENTS: u32 = 8;
/// The size at which an [`ElementSelection::Page`] ends, even if more elements were requested.
const MAX_PAGE_BYTES: usize = 4 << 20;
/// Maximum number of times that the siblings of a key are read again because they have changed.
pub(super) const MAX_REREADS: u8 = 4;

/// The elements to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ElementSelection {
    /// All elements. The read fails if they exceed `limits.value_bytes`.
    All,
    /// All element names, without values.
    Names,
    /// Just enough to determine whether any element exists.
    Any,
    /// One page of elements, in name hash order.
    Page {
        /// The collection type.
        of: Collection,
        /// The name hash at which the page starts.
        from: u64,
        /// The approximate number of elements.
        most: u32,
    },
}

/// A selection of elements, and whether their values are read.
#[derive(Debug, Clone)]
pub(crate) struct ElementQuery {
    pub(crate) selection: ElementSelection,
    pub(crate) has_values: bool,
    /// The store key of the element to report in [`KeyRead::probed`].
    pub(crate) probe: Option<Bytes>,
    /// The store key of the only element to read.
    pub(crate) only: Option<Bytes>,
}

impl From<ElementSelection> for ElementQuery {
    fn from(selection: ElementSelection) -> ElementQuery {
        let has_values = !matches!(selection, ElementSelection::Names | ElementSelection::Any);
        ElementQuery {
            selection,
            has_values,
            probe: None,
            only: None,
        }
    }
}

/// The passes of a read over all elements of a key.
///
/// Between two pages, a sibling may be replaced by one that sorts before them, and the pass misses
/// both. The key is therefore absent only if a second pass finds no newer removal.
#[derive(Default)]
struct Passes {
    /// The number of replies that this pass has merged from each replica.
    pages: u32,
    /// The HLC time of the newest removal in this pass, and in the one before.
    newest_removal: u64,
    earlier_removal: u64,
    repeated: u8,
}

/// A collection read in progress.
struct CollectionRead {
    keyspace: Keyspace,
    location: KeyLocation,
    selection: ElementSelection,
    has_values: bool,
    /// Number of elements to request next.
    page_elements: u32,
    from: Bytes,
    to: Bytes,
    probe: Option<Bytes>,
    policy: GetPolicy,
    is_partial: bool,
    head: Option<Object>,
    parts: BTreeMap<Bytes, Object>,
    /// The size of the live elements.
    bytes: usize,
    /// `None` if the read covers only some elements.
    passes: Option<Passes>,
    done: Done<Result<KeyRead, KvError>>,
}

impl CollectionReader {
    /// Reads the `selection` elements of `key`, whatever its collection type.
    pub fn read(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        selection: ElementSelection,
        done: Done<Result<KeyRead, KvError>>,
    ) {
        self.query(keyspace, key, selection.into(), done);
    }

    pub(super) fn query(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        selection: ElementQuery,
        done: Done<Result<KeyRead, KvError>>,
    ) {
        if self.allows_collections(keyspace) {
            return self.read_elements(keyspace, key, selection, &GetOptions::default(), done);
        }
        // Older members may not support the element query. Read the key's own record first to find
        // out whether it is needed.
        let (reader, space, name) = (self.clone(), keyspace.clone(), Bytes::copy_from_slice(key));
        let callback = Box::new(move |got: Result<GetOutcome, KvError>| {
            let head = match got {
                Ok(got) => got.object,
                Err(error) => return done(Err(error)),
            };
            let (version, wall_ms) = (head.as_ref().map(Object::version), reader.node.wall_ms());
            let key_type = match version {
                Some(version) if version.is_live(wall_ms) => KeyType::String,
                Some(version) if version.collection_at(wall_ms).is_some() => {
                    return reader.read_elements(
                        &space,
                        &name,
                        selection,
                        &GetOptions::default(),
                        done,
                    );
                }
                _ => KeyType::Nothing,
            };
            done(Ok(KeyRead {
                head,
                what: key_type,
                ..KeyRead::default()
            }));
        });
        self.records
            .get_record(keyspace, key, &GetOptions::default(), callback);
    }

    /// Returns whether the ring allows multi-record values in this keyspace, which implies that all
    /// members support them.
    #[doc(hidden)]
    pub fn allows_collections(&self, keyspace: &Keyspace) -> bool {
        let view = self.node.view();
        let definition = view.ring().keyspaces.named(&keyspace.name);
        definition.is_some_and(|(_, definition)| {
            let has_texts = definition.properties.counters || definition.rule == Rule::Siblings;
            view.ring().format_2 || definition.properties.collections || has_texts
        })
    }

    /// Like [`CollectionReader::read`], but assumes that all members support the element query.
    pub(crate) fn read_elements(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        query: impl Into<ElementQuery>,
        options: &GetOptions,
        done: Done<Result<KeyRead, KvError>>,
    ) {
        let ElementQuery {
            selection,
            has_values,
            probe,
            only,
        } = query.into();
        let view = self.node.view();
        let policy = match self.records.get_policy(&view, keyspace, key, options) {
            Ok(policy) => policy,
            Err(error) => return done(Err(error)),
        };
        let location = key_location(keyspace, key);
        let (passes, (from, to)) = match (only, selection) {
            (Some(element), _) => (None, (element.clone(), after(&element))),
            (None, ElementSelection::Page { of, from, .. }) => {
                (None, StoreKey::parts_from(&location.key, of as u8, from))
            }
            _ => (Some(Passes::default()), StoreKey::parts_of(&location.key)),
        };
        self.read_next_page(CollectionRead {
            keyspace: keyspace.clone(),
            location,
            selection,
            has_values,
            page_elements: match selection {
                ElementSelection::All | ElementSelection::Names => MAX_PAGE_ELEMENTS,
                ElementSelection::Any => PROBE_ELEMENTS,
                ElementSelection::Page { most, .. } => most.clamp(1, MAX_PAGE_ELEMENTS),
            },
            from,
            to,
            probe,
            policy,
            is_partial: false,
            head: None,
            parts: BTreeMap::new(),
            bytes: 0,
            passes,
            done,
        });
    }

    /// Requests the next page. Each has its own timeout, since any number of tombstones may follow.
    fn read_next_page(self: &Arc<Self>, mut reading: CollectionRead) {
        let request = RangeRequest {
            keyspace: reading.keyspace.id,
            slot: reading.location.slot,
            command: reading.command(),
            policy: reading.policy,
            fails_fast: false,
        };
        let reader = self.clone();
        let callback = Box::new(move |pages: Result<Pages, KvError>| match pages {
            Ok(pages) => {
                reading.is_partial |= pages.is_partial;
                let floor = reader.node.view().floors().of(reading.keyspace.id);
                reading.take(pages.replies, floor, reader.node.wall_ms());
                reader.continue_read(reading);
            }
            Err(error) => (reading.done)(Err(error)),
        });
        self.ranges.read(request, callback);
    }

    fn continue_read(self: &Arc<Self>, mut reading: CollectionRead) {
        let max_bytes = self.node.limits().value_bytes;
        let is_complete = reading.from >= reading.to;
        if reading.selection == ElementSelection::All && reading.bytes > max_bytes {
            let length = reading.bytes;
            return (reading.done)(Err(KvError::Collection {
                length,
                most: max_bytes,
            }));
        }
        if is_complete && reading.may_have_missed_siblings(self.node.wall_ms()) {
            return match reading.rewind() {
                Ok(()) => self.read_next_page(reading),
                Err(error) => (reading.done)(Err(error)),
            };
        }
        if is_complete || reading.has_enough(self.node.wall_ms()) {
            if let Some(count) = reading.sibling_count(self.node.wall_ms()) {
                self.observe_siblings(&reading.keyspace, &reading.location.key, count);
            }
            let floor = match read_watermark(&self.node.view(), reading.keyspace.id) {
                Ok(floor) => floor,
                Err(error) => return (reading.done)(Err(error)),
            };
            if self.node.host().fault() == Fault::PartsOutliveDelete {
                return reading.end_with_all(self.node.wall_ms());
            }
            return reading.end(floor, self.node.wall_ms());
        }
        if reading.parts.len() < reading.page_elements.div_ceil(2) as usize {
            // The page had too many deleted elements.
            let growth = if reading.parts.is_empty() { 4 } else { 2 };
            reading.page_elements = MAX_PAGE_ELEMENTS.min(growth * reading.page_elements);
        }
        self.read_next_page(reading);
    }
}

/// Returns the error of a read that has been repeated [`MAX_REREADS`] times.
pub(super) fn replaced_repeatedly() -> KvError {
    let why = "the values of the key were replaced repeatedly during the read".to_owned();
    KvError::NotListed { why }
}

impl CollectionRead {
    fn command(&self) -> Command {
        Command::Parts {
            whole: self.location.key.clone(),
            from: Box::new(self.from.clone()),
            to: Box::new(self.to.clone()),
            most: self.page_elements,
            bare: !self.has_values,
        }
    }

    /// Merges the replies up to the store key that all of them have covered.
    fn take(&mut self, lists: Vec<ReplicaPage>, floor: u64, wall_ms: u64) {
        let mut page = BTreeMap::<Bytes, Object>::new();
        let ends = lists
            .iter()
            .map(|list| list.next.as_ref().unwrap_or(&self.to));
        let end = ends.min().cloned().unwrap_or_else(|| self.to.clone());
        let (mut removals, mut newest_removal) = (Vec::new(), 0);
        for (key, entry) in lists.into_iter().flat_map(|list| list.items) {
            // A replica may not know of a flush yet, and its element must not displace a live one.
            let Some(object) = Object::decode(entry).ok().and_then(|it| it.above(floor)) else {
                continue;
            };
            if key == self.location.key {
                match &mut self.head {
                    Some(head) => head.merge(&object),
                    None => self.head = Some(object),
                }
            } else if key >= end {
                continue;
            } else if object.version().kind() == Some(Kind::Value)
                || self.probe.as_ref() == Some(&key)
            {
                page.entry(key)
                    .and_modify(|part| part.merge(&object))
                    .or_insert(object);
            } else {
                newest_removal = object.version().newest().max(newest_removal);
                removals.push((key, object));
            }
        }
        // A removal matters only if another replica has a value.
        for (key, removal) in removals {
            if let Some(part) = page.get_mut(&key) {
                part.merge(&removal);
            }
        }
        if let Some(passes) = &mut self.passes {
            passes.pages += 1;
            passes.newest_removal = passes.newest_removal.max(newest_removal);
        }
        // Always advance, even if a reply is faulty.
        self.from = end.max(after(&self.from));
        let head = self.head.as_ref().map(Object::version);
        // Deleted elements must not accumulate. Those of the last page are filtered by `end`.
        let is_last = self.from >= self.to;
        page.retain(|key, part| {
            let is_live = head.is_some_and(|head| head.holds(part.version(), wall_ms));
            if is_live {
                self.bytes += key.len() + part.body().len();
            }
            is_live || is_last || self.probe.as_ref() == Some(key)
        });
        match self.parts.is_empty() {
            true => self.parts = page,
            false => self.parts.extend(page),
        }
    }

    fn live_elements(&self, wall_ms: u64) -> impl Iterator<Item = &Object> {
        let head = self.head.as_ref().map(Object::version);
        let is_live =
            move |it: &&Object| head.is_some_and(|head| head.holds(it.version(), wall_ms));
        self.parts.values().filter(is_live)
    }

    /// Returns whether a complete pass must be repeated; see [`Passes`].
    fn may_have_missed_siblings(&self, wall_ms: u64) -> bool {
        let is_unconfirmed = |it: &Passes| it.pages > 1 && it.newest_removal > it.earlier_removal;
        let head = self.head.as_ref().map(Object::version);
        self.passes.as_ref().is_some_and(is_unconfirmed)
            && head.is_some_and(Version::is_text)
            && self.live_elements(wall_ms).next().is_none()
    }

    /// Starts another pass. Fails after too many.
    fn rewind(&mut self) -> Result<(), KvError> {
        let passes = self.passes.get_or_insert_default();
        if passes.repeated == MAX_REREADS {
            return Err(replaced_repeatedly());
        }
        *passes = Passes {
            earlier_removal: passes.newest_removal,
            repeated: passes.repeated + 1,
            ..Passes::default()
        };
        (self.from, self.bytes) = (StoreKey::parts_of(&self.location.key).0, 0);
        self.parts.clear();
        Ok(())
    }

    /// Returns the number of the key's siblings, if this finished read has seen them all.
    fn sibling_count(&self, wall_ms: u64) -> Option<usize> {
        let has_all = self.keyspace.strings == StringMode::Siblings
            && self.passes.is_some()
            && self.selection != ElementSelection::Any
            && !self.is_partial;
        has_all.then(|| match &self.head {
            Some(head) if head.version().is_text() => self.live_elements(wall_ms).count(),
            _ => 0,
        })
    }

    fn has_enough(&self, wall_ms: u64) -> bool {
        let Some(head) = &self.head else {
            return true;
        };
        match self.selection {
            _ if head.version().collection_at(wall_ms).is_none() => true,
            ElementSelection::All | ElementSelection::Names => false,
            ElementSelection::Any if head.version().has_value_beneath() => true,
            ElementSelection::Any => self.live_elements(wall_ms).next().is_some(),
            // A reply may end at any key, but a cursor is the hash of an element.
            ElementSelection::Page { .. } if StoreKey::split_part(&self.from).is_none() => false,
            ElementSelection::Page { most, .. } => {
                self.bytes >= MAX_PAGE_BYTES || self.live_elements(wall_ms).count() >= most as usize
            }
        }
    }

    /// A deliberately faulty variant of [`Self::end`], used to test the simulator's checks.
    fn end_with_all(mut self, wall_ms: u64) {
        let all = self.parts.values();
        let oldest = all
            .filter_map(|part| part.version().linked_collection())
            .min();
        if let (Some(head), Some(oldest)) = (&self.head, oldest)
            && head.version().collection().is_some()
        {
            self.head = Some(Object::birth(oldest.of, oldest.as_stamp(), None));
        }
        self.end(0, wall_ms);
    }

    fn end(self, floor: u64, wall_ms: u64) {
        let head = self.head.and_then(|head| head.above(floor));
        let version = head
            .as_ref()
            .map(|head| *head.version())
            .unwrap_or_default();
        let is_above = |part: &Object| part.version().above(floor).is_some();
        let probed = self.probe.and_then(|key| self.parts.get(&key));
        let probed = probed.and_then(|part| part.version().above(floor));
        let mut parts = Vec::with_capacity(self.parts.len());
        for (key, part) in self.parts.iter().filter(|(_, part)| is_above(part)) {
            if let Some(value) = living(&version, Some(part), wall_ms)
                && let Some((_, _, hash, name)) = StoreKey::split_part(key)
            {
                parts.push((hash, name, value));
            }
        }
        let next = (self.from < self.to).then(|| StoreKey::split_part(&self.from));
        let mut next = next.flatten().map(|(_, _, hash, _)| hash);
        // Elements with the same hash must be on the same page.
        match (next, parts.first()) {
            (Some(cut), Some((first, ..))) if *first < cut => {
                parts.retain(|(hash, ..)| *hash < cut)
            }
            (Some(cut), _) => next = Some(cut + 1),
            _ => {}
        }
        let parts: Vec<_> = parts
            .into_iter()
            .map(|(_, name, value)| (name, value))
            .collect();
        let key_type = match version.collection_at(wall_ms) {
            Some(collection) if collection.of == Collection::Text => {
                match version.has_value_beneath() || !parts.is_empty() {
                    true => KeyType::String,
                    false => KeyType::Nothing,
                }
            }
            // An empty page with a cursor does not prove that the collection is empty.
            Some(collection) if !parts.is_empty() || next.is_some() => {
                KeyType::Collection(collection.of)
            }
            _ if version.is_live(wall_ms) => KeyType::String,
            _ => KeyType::Nothing,
        };
        (self.done)(Ok(KeyRead {
            head,
            what: key_type,
            parts,
            next,
            as_of: None,
            newest: 0,
            newest_version: 0,
            is_partial: self.is_partial,
            probed,
        }));
    }
}

#[cfg(test)]
mod tests {
    use rkv_quorum::clock::Timestamp;
    use rkv_quorum::object::CollectionVersion;

    use super::*;

    #[test]
    fn flushed_element_of_a_stale_replica_does_not_displace_a_live_one() {
        let keyspace = Keyspace::default_with(Default::default());
        let location = key_location(&keyspace, b"k");
        let field = StoreKey::part(&location.key, Collection::Hash as u8, b"f");
        let page = |created, written, body: &'static str| {
            let version = CollectionVersion::new(created, Collection::Hash);
            let element = Object::part(version, Timestamp::last_of(written), Some(body.into()));
            let items = vec![(field.clone(), element.encode().into())];
            ReplicaPage {
                items,
                live: 1,
                next: None,
            }
        };
        let (from, to) = StoreKey::parts_of(&location.key);
        let mut reading = CollectionRead {
            policy: GetPolicy::new(&GetOptions::default(), &keyspace.defaults, 3).unwrap(),
            keyspace,
            location,
            selection: ElementSelection::All,
            has_values: true,
            page_elements: 2,
            from,
            to,
            probe: None,
            is_partial: false,
            head: None,
            parts: BTreeMap::new(),
            bytes: 0,
            passes: None,
            done: Box::new(drop),
        };
        reading.take(vec![page(1, 9, "flushed"), page(6, 7, "live")], 5, 0);
        assert_eq!(reading.parts[&field].body(), "live");
    }
}
