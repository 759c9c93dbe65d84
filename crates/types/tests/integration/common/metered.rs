//! A keyspace that keeps tombstones, like an on-disk engine, and measures the work of commands.

use std::cell::Cell;
use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_resp::Reply;
use rkv_types::sweep;
use rkv_types::{BlockCache, Context, Entry, Evaluation, Format, Limits, ReadError, Table};

use super::words;

/// The work of one log entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Cost {
    /// Entries read, including the tombstones that range reads skipped.
    pub read: usize,
    pub written: usize,
    /// The bytes of all entries read and written.
    pub bytes: usize,
}

pub struct Metered {
    entries: BTreeMap<Bytes, Option<Bytes>>,
    pub context: Context,
    markers: Vec<Bytes>,
    cost: Cell<Cost>,
    /// The block cache, if it is kept between commands.
    pub blocks: Option<BlockCache>,
}

impl Metered {
    pub fn new(format: Format, limits: Limits) -> Metered {
        Metered {
            entries: BTreeMap::new(),
            context: Context {
                now_ms: 1_800_000_000_000,
                limits,
                format,
                is_unsharded: true,
                ..Context::default()
            },
            markers: Vec::new(),
            cost: Cell::default(),
            blocks: None,
        }
    }

    /// Executes a command as one log entry.
    pub fn measure(&mut self, line: &str) -> (Reply, Cost) {
        self.cost.take();
        let blocks = self.blocks.as_mut().map(std::mem::take);
        let mut evaluation = Evaluation::new(self, self.context);
        evaluation.knows_blocks(blocks.unwrap_or_default());
        let reply = evaluation.run(&words(line));
        let blocks = evaluation.take_blocks();
        let outcome = evaluation.finish();
        self.blocks = self.blocks.is_some().then_some(blocks);
        let mut cost = self.cost.take();
        for (key, value) in outcome.writes {
            cost.written += 1;
            cost.bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
            self.entries.insert(key, value);
        }
        self.context.last_id = outcome.last_id;
        self.markers.extend(outcome.dropped);
        (reply.expect("in-memory reads cannot fail"), cost)
    }

    /// Executes a command that must succeed.
    pub fn run(&mut self, line: &str) -> Reply {
        let (reply, _) = self.measure(line);
        assert!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
        reply
    }

    /// Sweeps everything, and returns the number of entries that remain.
    pub fn sweep(&mut self) -> usize {
        while let Some(marker) = self.markers.last() {
            let writes = sweep(self, marker, 256).expect("in-memory reads cannot fail");
            if writes.is_empty() {
                self.markers.pop();
            }
            self.entries.extend(writes);
        }
        self.entries.values().flatten().count()
    }

    fn count(&self, key: &[u8], value: Option<&Bytes>) {
        let mut cost = self.cost.get();
        cost.read += 1;
        cost.bytes += key.len() + value.map_or(0, Bytes::len);
        self.cost.set(cost);
    }

    fn between(&self, from: &[u8], to: &[u8]) -> impl DoubleEndedIterator<Item = Entry> {
        let range = Bytes::copy_from_slice(from)..Bytes::copy_from_slice(to.max(from));
        self.entries.range(range).filter_map(|(key, value)| {
            self.count(key, value.as_ref());
            Some((key.clone(), value.clone()?))
        })
    }
}

impl Table for Metered {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        let value = self.entries.get(key).cloned().flatten();
        self.count(key, value.as_ref());
        Ok(value)
    }

    fn range(&self, from: &[u8], to: &[u8], max_count: usize) -> Result<Vec<Entry>, ReadError> {
        Ok(self.between(from, to).take(max_count).collect())
    }

    fn range_back(
        &self,
        from: &[u8],
        to: &[u8],
        max_count: usize,
    ) -> Result<Vec<Entry>, ReadError> {
        Ok(self.between(from, to).rev().take(max_count).collect())
    }
}
