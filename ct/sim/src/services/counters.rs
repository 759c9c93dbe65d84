//! A `Handler` of counters that uses a cache, timers, messages and futures.
//!
//! It checks two invariants itself. 54: commands run only on an active handler, and its cache
//! equals its entries. 55: no callback runs under the actor's lock.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use rkv_kv::NodeCore;
use rkv_messages::message::{ServiceId, VnodeId};
use rkv_ring::{NodeName, Partition};
use rkv_vnode::{Entries, Handler, HandlerError, HandlerService, MemoryAbortFile, Service};

use super::journal::{
    Access, Execution, ExecutionId, Observation, Operation, ServiceCommand, SharedJournal,
};

pub(crate) const ID: ServiceId = ServiceId(8);
const NAME: &str = "counters";
/// The name of the timer that calls replace and cancel. All other names are used once.
pub(crate) const SHARED_TIMER: &str = "shared";
const SCAN_PAGE_ENTRIES: usize = 64;

/// The node of a handler, which is set once it has started.
pub(crate) type NodeHandle = Arc<OnceLock<Weak<NodeCore>>>;
type Cache = BTreeMap<Bytes, ExecutionId>;

/// Returns the service for one boot of a node.
pub(crate) fn service(
    journal: SharedJournal,
    node: NodeHandle,
    abort_file: MemoryAbortFile,
) -> Arc<dyn Service> {
    Arc::new(HandlerService::new(ID, NAME, move |partition| Counters {
        journal: journal.clone(),
        node: node.clone(),
        abort_file: abort_file.clone(),
        partition,
        cache: None,
    }))
}

struct Counters {
    journal: SharedJournal,
    node: NodeHandle,
    abort_file: MemoryAbortFile,
    partition: Partition,
    /// All entries of the partition, while the handler is active.
    cache: Option<Cache>,
}

impl Counters {
    fn report(&self, violation: String) {
        self.journal
            .lock()
            .unchecked
            .push(Observation::Violation(violation));
    }

    fn check_unlocked(&self, callback: &str) {
        let vnode_id = VnodeId {
            service: ID,
            partition: self.partition,
        };
        let node_core = self.node.get().and_then(Weak::upgrade);
        if node_core.is_some_and(|node_core| node_core.host().is_locked(vnode_id)) {
            self.report(format!(
                "55 isolation: {callback} runs under the lock of {vnode_id:?}"
            ));
        }
    }

    fn check_cache(
        &self,
        entries: &Entries<'_, ExecutionId>,
        operation: &Operation,
    ) -> Result<(), HandlerError> {
        let key = entries.key();
        let problem = match &self.cache {
            None => "is not active",
            Some(_) if operation.is_sloppy() => return Ok(()),
            Some(cache) if cache.get(key).copied() != entries.get(key)? => "has a stale value",
            Some(cache) if *operation == Operation::Scan && *cache != load(entries)? => {
                "has a stale cache"
            }
            Some(_) => return Ok(()),
        };
        self.report(format!(
            "54 cache: the handler of {} at {} {problem}",
            key.escape_ascii(),
            entries.node()
        ));
        Ok(())
    }

    /// Returns a future that records its start, and completes when it is polled again.
    fn future_of(&self, id: ExecutionId) -> impl Future<Output = ()> + Send + use<> {
        let journal = self.journal.clone();
        async move {
            journal.lock().unchecked.push(Observation::Output(id));
            let mut polls = [Poll::Pending].into_iter();
            std::future::poll_fn(move |_| polls.next().unwrap_or(Poll::Ready(()))).await;
        }
    }

    /// Performs the writes of execution `id`, with its timer, message or future.
    fn write(
        &mut self,
        entries: &mut Entries<'_, ExecutionId>,
        command: ServiceCommand,
        id: ExecutionId,
    ) -> Result<String, HandlerError> {
        let ServiceCommand { call, operation } = command;
        let mut keys = vec![String::from_utf8_lossy(entries.key()).into_owned()];
        if matches!(
            operation,
            Operation::Fire { .. } | Operation::Receive { .. }
        ) {
            keys.push(call.unique_key(&keys[0]));
        }
        keys.iter().try_for_each(|key| entries.put(key, &id))?;
        let mut reply = Ok(id.to_reply());
        match operation {
            Operation::Schedule { name, after_ms } => {
                let operation = Operation::Fire { name: name.clone() };
                let delay = Duration::from_millis(after_ms);
                entries.schedule::<Self>(&name, delay, &ServiceCommand { call, operation })?;
            }
            Operation::ScheduleAbort { after_ms } => {
                let (delay, operation) = (Duration::from_millis(after_ms), Operation::Abort);
                entries.schedule::<Self>("abort", delay, &ServiceCommand { call, operation })?;
            }
            Operation::Cancel { name } => entries.cancel(&name)?,
            Operation::Send { to } => {
                let operation = Operation::Receive { sender: id };
                entries.send::<Self>(NAME, &to, &ServiceCommand { call, operation })?;
            }
            Operation::Spawn => entries.spawn(self.future_of(id))?,
            Operation::Defer => {
                let future = self.future_of(id);
                reply = entries.defer::<Self>(async move {
                    future.await;
                    Ok(id.to_reply())
                });
                if reply != Err(HandlerError::Deferred) {
                    return reply;
                }
            }
            _ => {}
        }
        // An error discards the writes, so the cache changes last.
        if let Some(cache) = &mut self.cache {
            cache.extend(keys.into_iter().map(|key| (key.into(), id)));
        }
        reply
    }
}

impl Handler for Counters {
    type Value = ExecutionId;
    type Command = ServiceCommand;
    type Reply = String;
    type Query = ();
    type Item = ();

    fn handle_command(
        &mut self,
        entries: &mut Entries<'_, ExecutionId>,
        command: ServiceCommand,
    ) -> Result<String, HandlerError> {
        self.check_unlocked("handle_command");
        if command.operation == Operation::Abort {
            let abort = Observation::Abort(entries.node().clone(), self.abort_file.content());
            self.journal.lock().unchecked.push(abort);
            return Err(HandlerError::Busy("the process has aborted".to_owned()));
        }
        self.check_cache(entries, &command.operation)?;
        if let Operation::Receive { sender } = command.operation {
            self.journal
                .lock()
                .unchecked
                .push(Observation::Output(sender));
        }
        let value = entries.get(entries.key())?;
        let writes = match command.operation {
            Operation::Create => value.is_none(),
            _ => !command.operation.is_read_only(),
        };
        let id = self.journal.lock().record(Execution {
            node: entries.node().clone(),
            key: String::from_utf8_lossy(entries.key()).into_owned(),
            command: command.clone(),
            access: if writes {
                Access::Replaced(value)
            } else {
                Access::Read(value)
            },
        });
        match command.operation {
            Operation::Reject => Err(id.to_reply().into()),
            _ if writes => self.write(entries, command, id),
            _ => Ok(id.to_reply()),
        }
    }

    fn activate(&mut self, entries: &Entries<'_, ExecutionId>) -> Result<(), HandlerError> {
        self.check_unlocked("activate");
        self.cache = Some(load(entries)?);
        Ok(())
    }

    fn deactivate(&mut self) {
        self.check_unlocked("deactivate");
        self.cache = None;
    }

    fn runs_on_fallbacks() -> bool {
        true
    }

    fn start(&mut self) {
        self.check_unlocked("start");
    }

    fn stop(&mut self) {
        self.check_unlocked("stop");
    }

    fn handoff_starting(&mut self, _: &NodeName) -> Result<(), HandlerError> {
        self.check_unlocked("handoff_starting");
        Ok(())
    }

    fn handoff_finished(&mut self, _: &NodeName) {
        self.check_unlocked("handoff_finished");
    }
}

/// Reads all entries of the partition.
fn load(entries: &Entries<'_, ExecutionId>) -> Result<Cache, HandlerError> {
    let mut cache = Cache::new();
    let mut cursor = None;
    loop {
        let page = entries.scan("", cursor, SCAN_PAGE_ENTRIES)?;
        cache.extend(page.entries);
        cursor = page.next;
        if cursor.is_none() {
            return Ok(cache);
        }
    }
}
