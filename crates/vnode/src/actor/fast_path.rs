//! The fast path for commands, without effects or waiting.
//!
//! A serving replica with no outgoing handoff executes a get inline. It also executes a put inline
//! if the store accepts it without waiting for the disk and the caller persists it afterwards. All
//! other commands take the normal path through `commands`.
//!
//! An inline put overtakes queued puts of other keys. If it queued behind them, a busy replica
//! would never return to the fast path.

use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use rkv_messages::message::{Answer, Command};
use rkv_storage::{Error, Store};

use super::Actor;
use super::commands::CommandEnv;
use super::reply::failed;
use crate::replica_store::Write;
use crate::service::Decision;
use crate::view::View;

/// The job that persists the inline writes of one batch.
pub(crate) struct PendingCommit {
    /// The [`Store::life`] from before the writes.
    pub(crate) generation: u64,
    /// Set once the writes are persisted, or their replicas know that they have failed.
    pub(crate) is_done: AtomicBool,
}

impl Actor {
    /// Returns whether this command, addressed to an owner, can take the fast path.
    pub(crate) fn can_execute_inline(
        &self,
        view: &View,
        store: &dyn Store,
        command: &Command,
        is_landed_by_caller: bool,
    ) -> bool {
        let may_land_later =
            |key| is_landed_by_caller && store.takes_at_once() && self.replica.may_overtake(key);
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
            && self
                .replica
                .floors()
                .is_same(view.floors_of(self.id.service))
            && !self.replica.is_full()
            && self.replica.is_place_of(key)
    }

    /// Records that inline writes failed to persist.
    pub(crate) fn has_lost(&mut self) {
        self.writes.count_inline_failure();
        self.replica.has_lost();
    }

    /// Executes a command for which [`Actor::can_execute_inline`] holds, and returns the reply.
    pub(crate) fn execute_inline(
        &mut self,
        env: CommandEnv<'_>,
        command: Command,
        body: Bytes,
    ) -> (Answer, Bytes) {
        if let Command::Put { key, .. } = &command {
            self.replica.expect(key);
        }
        match self.call_service(env, command, body) {
            Decision::Write {
                key,
                value,
                answer: reply,
                known,
            } => {
                let write = Write::put(key, value).knowing(known);
                let CommandEnv { store, .. } = env;
                if let Some(error) = self.capacity_error(store, &write) {
                    return (failed(&error), Bytes::new());
                }
                let reply = match self.replica.write_at_once(store, &*self.vnode, write) {
                    Some(Ok(())) => reply,
                    // The retry takes the normal path.
                    None => failed(&Error::Busy),
                    Some(Err(error)) => {
                        self.writes.count_inline_failure();
                        failed(&error)
                    }
                };
                (reply, Bytes::new())
            }
            Decision::Held { .. } => (Answer::Stored, Bytes::new()),
            Decision::Answer(reply, body) => (reply, body),
        }
    }
}
