//! Invariant 6: a reply does not count towards R if its replica is receiving a handoff, is catching
//! up, is not an owner's or was restored from a backup. A write reported as not applied is on no
//! disk.

use std::collections::{BTreeMap, BTreeSet};

use rkv_messages::message::{Answer, Message, RequestId, Role, ServiceId, VnodeId};
use rkv_quorum::Version;
use rkv_ring::cluster::GossipState;
use rkv_ring::{Incarnation, boot};
use rkv_storage::{Space, StoreKey};
use rkv_vnode::Phase;
use rkv_vnode::replica_store::hint::Hint;

use crate::check::no_lost_writes::store_key;
use crate::history::{GetResult, History, Put};
use crate::node::SimNode;

/// Tracks requests to check which replicas vote on them.
#[derive(Default)]
pub struct Votes {
    gets_ended: u64,
    /// The sender's last incarnation and boot ID, by sender, receiver and the receiver's boot.
    heard: BTreeMap<(usize, usize, u64), (Incarnation, u64)>,
    asked: BTreeMap<(usize, usize, RequestId), VnodeId>,
    /// The requests of which an earlier duplicate reached a valid replica, whose reply may still
    /// arrive at any time.
    answerable: BTreeSet<(usize, usize, RequestId)>,
}

impl Votes {
    /// Records the sender's boot `speaks_as`. Returns whether `to`, in its current boot, has
    /// already received a message from a later boot of `from`.
    fn is_outdated(
        &mut self,
        nodes: &[SimNode],
        from: usize,
        to: usize,
        speaks_as: GossipState,
    ) -> bool {
        let heard = self.heard.entry((from, to, nodes[to].boot));
        let start = (speaks_as.incarnation, speaks_as.boot);
        let (life, seen) = *heard.or_insert(start);
        let is_outdated = life == start.0 && boot::is_outdated(start.1, seen);
        if !is_outdated {
            self.heard.insert((from, to, nodes[to].boot), start);
        }
        is_outdated
    }

    /// Fails if a get succeeded with too few valid votes, as when a fallback's "not found" counts.
    pub fn step(&mut self, history: &History) -> Result<(), String> {
        if std::mem::replace(&mut self.gets_ended, history.gets_ended) == history.gets_ended {
            return Ok(());
        }
        let mut gets = history.gets.iter().enumerate();
        let too_few = gets.find_map(|(number, get)| match get.end {
            Some((_, GetResult::TooFew(votes))) => Some((number, &get.key, votes)),
            _ => None,
        });
        match too_few {
            Some((number, key, votes)) => Err(format!(
                "get {number} of {key} succeeded with only {votes} valid votes"
            )),
            None => Ok(()),
        }
    }

    /// Accounts for requests that `node` may execute only now, because they have waited for a fetch.
    pub fn before_fetch_ends(&mut self, nodes: &[SimNode], node: usize) {
        self.asked.retain(|request, copy| {
            let may_vote_now = request.1 == node && may_vote(&nodes[node], *copy);
            if may_vote_now {
                self.answerable.insert(*request);
            }
            !may_vote_now
        });
    }

    /// Checks a message that is about to be delivered.
    pub fn message(
        &mut self,
        nodes: &[SimNode],
        from: usize,
        to: usize,
        speaks_as: Option<GossipState>,
        message: &Message,
    ) -> Result<(), String> {
        let speaks_as = speaks_as.filter(|_| nodes[to].running.is_some());
        let is_outdated = speaks_as.is_some_and(|it| self.is_outdated(nodes, from, to, it));
        match message {
            Message::Command {
                id,
                service: ServiceId(1),
                slot,
                ring,
                role: Role::Owner,
                ..
            } => {
                let Some(running) = &nodes[to].running else {
                    return Ok(());
                };
                if running.engine.view().id() != *ring {
                    return Ok(());
                }
                let partition = running.engine.view().ring().partition_of(*slot);
                let copy = VnodeId {
                    service: ServiceId(1),
                    partition,
                };
                if may_vote(&nodes[to], copy) {
                    self.asked.remove(&(from, to, *id));
                    self.answerable.insert((from, to, *id));
                } else if !self.answerable.contains(&(from, to, *id)) {
                    self.asked.insert((from, to, *id), copy);
                }
                Ok(())
            }
            Message::Answer { id, answer, .. } => {
                let asked = self.asked.remove(&(to, from, *id));
                if is_outdated && matches!(answer, Answer::Found | Answer::NotFound) {
                    return Err(format!(
                        "{} voted from a restored disk: {} has seen a later boot",
                        nodes[from].name, nodes[to].name
                    ));
                }
                match (asked, answer) {
                    (Some(copy), Answer::Found | Answer::NotFound) => Err(format!(
                        "{} voted in a read of partition {} with a replica that must not vote",
                        nodes[from].name, copy.partition
                    )),
                    _ => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }
}

fn may_vote(node: &SimNode, copy: VnodeId) -> bool {
    let counts = |phase: &Phase| matches!(phase, Phase::Serving | Phase::Forwarding { .. });
    let host = node.running.as_ref().map(|running| running.engine.host());
    host.and_then(|host| host.inspect(copy, |phase, _| counts(phase))) == Some(true)
}

/// Returns whether a node still has a hint for `key` that lies below the flush watermark. A fallback
/// votes with it as with any outdated hint, and the coordinator then discards the object.
pub(crate) fn has_flushed_hint(nodes: &[SimNode], key: &str, watermark: u64) -> bool {
    let hint_key = StoreKey::respace(&store_key(key), Space::Hint);
    let hinted_version = |node: &SimNode| {
        let hint = Hint::decode(node.disk.entry(&hint_key)?)?;
        Version::peek(&hint.entry?).ok()
    };
    let mut versions = nodes.iter().filter_map(hinted_version);
    versions.any(|version| version.above(watermark).is_none())
}

/// Fails if a disk has the value of a put that was reported as not applied.
pub fn not_applied(nodes: &[SimNode], history: &History) -> Result<(), String> {
    for put in &history.puts {
        if !matches!(put.end, Some((_, Put::NotApplied))) {
            continue;
        }
        let value = format!("v{}-", put.number);
        for node in nodes {
            let is_value = |entry: &bytes::Bytes| contains(entry, value.as_bytes());
            if node.disk.look(|entries| entries.values().any(is_value)) {
                return Err(format!(
                    "put {} of {} was reported as not applied but is on {}",
                    put.number, put.key, node.name
                ));
            }
        }
    }
    Ok(())
}

fn contains(haystack: &[u8], needle: &[u8]) -> bool {
    haystack
        .windows(needle.len())
        .any(|window| window[0] == needle[0] && window == needle)
}
