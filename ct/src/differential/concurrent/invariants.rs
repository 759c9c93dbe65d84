//! Judges overlapping commands by the guarantees of strict quorums in `rel/CONSISTENCY.md`.
//!
//! These are weaker than linearizability, so each reply is judged alone. It must include the writes
//! that ended before its command started, and may include any of those that overlap it.

use std::time::Duration;

use super::history::{
    Command, Elements, Event, Keyspace, Name, Outcome, SetTtl, State, Ttl, Type, Violation,
};

/// The write of an element. Those of the initial state start and end at time zero.
struct ElementWrite {
    key_type: Type,
    name: Name,
    value: u64,
    start: Duration,
    end: Duration,
}

/// The events of a concurrent phase, and the state in which it began.
pub(super) struct Phase<'a> {
    keyspace: Keyspace,
    initial: &'a State,
    events: &'a [Event],
    writes: Vec<ElementWrite>,
}

impl<'a> Phase<'a> {
    pub(super) fn new(keyspace: Keyspace, initial: &'a State, events: &'a [Event]) -> Phase<'a> {
        let initial_writes = initial.iter().flat_map(|initial| {
            initial.elements.iter().map(|(&name, &value)| ElementWrite {
                key_type: initial.key_type,
                name,
                value,
                start: Duration::ZERO,
                end: Duration::ZERO,
            })
        });
        let writes = initial_writes.chain(events.iter().filter_map(element_write));
        Phase {
            keyspace,
            initial,
            events,
            writes: writes.collect(),
        }
    }

    /// Fails at the first reply that the guarantees do not allow.
    pub(super) fn check(&self) -> Result<(), Box<Violation>> {
        for event in self.events {
            self.check_existence(event)?;
            self.check_elements(event)?;
            self.check_ttl(event)?;
        }
        Ok(())
    }

    /// Returns whether a write may have hidden values of another type, which can show again.
    pub(super) fn may_hide_values(&self) -> bool {
        self.accepted().any(|event| match event.command {
            Command::Add(added, ..) => self.writes.iter().any(|write| write.key_type != added),
            _ => false,
        })
    }

    fn check_existence(&self, event: &Event) -> Result<(), Box<Violation>> {
        let required = event.command.required_type();
        let is_possible = |write: &&ElementWrite| self.may_be_visible(write, event);
        let mut possible_types = self
            .writes
            .iter()
            .filter(is_possible)
            .map(|write| write.key_type);
        let is_explained = match (event.command, &event.outcome) {
            (_, Outcome::WrongType) => possible_types.any(|possible| Some(possible) != required),
            (_, Outcome::Type(Some(shown))) => possible_types.any(|possible| possible == *shown),
            (Command::Exists | Command::Count(_) | Command::Expire(..), Outcome::Integer(1..))
            | (_, Outcome::Ttl(Some(_))) => possible_types.next().is_some(),
            _ => true,
        };
        if !is_explained {
            return event.violation(
                "concurrent: a removed value is taken as existing",
                "no such value",
            );
        }
        let Some(key_type) = self.type_throughout(event.start, event) else {
            return Ok(());
        };
        let expected = format!("a reply for the type {key_type:?}");
        if required.is_some_and(|required| required != key_type) {
            // "A write that overlaps a SET can replace the string instead of replying WRONGTYPE."
            let is_overlapping_set =
                |other: &Event| matches!(other.command, Command::Set(..)) && overlap(other, event);
            let is_exempt = is_write(event) && self.events.iter().any(is_overlapping_set);
            if event.outcome == Outcome::WrongType || is_exempt {
                return Ok(());
            }
            return event.violation(
                "concurrent: a command of another type is accepted",
                &expected,
            );
        }
        let problem = match (event.command, &event.outcome) {
            (_, Outcome::Type(None) | Outcome::Ttl(None))
            | (Command::Exists | Command::Count(_) | Command::Delete, Outcome::Integer(0)) => {
                "is taken as missing"
            }
            (_, Outcome::Elements(elements)) if elements.is_empty() => "is taken as missing",
            (_, Outcome::WrongType) => "has another type",
            (_, Outcome::Type(shown)) if *shown != Some(key_type) => "has another type",
            (Command::Expire(new), Outcome::Integer(0))
                if self
                    .possible_ttls(event)
                    .iter()
                    .all(|old| new.replaces(*old)) =>
            {
                "ignores EXPIRE or PERSIST"
            }
            _ => return Ok(()),
        };
        let kind = format!("concurrent: a key that exists throughout {problem}");
        event.violation(&kind, &expected)
    }

    fn check_elements(&self, event: &Event) -> Result<(), Box<Violation>> {
        let Outcome::Elements(elements) = &event.outcome else {
            return Ok(());
        };
        let required = event.command.required_type();
        let writes = || {
            self.writes
                .iter()
                .filter(|write| Some(write.key_type) == required)
        };
        for (&name, &value) in elements {
            let mut sources = writes().filter(|write| write.name == name && write.value == value);
            if !sources.any(|write| self.may_be_visible(write, event)) {
                let expected = format!("no element {name} with the value {value}");
                return event.violation(
                    "concurrent: an element is stale or was never written",
                    &expected,
                );
            }
        }
        // GET returns only one of the siblings.
        if self.keyspace.has_siblings() && matches!(event.command, Command::Get(_)) {
            return Ok(());
        }
        match writes().find(|write| self.is_lacking(write, elements, event)) {
            Some(write) => {
                let expected = format!("the element {}", write.name);
                event.violation("concurrent: an acknowledged element is missing", &expected)
            }
            None => Ok(()),
        }
    }

    fn check_ttl(&self, event: &Event) -> Result<(), Box<Violation>> {
        let is_possible = match (event.command, &event.outcome) {
            (_, Outcome::Ttl(Some(shown))) => self.possible_ttls(event).contains(shown),
            (Command::Expire(new), Outcome::Integer(1)) => {
                let possible = self.possible_ttls(event);
                possible.iter().any(|old| new.replaces(*old))
            }
            _ => true,
        };
        if is_possible {
            return Ok(());
        }
        let expected = format!("a reply for a TTL in {:?}", self.possible_ttls(event));
        event.violation("concurrent: a TTL is lost or stale", &expected)
    }

    /// Returns the events that were not rejected.
    fn accepted(&self) -> impl Iterator<Item = &'a Event> + Clone {
        self.events
            .iter()
            .filter(|event| event.outcome != Outcome::WrongType)
    }

    /// Returns the time by which `event`, and every write that it may have seen, was acknowledged.
    /// Until then, a later command can miss a write on which the effect of `event` depends.
    fn dependencies_end(&self, event: &Event) -> Duration {
        let seen = self
            .accepted()
            .filter(|other| is_write(other) && other.start < event.end);
        seen.map(|other| other.end).fold(event.end, Duration::max)
    }

    /// Returns whether `write` began in time for `reader`, and was not replaced before it.
    fn may_be_visible(&self, write: &ElementWrite, reader: &Event) -> bool {
        let has_replaced = |event: &Event| {
            write.end < event.start
                && event.end < reader.start
                && replaces(event, write)
                // A write of siblings removes only the values that it has read.
                && (!self.keyspace.has_siblings() || self.dependencies_end(event) < reader.start)
        };
        write.start < reader.end && !self.accepted().any(has_replaced)
    }

    /// Returns whether `elements` lack a write that `reader` had to see.
    fn is_lacking(&self, write: &ElementWrite, elements: &Elements, reader: &Event) -> bool {
        !elements.contains_key(&write.name)
            && write.end < reader.start
            && reader.end < self.first_threat(write, reader, may_remove)
    }

    /// Returns the start of the first event, other than `reader`, that may undo `write`.
    fn first_threat(
        &self,
        write: &ElementWrite,
        reader: &Event,
        may_undo: fn(&Event, &ElementWrite) -> bool,
    ) -> Duration {
        let others = self
            .accepted()
            .filter(|event| !std::ptr::eq(*event, reader));
        let threats = others.filter(|event| event.end >= write.start && may_undo(event, write));
        threats
            .map(|event| event.start)
            .min()
            .unwrap_or(Duration::MAX)
    }

    /// Returns the key's type if it certainly had some element of that type at every moment between
    /// `from` and the end of `reader`. It need not be the same element.
    fn type_throughout(&self, from: Duration, reader: &Event) -> Option<Type> {
        let mut writes = Vec::from_iter(&self.writes);
        writes.sort_by_key(|write| write.end);
        let mut key_type = None;
        let mut covered_until = from;
        for write in writes {
            if write.end > covered_until || covered_until > reader.end {
                break;
            }
            let until = self.first_threat(write, reader, may_leave_no_successor);
            if until > covered_until && *key_type.get_or_insert(write.key_type) == write.key_type {
                covered_until = until;
            }
        }
        key_type.filter(|_| covered_until > reader.end)
    }

    /// Returns the TTLs that `reader` may see.
    fn possible_ttls(&self, reader: &Event) -> Vec<Ttl> {
        let default_ttl = self.keyspace.default_ttl;
        let is_earlier = |event: &&Event| event.start < reader.end && !std::ptr::eq(*event, reader);
        let earlier = self.accepted().filter(is_earlier);
        let has_existed = self.type_throughout(Duration::ZERO, reader).is_some();
        // SET KEEPTTL writes the TTL that it has read, which may have been replaced meanwhile.
        let keeps_ttl = |event: &Event| matches!(event.command, Command::Set(_, SetTtl::Keep));
        let is_ordered = has_existed && !earlier.clone().any(keeps_ttl);
        let is_replaced = |written: Duration| {
            let mut changes = earlier
                .clone()
                .filter(|event| self.new_ttl(event).is_some());
            is_ordered
                && changes.any(|change| {
                    written < change.start && self.dependencies_end(change) < reader.start
                })
        };

        let initial_ttl = self.initial.as_ref().map(|value| value.ttl);
        let mut possible = Vec::from_iter(initial_ttl.filter(|_| !is_replaced(Duration::ZERO)));
        let mut was_persistent = initial_ttl == Some(Ttl::Persistent);
        for event in earlier.clone() {
            let new_ttl = self.new_ttl(event);
            was_persistent |= new_ttl == Some(Ttl::Persistent);
            possible.extend(new_ttl.filter(|_| !is_replaced(self.dependencies_end(event))));
        }
        let may_restore = |event: &Event| {
            self.keyspace.may_restore_default_ttl(event.command)
                && !is_replaced(self.dependencies_end(event))
        };
        if !has_existed || was_persistent && earlier.clone().any(may_restore) {
            possible.push(default_ttl);
        }
        // A new key is persistent until its write has set the default TTL. "Removing the last
        // visible element counts as PERSIST."
        let may_leave_persistent = |event: &Event| match event.command {
            Command::Add(..) => event.end >= reader.start,
            Command::Remove(..) | Command::Set(..) | Command::Delete => true,
            _ => expires_key(event),
        };
        if !has_existed && (earlier.clone().any(may_leave_persistent) || self.may_hide_values()) {
            possible.push(Ttl::Persistent);
        }
        possible
    }

    /// Returns the TTL that `event` gave the key, provided that the key existed.
    fn new_ttl(&self, event: &Event) -> Option<Ttl> {
        match event.command {
            Command::Set(_, SetTtl::Default) => Some(self.keyspace.default_ttl),
            _ => explicit_ttl(event),
        }
    }
}

fn overlap(first: &Event, second: &Event) -> bool {
    first.start <= second.end && second.start <= first.end
}

fn is_write(event: &Event) -> bool {
    match event.command {
        Command::Add(..) | Command::Remove(..) | Command::Set(..) | Command::Delete => true,
        _ => explicit_ttl(event).is_some(),
    }
}

fn element_write(event: &Event) -> Option<ElementWrite> {
    let (key_type, name, value) = match event.command {
        _ if event.outcome == Outcome::WrongType => return None,
        Command::Add(key_type, name, value) => (key_type, name, value),
        Command::Set(name, _) => (Type::String, name, 0),
        _ => return None,
    };
    Some(ElementWrite {
        key_type,
        name,
        value,
        start: event.start,
        end: event.end,
    })
}

/// Returns the TTL that `event` names, unless its reply shows that it had no effect.
fn explicit_ttl(event: &Event) -> Option<Ttl> {
    match event.command {
        Command::Set(_, SetTtl::Hours(hours)) => Some(Ttl::Hours(hours)),
        Command::Expire(ttl) if event.outcome == Outcome::Integer(1) => Some(ttl),
        Command::Get(ttl) => ttl,
        _ => None,
    }
}

fn expires_key(event: &Event) -> bool {
    explicit_ttl(event).is_some_and(Ttl::has_passed)
}

/// Returns whether `event` certainly replaces or removes an earlier `write`. An expiry does not,
/// because a concurrent change of the TTL can win.
fn replaces(event: &Event, write: &ElementWrite) -> bool {
    let is_same = |key_type, name| key_type == write.key_type && name == write.name;
    let has_removed = event.outcome == Outcome::Integer(1);
    match event.command {
        Command::Add(key_type, name, _) => is_same(key_type, name),
        Command::Remove(key_type, name) => has_removed && is_same(key_type, name),
        Command::Set(..) => true,
        Command::Delete => has_removed,
        _ => false,
    }
}

/// Returns whether `event` can remove or hide the element of `write`.
fn may_remove(event: &Event, write: &ElementWrite) -> bool {
    let is_other_set = matches!(event.command, Command::Set(name, _) if name != write.name);
    is_other_set || may_leave_no_successor(event, write)
}

/// Like [`may_remove`], but false for a SET that replaces a string with another.
fn may_leave_no_successor(event: &Event, write: &ElementWrite) -> bool {
    expires_key(event)
        || match event.command {
            Command::Add(key_type, ..) => key_type != write.key_type,
            Command::Remove(key_type, name) => key_type == write.key_type && name == write.name,
            Command::Set(..) => write.key_type != Type::String,
            Command::Delete => true,
            _ => false,
        }
}
