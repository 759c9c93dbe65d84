//! Checks a FIFO queue with blocking pops: no element is lost, duplicated, reordered or stranded.

use std::collections::BTreeMap;

use super::history::{Anomaly, Op, Outcome, require};

/// The history of one queue. Elements are unique.
#[derive(Debug, Clone, Default)]
pub struct Queue {
    /// Pushes and their elements.
    pub pushes: Vec<Op<u64>>,
    /// Pops and their elements; `None` for a timeout or without a reply.
    pub pops: Vec<Op<Option<u64>>>,
    /// The contents at the end, long after the last fault and the last push.
    pub remaining: Vec<u64>,
    /// Whether a consumer was still blocked when `remaining` was read.
    pub has_blocked_consumer: bool,
}

/// Returns the first anomaly in `queue`.
pub fn check(queue: &Queue) -> Result<(), Anomaly> {
    let is_stranded = queue.has_blocked_consumer && !queue.remaining.is_empty();
    require!(
        !is_stranded,
        "stranded",
        "a consumer is blocked on {:?}",
        queue.remaining
    );

    // An element that remains counts as popped after everything else.
    let last = Op {
        start_us: u64::MAX,
        end_us: u64::MAX,
        outcome: Outcome::Ok,
        value: None,
    };
    let popped = queue.pops.iter().filter_map(|pop| Some((pop.value?, pop)));
    let mut pop_of = BTreeMap::new();
    for (element, pop) in popped.chain(queue.remaining.iter().map(|it| (*it, &last))) {
        let other = pop_of.insert(element, pop);
        require!(
            other.is_none(),
            "duplicate",
            "{element}: {other:?} and {pop:?}"
        );
        let push = queue.pushes.iter().find(|push| push.value == element);
        let is_pushed = push.is_some_and(|it| it.outcome != Outcome::Failed && !pop.precedes(it));
        require!(is_pushed, "unexpected", "{element}: {push:?} and {pop:?}");
    }

    let acknowledged = || queue.pushes.iter().filter(|push| push.is_ok());
    // Each pop without a reply may have consumed one element.
    let unknown = queue
        .pops
        .iter()
        .filter(|pop| pop.outcome == Outcome::Unknown)
        .count();
    let missing: Vec<_> = acknowledged()
        .filter(|it| !pop_of.contains_key(&it.value))
        .collect();
    require!(
        missing.len() <= unknown,
        "lost",
        "{missing:?}, with {unknown} unknown pops"
    );

    let pushes = queue.pushes.iter();
    let lifetimes: Vec<_> = pushes
        .filter_map(|it| Some((it, *pop_of.get(&it.value)?)))
        .collect();
    for (push, pop) in &lifetimes {
        for empty in queue
            .pops
            .iter()
            .filter(|it| it.is_ok() && it.value.is_none())
        {
            let was_present = push.precedes(empty) && empty.precedes(pop);
            require!(
                !was_present,
                "false timeout",
                "{empty:?} between {push:?} and {pop:?}"
            );
        }
        for (later_push, its_pop) in &lifetimes {
            let overtakes = push.precedes(later_push) && its_pop.precedes(pop);
            require!(
                !overtakes,
                "reordered",
                "{its_pop:?} overtakes {push:?}, {pop:?}"
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::netns::history::op;

    /// Returns the anomaly of a valid history after `change`.
    fn kind(change: impl FnOnce(&mut Queue)) -> Option<&'static str> {
        let mut queue = Queue {
            pushes: vec![
                op(10..11, Outcome::Ok, 1),
                op(12..13, Outcome::Ok, 2),
                op(14..15, Outcome::Ok, 3),
                op(16..17, Outcome::Failed, 4),
                op(18..19, Outcome::Unknown, 5),
            ],
            pops: vec![
                op(0..10, Outcome::Ok, None),
                op(20..21, Outcome::Ok, Some(1)),
                op(22..23, Outcome::Ok, Some(2)),
            ],
            remaining: vec![3],
            has_blocked_consumer: false,
        };
        change(&mut queue);
        check(&queue).err().map(|anomaly| anomaly.kind)
    }

    #[test]
    fn accepts_an_unknown_push_whether_or_not_it_was_applied() {
        assert_eq!(kind(|_| {}), None);
        assert_eq!(kind(|queue| queue.remaining.push(5)), None);
    }

    #[test]
    fn catches_a_lost_element_unless_an_unknown_pop_explains_it() {
        let lose = |outcome| {
            kind(|queue| {
                queue.remaining.clear();
                queue.pops.push(op(30..31, outcome, None));
            })
        };
        assert_eq!(lose(Outcome::Ok), Some("lost"));
        assert_eq!(lose(Outcome::Failed), Some("lost"));
        assert_eq!(lose(Outcome::Unknown), None);
    }

    #[test]
    fn catches_a_duplicate() {
        assert_eq!(kind(|queue| queue.remaining.push(2)), Some("duplicate"));
        assert_eq!(
            kind(|queue| queue.pops[2].value = Some(1)),
            Some("duplicate")
        );
    }

    #[test]
    fn catches_an_element_that_was_not_pushed() {
        assert_eq!(kind(|queue| queue.remaining.push(4)), Some("unexpected"));
        assert_eq!(kind(|queue| queue.remaining.push(9)), Some("unexpected"));
        assert_eq!(
            kind(|queue| queue.pops[0].value = Some(5)),
            Some("unexpected")
        );
    }

    #[test]
    fn catches_a_stranded_element() {
        assert_eq!(
            kind(|queue| queue.has_blocked_consumer = true),
            Some("stranded")
        );
    }

    #[test]
    fn catches_a_timeout_on_a_queue_that_was_never_empty() {
        let timeout = op(30..31, Outcome::Ok, None);
        assert_eq!(
            kind(|queue| queue.pops.push(timeout)),
            Some("false timeout")
        );
    }

    #[test]
    fn catches_reordering() {
        let swap =
            |queue: &mut Queue| (queue.pops[1].value, queue.pops[2].value) = (Some(2), Some(1));
        assert_eq!(kind(swap), Some("reordered"));
    }
}
