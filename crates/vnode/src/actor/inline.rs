//! Executes commands inline, without effects or waiting.
//!
//! A serving replica with no outgoing handoff executes a get or the read of a small page inline. It
//! also executes a put inline if the store accepts it without waiting for the disk and the caller
//! persists it afterwards. All other commands take the normal path through `commands`.
//!
//! An inline put overtakes queued puts of other keys. If it queued behind them, a busy replica
//! would never run inline again.

use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use rkv_messages::message::{Answer, Command};
use rkv_messages::packed::MAX_PAGE_ELEMENTS;
use rkv_storage::{Error, Space, Store, StoreKey};

use super::Actor;
use super::commands::CommandEnv;
use super::elements::element_of;
use super::listing::element_page;
use crate::replica_store::Write;
use crate::reply::{bad_key, failed};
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
    /// Returns whether this command, addressed to an owner, can run inline.
    pub(crate) fn can_execute_inline(
        &self,
        view: &View,
        store: &dyn Store,
        command: &Command,
        is_landed_by_caller: bool,
    ) -> bool {
        let may_land_later = |key: &Bytes| {
            is_landed_by_caller
                && store.takes_at_once()
                && self.replica.may_overtake(key)
                && self.may_overtake_record(key)
        };
        let key = match command {
            Command::Get { key } => key,
            Command::Parts { whole, most, .. }
                if *most <= MAX_PAGE_ELEMENTS && !self.is_in_dropped_keyspace(whole) =>
            {
                whole
            }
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
            && self.replica.owns_key(key)
    }

    fn is_in_dropped_keyspace(&self, key: &[u8]) -> bool {
        StoreKey::keyspace_of(key).is_some_and(|it| self.replica.floors().is_dropped(it))
    }

    /// Returns whether a put of `key` may update its metadata record, if it is an element.
    fn may_overtake_record(&self, key: &Bytes) -> bool {
        self.replica.in_flight() == 0
            || StoreKey::split_part(key).is_none_or(|it| self.replica.may_overtake(&it.0))
    }

    /// Records that inline writes failed to persist.
    pub(crate) fn record_inline_failure(&mut self) {
        self.writes.count_inline_failure();
        self.replica.record_inline_failure();
    }

    /// Executes a command for which [`Actor::can_execute_inline`] holds, and returns the reply.
    pub(crate) fn execute_inline(
        &mut self,
        env: CommandEnv<'_>,
        command: Command,
        body: Bytes,
    ) -> (Answer, Bytes) {
        match &command {
            Command::Put { key, .. } => self.replica.prefetch(key),
            Command::Parts { .. } => {
                return match element_page(env.store, self.contents(), command, Space::Data) {
                    Ok(Some(page)) => page,
                    Ok(None) => (bad_key(), Bytes::new()),
                    Err(error) => (failed(&error), Bytes::new()),
                };
            }
            _ => {}
        }
        let element = element_of(&command, &body);
        let decision = self.call_service(env, command, body);
        let record = match self.record_decision(env, element, &decision) {
            Some(Decision::Write {
                key, value, known, ..
            }) => Some(Write::put(key, value).knowing(known)),
            Some(Decision::Answer(reply, body)) => return (reply, body),
            Some(Decision::Held { .. }) | None => None,
        };
        let reply = match (decision, record) {
            (Decision::Answer(reply, body), _) => return (reply, body),
            (Decision::Held { .. }, None) => Answer::Stored,
            (Decision::Held { .. }, Some(record)) => {
                self.write_inline(env.store, &[record], Answer::Stored)
            }
            (
                Decision::Write {
                    key,
                    value,
                    answer,
                    known,
                },
                record,
            ) => {
                let write = Write::put(key, value).knowing(known);
                match record {
                    Some(record) => self.write_inline(env.store, &[record, write], answer),
                    None => self.write_inline(env.store, &[write], answer),
                }
            }
        };
        (reply, Bytes::new())
    }

    /// Applies `writes` as one batch. Returns `reply`, or the reply that reports their failure.
    fn write_inline(&mut self, store: &dyn Store, writes: &[Write], reply: Answer) -> Answer {
        if let Some(error) = self.capacity_error(store, writes) {
            return failed(&error);
        }
        match self.replica.write_all_inline(store, &*self.vnode, writes) {
            Some(Ok(())) => reply,
            // The retry takes the normal path.
            None => failed(&Error::Busy),
            Some(Err(error)) => {
                self.writes.count_inline_failure();
                failed(&error)
            }
        }
    }
}
