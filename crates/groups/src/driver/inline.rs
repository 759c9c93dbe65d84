//! Lets the thread that delivers a small event run the driver inline.
//!
//! That thread serves sockets or the store, which wait meanwhile. A small event can still cause a
//! long turn, for example by a read from a slow disk. All events then go to the driver thread for a
//! while.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use rkv_messages::groups::GroupMessage;
use rkv_raft::Message;

use super::Order;
use super::inbox::Inbox;
use super::scheduler::GUARD_SLOTS;
use crate::event::Event;

/// Maximum number of commands in a small write. Larger ones gain from being evaluated while
/// others are written.
const MAX_COMMANDS: usize = 4;
/// Maximum size in bytes of a small message body or batch.
pub(super) const MAX_BYTES: usize = 4 << 10;
/// A turn that takes at least this long suspends inline execution for [`SUSPENSION_MS`].
const LONG_TURN_MS: u64 = 3;
const SUSPENSION_MS: u64 = 100;

/// Returns whether the event is a step of a small request.
pub(super) fn is_small(event: &Event) -> bool {
    let is_replication = |it: &Message| matches!(it, Message::Append(_) | Message::Appended { .. });
    match event {
        Event::Ask { request, .. } => request.commands <= MAX_COMMANDS || !request.is_write,
        Event::Written { .. } | Event::LocalReads { .. } => true,
        Event::Heard { message, body, .. } if body.len() <= MAX_BYTES => match message {
            GroupMessage::Ask { .. } | GroupMessage::Answer { .. } => true,
            GroupMessage::Wake { .. } | GroupMessage::Claim { .. } => true,
            GroupMessage::Letters(all) => all.iter().all(|it| is_replication(&it.message)),
            _ => false,
        },
        _ => false,
    }
}

/// Suspends the inline execution of small events after a long turn.
#[derive(Debug, Default)]
pub(super) struct Suspension {
    until_ms: u64,
}

impl Suspension {
    /// Records a turn on any thread. Returns whether inline execution is suspended.
    pub(super) fn after_turn(&mut self, started_ms: u64, ended_ms: u64) -> bool {
        if ended_ms >= started_ms + LONG_TURN_MS {
            self.until_ms = ended_ms + SUSPENSION_MS;
        }
        ended_ms < self.until_ms
    }
}

/// The driver's work, which its thread or a caller can perform.
pub(super) trait Work: Send + Sync {
    fn inbox(&self) -> &Inbox<Order>;
    /// Processes the queued orders on a caller that has got the turn.
    fn run_inline(&self);
}

/// A guard that obliges its holder to run the driver inline; see
/// [`Driver::ask_and_help`](super::Driver::ask_and_help). Dropping it hands the work to the
/// driver thread.
pub struct InlineGuard {
    /// `None` once the guard has been used.
    work: Option<Arc<dyn Work>>,
    slot: u32,
}

impl InlineGuard {
    /// Queues an order. Returns a guard, or `None` if this thread already holds an unused one.
    pub(super) fn queue(work: &Arc<dyn Work>, order: Order) -> Option<InlineGuard> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        thread_local!(static SLOT: u32 = NEXT.fetch_add(1, Ordering::Relaxed) % GUARD_SLOTS);
        let slot = SLOT.with(|slot| *slot);
        let is_new = work.inbox().schedule(|it| it.send_guarded(order, slot));
        is_new.then(|| InlineGuard {
            work: Some(work.clone()),
            slot,
        })
    }

    /// Processes the queued orders on the calling thread.
    pub fn help(mut self) {
        if let Some(work) = self.work.take()
            && work.inbox().schedule(|it| it.use_guard(self.slot))
        {
            work.run_inline();
        }
    }
}

impl Drop for InlineGuard {
    fn drop(&mut self) {
        if let Some(work) = self.work.take() {
            work.inbox().schedule(|it| it.drop_guard(self.slot));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_turn_suspends_inline_execution_for_a_while() {
        let mut suspension = Suspension::default();
        assert!(!suspension.after_turn(10, 11));
        assert!(suspension.after_turn(20, 30));
        assert!(suspension.after_turn(129, 129));
        assert!(!suspension.after_turn(130, 130));
    }
}
