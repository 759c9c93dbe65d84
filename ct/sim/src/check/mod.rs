//! The promises that the simulator checks at every step, one a file.
//!
//! | file | promise |
//! |---|---|
//! | [`one_ring`] | 1: one chosen ring an epoch, its parent the one before |
//! | [`one_answerer`] | 2: once a new owner has answered, the old one does not |
//! | [`held`] | 3: an acknowledged write is in some copy, hint or undropped source |
//! | [`cover`] | 4: what is dropped is synced at an owner |
//! | [`quorum_meets`] | 5: a later get sees an acknowledged put |
//! | [`votes`] | 6: only copies that count vote; "not applied" is on no disk |
//! | [`order`] | 7: a later put ends higher |
//! | [`reaped`] | 8: what is let go of cannot be contradicted any more |
//! | [`deadlines`] | 9: an EXPIRE never undoes a SET, and what has ended never comes back |
//! | [`flushed`] | 9: what was flushed is dead, what came later is not |
//! | [`converges`] | 10: in the end all copies are equal and nothing is under way |
//! | [`answered`] | 11: a get is answered while as many owners as it needs are healthy |
//! | [`tried`] | 12: a fallback stands in only for an owner that was tried |
//! | [`clocks`] | 13: what a read shows lives by true time, whatever its node's clock says |
//! | [`linear`] | 14: a command on a strong keyspace takes effect once, between its request and its reply |
//! | [`one_leader`] | 15: a group has one leader a term, and nobody forgets a vote |
//! | [`committed`] | 16: a committed entry is never lost or changed, and replicas are equal where they are equally far |
//! | [`housed`] | 17: in the end each group is where the ring wants it |
//! | [`collections`] | 18: of a hash is read what was written, and never a rest of what was deleted |
//! | [`counters`] | 19: no count is lost, and none is there twice |
//! | [`siblings`] | 20: no value is lost that its successor has not seen |
//! | [`scans`] | 21: a scan returns every key that exists throughout |
//! | [`available`] | 22: a node that is ready, or reaches a majority, serves what the majority can serve |
//! | [`unblocked`] | 23: a request does not stay blocked while its key has an element for it |
//! | [`full`] | 24: full stores reject the commands that add data, and no others |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use rkv_groups::{Glance, Groups};
use rkv_messages::groups::GroupMessage;
use rkv_messages::message::Message;
use rkv_quorum::clock::Stamp;
use rkv_ring::cluster::{Facts, Stored};
use rkv_ring::{NodeName, Ring};

use crate::disk::Crash;
use crate::history::History;
use crate::node::SimNode;

pub mod answered;
pub mod available;
pub mod clocks;
pub mod collections;
pub mod committed;
pub mod converges;
pub mod counters;
pub mod cover;
pub mod deadlines;
pub mod flushed;
pub mod full;
pub mod held;
pub mod housed;
pub mod linear;
pub mod one_answerer;
pub mod one_leader;
pub mod one_ring;
pub mod order;
pub mod quorum_meets;
pub mod reaped;
pub mod scans;
pub mod siblings;
pub mod tried;
pub mod unblocked;
pub mod votes;

/// Looks at a life from outside.
#[derive(Default)]
pub struct Observer {
    one_ring: one_ring::OneRing,
    one_answerer: one_answerer::OneAnswerer,
    held: held::Held,
    cover: cover::Cover,
    quorum_meets: quorum_meets::QuorumMeets,
    votes: votes::Votes,
    order: order::Order,
    reaped: reaped::Reaped,
    deadlines: deadlines::Deadlines,
    flushed: flushed::Flushed,
    answered: answered::Answered,
    tried: tried::Tried,
    clocks: clocks::Clocks,
    one_leader: one_leader::OneLeader,
    committed: committed::Committed,
    /// How much of what clients did had ended at the last step.
    ended: u64,
    /// Whether a group lost more stores at once than it can bear.
    has_lost_group: bool,
    broken: Option<String>,
}

impl Observer {
    /// A node adopted a ring.
    pub fn adopted(&mut self, node: &NodeName, ring: &Arc<Ring>, now_ms: u64) {
        self.clocks.adopted(node, ring, now_ms);
        let adopted = self.one_ring.adopted(node, ring);
        self.keep("1 one ring", adopted.err());
        let rises = self.flushed.adopted(ring);
        self.keep("9 dead stays dead", rises.err());
    }

    /// A node saved a ring state.
    pub fn saved(&mut self, node: &NodeName, stored: &Stored) {
        let saved = self.one_ring.saved(node, stored);
        self.keep("1 one ring", saved.err());
        // A node that dies before it adopts this ring starts with it.
        let rises = self.flushed.adopted(&stored.ring);
        self.keep("9 dead stays dead", rises.err());
    }

    /// A clock was set, or nodes that did not hear each other do again: until they have, nobody knows who is off.
    pub fn clocks_disturbed(&mut self, now_ms: u64) {
        self.clocks.disturbed(now_ms);
    }

    /// A node starts: it knows nobody.
    pub fn started(&mut self, node: usize) {
        self.tried.started(node);
    }

    /// A node is told that another is gone.
    pub fn suspects(&mut self, node: usize, of: &NodeName) {
        self.tried.gone(node, of);
    }

    /// A write of a node's disk failed.
    pub fn disk_failed(&mut self, nodes: &[SimNode], node: usize) {
        self.tried.failed(nodes, node);
    }

    /// A node sends a message.
    pub fn sends(&mut self, nodes: &[SimNode], from: usize, message: &Message) {
        let sent = self.tried.sends(nodes, from, message);
        self.keep("12 tried", sent.err());
    }

    /// A message is about to be taken.
    pub fn message(
        &mut self,
        nodes: &[SimNode],
        (from, to): (usize, usize),
        speaks_as: Option<Facts>,
        message: &Message,
    ) {
        self.tried.message(nodes, from, to, message);
        let answered = self.one_answerer.message(nodes, from, to, message);
        self.keep("2 one answerer", answered.err());
        let voted = self.votes.message(nodes, from, to, speaks_as, message);
        self.keep("6 votes", voted.err());
    }

    /// Get `number` is about to begin at node `by`; `linked`: who is not paused and to be reached from there, in both directions.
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

    /// Something that one node sends to another does not arrive, or late.
    pub fn hindered(&mut self, from: usize, to: usize) {
        self.answered.hindered(from, to);
    }

    /// A node stands still.
    pub fn paused(&mut self, node: usize) {
        self.answered.paused(node);
    }

    /// A node crashed.
    pub fn crashed(&mut self, nodes: &[SimNode], at: usize, how: Crash, history: &History) {
        self.held.crashed(nodes, at, how, history);
    }

    /// A node ends that was removed by force so long ago that nobody takes anything from it.
    pub fn given_up(&mut self, nodes: &[SimNode], at: usize, history: &History) {
        self.held.given_up(nodes, at, history);
    }

    /// An older state of a node's disk was put back.
    pub fn put_back(&mut self, nodes: &[SimNode], at: usize) {
        self.one_ring.put_back(&nodes[at].name);
        self.one_leader.put_back(&nodes[at].name);
        self.committed.put_back(&nodes[at].name);
    }

    /// These replicas were opened again.
    pub fn groups_opened(&mut self, replicas: &[Glance]) {
        for glance in replicas {
            let kept = self.one_leader.opened(glance);
            self.keep("15 one leader", kept.err());
            let kept = self.committed.opened(glance);
            self.keep("16 committed", kept.err());
        }
    }

    /// The groups of a node have taken a step.
    pub fn groups_seen(&mut self, groups: &Groups) {
        for glance in groups.glances() {
            let leads = self.one_leader.seen(&glance);
            self.keep("15 one leader", leads.err());
            let committed = self.committed.seen(groups, &glance);
            self.keep("16 committed", committed.err());
        }
    }

    /// The groups of a node say something.
    pub fn groups_say(&mut self, message: &GroupMessage) {
        self.committed.sends(message);
        let said = self.one_leader.sends(message);
        self.keep("15 one leader", said.err());
    }

    /// Records the result of a check of the strong keyspace, unless a group has lost its majority.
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

    /// How many entries groups have committed.
    pub fn committed(&self) -> usize {
        self.committed.count()
    }

    /// A group lost more stores at once than it can bear: what it acknowledged may be gone.
    pub fn excuse_groups(&mut self) {
        self.has_lost_group = true;
    }

    /// Whether one has.
    pub fn groups_are_excused(&self) -> bool {
        self.has_lost_group
    }

    /// Whether more disks were lost at once than the promises about data speak of.
    pub fn is_excused(&self) -> bool {
        self.held.is_excused()
    }

    /// How many traces of what was deleted were let go of.
    pub fn reaped(&self) -> u64 {
        self.reaped.count()
    }

    /// How many gets were answered only after those that they had spared were asked too.
    pub fn hedged(&self) -> u64 {
        self.answered.hedged()
    }

    /// Whether the promises allow that a disk forgets everything now.
    pub fn may_forget(&self) -> bool {
        self.held.is_whole()
    }

    /// A step was taken, in which these nodes did something; the first promise that it broke.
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
        // What has ended is judged once, in the step in which it did.
        let has_ended = std::mem::replace(&mut self.ended, history.ended) != history.ended;
        if has_ended && !self.is_excused() {
            let excused = |key: &str, stamp, read: Option<Stamp>| {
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

    /// The first promise that was broken since the last time.
    pub fn broken(&mut self) -> Option<String> {
        self.broken.take()
    }

    /// After the last fault: whether everything has come to rest, and as it should.
    pub fn settled(&mut self, nodes: &[SimNode], history: &History) -> Result<(), String> {
        converges::settled(nodes)?;
        flushed::swept(nodes)?;
        if !self.is_excused() {
            let gone = (&self.flushed, &self.reaped);
            let held = held::everywhere(nodes, &self.held.newest_kept(history, gone));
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

    /// Once settled everything was read again, by the gets from number `from` on: whether they have all ended. `last`: the
    /// deadlines had all passed.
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
        let read = quorum_meets::read_back(history, from, &newest, may_be_gone);
        let read = read.map_err(|why| format!("5 quorum meets: {why}"))?;
        if read && last {
            let ended = self.deadlines.second_read(nodes, history, from);
            ended.map_err(|why| format!("9 deadlines: {why}"))?;
        } else if read {
            self.deadlines.first_read(history, from);
        }
        Ok(read)
    }

    /// Whether all deadlines have passed, and the bodies of what ended are gone.
    pub fn let_go(
        &self,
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

    /// Whether everything has come to rest again: a member may have been let go meanwhile.
    pub fn settled_again(&self, nodes: &[SimNode]) -> Result<(), String> {
        converges::settled(nodes)
    }

    fn keep(&mut self, promise: &str, broken: Option<String>) {
        if let (None, Some(why)) = (&self.broken, broken) {
            self.broken = Some(format!("{promise}: {why}"));
        }
    }
}

const EVENTUAL_PREFIX: [u8; 2] = [rkv_storage::Space::Data as u8, 1];

/// Whether a store key is that of an entry of the eventual keyspaces: those of strong ones have another form.
fn is_eventual(key: &[u8]) -> bool {
    key.starts_with(&EVENTUAL_PREFIX)
}

/// Returns the entries of the eventual keyspaces without visiting the others.
fn eventual(entries: &BTreeMap<Bytes, Bytes>) -> impl Iterator<Item = (&Bytes, &Bytes)> {
    let from_first = entries.range(Bytes::from_static(&EVENTUAL_PREFIX)..);
    from_first.take_while(|(key, _)| is_eventual(key))
}

/// The KV entries that a node can read now, by store key, with the version of each.
pub fn versions(node: &SimNode) -> BTreeMap<Bytes, rkv_quorum::Version> {
    node.disk.look(|entries| {
        let data = eventual(entries);
        let version = |entry| rkv_quorum::Version::peek(entry).ok();
        data.filter_map(|(key, entry)| Some((key.clone(), version(entry)?)))
            .collect()
    })
}
