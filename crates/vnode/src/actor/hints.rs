//! Stores the writes that owners missed, and serves commands as their fallback.

use rkv_messages::message::{Answer, Command};
use rkv_storage::{Space, StoreKey};

use super::reply::{PendingReply, bad_key, failed, send_reply};
use super::writes::Continuation;
use super::{Actor, Request};
use crate::cx::Cx;
use crate::effect::Effect;
use crate::replica_store::hint::Hint;
use crate::replica_store::{Contents, Write};
use crate::service::{Context, Decision};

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
        if !self.replica.is_place_of(&key) {
            return send_reply(to, bad_key(), effects);
        }
        let hint_key = StoreKey::respace(&key, Space::Hint);
        let existing = match self.contents().hint_at(cx, &hint_key) {
            Ok(existing) => existing,
            Err(error) => return send_reply(to, failed(&error), effects),
        };
        let entry = existing.as_ref().and_then(|hint| hint.entry.clone());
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
        match self.vnode.handle_command(&context, command, body) {
            Decision::Write { value, answer, .. } => {
                let ring = Some(cx.view.id());
                let mut hint = existing.unwrap_or_else(|| Hint::under(cx.view.id()));
                hint.absorb(ring, &hint_for, true);
                hint.entry = Some(value);
                let pending = PendingReply {
                    to,
                    reply: answer,
                    until_ms,
                    replication: None,
                };
                let writes = vec![Write::put(hint_key, hint.encode())];
                self.write_then_reply(cx, writes, pending, None, effects);
            }
            Decision::Held { .. } => {
                let pending = PendingReply::stored(to, until_ms);
                let then = Continuation::Answer(pending, None);
                self.write_and_confirm(cx, None, false, then, effects);
            }
            Decision::Answer(answer, body) => effects.push(Effect::Answer { to, answer, body }),
        }
    }

    /// Stores a hint for owners that turned out not to acknowledge a write.
    pub(super) fn keep_hint(&mut self, cx: &Cx<'_>, request: Request, effects: &mut Vec<Effect>) {
        let until_ms = request.until_ms(cx);
        let Command::Hint { key, missing } = request.command else {
            unreachable!("expected a hint command");
        };
        if !self.replica.is_place_of(&key) {
            return send_reply(request.to, bad_key(), effects);
        }
        let Some(body) = self.contents().above(cx, &key, request.body) else {
            return send_reply(request.to, Answer::Stored, effects);
        };
        let write = if self.is_owner(cx) {
            self.contents().hint_of_key(cx, &key, &missing, Some(&body))
        } else {
            self.contents().hint_of_entry(cx, &key, &missing, &body)
        };
        match write {
            Ok(write) => {
                let pending = PendingReply::stored(request.to, until_ms);
                self.write_then_reply(cx, vec![write], pending, None, effects);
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
        self.write_in_background(cx, writes, effects);
    }
}
