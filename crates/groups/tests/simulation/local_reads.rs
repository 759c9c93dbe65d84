//! Reads that bypass the coordinator.

use crate::world::{MS, World};

#[test]
fn local_read_needs_a_current_lease() {
    let (mut world, [leader, follower, _]) = World::idle(1, [1 << 40; 3]);
    assert_eq!(world.call(leader, "get ready"), "$1 1");
    assert!(!world.serves_locally(leader, "get ready", 0));
    world.set(&[("lease_ms", "400")]);
    world.run(1_000 * MS);
    assert_eq!(world.call(leader, "get ready"), "$1 1");
    assert!(world.serves_locally(leader, "get ready", 0));
    assert!(!world.serves_locally(follower, "get ready", 0));
    assert!(!world.serves_locally(leader, "get ready", 400));
}

#[test]
fn sole_voter_serves_only_plain_reads_locally() {
    let mut world = World::new(1, &["a"], 1);
    world.pause();
    assert_eq!(world.call("a", "set k v px 50"), "+OK");
    for command in ["get k", "dbsize", "eval_ro return(redis.call('get','k')) 0"] {
        assert!(world.serves_locally("a", command, 0), "{command}");
    }
    for command in ["del k", "watch k", "eval_ro while(true)do(type)(1)end 0"] {
        assert!(!world.serves_locally("a", command, 0), "{command}");
    }
    assert!(
        !world.serves_locally("a", "get k", 60),
        "the expiry must be logged"
    );
}
