//! Copies of the nodes' disks, for rollbacks and clones.

use std::collections::BTreeMap;

use rkv_ring::Keyspaces;
use rkv_storage::Batch;

use super::{MS, World, empty};

/// The ring and all stores at one moment.
pub(crate) struct Image {
    keyspaces: Keyspaces,
    stores: BTreeMap<String, Batch>,
}

impl World {
    pub(crate) fn image(&self) -> Image {
        let stores = self.nodes.iter().map(|(name, node)| {
            let (entries, mut batch) = (
                node.store.page(&[0], &[0xff], usize::MAX, usize::MAX),
                Batch::default(),
            );
            for (key, value) in entries.unwrap() {
                batch.put(key, value);
            }
            (name.clone(), batch)
        });
        Image {
            keyspaces: self.keyspaces.clone(),
            stores: stores.collect(),
        }
    }

    /// Returns the ring's keyspaces to `image`, as a forced recovery from an older ring does.
    pub(crate) fn recover_ring_from(&mut self, image: &Image) {
        self.keyspaces = image.keyspaces.clone();
        self.list();
    }

    /// Restarts nodes on their stores in `image`. If all do, the ring's keyspaces return as well.
    pub(crate) fn restart_on(&mut self, image: &Image, names: &[&str]) {
        names.iter().for_each(|name| self.crash(name));
        // Messages in transit do not outlast their connections.
        self.run(10 * MS);
        if names.len() == self.nodes.len() {
            (self.keyspaces, self.votes) = (image.keyspaces.clone(), Default::default());
            self.list();
        }
        for name in names {
            let store = empty();
            store.apply(&image.stores[*name]).unwrap();
            self.nodes.get_mut(*name).unwrap().store = store;
            self.start(name);
        }
    }
}
