//! FLUSHALL: empties a keyspace by raising its flush watermark (`floor`).
//!
//! The watermark is an HLC time. Everything with a timestamp at or below it counts as deleted. The
//! coordinating node:
//!
//! - collects the newest stored timestamp and the clock of every reachable member;
//! - commits the maximum as the watermark in the next ring;
//! - replies once every reachable member has adopted that ring.
//!
//! The first and last steps must each include n - w + 1 owners of every partition. Such a set
//! intersects every write quorum. No write acknowledged before the flush is therefore above the
//! watermark, and no write that starts after the reply is below it. See `Flush` in
//! `quorum/ALGORITHM.md`.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use rkv_messages::alarm::AlarmKind;
use rkv_messages::message::Report;
use rkv_quorum::policy::{PutOptions, PutPolicy, majority};
use rkv_ring::cluster::{AdminReply, AdminRequest};
use rkv_ring::plan::AdminError;
use rkv_ring::{NodeName, RingId};
use rkv_vnode::Fault;

use super::audit::Caller;
use super::joining::JoinGate;
use super::queries::ClusterQueries;
use super::ring_requests::RingRequests;
use crate::clock::ClockGuard;
use crate::environment::Done;
use crate::error::KvError;
use crate::keyspace::{Keyspace, KeyspaceCatalog};
use crate::local_node::LocalNode;
use crate::replica::KV;

/// Timeout for a flush. Diagnosing a failure may take another [`REPORT_TIMEOUT_MS`]. A new epoch
/// takes at most a second, and a failure to agree on one takes five seconds to detect.
const FLUSH_TIMEOUT_MS: u64 = 12_000;
/// Timeout for the members' reports.
const REPORT_TIMEOUT_MS: u64 = 1_000;
/// Delay before reports are requested again.
const RETRY_DELAY_MS: u64 = 100;

/// A flush in progress.
struct Flush {
    caller: Caller,
    keyspace: u32,
    /// The keyspace's write quorum.
    w: u8,
    until_ms: u64,
    state: FlushState,
    done: Done<Result<u64, KvError>>,
}

enum FlushState {
    /// Waiting to request the reports again. `reason` describes the last failure.
    AwaitingRetry { not_before_ms: u64, reason: String },
    /// Waiting for the members to adopt `ring`, which contains the watermark `floor`.
    AwaitingAdoption { ring: RingId, floor: u64 },
}

component! {
    /// Runs the flushes that this node coordinates.
    pub struct Flusher {
        node: Arc<LocalNode>,
        clock: Arc<ClockGuard>,
        catalog: Arc<KeyspaceCatalog>,
        join_gate: Arc<JoinGate>,
        queries: Arc<ClusterQueries>,
        ring_requests: Arc<RingRequests>,
    }
    state {
        /// The flushes that are waiting for a retry or for ring adoption.
        waiting: Mutex<Vec<Flush>>,
    }
}

impl Flusher {
    /// Deletes everything in `keyspace` that was acknowledged before this call. Calls `done` with
    /// the new watermark.
    pub fn flush(self: &Arc<Self>, keyspace: &Keyspace, done: Done<Result<u64, KvError>>) {
        self.flush_for(Caller::Node, keyspace, done);
    }

    /// Like [`Flusher::flush`], and names `caller` in the log.
    #[doc(hidden)]
    pub fn flush_for(
        self: &Arc<Self>,
        caller: Caller,
        keyspace: &Keyspace,
        done: Done<Result<u64, KvError>>,
    ) {
        if !self.node.view().serves() {
            return done(Err(KvError::NotServing));
        }
        if let Err(error) = self.join_gate.check_joined() {
            return done(Err(error));
        }
        if let Err(error) = self
            .node
            .role_gate()
            .check_write(self.node.view().ring(), keyspace.id)
        {
            return done(Err(error));
        }
        let n = self.node.view().ring().replicas;
        let policy = PutPolicy::new(&PutOptions::default(), &keyspace.defaults, n);
        let checked = keyspace
            .check_exists(&self.node.view())
            .and_then(|()| Ok(policy?));
        let w = match checked {
            Ok(policy) => policy.w,
            Err(error) => return done(Err(error)),
        };
        self.request_reports(Flush {
            caller,
            keyspace: keyspace.id,
            w,
            until_ms: self.node.now_ms() + FLUSH_TIMEOUT_MS,
            state: FlushState::AwaitingRetry {
                not_before_ms: 0,
                reason: String::new(),
            },
            done,
        });
    }

    /// Flushes all eventual keyspaces. When all flushes have completed, calls `done` with the first
    /// error, if any.
    pub fn flush_all(self: &Arc<Self>, done: Done<Result<(), KvError>>) {
        self.flush_all_for(&Caller::Node, done);
    }

    /// Like [`Flusher::flush_all`], and names `caller` in the log.
    #[doc(hidden)]
    pub fn flush_all_for(self: &Arc<Self>, caller: &Caller, done: Done<Result<(), KvError>>) {
        if self.node.role_gate().is_read_only(self.node.view().ring()) {
            return done(Err(KvError::ReadOnly));
        }
        let keyspaces = self.catalog.table();
        let left = keyspaces.all().len();
        let all = Arc::new(Mutex::new((left, Ok(()), Some(done))));
        for keyspace in keyspaces.all() {
            let all = all.clone();
            let on_flushed = move |flushed: Result<u64, KvError>| {
                let mut state = all.lock();
                let (left, result, done) = &mut *state;
                *left -= 1;
                // A keyspace that was dropped in the meantime is empty too.
                if let Err(error) = flushed
                    && !matches!(error, KvError::Keyspace(_))
                    && result.is_ok()
                {
                    *result = Err(error);
                }
                if *left == 0
                    && let Some(done) = done.take()
                {
                    let result = std::mem::replace(result, Ok(()));
                    drop(state);
                    done(result);
                }
            };
            self.flush_for(caller.clone(), keyspace, Box::new(on_flushed));
        }
    }

    fn request_reports(self: &Arc<Self>, flush: Flush) {
        let flusher = Arc::downgrade(self);
        let on_reports = move |reports| {
            if let Some(flusher) = flusher.upgrade() {
                flusher.handle_reports(flush, &reports);
            }
        };
        self.queries
            .reports(REPORT_TIMEOUT_MS, Box::new(on_reports));
    }

    fn handle_reports(self: &Arc<Self>, mut flush: Flush, reports: &BTreeMap<NodeName, Report>) {
        match self.floor_above(reports, flush.w) {
            Ok(floor) => self.raise(flush, floor),
            Err(reason) => {
                flush.state = FlushState::AwaitingRetry {
                    not_before_ms: self.node.now_ms() + RETRY_DELAY_MS,
                    reason,
                };
                self.waiting.lock().push(flush);
            }
        }
    }

    /// Returns an HLC time at or above every acknowledged write. Fails if too few complete replicas
    /// of some partition have reported.
    fn floor_above(&self, reports: &BTreeMap<NodeName, Report>, w: u8) -> Result<u64, String> {
        let view = self.node.view();
        let ring = view.ring();
        let is_complete = |node: &NodeName, partition| {
            reports.get(node).is_some_and(|report| {
                let mut copies = report.copies.iter();
                report.ring == Some(view.id())
                    && copies
                        .any(|c| (c.copy.service, c.copy.partition) == (KV, partition) && c.whole)
            })
        };
        for partition in ring.partitions.partitions() {
            let row = ring.row(partition);
            let reported = row
                .iter()
                .filter(|node| is_complete(node, partition))
                .count();
            if reported < needed(row.len(), w) {
                let mut copies = reports.values().flat_map(|report| &report.copies);
                if copies.any(|replica| replica.copy.partition == partition && replica.counting) {
                    return Err(format!(
                        "partition {partition} is still being counted after a restart"
                    ));
                }
                return Err(format!(
                    "only {reported} of {} replicas of partition {partition} reported their state",
                    row.len()
                ));
            }
        }
        if self.node.host().fault() == Fault::FloorOfOneClock {
            return Ok(self.clock.reading());
        }
        let reported = reports
            .values()
            .map(|report| report.newest.max(report.clock));
        Ok(reported.max().unwrap_or(0).max(self.clock.reading()))
    }

    fn raise(self: &Arc<Self>, flush: Flush, floor: u64) {
        let request = AdminRequest::Flush {
            keyspace: flush.keyspace,
            floor,
        };
        // An earlier flush may have left a higher watermark, which stays in effect.
        let floor = floor.max(self.node.view().floors().of(flush.keyspace));
        let flusher = Arc::downgrade(self);
        let caller = flush.caller.clone();
        let chosen = move |result: Result<AdminReply, AdminError>| {
            let Some(flusher) = flusher.upgrade() else {
                return;
            };
            match result {
                Ok(AdminReply::Done { ring }) => {
                    let state = FlushState::AwaitingAdoption { ring, floor };
                    flusher.waiting.lock().push(Flush { state, ..flush });
                }
                Ok(AdminReply::Plan(_)) | Err(AdminError::NoMajority) => {
                    let reason = AdminError::NoMajority.message();
                    flusher.give_up(flush, reason, |reason| KvError::MaybeFlushed {
                        why: reason,
                    });
                }
                Err(rejection) => {
                    let reason = rejection.message();
                    (flush.done)(Err(KvError::NotFlushed { why: reason }));
                }
            }
        };
        self.ring_requests.submit(caller, request, Box::new(chosen));
    }

    /// Advances the waiting flushes.
    pub(crate) fn tick(self: &Arc<Self>) {
        let now_ms = self.node.now_ms();
        let waiting = std::mem::take(&mut *self.waiting.lock());
        for flush in waiting {
            let is_late = now_ms >= flush.until_ms;
            match &flush.state {
                FlushState::AwaitingRetry { reason, .. } if is_late => {
                    let reason = reason.clone();
                    self.give_up(flush, reason, |reason| KvError::NotFlushed { why: reason });
                }
                FlushState::AwaitingRetry { not_before_ms, .. } if now_ms >= *not_before_ms => {
                    self.request_reports(flush);
                }
                FlushState::AwaitingRetry { .. } => self.waiting.lock().push(flush),
                FlushState::AwaitingAdoption { ring, floor } => {
                    match self.missing_adopters(*ring, flush.w) {
                        None => (flush.done)(Ok(*floor)),
                        Some(reason) if is_late => {
                            self.give_up(flush, reason, |reason| KvError::MaybeFlushed {
                                why: reason,
                            });
                        }
                        Some(_) => self.waiting.lock().push(flush),
                    }
                }
            }
        }
    }

    /// Fails `flush` with the reason `reason`, followed by the members that cannot save the ring.
    fn give_up(&self, flush: Flush, reason: String, error: fn(String) -> KvError) {
        let on_reports = move |reports: BTreeMap<NodeName, Report>| {
            let unable = reports.iter().filter_map(|(node, report)| {
                let mut troubles = report.troubles.iter();
                let not_saved =
                    troubles.find(|trouble| trouble.cause == AlarmKind::RingNotSaved)?;
                Some(format!("{node}: {}", not_saved.what))
            });
            let reason: Vec<String> = std::iter::once(reason).chain(unable).collect();
            (flush.done)(Err(error(reason.join("; "))));
        };
        self.queries
            .reports(REPORT_TIMEOUT_MS, Box::new(on_reports));
    }

    /// Describes the members that must still adopt `ring`. `None` if there are none.
    fn missing_adopters(&self, ring: RingId, w: u8) -> Option<String> {
        let view = self.node.view();
        let has = |node: &NodeName| {
            let seen = view.seen(node);
            seen.is_some_and(|seen| seen == ring || seen.supersedes(&ring))
        };
        if let Some(node) = view.peers_up().find(|node| !has(node)) {
            return Some(format!("{node} has not adopted the new ring yet"));
        }
        let rows = &view.ring().rows;
        let few = |row: &&Vec<NodeName>| {
            row.iter().filter(|node| has(node)).count() < needed(row.len(), w)
        };
        let row = rows.iter().find(few)?;
        let owners = Vec::from_iter(row.iter().map(NodeName::as_str)).join(", ");
        Some(format!(
            "too few of {owners} are known to have adopted the new ring"
        ))
    }
}

/// Returns how many of `n` replicas intersect every write quorum: n - w + 1.
fn needed(n: usize, w: u8) -> usize {
    let n = u8::try_from(n).unwrap_or(u8::MAX);
    usize::from(n - w.clamp(1, majority(n)) + 1)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::Receiver;

    use rkv_ring::Ring;
    use rkv_ring::cluster::Event;

    use super::*;
    use crate::test_node::{Foundation, callback, ring, ring_of_three};

    fn start_flush(ring: &Ring) -> (Foundation, Arc<Flusher>, Receiver<Result<u64, KvError>>) {
        let base = Foundation::new(ring);
        let (node, catalog) = (&base.node, base.catalog());
        let requests = RingRequests::new(node, &base.coordinator);
        let gate = JoinGate::new(node, &catalog, &requests);
        let queries = ClusterQueries::new(node, &base.coordinator);
        let flusher = Flusher::new(node, &base.clock, &catalog, &gate, &queries, &requests);
        let (done, result) = callback();
        flusher.flush(catalog.default_keyspace(), done);
        (base, flusher, result)
    }

    #[test]
    fn flush_completes_once_its_watermark_is_in_the_ring() {
        let (base, flusher, result) = start_flush(&ring());
        let Ok(Event::Admin {
            id,
            request: AdminRequest::Flush { floor, .. },
        }) = base.ring_events.try_recv()
        else {
            panic!("the ring driver must get the watermark");
        };
        assert!(floor >= base.clock.reading());
        flusher.tick();
        assert!(result.try_recv().is_err());
        let ring = base.node.view().id();
        flusher
            .ring_requests
            .complete(id, Ok(AdminReply::Done { ring }));
        flusher.tick();
        assert_eq!(result.try_recv(), Ok(Ok(floor)));
    }

    #[test]
    fn nothing_is_flushed_without_reports_from_enough_replicas() {
        let (base, flusher, result) = start_flush(&ring_of_three());
        flusher.queries.expire(u64::MAX);
        base.network.advance(FLUSH_TIMEOUT_MS);
        flusher.tick();
        flusher.queries.expire(u64::MAX);
        assert!(matches!(
            result.try_recv(),
            Ok(Err(KvError::NotFlushed { .. }))
        ));
        assert!(base.ring_events.try_recv().is_err());
    }
}
