//! Reads the keys of Raft keyspaces from the [recovered entries](Recovered) of a damaged store.
//!
//! - `replicas`: finds the replicas, and the states whose metadata is lost.
//! - `records`: reads single records and log entries.
//! - `log`: applies their logs.
//! - `machine`: applies the commands of a state machine.

mod log;
mod machine;
mod records;
mod replicas;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use rkv_resp::{Protocol, Reply, ReplyLimits, ReplyParser};
use rkv_ring::Ring;
use rkv_ring::slot::SLOTS;
use rkv_storage::salvage::{Entry, Recovered, Version};
use rkv_storage::store::direct::Direct;
use rkv_storage::{Error, Faults, Store};
use rkv_types::{Context, Evaluation, KeyPrefix};

use crate::machine::Machines;
use crate::shard::Shard;
use crate::store::overlay::StoredTable;
use crate::store::prefix_map::PrefixMap;

/// The owner of some keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    /// The keyspace with this number.
    Keyspace(u32),
    /// An unknown keyspace, whose keys are stored under this prefix.
    Prefix(u32),
}

/// The end of the log that has produced a state. Of two logs of a group, the one with the greater
/// end has all committed entries of the other (section 5.4.1 of the Raft paper).
#[doc(hidden)]
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogEnd {
    /// The group's generation.
    pub generation: u32,
    /// The term of the last entry.
    pub term: u64,
    /// The index of the last entry.
    pub index: u64,
}

/// The facts by which the replicas of different nodes are compared.
#[doc(hidden)]
#[derive(Debug, Clone, Default)]
pub struct Provenance {
    /// The number of the group whose log was applied.
    pub group: u64,
    /// The end of that log.
    pub log_end: LogEnd,
    /// Whether the log may have had further entries.
    pub may_lack_end: bool,
    /// Whether that log has split the shard off, so that another group has its later writes.
    pub is_split_off: bool,
    /// The log's time at the last split or merge.
    pub changed_ms: u64,
    /// The numbers of the groups that the shard has absorbed.
    pub absorbed: BTreeSet<u64>,
}

/// The state of one replica, after its log has been applied.
#[derive(Clone)]
pub struct SalvagedShard {
    store: Arc<dyn Store>,
    shard: Shard,
    prefix_map: PrefixMap,
    /// Writes to unknown keys may be lost up to this version.
    horizon: Option<Version>,
    /// The log's time at the last entry.
    time_ms: u64,
    /// The qualified name of its state machine.
    machine: Option<String>,
    /// The serialized state of a single-state machine.
    single_state: Option<Bytes>,
    provenance: Provenance,
}

impl SalvagedShard {
    fn raise_horizon(&mut self, version: Version) {
        self.horizon = self.horizon.max(Some(version));
    }

    /// Returns whether a later write to the key with the metadata record `head` may be lost.
    pub fn is_suspect(&self, head: &Entry) -> bool {
        head.is_suspect || self.horizon >= Some(head.version)
    }

    /// Returns whether writes to unknown keys and elements may be lost.
    pub fn lacks_writes(&self) -> bool {
        self.horizon.is_some()
    }

    /// Returns the difference between stored times and Unix time.
    pub fn clock_offset(&self) -> rkv_types::ClockOffset {
        rkv_types::ClockOffset(self.shard.clock.offset_ms).shifted(self.shard.mirror.shift_ms)
    }

    /// Returns the time of the last entry, as it compares with stored times.
    pub fn time_ms(&self) -> u64 {
        self.shard.mirror.data_ms(self.time_ms)
    }

    /// Evaluates a command that only reads, and returns its RESP2 reply. Fails if the key's entries
    /// are inconsistent.
    pub fn read(&self, args: &[Bytes], now_ms: u64) -> Result<Reply, String> {
        let table = StoredTable::new(&*self.store, &self.prefix_map);
        let context = Context {
            now_ms,
            clock_offset: self.clock_offset(),
            format: self.shard.format(),
            ..Context::default()
        };
        crate::machine::guarded(|| {
            let reply = Evaluation::new(&table, context).run(args);
            let mut encoded = BytesMut::new();
            (reply.map_err(|error| error.to_string())?).write(Protocol::Resp2, &mut encoded);
            let reply = ReplyParser::new(ReplyLimits::default()).next(&mut encoded);
            let reply = reply.map_err(|error| error.to_string())?;
            reply.ok_or_else(|| "truncated reply".to_owned())
        })
    }
}

/// The local replicas of one keyspace.
#[derive(Default)]
pub struct SalvagedKeyspace {
    /// If several have a slot, the first is the most recent.
    shards: Vec<SalvagedShard>,
    /// Descriptions of the lost metadata and log entries, for operators.
    pub notes: Vec<String>,
}

impl SalvagedKeyspace {
    /// Returns the index of the shard that has `slot`, and the slot's prefix.
    fn locate(&self, slot: u16) -> Option<(usize, u32)> {
        let mut shards = self.shards.iter().enumerate();
        shards.find_map(|(index, it)| {
            let prefix = it.prefix_map.prefix_at(slot)?;
            it.shard.slots().contains(&slot).then_some((index, prefix))
        })
    }

    /// Returns the name of the state machine, if the replicas have one.
    pub fn machine(&self) -> Option<&str> {
        let name = self.shards.iter().find_map(|it| it.machine.as_deref())?;
        Some(crate::machine::split_name(name).0)
    }

    /// Returns the state of a single-state machine, and whether it is suspect.
    pub fn single_state(&self) -> Option<(Bytes, bool)> {
        let shard = self.shards.first()?;
        Some((shard.single_state.clone()?, shard.lacks_writes()))
    }

    /// Returns the provenance of each shard.
    #[doc(hidden)]
    pub fn provenances(&self) -> impl Iterator<Item = &Provenance> {
        self.shards.iter().map(|shard| &shard.provenance)
    }

    /// Returns the provenance of the shard that has `slot`.
    #[doc(hidden)]
    pub fn provenance_at(&self, slot: u16) -> Option<&Provenance> {
        let (index, _) = self.locate(slot)?;
        Some(&self.shards[index].provenance)
    }

    /// Returns whether this node has a replica for `slot`.
    pub fn has_slot(&self, slot: u16) -> bool {
        self.locate(slot).is_some()
    }

    /// Returns whether keys may be missing in `slot` because of damage.
    pub fn may_lack_keys(&self, recovered: &Recovered, slot: u16) -> bool {
        match self.locate(slot) {
            Some((index, _)) if self.shards[index].lacks_writes() => true,
            Some((index, _)) if self.shards[index].single_state.is_some() => false,
            Some((_, prefix)) => recovered.has_gap_in(KeyPrefix::default().service, slot, prefix),
            // A lost merge may have had the slot.
            None => !self.notes.is_empty(),
        }
    }

    /// Returns the metadata records of all keys, in the order of an export.
    pub fn heads<'a>(
        &'a self,
        recovered: &'a Recovered,
    ) -> impl Iterator<Item = Result<(&'a SalvagedShard, Entry), Error>> {
        let mut ranges: Vec<(Range<u16>, (usize, u32))> = Vec::new();
        for (slot, location) in (0..SLOTS).filter_map(|it| Some((it, self.locate(it)?))) {
            match ranges.last_mut() {
                Some((slots, same)) if slots.end == slot && *same == location => slots.end += 1,
                _ => ranges.push((slot..slot + 1, location)),
            }
        }
        ranges
            .into_iter()
            .flat_map(move |(slots, (index, prefix))| {
                let heads = recovered.entries_in(KeyPrefix::default().service, slots, prefix);
                heads.map(move |head| Ok((&self.shards[index], head?)))
            })
    }
}

/// Finds the replicas and applies their logs, including entries that may not have been committed.
/// Leaves out the keyspaces that `ring` has dropped.
pub fn keyspaces(
    recovered: &Arc<Recovered>,
    ring: Option<&Ring>,
    machines: &Machines,
) -> Result<BTreeMap<Origin, SalvagedKeyspace>, Error> {
    let store: Arc<dyn Store> = Arc::new(Direct::new(recovered.clone(), Faults::default()));
    let mut prefixes = replicas::FreshPrefixes::default();
    let mut all = BTreeMap::<Origin, SalvagedKeyspace>::new();
    for mut replica in replicas::find(recovered, &store, ring, &mut prefixes)? {
        let mut keyspaces = ring.iter().flat_map(|ring| ring.keyspaces.all());
        let keyspace = keyspaces.find(|(number, _)| replica.origin == Origin::Keyspace(*number));
        let program = (
            machines,
            keyspace.is_some_and(|it| it.1.machine_name().is_some()),
        );
        let split_off = log::apply(recovered, &mut replica, program, &mut prefixes)?;
        let keyspace = all.entry(replica.origin).or_default();
        keyspace.notes.extend(replica.notes);
        keyspace.shards.push(replica.state);
        keyspace.shards.extend(split_off);
    }
    for keyspace in all.values_mut() {
        // A sealed shard may have been absorbed, and the parent of a split may lag behind.
        let age = |it: &SalvagedShard| {
            let times = (it.shard.changed_ms, it.time_ms);
            (it.shard.sealed.is_some(), std::cmp::Reverse(times))
        };
        keyspace.shards.sort_by_key(age);
    }
    Ok(all)
}
