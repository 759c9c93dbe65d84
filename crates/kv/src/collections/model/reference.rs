//! A reference model of the rules that `CONSISTENCY.md` states for a key during a network
//! partition. The quotations are from that page.
//!
//! The model has no records, versions or watermarks: it sorts the commands and executes them.

use std::collections::BTreeMap;

use rkv_quorum::clock;
use rkv_quorum::object::Collection;

use super::{Commands, TEXT, View};

/// The effect of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    /// Sets the element with this name. Each increment and each sibling has a unique name.
    Add(Collection, u8),
    Remove(Collection, u8),
    /// SET, with its expiry time.
    Set(Option<u64>),
    /// DEL or a flush.
    Delete,
    /// EXPIRE or PERSIST.
    Expire {
        at_ms: Option<u64>,
        /// The HLC time of the command itself. Its event has the time of the last value that it
        /// saw.
        written: u64,
        /// Whether that value was written by SET.
        is_of_string: bool,
    },
}

/// A command's effect, and the HLC time by which it is ordered.
#[derive(Debug, Clone, Copy)]
pub(super) struct Event {
    /// Its position in the history.
    pub(super) position: usize,
    pub(super) time: u64,
    pub(super) effect: Effect,
}

impl Event {
    /// Returns the sort key. "Writes to a key take effect in timestamp order." "EXPIRE and PERSIST
    /// are ordered directly after the last value that they saw written", so their events have the
    /// time of that value.
    fn order(&self) -> (u64, u64, usize) {
        match self.effect {
            Effect::Expire { written, .. } => (self.time, written, self.position),
            Effect::Delete => (self.time, u64::MAX, self.position),
            _ => (self.time, 0, self.position),
        }
    }
}

#[derive(Debug, Clone, Copy)]
struct Ttl {
    at_ms: u64,
    /// The HLC time up to which writes expire with this TTL.
    last: u64,
    is_of_string: bool,
}

/// The name of the value that SET has written.
const BASE: u8 = u8::MAX;

/// Selects the outcome where the rules allow data to be either kept or lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Bias {
    Keep,
    Lose,
}

/// The state of the key after some commands.
#[derive(Debug, Default)]
pub(super) struct Key {
    /// The time and the position of the command that has set each value.
    values: BTreeMap<(Collection, u8), (u64, usize)>,
    ttl: Option<Ttl>,
    /// The last command that has written a value.
    pub(super) last_write: Option<Event>,
    /// The HLC time up to which writes have expired.
    pub(super) expired: u64,
}

impl Key {
    /// Returns the state of the key at `wall_ms`, after `events`. `disputed` lists the expiry times
    /// that passed while the two sides disagreed about the TTL.
    pub(super) fn of(mut events: Vec<Event>, wall_ms: u64, disputed: &[u64], bias: Bias) -> Key {
        events.sort_by_key(Event::order);
        let mut key = Key::default();
        let is_kept = |at_ms| bias == Bias::Keep && disputed.contains(&at_ms);
        for event in events {
            key.expire_if(|ttl| ttl.last < event.time, is_kept);
            key.apply(event, bias);
        }
        key.expire_if(|ttl| ttl.at_ms <= wall_ms, is_kept);
        // "If the sides disagree about a TTL when it passes, the data from before that time can be
        // kept or lost, wholly or in part. Later writes are safe."
        if let Some(&at_ms) = disputed.iter().max().filter(|_| bias == Bias::Lose) {
            key.values.retain(|_, (time, _)| *time >= clock::at(at_ms));
        }
        key
    }

    /// "An expiry acts like a DEL at the expiry time."
    fn expire_if(&mut self, is_due: impl Fn(&Ttl) -> bool, is_kept: impl Fn(u64) -> bool) {
        let Some(ttl) = self.ttl.take_if(|ttl| is_due(ttl)) else {
            return;
        };
        self.expired = ttl.last;
        if !is_kept(ttl.at_ms) {
            self.values
                .retain(|(of, _), _| ttl.is_of_string && *of != TEXT);
        }
    }

    fn apply(&mut self, event: Event, bias: Bias) {
        let ttl = |at_ms: Option<u64>, written: u64, is_of_string| {
            at_ms.map(|at_ms| Ttl {
                at_ms,
                last: written.max(clock::at(at_ms) - 1),
                is_of_string,
            })
        };
        match event.effect {
            // "The later write or removal of an element wins." "Increments add up, each once."
            Effect::Add(of, name) => {
                // "The latest write decides the type. Values of that type from before a write of
                // another can be kept or lost".
                self.values.retain(|it, _| it.0 == of || bias == Bias::Keep);
                self.values.insert((of, name), (event.time, event.position));
                self.last_write = Some(event);
            }
            Effect::Remove(of, name) => drop(self.values.remove(&(of, name))),
            // "DEL, SET and a flush remove all earlier writes, seen or not, and no later ones."
            Effect::Set(at_ms) => {
                self.values = [((TEXT, BASE), (event.time, event.position))].into();
                (self.ttl, self.last_write) = (ttl(at_ms, event.time, true), Some(event));
            }
            Effect::Delete => (self.values, self.ttl) = (BTreeMap::new(), None),
            Effect::Expire {
                at_ms,
                written,
                is_of_string,
            } => self.ttl = ttl(at_ms, written, is_of_string),
        }
    }

    /// Returns the type of the last value that was written.
    pub(super) fn last_type(&self) -> Option<Collection> {
        self.last_write.map(|event| match event.effect {
            Effect::Add(of, _) => of,
            _ => TEXT,
        })
    }

    /// Returns the type, the values and the expiry time, whether or not there are any values.
    pub(super) fn view(&self) -> View {
        let of = self.last_type();
        let own = self.values.iter().filter(|((it, _), _)| Some(*it) == of);
        // "A key keeps its TTL if the type changes, unless that belongs to a SET value."
        let ttl = self.ttl.filter(|it| !it.is_of_string || of == Some(TEXT));
        View {
            of,
            values: own
                .map(|(_, (_, position))| 1 << position)
                .sum::<Commands>(),
            expiry_ms: ttl.map(|it| it.at_ms),
        }
    }
}

/// Fails unless the rules permit `shown` after `events`.
pub(super) fn check(
    shown: View,
    events: &[Event],
    wall_ms: u64,
    disputed: &[u64],
) -> Result<(), String> {
    let view = |bias| Key::of(events.to_vec(), wall_ms, disputed, bias).view();
    let (most, least) = (view(Bias::Keep), view(Bias::Lose));
    let has_values =
        shown.values & least.values == least.values && shown.values & !most.values == 0;
    let has_rest = shown.of.is_none() || (shown.of, shown.expiry_ms) == (most.of, most.expiry_ms);
    match has_values && has_rest {
        true => Ok(()),
        false => Err(format!("{shown:?} is not between {least:?} and {most:?}")),
    }
}
