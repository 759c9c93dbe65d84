//! Stores the writes that owners missed, and serves commands as their fallback.

use bytes::Bytes;
use rkv_messages::message::{Answer, Command};
use rkv_storage::{Space, StoreKey};

use super::elements::{Element, element_of};
use super::{Actor, Request};
use crate::cx::Cx;
use crate::effect::{Effect, send_reply};
use crate::replica_store::hint::Hint;
use crate::replica_store::{Contents, Write};
use crate::reply::{PendingReply, bad_key, failed};
use crate::service::{Context, Decision, Vnode};
use crate::writer::{Continuation, Merge, SyncMode};

impl Actor {
    /// Executes a command as a fallback, on the key's hint instead of its data.
    pub(super) fn command_on_hint(
        &mut self,
        cx: &Cx<'_>,
        request: Request,
        effects: &mut Vec<Effect>,
    ) {
        let until_ms = request.until_ms(cx);
        let Request {
            to, command, body, ..
        } = request;
        let (key, hint_for) = match &command {
            Command::Put { key, hint_for } => (key.clone(), hint_for.clone()),
            Command::Get { key } => (key.clone(), Vec::new()),
            _ => return send_reply(to, Answer::NotOwner(cx.view.id()), effects),
        };
        if !self.replica.owns_key(&key) {
            return send_reply(to, bad_key(), effects);
        }
        let hint_key = StoreKey::respace(&key, Space::Hint);
        let existing = match self.contents().hint_at(cx, &hint_key) {
            Ok(existing) => existing,
            Err(error) => return send_reply(to, failed(&error), effects),
        };
        let entry = existing.as_ref().and_then(|hint| hint.entry.clone());
        let element = element_of(&command, &body);
        let decision = self.with_hint_context(cx, entry, |vnode, context| {
            vnode.handle_command(context, command, body)
        });
        let (write, reply) = match decision {
            Decision::Write { value, answer, .. } => {
                let mut hint = existing.unwrap_or_else(|| Hint::under(cx.view.id()));
                hint.absorb(Some(cx.view.id()), &hint_for, true);
                hint.entry = Some(value);
                (Some(Write::put(hint_key, hint.encode())), answer)
            }
            Decision::Held { .. } => (None, Answer::Stored),
            Decision::Answer(answer, body) => {
                return effects.push(Effect::Answer { to, answer, body });
            }
        };
        let record = self.implied_record(cx, element).map(|(key, record)| {
            self.contents()
                .hint_of_entry(cx, &key, (&hint_for, true), &record)
        });
        let record = match record.transpose() {
            Ok(record) => record,
            Err(error) => return send_reply(to, failed(&error), effects),
        };
        let pending = PendingReply {
            reply,
            ..PendingReply::stored(to, until_ms)
        };
        match write {
            Some(write) => {
                let writes = record.into_iter().chain([write]);
                self.writer().write_then_reply(cx, writes, pending, effects);
            }
            None => {
                let then = Continuation::Answer(pending, None);
                self.writer()
                    .write_and_confirm(cx, record, SyncMode::Configured, then, effects);
            }
        }
    }

    /// Calls the vnode with a context in which every lookup returns `entry`.
    fn with_hint_context<T>(
        &mut self,
        cx: &Cx<'_>,
        entry: Option<Bytes>,
        call: impl FnOnce(&mut dyn Vnode, &Context<'_>) -> T,
    ) -> T {
        let context = Context {
            node: cx.view.me(),
            partition: self.id.partition,
            wall_ms: cx.wall_ms,
            floor: None,
            floors: self.replica.floors(),
            reaped: 0,
            held: &|_| Ok(entry.clone()),
            look: &|_, see| {
                see(entry.as_deref());
                Ok(())
            },
        };
        call(&mut *self.vnode, &context)
    }

    /// Returns the key and the entry of the metadata record that `element` implies by itself. The
    /// hint of an element is always stored with one of that record.
    fn implied_record(&mut self, cx: &Cx<'_>, element: Option<Element>) -> Option<(Bytes, Bytes)> {
        let Element { key, entry } = element?;
        let decision = self.with_hint_context(cx, None, |vnode, context| {
            vnode.update_record(context, &key, &entry)
        });
        match decision? {
            Decision::Write { key, value, .. } => Some((key, value)),
            Decision::Held { .. } | Decision::Answer(..) => None,
        }
    }

    /// Stores a hint for owners that turned out not to acknowledge a write.
    pub(super) fn keep_hint(&mut self, cx: &Cx<'_>, request: Request, effects: &mut Vec<Effect>) {
        let until_ms = request.until_ms(cx);
        let Command::Hint { key, missing } = request.command else {
            unreachable!("expected a hint command");
        };
        if !self.replica.owns_key(&key) {
            return send_reply(request.to, bad_key(), effects);
        }
        let Some(body) = self.contents().above(cx, &key, request.body) else {
            return send_reply(request.to, Answer::Stored, effects);
        };
        let record = self.implied_record(cx, Element::of(&key, &body));
        let hint = |(key, entry): (Bytes, Bytes)| match self.is_owner(cx) {
            true => self
                .contents()
                .hint_of_key(cx, &key, &missing, Some(&entry)),
            false => self
                .contents()
                .hint_of_entry(cx, &key, (&missing, false), &entry),
        };
        let entries = record.into_iter().chain([(key, body)]);
        match entries.map(hint).collect::<Result<Vec<_>, _>>() {
            Ok(writes) => {
                let pending = PendingReply::stored(request.to, until_ms);
                self.writer().write_then_reply(cx, writes, pending, effects);
            }
            Err(error) => send_reply(request.to, failed(&error), effects),
        }
    }

    /// Advances the delivery of hints to reachable owners.
    pub(super) fn pump_hints(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        let contents = Contents::new(&self.replica, &*self.vnode);
        let writes = self
            .hint_delivery
            .pump(cx, self.id, contents, &mut self.ids, effects);
        // A fallback that has become an owner merges its hints into its own entries.
        self.merge(cx, Merge::in_background(writes), effects);
    }
}
