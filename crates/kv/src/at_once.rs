//! Answers requests within the call when this node alone holds the row.
//!
//! That is a single node, or n = 1 with this node first, when the vnode is idle. The same vnode takes the same step under the same
//! lock; only the state machine that gathers the answers of several nodes is left out. What is written so has to land before anybody is
//! told of it: [`Engine::land_at_once`].
//! Every other request takes the way of [`Engine::get`] and [`Engine::put`].

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::message::{Answer, Command, RequestId, Role};
use rkv_quorum::object::{Object, Version};
use rkv_quorum::policy::{GetOptions, GetPolicy, PutOptions, PutPolicy};
use rkv_ring::{NodeName, Preflist, Slot};
use rkv_storage::Error;
use rkv_vnode::View;
use rkv_vnode::router::Route;
use smallvec::SmallVec;

use crate::engine::Engine;
use crate::figures::{End, Op, SAMPLED, is_sampled};
use crate::keyspace::{Keyspace, Strings};
use crate::replica::KV;

/// No answer to a request of this number is ever awaited: its answer is in the call.
const UNNUMBERED: RequestId = RequestId(0);

/// In front of a disk a larger value takes the usual way.
const MOST_BYTES: usize = 64 << 10;

/// Which writes are to land.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Landing(u64);

/// Where a key lies, found out ahead of its request.
#[derive(Debug)]
pub struct Located {
    slot: Slot,
    entry: Bytes,
}

impl Engine {
    /// Where `key` lies.
    pub fn locate(&self, keyspace: &Keyspace, key: &[u8]) -> Located {
        let (slot, entry) = keyspace.locate(key);
        Located { slot, entry }
    }

    /// These keys are asked for in a moment, one after the other: what the store has of them in memory is fetched meanwhile.
    pub fn expect<'a>(&self, located: impl Iterator<Item = &'a Located>) {
        self.expect_keys(located.map(|located| &located.entry));
    }

    /// The same of store keys.
    pub fn expect_keys<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) {
        let keys: SmallVec<[&[u8]; 32]> = keys.map(|key| &key[..]).collect();
        if keys.len() > 1 {
            self.host().store().expect(&keys);
        }
    }

    /// What [`Engine::land_at_once`] is to be told of what is put at once from now on; none: that lands at once.
    pub fn landing(&self) -> Option<Landing> {
        let store = self.host().store();
        (!store.is_volatile()).then(|| Landing(store.life()))
    }

    /// What was put at once survives what other writes survive, when this returns. `None`: that takes a while, and
    /// [`Engine::land`] does it.
    pub fn land_at_once(&self, landing: Landing) -> Option<Result<(), Error>> {
        let landed = self.host().store().land_at_once(landing.0)?;
        self.has_landed(&landed);
        Some(landed)
    }

    /// The same, told when it is so.
    pub fn land(
        self: &Arc<Self>,
        landing: Landing,
        done: impl FnOnce(Result<(), Error>) + Send + 'static,
    ) {
        let engine = Arc::downgrade(self);
        let done = Box::new(move |landed| {
            if let Some(engine) = engine.upgrade() {
                engine.has_landed(&landed);
            }
            done(landed);
        });
        self.host().store().land(landing.0, done);
    }

    fn has_landed(&self, landed: &Result<(), Error>) {
        if let Err(error) = landed {
            tracing::warn!(%error, "writes were lost before anybody was told of them");
            self.host().has_lost();
        }
    }

    /// What is held under `key`, by the keyspace's own n and r; `None`: nothing was asked yet. `located` is where the key
    /// lies, if that was found out.
    pub fn get_at_once(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        located: Option<Located>,
    ) -> Option<Option<Object>> {
        let view = self.host().view_now();
        self.may_read(&view, keyspace, key).ok()?;
        let policy = GetPolicy::new(
            &GetOptions::default(),
            &keyspace.defaults,
            view.ring().replicas,
        );
        let policy = policy.ok()?;
        if !view.may_be_alone(policy.n) {
            return None;
        }
        let began_us = is_sampled().then(|| self.now_us());
        let slot = located.as_ref().map_or_else(|| Slot::of(key), |l| l.slot);
        let preflist = view.preflist(view.ring().partition_of(slot));
        if !is_alone(&view, preflist, policy.n) {
            return None;
        }
        let key = located.map_or_else(|| keyspace.entry(slot, key), |l| l.entry);
        let route = self.route_at_once(slot, preflist, policy.timeout_ms);
        let command = Command::Get { key };
        let host = self.host();
        let answered = host.ask_at_once(preflist.partition, route, command, Bytes::new());
        let object = match answered? {
            (Answer::Found, body) => Some(Object::decode(body).ok()?),
            (Answer::NotFound, _) => None,
            _ => return None,
        };
        let end = End::of_object(object.as_ref(), || self.wall_ms());
        self.ended_at_once(Op::Get, end, began_us);
        Some(object)
    }

    /// Writes a value by the keyspace's own n and w. Not stored is not written: it is to be put as if nothing had
    /// been tried.
    pub fn put_at_once(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        located: Option<Located>,
        body: &Bytes,
        at_ms: Option<u64>,
    ) -> bool {
        let store = self.host().store();
        let is_small = store.is_volatile() || body.len() <= MOST_BYTES;
        if !store.takes_at_once() || !is_small || keyspace.strings == Strings::Siblings {
            return false;
        }
        let view = self.host().view_now();
        let may = self.may_write(&view, keyspace, key, body.len());
        if may.is_err() {
            return false;
        }
        let at_ms = at_ms.or_else(|| keyspace.ends_ms(self.wall_ms()));
        let policy = PutPolicy::new(
            &PutOptions::default(),
            &keyspace.defaults,
            view.ring().replicas,
        );
        let Some(policy) = policy.ok().filter(|it| view.may_be_alone(it.n)) else {
            return false;
        };
        let began_us = is_sampled().then(|| self.now_us());
        let slot = located.as_ref().map_or_else(|| Slot::of(key), |l| l.slot);
        let preflist = view.preflist(view.ring().partition_of(slot));
        if !is_alone(&view, preflist, policy.n) {
            return false;
        }
        let key = located.map_or_else(|| keyspace.entry(slot, key), |l| l.entry);
        let stamp = self.stamp(&view);
        let encoded = Bytes::from(Version::of_value(stamp, at_ms).encode_with(body));
        let route = self.route_at_once(slot, preflist, policy.timeout_ms);
        let hint_for = Vec::new();
        let command = Command::Put { key, hint_for };
        let host = self.host();
        let answered = host.ask_at_once(preflist.partition, route, command, encoded);
        let is_stored = matches!(answered, Some((Answer::Stored, _)));
        if is_stored {
            self.ended_at_once(Op::Put, End::Ok, began_us);
        }
        is_stored
    }

    fn route_at_once(&self, slot: Slot, preflist: &Preflist, timeout_ms: u64) -> Route {
        Route {
            id: UNNUMBERED,
            service: KV,
            slot,
            ring: preflist.ring,
            role: Role::Owner,
            within_ms: u32::try_from(timeout_ms).unwrap_or(u32::MAX),
        }
    }

    fn ended_at_once(&self, op: Op, end: End, began_us: Option<u64>) {
        let counters = self.coordinator().counters();
        counters.ended(op, end);
        if let Some(began_us) = began_us {
            let us = self.now_us().saturating_sub(began_us);
            counters.took(op, end, us, SAMPLED);
        }
    }
}

/// Whether the first n places are this node's: one answer speaks for all of them.
fn is_alone(view: &View, preflist: &Preflist, n: u8) -> bool {
    let me: &NodeName = view.me();
    let mut places = preflist.places.iter().take(usize::from(n));
    places.all(|place| place.up && place.node == *me)
}

#[cfg(test)]
#[path = "at_once_tests.rs"]
mod tests;
