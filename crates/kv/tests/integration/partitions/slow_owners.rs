//! Tests reads while an owner hangs or is far away, in virtual time.

use std::sync::Arc;

use rkv_kv::{Done, Keyspace, NodeCore};
use rkv_ring::Slot;

use super::*;

type Read = fn(&Arc<NodeCore>, &Keyspace, Done<Result<(), KvError>>);

fn discarding<T: 'static>(done: Done<Result<(), KvError>>) -> Done<Result<T, KvError>> {
    Box::new(move |result| done(result.map(drop)))
}

const GET: Read = |core, space, done| {
    core.keys()
        .get(space, KEY, &GetOptions::default(), discarding(done));
};
const ELEMENTS: Read = |core, space, done| {
    let reader = core.collection_reader();
    reader.read(space, KEY, ElementSelection::All, discarding(done));
};
const READS: [(&str, Read); 6] = [
    ("elements", ELEMENTS),
    ("get", GET),
    ("scan", |core, space, done| {
        core.scanner().scan(space, 0, 10, discarding(done));
    }),
    ("slot", |core, space, done| {
        core.scanner()
            .keys_in_slot(space, Slot::of(KEY), 1, discarding(done));
    }),
    ("count", |core, space, done| {
        core.key_counter().count(space, discarding(done));
    }),
    ("random key", |core, space, done| {
        core.scanner().random_key(space, discarding(done));
    }),
];

fn cluster_with_a_set() -> Cluster {
    let mut cluster = Cluster::start(&[("collections", "true")]);
    cluster.change(0, Collection::Set, "member", true);
    cluster
}

/// Starts eight concurrent reads, and returns whether all of them succeed within `ms`.
fn complete_within(cluster: &mut Cluster, node: usize, read: Read, ms: u64) -> bool {
    let results = [(); 8].map(|()| cluster.submit(node, read));
    cluster.deliver();
    cluster.pass(ms);
    results.iter().all(|it| matches!(it.try_recv(), Ok(Ok(()))))
}

#[test]
fn reads_complete_while_an_unsuspected_owner_hangs() {
    for (name, read) in READS {
        let mut cluster = cluster_with_a_set();
        cluster.stall(&[0]);
        for node in [1, 3] {
            assert!(complete_within(&mut cluster, node, read, 200), "{name}");
        }
    }
}

#[test]
fn hanging_owner_delays_only_the_first_reads() {
    for first in [GET, ELEMENTS] {
        let mut cluster = cluster_with_a_set();
        cluster.stall(&[0]);
        assert!(complete_within(&mut cluster, 1, first, 50));
        for (name, read) in READS {
            assert!(complete_within(&mut cluster, 1, read, 0), "{name}");
        }
    }
}

/// Returns a cluster that knows its first node to be slow, and in which that node now stalls.
fn cluster_with_a_slow_owner() -> Cluster {
    let mut cluster = cluster_with_a_set();
    for _ in 0..40 {
        cluster.stall(&[0]);
        cluster.pass(50);
        cluster.advance(30);
        cluster.stall(&[]);
        cluster.deliver();
    }
    cluster.stall(&[0]);
    cluster
}

#[test]
fn no_read_waits_for_an_owner_whose_probes_take_longer() {
    let mut cluster = cluster_with_a_slow_owner();
    for (name, read) in READS {
        for node in [1, 3] {
            assert!(complete_within(&mut cluster, node, read, 0), "{name}");
        }
    }
}

#[test]
fn uniformly_slow_owners_get_few_additional_requests() {
    const ROUNDS: u64 = 20;
    for read in [GET, ELEMENTS] {
        let mut cluster = cluster_with_a_set();
        for _ in 0..ROUNDS {
            cluster.stall(&[1, 2]);
            let results = [(); 10].map(|()| cluster.submit(0, read));
            cluster.pass(100);
            cluster.stall(&[]);
            cluster.deliver();
            assert!(results.iter().all(|it| matches!(it.try_recv(), Ok(Ok(())))));
        }
        let hedged = cluster.node(0).coordinator().counters().read().hedged_gets;
        assert!((1..=ROUNDS).contains(&hedged), "{hedged} reads hedged");
    }
}

#[test]
fn keyspace_with_one_replica_is_listed_only_by_its_owner() {
    let mut cluster = Cluster::start(&[("n", "1")]);
    cluster.set(1, "1", None);
    cluster.stall(&[0]);
    let count = cluster.submit(1, |core, space, done| core.key_counter().count(space, done));
    let listed = cluster.submit(1, |core, space, done| {
        core.scanner().keys_in_slot(space, Slot::of(KEY), 0, done);
    });
    cluster.pass(300);
    cluster.stall(&[]);
    cluster.deliver();
    assert_eq!(count.try_recv().unwrap().unwrap(), 1);
    assert_eq!(listed.try_recv().unwrap().unwrap().0, 1);
}

#[test]
fn read_by_name_takes_no_more_messages_after_removals() {
    let mut cluster = cluster_with_a_set();
    let messages = |cluster: &Cluster, name: &'static str| {
        let names = (Collection::Set, vec![Bytes::from(name)]);
        let _read = cluster.submit(0, |core, space, done| {
            core.collection_reader().read_named(space, KEY, names, done);
        });
        std::iter::from_fn(|| cluster.deliver_one().then_some(())).count()
    };
    let of_a_hit = messages(&cluster, "member");
    cluster.change(0, Collection::Set, "member", false);
    assert_eq!(messages(&cluster, "other"), of_a_hit);
}

#[test]
fn each_page_of_tombstones_has_its_own_timeout() {
    let mut cluster = cluster_with_a_set();
    // Long names fill the pages.
    for number in 0..400 {
        let name = format!("{number:8000}").leak();
        cluster.change(0, Collection::Set, name, false);
    }
    let read = cluster.submit(0, ELEMENTS);
    let began_ms = cluster.wall_ms();
    while cluster.deliver_one() {
        cluster.advance(1_500);
    }
    assert_eq!(read.try_recv(), Ok(Ok(())));
    assert!(cluster.wall_ms() > began_ms + 10_000);
}
