//! The services under test: a handler, a merging machine and a raw vnode.

use std::collections::BTreeSet;
use std::sync::Arc;

use rkv_node::prelude::*;
use rkv_node::{
    Answer, Command, Context, Decision, Merged, Partition, Service, ServiceId, Slot, Space,
    StoreKey, Vnode,
};
use serde::{Deserialize, Serialize};

/// A place in a service at which a test can run its own code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Callback {
    Start,
    Command,
    Merge,
    Drop,
}

type Probe = Arc<dyn Fn(Callback, Partition) + Send + Sync>;

/// Returns one key in each partition.
pub(super) async fn partition_keys(client: &Client) -> Vec<String> {
    let ring = client.ring().await.unwrap();
    let keys = ring.partitions().map(|partition| ring.key_in(partition));
    keys.flatten().collect()
}

#[derive(Serialize, Deserialize)]
pub(super) enum CounterCommand {
    Get,
    Increment,
    CreateUnlessPresent,
    Set(u64),
}

/// A handler that keeps a number for each key.
pub(super) struct Counter {
    partition: Partition,
    probe: Probe,
}

impl Counter {
    pub(super) const NAME: &str = "tallies";

    pub(super) fn node(probe: impl Fn(Callback, Partition) + Send + Sync + 'static) -> Node {
        let probe: Probe = Arc::new(probe);
        Node::default().vnodes(Counter::NAME, move |partition| Counter {
            partition,
            probe: probe.clone(),
        })
    }
}

impl Handler for Counter {
    type Value = u64;
    type Command = CounterCommand;
    type Reply = u64;
    type Query = ();
    type Item = ();

    fn handle_command(
        &mut self,
        entries: &mut Entries<'_, u64>,
        command: CounterCommand,
    ) -> Result<u64, HandlerError> {
        (self.probe)(Callback::Command, self.partition);
        let key = entries.key();
        let old = entries.get(key)?.unwrap_or(0);
        let new = match command {
            CounterCommand::Get => old,
            CounterCommand::Increment => old + 1,
            CounterCommand::CreateUnlessPresent => old.max(1),
            CounterCommand::Set(number) => number,
        };
        if new != old {
            entries.put(key, &new)?;
        }
        Ok(new)
    }

    fn start(&mut self) {
        (self.probe)(Callback::Start, self.partition);
    }
}

impl Drop for Counter {
    fn drop(&mut self) {
        (self.probe)(Callback::Drop, self.partition);
    }
}

/// A merging machine that inserts into a set.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct GrowingSet(BTreeSet<u64>);

/// Receives each inserted element from a side effect.
pub(super) struct Insertions(pub(super) tokio::sync::mpsc::UnboundedSender<u64>);

impl Hooks<GrowingSet> for Insertions {}

impl Machine for GrowingSet {
    type Command = u64;
    type Reply = ();
    type Query = u64;
    type Answer = bool;

    fn apply(&mut self, cx: &mut Cx<'_>, element: u64) {
        self.0.insert(element);
        if let Some(Insertions(sender)) = cx.init_arg() {
            let sender = sender.clone();
            cx.on_leader(async move { sender.send(element).unwrap() });
        }
    }

    fn query(&self, element: u64) -> bool {
        self.0.contains(&element)
    }
}

impl Merging for GrowingSet {
    fn merge(&mut self, other: GrowingSet) {
        self.0.extend(other.0);
    }
}

/// A raw vnode that stores its command, unless that is empty, and replies with the previous one.
pub(super) struct Register {
    partition: Partition,
    probe: Probe,
}

struct RegisterService(Probe);

impl Register {
    pub(super) const NAME: &str = "registers";
    const ID: ServiceId = ServiceId(9);

    pub(super) fn node(probe: impl Fn(Callback, Partition) + Send + Sync + 'static) -> Node {
        Node::default().service(RegisterService(Arc::new(probe)))
    }
}

impl Service for RegisterService {
    fn id(&self) -> ServiceId {
        Register::ID
    }

    fn name(&self) -> &'static str {
        Register::NAME
    }

    fn vnode(&self, partition: Partition) -> Box<dyn Vnode> {
        let probe = self.0.clone();
        Box::new(Register { partition, probe })
    }
}

impl Vnode for Register {
    fn handle_command(&mut self, cx: &Context<'_>, command: Command, key: Bytes) -> Decision {
        (self.probe)(Callback::Command, self.partition);
        let key = StoreKey::entry(Space::Data, Register::ID.0, Slot::of(&key).0, 0, &key);
        let answer = Answer::Custom((cx.held)(&key).unwrap().unwrap_or_default());
        match command {
            Command::Custom(value) if !value.is_empty() => Decision::Write {
                key,
                value,
                answer,
                known: None,
            },
            _ => Decision::Answer(answer, Bytes::new()),
        }
    }

    fn merge(&self, stored: Option<&Bytes>, incoming: &Bytes) -> Merged {
        (self.probe)(Callback::Merge, self.partition);
        match stored < Some(incoming) {
            true => Merged::Changed(incoming.clone()),
            false => Merged::Unchanged,
        }
    }

    fn start(&mut self) {
        (self.probe)(Callback::Start, self.partition);
    }
}

impl Drop for Register {
    fn drop(&mut self) {
        (self.probe)(Callback::Drop, self.partition);
    }
}
