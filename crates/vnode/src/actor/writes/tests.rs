//! Tests that nothing relies on an in-flight write that later fails.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rkv_messages::items::one_item;
use rkv_messages::message::{Command, Message, RequestId, Role};
use rkv_messages::stored_read::STORED_ONLY;
use rkv_ring::NodeName;
use rkv_storage::engines::memory::Memory;
use rkv_storage::key_encoding::after;
use rkv_storage::store::commit::Writer;
use rkv_storage::{Backend, Durability, Faults, Scan, Stats};

use super::*;
use crate::actor::{Event, ReplyTo, Request};
use crate::fixtures::{Fixture, ID, VALUE, key};
use crate::service::{Context, Decision, Merged, Vnode};

/// Keeps the first value of each key.
struct WriteOnce;

impl Vnode for WriteOnce {
    fn handle_command(&mut self, cx: &Context<'_>, _: Command, value: Bytes) -> Decision {
        match (cx.held)(&key(1)).unwrap() {
            Some(_) => Decision::Held { key: key(1) },
            None => Decision::Write {
                key: key(1),
                value,
                answer: Answer::Stored,
                known: None,
            },
        }
    }

    fn merge(&self, held: Option<&Bytes>, incoming: &Bytes) -> Merged {
        held.map_or(Merged::Changed(incoming.clone()), |_| Merged::Unchanged)
    }
}

/// An engine that does not report itself as volatile.
struct Persistent(Memory);

impl Backend for Persistent {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.0.get(key)
    }

    fn apply(&self, batch: &Batch) -> Result<(), Error> {
        self.0.apply(batch)
    }

    fn push(&self) -> Result<(), Error> {
        Ok(())
    }

    fn sync(&self) -> Result<(), Error> {
        Ok(())
    }

    fn scan(&self, start: &[u8], end: &[u8]) -> Scan {
        self.0.scan(start, end)
    }

    fn stats(&self) -> Stats {
        self.0.stats()
    }
}

/// Returns a store whose writes complete later, so that replicas read them from their overlay.
fn disk() -> Writer {
    let (memory, interval) = (Arc::new(Persistent(Memory::new())), Duration::from_secs(1));
    Writer::start(memory, Durability::Always, interval, Faults::default()).unwrap()
}

fn actor(cx: &Cx<'_>, phase: Phase) -> Actor {
    let ring = cx.view.ring();
    let mut actor = Actor::new(
        ID,
        ring.cluster,
        ring.partitions,
        phase,
        Box::new(WriteOnce),
        1,
    );
    actor.applied_ring = Some(ring.id());
    actor
}

fn step(actor: &mut Actor, cx: &Cx<'_>, event: Event) -> Vec<Effect> {
    let mut effects = Vec::new();
    actor.step(cx, event, &mut effects);
    effects
}

fn command(role: Role, command: Command) -> Event {
    Event::Command(Request {
        to: ReplyTo::Local(RequestId(1)),
        role,
        command,
        body: VALUE,
        within_ms: 1_000,
    })
}

fn put(role: Role) -> Event {
    let (key, hint_for) = (key(1), vec!["b".into()]);
    command(role, Command::Put { key, hint_for })
}

fn fill(cx: &Cx<'_>) -> Event {
    let message = Box::new(Message::Fill {
        id: RequestId(1),
        copy: ID,
        ring: cx.view.id(),
        numbered: 0,
        mends: false,
        body: one_item(&key(1), &VALUE),
    });
    let from = "b".into();
    Event::Message { from, message }
}

fn is_acknowledgement(effect: &Effect) -> bool {
    match effect {
        Effect::Answer { answer, .. } => *answer == Answer::Stored,
        Effect::Send { message, .. } => {
            matches!(&**message, Message::Filled { answer, .. } if *answer == Answer::Stored)
        }
        _ => false,
    }
}

#[test]
fn duplicate_is_acknowledged_only_if_the_original_was_stored() {
    let (node, store) = (Fixture::new(&["a", "b"]), &disk());
    let cx = &Cx {
        store,
        is_coordinated: false,
        ..node.cx()
    };
    let requests: [fn(&Cx<'_>) -> Event; 4] = [
        fill,
        |_| put(Role::Owner),
        |_| put(Role::Fallback),
        |_| command(Role::Owner, Command::Repair { key: key(1) }),
    ];
    for original in [Ok(()), Err(Error::Full)] {
        let acknowledged = requests.map(|request| {
            let actor = &mut actor(cx, Phase::Serving);
            step(actor, cx, request(cx));
            step(actor, cx, request(cx));
            let mut land = |token, result| step(actor, cx, Event::Landed { token, result });
            land(1, original.clone());
            land(2, Ok(())).iter().any(is_acknowledgement)
        });
        assert_eq!(acknowledged, [original.is_ok(); 4]);
    }
}

/// Returns reads of `key(1)`: as a record, as a collection's record, and as an element.
fn stored_reads() -> [Event; 3] {
    let parts = |whole, from: Bytes| Command::Parts {
        whole,
        to: Box::new(after(&from)),
        from: Box::new(from),
        most: 1,
        bare: true,
    };
    let commands = [
        Command::Inspect { key: key(1) },
        parts(key(1), key(2)),
        parts(key(2), key(1)),
    ];
    commands.map(|command| {
        Event::Command(Request {
            to: ReplyTo::Local(RequestId(2)),
            role: Role::Owner,
            command,
            body: Bytes::from_static(STORED_ONLY),
            within_ms: 1_000,
        })
    })
}

/// Returns whether the reply to a stored read has entries. `None` if `effects` lack that reply.
fn reports_entries(effects: &[Effect]) -> Option<bool> {
    effects.iter().find_map(|effect| match effect {
        Effect::Answer { to, body, .. } if *to == ReplyTo::Local(RequestId(2)) => {
            Some(!body.is_empty())
        }
        _ => None,
    })
}

#[test]
fn stored_read_reports_a_write_only_once_it_has_succeeded() {
    let (node, store) = (Fixture::new(&["a", "b"]), &disk());
    let cx = &Cx { store, ..node.cx() };
    for result in [Ok(()), Err(Error::Full)] {
        for read in stored_reads() {
            let actor = &mut actor(cx, Phase::Serving);
            step(actor, cx, put(Role::Owner));
            assert_eq!(reports_entries(&step(actor, cx, read)), None);
            // This write stays in flight, and must not delay the read.
            step(actor, cx, put(Role::Owner));
            let mut land = |token, result| step(actor, cx, Event::Landed { token, result });
            land(1, result.clone());
            assert_eq!(reports_entries(&land(2, Ok(()))), Some(result.is_ok()));
        }
    }
}

#[test]
fn stored_read_waits_for_inline_writes_to_be_persisted() {
    let (node, store) = (Fixture::new(&["a", "b"]), &disk());
    let cx = &Cx { store, ..node.cx() };
    for read in stored_reads() {
        let actor = &mut actor(cx, Phase::Serving);
        actor.replica.begin_commit();
        assert_eq!(reports_entries(&step(actor, cx, read)), None);
    }
}

/// Runs a rebuilding replica and its peer for five seconds. The writes of the former take several
/// ticks, and those of values end with `result`.
fn run_rebuild(
    node: &mut Fixture,
    actors: &mut [Actor; 2],
    store: &Writer,
    result: &Result<(), Error>,
) {
    let mut writes = Vec::new();
    for tick in 1..=100 {
        node.now_ms += 50;
        let no_holders = crate::cx::HintHolders {
            nodes: Vec::new(),
            polled_ms: node.now_ms,
        };
        let contexts = [
            Cx {
                store,
                hint_holders: Some(&no_holders),
                ..node.cx()
            },
            node.cx(),
        ];
        let mut events = std::collections::VecDeque::from([(0, Event::Tick)]);
        for write in writes.extract_if(.., |_| tick % 10 == 0) {
            let (token, batch): (u64, Batch) = write;
            let admitted = if batch.without_values {
                Ok(())
            } else {
                result.clone()
            };
            let result = admitted.and_then(|()| store.apply(&batch));
            events.push_back((0, Event::Landed { token, result }));
        }
        while let Some((at, event)) = events.pop_front() {
            for effect in step(&mut actors[at], &contexts[at], event) {
                let from = "b".into();
                match effect {
                    Effect::Send { message, .. } => {
                        events.push_back((1 - at, Event::Message { from, message }));
                    }
                    Effect::Write { token, batch, .. } if at == 0 => writes.push((token, batch)),
                    _ => {}
                }
            }
        }
    }
}

#[test]
fn rebuild_completes_only_once_its_entries_are_stored() {
    let (mut node, store) = (Fixture::new(&["a", "b"]), disk());
    let mut actors = [node.cx().lossy(), Phase::Serving].map(|phase| actor(&node.cx(), phase));
    actors[1].replica = node.replica_with(&[(1, VALUE)]);
    run_rebuild(&mut node, &mut actors, &store, &Err(Error::Full));
    assert_ne!(actors[0].phase, Phase::Serving);
    run_rebuild(&mut node, &mut actors, &store, &Ok(()));
    assert_eq!(actors[0].phase, Phase::Serving);
    assert_eq!(store.get(&key(1)), Ok(Some(VALUE)));
}

#[test]
fn inline_put_does_not_overtake_the_deletion_of_its_mark() {
    use crate::logs::{Logs, NodeLogs};

    struct Stopped;
    impl crate::World for Stopped {
        fn now_ms(&self) -> u64 {
            0
        }
        fn wall_ms(&self) -> u64 {
            0
        }
        fn send(&self, _: &NodeName, _: Message) {}
    }

    let node = Fixture::new(&["a"]);
    let mut ring = rkv_ring::Ring::clone(node.view.ring());
    ring.keyspaces.0.entry(1).or_default().name = "default:log-0-1".to_owned();
    ring.change_log.quorum.enabled = true;
    let mut replica = node.replica_with(&[]);
    let logs = Logs::of(&ring, &NodeLogs::new(Arc::new(Stopped)));
    replica.marks.configure(logs, ring.partitions);
    node.apply(&mut replica, [Write::put(key(1), VALUE)]);
    let delete = replica.marks.clear(&key(1), 0, 0);
    replica.write(&disk(), &WriteOnce, delete, false, &mut Vec::new());
    assert_eq!(
        [1, 2].map(|it| replica.may_overtake(&key(it))),
        [false, true]
    );
}
