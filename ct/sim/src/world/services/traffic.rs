//! Recognises the messages of services that the network treats specially: calls and batches.

use std::ops::Range;

use rand::RngExt;
use rkv_messages::message::{Command, Message};
use rkv_messages::service::{VnodeRequest, unpack};

use crate::world::World;

/// One in this many runs delays every batch, so that claims and grants overtake it.
const SLOW_BATCHES_ONE_IN: u64 = 5;
const BATCH_DELAY_MS: Range<u64> = 0..450;

/// Returns whether `message` asks a vnode to execute a service's command.
pub(in crate::world) fn is_call(message: &Message) -> bool {
    match message {
        Message::Command { command, body, .. } if VnodeRequest::is_carried_by(command) => {
            matches!(
                unpack(body),
                Some(VnodeRequest::Call { .. } | VnodeRequest::CallWith { .. })
            )
        }
        Message::Command { command, .. } => matches!(command, Command::Custom(_)),
        _ => false,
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
    /// Returns the additional delay of `message` in a run with slow batches, and otherwise 0.
    pub(in crate::world) fn batch_delay_ms(&mut self, message: &Message) -> u64 {
        let has_slow_batches = self.options.services.is_some()
            && self.options.seed.is_multiple_of(SLOW_BATCHES_ONE_IN);
        match has_slow_batches && !self.healed && is_batch(message) {
            true => self.rng.random_range(BATCH_DELAY_MS),
            false => 0,
        }
    }
}
