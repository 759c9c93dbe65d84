//! Failed calls return an error that names the cause, and the nodes keep serving.

use bytes::Bytes;
use rkv_client::Error;
use rkv_node::{Cx, Machine, Merging, Node};
use serde::{Deserialize, Serialize};

use crate::support::{Max, TIMEOUT};

/// The number that makes [`Fragile`] panic in `apply` and `query`.
const PANIC: u64 = 13;
/// The number that makes it panic in `merge`.
const PANIC_IN_MERGE: u64 = 14;

#[derive(Default, Serialize, Deserialize)]
struct Fragile(u64);

impl Machine for Fragile {
    type Command = u64;
    type Reply = ();
    type Query = u64;
    type Answer = u64;

    fn apply(&mut self, _: &mut Cx<'_>, number: u64) {
        self.0 = number;
        assert_ne!(number, PANIC, "unlucky command");
    }

    fn query(&self, number: u64) -> u64 {
        assert_ne!(number, PANIC, "unlucky query");
        self.0
    }
}

impl Merging for Fragile {
    fn merge(&mut self, other: Fragile) {
        assert_ne!(other.0, PANIC_IN_MERGE, "unlucky merge");
        self.0 = self.0.max(other.0);
    }
}

#[tokio::test]
async fn panic_in_a_merging_machine_fails_only_that_call() {
    let node = Node::default().merging::<Fragile>("fragile");
    let cluster = node.test_cluster(3).await.unwrap();
    let client = cluster.client().await.unwrap();
    let fragile = client.machines::<Fragile>("fragile").at("ada");
    assert_eq!(fragile.within(TIMEOUT).write(1).await, Ok(()));
    for _ in 0..3 {
        let read = fragile.read(PANIC).await.unwrap_err();
        assert!(read.to_string().contains("unlucky query"), "{read:?}");
        let write = fragile.write(PANIC).await.unwrap_err();
        assert!(write.to_string().contains("unlucky command"), "{write:?}");
        assert!(!write.was_maybe_applied());
    }
    assert_eq!(fragile.read(0).await, Ok(1));

    let unmerged = fragile.write(PANIC_IN_MERGE).await.unwrap_err();
    assert!(unmerged.was_maybe_applied(), "{unmerged:?}");
    assert!(unmerged.to_string().contains("1 of 2"), "{unmerged:?}");
    assert_eq!(fragile.within(TIMEOUT).write(20).await, Ok(()));
}

/// Replies with as many bytes as the caller requests.
#[derive(Default, Serialize, Deserialize)]
struct Zeros(u64);

impl Machine for Zeros {
    type Command = usize;
    type Reply = Bytes;
    type Query = usize;
    type Answer = Bytes;

    fn apply(&mut self, _: &mut Cx<'_>, length: usize) -> Bytes {
        self.0 += 1;
        self.query(length)
    }

    fn query(&self, length: usize) -> Bytes {
        vec![0; length].into()
    }
}

impl Merging for Zeros {
    fn merge(&mut self, other: Zeros) {
        self.0 = self.0.max(other.0);
    }
}

#[tokio::test]
async fn undecodable_reply_to_a_write_counts_as_applied() {
    let node = Node::default()
        .machine::<Max>("led")
        .merging::<Max>("merged");
    let cluster = node.test_cluster(1).await.unwrap();
    let client = cluster.client().await.unwrap();
    for (name, key) in [("led", ""), ("merged", "ada")] {
        let mismatched = client.machines::<Fragile>(name).at(key).within(TIMEOUT);
        let error = mismatched.write(7).await.unwrap_err();
        assert!(error.was_maybe_applied(), "{name}: {error:?}");
        assert_eq!(client.machines::<Max>(name).at(key).read(()).await, Ok(7));
    }
}

#[tokio::test]
async fn misspelled_machine_name_is_reported_as_such() {
    let node = Node::default()
        .machine::<Max>("led")
        .merging::<Max>("merged");
    let cluster = node.test_cluster(1).await.unwrap();
    let client = cluster.client().await.unwrap();
    for key in ["", "ada"] {
        let error = client.machines::<Max>("lde").at(key).write(1).await;
        let error = error.unwrap_err().to_string();
        assert!(error.contains("'lde'") && error.contains("led"), "{error}");
    }
    let error = client.machine::<Max>("merged").write(1).await;
    let error = error.unwrap_err().to_string();
    assert!(error.contains("'merged' needs a key"), "{error}");
}

#[tokio::test]
async fn oversized_replies_and_commands_fail_with_their_size() {
    let node = Node::default().machine::<Zeros>("led");
    let cluster = node.merging::<Zeros>("merged").test_cluster(1);
    let cluster = cluster.await.unwrap();
    let client = cluster.client().await.unwrap();
    let is_too_large = |error: &Error| error.to_string().contains("too large");
    for (name, key, length) in [("led", "", 70_000_000), ("merged", "ada", 20_000_000)] {
        let zeros = client.machines::<Zeros>(name).at(key);
        let zeros = zeros.within(TIMEOUT / 4);
        let read = zeros.read(length).await.map(drop).unwrap_err();
        assert!(is_too_large(&read) && !read.is_retryable(), "{read:?}");
        let write = zeros.write(length).await.map(drop).unwrap_err();
        assert!(is_too_large(&write), "{write:?}");
        assert_eq!(write.was_maybe_applied(), name == "led");
    }
    let (service, huge) = (client.service(), vec![0; 20_000_000]);
    let command = service.call("merged", "ada", &huge).await.unwrap_err();
    assert!(is_too_large(&command), "{command:?}");
    let key = client.get(&huge).await.unwrap_err();
    assert!(is_too_large(&key), "{key:?}");
}
