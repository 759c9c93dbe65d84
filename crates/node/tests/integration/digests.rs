//! Replicas of state machines that are deterministic, and of some that are not.

use std::collections::{HashMap, HashSet};

use rkv_node::{Cx, Machine, Node, Policy};
use serde::{Deserialize, Serialize};

use crate::support::{TIMEOUT, alarm};

/// Sets of numbers. A program with `SKEW` stands for a node whose environment leaks into `apply`.
#[derive(Default, Serialize, Deserialize)]
struct Sets<const SKEW: u32>(HashMap<u32, HashSet<u32>>);

impl<const SKEW: u32> Machine for Sets<SKEW> {
    type Command = u32;
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _: &mut Cx<'_>, count: u32) {
        for number in 0..count {
            self.0.entry(number % 7).or_default().insert(number + SKEW);
        }
    }

    fn query(&self, (): ()) {}
}

/// Stores the iteration order of a `HashSet`, which differs on every replica.
#[derive(Default, Serialize, Deserialize)]
struct Shuffled(Vec<u32>);

impl Machine for Shuffled {
    type Command = u32;
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _: &mut Cx<'_>, count: u32) {
        self.0.extend(HashSet::<u32>::from_iter(0..count));
    }

    fn query(&self, (): ()) {}
}

fn program<const SKEW: u32>() -> Node {
    Node::default()
        .machine::<Sets<0>>("single")
        .machines::<Sets<SKEW>>("keyed", Policy::default())
}

#[tokio::test]
#[ignore = "system tier: slow"]
async fn replica_that_differs_is_named_and_hash_order_is_no_difference() {
    let mut cluster = program::<0>().test_cluster(3).await.unwrap();
    let client = cluster.client().await.unwrap();
    let single = client.machine::<Sets<0>>("single").within(TIMEOUT);
    let keyed = client.machines::<Sets<0>>("keyed").within(TIMEOUT);
    single.write(100).await.unwrap();
    for key in 0..70 {
        keyed.at(format!("key{key}")).write(30).await.unwrap();
    }
    cluster.settled().await.unwrap();
    cluster.check_replicas().await.unwrap();

    program::<1>().deploy(&mut cluster);
    cluster.restart("node3").await.unwrap();
    cluster.settled().await.unwrap();
    // This key is in one of the last slots, beyond the first window.
    keyed.at("a").write(1).await.unwrap();
    let error = cluster.check_replicas().await.unwrap_err().to_string();
    let expected = "machine keyed, shard 0-16383, have diverged: the state on node3 differs";
    assert!(error.contains(expected), "{error}");
    alarm(&cluster, 0, expected).await;
}

#[tokio::test]
async fn machine_that_is_not_deterministic_fails_the_check() {
    let program = Node::default().machine::<Shuffled>("shuffled");
    let cluster = program.test_cluster(2).await.unwrap();
    let client = cluster.client().await.unwrap();
    let shuffled = client.machine::<Shuffled>("shuffled").within(TIMEOUT);
    shuffled.write(100).await.unwrap();
    cluster.settled().await.unwrap();
    let error = cluster.check_replicas().await.unwrap_err().to_string();
    assert!(error.contains("machine shuffled"), "{error}");
    assert!(error.contains("on node1, node2 differs"), "{error}");
}
