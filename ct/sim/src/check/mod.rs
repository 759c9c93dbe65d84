//! The invariants that the simulator checks, one per file.
//!
//! | file | invariant |
//! |---|---|
//! | [`one_ring`] | 1: one ring is chosen per epoch, and its parent is the previous one |
//! | [`single_owner`] | 2: once a new owner has served a request, the old one serves none |
//! | [`no_lost_writes`] | 3: an acknowledged write is in some replica, hint or handoff source |
//! | [`cover`] | 4: the entries of a dropped replica are synced at an owner |
//! | [`quorum_intersection`] | 5: a get sees every put acknowledged before it began |
//! | [`votes`] | 6: only valid replicas vote; a write reported as not applied is on no disk |
//! | [`order`] | 7: a later put has a higher timestamp, also than one that was given up |
//! | [`reaped`] | 8: a tombstone is reaped only when no older value can return |
//! | [`expiry`] | 9: an EXPIRE never undoes a SET, and an expired value never returns |
//! | [`flushed`] | 9: a flush deletes all earlier writes and no later ones |
//! | [`converges`] | 10: all replicas become equal and all transfers complete |
//! | [`read_latency`] | 11: a get succeeds while R owners are healthy |
//! | [`fallbacks`] | 12: a fallback replaces only an owner that is suspected or has failed |
//! | [`clocks`] | 13: keys expire by true time, even at a node with a wrong clock |
//! | [`linearizability`] | 14: the Raft keyspace is linearizable |
//! | [`one_leader`] | 15: a group has one leader per term, and no replica forgets its vote |
//! | [`committed`] | 16: committed entries never change, and replicas apply them identically |
//! | [`placement`] | 17: each group converges on the nodes that the ring specifies |
//! | [`collections`] | 18: a hash returns the written fields, and none survives a delete |
//! | [`counters`] | 19: no increment is lost or applied twice |
//! | [`siblings`] | 20: a sibling is replaced only by a write that has seen it |
//! | [`scans`] | 21: a scan returns every key that exists throughout |
//! | [`available`] | 22: a node that is ready, or reaches a majority, serves requests |
//! | [`unblocked`] | 23: a request does not stay blocked while its key has an element for it |
//! | [`full`] | 24: full stores reject the commands that add data, and no others |
//! | [`writable`] | 25: with sloppy quorums, both sides accept increments and siblings |
//! | [`coverage_calls`] | 25: a coverage call returns each key exactly once |
//! | [`departed`] | 26: no element is consumed for a client that has gone |
//! | [`replica_changes`] | 27: reads see acknowledged writes with any n, also while it changes |
//! | [`round_trips`] | 28: a node that cannot reach a majority stops reporting one |
//! | `new_owners` | 29: a new owner serves only after its handoff or a catch-up |
//! | [`last_copy`] | a node discards its store only if its groups keep a majority and a state |
//! | [`one_cluster`] | nodes that list each other as seeds never serve as two clusters |
//! | `change_log` | 30 to 34: readers and mirrors get exactly the committed changes |
//! | `sites` | 40 to 47: two sites, a watcher and a restore converge, and no deleted key returns |
//! | `services` | 50 to 55: the replies, executors, timers and messages of user-defined services |
//! | `bounded_steps` | 59: no step reads a number of entries that grows with the data |
//!
//! In runs with only clock faults, `world/clocks.rs` also checks that no log time is more than 5 s
//! ahead of true time. In all runs, it checks that no node disputes its clock before one is set.
//! `world/power_failures.rs` checks invariant 58: reads succeed while replicas are rebuilt.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use rkv_groups::{Groups, ReplicaStatus};
use rkv_kv::NodeCore;
use rkv_messages::groups::GroupMessage;
use rkv_messages::message::Message;
use rkv_quorum::clock::Timestamp;
use rkv_ring::cluster::{ClusterMessage, GossipState, Stored};
use rkv_ring::{NodeName, Ring};

use crate::disk::Crash;
use crate::exemptions::Exemption;
use crate::history::History;
use crate::node::SimNode;

pub mod available;
pub(crate) mod bounded_steps;
pub(crate) mod change_log;
pub mod clocks;
pub mod collections;
pub mod committed;
pub mod converges;
pub mod counters;
pub mod cover;
pub mod coverage_calls;
pub mod departed;
pub mod expiry;
pub mod fallbacks;
pub mod flushed;
pub mod full;
pub mod last_copy;
pub mod linearizability;
pub(crate) mod new_owners;
pub mod no_lost_writes;
pub mod one_cluster;
pub mod one_leader;
pub mod one_ring;
pub mod order;
pub mod placement;
pub mod quorum_intersection;
pub mod read_latency;
pub mod reaped;
pub mod replica_changes;
pub mod round_trips;
pub mod scans;
pub(crate) mod services;
pub mod siblings;
pub mod single_owner;
pub(crate) mod sites;
pub mod unblocked;
pub mod votes;
pub mod writable;

/// Passes the events of a run to all checks and keeps the first violation.
#[derive(Default)]
pub struct Observer {
    one_ring: one_ring::OneRing,
    one_answerer: single_owner::SingleOwner,
    held: no_lost_writes::NoLostWrites,
    cover: cover::Cover,
    quorum_meets: quorum_intersection::QuorumIntersection,
    votes: votes::Votes,
    order: order::Order,
    reaped: reaped::Reaped,
    deadlines: expiry::ExpiryCheck,
    flushed: flushed::Flushed,
    answered: read_latency::ReadLatency,
    tried: fallbacks::Fallbacks,
    clocks: clocks::Clocks,
    one_leader: one_leader::OneLeader,
    committed: committed::Committed,
    /// The number of client requests that had completed at the last step.
    ended: u64,
    /// Whether a group lost more stores at once than it tolerates.
    has_lost_group: bool,
    broken: Option<String>,
}

impl Observer {
    /// Records that `node` is about to execute a request that has waited for the disk.
    pub fn before_fetch_ends(&mut self, nodes: &[SimNode], node: usize) {
        self.votes.before_fetch_ends(nodes, node);
    }

    /// Records and checks a ring that a node adopted.
    pub fn adopted(&mut self, node: &NodeName, ring: &Arc<Ring>, now_ms: u64) {
        self.clocks.adopted(node, ring, now_ms);
        let adopted = self.one_ring.adopted(node, ring);
        self.keep("1 one ring", adopted.err());
        let rises = self.flushed.adopted(ring);
        self.keep("9 dead stays dead", rises.err());
    }

    /// Checks the replicas that a node has gained in a step of its ring driver.
    pub(crate) fn check_new_owner(
        &mut self,
        before: &new_owners::UnownedReplicas,
        node_core: &NodeCore,
    ) {
        self.keep("29 new owners", before.check(node_core).err());
    }

    /// Checks a message of the ring's protocol that `node` is sending.
    pub fn sent_to_cluster(&mut self, node: &SimNode, message: &ClusterMessage) {
        if let Some(stored) = &*node.ring_file.lock() {
            let sent = one_ring::check_sent(&node.name, stored, &message.body);
            self.keep("1 one ring", sent.err());
        }
    }

    /// Records and checks a ring state that a node persisted.
    pub fn saved(&mut self, node: &NodeName, stored: &Stored) {
        let saved = self.one_ring.saved(node, stored);
        self.keep("1 one ring", saved.err());
        // A node that crashes before it adopts this ring restarts with it.
        let rises = self.flushed.adopted(&stored.ring);
        self.keep("9 dead stays dead", rises.err());
    }

    /// Records that a clock was set or connectivity changed. Nodes cannot detect a wrong clock
    /// until they have exchanged readings again.
    pub fn clocks_disturbed(&mut self, now_ms: u64) {
        self.clocks.disturbed(now_ms);
    }

    /// Records that the clock of `node` was set.
    pub fn clock_stepped(&mut self, node: usize, now_ms: u64) {
        self.clocks.stepped(node, now_ms);
    }

    /// Records that a node started, with no knowledge of its peers' liveness.
    pub fn started(&mut self, node: usize) {
        self.tried.started(node);
    }

    /// Records that `node` suspects `of`.
    pub fn suspects(&mut self, node: usize, of: &NodeName) {
        self.tried.gone(node, of);
    }

    /// Records that a write to a node's disk failed.
    pub fn disk_failed(&mut self, nodes: &[SimNode], node: usize) {
        self.tried.failed(nodes, node);
    }

    /// Checks a message that a node sends.
    pub fn sends(&mut self, nodes: &[SimNode], from: usize, message: &Message) {
        let sent = self.tried.sends(nodes, from, message);
        self.keep("12 tried", sent.err());
    }

    /// Checks a message that is about to be delivered.
    pub fn message(
        &mut self,
        nodes: &[SimNode],
        (from, to): (usize, usize),
        speaks_as: Option<GossipState>,
        message: &Message,
    ) {
        self.tried.message(nodes, from, to, message);
        let answered = self.one_answerer.message(nodes, from, to, message);
        self.keep("2 one answerer", answered.err());
        let voted = self.votes.message(nodes, from, to, speaks_as, message);
        self.keep("6 votes", voted.err());
    }

    /// Records the start of get `number` at node `by`. `linked` lists the nodes that are not paused
    /// and are connected to `by` in both directions.
    pub fn get_begins(
        &mut self,
        nodes: &[SimNode],
        (by, linked): (usize, &[usize]),
        number: u64,
        history: &History,
    ) {
        let began_ms = history.gets[number as usize].began_ms;
        self.clocks
            .begins(nodes, (by, linked), number as usize, began_ms);
        self.answered.begins(nodes, (by, linked), number, history);
    }

    /// Records that a message between two nodes was lost or delayed.
    pub fn hindered(&mut self, from: usize, to: usize) {
        self.answered.hindered(from, to);
    }

    /// Records that a node was paused.
    pub fn paused(&mut self, node: usize) {
        self.answered.paused(node);
        self.tried.paused(node);
    }

    /// Runs the checks that need the running node `at`, which is about to crash.
    pub(crate) fn before_crash(&mut self, nodes: &[SimNode], at: usize) {
        let reaped = self.reaped.before_crash(nodes, &nodes[at], &self.flushed);
        if !self.is_excused() {
            self.keep("8 reap is safe", reaped.err());
        }
    }

    /// Records that a node crashed.
    pub fn crashed(&mut self, nodes: &[SimNode], at: usize, how: Crash, history: &History) {
        self.held.crashed(nodes, at, how, history);
    }

    /// Records the exit of a node that was force-removed so long ago that its peers no longer
    /// accept its data.
    pub fn given_up(&mut self, nodes: &[SimNode], at: usize, history: &History) {
        self.held.given_up(nodes, at, history);
    }

    /// Records that a node's disk was restored from a backup.
    pub fn put_back(&mut self, nodes: &[SimNode], at: usize) {
        self.one_ring.put_back(&nodes[at].name);
        self.one_leader.put_back(&nodes[at].name);
        self.committed.put_back(&nodes[at].name);
    }

    /// Records that a node's store was replaced by an older copy.
    pub fn rolled_back(&mut self, nodes: &[SimNode], at: usize, history: &History) {
        self.crashed(nodes, at, Crash::Wiped, history);
        self.put_back(nodes, at);
        self.reaped.rolled_back(&nodes[at].name);
    }

    /// Forgets the chosen rings, leaders and entries, because all nodes are rolled back.
    pub fn forget_consensus(&mut self) {
        (self.one_ring, self.one_leader, self.committed) = Default::default();
        self.excuse_groups();
    }

    /// Checks the Raft replicas that a node has reopened.
    pub fn groups_opened(&mut self, replicas: &[ReplicaStatus]) {
        for glance in replicas {
            let kept = self.one_leader.opened(glance);
            self.keep("15 one leader", kept.err());
            let kept = self.committed.opened(glance);
            self.keep("16 committed", kept.err());
        }
    }

    /// Checks the Raft groups of a node after a step. Entries and states are checked only while
    /// the node's store `is_readable`.
    pub fn groups_seen(&mut self, groups: &Groups, is_readable: bool, now_ms: u64) {
        for glance in groups.glances() {
            let leads = self.one_leader.seen(&glance);
            self.keep("15 one leader", leads.err());
            self.committed.record_commit_index(&glance, now_ms);
            if is_readable {
                let committed = self.committed.seen(groups, &glance);
                self.keep("16 committed", committed.err());
            }
        }
    }

    /// Returns the committed writes of each group of a keyspace, in log order.
    pub(crate) fn committed_writes(&self, keyspace: u32) -> Vec<change_log::GroupWrites> {
        self.committed.writes(keyspace)
    }

    /// Checks a message that the Raft groups of a node send.
    pub fn groups_say(&mut self, message: &GroupMessage) {
        self.committed.sends(message);
        let said = self.one_leader.sends(message);
        self.keep("15 one leader", said.err());
    }

    /// Records the result of a check of the Raft keyspace, unless a group has lost its majority.
    pub fn report_groups(&mut self, invariant: &str, checked: Result<(), String>) {
        if !self.has_lost_group {
            self.keep(invariant, checked.err());
        }
    }

    /// Checks a scan of the default keyspace that has just completed.
    pub fn quorum_scanned(&mut self, scan: &scans::Scan, history: &History) {
        let may_be_lost =
            |key: &str, stamp| self.is_excused() || self.flushed.may_be_dead(key, stamp);
        let checked = scans::quorum(scan, history, may_be_lost);
        self.keep("21 scans", checked.err());
    }

    /// Records that a read waited for a slow node.
    pub fn read_was_slow(&mut self, why: String) {
        self.keep("11 slow node", Some(why));
    }

    /// Records the violation, if any, of a read after a power failure.
    pub fn power_failure_checked(&mut self, violation: Option<String>) {
        self.keep("58 rebuild", violation);
    }

    /// Records the result of a check of a coverage call.
    pub fn coverage_checked(&mut self, checked: Result<(), String>) {
        self.keep("25 coverage", checked.err());
    }

    /// Returns the number of entries that all groups have committed.
    pub fn committed(&self) -> usize {
        self.committed.count()
    }

    /// Records that a group lost more stores at once than it tolerates, so that acknowledged writes
    /// may be lost.
    pub fn excuse_groups(&mut self) {
        self.has_lost_group = true;
    }

    /// Returns whether a group lost more stores at once than it tolerates.
    pub fn groups_are_excused(&self) -> bool {
        self.has_lost_group
    }

    /// Returns whether more disks were lost at once than the durability guarantees tolerate.
    pub fn is_excused(&self) -> bool {
        self.held.is_excused()
    }

    /// Records a step of several clocks. If they are a majority, the step or its correction pauses
    /// the purging of expired values for up to an hour.
    pub(crate) fn allow_paused_purging(&mut self) {
        self.deadlines.allow_paused_purging();
    }

    /// Returns each exemption of these checks, and whether it has applied.
    pub(crate) fn exemptions(&self) -> impl Iterator<Item = (Exemption, bool)> {
        let of_losses = [
            (Exemption::QuorumLost, self.is_excused()),
            (Exemption::GroupLost, self.has_lost_group),
            (Exemption::SoleCopyLost, self.held.excuses_any_key()),
        ];
        of_losses.into_iter().chain(self.deadlines.waivers())
    }

    /// Returns the number of reaped tombstones.
    pub fn reaped(&self) -> u64 {
        self.reaped.count()
    }

    /// Returns the number of gets that completed only after a hedged request.
    pub fn hedged(&self) -> u64 {
        self.answered.hedged()
    }

    /// Returns whether the guarantees tolerate the loss of a disk now.
    pub fn may_forget(&self) -> bool {
        self.held.is_whole()
    }

    /// Returns whether the other nodes have every acknowledged write that `node` has.
    pub fn is_redundant(&self, node: &SimNode) -> bool {
        self.held.is_redundant(node)
    }

    /// Records that tombstones may vanish from a node's disk without being reaped.
    pub fn forget_tombstones(&mut self, node: &NodeName) {
        self.reaped.forget(node);
    }

    /// Runs the checks after a step of the nodes in `acted`. Returns the first violation.
    pub fn step(
        &mut self,
        nodes: &[SimNode],
        acted: &BTreeSet<usize>,
        now_ms: u64,
        history: &History,
    ) -> Option<String> {
        let due = (self.held.is_due(now_ms), history.gets_ended);
        let reaped = self.reaped.step(nodes, due, &self.flushed);
        if !self.is_excused() {
            self.keep("8 reap is safe", reaped.err());
        }
        let held = self
            .held
            .step(nodes, now_ms, history, (&self.flushed, &self.reaped));
        self.keep("3 held", held.err());
        let covered = self.cover.step(nodes, acted, &self.flushed);
        self.keep("4 cover", covered.err());
        let shown = self.flushed.shown(nodes, now_ms);
        self.keep("9 dead stays dead", shown.err());
        // Each request is checked once, in the step in which it completes.
        let has_ended = std::mem::replace(&mut self.ended, history.ended) != history.ended;
        if has_ended && !self.is_excused() {
            let excused = |key: &str, stamp, read: Option<Timestamp>| {
                self.held.excuses(key)
                    || self.flushed.may_be_dead(key, stamp)
                    || (read.is_none()
                        && (self.reaped.may_be_gone(key, stamp)
                            || self.reaped.is_going(nodes, key, stamp)))
            };
            let met = self.quorum_meets.step(history, excused);
            self.keep("5 quorum meets", met.err());
            let voted = self.votes.step(history);
            self.keep("6 votes", voted.err());
            let ordered = self.order.step(history);
            self.keep("7 order", ordered.err());
            let excused = |key: &str| self.held.excuses(key);
            let ended = self.deadlines.step(history, excused);
            self.keep("9 deadlines", ended.err());
            let flushed = self.flushed.step(history);
            self.keep("9 dead stays dead", flushed.err());
        }
        let answered = self.answered.step(nodes, now_ms, history);
        self.keep("11 answered", answered.err());
        let judged = self.clocks.step(history, now_ms);
        self.keep("13 clocks", judged.err());
        self.broken()
    }

    /// Notes which lost disks have been rebuilt, in a run that does not call [`Observer::step`].
    pub(crate) fn track_disks(&mut self, nodes: &[SimNode], now_ms: u64) {
        self.held.track_disks(nodes, now_ms);
    }

    /// Takes the first violation since the last call.
    pub fn broken(&mut self) -> Option<String> {
        self.broken.take()
    }

    /// Fails unless the cluster has converged. If it has, checks the final state and keeps any
    /// violation for [`Observer::broken`].
    pub fn settled(&mut self, nodes: &[SimNode], history: &History) -> Result<(), String> {
        converges::settled(nodes)?;
        flushed::swept(nodes)?;
        if !self.is_excused() {
            // A tombstone may have been reaped since the last periodic scan.
            let reaped = (self.reaped).step(nodes, (true, history.gets_ended), &self.flushed);
            self.keep("8 reap is safe", reaped.err());
            let gone = (&self.flushed, &self.reaped);
            let held = no_lost_writes::everywhere(nodes, &self.held.newest_kept(history, gone));
            self.keep("3 held", held.err());
            let (held, flushed) = (&self.held, &self.flushed);
            let reaped = &self.reaped;
            let excused = |key: &str, of| {
                held.excuses(key) || flushed.may_be_dead(key, of) || reaped.may_be_gone(key, of)
            };
            let ended = self.deadlines.everywhere(nodes, history, excused);
            self.keep("9 deadlines", ended.err());
        }
        let applied = votes::not_applied(nodes, history);
        self.keep("6 votes", applied.err());
        Ok(())
    }

    /// Checks the final read, which consists of the gets from number `from` on, and returns whether
    /// all have completed. `last` selects the second final read, after all expiry times have
    /// passed.
    pub fn read_back(
        &mut self,
        nodes: &[SimNode],
        history: &History,
        from: usize,
        last: bool,
    ) -> Result<bool, String> {
        if self.is_excused() {
            return Ok(true);
        }
        let newest = self.held.newest(history, &self.flushed);
        let may_be_gone = |key: &str, stamp| self.reaped.may_be_gone(key, stamp);
        let read = quorum_intersection::read_back(history, from, &newest, may_be_gone);
        let read = read.map_err(|why| format!("5 quorum meets: {why}"))?;
        if read && last {
            let ended = self.deadlines.second_read(nodes, history, from);
            ended.map_err(|why| format!("9 deadlines: {why}"))?;
        } else if read {
            self.deadlines.first_read(history, from);
        }
        Ok(read)
    }

    /// Returns whether all expiry times have passed and the expired values are dropped. Fails if
    /// that takes too long.
    pub fn let_go(
        &mut self,
        nodes: &[SimNode],
        history: &History,
        now_ms: u64,
    ) -> Result<bool, String> {
        if self.is_excused() {
            return Ok(true);
        }
        let gone = self.deadlines.let_go(nodes, history, now_ms);
        gone.map_err(|why| format!("9 deadlines: {why}"))
    }

    /// Fails unless the cluster has converged again. A member may have left in the meantime.
    pub fn settled_again(&self, nodes: &[SimNode]) -> Result<(), String> {
        converges::settled_except(nodes, |key, version| {
            self.deadlines.may_outlast_peers(nodes, key, version)
        })
    }

    fn keep(&mut self, invariant: &str, broken: Option<String>) {
        if let (None, Some(why)) = (&self.broken, broken) {
            self.broken = Some(format!("{invariant}: {why}"));
        }
    }
}

const EVENTUAL_PREFIX: [u8; 2] = [rkv_storage::Space::Data as u8, 1];

/// Returns whether a store key is an entry of a quorum keyspace. Raft keyspaces use another
/// layout.
fn is_eventual(key: &[u8]) -> bool {
    key.starts_with(&EVENTUAL_PREFIX)
}

/// Returns the entries of the eventual keyspaces without visiting the others.
fn eventual(entries: &BTreeMap<Bytes, Bytes>) -> impl Iterator<Item = (&Bytes, &Bytes)> {
    let from_first = entries.range(Bytes::from_static(&EVENTUAL_PREFIX)..);
    from_first.take_while(|(key, _)| is_eventual(key))
}

/// Returns the version of each entry of the quorum keyspaces on a node's disk, by store key.
pub fn versions(node: &SimNode) -> BTreeMap<Bytes, rkv_quorum::Version> {
    node.disk.look(|entries| {
        let data = eventual(entries);
        let version = |entry| rkv_quorum::Version::peek(entry).ok();
        data.filter_map(|(key, entry)| Some((key.clone(), version(entry)?)))
            .collect()
    })
}
