//! A per-key state machine whose shards split and merge automatically.
//!
//!     cargo run -p rkv-node --example shards

use std::time::Duration;

use rkv_node::client::Machines;
use rkv_node::{Cx, Machine, Node, Policy};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

#[derive(Default, Serialize, Deserialize)]
struct Value(Option<String>);

#[derive(Serialize, Deserialize)]
enum Change {
    Set(String),
    Unset,
}

impl Machine for Value {
    type Command = Change;
    type Reply = ();
    type Query = ();
    type Answer = Option<String>;

    fn apply(&mut self, _: &mut Cx<'_>, change: Change) {
        self.0 = match change {
            Change::Set(value) => Some(value),
            Change::Unset => None,
        };
    }

    fn query(&self, (): ()) -> Option<String> {
        self.0.clone()
    }

    fn is_gone(&self) -> bool {
        self.0.is_none()
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let policy = Policy::default().shards(1..=16).keys_per_shard(100);
    let node = Node::default().machines::<Value>("values", policy);
    let cluster = node.test_cluster(3).await?;
    let kv = cluster.client().await?.machines::<Value>("values");

    let value = kv.at("foo");
    assert_eq!(value.read(()).await?, None);
    value.write(Change::Set("bar".into())).await?;
    assert_eq!(value.read(()).await?.as_deref(), Some("bar"));
    assert_eq!(kv.shards().await?.len(), 1);

    for i in 1..=200 {
        kv.at(i.to_string()).write(Change::Set("x".into())).await?;
    }
    let shards = until(&kv, |shards| shards > 1).await?;
    println!("201 keys are in {shards} shards");

    for i in 1..=200 {
        kv.at(i.to_string()).write(Change::Unset).await?;
    }
    until(&kv, |shards| shards == 1).await?;
    println!("merged into one shard after deleting 200 of them");
    assert_eq!(value.read(()).await?.as_deref(), Some("bar"));
    Ok(())
}

/// Waits until the shard count satisfies `is_enough`, and returns it. A shard is not merged within
/// ten seconds of a split.
async fn until(kv: &Machines<Value>, is_enough: fn(usize) -> bool) -> Result<usize> {
    let poll = async {
        loop {
            let shards = kv.shards().await?.len();
            if is_enough(shards) {
                return Ok(shards);
            }
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(Duration::from_secs(120), poll).await?
}
