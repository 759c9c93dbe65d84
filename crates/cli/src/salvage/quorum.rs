//! Converts the entries of quorum keyspaces and services to records.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use rkv_groups::machine::guarded;
use rkv_kv::collections::salvage::{ElementSource, KeyPages, Page, restore_heads};
use rkv_kv::keyspace::StringMode;
use rkv_kv::replica::KV;
use rkv_quorum::object::{Kind, Object, Version};
use rkv_records::{Content, key_at, service};
use rkv_ring::keyspace::Rule;
use rkv_ring::slot::SLOTS;
use rkv_ring::{Partition, Ring, Slot};
use rkv_storage::{Error, Space, StoreKey};
use rkv_vnode::{EntryMeta, Merged, Service, Vnode};

use super::catalog::QuorumKeyspace;
use super::members::Member;
use super::replica_set::{MergeRule, ReplicaSet};
use super::report::Tally;
use super::{Input, failed, slot_of};
use crate::failure::Failure;

fn content(page: Page) -> Content {
    match page {
        Page::String(value) => Content::String(value),
        Page::Siblings(values) => Content::Siblings(values),
        Page::Hash(fields) => Content::Hash(fields),
        Page::Set(members) => Content::Set(members),
        Page::SortedSet(members) => Content::SortedSet(members),
    }
}

/// The merge of the key-value service.
struct ObjectRule;

impl MergeRule for ObjectRule {
    fn merge(&mut self, _: u16, one: &Bytes, other: &Bytes) -> Option<Bytes> {
        let mut object = Object::decode(one.clone()).ok()?;
        object.merge(&Object::decode(other.clone()).ok()?);
        Some(object.encode().into())
    }

    fn written_at(&mut self, _: u16, value: &Bytes) -> Option<u64> {
        let version = Version::peek(value).ok()?;
        let has_data = version.kind() == Some(Kind::Value) || version.collection().is_some();
        has_data.then(|| version.newest())
    }
}

/// The merged elements of one key.
struct Elements<'a> {
    replicas: &'a ReplicaSet<'a>,
    /// Whether any that were read are suspect or missing.
    are_suspect: AtomicBool,
}

impl ElementSource for Elements<'_> {
    fn elements(
        &self,
        from: &Bytes,
        to: &Bytes,
        max_bytes: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let mut are_suspect = self.replicas.has_gap(from, to);
        let mut page = Vec::new();
        let mut bytes = 0;
        for versions in self.replicas.entries(from, to) {
            let Some(element) = self.replicas.merge(&versions?, &mut ObjectRule) else {
                continue;
            };
            are_suspect |= element.is_suspect;
            if let Some(value) = element.value {
                bytes += element.key.len() + value.len();
                page.push((element.key, value));
            }
            if bytes >= max_bytes {
                break;
            }
        }
        self.are_suspect.fetch_or(are_suspect, Ordering::Relaxed);
        Ok(page)
    }
}

/// Returns the lowest store key of a keyspace in `slot`.
fn start_of(slot: u16, keyspace: u32) -> Vec<u8> {
    let (slot_start, _) = StoreKey::range(Space::Data, KV.0, slot..=slot);
    [&slot_start[..], &keyspace.to_be_bytes()].concat()
}

pub(super) fn export_keyspace(
    input: &Input<'_>,
    QuorumKeyspace { number, definition }: &QuorumKeyspace,
    tally: &mut Tally<'_>,
) -> Result<(), Failure> {
    let n_of = |member: &Member<'_>| {
        let mut keyspaces = member.dir.ring.as_ref()?.keyspaces.all();
        match keyspaces.find(|(listed, _)| listed == number) {
            Some((_, keyspace)) => keyspace.properties.n,
            None if member.dir.may_lack_ring => definition.properties.n,
            // The member has missed the creation of the keyspace.
            None => Some(0),
        }
    };
    let replicas = ReplicaSet::new(input.members, KV, n_of).map_err(failed)?;
    tally.slots(
        |slot| replicas.has_gap(&start_of(slot, *number), &start_of(slot, number + 1)),
        |slot| replicas.is_foreign(slot),
    );
    let strings = match definition.rule {
        Rule::Siblings => StringMode::Siblings,
        _ => StringMode::Counted,
    };
    for member in input.members {
        restore_heads(member.entries(), *number).map_err(failed)?;
    }
    for versions in replicas.heads(*number) {
        let Some(head) = replicas.merge(&versions.map_err(failed)?, &mut ObjectRule) else {
            continue;
        };
        let key = key_at(&head.key);
        let object = head.value.and_then(|value| Object::decode(value).ok());
        let is_readable = object.is_some() && head.is_verified;
        let settings = (strings, definition.floor);
        let elements = Elements {
            replicas: &replicas,
            are_suspect: AtomicBool::new(false),
        };
        let pages = object.and_then(|object| {
            KeyPages::from_source(&elements, (&head.key, object), settings, input.now_ms)
        });
        let Some(mut pages) = pages else {
            tally.end_key(&key, !is_readable)?;
            continue;
        };
        while let Some(page) = pages.next_page().map_err(failed)? {
            tally.chunk(&key, content(page), pages.ends_ms())?;
        }
        let is_suspect = head.is_suspect || elements.are_suspect.load(Ordering::Relaxed);
        tally.end_key(&key, is_suspect || input.may_lack_ring())?;
    }
    Ok(())
}

/// The code of a user-defined service, whose panics count as failures.
struct ServiceRule<'a> {
    service: &'a dyn Service,
    ring: Option<&'a Ring>,
    partition: Partition,
    /// The instance for `partition`.
    vnode: Box<dyn Vnode>,
}

impl ServiceRule<'_> {
    fn vnode_at(&mut self, slot: u16) -> &dyn Vnode {
        let partition = self
            .ring
            .map_or(self.partition, |ring| ring.partition_of(Slot(slot)));
        if partition != self.partition {
            self.partition = partition;
            self.vnode = self.service.vnode(partition);
        }
        &*self.vnode
    }

    fn metadata(&mut self, slot: u16, value: &[u8]) -> Option<EntryMeta> {
        guarded(|| Ok(self.vnode_at(slot).nature(value))).ok()
    }
}

impl MergeRule for ServiceRule<'_> {
    fn merge(&mut self, slot: u16, one: &Bytes, other: &Bytes) -> Option<Bytes> {
        match guarded(|| self.vnode_at(slot).try_merge(Some(one), other)).ok()? {
            Merged::Unchanged => Some(one.clone()),
            Merged::Changed(value) => Some(value),
        }
    }

    fn written_at(&mut self, slot: u16, value: &Bytes) -> Option<u64> {
        let metadata = self.metadata(slot, value)?;
        (metadata.trace_ms.is_none() && metadata.newest > 0).then_some(metadata.newest)
    }
}

pub(super) fn export_service(
    input: &Input<'_>,
    service: &dyn Service,
    tally: &mut Tally<'_>,
) -> Result<(), Failure> {
    let id = service.id();
    let replicas = ReplicaSet::new(input.members, id, |_| None).map_err(failed)?;
    let has_gap = |slot| {
        let (from, to) = StoreKey::range(Space::Data, id.0, slot..=slot);
        replicas.has_gap(&from, &to)
    };
    tally.slots(has_gap, |slot| replicas.is_foreign(slot));
    let mut rule = ServiceRule {
        service,
        ring: input.ring(),
        partition: Partition(0),
        vnode: service.vnode(Partition(0)),
    };
    let (from, to) = StoreKey::range(Space::Data, id.0, 0..=SLOTS - 1);
    for versions in replicas.entries(&from, &to) {
        let Some(entry) = replicas.merge(&versions.map_err(failed)?, &mut rule) else {
            continue;
        };
        let key = service::key_at(&entry.key);
        let metadata = entry
            .value
            .as_ref()
            .and_then(|value| rule.metadata(slot_of(&entry.key), value));
        let is_suspect = match entry.value.zip(metadata) {
            Some((_, metadata)) if metadata.trace_ms.is_some() => !entry.is_verified,
            Some((value, _)) => {
                tally.chunk(&key, Content::String(value), None)?;
                entry.is_suspect
            }
            None => true,
        };
        tally.end_key(&key, is_suspect)?;
    }
    Ok(())
}
