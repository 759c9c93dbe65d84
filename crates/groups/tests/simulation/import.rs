//! The importing state: steps take effect once, and nothing else changes the keyspace.

use rkv_groups::{Failure, Replies, Request, StepRefusal};
use rkv_testkit::{Rng, seeds};
use rkv_types::Format;

use crate::clients::request;
use crate::sessions::execute;
use crate::world::{MS, World};

const UNLIMITED: [u64; 3] = [1 << 40; 3];

/// Returns a cluster whose keyspace has the position `0`, and its nodes with the leader first.
fn importing(seed: u64) -> (World, [&'static str; 3]) {
    let (mut world, nodes) = World::idle_in(Format::V2, seed, UNLIMITED);
    let begin = |world: &mut World| step(world, nodes[1], ("", "0"), &[]);
    assert_eq!(begin(&mut world), Err(Some(StepRefusal::NotEmpty(1))));
    assert_eq!(world.call(nodes[1], "flushdb"), "+OK");
    assert_eq!(begin(&mut world), Ok(String::new()));
    (world, nodes)
}

/// Returns the replies on one line. Fails with `None` if the outcome is unknown.
fn step(
    world: &mut World,
    node: &str,
    (expected, next): (&str, &str),
    lines: &[&str],
) -> Result<String, Option<StepRefusal>> {
    let command = |line: &&str| request(&Vec::from_iter(line.split(' '))).commands;
    let commands = lines.iter().flat_map(command).collect();
    let step = Request::import_step(expected.into(), next.into(), commands);
    match execute(world, node, step.into()) {
        Ok(replies) => {
            let replies = Vec::from_iter(Replies::each(&replies).skip(1)).concat();
            let replies = String::from_utf8(replies).unwrap();
            Ok(replies.trim_end().replace("\r\n", " "))
        }
        Err(Failure::Refused(text)) => Err(Some(StepRefusal::parse(&text).expect(&text))),
        Err(_) => Err(None),
    }
}

fn fail_over(world: &mut World, leader: &str) {
    world.crash(leader);
    world.run(5_000 * MS);
}

#[test]
fn other_clients_only_read_until_the_import_ends() {
    let (mut world, [leader, node, _]) = importing(1);
    step(&mut world, node, ("0", "1"), &["flushdb", "set a 1"]).unwrap();
    for has_failed_over in [false, true] {
        for write in [
            "incr a",
            "flushdb",
            "blpop l 1",
            "eval return(redis.pcall('del','a')) 0",
        ] {
            let reply = world.call(node, write);
            assert!(reply.starts_with("-READONLY"), "{write}: {reply}");
        }
        let script = "eval return(redis.pcall('flushdb')) 0";
        assert!(world.call(node, script).starts_with("-READONLY"));
        assert_eq!(
            world.call(node, "eval return(redis.call('get','a')) 0"),
            "$1 1"
        );
        if !has_failed_over {
            fail_over(&mut world, leader);
        }
    }
    step(&mut world, node, ("1", ""), &[]).unwrap();
    assert_eq!(world.call(node, "incr a"), ":2");
}

#[test]
fn failed_command_rejects_its_whole_step() {
    let (mut world, [_, node, _]) = importing(1);
    let refusal = step(&mut world, node, ("0", "1"), &["set a x", "incr a"]);
    assert!(
        matches!(refusal, Err(Some(StepRefusal::Command(1, _)))),
        "{refusal:?}"
    );
    assert_eq!(
        step(&mut world, node, ("0", "1"), &["dbsize"]).unwrap(),
        ":0"
    );
}

#[test]
fn nothing_expires_or_is_evicted_until_the_import_ends() {
    let (mut world, [leader, node, _]) = importing(1);
    world.set(&[("maxmemory", "65536"), ("maxmemory_policy", "allkeys-lru")]);
    world.run(400 * MS);
    let large = format!("set large {}", "v".repeat(100_000));
    let fields: String = (0..200).map(|at| format!(" f{at} 1")).collect();
    let lines = [
        "set renewed 1 pxat 5",
        "set gone 1 pxat 5",
        "hsetex small pxat 5 fields 2 f0 1 f1 1",
        &format!("hsetex split pxat 5 fields 200{fields}"),
        &large,
    ];
    step(&mut world, node, ("0", "1"), &lines).unwrap();
    world.run(2_000 * MS);
    fail_over(&mut world, leader);
    assert_eq!(world.call(node, "exists renewed small split large"), ":1");
    let lines = [
        "dbsize",
        "incr renewed",
        "persist renewed",
        "hincrby small f0 1",
        "hpersist small fields 1 f0",
        "hpersist split fields 1 f0",
        "hlen split",
        "del large",
    ];
    let replies = step(&mut world, node, ("1", ""), &lines).unwrap();
    assert_eq!(replies, ":5 :2 :1 :2 *1 :1 *1 :1 :200 :1");
    world.run(2_000 * MS);
    for (line, expected) in [("dbsize", ":3"), ("hlen small", ":1"), ("hlen split", ":1")] {
        assert_eq!(world.call(node, line), expected, "{line}");
    }
}

#[test]
fn steps_repeated_under_faults_take_effect_once() {
    for seed in seeds(900, 2) {
        println!("seed {seed}");
        let ((mut world, nodes), mut rng) = (importing(seed), Rng(seed));
        world.lose_messages(10);
        let mut position = 0;
        while position < 30 {
            let at = rng.below(3) as usize;
            if rng.below(8) == 0 {
                world.recover();
                world.lose_messages(10);
                world.crash(nodes[(at + 1) % 3]);
            }
            world.start(nodes[at]);
            let (expected, next) = (position.to_string(), (position + 1).to_string());
            let result = step(&mut world, nodes[at], (&expected, &next), &["incr n"]);
            match result {
                // Half of the acknowledgements are lost.
                Ok(_) => position += rng.below(2),
                Err(Some(refusal)) => {
                    assert_eq!(refusal, StepRefusal::Position(next));
                    position += 1;
                }
                Err(None) => {}
            }
        }
        world.recover();
        assert_eq!(world.call(nodes[0], "get n"), "$2 30");
    }
}
