//! Hand-written histories for the two judges.

use std::time::Duration;

use super::DEFAULT_TTL;
use super::history::Command::{Add, Delete, Exists, Expire, Read, Remove};
use super::history::Outcome::{Done, Integer, WrongType};
use super::history::{
    Command, Event, Keyspace, Name, Outcome, SetTtl, State, StringMode, Ttl, Type, Value,
};
use super::invariants::Phase;
use super::model::Model;

const KEYSPACE: Keyspace = Keyspace {
    strings: StringMode::Counters,
    default_ttl: DEFAULT_TTL,
};

fn event(start_ms: u64, end_ms: u64, command: Command, outcome: Outcome) -> Event {
    Event {
        command,
        outcome,
        start: Duration::from_millis(start_ms),
        end: Duration::from_millis(end_ms),
        text: String::new(),
    }
}

/// Returns a key with the element 1 and a TTL of 7 hours.
fn key_of(key_type: Type) -> State {
    Some(Value {
        key_type,
        elements: [(1, 0)].into(),
        ttl: Ttl::Hours(7),
    })
}

fn elements(names: &[Name]) -> Outcome {
    Outcome::Elements(names.iter().map(|name| (*name, 0)).collect())
}

fn ttl(ttl: Ttl) -> Outcome {
    Outcome::Ttl(Some(ttl))
}

fn expire(hours: i64) -> Command {
    Expire(Ttl::Hours(hours))
}

/// Returns whether a concurrent phase on [`key_of`] may consist of `events` and `last`.
fn allows(key_type: Type, events: &[Event], last: Event) -> bool {
    let events = [events, &[last]].concat();
    Phase::new(KEYSPACE, &key_of(key_type), &events)
        .check()
        .is_ok()
}

/// Returns whether a sequential phase may consist of `steps` and then show the TTL `shown`.
fn may_end_with_ttl(initial: State, steps: &[(Command, Outcome)], shown: Ttl) -> bool {
    let mut model = Model::new(KEYSPACE, initial);
    for (command, outcome) in steps {
        model.step(&event(0, 0, *command, outcome.clone())).unwrap();
    }
    model.step(&event(0, 0, Command::Ttl, ttl(shown))).is_ok()
}

#[test]
fn set_whose_member_is_replaced_exists_throughout() {
    let history = |removal_start| {
        [
            event(2, 4, Add(Type::Set, 2, 0), Integer(1)),
            event(removal_start, 6, Remove(Type::Set, 1), Integer(1)),
        ]
    };
    for (command, outcome) in [
        (Exists, Integer(0)),
        (expire(9), Integer(0)),
        (Read(Type::Set), elements(&[])),
        (Add(Type::Hash, 1, 1), Integer(1)),
        (Command::Ttl, ttl(Ttl::Persistent)),
    ] {
        let last = event(1, 9, command, outcome);
        assert!(!allows(Type::Set, &history(5), last.clone()), "{last:?}");
        // If the removal overlaps the addition, the set may have been empty.
        assert!(allows(Type::Set, &history(3), last.clone()), "{last:?}");
    }
    assert!(allows(
        Type::Set,
        &history(5),
        event(1, 9, Add(Type::Hash, 1, 1), WrongType)
    ));
}

#[test]
fn unacknowledged_increment_may_be_seen_and_then_missed() {
    let history = [
        event(1, 6, Add(Type::String, 2, 0), elements(&[1, 2])),
        event(2, 3, Read(Type::String), elements(&[1, 2])),
    ];
    let read = |start, names| event(start, start + 1, Read(Type::String), elements(names));
    assert!(allows(Type::String, &history, read(4, &[1])));
    assert!(!allows(Type::String, &history, read(7, &[1])));
    assert!(!allows(Type::String, &history, read(7, &[1, 4])));
}

#[test]
fn delete_removes_earlier_elements_and_may_remove_concurrent_ones() {
    let history = [
        event(1, 4, Delete, Integer(1)),
        event(2, 3, Add(Type::Set, 2, 0), Integer(1)),
    ];
    let read = |names| event(5, 6, Read(Type::Set), elements(names));
    assert!(allows(Type::Set, &history, read(&[])));
    assert!(allows(Type::Set, &history, read(&[2])));
    assert!(!allows(Type::Set, &history, read(&[1, 2])));
}

#[test]
fn later_expire_wins_unless_the_earlier_may_have_seen_a_newer_value() {
    let mut history = vec![
        event(2, 3, expire(8), Integer(1)),
        event(4, 5, expire(9), Integer(1)),
    ];
    let read = |hours| event(7, 8, Command::Ttl, ttl(Ttl::Hours(hours)));
    assert!(allows(Type::Set, &history, read(9)));
    assert!(!allows(Type::Set, &history, read(8)));
    history.push(event(1, 6, Add(Type::Set, 2, 0), Integer(1)));
    assert!(allows(Type::Set, &history, read(8)));
    assert!(!allows(Type::Set, &history, read(7)));
}

#[test]
fn write_may_replace_a_string_only_while_it_overlaps_a_set() {
    let history = [event(1, 3, Command::Set(5, SetTtl::Default), Done)];
    let write = |start| event(start, 9, Add(Type::Hash, 1, 1), Integer(1));
    assert!(allows(Type::String, &history, write(2)));
    assert!(!allows(Type::String, &history, write(4)));
}

#[test]
fn new_key_has_the_default_ttl_until_an_expire() {
    let steps = [
        (Add(Type::String, 1, 0), elements(&[1])),
        (expire(9), Integer(1)),
    ];
    assert!(may_end_with_ttl(None, &steps[..1], DEFAULT_TTL));
    assert!(!may_end_with_ttl(None, &steps[..1], Ttl::Hours(7)));
    assert!(may_end_with_ttl(None, &steps, Ttl::Hours(9)));
    assert!(!may_end_with_ttl(None, &steps, DEFAULT_TTL));
}

#[test]
fn write_may_restore_the_default_ttl_of_a_collection_but_not_of_a_counter() {
    let persist = (Command::PERSIST, Integer(1));
    let add = [persist.clone(), (Add(Type::Set, 2, 0), Integer(1))];
    assert!(may_end_with_ttl(key_of(Type::Set), &add, Ttl::Persistent));
    assert!(may_end_with_ttl(key_of(Type::Set), &add, DEFAULT_TTL));
    let increment = [persist, (Add(Type::String, 2, 0), elements(&[1, 2]))];
    assert!(!may_end_with_ttl(
        key_of(Type::String),
        &increment,
        DEFAULT_TTL
    ));
}
