//! Imports the data from this node's previous cluster into its new one.
//!
//! The data is converted to hints, which are delivered to the owners and merged there. The replica
//! does nothing else until the conversion is complete.
//!
//! Data that the old cluster had flushed is discarded. The new cluster's flush watermarks were not
//! meant for data that arrives only now, so the one node that has such a value restamps it above
//! them.
//!
//! Only keyspace 0 is imported, into the new cluster's `default`, because other keyspace IDs mean
//! something else there. A node with keys in other keyspaces is not allowed to join.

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
use crate::service::Vnode;
use crate::view::View;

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

impl ImportOptions {
    fn lift(&self, vnode: &dyn Vnode, key: &[u8], entry: Bytes) -> Option<Bytes> {
        let floor = self.floors.of(StoreKey::keyspace_of(key)?);
        if floor == 0 {
            return Some(entry);
        }
        // No restamped request uses this sequence number.
        let stamp = Timestamp {
            time: floor.saturating_add(1),
            boot: self.boot,
            seq: u32::MAX,
        };
        vnode.lifted(&entry, floor, stamp)
    }
}

impl Actor {
    /// Starts the import after this node has joined another cluster.
    pub(super) fn begin_import(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        self.importing = true;
        self.source.take_session();
        self.target.end_session();
        self.gates.clear();
        self.absorb(cx, effects);
    }

    /// Converts the replica to hints once no write is in flight. This blocks on the store; if the
    /// current thread may not block, the next tick retries.
    pub(super) fn absorb(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        if !self.importing || self.replica.in_flight() > 0 {
            return;
        }
        match self.import(cx.store, cx.view, cx.settings.boot, true) {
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
        self.convert(store, options, DEFAULT_KEYSPACE)
    }

    /// Like [`Actor::turn_to_hints`], for the cluster of `view`.
    pub(crate) fn import(
        &mut self,
        store: &dyn Store,
        view: &View,
        boot: u64,
        is_foreign: bool,
    ) -> Result<u64, Error> {
        let options = ImportOptions {
            floors: view.floors_of(self.id.service).clone(),
            boot,
            is_foreign,
        };
        self.convert(store, &options, view.default_of(self.id.service))
    }

    fn convert(
        &mut self,
        store: &dyn Store,
        options: &ImportOptions,
        default: u32,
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
                if let Some(entry) = self.replica.above(&key, entry)
                    && let Some(hint_key) = hint_key(&key, options.is_foreign, default)
                    && let Some(entry) = options.lift(&*self.vnode, &hint_key, entry)
                {
                    let hint = self.contents().hint_of_foreign(store, &hint_key, entry)?;
                    batch.put(hint_key, hint.encode());
                    turned += 1;
                }
                batch.delete(key);
            }
            store.apply(&batch)?;
        }
        self.replica.rename_floors(&options.floors);
        self.load(store)?;
        Ok(turned)
    }
}

/// Returns the key of an entry's hint, or `None` if the entry is not imported.
fn hint_key(key: &[u8], is_foreign: bool, default: u32) -> Option<Bytes> {
    let mut hint_key = Vec::from(StoreKey::respace(key, Space::Hint));
    if is_foreign {
        StoreKey::keyspace_of(key).filter(|it| *it == DEFAULT_KEYSPACE)?;
        // This keeps the bit that identifies an element.
        let number = hint_key[4..8].iter_mut().zip(default.to_be_bytes());
        number.for_each(|(byte, bits)| *byte |= bits);
    }
    Some(hint_key.into())
}

#[cfg(test)]
mod tests {
    use rkv_messages::message::{ServiceId, VnodeId};
    use rkv_ring::keyspace::Settings;
    use rkv_ring::{KeyspaceChange, Ring};

    use super::*;
    use crate::fixtures::{Fixture, ID, TestVnode, VALUE};

    #[test]
    fn import_follows_a_replaced_default_only_for_the_key_value_service() {
        let Fixture { view, store, .. } = Fixture::new(&["a"]);
        let mut ring = Ring::clone(view.ring());
        let (name, settings) = ("default".to_owned(), Settings::default());
        let staged = "default:staged-1".to_owned();
        for change in [
            KeyspaceChange::Stage { name, settings },
            KeyspaceChange::Swap { staged },
        ] {
            ring.keyspaces = ring.keyspaces.after(&change, 1).unwrap();
        }
        let (cluster, partitions) = (ring.cluster, ring.partitions);
        let view = view.with_ring(ring.into());
        for (service, number) in [(ServiceId(1), 1), (ServiceId(7), 0)] {
            let key = |space, number| StoreKey::entry(space, service.0, 0, number, b"k");
            let mut batch = Batch::default();
            batch.put(key(Space::Data, 0), VALUE);
            store.apply(&batch).unwrap();
            let (id, vnode) = (VnodeId { service, ..ID }, Box::new(TestVnode));
            let mut actor = Actor::new(id, cluster, partitions, Phase::Absent, vnode, 1);
            actor.import(&store, &view, 1, true).unwrap();
            let hint = actor.replica.get(&store, &key(Space::Hint, number));
            assert!(hint.unwrap().is_some(), "{service:?}");
            assert!(
                actor
                    .replica
                    .above(&key(Space::Data, number), VALUE)
                    .is_some()
            );
        }
    }
}
