//! The three kinds of quorum on five nodes that are partitioned two against three.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use rkv_ring::keyspace::Quorum;
use rkv_ring::{ClusterId, Epoch, NodeName, Partition, Preflist, ReplicaPosition, RingId};

use crate::{Clock, Defaults, Get, GetOptions, GetPolicy, Object, PolicyError, Put, WriteOp};
use crate::{PutOptions, PutPolicy, Timestamp, get, put};

/// The first three own the key, and the others are its fallbacks.
const NODES: [&str; 5] = ["a", "b", "c", "d", "e"];
const STAMP: Timestamp = Timestamp {
    time: 100,
    boot: 9,
    seq: 0,
};

type Side = Vec<&'static str>;

fn strict() -> Defaults {
    Defaults {
        quorum: Quorum::Strict,
        ..Defaults::default()
    }
}

fn sloppy() -> Defaults {
    Defaults {
        quorum: Quorum::Sloppy,
        ..Defaults::default()
    }
}

/// Returns every way to split the nodes into two and three, in both orders.
fn splits() -> impl Iterator<Item = (Side, Side)> {
    let masks = (0u8..32).filter(|mask| matches!(mask.count_ones(), 2 | 3));
    let side = |mask: u8| {
        let nodes = NODES.into_iter().enumerate();
        let chosen = nodes.filter(|(index, _)| mask >> index & 1 == 1);
        chosen.map(|(_, node)| node).collect()
    };
    masks.map(move |mask| (side(mask), side(!mask)))
}

fn preflist(side: &Side) -> Arc<Preflist> {
    let place = |(replica, node): (u8, &&str)| ReplicaPosition {
        replica,
        node: (*node).into(),
        up: side.contains(node),
    };
    let fallbacks = NODES[3..].iter().filter(|node| side.contains(node));
    Arc::new(Preflist {
        partition: Partition(0),
        ring: RingId {
            cluster: ClusterId(1),
            lineage: 0,
            epoch: Epoch(1),
        },
        places: (0..).zip(&NODES[..3]).map(place).collect(),
        fallbacks: fallbacks.map(|node| (*node).into()).collect(),
    })
}

#[derive(Default)]
struct Written {
    is_acknowledged: bool,
    stored_on: BTreeSet<NodeName>,
    hinted_for: BTreeSet<NodeName>,
}

fn write(side: &Side, defaults: &Defaults) -> Written {
    let policy = PutPolicy::new(&PutOptions::default(), defaults, 3).unwrap();
    let mut put = Put::new(
        policy,
        &preflist(side),
        WriteOp::Tombstone,
        STAMP,
        side[0].into(),
    );
    let (clock, mut written) = (Clock::new(9, 500), Written::default());
    let mut events = VecDeque::from([put::Event::Begin]);
    while let Some(event) = events.pop_front() {
        let mut effects = put::Effects::new();
        let outcome = put.step(0, event, &clock, &mut effects);
        written.is_acknowledged |= outcome.is_some_and(|outcome| outcome.is_ok());
        for effect in effects {
            if let put::Effect::Send {
                to, ask, hint_for, ..
            } = effect
            {
                written.stored_on.insert(to.clone());
                written.hinted_for.extend(hint_for);
                let answer = put::Answer::Stored;
                events.push_back(put::Event::Answer {
                    node: to,
                    ask,
                    answer,
                });
            }
        }
    }
    written
}

/// Returns whether a read succeeds and misses the write. All other nodes hold an older version.
fn is_stale(side: &Side, defaults: &Defaults, written: &Written) -> bool {
    let old = Object::value(Timestamp { time: 1, ..STAMP }, Bytes::from_static(b"old"));
    let new = Object::value(STAMP, Bytes::from_static(b"new"));
    let policy = GetPolicy::new(&GetOptions::default(), defaults, 3).unwrap();
    let mut get = Get::new(policy, &preflist(side));
    let mut events = VecDeque::from([get::Event::Begin]);
    while let Some(event) = events.pop_front() {
        let mut effects = get::Effects::new();
        if let Some(outcome) = get.step(0, event, &mut effects) {
            return outcome.is_ok_and(|got| got.object != Some(new));
        }
        for effect in effects {
            if let get::Effect::Send { to, ask, .. } = effect {
                let held = if written.stored_on.contains(&to) {
                    &new
                } else {
                    &old
                };
                let answer = get::Answer::Found(held.clone());
                events.push_back(get::Event::Answer {
                    node: to,
                    ask,
                    answer,
                });
            }
        }
    }
    panic!("the read through {side:?} did not complete");
}

fn stale_reads(defaults: &Defaults) -> usize {
    let reads_stale = |(writers, readers): &(Side, Side)| {
        let written = write(writers, defaults);
        written.is_acknowledged && is_stale(readers, defaults, &written)
    };
    splits().filter(reads_stale).count()
}

#[test]
fn only_sloppy_quorums_return_stale_values_across_a_partition() {
    assert_eq!(stale_reads(&Defaults::default()), 0);
    assert!(stale_reads(&sloppy()) > 0);
    let owners_write = Defaults { pw: 2, ..sloppy() };
    assert!(stale_reads(&owners_write) > 0);
    assert_eq!(stale_reads(&strict()), 0);
}

#[test]
fn default_write_needs_two_owners_and_leaves_a_hint_for_the_third() {
    for (side, _) in splits() {
        let absent = NODES[..3].iter().filter(|node| !side.contains(node));
        let absent: BTreeSet<NodeName> = absent.map(|node| (*node).into()).collect();
        let written = write(&side, &Defaults::default());
        assert_eq!(written.is_acknowledged, absent.len() <= 1, "{side:?}");
        match written.is_acknowledged {
            true => assert_eq!(written.hinted_for, absent, "{side:?}"),
            false => assert!(written.stored_on.is_empty(), "{side:?}"),
        }
    }
}

#[test]
fn write_with_a_lower_w_needs_only_that_many_owners() {
    let defaults = Defaults {
        w: Some(1),
        ..Defaults::default()
    };
    for (side, _) in splits() {
        let has_owner = NODES[..3].iter().any(|owner| side.contains(owner));
        assert_eq!(
            write(&side, &defaults).is_acknowledged,
            has_owner,
            "{side:?}"
        );
    }
}

#[test]
fn request_cannot_weaken_a_strict_quorum() {
    let put = |n, w, pw| {
        let timeout_ms = None;
        let policy = PutPolicy::new(
            &PutOptions {
                n,
                w,
                pw,
                timeout_ms,
            },
            &strict(),
            3,
        );
        policy.map(|policy| (policy.n, policy.w, policy.pw))
    };
    assert_eq!(put(Some(3), Some(1), Some(0)), Ok((3, 2, 2)));
    assert_eq!(put(None, Some(3), Some(3)), Ok((3, 3, 3)));
    let narrowed = PolicyError::StrictReplicas { asked: 1, n: 3 };
    assert_eq!(put(Some(1), None, None), Err(narrowed));
    let weak = GetOptions {
        r: Some(1),
        pr: Some(0),
        ..GetOptions::default()
    };
    let policy = GetPolicy::new(&weak, &strict(), 5).unwrap();
    assert_eq!((policy.r, policy.pr), (3, 3));
}
