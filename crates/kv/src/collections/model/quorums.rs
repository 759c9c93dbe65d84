//! Enumerates sequential commands on three replicas, each with every read and every write quorum.
//!
//! After each step, a read from any two replicas must return the same result as Redis would.

use std::collections::{BTreeMap, HashSet};

use rkv_messages::message;
use rkv_quorum::clock;
use rkv_quorum::object::Collection;
use rkv_quorum::put::WriteOp;
use rkv_storage::StoreKey;

use super::client::{Client, merged, view};
use super::replica::{Replica, record_key};
use super::{Command, Commands, Flaw, HASH, PERIOD_MS, SET, TEXT, View, expiry_ms};
use crate::collections::Rules;

use Command::{Add, AddSibling, Delete, Expire, Increment, Persist, Remove, RemoveSiblings, Set};

const QUORUMS: [[usize; 2]; 3] = [[0, 1], [1, 2], [0, 2]];
const DAY_MS: i64 = 86_400_000;

/// The reference model: the same key on a single Redis server.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct RedisKey {
    of: Option<Collection>,
    values: BTreeMap<u8, Commands>,
    expiry_ms: Option<u64>,
}

impl RedisKey {
    fn execute(&mut self, command: Command, position: usize, wall_ms: u64) {
        let (bit, own_name) = (1 << position, position as u8);
        let mut add = |of, name| {
            if *self.of.get_or_insert(of) == of {
                self.values.insert(name, bit);
            }
        };
        match command {
            Add(of, name) => add(of, name),
            Increment | AddSibling => add(TEXT, own_name),
            Remove(of, name) if self.of == Some(of) => drop(self.values.remove(&name)),
            Remove(..) => {}
            Set(periods) => {
                (self.of, self.values) = (Some(TEXT), [(own_name, bit)].into());
                self.expiry_ms = periods.map(|it| expiry_ms(wall_ms, it));
            }
            Delete | RemoveSiblings => self.values.clear(),
            Expire(periods) => self.expiry_ms = Some(expiry_ms(wall_ms, periods)),
            Persist => self.expiry_ms = None,
        }
        self.pass(wall_ms);
    }

    fn pass(&mut self, wall_ms: u64) {
        if self.values.is_empty() || self.expiry_ms.is_some_and(|it| it <= wall_ms) {
            *self = RedisKey::default();
        }
    }

    fn view(&self) -> View {
        View {
            of: self.of,
            values: self.values.values().sum(),
            expiry_ms: self.expiry_ms,
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum Step {
    /// A command with its read and its write quorum.
    Run(Command, [usize; 2], [usize; 2]),
    /// The clock advances to the end of the current TTL period.
    Pass,
    /// Read repair copies the elements of one replica to another.
    RepairElements(usize, usize),
    /// Anti-entropy copies the record.
    CopyRecord(usize, usize),
}

#[derive(Debug, Clone)]
struct World {
    replicas: [Replica; 3],
    expected: RedisKey,
    steps: Vec<Step>,
    wall_ms: u64,
    /// The offsets of the hybrid clocks of two nodes, which coordinate in turn.
    offsets_ms: [i64; 2],
    rules: Rules,
    flaw: Flaw,
}

impl World {
    fn new(rules: Rules, flaw: Flaw) -> World {
        let replica = Replica {
            is_old: rules < Rules::TimestampOrder,
            ..Replica::default()
        };
        World {
            replicas: std::array::from_fn(|_| replica.clone()),
            expected: RedisKey::default(),
            steps: Vec::new(),
            wall_ms: 10 * PERIOD_MS,
            offsets_ms: [0, 0],
            rules,
            flaw,
        }
    }

    fn client<'a>(&'a mut self, readers: &'a [usize], writers: &'a [usize]) -> Client<'a> {
        let position = self.steps.len();
        Client {
            replicas: &mut self.replicas,
            readers,
            writers,
            position,
            node: position as u8 % 2,
            wall_ms: self.wall_ms,
            hybrid_ms: self
                .wall_ms
                .saturating_add_signed(self.offsets_ms[position % 2]),
            is_partial: false,
            rules: self.rules,
            flaw: self.flaw,
        }
    }

    fn step(&mut self, step: Step) {
        self.wall_ms += 1;
        match step {
            Step::Run(command, readers, writers) => {
                self.client(&readers, &writers).execute(command);
                self.expected
                    .execute(command, self.steps.len(), self.wall_ms);
            }
            Step::Pass => {
                self.wall_ms = expiry_ms(self.wall_ms, 1);
                self.expected.pass(self.wall_ms);
            }
            Step::RepairElements(from, to) => {
                for (key, entry) in self.replicas[from].entries.clone() {
                    if StoreKey::is_part(&key) {
                        let command = message::Command::Repair { key };
                        self.replicas[to].execute(command, &entry, self.flaw);
                    }
                }
            }
            Step::CopyRecord(from, to) => {
                if let Some(record) = self.replicas[from].entries.get(&record_key()).cloned() {
                    self.replicas[to].merge(&record_key(), &record, self.flaw);
                }
            }
        }
        self.steps.push(step);
    }

    /// Runs commands on the replicas 0 and 1.
    fn after(mut self, commands: &[Command]) -> World {
        for command in commands {
            self.step(Step::Run(*command, QUORUMS[0], QUORUMS[0]));
        }
        self
    }

    fn check(&self) -> Result<(), String> {
        for quorum in QUORUMS {
            let state = merged(quorum.iter().map(|it| &self.replicas[*it]));
            let (shown, expected) = (view(&state, self.wall_ms), self.expected.view());
            if shown != expected {
                let steps = &self.steps;
                return Err(format!(
                    "after {steps:?}, {quorum:?} show {shown:?}, not {expected:?}"
                ));
            }
        }
        Ok(())
    }

    /// Checks all states within `depth` steps. Returns their number.
    fn explore(self, commands: &[Command], depth: usize) -> Result<usize, String> {
        let mut steps = vec![Step::Pass];
        for [one, other] in QUORUMS {
            for (from, to) in [(one, other), (other, one)] {
                steps.extend([Step::RepairElements(from, to), Step::CopyRecord(from, to)]);
            }
            for (command, writers) in commands.iter().flat_map(|it| QUORUMS.map(|by| (*it, by))) {
                steps.push(Step::Run(command, [one, other], writers));
            }
        }
        let (mut frontier, mut count) = (vec![self], 0);
        for _ in 0..depth {
            let (mut seen, mut next) = (HashSet::new(), Vec::new());
            for (world, step) in frontier
                .iter()
                .flat_map(|it| steps.iter().map(move |by| (it, by)))
            {
                let mut world = world.clone();
                world.step(*step);
                // States that differ only in the order of the replicas are nearly symmetric.
                let mut replicas = world.replicas.clone();
                replicas.sort();
                if seen.insert((replicas, world.expected.clone(), world.wall_ms)) {
                    world.check()?;
                    next.push(world);
                }
            }
            count += next.len();
            frontier = next;
        }
        Ok(count)
    }
}

/// A state from which the commands start.
#[derive(Debug, Clone, Copy)]
enum Start {
    Empty,
    /// A write has failed after its first record reached one replica.
    HalfCreated,
    /// The key has a TTL, and one node's hybrid clock is far beyond it. The other's lags.
    ClockAhead,
    /// One replica has missed a PERSIST, and the expiry time that it still stores has passed.
    MissedPersist,
    /// The key has a TTL from before ring version 13.
    OldTtl,
    /// The key was written while it had a TTL, and again after it had expired.
    Recreated,
    /// One replica lacks the key, which is older than its reap watermark.
    NewOwner,
    /// The key was deleted. Two replicas have reaped it, and the third has yet to purge it.
    Reaped,
}

const STARTS: [Start; 8] = [
    Start::Empty,
    Start::HalfCreated,
    Start::ClockAhead,
    Start::MissedPersist,
    Start::OldTtl,
    Start::Recreated,
    Start::NewOwner,
    Start::Reaped,
];

/// The commands of one type. The first two add different elements.
type Suite = (Collection, &'static [Command]);

const HASHES: Suite = (
    HASH,
    &[
        Add(HASH, 0),
        Add(HASH, 1),
        Remove(HASH, 0),
        Add(SET, 0),
        Delete,
        Expire(1),
        Persist,
    ],
);
const COUNTERS: Suite = (
    TEXT,
    &[
        Increment,
        Increment,
        Set(Some(1)),
        Delete,
        Expire(1),
        Persist,
    ],
);
const SIBLINGS: Suite = (
    TEXT,
    &[AddSibling, AddSibling, RemoveSiblings, Expire(0), Expire(1)],
);

impl Start {
    fn world(self, (of, commands): Suite, rules: Rules, flaw: Flaw) -> World {
        let (mut world, add, add_other) = (World::new(rules, flaw), commands[0], commands[1]);
        let now = |world: &World| clock::at(world.wall_ms);
        match self {
            Start::Empty => {}
            Start::HalfCreated => {
                let (record, time) = (WriteOp::Birth { of, floor: None }, now(&world));
                world.client(&[0], &[0]).put_at(record_key(), record, time);
            }
            Start::ClockAhead => {
                world.offsets_ms = [DAY_MS, -30];
                world = world.after(&[add, Expire(1)]);
            }
            Start::MissedPersist => {
                world = world.after(&[add, Expire(1)]);
                world.step(Step::Run(Persist, QUORUMS[0], QUORUMS[1]));
                world.step(Step::Pass);
            }
            Start::OldTtl => {
                world.rules = Rules::Original;
                world = world.after(&[add, Expire(1)]);
                world.rules = rules;
            }
            Start::Recreated => {
                world = world.after(&[add, Expire(1), add_other]);
                world.step(Step::Pass);
                world = world.after(&[add]);
            }
            Start::NewOwner => {
                world = world.after(&[add_other]);
                world.replicas[2].reaped = now(&world);
            }
            Start::Reaped => {
                world = world.after(&[add_other, Delete]);
                let reaped = now(&world);
                for replica in &mut world.replicas[1..] {
                    (replica.entries, replica.reaped) = (BTreeMap::new(), reaped);
                }
            }
        }
        world
    }
}

fn explore_all(rules: &[Rules], depth: usize) {
    let mut states = 0;
    for (suite, start) in [HASHES, COUNTERS, SIBLINGS]
        .into_iter()
        .flat_map(|it| STARTS.map(|at| (it, at)))
    {
        for rules in rules {
            let result = start
                .world(suite, *rules, Flaw::None)
                .explore(suite.1, depth);
            states += result.unwrap_or_else(|error| panic!("{start:?}, {rules:?}: {error}"));
        }
    }
    println!("{states} states within {depth} steps");
}

#[test]
fn every_quorum_shows_a_redis_key_in_all_short_histories() {
    explore_all(&[Rules::TimestampOrder], rkv_testkit::by_each_tier(2, 2, 3));
}

#[test]
fn every_quorum_of_older_nodes_shows_a_redis_key_in_all_short_histories() {
    explore_all(
        &[Rules::Original, Rules::LastingTtls],
        rkv_testkit::by_tier(1, 2),
    );
}

#[test]
#[ignore = "takes minutes"]
fn every_quorum_shows_a_redis_key_in_all_longer_histories() {
    explore_all(&[Rules::Original, Rules::LastingTtls], 3);
    explore_all(&[Rules::TimestampOrder], 4);
}

#[test]
fn enumeration_of_quorums_finds_each_flaw() {
    for (flaw, start, suite) in [
        (Flaw::VersionFromRead, Start::HalfCreated, HASHES),
        (Flaw::VersionFromRead, Start::HalfCreated, COUNTERS),
        (Flaw::VersionFromRead, Start::HalfCreated, SIBLINGS),
        (Flaw::ReapWatermarkOnDerivedRecord, Start::NewOwner, HASHES),
        (Flaw::RecordBelowReapWatermark, Start::Reaped, HASHES),
        (Flaw::NoTtlCap, Start::ClockAhead, HASHES),
        (Flaw::WatermarkAtExpiryTimestamp, Start::Recreated, HASHES),
        (Flaw::MergeFinalizesExpiry, Start::MissedPersist, HASHES),
    ] {
        let violation = start
            .world(suite, Rules::TimestampOrder, flaw)
            .explore(suite.1, 2);
        assert!(violation.is_err(), "{flaw:?}");
        println!("{flaw:?}: {violation:?}");
    }
}
