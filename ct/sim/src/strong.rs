//! The strong keyspaces of one simulated node, as the program carries them: what they are told of the node around them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rkv_groups::{Event, Groups, Identity, View};
use rkv_kv::Engine;
use rkv_raft::{Fault, Options};
use rkv_storage::{Error, Store};
use rkv_types::Limits;

/// How often the groups are told the time of the wall clock.
const CLOCK_MS: u64 = 1_000;

/// One start of them.
pub struct Strong {
    /// The machine.
    pub groups: Groups,
    /// When it is to be looked after, as the world has noted it.
    pub due_ms: u64,
    /// Whether a replica lies here that its group has not let go, or may come yet.
    holds: Arc<AtomicBool>,
    /// The view that the groups know.
    seen: Option<Arc<rkv_vnode::View>>,
    told_at_ms: Option<u64>,
}

impl Strong {
    /// Opens what the store holds.
    pub fn open(
        identity: &Identity,
        store: Arc<dyn Store>,
        options: Options,
        now_ms: u64,
        holds: &Arc<AtomicBool>,
    ) -> Result<Strong, Error> {
        let groups = Groups::open(identity, store, options, Limits::default(), now_ms)?;
        let strong = Strong {
            groups,
            due_ms: u64::MAX,
            holds: holds.clone(),
            seen: None,
            told_at_ms: None,
        };
        strong.tell(false);
        Ok(strong)
    }

    /// Tells the groups what has changed; whether anything has.
    pub fn look(&mut self, engine: &Engine, now_ms: u64) -> bool {
        let mut has_changed = false;
        if self.told_at_ms.is_none_or(|at| now_ms >= at + CLOCK_MS) {
            // What it shows at first is believed: there is nothing better to begin with.
            let is_trusted = self.told_at_ms.is_none() || engine.drift().1;
            self.told_at_ms = Some(now_ms);
            let unix_ms = is_trusted.then(|| engine.wall_ms());
            self.groups.take(now_ms, Event::Clock(unix_ms));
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

    /// What the node around them may ask at any time. `is_lost`: no group will ever let a replica go any more.
    pub fn tell(&self, is_lost: bool) {
        let holds = !is_lost && !self.groups.may_go();
        self.holds.store(holds, Ordering::Relaxed);
    }
}

/// Returns the Raft groups' view of the cluster. Simulated nodes run no user-defined state machines.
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

/// The raft machine's part of a fault built in on purpose.
pub fn fault(fault: rkv_vnode::Fault) -> Fault {
    match fault {
        rkv_vnode::Fault::VoteNotSynced => Fault::VoteNotSynced,
        rkv_vnode::Fault::EntryNotSynced => Fault::EntryNotSynced,
        rkv_vnode::Fault::ReadWithoutBarrier => Fault::ReadWithoutBarrier,
        rkv_vnode::Fault::NoStones => Fault::NoStones,
        rkv_vnode::Fault::NumberReused => Fault::NumberReused,
        rkv_vnode::Fault::SessionForgotten => Fault::SessionForgotten,
        _ => Fault::None,
    }
}
