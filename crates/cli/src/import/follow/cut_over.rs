//! The state machine of the cut-over.
//!
//! ```text
//!  record the fence -> fence -> catch up -> verify -> commit -> release
//!                        |          |          |
//!                        +----------+----------+--> unfence -> forget the fence
//! ```
//!
//! The source and the target never accept writes at the same time: the source is unfenced only if
//! no commit has been attempted, and only by the importer that owns the import.

/// An operation that the driver performs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Task {
    /// Stores the source's settings in the target, so that another run can restore them.
    RecordFence,
    /// Makes the source refuse writes, and reads its final offset, its counts and a sample.
    Fence,
    /// Applies the stream up to that offset.
    CatchUp,
    /// Compares the counts and the sample, and checks that the fence still holds.
    Verify,
    /// Stores the decision in the target.
    Commit,
    /// Lets the target's databases accept writes.
    Release,
    Unfence,
    ForgetFence,
}

/// The result of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Event {
    Succeeded,
    /// It succeeded, but the time is up or the user has interrupted the cut-over.
    Cancelled,
    /// It failed, and may have taken effect.
    Failed,
    /// Another importer has taken over.
    Superseded,
}

/// The state in which a cut-over leaves the two servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    /// The target accepts writes, and the source is fenced.
    Complete,
    /// The source accepts writes, and the import can continue.
    Undone,
    /// The target accepts no writes, and the source may be fenced.
    Fenced,
    /// The source is fenced, and some databases of the target may accept writes.
    Incomplete,
}

/// The first task.
pub(super) const FIRST: Task = Task::RecordFence;

/// Returns the task that follows `task`, or fails with the ending.
pub(super) fn next(task: Task, event: Event) -> Result<Task, Ending> {
    use Event::{Cancelled, Failed, Succeeded, Superseded};
    use Task::{CatchUp, Commit, Fence, ForgetFence, RecordFence, Release, Unfence, Verify};
    match (task, event) {
        (RecordFence, Succeeded) => Ok(Fence),
        (RecordFence, Cancelled) => Ok(ForgetFence),
        (RecordFence, Failed | Superseded) | (ForgetFence, _) => Err(Ending::Undone),
        (Fence, Succeeded) => Ok(CatchUp),
        (CatchUp, Succeeded) => Ok(Verify),
        (Verify, Succeeded) => Ok(Commit),
        (Fence | CatchUp | Verify, Cancelled | Failed) => Ok(Unfence),
        // The other importer has read the recorded fence, and may rely on one of its own by now.
        (Fence | CatchUp | Verify, Superseded) => Err(Ending::Fenced),
        (Commit, Succeeded | Cancelled) => Ok(Release),
        (Release, Succeeded | Cancelled) => Err(Ending::Complete),
        (Commit | Release, Failed | Superseded) => Err(Ending::Incomplete),
        (Unfence, Succeeded | Cancelled) => Ok(ForgetFence),
        (Unfence, Failed | Superseded) => Err(Ending::Fenced),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What may be true of the servers.
    #[derive(Debug, Clone, Copy, Default)]
    struct World {
        is_recorded: bool,
        is_fenced: bool,
        is_verified: bool,
        is_committed: bool,
        is_released: bool,
    }

    /// Follows every sequence of results, and returns the number of sequences.
    fn explore(task: Task, before: World) -> usize {
        let mut after = before;
        match task {
            Task::RecordFence => after.is_recorded = true,
            Task::Fence => after.is_fenced = true,
            Task::CatchUp => {}
            Task::Verify => after.is_verified = true,
            Task::Commit => after.is_committed = true,
            Task::Release => after.is_released = true,
            Task::Unfence => after.is_fenced = false,
            Task::ForgetFence => after.is_recorded = false,
        }
        let results = [
            (Event::Succeeded, after),
            (Event::Cancelled, after),
            (Event::Failed, before),
            (Event::Failed, after),
            (Event::Superseded, before),
        ];
        let follow = |(event, world): (Event, World)| {
            // These hold after every task, so also if the importer is killed.
            assert!(world.is_recorded || !world.is_fenced, "{task:?} {event:?}");
            assert!(
                !world.is_committed || world.is_fenced && world.is_verified,
                "{task:?}"
            );
            assert!(
                !world.is_released || world.is_committed,
                "{task:?} {event:?}"
            );
            match next(task, event) {
                Ok(task) => return explore(task, world),
                Err(Ending::Complete) => assert!(world.is_released),
                Err(Ending::Undone) => assert!(!world.is_fenced, "{task:?} {event:?}"),
                Err(Ending::Fenced) => assert!(!world.is_committed, "{task:?} {event:?}"),
                Err(Ending::Incomplete) => assert!(world.is_fenced, "{task:?} {event:?}"),
            }
            1
        };
        results.into_iter().map(follow).sum()
    }

    #[test]
    fn no_sequence_of_failures_lets_both_accept_writes_or_hides_a_fence() {
        assert!(explore(FIRST, World::default()) > 100);
    }

    #[test]
    fn cut_over_without_failures_completes() {
        let tasks = std::iter::successors(Some(FIRST), |task| next(*task, Event::Succeeded).ok());
        let last = tasks.last().unwrap();
        assert_eq!(next(last, Event::Succeeded), Err(Ending::Complete));
    }
}
