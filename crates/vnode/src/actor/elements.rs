//! Stores a collection's element together with the metadata record that it implies.
//!
//! **Invariant:** a replica that acknowledges an element can serve it by itself. One batch has both
//! entries, with their marks and hints, and a handoff forwards both.

use bytes::Bytes;
use rkv_messages::message::Command;
use rkv_ring::NodeName;
use rkv_storage::StoreKey;

use super::Actor;
use super::commands::CommandEnv;
use crate::cx::Cx;
use crate::effect::{Effect, send_reply};
use crate::replica_store::Write;
use crate::reply::{PendingReply, failed};
use crate::service::Decision;
use crate::writer::{Continuation, SyncMode};

/// An element as a coordinator has sent it.
pub(super) struct Element {
    pub(super) key: Bytes,
    pub(super) entry: Bytes,
}

impl Element {
    /// Returns `None` unless `key` is the store key of an element.
    pub(super) fn of(key: &Bytes, entry: &Bytes) -> Option<Element> {
        StoreKey::is_part(key).then(|| Element {
            key: key.clone(),
            entry: entry.clone(),
        })
    }
}

/// Returns the element that a command writes, if it writes one.
pub(super) fn element_of(command: &Command, body: &Bytes) -> Option<Element> {
    match command {
        Command::Put { key, .. } | Command::Repair { key } => Element::of(key, body),
        _ => None,
    }
}

impl Actor {
    /// Returns the update of the metadata record of `element`, unless `decision` rejects that.
    pub(super) fn record_decision(
        &mut self,
        env: CommandEnv<'_>,
        element: Option<Element>,
        decision: &Decision,
    ) -> Option<Decision> {
        let element = element.filter(|_| !matches!(decision, Decision::Answer(..)))?;
        self.with_context(env, |vnode, context| {
            vnode.update_record(context, &element.key, &element.entry)
        })
    }

    /// Executes the decisions for a metadata record and its element as one write, with hints for
    /// the owners in `hint_for`. Replies once that has completed and any handoff target has both.
    pub(super) fn store_with_record(
        &mut self,
        cx: &Cx<'_>,
        decisions: [Decision; 2],
        hint_for: &[NodeName],
        pending: PendingReply,
        effects: &mut Vec<Effect>,
    ) {
        let (mut writes, mut hints) = (Vec::with_capacity(2), Vec::new());
        for decision in decisions {
            let (key, value, known) = match decision {
                Decision::Write {
                    key, value, known, ..
                } => (key, Some(value), known),
                Decision::Held { key } => (key, None, None),
                Decision::Answer(reply, _) => return send_reply(pending.to, reply, effects),
            };
            if !hint_for.is_empty() {
                match self
                    .contents()
                    .hint_of_key(cx, &key, hint_for, value.as_ref())
                {
                    Ok(hint) => hints.push(hint),
                    Err(error) => return send_reply(pending.to, failed(&error), effects),
                }
            }
            writes.extend(value.map(|value| Write::put(key, value).knowing(known)));
        }
        if let Some(error) = self.capacity_error(cx.store, &writes) {
            return send_reply(pending.to, failed(&error), effects);
        }
        let writes_both = writes.len() == 2;
        let then = Continuation::Answer(
            pending,
            self.source.forward_batch(&self.phase, &writes, effects),
        );
        let batch = hints.into_iter().chain(writes);
        match writes_both {
            true => self
                .writer()
                .write(cx, batch, SyncMode::Configured, then, effects),
            // The other entry may still be in flight.
            false => {
                self.writer()
                    .write_and_confirm(cx, batch, SyncMode::Configured, then, effects)
            }
        }
    }
}
