//! Nodes that cannot reach the leader, or cannot reach it directly.

use crate::world::{MS, World};

const UNLIMITED: [u64; 3] = [1 << 40; 3];

#[test]
fn follower_cut_from_the_leader_relays_requests() {
    for (to_leader, from_leader) in [(true, true), (true, false), (false, true)] {
        let (mut world, [leader, follower, _]) = World::idle(1, UNLIMITED);
        let blocked = world.submit(follower, "blpop q 0");
        if to_leader {
            world.stall(follower, leader);
        }
        if from_leader {
            world.stall(leader, follower);
        }
        assert_eq!(world.call(follower, "incr n"), ":1");
        for count in 2..30 {
            let ask = world.submit(follower, "incr n");
            assert_eq!(world.reply(ask, 100), format!(":{count}"));
            world.run(1_000 * MS);
            assert!(world.groups(follower).unserved().is_empty());
        }
        assert_eq!(world.call(leader, "rpush q job"), ":1");
        assert_eq!(world.reply(blocked, 100), "*2 $1 q $3 job");

        world.resume_links();
        world.run(3_000 * MS);
        assert_eq!(world.call(follower, "get n"), "$2 29");
    }
}

#[test]
fn isolated_node_reports_the_outage_and_fails_requests_immediately() {
    for position in [0, 1] {
        let (mut world, nodes) = World::idle(2, UNLIMITED);
        let node = nodes[position];
        assert_eq!(world.call(node, "incr n"), ":1");
        world.isolate(node);
        world.run(7_000 * MS);
        assert_eq!(world.groups(node).unserved(), ["strong"]);
        assert!(world.groups(nodes[2]).unserved().is_empty());
        world.run(50_000 * MS);
        for command in ["incr n", "get n", "blpop q 0"] {
            let ask = world.submit(node, command);
            assert_eq!(world.reply(ask, 0), "NoLeader", "{command}");
        }

        world.resume_links();
        world.run(1_500 * MS);
        assert!(world.groups(node).unserved().is_empty());
        assert_eq!(world.call(node, "incr n"), ":2");
    }
}
