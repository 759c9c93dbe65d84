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
use rkv_messages::packed;
use rkv_quorum::object::{Collection, Kind, Object, Version};
use rkv_quorum::outcome::GetOutcome;
use rkv_quorum::policy::{GetOptions, GetPolicy};
use rkv_ring::keyspace::Rule;
use rkv_storage::StoreKey;
use rkv_storage::key_encoding::after;
use rkv_vnode::Fault;

use super::emptiness::{EmptinessCheck, Verdict};
use super::{CollectionReader, StaleReplicas};
use crate::collections::plan::newest_of;
use crate::collections::{KeyRead, KeyType, key_location, living};
use crate::environment::Done;

use crate::coordinate::KeyLocation;
use crate::error::KvError;
use crate::expire::timing::has_expired_during;
use crate::keyspace::{Keyspace, StringMode, read_watermark};
use crate::range_read::{Pages, RangeRequest, ReplicaPage};

/// Maximum number of elements per reply.
pub(super) const MAX_PAGE_ELEMENTS: u32 = 4_096;
/// Number of elements in the first reply when one live element is enough.
const PROBE_ELEMENTS: u32 = 8;
/// The size at which an [`ElementSelection::Page`] ends, even if more elements were requested.
const MAX_PAGE_BYTES: usize = 4 << 20;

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
    /// The highest version time of the elements to return. If it is set, [`KeyRead::newest`] and
    /// [`KeyRead::newest_version`] describe those elements.
    pub(crate) up_to_version: Option<u64>,
    /// Receives the replicas whose replies are out of date.
    pub(crate) stale: Option<StaleReplicas>,
}

impl From<ElementSelection> for ElementQuery {
    fn from(selection: ElementSelection) -> ElementQuery {
        let has_values = !matches!(selection, ElementSelection::Names | ElementSelection::Any);
        ElementQuery {
            selection,
            has_values,
            probe: None,
            only: None,
            up_to_version: None,
            stale: None,
        }
    }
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
    up_to_version: Option<u64>,
    stale: Option<StaleReplicas>,
    policy: GetPolicy,
    is_partial: bool,
    head: Option<Object>,
    parts: BTreeMap<Bytes, Object>,
    /// The size of the live elements.
    bytes: usize,
    /// `None` if the read covers only some elements.
    emptiness: Option<EmptinessCheck>,
    /// Whether the key has existed during the read, even if that has found no element.
    has_existed: bool,
    /// Whether a page was read again because the key had expired meanwhile.
    has_repeated_page: bool,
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
            up_to_version,
            stale,
        } = query.into();
        let view = self.node.view();
        let policy = match self.records.get_policy(&view, keyspace, key, options) {
            Ok(policy) => policy,
            Err(error) => return done(Err(error)),
        };
        let location = key_location(keyspace, key);
        let (is_whole, (from, to)) = match (only, selection) {
            (Some(element), _) => (false, (element.clone(), after(&element))),
            (None, ElementSelection::Page { of, from, .. }) => (
                from == 0,
                StoreKey::parts_from(&location.key, of as u8, from),
            ),
            _ => (true, StoreKey::parts_of(&location.key)),
        };
        let emptiness = is_whole.then(|| {
            let (needs_elements, wall_ms) =
                (selection != ElementSelection::Any, self.node.wall_ms());
            EmptinessCheck::new(from.clone(), needs_elements, wall_ms, policy.timeout_ms)
        });
        self.read_next_page(CollectionRead {
            keyspace: keyspace.clone(),
            location,
            selection,
            has_values,
            page_elements: match selection {
                // A counter normally fits in a page that can be part of a batch.
                ElementSelection::All if keyspace.strings == StringMode::Counted => {
                    packed::MAX_PAGE_ELEMENTS
                }
                ElementSelection::All | ElementSelection::Names => MAX_PAGE_ELEMENTS,
                ElementSelection::Any => PROBE_ELEMENTS,
                ElementSelection::Page { most, .. } => most.clamp(1, MAX_PAGE_ELEMENTS),
            },
            from,
            to,
            probe,
            up_to_version,
            stale,
            policy,
            is_partial: false,
            head: None,
            parts: BTreeMap::new(),
            bytes: 0,
            emptiness,
            has_existed: false,
            has_repeated_page: false,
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
        let (reader, began_ms) = (self.clone(), self.node.now_ms());
        let callback = Box::new(move |pages: Result<Pages, KvError>| match pages {
            Ok(pages) if reader.must_repeat_page(&reading, &pages, began_ms) => {
                reading.has_repeated_page = true;
                reader.read_next_page(reading);
            }
            Ok(pages) => {
                reading.is_partial |= pages.is_partial;
                if let Some(stale) = &reading.stale {
                    stale.compare(&pages, &reading.location.key, reader.node.wall_ms());
                }
                let floor = reader.node.view().floors().of(reading.keyspace.id);
                reading.take(pages.replies, floor, reader.node.wall_ms());
                reader.continue_read(reading);
            }
            Err(error) => (reading.done)(Err(error)),
        });
        self.ranges.read(request, callback);
    }

    /// Returns whether the key has expired during the read of `pages`, which began at `began_ms`.
    fn must_repeat_page(&self, reading: &CollectionRead, pages: &Pages, began_ms: u64) -> bool {
        let read_ms = self.node.now_ms().saturating_sub(began_ms);
        // A reply starts with the record.
        let first_items = pages.replies.iter().filter_map(|it| it.items.first());
        let mut records = first_items
            .filter(|(key, _)| *key == reading.location.key)
            .filter_map(|(_, entry)| Version::peek(entry).ok());
        !reading.has_repeated_page
            && records.any(|record| has_expired_during(&record, read_ms, || self.node.wall_ms()))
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
        match reading.end_empty_pass(self.node.wall_ms()) {
            Some(Verdict::Repeat) => return self.read_next_page(reading),
            Some(Verdict::Exists) => reading.has_existed = true,
            // Siblings are meant to replace each other, and their key is rarely empty in between.
            Some(Verdict::Unconfirmed) if reading.keyspace.strings == StringMode::Siblings => {
                return (reading.done)(Err(replaced_repeatedly()));
            }
            Some(Verdict::Empty | Verdict::Unconfirmed) | None => {}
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
        if reading.selection == ElementSelection::All {
            reading.page_elements = MAX_PAGE_ELEMENTS;
        } else if reading.parts.len() < reading.page_elements.div_ceil(2) as usize {
            // The page had too many deleted elements.
            let growth = if reading.parts.is_empty() { 4 } else { 2 };
            reading.page_elements = MAX_PAGE_ELEMENTS.min(growth * reading.page_elements);
        }
        self.read_next_page(reading);
    }
}

/// Returns the error of a read of siblings that has been repeated too often.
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
        let mut removals = Vec::new();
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
                removals.push((key, object));
            }
        }
        // A removal matters only if another replica has a value.
        for (key, removal) in &removals {
            if let Some(part) = page.get_mut(key) {
                part.merge(removal);
            }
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
        if self.live_elements(wall_ms).next().is_none()
            && let Some(emptiness) = &mut self.emptiness
        {
            // Replicas purge the values of a deleted collection at different times.
            let removals = (removals.iter())
                .filter(|(_, it)| it.version().kind() == Some(Kind::Tombstone))
                .filter_map(|(key, it)| Some((key, it.version().stamp()?)));
            emptiness.record_page(head.and_then(Version::collection), removals);
        }
    }

    fn live_elements(&self, wall_ms: u64) -> impl Iterator<Item = &Object> {
        let head = self.head.as_ref().map(Object::version);
        let is_live =
            move |it: &&Object| head.is_some_and(|head| head.holds(it.version(), wall_ms));
        self.parts.values().filter(is_live)
    }

    /// Judges a complete pass that has found no live element, and rewinds if it must be repeated.
    /// `None` if the pass is incomplete, or its result does not depend on finding no element.
    fn end_empty_pass(&mut self, wall_ms: u64) -> Option<Verdict> {
        let record = self.head.as_ref().map(Object::version)?;
        let version = record.collection_at(wall_ms)?;
        let is_other_type =
            matches!(self.selection, ElementSelection::Page { of, .. } if of != version.of);
        if self.from < self.to
            || is_other_type
            || record.has_value_beneath()
            || self.live_elements(wall_ms).next().is_some()
        {
            return None;
        }
        let emptiness = self.emptiness.as_mut()?;
        let verdict = emptiness.end_pass(version);
        if verdict == Verdict::Repeat {
            (self.from, self.bytes) = (emptiness.start.clone(), 0);
            self.page_elements = MAX_PAGE_ELEMENTS.min(4 * self.page_elements);
            self.parts.clear();
        }
        Some(verdict)
    }

    /// Returns the number of the key's siblings, if this finished read has seen them all.
    fn sibling_count(&self, wall_ms: u64) -> Option<usize> {
        let has_all = self.keyspace.strings == StringMode::Siblings
            && self.emptiness.is_some()
            && matches!(
                self.selection,
                ElementSelection::All | ElementSelection::Names
            )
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
        let is_selected = |part: &Object| {
            let time = part.version().linked_collection().map_or(0, |it| it.time);
            part.version().above(floor).is_some()
                && self.up_to_version.is_none_or(|max| time <= max)
        };
        let selected = self.parts.values().filter(|part| is_selected(part));
        let live = selected
            .map(|it| *it.version())
            .filter(|it| version.holds(it, wall_ms));
        let (newest, newest_version) = self.up_to_version.map_or((0, 0), |_| newest_of(live));
        let probed = self.probe.and_then(|key| self.parts.get(&key));
        let probed = probed.and_then(|part| part.version().above(floor));
        let mut parts = Vec::with_capacity(self.parts.len());
        for (key, part) in self.parts.iter().filter(|(_, part)| is_selected(part)) {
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
        let has_elements = self.has_existed || !parts.is_empty();
        let key_type = match version.collection_at(wall_ms) {
            Some(collection) if collection.of == Collection::Text => {
                match version.has_value_beneath() || has_elements {
                    true => KeyType::String,
                    false => KeyType::Nothing,
                }
            }
            // An empty page with a cursor does not prove that the collection is empty.
            Some(collection) if has_elements || next.is_some() => {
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
            newest,
            newest_version,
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
            up_to_version: None,
            stale: None,
            is_partial: false,
            head: None,
            parts: BTreeMap::new(),
            bytes: 0,
            emptiness: None,
            has_existed: false,
            has_repeated_page: false,
            done: Box::new(drop),
        };
        reading.take(vec![page(1, 9, "flushed"), page(6, 7, "live")], 5, 0);
        assert_eq!(reading.parts[&field].body(), "live");
    }
}
