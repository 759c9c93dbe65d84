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
use rkv_messages::message::ServiceId;
use rkv_quorum::clock::Timestamp;
use rkv_ring::{DEFAULT_KEYSPACE, FlushWatermarks};

use rkv_storage::{Batch, Error, Space, Store, StoreKey};

use super::Actor;
use crate::background::Activity;
use crate::cx::Cx;
use crate::effect::Effect;
use crate::phase::Phase;
use crate::replica_store::{PagedScan, StoredEntries, Write};
use crate::service::Vnode;
use crate::view::View;
use crate::writer::{Continuation, SyncMode};

/// The delay before an import starts over after a failure.
const RETRY_DELAY_MS: u64 = 1_000;

/// One attempt to convert the entries of a running node.
pub(super) struct Import {
    scan: PagedScan,
    /// The replica's failed writes when the attempt began.
    failures: u64,
    not_before_ms: u64,
}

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
    fn of(view: &View, service: ServiceId, boot: u64, is_foreign: bool) -> ImportOptions {
        let floors = view.floors_of(service).clone();
        ImportOptions {
            floors,
            boot,
            is_foreign,
        }
    }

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
        if self.import.is_none() {
            self.restart_import(cx.now_ms);
        }
        self.leaving.deletion = None;
        self.source.take_session();
        self.target.end_session();
        self.handoff_gates.clear();
        self.advance_import(cx, effects);
    }

    fn restart_import(&mut self, not_before_ms: u64) {
        self.import = Some(Import {
            scan: PagedScan::of(&self.replica, Space::Data),
            failures: self.writes.failures(),
            not_before_ms,
        });
    }

    /// Converts the next page to hints. Once all have been stored, the replica joins the cluster.
    pub(super) fn advance_import(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        let Some(import) = self
            .import
            .as_mut()
            .filter(|it| cx.now_ms >= it.not_before_ms)
        else {
            return;
        };
        if import.failures != self.writes.failures() {
            return self.restart_import(cx.now_ms + RETRY_DELAY_MS);
        }
        // Most replicas of a joining node are empty, and need not wait for a slice.
        if !self.replica.is_known_empty() && !import.scan.is_done() {
            if let Err(error) = self.import_page(cx, effects) {
                effects.push(Effect::Warn(error.to_string()));
                self.restart_import(cx.now_ms + RETRY_DELAY_MS);
            }
        } else if self.replica.in_flight() == 0 {
            self.import = None;
            self.cluster = cx.view.id().cluster;
            self.replica.imported(cx.view.floors_of(self.id.service));
            self.enter(cx, Phase::Absent, Continuation::Nothing, effects);
            self.view_changed(cx, effects);
        }
    }

    fn import_page(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) -> Result<(), Error> {
        let Some(import) = &mut self.import else {
            return Ok(());
        };
        let hint_of = |key: &Bytes, _: &Bytes| Some(StoreKey::respace(key, Space::Hint));
        let page = (import.scan).next_page(cx, Activity::Import, &self.replica, hint_of)?;
        let options = ImportOptions::of(cx.view, self.id.service, cx.settings.boot, true);
        let default = cx.view.default_of(self.id.service);
        let writes = self.convert_page(cx.store, page.unwrap_or_default(), &options, default)?;
        if !writes.is_empty() {
            self.writer().write(
                cx,
                writes,
                SyncMode::Configured,
                Continuation::Nothing,
                effects,
            );
            if let Some(Effect::Write { batch, .. }) = effects.last_mut() {
                // This only moves data, so a full store must accept it.
                batch.without_values = true;
            }
        }
        Ok(())
    }

    /// Converts every entry of this replica into a hint, page by page, and returns their number.
    /// Used for data from a previous cluster or from a replica without a record. It blocks, so call
    /// it only before the first event.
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
        let options = ImportOptions::of(view, self.id.service, boot, is_foreign);
        self.convert(store, &options, view.default_of(self.id.service))
    }

    fn convert(
        &mut self,
        store: &dyn Store,
        options: &ImportOptions,
        default: u32,
    ) -> Result<u64, Error> {
        let mut turned = 0;
        let mut scan = PagedScan::of(&self.replica, Space::Data);
        while !scan.is_done() {
            // This only moves data. A full store must accept it, or the node could not start.
            let mut batch = Batch {
                without_values: true,
                ..Batch::default()
            };
            let page = scan.read(&self.replica, store)?;
            for Write { key, value, .. } in self.convert_page(store, page, options, default)? {
                turned += u64::from(value.is_some());
                match value {
                    Some(hint) => batch.put(key, hint),
                    None => batch.delete(key),
                }
            }
            store.apply(&batch)?;
        }
        self.replica.rename_floors(&options.floors);
        self.load(store)?;
        Ok(turned)
    }

    /// Returns the writes that replace the entries of a page with hints.
    fn convert_page(
        &self,
        store: &dyn Store,
        page: StoredEntries,
        options: &ImportOptions,
        default: u32,
    ) -> Result<Vec<Write>, Error> {
        let mut writes = Vec::new();
        for (key, stored) in page {
            if let Some(entry) = self.replica.above(&key, stored.clone())
                && let Some(hint_key) = hint_key(&key, options.is_foreign, default)
                && let Some(entry) = options.lift(&*self.vnode, &hint_key, entry)
            {
                let hint = self.contents().hint_of_foreign(store, &hint_key, entry)?;
                writes.push(Write::put(hint_key, hint.encode()));
            }
            let delete = Write::delete(key);
            writes.push(self.replica.replacing_stored(delete, &stored, &*self.vnode));
        }
        Ok(writes)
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
