//! Directed scenarios for injected bugs that few random runs expose.

use rkv_raft::Fault;

use crate::world::{MS, World};

/// Checks that `scenario` gives the `wrong` reply with the fault, and only then. Node `a` leads the
/// group, in which `k` is `old`.
fn assert_exposed(fault: Fault, wrong: &str, scenario: fn(&mut World) -> String) {
    for fault in [Fault::None, fault] {
        let reply = scenario(&mut World::for_reads(&["a", "b", "c"], fault));
        assert_eq!(reply == wrong, fault != Fault::None, "{fault:?}: {reply}");
    }
}

/// Replaces the leader while it is quiesced, so that it does not notice.
fn write_behind_the_leader(world: &mut World, command: &str, reply: &str) {
    world.run(8_000 * MS);
    world.isolate("a");
    assert_eq!(world.call("b", command), reply);
}

#[test]
fn read_without_a_barrier_is_stale() {
    assert_exposed(Fault::ReadWithoutBarrier, "$3 old", |world| {
        write_behind_the_leader(world, "set k new", "+OK");
        world.call("a", "get k")
    });
}

#[test]
fn local_read_without_a_lease_is_stale() {
    assert_exposed(Fault::LocalReadWithoutLease, "$3 old", |world| {
        write_behind_the_leader(world, "set k new", "+OK");
        world.read_locally("a", "get k").unwrap_or_default()
    });
}

#[test]
fn timeout_without_a_barrier_misses_an_element() {
    assert_exposed(Fault::EmptyWaitWithoutBarrier, "*-1", |world| {
        write_behind_the_leader(world, "rpush q job", ":1");
        world.call("a", "blpop q 0.1")
    });
}

#[test]
fn request_that_stays_with_the_old_leader_is_never_served() {
    assert_exposed(Fault::BlockedStayWithOldLeader, "pending", |world| {
        let blocked = world.submit("c", "brpop q 0");
        write_behind_the_leader(world, "rpush q job", ":1");
        world.reply(blocked, 5_000)
    });
}

#[test]
fn pop_without_a_claim_loses_the_element() {
    assert_exposed(Fault::PopWithoutClaim, "$-1", |world| {
        let blocked = world.submit("b", "blpop q 0");
        world.run(100 * MS);
        world.isolate("b");
        world.disconnect("b", blocked);
        world.call("a", "rpush q job");
        world.call("a", "lpop q")
    });
}

#[test]
fn request_without_a_relay_is_not_served_across_a_cut_link() {
    assert_exposed(Fault::NoRelay, "pending", |world| {
        world.stall("a", "b");
        world.stall("b", "a");
        let ask = world.submit("b", "incr n");
        world.reply(ask, 8_000)
    });
}
