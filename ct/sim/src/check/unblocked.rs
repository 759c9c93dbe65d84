//! Invariant 23: a request does not stay blocked while its key has an element for it and its node
//! reaches a majority.

use crate::commands::{Command, CommandOp, CommandOutcome, Commands};

/// The time allowed for failure detection, an election and the coordinator's next retry.
const UNBLOCKED_WITHIN_MS: u64 = 5_000;

/// Checks a request that is still blocked. Its node has reached a majority of a stable cluster
/// since `connected_ms`.
pub fn check(commands: &Commands, blocked: &Command, connected_ms: u64) -> Result<(), String> {
    let due_ms = commands.now_ms.saturating_sub(UNBLOCKED_WITHIN_MS);
    if connected_ms.max(blocked.began_ms) <= due_ms && has_element(commands, blocked, due_ms) {
        return Err(format!(
            "{blocked:?} stays blocked although its key has had an element since {due_ms} ms"
        ));
    }
    Ok(())
}

/// Returns whether an element that was acknowledged by `by_ms` is certainly left for a request.
pub fn has_element(commands: &Commands, blocked: &Command, by_ms: u64) -> bool {
    let others = || {
        commands
            .of(&blocked.key)
            .filter(|it| it.began != blocked.began)
    };
    let mut acknowledged = others().filter(|it| it.reply().is_some() && it.ended_ms <= by_ms);
    match blocked.deed {
        CommandOp::Dequeue { .. } => {
            let pushes = acknowledged.filter(|it| matches!(it.deed, CommandOp::Enqueue(_)));
            let pops = others().filter(|it| matches!(it.deed, CommandOp::Dequeue { .. }));
            pushes.count()
                > pops
                    .filter(|it| it.fate != CommandOutcome::Done(vec![]))
                    .count()
        }
        CommandOp::Follow { after, .. } => acknowledged.any(|it| {
            let is_newer = match after {
                Some(after) => it.reply().and_then(<[u64]>::first) > Some(&after),
                None => blocked.resolved_by.is_some_and(|by| it.began > by),
            };
            matches!(it.deed, CommandOp::Append(_)) && is_newer
        }),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::testing::{NEVER, Step, assert_caught, blpop, history};

    /// Checks the first command at 10 s.
    fn judge(steps: &[Step<'_>], connected_ms: u64) -> Result<(), String> {
        let mut commands = history(steps);
        commands.now_ms = 10_000;
        commands.all[0].resolved_by = Some(500);
        check(&commands, &commands.all[0], connected_ms)
    }

    #[test]
    fn pop_that_stays_blocked_beside_an_element_is_caught() {
        let blocked = (blpop(0), 1, NEVER, &[][..]);
        let push = |at_ms| (CommandOp::Enqueue(7), at_ms, at_ms + 10, &[1][..]);
        assert_caught(judge(&[blocked, push(1_000)], 0), "stays blocked");
        assert_eq!(judge(&[blocked], 0), Ok(()));
        assert_eq!(judge(&[blocked, push(8_000)], 0), Ok(()));
        assert_eq!(judge(&[blocked, push(1_000)], 8_000), Ok(()));
        let rival = (blpop(0), 2, NEVER, &[][..]);
        assert_eq!(judge(&[blocked, rival, push(1_000)], 0), Ok(()));
    }

    #[test]
    fn xread_that_stays_blocked_beside_a_newer_entry_is_caught() {
        let blocked = |after, at_ms| {
            let timeout_ms = 0;
            let read = (CommandOp::Follow { after, timeout_ms }, 1, NEVER, &[][..]);
            judge(&[read, (CommandOp::Append(7), at_ms, at_ms + 10, &[1])], 0)
        };
        assert_caught(blocked(Some(0), 100), "stays blocked");
        assert_eq!(blocked(Some(1), 100), Ok(()));
        assert_caught(blocked(None, 1_000), "stays blocked");
        assert_eq!(blocked(None, 100), Ok(()));
    }
}
