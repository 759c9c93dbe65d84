//! Benchmarks put and get on one in-memory node, from the call into the node core to the reply.

use std::hint::black_box;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use criterion::{Criterion, criterion_group, criterion_main};
use rkv_kv::test_node::{memory_store, single_node_ring, start_as};
use rkv_kv::{NodeLimits, Write};
use rkv_quorum::policy::{GetOptions, PutOptions};

/// The allocator that the `rkv` binary uses.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const KEYS: u64 = 100_000;

fn local(c: &mut Criterion) {
    let ring = single_node_ring("n1", 64);
    let node_core = start_as("n1".into(), ring, memory_store(), NodeLimits::default());
    let keyspace = node_core.catalog().default_keyspace().clone();
    let value = Bytes::from(vec![7; 100]);
    let answered = Arc::new(AtomicU64::new(0));
    let key = |number: u64| format!("user:{:012}", number % KEYS);
    let put = |number: u64| {
        let answered = answered.clone();
        let write = Write::Value {
            body: value.clone(),
            at_ms: None,
        };
        let done = Box::new(move |result: Result<_, _>| {
            drop(result.expect("put failed"));
            answered.fetch_add(1, Ordering::Relaxed);
        });
        let key = key(number);
        node_core.keys().put(
            &keyspace,
            key.as_bytes(),
            write,
            &PutOptions::default(),
            done,
        );
    };
    (0..KEYS).for_each(put);
    assert_eq!(
        answered.load(Ordering::Relaxed),
        KEYS,
        "in-memory puts must complete inline"
    );
    let mut number = 0;
    c.bench_function("one node in memory/put 100 B", |b| {
        b.iter(|| {
            number += 7_919;
            put(number);
        });
    });
    c.bench_function("one node in memory/get 100 B", |b| {
        b.iter(|| {
            number += 7_919;
            let done = Box::new(|result: Result<_, _>| {
                drop(black_box(result.expect("get failed")));
            });
            let key = key(number);
            node_core
                .keys()
                .get(&keyspace, key.as_bytes(), &GetOptions::default(), done);
        });
    });
}

criterion_group!(benches, local);
criterion_main!(benches);
