//! A store replicated on three nodes. When its leader fails, the next leader has every acknowledged
//! write.
//!
//!     cargo run -p rkv-node --example leader

use std::collections::BTreeMap;

use rkv_node::{Cx, Machine, Node};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct Store(BTreeMap<String, String>);

#[derive(Serialize, Deserialize)]
struct Put(String, String);

impl Machine for Store {
    type Command = Put;
    type Reply = Option<String>;
    type Query = String;
    type Answer = Option<String>;

    fn apply(&mut self, _: &mut Cx<'_>, Put(key, value): Put) -> Option<String> {
        self.0.insert(key, value)
    }

    fn query(&self, key: String) -> Option<String> {
        self.0.get(&key).cloned()
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let node = Node::default().machine::<Store>("store");
    let mut cluster = node.test_cluster(3).await?;
    let store = cluster.client().await?.machine::<Store>("store");
    store.write(Put("foo".into(), "bar".into())).await?;
    assert_eq!(store.read("baz".into()).await?, None);
    // A new state machine gets its three replicas shortly after the first command.
    cluster.settled().await?;

    let leader = store.leader().await?;
    cluster.kill(&leader).await?;
    // The handle finds the new leader automatically.
    assert_eq!(store.read("foo".into()).await?.as_deref(), Some("bar"));
    let next = store.leader().await?;
    assert_ne!(next, leader);
    println!("leadership moved from {leader} to {next}");
    Ok(())
}
