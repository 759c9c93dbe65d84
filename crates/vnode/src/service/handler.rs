//! Hosts a [`Handler`] as a [`Service`] whose entries are last-writer-wins registers.

mod command;

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::coverage::{EntryPage, PageRange};
use rkv_messages::handler::{Entries, Handler, HandlerError, decode, decode_value, encode};
use rkv_messages::message::{Command, ServiceId, VnodeId};
use rkv_ring::{NodeName, Partition};

use crate::reply::rejected;
use crate::service::call::{Outcome, PendingCall};
use crate::service::job::{CommandCheck, DetachedVnode};
use crate::service::partition_reader::PartitionReader;
use crate::service::transaction::skipped::{SkippedValues, Skipping};
use crate::service::transaction::{
    EntrySource, Invocation, Transaction, deleted_ms, time_of, value_of,
};
use crate::service::{
    Call, CallDecision, Context, Decision, EntryMeta, Merged, Service, Vnode, catch_panic,
};

const WRAPPED: &str = "the handler is called by another vnode";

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
        Box::new(HandlerVnode::new(partition, self.factory.clone()))
    }
}

struct HandlerVnode<H> {
    partition: Partition,
    factory: Factory<H>,
    /// Created on first use, because a node has a vnode even for partitions that it does not own.
    handler: Option<H>,
    /// The values that the last activation could not decode.
    skipped: SkippedValues,
}

impl<H: Handler> HandlerVnode<H> {
    fn new(partition: Partition, factory: Factory<H>) -> HandlerVnode<H> {
        HandlerVnode {
            partition,
            factory,
            handler: None,
            skipped: SkippedValues::new(),
        }
    }

    fn handler(&mut self) -> &mut H {
        let create = || (self.factory)(self.partition);
        self.handler.get_or_insert_with(create)
    }

    /// Executes a command under the actor's lock, which happens only if a user's own vnode wraps
    /// this one.
    fn execute_inline(
        &mut self,
        cx: &Context<'_>,
        call: &Call<'_>,
    ) -> Result<CallDecision, HandlerError> {
        let invocation = Invocation {
            node: cx.node.clone(),
            vnode_id: VnodeId {
                service: call.reader.service,
                partition: cx.partition,
            },
            slots: call.reader.replica.span(),
            wall_ms: cx.wall_ms,
            timer_wall_ms: cx.wall_ms,
            now_ms: 0,
            is_clock_disputed: false,
            is_fallback: call.is_fallback(),
            unique_id: 0,
            schedule_capacity: Err(WRAPPED),
            futures: Err(WRAPPED),
            message_ids: None,
            ignores_receipts: false,
        };
        let mut transaction = Transaction::new(&invocation, &call.reader);
        Ok(CallDecision::Batch {
            reply: command::call(self.handler(), &mut transaction, &call.key, &call.command)?,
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
                let value = decode_value(&key, &value)?;
                page.push((key, value));
            }
        }
        let items = self.handler().handle_coverage(query, page)?;
        items.iter().map(|item| encode(item, "an item")).collect()
    }
}

impl<H> Drop for HandlerVnode<H> {
    fn drop(&mut self) {
        // The panic hook has reported a panic, which must not fail the node's shutdown.
        let _ = catch_panic(|| self.handler = None);
    }
}

impl EntrySource for PartitionReader<'_> {
    fn get(&self, key: &Bytes) -> Result<Option<Bytes>, HandlerError> {
        PartitionReader::get(self, key).map_err(|error| HandlerError::Storage(error.to_string()))
    }

    fn page(&self, range: &PageRange) -> Result<EntryPage, HandlerError> {
        PartitionReader::page(self, range).map_err(|error| HandlerError::Storage(error.to_string()))
    }

    fn check_message(&self, _: &str, _: &[u8]) -> Result<(), HandlerError> {
        Err(HandlerError::Unsupported(WRAPPED.to_owned()))
    }

    fn elapsed_ms(&self) -> u64 {
        0
    }
}

impl<H: Handler> DetachedVnode for HandlerVnode<H> {
    fn activate(
        &mut self,
        invocation: &Invocation,
        source: &dyn EntrySource,
    ) -> Result<(), HandlerError> {
        let skipped = RefCell::default();
        let mut transaction = Transaction::new(invocation, source);
        transaction.skipped = Skipping::Into(&skipped);
        self.handler()
            .activate(&Entries::new(&[], &mut transaction))?;
        self.skipped = skipped.take();
        Ok(())
    }

    fn skipped_value(&self) -> Option<&HandlerError> {
        self.skipped.values().next()
    }

    fn command_check(&self) -> CommandCheck {
        |command| {
            decode::<H::Command>(command, "the message as a command of its receiver").map(drop)
        }
    }

    fn deactivate(&mut self) {
        self.skipped.clear();
        if let Some(handler) = &mut self.handler {
            handler.deactivate();
        }
    }

    fn execute(
        &mut self,
        invocation: &Invocation,
        source: &dyn EntrySource,
        call: &PendingCall,
    ) -> Outcome {
        let create = || (self.factory)(self.partition);
        let handler = self.handler.get_or_insert_with(create);
        command::execute(
            invocation,
            source,
            &self.skipped,
            call,
            &mut |transaction| command::call(handler, transaction, &call.key, &call.command),
        )
    }
}

fn reject(text: String) -> Decision {
    Decision::Answer(rejected(text), Bytes::new())
}

impl<H: Handler> Vnode for HandlerVnode<H> {
    fn handle_command(&mut self, _: &Context<'_>, _: Command, _: Bytes) -> Decision {
        reject("the service accepts only its own commands".to_owned())
    }

    fn handle_call(&mut self, cx: &Context<'_>, call: Call<'_>) -> CallDecision {
        let decision = self.execute_inline(cx, &call);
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

    fn runs_on_fallbacks(&self) -> bool {
        H::runs_on_fallbacks()
    }

    fn detach(&self) -> Option<Box<dyn DetachedVnode>> {
        Some(Box::new(HandlerVnode::new(
            self.partition,
            self.factory.clone(),
        )))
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
            // Dropping the handler during a panic of `stop` could abort the process.
            let stopped = catch_unwind(AssertUnwindSafe(|| handler.stop()));
            drop(handler);
            stopped.unwrap_or_else(|panic| resume_unwind(panic));
        }
    }
}
