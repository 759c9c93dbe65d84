//! Executes the commands of a user-defined service on one owner, which replicates their writes.
//!
//! ```text
//! call --> election --> confirmation --> settlement --> handler --> replications
//!                                                          |             |
//!                                                          +--> output_gate --> reply
//! ```
//!
//! **Invariants**, for calls with a majority quorum:
//!
//! - Unless owners wrongly consider each other down, one of them at most executes commands.
//! - No reply, message or future leaves before a majority has every write that its command could
//!   see.
//!
//! The actor sequences these components, none of which can reach it:
//!
//! - `owners`, `call`: the other owners, and a command with its result.
//! - `election`: chooses the *executor*, the owner that runs the commands.
//! - `confirmation`: holds commands until this replica has the writes of other owners.
//! - `settlement`: ensures that a majority has the entries that this replica did not write itself.
//! - `runner`, `job`: run a handler outside the actor's lock.
//! - `replications`: sends each command's batch to the other owners.
//! - `output_gate`: holds a command's output until the batches before it are on a majority.

pub(crate) mod call;
pub(crate) mod confirmation;
pub(crate) mod election;
pub(crate) mod job;
pub(crate) mod output_gate;
pub(crate) mod owners;
pub(crate) mod replications;
pub(crate) mod runner;
pub(crate) mod settlement;

use bytes::Bytes;
use rkv_messages::handler::{BoxFuture, HandlerError};
use rkv_ring::NodeName;

use crate::repair::anti_entropy::Exchange;
use crate::replica_store::Write;
use crate::reply::ReplyTo;
use crate::service::scheduled::Delivery;
use crate::writer::MergeListener;

use call::Output;
use confirmation::Confirmation;
use election::Election;
use job::{FinishedJob, Job};
use output_gate::OutputGate;
use replications::Replications;
use runner::Runner;
use settlement::Settlement;

/// Work that the host starts once it holds no lock.
pub enum Work {
    /// Run a handler, then deliver [`Completion::Job`].
    Job(Box<Job>),
    /// Run a future.
    Future(BoxFuture),
    /// Run a future until the call's deadline, and reply with its result.
    DeferredReply {
        to: ReplyTo,
        future: BoxFuture<Result<Bytes, HandlerError>>,
        until_ms: u64,
    },
    /// Send a message, then deliver [`Completion::Delivery`].
    Delivery(Delivery),
}

/// The result of [`Work`].
pub enum Completion {
    /// A handler has returned.
    Job(Box<FinishedJob>),
    /// The delivery of the message under this store key has ended.
    Delivery(Bytes, Result<(), String>),
}

/// The components of one replica. They stay idle for the key-value service.
#[derive(Default)]
pub(crate) struct Execution {
    pub(crate) election: Election,
    pub(crate) confirmation: Confirmation,
    pub(crate) settlement: Settlement,
    /// `None` for a vnode that runs inline.
    pub(crate) runner: Option<Runner>,
    pub(crate) replications: Replications,
    pub(crate) gate: OutputGate<Output>,
    /// The store keys of the messages that were delivered, and have yet to be deleted.
    pub(crate) delivered: Vec<Bytes>,
    /// Whether an event may have enabled a component to make progress.
    pub(crate) needs_step: bool,
    /// Whether time has passed or the view has changed since the batches were last reviewed.
    pub(crate) is_tick_due: bool,
    /// Whether a component waits for a time within about a second.
    pub(crate) needs_ticks: bool,
}

impl Execution {
    /// Returns whether every batch of this executor has reached a majority or has failed.
    pub(crate) fn is_drained(&self) -> bool {
        self.gate.is_open() && !self.replications.awaits_majority()
    }

    /// Leaves the next step to a tick if the replica only stores another executor's batches.
    pub(crate) fn postpone_idle_step(&mut self) {
        let is_idle = |runner: &Runner| runner.queued() == 0 && runner.busy_since_ms().is_none();
        if self.election.is_idle()
            && !self.confirmation.is_in_progress()
            && self.replications.is_empty()
            && self.gate.is_empty()
            && self.runner.as_ref().is_none_or(is_idle)
        {
            (self.needs_step, self.needs_ticks) = (false, true);
        }
    }

    /// Records that any entry may have changed, or may be missing from a majority.
    pub(crate) fn invalidate(&mut self) {
        self.settlement.unsettle(None);
        if let Some(runner) = &mut self.runner {
            runner.invalidate();
        }
    }

    /// Records that the store has rejected or lost a write.
    pub(crate) fn store_failed(&mut self, now_ms: u64) {
        self.election.step_aside(now_ms);
        self.invalidate();
    }

    /// Returns the exchanges for which commands wait.
    pub(crate) fn exchanges_mut(&mut self) -> impl Iterator<Item = &mut Exchange> {
        let confirming = self.confirmation.exchange_mut().into_iter();
        confirming.chain(self.settlement.exchange_mut())
    }
}

impl MergeListener for Execution {
    fn merged(&mut self, writes: &[Write], exchange_peer: Option<&NodeName>) {
        self.settlement.unsettle(exchange_peer);
        if let Some(runner) = &mut self.runner {
            runner.entries_changed(writes);
        }
    }
}
