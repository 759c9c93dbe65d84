//! Tests counters, siblings and hashes on both sides of a network partition, with sloppy quorums.

mod cluster;
mod contention;
mod counter_size;
mod expiry;
mod large_siblings;
mod listing;
mod minority;
mod overlap;
mod owner_quorums;
mod power_failure;
mod replica_results;
mod slow_owners;
mod suspicion;

use bytes::Bytes;
use rkv_kv::collections::{
    CausalContext, Change, ElementSelection, IncrementResult, Replaces, Sibling, Siblings,
    ending_of,
};
use rkv_kv::{KvError, Write};
use rkv_quorum::object::Collection;
use rkv_quorum::policy::{GetOptions, PutOptions};

use cluster::{Cluster, NODES};

const KEY: &[u8] = b"k";
const COUNTERS: &[(&str, &str)] = &[("counters", "true")];
const SIBLINGS: &[(&str, &str)] = &[("rule", "siblings")];
/// Sides without a majority of the owners. Each contains node 4, and none contains node 0.
const SIDES: [&[usize]; 4] = [&[2, 4], &[2, 3, 4], &[3, 4], &[3, 4, 5]];

fn text(bytes: &Bytes) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

impl Cluster {
    fn try_add(&mut self, node: usize, by: i64) -> Result<IncrementResult, KvError> {
        self.run(node, |core, space, done| {
            core.counters().add(space, KEY, by, done)
        })
    }

    fn add(&mut self, node: usize, by: i64) -> i64 {
        match self.try_add(node, by) {
            Ok(IncrementResult::Number(number)) => number,
            other => panic!("the increment on node {node} failed: {other:?}"),
        }
    }

    fn write(&mut self, node: usize, write: Write) {
        let options = PutOptions::default();
        self.run(node, |core, space, done| {
            core.keys().put(space, KEY, write, &options, done)
        })
        .unwrap();
    }

    fn set(&mut self, node: usize, value: &'static str, ttl_ms: Option<u64>) {
        let at_ms = ttl_ms.map(|ttl_ms| self.wall_ms() + ttl_ms);
        let body = Bytes::from(value);
        self.write(node, Write::Value { body, at_ms });
    }

    fn get(&mut self, node: usize) -> Option<String> {
        let options = GetOptions::default();
        let got = self.run(node, |core, space, done| {
            core.keys().get(space, KEY, &options, done)
        });
        got.unwrap().object?.read(self.wall_ms()).map(text)
    }

    #[track_caller]
    fn assert_heals_to(&mut self, value: &str) {
        self.heal();
        for node in 0..NODES {
            assert_eq!(self.get(node).as_deref(), Some(value), "node {node}");
        }
    }

    fn try_siblings(&mut self, node: usize) -> Result<Siblings, KvError> {
        let options = GetOptions::default();
        self.run(node, |core, space, done| {
            core.siblings().get(space, KEY, &options, done)
        })
    }

    /// Returns the siblings in alphabetical order.
    fn siblings(&mut self, node: usize) -> Vec<String> {
        let read = self.try_siblings(node).unwrap();
        let mut values: Vec<String> = read.values.iter().map(text).collect();
        values.sort();
        values
    }

    fn try_put(
        &mut self,
        node: usize,
        (value, ttl_ms): (&'static str, Option<u64>),
        context: CausalContext,
        w: Option<u32>,
    ) -> Result<CausalContext, KvError> {
        let sibling = Sibling {
            body: Some(Bytes::from(value)),
            over: Replaces::These(context),
            ends: ttl_ms.map(|ttl_ms| ending_of(Some(self.wall_ms() + ttl_ms))),
        };
        let options = PutOptions {
            w,
            ..PutOptions::default()
        };
        let put = self.run(node, |core, space, done| {
            core.siblings().put(space, KEY, sibling, &options, done);
        });
        put.map(|put| CausalContext(vec![put.stamp]))
    }

    /// Adds a sibling without replacing any.
    fn put(&mut self, node: usize, value: &'static str, ttl_ms: Option<u64>) -> CausalContext {
        self.try_put(node, (value, ttl_ms), CausalContext::default(), None)
            .unwrap()
    }

    /// Reads the siblings and replaces them.
    fn update(&mut self, node: usize, value: &'static str) {
        let context = self.try_siblings(node).unwrap().seen;
        self.try_put(node, (value, None), context, None).unwrap();
    }

    /// Adds or removes an element, as HSET and HDEL do.
    fn change(&mut self, node: usize, of: Collection, name: &'static str, is_present: bool) {
        let names = (of, vec![Bytes::from(name)]);
        let read = self.run(node, |core, space, done| {
            core.collection_writer().read(space, KEY, names, done)
        });
        let parts = vec![(Bytes::from(name), is_present.then(Bytes::new))];
        let (change, options) = ((Change { of, parts }, read.unwrap()), PutOptions::default());
        self.run(node, |core, space, done| {
            core.collection_writer()
                .apply(space, KEY, change, &options, done);
        })
        .unwrap();
    }

    /// Returns the names of the key's elements in alphabetical order.
    fn elements(&mut self, node: usize) -> Vec<Bytes> {
        let all = ElementSelection::All;
        let read = self.run(node, |core, space, done| {
            core.collection_reader().read(space, KEY, all, done)
        });
        let mut names: Vec<Bytes> = read.unwrap().parts.into_iter().map(|it| it.0).collect();
        names.sort();
        names
    }
}

#[test]
fn increments_on_both_sides_are_counted_once_across_restarts() {
    for side in SIDES {
        let mut cluster = Cluster::sloppy(COUNTERS);
        cluster.set(0, "1000", None);
        cluster.add(4, 100);
        let mut total = 1_100;
        for _ in 0..2 {
            let visible = if side.contains(&2) { total } else { 0 };
            cluster.partition_silently(side);
            for round in 1..=3 {
                assert_eq!(cluster.add(4, 1), visible + 3 * round - 2, "{side:?}");
                assert_eq!(cluster.add(side[0], 2), visible + 3 * round);
                assert_eq!(cluster.add(0, 10), total + 10 * round);
                if round == 2 {
                    side.iter().for_each(|node| cluster.restart(*node));
                }
            }
            assert_eq!(cluster.get(4), Some((visible + 9).to_string()));
            // These increments run before the hints are delivered.
            cluster.partition(&[]);
            cluster.add(4, 1);
            cluster.add(0, 1);
            total += 41;
            cluster.assert_heals_to(&total.to_string());
        }
    }
}

#[test]
fn counter_does_not_grow_with_increments_through_fallbacks() {
    let one_owner_down: &[usize] = &[0];
    for side in SIDES.into_iter().chain([one_owner_down]) {
        let mut cluster = Cluster::sloppy(COUNTERS);
        cluster.partition(side);
        for expected in 1..=20 {
            assert_eq!(cluster.add(4, 1), expected);
        }
        cluster.assert_heals_to("20");
        assert_eq!(cluster.elements(0).len(), 1, "{side:?}");
    }
}

#[test]
fn increment_survives_an_earlier_reset_that_its_side_missed() {
    type Reset = fn(&mut Cluster);
    let resets: [(Reset, &str); 3] = [
        (|cluster| cluster.write(0, Write::Delete), "1"),
        (|cluster| cluster.set(0, "50", None), "51"),
        (|cluster| cluster.flush(), "1"),
    ];
    for (side, is_upgraded) in [(&[2, 4], true), (&[3, 4], true), (&[2, 4], false)] {
        for (reset, expected) in resets {
            let mut cluster = Cluster::sloppy_with(COUNTERS, is_upgraded);
            cluster.add(4, 7);
            cluster.partition(side);
            reset(&mut cluster);
            cluster.add(4, 1);
            cluster.spread_ring();
            cluster.assert_heals_to(expected);
        }
    }
}

#[test]
fn increment_survives_an_earlier_expiry_that_its_side_missed() {
    let mut cluster = Cluster::sloppy(COUNTERS);
    cluster.set(0, "50", Some(100));
    // The owners drop the expired value in their next scan.
    cluster.pass(6_000);
    cluster.partition(&[3, 4]);
    cluster.add(4, 1);
    cluster.assert_heals_to("1");

    // A hint still has this value.
    cluster.partition(&[2, 4]);
    cluster.set(0, "50", Some(100));
    cluster.pass(3_000);
    cluster.add(4, 1);
    cluster.assert_heals_to("1");
}

#[test]
fn increment_in_a_second_partition_survives_a_delete_between_the_two() {
    let mut cluster = Cluster::sloppy(COUNTERS);
    cluster.partition(&[2, 4]);
    cluster.add(4, 7);
    cluster.heal();
    cluster.partition(&[2]);
    cluster.write(0, Write::Delete);
    cluster.partition(&[2, 4]);
    cluster.add(4, 1);
    cluster.assert_heals_to("1");
}

#[test]
fn set_and_delete_through_fallbacks_reset_a_counter() {
    for side in SIDES {
        let mut cluster = Cluster::sloppy(COUNTERS);
        cluster.add(0, 100);
        cluster.partition(side);
        cluster.add(4, 5);
        cluster.write(4, Write::Delete);
        assert_eq!((cluster.get(4), cluster.add(4, 1)), (None, 1));
        cluster.set(4, "20", None);
        assert_eq!(cluster.add(4, 1), 21);
        cluster.assert_heals_to("21");
    }
}

#[test]
fn deleted_sum_does_not_return_under_a_later_version() {
    let mut cluster = Cluster::sloppy(COUNTERS);
    cluster.add(0, 100);
    cluster.partition(&[2, 3]);
    cluster.write(3, Write::Delete);
    // Nodes 2 and 3 stay cut off while the version that node 4 creates reaches the other owners.
    cluster.isolate(&[2, 3]);
    cluster.partition(&[4, 5]);
    cluster.add(4, 1);
    cluster.partition(&[]);
    cluster.pass(2_000);
    assert_eq!(cluster.add(0, 10), 111);
    cluster.isolate(&[]);
    cluster.assert_heals_to("1");
}

#[test]
fn increment_keeps_a_ttl_that_its_side_can_see() {
    let mut cluster = Cluster::sloppy(COUNTERS);
    cluster.set(0, "5", Some(5_000));
    cluster.partition(&[2, 4]);
    cluster.add(4, 1);
    cluster.assert_heals_to("6");
    cluster.pass(2_000);
    assert_eq!(cluster.get(0), None);
}

#[test]
fn default_ttl_applies_to_keys_created_through_fallbacks() {
    let mut counters = Cluster::sloppy(&[COUNTERS[0], ("ttl_ms", "5000")]);
    let mut siblings = Cluster::sloppy(&[SIBLINGS[0], ("ttl_ms", "5000")]);
    counters.partition(&[3, 4]);
    siblings.partition(&[3, 4]);
    counters.add(4, 1);
    siblings.put(4, "1", None);
    for mut cluster in [counters, siblings] {
        cluster.assert_heals_to("1");
        cluster.pass(2_000);
        assert_eq!(cluster.get(0), None);
    }
}

#[test]
fn siblings_of_both_sides_are_kept() {
    for side in SIDES {
        let mut cluster = Cluster::sloppy(SIBLINGS);
        cluster.put(0, "old", None);
        cluster.partition_silently(side);
        for value in ["b1", "b2"] {
            cluster.update(4, value);
            cluster.restart(side[0]);
            assert_eq!(cluster.siblings(side[0]), [value], "{side:?}");
        }
        cluster.update(0, "a");
        cluster.heal();
        assert_eq!(cluster.siblings(5), ["a", "b2"]);
        cluster.update(1, "merged");
        assert_eq!(cluster.siblings(4), ["merged"]);
    }
}

#[test]
fn context_replaces_siblings_that_the_side_cannot_see() {
    let mut cluster = Cluster::sloppy(SIBLINGS);
    let context = cluster.put(0, "replaced", None);
    cluster.put(0, "kept", None);
    cluster.partition(&[3, 4]);
    cluster.try_put(4, ("new", None), context, None).unwrap();
    cluster.heal();
    assert_eq!(cluster.siblings(0), ["kept", "new"]);
}

#[test]
fn delete_removes_only_the_siblings_that_its_side_has_seen() {
    for side in SIDES {
        for (writer, deleter) in [(0, 4), (4, 0)] {
            let mut cluster = Cluster::sloppy(SIBLINGS);
            cluster.partition(side);
            cluster.put(writer, "kept", None);
            cluster.put(deleter, "deleted", None);
            cluster.write(deleter, Write::Delete);
            cluster.heal();
            assert_eq!(cluster.siblings(0), ["kept"], "{side:?}");
        }
    }
}

#[test]
fn sibling_survives_an_earlier_expiry_or_flush_on_the_other_side() {
    for (side, is_upgraded) in [(&[2, 4], true), (&[3, 4], false)] {
        for (writer, other) in [(0, 4), (4, 0)] {
            let mut cluster = Cluster::sloppy_with(SIBLINGS, is_upgraded);
            cluster.put(0, "old", None);
            cluster.partition(side);
            cluster.put(other, "expired", Some(100));
            cluster.pass(3_000);
            cluster.put(writer, "new", None);
            cluster.heal();
            assert!(cluster.siblings(0).contains(&"new".to_owned()), "{side:?}");
        }
        let mut cluster = Cluster::sloppy(SIBLINGS);
        cluster.put(0, "flushed", None);
        cluster.partition(side);
        cluster.flush();
        cluster.put(4, "new", None);
        cluster.spread_ring();
        cluster.heal();
        assert_eq!(cluster.siblings(0), ["new"]);
    }
}

#[test]
fn sibling_written_after_a_disputed_expiry_survives_a_new_ttl() {
    let mut cluster = Cluster::sloppy(SIBLINGS);
    cluster.put(0, "old", Some(1_000));
    cluster.partition(&[2, 4]);
    cluster.put(0, "before", Some(60_000));
    cluster.pass(3_000);
    cluster.put(0, "after", None);
    cluster.put(4, "other", Some(60_000));
    cluster.heal();
    assert_eq!(cluster.siblings(0), ["after", "other"]);
}

#[test]
fn sibling_with_a_new_ttl_survives_if_the_old_one_passes_during_its_put() {
    // The first TTL is too short for an extension. The second can pass during that.
    for (ttl_ms, may_fail) in [(20, false), (500, true)] {
        for messages in 0.. {
            let mut cluster = Cluster::sloppy(SIBLINGS);
            cluster.put(0, "old", Some(ttl_ms));
            let sibling = Sibling {
                body: Some("new".into()),
                over: Replaces::All,
                ends: Some(ending_of(Some(cluster.wall_ms() + 60_000))),
            };
            let put = cluster.submit(0, |core, space, done| {
                core.siblings()
                    .put(space, KEY, sibling, &PutOptions::default(), done);
            });
            let is_complete = (0..messages).any(|_| !cluster.deliver_one());
            cluster.advance(ttl_ms);
            match cluster.finish(&put) {
                Ok(_) => assert_eq!(cluster.siblings(1), ["new"], "after {messages} messages"),
                Err(error) => assert!(may_fail && error.was_maybe_applied(), "{error:?}"),
            }
            if is_complete {
                break;
            }
        }
    }
}

#[test]
fn single_node_accepts_a_sibling_only_with_w_of_one() {
    for node in [2, 4] {
        let mut cluster = Cluster::sloppy(SIBLINGS);
        cluster.partition(&[node]);
        let none = CausalContext::default;
        let error = cluster
            .try_put(node, ("x", None), none(), None)
            .unwrap_err();
        assert!(!error.was_maybe_applied(), "{error}");
        cluster
            .try_put(node, ("alone", None), none(), Some(1))
            .unwrap();
        cluster.heal();
        assert_eq!(cluster.siblings(0), ["alone"]);
    }
}

#[test]
fn plain_put_skips_fallbacks_that_are_suspected_while_it_waits() {
    for side in SIDES {
        let mut cluster = Cluster::sloppy(&[]);
        cluster.partition_silently(side);
        cluster.set(side[0], "v", None);
        cluster.assert_heals_to("v");
    }
}

#[test]
fn elements_written_on_both_sides_are_merged() {
    let types = [Collection::Hash, Collection::Set, Collection::SortedSet];
    for (side, of) in SIDES.into_iter().zip(types.into_iter().cycle()) {
        let mut cluster = Cluster::sloppy(&[("collections", "true")]);
        cluster.change(0, of, "deleted", true);
        cluster.partition_silently(side);
        cluster.write(0, Write::Delete);
        cluster.change(0, of, "a", true);
        cluster.pass(1_000);
        cluster.change(4, of, "b", true);
        cluster.change(4, of, "removed", true);
        cluster.change(4, of, "removed", false);
        assert!(cluster.elements(side[0]).contains(&Bytes::from("b")));
        cluster.heal();
        assert_eq!(cluster.elements(0), ["a", "b"], "{side:?}");
    }
}

#[test]
fn increment_that_overlaps_a_flush_does_not_restore_the_flushed_sum() {
    for messages in 0..5 {
        let mut cluster = Cluster::sloppy(COUNTERS);
        cluster.add(0, 100);
        let _reply = cluster.submit(0, |core, space, done| {
            core.counters().add(space, KEY, 1, done)
        });
        for _ in 0..messages {
            cluster.deliver_one();
        }
        cluster.stall(&[1, 2]);
        cluster.flush();
        cluster.stall(&[]);
        cluster.pass(500);
        let value = cluster.get(1);
        assert!(matches!(value.as_deref(), None | Some("1")), "{value:?}");
    }
}
