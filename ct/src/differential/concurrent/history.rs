//! The commands, replies and states of one key, independent of their syntax.
//!
//! Every value is a map of elements, so that one set of rules judges all types. The elements of a
//! string are the value of its SET and each of its increments or siblings.

use std::collections::BTreeMap;
use std::time::Duration;

/// The `ttl_ms` of the keyspaces that have one, in hours. No command uses the same TTL.
pub(super) const DEFAULT_TTL_HOURS: i64 = 500;

/// How a keyspace stores strings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StringMode {
    Plain,
    Counters,
    Siblings,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Keyspace {
    pub(super) strings: StringMode,
    /// The TTL of a new key.
    pub(super) default_ttl: Ttl,
}

impl Keyspace {
    pub(super) fn has_siblings(self) -> bool {
        self.strings == StringMode::Siblings
    }

    /// Returns whether `command` may give the default TTL to a key that is persistent.
    pub(super) fn may_restore_default_ttl(self, command: Command) -> bool {
        match command {
            Command::Add(Type::String, ..) | Command::Set(..) => self.has_siblings(),
            Command::Add(..) => true,
            _ => false,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Type {
    String,
    Hash,
    Set,
    SortedSet,
}

/// A TTL, rounded to hours so that the duration of a test does not change it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Ttl {
    /// A negative number is an expiry time in the past.
    Hours(i64),
    Persistent,
}

impl Ttl {
    pub(super) fn has_passed(self) -> bool {
        self < Ttl::Hours(0)
    }

    /// Returns whether EXPIRE or PERSIST with this TTL replies 1 for a key with the TTL `old`.
    pub(super) fn replaces(self, old: Ttl) -> bool {
        self != Ttl::Persistent || old != Ttl::Persistent
    }
}

/// The TTL option of a SET.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SetTtl {
    Default,
    Keep,
    Hours(i64),
}

/// A field or member; for a string, the number that was written or added.
pub(super) type Name = u64;

/// Elements and their values or scores, which are 0 in sets and strings.
pub(super) type Elements = BTreeMap<Name, u64>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Command {
    /// HSET, SADD or ZADD; for a string, an increment or RKV.PUT.
    Add(Type, Name, u64),
    Remove(Type, Name),
    Set(Name, SetTtl),
    Delete,
    /// EXPIRE and related commands. PERSIST has [`Ttl::Persistent`].
    Expire(Ttl),
    /// GET, or GETEX with the new TTL.
    Get(Option<Ttl>),
    Exists,
    Type,
    Ttl,
    /// HLEN, SCARD or ZCARD.
    Count(Type),
    /// Reads all elements.
    Read(Type),
}

impl Command {
    pub(super) const PERSIST: Command = Command::Expire(Ttl::Persistent);

    /// Returns the TTL that the command names.
    pub(super) fn hours(self) -> Option<i64> {
        match self {
            Command::Set(_, SetTtl::Hours(hours))
            | Command::Expire(Ttl::Hours(hours))
            | Command::Get(Some(Ttl::Hours(hours))) => Some(hours),
            _ => None,
        }
    }

    /// Returns the type that the key must have, unless it is missing.
    pub(super) fn required_type(self) -> Option<Type> {
        match self {
            Command::Add(key_type, ..)
            | Command::Remove(key_type, _)
            | Command::Count(key_type)
            | Command::Read(key_type) => Some(key_type),
            Command::Get(_) => Some(Type::String),
            _ => None,
        }
    }
}

/// A decoded reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    Done,
    Integer(i64),
    /// `None` if the key is missing.
    Type(Option<Type>),
    /// `None` if the key is missing.
    Ttl(Option<Ttl>),
    Elements(Elements),
    WrongType,
    /// Any other error, or a malformed reply.
    Unexpected,
}

/// A command and its reply. The times count from the first use of the key.
#[derive(Debug, Clone)]
pub(super) struct Event {
    pub(super) command: Command,
    pub(super) outcome: Outcome,
    pub(super) start: Duration,
    pub(super) end: Duration,
    /// The client, the request and the reply, for a report.
    pub(super) text: String,
}

impl Event {
    /// Returns the error that this event's reply is a violation.
    pub(super) fn violation(&self, kind: &str, expected: &str) -> Result<(), Box<Violation>> {
        Err(Box::new(Violation {
            kind: kind.to_owned(),
            event: self.clone(),
            expected: expected.to_owned(),
        }))
    }
}

/// The contents of a key that exists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Value {
    pub(super) key_type: Type,
    pub(super) elements: Elements,
    pub(super) ttl: Ttl,
}

/// The state of a key; `None` if it is missing.
pub(super) type State = Option<Value>;

/// A reply that the guarantees do not allow.
#[derive(Debug)]
pub(super) struct Violation {
    /// A text that is equal for violations that probably have the same cause.
    pub(super) kind: String,
    /// The event with that reply.
    pub(super) event: Event,
    /// The replies or states that were allowed.
    pub(super) expected: String,
}
