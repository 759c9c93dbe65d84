//! FLUSHALL: empties a keyspace by raising its floor.
//!
//! Whatever is stamped at or below the floor, a hybrid time, is deleted. The node that is asked gathers what every
//! reachable member holds and could have stamped, has the highest of it put into the next ring, and answers when every
//! reachable member has adopted that ring. Both times n - w + 1 owners of each row must be among them. Such a set meets
//! every set of w, so no write acknowledged before lies above the floor, and none that begins after the answer lies below
//! it. See `Flush` in `quorum/ALGORITHM.md`.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rkv_messages::message::Report;
use rkv_messages::trouble::Cause;
use rkv_quorum::policy::{PutOptions, PutPolicy, majority};
use rkv_ring::cluster::{AdminReply, AdminRequest};
use rkv_ring::plan::Refusal;
use rkv_ring::{NodeName, RingId};
use rkv_vnode::Fault;

use crate::engine::{Done, Engine};
use crate::error::KvError;
use crate::keyspace::Keyspace;
use crate::replica::KV;
use crate::store::is_there;

/// How long a flush may take, and [`ASK_MS`] more to find out who is in its way: an epoch is at most a second away, and one that is not agreed on takes five to say so.
const WITHIN_MS: u64 = 12_000;
/// How long members may take to say what they hold.
const ASK_MS: u64 = 1_000;
/// How long is waited before they are asked again.
const AGAIN_MS: u64 = 100;

/// A flush under way that waits for time to pass.
pub(crate) struct Flush {
    keyspace: u32,
    /// How many places acknowledge a write of it.
    w: u8,
    until_ms: u64,
    waits: Waits,
    done: Done<Result<u64, KvError>>,
}

enum Waits {
    /// To ask again what is held.
    ToAsk { not_before_ms: u64, why: String },
    /// Until all go by this ring, which has this floor.
    ForAll { ring: RingId, floor: u64 },
}

impl Engine {
    /// Kills everything in `keyspace` that was acknowledged before this call; tells the floor.
    pub fn flush(self: &Arc<Self>, keyspace: &Keyspace, done: Done<Result<u64, KvError>>) {
        if !self.view().serves() {
            return done(Err(KvError::NotServing));
        }
        if let Err(error) = self.check_joined() {
            return done(Err(error));
        }
        let n = self.view().ring().replicas;
        let policy = PutPolicy::new(&PutOptions::default(), &keyspace.defaults, n);
        let checked = is_there(&self.view(), keyspace).and_then(|()| Ok(policy?));
        let w = match checked {
            Ok(policy) => policy.w,
            Err(error) => return done(Err(error)),
        };
        self.ask_what_is_held(Flush {
            keyspace: keyspace.id,
            w,
            until_ms: self.now_ms() + WITHIN_MS,
            waits: Waits::ToAsk {
                not_before_ms: 0,
                why: String::new(),
            },
            done,
        });
    }

    /// The same of all keyspaces; the first error, if there is one, when all have ended.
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
                // One that was dropped meanwhile is empty too.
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

    fn ask_what_is_held(self: &Arc<Self>, flush: Flush) {
        let engine = Arc::downgrade(self);
        let heard = move |reports| {
            if let Some(engine) = Weak::upgrade(&engine) {
                engine.heard_what_is_held(flush, &reports);
            }
        };
        self.reports(ASK_MS, Box::new(heard));
    }

    fn heard_what_is_held(
        self: &Arc<Self>,
        mut flush: Flush,
        reports: &BTreeMap<NodeName, Report>,
    ) {
        match self.floor_above(reports, flush.w) {
            Ok(floor) => self.raise(flush, floor),
            Err(why) => {
                flush.waits = Waits::ToAsk {
                    not_before_ms: self.now_ms() + AGAIN_MS,
                    why,
                };
                self.flush_later(flush);
            }
        }
    }

    /// The hybrid time that everything acknowledged so far lies at or below; or why that cannot be told.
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
            let told = row.iter().filter(|node| is_whole(node, partition)).count();
            if told < needed(row.len(), w) {
                return Err(format!(
                    "{told} of {} replicas of partition {partition} tell what they hold",
                    row.len()
                ));
            }
        }
        if self.host().fault() == Fault::FloorOfOneClock {
            return Ok(self.clock_reading());
        }
        let told = reports
            .values()
            .map(|report| report.newest.max(report.clock));
        Ok(told.max().unwrap_or(0).max(self.clock_reading()))
    }

    fn raise(self: &Arc<Self>, flush: Flush, floor: u64) {
        let request = AdminRequest::Flush {
            keyspace: flush.keyspace,
            floor,
        };
        let engine = Arc::downgrade(self);
        let chosen = move |result: Result<AdminReply, Refusal>| {
            let Some(engine) = Weak::upgrade(&engine) else {
                return;
            };
            match result {
                Ok(AdminReply::Done { ring }) => {
                    let waits = Waits::ForAll { ring, floor };
                    engine.flush_later(Flush { waits, ..flush });
                }
                Ok(AdminReply::Plan(_)) | Err(Refusal::NoMajority) => {
                    let why = Refusal::NoMajority.message();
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

    /// Looks after the flushes that wait.
    pub(crate) fn run_flushes(self: &Arc<Self>) {
        let now_ms = self.now_ms();
        for flush in self.flushes_due() {
            let is_late = now_ms >= flush.until_ms;
            match &flush.waits {
                Waits::ToAsk { why, .. } if is_late => {
                    let why = why.clone();
                    self.give_up(flush, why, |why| KvError::NotFlushed { why });
                }
                Waits::ToAsk { not_before_ms, .. } if now_ms >= *not_before_ms => {
                    self.ask_what_is_held(flush);
                }
                Waits::ToAsk { .. } => self.flush_later(flush),
                Waits::ForAll { ring, floor } => match self.lacks(*ring, flush.w) {
                    None => (flush.done)(Ok(*floor)),
                    Some(why) if is_late => {
                        self.give_up(flush, why, |why| KvError::MaybeFlushed { why });
                    }
                    Some(_) => self.flush_later(flush),
                },
            }
        }
    }

    /// Ends `flush` with an error: `why`, and which members cannot follow the ring.
    fn give_up(&self, flush: Flush, why: String, error: fn(String) -> KvError) {
        let heard = move |reports: BTreeMap<NodeName, Report>| {
            let unable = reports.iter().filter_map(|(node, report)| {
                let mut troubles = report.troubles.iter();
                let not_saved = troubles.find(|trouble| trouble.cause == Cause::RingNotSaved)?;
                Some(format!("{node}: {}", not_saved.what))
            });
            let why: Vec<String> = std::iter::once(why).chain(unable).collect();
            (flush.done)(Err(error(why.join("; "))));
        };
        self.reports(ASK_MS, Box::new(heard));
    }

    /// Who has not adopted `ring` yet of those who must have, in words; `None`: nobody.
    fn lacks(&self, ring: RingId, w: u8) -> Option<String> {
        let view = self.view();
        let has = |node: &NodeName| {
            let seen = view.seen(node);
            seen.is_some_and(|seen| seen == ring || seen.supersedes(&ring))
        };
        if let Some(node) = view.peers_up().find(|node| !has(node)) {
            return Some(format!("{node} does not know of it yet"));
        }
        let rows = &view.ring().rows;
        let few = |row: &&Vec<NodeName>| {
            row.iter().filter(|node| has(node)).count() < needed(row.len(), w)
        };
        let row = rows.iter().find(few)?;
        Some(format!("too few of {row:?} are known to know of it"))
    }
}

/// How many of the `n` places of a row meet every set of places that acknowledges a write: n - w + 1.
fn needed(n: usize, w: u8) -> usize {
    let n = u8::try_from(n).unwrap_or(u8::MAX);
    usize::from(n - w.clamp(1, majority(n)) + 1)
}
