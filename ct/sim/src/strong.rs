//! Drives the Raft groups of one simulated node, passing them the clock and the cluster view as the
//! server does.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rkv_groups::{Event, Groups, Identity, View};
use rkv_kv::NodeCore;
use rkv_messages::clock::ClockReading;
use rkv_raft::{Fault, Options};
use rkv_storage::{Error, Store};
use rkv_types::Limits;

/// The Raft groups of one boot.
pub struct Strong {
    /// The state machine.
    pub groups: Groups,
    /// The time of the next timer event that the world has scheduled.
    pub due_ms: u64,
    /// Whether the node hosts a replica that its group has not removed, or may still receive one.
    holds: Arc<AtomicBool>,
    /// The view that was last passed to the groups.
    seen: Option<Arc<rkv_vnode::View>>,
    /// The clock reading that was last passed to them.
    clock: Option<ClockReading>,
}

impl Strong {
    /// Opens the groups in `store`. Fails if their state cannot be read.
    pub fn open(
        identity: &Identity,
        store: Arc<dyn Store>,
        options: Options,
        now_ms: u64,
        holds: &Arc<AtomicBool>,
    ) -> Result<Strong, Error> {
        // Half of the nodes archive no entries, so that they send snapshots as often as possible.
        let archive_bytes = identity
            .seed
            .is_multiple_of(2)
            .then_some(options.keep_bytes);
        let mut groups = Groups::open(identity, store, options, Limits::default(), now_ms)?;
        if let Some(bytes) = archive_bytes {
            groups.archive_logs(bytes);
        }
        let strong = Strong {
            groups,
            due_ms: u64::MAX,
            holds: holds.clone(),
            seen: None,
            clock: None,
        };
        strong.tell(false);
        Ok(strong)
    }

    /// Passes the clock and the view to the groups when due or changed. Returns whether it passed
    /// either.
    pub fn look(&mut self, engine: &NodeCore, now_ms: u64) -> bool {
        let mut has_changed = false;
        let reading = engine.clock().majority_time();
        if self.clock.is_none_or(|last| reading.supersedes(&last)) {
            self.clock = Some(reading);
            self.groups.take(now_ms, Event::ClockReading(reading));
            let silent = engine.peers().silent();
            if !silent.is_empty() {
                self.groups.take(now_ms, Event::SilentPeers(silent));
            }
            has_changed = true;
        }
        let view = engine.view();
        if self
            .seen
            .as_ref()
            .is_none_or(|seen| !Arc::ptr_eq(seen, &view))
        {
            self.groups.take(now_ms, Event::View(groups_view(&view)));
            self.seen = Some(view);
            has_changed = true;
        }
        has_changed
    }

    /// Publishes whether the groups keep the node from leaving. They do not if `is_lost` is set,
    /// because a lost group will never remove a replica.
    pub fn tell(&self, is_lost: bool) {
        let holds = !is_lost && !self.groups.may_go();
        self.holds.store(holds, Ordering::Relaxed);
    }
}

/// Returns the Raft groups' view of the cluster. Simulated nodes run no user-defined state
/// machines.
pub(crate) fn groups_view(view: &rkv_vnode::View) -> View {
    View::from_ring(view.ring(), view.me(), |node| view.known(node), |_, _| true)
}

/// Returns the fault that a run builds into its Raft groups.
pub(crate) fn fault_of(options: &crate::Options) -> Fault {
    match options.group_fault {
        Fault::None => fault(options.fault),
        fault => fault,
    }
}

/// Returns the Raft equivalent of an injected fault, or `Fault::None` if it has none.
pub fn fault(fault: rkv_vnode::Fault) -> Fault {
    match fault {
        rkv_vnode::Fault::VoteNotSynced => Fault::VoteNotSynced,
        rkv_vnode::Fault::EntryNotSynced => Fault::EntryNotSynced,
        rkv_vnode::Fault::NoStones => Fault::NoStones,
        rkv_vnode::Fault::NumberReused => Fault::NumberReused,
        rkv_vnode::Fault::SessionForgotten => Fault::SessionForgotten,
        rkv_vnode::Fault::OutputsBeforeCommit => Fault::OutputsBeforeCommit,
        rkv_vnode::Fault::ExecutorSurvivesReset => Fault::ExecutorSurvivesReset,
        _ => Fault::None,
    }
}
