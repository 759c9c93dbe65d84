//! Applies the logged commands of a salvaged state machine, without their side effects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rkv_raft::{Content, DedupResult, Entry, GroupId, Members, Proposal, SnapshotMeta};
use rkv_ring::NodeName;
use rkv_storage::key_encoding::after;
use rkv_storage::salvage::Recovered;
use rkv_storage::{Backend as _, Error};

use super::SalvagedShard;
use super::records::{read, write};
use crate::machine::calls::{Committed, MachineTask};
use crate::machine::command::Command;
use crate::machine::running::{Head, Running, check_version};
use crate::machine::{Context, Machines, guarded, split_name};
use crate::state::{Applied, State};
use crate::store::layout::{self, Note};
use crate::store::overlay::Layer;

/// Reads the name of a replica's machine, and the checkpoint of a single state. This needs no code
/// of the machine. Returns whether the checkpoint is suspect.
pub(super) fn read_checkpoint(
    recovered: &Recovered,
    state: &mut SalvagedShard,
    is_machine: bool,
) -> Result<bool, Error> {
    let (from, to) = layout::notes(state.prefix_map.notes, Note::Machine);
    let (head, head_gap) = read::<Head>(recovered, &from)?;
    let Some(head) = head else {
        return Ok(is_machine && head_gap.is_some());
    };
    state.machine = Some(head.machine);
    let Some(bytes) = head.bytes else {
        return Ok(false);
    };
    let read_parts = || recovered.page(&after(&from), &to, usize::MAX, usize::MAX);
    let (parts, is_suspect) = recovered.track(read_parts);
    let serialized = Vec::from_iter(parts?.into_iter().flat_map(|(_, part)| part));
    state.single_state = (serialized.len() as u64 == bytes).then(|| serialized.into());
    Ok(is_suspect || head_gap.is_some() || state.single_state.is_none())
}

fn voters(members: &Members) -> Vec<NodeName> {
    let nodes = members.voters.iter().map(|id| id.site.node.clone());
    Vec::from_iter(BTreeSet::from_iter(nodes))
}

/// The machine of one replica while its log is applied.
pub(super) struct MachineReplay<'a> {
    recovered: &'a Recovered,
    machines: &'a Machines,
    /// Opened by the first entry that needs it.
    state: Option<State>,
    has_single_state: bool,
    voters: Vec<NodeName>,
    /// Whether the state may differ from that to which the node applied the next command.
    pub(super) is_diverged: bool,
    /// Whether any command has been applied.
    has_applied: bool,
    /// The reason why a command could not be applied.
    failure: Option<String>,
}

impl<'a> MachineReplay<'a> {
    pub(super) fn new(
        recovered: &'a Recovered,
        machines: &'a Machines,
        group: GroupId,
        (applied, base): (Applied, SnapshotMeta),
    ) -> Result<MachineReplay<'a>, Error> {
        let mut members = base.members;
        if machines.names().next().is_some() {
            let (from, to) = (base.at.index + 1, applied.index + 1);
            for stored in recovered.entries(layout::entry(group, from), layout::entry(group, to)) {
                let entry = stored?.value.and_then(|it| Entry::decode(&it).ok());
                if let Some(Content::Members(later)) = entry.map(|entry| entry.content) {
                    members = later;
                }
            }
        }
        Ok(MachineReplay {
            recovered,
            machines,
            state: None,
            has_single_state: applied.keys > 0,
            voters: voters(&members),
            is_diverged: false,
            has_applied: false,
            failure: None,
        })
    }

    /// Applies an entry that is a machine's command, or has no command. Returns `true`, because
    /// [`MachineReplay::finish`] reports any failure.
    pub(super) fn apply(
        &mut self,
        shard: &mut SalvagedShard,
        index: u64,
        entry: &Entry,
    ) -> Result<bool, Error> {
        let recovered = self.recovered;
        if self.failure.is_none() {
            let (result, is_suspect) = recovered.track(|| self.try_apply(shard, index, entry));
            self.is_diverged |= is_suspect;
            self.failure = result?.err();
        }
        Ok(true)
    }

    /// Opens the stored state, unless it is open.
    fn open(&mut self, shard: &SalvagedShard) -> Result<&mut State, String> {
        let state = match self.state.take() {
            Some(state) => state,
            None => {
                let (store, prefix) = (shard.store.clone(), shard.prefix_map.notes);
                let state = State::open(store, prefix, self.machines.clone());
                state.map_err(|error| error.to_string())?
            }
        };
        match &state.lacks {
            Some(stop) => Err(stop.reason.clone()),
            None => Ok(self.state.insert(state)),
        }
    }

    fn try_apply(
        &mut self,
        shard: &mut SalvagedShard,
        index: u64,
        entry: &Entry,
    ) -> Result<Result<(), String>, Error> {
        match &entry.content {
            Content::Proposal(Proposal::Command { .. }) => {
                return match self.run(shard, index, entry) {
                    Ok(writes) => write(self.recovered, shard, writes).map(Ok),
                    Err(reason) => Ok(Err(reason)),
                };
            }
            Content::Proposal(Proposal::EndLife { node, boot }) if shard.machine.is_some() => {
                // Only a later command needs the state, and fails if it does not open.
                if let Ok(state) = self.open(shard) {
                    state.sessions.end_life(node, *boot);
                }
            }
            Content::Members(members) => {
                let before = std::mem::replace(&mut self.voters, voters(members));
                let is_single = shard.single_state.is_some() || self.has_applied;
                if before != self.voters && is_single && self.has_single_state {
                    return Ok(self.change_voters(shard, index, entry.time_ms));
                }
            }
            _ => {}
        }
        Ok(Ok(()))
    }

    fn change_voters(
        &mut self,
        shard: &SalvagedShard,
        index: u64,
        unix_ms: u64,
    ) -> Result<(), String> {
        let voters = self.voters.clone();
        let running = self.open(shard)?.running.as_ref();
        let Some((running, one)) = running.and_then(|it| Some((it, it.one.as_ref()?))) else {
            return Ok(());
        };
        let context = Context {
            node: "",
            keyspace: split_name(&running.name).1,
            key: &[],
            exists: true,
            index,
            unix_ms,
            version: running.version,
        };
        // A panic happened on the node too.
        let _ = guarded(|| Ok(one.state.lock().apply_members(context, &voters)));
        self.has_applied = true;
        Ok(())
    }

    /// Applies a command, and returns its writes.
    fn run(
        &mut self,
        shard: &mut SalvagedShard,
        index: u64,
        entry: &Entry,
    ) -> Result<Vec<rkv_types::Write>, String> {
        let Content::Proposal(Proposal::Command { id, body }) = &entry.content else {
            return Ok(Vec::new());
        };
        let command = Command::decode(body.clone()).ok_or("a command cannot be decoded")?;
        shard.machine.get_or_insert_with(|| command.machine.clone());
        let has_single_state = self.has_single_state;
        let first_voters = (!has_single_state || command.is_restore()).then(|| self.voters.clone());
        let state = self.open(shard)?;
        if (id.as_ref()).is_some_and(|id| state.sessions.look(id) != DedupResult::Open) {
            return Ok(Vec::new());
        }
        let running = match state.running.take() {
            Some(running) => running,
            None => Running::begin(&command.machine, &state.machines).map_err(|it| it.reason)?,
        };
        let running = state.running.insert(running);
        check_version(&running.name, &*running.machine, command.version).map_err(|it| it.reason)?;
        running.version = running.version.max(command.version);
        let task = MachineTask {
            machine: Some(running.machine.clone()),
            version: running.version,
            single: running.one.as_ref().map(|one| one.state.clone()),
            has_single_state,
            first_voters,
            shard_end: shard.shard.end,
            fresh: Layer::default(),
            store: shard.store.clone(),
            prefix_map: Arc::new(shard.prefix_map.clone()),
            changed: BTreeMap::new(),
        };
        let committed = Committed {
            index,
            time_ms: entry.time_ms,
            command,
        };
        let mut results = task.run(&[], &[committed], &|| false);
        if let Some(stop) = results.stop {
            return Err(stop.reason);
        }
        let execution = results.commands.pop().unwrap_or_default();
        if let Some(id) = id {
            state.sessions.note(id, execution.reply);
        }
        (self.has_applied, self.has_single_state) = (true, true);
        Ok(execution.writes.into_iter().map(|it| it.0).collect())
    }

    /// Stores a single state in `shard`. Returns why the machine's states are suspect, if they are.
    pub(super) fn finish(mut self, shard: &mut SalvagedShard) -> Option<String> {
        let running = self.state.take().and_then(|state| state.running);
        if let Some(one) = running.and_then(|it| it.one).filter(|_| self.has_applied) {
            match one.state.serialize() {
                Ok(serialized) => shard.single_state = Some(serialized),
                Err(reason) => self.failure = Some(reason),
            }
        }
        match self.failure {
            Some(reason) => Some(format!(
                "the machine's last commands were not applied: {reason}"
            )),
            None if self.is_diverged && self.has_applied => {
                Some("the machine's last commands were applied to a suspect state".to_owned())
            }
            None => None,
        }
    }
}
