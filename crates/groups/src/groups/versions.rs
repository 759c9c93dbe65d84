//! Finds the version of a machine's commands that all members understand: no leader logs a newer one.

use rkv_ring::NodeName;

use super::Groups;
use crate::event::Listed;
use crate::replica::Replica;

impl Groups {
    /// The latest version that a node's program understands; 0: it lacks the machine. None: nothing is known of it.
    fn understands(&self, node: &NodeName, machine: &str) -> Option<u32> {
        if *node == self.me.node {
            return Some(self.machines.version(machine));
        }
        let hello = self.hellos.get(node)?;
        Some(hello.machines.get(machine).copied().unwrap_or(0))
    }

    /// Whether a node's program cannot carry out what is in the log of this group's machine.
    pub(super) fn is_too_old(&self, replica: &Replica, node: &NodeName) -> bool {
        let Some((machine, version)) = replica.machine() else {
            return false;
        };
        let latest = self.understands(node, machine);
        latest.is_some_and(|latest| latest < version)
    }

    /// Tells each machine which version all of its members understand.
    pub(super) fn tell_versions(&mut self) {
        let lowest = |listed: &Listed| {
            let machine = &listed.keyspace;
            self.machines.get(machine)?;
            let replica = self.replicas.get(&listed.group)?;
            let members = replica.members().all().map(|id| &id.site.node);
            // A group starts with one replica, so the nodes that are about to get one count too.
            let joining = listed.row.iter().filter(|_| replica.machine().is_none());
            let all = members.chain(joining);
            let all = all.map(|node| self.understands(node, machine));
            all.collect::<Option<Vec<u32>>>()?.into_iter().min()
        };
        let all = self.view.iter().flat_map(|view| &view.groups);
        let all = all.filter_map(|listed| Some((listed.group, lowest(listed)?)));
        for (of, version) in all.collect::<Vec<_>>() {
            if let Some(replica) = self.replicas.get_mut(&of) {
                replica.all_understand(version);
            }
        }
    }
}
