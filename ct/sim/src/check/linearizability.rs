//! Invariant 14: the Raft keyspace is linearizable. Every command takes effect once, at one
//! moment between its request and its reply.
//!
//! So each key must have a total order of its commands that explains every reply and respects real
//! time. Written values are unique, which makes that order easy to find. A command without a reply
//! may take effect at any time after its start, or never.
//!
//! Counters, append-only lists and registers are checked here; `queue`, `stream` and `lease` check
//! blocking pops, streams and TTLs.

mod lease;
mod queue;
mod stream;

use std::collections::{BTreeMap, BTreeSet};

use crate::commands::{Command, CommandOp, CommandOutcome, Commands};

/// Fails if a reply was unexpected or the history of any key is not linearizable.
pub fn all(commands: &Commands) -> Result<(), String> {
    if let Some(odd) = commands.odd() {
        return Err(odd.clone());
    }
    let keys: BTreeSet<&str> = commands.all.iter().map(|it| it.key.as_str()).collect();
    for key in keys {
        let of: Vec<&Command> = commands.of(key).collect();
        of.iter().try_for_each(|command| waited(command))?;
        match of.first().map(|command| command.deed) {
            Some(CommandOp::Increment | CommandOp::Count) => counter(&of)?,
            Some(CommandOp::Push(_) | CommandOp::List) => list(&of)?,
            Some(CommandOp::Set(_) | CommandOp::Get) => register(&of)?,
            Some(CommandOp::Enqueue(_) | CommandOp::Dequeue { .. } | CommandOp::Queue) => {
                queue::check(&of)?
            }
            Some(CommandOp::Append(_) | CommandOp::Range | CommandOp::Follow { .. }) => {
                stream::check(&of)?
            }
            Some(CommandOp::Acquire { .. } | CommandOp::Holder) => lease::check(&of)?,
            // See `scans`.
            Some(CommandOp::Create | CommandOp::Delete | CommandOp::Scan(_)) | None => {}
        }
    }
    Ok(())
}

/// Fails if a blocking command returned nil before its timeout, or without having one.
fn waited(command: &Command) -> Result<(), String> {
    match (command.deed.timeout_ms(), command.reply()) {
        (Some(timeout_ms), Some([]))
            if timeout_ms == 0 || command.ended_ms < command.began_ms + timeout_ms =>
        {
            Err(format!("{command:?} returned nil before its timeout"))
        }
        _ => Ok(()),
    }
}

/// Returns the last moment that precedes the linearization point of an empty reply.
///
/// A blocking command returns nil only if there is nothing to return when its timeout has elapsed.
fn empty_after(of: &[&Command], empty: &Command) -> u64 {
    let deadline_ms = empty.began_ms + empty.deed.timeout_ms().unwrap_or(0);
    let begins = of.iter().map(|it| (it.began_ms, it.began));
    let done = of.iter().filter(|it| it.reply().is_some());
    let events = begins.chain(done.map(|it| (it.ended_ms, it.ended)));
    let earlier = events.filter(|(at_ms, _)| *at_ms < deadline_ms);
    earlier.fold(empty.began, |last, (_, moment)| last.max(moment))
}

/// A command with its position in the order: the number of writes up to and including it.
struct Placed<'a> {
    command: &'a Command,
    place: u64,
    writes: bool,
}

/// Fails if a command is ordered before one that completed before it began.
fn in_order(mut all: Vec<Placed<'_>>) -> Result<(), String> {
    all.sort_by_key(|placed| placed.command.began);
    let mut ended: Vec<&Placed<'_>> = all.iter().collect();
    ended.sort_by_key(|placed| placed.command.ended);
    let mut ended = ended.into_iter().peekable();
    let mut last: Option<&Placed<'_>> = None;
    for next in &all {
        while let Some(before) = ended.next_if(|it| it.command.ended < next.command.began) {
            if last.is_none_or(|last| last.place < before.place) {
                last = Some(before);
            }
        }
        let Some(last) = last else {
            continue;
        };
        if next.place < last.place + u64::from(next.writes) {
            return Err(format!(
                "{:?} does not see {:?}",
                next.command, last.command
            ));
        }
    }
    Ok(())
}

fn counter(of: &[&Command]) -> Result<(), String> {
    let begun = |before: u64| {
        let increments = of.iter().filter(|it| it.deed == CommandOp::Increment);
        increments.filter(|it| it.began < before).count() as u64
    };
    let mut given = BTreeMap::new();
    let mut placed = Vec::new();
    for command in of {
        let CommandOutcome::Done(reply) = &command.fate else {
            continue;
        };
        let (place, writes) = (
            reply.first().copied().unwrap_or(0),
            command.deed == CommandOp::Increment,
        );
        if writes && let Some(other) = given.insert(place, command) {
            return Err(format!("{command:?} gets the reply of {other:?}"));
        }
        if place > begun(command.ended) {
            return Err(format!("{command:?} exceeds the number of increments"));
        }
        placed.push(Placed {
            command,
            place,
            writes,
        });
    }
    in_order(placed)
}

fn list(of: &[&Command]) -> Result<(), String> {
    let seen = of.iter().filter_map(|command| match &command.fate {
        CommandOutcome::Done(reply) if command.deed == CommandOp::List => Some((command, reply)),
        _ => None,
    });
    let longest = seen.clone().max_by_key(|(_, reply)| reply.len());
    let longest: &[u64] = longest.map_or(&[], |(_, reply)| reply);
    let places: BTreeMap<u64, u64> = longest.iter().copied().zip(1..).collect();
    if places.len() < longest.len() {
        return Err(format!("an element was pushed twice: {longest:?}"));
    }
    for (command, reply) in seen {
        if !longest.starts_with(reply) {
            return Err(format!("{command:?} is not a prefix of {longest:?}"));
        }
    }
    let mut placed = Vec::new();
    let mut unasked: BTreeSet<u64> = longest.iter().copied().collect();
    for command in of {
        let (place, writes) = match (command.deed, &command.fate) {
            (CommandOp::Push(number), fate) => {
                unasked.remove(&number);
                let at = places.get(&number).copied();
                let said = match fate {
                    CommandOutcome::Done(reply) => reply.first().copied(),
                    _ => None,
                };
                let is_behind = at.is_none() && said > Some(longest.len() as u64);
                if said.is_some() && said != at && !is_behind {
                    return Err(format!(
                        "{command:?} is at the wrong position in: {longest:?}"
                    ));
                }
                let Some(place) = said.or(at) else {
                    continue;
                };
                (place, true)
            }
            (_, CommandOutcome::Done(reply)) => (reply.len() as u64, false),
            _ => continue,
        };
        placed.push(Placed {
            command,
            place,
            writes,
        });
    }
    if !unasked.is_empty() {
        return Err(format!("no client pushed {unasked:?}"));
    }
    in_order(placed)
}

/// The interval of a write and all reads of its value. In a forward zone, the register held the
/// value from the first completion to the last start. In a backward zone, it held the value at some
/// moment between the last start and the first completion.
struct Zone {
    value: Option<u64>,
    first_end: u64,
    last_beginning: u64,
}

impl Zone {
    fn is_forward(&self) -> bool {
        self.first_end < self.last_beginning
    }

    fn takes_in(&mut self, command: &Command) {
        self.first_end = self.first_end.min(command.ended);
        self.last_beginning = self.last_beginning.max(command.began);
    }
}

/// Checks a register by Gibbons and Korach, Testing Shared Memories, 1997: with unique values, a
/// history is linearizable if and only if no two forward zones overlap and none contains a backward
/// zone.
fn register(of: &[&Command]) -> Result<(), String> {
    let nothing = Zone {
        value: None,
        first_end: 0,
        last_beginning: 0,
    };
    let mut zones = BTreeMap::from([(None, nothing)]);
    let mut written = BTreeMap::new();
    for command in of {
        if let CommandOp::Set(number) = command.deed {
            written.insert(number, command);
            if command.fate != CommandOutcome::Unknown {
                let value = Some(number);
                let zone = Zone {
                    value,
                    first_end: command.ended,
                    last_beginning: command.began,
                };
                zones.insert(value, zone);
            }
        }
    }
    for command in of.iter().filter(|it| it.deed == CommandOp::Get) {
        let CommandOutcome::Done(reply) = &command.fate else {
            continue;
        };
        let value = reply.first().copied();
        let zone = zones.entry(value).or_insert(Zone {
            value,
            first_end: u64::MAX,
            last_beginning: 0,
        });
        zone.takes_in(command);
        if let Some(number) = value {
            let write = written.get(&number);
            let Some(write) = write.filter(|write| write.began < command.ended) else {
                return Err(format!("{command:?} reads a value that was not written"));
            };
            zone.takes_in(write);
        }
    }
    let (mut forward, backward): (Vec<Zone>, Vec<Zone>) =
        zones.into_values().partition(Zone::is_forward);
    forward.sort_by_key(|zone| zone.first_end);
    for pair in forward.windows(2) {
        if pair[1].first_end < pair[0].last_beginning {
            let (one, other) = (pair[0].value, pair[1].value);
            return Err(format!("{one:?} and {other:?} are read alternately"));
        }
    }
    for zone in &backward {
        let holds = |other: &&Zone| {
            other.first_end < zone.last_beginning && zone.first_end < other.last_beginning
        };
        if let Some(other) = forward.iter().find(holds) {
            let (one, other) = (other.value, zone.value);
            return Err(format!("{one:?} is read before and after {other:?}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::testing::{NEVER, Step, history};

    pub(super) fn judge(steps: &[Step<'_>]) -> Result<(), String> {
        all(&history(steps))
    }

    #[test]
    fn nonlinearizable_counter_is_caught() {
        use CommandOp::{Count, Increment};
        let first = (Increment, 1, 2, &[1][..]);
        assert!(judge(&[first, (Increment, 3, 4, &[2]), (Count, 5, 6, &[2])]).is_ok());
        assert!(judge(&[first, (Increment, 3, 4, &[1])]).is_err());
        assert!(judge(&[first, (Count, 3, 4, &[])]).is_err());
        assert!(judge(&[first, (Count, 3, 4, &[2])]).is_err());
        assert!(judge(&[first, (Increment, 2, NEVER, &[]), (Count, 3, 4, &[2])]).is_ok());
        assert!(judge(&[(Increment, 1, 4, &[2]), (Increment, 2, 3, &[1])]).is_ok());
    }

    #[test]
    fn lost_and_reordered_list_elements_are_caught() {
        use CommandOp::{List, Push};
        let (seven, eight) = ((Push(7), 1, 2, &[1][..]), (Push(8), 3, 4, &[2][..]));
        assert!(judge(&[seven, eight, (List, 5, 6, &[7, 8])]).is_ok());
        assert!(judge(&[seven, eight, (List, 5, 6, &[7])]).is_err());
        assert!(judge(&[seven, eight, (List, 5, 6, &[8, 7])]).is_err());
        assert!(judge(&[seven, eight, (List, 5, 6, &[7, 8, 7])]).is_err());
        assert!(judge(&[seven, (List, 5, 6, &[7, 9])]).is_err());
        let late = (Push(9), 7, NEVER, &[][..]);
        assert!(judge(&[seven, late, (List, 8, 9, &[7, 9])]).is_ok());
        assert!(judge(&[seven, eight, late, (List, 8, 10, &[7, 9, 8])]).is_err());
    }

    #[test]
    fn stale_register_read_is_caught() {
        use CommandOp::{Get, Set};
        let (one, two) = ((Set(1), 1, 2, &[][..]), (Set(2), 3, 4, &[][..]));
        assert!(judge(&[(Get, 0, 1, &[]), one, two, (Get, 5, 6, &[2])]).is_ok());
        assert!(judge(&[one, two, (Get, 5, 6, &[1])]).is_err());
        assert!(judge(&[one, (Get, 5, 6, &[])]).is_err());
        assert!(judge(&[one, (Get, 5, 6, &[3])]).is_err());
        let wide = (Set(2), 3, 20, &[][..]);
        assert!(judge(&[one, wide, (Get, 5, 6, &[2]), (Get, 7, 8, &[2])]).is_ok());
        assert!(judge(&[one, wide, (Get, 5, 6, &[2]), (Get, 7, 8, &[1])]).is_err());
        let lost = (Set(2), 3, NEVER, &[][..]);
        assert!(judge(&[one, lost, (Get, 5, 6, &[1]), (Get, 7, 8, &[2])]).is_ok());
        assert!(
            judge(&[
                one,
                (Set(2), 4, 9, &[]),
                (Set(3), 5, 8, &[]),
                (Get, 10, 11, &[2])
            ])
            .is_ok()
        );
    }
}
