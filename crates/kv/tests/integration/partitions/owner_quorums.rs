//! Tests the default quorums, towards which only owners count.

use rkv_messages::message::Message;

use super::*;

impl Cluster {
    fn try_set(&mut self, node: usize, options: PutOptions) -> Result<(), KvError> {
        let (body, at_ms) = (Bytes::from("new"), None);
        let put = self.run(node, |core, space, done| {
            let write = Write::Value { body, at_ms };
            core.keys().put(space, KEY, write, &options, done);
        });
        put.map(drop)
    }

    fn try_get(&mut self, node: usize, options: GetOptions) -> Result<Option<String>, KvError> {
        let got = self.run(node, |core, space, done| {
            core.keys().get(space, KEY, &options, done)
        })?;
        Ok((got.object).and_then(|object| object.read(self.wall_ms()).map(text)))
    }
}

fn one_reply() -> GetOptions {
    GetOptions {
        r: Some(1),
        ..GetOptions::default()
    }
}

#[test]
fn side_without_most_owners_neither_reads_an_old_value_nor_writes() {
    for side in SIDES {
        let mut cluster = Cluster::start(&[]);
        cluster.set(0, "old", None);
        cluster.partition(side);
        cluster.set(0, "current", None);
        assert!(cluster.try_get(4, GetOptions::default()).is_err());
        let error = cluster.try_set(4, PutOptions::default()).unwrap_err();
        assert!(!error.was_maybe_applied(), "{side:?}: {error}");
        cluster.assert_heals_to("current");
    }
}

#[test]
fn collection_without_its_owners_does_not_read_as_empty() {
    let mut cluster = Cluster::start(&[("collections", "true")]);
    cluster.change(0, Collection::Set, "member", true);
    cluster.disconnect(&[0, 1, 2]);
    let all = cluster.run(4, |core, space, done| {
        (core.collection_reader()).read(space, KEY, ElementSelection::All, done)
    });
    assert!(all.is_err());
    let named = cluster.run(4, |core, space, done| {
        let names = (Collection::Set, vec![Bytes::from("member")]);
        core.collection_writer().read(space, KEY, names, done)
    });
    assert!(named.is_err());
}

#[test]
fn increment_without_most_owners_fails_instead_of_being_lost() {
    for side in SIDES {
        let mut cluster = Cluster::start(COUNTERS);
        cluster.add(4, 500);
        cluster.partition(side);
        cluster.write(0, Write::Delete);
        assert!(!cluster.try_add(4, 1).unwrap_err().was_maybe_applied());
        cluster.add(0, 10);
        cluster.assert_heals_to("10");
    }
}

#[test]
fn siblings_need_most_owners() {
    for side in SIDES {
        let mut cluster = Cluster::start(SIBLINGS);
        cluster.partition(side);
        let put = cluster.try_put(4, ("b", None), CausalContext::default(), None);
        assert!(!put.unwrap_err().was_maybe_applied());
        assert!(cluster.try_siblings(4).is_err());
        cluster.put(0, "a", None);
        cluster.heal();
        assert_eq!(cluster.siblings(4), ["a"]);
    }
}

#[test]
fn request_gets_the_lower_quorum_that_it_names() {
    let mut cluster = Cluster::start(&[]);
    let put = |n, w| PutOptions {
        n,
        w,
        ..PutOptions::default()
    };
    cluster.partition(&[2, 4]);
    assert_eq!(cluster.try_set(0, put(Some(2), Some(2))), Ok(()));
    assert!(cluster.try_set(0, put(None, Some(3))).is_err());
    assert_eq!(cluster.try_set(4, put(None, Some(1))), Ok(()));
    assert_eq!(cluster.try_get(4, one_reply()), Ok(Some("new".to_owned())));
    cluster.partition(&[3, 4]);
    assert!(cluster.try_set(4, put(None, Some(1))).is_err());
}

/// Such a write starts with a read, which must not need more owners than the write.
#[test]
fn element_is_written_to_one_owner_if_w_is_one() {
    let mut cluster = Cluster::start(&[("collections", "true"), ("w", "1")]);
    cluster.partition(&[2, 4]);
    cluster.change(4, Collection::Set, "member", true);
    cluster.heal();
    assert_eq!(cluster.elements(0), ["member"]);
}

#[test]
fn fallback_keeps_a_hint_for_an_owner_that_is_down_and_delivers_it() {
    let mut cluster = Cluster::start(&[]);
    cluster.isolate(&[2]);
    cluster.set(4, "new", None);
    cluster.pass(100);
    assert!((3..NODES).any(|node| !cluster.node(node).host().is_empty()));
    // Without anti-entropy, only the hint can reach the owner.
    cluster.drop_messages(|message| matches!(message, Message::AskSums { .. }));
    cluster.isolate(&[]);
    cluster.heal();
    cluster.isolate(&[2]);
    assert_eq!(cluster.try_get(2, one_reply()), Ok(Some("new".to_owned())));
}
