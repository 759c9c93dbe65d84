//! Benchmarks put and get on three in-memory nodes that share one thread. Messages go through the
//! codec but not through sockets.

use std::hint::black_box;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Bytes, BytesMut};
use criterion::{Criterion, Throughput, criterion_group, criterion_main};

use rkv_kv::test_node::{self, TestNetwork};
use rkv_kv::{NodeCore, NodeLimits, SenderStatus, Write};
use rkv_messages::codec::{Batch, Decoder, Limits};
use rkv_messages::message::Envelope;
use rkv_quorum::clock::Clock;
use rkv_quorum::policy::{GetOptions, PutOptions};

use rkv_ring::plan::{commit, stage_join};
use rkv_ring::{
    Addresses, ClusterId, Incarnation, Member, NodeName, PartitionCount, Ring, Status, moves,
};

/// The allocator that the `rkv` binary uses.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const KEYS: u64 = 100_000;
const NODES: u64 = 3;
/// Number of concurrent requests, as in a client pipeline.
const PIPELINE_DEPTH: u64 = 16;

fn name(number: u64) -> NodeName {
    format!("node{number}").into()
}

fn number(node: &NodeName) -> usize {
    usize::from(node.as_str().as_bytes()[4] - b'0')
}

fn incarnation(number: u64) -> Incarnation {
    Incarnation(u128::from(number) + 1)
}

fn ring() -> Ring {
    let member = |number| Member {
        incarnation: incarnation(number),
        status: if number == 0 {
            Status::Valid
        } else {
            Status::Joining
        },
        addresses: Addresses::default(),
        zone: None,
        weight: 1.0,
    };
    let q = PartitionCount::new(64).expect("a power of two");
    let mut ring = Ring::found(ClusterId(u128::MAX / 3), "bench", q, 3, name(0), member(0));
    for number in 1..NODES {
        ring = stage_join(&ring, name(number), member(number), false)
            .expect("failed to stage the join");
    }
    let mut ring = commit(&ring, None, 0).expect("joins are staged");
    while let Some(&partition) = ring.moves.keys().next() {
        moves::complete(&mut ring, partition);
    }
    ring
}

/// Three nodes and the messages in transit between them.
struct Cluster {
    network: Arc<TestNetwork>,
    /// The encoded messages, indexed by sender and recipient.
    batches: [[Batch; NODES as usize]; NODES as usize],
    node_cores: Vec<Arc<NodeCore>>,
    buffer: BytesMut,
    decoder: Decoder,
}

impl Cluster {
    fn new() -> Cluster {
        let ring = Arc::new(ring());
        let mut cluster = Cluster {
            network: TestNetwork::with_real_time(),
            batches: Default::default(),
            node_cores: Vec::new(),
            buffer: BytesMut::new(),
            decoder: Decoder::new(Limits::NODE),
        };
        for number in 0..NODES {
            let clock = Arc::new(Clock::new(boot(number), 500));
            let env = Arc::new(cluster.network.attach(name(number)).strict());
            let node_core = test_node::start(
                (name(number), boot(number)),
                ring.clone(),
                test_node::memory_store(),
                env,
                clock,
                NodeLimits::default(),
            );
            for other in (0..NODES).filter(|other| *other != number) {
                node_core.suspect(&name(other), true);
            }

            cluster.node_cores.push(node_core);
        }
        cluster
    }

    /// Delivers messages until none are in transit.
    fn settle(&mut self) {
        let mut is_over = false;
        while !is_over {
            is_over = true;
            for from in 0..NODES {
                for to in 0..NODES {
                    is_over &= !self.deliver(from, to);
                }
            }
        }
    }

    /// Delivers one node's pending messages to another as a single write. Returns whether there
    /// were any.
    fn deliver(&mut self, from: u64, to: u64) -> bool {
        while let Some((sender, recipient, message)) = self.network.take(|_| true) {
            let (sender, recipient) = (number(&sender), number(&recipient));
            let clock = self.node_cores[sender].clock().reading();
            let pushed = self.batches[sender][recipient].push(&Envelope { clock, message });
            pushed.expect("message exceeds the codec limits");
        }
        let batch = &mut self.batches[from as usize][to as usize];
        if batch.is_empty() {
            return false;
        }
        batch.copy_to(&mut self.buffer);
        batch.clear();
        let (node_core, name) = (&self.node_cores[to as usize], name(from));
        while let Some(frame) = self.decoder.next(&mut self.buffer).expect("frames") {
            let envelope: Envelope = frame.into_message().expect("a message");
            let heard = node_core.peers().classify(
                &name,
                (incarnation(from), boot(from)),
                &envelope.message,
            );
            assert_eq!(heard, SenderStatus::Itself);
            node_core.message(&name, envelope);
        }
        true
    }
}

fn boot(number: u64) -> u64 {
    (number + 1) << 8 | 1
}

fn quorum(c: &mut Criterion) {
    let mut cluster = Cluster::new();
    let node_core = cluster.node_cores[0].clone();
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
        let options = PutOptions::default();
        node_core
            .keys()
            .put(&keyspace, key(number).as_bytes(), write, &options, done);
    };
    for first in (0..KEYS).step_by(PIPELINE_DEPTH as usize) {
        (first..first + PIPELINE_DEPTH).for_each(put);
        cluster.settle();
    }
    assert_eq!(
        answered.load(Ordering::Relaxed),
        KEYS,
        "all puts must complete"
    );
    let mut group = c.benchmark_group("three nodes in memory, 16 at once");
    group.throughput(Throughput::Elements(PIPELINE_DEPTH));
    let mut number = 0;
    let mut next = || {
        number += 7_919;
        number
    };
    group.bench_function("put 100 B", |b| {
        b.iter(|| {
            (0..PIPELINE_DEPTH).for_each(|_| put(next()));
            cluster.settle();
        });
    });
    group.bench_function("get 100 B", |b| {
        b.iter(|| {
            for _ in 0..PIPELINE_DEPTH {
                let done = Box::new(|result: Result<_, _>| {
                    drop(black_box(result.expect("get failed")));
                });
                let options = GetOptions::default();
                node_core
                    .keys()
                    .get(&keyspace, key(next()).as_bytes(), &options, done);
            }
            cluster.settle();
        });
    });
    group.finish();
}

criterion_group!(benches, quorum);
criterion_main!(benches);
