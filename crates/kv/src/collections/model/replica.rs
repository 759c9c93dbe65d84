//! One replica of the key: a map of entries that the production vnode operates on.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_messages::message::{Answer, Command};
use rkv_quorum::clock::Timestamp;
use rkv_quorum::object::{Object, Version};
use rkv_ring::keyspace::Keyspaces;
use rkv_ring::{FlushWatermarks, Partition};
use rkv_storage::{Space, StoreKey};
use rkv_vnode::{Context, Decision, ElementAction, Merged, Service, Vnode};

use super::Flaw;
use crate::KvService;

pub(super) type Entry = (Bytes, Bytes);

fn vnode() -> Box<dyn Vnode> {
    KvService.vnode(Partition(0))
}

pub(super) fn record_key() -> Bytes {
    thread_local!(static KEY: Bytes = StoreKey::entry(Space::Data, 1, 0, 0, b"k"));
    KEY.with(Bytes::clone)
}

pub(super) fn decode(entry: &Bytes) -> Object {
    Object::decode(entry.clone()).unwrap()
}

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Replica {
    pub(super) entries: BTreeMap<Bytes, Bytes>,
    pub(super) flushed: u64,
    pub(super) reaped: u64,
    /// Whether the replica runs an older release, which does not derive records from elements.
    pub(super) is_old: bool,
}

impl Replica {
    /// Raises the flush watermark. Returns whether it has risen.
    pub(super) fn flush(&mut self, flushed: u64) -> bool {
        let rises = flushed > self.flushed;
        if rises {
            let cut = |(key, entry)| Some((key, Object::cut(&entry, flushed)?));
            let entries = std::mem::take(&mut self.entries).into_iter();
            (self.entries, self.flushed) = (entries.filter_map(cut).collect(), flushed);
        }
        rises
    }

    /// Merges an entry as anti-entropy or a log does. Returns whether it has changed.
    pub(super) fn merge(&mut self, key: &Bytes, entry: &Bytes, flaw: Flaw) -> bool {
        let Some(entry) = Object::cut(entry, self.flushed) else {
            return false;
        };
        let before = self.entries.get(key);
        let Merged::Changed(merged) = vnode().merge(before, &entry) else {
            return false;
        };
        let mut merged = decode(&merged);
        if let Some(before) = before
            .map(decode)
            .filter(|_| flaw == Flaw::MergeFinalizesExpiry)
            && before.version().deadline() != merged.version().deadline()
            && before.version().ends_ms() <= Some(merged.version().newest() >> 16)
            && let Some(expired) = before.version().last_expiring_version()
        {
            merged.merge(&Object::tombstone(Timestamp::last_of(expired)));
        }
        self.entries.insert(key.clone(), merged.encode().into());
        true
    }

    /// Executes a coordinator's put or repair.
    pub(super) fn execute(&mut self, command: Command, entry: &Bytes, flaw: Flaw) -> Answer {
        let (Command::Put { key, .. } | Command::Repair { key }) = command.clone() else {
            unreachable!("a client sends only puts and repairs");
        };
        if matches!(command, Command::Repair { .. }) && Object::cut(entry, self.flushed).is_none() {
            return Answer::Stored;
        }
        let handle = |cx: &Context<'_>| vnode().handle_command(cx, command, entry.clone());
        let decision = self.with_context(self.reaped, handle);
        if let Decision::Answer(answer, _) = decision {
            return answer;
        }
        let record = self.record_decision(&key, entry, flaw);
        for decision in record.into_iter().chain([decision]) {
            if let Decision::Write { key, value, .. } = decision {
                self.entries.insert(key, value);
            }
        }
        Answer::Stored
    }

    fn record_decision(&mut self, key: &Bytes, entry: &Bytes, flaw: Flaw) -> Option<Decision> {
        if !StoreKey::is_part(key) || self.is_old {
            return None;
        }
        let (mut entry, mut reaped) = (entry.clone(), self.reaped);
        let version = Version::peek(&entry).unwrap();
        match flaw {
            Flaw::VersionFromRead => return None,
            Flaw::RecordBelowReapWatermark => reaped = 0,
            Flaw::RemovalImpliesRecord => {
                let value = Some(Bytes::new());
                let element = Object::part(version.linked_collection()?, version.stamp()?, value);
                entry = element.encode().into();
            }
            Flaw::ReapWatermarkOnDerivedRecord if reaped > 0 => {
                let tombstone = Object::tombstone(Timestamp::last_of(reaped)).encode();
                self.entries.entry(record_key()).or_insert(tombstone.into());
            }
            _ => {}
        }
        self.with_context(reaped, |cx| vnode().update_record(cx, key, &entry))
    }

    fn with_context<T>(&self, reaped: u64, call: impl FnOnce(&Context<'_>) -> T) -> T {
        let mut floors = FlushWatermarks::default();
        if self.flushed > 0 {
            let mut keyspaces = Keyspaces::default();
            keyspaces.raise(0, self.flushed);
            floors = keyspaces.floors();
        }
        call(&Context {
            node: &"a".into(),
            partition: Partition(0),
            wall_ms: 0,
            floor: None,
            floors: &floors,
            reaped,
            held: &|key| Ok(self.entries.get(&key[..]).cloned()),
            look: &|key, see| {
                see(self.entries.get(&key[..]).map(|it| &it[..]));
                Ok(())
            },
        })
    }

    /// Runs one step of garbage collection on each entry. Returns the changed entries that must be
    /// logged for the other sites.
    ///
    /// The caller guarantees that all clocks have passed `expired_ms`, and that all replicas have
    /// the writes up to `horizon_ms`. If `finalizes` is set, an expiry is turned into a replicated
    /// deletion before its data is purged and reaped.
    pub(super) fn collect(
        &mut self,
        expired_ms: u64,
        horizon_ms: u64,
        finalizes: bool,
    ) -> Vec<Entry> {
        let (vnode, mut changes) = (vnode(), Vec::new());
        let purged_ms = if finalizes { 0 } else { horizon_ms };
        for (key, entry) in self.entries.clone() {
            let (record, meta) = (self.entries.get(&record_key()), vnode.nature(&entry));
            let action = record.map(|record| vnode.fate(record, &entry, purged_ms));
            let finalized = vnode.finalized(&entry, expired_ms).filter(|_| finalizes);
            let is_alone = StoreKey::is_part(&key) || self.entries.len() == 1;
            let is_emptied = meta.needs_parts && meta.ends_ms.is_none();
            let gone_ms = meta.trace_ms.or(is_emptied.then_some(meta.newest >> 16));
            if let Some(ElementAction::Becomes(stub)) = action {
                self.entries.insert(key, stub);
            } else if let Some(stub) = vnode.shrunk(&entry, expired_ms) {
                changes.push((key, stub));
            } else if let Some((deleted, due_ms)) = finalized {
                changes.extend((due_ms <= horizon_ms).then_some((key, deleted)));
            } else if is_alone && gone_ms.is_some_and(|it| it <= horizon_ms) {
                self.entries.remove(&key);
                self.reaped = self.reaped.max(meta.newest);
            }
        }
        self.entries.extend(changes.clone());
        changes
    }
}
