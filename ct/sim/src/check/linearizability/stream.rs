//! Checks a stream: XADD, XRANGE, and XREAD BLOCK from an ID or from `$`.
//!
//! The ID of an entry is its position, so every reply places its command in the order.

use std::collections::BTreeMap;

use super::{Placed, empty_after, in_order};
use crate::commands::{Command, CommandOp};

/// The XADD that wrote each known position.
type Entries<'a> = BTreeMap<u64, &'a Command>;

/// Checks the commands of one stream.
pub(super) fn check(of: &[&Command]) -> Result<(), String> {
    let entries = entries(of)?;
    let writes = entries.iter().map(|(position, command)| Placed {
        command,
        place: *position,
        writes: true,
    });
    let mut placed: Vec<Placed<'_>> = writes.collect();
    for command in of {
        let after = match command.deed {
            CommandOp::Range => Some(0),
            CommandOp::Follow { after, .. } => after,
            _ => continue,
        };
        let Some(reply) = command.reply() else {
            continue;
        };
        let positions: Vec<u64> = reply.iter().copied().step_by(2).collect();
        let Some(first) = positions.first() else {
            was_empty(of, &entries, command, after)?;
            continue;
        };
        let expected = after.map_or(*first, |after| after + 1)..;
        if !positions.iter().copied().eq(expected.take(positions.len())) {
            return Err(format!("{command:?} has a gap"));
        }
        if after.is_none() {
            starts_at_arrival(&entries, command, *first)?;
        }
        placed.push(Placed {
            command,
            place: first + positions.len() as u64 - 1,
            writes: false,
        });
    }
    in_order(placed)
}

fn entries<'a>(of: &[&'a Command]) -> Result<Entries<'a>, String> {
    let (mut entries, mut positions) = (Entries::new(), BTreeMap::new());
    for command in of {
        let seen: Vec<(u64, u64)> = match (command.deed, command.reply()) {
            (_, None) => continue,
            (CommandOp::Append(value), Some(reply)) => {
                reply.iter().map(|at| (*at, value)).collect()
            }
            (_, Some(reply)) => {
                let (entries, _) = reply.as_chunks();
                entries.iter().map(|&[at, value]| (at, value)).collect()
            }
        };
        for (position, value) in seen {
            let append = of.iter().find(|it| it.deed == CommandOp::Append(value));
            let Some(append) = append.filter(|it| it.began < command.ended) else {
                return Err(format!("{command:?} returns {value}, which was not added"));
            };
            if entries.entry(position).or_insert(append).deed != append.deed {
                return Err(format!("position {position} has two entries: {command:?}"));
            }
            if *positions.entry(value).or_insert(position) != position {
                return Err(format!("{value} was added twice: {command:?}"));
            }
        }
    }
    Ok(entries)
}

/// Fails if an empty reply misses an entry. `after` is `None` for `$`.
fn was_empty(
    of: &[&Command],
    entries: &Entries<'_>,
    empty: &Command,
    after: Option<u64>,
) -> Result<(), String> {
    let from = empty_after(of, empty);
    let is_wanted = |position: u64, append: &Command| match after {
        Some(after) => position > after,
        None => empty.resolved_by.is_some_and(|by| append.began > by),
    };
    let mut added = entries.iter().filter(|(_, append)| append.ended <= from);
    match added.find(|(position, append)| is_wanted(**position, append)) {
        Some((_, append)) => Err(format!("{empty:?} misses {append:?}")),
        None => Ok(()),
    }
}

/// Fails unless `$` stood for the last entry at some moment between the beginning of the XREAD and
/// [`Command::resolved_by`].
fn starts_at_arrival(entries: &Entries<'_>, read: &Command, first: u64) -> Result<(), String> {
    for (position, append) in entries {
        if *position >= first && append.ended < read.began {
            return Err(format!("{read:?} returns the older {append:?}"));
        }
        if *position < first && read.resolved_by.is_some_and(|by| append.began > by) {
            return Err(format!("{read:?} skips {append:?}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::all;
    use super::super::tests::judge;
    use crate::commands::CommandOp::{self, Append, Range};
    use crate::commands::testing::{NEVER, Step, assert_caught, history};

    const SEVEN: Step<'_> = (Append(7), 10, 20, &[1]);
    const EIGHT: Step<'_> = (Append(8), 30, 40, &[2]);

    fn follow(after: Option<u64>, timeout_ms: u64) -> CommandOp {
        CommandOp::Follow { after, timeout_ms }
    }

    #[test]
    fn lost_repeated_and_reordered_entries_are_caught() {
        let range = |reply| judge(&[SEVEN, EIGHT, (Range, 50, 60, reply)]);
        assert_eq!(range(&[1, 7, 2, 8]), Ok(()));
        assert_caught(range(&[1, 7]), "does not see");
        assert_caught(range(&[]), "misses");
        assert_caught(range(&[2, 8]), "has a gap");
        assert_caught(range(&[1, 8, 2, 7]), "two entries");
        assert_caught(range(&[1, 7, 2, 8, 3, 8]), "added twice");
        assert_caught(range(&[1, 7, 2, 8, 3, 9]), "not added");
        let unknown = (Append(9), 45, NEVER, &[][..]);
        let read = (Range, 50, 60, &[1, 7, 2, 8, 3, 9][..]);
        assert_eq!(judge(&[SEVEN, EIGHT, unknown, read]), Ok(()));
    }

    #[test]
    fn timeout_despite_a_newer_entry_is_caught() {
        let timed_out = |after| judge(&[SEVEN, (follow(after, 30), 25, 60, &[]), EIGHT]);
        assert_eq!(timed_out(Some(2)), Ok(()));
        assert_caught(timed_out(Some(1)), "misses");
    }

    #[test]
    fn dollar_resolved_a_second_time_is_caught() {
        let resolved_by = |moment, reply| {
            let mut commands = history(&[(follow(None, 50), 1, 60, reply), SEVEN, EIGHT]);
            commands.all[0].resolved_by = moment;
            all(&commands)
        };
        assert_eq!(resolved_by(Some(5), &[1, 7]), Ok(()));
        assert_eq!(resolved_by(Some(25), &[2, 8]), Ok(()));
        assert_eq!(resolved_by(None, &[2, 8]), Ok(()));
        assert_caught(resolved_by(Some(5), &[2, 8]), "skips");
        assert_caught(resolved_by(Some(5), &[]), "misses");
    }

    #[test]
    fn dollar_that_returns_an_older_entry_is_caught() {
        let read = (follow(None, 0), 25, 60, &[1, 7, 2, 8][..]);
        assert_caught(judge(&[SEVEN, read, EIGHT]), "returns the older");
    }
}
