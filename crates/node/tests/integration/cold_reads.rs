//! Tests which threads read from a slow storage engine, and how much a restart reads.

use std::collections::BTreeMap;
use std::io;
use std::ops::{ControlFlow, Range};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::{join, join_all};
use rkv_node::storage::{CustomBackend, Direction, Engine, Op};
use rkv_node::{Bytes, Node, TestCluster};
use tokio::time::{sleep, timeout};

use crate::storage::log_backend::LogEngine;
use crate::support::TIMEOUT;

const READ_TIME: Duration = Duration::from_millis(1);
const KEYSPACES: [&str; 2] = ["default", "strong"];

/// The speed and the reads of all engines of a cluster.
#[derive(Default)]
struct Disk {
    is_slow: AtomicBool,
    /// The thread of the first slow lookup of each key that contains `cold`.
    first_readers: Mutex<BTreeMap<Vec<u8>, String>>,
    /// Whether those lookups hang, and their number.
    hangs: AtomicBool,
    hung_reads: AtomicUsize,
    scanned_cold_entries: AtomicUsize,
}

struct WatchedEngine {
    engine: LogEngine,
    disk: Arc<Disk>,
}

fn is_cold(key: &[u8]) -> bool {
    key.windows(4).any(|part| part == b"cold")
}

impl Disk {
    fn wait(&self) {
        if self.is_slow.load(SeqCst) {
            std::thread::sleep(READ_TIME);
        }
    }

    async fn cluster(self: &Arc<Disk>) -> TestCluster {
        let disk = self.clone();
        let backend = CustomBackend::new("watched", move |dir: &Path| {
            let (engine, disk) = (LogEngine::open(dir)?, disk.clone());
            io::Result::Ok(WatchedEngine { engine, disk })
        });
        Node::default()
            .backend(backend)
            .test_cluster(1)
            .await
            .unwrap()
    }

    /// Restarts the node with empty caches and slow reads.
    async fn restart_cold(&self, cluster: &mut TestCluster) {
        cluster.stop(0).await.unwrap();
        self.is_slow.store(true, SeqCst);
        self.scanned_cold_entries.store(0, SeqCst);
        cluster.restart(0).await.unwrap();
        cluster.settled().await.unwrap();
    }
}

impl Engine for WatchedEngine {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let disk = &self.disk;
        if is_cold(key) && disk.is_slow.load(SeqCst) {
            let thread = std::thread::current().name().unwrap_or_default().to_owned();
            disk.first_readers
                .lock()
                .unwrap()
                .entry(key.to_vec())
                .or_insert(thread);
            disk.hung_reads
                .fetch_add(disk.hangs.load(SeqCst).into(), SeqCst);
            while disk.hangs.load(SeqCst) {
                disk.wait();
            }
        }
        disk.wait();
        self.engine.get(key)
    }

    fn range(
        &self,
        keys: Range<&[u8]>,
        direction: Direction,
        visit: &mut dyn FnMut(Bytes, Bytes) -> ControlFlow<()>,
    ) -> io::Result<()> {
        self.disk.wait();
        self.engine.range(keys, direction, &mut |key, value| {
            self.disk
                .scanned_cold_entries
                .fetch_add(is_cold(&key).into(), SeqCst);
            visit(key, value)
        })
    }

    fn write(&self, batch: &[Op]) -> io::Result<()> {
        self.engine.write(batch)
    }

    fn sync(&self) -> io::Result<()> {
        self.engine.sync()
    }
}

/// Returns `head`, followed by `count` pairs of a name that starts with `prefix` and a number.
fn with_pairs(head: &[&str], prefix: &str, count: usize) -> Vec<String> {
    let pairs = (0..count).flat_map(|number| [format!("{prefix}{number}"), number.to_string()]);
    head.iter()
        .map(|word| (*word).to_owned())
        .chain(pairs)
        .collect()
}

#[tokio::test]
async fn cold_reads_overlap_on_reader_threads_and_delay_no_cached_key() {
    let disk = Arc::new(Disk::default());
    let mut cluster = disk.cluster().await;
    let client = cluster.client().await.unwrap();
    for redis in KEYSPACES.map(|name| client.keyspace(name).redis()) {
        redis
            .command(with_pairs(&["MSET", "hot", "1"], "cold", 20))
            .await
            .unwrap();
        redis
            .command(with_pairs(&["HSET", "hash"], "cold field ", 200))
            .await
            .unwrap();
    }
    disk.restart_cold(&mut cluster).await;

    let client = cluster.client().await.unwrap();
    for redis in KEYSPACES.map(|name| client.keyspace(name).redis()) {
        assert_eq!(redis.query(["GET", "hot"]).await, Ok(1));
        disk.hung_reads.store(0, SeqCst);
        disk.hangs.store(true, SeqCst);
        let reads = join_all(
            [["MGET", "cold0", "cold1"], ["MGET", "cold2", "cold3"]]
                .map(|it| redis.query::<Vec<u32>>(it)),
        );
        let write = redis.command(["MSET", "cold4", "x", "cold5", "x"]);
        let meanwhile = async {
            let overlap = async {
                while disk.hung_reads.load(SeqCst) < 6 {
                    sleep(READ_TIME).await;
                }
                let other_client = cluster.client().await.unwrap();
                other_client
                    .keyspace("strong")
                    .redis()
                    .command(["SET", "hot", "1"])
                    .await
                    .unwrap();
                other_client.get("hot").await.unwrap()
            };
            let hot = timeout(TIMEOUT, overlap).await;
            disk.hangs.store(false, SeqCst);
            hot
        };
        let ((reads, write), hot) = join(join(reads, write), meanwhile).await;
        assert_eq!(hot.expect("the reads do not overlap").unwrap(), "1");
        assert_eq!(
            (reads, write.map(drop)),
            (vec![Ok(vec![0, 1]), Ok(vec![2, 3])], Ok(()))
        );

        let fields = redis.query(["HMGET", "hash", "cold field 7", "cold field 99"]);
        assert_eq!(fields.await, Ok(vec![7, 99]));
        assert_eq!(
            redis.query(["HSET", "hash", "cold field 8", "x"]).await,
            Ok(0)
        );
        assert_eq!(redis.query(["DEL", "cold6"]).await, Ok(1));
    }
    let script = "return redis.call('INCR', 'cold' .. redis.call('INCR', KEYS[1]))";
    let strong = client.keyspace("strong").redis();
    assert_eq!(strong.query(["EVAL", script, "1", "cold10"]).await, Ok(12));

    let mut readers = disk.first_readers.lock().unwrap().clone();
    assert!(readers.len() >= 20, "{readers:?}");
    // A script that exceeds its inline time on a busy host reads its other keys on a worker.
    readers.retain(|key, thread| thread != "rkv-reader" && !key.ends_with(b"cold11"));
    assert_eq!(readers, BTreeMap::new());
}

#[tokio::test]
async fn restart_counts_the_keys_again_only_after_a_crash() {
    let disk = Arc::new(Disk::default());
    let mut cluster = disk.cluster().await;
    let redis = cluster.client().await.unwrap().redis();
    redis
        .command(with_pairs(&["MSET"], "{cold}", 2_000))
        .await
        .unwrap();
    disk.restart_cold(&mut cluster).await;
    let redis = cluster.client().await.unwrap().redis();
    assert_eq!(redis.query(["DBSIZE"]).await, Ok(2_000));
    let scanned = disk.scanned_cold_entries.load(SeqCst);
    assert!(scanned < 100, "{scanned}");

    redis.command(["SET", "{cold}new", "1"]).await.unwrap();
    cluster.restart(0).await.unwrap();
    let redis = cluster.client().await.unwrap().redis();
    let recount = async {
        while redis.query(["DBSIZE"]).await != Ok(2_001) {
            sleep(READ_TIME).await;
        }
    };
    timeout(TIMEOUT, recount)
        .await
        .expect("the summary outlived a write");
}
