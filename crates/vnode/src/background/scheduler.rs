//! Chooses the next slice of background work, and its time. It reads no clock and does no I/O.
//!
//! The classes share the time by their [prices](Class::price), and the jobs of a class take turns.
//! A class without work saves nothing up.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use rkv_messages::message::VnodeId;

use super::activity::{Activity, Class};
use super::share::Share;

/// An incoming page runs after this time in any case, because its sender gives up after 2 s.
const MAX_PAGE_WAIT_US: u64 = 500_000;
/// The most slices whose writes may be in flight. A request's write can queue behind all of them.
const MAX_WRITING_SLICES: usize = 8;
/// A class pays at most this for a slice, so that a preemption does not exclude it for long.
const MAX_PRICED_US: u64 = 4_000;

/// One activity of one replica.
pub(crate) type Job = (VnodeId, Activity);

/// The work of one slice. `P` is an incoming page.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Slice<P> {
    Job(Job),
    Page { page: P, arrived_us: u64 },
}

/// When the task that runs the slices must ask for the next one. It must also ask when it is woken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NextSlice {
    /// Once the thread's other tasks have run.
    Soon,
    /// After this pause.
    After(Duration),
    /// Only when it is woken.
    WhenWoken,
}

/// The ready jobs and the incoming pages of a node.
pub(crate) struct Scheduler<P> {
    pub(crate) share: Share,
    /// The queue of each class. That of [`Class::Incoming`] is `pages`.
    jobs: [VecDeque<Job>; Class::ALL.len()],
    queued: BTreeSet<Job>,
    /// The pages, each with the time of its arrival.
    pages: VecDeque<(P, u64)>,
    /// The priced time that each class has used. The busy class with the least goes next.
    used: [u64; Class::ALL.len()],
    /// The class of the last slice.
    current: Class,
    writing_slices: usize,
    /// When the task should ask again, unless it waits to be woken.
    due_us: Option<u64>,
    /// Whether the task waits to be woken, and has not been yet.
    is_waiting: bool,
    must_wake: bool,
}

impl<P> Default for Scheduler<P> {
    fn default() -> Scheduler<P> {
        Scheduler {
            share: Share::default(),
            jobs: Default::default(),
            queued: BTreeSet::new(),
            pages: VecDeque::new(),
            used: [0; _],
            current: Class::Incoming,
            writing_slices: 0,
            due_us: None,
            is_waiting: true,
            must_wake: false,
        }
    }
}

impl<P> Scheduler<P> {
    /// Queues a job for one slice, unless it is queued.
    pub(crate) fn ready(&mut self, job: Job) {
        if self.queued.insert(job) {
            self.jobs[job.1.class() as usize].push_back(job);
            self.wake_for(job);
        }
    }

    /// Like [`Scheduler::ready`], for a job whose page has been fetched. It goes first in its class,
    /// so that few pages wait in the caches.
    pub(crate) fn fetched(&mut self, job: Job) {
        if self.queued.insert(job) {
            self.jobs[job.1.class() as usize].push_front(job);
            self.wake_for(job);
        }
    }

    /// Queues an incoming page.
    pub(crate) fn receive(&mut self, page: P, arrived_us: u64) {
        self.pages.push_back((page, arrived_us));
        self.wake();
    }

    /// Records that a slice has submitted writes.
    pub(crate) fn writes_submitted(&mut self) {
        self.writing_slices += 1;
    }

    /// Records that the writes of a slice have completed, after waiting `delay_us` for the writer.
    pub(crate) fn writes_completed(&mut self, delay_us: u64) {
        self.writing_slices -= 1;
        self.share.observe(delay_us);
        if self.has_work() {
            self.wake();
        }
    }

    fn wake_for(&mut self, (_, activity): Job) {
        // Such a job also ends a pause.
        self.must_wake |= activity.class() == Class::Immediate;
        self.wake();
    }

    fn wake(&mut self) {
        self.must_wake |= std::mem::take(&mut self.is_waiting);
    }

    /// Returns whether the task must be woken, and forgets that.
    pub(crate) fn take_wakeup(&mut self) -> bool {
        std::mem::take(&mut self.must_wake)
    }

    fn has_work(&self) -> bool {
        !self.queued.is_empty() || !self.pages.is_empty()
    }

    /// Removes and returns the slice to run now, which the caller must [charge](Scheduler::charge).
    /// Otherwise returns when to ask again.
    pub(crate) fn next(&mut self, now_us: u64) -> Result<Slice<P>, NextSlice> {
        if let Some(due_us) = self.due_us.take() {
            // The task has waited for its thread, as a request would have.
            self.share.observe(now_us.saturating_sub(due_us));
        }
        self.is_waiting = false;
        let pause_us = self.share.pause_us(now_us);
        let page_wait_us = self
            .pages
            .front()
            .map(|(_, arrived_us)| (arrived_us + MAX_PAGE_WAIT_US).saturating_sub(now_us));
        let after = |wait_us| NextSlice::After(Duration::from_micros(wait_us));
        let class = if page_wait_us == Some(0) {
            Class::Incoming
        } else if self.is_busy(Class::Immediate) {
            Class::Immediate
        } else if !self.has_work() || self.writing_slices >= MAX_WRITING_SLICES {
            self.is_waiting = true;
            return Err(page_wait_us.map_or(NextSlice::WhenWoken, after));
        } else if pause_us > 0 {
            let wait_us = pause_us.min(page_wait_us.unwrap_or(u64::MAX));
            self.due_us = Some(now_us + wait_us);
            return Err(after(wait_us));
        } else {
            self.least_served_class()
        };
        self.current = class;
        self.due_us = Some(now_us);
        self.pop(class).ok_or(NextSlice::Soon)
    }

    fn is_busy(&self, class: Class) -> bool {
        match class {
            Class::Incoming => !self.pages.is_empty(),
            class => !self.jobs[class as usize].is_empty(),
        }
    }

    fn least_served_class(&mut self) -> Class {
        let busy = Class::ALL.into_iter().filter(|class| self.is_busy(*class));
        let class = busy.min_by_key(|class| self.used[*class as usize]);
        let class = class.unwrap_or(Class::Incoming);
        // Idle classes keep pace, so that they cannot monopolise the time later.
        let least = self.used[class as usize];
        self.used = self.used.map(|used| used.saturating_sub(least));
        class
    }

    fn pop(&mut self, class: Class) -> Option<Slice<P>> {
        if class == Class::Incoming {
            let (page, arrived_us) = self.pages.pop_front()?;
            return Some(Slice::Page { page, arrived_us });
        }
        let job = self.jobs[class as usize].pop_front()?;
        self.queued.remove(&job);
        Some(Slice::Job(job))
    }

    /// Charges the last slice, which ran from `began_us` to `ended_us`.
    pub(crate) fn charge(&mut self, began_us: u64, ended_us: u64) {
        let cost_us = ended_us.saturating_sub(began_us);
        self.share.charge(cost_us);
        // The classes must also take turns under a clock that stands still during a slice.
        let priced = cost_us.clamp(1, MAX_PRICED_US) * self.current.price();
        self.used[self.current as usize] += priced;
        self.due_us = Some(ended_us);
    }
}

#[cfg(test)]
mod tests;
