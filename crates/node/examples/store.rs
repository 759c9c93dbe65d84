//! A replicated state machine: a single store that survives the failure of any one of three nodes.
//!
//!     cargo run -p rkv-node --example store -- start
//!
//! Write with `client.machine::<Store>("store").write(Put("foo".into(), "bar".into()))`.
//! `.read("foo".into())` sees every acknowledged write, through any node.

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
    /// The previous value.
    type Reply = Option<String>;
    type Query = String;
    type Answer = Option<String>;

    fn apply(&mut self, cx: &mut Cx<'_>, Put(key, value): Put) -> Option<String> {
        let message = format!("{key} is {value}");
        cx.on_leader(async move { println!("{message}") });
        self.0.insert(key, value)
    }

    fn query(&self, key: String) -> Option<String> {
        self.0.get(&key).cloned()
    }

    fn check(&self, Put(key, _): &Put) -> Result<(), String> {
        let is_named = !key.is_empty();
        is_named
            .then_some(())
            .ok_or("the key must not be empty".into())
    }
}

fn main() -> ExitCode {
    Node::default().machine::<Store>("store").main()
}
