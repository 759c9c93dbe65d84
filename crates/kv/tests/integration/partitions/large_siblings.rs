//! Tests keys whose siblings are many, or do not fit in one reply.

use rkv_quorum::clock::Timestamp;
use rkv_quorum::object::{CollectionVersion, Object};
use rkv_storage::{Batch, StoreKey};

use super::*;

/// Two of these exceed `limits.value_bytes`.
const LARGE_BYTES: usize = 5 << 20;

fn filled(letter: &str, bytes: usize) -> &'static str {
    letter.repeat(bytes).leak()
}

#[test]
fn siblings_above_the_value_limit_are_read_and_resolved() {
    let mut cluster = Cluster::start(SIBLINGS);
    let [a, b] = ["a", "b"].map(|it| filled(it, LARGE_BYTES));
    cluster.put(0, a, None);
    cluster.put(0, b, None);
    assert!(cluster.get(3).is_some_and(|it| it == b));
    assert!(cluster.siblings(3) == [a, b]);
    cluster.update(3, "merged");
    assert_eq!(cluster.siblings(0), ["merged"]);
}

/// The new value sorts before the position of the read, and the replaced one after it.
#[test]
fn value_that_is_replaced_between_two_pages_does_not_read_as_absent() {
    let cluster = Cluster::start(&[("rule", "siblings"), ("n", "1")]);
    let keyspace = cluster.node(0).catalog().keyspace(Some("test")).unwrap();
    let (key, created) = (keyspace.locate(KEY).1, Timestamp::last_of(1));
    let element = |it| {
        StoreKey::part(
            &key,
            Collection::Text as u8,
            &Timestamp::last_of(it).encode(),
        )
    };
    let mut elements = Vec::from_iter((0..4_200).map(element));
    elements.sort();
    let now = cluster.node(0).clock().reading();
    let store = |keys: &[Bytes], written: u64, body: Option<&'static str>| {
        let written = now + written;
        let (version, mut batch) = (
            CollectionVersion::new(1, Collection::Text),
            Batch::default(),
        );
        let object = Object::part(version, Timestamp::last_of(written), body.map(Bytes::from));
        keys.iter()
            .for_each(|it| batch.put(it.clone(), object.encode().into()));
        batch.put(
            key.clone(),
            Object::birth(Collection::Text, created, None)
                .encode()
                .into(),
        );
        cluster.node(0).host().store().apply(&batch).unwrap();
    };
    store(&elements[1..4_199], 2, None);
    store(&elements[4_199..], 3, Some("old"));
    cluster.deliver();
    let read = cluster.submit(3, |core, space, done| {
        core.siblings()
            .get(space, KEY, &GetOptions::default(), done);
    });
    // The record and the first page, each with a request and a reply.
    (0..4).for_each(|_| assert!(cluster.deliver_one()));
    store(&elements[..1], 4, Some("new"));
    store(&elements[4_199..], 5, None);
    cluster.deliver();
    assert_eq!(read.try_recv().unwrap().unwrap().values, ["new"]);
}

#[test]
fn key_is_resolved_even_if_listing_its_siblings_outlasts_the_timeout() {
    let mut cluster = Cluster::start(SIBLINGS);
    // Each of these fills a page.
    let value = filled("v", 520 << 10);
    for _ in 0..16 {
        cluster.put(0, value, None);
    }
    let put = cluster.submit(3, |core, space, done| {
        let (body, timeout_ms) = (Bytes::from("merged"), Some(3_000));
        let options = PutOptions {
            timeout_ms,
            ..PutOptions::default()
        };
        core.keys().put(
            space,
            KEY,
            Write::Value { body, at_ms: None },
            &options,
            done,
        );
    });
    // The other nodes reply at once, but each page reaches the coordinator late.
    let result = loop {
        if let Ok(result) = put.try_recv() {
            break result;
        }
        cluster.stall(&[3]);
        cluster.pass(200);
        cluster.stall(&[0, 1, 2]);
        cluster.pass(50);
    };
    result.unwrap();
    cluster.stall(&[]);
    assert_eq!(cluster.siblings(0), ["merged"]);
}

#[test]
fn alarm_names_a_key_with_many_siblings_until_they_are_resolved() {
    let mut cluster = Cluster::start(SIBLINGS);
    let alarm = |cluster: &Cluster| {
        let mut alarms = cluster.node(0).host().alarms().active().into_iter();
        let alarm = alarms.find(|it| it.cause.as_str() == "many_siblings");
        alarm.map(|it| it.what)
    };
    for _ in 0..79 {
        cluster.put(0, "v", None);
    }
    cluster.siblings(0);
    assert_eq!(alarm(&cluster), None);
    cluster.put(0, "v", None);
    cluster.put(0, "v", None);
    cluster.pass(11_000);
    let text = alarm(&cluster).unwrap();
    assert!(text.contains("key 'k' of keyspace test has 81"), "{text}");
    cluster.update(1, "merged");
    cluster.pass(11_000);
    assert_eq!(alarm(&cluster), None);
}
