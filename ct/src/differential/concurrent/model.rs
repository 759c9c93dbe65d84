//! Judges commands that do not overlap, by a model of Redis with a default TTL.

use super::history::{
    Command, DEFAULT_TTL_HOURS, Elements, Event, Keyspace, Outcome, SetTtl, State, StringMode, Ttl,
    Type, Value, Violation,
};

/// The states that a key can be in after the replies so far.
pub(super) struct Model {
    keyspace: Keyspace,
    /// Never empty. The states differ only in their TTL.
    states: Vec<State>,
    /// Whether the last SET had KEEPTTL, which distinguishes the kinds of violation.
    has_kept_ttl: bool,
}

impl Model {
    pub(super) fn new(keyspace: Keyspace, state: State) -> Model {
        Model {
            keyspace,
            states: vec![state],
            has_kept_ttl: false,
        }
    }

    /// Returns a possible state, which is the only one if the TTL was read after the last write.
    pub(super) fn state(&self) -> &State {
        &self.states[0]
    }

    /// Applies `event`. Fails if no possible state explains its reply.
    pub(super) fn step(&mut self, event: &Event) -> Result<(), Box<Violation>> {
        let mut expected = Vec::new();
        let mut next_states = Vec::new();
        for state in &self.states {
            let outcomes = self.outcomes(state, event.command);
            if outcomes.contains(&event.outcome) {
                for next in self.successors(state, event.command) {
                    if !next_states.contains(&next) {
                        next_states.push(next);
                    }
                }
            }
            expected.extend(outcomes);
        }
        if next_states.is_empty() {
            let kind = format!("sequential: {}", self.describe_difference(event));
            let expected = format!("one of {expected:?}, in the state {:?}", self.state());
            return event.violation(&kind, &expected);
        }
        self.states = next_states;
        if let Command::Set(_, option) = event.command {
            self.has_kept_ttl = option == SetTtl::Keep;
        }
        Ok(())
    }

    /// Returns the replies that `command` may get in `state`.
    fn outcomes(&self, state: &State, command: Command) -> Vec<Outcome> {
        if is_wrong_type(state, command) {
            return vec![Outcome::WrongType];
        }
        let has_siblings = self.keyspace.has_siblings();
        let flag = |is_set: bool| Outcome::Integer(i64::from(is_set));
        let ttl = state.as_ref().map(|value| value.ttl);
        let mut elements = elements_of(state);
        vec![match command {
            Command::Set(..) => Outcome::Done,
            Command::Add(Type::String, ..) if has_siblings => Outcome::Done,
            Command::Add(Type::String, name, value) => {
                elements.insert(name, value);
                Outcome::Elements(elements)
            }
            Command::Add(_, name, _) => flag(!elements.contains_key(&name)),
            Command::Remove(_, name) => flag(elements.contains_key(&name)),
            Command::Delete | Command::Exists => flag(state.is_some()),
            Command::Expire(new) => flag(ttl.is_some_and(|old| new.replaces(old))),
            // The model does not know which of several concurrent siblings is the newest.
            Command::Get(_) if has_siblings && state.is_some() => {
                let single = |sibling| Outcome::Elements([sibling].into());
                return elements.into_iter().map(single).collect();
            }
            Command::Get(_) | Command::Read(_) => Outcome::Elements(elements),
            Command::Type => Outcome::Type(state.as_ref().map(|value| value.key_type)),
            Command::Ttl => Outcome::Ttl(ttl),
            Command::Count(_) => Outcome::Integer(elements.len() as i64),
        }]
    }

    /// Returns the states that `command` may leave.
    fn successors(&self, state: &State, command: Command) -> Vec<State> {
        if is_wrong_type(state, command) {
            return vec![state.clone()];
        }
        let default_ttl = self.keyspace.default_ttl;
        let mut value = state.clone().unwrap_or(Value {
            key_type: command.required_type().unwrap_or(Type::String),
            elements: Elements::new(),
            ttl: default_ttl,
        });
        match command {
            Command::Add(_, name, element) => _ = value.elements.insert(name, element),
            Command::Remove(_, name) => _ = value.elements.remove(&name),
            Command::Set(name, option) => {
                value.key_type = Type::String;
                value.elements = [(name, 0)].into();
                value.ttl = match option {
                    SetTtl::Default => default_ttl,
                    SetTtl::Keep => value.ttl,
                    SetTtl::Hours(hours) => Ttl::Hours(hours),
                };
            }
            Command::Delete => value.elements.clear(),
            Command::Expire(new) if new.replaces(value.ttl) => value.ttl = new,
            Command::Get(Some(new)) => value.ttl = new,
            _ => {}
        }
        if value.elements.is_empty() || value.ttl.has_passed() {
            return vec![None];
        }
        let mut successors = vec![Some(value.clone())];
        if value.ttl == Ttl::Persistent && self.keyspace.may_restore_default_ttl(command) {
            value.ttl = default_ttl;
            successors.push(Some(value));
        }
        successors
    }

    fn describe_difference(&self, event: &Event) -> String {
        let Some(value) = self.state() else {
            return "a missing key gives a wrong reply".to_owned();
        };
        let subject = match (value.key_type, self.keyspace.strings) {
            (Type::String, StringMode::Siblings) => "a key with siblings",
            (Type::String, _) if self.has_kept_ttl => "a string after SET KEEPTTL",
            (Type::String, StringMode::Plain) => "a string",
            (Type::String, StringMode::Counters) => "a counter or string",
            _ => "a collection",
        };
        let problem = match (event.command, &event.outcome) {
            (_, Outcome::Ttl(Some(Ttl::Persistent | Ttl::Hours(DEFAULT_TTL_HOURS)))) => {
                "lacks its TTL"
            }
            (_, Outcome::Ttl(Some(_))) => "has the TTL of an earlier command",
            (Command::Expire(..), _) => "gives a wrong reply to EXPIRE or PERSIST",
            _ => "has the wrong type or elements",
        };
        format!("{subject} {problem}")
    }
}

fn is_wrong_type(state: &State, command: Command) -> bool {
    let types = state.as_ref().zip(command.required_type());
    types.is_some_and(|(value, required)| value.key_type != required)
}

fn elements_of(state: &State) -> Elements {
    let elements = state.as_ref().map(|value| value.elements.clone());
    elements.unwrap_or_default()
}
