//! The key-value vnode.
//!
//! It stores one [`Object`] per key and one per collection element. A put is merged into the stored
//! object, except in these cases:
//!
//! - Its timestamp is at or below the stored one. The reply carries the stored timestamp, so that
//!   the coordinator can restamp the write above it.
//! - It is an expiry time for a value that this replica lacks. The coordinator then resends it with
//!   the value.
//! - It is an element with a version from before its timestamp, which this replica knows to be
//!   deleted. A coordinator of an earlier release then reads the key again, and others merge it.
//!
//! An element's value also raises the version of its collection's metadata record.

use bytes::Bytes;
use rkv_messages::message::{Answer, Command, ServiceId};
use rkv_quorum::clock::Timestamp;
use rkv_quorum::object::{CollectionVersion, Kind, Object, Version};
use rkv_ring::Partition;
use rkv_ring::keyspace::DROPPED;
use rkv_storage::StoreKey;
use rkv_vnode::{
    Context, Decision, ElementAction, EntryMeta, FlushFilter, Merged, Service, SizedMeta, Vnode,
    WriteMeta,
};

/// The service ID of the key-value store.
pub const KV: ServiceId = ServiceId(1);

/// The key-value service.
pub struct KvService;

impl Service for KvService {
    fn id(&self) -> ServiceId {
        KV
    }

    fn name(&self) -> &'static str {
        "kv"
    }

    fn vnode(&self, _: Partition) -> Box<dyn Vnode> {
        Box::new(KvVnode)
    }

    fn is_coordinated(&self) -> bool {
        true
    }
}

/// The vnode of one partition. All its state is in the store.
struct KvVnode;

impl KvVnode {
    fn put(&self, cx: &Context<'_>, key: Bytes, object: Bytes) -> Decision {
        let incoming = match Version::peek(&object) {
            Ok(version) => version,
            Err(error) => return failed(error.to_string()),
        };
        let keyspace = StoreKey::keyspace_of(&key);
        let flushed = keyspace.map_or(0, |keyspace| cx.floors.of(keyspace));
        if let Some(rejection) = reject_for_its_container(cx, &key, &incoming, flushed) {
            return rejection;
        }
        let mut existing = None;
        let looked = (cx.look)(&key, &mut |entry| existing = entry.map(StoredEntry::look));
        if let Err(error) = looked {
            return failed(error.to_string());
        }
        if let Some(decision) = decide_without_write(cx, &key, existing, &incoming, flushed) {
            return decision;
        }
        let stored_version = existing.and_then(|existing| existing.version);
        let (object, incoming) = match flushed {
            0 => (object, incoming),
            flushed => match above(&object, flushed) {
                Some(left) => left,
                // An expiry time for a flushed value has no effect.
                None => return Decision::Held { key },
            },
        };
        // A complete replica lacks a key only if it never existed or its tombstones were reaped.
        let is_surely_absent = existing.is_none() && cx.floor.is_none();
        let (object, incoming) = match incoming.collection() {
            // Only the record that precedes a collection's first element qualifies. Any other may
            // belong to old live data that this replica lacks, for example while n is raised. A
            // flushed watermark must not be stored, since no other replica accepts it.
            Some(collection)
                if is_surely_absent
                    && flushed < cx.reaped
                    && cx.reaped < collection.time
                    && incoming.deadline().is_none()
                    && !incoming.has_value_beneath() =>
            {
                above_reaped(object, cx.reaped)
            }
            _ => (object, incoming),
        };
        if lacks_value(stored_version.as_ref(), &incoming) {
            return Decision::Answer(Answer::NotFound, Bytes::new());
        }
        let mut encoded = None;
        if stored_version.is_some_and(|existing| existing.merges_with(&incoming)) {
            encoded = match (cx.held)(&key) {
                Ok(encoded) => encoded,
                Err(error) => return failed(error.to_string()),
            };
        }
        stored(key, existing, encoded.as_ref(), (object, incoming))
    }

    fn repair(&self, cx: &Context<'_>, key: Bytes, object: Bytes) -> Decision {
        let existing = match (cx.held)(&key) {
            Ok(existing) => existing,
            Err(error) => return failed(error.to_string()),
        };
        let Ok(incoming) = Version::peek(&object) else {
            return Decision::Held { key };
        };
        let here = existing.as_deref().map(StoredEntry::look);
        stored(key, here, existing.as_ref(), (object, incoming))
    }

    fn get(&self, cx: &Context<'_>, key: &Bytes) -> Decision {
        match (cx.held)(key) {
            Ok(Some(object)) => Decision::Answer(Answer::Found, object),
            Ok(None) if StoreKey::keyspace_of(key).is_some_and(|it| cx.floors.is_dropped(it)) => {
                dropped()
            }
            Ok(None) => Decision::Answer(Answer::NotFound, Bytes::new()),
            Err(error) => failed(error.to_string()),
        }
    }
}

impl Vnode for KvVnode {
    fn handle_command(&mut self, cx: &Context<'_>, command: Command, body: Bytes) -> Decision {
        match command {
            Command::Put { key, .. } => self.put(cx, key, body),
            Command::Repair { key } => self.repair(cx, key, body),
            Command::Get { key } => self.get(cx, &key),
            Command::Hint { .. }
            | Command::Inspect { .. }
            | Command::Keys { .. }
            | Command::Parts { .. }
            | Command::Custom(_) => {
                failed("the key-value service does not support this command".to_owned())
            }
        }
    }

    fn merge(&self, existing: Option<&Bytes>, incoming: &Bytes) -> Merged {
        merge(existing, incoming)
    }

    fn nature(&self, entry: &[u8]) -> EntryMeta {
        nature(Version::peek(entry).ok().as_ref())
    }

    fn cut(&self) -> FlushFilter {
        Object::cut
    }

    fn lifted(&self, entry: &Bytes, floor: u64, stamp: Timestamp) -> Option<Bytes> {
        Object::lifted(entry, floor, stamp)
    }

    fn digest(&self, entry: &[u8]) -> u64 {
        match Version::peek(entry) {
            Ok(version) => version.digest(),
            Err(_) => 0,
        }
    }

    fn parts(&self, key: &Bytes, entry: &[u8]) -> Option<(Bytes, Bytes)> {
        let version = Version::peek(entry).ok()?;
        let is_head = version.linked_collection().is_some() && !version.is_part();
        is_head.then(|| StoreKey::parts_of(key))
    }

    fn update_record(&self, cx: &Context<'_>, key: &Bytes, entry: &[u8]) -> Option<Decision> {
        let record = Version::peek(entry).ok()?.implied_record()?;
        let (key, ..) = StoreKey::split_part(key)?;
        let existing = match (cx.held)(&key) {
            Ok(existing) => existing,
            Err(error) => return Some(failed(error.to_string())),
        };
        // The element may belong to a collection whose tombstone has been reaped.
        if existing.is_none() && record.newest() <= cx.reaped {
            return None;
        }
        let here = existing.as_deref().map(StoredEntry::look);
        let encoded = Bytes::from(record.encode_with(&[]));
        Some(stored(key, here, existing.as_ref(), (encoded, record)))
    }

    fn holds(&self, head: &[u8], part: &[u8], wall_ms: u64) -> bool {
        let (head, part) = (Version::peek(head), Version::peek(part));
        head.is_ok_and(|head| part.is_ok_and(|part| head.holds(&part, wall_ms)))
    }

    fn fate(&self, head: &[u8], part: &Bytes, wall_ms: u64) -> ElementAction {
        let (Ok(head), Ok(mut object)) = (Version::peek(head), Object::decode(part.clone())) else {
            return ElementAction::Stays;
        };
        let version = *object.version();
        let Some(collection) = version.linked_collection().filter(|_| version.is_part()) else {
            return ElementAction::Stays;
        };
        match (head.buried_ms(collection, wall_ms), version.kind()) {
            (Some(at_ms), Some(Kind::Value)) if object.bury(at_ms) => {
                ElementAction::Becomes(Bytes::from(object.encode()))
            }
            (None, Some(Kind::Stub { .. })) => ElementAction::Goes,
            _ => ElementAction::Stays,
        }
    }

    fn bared(&self, part: &Bytes) -> Option<Bytes> {
        let version = Version::peek(part).ok()?;
        Some(Bytes::from(version.encode_with(&[])))
    }

    fn shrunk(&self, entry: &Bytes, wall_ms: u64) -> Option<Bytes> {
        let mut object = Object::decode(entry.clone()).ok()?;
        let shrunk = object.shrink(wall_ms);
        shrunk.then(|| Bytes::from(object.encode()))
    }

    fn reopened(&self, entry: &Bytes, wall_ms: u64) -> Option<Bytes> {
        let object = Object::decode(entry.clone()).ok()?.reopened(wall_ms)?;
        Some(Bytes::from(object.encode()))
    }

    fn finalized(&self, entry: &Bytes, wall_ms: u64) -> Option<(Bytes, u64)> {
        let mut object = Object::decode(entry.clone()).ok()?;
        let (deletion, due_ms) = object.version().final_deletion(wall_ms)?;
        object.merge(&deletion);
        Some((Bytes::from(object.encode()), due_ms))
    }
}

/// Returns the entry metadata that the vnode framework needs. `version` is `None` for an entry that
/// does not decode.
fn nature(version: Option<&Version>) -> EntryMeta {
    EntryMeta {
        digest: version.map_or(0, Version::digest),
        newest: version.map_or(0, Version::newest),
        is_value: version.is_some_and(is_value),
        ends_ms: version.and_then(ends_ms),
        trace_ms: version.and_then(trace_ms),
        buries: version.map_or(0, buries),
        needs_parts: version
            .is_some_and(|version| version.collection().is_some() && !version.has_value_beneath()),
    }
}

/// Returns the HLC time up to which this replica knows the key's collection versions to be deleted.
/// An expiry counts one tick more, so that its replacement by a deletion starts another purge.
fn buries(version: &Version) -> u64 {
    let expired_by = |wall_ms| {
        let time = version.buries(wall_ms);
        time.saturating_add(u64::from(time > version.delete_watermark()))
    };
    match (version.linked_collection(), version.has_ended()) {
        (Some(_), _) if version.is_part() => 0,
        (Some(_), true) => expired_by(u64::MAX),
        // Includes an expiry that had passed when the collection was created again, so that purged
        // elements are restored if that expiry is replaced.
        (Some(_), false) if version.ends_ms().is_none() => expired_by(version.created_ms()),
        (Some(_), false) => version.delete_watermark(),
        (None, _) => 0,
    }
}

/// Returns whether the entry counts as a key for users.
fn is_value(version: &Version) -> bool {
    match version.collection() {
        Some(_) => !version.has_ended(),
        None => version.kind() == Some(Kind::Value) && !version.is_part(),
    }
}

/// Returns the Unix time in milliseconds at which the entry became a tombstone or an expired-value
/// marker. `None` if it still holds data.
fn trace_ms(version: &Version) -> Option<u64> {
    let written_ms = version.newest() >> 16;
    if version.collection().is_some() {
        let expired_ms = version.ends_ms().filter(|_| version.has_ended());
        return expired_ms.map(|at_ms| written_ms.max(at_ms));
    }
    match version.kind() {
        Some(Kind::Value) => None,
        Some(Kind::Stub { at_ms }) => Some(written_ms.max(at_ms)),
        Some(Kind::Tombstone) | None => Some(written_ms),
    }
}

/// Returns the expiry time of an entry that has not been reduced to an expired-value marker yet.
fn ends_ms(version: &Version) -> Option<u64> {
    let ends_ms = version.ends_ms()?;
    if version.collection().is_some() {
        return (!version.has_ended()).then_some(ends_ms);
    }
    match version.kind()? {
        Kind::Value => Some(ends_ms),
        Kind::Stub { at_ms } => Some(ends_ms).filter(|ends_ms| *ends_ms != at_ms),
        Kind::Tombstone => None,
    }
}

/// Returns whether `incoming` is only an expiry time, and the value that it refers to is absent or
/// has been dropped.
fn lacks_value(existing: Option<&Version>, incoming: &Version) -> bool {
    let is_alone = incoming.stamp().is_none() && incoming.linked_collection().is_none();
    let alone = incoming.deadline().filter(|_| is_alone);
    let Some(deadline) = alone else {
        return false;
    };
    match existing {
        Some(existing) => existing.lacks_value_of(deadline) && !existing.covers(incoming),
        None => true,
    }
}

/// Merges two encoded objects. An object that does not decode is never stored.
fn merge(existing: Option<&Bytes>, incoming: &Bytes) -> Merged {
    let Ok(new) = Version::peek(incoming) else {
        return Merged::Unchanged;
    };
    let old = existing.and_then(|existing| Version::peek(existing).ok());
    match merge_stored(old, existing, (incoming, new)) {
        Some((merged, _)) => Merged::Changed(merged.unwrap_or_else(|| incoming.clone())),
        None => Merged::Unchanged,
    }
}

/// Merges two objects whose versions are known. Returns `None` if the stored object is unchanged.
/// Otherwise returns the bytes to store (`None` for `incoming` itself) and their version.
///
/// `existing` is read only if the two objects need a real [merge](Version::merges_with).
fn merge_stored(
    old: Option<Version>,
    existing: Option<&Bytes>,
    (incoming, new): (&Bytes, Version),
) -> Option<(Option<Bytes>, Version)> {
    let Some(old) = old else {
        return Some((None, new));
    };
    if old.covers(&new) {
        return None;
    }
    if new.covers(&old) {
        return Some((None, new));
    }
    let mut both = Object::decode(existing?.clone()).ok()?;
    both.merge(&Object::decode(incoming.clone()).ok()?);
    Some((Some(Bytes::from(both.encode())), *both.version()))
}

/// Returns whether this replica knows that the collection version `collection` is deleted: from the
/// key's metadata record, from a flush, or because it has reaped everything up to that time.
fn is_gone(
    cx: &Context<'_>,
    key: &Bytes,
    collection: CollectionVersion,
) -> Result<bool, rkv_storage::Error> {
    let flushed = StoreKey::keyspace_of(key).map_or(0, |keyspace| cx.floors.of(keyspace));
    let Some((head_key, ..)) = StoreKey::split_part(key) else {
        return Ok(true);
    };
    let mut head = None;
    (cx.look)(&head_key, &mut |entry| {
        head = entry.and_then(|entry| Version::peek(entry).ok());
    })?;
    // On a fallback that stores hints, the lookup returns the element itself.
    let head = head.filter(|head| !head.is_part());
    Ok(collection.time <= flushed
        || match head {
            Some(head) => collection.time <= head.delete_watermark(),
            None => cx.floor.is_none() && collection.time <= cx.reaped,
        })
}

/// Returns the reply to a put whose keyspace or collection accepts no writes. `flushed` is the
/// keyspace's flush watermark.
#[inline]
fn reject_for_its_container(
    cx: &Context<'_>,
    key: &Bytes,
    incoming: &Version,
    flushed: u64,
) -> Option<Decision> {
    if flushed == DROPPED {
        return Some(dropped());
    }
    if StoreKey::keyspace_of(key).is_some_and(|keyspace| cx.floors.is_fenced(keyspace)) {
        return Some(failed("a restore is replacing the keyspace".to_owned()));
    }
    let is_earlier = |it: &CollectionVersion| incoming.is_part() && it.time < incoming.newest();
    let collection = incoming.linked_collection().filter(is_earlier)?;
    match is_gone(cx, key, collection) {
        Ok(false) => None,
        Ok(true) => Some(Decision::Answer(Answer::NotFound, Bytes::new())),
        Err(error) => Some(failed(error.to_string())),
    }
}

/// Returns the decision for a put that is a duplicate, or whose timestamp is too low: below that of
/// the stored version, or of a version that the replica may have lost, flushed or reaped.
#[inline]
fn decide_without_write(
    cx: &Context<'_>,
    key: &Bytes,
    existing: Option<StoredEntry>,
    incoming: &Version,
    flushed: u64,
) -> Option<Decision> {
    // An element can be stored while its metadata record is not.
    let may_be_reaped = cx.reaped > 0 && (existing.is_none() || incoming.is_part());
    let reaped = may_be_reaped.then(|| Timestamp::last_of(cx.reaped));
    let dead = (flushed > 0).then(|| Timestamp::last_of(flushed));
    let floor = cx.floor.max(dead).max(reaped);
    let floor = floor.filter(|floor| incoming.written() <= Some(*floor));
    let stored_version = existing.and_then(|existing| existing.version);
    if let Some(newer) = stored_version.and_then(|existing| existing.refuses(incoming)) {
        // A timestamp above `newer` must also be above the writes that this replica has lost.
        let reply = match floor {
            Some(floor) if floor > newer => Answer::Floor(floor),
            _ => Answer::Newer(newer),
        };
        return Some(Decision::Answer(reply, Bytes::new()));
    }
    let is_duplicate =
        |stored: Version| stored.covers(incoming) && stored.stamp() == incoming.stamp();
    if stored_version.is_some_and(is_duplicate) {
        return Some(Decision::Held { key: key.clone() });
    }
    floor.map(|floor| Decision::Answer(Answer::Floor(floor), Bytes::new()))
}

/// Merges the reap watermark into the metadata of a new collection, so that the reaped elements of
/// the key count as deleted wherever they still exist, such as in a continuous backup.
fn above_reaped(object: Bytes, reaped: u64) -> (Bytes, Version) {
    let mut head = Object::tombstone(Timestamp::last_of(reaped));
    if let Ok(born) = Object::decode(object) {
        head.merge(&born);
    }
    (Bytes::from(head.encode()), *head.version())
}

/// Returns the portion of an object that is above the flush watermark `floor`.
fn above(object: &Bytes, floor: u64) -> Option<(Bytes, Version)> {
    let left = Object::cut(object, floor)?;
    let version = Version::peek(&left).ok()?;
    Some((left, version))
}

/// The size and version of a stored entry.
#[derive(Clone, Copy)]
struct StoredEntry {
    bytes: usize,
    /// `None` if the entry does not decode.
    version: Option<Version>,
}

impl StoredEntry {
    fn look(entry: &[u8]) -> StoredEntry {
        StoredEntry {
            bytes: entry.len(),
            version: Version::peek(entry).ok(),
        }
    }

    fn weighed(self) -> SizedMeta {
        SizedMeta {
            bytes: self.bytes,
            nature: nature(self.version.as_ref()),
        }
    }
}

/// Returns the decision for merging an object into the stored entry. `encoded` holds the stored
/// bytes if the merge needs both objects.
fn stored(
    key: Bytes,
    here: Option<StoredEntry>,
    encoded: Option<&Bytes>,
    (object, incoming): (Bytes, Version),
) -> Decision {
    let old = here.and_then(|here| here.version);
    let Some((merged, version)) = merge_stored(old, encoded, (&object, incoming)) else {
        return Decision::Held { key };
    };
    Decision::Write {
        key,
        value: merged.unwrap_or(object),
        answer: Answer::Stored,
        known: Some(WriteMeta {
            held: here.map(StoredEntry::weighed),
            nature: nature(Some(&version)),
        }),
    }
}

fn dropped() -> Decision {
    failed("the keyspace was dropped or replaced".to_owned())
}

fn failed(text: String) -> Decision {
    let reply = Answer::Failed {
        text,
        maybe_applied: false,
    };
    Decision::Answer(reply, Bytes::new())
}

#[cfg(test)]
mod tests {
    use rkv_quorum::object::Expiry;
    use rkv_ring::{FlushWatermarks, NodeName};

    use super::*;

    fn stamp(time: u64) -> Timestamp {
        Timestamp {
            time,
            boot: 1,
            seq: 0,
        }
    }

    fn value(time: u64) -> Object {
        Object::value(stamp(time), Bytes::from_static(b"v"))
    }

    fn deadline(of: u64, time: u64, at_ms: Option<u64>) -> Object {
        Object::deadline(Expiry {
            at_ms,
            stamp: stamp(time),
            of: stamp(of),
        })
    }

    fn both(value: &Object, deadline: &Object) -> Object {
        let mut both = value.clone();
        both.merge(deadline);
        both
    }

    /// Applies a put to a replica that stores `existing`. Returns the reply and the object stored
    /// afterwards.
    fn put(
        existing: Option<&Object>,
        floor: Option<Timestamp>,
        incoming: &Object,
    ) -> (Answer, Option<Object>) {
        let existing = existing.map(|existing| Bytes::from(existing.encode()));
        let node = NodeName::from("a");
        let cx = Context {
            node: &node,
            partition: Partition(0),
            wall_ms: 0,
            floor,
            floors: &FlushWatermarks::default(),
            reaped: 0,
            held: &|_| Ok(existing.clone()),
            look: &|_, see| {
                see(existing.as_deref());
                Ok(())
            },
        };
        let command = Command::Put {
            key: Bytes::from_static(b"k"),
            hint_for: Vec::new(),
        };
        let decode = |bytes: Bytes| Object::decode(bytes).unwrap();
        match KvVnode.handle_command(&cx, command, Bytes::from(incoming.encode())) {
            Decision::Answer(answer, _) => (answer, existing.clone().map(decode)),
            Decision::Held { .. } => (Answer::Stored, existing.clone().map(decode)),
            Decision::Write { value, answer, .. } => (answer, Some(decode(value))),
        }
    }

    #[test]
    fn expiry_is_stored_only_with_its_value() {
        let expire = deadline(5, 8, Some(50));
        let ended = both(&value(5), &expire);
        assert_eq!(
            put(Some(&value(5)), None, &expire),
            (Answer::Stored, Some(ended.clone()))
        );
        let lacks = |existing: Option<&Object>| (Answer::NotFound, existing.cloned());
        assert_eq!(put(None, None, &expire), lacks(None));
        let older = both(&value(4), &deadline(4, 6, Some(9)));
        assert_eq!(
            put(Some(&older), None, &expire),
            lacks(Some(&older)),
            "the stored expiry must be kept"
        );
        let mut stub = both(&value(5), &deadline(5, 6, Some(9)));
        stub.shrink(9);
        assert_eq!(
            put(Some(&stub), None, &expire),
            lacks(Some(&stub)),
            "the value has been dropped"
        );
        // With its value, the expiry is accepted in every state and restores the body.
        for existing in [None, Some(&older), Some(&stub)] {
            assert_eq!(
                put(existing, None, &ended),
                (Answer::Stored, Some(ended.clone()))
            );
        }
        // If a newer value was written in between, the put succeeds but changes nothing.
        let newer = value(7);
        for incoming in [&expire, &ended] {
            let stored = (Answer::Stored, Some(newer.clone()));
            assert_eq!(put(Some(&newer), None, incoming), stored);
        }
    }

    #[test]
    fn expiry_with_the_later_timestamp_wins() {
        let existing = both(&value(5), &deadline(5, 9, None));
        for incoming in [
            deadline(5, 8, Some(50)),
            both(&value(5), &deadline(5, 8, Some(50))),
        ] {
            let refused = (Answer::Newer(stamp(9)), Some(existing.clone()));
            assert_eq!(put(Some(&existing), None, &incoming), refused);
        }
        let later = both(&value(5), &deadline(5, 10, Some(50)));
        assert_eq!(
            put(Some(&existing), None, &later),
            (Answer::Stored, Some(later.clone()))
        );
        // A replica that may have lost writes compares its watermark with the expiry's own
        // timestamp.
        let floor = Some(stamp(9));
        assert_eq!(put(None, floor, &later), (Answer::Stored, Some(later)));
        let older = both(&value(5), &deadline(5, 9, None));
        assert_eq!(put(None, floor, &older), (Answer::Floor(stamp(9)), None));
    }

    #[test]
    fn expired_value_is_dropped_once_and_keeps_its_digest() {
        let entry = |object: &Object| Bytes::from(object.encode());
        let ended = entry(&both(&value(5), &deadline(5, 8, Some(50))));
        assert_eq!(KvVnode.nature(&ended).ends_ms, Some(50));
        assert_eq!(KvVnode.shrunk(&ended, 49), None);
        let small = KvVnode.shrunk(&ended, 50).unwrap();
        assert_eq!(KvVnode.digest(&small), KvVnode.digest(&ended));
        assert_eq!(KvVnode.merge(Some(&small), &ended), Merged::Unchanged);
        assert_eq!(KvVnode.nature(&small).ends_ms, None);
        for object in [
            value(5),
            Object::tombstone(stamp(5)),
            deadline(5, 8, Some(50)),
        ] {
            assert_eq!(KvVnode.nature(&entry(&object)).ends_ms, None);
        }
    }
}
