//! Imports the data from this node's previous cluster into its new one.
//!
//! The data is converted to hints, which are delivered to the owners and merged there. The replica
//! does nothing else until the conversion is complete.
//!
//! Data that the old cluster had flushed is discarded. The new cluster's flush watermarks were not
//! meant for data that arrives only now, so the one node that has such a value restamps it above
//! them.
//!
//! Only the keyspace `default` is imported, because other keyspace IDs mean something else in the
//! new cluster. A node with keys in other keyspaces is not allowed to join.

use bytes::Bytes;
use rkv_quorum::clock::Timestamp;
use rkv_ring::{DEFAULT_KEYSPACE, FlushWatermarks};
use rkv_storage::key_encoding::after;
use rkv_storage::{Batch, Error, Space, Store, StoreKey};

use super::Actor;
use super::writes::Continuation;
use crate::cx::Cx;
use crate::effect::Effect;
use crate::phase::Phase;

/// Limits on the entries and bytes converted per batch.
const PAGE_ENTRIES: usize = 1024;
const PAGE_BYTES: usize = 4 << 20;

/// The parameters of an import.
pub struct ImportOptions {
    /// The flush watermarks of the destination cluster.
    pub floors: FlushWatermarks,
    /// This node's boot ID.
    pub boot: u64,
    /// Whether the data comes from another cluster.
    pub is_foreign: bool,
}

impl Actor {
    /// Starts the import after this node has joined another cluster.
    pub(super) fn begin_import(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        self.importing = true;
        self.outgoing.take();
        self.incoming = None;
        self.gates.clear();
        self.absorb(cx, effects);
    }

    /// Converts the replica to hints once no write is in flight. This blocks on the store; if the
    /// current thread may not block, the next tick retries.
    pub(super) fn absorb(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        if !self.importing || self.replica.in_flight() > 0 {
            return;
        }
        let options = ImportOptions {
            floors: cx.view.floors().clone(),
            boot: cx.settings.boot,
            is_foreign: true,
        };
        match self.turn_to_hints(cx.store, &options) {
            Ok(_) => {
                self.importing = false;
                self.cluster = cx.view.id().cluster;
                self.enter(cx, Phase::Absent, Continuation::Nothing, effects);
                self.view_changed(cx, effects);
            }
            Err(Error::Busy) => {}
            Err(error) => effects.push(Effect::Warn(error.to_string())),
        }
    }

    /// Converts every entry of this replica into a hint, page by page, and returns their number.
    /// Used for data from a previous cluster or from a replica without a record. Call only before
    /// the first event or while no write is in flight.
    pub fn turn_to_hints(
        &mut self,
        store: &dyn Store,
        options: &ImportOptions,
    ) -> Result<u64, Error> {
        let mut turned = 0;
        let (mut from, to) = self.replica.range(Space::Data);
        loop {
            let page = store.page(&from, &to, PAGE_ENTRIES, PAGE_BYTES)?;
            let Some((last, _)) = page.last() else {
                break;
            };
            from = after(last);
            // This only moves data. A full store must accept it, or the node could not start.
            let mut batch = Batch {
                without_values: true,
                ..Batch::default()
            };
            for (key, entry) in page {
                let alive = self.replica.above(&key, entry);
                if let Some(entry) = alive.and_then(|entry| self.lifted(&key, entry, options)) {
                    let hint_key = StoreKey::respace(&key, Space::Hint);
                    let hint = self.contents().hint_of_foreign(store, &hint_key, entry)?;
                    batch.put(hint_key, hint.encode());
                    turned += 1;
                }
                batch.delete(key);
            }
            store.apply(&batch)?;
        }
        self.open_under(&options.floors);
        self.load(store)?;
        Ok(turned)
    }

    fn lifted(&self, key: &[u8], entry: Bytes, options: &ImportOptions) -> Option<Bytes> {
        let keyspace = StoreKey::keyspace_of(key)?;
        if options.is_foreign && keyspace != DEFAULT_KEYSPACE {
            return None;
        }
        let floor = options.floors.of(keyspace);
        if floor == 0 {
            return Some(entry);
        }
        // No restamped request uses this sequence number.
        let stamp = Timestamp {
            time: floor.saturating_add(1),
            boot: options.boot,
            seq: u32::MAX,
        };
        self.vnode.lifted(&entry, floor, stamp)
    }
}
