//! A replicated state machine: one store for all, which outlives the death of any one of three nodes.
//!
//!     cargo run -p rkv-node --example store -- start
//!
//! Callers ask `client.machine::<Store>("store").write(Put("foo".into(), "bar".into()))`, and read with
//! `.read("foo".into())` what was acknowledged before, whichever node they ask.

use std::collections::BTreeMap;
use std::process::ExitCode;

use rkv_node::{Cx, Machine, Node};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Store(BTreeMap<String, String>);

#[derive(Serialize, Deserialize)]
pub(crate) struct Put(String, String);

impl Machine for Store {
    type Command = Put;
    /// What was there before.
    type Reply = Option<String>;
    type Query = String;
    type Answer = Option<String>;

    fn apply(&mut self, cx: &mut Cx<'_>, Put(key, value): Put) -> Option<String> {
        let told = format!("{key} is {value}");
        cx.on_leader(async move { println!("{told}") });
        self.0.insert(key, value)
    }

    fn query(&self, key: String) -> Option<String> {
        self.0.get(&key).cloned()
    }

    fn check(&self, Put(key, _): &Put) -> Result<(), String> {
        let is_named = !key.is_empty();
        is_named.then_some(()).ok_or("a key has a name".into())
    }
}

fn main() -> ExitCode {
    Node::default().machine::<Store>("store").main()
}
