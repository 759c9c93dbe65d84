//! A second keyspace that clients use in addition to `default`, and repeatedly drop and recreate.

use std::sync::Arc;

use rkv_kv::Keyspace;
use rkv_quorum::policy::Defaults;
use rkv_ring::KeyspaceChange;
use rkv_ring::cluster::AdminRequest;
use rkv_ring::keyspace::Settings;

use super::World;
use crate::check::no_lost_writes::keyspace_of;

/// The keyspace's name. Its ID changes each time that it is recreated.
const SECOND: &str = "second";

/// Each request to drop or create the keyspace holds a reference until it ends, or its node does.
#[derive(Default)]
pub(super) struct PendingChanges(Arc<()>);

impl PendingChanges {
    pub(super) fn is_empty(&self) -> bool {
        Arc::strong_count(&self.0) == 1
    }
}

/// Returns the keyspace of `key`.
pub(super) fn keyspace_with(key: &str) -> Keyspace {
    Keyspace {
        id: keyspace_of(key),
        ..Keyspace::default_with(Defaults::default())
    }
}

impl World {
    /// Returns the name of `key` in the second keyspace, or `key` itself if the node knows no such
    /// keyspace.
    pub(super) fn in_second(&self, node: usize, key: String) -> String {
        match self.second(node) {
            Some(number) => format!("{key}@{number}"),
            None => key,
        }
    }

    fn second(&self, node: usize) -> Option<u32> {
        let running = self.nodes[node].running.as_ref()?;
        let second = running.engine.catalog().keyspace(Some(SECOND)).ok()?;
        Some(second.id)
    }

    /// Returns whether the node runs and has not seen the keyspace of `key` dropped.
    pub(super) fn knows_keyspace(&self, node: usize, key: &str) -> bool {
        let running = self.nodes[node].running.as_ref();
        running.is_some_and(|it| !it.engine.view().floors().is_dropped(keyspace_of(key)))
    }

    /// Drops the second keyspace, or creates it.
    pub(super) fn change_keyspaces(&mut self, node: usize) {
        if self.nodes[node].running.is_none() || self.paused.contains_key(&node) {
            return;
        }
        let name = SECOND.to_owned();
        let change = match self.second(node) {
            Some(_) => KeyspaceChange::Drop { name },
            None => KeyspaceChange::Create {
                name,
                settings: Settings::default(),
            },
        };
        self.log(|| format!("{} receives {change:?}", self.nodes[node].name));
        let what = match change {
            KeyspaceChange::Drop { .. } => "asked to drop a keyspace",
            _ => "asked to create a keyspace",
        };
        self.count(what.to_owned());
        let request = AdminRequest::Keyspace(change);
        let pending = Arc::clone(&self.keyspace_changes.0);
        self.with(node, |engine| {
            engine.admin(request, Box::new(move |_| drop(pending)))
        });
    }
}
