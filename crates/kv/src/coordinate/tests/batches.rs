//! Tests batches of several operations on three nodes, of which `a` coordinates.

use rkv_messages::message::{Envelope, Message};

use super::*;
use crate::test_node::{TestNetwork, start};

const NAMES: [&str; 3] = ["a", "b", "c"];
const KEYS: [&[u8]; 3] = [b"x", b"y", b"z"];

struct Three {
    network: Arc<TestNetwork>,
    nodes: [Arc<NodeCore>; 3],
    disks: [Arc<SlowDisk>; 3],
}

impl Three {
    fn new() -> Three {
        Three::with_limits(NodeLimits::default())
    }

    fn with_limits(limits: NodeLimits) -> Three {
        let (network, ring) = (TestNetwork::with_virtual_time(), Arc::new(ring_of_three()));
        let disks = NAMES.map(|_| {
            Arc::new(SlowDisk {
                takes_at_once: true,
                ..SlowDisk::default()
            })
        });
        let nodes = [0, 1, 2].map(|at| {
            let (name, boot) = (NodeName::from(NAMES[at]), at as u64 + 1);
            let env = Arc::new(network.attach(name.clone()));
            let (disk, clock) = (disks[at].clone(), Arc::new(Clock::new(boot, 500)));
            start((name, boot), ring.clone(), disk, env, clock, limits)
        });
        let three = Three {
            network,
            nodes,
            disks,
        };
        three.put_all();
        three.settle(&[0, 1, 2]);
        three
    }

    fn put_all(&self) -> [PutReceiver; 3] {
        let options = PutOptions::default();
        self.network.in_one_turn(|| {
            KEYS.map(|key| {
                let (node, (done, result)) = (&self.nodes[0], crate::test_node::callback());
                let write = Write::Value {
                    body: key.into(),
                    at_ms: None,
                };
                node.keys().put(
                    node.catalog().default_keyspace(),
                    key,
                    write,
                    &options,
                    done,
                );
                result
            })
        })
    }

    fn take(&self, to: usize) -> Vec<(NodeName, Message)> {
        let all = std::iter::from_fn(|| self.network.take(|it| it.as_str() == NAMES[to]));
        all.map(|(from, _, message)| (from, message)).collect()
    }

    /// Delivers the messages for a node, and returns their number.
    fn deliver(&self, to: usize) -> usize {
        let messages = self.take(to);
        let count = messages.len();
        for (from, message) in messages {
            self.nodes[to].host().message(&from, message);
        }
        count
    }

    fn settle(&self, nodes: &[usize]) {
        for at in nodes.repeat(4) {
            self.deliver(at);
            self.disks[at].land(&Ok(()));
        }
    }
}

#[test]
fn puts_of_one_turn_share_a_message_a_job_and_a_reply() {
    let three = Three::new();
    let results = three.put_all();
    assert_eq!((three.deliver(1), three.deliver(2)), (1, 1));
    assert_eq!(three.deliver(0), 0, "nothing is persisted yet");
    for disk in &three.disks {
        assert_eq!(disk.queue.lock().len(), 1);
        disk.land(&Ok(()));
    }
    assert_eq!(three.deliver(0), 2);
    assert!(results.iter().all(|it| it.try_recv().unwrap().is_ok()));
    let coordinator = three.nodes[0].coordinator();
    assert_eq!(
        (coordinator.in_flight(), coordinator.in_flight_bytes()),
        (0, 0)
    );
}

#[test]
fn duplicate_of_an_unpersisted_put_shares_its_outcome() {
    for result in [Ok(()), Err(Error::Busy)] {
        let three = Three::new();
        three.put_all();
        let (from, batch) = three.take(1).remove(0);
        let duplicate = batch.singles().unwrap().remove(0);
        for message in [batch.clone(), duplicate, batch] {
            three.nodes[1].host().message(&from, message);
        }
        assert_eq!(three.take(0), []);
        three.disks[1].land(&result);
        let replies = three.take(0).into_iter();
        let replies = Vec::from_iter(replies.flat_map(|(_, it)| it.singles().unwrap_or(vec![it])));
        assert_eq!(replies.len(), 2 * KEYS.len() + 1);
        for (at, reply) in replies.into_iter().enumerate() {
            let Message::Answer { answer, .. } = reply else {
                panic!("{reply:?}")
            };
            assert_eq!(answer == Answer::Stored, result.is_ok());
            if result.is_err() && at < KEYS.len() {
                assert!(matches!(
                    answer,
                    Answer::Failed {
                        maybe_applied: true,
                        ..
                    }
                ));
            }
        }
    }
}

#[test]
fn only_the_get_with_differing_replies_leaves_its_batch() {
    let three = Three::new();
    let missed = put(&three.nodes[0], KEYS[1], LONG_MS);
    three.take(1);
    three.settle(&[0, 2]);
    let stamp = missed.try_recv().unwrap().unwrap().stamp;
    let options = GetOptions {
        r: Some(3),
        ..GetOptions::default()
    };
    let results = three.network.in_one_turn(|| {
        KEYS.map(|key| {
            let (node, (done, result)) = (&three.nodes[0], crate::test_node::callback());
            node.keys()
                .get(node.catalog().default_keyspace(), key, &options, done);
            result
        })
    });
    three.settle(&[0, 1]);
    assert_eq!(detached(&three.nodes[0]), 1);
    three.settle(&[0, 2]);
    let [x, y, z] = results.map(|it| it.try_recv().unwrap().unwrap().object.unwrap());
    assert_eq!((&x.body()[..], &z.body()[..]), (KEYS[0], KEYS[2]));
    assert_eq!(y.version().stamp(), Some(stamp));
    assert_eq!(three.deliver(1), 1, "the read repair");
}

#[test]
fn gets_of_a_batch_hedge_and_then_avoid_a_slow_owner() {
    let three = Three::new();
    let get_all = || {
        three
            .network
            .in_one_turn(|| KEYS.map(|key| get(&three.nodes[0], key)))
    };
    let results = get_all();
    let (slow, fast) = if three.take(1).is_empty() {
        (2, 1)
    } else {
        (1, 2)
    };
    three.take(slow);
    assert_eq!(three.deliver(fast), 0);
    three.network.advance(rkv_quorum::get::HEDGE_MS);
    three.nodes[0].coordinator().tick(three.network.now_ms());
    three.settle(&[0, fast]);
    let later = [get_all(), get_all()];
    three.settle(&[0, fast]);
    let mut all = results.iter().chain(later.iter().flatten());
    assert!(all.all(|it| it.try_recv().unwrap().is_ok()));
    assert_eq!(three.take(slow), []);
}

#[test]
fn unsent_batch_leaves_a_hint_for_each_put() {
    let three = Three::new();
    let results = three.put_all();
    let (_, message) = three.take(2).remove(0);
    three.nodes[0].unreachable(&"c".into(), &[Envelope { clock: 0, message }]);
    three.settle(&[0, 1]);
    assert!(results.iter().all(|it| it.try_recv().unwrap().is_ok()));
    let hints = three.nodes.iter().flat_map(|it| it.host().report().hints);
    assert_eq!(hints.map(|it| it.keys).sum::<u64>(), KEYS.len() as u64);
}

#[test]
fn batch_starts_when_it_is_full_or_at_the_next_tick() {
    let three = Three::new();
    three.network.in_one_turn(|| {
        let _results = Vec::from_iter((0..300).map(|_| put(&three.nodes[0], b"k", LONG_MS)));
        three.nodes[0].coordinator().tick(three.network.now_ms());
        let sizes = three
            .take(1)
            .into_iter()
            .map(|(_, it)| it.singles().unwrap().len());
        assert_eq!(Vec::from_iter(sizes), [256, 44]);
    });
}

#[test]
fn silent_owner_gets_hints_before_the_tables_are_full() {
    let three = Three::new();
    let results = three.put_all();
    three.settle(&[0, 1]);
    assert!(results.iter().all(|it| it.try_recv().unwrap().is_ok()));
    let undecided = three.put_all();
    let coordinator = three.nodes[0].coordinator();
    coordinator
        .in_flight
        .fetch_add(MAX_REQUESTS, Ordering::Relaxed);
    three.put_all();
    assert_eq!(coordinator.in_flight(), MAX_REQUESTS + 2 * KEYS.len());
    three.settle(&[0, 2]);
    assert!(undecided.iter().all(|it| it.try_recv().unwrap().is_ok()));
    let hints = three.nodes[0].host().report().hints;
    assert_eq!(
        hints.iter().map(|it| it.keys).sum::<u64>(),
        KEYS.len() as u64
    );
}

#[test]
fn silent_owner_gets_hints_before_the_memory_limit_is_reached() {
    let three = Three::with_limits(NodeLimits {
        in_flight_bytes: 1_000,
        ..NodeLimits::default()
    });
    for _ in 0..500 {
        let results = three.put_all();
        three.settle(&[0, 1]);
        assert!(results.iter().all(|it| it.try_recv().unwrap().is_ok()));
    }
}

#[test]
fn gets_fail_if_their_keyspace_is_replaced_before_the_replies_arrive() {
    for leaves_batch in [false, true] {
        let three = Three::new();
        let (node, options) = (&three.nodes[0], GetOptions::default());
        let keyspace = node.catalog().default_keyspace();
        let results = three.network.in_one_turn(|| {
            KEYS.map(|key| {
                let (done, result) = crate::test_node::callback();
                node.keys().get(keyspace, key, &options, done);
                result
            })
        });
        three.settle(&[1, 2]);
        if leaves_batch {
            node.coordinator().detach_if(|_, _| true);
        }
        let ring = crate::test_node::with_default_replaced(ring_of_three());
        node.host().adopt(Arc::new(ring));
        three.deliver(0);
        for result in results {
            assert_eq!(result.try_recv().unwrap().err(), Some(KvError::Replaced));
        }
    }
}
