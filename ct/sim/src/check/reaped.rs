//! Promise 8: when a tombstone is removed, nothing that may still come back holds an older version of its key: no copy and
//! no hint, on any disk.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::message::{CopyId, ServiceId};
use rkv_quorum::Version;
use rkv_quorum::clock::Stamp;
use rkv_quorum::object::Kind;
use rkv_ring::{NodeName, Slot};
use rkv_storage::{Space, StoreKey};
use rkv_vnode::hint::Hint;
use rkv_vnode::{Host, Phase};

use crate::check::eventual;
use crate::check::flushed::Flushed;
use crate::check::held::store_key;
use crate::node::SimNode;

/// The traces on a disk.
type Traces = BTreeMap<Bytes, Version>;

/// Remembers what each node held a trace of.
#[derive(Default)]
pub struct Reaped {
    gets_ended: u64,
    /// By node: its boot, and what was on its disk.
    traces: BTreeMap<NodeName, (u64, Traces)>,
    /// The highest stamp dropped of each key.
    dropped: BTreeMap<Bytes, Stamp>,
    count: u64,
}

impl Reaped {
    /// Looks for traces that are gone, when it is time, or when a get has ended since.
    pub fn step(
        &mut self,
        nodes: &[SimNode],
        (is_due, gets_ended): (bool, u64),
        flushed: &Flushed,
    ) -> Result<(), String> {
        // What a get did not find may have been let go of just before.
        let has_read = std::mem::replace(&mut self.gets_ended, gets_ended) != gets_ended;
        if !has_read && !is_due {
            return Ok(());
        }
        for node in nodes {
            let now = traces(node);
            let before = self.traces.remove(&node.name);
            let before = before.filter(|(boot, _)| *boot == node.boot);
            for (key, version) in before.into_iter().flat_map(|(_, traces)| traces) {
                let is_gone = !now.contains_key(&key) && node.disk.entry(&key).is_none();
                // What a flush killed is swept.
                let is_flushed = version.above(flushed.floor_of(&key)).is_none();
                if is_gone && !is_flushed && serves(node, &key) {
                    self.is_safe(nodes, node, (&key, &version), flushed)?;
                    self.count += 1;
                    let dropped = self.dropped.entry(key).or_default();
                    *dropped = (*dropped).max(version.stamp().unwrap_or_default());
                }
            }
            self.traces.insert(node.name.clone(), (node.boot, now));
        }
        Ok(())
    }

    /// Whether a trace of `key` at `stamp` may be gone.
    pub fn may_be_gone(&self, key: &str, stamp: Stamp) -> bool {
        let dropped = self.dropped.get(&store_key(key));
        dropped.is_some_and(|dropped| stamp <= *dropped)
    }

    /// Whether a node shows nothing of `key` any more while a trace at `stamp` or above is on its disk still: the dropping of it
    /// is on its way there.
    pub fn is_going(&self, nodes: &[SimNode], key: &str, stamp: Stamp) -> bool {
        let key = store_key(key);
        nodes.iter().any(|node| {
            let of_key = traces(node).remove(&key);
            let Some(version) = of_key else {
                return false;
            };
            let is_held = serves(node, &key) && version.stamp() >= Some(stamp);
            is_held && !shows(node, &key)
        })
    }

    /// How many traces were dropped.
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
        let may_bring_back = |node: &&SimNode| !node.left && !is_removed(by, node);
        for node in nodes.iter().filter(may_bring_back) {
            let hint = node.disk.entry(&hint_key).and_then(Hint::decode);
            let held = [node.disk.entry(key), hint.and_then(|hint| hint.entry)];
            for entry in held.into_iter().flatten() {
                let older = Version::peek(&entry).ok();
                let older = older.filter(|older| older.above(flushed.floor_of(key)).is_some());
                let older = older.filter(|older| older.stamp() < dropped.stamp());
                let older = older.filter(|older| older.kind() == Some(Kind::Value));
                if let Some(older) = older.filter(|older| !is_buried(nodes, key, older)) {
                    return Err(format!(
                        "{} let go of a trace at {:?} while {} holds a value of that key at {:?}",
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

/// Whether a part is dead by what some disk holds of its whole: it is never shown again, whatever becomes of its own trace.
fn is_buried(nodes: &[SimNode], key: &Bytes, part: &Version) -> bool {
    let Some((whole, ..)) = StoreKey::split_part(key) else {
        return false;
    };
    let buries = |node: &SimNode| {
        let entry = node.disk.entry(&whole)?;
        let wall_ms = node.running.as_ref()?.engine.wall_ms();
        Version::peek(&entry)
            .ok()?
            .buried_ms(part.birth()?, wall_ms)
    };
    nodes.iter().any(|node| buries(node).is_some())
}

/// Whether `node` was removed by force by the ring of `by`: that waits for the grace of who was, and then nobody takes
/// anything from that one.
fn is_removed(by: &SimNode, node: &SimNode) -> bool {
    let Some(running) = &by.running else {
        return false;
    };
    let view = running.engine.view();
    let (ring, name) = (view.ring(), &node.name);
    !ring.members.contains_key(name) && ring.removed.iter().any(|it| it.node == *name)
}

/// Traces on a disk.
fn traces(node: &SimNode) -> Traces {
    if node.running.is_none() {
        return BTreeMap::new();
    }
    let trace = |(key, entry): (&Bytes, &Bytes)| {
        let version = Version::peek(entry).ok()?;
        let is_trace = matches!(version.kind(), Some(Kind::Tombstone | Kind::Stub { .. }));
        is_trace.then(|| (key.clone(), version))
    };
    node.disk
        .look(|entries| eventual(entries).filter_map(trace).collect())
}

/// The copy in which `key` lies, as the node numbers it.
fn copy_of(node: &SimNode, key: &Bytes) -> Option<(CopyId, Arc<Host>)> {
    let engine = &node.running.as_ref()?.engine;
    let slot = Slot(StoreKey::slot_of(key)?);
    let copy = CopyId {
        service: ServiceId(1),
        partition: engine.view().ring().partition_of(slot),
    };
    Some((copy, engine.host().clone()))
}

/// Whether the node's copy shows an entry under `key`.
fn shows(node: &SimNode, key: &Bytes) -> bool {
    let shown = copy_of(node, key).and_then(|(copy, host)| host.shown(copy).ok());
    shown.is_some_and(|entries| entries.iter().any(|(of, _)| of == key))
}

/// Whether the node's copy is an owner's that answers: then nothing but reaping drops what it holds.
fn serves(node: &SimNode, key: &Bytes) -> bool {
    let phase =
        copy_of(node, key).and_then(|(copy, host)| host.inspect(copy, |phase, _| phase.clone()));
    // A handoff may have begun between the reaping and this look.
    matches!(phase, Some(Phase::Serving | Phase::Forwarding { .. }))
}
