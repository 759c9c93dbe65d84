//! Runs the jobs of handlers. The actor is locked only for each read and for the commit.

use std::cell::RefCell;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::MutexGuard;
use rkv_messages::coverage::{EntryPage, PageRange};
use rkv_messages::handler::HandlerError;
use rkv_messages::message::VnodeId;
use rkv_storage::Error;
use rkv_storage::fetch::Read;

use super::Host;
use super::mailbox::{Mailbox, Outbox};
use crate::actor::{Actor, Event};
use crate::fault::Fault;
use crate::service::job::{FinishedJob, Job, JobId};
use crate::service::partition_reader::{PartitionReader, first_read};
use crate::service::transaction::EntrySource;
use crate::service::work::{Completion, Work};

enum Stage {
    Run(Box<Job>),
    Commit(Box<FinishedJob>),
}

/// The jobs of one handler, until none is ready. See [`World::spawn`](crate::World::spawn).
pub struct Task {
    /// Weak, so that a blocked handler does not keep the store open.
    host: Weak<Host>,
    id: JobId,
    stage: Stage,
}

impl Task {
    pub(super) fn new(host: &Host, job: Box<Job>) -> Task {
        Task {
            host: host.this.clone(),
            id: job.id,
            stage: Stage::Run(job),
        }
    }

    /// Returns the replica whose handler this task runs.
    pub fn vnode_id(&self) -> VnodeId {
        self.id.vnode_id
    }

    /// Runs all steps. May block.
    pub fn run(self) {
        let mut next = Some(self);
        while let Some(task) = next {
            next = task.step();
        }
    }

    /// Runs a job or commits its result, and returns the next step if there is one. May block.
    pub fn step(self) -> Option<Task> {
        let host = self.host.upgrade()?;
        match self.stage {
            Stage::Run(job) => Some(Task {
                stage: Stage::Commit(Box::new(run_job(host, *job)?)),
                ..self
            }),
            Stage::Commit(finished) => host.commit_job(finished),
        }
    }
}

impl std::fmt::Debug for Task {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Task").field(&self.id.vnode_id).finish()
    }
}

fn run_job(host: Arc<Host>, job: Job) -> Option<FinishedJob> {
    let counters = host.counters.service(job.id.vnode_id.service)?.clone();
    let source = JobSource {
        host: host.this.clone(),
        id: job.id,
        is_fallback: job.invocation.is_fallback,
        since_ms: job.invocation.now_ms,
        injected_lock: None,
    };
    let resources = match host.fault() {
        Fault::AbortsNotRecorded => Arc::default(),
        _ => host.service_resources.clone(),
    };
    if host.fault() == Fault::HandlerUnderLock {
        let injected_lock = Some(RefCell::new(host.mailbox_of(job.id)?.actor.lock()));
        return Some(job.run(
            &JobSource {
                injected_lock,
                ..source
            },
            &counters,
            &resources.aborts,
        ));
    }
    drop(host);
    Some(job.run(&source, &counters, &resources.aborts))
}

/// The entries as a job reads them.
struct JobSource<'a> {
    host: Weak<Host>,
    id: JobId,
    is_fallback: bool,
    /// The monotonic time at which the job was created.
    since_ms: u64,
    injected_lock: Option<RefCell<MutexGuard<'a, Actor>>>,
}

fn aborted() -> HandlerError {
    HandlerError::Busy("the command was interrupted by a change of its partition".to_owned())
}

impl JobSource<'_> {
    fn read<T>(
        &self,
        key: Option<&Bytes>,
        to_fetch: impl FnOnce() -> Read,
        read: impl FnOnce(PartitionReader<'_>) -> Result<T, Error>,
    ) -> Result<T, HandlerError> {
        let host = self.host.upgrade().ok_or_else(aborted)?;
        let mailbox = host.mailbox_of(self.id).ok_or_else(aborted)?;
        if let Some(fetcher) = host.store.fetcher()
            && !self.is_fallback
            && key.is_none_or(|key| !fetcher.is_cached(key))
        {
            // A handler's thread may wait for the disk, but not while it holds the actor.
            fetcher.fetch_now(&to_fetch());
        }
        let read_from = |actor: &mut Actor| {
            let reader = actor.job_reader(self.id, key, &*host.store, self.is_fallback);
            reader.map(read)
        };
        let result = match &self.injected_lock {
            Some(actor) => read_from(&mut actor.borrow_mut()),
            None => read_from(&mut mailbox.actor.lock()),
        };
        host.serve_queued(mailbox);
        result
            .ok_or_else(aborted)?
            .map_err(|error| HandlerError::Storage(error.to_string()))
    }
}

impl EntrySource for JobSource<'_> {
    fn get(&self, key: &Bytes) -> Result<Option<Bytes>, HandlerError> {
        self.read(
            Some(key),
            || Read::Key(key.clone()),
            |reader| reader.get(key),
        )
    }

    fn page(&self, range: &PageRange) -> Result<EntryPage, HandlerError> {
        let VnodeId { service, partition } = self.id.vnode_id;
        let to_fetch = || first_read(service, self.id.partitions.slots(partition), true, range);
        self.read(None, to_fetch, |reader| reader.page(range))
    }

    fn elapsed_ms(&self) -> u64 {
        let host = self
            .host
            .upgrade()
            .filter(|host| host.fault() != Fault::TimerFromJobStart);
        host.map_or(0, |host| host.env.now_ms().saturating_sub(self.since_ms))
    }

    fn check_message(&self, service: &str, command: &[u8]) -> Result<(), HandlerError> {
        let host = self.host.upgrade().ok_or_else(aborted)?;
        host.check_message(service, command)
    }
}

impl Host {
    fn mailbox_of(&self, id: JobId) -> Option<&Mailbox> {
        let mailboxes = self.running(id.vnode_id.service)?.mailboxes(id.partitions);
        mailboxes.get(id.vnode_id.partition.index())
    }

    /// Passes a job's result to its actor. Returns the next job, which thus needs no other thread.
    fn commit_job(&self, finished: Box<FinishedJob>) -> Option<Task> {
        let mailbox = self.mailbox_of(finished.id)?;
        let actor = mailbox.actor.lock();
        // Two resizes may have put another actor in its place.
        if !actor.execution().is_running(finished.id) {
            drop(actor);
            self.serve_queued(mailbox);
            return None;
        }
        let mut event = Some(Event::Completed(Completion::Job(finished)));
        let mut outbox = Outbox::default();
        self.serve(mailbox, actor, &mut event, None, &mut outbox);
        self.drain_mailbox(mailbox, &mut outbox);
        let is_job = |(_, work): &mut (VnodeId, Work)| matches!(work, Work::Job(_));
        let next = outbox.work.extract_if(.., is_job).next();
        self.dispatch(outbox);
        match next? {
            (_, Work::Job(job)) => Some(Task::new(self, job)),
            _ => None,
        }
    }

    /// Returns whether a thread holds a replica's lock, for the simulator.
    #[doc(hidden)]
    pub fn is_locked(&self, vnode_id: VnodeId) -> bool {
        self.mailbox(vnode_id)
            .is_some_and(|mailbox| mailbox.actor.is_locked())
    }
}
