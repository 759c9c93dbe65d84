//! Converts the entries of quorum keyspaces and services to records.

use rkv_groups::machine::guarded;
use rkv_kv::collections::salvage::{KeyPages, Page, restore_heads};
use rkv_kv::keyspace::StringMode;
use rkv_kv::replica::KV;
use rkv_quorum::object::Object;
use rkv_records::{Content, key_at, service};
use rkv_ring::keyspace::Rule;
use rkv_ring::slot::SLOTS;
use rkv_ring::{Partition, Slot};
use rkv_server::salvage::Ownership;
use rkv_storage::salvage::Entry;
use rkv_storage::{Space, StoreKey};
use rkv_vnode::Service;

use super::catalog::QuorumKeyspace;
use super::report::Tally;
use super::{Input, failed};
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

fn slot_of(entry: &Entry) -> u16 {
    let slot = entry.key.get(2..4).and_then(|slot| slot.try_into().ok());
    slot.map_or(0, u16::from_be_bytes)
}

fn tally_slots(tally: &mut Tally<'_>, ownership: &[Ownership], has_gap: impl Fn(u16) -> bool) {
    tally.slots(
        |slot| match ownership[usize::from(slot)] {
            Ownership::Owner => has_gap(slot),
            Ownership::Incomplete => true,
            Ownership::Other => false,
        },
        |slot| ownership[usize::from(slot)] == Ownership::Other,
    );
}

pub(super) fn export_keyspace(
    input: &Input<'_>,
    QuorumKeyspace { number, definition }: &QuorumKeyspace,
    tally: &mut Tally<'_>,
) -> Result<(), Failure> {
    let recovered = input.recovered;
    let ownership = input.dir.ownership(recovered, KV, definition.properties.n);
    let ownership = ownership.map_err(failed)?;
    tally_slots(tally, &ownership, |slot| {
        recovered.has_gap_in(KV.0, slot, *number)
    });
    let strings = match definition.rule {
        Rule::Siblings => StringMode::Siblings,
        _ => StringMode::Counted,
    };
    restore_heads(recovered, *number).map_err(failed)?;
    for head in recovered.entries_in(KV.0, 0..SLOTS, *number) {
        let head = head.map_err(failed)?;
        let (key, ownership) = (key_at(&head.key), ownership[usize::from(slot_of(&head))]);
        if ownership == Ownership::Other {
            continue;
        }
        let object = head.value.clone().and_then(|it| Object::decode(it).ok());
        let is_readable = object.is_some() && head.is_verified();
        let settings = (strings, definition.floor);
        let pages = object.and_then(|object| {
            KeyPages::new(recovered, (&head.key, object), settings, input.now_ms)
        });
        let Some(mut pages) = pages else {
            tally.end_key(&key, !is_readable)?;
            continue;
        };
        let (written, has_read_suspect) = recovered.track(|| {
            while let Some(page) = pages.next_page().map_err(failed)? {
                tally.chunk(&key, content(page), pages.ends_ms())?;
            }
            Ok::<(), Failure>(())
        });
        written?;
        let is_outdated = ownership == Ownership::Incomplete || input.dir.may_lack_ring;
        tally.end_key(&key, head.is_suspect || has_read_suspect || is_outdated)?;
    }
    Ok(())
}

pub(super) fn export_service(
    input: &Input<'_>,
    service: &dyn Service,
    tally: &mut Tally<'_>,
) -> Result<(), Failure> {
    let (recovered, id) = (input.recovered, service.id());
    let ownership = input.dir.ownership(recovered, id, None).map_err(failed)?;
    tally_slots(tally, &ownership, |slot| {
        let (from, to) = StoreKey::range(Space::Data, id.0, slot..=slot);
        recovered.newest_gap(&from, &to).is_some()
    });
    let (from, to) = StoreKey::range(Space::Data, id.0, 0..=SLOTS - 1);
    let mut vnode = (Partition(0), service.vnode(Partition(0)));
    for entry in recovered.entries(from, to) {
        let entry = entry.map_err(failed)?;
        let (key, slot) = (service::key_at(&entry.key), slot_of(&entry));
        let ownership = ownership[usize::from(slot)];
        if ownership == Ownership::Other {
            continue;
        }
        let ring = input.dir.ring.as_ref();
        let partition = ring.map_or(vnode.0, |ring| ring.partition_of(Slot(slot)));
        if partition != vnode.0 {
            vnode = (partition, service.vnode(partition));
        }
        let is_tombstone = |value: &[u8]| guarded(|| Ok(vnode.1.nature(value).trace_ms.is_some()));
        let is_suspect = match entry.value.as_ref().map(|it| (it, is_tombstone(it))) {
            Some((value, Ok(false))) => {
                tally.chunk(&key, Content::String(value.clone()), None)?;
                entry.is_suspect || ownership == Ownership::Incomplete
            }
            Some((_, Ok(true))) => !entry.is_verified(),
            _ => true,
        };
        tally.end_key(&key, is_suspect)?;
    }
    Ok(())
}
