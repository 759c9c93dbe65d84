//! Rollbacks and clones of a keyspace under the consumers of its change log.

use std::collections::BTreeSet;

use bytes::Bytes;
use rkv_changes::mirror::{self, Follower, MirrorError};
use rkv_changes::{BaseProof, Error, Position};
use rkv_raft::Fault;
use rkv_testkit::{Rng, seeds};

use crate::change_log::{changes, latest};
use crate::mirror::{advance, catch_up, retry};
use crate::sites::{CONSUMER, NODE, Site, sites, wait};
use crate::world::{MS, World};

const NODES: [&str; 3] = ["a", "b", "c"];
/// The hash tags of the customers, in different quarters of the slots. Each has one account.
const CUSTOMERS: [&str; 4] = ["{a}", "{b}", "{c}", "{d}"];

type Accounts = BTreeSet<String>;

fn follower() -> Follower {
    Follower::new(1, CONSUMER, false).keeping_diverged_copy()
}

fn is_compacted<T>(result: Result<T, Error>) -> bool {
    matches!(result, Err(Error::Compacted { .. }))
}

fn restart(site: &Site, nodes: &[&str]) {
    site.with(|it| {
        nodes.iter().for_each(|node| it.world.crash(node));
        nodes.iter().for_each(|node| it.world.start(node));
    });
    await_leaders(site);
}

fn await_leaders(site: &Site) {
    assert!((0..20).any(|_| site.call("dbsize").starts_with(':')));
}

/// Copies the disks, and returns a function that restarts nodes of any site on the copies.
fn snapshot(site: &Site) -> impl Fn(&Site, &[&str]) + use<> {
    let image = site.with(|it| it.world.image());
    move |site, nodes| {
        site.with(|it| it.world.restart_on(&image, nodes));
        await_leaders(site);
    }
}

/// Returns a site with two shards and an account for each customer.
fn bank(mut world: World) -> Site {
    world.pause();
    assert_eq!(world.call(NODE, "flushdb"), "+OK");
    world.set_change_log(CONSUMER, false);
    world.set(&[
        ("shards", "1..6"),
        ("cooldown_s", "3600"),
        ("change_retention_s", "10"),
    ]);
    world.split_at(8_192);
    world.run(5_000 * MS);
    let site = Site::new(world, NODE);
    for customer in CUSTOMERS {
        site.write(&format!("set {customer}first 100"));
    }
    site
}

fn accounts(site: &Site) -> Accounts {
    let reply = (0..20)
        .map(|_| site.call("keys *"))
        .find(|it| it.starts_with('*'))
        .unwrap();
    reply
        .split(' ')
        .filter(|it| it.starts_with('{'))
        .map(str::to_owned)
        .collect()
}

/// A source with a watch and a standby. The watch reads like the uploader of a backup.
struct Consumers {
    source: Site,
    standby: Site,
    follower: Follower,
    watch: (Position, Accounts),
    /// All accounts that the source has had.
    known: Accounts,
    /// Whether the source has been rolled back since each consumer last read from it.
    watch_may_fail: bool,
    standby_may_fail: bool,
    /// The number of forks that consumers have reported.
    forks: usize,
}

impl Consumers {
    /// Fails unless each customer's state is one that the source once had.
    fn check(&self, consumer: &str, copy: &Accounts) -> Result<(), String> {
        match copy.is_subset(&self.known) && copy.iter().map(|it| &it[..3]).eq(CUSTOMERS) {
            true => Ok(()),
            false => Err(format!(
                "the {consumer} has a state that the source never had: {copy:?}"
            )),
        }
    }

    fn transfer(&mut self, customer: usize, step: u64) {
        let from = accounts(&self.source).into_iter().nth(customer).unwrap();
        let to = format!("{}{step}", CUSTOMERS[customer]);
        self.source.write(&format!("rename {from} {to}"));
        self.known.insert(to);
    }

    fn watch(&mut self) -> Result<(), String> {
        let mut position = self.watch.0;
        match changes(&self.source, &mut position) {
            Ok(changes) => {
                self.watch.0 = position;
                for change in changes {
                    match change.trim_end_matches("=100").split_once(' ').unwrap() {
                        ("put", key) => self.watch.1.insert(key.to_owned()),
                        (_, key) => self.watch.1.remove(key),
                    };
                }
            }
            Err(Error::Compacted { oldest }) => {
                let is_fork = position.offset() >= oldest.offset();
                assert!(self.watch_may_fail || !is_fork, "false alarm at {position}");
                self.forks += usize::from(is_fork);
                let start = retry(|| Ok(wait(self.source.reader().latest())?));
                self.watch = (start, accounts(&self.source));
            }
            Err(Error::Unavailable(_)) => return Ok(()),
            Err(error) => panic!("{error}"),
        }
        self.watch_may_fail = false;
        self.check("watch", &self.watch.1)
    }

    /// Runs a round in which at most `steps` reach the standby's shards.
    fn follow(&mut self, steps: usize) -> Result<(), String> {
        self.standby.with(|it| it.steps_left = steps);
        let result = advance(&mut self.follower, &self.source, &self.standby);
        self.standby.with(|it| it.steps_left = usize::MAX);
        self.check("standby", &accounts(&self.standby))?;
        match result {
            // An interrupted round may have left a shard ahead, which is verified with its next step.
            Ok(progress) => {
                let shards = wait(mirror::status(&self.standby.keyspace)).unwrap().shards;
                self.standby_may_fail &= shards
                    .iter()
                    .any(|it| it.state.position != progress.position);
            }
            Err(MirrorError::Diverged) => {
                assert!(self.standby_may_fail, "false alarm");
                catch_up(
                    &mut Follower::new(1, CONSUMER, false),
                    &self.source,
                    &self.standby,
                );
                (self.follower, self.standby_may_fail) = (follower(), false);
                self.forks += 1;
            }
            Err(error) => assert!(error.is_transient(), "{error}"),
        }
        Ok(())
    }
}

/// Returns the number of reported forks. Even seeds roll back a cluster whose shards split and
/// merge. Odd ones roll back the only replica of one shard.
fn simulate(seed: u64, fault: Fault) -> Result<usize, String> {
    let [standby] = sites(seed, [Some(&[5_000])]);
    let (mut rng, is_spread) = (Rng(seed), seed % 2 == 1);
    let mut world = World::with_fault(seed, &NODES, 3, fault);
    if is_spread {
        world.spread_over(["a", "a", "c", "c"]);
    }
    let source = bank(world);
    if is_spread {
        let hosted = source.with(|it| NODES.map(|node| it.world.groups(node).led().count()));
        assert_eq!(hosted, [1, 0, 1]);
    }
    let mut all = Consumers {
        follower: follower(),
        watch: (latest(&source), accounts(&source)),
        known: accounts(&source),
        source,
        standby,
        watch_may_fail: false,
        standby_may_fail: false,
        forks: 0,
    };
    catch_up(&mut all.follower, &all.source, &all.standby);
    let mut roll_back = snapshot(&all.source);
    for step in 0..80 {
        let node = rng.below(3) as usize;
        match rng.below(24) {
            0..2 => roll_back = snapshot(&all.source),
            2..4 => {
                roll_back(
                    &all.source,
                    if is_spread {
                        &NODES[node..=node]
                    } else {
                        &NODES
                    },
                );
                (all.watch_may_fail, all.standby_may_fail) = (true, true);
            }
            4..6 => restart(&all.source, &NODES[node..]),
            6..8 if !is_spread => all.source.with(|it| it.world.reshard()),
            6..10 => all.source.run(rng.below(2_000)),
            10..13 => all.watch()?,
            13..16 => all.follow(usize::MAX)?,
            16 => all.follow(1)?,
            _ => all.transfer(rng.below(4) as usize, step),
        }
    }
    all.source.run(3_000);
    all.watch()?;
    (0..3).try_for_each(|_| all.follow(usize::MAX))?;
    let expected = accounts(&all.source);
    match all.watch.1 == expected && accounts(&all.standby) == expected {
        true => Ok(all.forks),
        false => Err("a consumer has stayed in a lost history".to_owned()),
    }
}

#[test]
fn consumers_only_have_states_that_their_source_once_had() {
    let forks = seeds(0, 24).map(|seed| {
        println!("seed {seed}");
        simulate(seed, Fault::None).unwrap()
    });
    assert!(forks.sum::<usize>() > 0);
}

#[test]
#[ignore = "system tier: an injected bug"]
fn unnoticed_fork_is_caught() {
    let mut errors = (0..10).filter_map(|seed| simulate(seed, Fault::ForkUnnoticed).err());
    assert!(errors.any(|it| it.contains("never had")));
}

#[test]
fn clones_share_only_the_positions_before_their_copy() {
    let [first, second] = sites(3, [None, None]);
    let (shared, start_on_copy) = (latest(&first), snapshot(&first));
    for site in [&first, &second] {
        start_on_copy(site, &NODES);
        site.write("set a 1");
    }
    for (site, other) in [(&first, &second), (&second, &first)] {
        let foreign = latest(other);
        site.write("set a 2");
        assert!(is_compacted(changes(site, &mut { foreign })));
        assert!(is_compacted(wait(
            site.reader().acknowledge(CONSUMER, foreign)
        )));
        assert_eq!(
            changes(site, &mut { shared }).unwrap(),
            ["put a=1", "put a=2"]
        );
    }
}

#[test]
fn base_outlasts_a_restart_but_not_a_rollback() {
    let [site] = sites(3, [Some(&[8_000])]);
    let (mut proof, roll_back) = (BaseProof::new(latest(&site)), snapshot(&site));
    site.write("set b lost");
    wait(site.reader().scan_base(Bytes::new(), &mut proof)).unwrap();
    restart(&site, &NODES);
    let end = wait(site.reader().end_of_base(&proof)).unwrap();
    wait(site.reader().verify(&[end])).unwrap();
    roll_back(&site, &NODES);
    assert!(is_compacted(wait(site.reader().end_of_base(&proof))));
    assert!(is_compacted(wait(site.reader().verify(&[end]))));
}

#[test]
fn mirror_with_one_shard_past_a_fork_neither_follows_nor_takes_over() {
    let [source, standby] = sites(3, [Some(&[]), Some(&[8_000])]);
    let mut interrupted = follower();
    catch_up(&mut interrupted, &source, &standby);
    let roll_back = snapshot(&source);
    source.write("set b lost");
    standby.with(|it| it.steps_left = 1);
    assert!(advance(&mut interrupted, &source, &standby).is_err());
    standby.with(|it| it.steps_left = usize::MAX);
    roll_back(&source, &NODES);
    assert_eq!(
        advance(&mut follower(), &source, &standby),
        Err(MirrorError::Diverged)
    );
    let fence = wait(mirror::fence(&source.keyspace, 2)).unwrap();
    let verdict = wait(fence.verify(&source.keyspace, &standby.keyspace));
    assert_eq!(verdict, Err(MirrorError::Diverged));
    assert_eq!(standby.call("get b"), "$4 lost");
}

#[test]
fn trimmed_log_still_tells_a_gap_from_a_fork() {
    let [source, standby] = sites(3, [None, None]);
    let roll_back = snapshot(&source);
    source.write("set a 1");
    catch_up(&mut follower(), &source, &standby);
    let copy = wait(mirror::status(&standby.keyspace)).unwrap();
    for is_fork in [false, true] {
        match is_fork {
            true => roll_back(&source, &NODES),
            false => restart(&source, &NODES),
        }
        source.write("set a 2");
        wait(source.reader().acknowledge(CONSUMER, latest(&source))).unwrap();
        source.run(2_000);
        assert!(is_compacted(changes(
            &source,
            &mut copy.position().unwrap()
        )));
        assert_eq!(wait(copy.has_diverged(&mut source.reader())), Ok(is_fork));
    }
}

#[test]
fn positions_without_branches_continue_after_an_upgrade_and_then_show_forks() {
    let [standby] = sites(3, [None]);
    let mut world = World::new(3, &NODES, 3);
    world.set_branches(false);
    let source = bank(world);
    let (released, roll_back) = (latest(&source), snapshot(&source));
    source.with(|it| it.world.set_branches(true));
    source.run(1_000);
    source.write("set a 1");
    let mut position = released;
    assert_eq!(changes(&source, &mut position).unwrap(), ["put a=1"]);

    // The standby is upgraded later.
    let state = || wait(mirror::status(&standby.keyspace)).unwrap().shards[0].state;
    catch_up(&mut follower().with_root_timeline(), &source, &standby);
    assert_eq!(state().position.timeline(), released.timeline());
    source.write("set a 2");
    catch_up(&mut follower(), &source, &standby);
    assert_eq!(state().base, 1);

    roll_back(&source, &NODES);
    assert!(is_compacted(changes(&source, &mut position)));
    assert_eq!(
        advance(&mut follower(), &source, &standby),
        Err(MirrorError::Diverged)
    );
}
