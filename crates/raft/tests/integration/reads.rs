//! The latency and safety of reads over links with a fixed delay.

use std::collections::VecDeque;

use rkv_raft::{Event, Members, Options, PersistentState, Position, ReplicaId, SnapshotMeta, Vote};

use crate::cluster::{Cluster, Envelope, Link, id};

const LEASE_MS: u64 = 400;

/// A link that delays every message equally.
#[derive(Default)]
struct Delayed {
    one_way_ms: u64,
    /// A replica that neither sends nor receives.
    isolated: Option<ReplicaId>,
    /// The messages with their arrival times.
    in_transit: VecDeque<(u64, Envelope)>,
    /// The number of messages sent.
    messages: u64,
}

impl Link for Delayed {
    fn send(&mut self, now: u64, envelope: Envelope) -> Option<Envelope> {
        self.messages += 1;
        let isolated = self.isolated.as_ref();
        if isolated.is_none_or(|it| *it != envelope.from && *it != envelope.to) {
            self.in_transit.push_back((now + self.one_way_ms, envelope));
        }
        None
    }

    fn next_arrival(&mut self, now: u64) -> Option<Envelope> {
        self.in_transit.front().filter(|(at, _)| *at <= now)?;
        self.in_transit.pop_front().map(|(_, envelope)| envelope)
    }
}

fn options(lease_ms: u64) -> Options {
    Options {
        lease_ms,
        ..Options::default()
    }
}

impl Cluster<Delayed> {
    fn delayed(one_way_ms: u64, lease_ms: u64) -> Self {
        let link = Delayed {
            one_way_ms,
            ..Delayed::default()
        };
        Cluster::over(link, options(lease_ms), 200)
    }

    /// Reads from the first replica once per millisecond, and returns the latencies of the reads
    /// served meanwhile.
    fn read_for(&mut self, ms: u64) -> Vec<u64> {
        self.read_latencies.clear();
        for _ in 0..ms {
            self.read(&id(0));
            self.run_for(1);
        }
        self.read_latencies.clone()
    }

    /// Replaces the third replica with one that has lost its memory and grants no leases.
    fn restart_third(&mut self) {
        let (term, index) = (2, self.group(2).last());
        let saved = PersistentState {
            vote: Vote { term, candidate: 1 },
            base: SnapshotMeta {
                at: Position { term, index },
                time_ms: 0,
                members: Members::of([0, 1, 2].map(id)),
                forks: Vec::new(),
            },
            entries: Vec::new(),
            applied: index,
        };
        self.options = options(0);
        self.open(&id(2), saved);
    }
}

#[test]
fn reads_over_a_slow_link_take_one_round_trip() {
    let mut cluster = Cluster::delayed(10, 0);
    cluster.read_for(100);
    let latencies = cluster.read_for(500);
    assert_eq!(latencies.len(), 500);
    assert!(latencies.iter().all(|ms| (20..=21).contains(ms)));
}

#[test]
fn reads_over_a_fast_link_share_a_round() {
    let mut cluster = Cluster::delayed(0, 0);
    cluster.read_for(10);
    cluster.link.messages = 0;
    for _ in 0..100 {
        cluster.read(&id(0));
    }
    cluster.run_for(1);
    assert_eq!(cluster.read_latencies.len(), 110);
    assert_eq!(cluster.link.messages, 8, "two rounds with two followers");
}

#[test]
fn lease_is_renewed_before_it_expires() {
    let mut cluster = Cluster::delayed(10, LEASE_MS);
    cluster.read_for(100);
    cluster.link.messages = 0;
    assert_eq!(cluster.read_for(2_000), [0; 2_000]);
    assert!(
        cluster.link.messages < 100,
        "{} messages",
        cluster.link.messages
    );
}

#[test]
fn disabling_leases_revokes_the_current_one() {
    let mut cluster = Cluster::delayed(10, LEASE_MS);
    cluster.read_for(100);
    let now = cluster.now;
    cluster.group(0).set_options(now, options(0));
    assert_eq!(cluster.read_for(100).iter().min(), Some(&20));
}

#[test]
fn new_leader_waits_for_a_lease_that_only_a_restarted_voter_granted() {
    let mut cluster = Cluster::delayed(1, LEASE_MS);
    cluster.link.isolated = Some(id(1));
    cluster.read_for(600);
    cluster.link.isolated = Some(id(0));
    cluster.restart_third();
    cluster.step(&id(1), Event::Campaign);
    assert!(!cluster.read_for(450).is_empty());
    assert!(cluster.group(1).status().is_leader);
    assert_eq!(cluster.leaders.last(), Some(&id(0)));
    assert!(cluster.read_for(60).is_empty());
    assert_eq!(cluster.leaders.last(), Some(&id(1)));
}

#[test]
fn transfer_waits_only_if_leases_are_enabled() {
    for (lease_ms, expected_ms) in [(0, 1..10), (LEASE_MS, 400..510)] {
        let mut cluster = Cluster::delayed(1, lease_ms);
        cluster.read_for(10);
        let (to, start) = (id(1), cluster.now);
        cluster.step(&id(0), Event::Transfer { to });
        while cluster.leaders.last() == Some(&id(0)) && cluster.now < start + 1_000 {
            cluster.run_for(1);
        }
        assert!(expected_ms.contains(&(cluster.now - start)), "{lease_ms}");
    }
}
