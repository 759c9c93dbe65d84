//! The fast path of a command: no effects, no waiting.
//!
//! A copy that serves and does not move decides, carries out and counts a get here, and a put if the store
//! takes it without waiting for a disk, and whoever asks has it land. Any other command takes the usual way through `commands`.
//!
//! Such a put overtakes queued puts of other keys. If it queued behind them instead, a busy copy would never come back to this path.

use bytes::Bytes;
use rkv_messages::message::{Answer, Command};
use rkv_storage::{Error, Store};

use super::Actor;
use super::commands::{Looking, failed};
use crate::holding::Write;
use crate::view::View;
use crate::vnode::Decision;

impl Actor {
    /// Whether that is so of this command to an owner.
    pub(crate) fn answers_at_once(
        &self,
        view: &View,
        store: &dyn Store,
        command: &Command,
        is_landed_by_caller: bool,
    ) -> bool {
        let may_land_later =
            |key| is_landed_by_caller && store.takes_at_once() && self.holding.may_overtake(key);
        let key = match command {
            Command::Get { key } => key,
            Command::Put { key, hint_for }
                if hint_for.is_empty() && (store.is_volatile() || may_land_later(key)) =>
            {
                key
            }
            _ => return false,
        };
        self.serves_by_itself(view)
            && view.owns(self.id.partition)
            && self.holding.floors().is_same(view.floors())
            && !self.holding.is_full()
            && self.holding.is_place_of(key)
    }

    /// What was written at once has not landed.
    pub(crate) fn has_lost(&mut self) {
        self.failures += 1;
        self.holding.has_lost();
    }

    /// What it answers then.
    pub(crate) fn answer_at_once(
        &mut self,
        looking: Looking<'_>,
        command: Command,
        body: Bytes,
    ) -> (Answer, Bytes) {
        if let Command::Put { key, .. } = &command {
            self.holding.expect(key);
        }
        match self.ask_service(looking, command, body) {
            Decision::Write {
                key,
                value,
                answer,
                known,
            } => {
                let write = Write::put(key, value).knowing(known);
                let Looking { store, .. } = looking;
                if let Some(refusal) = self.refusal(store, &write) {
                    return (failed(&refusal), Bytes::new());
                }
                let answer = match self.holding.write_at_once(store, &*self.vnode, write) {
                    Some(Ok(())) => answer,
                    // The usual way takes it.
                    None => failed(&Error::Busy),
                    Some(Err(error)) => {
                        self.failures += 1;
                        failed(&error)
                    }
                };
                (answer, Bytes::new())
            }
            Decision::Held { .. } => (Answer::Stored, Bytes::new()),
            Decision::Answer(answer, body) => (answer, body),
        }
    }
}
