//! A second keyspace that clients use in addition to `default`, and repeatedly drop and recreate.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rkv_kv::Keyspace;
use rkv_ring::KeyspaceChange;
use rkv_ring::cluster::AdminRequest;
use rkv_ring::keyspace::Settings;

use super::World;
use crate::check::no_lost_writes::keyspace_of;

/// The keyspace's name. Its ID changes each time that it is recreated.
const SECOND: &str = "second";

/// A request to drop or create the keyspace.
pub(super) struct KeyspaceRequest {
    node: usize,
    boot: u64,
    has_ended: Arc<AtomicBool>,
}

impl World {
    /// Returns the keyspace of `key`.
    pub(super) fn keyspace_with(&self, key: &str) -> Keyspace {
        Keyspace {
            id: keyspace_of(key),
            ..Keyspace::default_with(self.options.request_defaults())
        }
    }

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
        let has_ended = Arc::<AtomicBool>::default();
        self.keyspace_requests.push(KeyspaceRequest {
            node,
            boot: self.nodes[node].boot,
            has_ended: has_ended.clone(),
        });
        let done = Box::new(move |_| has_ended.store(true, Ordering::Relaxed));
        self.with(node, |engine| engine.admin(request, done));
    }

    /// Returns whether a running node awaits the result of such a change.
    pub(super) fn is_changing_keyspaces(&self) -> bool {
        self.keyspace_requests.iter().any(|request| {
            self.runs(request.node, request.boot) && !request.has_ended.load(Ordering::Relaxed)
        })
    }
}
