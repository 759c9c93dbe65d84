//! Invariant 9, for flushes: a write acknowledged before a flush began is deleted everywhere, a
//! write begun after it completed survives it, and the flush watermark never decreases. Writes in
//! which a fallback voted are exempt.

use std::collections::{BTreeMap, BTreeSet};

use rkv_messages::message::{ServiceId, VnodeId};
use rkv_quorum::Version;
use rkv_quorum::clock::Timestamp;
use rkv_ring::keyspace::DROPPED;
use rkv_ring::{DEFAULT_KEYSPACE, NodeName, Ring, Status};
use rkv_storage::StoreKey;
use rkv_vnode::View;

use crate::check::no_lost_writes::keyspace_of;
use crate::check::versions;
use crate::history::{GetResult, History, Put};
use crate::node::SimNode;

/// The interval between scans of all replicas, which are expensive.
const EVERY_MS: u64 = 200;
/// An upper bound on the number of keyspaces that a run creates.
const KEYSPACES: u32 = 200;

/// Checks puts and gets against the flushes between them.
#[derive(Debug, Default)]
pub struct Flushed {
    /// The highest flush watermark of `default` in any adopted ring.
    floor: u64,
    /// The keyspaces that any adopted ring has dropped.
    dropped: BTreeSet<u32>,
    /// The watermark of each adopted ring, by cluster ID and epoch.
    floors: BTreeMap<(u128, u64), u64>,
    /// The watermark of the first ring in which each node was a full member. The data that the node
    /// had before is restamped above it.
    joined: BTreeMap<NodeName, u64>,
    /// The flushes, puts and gets that have been checked.
    flushes: usize,
    puts: Checked,
    gets: Checked,
    checked_ms: u64,
}

/// The checked subset of requests that complete in any order.
#[derive(Debug, Default)]
struct Checked {
    open: usize,
    ended: BTreeSet<usize>,
}

impl Checked {
    fn is_new(&self, number: usize) -> bool {
        number >= self.open && !self.ended.contains(&number)
    }

    fn note(&mut self, number: usize) {
        self.ended.insert(number);
        while self.ended.remove(&self.open) {
            self.open += 1;
        }
    }
}

impl Flushed {
    /// Returns the highest watermark for a store key in any node's ring. Entries at or below it are
    /// deleted.
    pub fn floor_of(&self, store_key: &[u8]) -> u64 {
        match StoreKey::keyspace_of(store_key).unwrap_or(DEFAULT_KEYSPACE) {
            DEFAULT_KEYSPACE => self.floor,
            keyspace if self.dropped.contains(&keyspace) => DROPPED,
            _ => 0,
        }
    }

    /// Returns whether a flush has deleted, or will delete, a write of `key` at `stamp`.
    pub fn may_be_dead(&self, key: &str, stamp: Timestamp) -> bool {
        let keyspace = keyspace_of(key);
        if keyspace != DEFAULT_KEYSPACE {
            return self.dropped.contains(&keyspace);
        }
        match brought_by(key) {
            Some(node) => self
                .joined
                .get(&node)
                .is_some_and(|floor| *floor < self.floor),
            None => stamp.time <= self.floor,
        }
    }

    /// Records a ring that a node has persisted or adopted. Fails if it lowers the watermark.
    pub fn adopted(&mut self, ring: &Ring) -> Result<(), String> {
        let floor = ring.keyspaces.floors().of(0);
        let floors = ring.keyspaces.floors();
        let gone = (1..KEYSPACES).filter(|number| floors.is_dropped(*number));
        self.dropped.extend(gone);
        let (cluster, epoch) = (ring.cluster.0, ring.epoch.0);
        self.floors.insert((cluster, epoch), floor);
        let mut earlier = self.floors.range((cluster, 0)..(cluster, epoch));
        if let Some((_, before)) = earlier.next_back().filter(|(_, before)| **before > floor) {
            return Err(format!(
                "epoch {epoch} lowers the flush watermark from {before} to {floor}"
            ));
        }
        self.floor = self.floor.max(floor);
        if ring.members.len() > 1 {
            let members = ring.members.iter();
            for (node, _) in members.filter(|(_, m)| m.status != Status::Joining) {
                self.joined.entry(node.clone()).or_insert(floor);
            }
        }
        Ok(())
    }

    /// Periodically checks that no replica exposes a flushed entry, even before it is purged.
    pub fn shown(&mut self, nodes: &[SimNode], now_ms: u64) -> Result<(), String> {
        if now_ms < self.checked_ms + EVERY_MS {
            return Ok(());
        }
        self.checked_ms = now_ms;
        for node in nodes {
            let Some(running) = node.running.as_ref().filter(|_| !node.disk.is_damaged()) else {
                continue;
            };
            let view = running.engine.view();
            for partition in view.ring().partitions.partitions() {
                let copy = VnodeId {
                    service: ServiceId(1),
                    partition,
                };
                let shown = running.engine.host().shown(copy);
                for (key, entry) in shown.map_err(|e| e.to_string())? {
                    let floor = floor_in(&view, &key);
                    let version = Version::peek(&entry).map_err(|e| e.to_string())?;
                    if version.newest() <= floor {
                        let name = &node.name;
                        return Err(format!(
                            "{name} exposes {version} despite the flush watermark {floor}"
                        ));
                    }
                }
            }
        }
        Ok(())
    }

    /// Checks the requests that have completed since the last call.
    pub fn step(&mut self, history: &History) -> Result<(), String> {
        let acknowledged = history.flushes.iter().filter(|f| f.acknowledged.is_some());
        let count = acknowledged.count();
        if count > self.flushes {
            self.flushes = count;
            // Recheck the earlier puts against the new flush.
            self.puts = Checked::default();
        }
        let flushes = flushes(history);
        for (number, put) in history.puts.iter().enumerate().skip(self.puts.open) {
            let Some((ended_ms, how)) = &put.end else {
                continue;
            };
            if !self.puts.is_new(number) {
                continue;
            }
            self.puts.note(number);
            if let Put::Acknowledged {
                stamp,
                fallback: false,
            } = how
            {
                put_keeps(&flushes, &put.key, (put.began_ms, *ended_ms), *stamp)?;
            }
        }
        for (number, get) in history.gets.iter().enumerate().skip(self.gets.open) {
            let Some((_, got)) = &get.end else {
                continue;
            };
            if !self.gets.is_new(number) {
                continue;
            }
            self.gets.note(number);
            if let GetResult::Version(Some(read)) = got {
                get_keeps(&flushes, &get.key, get.began_ms, *read)?;
            }
        }
        Ok(())
    }
}

/// Returns the start time, end time and resulting watermark of each acknowledged flush. A flush by
/// a lagging clock leaves the previous watermark in place.
fn flushes(history: &History) -> Vec<(u64, u64, u64)> {
    let flushes = history.flushes.iter();
    let ended = flushes.filter_map(|flush| Some((flush.began_ms, flush.acknowledged?)));
    let mut ended: Vec<_> = ended
        .map(|(began, (at, floor))| (began, at, floor))
        .collect();
    ended.sort_unstable_by_key(|(_, at, _)| *at);
    let mut highest = 0;
    for (_, _, floor) in &mut ended {
        highest = highest.max(*floor);
        *floor = highest;
    }
    ended
}

/// Returns the watermark for `key` in a node's own ring.
fn floor_in(view: &View, key: &[u8]) -> u64 {
    let keyspace = StoreKey::keyspace_of(key).unwrap_or(DEFAULT_KEYSPACE);
    view.floors().of(keyspace)
}

fn put_keeps(
    flushes: &[(u64, u64, u64)],
    key: &str,
    (began_ms, ended_ms): (u64, u64),
    stamp: Timestamp,
) -> Result<(), String> {
    if brought_by(key).is_some() || keyspace_of(key) != DEFAULT_KEYSPACE {
        return Ok(());
    }
    for &(flush_began_ms, flushed_ms, floor) in flushes {
        if ended_ms < flush_began_ms && stamp.time > floor {
            return Err(format!(
                "a put of {key} at {stamp} ended at {ended_ms} ms, before the flush that began at {flush_began_ms} ms, \
                 and survives its watermark {floor}"
            ));
        }
        if began_ms > flushed_ms && stamp.time <= floor {
            return Err(format!(
                "a put of {key} at {stamp} began at {began_ms} ms, after the flush that ended at {flushed_ms} ms, and is \
                 deleted by its watermark {floor}"
            ));
        }
    }
    Ok(())
}

fn get_keeps(
    flushes: &[(u64, u64, u64)],
    key: &str,
    began_ms: u64,
    read: Timestamp,
) -> Result<(), String> {
    if keyspace_of(key) != DEFAULT_KEYSPACE {
        return Ok(());
    }
    for &(_, flushed_ms, floor) in flushes {
        if began_ms > flushed_ms && read.time <= floor {
            return Err(format!(
                "a get of {key} begun at {began_ms} ms read {read}, which the flush that ended at {flushed_ms} ms deleted"
            ));
        }
    }
    Ok(())
}

/// Returns the joining node to which `key` was written before it joined, if any.
fn brought_by(key: &str) -> Option<NodeName> {
    let (node, _) = key.split_once('-')?;
    (node != "n1").then(|| NodeName::from(node))
}

/// Fails if any disk still has a flushed entry. Called after convergence.
pub fn swept(nodes: &[SimNode]) -> Result<(), String> {
    for node in nodes.iter().filter(|node| !node.left) {
        let Some(running) = &node.running else {
            continue;
        };
        let view = running.engine.view();
        for (key, version) in versions(node) {
            let floor = floor_in(&view, &key);
            if version.newest() <= floor {
                return Err(format!("{} keeps {version}, which was flushed", node.name));
            }
        }
    }
    Ok(())
}
