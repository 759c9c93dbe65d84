//! Invariant 8: when a tombstone is reaped, no replica or hint on any node that may still return
//! has an older value of its key. A store that was rolled back is exempt until it has caught up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::message::{ServiceId, VnodeId};
use rkv_quorum::Version;
use rkv_quorum::clock::Timestamp;
use rkv_quorum::object::Kind;
use rkv_ring::{NodeName, Slot};
use rkv_storage::{Space, StoreKey};
use rkv_vnode::replica_store::hint::Hint;
use rkv_vnode::{Host, Phase};

use crate::check::eventual;
use crate::check::flushed::Flushed;
use crate::check::no_lost_writes::store_key;
use crate::node::SimNode;

/// The tombstones, expired-value markers and expired values on a disk. A stalled disk may still have
/// the value when the node reaps its marker.
type Tombstones = BTreeMap<Bytes, Version>;

/// Tracks the tombstones of each node to detect when they are reaped.
#[derive(Default)]
pub struct Reaped {
    gets_ended: u64,
    /// The boot count and the tombstones of each node at the last scan.
    tombstones: BTreeMap<NodeName, (u64, Tombstones)>,
    /// The highest reaped timestamp of each key.
    dropped: BTreeMap<Bytes, Timestamp>,
    count: u64,
    rolled_back: BTreeSet<NodeName>,
}

impl Reaped {
    /// Checks the tombstones that have disappeared, if a scan is due or a get has completed.
    pub fn step(
        &mut self,
        nodes: &[SimNode],
        (is_due, gets_ended): (bool, u64),
        flushed: &Flushed,
    ) -> Result<(), String> {
        // A get may have found nothing because the tombstone was reaped just before.
        let has_read = std::mem::replace(&mut self.gets_ended, gets_ended) != gets_ended;
        if !has_read && !is_due {
            return Ok(());
        }
        for node in nodes {
            let running = node
                .running
                .as_ref()
                .filter(|_| self.rolled_back.contains(&node.name));
            if running.is_some_and(|it| it.engine.host().is_caught_up()) {
                self.rolled_back.remove(&node.name);
            }
            self.scan(nodes, node, flushed, |key| node.disk.entry(key).is_none())?;
        }
        Ok(())
    }

    /// Checks the tombstones that `node` has reaped since the last scan or is reaping, because it
    /// is about to crash and no later scan compares with this boot.
    pub(super) fn before_crash(
        &mut self,
        nodes: &[SimNode],
        node: &SimNode,
        flushed: &Flushed,
    ) -> Result<(), String> {
        let is_gone =
            |key: &Bytes| node.disk.entry(key).is_none() || node.disk.is_delete_queued(key);
        self.scan(nodes, node, flushed, is_gone)
    }

    /// Checks and records the tombstones of the node's last scan for which `is_gone` holds.
    fn scan(
        &mut self,
        nodes: &[SimNode],
        node: &SimNode,
        flushed: &Flushed,
        is_gone: impl Fn(&Bytes) -> bool,
    ) -> Result<(), String> {
        let before = self.tombstones.remove(&node.name);
        let before = before.filter(|(boot, _)| *boot == node.boot);
        for (key, version) in before.into_iter().flat_map(|(_, tombstones)| tombstones) {
            // Flushed entries are purged, not reaped.
            let is_flushed = version.above(flushed.floor_of(&key)).is_none();
            if is_gone(&key) && !is_flushed && serves(node, &key) {
                self.is_safe(nodes, node, (&key, &version), flushed)?;
                self.count += 1;
                let dropped = self.dropped.entry(key).or_default();
                *dropped = (*dropped).max(version.stamp().unwrap_or_default());
            }
        }
        self.tombstones
            .insert(node.name.clone(), (node.boot, tombstones(node)));
        Ok(())
    }

    /// Records that a node's store was replaced by an older copy.
    pub fn rolled_back(&mut self, node: &NodeName) {
        self.rolled_back.insert(node.clone());
    }

    /// Discards the last scan of a node whose disk has lost entries.
    pub fn forget(&mut self, node: &NodeName) {
        self.tombstones.remove(node);
    }

    /// Returns whether a tombstone of `key` at `stamp` may have been reaped.
    pub fn may_be_gone(&self, key: &str, stamp: Timestamp) -> bool {
        let dropped = self.dropped.get(&store_key(key));
        dropped.is_some_and(|dropped| stamp <= *dropped)
    }

    /// Returns whether a tombstone of `key` at or above `stamp` is being reaped: a node no longer
    /// exposes it, but it is still on disk.
    pub fn is_going(&self, nodes: &[SimNode], key: &str, stamp: Timestamp) -> bool {
        let key = store_key(key);
        // A check must not be the read that finds corruption.
        nodes.iter().filter(|it| !it.disk.is_damaged()).any(|node| {
            let of_key = tombstones(node).remove(&key);
            let Some(version) = of_key else {
                return false;
            };
            let is_held = serves(node, &key) && version.stamp() >= Some(stamp);
            is_held && !shows(node, &key)
        })
    }

    /// Returns the number of reaped tombstones.
    pub fn count(&self) -> u64 {
        self.count
    }

    fn is_safe(
        &self,
        nodes: &[SimNode],
        by: &SimNode,
        (key, dropped): (&Bytes, &Version),
        flushed: &Flushed,
    ) -> Result<(), String> {
        let hint_key = StoreKey::respace(key, Space::Hint);
        let may_bring_back = |node: &&SimNode| {
            !node.left && !is_removed(by, node) && !self.rolled_back.contains(&node.name)
        };
        for node in nodes.iter().filter(may_bring_back) {
            let hint = node.disk.entry(&hint_key).and_then(Hint::decode);
            let held = [node.disk.entry(key), hint.and_then(|hint| hint.entry)];
            for entry in held.into_iter().flatten() {
                let older = Version::peek(&entry).ok();
                let older = older.filter(|older| older.above(flushed.floor_of(key)).is_some());
                let older = older.filter(|older| older.stamp() < dropped.stamp());
                let older = older.filter(|older| older.kind() == Some(Kind::Value));
                if let Some(older) =
                    older.filter(|older| !is_deleted_with_collection(nodes, key, older))
                {
                    return Err(format!(
                        "{} reaped a tombstone at {:?} while {} holds a value of that key at {:?}",
                        by.name,
                        dropped.stamp(),
                        node.name,
                        older.stamp()
                    ));
                }
            }
        }
        Ok(())
    }
}

/// Returns whether the collection's metadata on some disk marks an element as deleted. Such an
/// element is never returned again, even without its own tombstone.
pub(super) fn is_deleted_with_collection(nodes: &[SimNode], key: &Bytes, part: &Version) -> bool {
    let Some((whole, ..)) = StoreKey::split_part(key) else {
        return false;
    };
    let buries = |node: &SimNode| {
        let entry = node.disk.entry(&whole)?;
        let wall_ms = node.running.as_ref()?.engine.wall_ms();
        Version::peek(&entry)
            .ok()?
            .buried_ms(part.linked_collection()?, wall_ms)
    };
    nodes.iter().any(|node| buries(node).is_some())
}

/// Returns whether the ring of `by` lists `node` as force-removed. Reaping waits for the grace
/// period of such a node, after which its data is no longer accepted.
fn is_removed(by: &SimNode, node: &SimNode) -> bool {
    let Some(running) = &by.running else {
        return false;
    };
    let view = running.engine.view();
    let (ring, name) = (view.ring(), &node.name);
    !ring.members.contains_key(name) && ring.removed.iter().any(|it| it.node == *name)
}

/// Returns the tombstones of a node, or none if it is down.
fn tombstones(node: &SimNode) -> Tombstones {
    let Some(running) = &node.running else {
        return BTreeMap::new();
    };
    let wall_ms = running.engine.wall_ms();
    let trace = |(key, entry): (&Bytes, &Bytes)| {
        let version = Version::peek(entry).ok()?;
        let is_tombstone = match version.kind() {
            Some(Kind::Tombstone | Kind::Stub { .. }) => true,
            Some(Kind::Value) => version.ends_ms().is_some_and(|ends_ms| ends_ms <= wall_ms),
            _ => false,
        };
        is_tombstone.then(|| (key.clone(), version))
    };
    node.disk
        .look(|entries| eventual(entries).filter_map(trace).collect())
}

/// Returns the replica of `key` in the node's ring, and its vnode host.
fn copy_of(node: &SimNode, key: &Bytes) -> Option<(VnodeId, Arc<Host>)> {
    let engine = &node.running.as_ref()?.engine;
    let slot = Slot(StoreKey::slot_of(key)?);
    let copy = VnodeId {
        service: ServiceId(1),
        partition: engine.view().ring().partition_of(slot),
    };
    Some((copy, engine.host().clone()))
}

/// Returns whether the node's replica exposes an entry for `key`.
fn shows(node: &SimNode, key: &Bytes) -> bool {
    let shown = copy_of(node, key).and_then(|(copy, host)| host.shown(copy).ok());
    shown.is_some_and(|entries| entries.iter().any(|(of, _)| of == key))
}

/// Returns whether the node's replica serves as an owner, in which case only reaping removes
/// entries.
fn serves(node: &SimNode, key: &Bytes) -> bool {
    let phase =
        copy_of(node, key).and_then(|(copy, host)| host.inspect(copy, |phase, _| phase.clone()));
    // A handoff may have begun between the reaping and this check.
    matches!(phase, Some(Phase::Serving | Phase::Forwarding { .. }))
}
