//! Deterministic simulations of a Raft keyspace on up to four nodes; see `world.rs`.

mod archive;
mod blocking;
mod change_log;
mod clients;
mod control;
mod corruption;
mod counters;
mod departed_clients;
mod eviction;
mod expiry;
mod forks;
mod frozen;
mod full_store;
mod import;
mod interrupted_resharding;
mod jobs;
mod large;
mod local_reads;
mod log_damage;
mod loss_reports;
mod machine_keys;
mod machine_states;
mod mirror;
mod partitions;
mod progress;
mod renamed;
mod rollback;
mod scrub;
mod sessions;
mod sites;
mod stalls;
mod tracking;
mod transfer_limit;
mod unlogged;
mod world;

use clients::request;
use counters::{DROP, MACHINE};
use rkv_groups::Request;
use rkv_groups::machine::MachineCall;
use rkv_raft::Fault;
use world::{MS, World};

#[test]
fn single_node_serves_after_startup() {
    let mut world = World::new(1, &["a"], 1);
    world.run(1_500 * MS);
    assert!(world.clients.done > 10, "{:?}", world.clients);
    world.finish();
}

#[test]
fn group_of_three_survives_any_single_crash() {
    let mut world = World::new(2, &["a", "b", "c"], 3);
    world.run(5_000 * MS);
    for node in ["a", "b", "c"] {
        world.crash(node);
        world.run(4_000 * MS);
        let before = world.clients.done;
        world.run(2_000 * MS);
        assert!(world.clients.done > before + 100, "without {node}");
        world.start(node);
        world.run(4_000 * MS);
    }
    world.finish();
}

#[test]
fn first_acknowledged_write_survives_any_single_crash() {
    for node in ["a", "b", "c"] {
        let mut world = World::new(9, &["a", "b", "c"], 3);
        while world.clients.done == 0 {
            world.run(MS);
        }
        world.crash(node);
        world.run(4_000 * MS);
        assert!(world.clients.done > 50, "without {node}");
        world.start(node);
        world.run(4_000 * MS);
        world.finish();
    }
}

#[test]
fn stores_wiped_one_at_a_time_are_rebuilt() {
    let mut world = World::new(3, &["a", "b", "c"], 3);
    world.run(5_000 * MS);
    for node in ["a", "b", "c", "a"] {
        world.empty(node);
        world.run(12_000 * MS);
    }
    world.finish();
}

#[test]
fn group_with_no_surviving_data_restarts_empty() {
    let mut world = World::new(4, &["a"], 1);
    world.run(1_500 * MS);
    world.clients = Default::default();
    world.empty("a");
    world.run(5_000 * MS);
    assert!(world.clients.done > 10, "{:?}", world.clients);
    world.finish();
}

#[test]
fn rolling_restart_in_memory_loses_nothing() {
    let mut world = World::new(5, &["a", "b", "c"], 3);
    world.run(5_000 * MS);
    for node in ["a", "b", "c", "b", "a"] {
        assert!(
            world.restart_in_memory(node),
            "{node} was not removed from its group"
        );
    }
    world.finish();
}

#[test]
fn group_of_two_recovers_from_either_replica() {
    let mut world = World::new(6, &["a", "b"], 2);
    world.run(5_000 * MS);
    for node in ["a", "b", "a"] {
        world.empty(node);
        world.run(12_000 * MS);
    }
    world.finish();
}

#[test]
fn survivor_recovers_the_group_when_the_others_are_removed() {
    let mut world = World::new(7, &["a", "b", "c"], 4);
    world.run(5_000 * MS);
    world.pause();
    world.remove(&["b", "c"]);
    world.resume();
    world.run(5_000 * MS);
    let done = world.clients.done;
    world.run(1_000 * MS);
    assert!(world.clients.done > done + 50, "{:?}", world.clients);
    world.finish();
}

#[test]
fn force_removing_running_nodes_loses_no_writes() {
    for (seed, behind) in (20..).zip(["a", "b"]) {
        let mut world = World::new(seed, &["a", "b", "c"], 4);
        world.run(5_000 * MS);
        world.cut_off(behind);
        world.run(2_000 * MS);
        let removed = ["a", "b", "c"].into_iter().filter(|name| *name != behind);
        world.force_remove(&removed.collect::<Vec<_>>());
        world.takes_over("d");
        world.heal();
        world.run(5_000 * MS);
        let done = world.clients.done;
        world.run(1_000 * MS);
        assert!(world.clients.done > done + 50, "{:?}", world.clients);
        world.finish();
    }
}

#[test]
fn removed_leader_dismisses_an_obsolete_replica_that_blocks_its_successor() {
    let mut world = World::new(25, &["a", "b", "c"], 4);
    world.run(5_000 * MS);
    world.pause();
    world.elect("a", "a", u64::MAX);
    world.run(5_000 * MS);
    world.cut_off("c");
    world.choose(&["a", "b", "d"]);
    world.run(5_000 * MS);
    assert_eq!(world.voters(), ["abd"]);

    world.choose(&["b", "c", "d"]);
    world.takes_over("d");
    world.force_remove(&["a"]);
    world.run(1_000 * MS);
    world.heal();
    world.run(10_000 * MS);
    assert_eq!(world.voters(), ["bcd"]);
    world.resume();
    world.finish();
}

#[test]
fn force_removing_all_running_replicas_keeps_the_data() {
    let mut world = World::new(30, &["a", "b", "c"], 4);
    world.run(5_000 * MS);
    world.force_remove(&["a", "b", "c"]);
    world.takes_over("d");
    world.run(5_000 * MS);
    world.finish();
}

#[test]
fn lost_majority_recovers_only_after_the_loss_is_accepted() {
    let mut world = World::new(8, &["a", "b", "c"], 3);
    world.run(5_000 * MS);
    world.pause();
    let done = world.clients.done;
    world.empty("b");
    world.empty("c");
    world.run(5_000 * MS);
    world.resume();
    world.run(500 * MS);
    assert_eq!(world.clients.done, done, "the loss has not been accepted");
    world.accept_loss("a");
    world.run(5_000 * MS);
    assert!(world.clients.done > done + 50, "{:?}", world.clients);
    world.finish();
}

/// Returns the export of an outdated generation that has acknowledged `commands`, with blanks for
/// line ends.
fn exported_after(commands: &[&[&str]]) -> String {
    let mut world = World::new(60, &["a", "b", "c"], 3);
    world.run(5_000 * MS);
    world.pause();
    world.cut_off("a");
    world.blind = ["b", "c"].map(str::to_owned).into();
    world.force_remove(&["b", "c"]);
    world.run(8_000 * MS);
    for words in commands {
        world.tell_at("b", request(words));
        world.run(100 * MS);
    }
    world.run(2_000 * MS);
    world.blind.clear();
    world.heal();
    // Publish a new ring to all nodes.
    world.set(&[("stale_reads", "true")]);
    world.run(10_000 * MS);
    let asides = String::from_utf8(world.asides.lock().unwrap().clone()).unwrap();
    asides.replace("\r\n", " ")
}

#[test]
fn export_of_an_outdated_generation_includes_collections_larger_than_a_reply() {
    let large = "x".repeat(1 << 20);
    let mut commands = Vec::new();
    for number in 1..=18 {
        commands.push(["rpush", "list", &format!("<{number}>{large}")].map(str::to_owned));
    }
    let commands = commands.iter().map(|it| it.each_ref().map(String::as_str));
    let commands: Vec<[&str; 3]> = commands.collect();
    let mut commands: Vec<&[&str]> = commands.iter().map(|it| &it[..]).collect();
    let names: Vec<String> = (0..1_500).map(|number| format!("{number}.5")).collect();
    let many = |name, key| {
        let pairs = names.iter().flat_map(|name| [name.as_str(); 2]);
        Vec::from_iter([name, key].into_iter().chain(pairs))
    };
    let many = [many("hset", "h"), many("sadd", "s"), many("zadd", "z")];
    commands.extend(many.iter().map(Vec::as_slice));
    commands.extend([&["xadd", "stream", "*", "k", "v"][..]; 9]);

    let export = exported_after(&commands).replace(&large, "");
    let position = |number| export.find(&format!("<{number}>"));
    let positions: Option<Vec<usize>> = (1..=18).map(position).collect();
    assert!(positions.is_some_and(|positions| positions.is_sorted()));
    // Each name is a field and its value, a set member, and a score and its member.
    let replicas = 2;
    assert_eq!(export.matches(".5 ").count(), replicas * 5 * names.len());
    assert_eq!(export.matches("XADD").count(), replicas * 9);
    // One command with the whole list would be too large to restore.
    assert_eq!(export.matches("RPUSH").count(), replicas * 18);
}

#[test]
fn writes_acknowledged_by_a_stale_generation_are_exported() {
    let asides = exported_after(&[
        &["set", "own", "value"],
        &["hset", "hash", "field", "one"],
        &["zadd", "scores", "7", "ada"],
        &[
            "hpexpireat",
            "hash",
            "9000000000000",
            "fields",
            "1",
            "field",
        ],
        &["xadd", "items", "1-1", "k", "v"],
        &["xgroup", "create", "items", "team", "0"],
        &[
            "xreadgroup",
            "group",
            "team",
            "ada",
            "streams",
            "items",
            ">",
        ],
        &["xgroup", "create", "empty", "idle", "7-7", "mkstream"],
    ]);
    for command in [
        "$3 SET $3 own $5 value",
        "$4 HSET $4 hash $5 field $3 one",
        "$4 ZADD $6 scores $1 7 $3 ada",
        "$4 XADD $5 items $3 1-1 $1 k $1 v",
        "$10 HPEXPIREAT $4 hash $13 9000000000000 $6 FIELDS $1 1 $5 field",
        "$6 CREATE $5 items $4 team $3 1-1",
        "$6 XCLAIM $5 items $4 team $3 ada $1 0 $3 1-1 $4 TIME",
        "$6 CREATE $5 empty $4 idle $3 7-7",
    ] {
        assert!(asides.contains(command), "{command}: {asides}");
    }
    let replicas = 2;
    assert_eq!(asides.matches("CREATE $5 items").count(), replicas);
    assert!(!asides.contains("DEL"), "{asides}");
}

#[test]
fn all_shards_recover_from_a_lost_majority() {
    let mut world = World::new(50, &["a", "b", "c"], 3);
    world.clients.counters = 12;
    world.run(3_000 * MS);
    world.set(&[("shards", "3")]);
    world.run(40_000 * MS);
    assert_eq!(world.shards(), (3, 3));
    world.pause();
    let done = world.clients.done;
    world.empty("b");
    world.empty("c");
    world.run(5_000 * MS);
    world.accept_loss("a");
    world.resume();
    world.run(10_000 * MS);
    assert!(world.clients.done > done + 50, "{:?}", world.clients);
    world.finish();
}

#[test]
fn increments_take_effect_once_under_faults() {
    for seed in rkv_testkit::seeds(100, 2) {
        println!("seed {seed}");
        let mut world = World::new(seed, &["a", "b", "c"], 4);
        world.run(3_000 * MS);
        for _ in 0..20 {
            world.inject_fault();
            world.run(1_500 * MS);
        }
        world.finish();
    }
}

#[test]
fn shards_split_and_merge_under_faults() {
    for seed in rkv_testkit::seeds(300, 3) {
        println!("seed {seed}");
        run_with_resharding(World::new(seed, &["a", "b", "c"], 4));
    }
}

#[test]
fn machine_states_split_and_merge_under_faults() {
    for seed in rkv_testkit::seeds(500, 2) {
        println!("seed {seed}");
        run_with_resharding(World::with_machine(seed, &["a", "b", "c"], 4, false));
    }
}

#[test]
fn concurrent_shards_split_and_merge_under_faults() {
    for seed in rkv_testkit::seeds(700, 3) {
        println!("seed {seed}");
        let mut world = match seed % 4 {
            0 => World::with_machine(seed, &["a", "b", "c"], 4, false),
            _ => World::new(seed, &["a", "b", "c"], 4),
        };
        world.has_long_turns = true;
        run_with_resharding(world);
    }
}

fn run_with_resharding(mut world: World) {
    (world.clients.counters, world.pace) = (12, 4);
    world.run(3_000 * MS);
    world.set(&[("shards", "1..6")]);
    let mut max = 0;
    for _ in 0..20 {
        world.reshard();
        world.run(300 * MS);
        world.reshard();
        world.inject_fault();
        world.run(1_500 * MS);
        max = max.max(world.shards().0);
    }
    assert!(max > 1, "nothing was split");
    world.finish();
}

/// Asserts that some run with splits and merges fails with this injected bug.
fn assert_resharding_detects(fault: Fault) {
    let is_detected = (400..440).any(|seed| {
        println!("seed {seed}");
        let run = || run_with_resharding(World::with_fault(seed, &["a", "b", "c"], 4, fault));
        std::panic::catch_unwind(run).is_err()
    });
    assert!(is_detected, "no run detects {fault:?}");
}

#[test]
#[ignore = "takes up to a minute"]
fn injected_loss_of_sessions_in_a_split_is_detected() {
    assert_resharding_detects(Fault::SessionNotSplit);
}

#[test]
#[ignore = "takes up to a minute"]
fn injected_loss_of_a_vote_in_a_split_is_detected() {
    assert_resharding_detects(Fault::VoteOverwritten);
}

#[test]
#[ignore = "takes up to a minute"]
fn injected_late_choice_of_initial_members_is_detected() {
    assert_resharding_detects(Fault::FoundersAtApply);
}

#[test]
#[ignore = "takes up to a minute"]
fn injected_unsealing_during_a_merge_is_detected() {
    assert_resharding_detects(Fault::SealForgotten);
}

#[test]
fn shard_count_follows_the_key_count() {
    let world = World::new(40, &["a", "b", "c"], 3);
    keys_come_and_go(world, |key, is_there| match is_there {
        true => request(&["set", key, "x"]),
        false => request(&["del", key]),
    });
}

#[test]
fn shard_count_follows_the_number_of_machine_states() {
    let world = World::with_machine(41, &["a", "b", "c"], 3, false);
    keys_come_and_go(world, |key, is_there| {
        let command = if is_there { key } else { DROP };
        MachineCall::Write(command.to_owned().into()).of(MACHINE, key.to_owned().into())
    });
}

fn keys_come_and_go(mut world: World, of: impl Fn(&str, bool) -> Request) {
    world.run(3_000 * MS);
    world.pause();
    world.set(&[("shards", "1..16"), ("keys_per_shard", "100")]);
    for key in 0..200 {
        world.tell(of(&format!("key{key}"), true));
    }
    world.run(30_000 * MS);
    let (split, _) = world.shards();
    assert!((2..=4).contains(&split), "{split} shards");
    world.resume();
    world.run(3_000 * MS);
    world.pause();
    assert_eq!(world.shards(), (split, split), "the shard count is stable");
    for key in 0..200 {
        world.tell(of(&format!("key{key}"), false));
    }
    world.run(60_000 * MS);
    assert_eq!(world.shards(), (1, 1));
    world.finish();
}

#[test]
fn fixed_number_of_shards_is_reached_with_one_key() {
    let mut world = World::new(1, &["a", "b", "c"], 3);
    world.pause();
    world.answer(request(&["set", "k", "v"]));
    world.set(&[("shards", "8"), ("cooldown_s", "1")]);
    world.run(20_000 * MS);
    assert_eq!(world.shards(), (8, 8));
}

#[test]
fn blocking_pops_take_each_job_once_under_faults() {
    for seed in rkv_testkit::seeds(200, 2) {
        println!("seed {seed}");
        let mut world = World::new(seed, &["a", "b", "c"], 4);
        world.has_jobs = true;
        world.run(3_000 * MS);
        assert!(world.jobs.popped.len() > 20, "{:?}", world.jobs);
        for _ in 0..15 {
            world.inject_fault();
            world.run(1_500 * MS);
        }
        world.take_the_rest();
    }
}

#[test]
fn machine_replicas_converge_under_faults() {
    for seed in rkv_testkit::seeds(300, 1) {
        for is_one in [true, false] {
            println!("seed {seed}, in one state: {is_one}");
            let mut world = World::with_machine(seed, &["a", "b", "c"], 4, is_one);
            world.run(3_000 * MS);
            for _ in 0..6 {
                world.inject_fault();
                world.run(1_500 * MS);
            }
            world.finish();
        }
    }
}

#[test]
fn machine_version_rises_only_when_all_nodes_support_it() {
    let mut world = World::with_machine(7, &["a", "b", "c"], 3, true);
    world.run(3_000 * MS);
    for (name, version) in [("a", "1"), ("b", "1"), ("c", "2")] {
        world.upgrade(name, 2);
        world.run(4_000 * MS);
        assert_eq!(
            world.ask_machine("a", "", "version"),
            version,
            "after upgrading {name}"
        );
    }
    world.finish();
}

#[test]
fn machine_checkpoint_is_atomic() {
    for batch in 1..=5 {
        for is_written in [false, true] {
            let mut world = World::with_machine(u64::from(batch), &["a"], 1, true);
            world.dies_with = Some((batch, is_written));
            while world.dies_with.is_some() {
                world.run(100 * MS);
                assert!(
                    world.clients.done < 5_000,
                    "too few checkpoint batches were written"
                );
            }
            let done = world.clients.done;
            world.start("a");
            world.run(1_000 * MS);
            assert!(world.clients.done > done + 20, "{batch} {is_written}");
            world.finish();
        }
    }
}
