//! Stores the writes that owners missed, and serves commands as their fallback.

use bytes::Bytes;
use rkv_messages::message::{Answer, Command};
use rkv_ring::NodeName;
use rkv_storage::{Error, Space, StoreKey};

use crate::transfer::backoff::Backoff;
use super::reply::{PendingReply, bad_key, failed, send_reply};
use super::writes::Continuation;
use super::{Actor, Request};
use crate::cx::Cx;
use crate::effect::Effect;
use crate::handoff::hint_drain::HintDrain;
use crate::replica_store::hint::Hint;
use crate::replica_store::{Contents, Write};
use crate::service::{Context, Decision, Merged};
use crate::transfer::permits::{TransferClass, TransferPermit};

/// The state of a replica's hint delivery.
#[derive(Debug, Default)]
pub(crate) struct HintDelivery {
    /// The drain in progress.
    pub(crate) drain: Option<HintDrain>,
    /// Held while hints are being sent.
    permit: Option<TransferPermit>,
    pub(super) backoff: Backoff,
}

impl HintDelivery {
    /// Returns whether the drain is waiting for a permit.
    pub(crate) fn waits_for_permit(&self, now_ms: u64) -> bool {
        let drain = self.drain.as_ref();
        self.permit.is_none() && drain.is_some_and(|drain| !drain.is_resting(now_ms))
    }

    /// Returns the reason why hints are not being delivered.
    pub(crate) fn trouble(&self) -> Option<&String> {
        let drain = self.drain.as_ref();
        drain
            .and_then(|drain| drain.trouble.as_ref())
            .or(self.backoff.trouble())
    }
}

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
        let existing = match self.hint_at(cx, &hint_key) {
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
                self.write(
                    cx,
                    writes,
                    false,
                    Continuation::Answer(pending, None),
                    effects,
                );
            }
            Decision::Held { .. } => {
                let pending = PendingReply::stored(to, until_ms);
                self.write(
                    cx,
                    Vec::new(),
                    false,
                    Continuation::Answer(pending, None),
                    effects,
                );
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
        let Some(body) = self.above(cx, &key, request.body) else {
            return send_reply(request.to, Answer::Stored, effects);
        };
        let write = if cx.view.owns(self.id.partition) && self.phase.answers() {
            self.hint_of_key(cx, &key, &missing, Some(&body))
        } else {
            self.hint_of_entry(cx, &key, &missing, &body)
        };
        match write {
            Ok(write) => {
                let pending = PendingReply::stored(request.to, until_ms);
                self.write(
                    cx,
                    vec![write],
                    false,
                    Continuation::Answer(pending, None),
                    effects,
                );
            }
            Err(error) => send_reply(request.to, failed(&error), effects),
        }
    }

    /// Returns the write of a key-only hint, which delivers this node's entry at the time of
    /// delivery. If the hint has an entry from before this node was an owner, that entry is kept
    /// and merged with the stored and written ones.
    pub(super) fn hint_of_key(
        &self,
        cx: &Cx<'_>,
        key: &Bytes,
        missing: &[NodeName],
        written: Option<&Bytes>,
    ) -> Result<Write, Error> {
        let hint_key = StoreKey::respace(key, Space::Hint);
        let existing = self.hint_at(cx, &hint_key)?;
        let mut hint = existing.unwrap_or_else(|| Hint::under(cx.view.id()));
        hint.absorb(Some(cx.view.id()), missing, false);
        if hint.entry.is_some() {
            let stored = self.replica.get(cx.store, key)?;
            for entry in [stored.as_ref(), written].into_iter().flatten() {
                if let Merged::Changed(merged) = self.vnode.merge(hint.entry.as_ref(), entry) {
                    hint.entry = Some(merged);
                }
            }
        }
        Ok(Write::put(hint_key, hint.encode()))
    }

    fn hint_of_entry(
        &self,
        cx: &Cx<'_>,
        key: &Bytes,
        missing: &[NodeName],
        entry: &Bytes,
    ) -> Result<Write, Error> {
        let hint_key = StoreKey::respace(key, Space::Hint);
        let existing = self.hint_at(cx, &hint_key)?;
        let mut hint = existing.unwrap_or_else(|| Hint::under(cx.view.id()));
        hint.absorb(Some(cx.view.id()), missing, false);
        if let Merged::Changed(merged) = self.vnode.merge(hint.entry.as_ref(), entry) {
            hint.entry = Some(merged);
        }
        Ok(Write::put(hint_key, hint.encode()))
    }

    fn hint_at(&self, cx: &Cx<'_>, hint_key: &Bytes) -> Result<Option<Hint>, Error> {
        let stored = self.replica.get(cx.store, hint_key)?;
        Ok(stored.and_then(Hint::decode))
    }

    /// Advances the delivery of hints to reachable owners.
    pub(super) fn pump_hints(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        if self.hint_delivery.drain.is_none() {
            let idle = self.replica.hints() == 0
                || cx.is_paused()
                || !self.hint_delivery.backoff.is_over(cx.now_ms);
            if idle || !self.has_deliverable_hints(cx) {
                return;
            }
            self.hint_delivery.drain = Some(HintDrain::new(self.id, &self.replica));
        }
        if !self.acquire_hint_permit(cx) {
            return;
        }
        let Some(mut drain) = self.hint_delivery.drain.take() else {
            return;
        };
        let contents = Contents::new(&self.replica, &*self.vnode);
        let delivered = drain.delivered;
        match drain.pump(cx, contents, &mut self.ids, effects) {
            Ok(writes) => {
                if !writes.is_empty() {
                    self.write(cx, writes, false, Continuation::Nothing, effects);
                }
                cx.figures.drained(drain.delivered - delivered);
                if drain.delivered > delivered {
                    self.hint_delivery.backoff.moved();
                }
                if drain.is_finished() {
                    // The remaining hints are for unreachable owners.
                    self.hint_delivery.backoff.pause(cx.now_ms);
                } else {
                    self.hint_delivery.drain = Some(drain);
                }
            }
            Err(error) => self
                .hint_delivery
                .backoff
                .failed(cx.now_ms, error.to_string()),
        }
        let drain = self.hint_delivery.drain.as_ref();
        if drain.is_none_or(|drain| drain.is_resting(cx.now_ms)) {
            self.hint_delivery.permit = None;
        }
    }

    /// Returns whether any hint has a reachable recipient or can be dropped.
    fn has_deliverable_hints(&self, cx: &Cx<'_>) -> bool {
        let owners = cx.view.owners_of(self.id);
        let is_there = |node: &NodeName| cx.view.is_up(node);
        let counts = self.replica.addressed();
        counts.can_leave(cx.view.id(), &owners, is_there)
    }

    /// Returns whether the drain may advance, and acquires its permit if needed. It holds no permit
    /// while backing off or paused. A paused drain still settles the hints that were delivered.
    fn acquire_hint_permit(&mut self, cx: &Cx<'_>) -> bool {
        let drain = self.hint_delivery.drain.as_ref();
        if drain.is_some_and(|drain| drain.is_resting(cx.now_ms)) {
            self.hint_delivery.permit = None;
            return false;
        }
        if cx.is_paused() {
            self.hint_delivery.permit = None;
            return true;
        }
        if self.hint_delivery.permit.is_none() {
            self.hint_delivery.permit = cx.take_out(TransferClass::Hint, self.id);
        }
        self.hint_delivery.permit.is_some()
    }
}
