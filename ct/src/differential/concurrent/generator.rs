//! Generates the commands for one key.

use std::collections::BTreeSet;

use rkv_testkit::Rng;

use super::history::{
    Command, DEFAULT_TTL_HOURS, Keyspace, Name, SetTtl, State, StringMode, Ttl, Type, Value,
};
use super::syntax::{MAX_INCREMENTS, SET_UNIT};

/// Maximum number of clients in a concurrent phase.
pub(super) const MAX_CLIENTS: usize = 4;
/// Most commands use element names below this, so that they conflict.
const COMMON_NAMES: u64 = 3;
/// How often a rotation replaces the only element of a collection. A read must meet enough
/// tombstones to need a second page.
const ROTATIONS: usize = 32;

const COLLECTIONS: [Type; 3] = [Type::Hash, Type::Set, Type::SortedSet];

pub(super) struct Generator {
    keyspace: Keyspace,
    rng: Rng,
    /// The last value that was written. Values are unique, so each identifies its write.
    last_value: u64,
    increments: u32,
    /// The type that the key had when it last existed.
    last_type: Option<Type>,
    /// Whether the key was missing before the previous sequential command.
    was_missing: bool,
    /// Whether the commands overlap. Then no key expires, because an overlapping EXPIRE or PERSIST
    /// may or may not bring it back.
    is_concurrent: bool,
    /// No TTL is used twice, so that a TTL identifies its command.
    used_hours: BTreeSet<i64>,
}

impl Generator {
    pub(super) fn new(keyspace: Keyspace, seed: u64) -> Generator {
        Generator {
            keyspace,
            rng: Rng(seed),
            last_value: 0,
            increments: 0,
            last_type: None,
            was_missing: false,
            is_concurrent: false,
            used_hours: [DEFAULT_TTL_HOURS].into(),
        }
    }

    /// Returns the next command of a sequential phase.
    pub(super) fn sequential(&mut self, state: &State) -> Command {
        self.is_concurrent = false;
        let key_type = self.type_for(state);
        let is_new = std::mem::replace(&mut self.was_missing, state.is_none()) && state.is_some();
        match self.rng.below(10) {
            0..9 if state.is_none() => self.add(key_type),
            0..6 if is_new => Command::Ttl,
            0..2 => Command::Ttl,
            _ => self.any_command(key_type),
        }
    }

    /// Returns a command that removes all earlier writes, including hidden ones.
    pub(super) fn reset(&mut self) -> Command {
        match self.rng.chance(500) {
            true => Command::Delete,
            false => Command::Set(self.string(), SetTtl::Default),
        }
    }

    /// Returns the commands of each client for a concurrent phase that begins in `state`.
    pub(super) fn concurrent(&mut self, state: &State) -> Vec<Vec<Command>> {
        self.is_concurrent = true;
        let clients = 2 + self.rng.below(MAX_CLIENTS as u64 - 1) as usize;
        let key_type = self.type_for(state);
        let collection = state.as_ref().filter(|_| key_type != Type::String);
        match (self.rng.below(10), collection) {
            (0..2, Some(value)) => {
                let mut scripts =
                    self.scripts(MAX_CLIENTS - 1, ROTATIONS * 2, key_type, Self::probe);
                scripts.push(self.rotation(value));
                scripts
            }
            (2..6, Some(value)) => {
                let removals = removals(value);
                let mut scripts = self.scripts(clients - 1, removals.len(), key_type, |this, _| {
                    this.expire()
                });
                scripts.push(removals);
                scripts
            }
            (0..2 | 6..9, _) => self.scripts(clients, 4, key_type, Self::update),
            _ => self.scripts(clients, 3, key_type, Self::any_command),
        }
    }

    fn scripts(
        &mut self,
        clients: usize,
        length: usize,
        key_type: Type,
        generate: fn(&mut Generator, Type) -> Command,
    ) -> Vec<Vec<Command>> {
        let script = |_| (0..length).map(|_| generate(self, key_type)).collect();
        (0..clients).map(script).collect()
    }

    /// Returns commands that repeatedly add an element and then remove the others, so that the
    /// collection is never empty although no element stays.
    fn rotation(&mut self, value: &Value) -> Vec<Command> {
        let mut script = Vec::new();
        let mut pending_removals = removals(value);
        for _ in 0..ROTATIONS {
            let name = COMMON_NAMES + self.value();
            script.push(self.add_element(value.key_type, name));
            script.append(&mut pending_removals);
            pending_removals.push(Command::Remove(value.key_type, name));
        }
        script
    }

    /// Returns a command that must leave a collection of `key_type` in place.
    fn probe(&mut self, key_type: Type) -> Command {
        match self.rng.below(10) {
            0 => self.expire_in_future(),
            1 => Command::Remove(key_type, COMMON_NAMES),
            2 => {
                let other_type = *self.rng.pick(&COLLECTIONS);
                match other_type == key_type {
                    true => Command::Get(None),
                    false => self.add(other_type),
                }
            }
            _ => self.read(key_type),
        }
    }

    /// Returns a command that neither removes anything nor changes the type.
    fn update(&mut self, key_type: Type) -> Command {
        match self.rng.below(10) {
            0..4 => self.add(key_type),
            4..6 => self.expire_in_future(),
            6 => Command::PERSIST,
            _ => self.read(key_type),
        }
    }

    fn any_command(&mut self, usual_type: Type) -> Command {
        let key_type = match self.rng.chance(150) {
            true => self.any_type(),
            false => usual_type,
        };
        let is_string = key_type == Type::String;
        match self.rng.below(20) {
            0..4 => self.add(key_type),
            4..8 if !is_string => Command::Remove(key_type, self.rng.below(COMMON_NAMES)),
            4 | 5 => Command::Get(Some(Ttl::Hours(self.hours()))),
            6 => Command::Get(Some(Ttl::Persistent)),
            7 | 8 => self.set(),
            9 => Command::Delete,
            10..14 => self.expire(),
            14 | 15 => Command::PERSIST,
            _ => self.read(key_type),
        }
    }

    fn read(&mut self, key_type: Type) -> Command {
        match self.rng.below(6) {
            0 => Command::Exists,
            1 => Command::Type,
            2 | 3 => Command::Ttl,
            4 if key_type == Type::String => Command::Get(None),
            4 => Command::Count(key_type),
            _ => Command::Read(key_type),
        }
    }

    /// Returns a write that creates a key of `key_type` if it is missing.
    fn add(&mut self, key_type: Type) -> Command {
        if key_type != Type::String {
            let name = self.rng.below(COMMON_NAMES);
            return self.add_element(key_type, name);
        }
        match self.keyspace.strings {
            StringMode::Counters if self.increments < MAX_INCREMENTS => {
                self.increments += 1;
                Command::Add(key_type, 1 << (self.increments - 1), 0)
            }
            StringMode::Siblings if self.rng.chance(600) => {
                Command::Add(key_type, self.string(), 0)
            }
            _ => self.set(),
        }
    }

    fn add_element(&mut self, key_type: Type, name: Name) -> Command {
        let value = if key_type == Type::Set {
            0
        } else {
            self.value()
        };
        Command::Add(key_type, name, value)
    }

    fn set(&mut self) -> Command {
        let option = match self.rng.below(3) {
            0 => SetTtl::Default,
            1 => SetTtl::Keep,
            _ => SetTtl::Hours(self.hours()),
        };
        Command::Set(self.string(), option)
    }

    fn expire(&mut self) -> Command {
        Command::Expire(Ttl::Hours(self.hours()))
    }

    fn expire_in_future(&mut self) -> Command {
        Command::Expire(Ttl::Hours(self.future_hours()))
    }

    /// Returns a TTL that sometimes has passed already.
    fn hours(&mut self) -> i64 {
        match self.rng.chance(100) && !self.is_concurrent {
            true => -1,
            false => self.future_hours(),
        }
    }

    fn future_hours(&mut self) -> i64 {
        let mut hours = 1 + self.rng.below(2 * DEFAULT_TTL_HOURS as u64) as i64;
        while !self.used_hours.insert(hours) {
            hours += 1;
        }
        hours
    }

    /// Returns the key's type. For a missing key, it prefers the former type, whose remains are the
    /// most likely to show.
    fn type_for(&mut self, state: &State) -> Type {
        if let Some(value) = state {
            self.last_type = Some(value.key_type);
            return value.key_type;
        }
        let former_type = self.last_type.filter(|_| self.rng.chance(700));
        former_type.unwrap_or_else(|| self.any_type())
    }

    fn any_type(&mut self) -> Type {
        match self.keyspace.has_siblings() || self.rng.chance(400) {
            true => Type::String,
            false => *self.rng.pick(&COLLECTIONS),
        }
    }

    fn string(&mut self) -> Name {
        self.value() * SET_UNIT
    }

    fn value(&mut self) -> u64 {
        self.last_value += 1;
        self.last_value
    }
}

/// Returns the commands that empty a collection.
fn removals(value: &Value) -> Vec<Command> {
    let remove = |name: &Name| Command::Remove(value.key_type, *name);
    value.elements.keys().map(remove).collect()
}
