//! Benchmarks rkv's storage layer, fjall and RocksDB on random keys, in one process:
//! `rkv-ct-engines DIR KEYS ROUNDS MS`.
//!
//! Each engine is filled with KEYS keys of 16 bytes and values of 100 bytes. In each round, each
//! engine is read for MS milliseconds and then written for as long. Prints one line per round: each
//! engine's name, GETs per second and SETs per second. Writes reach the operating system but are
//! not synced.

mod rocksdb;

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use fjall::{Database, Keyspace, KeyspaceCreateOptions};
use rkv_storage::{BackendKind, Batch, Durability, Faults, Space, Store, StoreKey};

/// Read cache of each engine in MiB; equal to rkv's two caches together.
const CACHE_MB: u64 = 128;
const VALUE_BYTES: usize = 100;
const SLOTS: u64 = 16_384;

/// An engine that is measured.
pub trait Engine: Sync {
    /// Stores `value` under `key`.
    fn set(&self, key: u64, value: &[u8]);
    /// Returns the length of the key's value.
    fn get(&self, key: u64) -> usize;
}

/// A node's storage layer, without request handling and replication.
struct Rkv(std::sync::Arc<dyn Store>);

impl Rkv {
    fn open(dir: &Path) -> Rkv {
        let opened = rkv_storage::open(BackendKind::Fjall, dir).expect("failed to open the store");
        let interval = Duration::from_millis(100);
        let store = rkv_storage::start(opened.backend, Durability::Os, interval, Faults::default());
        Rkv(store.expect("a thread starts"))
    }

    fn key(key: u64) -> Bytes {
        let slot = u16::try_from(mixed(key) % SLOTS).expect("slots fit in 16 bits");
        StoreKey::entry(Space::Data, 1, slot, 0, &key_of(key))
    }
}

impl Engine for Rkv {
    fn set(&self, key: u64, value: &[u8]) {
        let (key, store) = (Rkv::key(key), &self.0);
        let mut make = || {
            let mut batch = Batch::default();
            batch.put(key.clone(), Bytes::copy_from_slice(value));
            batch
        };
        let life = store.life();
        let landed = match store.apply_at_once(&mut make) {
            Some(applied) => applied.and_then(|()| store.land_at_once(life).unwrap_or(Ok(()))),
            None => store.apply(&make()),
        };
        landed.expect("write failed");
    }

    fn get(&self, key: u64) -> usize {
        let held = self.0.get(&Rkv::key(key)).expect("read failed");
        held.map_or(0, |value| value.len())
    }
}

struct Fjall(
    Keyspace,
    #[expect(dead_code, reason = "closes it")] Database,
);

impl Fjall {
    fn open(dir: &Path) -> Fjall {
        let database = Database::builder(dir).cache_size(CACHE_MB << 20).open();
        let database = database.expect("failed to open fjall");
        let entries = database.keyspace("entries", KeyspaceCreateOptions::default);
        Fjall(entries.expect("failed to create the keyspace"), database)
    }
}

impl Engine for Fjall {
    fn set(&self, key: u64, value: &[u8]) {
        let written = self.0.insert(key_of(key), value);
        written.expect("write failed");
    }

    fn get(&self, key: u64) -> usize {
        let held = self.0.get(key_of(key)).expect("read failed");
        held.map_or(0, |value| value.len())
    }
}

/// Returns the 16-byte key with this number.
pub fn key_of(key: u64) -> [u8; 16] {
    let text = format!("key:{key:012}");
    text.as_bytes().try_into().expect("keys have 16 bytes")
}

/// Scrambles a number with SplitMix64's finalizer, which is a bijection.
fn mixed(number: u64) -> u64 {
    let mixed = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// Returns an incompressible value.
fn value_of(number: u64) -> [u8; VALUE_BYTES] {
    std::array::from_fn(|at| (mixed(number + (at as u64 / 8)) >> (at % 8 * 8)) as u8)
}

/// Runs `call` on one thread per CPU, each until it returns false. Returns the number of calls.
fn on_all(call: impl Fn(u64) -> bool + Sync) -> u64 {
    let next = AtomicU64::new(0);
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| while call(next.fetch_add(1, Ordering::Relaxed)) {});
        }
    });
    next.into_inner()
}

fn rate(keys: u64, long: Duration, seed: u64, call: impl Fn(u64, u64) + Sync) -> f64 {
    let begun = Instant::now();
    let calls = on_all(|at| {
        let drawn = mixed(seed.wrapping_mul(0x9e37_79b9).wrapping_add(at));
        call(drawn % keys, drawn);
        begun.elapsed() < long
    });
    calls as f64 / begun.elapsed().as_secs_f64()
}

fn main() {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [dir, numbers @ ..] = &args[..] else {
        panic!("DIR KEYS ROUNDS MS");
    };
    let numbers: Vec<u64> = numbers
        .iter()
        .map(|it| it.parse().expect("a number"))
        .collect();
    let [keys, rounds, ms] = numbers[..] else {
        panic!("DIR KEYS ROUNDS MS");
    };
    let (dir, long) = (Path::new(dir), Duration::from_millis(ms));
    let mut engines: Vec<(&str, Box<dyn Engine>)> = vec![
        ("rkv", Box::new(Rkv::open(&dir.join("rkv")))),
        ("fjall", Box::new(Fjall::open(&dir.join("fjall")))),
    ];
    match rocksdb::RocksDb::open(&dir.join("rocksdb"), CACHE_MB) {
        Ok(engine) => engines.push(("rocksdb", Box::new(engine))),
        Err(why) => eprintln!("{why}"),
    }
    for (name, engine) in &engines {
        let begun = Instant::now();
        on_all(|at| {
            // Insert in pseudo-random order.
            let key = at * 2_654_435_761 % keys;
            engine.set(key, &value_of(at));
            at + 1 < keys
        });
        eprintln!(
            "{name} has {keys} keys after {:.1} s",
            begun.elapsed().as_secs_f64()
        );
    }
    for (name, engine) in &engines {
        // After the warm-up, the data is in the page cache and most compaction is done.
        let warm = rate(keys, 5 * long, 0, |key, _| {
            engine.get(key);
        });
        eprintln!("{name} warms up with {warm:.0} GETs a second");
    }
    for round in 0..rounds {
        let mut line = Vec::new();
        for at in 0..engines.len() {
            let (name, engine) = &engines[(at + round as usize) % engines.len()];
            let gets = rate(keys, long, 2 * round + 1, |key, _| {
                assert_eq!(engine.get(key), VALUE_BYTES, "{name} lacks {key}");
            });
            let sets = rate(keys, long, 2 * round + 2, |key, drawn| {
                engine.set(key, &value_of(drawn));
            });
            line.push(format!("{name} {gets:.0} {sets:.0}"));
        }
        println!("{}", line.join(" "));
    }
}
