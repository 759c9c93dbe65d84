//! A replicated list that gains a third node, transfers leadership to it, and survives its failure.
//!
//!     cargo run -p rkv-node --example members

use rkv_node::{Cx, Machine, Node};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct Words(Vec<String>);

impl Machine for Words {
    type Command = String;
    /// The new length of the list.
    type Reply = usize;
    type Query = ();
    type Answer = Vec<String>;

    fn apply(&mut self, _: &mut Cx<'_>, word: String) -> usize {
        self.0.push(word);
        self.0.len()
    }

    fn query(&self, (): ()) -> Vec<String> {
        self.0.clone()
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let node = Node::default().machine::<Words>("words");
    let mut cluster = node.test_cluster(2).await?;
    let words = cluster.client().await?.machine::<Words>("words");
    assert_eq!(words.write("hello".into()).await?, 1);

    // The third node gets a replica, which becomes a voter once it has caught up.
    let third = cluster.add().await?;
    assert_eq!(words.write("again".into()).await?, 2);

    // Transfer leadership, as before maintenance. Calls keep working through any node.
    let first = words.leader().await?;
    let new_leader = words.hand_over(Some(&third)).await?;
    assert_eq!(new_leader, third);

    // Three replicas tolerate one failure.
    cluster.kill(&third).await?;
    assert_eq!(words.read(()).await?, ["hello", "again"]);
    let last = words.leader().await?;
    assert_ne!(last, third);
    println!("leadership moved from {first} to {third} to {last}");
    Ok(())
}
