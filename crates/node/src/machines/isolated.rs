//! Prevents failures in user-defined services from crashing the node.
//!
//! A panic in the middle of a vnode's step ends the process, because the framework's own state
//! may be half updated. User code only returns decisions and changes none of that state, so its
//! panics are caught here, where the call can still fail cleanly.

use rkv_groups::machine::guarded;
use rkv_messages::MAX_BODY;
use rkv_messages::machine::{MAX_INLINE_BYTES, check_size};
use rkv_quorum::clock::Timestamp;
use rkv_vnode::service::{Call, CallDecision, ElementAction, FlushFilter};

use crate::{
    Answer, Bytes, Command, Context, Decision, EntryMeta, Merged, NodeName, Partition, Service,
    ServiceId, Vnode,
};

/// A service whose vnodes are [`IsolatedVnode`]s.
pub(crate) struct Isolated<S>(pub(crate) S);

impl<S: Service> Service for Isolated<S> {
    fn id(&self) -> ServiceId {
        self.0.id()
    }

    fn name(&self) -> &'static str {
        self.0.name()
    }

    fn vnode(&self, partition: Partition) -> Box<dyn Vnode> {
        Box::new(IsolatedVnode(self.0.vnode(partition)))
    }

    fn has_entries(&self) -> bool {
        self.0.has_entries()
    }

    fn is_coordinated(&self) -> bool {
        self.0.is_coordinated()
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

/// Returns `None` if `run` panics. The panic hook has printed the message by then.
fn caught<T>(run: impl FnOnce() -> T) -> Option<T> {
    guarded(|| Ok(run())).ok()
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
struct IsolatedVnode(Box<dyn Vnode>);

impl IsolatedVnode {
    fn or_default<T>(&self, call: impl Fn(&dyn Vnode) -> T) -> T {
        caught(|| call(&*self.0)).unwrap_or_else(|| call(&Defaults))
    }
}

#[deny(
    clippy::missing_trait_methods,
    reason = "every callback must be forwarded"
)]
impl Vnode for IsolatedVnode {
    fn handle_command(&mut self, cx: &Context<'_>, command: Command, body: Bytes) -> Decision {
        let decision = guarded(|| {
            let decision = self.0.handle_command(cx, command, body);
            check_sizes(&decision).map(|()| decision)
        });
        decision.unwrap_or_else(reject)
    }

    fn handle_call(&mut self, cx: &Context<'_>, call: Call<'_>) -> CallDecision {
        let decision = guarded(|| {
            let decision = self.0.handle_call(cx, call);
            check_call_sizes(&decision).map(|()| decision)
        });
        decision.unwrap_or_else(|text| CallDecision::Single(reject(text)))
    }

    fn handle_coverage(
        &mut self,
        query: &Bytes,
        entries: Vec<(Bytes, Bytes)>,
    ) -> Result<Vec<Bytes>, String> {
        guarded(|| self.0.handle_coverage(query, entries))
    }

    fn has_sorted_keys(&self) -> bool {
        self.or_default(|vnode| vnode.has_sorted_keys())
    }

    fn merge(&self, stored: Option<&Bytes>, incoming: &Bytes) -> Merged {
        self.or_default(|vnode| vnode.merge(stored, incoming))
    }

    fn try_merge(&self, stored: Option<&Bytes>, incoming: &Bytes) -> Result<Merged, String> {
        guarded(|| self.0.try_merge(stored, incoming))
    }

    fn digest(&self, entry: &[u8]) -> u64 {
        self.or_default(|vnode| vnode.digest(entry))
    }

    fn nature(&self, entry: &[u8]) -> EntryMeta {
        caught(|| self.0.nature(entry)).unwrap_or_else(|| EntryMeta {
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
        guarded(|| self.0.handoff_starting(to))
    }

    fn handoff_finished(&mut self, to: &NodeName) {
        caught(|| self.0.handoff_finished(to));
    }

    fn handoff_cancelled(&mut self) {
        caught(|| self.0.handoff_cancelled());
    }

    fn start(&mut self) {
        caught(|| self.0.start());
    }

    fn stop(&mut self) {
        caught(|| self.0.stop());
    }
}
