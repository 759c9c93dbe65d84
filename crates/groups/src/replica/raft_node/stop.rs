//! Stops a replica at data that it cannot apply, and records the reason for operators.
//!
//! Skipping a committed entry would lose an acknowledged write and make the replicas diverge. A
//! stopped replica therefore neither votes nor serves, and leaves its log and its state on disk
//! as they are. A program that can decode them continues from the same entry.

use rkv_raft::{Content, Entry, PersistentState, Proposal};

use super::RaftNode;
use crate::log_names::log_shard;
use crate::machine::command::{Command, check_command};
use crate::machine::stop::Stop;
use crate::state::State;

/// Whether a replica has stopped, or is going to.
pub(super) enum Progress {
    /// No obstacle is known.
    Clear,
    /// The log held an undecodable command at this index when the replica opened. The replica
    /// runs until then, because a new leader may still overwrite an uncommitted entry.
    StopsAt(u64, Stop),
    /// The replica has stopped.
    Stopped(Stop),
}

impl Progress {
    /// Checks the commands that `saved` holds beyond `state`.
    ///
    /// A restarted replica applies them only after it has heard from a leader. Without this check
    /// its node would report ready until then, and a rolling upgrade would move on.
    pub(super) fn at_open(state: &State, saved: &PersistentState) -> Progress {
        if state.machines.names().next().is_none() {
            return Progress::Clear;
        }
        let entries = (saved.base.at.index + 1..).zip(&saved.entries);
        let mut unapplied = entries.filter(|(index, _)| *index > state.applied.index);
        let first = unapplied.find_map(|(index, bytes)| {
            let content = Entry::decode(bytes).ok()?.content;
            let Content::Proposal(Proposal::Command { body, .. }) = content else {
                return None;
            };
            let command = Command::decode(body)?;
            let machine = state.machines.get(&command.machine)?;
            let stop = check_command(&**machine, &command, index).err()?;
            Some(Progress::StopsAt(index, stop))
        });
        first.unwrap_or(Progress::Clear)
    }
}

impl RaftNode {
    /// Stops the replica. It takes no more events until the node restarts.
    pub(in crate::replica) fn stop(&mut self, stop: Stop) {
        let reason = &stop.reason;
        log_shard!(
            error, target: "rkv_groups::replica::stop",
            self.group_id, %reason, "stopped a replica of a Raft keyspace"
        );
        self.has_ended = true;
        self.progress = Progress::Stopped(stop);
    }

    /// Stops the replica at an entry that cannot be decoded.
    pub(in crate::replica) fn stop_at(&mut self, index: u64) {
        self.stop(Stop::bad_entry(index, "it cannot be decoded"));
    }

    /// Returns why the replica has stopped, if it has.
    pub(in crate::replica) fn stopped(&self) -> Option<&Stop> {
        match &self.progress {
            Progress::Stopped(stop) => Some(stop),
            Progress::StopsAt(..) | Progress::Clear => None,
        }
    }

    /// Returns why the replica has stopped, or is about to stop.
    pub(crate) fn stop_reason(&self, applied_index: u64) -> Option<&Stop> {
        let is_unapplied = |index| applied_index < index && index <= self.last();
        match &self.progress {
            _ if self.has_left => None,
            Progress::StopsAt(index, stop) if is_unapplied(*index) => Some(stop),
            _ => self.stopped(),
        }
    }
}
