//! Blocking commands consume elements only for clients that are still connected.

use crate::world::{MS, World};

const UNLIMITED: [u64; 3] = [1 << 40; 3];

/// Each consuming command, the push that serves it, and its non-blocking counterpart.
const CONSUMERS: [[&str; 3]; 9] = [
    ["blpop q 0", "rpush q job", "lpop q"],
    ["brpop other q 0", "rpush q job", "lpop q"],
    ["blmpop 0 1 q left", "rpush q job", "lpop q"],
    ["blmove q r left left 0", "rpush q job", "lpop q"],
    ["brpoplpush q r 0", "rpush q job", "lpop q"],
    ["bzpopmin q 0", "zadd q 1 job", "zpopmin q"],
    ["bzpopmax q 0", "zadd q 1 job", "zpopmin q"],
    ["bzmpop 0 1 q min", "zadd q 1 job", "zpopmin q"],
    [
        "xreadgroup group g first block 0 streams s >",
        "xadd s * f job",
        "xreadgroup group g second streams s >",
    ],
];

/// Returns a cluster with a consumer group, and its nodes with the leader first.
fn cluster(seed: u64) -> (World, [&'static str; 3]) {
    let (mut world, nodes) = World::idle(seed, UNLIMITED);
    assert_eq!(world.call(nodes[0], "xgroup create s g $ mkstream"), "+OK");
    (world, nodes)
}

fn popped(element: &str) -> String {
    format!("*2 $1 q ${} {element}", element.len())
}

#[test]
fn client_of_an_unreachable_node_consumes_nothing() {
    let (mut world, [leader, follower, _]) = cluster(1);
    for [blocking, push, pop] in CONSUMERS {
        let blocked = world.submit(follower, blocking);
        world.run(100 * MS);
        // To the leader, this is a crash that the failure detector has not noticed yet.
        world.isolate(follower);
        world.disconnect(follower, blocked);
        world.call(leader, push);
        assert!(world.call(leader, pop).contains("job"), "{blocking}");
        world.reset_links();
        world.run(3_000 * MS);
    }
}

#[test]
fn client_whose_cancellation_is_lost_consumes_nothing() {
    let (mut world, [leader, follower, _]) = cluster(2);
    for [blocking, push, pop] in CONSUMERS {
        let blocked = world.submit(follower, blocking);
        world.run(100 * MS);
        world.stall(follower, leader);
        world.disconnect(follower, blocked);
        world.run(10 * MS);
        world.reset_links();
        world.call(leader, push);
        assert!(world.call(leader, pop).contains("job"), "{blocking}");
    }
}

#[test]
fn client_that_disconnects_before_its_command_starts_consumes_nothing() {
    let (mut world, nodes) = cluster(3);
    for node in nodes {
        let blocked = world.submit_unsettled(node, "blpop q 0");
        world.disconnect(node, blocked);
        assert_eq!(world.reply(blocked, 1), "-ERR the client has disconnected");
        world.run(100 * MS);
        assert_eq!(world.call(node, "rpush q job"), ":1");
        assert_eq!(world.call(node, "lpop q"), "$3 job");
    }
}

/// The link delivers a poll after the leader has dropped the request for lack of polls.
#[test]
fn late_poll_consumes_nothing() {
    let (mut world, [leader, follower, _]) = cluster(4);
    let blocked = world.submit(follower, "blpop q 0");
    world.run(100 * MS);
    world.stall(follower, leader);
    world.run(1_500 * MS);
    world.disconnect(follower, blocked);
    world.run(10_000 * MS);
    assert_eq!(world.call(leader, "rpush q job"), ":1");
    world.resume_links();
    world.run(100 * MS);
    assert_eq!(world.call(leader, "lpop q"), "$3 job");
}

/// A client that has only closed its sending side can still read.
#[test]
fn pop_in_flight_is_answered_after_a_disconnect() {
    let (mut world, nodes) = cluster(12);
    for node in nodes {
        assert_eq!(world.call(node, "rpush q job"), ":1");
        let pop = world.submit(node, "blpop q 0");
        world.disconnect(node, pop);
        assert_eq!(world.reply(pop, 100), popped("job"));
    }
}

#[test]
fn next_client_is_served_in_place_of_those_of_an_unreachable_node() {
    let (mut world, [leader, follower, other]) = cluster(6);
    for _ in 0..20 {
        world.submit(follower, "blpop q 0");
    }
    world.run(100 * MS);
    let next = world.submit(other, "blpop q 0");
    world.run(100 * MS);
    world.isolate(follower);
    assert_eq!(world.call(leader, "rpush q job"), ":1");
    assert_eq!(world.reply(next, 600), popped("job"));
}

#[test]
fn client_is_served_once_its_node_is_reachable_again() {
    let (mut world, [leader, follower, _]) = cluster(7);
    for timeout in [0, 1] {
        let blocked = world.submit(follower, &format!("blpop q {timeout}"));
        world.run(100 * MS);
        world.isolate(follower);
        assert_eq!(world.call(leader, "rpush q job"), ":1");
        world.run(1_200 * MS);
        world.reset_links();
        assert_eq!(world.reply(blocked, 5_000), popped("job"));
        world.run(3_000 * MS);
    }
}

#[test]
fn clients_of_all_nodes_are_served_in_the_order_in_which_they_blocked() {
    // With seed 8, commands are evaluated on workers.
    [8, 9].into_iter().for_each(serve_in_order);
}

fn serve_in_order(seed: u64) {
    let (mut world, nodes) = cluster(seed);
    let elements = Vec::from_iter((0..30).map(|number| format!("job{number}")));
    let blocked = Vec::from_iter((0..elements.len()).map(|number| {
        let blocked = world.submit(nodes[(number + 1) % 3], "blpop q 0");
        world.run(20 * MS);
        blocked
    }));
    world.call(nodes[0], &format!("rpush q {}", elements.join(" ")));
    for (blocked, element) in blocked.into_iter().zip(&elements) {
        assert_eq!(world.reply(blocked, 5_000), popped(element));
    }
}

#[test]
fn later_commands_do_not_overtake_a_woken_client() {
    let (mut world, [leader, follower, _]) = cluster(9);
    for (later, reply) in [("lpop q", "$-1"), ("blpop q 0.05", "*-1"), ("del q", ":0")] {
        let blocked = world.submit(follower, "blpop q 0");
        world.run(100 * MS);
        world.stall(follower, leader);
        assert_eq!(world.call(leader, "rpush q job"), ":1");
        let later = world.submit(leader, later);
        world.run(100 * MS);
        world.resume_links();
        assert_eq!(world.reply(blocked, 100), popped("job"));
        assert_eq!(world.reply(later, 200), reply);
    }
}

#[test]
fn client_does_not_time_out_beside_an_element_that_nobody_claims() {
    let (mut world, [leader, follower, _]) = cluster(10);
    world.submit(follower, "blpop q 0");
    world.run(100 * MS);
    let next = world.submit(leader, "blpop q 0.2");
    world.isolate(follower);
    assert_eq!(world.call(leader, "rpush q job"), ":1");
    assert_eq!(world.reply(next, 1_000), popped("job"));
}

#[test]
fn client_of_an_older_release_is_served_in_its_turn_without_a_wake_up() {
    let (mut world, [leader, older, newer]) = cluster(11);
    world.run_as_older_release(older);
    let blocked = [newer, older, newer].map(|node| {
        let blocked = world.submit(node, "blpop q 0");
        world.run(20 * MS);
        blocked
    });
    assert_eq!(world.call(leader, "rpush q 0 1 2"), ":3");
    for (number, blocked) in blocked.into_iter().enumerate() {
        assert_eq!(world.reply(blocked, 100), popped(&number.to_string()));
    }
}
