//! A store that validates commands before they are logged, and serves stale reads without a leader.
//!
//!     cargo run -p rkv-node --example checked

use std::collections::BTreeMap;

use rkv_node::client::Error;
use rkv_node::{Cx, Machine, Node};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct Store(BTreeMap<String, String>);

#[derive(Serialize, Deserialize)]
enum Command {
    Put(String, String),
    Clear,
}

impl Machine for Store {
    type Command = Command;
    type Reply = String;
    type Query = String;
    type Answer = Option<String>;

    fn check(&self, command: &Command) -> Result<(), String> {
        match command {
            Command::Put(..) => Ok(()),
            Command::Clear => Err("clearing is not allowed".into()),
        }
    }

    fn apply(&mut self, _: &mut Cx<'_>, command: Command) -> String {
        if let Command::Put(key, value) = command {
            self.0.insert(key, value);
        }
        "got it".into()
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
    assert_eq!(store.read("key".into()).await?, None);
    let put = Command::Put("key".into(), "value".into());
    assert_eq!(store.write(put).await?, "got it");
    assert_eq!(store.read("key".into()).await?.as_deref(), Some("value"));

    let refused = store.write(Command::Clear).await;
    assert_eq!(
        refused,
        Err(Error::Refused("clearing is not allowed".into()))
    );

    // With two of three nodes down no leader can be elected, but stale reads still work.
    cluster.settled().await?;
    for _ in 0..2 {
        let leader = store.leader().await?;
        cluster.kill(&leader).await?;
    }
    let stale = store.stale().read("key".into()).await?;
    assert_eq!(stale.as_deref(), Some("value"));
    println!("without a leader, key is {stale:?}");
    Ok(())
}
