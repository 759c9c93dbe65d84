//! Merges the replicas and hints of a quorum keyspace or a service, as anti-entropy would.
//!
//! **Invariant:** a merged entry is suspect if any member may have lost a later version of it, or
//! may have reaped a tombstone for it.

use bytes::Bytes;
use rkv_messages::message::{ServiceId, VnodeId};
use rkv_ring::Partition;
use rkv_ring::slot::SLOTS;
use rkv_server::salvage::Ownership;
use rkv_storage::key_encoding::after;
use rkv_storage::salvage::{Entry, Recovered};
use rkv_storage::{Error, Space, StoreKey};
use rkv_vnode::phase::{Phase, Record, phase_key};

use super::join::Join;
use super::members::Member;
use super::{hints, slot_of};

type Entries<'a> = Box<dyn Iterator<Item = Result<Entry, Error>> + 'a>;

/// The entry of each source under one store key.
pub(super) type Versions = Vec<Option<Entry>>;

/// Interprets the values of a keyspace or a service.
pub(super) trait MergeRule {
    /// Returns the merge of two values; `None` if they cannot be merged.
    fn merge(&mut self, slot: u16, one: &Bytes, other: &Bytes) -> Option<Bytes>;

    /// Returns the HLC time of a value; `None` if it has none, or is a tombstone.
    fn written_at(&mut self, slot: u16, value: &Bytes) -> Option<u64>;
}

/// The result of merging [`Versions`].
pub(super) struct MergedEntry {
    pub(super) key: Bytes,
    /// `None` if no version is readable.
    pub(super) value: Option<Bytes>,
    /// Whether all versions are verified, and could be merged.
    pub(super) is_verified: bool,
    pub(super) is_suspect: bool,
}

/// A source's part in one slot.
#[derive(Clone, Copy)]
struct Role {
    ownership: Ownership,
    /// Whether its entries count. Leftovers do not, because their tombstones may have been reaped.
    is_current: bool,
    /// The highest HLC time of a reaped tombstone.
    reaped: u64,
}

/// The replicas of a member, or its hints.
struct Source<'a> {
    recovered: &'a Recovered,
    /// The role in each slot; `None` for hints.
    roles: Option<Vec<Role>>,
}

impl Source<'_> {
    fn role(&self, slot: u16) -> Role {
        match &self.roles {
            Some(roles) => roles[usize::from(slot)],
            None => Role {
                ownership: Ownership::Other,
                is_current: true,
                reaped: 0,
            },
        }
    }

    /// Returns whether entries may be missing in `from..to`, which is within one slot.
    fn has_gap(&self, from: &[u8], to: &[u8]) -> bool {
        let role = self.role(slot_of(from));
        let gap = match self.roles {
            Some(_) => self.recovered.newest_gap(from, to),
            None => self
                .recovered
                .newest_gap(&hints::key_of(from), &hints::key_of(to)),
        };
        role.ownership == Ownership::Incomplete || role.is_current && gap.is_some()
    }

    fn entries(&self, from: &Bytes, to: &Bytes) -> Entries<'_> {
        match self.roles {
            Some(_) => Box::new(self.recovered.entries(from.clone(), to.clone())),
            None => Box::new(hints::entries(self.recovered, from, to)),
        }
    }

    fn heads(&self, service: ServiceId, keyspace: u32) -> Entries<'_> {
        if self.roles.is_some() {
            return Box::new(self.recovered.entries_in(service.0, 0..SLOTS, keyspace));
        }
        let (from, to) = StoreKey::range(Space::Data, service.0, 0..=SLOTS - 1);
        Box::new(self.entries(&from, &to).filter(move |entry| match entry {
            Ok(Entry { key, .. }) => {
                StoreKey::keyspace_of(key) == Some(keyspace) && !StoreKey::is_part(key)
            }
            Err(_) => true,
        }))
    }
}

/// Returns a member's role in each slot, according to its own ring.
fn roles(
    member: &Member<'_>,
    service: ServiceId,
    n: Option<u8>,
    with_handoffs: bool,
) -> Result<Vec<Role>, Error> {
    let ownership = member.dir.ownership(member.entries(), service, n)?;
    let mut roles = Vec::from_iter(ownership.into_iter().map(|ownership| Role {
        ownership,
        is_current: ownership != Ownership::Other,
        reaped: 0,
    }));
    let Some(ring) = &member.dir.ring else {
        return Ok(roles);
    };
    for partition in (0..).map(Partition).take(ring.rows.len()) {
        let stored = member
            .entries()
            .entry(&phase_key(VnodeId { service, partition }))?;
        let Some(record) = stored.and_then(|entry| Record::decode(&entry.value?)) else {
            continue;
        };
        // No tombstone of the partition is reaped while such a replica exists.
        let is_in_handoff = matches!(
            record.phase,
            Phase::Receiving { .. } | Phase::Draining { .. }
        );
        for slot in ring.partitions.slots(partition) {
            let role = &mut roles[usize::from(slot)];
            role.is_current |= with_handoffs && is_in_handoff;
            role.reaped = record.reaped;
        }
    }
    Ok(roles)
}

/// All stored versions of a keyspace or a service.
pub(super) struct ReplicaSet<'a> {
    service: ServiceId,
    sources: Vec<Source<'a>>,
}

impl<'a> ReplicaSet<'a> {
    /// `n_of` returns the number of replicas according to a member, unless it is the ring's. Hints
    /// and handoffs count only with several members, since they complete the replicas of others.
    pub(super) fn new(
        members: &'a [Member<'a>],
        service: ServiceId,
        n_of: impl Fn(&Member<'_>) -> Option<u8>,
    ) -> Result<ReplicaSet<'a>, Error> {
        let is_merge = members.len() > 1;
        let mut sources = Vec::new();
        for member in members {
            let recovered = member.entries();
            let roles = Some(roles(member, service, n_of(member), is_merge)?);
            sources.push(Source { recovered, roles });
            if is_merge {
                sources.push(Source {
                    recovered,
                    roles: None,
                });
            }
        }
        Ok(ReplicaSet { service, sources })
    }

    /// Returns whether none of the members owns `slot`.
    pub(super) fn is_foreign(&self, slot: u16) -> bool {
        self.sources
            .iter()
            .all(|source| source.role(slot).ownership == Ownership::Other)
    }

    /// Returns whether entries may be missing in `from..to`, which is within one slot.
    pub(super) fn has_gap(&self, from: &[u8], to: &[u8]) -> bool {
        self.sources.iter().any(|source| source.has_gap(from, to))
    }

    /// Returns the versions of each entry in `from..to`, in order.
    pub(super) fn entries(
        &self,
        from: &Bytes,
        to: &Bytes,
    ) -> impl Iterator<Item = Result<Versions, Error>> {
        join(self.sources.iter().map(|source| source.entries(from, to)))
    }

    /// Returns the versions of each key of a keyspace, in order and without the elements.
    pub(super) fn heads(&self, keyspace: u32) -> impl Iterator<Item = Result<Versions, Error>> {
        join(
            self.sources
                .iter()
                .map(|source| source.heads(self.service, keyspace)),
        )
    }

    /// Merges the versions of an entry. Returns `None` if all of them are leftovers.
    pub(super) fn merge(
        &self,
        versions: &Versions,
        rule: &mut impl MergeRule,
    ) -> Option<MergedEntry> {
        let key = &versions.iter().flatten().next()?.key;
        let slot = slot_of(key);
        let mut merged = MergedEntry {
            key: key.clone(),
            value: None,
            is_verified: true,
            is_suspect: self.is_foreign(slot),
        };
        // The highest reap watermarks of the sources that have the entry, and of the other owners.
        let mut reaped_with = None;
        let mut reaped_without = 0;
        for (source, version) in self.sources.iter().zip(versions) {
            let role = source.role(slot);
            match version {
                Some(entry) if role.is_current => {
                    merged.add(entry, rule);
                    merged.is_suspect |= role.ownership == Ownership::Incomplete;
                    reaped_with = reaped_with.max(Some(role.reaped));
                }
                _ if source.has_gap(key, &after(key)) => merged.is_suspect = true,
                _ if role.ownership == Ownership::Owner => {
                    reaped_without = reaped_without.max(role.reaped)
                }
                _ => {}
            }
        }
        // An old copy of a directory can have a value whose tombstone the others have reaped.
        if reaped_with? < reaped_without
            && let Some(value) = &merged.value
            && let Some(time) = rule.written_at(slot, value)
        {
            merged.is_suspect |= time <= reaped_without;
        }
        Some(merged)
    }
}

fn join<'a>(streams: impl Iterator<Item = Entries<'a>>) -> Join<Entries<'a>, Entry> {
    Join::new(streams, |one: &Entry, other| one.key.cmp(&other.key))
}

impl MergedEntry {
    fn add(&mut self, entry: &Entry, rule: &mut impl MergeRule) {
        match (&self.value, &entry.value) {
            (None, value) => self.value.clone_from(value),
            (Some(one), Some(other)) if one != other => {
                match rule.merge(slot_of(&self.key), one, other) {
                    Some(value) => self.value = Some(value),
                    None => self.is_verified = false,
                }
            }
            (Some(_), _) => {}
        }
        self.is_verified &= entry.is_verified();
        self.is_suspect |= entry.is_suspect || !self.is_verified;
    }
}
