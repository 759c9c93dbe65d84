//! Checks a list that is used as a FIFO queue, with blocking and non-blocking pops.
//!
//! Elements are unique, so the check looks for anomalies instead of searching for an order: an
//! element that was never pushed, is popped twice, overtakes an older one or disappears, and an
//! empty reply while the queue had an element. A pop with an unknown outcome accounts for the
//! disappearance of at most one element.

use std::collections::BTreeMap;

use super::empty_after;
use crate::commands::{Command, CommandOp, CommandOutcome};

/// The bounds that the history puts on the lifetime of an element.
struct Element<'a> {
    push: &'a Command,
    /// The pop that returned it.
    pop: Option<&'a Command>,
    /// It was pushed no later than this moment.
    pushed_by: u64,
    /// It was not removed before this moment.
    present_until: u64,
}

type Elements<'a> = BTreeMap<u64, Element<'a>>;

/// Checks the commands of one queue.
pub(super) fn check(of: &[&Command]) -> Result<(), String> {
    let elements = elements(of)?;
    let mut disappeared = Vec::new();
    for (value, element) in &elements {
        let Some(witness) = first_without(of, &elements, *value) else {
            continue;
        };
        if element.present_until > witness.ended {
            return Err(format!("{witness:?} misses the queued element {value}"));
        }
        if element.pop.is_none() {
            disappeared.push((witness, *value));
        }
    }
    explain(of, disappeared)?;
    for command in of {
        match command.reply() {
            Some([]) => was_empty(of, &elements, command)?,
            Some(values) if command.deed == CommandOp::Queue => {
                is_ordered(&elements, command, values)?
            }
            _ => {}
        }
    }
    Ok(())
}

fn elements<'a>(of: &[&'a Command]) -> Result<Elements<'a>, String> {
    let mut elements = Elements::new();
    for push in of {
        if let CommandOp::Enqueue(value) = push.deed {
            let element = Element {
                push,
                pop: None,
                pushed_by: push.ended,
                present_until: 0,
            };
            elements.insert(value, element);
        }
    }
    for read in of
        .iter()
        .filter(|it| !matches!(it.deed, CommandOp::Enqueue(_)))
    {
        for value in read.reply().unwrap_or_default() {
            let element = elements.get_mut(value);
            let Some(element) = element.filter(|it| it.push.began < read.ended) else {
                return Err(format!("{read:?} returns {value}, which was not pushed"));
            };
            element.pushed_by = element.pushed_by.min(read.ended);
            element.present_until = element.present_until.max(read.began);
            if read.deed != CommandOp::Queue
                && let Some(other) = element.pop.replace(read)
            {
                return Err(format!("{value} is popped twice: {other:?}, {read:?}"));
            }
        }
    }
    Ok(elements)
}

/// Returns the first command to end whose reply proves that an element has been removed.
fn first_without<'a>(
    of: &[&'a Command],
    elements: &Elements<'_>,
    value: u64,
) -> Option<&'a Command> {
    let pushed_by = elements[&value].pushed_by;
    let proves = |command: &&&Command| match (command.deed, command.reply()) {
        (CommandOp::Enqueue(_), _) | (_, None) => false,
        (CommandOp::Queue, Some(values)) => pushed_by < command.began && !values.contains(&value),
        (_, Some([])) => pushed_by <= empty_after(of, command),
        (_, Some([popped, ..])) => *popped == value || pushed_by < elements[popped].push.began,
    };
    of.iter().filter(proves).min_by_key(|it| it.ended).copied()
}

/// Fails unless each element that disappeared has a pop with an unknown outcome of its own, which
/// began before the element was missed.
fn explain(of: &[&Command], mut disappeared: Vec<(&Command, u64)>) -> Result<(), String> {
    disappeared.sort_by_key(|(witness, _)| witness.ended);
    let is_pop = |it: &&&Command| matches!(it.deed, CommandOp::Dequeue { .. });
    let pops = of.iter().filter(is_pop);
    let mut unknown = pops.filter(|it| it.fate == CommandOutcome::Unknown);
    for (witness, value) in disappeared {
        if unknown.next().is_none_or(|pop| pop.began > witness.ended) {
            return Err(format!("{value} is lost, as {witness:?} shows"));
        }
    }
    Ok(())
}

/// Fails if the lifetimes of the elements together cover all moments at which a command may have
/// found the queue empty.
fn was_empty(of: &[&Command], elements: &Elements<'_>, empty: &Command) -> Result<(), String> {
    let mut covered = empty_after(of, empty);
    while covered < empty.ended {
        let pushed = elements.values().filter(|it| it.pushed_by <= covered);
        match pushed.map(|it| it.present_until).max() {
            Some(until) if until > covered => covered = until,
            _ => return Ok(()),
        }
    }
    Err(format!("the queue was never empty during {empty:?}"))
}

/// Fails if LRANGE returns an element twice, or before one that was pushed earlier.
fn is_ordered(elements: &Elements<'_>, read: &Command, values: &[u64]) -> Result<(), String> {
    for (at, value) in values.iter().enumerate() {
        let began = elements[value].push.began;
        let is_older = |later: &u64| later == value || elements[later].pushed_by < began;
        if values[at + 1..].iter().any(is_older) {
            return Err(format!("{read:?} has {value} out of order"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::tests::judge;
    use crate::commands::CommandOp::{Enqueue, Queue};
    use crate::commands::testing::{NEVER, Step, assert_caught, blpop};

    const SEVEN: Step<'_> = (Enqueue(7), 10, 20, &[1]);
    const EIGHT: Step<'_> = (Enqueue(8), 30, 40, &[2]);

    #[test]
    fn blocked_pops_may_complete_in_any_order() {
        let (first, second) = ((blpop(0), 1, 60, &[7][..]), (blpop(0), 2, 50, &[8][..]));
        let empty = (blpop(5), 41, 47, &[][..]);
        assert_eq!(judge(&[first, second, SEVEN, EIGHT, empty]), Ok(()));
    }

    #[test]
    fn nil_while_an_element_is_queued_is_caught() {
        let pop = (blpop(0), 70, 80, &[7][..]);
        let stale = (blpop(10), 30, 60, &[][..]);
        assert_caught(judge(&[SEVEN, stale, pop]), "misses the queued element 7");
        let blocked_earlier = (blpop(50), 1, 60, &[][..]);
        assert_caught(judge(&[blocked_earlier, SEVEN, pop]), "misses");
        let timed_out_earlier = (blpop(5), 1, 60, &[][..]);
        assert_eq!(judge(&[timed_out_earlier, SEVEN, pop]), Ok(()));
    }

    #[test]
    fn nil_while_elements_overlap_is_caught() {
        let empty = (blpop(1), 25, 60, &[][..]);
        let (first, second) = ((blpop(0), 45, 50, &[7][..]), (blpop(0), 70, 80, &[8][..]));
        assert_caught(judge(&[SEVEN, empty, EIGHT, first, second]), "never empty");
    }

    #[test]
    fn nil_before_the_timeout_is_caught() {
        assert_caught(judge(&[(blpop(50), 1, 20, &[])]), "before its timeout");
        assert_caught(judge(&[(blpop(0), 1, 20, &[])]), "before its timeout");
    }

    #[test]
    fn unknown_pop_accounts_for_one_lost_element() {
        let (unknown, read) = ((blpop(0), 1, NEVER, &[][..]), (Queue, 50, 60, &[][..]));
        assert_caught(judge(&[SEVEN, read]), "7 is lost");
        assert_eq!(judge(&[unknown, SEVEN, read]), Ok(()));
        assert_caught(judge(&[unknown, SEVEN, EIGHT, read]), "is lost");
        let too_late = (blpop(0), 70, NEVER, &[][..]);
        assert_caught(judge(&[SEVEN, read, too_late]), "7 is lost");
    }

    #[test]
    fn duplicated_invented_and_reordered_elements_are_caught() {
        let pop = |value, began| (blpop(0), began, began + 5, value);
        let twice = [SEVEN, pop(&[7][..], 50), pop(&[7], 60)];
        assert_caught(judge(&twice), "popped twice");
        assert_caught(judge(&[SEVEN, pop(&[9], 50)]), "not pushed");
        let overtaken = [SEVEN, EIGHT, pop(&[8], 50), pop(&[7], 60)];
        assert_caught(judge(&overtaken), "misses the queued element 7");
        let returned = [SEVEN, pop(&[7], 50), (Queue, 60, 70, &[7])];
        assert_caught(judge(&returned), "misses");
        let swapped = [SEVEN, EIGHT, (Queue, 60, 70, &[8, 7])];
        assert_caught(judge(&swapped), "out of order");
    }
}
