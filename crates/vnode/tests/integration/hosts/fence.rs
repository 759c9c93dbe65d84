//! Tests that an owner answers no command of an older ring, under which it had another position.

use bytes::Bytes;
use rkv_messages::message::{Answer, Command, Message, RequestId, Role, SessionId, VnodeId};
use rkv_ring::{Partition, Ring, Slot};
use rkv_storage::{Space, StoreKey};
use rkv_vnode::host::Route;

use super::two::{LARGEST, Two};

fn key() -> Bytes {
    StoreKey::entry(Space::Data, LARGEST.0, 0, 0, b"key")
}

fn successor(ring: &Ring) -> Ring {
    let mut next = ring.clone();
    next.epoch.0 += 1;
    next
}

#[test]
fn queued_command_is_rejected_if_the_ring_changes_before_its_turn() {
    let trial = Two::new().trial;
    let (host, next) = (trial.host("a"), successor(&trial.ring));
    let route = Route {
        id: RequestId(1),
        service: LARGEST,
        slot: Slot(0),
        ring: trial.ring.id(),
        role: Role::Owner,
        within_ms: 1_000,
    };
    let replica = VnodeId {
        service: LARGEST,
        partition: Partition(0),
    };
    // The actor is locked while it is inspected.
    host.inspect(replica, |_, _| {
        let (key, hint_for) = (key(), Vec::new());
        let put = Command::Put { key, hint_for };
        assert_eq!(host.ask_here(route, put, Bytes::from_static(b"v")), None);
        trial.half_adopt("a", &next);
    });
    let reply = trial.reply_to(RequestId(1));
    assert_eq!(reply, Some(Answer::NotOwner(next.id())));
}

#[test]
fn relayed_read_of_an_older_ring_is_rejected_if_a_keyspace_has_a_low_n() {
    for (n, is_rejected) in [(1, true), (2, false)] {
        let mut trial = Two::new().trial;
        let (old, mut next) = (trial.ring.id(), successor(&trial.ring));
        next.replicas = 2;
        next.rows.fill(vec!["a".into(); 2]);
        next.keyspaces.0.get_mut(&0).unwrap().properties.n = Some(n);
        trial.adopt(next);
        trial.pass(3_000);
        let read = Message::Command {
            id: RequestId(1),
            service: LARGEST,
            slot: Slot(0),
            ring: old,
            role: Role::Relayed(SessionId { boot: 1, number: 1 }),
            within_ms: 1_000,
            command: Command::Get { key: key() },
            body: Bytes::new(),
        };
        trial.arrive(("b".into(), "a".into(), read));
        let reply = std::iter::from_fn(|| trial.next()).find_map(|(.., message)| match message {
            Message::Answer { answer, .. } => Some(answer),
            _ => None,
        });
        let rejection = Answer::NotOwner(trial.ring.id());
        assert_eq!(reply.expect("a replies") == rejection, is_rejected);
    }
}
