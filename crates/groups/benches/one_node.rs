//! Benchmarks a Raft keyspace on one in-memory node, without client connections or threads. Each
//! iteration submits 50 concurrent requests of 1 or 16 commands.

use std::sync::Arc;

use bytes::Bytes;
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use rkv_groups::{Effect, Event, Groups, Identity, Request, RequestId, View};
use rkv_raft::Options;
use rkv_resp::Protocol;
use rkv_ring::keyspace::{Keyspace, KeyspaceChange, STRONG_NAME};
use rkv_ring::{ClusterId, Epoch, Keyspaces, NodeName};
use rkv_storage::engines::memory::Memory;
use rkv_storage::store::direct::Direct;
use rkv_storage::{Faults, Store};
use rkv_types::Limits;

/// The allocator that the server uses.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const CLIENTS: usize = 50;
/// `#` in a command is replaced by a random number below this bound.
const KEYS: u64 = 100_000;

const COMMANDS: [&str; 9] = [
    "GET key:#",
    "SET key:# value",
    "INCR counter:#",
    "HSET hash field:# value",
    "HGET hash field:#",
    "LPUSH list value",
    "SADD set member:#",
    "ZADD sorted # member:#",
    "HSET small:# a 1 b 2 c 3",
];

/// The groups of one node, with their store.
struct SingleNode {
    groups: Groups,
    store: Arc<dyn Store>,
    now: u64,
    asked: u64,
    answered: u64,
    random: u64,
}

impl SingleNode {
    fn start() -> SingleNode {
        let store: Arc<dyn Store> =
            Arc::new(Direct::new(Arc::new(Memory::new()), Faults::default()));
        let node = NodeName::from("a");
        let identity = Identity {
            node: node.clone(),
            life: node.clone(),
            boot: 1,
            seed: 1,
            may_lack: false,
        };
        let (options, limits) = (Options::default(), Limits::default());
        let groups = Groups::open(&identity, store.clone(), options, limits, 0);
        let groups = groups.expect("an empty store opens");
        let begin = KeyspaceChange::Begin {
            name: STRONG_NAME.to_owned(),
            group: 0,
            over: None,
            founder: node.clone(),
            store: groups.store().0,
            is_machine: false,
        };
        let keyspaces = Keyspaces::default().after(&begin, 1);
        let keyspaces = keyspaces.expect("the first group can begin");
        let row = |_: &Keyspace, _| vec![node.clone()];
        let listed = rkv_groups::listed(&keyspaces, ClusterId(7), row);
        let view = View {
            cluster: ClusterId(7),
            ring: (0, Epoch(1)),
            others: Default::default(),
            removed: Default::default(),
            highest: listed[0].group.number,
            keyspaces: [listed[0].group.number].into(),
            groups: listed,
            retired: Default::default(),
            lets_go: false,
            read_only: false,
            change_consumers: Default::default(),
            quorum_consumers: Default::default(),
            has_change_branches: true,
            paused_services: Default::default(),
            format: rkv_types::Format::V2,
        };
        let mut alone = SingleNode {
            groups,
            store,
            now: 1,
            asked: 0,
            answered: 0,
            random: 1,
        };
        alone.groups.take(1, Event::Clock(Some(1_700_000_000_000)));
        alone.groups.take(1, Event::View(view));
        while alone.answered == 0 {
            alone.now += 50;
            if alone.asked == 0 {
                alone.ask("SET a b", 1);
            }
            alone.settle();
        }
        alone
    }

    fn ask(&mut self, line: &str, together: usize) {
        let words = |_| {
            let words = line.split(' ');
            let word = |word: &str| match word.split_once('#') {
                Some((before, behind)) => {
                    self.random = self.random.wrapping_mul(6_364_136_223_846_793_005) + 1;
                    let number = (self.random >> 33) % KEYS;
                    format!("{before}{number:012}{behind}").into()
                }
                None => Bytes::copy_from_slice(word.as_bytes()),
            };
            words.map(word).collect()
        };
        let request = Request {
            protocol: Protocol::Resp2,
            commands: (0..together).map(words).collect(),
            waits_ms: None,
        };
        self.asked += 1;
        let ask = Event::Ask {
            ask: RequestId(self.asked),
            keyspace: STRONG_NAME.to_owned(),
            request: request.into(),
            until_ms: u64::MAX,
        };
        self.groups.take(self.now, ask);
    }

    /// Executes effects until there are no more.
    fn settle(&mut self) {
        let mut effects = Vec::new();
        loop {
            self.groups.settle(self.now, &mut effects);
            let mut has_written = false;
            for effect in effects.drain(..) {
                match effect {
                    Effect::Write { by, batch, .. } => {
                        let result = self.store.apply(&batch);
                        self.groups.take(self.now, Event::Written { by, result });
                        has_written = true;
                    }
                    Effect::Answer { result, .. } => {
                        result.expect("the request succeeds");
                        self.answered += 1;
                    }
                    _ => {}
                }
            }
            if !has_written {
                return;
            }
        }
    }
}

fn commands(c: &mut Criterion) {
    let mut alone = SingleNode::start();
    for together in [1, 16] {
        let mut group = c.benchmark_group(format!("{together} together"));
        group.throughput(Throughput::Elements((CLIENTS * together) as u64));
        for line in COMMANDS {
            group.bench_function(line, |bencher| {
                bencher.iter(|| {
                    (0..CLIENTS).for_each(|_| alone.ask(line, together));
                    alone.now += 1;
                    alone.settle();
                    assert_eq!(alone.answered, alone.asked);
                });
            });
        }
    }
}

criterion_group!(benches, commands);
criterion_main!(benches);
