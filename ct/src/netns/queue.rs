//! Checks a FIFO queue with blocking pops: no element is lost, duplicated, reordered or stranded.
//!
//! The simulator's checker finds all but stranded elements.

use rkv_sim::check::linearizability;
use rkv_sim::commands::{CommandOp, CommandOutcome, Commands, Pop};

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

    let kind = "not linearizable";
    linearizability::all(&commands(queue)).map_err(|evidence| Anomaly { kind, evidence })
}

/// Converts a history to the simulator's form, which ends with a read of the remaining elements.
fn commands(queue: &Queue) -> Commands {
    // The history has no timeouts, so nil means only that the queue was empty at some moment.
    let pop = CommandOp::Dequeue {
        pop: Pop::Lpop,
        timeout_ms: 0,
    };
    let pushes = queue
        .pushes
        .iter()
        .map(|it| it.with((CommandOp::Enqueue(it.value), Some(1))));
    let pops = queue.pops.iter().map(|it| it.with((pop, it.value)));
    let ops = Vec::from_iter(pushes.chain(pops));
    let mut events = Vec::new();
    for (index, op) in ops.iter().enumerate() {
        events.extend([(op.start_us, false, index), (op.end_us, true, index)]);
    }
    // At equal times starts sort first, which makes the operations concurrent.
    events.sort_unstable();

    let (mut commands, mut numbers) = (Commands::default(), vec![0; ops.len()]);
    for (at_us, is_end, index) in events {
        let (command, reply) = ops[index].value;
        commands.now_ms = at_us / 1_000;
        match ops[index].outcome {
            Outcome::Failed => {}
            _ if !is_end => numbers[index] = commands.note("queue", command),
            Outcome::Unknown => commands.end(numbers[index], CommandOutcome::Unknown),
            Outcome::Ok => {
                commands.end(numbers[index], CommandOutcome::Done(Vec::from_iter(reply)))
            }
        }
    }
    let read = commands.note("queue", CommandOp::Queue);
    commands.end(read, CommandOutcome::Done(queue.remaining.clone()));
    commands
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
        let Anomaly { kind, evidence } = check(&queue).err()?;
        let phrases = ["lost", "popped twice", "not pushed", "misses"];
        phrases
            .into_iter()
            .find(|it| evidence.contains(it))
            .or(Some(kind))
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
        assert_eq!(kind(|queue| queue.remaining.push(2)), Some("misses"));
        assert_eq!(
            kind(|queue| queue.pops[2].value = Some(1)),
            Some("popped twice")
        );
    }

    #[test]
    fn catches_an_element_that_was_not_pushed() {
        assert_eq!(kind(|queue| queue.remaining.push(4)), Some("not pushed"));
        assert_eq!(kind(|queue| queue.remaining.push(9)), Some("not pushed"));
        assert_eq!(
            kind(|queue| queue.pops[0].value = Some(5)),
            Some("not pushed")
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
        assert_eq!(kind(|queue| queue.pops.push(timeout)), Some("misses"));
    }

    #[test]
    fn catches_reordering() {
        let swap =
            |queue: &mut Queue| (queue.pops[1].value, queue.pops[2].value) = (Some(2), Some(1));
        assert_eq!(kind(swap), Some("misses"));
    }
}
