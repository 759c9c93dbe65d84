//! Stops a replica at data that it cannot apply, and records the reason for operators.
//!
//! Skipping a committed entry would lose an acknowledged write and make the replicas diverge. A
//! stopped replica therefore neither votes nor serves, and leaves its log and its state on disk
//! as they are. A program that can decode them continues from the same entry.

use rkv_raft::{Content, Entry, PersistentState, Proposal};

use super::{Replica, ReplicaContext};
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

impl Replica {
    /// Stops the replica. It takes no more events until the node restarts.
    pub(super) fn stop(&mut self, stop: Stop) {
        let (group, reason) = (self.of.number, &stop.reason);
        tracing::error!(group, %reason, "a replica of a strong keyspace stops here");
        self.has_ended = true;
        self.progress = Progress::Stopped(stop);
    }

    /// Stops the replica after recording how far its state has been applied.
    pub(super) fn record_and_stop(&mut self, stop: &Stop) {
        self.note_applied();
        self.stop(stop.clone());
    }

    pub(super) fn has_stopped(&self) -> bool {
        matches!(self.progress, Progress::Stopped(_))
    }

    /// Makes a stopped replica give up leadership and release its pending requests.
    pub(super) fn step_down_if_stopped(&mut self, env: &mut ReplicaContext<'_>) {
        if !self.has_stopped() {
            return;
        }
        self.refuse_all(env);
        self.outgoing.clear();
        if self.leader_state.take().is_some() {
            self.notify_role();
        }
    }

    /// Returns why the replica has stopped, or is about to stop.
    pub(crate) fn stop_reason(&self) -> Option<&Stop> {
        let is_unapplied = |index| self.state.applied.index < index && index <= self.group.last();
        match &self.progress {
            _ if self.has_left => None,
            Progress::Stopped(stop) => Some(stop),
            Progress::StopsAt(index, stop) if is_unapplied(*index) => Some(stop),
            Progress::StopsAt(..) | Progress::Clear => None,
        }
    }
}
