//! Drives the store's [`History`]: writes and announces its checkpoints, and acts on a rollback.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_messages::message::history::HistoryReport;
use rkv_messages::message::{Answer, Command, Message, RequestId, Role};
use rkv_ring::NodeName;
use rkv_storage::{Batch, Error, Job, StoreKey};

use super::mailbox::Outbox;
use super::opening::Opening;
use super::{BootKind, Host};
use crate::actor::{Event, Request};
use crate::fault::Fault;
use crate::history::{History, Stage};
use crate::reply::ReplyTo;
use crate::view::View;

/// The number of peers that get each checkpoint at once. The others get it with their next probe.
const PROMPT_WITNESSES: usize = 2;

const MERGED_NOTE: &str = "this node started on a copy of its data directory that was older than \
    half of `delete.grace_s`, and had to keep it; keys of quorum keyspaces that were deleted since \
    may have returned";

fn record_key() -> Bytes {
    StoreKey::meta(b"history")
}

/// The [`History`], and the flags that the request path reads without its lock.
pub(super) struct RollbackWatch {
    history: Mutex<History>,
    /// See [`History::is_quarantined`].
    is_quarantined: AtomicBool,
    /// See [`History::max_reap_cutoff_ms`].
    max_reap_cutoff_ms: AtomicU64,
    /// Whether a replica was written since the last checkpoint.
    has_writes: AtomicBool,
    may_have_revived_keys: AtomicBool,
    /// Locked while the rebuilds are being requested, so that they do not appear complete.
    checkpointing: Mutex<()>,
}

impl RollbackWatch {
    /// Reads the record. Without a readable one, any checkpoint that a peer reports causes a
    /// rebuild.
    pub(super) fn open(opening: &Opening<'_>) -> Result<RollbackWatch, Error> {
        let stored = match opening.store.get(&record_key()) {
            Err(Error::Corrupt(_)) => None,
            stored => stored?,
        };
        let record = stored.and_then(|bytes| rkv_ring::msgpack::from_slice(&bytes).ok());
        let is_lossy = opening.boot_kind != BootKind::Intact;
        let history = History::open(
            record.unwrap_or_default(),
            opening.settings,
            is_lossy,
            opening.wall_ms,
        );
        Ok(RollbackWatch {
            is_quarantined: history.is_quarantined().into(),
            max_reap_cutoff_ms: history.max_reap_cutoff_ms().into(),
            history: Mutex::new(history),
            has_writes: AtomicBool::new(false),
            may_have_revived_keys: AtomicBool::new(false),
            checkpointing: Mutex::new(()),
        })
    }

    fn update<T>(&self, change: impl FnOnce(&mut History) -> T) -> T {
        let mut history = self.history.lock();
        let result = change(&mut history);
        self.is_quarantined
            .store(history.is_quarantined(), Ordering::Relaxed);
        self.max_reap_cutoff_ms
            .store(history.max_reap_cutoff_ms(), Ordering::Relaxed);
        result
    }

    pub(super) fn max_reap_cutoff_ms(&self) -> u64 {
        self.max_reap_cutoff_ms.load(Ordering::Relaxed)
    }
}

impl Host {
    /// Returns whether the replicas withhold their entries, which may have been deleted long ago.
    #[doc(hidden)]
    pub fn is_quarantined(&self) -> bool {
        self.rollback.is_quarantined.load(Ordering::Relaxed)
    }

    /// Returns whether the store is an older copy that would resurrect deleted keys. The node must
    /// restart with an empty one, or call [`Host::keep_obsolete_store`].
    #[doc(hidden)]
    pub fn is_store_obsolete(&self) -> bool {
        self.rollback.history.lock().stage() == Stage::Obsolete
    }

    /// Returns whether the store is obsolete by the reports of all peers.
    #[doc(hidden)]
    pub fn is_store_obsolete_for_all(&self) -> bool {
        let view = self.view();
        self.rollback.history.lock().is_obsolete_for_all(&view)
    }

    /// Returns whether the replicas are quarantined, or not yet rebuilt after a rollback.
    #[doc(hidden)]
    pub fn is_store_outdated(&self) -> bool {
        self.rollback.history.lock().is_outdated()
    }

    /// Merges an obsolete store with the other nodes' data.
    #[doc(hidden)]
    pub fn keep_obsolete_store(&self) {
        self.rollback.update(|it| it.accept(self.wall_ms()));
    }

    /// Returns the report to include in a [`Message::HintsAre`] for `peer`.
    #[doc(hidden)]
    pub fn history_report(&self, peer: &NodeName) -> HistoryReport {
        self.rollback.history.lock().report(peer)
    }

    /// Handles the history report in a [`Message::HintsAre`] from the peer `from`, and ends the
    /// survey of the peers if this was the last report that it awaited.
    ///
    /// The report has the peer's latest checkpoint, and the last checkpoint that this node
    /// announced to the peer. If the store lacks the latter, it was rolled back and may lack
    /// acknowledged writes. The first such report starts a rebuild of the replicas from the other
    /// nodes, unless they were already opened for one.
    ///
    /// A non-member is ignored. `None`, as from an older release, counts as a report without
    /// checkpoints, so that the survey does not wait for that peer.
    ///
    /// **Invariant:** the rollback does not count as repaired before its rebuilds have been
    /// requested. The node would otherwise announce a new checkpoint, which replaces the peers'
    /// evidence of the rollback.
    #[doc(hidden)]
    pub fn receive_history(&self, from: &NodeName, report: Option<HistoryReport>) {
        let (view, now_ms) = (self.view(), self.env.now_ms());
        if !view.ring().members.contains_key(from) {
            return;
        }
        let report = report.filter(|_| self.fault() != Fault::DeadIdentityReused);
        // Until the replicas have the event below, none is rebuilding. The lock keeps
        // `watch_history` from concluding that the rebuilds are complete.
        let (checkpointing, mut outbox) = (self.rollback.checkpointing.lock(), Outbox::default());
        if self
            .rollback
            .update(|it| it.receive(now_ms, from, report.unwrap_or_default()))
        {
            self.events().warn(format!(
                "this node runs on an older copy of its store: {from} has seen later writes; \
                 rebuilding its replicas from the other nodes"
            ));
            for mailbox in self.repairable(None) {
                self.deliver(mailbox, Event::Damaged, &mut outbox);
            }
        }
        drop(checkpointing);
        self.dispatch(outbox);
        self.rollback
            .update(|it| it.review(now_ms, self.wall_ms(), &view));
    }

    /// Returns the reply of a quarantined replica to a request that could reveal its entries.
    pub(super) fn quarantine_reply(&self, view: &View, request: &Request) -> Option<Answer> {
        // A node without peers serves its own clients, as it could not be verified otherwise.
        let is_local = matches!(request.to, ReplyTo::Local(_));
        // A write to an obsolete store would be set aside with it.
        let is_obsolete = self.is_store_obsolete();
        match request.command {
            _ if is_local && !is_obsolete && view.peers().all(|peer| view.is_down(peer)) => None,
            Command::Put { .. } | Command::Repair { .. } | Command::Hint { .. } if !is_obsolete => {
                None
            }
            Command::Get { .. } if request.role == Role::Owner => Some(Answer::CatchingUp),
            _ => Some(Answer::Busy),
        }
    }

    /// Records that the cluster prepares to reap tombstones.
    pub(super) fn record_reaping(&self) {
        self.rollback.history.lock().record_reaping(self.wall_ms());
    }

    /// Returns what reaping waits for, if a member's absence retains tombstones that are old enough.
    pub(super) fn absence_waits_for(&self) -> Option<String> {
        let cutoff_ms = self.wall_ms().saturating_sub(self.settings.delete_grace_ms);
        let is_waiting = self.rollback.max_reap_cutoff_ms() < cutoff_ms;
        is_waiting.then(|| "the delete grace period after a member's long absence".to_owned())
    }

    /// Records that a replica is about to be written.
    pub(super) fn record_write(&self) {
        if !self.rollback.has_writes.load(Ordering::Relaxed) {
            self.rollback.has_writes.store(true, Ordering::Relaxed);
            self.save_history();
        }
    }

    pub(super) fn watch_history(&self) {
        let (now_ms, wall_ms) = (self.env.now_ms(), self.wall_ms());
        let awaits_rebuild = self.rollback.update(|history| {
            let view = self.view.load();
            history.review(now_ms, wall_ms, &view);
            history.review_absence(wall_ms, &view);
            history.awaits_rebuild()
        });
        let is_rebuilt =
            awaits_rebuild && !self.rollback.checkpointing.is_locked() && self.rebuilding() == 0;
        if is_rebuilt && self.rollback.update(|it| it.rebuilt(wall_ms)) {
            self.events().warn(MERGED_NOTE.to_owned());
            self.status.add_warning(MERGED_NOTE.to_owned());
            (self.rollback.may_have_revived_keys).store(true, Ordering::Relaxed);
        }
        self.save_history();
    }

    /// Returns whether this boot has merged a store that may have had deleted keys.
    #[doc(hidden)]
    pub fn may_have_revived_keys(&self) -> bool {
        self.rollback.may_have_revived_keys.load(Ordering::Relaxed)
    }

    /// Stores the record if it is due. Most checkpoints need no sync of their own: they are as
    /// durable as acknowledged writes, and a node that may have lost those rebuilds its replicas
    /// anyway.
    fn save_history(&self) {
        if self.store.is_volatile() {
            return;
        }
        let clocks = (self.env.now_ms(), self.wall_ms());
        let has_writes = self.rollback.has_writes.load(Ordering::Relaxed);
        let save = (self.rollback.history.lock()).next_save(clocks, has_writes, &self.view.load());
        let Some((record, has_checkpoint)) = save else {
            return;
        };
        if has_checkpoint {
            self.rollback.has_writes.store(false, Ordering::Relaxed);
        }
        let bytes = rmp_serde::to_vec_named(&record).expect("a record is encodable as MessagePack");
        let mut batch = Batch::default();
        batch.put(record_key(), bytes.into());
        batch.without_values = true;
        let host = self.this.clone();
        let done = Box::new(move |result: Result<(), Error>| {
            if let Some(host) = host.upgrade()
                && host.rollback.update(|it| it.saved(result.is_ok()))
            {
                host.announce_checkpoint();
            }
        });
        let sync = self.rollback.history.lock().needs_sync();
        self.store.submit(Job { batch, sync, done });
    }

    /// Sends the latest checkpoint to the live peers that follow this node by name.
    fn announce_checkpoint(&self) {
        let view = self.view();
        let later = view.peers_up().filter(|peer| *peer > view.me());
        let earlier = view.peers_up().filter(|peer| *peer < view.me());
        for peer in later.chain(earlier).take(PROMPT_WITNESSES) {
            let message = Message::HintsAre {
                id: RequestId(0),
                numbered: 0,
                counted: Vec::new(),
                history: Some(self.history_report(peer)),
            };
            self.env.send(peer, message);
        }
    }
}
