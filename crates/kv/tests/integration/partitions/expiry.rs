//! Tests that a key which a client has seen expire does not return with a longer TTL.

use std::sync::Arc;

use rkv_kv::collections::KeyType;
use rkv_kv::{Done, Keyspace, NodeCore};

use super::*;

/// The one-way delay between the distant node and the owners.
const HOP_MS: u64 = 50;
const DISTANT: usize = 3;
const LONG_TTL_MS: u64 = 60_000;

/// The properties of a keyspace, and a function that creates the key in it.
type KeyKind = (&'static [(&'static str, &'static str)], fn(&mut Cluster));

const KINDS: [KeyKind; 4] = [
    (&[], |cluster| cluster.set(0, "v", None)),
    (&[], |cluster| {
        cluster.change(0, Collection::Hash, "f", true)
    }),
    (COUNTERS, |cluster| assert_eq!(cluster.add(0, 1), 1)),
    (SIBLINGS, |cluster| cluster.set(0, "v", None)),
];

/// Starts a cluster whose key has the returned expiry time.
fn cluster_with_key((properties, create): KeyKind, ttl_ms: u64) -> (Cluster, u64) {
    let mut cluster = Cluster::start(properties);
    cluster.gossip_current_versions();
    create(&mut cluster);
    let at_ms = cluster.wall_ms() + ttl_ms;
    assert_eq!(cluster.run(0, expire(Some(at_ms))), Ok(true));
    (cluster, at_ms)
}

/// Returns a request for EXPIRE or PERSIST, which reports whether it has written.
fn expire(
    at_ms: Option<u64>,
) -> impl FnOnce(&Arc<NodeCore>, &Keyspace, Done<Result<bool, KvError>>) {
    move |core, space, done| {
        let done = Box::new(|outcome: Result<rkv_kv::ExpiryOutcome, KvError>| {
            done(outcome.map(|outcome| outcome.put.is_some()));
        });
        (core.expiry()).change(space, KEY, ending_of(at_ms), &PutOptions::default(), done);
    }
}

fn exists(core: &Arc<NodeCore>, space: &Keyspace, done: Done<Result<bool, KvError>>) {
    let done = Box::new(|read: Result<rkv_kv::collections::KeyRead, KvError>| {
        done(read.map(|read| read.what != KeyType::Nothing));
    });
    (core.collection_reader()).read(space, KEY, ElementSelection::Any, done);
}

impl Cluster {
    /// Delays each message of the requests in flight by one hop. Returns whether the key exists for
    /// a client of an owner after each hop.
    fn observe_hops(&mut self, hops: usize) -> Vec<bool> {
        let hop = |cluster: &mut Cluster| {
            cluster.advance(HOP_MS);
            let exists = cluster.run(0, exists).unwrap();
            cluster.node(DISTANT).tick();
            exists
        };
        (0..hops).map(|_| self.overtake(hop)).collect()
    }
}

#[test]
fn distant_extension_does_not_revive_a_key() {
    for kind in KINDS {
        for (ttl_ms, must_extend) in [(125, false), (225, false), (325, false), (600, true)] {
            let (mut cluster, at_ms) = cluster_with_key(kind, ttl_ms);
            let result = cluster.submit(DISTANT, expire(Some(at_ms + LONG_TTL_MS)));
            let seen = cluster.observe_hops(16);
            assert!(seen.is_sorted_by(|a, b| a >= b), "{ttl_ms} ms: {seen:?}");
            let is_extended = cluster.finish(&result).unwrap();
            assert_eq!(seen.last(), Some(&is_extended), "{ttl_ms} ms");
            assert!(is_extended || !must_extend, "{ttl_ms} ms");
        }
    }
}

#[test]
fn extension_that_reaches_its_quorum_too_late_is_not_acknowledged() {
    let (mut cluster, _) = cluster_with_key(KINDS[0], 500);
    let result = cluster.submit(DISTANT, expire(None));
    // The requests of the read, and then its replies.
    for _ in 0..2 {
        cluster.overtake(|_| ());
    }
    cluster.advance(500);
    let result = cluster.finish(&result);
    assert!(result.is_err_and(|error| error.was_maybe_applied()));
}

#[test]
fn new_sibling_does_not_expire_with_the_ttl_that_it_replaces() {
    for ttl_ms in [175, 275, 375, 475] {
        let (mut cluster, _) = cluster_with_key(KINDS[3], ttl_ms);
        let write = Write::Value {
            body: "new".into(),
            at_ms: None,
        };
        let result = cluster.submit(DISTANT, |core, space, done| {
            (core.keys()).put(space, KEY, write, &PutOptions::default(), done);
        });
        let hop = |cluster: &mut Cluster| {
            cluster.advance(HOP_MS);
            let is_new = cluster.get(0).as_deref() == Some("new");
            cluster.node(DISTANT).tick();
            is_new
        };
        let seen = Vec::from_iter((0..24).map(|_| cluster.overtake(hop)));
        assert!(seen.is_sorted(), "{ttl_ms} ms: {seen:?}");
        cluster.finish(&result).unwrap();
    }
}

#[test]
fn slow_read_does_not_miss_an_extension() {
    type Read = fn(&Arc<NodeCore>, &Keyspace, Done<Result<bool, KvError>>);
    let get: Read = |core, space, done| {
        let node = core.clone();
        let done = Box::new(move |got: Result<rkv_quorum::GetOutcome, KvError>| {
            done(got.map(|got| {
                got.object
                    .is_some_and(|it| it.version().is_live(node.wall_ms()))
            }));
        });
        core.keys().get(space, KEY, &GetOptions::default(), done);
    };
    let get_field: Read = |core, space, done| {
        let done = Box::new(|read: Result<rkv_kv::collections::KeyRead, KvError>| {
            done(read.map(|read| !read.parts.is_empty()));
        });
        let names = (Collection::Hash, vec!["f".into()]);
        core.collection_reader().read_named(space, KEY, names, done);
    };
    let [string, hash, counter, _] = KINDS;
    for (kind, read) in [
        (string, get),
        (counter, get),
        (hash, get_field),
        (hash, exists),
    ] {
        // With an owner down, a get has a state machine instead of a batch.
        for down in [&[][..], &[2]] {
            let (mut cluster, _) = cluster_with_key(kind, 200);
            cluster.isolate(down);
            let result = cluster.submit(DISTANT, read);
            cluster.overtake(|_| ());
            cluster.overtake(|cluster| {
                assert_eq!(cluster.run(0, expire(None)), Ok(true));
                cluster.advance(200);
            });
            assert_eq!(cluster.finish(&result), Ok(true), "{:?}, {down:?}", kind.0);
        }
    }
}
