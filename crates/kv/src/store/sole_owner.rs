//! Executes requests inline when this node holds all replicas of the key.
//!
//! The sole-owner path applies to a single node, or to n = 1 with this node first in the preference
//! list, provided that the vnode is idle. The vnode runs the same step under the same lock as
//! usual; only the quorum state machine is skipped. The caller must persist inline writes with
//! [`RecordStore::try_persist`] before it acknowledges them.
//!
//! All other requests go through the [`KeyStore`](crate::KeyStore).

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::message::{Answer, Command, RequestId, Role};
use rkv_quorum::object::{Object, Version};
use rkv_quorum::outcome::{ReplicaResult, ReplicaStatus, Replicas};
use rkv_quorum::policy::{GetOptions, PutOptions, PutPolicy};
use rkv_ring::{NodeName, Preflist, Slot};
use rkv_storage::Error;
use rkv_vnode::View;
use rkv_vnode::router::Route;
use smallvec::SmallVec;

use super::RecordStore;
use crate::keyspace::{Keyspace, StringMode};
use crate::metrics::{Op, RequestResult, SAMPLE_INTERVAL, is_sampled};
use crate::replica::KV;

/// Log filters refer to this target, so it does not follow the module name.
const LOG_TARGET: &str = "rkv_kv::at_once";

/// The request ID of inline requests. Their reply is returned directly, so it is never looked up.
const INLINE_REQUEST_ID: RequestId = RequestId(0);

/// Maximum value size for an inline write to a disk-backed store.
const MAX_INLINE_VALUE_BYTES: usize = 64 << 10;

/// Identifies inline writes that still have to be persisted, by the generation of their store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PendingFlush(u64);

/// The precomputed slot and store key of a key.
#[derive(Debug)]
pub struct Located {
    slot: Slot,
    entry: Bytes,
}

/// The result of [`RecordStore::put_all_inline`].
#[derive(Debug, Default)]
pub(crate) struct InlinePuts {
    /// The number of leading objects that are stored and persisted.
    pub(crate) stored: usize,
    /// The number of leading objects that may be stored, including those.
    pub(crate) may_be_stored: usize,
    /// The replicas of the stored objects.
    pub(crate) replicas: Replicas,
}

impl RecordStore {
    /// Computes the slot and store key of `key`.
    pub fn locate(&self, keyspace: &Keyspace, key: &[u8]) -> Located {
        let (slot, entry) = keyspace.locate(key);
        Located { slot, entry }
    }

    /// Returns whether the sole-owner path can apply to any key of `keyspace`.
    #[doc(hidden)]
    pub fn may_be_inline(&self, keyspace: &Keyspace) -> bool {
        let view = self.node.host().view_now();
        view.may_be_alone(keyspace.defaults.n.unwrap_or(view.ring().replicas))
    }

    /// Prefetches the in-memory entries of keys that are about to be requested.
    pub fn prefetch<'a>(&self, located: impl Iterator<Item = &'a Located>) {
        self.prefetch_keys(located.map(|located| &located.entry));
    }

    /// Like [`RecordStore::prefetch`], but takes store keys.
    pub fn prefetch_keys<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) {
        let keys: SmallVec<[&[u8]; 32]> = keys.map(|key| &key[..]).collect();
        if keys.len() > 1 {
            self.node.host().store().expect(&keys);
        }
    }

    /// Returns the token to pass to [`RecordStore::try_persist`] for inline writes made from now
    /// on. `None` if the store is volatile, so that nothing needs to be persisted.
    pub fn pending_flush(&self) -> Option<PendingFlush> {
        let store = self.node.host().store();
        (!store.is_volatile()).then(|| PendingFlush(store.life()))
    }

    /// Makes earlier inline writes as durable as regular writes before it returns.
    ///
    /// `None` if that cannot be done without a long wait; call [`RecordStore::persist`] instead.
    pub fn try_persist(&self, pending: PendingFlush) -> Option<Result<(), Error>> {
        let result = self.node.host().store().land_at_once(pending.0)?;
        self.handle_persist_result(&result);
        Some(result)
    }

    /// Like [`RecordStore::try_persist`], but asynchronous: calls `done` with the result.
    pub fn persist(
        self: &Arc<Self>,
        pending: PendingFlush,
        done: impl FnOnce(Result<(), Error>) + Send + 'static,
    ) {
        let records = Arc::downgrade(self);
        let done = Box::new(move |result| {
            if let Some(records) = records.upgrade() {
                records.handle_persist_result(&result);
            }
            done(result);
        });
        self.node.host().store().land(pending.0, done);
    }

    fn handle_persist_result(&self, result: &Result<(), Error>) {
        if let Err(error) = result {
            tracing::warn!(target: LOG_TARGET, %error, "failed to persist inline writes; none of them was acknowledged");
            self.node.host().record_inline_failure();
        }
    }

    /// Reads `key` inline, with the keyspace's default n and r. `located` may supply the result of
    /// [`RecordStore::locate`].
    ///
    /// Returns `Some(None)` if the key is absent, and `None` if the sole-owner path does not apply.
    pub fn get_inline(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        located: Option<Located>,
    ) -> Option<Option<Object>> {
        let view = self.node.host().view_now();
        let policy = self
            .get_policy(&view, keyspace, key, &GetOptions::default())
            .ok()?;
        if !view.may_be_alone(policy.n) {
            return None;
        }
        let began_us = is_sampled().then(|| self.node.env().now_us());
        let slot = located.as_ref().map_or_else(|| Slot::of(key), |l| l.slot);
        let preflist = view.preflist(view.ring().partition_of(slot));
        if !holds_all_replicas(&view, preflist, policy.n) {
            return None;
        }
        let key = located.map_or_else(|| keyspace.entry(slot, key), |l| l.entry);
        let route = self.inline_route(slot, preflist, policy.timeout_ms);
        let command = Command::Get { key };
        let host = self.node.host();
        let answered = host.ask_at_once(preflist.partition, route, command, Bytes::new());
        let object = match answered? {
            (Answer::Found, body) => Some(Object::decode(body).ok()?),
            (Answer::NotFound, _) => None,
            _ => return None,
        };
        let result = RequestResult::of_object(object.as_ref(), || self.node.wall_ms());
        self.record_inline(Op::Get, result, began_us);
        Some(object)
    }

    /// Writes a value inline, with the keyspace's default n and w.
    ///
    /// Returns `false` if nothing was written; the caller should then use
    /// [`KeyStore::put`](crate::KeyStore::put).
    pub fn put_inline(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        located: Option<Located>,
        body: &Bytes,
        at_ms: Option<u64>,
    ) -> bool {
        let store = self.node.host().store();
        let is_small = store.is_volatile() || body.len() <= MAX_INLINE_VALUE_BYTES;
        if !store.takes_at_once() || !is_small || keyspace.strings == StringMode::Siblings {
            return false;
        }
        let view = self.node.host().view_now();
        let policy = self.put_policy(&view, keyspace, key, body.len(), &PutOptions::default());
        let Some(policy) = policy.ok().filter(|it| view.may_be_alone(it.n)) else {
            return false;
        };
        let at_ms = at_ms.or_else(|| keyspace.ends_ms(self.node.wall_ms()));
        let began_us = is_sampled().then(|| self.node.env().now_us());
        let slot = located.as_ref().map_or_else(|| Slot::of(key), |l| l.slot);
        let preflist = view.preflist(view.ring().partition_of(slot));
        if !holds_all_replicas(&view, preflist, policy.n) || self.is_joint(keyspace.id, policy.n) {
            return false;
        }
        let key = located.map_or_else(|| keyspace.entry(slot, key), |l| l.entry);
        let stamp = self.clock.stamp(&view);
        let encoded = Bytes::from(Version::of_value(stamp, at_ms).encode_with(body));
        let route = self.inline_route(slot, preflist, policy.timeout_ms);
        let hint_for = Vec::new();
        let command = Command::Put { key, hint_for };
        let host = self.node.host();
        let answered = host.ask_at_once(preflist.partition, route, command, encoded);
        let is_stored = matches!(answered, Some((Answer::Stored, _)));
        if is_stored {
            self.record_inline(Op::Put, RequestResult::Ok, began_us);
        }
        is_stored
    }

    /// Writes as many of `objects` to one slot inline as possible, and persists them. `None` if the
    /// sole-owner path does not apply. The caller must write the rest with a quorum, under new
    /// timestamps.
    pub(crate) fn put_all_inline(
        &self,
        (keyspace, slot): (u32, Slot),
        objects: impl Iterator<Item = (Bytes, Object)>,
        policy: &PutPolicy,
    ) -> Option<InlinePuts> {
        let (host, view) = (self.node.host(), self.node.view());
        let preflist = view.preflist(view.ring().partition_of(slot));
        if !holds_all_replicas(&view, preflist, policy.n)
            || self.is_joint(keyspace, policy.n)
            || !host.store().takes_at_once()
        {
            return None;
        }
        let pending = self.pending_flush();
        let persist = || pending.map_or(Some(()), |it| self.try_persist(it)?.ok());
        // Find out before writing whether the store can persist without a wait.
        persist()?;
        let (mut stored, mut may_be_stored) = (0, 0);
        for (key, object) in objects.take_while(|it| it.1.body().len() <= MAX_INLINE_VALUE_BYTES) {
            let route = self.inline_route(slot, preflist, policy.timeout_ms);
            let hint_for = Vec::new();
            let (command, body) = (Command::Put { key, hint_for }, object.encode().into());
            match host.ask_at_once(preflist.partition, route, command, body) {
                Some((Answer::Stored, _)) => (stored, may_be_stored) = (stored + 1, stored + 1),
                Some((Answer::Failed { maybe_applied, .. }, _)) => {
                    may_be_stored += usize::from(maybe_applied);
                    break;
                }
                _ => break,
            }
        }
        if persist().is_none() {
            stored = 0;
        }
        (0..stored).for_each(|_| self.record_inline(Op::Put, RequestResult::Ok, None));
        let replica = |replica| ReplicaResult {
            node: view.me().clone(),
            partition: preflist.partition,
            replica,
            role: rkv_quorum::Role::Owner,
            result: ReplicaStatus::Ok,
        };
        Some(InlinePuts {
            stored,
            may_be_stored,
            replicas: (0..policy.n).filter(|_| stored > 0).map(replica).collect(),
        })
    }

    /// Returns whether a put with this n also needs the quorum of another n.
    fn is_joint(&self, keyspace: u32, n: u8) -> bool {
        self.coordinator
            .joint_quorums()
            .applies(keyspace, n, || self.node.now_ms())
    }

    fn inline_route(&self, slot: Slot, preflist: &Preflist, timeout_ms: u64) -> Route {
        Route {
            id: INLINE_REQUEST_ID,
            service: KV,
            slot,
            ring: preflist.ring,
            role: Role::Owner,
            within_ms: u32::try_from(timeout_ms).unwrap_or(u32::MAX),
        }
    }

    fn record_inline(&self, op: Op, result: RequestResult, began_us: Option<u64>) {
        let counters = self.coordinator.counters();
        counters.completed(op, result);
        if let Some(began_us) = began_us {
            let us = self.node.env().now_us().saturating_sub(began_us);
            counters.took(op, result, us, SAMPLE_INTERVAL);
        }
    }
}

/// Returns whether this node holds all of the first `n` replica positions, so that one reply counts
/// for all of them.
fn holds_all_replicas(view: &View, preflist: &Preflist, n: u8) -> bool {
    let me: &NodeName = view.me();
    let mut places = preflist.places.iter().take(usize::from(n));
    places.all(|position| position.up && position.node == *me)
}

#[cfg(test)]
mod tests;
