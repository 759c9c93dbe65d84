//! Decides when an owner has every write that other owners have acknowledged without it.
//!
//! A command of a user-defined service runs on one owner. That owner cannot know whether another
//! has stood in for it, for example while it was paused. So it asks the others first, much as a
//! Raft leader does for ReadIndex. An acknowledged write is on w of the n owners, so any n - w of
//! the others include one that has it.
//!
//! Each peer replies with a [`WriteSequence`]. The peer *confirms* the commands that were waiting
//! when it was asked if its replica equals the local one, or if it has stored no other owner's
//! write since the local replica last had all of its entries. Otherwise an exchange with it comes
//! first. Commands that arrive during a round share the next one.
//!
//! A round starts with the peers that confirmed the previous one, and asks the others only if those
//! are slow. Once a second, all are asked, which finds the fastest.

use std::collections::{BTreeMap, VecDeque};

use rkv_messages::message::{RequestId, Totals};
use rkv_messages::service::WriteSequence;
use rkv_ring::NodeName;

/// The interval at which a peer that has not confirmed is asked again.
const RESEND_MS: u64 = 100;
/// The time after which a round also asks the peers that it has not started with.
const HEDGE_MS: u64 = 10;
/// The interval at which a round starts with all peers.
const FULL_ROUND_MS: u64 = 1_000;

/// Counts the writes that a replica has stored, by the owner that executed them.
#[derive(Debug, Default)]
pub(super) struct WriteCounts(BTreeMap<NodeName, u64>);

impl WriteCounts {
    pub(super) fn record(&mut self, executor: &NodeName) {
        match self.0.get_mut(executor) {
            Some(count) => *count += 1,
            None => drop(self.0.insert(executor.clone(), 1)),
        }
    }

    /// Returns the number of writes that owners other than `node` have executed.
    pub(super) fn of_others(&self, node: &NodeName) -> u64 {
        let others = self.0.iter().filter(|(executor, _)| *executor != node);
        others.map(|(_, count)| count).sum()
    }
}

/// A peer's part in a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Probe {
    /// It is asked with this ID, again at `due_ms`. Any reply was sent after the round began.
    Open {
        id: RequestId,
        due_ms: u64,
    },
    Confirmed,
    /// It runs a release without write sequences.
    Unsupported,
}

/// The commands of type `C` that wait for confirmation, and what is known of the peers.
#[derive(Debug)]
pub(super) struct ReadBarrier<C> {
    /// The commands in order of arrival.
    commands: VecDeque<C>,
    /// The number of leading commands that are confirmed.
    confirmed: usize,
    /// The number of commands after those that belong to the current round.
    in_round: usize,
    probes: BTreeMap<NodeName, Probe>,
    /// The time from which a round starts with all peers.
    full_round_due_ms: u64,
    /// The boot ID and write count at which the local replica had all entries of each peer.
    synced: BTreeMap<NodeName, (u64, u64)>,
}

impl<C> Default for ReadBarrier<C> {
    fn default() -> ReadBarrier<C> {
        ReadBarrier {
            commands: VecDeque::new(),
            confirmed: 0,
            in_round: 0,
            probes: BTreeMap::new(),
            full_round_due_ms: 0,
            synced: BTreeMap::new(),
        }
    }
}

impl<C> ReadBarrier<C> {
    pub(super) fn len(&self) -> usize {
        self.commands.len()
    }

    pub(super) fn push(&mut self, command: C) {
        self.commands.push_back(command);
    }

    /// Ends the round if `needed` peers have confirmed it, or all that can. Then starts the next if
    /// commands wait. `peers` are the other owners that are not down. Returns the requests to send.
    pub(super) fn advance(
        &mut self,
        now_ms: u64,
        (peers, needed): (&[NodeName], usize),
        mut fresh_id: impl FnMut() -> RequestId,
    ) -> Vec<(NodeName, RequestId)> {
        loop {
            if self.in_round == 0 {
                self.in_round = self.commands.len() - self.confirmed;
                if self.in_round == 0 {
                    return Vec::new();
                }
                self.begin_round(now_ms, (peers, needed), &mut fresh_id);
            }
            let confirmations = self.probes.values().filter(|it| **it == Probe::Confirmed);
            let is_open =
                |peer: &NodeName| matches!(self.probes.get(peer), None | Some(Probe::Open { .. }));
            if confirmations.count() < needed && peers.iter().any(is_open) {
                break;
            }
            self.confirmed += std::mem::take(&mut self.in_round);
        }
        let mut requests = Vec::new();
        for peer in peers {
            let new = || Probe::Open {
                id: fresh_id(),
                due_ms: 0,
            };
            if let Probe::Open { id, due_ms } = self.probes.entry(peer.clone()).or_insert_with(new)
                && now_ms >= *due_ms
            {
                *due_ms = now_ms + RESEND_MS;
                requests.push((peer.clone(), *id));
            }
        }
        requests
    }

    fn begin_round(
        &mut self,
        now_ms: u64,
        (peers, needed): (&[NodeName], usize),
        fresh_id: &mut impl FnMut() -> RequestId,
    ) {
        let previous = std::mem::take(&mut self.probes);
        let has_confirmed = |peer: &&NodeName| previous.get(*peer) == Some(&Probe::Confirmed);
        if now_ms >= self.full_round_due_ms || peers.iter().filter(has_confirmed).count() < needed {
            self.full_round_due_ms = now_ms + FULL_ROUND_MS;
            return;
        }
        for peer in peers.iter().filter(|peer| !has_confirmed(peer)) {
            let probe = Probe::Open {
                id: fresh_id(),
                due_ms: now_ms + HEDGE_MS,
            };
            self.probes.insert(peer.clone(), probe);
        }
    }

    /// Returns the peer that was asked with `id`, if its reply is awaited.
    pub(super) fn peer_of(&self, id: RequestId) -> Option<NodeName> {
        let is_it = |probe: &Probe| matches!(probe, Probe::Open { id: open, .. } if *open == id);
        let matching = self.probes.iter().find(|(_, probe)| is_it(probe));
        matching
            .filter(|_| self.in_round > 0)
            .map(|(peer, _)| peer.clone())
    }

    /// Handles a peer's write sequence. `local` are the local totals, if they are exact. Returns
    /// whether the peer has confirmed the round; if not, it may have writes that the local replica
    /// lacks.
    pub(super) fn sequence_reported(
        &mut self,
        peer: &NodeName,
        sequence: WriteSequence,
        local: Option<Totals>,
    ) -> bool {
        let position = (sequence.boot, sequence.writes);
        let is_equal = local
            .zip(sequence.totals)
            .is_some_and(|(local, theirs)| local.is_equal_copy(&theirs));
        let is_confirmed = is_equal || self.synced.get(peer) == Some(&position);
        if is_confirmed {
            self.synced.insert(peer.clone(), position);
            self.probes.insert(peer.clone(), Probe::Confirmed);
        }
        is_confirmed
    }

    /// Records that `peer` cannot report a write sequence.
    pub(super) fn unsupported(&mut self, peer: NodeName) {
        self.probes.insert(peer, Probe::Unsupported);
    }

    /// Records a complete exchange with `peer` that began after it had reported `sequence`. The
    /// peer is asked again at once, because another owner may still be executing commands.
    pub(super) fn exchanged(&mut self, peer: NodeName, sequence: WriteSequence) {
        if let Some(Probe::Open { due_ms, .. }) = self.probes.get_mut(&peer) {
            *due_ms = 0;
        }
        self.synced.insert(peer, (sequence.boot, sequence.writes));
    }

    /// Forgets which peers' entries the local replica has, because it may have lost some.
    pub(super) fn forget_peers(&mut self) {
        self.synced.clear();
    }

    /// Removes and returns the next command that may run.
    pub(super) fn pop_confirmed(&mut self) -> Option<C> {
        self.confirmed = self.confirmed.checked_sub(1)?;
        self.commands.pop_front()
    }

    /// Removes and returns the oldest unconfirmed command, if it satisfies `is_overdue`.
    pub(super) fn pop_unconfirmed_if(&mut self, is_overdue: impl Fn(&C) -> bool) -> Option<C> {
        self.commands
            .get(self.confirmed)
            .filter(|it| is_overdue(it))?;
        self.in_round = self.in_round.saturating_sub(1);
        self.commands.remove(self.confirmed)
    }

    /// Returns all commands.
    pub(super) fn into_commands(self) -> VecDeque<C> {
        self.commands
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sequence(writes: u64, hash: u64) -> WriteSequence {
        let totals = Some(Totals {
            hash,
            ..Totals::default()
        });
        WriteSequence {
            boot: 1,
            writes,
            totals,
        }
    }

    /// Advances with the peers `b` and `c`, of which one must confirm. Returns those to ask.
    fn advance(barrier: &mut ReadBarrier<u32>, now_ms: u64) -> String {
        let peers = ["b", "c"].map(NodeName::from);
        let requests = barrier.advance(now_ms, (&peers, 1), || RequestId(now_ms));
        requests.iter().map(|(peer, _)| peer.as_str()).collect()
    }

    #[test]
    fn command_that_arrives_during_a_round_waits_for_the_next() {
        let (mut barrier, local) = (ReadBarrier::default(), sequence(0, 7).totals);
        barrier.push(1);
        assert_eq!(advance(&mut barrier, 1), "bc");
        barrier.push(2);
        assert_eq!(advance(&mut barrier, 2), "");
        assert!(barrier.sequence_reported(&"b".into(), sequence(0, 7), local));
        assert_eq!(advance(&mut barrier, 3), "b", "the peer that was fastest");
        assert_eq!(
            [barrier.pop_confirmed(), barrier.pop_confirmed()],
            [Some(1), None]
        );
        assert_eq!(
            barrier.peer_of(RequestId(1)),
            None,
            "a reply to the first round"
        );
        assert_eq!(advance(&mut barrier, 3 + HEDGE_MS), "c");
        assert_eq!(advance(&mut barrier, 3 + HEDGE_MS + RESEND_MS), "bc");
    }

    #[test]
    fn different_replica_confirms_only_while_no_other_owner_writes() {
        let (mut barrier, local, b) = (ReadBarrier::default(), sequence(0, 7).totals, "b".into());
        barrier.push(1);
        advance(&mut barrier, 1);
        assert!(!barrier.sequence_reported(&b, sequence(5, 8), local));
        barrier.exchanged(b.clone(), sequence(5, 8));
        assert_eq!(advance(&mut barrier, 2), "b");
        assert!(!barrier.sequence_reported(&b, sequence(6, 9), local));
        assert!(!barrier.sequence_reported(
            &b,
            WriteSequence {
                boot: 2,
                ..sequence(5, 9)
            },
            local
        ));
        assert!(barrier.sequence_reported(&b, sequence(5, 9), local));
    }

    #[test]
    fn older_peers_do_not_block_commands() {
        let mut barrier = ReadBarrier::default();
        barrier.push(1);
        advance(&mut barrier, 1);
        barrier.unsupported("b".into());
        advance(&mut barrier, 2);
        assert_eq!(barrier.pop_confirmed(), None, "c may still confirm");
        barrier.unsupported("c".into());
        advance(&mut barrier, 3);
        assert_eq!(barrier.pop_confirmed(), Some(1));
    }
}
