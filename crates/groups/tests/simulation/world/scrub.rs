//! Scrubs, and the silent damage that they find.

use bytes::Bytes;
use rkv_groups::{Event, ScrubRequest, ShardScrubState};
use rkv_storage::{Batch, Op};

use super::{MS, World};

impl World {
    /// Passes a request to all running nodes. Returns the states of the shards that they report on.
    pub(crate) fn poll_scrub(&mut self, id: u64, bytes_per_s: u64) -> Vec<ShardScrubState> {
        for name in Vec::from_iter(self.nodes.keys().cloned()) {
            self.step(&name, Event::Scrub(ScrubRequest { id, bytes_per_s }));
        }
        let running = self.nodes.values().filter_map(|node| node.groups.as_ref());
        let shards = running.flat_map(|groups| groups.scrubs(self.now / MS));
        let states = shards.map(|shard| shard.state);
        states.filter(|it| *it != ShardScrubState::NotLed).collect()
    }

    /// Polls a scrub until no comparison is running. Returns the states, and how long that took.
    pub(crate) fn run_scrub(&mut self, id: u64, bytes_per_s: u64) -> (Vec<ShardScrubState>, u64) {
        let started_at = self.now;
        loop {
            let states = self.poll_scrub(id, bytes_per_s);
            let is_running = |it: &_| matches!(it, ShardScrubState::Running { .. });
            if !states.iter().any(is_running) {
                return (states, self.now - started_at);
            }
            assert!(self.now < started_at + 300_000 * MS, "{states:?}");
            self.run(100 * MS);
        }
    }

    /// Changes the last entry of a node's keyspaces whose key contains `text`, without its
    /// replica's knowledge. `None` deletes the entry.
    pub(crate) fn tamper(&mut self, name: &str, text: &str, value: Option<&'static str>) {
        let store = &self.nodes[name].store;
        let entries = store.page(&[1, 2], &[1, 2, 0x40], usize::MAX, usize::MAX);
        let mut keys = entries.unwrap().into_iter().map(|(key, _)| key);
        let key = keys.rfind(|key| key.windows(text.len()).any(|it| it == text.as_bytes()));
        let mut batch = Batch::default();
        batch.ops.push(match value {
            Some(value) => Op::Put(key.unwrap(), Bytes::from(value)),
            None => Op::Delete(key.unwrap()),
        });
        store.apply(&batch).unwrap();
    }

    /// Returns the divergences that the running nodes report.
    pub(crate) fn divergences(&self) -> Vec<String> {
        let running = self.nodes.values().filter_map(|node| node.groups.as_ref());
        let comparisons = running.flat_map(|groups| groups.comparisons());
        comparisons.filter_map(|it| it.divergence).collect()
    }
}
