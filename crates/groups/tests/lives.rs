//! Whole lives of a strong keyspace on four nodes, in simulated time: see `lives/world.rs`.

#[path = "lives/blocking.rs"]
mod blocking;
#[path = "lives/clients.rs"]
mod clients;
#[path = "lives/counters.rs"]
mod counters;
#[path = "lives/full_store.rs"]
mod full_store;
#[path = "lives/jobs.rs"]
mod jobs;
#[path = "lives/partitions.rs"]
mod partitions;
#[path = "lives/world.rs"]
mod world;

use clients::request;
use counters::{DROP, MACHINE};
use rkv_groups::Request;
use rkv_groups::machine::Ask;
use rkv_raft::Fault;
use world::{MS, World};

/// Lost without it: `redis-cli -n 1 incr visits` does not work on a fresh node.
#[test]
fn a_single_node_serves_at_once() {
    let mut world = World::new(1, &["a"], 1);
    world.run(1_500 * MS);
    assert!(world.clients.done > 10, "{:?}", world.clients);
    world.finish();
}

/// Lost without it: all requests fail while one node is down, or a group never has its three replicas.
#[test]
fn one_of_three_may_die() {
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

/// Lost without it: what a new keyspace acknowledges first is on one node alone, and out of reach when that one dies.
#[test]
fn any_of_three_may_die_at_the_first_answer() {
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

/// Lost without it: a node in memory that was restarted votes once more, or never gets the state back.
#[test]
fn stores_are_emptied_one_after_the_other() {
    let mut world = World::new(3, &["a", "b", "c"], 3);
    world.run(5_000 * MS);
    for node in ["a", "b", "c", "a"] {
        world.empty(node);
        world.run(12_000 * MS);
    }
    world.finish();
}

/// Lost without it: a node in memory serves no strong keyspace any more once it was restarted.
#[test]
fn a_group_of_which_nothing_is_left_begins_again() {
    let mut world = World::new(4, &["a"], 1);
    world.run(1_500 * MS);
    world.clients = Default::default();
    world.empty("a");
    world.run(5_000 * MS);
    assert!(world.clients.done > 10, "{:?}", world.clients);
    world.finish();
}

/// Lost without it: nodes in memory are restarted one after the other, each as soon as the one before is there, and the second
/// takes the majority with it.
#[test]
fn a_rolling_restart_in_memory_loses_nothing() {
    let mut world = World::new(5, &["a", "b", "c"], 3);
    world.run(5_000 * MS);
    for node in ["a", "b", "c", "b", "a"] {
        assert!(world.restart_in_memory(node), "{node} was not let go");
    }
    world.finish();
}

/// Lost without it: what a group of two has acknowledged is out of reach when one of them loses its store, though the other has all
/// of it.
#[test]
fn of_two_either_is_enough() {
    let mut world = World::new(6, &["a", "b"], 2);
    world.run(5_000 * MS);
    for node in ["a", "b", "a"] {
        world.empty(node);
        world.run(12_000 * MS);
    }
    world.finish();
}

/// Lost without it: a keyspace is lost as a whole when an operator goes on without most of its nodes.
#[test]
fn a_survivor_goes_on_when_the_others_are_removed() {
    let mut world = World::new(7, &["a", "b", "c"], 4);
    world.run(5_000 * MS);
    world.pause();
    world.remove(&["b", "c"]);
    world.go_on();
    world.run(5_000 * MS);
    let done = world.clients.done;
    world.run(1_000 * MS);
    assert!(world.clients.done > done + 50, "{:?}", world.clients);
    world.finish();
}

/// Lost without it: an operator removes two of three nodes that run, and what was acknowledged last goes with them, since the third
/// was behind; or they never end.
#[test]
fn nodes_that_run_lose_nothing_when_they_are_removed() {
    for (seed, behind) in (20..).zip(["a", "b"]) {
        let mut world = World::new(seed, &["a", "b", "c"], 4);
        world.run(5_000 * MS);
        world.cut_off(behind);
        world.run(2_000 * MS);
        let removed = ["a", "b", "c"].into_iter().filter(|name| *name != behind);
        world.cast_out(&removed.collect::<Vec<_>>());
        world.takes_over("d");
        world.mend();
        world.run(5_000 * MS);
        let done = world.clients.done;
        world.run(1_000 * MS);
        assert!(world.clients.done > done + 50, "{:?}", world.clients);
        world.finish();
    }
}

/// Lost without it: all nodes that hold a keyspace are removed while they run, and it begins empty.
#[test]
fn all_that_hold_a_keyspace_may_be_removed() {
    let mut world = World::new(30, &["a", "b", "c"], 4);
    world.run(5_000 * MS);
    world.cast_out(&["a", "b", "c"]);
    world.takes_over("d");
    world.run(5_000 * MS);
    world.finish();
}

/// Lost without it: most nodes came back with empty stores, and the keyspace goes on without a word about what may be missing; or
/// never again.
#[test]
fn most_may_be_lost_where_an_operator_accepts_it() {
    let mut world = World::new(8, &["a", "b", "c"], 3);
    world.run(5_000 * MS);
    world.pause();
    let done = world.clients.done;
    world.empty("b");
    world.empty("c");
    world.run(5_000 * MS);
    world.go_on();
    world.run(500 * MS);
    assert_eq!(world.clients.done, done, "nobody has accepted the loss");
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
    world.cast_out(&["b", "c"]);
    world.run(8_000 * MS);
    for words in commands {
        world.tell_at("b", request(words));
        world.run(100 * MS);
    }
    world.run(2_000 * MS);
    world.blind.clear();
    world.mend();
    // All hear of the ring.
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

/// Lost without it: two nodes go on behind a cut network, while an operator goes on without them, and what they have acknowledged
/// is deleted without a trace.
#[test]
fn what_an_outdated_generation_acknowledged_is_kept() {
    let asides = exported_after(&[
        &["set", "own", "value"],
        &["hset", "hash", "field", "one"],
        &["zadd", "scores", "7", "ada"],
        &["xadd", "items", "1-1", "k", "v"],
    ]);
    for command in [
        "$3 SET $3 own $5 value",
        "$4 HSET $4 hash $5 field $3 one",
        "$4 ZADD $6 scores $1 7 $3 ada",
        "$4 XADD $5 items $3 1-1 $1 k $1 v",
    ] {
        assert!(asides.contains(command), "{command}: {asides}");
    }
}

/// Lost without it: the same of a keyspace with several shards goes on in part, or its shards overlap afterwards.
#[test]
fn most_may_be_lost_of_several_shards() {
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
    world.go_on();
    world.run(10_000 * MS);
    assert!(world.clients.done > done + 50, "{:?}", world.clients);
    world.finish();
}

/// Lost without it: an acknowledged increment is lost or made twice, a read shows what is long overwritten, or replicas differ:
/// while messages are lost and late, nodes crash and come back, stores are emptied and the ring moves the group.
#[test]
fn increments_take_effect_once_whatever_happens() {
    let seeds = std::env::var("SEEDS").unwrap_or_else(|_| "2".to_owned());
    let first = std::env::var("FIRST").unwrap_or_else(|_| "100".to_owned());
    let (seeds, first): (u64, u64) = (seeds.parse().unwrap(), first.parse().unwrap());
    for seed in first..first + seeds {
        println!("seed {seed}");
        let mut world = World::new(seed, &["a", "b", "c"], 4);
        world.run(3_000 * MS);
        for _ in 0..20 {
            world.trouble();
            world.run(1_500 * MS);
        }
        world.finish();
    }
}

/// Lost without it: an acknowledged increment is lost or made twice when its keyspace is split or merged, whatever goes wrong
/// meanwhile; or a shard stands still afterwards.
#[test]
fn shards_split_and_merge_whatever_happens() {
    let seeds = std::env::var("SEEDS").unwrap_or_else(|_| "3".to_owned());
    let first = std::env::var("FIRST").unwrap_or_else(|_| "300".to_owned());
    let (seeds, first): (u64, u64) = (seeds.parse().unwrap(), first.parse().unwrap());
    for seed in first..first + seeds {
        println!("seed {seed}");
        sharded_life(World::new(seed, &["a", "b", "c"], 4));
    }
}

/// Lost without it: the same where the counters are a machine's, whose commands each replica carries out.
#[test]
fn states_of_a_machine_split_and_merge_whatever_happens() {
    let seeds = std::env::var("SEEDS").unwrap_or_else(|_| "2".to_owned());
    let first = std::env::var("FIRST").unwrap_or_else(|_| "500".to_owned());
    let (seeds, first): (u64, u64) = (seeds.parse().unwrap(), first.parse().unwrap());
    for seed in first..first + seeds {
        println!("seed {seed}");
        sharded_life(World::with_machine(seed, &["a", "b", "c"], 4, false));
    }
}

fn sharded_life(mut world: World) {
    (world.clients.counters, world.pace) = (12, 4);
    world.run(3_000 * MS);
    world.set(&[("shards", "1..6")]);
    let mut most = 0;
    for _ in 0..20 {
        world.reshard();
        world.run(300 * MS);
        world.reshard();
        world.trouble();
        world.run(1_500 * MS);
        most = most.max(world.shards().0);
    }
    assert!(most > 1, "nothing was split");
    world.finish();
}

/// Lost without it: a mistake in splits or merges goes unnoticed. Each of these is caught within some lives.
#[test]
#[ignore = "takes minutes"]
fn mistakes_are_caught() {
    for fault in [
        Fault::SessionNotSplit,
        Fault::VoteOverwritten,
        Fault::FoundersAtApply,
        Fault::SealForgotten,
    ] {
        let is_caught = (400..440).any(|seed| {
            let life = || {
                let world = World::with_fault(seed, &["a", "b", "c"], 4, fault);
                sharded_life(world);
            };
            std::panic::catch_unwind(life).is_err()
        });
        assert!(is_caught, "{fault:?}");
    }
}

/// Lost without it: a keyspace stays one shard however many keys it has, or many when they are gone; or it splits and merges without
/// end.
#[test]
fn shards_follow_their_keys() {
    let world = World::new(40, &["a", "b", "c"], 3);
    keys_come_and_go(world, |key, is_there| match is_there {
        true => request(&["set", key, "x"]),
        false => request(&["del", key]),
    });
}

/// Lost without it: the same where each key has the state of a machine.
#[test]
fn shards_of_a_machine_follow_its_states() {
    let world = World::with_machine(41, &["a", "b", "c"], 3, false);
    keys_come_and_go(world, |key, is_there| {
        let command = if is_there { key } else { DROP };
        Ask::Write(command.to_owned().into()).of(MACHINE, key.to_owned().into())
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
    world.go_on();
    world.run(3_000 * MS);
    world.pause();
    assert_eq!(world.shards(), (split, split), "it has come to rest");
    for key in 0..200 {
        world.tell(of(&format!("key{key}"), false));
    }
    world.run(60_000 * MS);
    assert_eq!(world.shards(), (1, 1));
    world.finish();
}

/// Lost without it: a worker that waits for jobs gets none, or two get the same one, or one is gone that nobody has got: while nodes
/// crash and come back, messages are lost and the ring moves the group.
#[test]
fn jobs_are_taken_once_whatever_happens() {
    let seeds = std::env::var("SEEDS").unwrap_or_else(|_| "2".to_owned());
    let first = std::env::var("FIRST").unwrap_or_else(|_| "200".to_owned());
    let (seeds, first): (u64, u64) = (seeds.parse().unwrap(), first.parse().unwrap());
    for seed in first..first + seeds {
        println!("seed {seed}");
        let mut world = World::new(seed, &["a", "b", "c"], 4);
        world.has_jobs = true;
        world.run(3_000 * MS);
        assert!(world.jobs.popped.len() > 20, "{:?}", world.jobs);
        for _ in 0..15 {
            world.trouble();
            world.run(1_500 * MS);
        }
        world.take_the_rest();
    }
}

/// Lost without it: a machine's state comes back older than what it has acknowledged, or replicas differ: after a crash between any
/// two batches that save it, on new members that get it from another one, and through elections.
#[test]
fn a_machine_lives_as_its_keyspace_does() {
    let seeds = std::env::var("SEEDS").unwrap_or_else(|_| "1".to_owned());
    let first = std::env::var("FIRST").unwrap_or_else(|_| "300".to_owned());
    let (seeds, first): (u64, u64) = (seeds.parse().unwrap(), first.parse().unwrap());
    for seed in first..first + seeds {
        for is_one in [true, false] {
            println!("seed {seed}, in one state: {is_one}");
            let mut world = World::with_machine(seed, &["a", "b", "c"], 4, is_one);
            world.run(3_000 * MS);
            for _ in 0..6 {
                world.trouble();
                world.run(1_500 * MS);
            }
            world.finish();
        }
    }
}

/// Lost without it: while nodes are upgraded one after the other, the old ones meet commands that they cannot carry out, and stop.
#[test]
fn a_machine_goes_by_what_all_programs_understand() {
    let mut world = World::with_machine(7, &["a", "b", "c"], 3, true);
    world.run(3_000 * MS);
    for (name, version) in [("a", "1"), ("b", "1"), ("c", "2")] {
        world.upgrade(name, 2);
        world.run(4_000 * MS);
        assert_eq!(
            world.ask_machine("a", "", "version"),
            version,
            "{name} is new"
        );
    }
    world.finish();
}

/// Lost without it: a crash while a machine's state is being saved leaves half of it, or a log that does not reach back to the old one.
#[test]
fn a_machine_is_saved_whole_or_not_at_all() {
    for batch in 1..=5 {
        for has_landed in [false, true] {
            let mut world = World::with_machine(u64::from(batch), &["a"], 1, true);
            world.dies_with = Some((batch, has_landed));
            while world.dies_with.is_some() {
                world.run(100 * MS);
                assert!(world.clients.done < 5_000, "too little was saved");
            }
            let done = world.clients.done;
            world.start("a");
            world.run(1_000 * MS);
            assert!(world.clients.done > done + 20, "{batch} {has_landed}");
            world.finish();
        }
    }
}
