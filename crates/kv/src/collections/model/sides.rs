//! Enumerates the histories of two sides of a network partition, or two sites, that write without
//! seeing each other's writes.
//!
//! After each step, a side's state must be one that `reference` permits for the commands that it
//! has received. A side is skipped while it has only the record or only the elements of a command.
//! The partition is also healed in a copy of each state, after which both sides must agree and have
//! a permitted state.

use rkv_quorum::clock;
use rkv_storage::StoreKey;

use super::client::{Client, Written, view};
use super::reference::{self, Bias, Effect, Event, Key};
use super::replica::Replica;
use super::{Command, Commands, Flaw, HASH, PERIOD_MS, SET, TEXT, View, expiry_ms};
use crate::collections::Rules;

use Command::{Add, AddSibling, Delete, Expire, Increment, Persist, Remove, RemoveSiblings, Set};
use Step::{Collect, Deliver, Flush, Heal, Pass, Run};

/// The time between two steps.
const STEP_MS: u64 = 2;
/// How far the hybrid clock of side 1 lags, if it does. That reverses the order of adjacent steps.
const LAG_MS: u64 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Entries {
    Record,
    Elements,
    All,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// A command on one side.
    Run(usize, Command),
    Flush(usize),
    /// Entries of this side reach the other.
    Deliver(usize, Entries),
    /// Both sides receive all entries, and the horizon for reaping advances to the current time.
    Heal,
    /// The clock advances past the end of the current TTL period.
    Pass,
    /// This side runs garbage collection up to the horizon.
    Collect(usize),
}

/// The commands that have reached a side, tracked separately for the record and the elements.
#[derive(Debug, Clone, Copy, Default)]
struct Knowledge {
    record: Commands,
    elements: Commands,
}

#[derive(Debug, Clone)]
struct World {
    replicas: [Replica; 2],
    knowledge: [Knowledge; 2],
    steps: Vec<Step>,
    events: Vec<Event>,
    disputed: Vec<u64>,
    wall_ms: u64,
    horizon_ms: u64,
    lag_ms: u64,
    flaw: Flaw,
}

impl World {
    fn step(&mut self, step: Step) {
        self.wall_ms += STEP_MS;
        match step {
            Run(side, command) => self.run(side, command),
            Flush(side) => {
                // A flush watermark covers every timestamp that its side stores.
                let stored = self.replicas[side].entries.values();
                let newest = stored.map(|it| super::replica::decode(it).version().newest());
                let time = newest.fold(clock::at(self.hybrid_ms(side)), u64::max);
                self.replicas[side].flush(time);
                self.record(side, time, Effect::Delete);
            }
            Deliver(from, entries) => self.deliver(from, entries),
            Heal => {
                (0..2).for_each(|side| self.deliver(side, Entries::All));
                self.horizon_ms = self.wall_ms;
                self.wall_ms += LAG_MS;
            }
            Pass => {
                let at_ms = expiry_ms(self.wall_ms, 1);
                let ends = [0, 1].map(|side| self.view(side).expiry_ms == Some(at_ms));
                // A read does not report the TTL of a key without elements, so use the reference
                // model.
                let has_ttl = |side| self.known(side).view().expiry_ms == Some(at_ms);
                if ends != [true; 2] && (0..2).any(has_ttl) {
                    self.disputed.push(at_ms);
                }
                self.wall_ms = at_ms + LAG_MS;
            }
            Collect(side) => {
                for _ in 0..4 {
                    self.replicas[side].collect(self.wall_ms, self.horizon_ms, true);
                }
            }
        }
        self.steps.push(step);
    }

    fn hybrid_ms(&self, side: usize) -> u64 {
        self.wall_ms - side as u64 * self.lag_ms
    }

    fn view(&self, side: usize) -> View {
        view(&self.replicas[side], self.wall_ms)
    }

    fn events_in(&self, commands: Commands) -> Vec<Event> {
        let is_included = |it: &&Event| commands & 1 << it.position != 0;
        self.events.iter().filter(is_included).copied().collect()
    }

    /// Returns the key according to the commands that a side's record reflects.
    fn known(&self, side: usize) -> Key {
        let events = self.events_in(self.knowledge[side].record);
        Key::of(events, self.wall_ms, &[], Bias::Keep)
    }

    fn record(&mut self, side: usize, time: u64, effect: Effect) {
        let position = self.steps.len();
        self.events.push(Event {
            position,
            time,
            effect,
        });
        self.knowledge[side].record |= 1 << position;
        self.knowledge[side].elements |= 1 << position;
    }

    fn run(&mut self, side: usize, command: Command) {
        let (seen, known, wall_ms) = (self.view(side), self.known(side), self.wall_ms);
        let mut client = Client {
            readers: &[side],
            writers: &[side],
            position: self.steps.len(),
            node: side as u8,
            wall_ms,
            hybrid_ms: self.hybrid_ms(side),
            is_partial: false,
            rules: Rules::TimestampOrder,
            flaw: self.flaw,
            replicas: &mut self.replicas,
        };
        let Some(Written { time, persisted }) = client.execute(command) else {
            return;
        };
        let last = known.last_write;
        let last_time = last.map_or(0, |it| it.time);
        let expire = |at_ms, written| Effect::Expire {
            at_ms,
            written,
            is_of_string: last.is_some_and(|it| matches!(it.effect, Effect::Set(_))),
        };
        let own_name = self.steps.len() as u8;
        let mut seen_events = self.events_in(seen.values);
        seen_events.retain(|it| matches!(it.effect, Effect::Add(..)));
        let (time, effect) = match command {
            Add(of, name) => (time, Effect::Add(of, name)),
            Remove(of, name) => (time, Effect::Remove(of, name)),
            Set(periods) => (time, Effect::Set(periods.map(|it| expiry_ms(wall_ms, it)))),
            Delete => (time, Effect::Delete),
            // "A node's increments are ordered like its first, until it learns that the counter was
            // deleted, replaced or has expired."
            Increment => {
                let is_own = |it: &&Event| self.steps[it.position] == Run(side, Increment);
                let first = seen_events.iter().find(is_own);
                (
                    first.map_or(time, |it| it.time),
                    Effect::Add(TEXT, own_name),
                )
            }
            AddSibling => (time, Effect::Add(TEXT, own_name)),
            // "A put or DEL of siblings removes only the values that it has seen."
            RemoveSiblings => {
                for event in &seen_events[1..] {
                    self.record(side, time, Effect::Remove(TEXT, event.position as u8));
                }
                (time, Effect::Remove(TEXT, seen_events[0].position as u8))
            }
            Expire(periods) => (last_time, expire(Some(expiry_ms(wall_ms, periods)), time)),
            Persist => (last_time, expire(None, time)),
        };
        // A write that changes the type of an empty key first deletes all writes that it has seen.
        if matches!(effect, Effect::Add(of, _) if known.last_type().is_some_and(|it| it != of)) {
            self.record(side, last_time.max(known.expired), Effect::Delete);
        }
        self.record(side, time, effect);
        // "Removing the last visible element counts as PERSIST."
        let removes = matches!(effect, Effect::Remove(..));
        let is_emptied = removes && seen.expiry_ms.is_some() && self.view(side).of.is_none();
        assert!(persisted.is_some() || !is_emptied, "{:?}", self.steps);
        if let Some(written) = persisted {
            self.record(side, last_time, expire(None, written));
        }
    }

    fn deliver(&mut self, from: usize, entries: Entries) {
        let (source, known) = (self.replicas[from].clone(), self.knowledge[from]);
        let (target, knowledge) = (&mut self.replicas[1 - from], &mut self.knowledge[1 - from]);
        target.flush(source.flushed);
        let flushes = self
            .steps
            .iter()
            .enumerate()
            .filter(|it| matches!(it.1, Flush(_)));
        knowledge.record |= known.record & flushes.map(|it| 1 << it.0).sum::<Commands>();
        for (key, entry) in &source.entries {
            if entries == Entries::All || StoreKey::is_part(key) == (entries == Entries::Elements) {
                target.merge(key, entry, self.flaw);
            }
        }
        if entries != Entries::Elements {
            knowledge.record |= known.record;
        }
        if entries != Entries::Record {
            knowledge.elements |= known.elements;
        }
    }

    fn check_side(&self, side: usize) -> Result<(), String> {
        let Knowledge { record, elements } = self.knowledge[side];
        if record != elements {
            return Ok(());
        }
        let events = self.events_in(record);
        reference::check(self.view(side), &events, self.wall_ms, &self.disputed)
            .map_err(|error| format!("side {side} after {:?}: {error}", self.steps))
    }

    /// Checks this history and its extensions by up to `depth` steps. Returns their number.
    fn explore(&self, steps: &[Step], depth: usize) -> Result<u64, String> {
        (0..2).try_for_each(|side| self.check_side(side))?;
        let mut healed = self.clone();
        healed.step(Heal);
        healed.check_side(0)?;
        if healed.view(0) != healed.view(1) {
            return Err(format!("the sides differ after {:?}", healed.steps));
        }
        let mut count = 1;
        for step in steps.iter().filter(|_| depth > 0) {
            let mut next = self.clone();
            next.step(*step);
            // A step without any effect only repeats shorter histories.
            if next.replicas != self.replicas || matches!(step, Pass | Heal) {
                count += next.explore(steps, depth - 1)?;
            }
        }
        Ok(count)
    }
}

/// A set of histories. Each starts with one of `prefixes`, which both sides have received, and
/// continues with `commands` on either side and the steps in `others`.
struct Suite {
    prefixes: &'static [&'static [Command]],
    commands: &'static [Command],
    others: &'static [Step],
    lag_ms: u64,
}

impl Suite {
    fn explore(&self, depth: usize, flaw: Flaw) -> Result<u64, String> {
        let commands = self.commands.iter();
        let commands = commands.flat_map(|command| [Run(0, *command), Run(1, *command)]);
        let steps = Vec::from_iter(commands.chain(self.others.iter().copied()));
        let mut count = 0;
        for prefix in self.prefixes {
            let mut world = World {
                replicas: Default::default(),
                knowledge: Default::default(),
                steps: Vec::new(),
                events: Vec::new(),
                disputed: Vec::new(),
                wall_ms: 10 * PERIOD_MS,
                horizon_ms: 0,
                lag_ms: self.lag_ms,
                flaw,
            };
            prefix.iter().for_each(|it| world.step(Run(0, *it)));
            world.step(Heal);
            count += world.explore(&steps, depth)?;
        }
        Ok(count)
    }
}

const ELEMENTS: Suite = Suite {
    prefixes: &[&[], &[Add(HASH, 0)]],
    commands: &[Add(HASH, 0), Add(HASH, 1), Remove(HASH, 0), Delete],
    others: &[
        Flush(1),
        Deliver(0, Entries::Record),
        Deliver(0, Entries::Elements),
    ],
    lag_ms: LAG_MS,
};

const TYPES: Suite = Suite {
    prefixes: &[&[], &[Add(SET, 0), Expire(1)]],
    commands: &[
        Add(HASH, 0),
        Add(SET, 1),
        Remove(SET, 0),
        Set(None),
        Increment,
    ],
    others: &[Deliver(0, Entries::All)],
    lag_ms: 0,
};

const TTLS: Suite = Suite {
    prefixes: &[&[Add(HASH, 0)], &[Add(HASH, 0), Expire(1), Add(HASH, 1)]],
    commands: &[Add(HASH, 2), Remove(HASH, 0), Expire(1), Persist],
    others: &[
        Run(0, Expire(2)),
        Run(0, Delete),
        Pass,
        Deliver(0, Entries::Record),
    ],
    lag_ms: 0,
};

const COUNTERS: Suite = Suite {
    prefixes: &[&[Increment], &[Set(Some(1)), Increment]],
    commands: &[Increment, Delete, Expire(1)],
    others: &[
        Run(0, Set(None)),
        Run(1, Persist),
        Flush(1),
        Pass,
        Deliver(1, Entries::All),
    ],
    lag_ms: LAG_MS,
};

const SIBLINGS: Suite = Suite {
    prefixes: &[&[AddSibling], &[AddSibling, Expire(1)]],
    commands: &[AddSibling, RemoveSiblings, Expire(1)],
    others: &[Run(0, Persist), Flush(1), Pass, Deliver(0, Entries::All)],
    lag_ms: LAG_MS,
};

const REAPING: Suite = Suite {
    prefixes: &[
        &[Add(HASH, 0), Remove(HASH, 0)],
        &[Add(HASH, 0), Delete],
        &[Add(HASH, 0), Expire(0)],
        &[Set(Some(0))],
    ],
    commands: &[Add(HASH, 1), Add(HASH, 2), Increment],
    others: &[Run(1, Expire(1)), Collect(0), Collect(1), Pass, Heal],
    lag_ms: 0,
};

const SUITES: [Suite; 6] = [ELEMENTS, TYPES, TTLS, COUNTERS, SIBLINGS, REAPING];

fn explore_all(depth: usize) {
    let count = |suite: &Suite| {
        suite
            .explore(depth, Flaw::None)
            .unwrap_or_else(|it| panic!("{it}"))
    };
    let histories: u64 = SUITES.iter().map(count).sum();
    println!("{histories} histories of up to {depth} steps");
}

#[test]
fn sides_follow_the_rules_in_all_short_histories() {
    explore_all(rkv_testkit::by_each_tier(3, 3, 4));
}

#[test]
#[ignore = "takes minutes"]
fn sides_follow_the_rules_in_all_longer_histories() {
    explore_all(5);
}

#[test]
fn enumeration_of_sides_finds_each_flaw() {
    // One side reaps an emptied hash while the other adds to it.
    let reaped_hash = Suite {
        prefixes: &REAPING.prefixes[..1],
        commands: &[Add(HASH, 1), Add(HASH, 2)],
        ..REAPING
    };
    for (flaw, suite, depth) in [
        (Flaw::VersionFromRead, reaped_hash, 3),
        (Flaw::RemovalImpliesRecord, TYPES, 2),
        (Flaw::FreshCounterVersion, COUNTERS, 2),
    ] {
        let violation = suite.explore(depth, flaw);
        assert!(violation.is_err(), "{flaw:?}");
        println!("{flaw:?}: {violation:?}");
    }
}
