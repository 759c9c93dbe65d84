//! Invariant 3: every acknowledged write that is not superseded is stored in some replica, hint or
//! undropped handoff source, as long as fewer than W of its holders have lost their disks. After
//! convergence, every owner stores it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rkv_messages::message::{ReplicaState, ServiceId, VnodeId};
use rkv_quorum::Version;
use rkv_quorum::clock::Timestamp;
use rkv_ring::{DEFAULT_KEYSPACE, NodeName, Slot};
use rkv_storage::{Space, StoreKey};
use rkv_vnode::Phase;
use rkv_vnode::replica_store::hint::Hint;

use crate::check::flushed::Flushed;
use crate::check::is_eventual;
use crate::check::reaped::Reaped;
use crate::disk::{Crash, SimDisk};
use crate::history::History;
use crate::node::SimNode;

/// The interval between scans of all disks, which are expensive.
const EVERY_MS: u64 = 200;
/// How long a write may remain unsynced: the sync interval plus the disk's latency.
const UNSYNCED_MS: u64 = 150;
/// The minimum time for a lost disk to be rebuilt, and for the owners to repair the writes whose
/// hints it held. It takes longer while one of those writes is on only one disk.
const REBUILT_MS: u64 = 6_000;

/// Checks that acknowledged writes exist on some disk.
#[derive(Default)]
pub struct NoLostWrites {
    checked_ms: u64,
    now_ms: u64,
    /// The time of each host's last power cut.
    cut: BTreeMap<NodeName, u64>,
    /// The time of loss of each disk that may not be rebuilt yet.
    forgot: BTreeMap<NodeName, u64>,
    /// Whether the last scan found an acknowledged write on only one disk.
    is_on_one_disk: bool,
    excused: bool,
    excused_keys: BTreeSet<String>,
}

impl NoLostWrites {
    /// Records a crash that may lose writes. Losses beyond the guarantees are excused: for the
    /// whole run if W replicas were lost at once, and for one key if the only node that had it lost
    /// it.
    pub fn crashed(&mut self, nodes: &[SimNode], at: usize, how: Crash, history: &History) {
        let node = &nodes[at];
        let (name, now_ms) = (node.name.clone(), self.now_ms);
        let forgetful = node.disk.is_forgetful() || how == Crash::Wiped;
        if forgetful {
            self.forgot.remove(&name);
            self.excused |= !self.forgot.is_empty() || is_quorum_alone(node);
            self.forgot.insert(name.clone(), now_ms);
        } else if how == Crash::PowerCut {
            self.cut.retain(|_, at| *at + 2 * UNSYNCED_MS > now_ms);
            self.cut.remove(&name);
            self.excused |= !self.cut.is_empty() || is_quorum_alone(node);
            self.cut.insert(name.clone(), now_ms);
        } else {
            return;
        }
        let own = format!("{name}-");
        for put in history.puts.iter().filter(|put| put.key.starts_with(&own)) {
            let unsynced = put
                .end
                .as_ref()
                .is_some_and(|(at, _)| at + UNSYNCED_MS > now_ms);
            let key = store_key(&put.key);
            // Only one replica acknowledged it. A replica that is about to be dropped does not
            // count: it may already have confirmed that the crashed node had the key.
            let keeps =
                |other: &SimNode| other.disk.entry(&key).is_some() && !is_leaving(other, &key);
            let elsewhere = nodes.iter().any(keeps);
            if (forgetful || unsynced) && !elsewhere {
                self.excused_keys.insert(put.key.clone());
            }
        }
    }

    /// Records the exit of a node that was force-removed so long ago that its peers no longer
    /// accept its data. The writes that only it acknowledged before joining are excused, because
    /// the operator gave them up.
    pub fn given_up(&mut self, nodes: &[SimNode], at: usize, history: &History) {
        let node = &nodes[at];
        let own = format!("{}-", node.name);
        for put in history.puts.iter().filter(|put| put.key.starts_with(&own)) {
            let key = store_key(&put.key);
            let holds = |(other, sim): (usize, &SimNode)| {
                other != at && !sim.left && sim.disk.entry(&key).is_some()
            };
            if !nodes.iter().enumerate().any(holds) {
                self.excused_keys.insert(put.key.clone());
            }
        }
    }

    /// Returns whether more disks were lost at once than the guarantees tolerate.
    pub fn is_excused(&self) -> bool {
        self.excused
    }

    /// Returns whether the step at `now_ms` scans all disks.
    pub fn is_due(&self, now_ms: u64) -> bool {
        now_ms >= self.checked_ms + EVERY_MS
    }

    /// Returns whether every lost disk has been rebuilt, so that another may be lost.
    pub fn is_whole(&self) -> bool {
        self.forgot.is_empty()
    }

    /// Returns whether the other nodes have every acknowledged write that `node` has.
    pub fn is_redundant(&self, node: &SimNode) -> bool {
        !self.is_on_one_disk && !is_quorum_alone(node)
    }

    /// Returns whether the only node that ever had `key` lost it.
    pub fn excuses(&self, key: &str) -> bool {
        self.excused_keys.contains(key)
    }

    /// Returns whether [`NoLostWrites::excuses`] holds for some key.
    pub(super) fn excuses_any_key(&self) -> bool {
        !self.excused_keys.is_empty()
    }

    /// Returns the newest acknowledged version of each key whose loss is not excused.
    pub fn newest<'h>(
        &self,
        history: &'h History,
        flushed: &Flushed,
    ) -> BTreeMap<&'h str, Timestamp> {
        let mut newest = history.newest_acknowledged();
        newest.retain(|key, stamp| !self.excuses(key) && !flushed.may_be_dead(key, *stamp));
        newest
    }

    /// Like [`NoLostWrites::newest`], but without the versions whose tombstones were reaped.
    pub fn newest_kept<'h>(
        &self,
        history: &'h History,
        (flushed, reaped): (&Flushed, &Reaped),
    ) -> BTreeMap<&'h str, Timestamp> {
        let mut newest = self.newest(history, flushed);
        newest.retain(|key, stamp| !reaped.may_be_gone(key, *stamp));
        newest
    }

    /// Marks a lost disk as rebuilt once none of its replicas is catching up and no write is left
    /// on a single disk.
    fn note_rebuilt(&mut self, nodes: &[SimNode], is_on_one_disk: bool) {
        if is_on_one_disk {
            return;
        }
        let now_ms = self.now_ms;
        let is_rebuilt = |name: &NodeName| {
            let node = nodes.iter().find(|node| node.name == *name);
            let running = node.and_then(|node| node.running.as_ref());
            // A lost data directory is rebuilt only after its node has rejoined.
            let member = running.filter(|it| it.engine.view().ring().members.len() > 1);
            let report = member.map(|running| running.engine.host().report());
            report.is_some_and(|report| {
                let mut copies = report.copies.iter();
                copies.all(|copy| copy.state != ReplicaState::CatchingUp)
            })
        };
        self.forgot
            .retain(|name, since| *since + REBUILT_MS > now_ms || !is_rebuilt(name));
    }

    /// Like [`NoLostWrites::step`], without any writes to check.
    pub(super) fn track_disks(&mut self, nodes: &[SimNode], now_ms: u64) {
        self.now_ms = now_ms;
        self.note_rebuilt(nodes, false);
    }

    /// Periodically scans all disks. Fails if an acknowledged write is on none.
    pub fn step(
        &mut self,
        nodes: &[SimNode],
        now_ms: u64,
        history: &History,
        gone: (&Flushed, &Reaped),
    ) -> Result<(), String> {
        self.now_ms = now_ms;
        if self.excused || !self.is_due(now_ms) {
            return Ok(());
        }
        self.checked_ms = now_ms;
        let newest = self.newest_kept(history, gone);
        let mut found: BTreeMap<Bytes, BTreeMap<&NodeName, Timestamp>> = BTreeMap::new();
        for node in nodes.iter().filter(|node| !node.left) {
            let mut see = |key: Bytes, entry: &Bytes| {
                let version = Version::peek(entry).ok();
                if let Some(stamp) = version.and_then(|version| version.stamp()) {
                    let here = found.entry(key).or_default();
                    let best = here.entry(&node.name).or_insert(stamp);
                    *best = (*best).max(stamp);
                }
            };
            node.disk.look(|entries| {
                for (key, entry) in entries {
                    match StoreKey::space_of(key) {
                        Some(Space::Data) if is_eventual(key) => see(key.clone(), entry),
                        Some(Space::Hint) => {
                            let hint = Hint::decode(entry.clone());
                            if let Some(entry) = hint.and_then(|hint| hint.entry) {
                                see(StoreKey::respace(key, Space::Data), &entry);
                            }
                        }
                        _ => {}
                    }
                }
            });
        }
        let mut is_on_one_disk = false;
        for (key, stamp) in newest {
            let held = found.get(&store_key(key)).into_iter().flatten();
            let mut holders = held.filter(|(_, held)| **held >= stamp);
            match (holders.next(), holders.next()) {
                (None, _) => {
                    return Err(format!(
                        "{key} at {stamp} was acknowledged and is on no disk"
                    ));
                }
                // A write that only one node acknowledged, and only it stores, is handled when that
                // node crashes.
                (Some((only, _)), None) => is_on_one_disk |= !key.starts_with(&format!("{only}-")),
                _ => {}
            }
        }
        self.is_on_one_disk = is_on_one_disk;
        self.note_rebuilt(nodes, is_on_one_disk);
        Ok(())
    }
}

/// Returns whether the node is about to drop its replica of the key's partition.
fn is_leaving(node: &SimNode, key: &[u8]) -> bool {
    let (Some(running), [_, _, high, low, ..]) = (&node.running, key) else {
        return false;
    };
    let slot = Slot(u16::from_be_bytes([*high, *low]));
    let copy = VnodeId {
        service: ServiceId(1),
        partition: running.engine.view().ring().partition_of(slot),
    };
    let is_draining = |phase: &Phase| matches!(phase, Phase::Draining { .. });
    let host = running.engine.host();
    host.inspect(copy, |phase, _| is_draining(phase)) == Some(true)
}

/// Returns whether the node fills W positions of a replica set, so that its loss is that of W
/// replicas.
fn is_quorum_alone(node: &SimNode) -> bool {
    let stored = node.ring_file.lock();
    let mut rows = stored.iter().flat_map(|stored| &stored.ring.rows);
    rows.any(|row| row.iter().filter(|owner| **owner == node.name).count() > row.len() / 2)
}

/// Returns whether `disk` still has all hints and entries of quorum keyspaces that it had `before`.
pub(crate) fn has_kept_quorum_data(disk: &SimDisk, before: &BTreeMap<Bytes, Bytes>) -> bool {
    let is_quorum_data =
        |key: &[u8]| is_eventual(key) || StoreKey::space_of(key) == Some(Space::Hint);
    let mut entries = before.iter().filter(|(key, _)| is_quorum_data(key));
    entries.all(|(key, entry)| disk.entry(key).as_ref() == Some(entry))
}

/// Fails unless every owner has the newest acknowledged version of every key. Called after
/// convergence.
pub fn everywhere(nodes: &[SimNode], newest: &BTreeMap<&str, Timestamp>) -> Result<(), String> {
    let Some(running) = nodes[0].running.as_ref() else {
        return Ok(());
    };
    let ring = running.engine.view().ring().clone();
    for (key, stamp) in newest {
        let partition = ring.partition_of(Slot::of(key.as_bytes()));
        for owner in ring.row(partition) {
            let node = nodes.iter().find(|node| node.name == *owner);
            let entry = node.and_then(|node| node.disk.entry(&store_key(key)));
            let held = entry.and_then(|entry| Version::peek(&entry).ok()?.stamp());
            if held < Some(*stamp) {
                return Err(format!(
                    "{owner} settled with {key} at {held:?}, acknowledged at {stamp}"
                ));
            }
        }
    }
    Ok(())
}

/// Returns the keyspace ID of `key`. Keys outside `default` have it as a suffix, as in `k3@2`.
pub fn keyspace_of(key: &str) -> u32 {
    let number = key.split_once('@').and_then(|(_, it)| it.parse().ok());
    number.unwrap_or(DEFAULT_KEYSPACE)
}

/// Returns the storage key of `key`.
pub fn store_key(key: &str) -> Bytes {
    let slot = Slot::of(key.as_bytes());
    StoreKey::entry(Space::Data, 1, slot.0, keyspace_of(key), key.as_bytes())
}
