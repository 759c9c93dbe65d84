//! A simulated source. Each keyspace is one shard, named after its number.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use parking_lot::Mutex;
use rkv_changes::history::{Branch, Branches};
use rkv_changes::protocol::{self, LogReply, LogRequest, Op, Output, ShardStatus, ShardView};
use rkv_changes::{
    ConsumerStatus, Endpoint, Error, Position, Record, RecordContents, Transport, mirror,
};
use rkv_ring::{ClusterId, SLOTS};

use super::bucket::Bucket;
use crate::CONSUMER;
use crate::catalog::{Catalog, Definition};
use crate::host::Host;

/// Enough that a lost or foreign write stays visible for a while.
const KEYS: u64 = 60;
const PAGE_ENTRIES: usize = 20;

pub(super) type Keys = BTreeMap<Bytes, Bytes>;

#[derive(Clone, Default)]
pub(super) struct Log {
    keys: Keys,
    records: Vec<Record>,
    branches: Branches,
    acknowledged: Option<Position>,
}

pub(super) fn apply(keys: &mut Keys, record: &Record) {
    for (key, value) in record.contents().unwrap().writes {
        match value {
            Some(value) => keys.insert(key, value),
            None => keys.remove(&key),
        };
    }
}

impl Log {
    pub(super) fn keys_at(&self, unix_ms: u64) -> Keys {
        let mut keys = Keys::new();
        self.records
            .iter()
            .take_while(|it| it.position.ms < unix_ms)
            .for_each(|it| apply(&mut keys, it));
        keys
    }

    /// Commits a transaction. The time must advance before the next request.
    pub(super) fn write(&mut self, bucket: &Bucket) {
        let number = |limit| Bytes::from(bucket.below(limit).to_string());
        let writes =
            [false, true, true].map(|is_put| (number(KEYS), is_put.then(|| number(1 << 40))));
        let body = RecordContents {
            writes: writes.into(),
            ..RecordContents::default()
        }
        .encode();
        let record = Record::from((Position::from((bucket.now_ms(), 1)), body));
        apply(&mut self.keys, &record);
        self.records.push(record);
    }

    /// Starts the branch of a new leader.
    pub(super) fn elect(&mut self, bucket: &Bucket) {
        self.branches.insert(Branch {
            start: Position::at_ms(bucket.now_ms()),
            id: bucket.below(1 << 32) as u32,
        });
    }

    fn after(&self, position: Position) -> usize {
        self.records.partition_point(|it| it.position <= position)
    }

    fn serve(&mut self, request: LogRequest, now_ms: u64) -> LogReply {
        let last_of = |records: &[Record]| records.last().map(|it| it.position).unwrap_or_default();
        let view = ShardView {
            slots: (0, SLOTS),
            changed_ms: 0,
            timeline_share: 1,
            floor: last_of(&self.records[..self.after(self.acknowledged.unwrap_or_default())]),
            last: last_of(&self.records),
            frontier: Position::at_ms(now_ms),
            clock_offset_ms: 0,
            last_id: 0,
        };
        let output = match request.op {
            Op::Probe => Output::None,
            Op::Status => {
                let consumer = ConsumerStatus {
                    name: CONSUMER.to_owned(),
                    acknowledged: self.acknowledged,
                    lag_ms: 0,
                    has_gap: false,
                };
                Output::Status(ShardStatus {
                    keys: 0,
                    retained_bytes: 0,
                    dropped_ago_ms: None,
                    consumers: vec![consumer],
                })
            }
            Op::Read(read) => Output::Page {
                records: self.records[self.after(read.after)..].to_vec(),
                changes: Vec::new(),
                through: view.frontier,
            },
            Op::Scan(cursor) => {
                let mut entries = self.keys.clone().split_off(&cursor).into_iter();
                let page = entries.by_ref().take(PAGE_ENTRIES).collect();
                Output::Entries(page, entries.next().map(|it| it.0))
            }
            Op::Acknowledge(_, position) => {
                self.acknowledged = self.acknowledged.max(Some(position));
                Output::None
            }
        };
        LogReply(
            view,
            output,
            request.branches_from_ms.map(|it| self.branches.since(it)),
        )
    }
}

pub(super) struct Shard {
    bucket: Bucket,
    pub(super) log: Mutex<Log>,
}

impl Transport for Shard {
    fn call(&self, endpoint: Endpoint, _: u16, body: Bytes) -> BoxFuture<'_, Result<Bytes, Error>> {
        let reply = if endpoint == Endpoint::Log {
            let reply = self
                .log
                .lock()
                .serve(protocol::decode(&body).unwrap(), self.bucket.now_ms());
            protocol::encode_log_reply(&Ok(reply))
        } else {
            protocol::encode(&mirror::protocol::ShardStatus {
                slots: (0, SLOTS),
                is_upgraded: true,
                ..Default::default()
            })
        };
        Box::pin(ready(Ok(reply)))
    }

    fn sleep(&self, ms: u64) -> BoxFuture<'_, ()> {
        self.bucket.sleep(ms)
    }

    fn now_ms(&self) -> u64 {
        self.bucket.now_ms()
    }
}

pub(super) struct Cluster {
    bucket: Bucket,
    writer: u64,
    /// Equal in all copies of a disk.
    pub(super) directory: AtomicU64,
    /// Whether an operator has started the backup on this cluster.
    pub(super) is_started: AtomicBool,
    pub(super) shards: Vec<Arc<Shard>>,
    pub(super) audit_requests: AtomicU64,
    pub(super) is_copying: AtomicBool,
    pub(super) errors: Mutex<BTreeMap<String, Option<String>>>,
}

impl Cluster {
    pub(super) fn new(bucket: &Bucket, logs: Vec<Log>) -> Arc<Cluster> {
        let shard = |log: Log| {
            Arc::new(Shard {
                bucket: bucket.clone(),
                log: log.into(),
            })
        };
        Arc::new(Cluster {
            bucket: bucket.clone(),
            writer: bucket.below(u64::MAX),
            shards: logs.into_iter().map(shard).collect(),
            directory: 0.into(),
            is_started: false.into(),
            audit_requests: 0.into(),
            is_copying: false.into(),
            errors: Mutex::default(),
        })
    }

    /// Returns a cluster on copies of the data directories.
    pub(super) fn duplicate(&self) -> Arc<Cluster> {
        let mut logs = Vec::from_iter(self.shards.iter().map(|it| it.log.lock().clone()));
        logs.iter_mut().for_each(|it| it.elect(&self.bucket));
        Cluster::new(&self.bucket, logs)
    }

    pub(super) fn error(&self) -> Option<String> {
        self.errors.lock().values().flatten().next().cloned()
    }
}

impl Host for Cluster {
    fn now_ms(&self) -> u64 {
        self.bucket.now_ms()
    }

    fn wall_ms(&self) -> u64 {
        self.bucket.now_ms()
    }

    fn sleep(&self, ms: u64) -> BoxFuture<'_, ()> {
        self.bucket.sleep(ms)
    }

    fn random(&self) -> u32 {
        self.bucket.below(1 << 32) as u32
    }

    fn cluster(&self) -> ClusterId {
        ClusterId(7)
    }

    fn writers(&self) -> BTreeSet<u64> {
        [self.writer].into()
    }

    fn directories(&self) -> BTreeSet<u64> {
        [self.directory.load(Ordering::Relaxed)].into()
    }

    fn was_started_recently(&self) -> bool {
        self.is_started.load(Ordering::Relaxed)
    }

    fn supports_heartbeat(&self) -> bool {
        true
    }

    fn audit_requests(&self) -> u64 {
        self.audit_requests.load(Ordering::Relaxed)
    }

    fn catalog(&self) -> Catalog {
        let keyspace = |number: u32| Definition {
            name: number.to_string(),
            number,
            is_used: true,
            ..Definition::default()
        };
        Catalog {
            keyspaces: (0..self.shards.len() as u32).map(keyspace).collect(),
            ..Catalog::default()
        }
    }

    fn transport(&self, keyspace: &str) -> Arc<dyn Transport> {
        self.shards[keyspace.parse::<usize>().unwrap()].clone()
    }

    fn report_error(&self, keyspace: &str, error: Option<String>) {
        self.errors.lock().insert(keyspace.to_owned(), error);
    }

    fn report_activity(&self, _: &str, activity: Option<String>) {
        self.is_copying.store(activity.is_some(), Ordering::Relaxed);
    }
}
