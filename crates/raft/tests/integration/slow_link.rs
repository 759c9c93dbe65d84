//! Replication over a link with limited bandwidth and one FIFO connection per traffic class.

use std::collections::VecDeque;

use rkv_raft::{Message, Options, ReplicaId, TrafficClass};

use crate::cluster::{Cluster, Envelope, Link, id};

/// 10 Mbit/s.
const BYTES_PER_MS: usize = 1_250;
const HEADER_BYTES: usize = 200;
const MB: usize = 1_000_000;

/// A network in which only the link from `leader` to `slow` has limited bandwidth.
#[derive(Default)]
struct SlowLink {
    is_up: [bool; 3],
    leader: usize,
    slow: usize,
    bytes_per_ms: usize,
    /// Messages in transit to `slow` with their remaining bytes, by connection.
    connections: [VecDeque<(Envelope, usize)>; 2],
    /// The bytes that each connection may still transmit in this millisecond.
    budgets: [usize; 2],
    /// Entry bytes that were sent to `slow`.
    sent_bytes: usize,
    /// When `slow` last received a message, and the longest time between two.
    received_at: u64,
    longest_silence_ms: u64,
    /// Whether `slow` replies as releases without loss probes do.
    is_released_follower: bool,
}

impl Link for SlowLink {
    fn send(&mut self, _: u64, mut envelope: Envelope) -> Option<Envelope> {
        let index = |id: &ReplicaId| id.number as usize - 1;
        let (from, to) = (index(&envelope.from), index(&envelope.to));
        if !self.is_up[from] || !self.is_up[to] {
            return None;
        }
        if (from, to) == (self.leader, self.slow) {
            let bytes = envelope.message.body_bytes();
            self.sent_bytes += bytes;
            let connection = usize::from(envelope.message.class() == TrafficClass::Bulk);
            self.connections[connection].push_back((envelope, bytes + HEADER_BYTES));
            return None;
        }
        if let Message::Appended { failed_probe, .. } = &mut envelope.message {
            failed_probe.take_if(|_| self.is_released_follower);
        }
        Some(envelope)
    }

    /// Busy connections share the bandwidth equally.
    fn tick(&mut self) {
        let busy = self.connections.iter().filter(|it| !it.is_empty()).count();
        self.budgets = [self.bytes_per_ms / busy.max(1); 2];
    }

    fn next_arrival(&mut self, now: u64) -> Option<Envelope> {
        for (connection, budget) in self.connections.iter_mut().zip(&mut self.budgets) {
            let Some((_, left)) = connection.front_mut() else {
                continue;
            };
            let transmitted = (*left).min(*budget);
            *left -= transmitted;
            *budget -= transmitted;
            if *left == 0 {
                self.longest_silence_ms = self.longest_silence_ms.max(now - self.received_at);
                self.received_at = now;
                return connection.pop_front().map(|(envelope, _)| envelope);
            }
        }
        None
    }
}

impl Cluster<SlowLink> {
    fn with_slow_link() -> Self {
        let link = SlowLink {
            is_up: [true; 3],
            slow: 1,
            bytes_per_ms: BYTES_PER_MS,
            ..SlowLink::default()
        };
        Cluster::over(link, Options::default(), 100)
    }

    /// Returns the milliseconds until all proposals are committed.
    fn run_until_committed(&mut self) -> u64 {
        let start = self.now;
        while self.completed.len() < self.proposed {
            assert!(self.now < start + 120_000, "proposals are not committed");
            self.run_for(1);
        }
        self.now - start
    }

    fn propose_bytes(&mut self, at: usize, bytes: usize) {
        self.propose(&id(at), self.proposed as u64 + 1, &vec![0; bytes]);
    }

    /// Commits entries without `slow`, then brings it back and stops the other follower.
    fn fall_behind(&mut self, entries: usize, bytes: usize) {
        let SlowLink { leader, slow, .. } = self.link;
        self.link.is_up[slow] = false;
        self.run_for(1_500);
        (0..entries).for_each(|_| self.propose_bytes(leader, bytes));
        self.run_until_committed();
        self.link.is_up = [0, 1, 2].map(|at| at == leader || at == slow);
        self.link.received_at = self.now;
        self.link.longest_silence_ms = 0;
        self.propose_bytes(leader, 10);
    }

    /// Asserts that `bytes` are sent once, at the speed of the link, and without delaying
    /// heartbeats.
    fn assert_sent_once(&mut self, bytes: usize) {
        let ms = self.run_until_committed();
        let report = format!("{} bytes in {ms} ms", self.link.sent_bytes);
        assert!(self.link.sent_bytes < bytes + bytes / 50, "{report}");
        assert!(
            ms < (bytes / self.link.bytes_per_ms) as u64 * 21 / 20 + 500,
            "{report}"
        );
        let silence = self.link.longest_silence_ms;
        assert!(silence < 300, "no heartbeat for {silence} ms");
    }
}

#[test]
fn backlog_is_sent_once() {
    let mut cluster = Cluster::with_slow_link();
    cluster.fall_behind(60, 100_000);
    cluster.assert_sent_once(6 * MB);
}

#[test]
fn backlog_is_sent_once_at_one_megabit() {
    let mut cluster = Cluster::with_slow_link();
    cluster.link.bytes_per_ms = BYTES_PER_MS / 10;
    cluster.fall_behind(30, 100_000);
    cluster.assert_sent_once(3 * MB);
}

#[test]
fn backlog_is_sent_once_to_a_follower_without_loss_probes() {
    let mut cluster = Cluster::with_slow_link();
    cluster.link.is_released_follower = true;
    cluster.run_for(500);
    cluster.fall_behind(60, 100_000);
    cluster.assert_sent_once(6 * MB);
}

#[test]
fn entry_larger_than_the_window_is_sent_once() {
    let mut cluster = Cluster::with_slow_link();
    cluster.fall_behind(1, 8 * MB);
    cluster.assert_sent_once(8 * MB);
}

#[test]
fn small_entries_do_not_overtake_large_ones() {
    let mut cluster = Cluster::with_slow_link();
    cluster.link.is_up[2] = false;
    for bytes in [10, MB, 10, 100_000, MB, 10] {
        cluster.propose_bytes(0, bytes);
    }
    cluster.assert_sent_once(2 * MB + 100_000);
}

#[test]
fn follower_with_a_divergent_log_receives_each_entry_once() {
    let mut cluster = Cluster::with_slow_link();
    cluster.link.is_up[0] = false;
    cluster.propose_bytes(0, 10);
    cluster.proposed = 0;
    cluster.run_for(3_000);
    cluster.link.leader = (1..3)
        .find(|at| cluster.group(*at).status().is_leader)
        .unwrap();
    cluster.link.slow = 0;
    cluster.fall_behind(2, 2 * MB);
    cluster.assert_sent_once(4 * MB);
}

#[test]
fn entries_lost_with_a_connection_are_sent_again() {
    for (is_released_follower, within_ms) in [(false, 2_500), (true, 7_000)] {
        let mut cluster = Cluster::with_slow_link();
        cluster.link.is_released_follower = is_released_follower;
        cluster.run_for(500);
        cluster.link.is_up[2] = false;
        cluster.propose_bytes(0, MB);
        cluster.propose_bytes(0, MB);
        cluster.run_for(600);
        cluster.link.connections = Default::default();
        let ms = cluster.run_until_committed();
        assert!(ms < within_ms, "{ms} ms");
        assert!(
            cluster.link.sent_bytes < 4 * MB + 1_000,
            "{}",
            cluster.link.sent_bytes
        );
    }
}

#[test]
fn backlog_is_applied_within_the_budget_and_no_follower_runs_ahead() {
    let mut cluster = Cluster::with_slow_link();
    let applied = cluster.group(0).status().commit;
    cluster.group(0).set_apply_budget(0);
    (0..10).for_each(|_| cluster.propose_bytes(0, 100_000));
    cluster.run_for(5_000);
    assert!(cluster.group(0).status().is_leader && cluster.group(0).has_backlog());
    assert_eq!(cluster.completed.len(), 0);
    assert_eq!(cluster.group(2).status().commit, applied);

    cluster.group(0).set_apply_budget(250_000);
    cluster.run_for(1_000);
    assert_eq!(cluster.completed.len(), 3);
    assert_eq!(cluster.group(2).status().commit, applied + 3);
}

#[test]
fn follower_that_does_not_apply_stops_accepting_entries() {
    let mut cluster = Cluster::with_slow_link();
    cluster.link.bytes_per_ms = usize::MAX;
    cluster.group(2).set_apply_budget(0);
    for _ in 0..12 {
        cluster.propose_bytes(0, 8 * MB);
        cluster.run_until_committed();
    }
    let last = cluster.group(0).last();
    assert!(cluster.group(2).last() < last);
    cluster.group(2).set_apply_budget(usize::MAX);
    cluster.run_for(2_000);
    assert_eq!(cluster.group(2).status().commit, last);
}
