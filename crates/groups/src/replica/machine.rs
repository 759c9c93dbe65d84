//! Hosts a custom state machine: the leader logs its commands, and each replica applies them once
//! they are committed.
//!
//! A logged command has the same result on all replicas. If the state machine's code fails or
//! panics, it does so everywhere, and the caller gets the error. Decoding is the exception, because
//! it depends on the program: a replica that cannot decode a command or its state stops (see
//! `raft_node/stop`). A command's side effects run on the leader that accepted it, provided that it
//! still leads in the same term when the command commits. The machine's code runs in tasks (see
//! `apply_queue/machine_tasks`).
//!
//! - `checkpoint`: saves a single state.
//! - `lifecycle`: reports role transitions and the stop.
//! - `export`: reads states for a backup.

pub(super) mod checkpoint;
pub(super) mod export;
mod lifecycle;

use rkv_raft::GroupId;

use super::context::ReplicaContext;
use crate::machine::qualified_name;
use crate::state::State;
use lifecycle::Observation;

/// The part of a replica's knowledge about its machine that is not replicated.
#[derive(Default)]
pub(crate) struct MachineHost {
    /// The highest version that all members support; `None` until all have reported theirs.
    common_version: Option<u32>,
    observation: Observation,
}

/// Returns the qualified name of a group's state machine: from its log, or before the first command
/// from the ring. `None` if neither names one.
pub(super) fn machine_name(
    group_id: GroupId,
    state: &State,
    env: &ReplicaContext<'_>,
) -> Option<String> {
    if let Some(running) = &state.running {
        return Some(running.name.clone());
    }
    let group = env.ring_group(group_id)?;
    Some(qualified_name(group.machine.as_ref()?, &group.keyspace))
}

impl MachineHost {
    /// Records the highest version that all members support.
    pub(crate) fn set_common_version(&mut self, version: u32) {
        self.common_version = Some(version);
    }

    /// Returns the version to log a command of `machine` with, or `None` while the versions of the
    /// other members are unknown. Fails if a member's program is too old to decode the command.
    pub(super) fn version_for(
        &self,
        machine: &str,
        needed: u32,
        state: &State,
    ) -> Result<Option<u32>, String> {
        let logged = state.running.as_ref().map_or(1, |it| it.version);
        let current = logged.max(self.common_version.unwrap_or(1));
        match self.common_version {
            _ if needed <= current => Ok(Some(current)),
            Some(common) if common < needed => Err(format!(
                "the command needs version {needed} of machine {machine}, and a replica runs \
                 version {common}; upgrade all nodes first"
            )),
            common => Ok(common.map(|_| needed)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::TestNode;

    #[test]
    fn command_waits_for_or_fails_on_the_versions_of_the_members() {
        let (state, mut host) = (TestNode::new().empty_state(), MachineHost::default());
        assert_eq!(host.version_for("m", 1, &state), Ok(Some(1)));
        assert_eq!(host.version_for("m", 2, &state), Ok(None));
        host.set_common_version(2);
        assert_eq!(host.version_for("m", 1, &state), Ok(Some(2)));
        assert!(host.version_for("m", 3, &state).is_err());
    }
}
