//! Applies the log of a salvaged replica to its state.
//!
//! The entry of a Redis command holds its writes, which do not depend on the state. Those after a
//! lost entry are therefore still right, and applying the last ones again restores lost keys.

use bytes::Bytes;
use rkv_messages::items::read_items;
use rkv_raft::{GroupId, SnapshotMeta};
use rkv_storage::Error;
use rkv_storage::key_encoding::after;
use rkv_storage::salvage::{Recovered, Version};

use super::machine::{self, MachineReplay};
use super::records::{LogEntry, entry_at, read, write};
use super::replicas::{FreshPrefixes, SalvagedReplica};
use super::{LogEnd, Provenance, SalvagedShard};
use crate::evaluate::outcome::Outcome;
use crate::machine::Machines;
use crate::machine::command::Command;
use crate::replica::digests::Window;
use crate::request::client_writes;
use crate::shard::entry::ShardEntry;
use crate::state::Applied;
use crate::store::layout::{self, Note, Row};

/// The application of one log.
struct Replay<'a, 'b> {
    recovered: &'a Recovered,
    replica: &'b mut SalvagedReplica,
    group: GroupId,
    prefixes: &'b mut FreshPrefixes,
    machine: MachineReplay<'a>,
    /// The term of the last entry. Entries of that term have not been replaced.
    last_term: Option<u64>,
    split_off: Vec<SalvagedShard>,
}

impl Replay<'_, '_> {
    fn is_certain(&self, entry: &LogEntry) -> bool {
        !entry.is_suspect || Some(entry.entry.term) == self.last_term
    }

    /// Returns the first index from which the entries up to `applied` can be applied again.
    fn first_repeatable(&self, applied: u64) -> Result<u64, Error> {
        let mut first = applied + 1;
        while let Some(entry) = entry_at(self.recovered, self.group, first - 1)? {
            let is_special = |body: &Bytes| ShardEntry::is_one(body) || Command::is_in(body);
            if first == 1 || !self.is_certain(&entry) || entry.body().is_some_and(is_special) {
                break;
            }
            first -= 1;
        }
        Ok(first)
    }

    fn lose(&mut self, reason: &str) {
        self.replica.lose(self.recovered.version(), reason);
    }

    fn apply_range(&mut self, mut index: u64, last: u64) -> Result<(), Error> {
        while index <= last {
            let entry = entry_at(self.recovered, self.group, index)?;
            let is_applied = match &entry {
                Some(entry) => self.apply(index, entry)? && self.is_certain(entry),
                None => false,
            };
            if !is_applied {
                self.lose("entries of the Raft log are lost or cannot be applied");
                self.machine.is_diverged = true;
                let (from, end) = (
                    layout::entry(self.group, index),
                    layout::entries(self.group).1,
                );
                let next = self.recovered.first(&after(&from), &end)?;
                let next = next.and_then(|next| layout::read(&next.key));
                index = next
                    .filter(|it| it.1 == Row::Entry)
                    .map_or(last + 1, |it| it.2);
            } else {
                index += 1;
            }
        }
        Ok(())
    }

    /// Returns whether the entry could be applied.
    fn apply(&mut self, index: u64, entry: &LogEntry) -> Result<bool, Error> {
        let state = &mut self.replica.state;
        state.time_ms = state.time_ms.max(entry.entry.time_ms);
        if let rkv_raft::Content::Proposal(rkv_raft::Proposal::Clock(clock)) = entry.entry.content {
            state.shard.clock = clock;
        }
        match entry.body() {
            Some(body) if ShardEntry::is_one(body) => match ShardEntry::decode(body.clone()) {
                Some((change, data)) => self.change_shard(index, change, data),
                None => Ok(false),
            },
            Some(body) if Window::is_in(body) => Ok(true),
            Some(body) if !Command::is_in(body) => {
                let body = client_writes::decode(body.clone());
                let Some(outcome) = body.and_then(|(_, body)| Outcome::decode(body, None)) else {
                    return Ok(false);
                };
                if let Some(mirror) = outcome.mirror {
                    state.shard.mirror = *mirror;
                }
                if outcome.empties {
                    state.prefix_map = state.prefix_map.emptied(self.prefixes.allocate());
                }
                write(self.recovered, state, outcome.writes).map(|()| true)
            }
            _ => self.machine.apply(state, index, &entry.entry),
        }
    }

    fn change_shard(&mut self, index: u64, change: ShardEntry, data: Bytes) -> Result<bool, Error> {
        let state = &mut self.replica.state;
        let time_ms = state.time_ms;
        match change {
            ShardEntry::Split { at, group, .. } if state.shard.can_split(at) => {
                let mut upper = state.clone();
                upper.shard = state.shard.split_off(at, time_ms, group, Vec::new());
                upper.prefix_map = state.prefix_map.split_off(at, self.prefixes.allocate());
                self.split_off.push(upper);
            }
            ShardEntry::Absorb {
                wish: plan_id,
                right,
                shard,
                ..
            } if state.shard.can_absorb(plan_id, shard.first) => {
                let Ok(entries) = read_items(data) else {
                    return Ok(false);
                };
                state.shard.absorb(plan_id, time_ms, right, &shard);
                state.prefix_map.extend(shard.end, self.prefixes.allocate());
                let writes = entries.into_iter().map(|(key, value)| (key, Some(value)));
                write(self.recovered, state, writes)?;
                // The sessions of the absorbed shard are not taken over.
                return Ok(state.machine.is_none());
            }
            // If the state has this change already, the entries before it were applied twice.
            ShardEntry::Absorb { .. } => return Ok(self.recovered.is_complete()),
            ShardEntry::Seal {
                left,
                wish: plan_id,
            } => state.shard.seal(left, plan_id, index),
            ShardEntry::Unseal { wish: plan_id } => state.shard.unseal(plan_id, time_ms),
            ShardEntry::Decline { wish: plan_id } => state.shard.decide(plan_id, false),
            ShardEntry::Upgrade { indexed_to } => state.shard.upgrade(indexed_to),
            ShardEntry::Split { .. } | ShardEntry::Retain(_) => {}
        }
        Ok(true)
    }
}

/// Applies the entries that the state may lack. Returns the shards that they split off.
/// `is_machine` tells whether the ring lists the keyspace as a machine.
pub(super) fn apply(
    recovered: &Recovered,
    replica: &mut SalvagedReplica,
    (machines, is_machine): (&Machines, bool),
    prefixes: &mut FreshPrefixes,
) -> Result<Vec<SalvagedShard>, Error> {
    let is_checkpoint_suspect =
        machine::read_checkpoint(recovered, &mut replica.state, is_machine)?;
    let Some(group) = replica.group else {
        return Ok(Vec::new());
    };
    let key = layout::meta(replica.state.prefix_map.notes, Note::Applied, &[]);
    let (applied, applied_gap) = read::<Applied>(recovered, &key)?;
    let (base, _) = read::<SnapshotMeta>(recovered, &layout::row(group, Row::Base))?;
    let (applied, base) = (applied.unwrap_or_default(), base.unwrap_or_default());
    replica.state.time_ms = applied.time_ms;
    // A log is truncated only after the state has its entries.
    let applied_index = applied.index.max(base.at.index);

    let entries = (
        layout::row(group, Row::Entry),
        layout::row(group, Row::Chunk),
    );
    let last = recovered.last(&entries.0, &entries.1)?;
    let last_index = last.as_ref().and_then(|last| layout::read(&last.key));
    let last_index = last_index.map_or(0, |(_, _, index)| index);
    let next = layout::entry(group, last_index.max(applied_index) + 1);
    let last_version = last.filter(|_| last_index >= applied_index);
    let end_gap = recovered.newest_gap(&next, &after(&next));
    let is_end_lost = end_gap.is_some() && end_gap >= last_version.map(|last| last.version);

    let last_term = entry_at(recovered, group, last_index)?.map(|last| last.entry.term);
    let applied_term = applied.anchor.map_or(0, |anchor| anchor.term());
    let log_end = LogEnd {
        generation: group.generation,
        term: base.at.term.max(applied_term).max(last_term.unwrap_or(0)),
        index: last_index.max(applied_index),
    };
    let is_end_unreadable = last_term.is_none() && last_index > base.at.index;
    let provenance_of = |state: &SalvagedShard, is_split_off| Provenance {
        group: group.number,
        log_end,
        may_lack_end: is_end_lost || is_end_unreadable,
        is_split_off,
        changed_ms: state.shard.changed_ms,
        absorbed: state.shard.was.clone(),
    };

    let mut replay = Replay {
        machine: MachineReplay::new(recovered, machines, group, (applied, base))?,
        last_term,
        recovered,
        replica,
        group,
        prefixes,
        split_off: Vec::new(),
    };
    // Commands depend on the state, and must be applied exactly once.
    replay.machine.is_diverged = applied_gap.is_some() || replay.replica.state.lacks_writes();
    let first = match recovered.is_complete() && !replay.replica.state.lacks_writes() {
        true => applied_index + 1,
        false if replay.replica.state.machine.is_some() => applied_index + 1,
        false => replay.first_repeatable(applied_index)?,
    };
    replay.apply_range(first, last_index)?;
    let (mut split_off, machine) = (replay.split_off, replay.machine);
    let problem = machine.finish(&mut replica.state);
    if let Some(reason) = problem {
        replica.lose(Version::MAX, &reason);
    }
    if is_checkpoint_suspect {
        replica.lose(Version::MAX, "the machine's checkpoint may be damaged");
    }
    if is_end_lost {
        replica.lose(Version::MAX, "the end of the Raft log may be lost");
    }
    if replica.state.horizon == Some(Version::MAX) {
        let upper_shards = split_off.iter_mut();
        upper_shards.for_each(|upper| upper.raise_horizon(Version::MAX));
    }
    replica.state.provenance = provenance_of(&replica.state, false);
    for upper in &mut split_off {
        upper.provenance = provenance_of(upper, true);
    }
    Ok(split_off)
}
