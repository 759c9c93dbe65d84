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
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rkv_messages::alarm::AlarmKind;
use rkv_messages::message::Report;
use rkv_quorum::policy::{PutOptions, PutPolicy, majority};
use rkv_ring::cluster::{AdminReply, AdminRequest};
use rkv_ring::plan::AdminError;
use rkv_ring::{NodeName, RingId};
use rkv_vnode::Fault;

use crate::error::KvError;
use crate::keyspace::Keyspace;
use crate::node_core::{Done, NodeCore};
use crate::replica::KV;
use crate::store::check_exists;

/// Timeout for a flush. Diagnosing a failure may take another [`REPORT_TIMEOUT_MS`]. A new epoch
/// takes at most a second, and a failure to agree on one takes five seconds to detect.
const FLUSH_TIMEOUT_MS: u64 = 12_000;
/// Timeout for the members' reports.
const REPORT_TIMEOUT_MS: u64 = 1_000;
/// Delay before reports are requested again.
const RETRY_DELAY_MS: u64 = 100;

/// A flush in progress.
pub(crate) struct Flush {
    keyspace: u32,
    /// The keyspace's write quorum.
    w: u8,
    until_ms: u64,
    state: FlushState,
    done: Done<Result<u64, KvError>>,
}

enum FlushState {
    /// Waiting to request the reports again. `why` describes the last failure.
    AwaitingRetry { not_before_ms: u64, why: String },
    /// Waiting for the members to adopt `ring`, which contains the watermark `floor`.
    AwaitingAdoption { ring: RingId, floor: u64 },
}

impl NodeCore {
    /// Deletes everything in `keyspace` that was acknowledged before this call. Calls `done` with
    /// the new watermark.
    pub fn flush(self: &Arc<Self>, keyspace: &Keyspace, done: Done<Result<u64, KvError>>) {
        if !self.view().serves() {
            return done(Err(KvError::NotServing));
        }
        if let Err(error) = self.check_joined() {
            return done(Err(error));
        }
        let n = self.view().ring().replicas;
        let policy = PutPolicy::new(&PutOptions::default(), &keyspace.defaults, n);
        let checked = check_exists(&self.view(), keyspace).and_then(|()| Ok(policy?));
        let w = match checked {
            Ok(policy) => policy.w,
            Err(error) => return done(Err(error)),
        };
        self.request_reports(Flush {
            keyspace: keyspace.id,
            w,
            until_ms: self.now_ms() + FLUSH_TIMEOUT_MS,
            state: FlushState::AwaitingRetry {
                not_before_ms: 0,
                why: String::new(),
            },
            done,
        });
    }

    /// Flushes all eventual keyspaces. When all flushes have completed, calls `done` with the first
    /// error, if any.
    pub fn flush_all(self: &Arc<Self>, done: Done<Result<(), KvError>>) {
        let keyspaces = self.keyspaces();
        let left = keyspaces.all().len();
        let all = Arc::new(Mutex::new((left, Ok(()), Some(done))));
        for keyspace in keyspaces.all() {
            let all = all.clone();
            let ended = move |flushed: Result<u64, KvError>| {
                let mut of_all = all.lock();
                let (left, result, done) = &mut *of_all;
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
                    drop(of_all);
                    done(result);
                }
            };
            self.flush(keyspace, Box::new(ended));
        }
    }

    fn request_reports(self: &Arc<Self>, flush: Flush) {
        let engine = Arc::downgrade(self);
        let on_reports = move |reports| {
            if let Some(engine) = Weak::upgrade(&engine) {
                engine.handle_reports(flush, &reports);
            }
        };
        self.reports(REPORT_TIMEOUT_MS, Box::new(on_reports));
    }

    fn handle_reports(self: &Arc<Self>, mut flush: Flush, reports: &BTreeMap<NodeName, Report>) {
        match self.floor_above(reports, flush.w) {
            Ok(floor) => self.raise(flush, floor),
            Err(why) => {
                flush.state = FlushState::AwaitingRetry {
                    not_before_ms: self.now_ms() + RETRY_DELAY_MS,
                    why,
                };
                self.flush_later(flush);
            }
        }
    }

    /// Returns an HLC time at or above every acknowledged write. Fails if too few complete replicas
    /// of some partition have reported.
    fn floor_above(&self, reports: &BTreeMap<NodeName, Report>, w: u8) -> Result<u64, String> {
        let view = self.view();
        let ring = view.ring();
        let is_whole = |node: &NodeName, partition| {
            reports.get(node).is_some_and(|report| {
                let mut copies = report.copies.iter();
                report.ring == Some(view.id())
                    && copies
                        .any(|c| (c.copy.service, c.copy.partition) == (KV, partition) && c.whole)
            })
        };
        for partition in ring.partitions.partitions() {
            let row = ring.row(partition);
            let reported = row.iter().filter(|node| is_whole(node, partition)).count();
            if reported < needed(row.len(), w) {
                let mut copies = reports.values().flat_map(|report| &report.copies);
                if copies.any(|copy| copy.copy.partition == partition && copy.counting) {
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
        if self.host().fault() == Fault::FloorOfOneClock {
            return Ok(self.clock_reading());
        }
        let reported = reports
            .values()
            .map(|report| report.newest.max(report.clock));
        Ok(reported.max().unwrap_or(0).max(self.clock_reading()))
    }

    fn raise(self: &Arc<Self>, flush: Flush, floor: u64) {
        let request = AdminRequest::Flush {
            keyspace: flush.keyspace,
            floor,
        };
        let engine = Arc::downgrade(self);
        let chosen = move |result: Result<AdminReply, AdminError>| {
            let Some(engine) = Weak::upgrade(&engine) else {
                return;
            };
            match result {
                Ok(AdminReply::Done { ring }) => {
                    let state = FlushState::AwaitingAdoption { ring, floor };
                    engine.flush_later(Flush { state, ..flush });
                }
                Ok(AdminReply::Plan(_)) | Err(AdminError::NoMajority) => {
                    let why = AdminError::NoMajority.message();
                    engine.give_up(flush, why, |why| KvError::MaybeFlushed { why });
                }
                Err(refusal) => {
                    let why = refusal.message();
                    (flush.done)(Err(KvError::NotFlushed { why }));
                }
            }
        };
        self.admin(request, Box::new(chosen));
    }

    /// Advances the waiting flushes.
    pub(crate) fn run_flushes(self: &Arc<Self>) {
        let now_ms = self.now_ms();
        for flush in self.flushes_due() {
            let is_late = now_ms >= flush.until_ms;
            match &flush.state {
                FlushState::AwaitingRetry { why, .. } if is_late => {
                    let why = why.clone();
                    self.give_up(flush, why, |why| KvError::NotFlushed { why });
                }
                FlushState::AwaitingRetry { not_before_ms, .. } if now_ms >= *not_before_ms => {
                    self.request_reports(flush);
                }
                FlushState::AwaitingRetry { .. } => self.flush_later(flush),
                FlushState::AwaitingAdoption { ring, floor } => {
                    match self.missing_adopters(*ring, flush.w) {
                        None => (flush.done)(Ok(*floor)),
                        Some(why) if is_late => {
                            self.give_up(flush, why, |why| KvError::MaybeFlushed { why });
                        }
                        Some(_) => self.flush_later(flush),
                    }
                }
            }
        }
    }

    /// Fails `flush` with the reason `why`, followed by the members that cannot save the ring.
    fn give_up(&self, flush: Flush, why: String, error: fn(String) -> KvError) {
        let on_reports = move |reports: BTreeMap<NodeName, Report>| {
            let unable = reports.iter().filter_map(|(node, report)| {
                let mut troubles = report.troubles.iter();
                let not_saved =
                    troubles.find(|trouble| trouble.cause == AlarmKind::RingNotSaved)?;
                Some(format!("{node}: {}", not_saved.what))
            });
            let why: Vec<String> = std::iter::once(why).chain(unable).collect();
            (flush.done)(Err(error(why.join("; "))));
        };
        self.reports(REPORT_TIMEOUT_MS, Box::new(on_reports));
    }

    /// Describes the members that must still adopt `ring`. `None` if there are none.
    fn missing_adopters(&self, ring: RingId, w: u8) -> Option<String> {
        let view = self.view();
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
        Some(format!(
            "too few of {row:?} are known to have adopted the new ring"
        ))
    }
}

/// Returns how many of `n` replicas intersect every write quorum: n - w + 1.
fn needed(n: usize, w: u8) -> usize {
    let n = u8::try_from(n).unwrap_or(u8::MAX);
    usize::from(n - w.clamp(1, majority(n)) + 1)
}
