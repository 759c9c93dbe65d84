//! Recognises the messages of services that the network treats specially: calls and batches.

use std::ops::Range;

use bytes::Bytes;
use rand::RngExt;
use rkv_messages::message::{Command, Envelope, Message};
use rkv_messages::service::{CallExtras, VnodeRequest, unpack};

use crate::services::journal::{Observation, ServiceCommand};
use crate::world::World;

/// One in this many runs delays every batch, so that claims and grants overtake it.
const SLOW_BATCHES_ONE_IN: u64 = 5;
const BATCH_DELAY_MS: Range<u64> = 0..450;

/// Returns the service's command and its options, if `message` asks a vnode to execute one.
fn call_of(message: &Message) -> Option<(Bytes, CallExtras)> {
    let Message::Command { command, body, .. } = message else {
        return None;
    };
    match command {
        Command::Custom(command) => Some((command.clone(), CallExtras::default())),
        _ if VnodeRequest::is_carried_by(command) => call_in(unpack(body)?),
        _ => None,
    }
}

fn call_in(request: VnodeRequest) -> Option<(Bytes, CallExtras)> {
    match request {
        VnodeRequest::Call { command, .. } => Some((command, CallExtras::default())),
        VnodeRequest::CallWith {
            command, extras, ..
        } => Some((command, extras)),
        VnodeRequest::Relay { request, .. } => call_in(*request),
        _ => None,
    }
}

/// Returns whether `message` replicates the writes of a command.
fn is_batch(message: &Message) -> bool {
    match message {
        Message::Command { command, body, .. } if VnodeRequest::is_carried_by(command) => {
            matches!(unpack(body), Some(VnodeRequest::Merge(_)))
        }
        Message::Command { command, .. } => matches!(command, Command::Repair { .. }),
        _ => false,
    }
}

impl World {
    /// Returns whether `message` is a call in a run with services.
    pub(in crate::world) fn is_service_call(&self, message: &Message) -> bool {
        self.options.services.is_some() && call_of(message).is_some()
    }

    /// Invariant 57: no node sends a call to a node that it considers down. A stopping node exits
    /// soon after its peers do so, and a call that is then in transit has an unknown outcome.
    pub(in crate::world) fn check_call_recipient(&self, from: usize, to: usize) {
        let (sender, recipient) = (&self.nodes[from], &self.nodes[to].name);
        let running = sender.running.as_ref();
        if running.is_some_and(|running| running.engine.view().is_down(recipient)) {
            let violation = Observation::Violation(format!(
                "57 undelivered calls: {} sends a call to {recipient}, which it considers down",
                sender.name
            ));
            self.services.journal.lock().unchecked.push(violation);
        }
    }

    /// Returns a call to its sender as undelivered, as a link does whose connection is refused.
    ///
    /// Invariant 57: the sender does not report an unknown outcome for such a call.
    pub(in crate::world) fn return_call(&mut self, (from, to): (usize, usize), call: &Envelope) {
        if self.paused.contains_key(&from) {
            return;
        }
        // Only calls without an ID have a single attempt, to which an outcome can be attributed.
        let number = call_of(&call.message)
            .filter(|(_, extras)| extras.id.is_none())
            .and_then(|(command, _)| unpack::<ServiceCommand>(&command))
            .filter(|command| !command.operation.is_retried())
            .map(|command| command.call)
            .filter(|number| !self.services.journal.lock().unanswered.contains(number));
        self.count("call returned undelivered");
        let recipient = self.nodes[to].name.clone();
        self.with(from, |node_core| {
            node_core.unreachable(&recipient, std::slice::from_ref(call));
        });
        let mut journal = self.services.journal.lock();
        if let Some(number) = number.filter(|number| journal.unanswered.contains(number)) {
            journal.unchecked.push(Observation::Violation(format!(
                "57 undelivered calls: call {} never reached {recipient}, but its outcome is unknown",
                number.0
            )));
        }
    }

    /// Returns the additional delay of `message` in a run with slow batches, and otherwise 0.
    pub(in crate::world) fn batch_delay_ms(&mut self, message: &Message) -> u64 {
        let has_slow_batches = self.options.services.is_some()
            && self
                .options
                .draws()
                .one_in("slow batches", SLOW_BATCHES_ONE_IN);
        match has_slow_batches && !self.healed && is_batch(message) {
            true => self.rng.random_range(BATCH_DELAY_MS),
            false => 0,
        }
    }
}
