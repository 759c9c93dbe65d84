//! Routes [local reads](crate::local_reads) to the replicas of this node.

use std::sync::Arc;

use super::Groups;
use crate::local_reads::{LocalReads, ReadRoutes};

impl Groups {
    /// Returns the entry for reads on other threads.
    #[doc(hidden)]
    pub fn local_reads(&self) -> &Arc<LocalReads> {
        &self.activity.reads
    }

    /// Records a new view or new event classes, which make all published handles obsolete.
    pub(super) fn settings_changed(&mut self) {
        self.settings.version += 1;
        self.route_reads();
    }

    /// Publishes the routes after a change of the view or of the set of replicas.
    pub(super) fn route_reads(&self) {
        let mut routes = ReadRoutes {
            version: self.settings.version,
            ..ReadRoutes::default()
        };
        let ring_groups = self.view.iter().flat_map(|view| &view.groups);
        for ring_group in ring_groups.filter(|it| !it.is_expected) {
            if let Some(replica) = self.replicas.get(&ring_group.group) {
                let cells = routes
                    .keyspaces
                    .entry(ring_group.keyspace.clone())
                    .or_default();
                cells.insert(
                    ring_group.slots.0,
                    (ring_group.slots.1, replica.publisher.cell().clone()),
                );
            }
        }
        self.activity.reads.set_routes(routes);
    }
}
