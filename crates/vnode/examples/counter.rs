//! A custom service: distributed counters.
//!
//!     cargo run -p rkv-vnode --example counter
//!
//! The framework replicates, hands off and repairs the entries; the service defines their meaning.
//! Each entry is a grow-only counter (a CRDT) with one count per node. Two versions merge by taking
//! the larger count for each node, and the counter's value is the sum.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::message::{Answer, Command, ServiceId};
use rkv_ring::{NodeName, Partition, Slot};
use rkv_storage::{Space, StoreKey};
use rkv_vnode::test_ring::{SETTINGS, TestRing};
use rkv_vnode::{Context, Decision, Merged, Service, Vnode};

const COUNTER: ServiceId = ServiceId(7);
struct Counter;

impl Service for Counter {
    fn id(&self) -> ServiceId {
        COUNTER
    }

    fn name(&self) -> &'static str {
        "counter"
    }

    fn vnode(&self, _: Partition) -> Box<dyn Vnode> {
        Box::new(Counter)
    }
}

/// The number of increments made by each node.
type Counts = BTreeMap<NodeName, u64>;

fn decode(entry: Option<&Bytes>) -> Counts {
    rmp_serde::from_slice(entry.map_or(b"", |entry| entry)).unwrap_or_default()
}

impl Vnode for Counter {
    /// The body is the counter's name. `add` increments the counter and replies once the write is
    /// stored; `sum` returns its value.
    fn handle_command(&mut self, cx: &Context<'_>, command: Command, name: Bytes) -> Decision {
        let key = StoreKey::entry(Space::Data, COUNTER.0, Slot::of(&name).0, 0, &name);
        let add = command == Command::Custom(Bytes::from("add"));
        let mut counts = match (cx.held)(&key) {
            // A replica that may have lost this node's count must first recover it from its peers.
            Ok(held) if !add || cx.floor.is_none() => decode(held.as_ref()),
            _ => return Decision::Answer(Answer::Busy, Bytes::new()),
        };
        *counts.entry(cx.node.clone()).or_default() += u64::from(add);
        let answer = Answer::Custom(counts.values().sum::<u64>().to_string().into());
        match rmp_serde::to_vec(&counts) {
            Ok(value) if add => Decision::Write {
                key,
                value: value.into(),
                answer,
                known: None,
            },
            _ => Decision::Answer(answer, Bytes::new()),
        }
    }

    fn merge(&self, held: Option<&Bytes>, incoming: &Bytes) -> Merged {
        let mut counts = decode(held);
        for (node, count) in decode(Some(incoming)) {
            let so_far = counts.entry(node).or_default();
            *so_far = count.max(*so_far);
        }
        match rmp_serde::to_vec(&counts) {
            Ok(merged) if counts != decode(held) => Merged::Changed(merged.into()),
            _ => Merged::Unchanged,
        }
    }
}

/// Executes `command` on the counter `visits` at `node`, and returns the counter's value.
fn visits(trial: &mut TestRing, node: &str, command: &'static str) -> u64 {
    let (name, command) = (Bytes::from("visits"), Command::Custom(command.into()));
    let (answer, _) = trial.ask(node, (COUNTER, Slot::of(&name)), command, name);
    match answer {
        Answer::Custom(sum) => String::from_utf8_lossy(&sum).parse().unwrap_or(0),
        refused => panic!("{node} rejected the command: {refused:?}"),
    }
}

fn main() {
    let mut trial = TestRing::found("node1", 3, SETTINGS, || vec![Arc::new(Counter)]);
    for (members, newest) in (1..).zip(["node1", "node2", "node3"]) {
        trial.join(newest);
        for _ in 0..100 {
            visits(&mut trial, newest, "add");
        }
        trial.pass(20_000); // lets anti-entropy merge the replicas
        let sum = visits(&mut trial, "node1", "sum");
        println!("node1 reads {sum} after 100 increments on {newest}");
        assert_eq!(sum, 100 * members);
    }
}
