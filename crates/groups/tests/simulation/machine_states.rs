//! Compares, exports and restores the states of a state machine.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_groups::Request;
use rkv_groups::machine::MachineCall;
use rkv_groups::machine::backup;
use rkv_groups::machine::backup::{Cursor, Page};

use crate::counters::{MACHINE, RANDOM};
use crate::sessions::execute;
use crate::world::{MS, World};

const NODES: [&str; 3] = ["a", "b", "c"];

fn call(world: &mut World, request: Request) -> Bytes {
    execute(world, "a", request.into()).unwrap()
}

fn write(world: &mut World, key: &str, command: &str) {
    let call_of = MachineCall::Write(command.to_owned().into());
    call(world, call_of.of(MACHINE, key.to_owned().into()));
}

fn export(world: &mut World) -> Vec<(Bytes, Bytes)> {
    let (mut states, mut next) = (Vec::new(), Some(Cursor::at_slot(0)));
    while let Some(from) = next {
        let page = Page::decode(call(world, backup::export(MACHINE, from))).unwrap();
        states.extend(page.states);
        next = page.next;
    }
    states
}

fn restore(world: &mut World, states: &[(Bytes, Bytes)]) {
    for (key, state) in states.iter().cloned() {
        let reply = call(world, backup::restore(MACHINE, key, state));
        assert_eq!(backup::restored(&reply), Ok(()));
    }
}

fn divergences(world: &World) -> Vec<String> {
    let comparisons = NODES.iter().flat_map(|it| world.groups(it).comparisons());
    comparisons.filter_map(|it| it.divergence).collect()
}

fn last_indexes(world: &World) -> Vec<u64> {
    world.groups("a").glances().map(|it| it.shown).collect()
}

#[test]
fn divergence_is_reported_until_a_restore_repairs_it() {
    for is_one in [true, false] {
        let mut world = World::with_machine(80, &NODES, 3, is_one);
        world.pause();
        let key = |number: u32| match is_one {
            true => String::new(),
            false => format!("key{number}"),
        };
        // More keys than the first window has.
        (0..100).for_each(|number| write(&mut world, &key(number), "n"));
        world.run(90_000 * MS);
        let idle = last_indexes(&world);
        world.run(60_000 * MS);
        assert_eq!(last_indexes(&world), idle, "an idle shard is left alone");

        world.expect_divergence();
        write(&mut world, &key(7), RANDOM);
        world.run(60_000 * MS);
        let found = divergences(&world);
        assert_eq!(found.len(), NODES.len(), "{found:?}");
        let expected = "machine strong, shard 0-16383, have diverged: the state on a, b, c differs";
        assert!(found.iter().all(|it| it.contains(expected)), "{found:?}");

        let states = export(&mut world);
        restore(&mut world, &states);
        world.run(40_000 * MS);
        assert_eq!(divergences(&world), [""; 0]);
    }
}

#[test]
fn export_of_all_shards_restores_into_one() {
    let mut world = World::with_machine(81, &NODES, 3, false);
    world.pause();
    // Many keys in one slot, and enough bytes for several pages of a shard.
    let keys = (0..40).flat_map(|number| [format!("key{number}"), format!("{{tag}}{number}")]);
    let state = |key: &str| format!("0\n{}{key} 1\n ", "x".repeat(30_000 * (key.len() / 6)));
    let states = keys.map(|key| (Bytes::from(key.clone()), Bytes::from(state(&key))));
    let states: Vec<(Bytes, Bytes)> = states.collect();
    restore(&mut world, &states);
    world.set(&[("shards", "3")]);
    world.run(40_000 * MS);
    assert_eq!(world.shards(), (3, 3));

    let exported = export(&mut world);
    assert_eq!(exported.len(), states.len());
    assert!(BTreeMap::from_iter(exported.clone()) == BTreeMap::from_iter(states));

    let mut other = World::with_machine(82, &["a"], 1, false);
    other.pause();
    restore(&mut other, &exported);
    other.crash("a");
    other.start("a");
    assert!(export(&mut other) == exported);
    let single = backup::restore(MACHINE, Bytes::new(), exported[0].1.clone());
    assert!(execute(&mut other, "a", single.into()).is_err());
}
