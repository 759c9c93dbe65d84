//! Deletes all entries of a replica, page by page.
//!
//! ```text
//! CompletingHints --> Syncing --> Deleting --> Landing --> finished
//!        ^                 a write fails          |
//!        +----------------------------------------+
//! ```
//!
//! **Invariant:** no entry is deleted before the hints that name it have their own copies, and those
//! and the replica's phase are synced. The deletion has finished only when all its writes have
//! completed. The replica keeps its record until then: a boot would turn entries without one into
//! hints, and so send the owners keys that they may have deleted since.

use rkv_storage::{Error, Space};

use crate::background::Activity;
use crate::cx::Cx;
use crate::replica_store::hint::Hint;
use crate::replica_store::{Contents, PagedScan, ReplicaStore, Write};

/// The delay before a deletion starts over after a failure.
const RETRY_DELAY_MS: u64 = 1_000;

#[derive(Debug)]
enum Stage {
    /// Copies entries into the key-only hints.
    CompletingHints(PagedScan),
    /// Waits for the synced write of the phase.
    Syncing,
    Deleting(PagedScan),
    /// Waits for the last deletes.
    Landing,
}

/// The state of a replica's writes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WriteProgress {
    /// The first token that is in flight.
    pub(crate) oldest_token: Option<u64>,
    /// The number of writes that have failed.
    pub(crate) failures: u64,
}

/// What the actor must do after a step.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum DeletionAction {
    Wait,
    /// Submit these writes, and report their token to [`Deletion::submitted`].
    Write(Vec<Write>),
    /// The same for a synced write of the replica's phase.
    SyncPhase,
    /// The replica is empty.
    Finish,
}

/// The deletion of one replica's entries.
#[derive(Debug)]
pub(crate) struct Deletion {
    stage: Stage,
    /// The replica's failed writes when this attempt began. Any later one may have been its own.
    failures: u64,
    last_token: u64,
    not_before_ms: u64,
}

impl Deletion {
    pub(crate) fn new(replica: &ReplicaStore, failures: u64) -> Deletion {
        Deletion {
            stage: Stage::CompletingHints(PagedScan::of(replica, Space::Hint)),
            failures,
            last_token: 0,
            not_before_ms: 0,
        }
    }

    /// Records the token of the last action's write.
    pub(crate) fn submitted(&mut self, token: u64) {
        self.last_token = token;
    }

    /// Takes the next step. After an error, the deletion starts over.
    pub(crate) fn run(
        &mut self,
        cx: &Cx<'_>,
        contents: Contents<'_>,
        writes: WriteProgress,
    ) -> Result<DeletionAction, Error> {
        if cx.now_ms < self.not_before_ms {
            return Ok(DeletionAction::Wait);
        }
        let action = match writes.failures == self.failures {
            true => self.advance(cx, contents, writes),
            false => Ok(DeletionAction::Wait),
        };
        if action.is_err() || writes.failures != self.failures {
            *self = Deletion::new(contents.holding, writes.failures);
            self.not_before_ms = cx.now_ms + RETRY_DELAY_MS;
        }
        action
    }

    fn advance(
        &mut self,
        cx: &Cx<'_>,
        contents: Contents<'_>,
        writes: WriteProgress,
    ) -> Result<DeletionAction, Error> {
        let replica = contents.holding;
        let has_landed = writes.oldest_token.is_none_or(|it| it > self.last_token);
        match &mut self.stage {
            Stage::CompletingHints(_) if replica.is_known_empty() => Ok(DeletionAction::Finish),
            Stage::CompletingHints(scan) if scan.is_done() || !replica.may_have_hints() => {
                self.stage = Stage::Syncing;
                cx.slices.request(Activity::Deletion);
                Ok(DeletionAction::SyncPhase)
            }
            Stage::CompletingHints(scan) => {
                let page = scan.next_page(cx, Activity::Deletion, replica, Hint::named_key)?;
                let writes = contents.hints_with_entries(cx.store, page.unwrap_or_default())?;
                Ok(DeletionAction::Write(writes))
            }
            Stage::Syncing if has_landed => {
                self.stage = Stage::Deleting(PagedScan::of(replica, Space::Data));
                self.advance(cx, contents, writes)
            }
            Stage::Deleting(scan) => {
                let page = scan.next_page(cx, Activity::Deletion, replica, |_, _| None)?;
                if scan.is_done() {
                    self.stage = Stage::Landing;
                }
                let deletes = page.into_iter().flatten().map(|(key, stored)| {
                    replica.replacing_stored(Write::delete(key), &stored, contents.vnode)
                });
                Ok(DeletionAction::Write(deletes.collect()))
            }
            Stage::Landing if has_landed => Ok(DeletionAction::Finish),
            Stage::Syncing | Stage::Landing => Ok(DeletionAction::Wait),
        }
    }
}
