//! Answers the reads that must not report a write which can still fail, such as those of
//! RKV.REPLICAS, and of WAIT on a node of release 0.8.
//!
//! The reply is computed at once, and held back until the writes that it may show have completed.
//! Later writes do not delay it, so a key that is written continuously cannot starve it.

use bytes::Bytes;
use rkv_messages::message::{Answer, Command};
use rkv_messages::stored_read::STORED_ONLY;

use super::{Actor, Request};
use crate::cx::Cx;
use crate::effect::{Effect, send_reply};
use crate::writer::{Continuation, SyncMode};

impl Actor {
    /// Returns whether `request` asks for stored entries only, and its reply could show others.
    pub(super) fn must_confirm_read(&self, request: &Request) -> bool {
        let replica = &self.replica;
        let is_in_flight = || match &request.command {
            Command::Inspect { key } => replica.is_committing() || replica.has_write_in_flight(key),
            Command::Parts {
                whole, from, to, ..
            } => {
                replica.is_committing()
                    || replica.has_write_in_flight(whole)
                    || replica.has_write_in_flight_within(from..to)
            }
            _ => false,
        };
        request.body == STORED_ONLY && is_in_flight()
    }

    /// Executes a read, and sends its reply once the writes that are now in flight have succeeded.
    pub(super) fn read_and_confirm(
        &mut self,
        cx: &Cx<'_>,
        mut request: Request,
        effects: &mut Vec<Effect>,
    ) {
        if self.replica.is_full() {
            return send_reply(request.to, Answer::Busy, effects);
        }
        request.body = Bytes::new();
        let mut replies = Vec::new();
        self.command(cx, request, &mut replies);
        for reply in replies {
            match reply {
                Effect::Answer { to, answer, body } => {
                    let then = Continuation::Read { to, answer, body };
                    self.writer()
                        .write_and_confirm(cx, [], SyncMode::Configured, then, effects);
                }
                other => effects.push(other),
            }
        }
    }
}
