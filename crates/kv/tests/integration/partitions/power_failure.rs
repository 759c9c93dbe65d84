//! Tests reads while replicas are rebuilt after a power failure. No exchange ever completes, as if
//! the replicas were very large.

use rkv_messages::message::Message;
use rkv_ring::{RING_VERSION, WITH_FULL_READS};

use super::*;

const COLLECTIONS: &[(&str, &str)] = &[("collections", "true")];
const FAILURES: [&[usize]; 3] = [&[0, 1], &[0, 1, 2], &[0, 1, 2, 3, 4, 5]];

fn is_exchange(message: &Message) -> bool {
    matches!(message, Message::AskSums { .. })
}

fn start(properties: &[(&str, &str)]) -> Cluster {
    let mut cluster = Cluster::start(properties);
    cluster.drop_messages(is_exchange);
    cluster
}

impl Cluster {
    /// Restarts `nodes` after a power failure in which the first one has lost all its data.
    fn fail_power(&mut self, nodes: &[usize]) {
        self.cut_power(nodes, &nodes[..1]);
        (0..NODES).for_each(|node| self.gossip_version(node, RING_VERSION));
    }

    fn assert_get_fails(&mut self, node: usize) {
        let options = GetOptions::default();
        let got = self.run(node, |core, space, done| {
            core.keys().get(space, KEY, &options, done)
        });
        assert!(got.is_err(), "{got:?}");
    }

    fn scan(&mut self, node: usize) -> Result<Vec<Bytes>, KvError> {
        let cursor = u64::from(rkv_ring::Slot::of(KEY).0) << 38;
        let page = self.run(node, |core, space, done| {
            core.scanner().scan(space, cursor, 10, done);
        });
        page.map(|page| page.keys)
    }
}

#[test]
fn strings_and_scans_are_read() {
    for (nodes, n) in FAILURES.into_iter().zip(["3", "3", "2"]) {
        let mut cluster = start(&[("n", n)]);
        cluster.set(3, "value", None);
        cluster.fail_power(nodes);
        for node in [0, 2, 3] {
            assert_eq!(cluster.get(node).as_deref(), Some("value"));
            assert_eq!(cluster.scan(node).unwrap(), [KEY]);
        }
        cluster.write(3, Write::Delete);
        assert_eq!(cluster.get(3), None);
        assert!(cluster.node(0).host().catches_up());
    }
}

#[test]
fn collections_counters_and_siblings_are_read_and_written() {
    for nodes in FAILURES {
        let mut cluster = start(COLLECTIONS);
        cluster.change(3, Collection::Hash, "a", true);
        cluster.fail_power(nodes);
        assert_eq!(cluster.scan(3).unwrap(), [KEY]);
        cluster.change(0, Collection::Hash, "b", true);
        assert_eq!(cluster.elements(3), ["a", "b"]);

        let mut cluster = start(COUNTERS);
        cluster.add(3, 2);
        cluster.fail_power(nodes);
        assert_eq!((cluster.add(3, 1), cluster.add(0, 1)), (3, 4));

        let mut cluster = start(SIBLINGS);
        cluster.put(3, "a", None);
        cluster.fail_power(nodes);
        cluster.put(0, "b", None);
        assert_eq!(cluster.siblings(3), ["a", "b"]);
    }
}

/// Runs `write` while two owners are cut off. The third then loses it, and no hint is delivered.
fn with_write_in_hints(properties: &[(&str, &str)], write: fn(&mut Cluster)) -> Cluster {
    let mut cluster = start(&[&[("quorum", "sloppy")], properties].concat());
    cluster.isolate(&[1, 2]);
    write(&mut cluster);
    cluster.drop_messages(|it| is_exchange(it) || matches!(it, Message::Fill { .. }));
    cluster.isolate(&[]);
    cluster.fail_power(&[0, 1, 2]);
    cluster
}

#[test]
fn write_that_only_hints_have_is_read_from_the_fallbacks() {
    for node in [0, 3] {
        let mut cluster = with_write_in_hints(&[], |it| it.set(3, "value", None));
        assert_eq!(cluster.get(node).as_deref(), Some("value"));
        let mut cluster = with_write_in_hints(COLLECTIONS, |it| {
            it.change(3, Collection::Hash, "a", true);
        });
        assert_eq!(cluster.elements(node), ["a"]);
        let mut cluster = with_write_in_hints(COUNTERS, |it| assert_eq!(it.add(3, 2), 2));
        assert_eq!(cluster.add(node, 1), 3);
    }
}

#[test]
fn scan_waits_for_a_write_that_only_hints_have() {
    let mut cluster = with_write_in_hints(&[], |it| it.set(3, "value", None));
    assert!(cluster.scan(3).is_err());
    cluster.drop_messages(is_exchange);
    cluster.pass(5_000);
    assert_eq!(cluster.scan(3).unwrap(), [KEY]);
}

#[test]
fn rebuilding_replicas_are_not_read_while_a_member_is_older() {
    let mut cluster = start(&[]);
    cluster.set(3, "value", None);
    cluster.fail_power(&[0, 1]);
    cluster.gossip_version(5, WITH_FULL_READS - 1);
    cluster.assert_get_fails(3);
    assert!(cluster.scan(3).is_err());
    cluster.gossip_version(5, WITH_FULL_READS);
    assert_eq!(cluster.get(3).as_deref(), Some("value"));
}
