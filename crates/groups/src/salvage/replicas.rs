//! Finds the replicas in a damaged store, and the location of their states.
//!
//! A group's replica record names the prefix of its metadata, which names the prefixes of its keys.
//! If one of these links is lost, the keys are matched to their group by what remains. Keys that
//! cannot be matched form a keyspace of their own.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use rkv_raft::{GroupId, SnapshotMeta};
use rkv_ring::Ring;
use rkv_ring::slot::SLOTS;
use rkv_storage::key_encoding::after;
use rkv_storage::salvage::{Recovered, Version};
use rkv_storage::{Error, Store};
use rkv_types::KeyPrefix;
use rkv_types::store::key_layout::replot;

use super::records::{entry_at, last_writes, read, value};
use super::{Origin, Provenance, SalvagedShard};
use crate::shard::Shard;
use crate::state::Applied;
use crate::store::layout::{self, METADATA_SLOT, Note, Row};
use crate::store::opening::ReplicaRecord;
use crate::store::prefix_map::PrefixMap;
use crate::store::prefixes;

/// Prefixes are below this number.
const MAX_PREFIX: u32 = 1 << 31;

/// Allocates prefixes from the top, which no node has reached.
#[derive(Default)]
pub(super) struct FreshPrefixes(u32);

impl FreshPrefixes {
    pub(super) fn allocate(&mut self) -> u32 {
        self.0 += 1;
        MAX_PREFIX - self.0
    }
}

/// A replica whose log is yet to be applied.
pub(super) struct SalvagedReplica {
    pub(super) origin: Origin,
    /// `None` for keys without a group.
    pub(super) group: Option<GroupId>,
    pub(super) state: SalvagedShard,
    pub(super) notes: Vec<String>,
    /// The version up to which a change of the state's location may be lost.
    location_gap: Option<Version>,
}

impl SalvagedReplica {
    /// Records that writes to unknown keys are lost up to `version`.
    pub(super) fn lose(&mut self, version: Version, reason: &str) {
        self.state.raise_horizon(version);
        let Range { start, end } = self.state.shard.slots();
        let remark = format!("slots {start}-{}: {reason}", end - 1);
        if !self.notes.contains(&remark) {
            self.notes.push(remark);
        }
    }
}

/// Returns the groups whose data is current, each with its slots according to the ring.
fn groups(
    recovered: &Recovered,
    ring: Option<&Ring>,
) -> Result<BTreeMap<GroupId, Range<u16>>, Error> {
    let (mut stored, (mut from, end)) = (BTreeMap::new(), layout::logs());
    while let Some(entry) = recovered.first(&from, &end)? {
        from = after(&entry.key);
        let Some((group, ..)) = layout::read(&entry.key) else {
            continue;
        };
        from = from.max(layout::rows(group).1);
        if ring.is_none_or(|ring| ring.cluster == group.cluster) {
            // A later generation replaces the earlier one.
            stored.insert((group.cluster, group.number), (group, 0..SLOTS));
        }
    }
    if let Some(ring) = ring {
        let keyspaces = &ring.keyspaces;
        let is_dropped = |number: u32| {
            number <= keyspaces.highest() && keyspaces.all().all(|(it, _)| it != number)
        };
        stored.retain(|(_, number), _| !is_dropped((number >> 32) as u32));
        for ring_group in crate::listed(keyspaces, ring.cluster, |_, _| Vec::new()) {
            let (group, (first, end)) = (ring_group.group, ring_group.slots);
            let entry = stored.entry((group.cluster, group.number));
            if !ring_group.is_expected && first < end {
                entry.or_insert((group, 0..0)).1 = first..end;
            }
        }
    }
    Ok(stored.into_values().collect())
}

/// The slots in which each prefix has keys or metadata that nothing refers to.
struct Unclaimed(BTreeMap<u32, BTreeSet<u16>>);

impl Unclaimed {
    /// Reads the occupied slots, except for those that await deletion.
    fn read(recovered: &Recovered) -> Result<Unclaimed, Error> {
        let mut slots = BTreeMap::<u32, BTreeSet<u16>>::new();
        for occupied in recovered.occupied(KeyPrefix::default().service) {
            let (slot, prefix) = occupied?;
            if prefix < MAX_PREFIX {
                slots.entry(prefix).or_default().insert(slot);
            }
        }
        let (mut unclaimed, (from, to)) = (Unclaimed(slots), prefixes::markers());
        for marker in recovered.entries(from, to) {
            let marker = marker?;
            // A suspect marker may have been deleted when its range came into use.
            if let Some(range) = prefixes::read_name(&marker.key).filter(|_| !marker.is_suspect) {
                unclaimed.take(range.prefix, |slot| {
                    (range.first..=range.last).contains(&slot)
                });
            }
        }
        Ok(unclaimed)
    }

    fn take(&mut self, prefix: u32, is_taken: impl Fn(u16) -> bool) {
        if let Some(slots) = self.0.get_mut(&prefix) {
            slots.retain(|slot| !is_taken(*slot));
        }
    }

    fn has(&self, prefix: u32, slots: &Range<u16>) -> bool {
        let occupied = self.0.get(&prefix);
        occupied.is_some_and(|it| it.range(slots.clone()).next().is_some())
    }

    fn prefixes_in(&self, slots: &Range<u16>) -> Vec<u32> {
        let prefixes = self.0.keys().copied();
        prefixes.filter(|prefix| self.has(*prefix, slots)).collect()
    }

    fn claim(&mut self, map: &PrefixMap) {
        self.take(map.notes, |slot| slot >= layout::CHANGES_SLOT);
        for (slots, prefix) in map.parts() {
            self.take(prefix, |slot| slots.contains(&slot));
        }
    }
}

/// Reads the replica whose metadata is under `prefix`. `slots` apply if that does not have them.
fn open(
    (recovered, store): (&Recovered, &Arc<dyn Store>),
    group: Option<GroupId>,
    prefix: u32,
    slots: Range<u16>,
) -> Result<SalvagedReplica, Error> {
    let (shard, shard_gap) = read::<Shard>(recovered, &layout::meta(prefix, Note::Shard, &[]))?;
    let (map, map_gap) = read(recovered, &layout::meta(prefix, Note::PrefixMap, &[]))?;
    let shard = shard.unwrap_or_else(|| Shard::of(slots));
    let origin = group.map(|group| Origin::Keyspace((group.number >> 32) as u32));
    Ok(SalvagedReplica {
        origin: origin.unwrap_or(Origin::Prefix(prefix)),
        group,
        state: SalvagedShard {
            store: store.clone(),
            prefix_map: map.unwrap_or_else(|| PrefixMap::new(shard.slots(), prefix)),
            shard,
            horizon: None,
            time_ms: 0,
            machine: None,
            single_state: None,
            provenance: Provenance::default(),
        },
        notes: Vec::new(),
        location_gap: shard_gap.max(map_gap),
    })
}

/// Returns whether the applied position under `prefix` is one of the log of `group`.
fn has_applied_log(recovered: &Recovered, group: GroupId, prefix: u32) -> Result<bool, Error> {
    let key = layout::meta(prefix, Note::Applied, &[]);
    let Some(applied) = read::<Applied>(recovered, &key)?.0 else {
        return Ok(false);
    };
    let (base, _) = read::<SnapshotMeta>(recovered, &layout::row(group, Row::Base))?;
    let base = base.filter(|base| base.at.index == applied.index);
    let entry = entry_at(recovered, group, applied.index)?;
    let time_ms = entry
        .map(|it| it.entry.time_ms)
        .or(base.map(|it| it.time_ms));
    Ok(time_ms == Some(applied.time_ms))
}

/// Returns those of `prefixes` that have the last values in the log of `group`.
fn with_last_writes(
    recovered: &Recovered,
    group: Option<GroupId>,
    prefixes: &[u32],
) -> Result<Vec<u32>, Error> {
    let writes = group.map(|group| last_writes(recovered, group));
    let writes = writes.transpose()?.unwrap_or_default();
    let mut matches = Vec::new();
    for prefix in prefixes.iter().filter(|_| !writes.is_empty()) {
        let mut has_all = true;
        for (key, written) in &writes {
            has_all = has_all && value(recovered, &replot(key, *prefix))? == *written;
        }
        matches.extend(has_all.then_some(*prefix));
    }
    Ok(matches)
}

/// Returns all replicas, and any keys that belong to none.
pub(super) fn find(
    recovered: &Recovered,
    store: &Arc<dyn Store>,
    ring: Option<&Ring>,
    fresh: &mut FreshPrefixes,
) -> Result<Vec<SalvagedReplica>, Error> {
    let (mut replicas, mut unlinked) = (Vec::new(), Vec::new());
    for (group, slots) in groups(recovered, ring)? {
        let (record, gap) = read::<ReplicaRecord>(recovered, &layout::row(group, Row::Replica))?;
        let Some(record) = record else {
            let tombstone = recovered.entry(&layout::row(group, Row::Stone))?;
            if gap.is_some() && tombstone.is_none_or(|tombstone| tombstone.is_suspect) {
                unlinked.push((group, slots));
            }
            continue;
        };
        let mut replica = open((recovered, store), Some(group), record.prefix, slots)?;
        replica.location_gap = replica.location_gap.max(gap);
        let marker = layout::lost_state(record.prefix);
        if recovered.entry(&marker)?.is_some() {
            let reason = "the node had marked this replica as having lost its state";
            replica.lose(recovered.version(), reason);
        } else if let Some(gap) = recovered.newest_gap(&marker, &after(&marker))
            && ring.is_none_or(|ring| ring.members.len() > 1)
        {
            replica.lose(
                gap,
                "a record that this replica has lost its state may be lost",
            );
        }
        if is_stale_generation(ring, group) {
            let reason = "the group has continued without this replica";
            replica.lose(Version::MAX, reason);
        }
        replicas.push(replica);
    }
    let has_lost_links =
        !unlinked.is_empty() || replicas.iter().any(|it| it.location_gap.is_some());
    // Without a ring, a group whose records are all lost is not known.
    if has_lost_links || ring.is_none() && !recovered.is_complete() {
        relink((recovered, store), &mut replicas, unlinked, fresh)?;
    }
    Ok(replicas)
}

fn is_stale_generation(ring: Option<&Ring>, group: GroupId) -> bool {
    let number = (group.number >> 32) as u32;
    let keyspace = ring.and_then(|ring| ring.keyspaces.0.get(&number));
    let mut shards = keyspace.into_iter().flat_map(|it| it.shards(number));
    shards.any(|it| it.number == group.number && it.generation > group.generation)
}

/// Matches the keys that nothing refers to with the replicas that have lost theirs.
fn relink(
    source: (&Recovered, &Arc<dyn Store>),
    replicas: &mut Vec<SalvagedReplica>,
    unlinked: Vec<(GroupId, Range<u16>)>,
    fresh: &mut FreshPrefixes,
) -> Result<(), Error> {
    let recovered = source.0;
    let (mut unclaimed, version) = (Unclaimed::read(recovered)?, recovered.version());
    let has_keys = |unclaimed: &Unclaimed, replica: &SalvagedReplica| {
        let mut parts = replica.state.prefix_map.parts();
        parts.any(|(slots, prefix)| unclaimed.has(prefix, &slots))
    };
    let mut has_own_keys = Vec::from_iter(replicas.iter().map(|it| has_keys(&unclaimed, it)));
    for replica in replicas.iter() {
        unclaimed.claim(&replica.state.prefix_map);
    }
    for (group, slots) in unlinked {
        let mut matches = Vec::new();
        for (prefix, _) in unclaimed
            .0
            .iter()
            .filter(|it| it.1.contains(&METADATA_SLOT))
        {
            matches.extend(has_applied_log(recovered, group, *prefix)?.then_some(*prefix));
        }
        let prefix = match matches[..] {
            [prefix] => prefix,
            _ => fresh.allocate(),
        };
        let mut replica = open(source, Some(group), prefix, slots)?;
        replica.lose(version, "the record of the replica is lost");
        replica.location_gap = replica
            .location_gap
            .or(matches.is_empty().then_some(version));
        has_own_keys.push(has_keys(&unclaimed, &replica));
        unclaimed.claim(&replica.state.prefix_map);
        replicas.push(replica);
    }
    let (from, to) = prefixes::markers();
    let marker_gap = recovered.newest_gap(&from, &to);
    let mut seekers = Vec::new();
    for (index, replica) in replicas.iter_mut().enumerate() {
        let Some(gap) = replica.location_gap else {
            continue;
        };
        if !has_own_keys[index] {
            replica.lose(version, "the location of the keys may be lost");
            seekers.push((index, replica.state.shard.slots()));
        } else if marker_gap.is_some() {
            // Otherwise the keys of a flush would be marked as unused.
            replica.lose(gap, "a flush of the keyspace may be lost");
        }
    }
    let mut adoptions = Vec::new();
    for (index, slots) in &seekers {
        let has_rival = |prefix| {
            seekers.iter().any(|(other, theirs)| {
                replicas[*other].origin != replicas[*index].origin && unclaimed.has(prefix, theirs)
            })
        };
        let candidates = unclaimed.prefixes_in(slots);
        let written = with_last_writes(recovered, replicas[*index].group, &candidates)?;
        let prefix = match (&written[..], &candidates[..]) {
            (&[prefix], _) => prefix,
            (_, &[prefix]) if !has_rival(prefix) => prefix,
            _ => fresh.allocate(),
        };
        let mut map = PrefixMap::new(slots.clone(), prefix);
        map.notes = replicas[*index].state.prefix_map.notes;
        adoptions.push((*index, map));
    }
    for (index, map) in adoptions {
        unclaimed.claim(&map);
        replicas[index].state.prefix_map = map;
    }
    for prefix in unclaimed.prefixes_in(&(0..SLOTS)) {
        let mut replica = open(source, None, prefix, 0..SLOTS)?;
        replica.state.shard = Shard::default();
        replica.state.prefix_map = unclaimed_map(&unclaimed, prefix, fresh);
        replica.lose(Version::MAX, "the keyspace of these keys is unknown");
        replicas.push(replica);
    }
    Ok(())
}

/// Returns a map of only the unclaimed slots of `prefix`. The others may belong to another shard.
fn unclaimed_map(unclaimed: &Unclaimed, prefix: u32, fresh: &mut FreshPrefixes) -> PrefixMap {
    let empty = fresh.allocate();
    let prefix_at = |slot| match unclaimed.has(prefix, &(slot..slot + 1)) {
        true => prefix,
        false => empty,
    };
    let mut map = PrefixMap::new(0..1, prefix_at(0));
    map.notes = prefix;
    (1..SLOTS).for_each(|slot| map.extend(slot + 1, prefix_at(slot)));
    map
}
