use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_messages::groups::{GroupMessage, GroupReply};
use rkv_raft::{CommandId, Options};
use rkv_ring::Slot;
use rkv_ring::slot::SLOTS;
use rkv_storage::engines::memory::Memory;
use rkv_storage::store::direct::Direct;
use rkv_storage::{Batch, Faults};
use rkv_types::Limits;

use super::*;
use crate::event::tests::view_of;
use crate::event::{Event, RequestId, Writer};
use crate::groups::{Identity, Interleaver};
use crate::replica::fixtures::replica_id;
use crate::request::{Replies, Request};

const NOW: u64 = 1_000;
/// One key of each shard.
const KEYS: [&str; 4] = ["b", "c", "d", "a"];
const SHARD_SLOTS: u16 = SLOTS / KEYS.len() as u16;

fn group(shard: u16) -> GroupId {
    GroupId {
        cluster: rkv_ring::ClusterId(1),
        number: (1 << 32) + u64::from(shard),
        generation: 1,
    }
}

fn request(args: &[&'static str]) -> Request {
    Request::single(args.iter().copied().map(Bytes::from).collect())
}

/// Returns a single node that leads all shards.
fn node() -> Groups {
    let shards = KEYS.map(|key| Slot::of(key.as_bytes()).0 / SHARD_SLOTS);
    assert_eq!(shards, [0, 1, 2, 3]);
    let store = Arc::new(Direct::new(Arc::new(Memory::new()), Faults::default()));
    let identity = Identity {
        node: "a".into(),
        life: "a".into(),
        boot: 1,
        seed: 1,
        may_lack: false,
    };
    let mut groups =
        Groups::open(&identity, store, Options::default(), Limits::default(), 0).unwrap();
    let mut view = view_of(&shards.map(|it| (it * SHARD_SLOTS, (it + 1) * SHARD_SLOTS, group(it))));
    view.others.clear();
    view.highest = group(3).number;
    for listed in &mut view.groups {
        (listed.founder, listed.row) = (Some(("a".into(), groups.store())), vec!["a".into()]);
    }
    groups.take(1, Event::Clock(Some(1_700_000_000_000)));
    groups.take(1, Event::View(view));
    finish(&mut groups, None);
    assert_eq!(groups.led().count(), KEYS.len());
    groups
}

fn submit(groups: &mut Groups, id: u64, args: &[&'static str]) {
    let event = Event::Ask {
        ask: RequestId(id),
        keyspace: "strong".to_owned(),
        request: request(args).into(),
        until_ms: u64::MAX,
    };
    groups.take(NOW, event);
}

/// Settles once, concurrently if there is a seed. Returns how many batches the steps have applied.
fn settle(groups: &mut Groups, seed: Option<u64>, effects: &mut Vec<Effect>) -> usize {
    let (store, mut batches) = (groups.store.clone(), 0);
    let apply = &mut |batch: &Batch| {
        batches += 1;
        store.apply(batch)
    };
    match seed {
        Some(seed) => groups.settle_with(
            NOW,
            effects,
            Some(&mut Interleaver {
                seed,
                apply: Some(apply),
            }),
        ),
        None => groups.settle(NOW, effects),
    }
    batches
}

/// Executes effects until there are none, and returns the replies.
fn finish(groups: &mut Groups, seed: Option<u64>) -> BTreeMap<RequestId, Option<Replies>> {
    let (mut replies, mut effects) = (BTreeMap::new(), Vec::new());
    loop {
        settle(groups, seed, &mut effects);
        if effects.is_empty() && groups.due() > NOW {
            return replies;
        }
        for effect in effects.drain(..) {
            match effect {
                Effect::Write { by, batch, .. } => {
                    let result = groups.store.apply(&batch);
                    groups.take(NOW, Event::Written { by, result });
                }
                Effect::Task(task) => groups.take(NOW, task.run(&|| false)),
                Effect::Answer { ask, result } => {
                    replies.insert(ask, Replies::decode(result.unwrap()));
                }
                _ => {}
            }
        }
    }
}

fn increment_all(groups: &mut Groups) {
    for (id, key) in (0..).zip(KEYS) {
        submit(groups, id, &["incr", key]);
    }
}

#[test]
fn interleaved_steps_have_the_same_results_as_sequential_ones() {
    let run = |seed| {
        let (mut groups, mut replies) = (node(), Vec::new());
        // LPOP changes nothing, so the leaders consult the coordinator.
        for command in ["lpop", "incr", "incr", "get"] {
            for (id, key) in (0..12).zip(KEYS.iter().cycle()) {
                submit(&mut groups, id, &[command, key]);
            }
            replies.extend(finish(&mut groups, seed));
        }
        let contents = groups.led().map(|id| groups.content(id).unwrap());
        (replies, Vec::from_iter(contents))
    };
    let expected = run(None);
    assert_eq!(expected.0.len(), 48);
    for seed in 0..3 {
        assert_eq!(run(Some(seed)), expected, "seed {seed}");
    }
}

#[test]
fn one_round_completes_the_writes_of_sole_voters_in_memory() {
    let (mut groups, mut effects) = (node(), Vec::new());
    increment_all(&mut groups);
    assert_eq!(settle(&mut groups, Some(0), &mut effects), 2 * KEYS.len());
    assert!(effects.iter().all(|it| matches!(it, Effect::Answer { .. })));
    assert_eq!(effects.len(), KEYS.len());
}

#[test]
fn write_of_a_step_overtakes_no_write_or_snapshot() {
    let (mut groups, mut effects) = (node(), Vec::new());
    groups.out.write(Writer::Plots, Arc::default(), false);
    increment_all(&mut groups);
    assert_eq!(settle(&mut groups, Some(0), &mut effects), 0);

    let (mut out, by) = (Outbox::default(), Writer::Replica(group(0), 1));
    out.snapshot(by, replica_id("b"));
    out.write(by, Arc::default(), false);
    assert!(out.take_write().is_none());
}

#[test]
fn loss_probe_does_not_overtake_a_queued_request() {
    let (mut groups, mut effects) = (node(), Vec::new());
    let (group, attempt) = (group(0), 1);
    let id = CommandId {
        node: "b".into(),
        boot: 1,
        number: 1,
        lowest_open: 1,
    };
    let first = GroupMessage::Ask {
        group,
        id: id.clone(),
        attempt,
        part: None,
        client_writes: Vec::new(),
        within_ms: None,
    };
    groups.receive(NOW, "b".into(), first, request(&["incr", KEYS[0]]).encode());
    let probe = GroupMessage::LossProbe { group, id, attempt };
    groups.receive(NOW, "b".into(), probe, Bytes::new());
    settle(&mut groups, Some(0), &mut effects);
    let reply = effects.into_iter().find_map(|effect| match effect {
        Effect::Send {
            message: GroupMessage::Answer { answer: reply, .. },
            ..
        } => Some(reply),
        _ => None,
    });
    assert_eq!(reply, Some(GroupReply::Waits));
}
