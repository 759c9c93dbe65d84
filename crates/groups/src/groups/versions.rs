//! Determines the state machine version that all members support. A leader never logs a command of
//! a newer version.

use rkv_ring::NodeName;

use super::Groups;
use crate::event::ListedGroup;
use crate::machine::split_name;
use crate::replica::Replica;

impl Groups {
    /// Returns the latest version that a node supports: 0 if it lacks the state machine, `None` if
    /// unknown.
    fn understands(&self, node: &NodeName, machine: &str) -> Option<u32> {
        if *node == self.me.node {
            return Some(self.machines.version(machine));
        }
        let (hello, (machine, _)) = (self.hellos.get(node)?, split_name(machine));
        Some(hello.machines.get(machine).copied().unwrap_or(0))
    }

    /// Returns whether a node's program is too old for the commands in this group's log.
    pub(super) fn is_too_old(&self, replica: &Replica, node: &NodeName) -> bool {
        let Some(running) = &replica.state().running else {
            return false;
        };
        let latest = self.understands(node, &running.name);
        latest.is_some_and(|latest| latest < running.version)
    }

    /// Informs each state machine replica of the version that all members support.
    pub(super) fn update_versions(&mut self) {
        let lowest = |ring_group: &ListedGroup| {
            let machine = ring_group.machine.as_ref().unwrap_or(&ring_group.keyspace);
            self.machines.get(machine)?;
            let replica = self.replicas.get(&ring_group.group)?;
            let members = replica.raft.members().all().map(|id| &id.site.node);
            // A new group may lack replicas, so the nodes that are about to get one count too.
            let joining = ring_group
                .row
                .iter()
                .filter(|_| replica.state().running.is_none());
            let all = members.chain(joining);
            let all = all.map(|node| self.understands(node, machine));
            all.collect::<Option<Vec<u32>>>()?.into_iter().min()
        };
        let all = self.view.iter().flat_map(|view| &view.groups);
        let all = all.filter_map(|ring_group| Some((ring_group.group, lowest(ring_group)?)));
        for (group_id, version) in all.collect::<Vec<_>>() {
            if let Some(replica) = self.replicas.get_mut(&group_id) {
                replica.machine.set_common_version(version);
            }
        }
    }
}
