//! A second keyspace, which clients use beside `default`, drop now and then, and create anew.

use rkv_kv::Keyspace;
use rkv_quorum::policy::Defaults;
use rkv_ring::KeyspaceChange;
use rkv_ring::cluster::AdminRequest;
use rkv_ring::keyspace::Settings;

use super::World;
use crate::check::held::keyspace_of;

/// Its name, whatever its number is at present.
const SECOND: &str = "second";

/// The keyspace in which `key` lies.
pub(super) fn keyspace_with(key: &str) -> Keyspace {
    Keyspace {
        id: keyspace_of(key),
        ..Keyspace::default_with(Defaults::default())
    }
}

impl World {
    /// `key` in the second keyspace, if the node knows of one.
    pub(super) fn in_second(&self, node: usize, key: String) -> String {
        match self.second(node) {
            Some(number) => format!("{key}@{number}"),
            None => key,
        }
    }

    fn second(&self, node: usize) -> Option<u32> {
        let running = self.nodes[node].running.as_ref()?;
        let second = running.engine.keyspace(Some(SECOND)).ok()?;
        Some(second.id)
    }

    /// Whether the keyspace of `key` is still there, as the node sees it.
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
        self.tell(|| format!("{} is asked for {change:?}", self.nodes[node].name));
        let what = match change {
            KeyspaceChange::Drop { .. } => "asked to drop a keyspace",
            _ => "asked to create a keyspace",
        };
        self.count(what.to_owned());
        let request = AdminRequest::Keyspace(change);
        self.with(node, |engine| engine.admin(request, Box::new(|_| ())));
    }
}
