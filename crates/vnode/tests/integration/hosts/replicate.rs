//! Tests which owners have stored a write by the time it is acknowledged.

use std::cell::Cell;
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::message::{Answer, Command, Message, RequestId, Role, ServiceId};
use rkv_ring::plan::{commit, stage_leave};
use rkv_ring::{NodeName, Partition, Slot};
use rkv_storage::{Space, StoreKey};
use rkv_vnode::router::Route;
use rkv_vnode::test_ring::{InFlightMessage, SETTINGS, TestRing};
use rkv_vnode::{Context, Decision, Merged, Service, ServiceNames, Vnode};

const SETS: ServiceId = ServiceId(8);

thread_local! {
    static IS_MERGE_BROKEN: Cell<bool> = const { Cell::new(false) };
}

/// A service with a set of letters per key. A command adds one letter and returns the set.
struct Sets(ServiceId);

impl Service for Sets {
    fn id(&self) -> ServiceId {
        self.0
    }

    fn name(&self) -> &'static str {
        match self.0 {
            SETS => "sets",
            _ => "others",
        }
    }

    fn vnode(&self, _: Partition) -> Box<dyn Vnode> {
        Box::new(Sets(self.0))
    }
}

fn union(held: Option<&Bytes>, other: &Bytes) -> Bytes {
    let mut letters = held.map_or_else(Vec::new, |held| held.to_vec());
    letters.extend_from_slice(other);
    letters.sort_unstable();
    letters.dedup();
    letters.into()
}

impl Vnode for Sets {
    fn handle_command(&mut self, cx: &Context<'_>, command: Command, name: Bytes) -> Decision {
        let key = StoreKey::entry(Space::Data, SETS.0, Slot::of(&name).0, 0, &name);
        let held = (cx.held)(&key).expect("the store is readable");
        let Command::Custom(letter) = command else {
            panic!("{command:?} must be handled by the framework");
        };
        let value = union(held.as_ref(), &letter);
        let answer = Answer::Custom(value.clone());
        match letter.is_empty() {
            true => Decision::Answer(answer, Bytes::new()),
            false => Decision::Write {
                key,
                value,
                answer,
                known: None,
            },
        }
    }

    fn try_merge(&self, held: Option<&Bytes>, incoming: &Bytes) -> Result<Merged, String> {
        match IS_MERGE_BROKEN.get() {
            true => Err("broken".to_owned()),
            false => Ok(self.merge(held, incoming)),
        }
    }

    fn merge(&self, held: Option<&Bytes>, incoming: &Bytes) -> Merged {
        let merged = union(held, incoming);
        match held == Some(&merged) {
            true => Merged::Unchanged,
            false => Merged::Changed(merged),
        }
    }
}

fn bootstrapped() -> TestRing {
    let services =
        || -> Vec<Arc<dyn Service>> { vec![Arc::new(Sets(SETS)), Arc::new(Sets(ServiceId(9)))] };
    TestRing::found("a", 3, SETTINGS, services)
}

fn three() -> TestRing {
    let mut trial = bootstrapped();
    trial.join("b");
    trial.join("c");
    trial.pass(2_000);
    trial
}

/// Returns a key whose first owner, and thus its usual executor, is `a`.
fn key_of_a(trial: &TestRing) -> Bytes {
    let first_owner = |key: &Bytes| &trial.ring.row(trial.ring.partition_of(Slot::of(key)))[0];
    let mut keys = (0..1_000).map(|number| Bytes::from(number.to_string()));
    keys.find(|key| first_owner(key).as_str() == "a").unwrap()
}

/// Adds `letter`, which may be empty, at `node` and returns the resulting set.
fn add(trial: &mut TestRing, node: &str, letter: &'static str) -> Result<String, Answer> {
    let (name, command) = (key_of_a(trial), Command::Custom(letter.into()));
    match trial.ask(node, (SETS, Slot::of(&name)), command, name).0 {
        Answer::Custom(all) => Ok(String::from_utf8(all.to_vec()).expect("letters")),
        other => Err(other),
    }
}

/// Starts to add `letter` at node `a`, and returns the ID of the request.
fn start_add(trial: &TestRing, number: u64, letter: &'static str) -> RequestId {
    let (name, id) = (key_of_a(trial), RequestId((1 << 20) + number));
    let route = Route {
        id,
        service: SETS,
        slot: Slot::of(&name),
        ring: trial.ring.id(),
        role: Role::Owner,
        within_ms: 10_000,
    };
    let answered = trial
        .host("a")
        .ask_here(route, Command::Custom(letter.into()), name);
    assert_eq!(answered, None, "the reply waits for the other owners");
    id
}

/// Delivers all messages except replicated writes, and returns those.
fn withhold_writes(trial: &TestRing) -> Vec<InFlightMessage> {
    let mut writes = Vec::new();
    while let Some(message) = trial.next() {
        match &message.2 {
            Message::Command {
                command: Command::Repair { key },
                ..
            } if !key.is_empty() => writes.push(message),
            _ => trial.arrive(message),
        }
    }
    writes
}

fn suspect(trial: &TestRing, at: &[&str], node: &str, up: bool) {
    for host in at {
        trial.host(host).set_liveness(&NodeName::from(node), up);
    }
}

#[test]
fn acknowledged_write_is_on_all_reachable_owners() {
    let mut trial = three();
    let letters = [("a", "x", "x"), ("b", "y", "xy"), ("c", "z", "xyz")];
    for (node, letter, all) in letters {
        assert_eq!(add(&mut trial, node, letter).as_deref(), Ok(all));
    }
    assert_eq!(add(&mut trial, "a", "").as_deref(), Ok("xyz"));
}

#[test]
fn write_needs_a_majority_and_hints_the_rest() {
    let mut trial = three();
    suspect(&trial, &["a", "b"], "c", false);
    assert_eq!(add(&mut trial, "a", "x").as_deref(), Ok("x"));
    assert_eq!(add(&mut trial, "b", "").as_deref(), Ok("x"));
    assert!(!trial.host("a").report().hints.is_empty());
    suspect(&trial, &["a"], "b", false);
    assert_eq!(add(&mut trial, "a", "y"), Err(Answer::Busy));
    assert_eq!(add(&mut trial, "a", ""), Err(Answer::Busy), "a read");
    suspect(&trial, &["a", "b"], "c", true);
    suspect(&trial, &["a"], "b", true);
    trial.pass(SETTINGS.anti_entropy_ms / 2);
    assert!(trial.host("a").report().hints.is_empty());
    let name = key_of_a(&trial);
    let key = StoreKey::entry(Space::Data, SETS.0, Slot::of(&name).0, 0, &name);
    let hinted = trial.host("c").store().get(&key).unwrap();
    assert_eq!(hinted.as_deref(), Some(&b"x"[..]));
}

#[test]
fn concurrent_writes_of_a_key_leave_one_hint_for_a_failed_owner() {
    let mut trial = three();
    for (number, letter) in (0..).zip(["x", "y", "z"]) {
        start_add(&trial, number, letter);
    }
    let writes = withhold_writes(&trial).into_iter();
    for write in writes.filter(|(_, to, _)| to.as_str() == "b") {
        trial.arrive(write);
    }
    trial.restart("c");
    suspect(&trial, &["a"], "c", false);
    let hints = |trial: &TestRing| trial.host("a").report().hints;
    assert_eq!(hints(&trial).iter().map(|it| it.keys).sum::<u64>(), 1);
    suspect(&trial, &["a"], "c", true);
    trial.pass(5_000);
    assert!(hints(&trial).is_empty());
    assert_eq!(add(&mut trial, "c", "").as_deref(), Ok("xyz"));
}

#[test]
fn write_waits_for_a_suspected_owner_that_its_quorum_needs() {
    let trial = three();
    suspect(&trial, &["a"], "c", false);
    let id = start_add(&trial, 0, "x");
    let writes = withhold_writes(&trial);
    suspect(&trial, &["a"], "b", false);
    trial.pass(100);
    assert_eq!(trial.reply_to(id), None);
    writes.into_iter().for_each(|write| trial.arrive(write));
    trial.pass(100);
    assert_eq!(trial.reply_to(id), Some(Answer::Custom("x".into())));
}

#[test]
fn owner_that_was_skipped_sees_the_writes_of_its_stand_in() {
    for is_stand_in_dead in [false, true] {
        let mut trial = three();
        assert_eq!(add(&mut trial, "a", "x").as_deref(), Ok("x"));
        // Nothing tells `a` that the others have suspected it.
        suspect(&trial, &["b", "c"], "a", false);
        assert_eq!(add(&mut trial, "b", "y").as_deref(), Ok("xy"));
        suspect(&trial, &["a", "c"], "b", !is_stand_in_dead);
        assert_eq!(add(&mut trial, "a", "").as_deref(), Ok("xy"));
        assert_eq!(add(&mut trial, "a", "z").as_deref(), Ok("xyz"));
    }
}

#[test]
fn restarted_owner_catches_up_before_it_answers() {
    let mut trial = three();
    suspect(&trial, &["a", "b"], "c", false);
    assert_eq!(add(&mut trial, "a", "x").as_deref(), Ok("x"));
    trial.restart("c");
    assert_eq!(add(&mut trial, "c", ""), Err(Answer::Busy));
    trial.pass(5_000);
    assert_eq!(add(&mut trial, "c", "").as_deref(), Ok("x"));
}

#[test]
fn node_without_the_service_blocks_neither_join_nor_commands() {
    let mut trial = bootstrapped();
    trial.join("b");
    for node in ["a", "b"] {
        let others = ServiceNames::from([(ServiceId(9), "others".to_owned())]);
        trial.host(node).heard_services(&"c".into(), others);
    }
    trial.join("c");
    trial.pass(2_000);
    assert_eq!(add(&mut trial, "a", "x").as_deref(), Ok("x"));
    assert_eq!(add(&mut trial, "b", "").as_deref(), Ok("x"));
}

#[test]
fn ownership_handoff_waits_with_an_alarm_until_its_entries_merge() {
    let mut trial = three();
    add(&mut trial, "a", "x").unwrap();
    IS_MERGE_BROKEN.set(true);
    add(&mut trial, "a", "y").unwrap_err();
    let key = key_of_a(&trial);
    let partition = trial.ring.partition_of(Slot::of(&key));
    let leaving = stage_leave(&trial.ring, &"a".into()).unwrap();
    trial.adopt(commit(&leaving, None, 0).unwrap());
    let is_handed_off = |trial: &mut TestRing| {
        for _ in 0..20 {
            trial.pass(250);
            trial.complete_ready();
        }
        !trial.ring.owns(&"a".into(), partition)
    };
    assert!(!is_handed_off(&mut trial));
    let target = trial.host(trial.ring.moves[&partition].to.as_str());
    assert!(target.alarms().active()[0].what.contains("service 'sets'"));
    IS_MERGE_BROKEN.set(false);
    assert!(is_handed_off(&mut trial));
    let (reply, _) = trial.ask(
        "b",
        (SETS, Slot::of(&key)),
        Command::Custom(Bytes::new()),
        key,
    );
    assert_eq!(reply, Answer::Custom("xy".into()));
}
