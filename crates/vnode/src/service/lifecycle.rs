//! Calls the lifecycle methods of a vnode: at once, or in jobs if it runs outside the actor's lock.

use std::collections::VecDeque;
use std::task::Poll;

use rkv_ring::NodeName;

use super::Vnode;
use super::job::{Callback, JobKind};

/// The handler's consent to a handoff to a node.
struct Consent {
    to: NodeName,
    result: Poll<Result<(), String>>,
}

/// The callbacks that wait for a handler, and the result of its last `handoff_starting`.
#[derive(Default)]
pub(crate) struct CallbackQueue {
    jobs: VecDeque<JobKind>,
    consent: Option<Consent>,
}

impl CallbackQueue {
    pub(crate) fn pop(&mut self) -> Option<JobKind> {
        self.jobs.pop_front()
    }

    /// Records the result of [`JobKind::HandoffStarting`].
    pub(crate) fn record_consent(&mut self, result: Result<(), String>) {
        if let Some(consent) = &mut self.consent {
            consent.result = Poll::Ready(result);
        }
    }

    /// Cancels a handoff to which the handler has consented, unless its target is still `listed`.
    pub(crate) fn review_consent(&mut self, listed: Option<&NodeName>) {
        let is_obsolete =
            |consent: &mut Consent| consent.result.is_ready() && Some(&consent.to) != listed;
        let obsolete = self.consent.take_if(is_obsolete);
        if obsolete.is_some_and(|consent| consent.result == Poll::Ready(Ok(()))) {
            self.jobs
                .push_back(JobKind::Callback(Callback::HandoffCancelled));
        }
    }
}

/// A vnode, and the queue through which it is called if it is a handler.
pub(crate) struct Lifecycle<'a> {
    pub(crate) vnode: &'a mut dyn Vnode,
    pub(crate) queue: Option<&'a mut CallbackQueue>,
}

impl Lifecycle<'_> {
    pub(crate) fn notify(self, callback: Callback) {
        match self.queue {
            Some(queue) => queue.jobs.push_back(JobKind::Callback(callback)),
            None => callback.call(self.vnode),
        }
    }

    /// Returns whether a call of `handoff_starting` has yet to return.
    pub(crate) fn awaits_consent(&self) -> bool {
        let consent = self.queue.as_ref().and_then(|queue| queue.consent.as_ref());
        consent.is_some_and(|consent| consent.result.is_pending())
    }

    /// Returns the result of [`Vnode::handoff_starting`], or requests it.
    pub(crate) fn handoff_starting(self, to: &NodeName) -> Poll<Result<(), String>> {
        let Some(queue) = self.queue else {
            return Poll::Ready(self.vnode.handoff_starting(to));
        };
        queue.review_consent(Some(to));
        if queue.consent.is_none() {
            queue.jobs.push_back(JobKind::HandoffStarting(to.clone()));
            queue.consent = Some(Consent {
                to: to.clone(),
                result: Poll::Pending,
            });
        }
        let consent = queue.consent.take_if(|consent| consent.result.is_ready());
        consent.map_or(Poll::Pending, |consent| consent.result)
    }
}
