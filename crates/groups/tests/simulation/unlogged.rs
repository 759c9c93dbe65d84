//! Requests that change nothing and skip the log.

use crate::world::{MS, World};

const UNLIMITED: [u64; 3] = [1 << 40; 3];

fn last_index(world: &World, node: &str) -> u64 {
    world.groups(node).glances().next().unwrap().status.last
}

#[test]
fn requests_without_effect_append_nothing() {
    // Seed 2 evaluates them on a worker.
    for seed in [1, 2] {
        let (mut world, [leader, follower, _]) = World::idle(seed, UNLIMITED);
        let before = last_index(&world, leader);
        for (node, command, reply) in [
            (leader, "rpop q", "$-1"),
            (leader, "setnx ready 2", ":0"),
            (leader, "blpop q 1", "*-1"),
            (leader, "blpop q 4.5", "*-1"),
            (leader, "eval return(redis.call('del','q')) 0", ":0"),
            (
                follower,
                "eval_ro return(redis.call('get','ready')) 0",
                "$1 1",
            ),
            (follower, "keys *", "*1 $5 ready"),
            (follower, "xread block 100 streams s $", "*-1"),
        ] {
            assert_eq!(world.call(node, command), reply, "{command}");
            assert_eq!(last_index(&world, leader), before, "{command}");
        }
    }
}

#[test]
fn reply_waits_for_the_commit_of_the_writes_that_it_reveals() {
    let (mut world, [leader, ..]) = World::idle(1, UNLIMITED);
    world.delay_disks(500 * MS);
    world.submit(leader, "set lock first");
    let second = world.submit(leader, "setnx lock second");
    assert_eq!(world.reply(second, 450), "pending");
    assert_eq!(world.reply(second, 200), ":0");
}

#[test]
fn deposed_leader_does_not_report_an_empty_list() {
    let (mut world, [leader, follower, _]) = World::idle(1, UNLIMITED);
    world.run(8_000 * MS);
    world.isolate(leader);
    assert_eq!(world.call(follower, "rpush q job"), ":1");
    let pop = world.submit(leader, "lpop q");
    assert_eq!(world.reply(pop, 500), "pending");
    world.resume_links();
    assert_eq!(world.reply(pop, 5_000), "$3 job");
}

/// The barrier of the first attempt completes while a later one is on its way to the next leader.
#[test]
fn pop_that_is_retried_elsewhere_loses_no_element() {
    for (seed, delay_ms) in (0..24).zip((990..).step_by(20)) {
        let (mut world, [leader, first, second]) = World::idle(seed, UNLIMITED);
        world.stall(first, leader);
        world.stall(second, leader);
        let pop = world.submit(leader, "lpop q");
        world.run(10 * MS);
        world.isolate(leader);
        world.run(delay_ms * MS);
        world.resume_link(first, leader);
        world.resume_link(second, leader);
        world.run(10 * MS);
        world.isolate(leader);
        assert_eq!(world.call(first, "rpush q job"), ":1");
        world.resume_links();
        let reply = world.reply(pop, 10_000);
        world.run(1_000 * MS);
        assert_eq!(
            world.call(first, "llen q") == ":1",
            reply == "$-1",
            "seed {seed}: {reply}"
        );
    }
}
