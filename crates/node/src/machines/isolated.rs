//! Prevents failures in user-defined services from crashing the node.
//!
//! A panic in the middle of a vnode's step ends the process, because the framework's own state
//! may be half updated. User code only returns decisions and changes none of that state, so its
//! panics are caught here, where the call can still fail cleanly.

use std::cell::Cell;
use std::sync::Arc;

use rkv_messages::MAX_BODY;
use rkv_messages::handler::BoxFuture;
use rkv_messages::machine::{MAX_INLINE_BYTES, check_size};
use rkv_quorum::clock::Timestamp;
use rkv_vnode::DetachedVnode;
use rkv_vnode::service::{Call, CallDecision, ElementAction, FlushFilter, catch_panic};
use tokio::runtime::Handle;

use crate::{
    Answer, Bytes, Command, Context, Decision, EntryMeta, Merged, NodeName, Partition, Service,
    ServiceId, Vnode,
};

/// A service whose vnodes are [`IsolatedVnode`]s.
pub(crate) struct Isolated {
    pub(crate) service: Arc<dyn Service>,
    /// `None` in a command that starts no node.
    pub(crate) runtime: Option<Handle>,
}

impl Service for Isolated {
    fn id(&self) -> ServiceId {
        self.service.id()
    }

    fn name(&self) -> &'static str {
        self.service.name()
    }

    fn vnode(&self, partition: Partition) -> Box<dyn Vnode> {
        let _context = self.runtime.as_ref().map(Handle::enter);
        Box::new(IsolatedVnode {
            vnode: self.service.vnode(partition),
            guard: Guard {
                runtime: self.runtime.clone(),
                failure: Cell::default(),
            },
        })
    }

    fn has_entries(&self) -> bool {
        self.service.has_entries()
    }

    fn is_coordinated(&self) -> bool {
        self.service.is_coordinated()
    }
}

/// Returns the decision that rejects a command, of which nothing was applied.
pub(crate) fn reject(text: String) -> Decision {
    let failure = Answer::Failed {
        text,
        maybe_applied: false,
    };
    Decision::Answer(failure, Bytes::new())
}

/// Fails if the reply or the new entry of `decision` does not fit into a message.
pub(crate) fn check_sizes(decision: &Decision) -> Result<(), String> {
    let (outcome, description, body) = match decision {
        Decision::Answer(outcome, body) => (outcome, "the reply", body),
        Decision::Write {
            answer: outcome,
            value,
            ..
        } => (outcome, "the new state", value),
        Decision::Held { .. } => return Ok(()),
    };
    if let Answer::Custom(reply) = outcome {
        check_size("the reply", reply.len(), MAX_INLINE_BYTES)?;
    }
    check_size(description, body.len(), MAX_BODY)
}

/// Like [`check_sizes`], for the outcome of a call.
fn check_call_sizes(decision: &CallDecision) -> Result<(), String> {
    /// An upper bound on the bytes that frame one entry in a message.
    const ENTRY_OVERHEAD: usize = 32;
    match decision {
        CallDecision::Single(decision) => check_sizes(decision),
        CallDecision::Batch { entries, reply } => {
            check_size("the reply", reply.len(), MAX_INLINE_BYTES)?;
            let sizes = entries.iter().map(|(key, entry)| key.len() + entry.len());
            let bytes = sizes.sum::<usize>() + entries.len() * ENTRY_OVERHEAD;
            check_size("the command's write batch", bytes, MAX_BODY)
        }
        _ => Ok(()),
    }
}

/// Calls a vnode's code in the context of the node's runtime, on whichever thread.
struct Guard {
    runtime: Option<Handle>,
    /// The last panic that no caller has seen.
    failure: Cell<Option<String>>,
}

impl Guard {
    /// Returns a panic of `run` as an error.
    fn fallible<T>(&self, run: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
        let _context = self.runtime.as_ref().map(Handle::enter);
        catch_panic(run).flatten()
    }

    /// Returns `None` if `run` panics, which raises an alarm.
    fn infallible<T>(&self, run: impl FnOnce() -> T) -> Option<T> {
        let result = self.fallible(|| Ok(run()));
        result.map_err(|text| self.failure.set(Some(text))).ok()
    }
}

/// Supplies the trait's default results, none of which discards an entry.
struct Defaults;

impl Vnode for Defaults {
    fn handle_command(&mut self, _: &Context<'_>, _: Command, _: Bytes) -> Decision {
        reject("the service accepts no commands".to_owned())
    }

    fn merge(&self, stored: Option<&Bytes>, incoming: &Bytes) -> Merged {
        match stored {
            Some(_) => Merged::Unchanged,
            None => Merged::Changed(incoming.clone()),
        }
    }
}

/// A user's vnode. A callback that panics fails, or returns its default if it cannot fail.
struct IsolatedVnode {
    vnode: Box<dyn Vnode>,
    guard: Guard,
}

impl Drop for IsolatedVnode {
    fn drop(&mut self) {
        self.guard.infallible(|| self.vnode = Box::new(Defaults));
    }
}

impl IsolatedVnode {
    fn or_default<T>(&self, call: impl Fn(&dyn Vnode) -> T) -> T {
        self.guard
            .infallible(|| call(&*self.vnode))
            .unwrap_or_else(|| call(&Defaults))
    }
}

#[deny(
    clippy::missing_trait_methods,
    reason = "every callback must be forwarded"
)]
impl Vnode for IsolatedVnode {
    fn handle_command(&mut self, cx: &Context<'_>, command: Command, body: Bytes) -> Decision {
        let decision = self.guard.fallible(|| {
            let decision = self.vnode.handle_command(cx, command, body);
            check_sizes(&decision).map(|()| decision)
        });
        decision.unwrap_or_else(reject)
    }

    fn handle_call(&mut self, cx: &Context<'_>, call: Call<'_>) -> CallDecision {
        let decision = self.guard.fallible(|| {
            let decision = self.vnode.handle_call(cx, call);
            check_call_sizes(&decision).map(|()| decision)
        });
        decision.unwrap_or_else(|text| CallDecision::Single(reject(text)))
    }

    fn handle_coverage(
        &mut self,
        query: &Bytes,
        entries: Vec<(Bytes, Bytes)>,
    ) -> Result<Vec<Bytes>, String> {
        self.guard
            .fallible(|| self.vnode.handle_coverage(query, entries))
    }

    fn has_sorted_keys(&self) -> bool {
        self.or_default(|vnode| vnode.has_sorted_keys())
    }

    fn runs_on_fallbacks(&self) -> bool {
        self.or_default(|vnode| vnode.runs_on_fallbacks())
    }

    fn detach(&self) -> Option<Box<dyn DetachedVnode>> {
        self.vnode.detach()
    }

    fn is_stale_read(&self, command: &Bytes) -> bool {
        self.vnode.is_stale_read(command)
    }

    fn take_futures(&mut self) -> Vec<BoxFuture> {
        self.vnode.take_futures()
    }

    fn take_failure(&mut self) -> Option<String> {
        self.guard.failure.take()
    }

    fn merge(&self, stored: Option<&Bytes>, incoming: &Bytes) -> Merged {
        self.or_default(|vnode| vnode.merge(stored, incoming))
    }

    fn try_merge(&self, stored: Option<&Bytes>, incoming: &Bytes) -> Result<Merged, String> {
        self.guard
            .fallible(|| self.vnode.try_merge(stored, incoming))
    }

    fn digest(&self, entry: &[u8]) -> u64 {
        self.or_default(|vnode| vnode.digest(entry))
    }

    fn nature(&self, entry: &[u8]) -> EntryMeta {
        self.guard
            .infallible(|| self.vnode.nature(entry))
            .unwrap_or_else(|| EntryMeta {
                digest: self.digest(entry),
                ..Defaults.nature(entry)
            })
    }

    fn parts(&self, key: &Bytes, entry: &[u8]) -> Option<(Bytes, Bytes)> {
        self.or_default(|vnode| vnode.parts(key, entry))
    }

    fn update_record(&self, cx: &Context<'_>, key: &Bytes, entry: &[u8]) -> Option<Decision> {
        self.or_default(|vnode| vnode.update_record(cx, key, entry))
    }

    fn holds(&self, collection: &[u8], part: &[u8], wall_ms: u64) -> bool {
        self.or_default(|vnode| vnode.holds(collection, part, wall_ms))
    }

    fn fate(&self, collection: &[u8], part: &Bytes, wall_ms: u64) -> ElementAction {
        self.or_default(|vnode| vnode.fate(collection, part, wall_ms))
    }

    fn bared(&self, part: &Bytes) -> Option<Bytes> {
        self.or_default(|vnode| vnode.bared(part))
    }

    fn cut(&self) -> FlushFilter {
        self.or_default(|vnode| vnode.cut())
    }

    fn lifted(&self, entry: &Bytes, floor: u64, stamp: Timestamp) -> Option<Bytes> {
        self.or_default(|vnode| vnode.lifted(entry, floor, stamp))
    }

    fn shrunk(&self, entry: &Bytes, wall_ms: u64) -> Option<Bytes> {
        self.or_default(|vnode| vnode.shrunk(entry, wall_ms))
    }

    fn reopened(&self, entry: &Bytes, wall_ms: u64) -> Option<Bytes> {
        self.or_default(|vnode| vnode.reopened(entry, wall_ms))
    }

    fn finalized(&self, entry: &Bytes, wall_ms: u64) -> Option<(Bytes, u64)> {
        self.or_default(|vnode| vnode.finalized(entry, wall_ms))
    }

    fn handoff_starting(&mut self, to: &NodeName) -> Result<(), String> {
        self.guard.fallible(|| self.vnode.handoff_starting(to))
    }

    fn handoff_finished(&mut self, to: &NodeName) {
        self.guard.infallible(|| self.vnode.handoff_finished(to));
    }

    fn handoff_cancelled(&mut self) {
        self.guard.infallible(|| self.vnode.handoff_cancelled());
    }

    fn start(&mut self) {
        self.guard.infallible(|| self.vnode.start());
    }

    fn stop(&mut self) {
        self.guard.infallible(|| self.vnode.stop());
    }
}
