//! Runs the slices that the [scheduler](crate::background) chooses.

use std::sync::Arc;

use rkv_messages::message::Message;
use rkv_ring::NodeName;
use rkv_storage::Batch;

use super::Host;
use crate::actor::Event;
use crate::background::{IncomingPage, NextSlice, Slice, has_page};
use crate::ids::asking_copy;

/// The time for which one call of a host without a task runs slices.
const INLINE_BUDGET_US: u64 = 10_000;

impl Host {
    /// Leaves the background work to a task that calls [`Host::run_slice`], also whenever `wake` is
    /// called. `wake` must not block. Without such a task, [`Host::tick`], [`Host::adopt`] and
    /// [`Host::message`] end by running slices.
    #[doc(hidden)]
    pub fn set_slice_waker(&self, wake: Box<dyn Fn() + Send + Sync>) {
        self.background.waker.get_or_init(|| wake)();
    }

    /// Runs the next slice of background work, if one is due. Returns when to call again.
    #[doc(hidden)]
    pub fn run_slice(&self) -> NextSlice {
        self.run_slice_at(self.env.now_us()).0
    }

    /// Like [`Host::run_slice`]. Also returns the time afterwards.
    fn run_slice_at(&self, began_us: u64) -> (NextSlice, u64) {
        match self.background.update(|it| it.next(began_us)) {
            Err(next) => return (next, began_us),
            Ok(Slice::Job((vnode_id, activity))) => self.notify(vnode_id, Event::Slice(activity)),
            Ok(Slice::Page { page, arrived_us }) => {
                if !self.is_too_old(began_us.saturating_sub(arrived_us) / 1_000) {
                    self.handle_message(&page.from, page.message);
                }
            }
        }
        let ended_us = self.env.now_us();
        self.background.update(|it| it.charge(began_us, ended_us));
        (NextSlice::Soon, ended_us)
    }

    /// Runs the slices that are due, unless a task does.
    pub(super) fn run_slices_inline(&self) {
        if self.background.waker.get().is_some() {
            return;
        }
        let mut now_us = self.env.now_us();
        let end_us = now_us + INLINE_BUDGET_US;
        while now_us < end_us
            && let (NextSlice::Soon, ended_us) = self.run_slice_at(now_us)
        {
            now_us = ended_us;
        }
    }

    /// Sets `background.min_share`: the percentage of a thread's time that slices may always use.
    #[doc(hidden)]
    pub fn set_min_share(&self, percent: u8) {
        self.background.update(|it| it.share.min_percent = percent);
    }

    /// Returns the percentage of a thread's time that the last slices were allowed to use.
    #[doc(hidden)]
    pub fn background_share(&self) -> u64 {
        self.background.update(|it| it.share.percent())
    }

    /// Handles a message that has waited `waited_ms` for the disk, or queues it for a slice.
    pub(super) fn accept_message(&self, from: &NodeName, message: Message, waited_ms: u64) {
        if self.is_too_old(waited_ms) {
            return;
        }
        if !has_page(&message) || self.may_settle(&message) {
            return self.handle_message(from, message);
        }
        let arrived_us = self.env.now_us().saturating_sub(waited_ms * 1_000);
        let from = from.clone();
        let page = IncomingPage { from, message };
        self.background.update(|it| it.receive(page, arrived_us));
    }

    /// Returns whether a message must be dropped after this wait, because an entry in it could
    /// outlive the tombstone that must suppress it.
    fn is_too_old(&self, waited_ms: u64) -> bool {
        waited_ms > self.settings.void_after_ms / 4
    }

    /// Returns whether `message` may belong to an exchange that a service's commands wait for.
    fn may_settle(&self, message: &Message) -> bool {
        let vnode_id = match message {
            Message::AskSums { copy, .. }
            | Message::Compare { copy, .. }
            | Message::Fill { copy, .. } => Some(*copy),
            Message::Compared { id, .. } => asking_copy(*id),
            _ => None,
        };
        let running = vnode_id.and_then(|vnode_id| self.running(vnode_id.service));
        running.is_some_and(|running| !running.service.is_coordinated())
    }

    /// Has the scheduler count the writes that a slice has just submitted until they complete.
    pub(super) fn track_slice_writes(&self) {
        if self.store.is_volatile() {
            return;
        }
        self.background.update(|it| it.writes_submitted());
        let (background, store) = (self.background.clone(), Arc::downgrade(&self.store));
        // The writer's time omits its syncs, which fewer slices would not shorten.
        let before = self.store.write_time();
        let done = move |_| {
            let after = store.upgrade().map_or(before, |store| store.write_time());
            let delay_us = after.saturating_sub(before).as_micros() as u64;
            background.update(|it| it.writes_completed(delay_us));
        };
        self.store
            .submit_repeatable(Batch::default(), Box::new(done));
    }
}
