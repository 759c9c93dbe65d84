//! The queue of blocked clients, as of BLPOP: first come, first served.
//!
//! Nothing of that is in the log. After a change of leaders, and now and then, the coordinators ask again; who does not is gone.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use rkv_messages::groups::GroupAnswer;
use rkv_raft::{CommandId, RequestId};
use rkv_ring::{NodeName, Slot};

use super::{Around, Replica};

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
    /// The answer if nothing comes.
    nothing: Bytes,
}

impl Waiting {
    pub(super) fn due(&self) -> Option<u64> {
        self.dues.first().map(|(due, _)| *due)
    }

    pub(super) fn holds(&self, request: RequestId) -> bool {
        self.all.contains_key(&request)
    }

    pub(super) fn add(
        &mut self,
        now: u64,
        request: RequestId,
        keys: Vec<Bytes>,
        waits_ms: u64,
        nothing: Bytes,
    ) {
        for key in &keys {
            self.by_key.entry(key.clone()).or_default().insert(request);
        }
        let until_ms = now.saturating_add(waits_ms);
        let waits = Waits {
            keys,
            until_ms,
            heard_ms: now,
            due: until_ms.min(now + HEARD_MS),
            nothing,
        };
        self.dues.insert((waits.due, request));
        self.all.insert(request, waits);
    }

    /// Its coordinator has asked again.
    pub(super) fn heard(&mut self, now: u64, request: RequestId) {
        if let Some(waits) = self.all.get_mut(&request) {
            waits.heard_ms = now;
        }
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

    /// The next whose time is up, with its answer; none where its coordinator is gone.
    fn next_over(&mut self, now: u64) -> Option<(RequestId, Option<Bytes>)> {
        loop {
            let (due, request) = *self.dues.first().filter(|(due, _)| *due <= now)?;
            let waits = self.all.get_mut(&request)?;
            if now >= waits.until_ms {
                return self.remove(request).map(|it| (request, Some(it.nothing)));
            } else if now >= waits.heard_ms + HEARD_MS {
                return self.remove(request).map(|_| (request, None));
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
        while let Some(ahead) = &mut self.ahead {
            if let Some((request, nothing)) = ahead.waiting.next_over(around.now) {
                match (self.asked.remove(&request), nothing) {
                    (Some(asked), Some(nothing)) => {
                        asked.answer(GroupAnswer::Done, nothing, around);
                    }
                    _ => tracing::debug!("a client that waited is gone"),
                }
            } else if ahead.apart.is_busy() {
                return;
            } else if let Some(key) = ahead.waiting.changed.pop_first() {
                self.serve_from(&key, around);
            } else {
                return;
            }
        }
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
        let of_it = |(request, asked): (&RequestId, &super::Asked)| {
            (asked.from == *node && ahead.waiting.holds(*request)).then_some(*request)
        };
        let gone: Vec<RequestId> = self.asked.iter().filter_map(of_it).collect();
        for request in gone {
            ahead.waiting.remove(request);
            self.asked.remove(&request);
        }
    }
}
