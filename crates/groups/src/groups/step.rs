//! One replica's part of a concurrent round, and the executors that run such steps.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

use rkv_messages::groups::Hello;
use rkv_raft::Fault;
use rkv_ring::NodeName;
use rkv_storage::{Batch, Error};
use xxhash_rust::xxh3::xxh3_64;

use crate::coordinator::Coordinator;
use crate::event::View;
use crate::outbox::Outbox;
use crate::replica::Replica;
use crate::replica::context::{NodeActivity, NodeSettings, ReplicaContext, SharedStorage};
use crate::replica::mail::Mail;

/// Runs the steps of concurrent rounds; see [`Groups::settle_with`](crate::Groups::settle_with).
pub trait Executor {
    /// Returns how many threads should help with commands and entries of about this size. With 0,
    /// the replicas are settled one after another.
    fn helpers_for(&self, bytes: usize) -> usize;

    /// Advances all steps to their end, in any interleaving. Returns them in the same order.
    fn run(&mut self, steps: Vec<ReplicaStep>, helpers: usize) -> Vec<ReplicaStep>;
}

/// The node-wide state during a round. Only `storage` and `activity` change.
pub(super) struct RoundContext {
    pub(super) now: u64,
    pub(super) storage: SharedStorage,
    pub(super) activity: Arc<NodeActivity>,
    pub(super) settings: NodeSettings,
    pub(super) view: Option<Arc<View>>,
    pub(super) hellos: BTreeMap<NodeName, Hello>,
    /// Behind a lock because it is not `Sync`.
    pub(super) coordinator: Mutex<Coordinator>,
    pub(super) fault: Fault,
}

/// A replica with its mail and its own outbox, which any thread can settle.
pub struct ReplicaStep {
    pub(super) replica: Box<Replica>,
    pub(super) mail: VecDeque<Mail>,
    pub(super) out: Outbox,
    pub(super) context: Arc<RoundContext>,
    /// See [`ReplicaContext::change_bytes`].
    pub(super) change_bytes: u64,
    /// The number of batches that [`ReplicaStep::write`] may still apply.
    pub(super) writes_left: usize,
    pub(super) is_settled: bool,
}

impl ReplicaStep {
    /// Handles the next event, or settles the replica after the last. Returns `false` at the end.
    pub(crate) fn advance(&mut self) -> bool {
        if self.is_settled {
            return false;
        }
        let (replica, context) = (&mut *self.replica, &*self.context);
        let env = &mut ReplicaContext {
            now: context.now,
            writer: replica.writer,
            out: &mut self.out,
            storage: &context.storage,
            activity: &context.activity,
            settings: &context.settings,
            view: context.view.as_deref(),
            change_bytes: self.change_bytes,
            hellos: &context.hellos,
            coordinator: &context.coordinator,
            guard: replica.state().guard.clone(),
            fault: context.fault,
        };
        self.is_settled = self.mail.is_empty();
        match self.mail.pop_front() {
            Some(mail) => replica.receive_mail(mail, env),
            None => replica.settle(env),
        }
        true
    }

    /// Passes the replica's batch to `apply` instead of emitting it as an effect. Returns whether it
    /// did; the step must then be advanced again.
    ///
    /// The store must have completed the effects of all earlier calls of `settle`.
    pub(crate) fn write(&mut self, apply: impl FnOnce(&Batch) -> Result<(), Error>) -> bool {
        if self.writes_left > 0
            && let Some((by, batch)) = self.out.take_write()
        {
            self.mail.push_back(Mail::Written(by, apply(&batch)));
            (self.writes_left, self.is_settled) = (self.writes_left - 1, false);
            return true;
        }
        false
    }
}

type ApplyBatch<'a> = &'a mut dyn FnMut(&Batch) -> Result<(), Error>;

/// The simulators' executor: interleaves the steps of every round pseudo-randomly on one thread.
pub struct Interleaver<'a> {
    /// Determines the interleaving.
    pub seed: u64,
    /// Applies batches within the steps, as the driver does with an in-memory store. Set it only
    /// while no write is in flight.
    pub apply: Option<ApplyBatch<'a>>,
}

impl Executor for Interleaver<'_> {
    fn helpers_for(&self, _: usize) -> usize {
        1
    }

    fn run(&mut self, mut steps: Vec<ReplicaStep>, _: usize) -> Vec<ReplicaStep> {
        let mut running = Vec::from_iter(&mut steps);
        while !running.is_empty() {
            self.seed = xxh3_64(&self.seed.to_le_bytes());
            let at = (self.seed % running.len() as u64) as usize;
            let step = &mut *running[at];
            if !(step.advance() || self.apply.as_mut().is_some_and(|apply| step.write(apply))) {
                running.swap_remove(at);
            }
        }
        steps
    }
}
