//! Tests siblings on one node: a write never removes a value that is not in its context.

use std::sync::Arc;

use bytes::Bytes;
use rkv_quorum::policy::{GetOptions, PutOptions};
use rkv_ring::KeyspaceChange;
use rkv_ring::keyspace::Settings;

use super::{CausalContext, MAX_SIBLINGS, Replaces, Sibling, Siblings};
use crate::node_core::NodeCore;
use crate::test_node::await_reply;
use crate::{Keyspace, KvError, Write, test_node};

/// Returns a node and its keyspace `carts`, which keeps siblings.
fn carts() -> (Arc<NodeCore>, Arc<Keyspace>) {
    let mut ring = test_node::ring();
    let change = KeyspaceChange::Create {
        name: "carts".to_owned(),
        settings: Settings::of(&[("rule", "siblings")]),
    };
    ring.keyspaces = ring.keyspaces.after(&change, 3).unwrap();
    let node_core = test_node::node_core(&ring);
    let keyspace = node_core.catalog().keyspace(Some("carts")).unwrap();
    (node_core, keyspace)
}

type Carts = (Arc<NodeCore>, Arc<Keyspace>);

fn all((node_core, keyspace): &Carts) -> Siblings {
    let options = GetOptions::default();
    await_reply(|done| node_core.siblings().get(keyspace, b"k", &options, done)).unwrap()
}

fn texts(carts: &Carts) -> Vec<String> {
    let values = all(carts).values.into_iter();
    values
        .map(|value| String::from_utf8(value.to_vec()).unwrap())
        .collect()
}

fn put(
    (node_core, keyspace): &Carts,
    text: Option<&str>,
    seen: &CausalContext,
) -> Result<CausalContext, KvError> {
    let sibling = Sibling {
        body: text.map(|text| Bytes::copy_from_slice(text.as_bytes())),
        over: Replaces::These(seen.clone()),
        ends: None,
    };
    let options = PutOptions::default();
    let put = await_reply(|done| {
        node_core
            .siblings()
            .put(keyspace, b"k", sibling, &options, done)
    });
    put.map(|put| CausalContext(vec![put.stamp]))
}

fn plain((node_core, keyspace): &Carts, text: Option<&str>) {
    let body = text.map(|text| Bytes::copy_from_slice(text.as_bytes()));
    let write = match body {
        Some(body) => Write::Value { body, at_ms: None },
        None => Write::Delete,
    };
    await_reply(|done| {
        node_core
            .keys()
            .put(keyspace, b"k", write, &PutOptions::default(), done)
    })
    .unwrap();
}

fn get((node_core, keyspace): &Carts) -> Option<Bytes> {
    let got = await_reply(|done| {
        node_core
            .keys()
            .get(keyspace, b"k", &GetOptions::default(), done)
    });
    got.unwrap().object?.read(node_core.wall_ms()).cloned()
}

#[test]
fn write_replaces_only_the_values_in_its_context() {
    let carts = carts();
    assert_eq!((texts(&carts), get(&carts)), (vec![], None));
    let none = CausalContext::default();
    let first = put(&carts, Some("a"), &none).unwrap();
    put(&carts, Some("b"), &none).unwrap();
    assert_eq!(texts(&carts), ["b", "a"]);
    assert_eq!(get(&carts).unwrap(), "b", "the latest");
    put(&carts, Some("c"), &first).unwrap();
    assert_eq!(texts(&carts), ["c", "b"]);
    let seen = all(&carts).seen;
    assert_eq!(seen.to_string().parse(), Ok(seen.clone()));
    put(&carts, Some("d"), &none).unwrap();
    put(&carts, Some("b c"), &seen).unwrap();
    assert_eq!(texts(&carts), ["b c", "d"], "the unseen value must remain");
    put(&carts, None, &all(&carts).seen).unwrap();
    assert_eq!((texts(&carts), get(&carts)), (vec![], None));
    put(&carts, Some("e"), &none).unwrap();
    assert_eq!(texts(&carts), ["e"]);
}

#[test]
fn write_without_context_replaces_all_siblings() {
    let carts = carts();
    put(&carts, Some("a"), &CausalContext::default()).unwrap();
    put(&carts, Some("b"), &CausalContext::default()).unwrap();
    plain(&carts, Some("c"));
    assert_eq!(texts(&carts), ["c"]);
    plain(&carts, None);
    assert_eq!((texts(&carts), get(&carts)), (vec![], None));
    plain(&carts, None);
}

#[test]
fn number_of_siblings_is_bounded() {
    let carts = carts();
    for _ in 0..MAX_SIBLINGS {
        put(&carts, Some("v"), &CausalContext::default()).unwrap();
    }
    assert_eq!(
        put(&carts, Some("v"), &CausalContext::default()),
        Err(KvError::Siblings)
    );
    put(&carts, Some("one"), &all(&carts).seen).unwrap();
    assert_eq!(texts(&carts), ["one"]);
}
