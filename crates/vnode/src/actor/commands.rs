//! Handles the commands sent to a replica.
//!
//! The actor first checks that the replica may answer in the requested role, then passes the
//! command to the service. A write is acknowledged once it has completed locally and, during a
//! handoff, at the target.

use bytes::Bytes;
use rkv_messages::listing::WITH_EVIDENCE;
use rkv_messages::message::{Answer, Command, Role};
use rkv_messages::rebuilding;
use rkv_messages::service::{CallExtras, CallScope, VnodeRequest};
use rkv_ring::NodeName;
use rkv_storage::{Error, Store, StoreKey};

use super::elements::element_of;
use super::listing::KeyQuery;
use super::{Actor, Request};
use crate::cx::Cx;
use crate::effect::{Effect, send_reply};
use crate::execution::CallRequest;
use crate::fault::Fault;
use crate::phase::Phase;
use crate::replica_store::Write;
use crate::reply::{PendingReply, bad_key, failed, rejected};
use crate::service::{Context, Decision, Vnode};
use crate::view::View;
use crate::writer::{Continuation, SyncMode, capacity_error};

/// The inputs from which a service's [`Context`] is built.
#[derive(Clone, Copy)]
pub(crate) struct CommandEnv<'a> {
    pub(crate) view: &'a View,
    pub(crate) store: &'a dyn Store,
    pub(crate) wall_ms: u64,
}

impl<'a> CommandEnv<'a> {
    pub(super) fn of(cx: &Cx<'a>) -> CommandEnv<'a> {
        CommandEnv {
            view: cx.view,
            store: cx.store,
            wall_ms: cx.wall_ms,
        }
    }
}

impl Actor {
    pub(super) fn command(&mut self, cx: &Cx<'_>, request: Request, effects: &mut Vec<Effect>) {
        if VnodeRequest::is_carried_by(&request.command) {
            return self.service_request(cx, request, effects);
        }
        if self.is_importing() {
            return send_reply(request.to, Answer::Busy, effects);
        }
        if self.must_confirm_read(&request) {
            return self.read_and_confirm(cx, request, effects);
        }
        if let Command::Inspect { key } = &request.command {
            let stored = match self.replica.get(cx.store, key) {
                Ok(stored) => stored,
                Err(error) => return send_reply(request.to, failed(&error), effects),
            };
            return effects.push(Effect::Answer {
                to: request.to,
                answer: Answer::Held(self.state()),
                body: stored.unwrap_or_default(),
            });
        }
        // The ring may have changed while the command was queued. An empty page would be wrong.
        if let Command::Keys { from: key, .. } | Command::Parts { whole: key, .. } =
            &request.command
            && cx.is_coordinated
            && StoreKey::keyspace_of(key).is_some_and(|it| self.replica.floors().is_dropped(it))
        {
            let reply = rejected("the keyspace was dropped or replaced");
            return send_reply(request.to, reply, effects);
        }
        if let Command::Keys {
            from,
            to,
            most: limit,
        } = request.command
        {
            let query = KeyQuery {
                from,
                to,
                limit: limit as usize,
                with_evidence: request.body == WITH_EVIDENCE
                    || rebuilding::parse_request(&request.body).is_some(),
                is_rebuilding: self.replies_as_rebuilding(cx, &request.body),
            };
            return self.list_keys(cx, request.to, query, effects);
        }
        if let Command::Parts { .. } = request.command {
            return self.list_parts(cx, request, effects);
        }
        if self.replica.is_full() {
            return send_reply(request.to, Answer::Busy, effects);
        }
        if matches!(request.command, Command::Hint { .. }) {
            return self.keep_hint(cx, request, effects);
        }
        if request.role == Role::Fallback {
            return self.command_on_hint(cx, request, effects);
        }
        if !self.may_answer(cx, request.role) {
            return send_reply(request.to, Answer::NotOwner(cx.view.id()), effects);
        }
        if cx.has_executor()
            && let Command::Custom(command) = &request.command
        {
            let call = CallRequest {
                key: request.body.clone(),
                command: command.clone(),
                scope: CallScope::default(),
                extras: CallExtras::default(),
            };
            return self.call(cx, call, request, effects);
        }
        let writes = matches!(
            request.command,
            Command::Put { .. } | Command::Repair { .. }
        );
        if self.phase.relays_reads() && !writes {
            return self.relay(cx, request, effects);
        }
        self.decide(cx, request, effects);
    }

    /// Returns whether the replica may answer in `role`.
    pub(super) fn may_answer(&self, cx: &Cx<'_>, role: Role) -> bool {
        let owns = cx.view.owns(self.id.partition);
        match role {
            Role::Owner => self.phase.answers() && owns,
            Role::Fallback => false,
            Role::Relayed(relayed_session) => match &self.phase {
                Phase::Receiving {
                    session, complete, ..
                } => *complete && *session == relayed_session,
                phase => matches!(phase, Phase::Serving) && owns,
            },
        }
    }

    /// Passes the command to the service and executes its decision.
    pub(super) fn decide(&mut self, cx: &Cx<'_>, request: Request, effects: &mut Vec<Effect>) {
        let until_ms = request.until_ms(cx);
        match request.command {
            Command::Put { ref key, .. }
            | Command::Get { ref key }
            | Command::Repair { ref key }
                if !self.replica.owns_key(key) =>
            {
                send_reply(request.to, bad_key(), effects);
            }
            // An executor replicates a batch of one entry in this form, which every release accepts.
            Command::Repair { key } if !cx.is_coordinated => {
                let pending = PendingReply::stored(request.to, until_ms);
                self.merge_replicated_entry(cx, key, request.body, pending, effects);
            }
            _ => self.execute_locally(cx, request, effects),
        }
    }

    /// Executes a command that affects only this replica.
    fn execute_locally(&mut self, cx: &Cx<'_>, request: Request, effects: &mut Vec<Effect>) {
        let until_ms = request.until_ms(cx);
        let pending = PendingReply::stored(request.to, until_ms);
        let (command, mut body) = (request.command, request.body);
        let mut hint_for = Vec::new();
        match &command {
            Command::Put {
                key,
                hint_for: owners,
            } => {
                self.replica.prefetch(key);
                hint_for.clone_from(owners);
            }
            Command::Repair { key } => match self.contents().above(cx, key, body) {
                Some(unflushed) => body = unflushed,
                None => return send_reply(pending.to, Answer::Stored, effects),
            },
            _ => {}
        }
        let element = element_of(&command, &body);
        let is_rebuilding =
            matches!(command, Command::Get { .. }) && self.replies_as_rebuilding(cx, &body);
        let mut decision = self.call_service(CommandEnv::of(cx), command, body);
        if let Some(record) = self.record_decision(CommandEnv::of(cx), element, &decision) {
            return self.store_with_record(cx, [record, decision], &hint_for, pending, effects);
        }
        // A replica that may be missing writes must not count towards a read quorum.
        if let Decision::Answer(answer @ (Answer::Found | Answer::NotFound), _) = &mut decision
            && matches!(self.phase, Phase::CatchingUp { .. })
            && request.role == Role::Owner
            && cx.settings.fault.active() != Fault::EmptiedCopyVotes
        {
            *answer = match is_rebuilding {
                true => rebuilding::wrap(answer),
                false => Answer::CatchingUp,
            };
        }
        self.apply_decision(cx, decision, &hint_for, pending, effects);
    }

    /// Performs a decision on this replica, with hints for the owners in `hint_for`.
    pub(super) fn apply_decision(
        &mut self,
        cx: &Cx<'_>,
        decision: Decision,
        hint_for: &[NodeName],
        mut pending: PendingReply,
        effects: &mut Vec<Effect>,
    ) {
        match decision {
            Decision::Write {
                key,
                value,
                answer,
                known,
            } => {
                pending.reply = answer;
                let write = Write::put(key, value).knowing(known);
                self.write_and_answer(cx, write, hint_for, pending, effects);
            }
            Decision::Held { key } => {
                // The entry may still be in flight to the disk or the handoff target, and the reply
                // must wait for both. A forwarding replica may have entries that its target lacks,
                // even after their session has ended.
                let is_stored =
                    !self.replica.has_write_in_flight(&key) && !self.replica.is_committing();
                let has_target =
                    self.source.has_session() || self.source.last_gate(&self.phase).is_some();
                if is_stored && hint_for.is_empty() && !has_target {
                    return send_reply(pending.to, Answer::Stored, effects);
                }
                self.answer_when_held(cx, &key, hint_for, pending, effects);
            }
            Decision::Answer(answer, body) => {
                let to = pending.to;
                effects.push(Effect::Answer { to, answer, body });
            }
        }
    }

    pub(super) fn call_service(
        &mut self,
        env: CommandEnv<'_>,
        command: Command,
        body: Bytes,
    ) -> Decision {
        self.counters.commands_handled += 1;
        self.with_context(env, |vnode, context| {
            vnode.handle_command(context, command, body)
        })
    }

    pub(super) fn with_context<T>(
        &mut self,
        env: CommandEnv<'_>,
        call: impl FnOnce(&mut dyn Vnode, &Context<'_>) -> T,
    ) -> T {
        let CommandEnv {
            view,
            store,
            wall_ms,
        } = env;
        let replica = &self.replica;
        let lookup = |key: &Bytes| replica.get(store, key);
        let look = |key: &Bytes, see: &mut dyn FnMut(Option<&[u8]>)| replica.look(store, key, see);
        let context = Context {
            node: view.me(),
            partition: self.id.partition,
            wall_ms,
            floor: self.phase.floor(),
            floors: self.replica.floors(),
            reaped: self.gc.reaping.watermark(),
            held: &lookup,
            look: &look,
        };
        call(&mut *self.vnode, &context)
    }

    pub(super) fn capacity_error(&self, store: &dyn Store, writes: &[Write]) -> Option<Error> {
        capacity_error(store, &*self.vnode, writes)
    }

    /// Writes an entry and a hint for the owners in `hint_for`. Replies once both have completed
    /// and any handoff target has the entry.
    pub(super) fn write_and_answer(
        &mut self,
        cx: &Cx<'_>,
        write: Write,
        hint_for: &[NodeName],
        pending: PendingReply,
        effects: &mut Vec<Effect>,
    ) {
        if let Some(error) = self.capacity_error(cx.store, std::slice::from_ref(&write)) {
            return send_reply(pending.to, failed(&error), effects);
        }
        let mut hint = None;
        if !hint_for.is_empty() {
            match self
                .contents()
                .hint_of_key(cx, &write.key, hint_for, write.value.as_ref())
            {
                Ok(write) => hint = Some(write),
                Err(error) => return send_reply(pending.to, failed(&error), effects),
            }
        }
        let gate = match &write.value {
            Some(value) => (self.source).forward(&self.phase, (&write.key, value), effects),
            None => self.source.last_gate(&self.phase),
        };
        let then = Continuation::Answer(pending, gate);
        match hint {
            Some(hint) => {
                self.writer()
                    .write(cx, [hint, write], SyncMode::Configured, then, effects)
            }
            None => self
                .writer()
                .write(cx, [write], SyncMode::Configured, then, effects),
        }
    }

    /// Like [`Actor::write_and_answer`], for an entry that is already stored or in flight.
    pub(super) fn answer_when_held(
        &mut self,
        cx: &Cx<'_>,
        key: &Bytes,
        hint_for: &[NodeName],
        pending: PendingReply,
        effects: &mut Vec<Effect>,
    ) {
        let mut hint = None;
        if !hint_for.is_empty() {
            match self.contents().hint_of_key(cx, key, hint_for, None) {
                Ok(write) => hint = Some(write),
                Err(error) => return send_reply(pending.to, failed(&error), effects),
            }
        }
        let then = Continuation::Answer(pending, self.source.last_gate(&self.phase));
        self.writer()
            .write_and_confirm(cx, hint, SyncMode::Configured, then, effects);
    }
}
