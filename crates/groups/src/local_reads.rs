//! Reads on the callers' threads, concurrently with each other and with the driver.
//!
//! ```text
//! leader   apply -> publish or revoke -> replies, messages and writes to the store
//! reader   acquire -> (wait for a round) -> evaluate -> validate
//! ```
//!
//! **Invariant:** a read takes effect when it acquires a handle. That handle has every write that
//! anyone can have seen, and the leadership is confirmed for a time after the read arrived. The
//! result counts only if all data that it has read is as of that handle.
//!
//! A read has no effects before it is validated. On any doubt it is abandoned, and its caller
//! submits it to the driver. So is every read that fails, exceeds the inline budget, publishes an
//! event, finds a key that has just expired or would wait for a slow disk. The caller may instead
//! fetch the only key of such a read, and start it again.
//!
//! - `handle`: a leader's applied state at one index.
//! - `cell`: the place where a replica publishes its handles.
//! - `read`: the steps of one read. `stepped` lets a simulator take them one at a time.
//!
//! `replica/read_publisher` decides when to publish and to revoke.

pub(crate) mod cell;
pub(crate) mod handle;
mod read;
mod stepped;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use rkv_ring::slot::SLOTS;

use crate::request::slots::SlotSpan;
use crate::request::{EncodedRequest, Request};
use cell::ReadCell;

pub use read::{Acquired, ColdKey, LocalRead, RoundWait};
pub use stepped::{Step, SteppedRead};

/// The end of the slots and the cell of each shard, by its first slot.
type ShardCells = BTreeMap<u16, (u16, Arc<ReadCell>)>;

/// The cells of the local replicas.
#[derive(Default)]
pub(crate) struct ReadRoutes {
    /// The version of the settings from which they were derived.
    pub(crate) version: u64,
    pub(crate) keyspaces: BTreeMap<String, ShardCells>,
}

/// The entry to the read handles of a node. It has no lock.
#[derive(Default)]
pub struct LocalReads {
    routes: ArcSwap<ReadRoutes>,
    /// The version of the settings once the groups have handled all queued changes.
    version: AtomicU64,
    has_unreported: AtomicBool,
}

impl LocalReads {
    /// Starts a read; `None` if it must go to the driver. `now` must have been read after the
    /// request arrived.
    pub fn acquire(&self, now: u64, keyspace: &str, request: &EncodedRequest) -> Option<Acquired> {
        if request.is_write || request.is_alone {
            return None;
        }
        let (version, routes) = (self.version.load(Ordering::SeqCst), self.routes.load());
        let cells = routes.keyspaces.get(keyspace)?;
        let cell_at = |slot: u16| cells.range(..=slot).next_back().map(|(_, (_, cell))| cell);
        // A request for another node's shard is not worth decoding.
        let may_serve = match request.reach {
            Some(SlotSpan::Slots(first, _)) => cell_at(first)?.may_serve(),
            _ => cells.values().any(|(_, cell)| cell.may_serve()),
        };
        if routes.version < version || !may_serve {
            return None;
        }
        let body = Request::decode(request.body.clone())?;
        let is_whole = cells.get(&0).is_some_and(|(end, _)| *end == SLOTS);
        let (first, last) = match (!is_whole).then(|| body.reach()) {
            Some(SlotSpan::Slots(first, last)) => (first, last),
            Some(SlotSpan::Anywhere) => (0, 0),
            Some(SlotSpan::All) | None => (0, SLOTS - 1),
        };
        // The ring may be outdated, so the handle's own slots decide.
        let cell = cell_at(first)?;
        let admission = cell.admit(now, version, (first, last))?;
        Some(Acquired::new(cell.clone(), admission, now, body))
    }

    pub(crate) fn set_routes(&self, routes: ReadRoutes) {
        self.version.fetch_max(routes.version, Ordering::SeqCst);
        self.routes.store(Arc::new(routes));
    }

    /// Revokes all handles, because the driver has ended. After a panic the replicas still exist.
    pub(crate) fn revoke_all(&self) {
        let routes = self.routes.swap(Arc::default());
        let cells = routes.keyspaces.values().flat_map(BTreeMap::values);
        cells.for_each(|(_, cell)| cell.revoke());
    }

    /// Keeps reads from overtaking a change of the settings that is about to be queued.
    pub(crate) fn expect_settings(&self) {
        self.version.fetch_add(1, Ordering::SeqCst);
    }

    /// Records a served read. Returns whether it is the first that the status does not reflect.
    pub(crate) fn mark_unreported(&self) -> bool {
        let flag = &self.has_unreported;
        !flag.load(Ordering::SeqCst) && !flag.swap(true, Ordering::SeqCst)
    }

    /// Records that the status is about to be refreshed.
    pub(crate) fn mark_reported(&self) {
        self.has_unreported.store(false, Ordering::SeqCst);
    }
}
