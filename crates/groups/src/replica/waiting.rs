//! The queue of blocked clients, as of BLPOP: first come, first served.
//!
//! The queue is not replicated. Coordinators poll their blocked requests and resend them to a new
//! leader; a request that is no longer polled is dropped. Every reply goes through the log, a
//! timeout too: that proves leadership and keeps a delayed duplicate from taking an element.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use rkv_messages::groups::GroupAnswer;
use rkv_raft::{CommandId, Fault, RequestId};
use rkv_resp::Reply;
use rkv_ring::{NodeName, Slot};

use super::leader::Asked;
use super::{Around, Replica};
use crate::outcome::Outcome;
use crate::request::Answers;

/// Whose coordinator has not asked again for so long has died, with its client.
const HEARD_MS: u64 = 8_000;

/// Those who wait.
#[derive(Default)]
pub(super) struct Waiting {
    all: BTreeMap<RequestId, Waits>,
    by_key: BTreeMap<Bytes, BTreeSet<RequestId>>,
    /// When each is looked at.
    dues: BTreeSet<(u64, RequestId)>,
    /// Keys that were changed while somebody waited for them.
    changed: BTreeSet<Bytes>,
}

struct Waits {
    keys: Vec<Bytes>,
    until_ms: u64,
    heard_ms: u64,
    due: u64,
}

impl Waiting {
    pub(super) fn due(&self) -> Option<u64> {
        self.dues.first().map(|(due, _)| *due)
    }

    pub(super) fn holds(&self, request: RequestId) -> bool {
        self.all.contains_key(&request)
    }

    pub(super) fn add(&mut self, now: u64, request: RequestId, keys: Vec<Bytes>, waits_ms: u64) {
        for key in &keys {
            self.by_key.entry(key.clone()).or_default().insert(request);
        }
        let until_ms = now.saturating_add(waits_ms);
        let waits = Waits {
            keys,
            until_ms,
            heard_ms: now,
            due: until_ms.min(now + HEARD_MS),
        };
        self.dues.insert((waits.due, request));
        self.all.insert(request, waits);
    }

    /// Records a poll by the coordinator. Returns whether the request is blocked here.
    pub(super) fn heard(&mut self, now: u64, request: RequestId) -> bool {
        let waits = self.all.get_mut(&request);
        waits.map(|waits| waits.heard_ms = now).is_some()
    }

    fn remove(&mut self, request: RequestId) -> Option<Waits> {
        let waits = self.all.remove(&request)?;
        self.dues.remove(&(waits.due, request));
        for key in &waits.keys {
            if let Some(others) = self.by_key.get_mut(key) {
                others.remove(&request);
                if others.is_empty() {
                    self.by_key.remove(key);
                }
            }
        }
        Some(waits)
    }

    /// A key was changed.
    pub(super) fn note(&mut self, key: &Bytes) {
        if self.by_key.contains_key(key) {
            self.changed.insert(key.clone());
        }
    }

    /// Removes the next request that has timed out (`true`) or is no longer polled (`false`).
    fn next_over(&mut self, now: u64) -> Option<(RequestId, bool)> {
        loop {
            let (due, request) = *self.dues.first().filter(|(due, _)| *due <= now)?;
            let waits = self.all.get_mut(&request)?;
            if now >= waits.until_ms {
                return self.remove(request).map(|_| (request, true));
            } else if now >= waits.heard_ms + HEARD_MS {
                return self.remove(request).map(|_| (request, false));
            }
            waits.due = waits.until_ms.min(waits.heard_ms + HEARD_MS);
            let next = (waits.due, request);
            self.dues.remove(&(due, request));
            self.dues.insert(next);
        }
    }

    /// Those who wait for a key in other slots: they wait here no more.
    pub(super) fn outside(&mut self, slots: &Range<u16>) -> Vec<RequestId> {
        let is_here = |key: &Bytes| slots.contains(&Slot::of(key).0);
        let waiting = self.all.iter();
        let outside = waiting.filter(|(_, waits)| !waits.keys.iter().all(is_here));
        let outside: Vec<RequestId> = outside.map(|(request, _)| *request).collect();
        outside.iter().for_each(|it| drop(self.remove(*it)));
        outside
    }

    pub(super) fn into_all(self) -> impl Iterator<Item = RequestId> {
        self.all.into_keys()
    }
}

impl Replica {
    /// Gives those who wait what has come, and ends those whose time is up.
    pub(super) fn serve_waiting(&mut self, around: &mut Around<'_>) {
        while let Some(ahead) = self.ahead.as_mut().filter(|it| !it.apart.is_busy()) {
            // Changed keys come first: a timeout asserts that the keys are empty.
            if let Some(key) = ahead.waiting.changed.pop_first() {
                self.serve_from(&key, around);
            } else if let Some((request, has_timed_out)) = ahead.waiting.next_over(around.now) {
                match self.asked.remove(&request).filter(|_| has_timed_out) {
                    Some(asked) => self.time_out(asked, around),
                    None => tracing::debug!("dropped a blocked request that is no longer polled"),
                }
            } else {
                return;
            }
        }
    }

    fn time_out(&mut self, asked: Asked, around: &mut Around<'_>) {
        let mut replies = Answers::default();
        if let Some(request) = &asked.request {
            replies.push(&Reply::NullArray, request.protocol);
        }
        let replies = replies.encode();
        if around.fault == Fault::EmptyWaitWithoutBarrier {
            return asked.answer(GroupAnswer::Done, replies, around);
        }
        let mut outcome = Outcome {
            replies,
            ..Outcome::default()
        };
        self.propose(asked, &mut outcome, around);
    }

    fn serve_from(&mut self, key: &Bytes, around: &mut Around<'_>) {
        let waiting = self
            .ahead
            .as_ref()
            .and_then(|it| it.waiting.by_key.get(key));
        let waiting: Vec<RequestId> = waiting.into_iter().flatten().copied().collect();
        for id in waiting {
            let request = self.asked.get(&id).and_then(|asked| asked.request.clone());
            let Some(mut request) = request else {
                continue;
            };
            // Who only reads takes nothing away, and each group of a stream's consumers has entries of its own.
            let is_group = request.is_of_stream_group();
            let is_for_first = !is_group && !request.only_reads();
            let evaluated = match self.evaluate(&mut request, None, around) {
                Some(Ok(evaluated)) => evaluated,
                Some(Err(_)) | None => return,
            };
            if evaluated.is_nothing && is_for_first {
                // So it is for those behind it.
                return;
            } else if evaluated.is_nothing || evaluated.is_error && !is_group {
                // The key has become something else than it waits for. Who waits for a group is told that it is over.
                continue;
            }
            let served = self.ahead.as_mut().and_then(|it| it.waiting.remove(id));
            if let (Some(_), Some(asked)) = (served, self.asked.remove(&id)) {
                self.append(asked, evaluated, around);
            }
        }
    }

    /// A client that waits is gone.
    pub(crate) fn forget(&mut self, id: &CommandId) {
        let asked = self.asked.iter().find(|(_, asked)| asked.is(id));
        let Some(request) = asked.map(|(request, _)| *request) else {
            return;
        };
        let waited = self
            .ahead
            .as_mut()
            .and_then(|it| it.waiting.remove(request));
        if waited.is_some() {
            self.asked.remove(&request);
        }
    }

    /// A node is down, and so are its clients.
    pub(crate) fn forget_all_of(&mut self, node: &NodeName) {
        let Some(ahead) = &mut self.ahead else {
            return;
        };
        let of_it = |(request, asked): (&RequestId, &Asked)| {
            (asked.from == *node && ahead.waiting.holds(*request)).then_some(*request)
        };
        let gone: Vec<RequestId> = self.asked.iter().filter_map(of_it).collect();
        for request in gone {
            ahead.waiting.remove(request);
            self.asked.remove(&request);
        }
    }
}
