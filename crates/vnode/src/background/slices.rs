//! The scheduler as one step of a replica sees it.
//!
//! A component asks for a slice wherever it is about to read a page, in whatever step. In the
//! slice of its activity, it gets one, once. Otherwise its job becomes ready when the step ends.

use std::cell::Cell;
use std::sync::Arc;

use rkv_messages::message::VnodeId;
use rkv_storage::Store;
use rkv_storage::fetch::{Read, ReadAhead};

use super::{Activity, Background};

/// The slice that a step may use, and those that it requests. The default permits any number, for
/// a replica without a host.
#[derive(Default)]
pub struct Slices<'a> {
    host: Option<(&'a Arc<Background>, VnodeId)>,
    /// The activity whose slice this step is.
    activity: Cell<Option<Activity>>,
    is_taken: Cell<bool>,
    /// A bit per activity.
    requested: Cell<u16>,
    /// A bit per activity that waits for a fetch, whose end requests its next slice.
    fetching: Cell<u16>,
}

fn bit(activity: Activity) -> u16 {
    1 << activity as u16
}

impl<'a> Slices<'a> {
    pub(crate) fn new(background: &'a Arc<Background>, vnode_id: VnodeId) -> Slices<'a> {
        Slices {
            host: Some((background, vnode_id)),
            ..Slices::default()
        }
    }

    /// Lets the next step read one page for `activity`, or none.
    pub(crate) fn grant(&self, activity: Option<Activity>) {
        self.activity.set(activity);
        self.is_taken.set(false);
    }

    /// Returns whether the caller may read a page now. If not, requests a slice.
    pub(crate) fn take(&self, activity: Activity) -> bool {
        match self.activity.get() {
            _ if self.host.is_none() => return true,
            // Two jobs that cannot proceed would otherwise request slices for each other forever.
            Some(other) if other != activity => {}
            Some(_) if !self.is_taken.replace(true) => return true,
            _ => self.request(activity),
        }
        false
    }

    /// Requests another slice. A job calls this only if it has made progress. After an error it
    /// waits for a tick, so that it cannot spin.
    pub(crate) fn request(&self, activity: Activity) {
        self.requested.set(self.requested.get() | bit(activity));
    }

    /// Returns whether `reads` would not wait for the disk. If they would, fetches them, and
    /// requests a slice afterwards.
    pub(crate) fn is_fetched(
        &self,
        activity: Activity,
        store: &dyn Store,
        read_ahead: &mut ReadAhead,
        reads: impl FnOnce() -> Vec<Read>,
    ) -> bool {
        let waker = || -> Box<dyn FnOnce() + Send> {
            let host = self.host.map(|(it, id)| (Arc::downgrade(it), id));
            Box::new(move || {
                if let Some((background, vnode_id)) = host
                    && let Some(background) = background.upgrade()
                {
                    background.update(|scheduler| scheduler.fetched((vnode_id, activity)));
                }
            })
        };
        let is_fetched = read_ahead.poll(store, reads, waker);
        if !is_fetched {
            self.fetching.set(self.fetching.get() | bit(activity));
        }
        is_fetched
    }

    /// Queues the jobs that have requested a slice.
    #[inline]
    pub(crate) fn finish(&self) {
        let ready = self.requested.get() & !self.fetching.get();
        if let Some((background, vnode_id)) = self.host.filter(|_| ready != 0) {
            let activities = Activity::ALL.into_iter().filter(|it| ready & bit(*it) != 0);
            background
                .update(|scheduler| activities.for_each(|it| scheduler.ready((vnode_id, it))));
        }
    }
}
