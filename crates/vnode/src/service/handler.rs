//! Hosts a [`Handler`] as a [`Service`] whose entries are last-writer-wins registers.

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::handler::{Entries, Handler, HandlerError, decode, encode};
use rkv_messages::message::{Answer, Command, ServiceId};
use rkv_ring::{NodeName, Partition};

use crate::service::transaction::{Transaction, deleted_ms, time_of, value_of};
use crate::service::{Call, CallDecision, Context, Decision, EntryMeta, Merged, Service, Vnode};

type Factory<H> = Arc<dyn Fn(Partition) -> H + Send + Sync>;

/// The [`Service`] of a [`Handler`]. `rkv_node::Node::vnodes` creates one; create it yourself to
/// run a handler in a [`TestRing`](crate::test_ring::TestRing).
pub struct HandlerService<H> {
    id: ServiceId,
    name: &'static str,
    factory: Factory<H>,
}

impl<H: Handler> HandlerService<H> {
    /// Creates the service. `factory` creates the handler of each partition that the node owns.
    pub fn new(
        id: ServiceId,
        name: &'static str,
        factory: impl Fn(Partition) -> H + Send + Sync + 'static,
    ) -> HandlerService<H> {
        let factory = Arc::new(factory);
        HandlerService { id, name, factory }
    }
}

impl<H: Handler> Service for HandlerService<H> {
    fn id(&self) -> ServiceId {
        self.id
    }

    fn name(&self) -> &'static str {
        self.name
    }

    fn vnode(&self, partition: Partition) -> Box<dyn Vnode> {
        Box::new(HandlerVnode {
            partition,
            factory: self.factory.clone(),
            handler: None,
        })
    }
}

struct HandlerVnode<H> {
    partition: Partition,
    factory: Factory<H>,
    /// Created on first use, because a node has a vnode even for partitions that it does not own.
    handler: Option<H>,
}

impl<H: Handler> HandlerVnode<H> {
    fn handler(&mut self) -> &mut H {
        let create = || (self.factory)(self.partition);
        self.handler.get_or_insert_with(create)
    }

    fn execute(&mut self, cx: &Context<'_>, call: Call<'_>) -> Result<CallDecision, HandlerError> {
        let command = decode(&call.command, "the command")?;
        let mut transaction = Transaction::new(cx, call.reader);
        let mut entries = Entries::new(&call.key, &mut transaction);
        let reply = self.handler().handle_command(&mut entries, command)?;
        Ok(CallDecision::Batch {
            reply: encode(&reply, "the reply")?,
            entries: transaction.commit(call.timestamp)?,
        })
    }

    fn query(
        &mut self,
        query: &[u8],
        entries: Vec<(Bytes, Bytes)>,
    ) -> Result<Vec<Bytes>, HandlerError> {
        let query = decode(query, "the query")?;
        let mut page = Vec::with_capacity(entries.len());
        for (key, entry) in entries {
            if let Some(value) = value_of(&entry) {
                page.push((key, decode(&value, "a stored value")?));
            }
        }
        let items = self.handler().handle_coverage(query, page)?;
        items.iter().map(|item| encode(item, "an item")).collect()
    }
}

fn reject(text: String) -> Decision {
    let rejection = Answer::Failed {
        text,
        maybe_applied: false,
    };
    Decision::Answer(rejection, Bytes::new())
}

impl<H: Handler> Vnode for HandlerVnode<H> {
    fn handle_command(&mut self, _: &Context<'_>, _: Command, _: Bytes) -> Decision {
        reject("the service accepts only its own commands".to_owned())
    }

    fn handle_call(&mut self, cx: &Context<'_>, call: Call<'_>) -> CallDecision {
        let decision = self.execute(cx, call);
        decision.unwrap_or_else(|error| CallDecision::Single(reject(error.to_string())))
    }

    fn handle_coverage(
        &mut self,
        query: &Bytes,
        entries: Vec<(Bytes, Bytes)>,
    ) -> Result<Vec<Bytes>, String> {
        self.query(query, entries)
            .map_err(|error| error.to_string())
    }

    fn has_sorted_keys(&self) -> bool {
        true
    }

    fn merge(&self, stored: Option<&Bytes>, incoming: &Bytes) -> Merged {
        match time_of(incoming).is_some() && stored < Some(incoming) {
            true => Merged::Changed(incoming.clone()),
            false => Merged::Unchanged,
        }
    }

    fn try_merge(&self, stored: Option<&Bytes>, incoming: &Bytes) -> Result<Merged, String> {
        time_of(incoming).ok_or("the entry has no timestamp")?;
        Ok(self.merge(stored, incoming))
    }

    fn nature(&self, entry: &[u8]) -> EntryMeta {
        let trace_ms = deleted_ms(entry);
        EntryMeta {
            digest: self.digest(entry),
            newest: 0,
            is_value: trace_ms.is_none(),
            ends_ms: None,
            trace_ms,
            buries: 0,
            needs_parts: false,
        }
    }

    fn handoff_starting(&mut self, to: &NodeName) -> Result<(), String> {
        let allowed = self.handler().handoff_starting(to);
        allowed.map_err(|error| error.to_string())
    }

    fn handoff_finished(&mut self, to: &NodeName) {
        self.handler().handoff_finished(to);
    }

    fn handoff_cancelled(&mut self) {
        self.handler().handoff_cancelled();
    }

    fn start(&mut self) {
        self.handler().start();
    }

    fn stop(&mut self) {
        if let Some(mut handler) = self.handler.take() {
            handler.stop();
        }
    }
}
