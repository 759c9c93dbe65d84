//! Cuts the power of several nodes at once, and reads as soon as all are up again.
//!
//! Each outage writes a key while up to two of its owners are down. The power fails just after the
//! acknowledgement, and one owner loses its unsynced writes. No exchange completes until the outage
//! ends, as if the replicas were large, and hints and the reports of them are slow.
//!
//! **Invariant 58:** every read that starts at a node that sees all members up succeeds, and a get
//! returns that write.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::RngExt;
use rand::seq::SliceRandom;
use rkv_kv::collections::ElementSelection;
use rkv_kv::{Done, KvError, NodeCore, Write};
use rkv_messages::message::{Answer, Command, Message, RequestId};
use rkv_messages::rebuilding;
use rkv_quorum::policy::{GetOptions, PutOptions};
use rkv_quorum::{GetOutcome, PutOutcome};
use rkv_ring::Slot;

use super::{SimEvent, World};
use crate::disk::Crash;

/// The time within which the nodes notice a killed owner.
const DETECTED_MS: u64 = 2_500;
const RESTART_MS: Range<u64> = 1..300;
/// A downtime after which the stores are quarantined until their peers have reported.
const LONG_DOWNTIME_MS: u64 = 13_000;
/// The delay of hints and of the reports of them.
const HINT_DELAY_MS: u64 = 400;
const READ_INTERVAL_MS: u64 = 100;
const READ_ROUNDS: u64 = 25;
/// The time from the restart until the end of the outage.
const REBUILD_MS: u64 = 5_000;

/// A step of an outage.
pub(super) enum PowerEvent {
    Write { node: usize },
    CutOnceWritten,
    Read,
    End,
}

/// The results of an outage's requests.
#[derive(Default)]
struct Results {
    /// Whether the write was acknowledged; `None` until it ends.
    is_written: Option<bool>,
    pending_reads: usize,
    violation: Option<String>,
}

/// The outage in progress, or the last one.
#[derive(Default)]
pub(super) struct PowerFailure {
    key: String,
    /// The owners of the key. The first one loses writes, and the last `absent` miss the write.
    owners: Vec<usize>,
    absent: usize,
    is_long: bool,
    is_rebuilding: bool,
    /// The time of the last read. A listing waits for the hints, so they are not delayed after it.
    last_read_ms: u64,
    results: Arc<Mutex<Results>>,
    /// The unanswered gets of full reads, with their coordinators. Only the injected bug needs them.
    full_reads: BTreeSet<(usize, RequestId)>,
}

impl PowerFailure {
    fn description(&self) -> &'static str {
        match self.absent {
            _ if self.is_long => "long power failure",
            2 => "power failure after a hinted write",
            _ => "power failure",
        }
    }

    /// Returns the callback of a read, which must succeed with a result that `is_valid`.
    fn checked<T: 'static>(
        &self,
        read: &'static str,
        is_valid: fn(&T) -> bool,
    ) -> Done<Result<T, KvError>> {
        let (results, event) = (self.results.clone(), self.description());
        results.lock().pending_reads += 1;
        Box::new(move |result| {
            let mut results = results.lock();
            results.pending_reads -= 1;
            let symptom = match result {
                Ok(found) if is_valid(&found) => return,
                Ok(_) => "missed an acknowledged write".to_owned(),
                Err(error) => format!("failed: {error}"),
            };
            (results.violation).get_or_insert(format!("{event}: {read} {symptom}"));
        })
    }

    /// Returns the function that starts one read of each kind.
    fn reads(&self) -> impl FnOnce(&NodeCore) + use<> {
        let key = Bytes::from(self.key.clone());
        let get = self.checked("a get", |got: &GetOutcome| got.object.is_some());
        let elements = self.checked("a read of elements", |_| true);
        let listing = self.checked("a listing", |found: &(u64, Vec<Bytes>)| found.0 > 0);
        move |engine| {
            let keyspace = engine.catalog().default_keyspace();
            (engine.keys()).get(keyspace, &key, &GetOptions::default(), get);
            (engine.collection_reader()).read(keyspace, b"h0", ElementSelection::All, elements);
            (engine.scanner()).keys_in_slot(keyspace, Slot::of(&key), 1, listing);
        }
    }
}

impl World {
    /// Kills the owners that miss the write, and schedules it.
    pub(super) fn begin_power_failure(&mut self) {
        let first = self.nodes[0].running.as_ref();
        let Some(engine) = first.filter(|_| self.is_ring_stable()).map(|it| &it.engine) else {
            return self.push(READ_INTERVAL_MS, SimEvent::OutageBegins);
        };
        let key = format!("power{}", self.now());
        let (_, preflist) = engine.preflist(key.as_bytes());
        let is_owner = |node: &usize| {
            let name = &self.nodes[*node].name;
            preflist.places.iter().any(|owner| owner.node == *name)
        };
        let (mut owners, others): (Vec<_>, Vec<_>) = (0..self.nodes.len()).partition(is_owner);
        owners.shuffle(&mut self.rng);
        let absent = self.rng.random_range(0..owners.len());
        for node in owners.iter().rev().take(absent) {
            self.crash(*node, Crash::Kill);
        }
        let has_time = self.now() + DETECTED_MS + LONG_DOWNTIME_MS < self.options.trouble_ms;
        self.power_failure = PowerFailure {
            key,
            owners,
            absent,
            is_long: has_time && self.rng.random_range(0..3) == 0,
            ..PowerFailure::default()
        };
        self.push(
            DETECTED_MS,
            SimEvent::Power(PowerEvent::Write { node: others[0] }),
        );
    }

    pub(super) fn power_event(&mut self, event: PowerEvent) {
        let results = self.power_failure.results.clone();
        let violation = results.lock().violation.take();
        self.observer.power_failure_checked(violation);
        match event {
            _ if self.healed => {}
            PowerEvent::Write { node } => self.write_before_power_failure(node),
            PowerEvent::CutOnceWritten if results.lock().is_written.is_none() => {
                self.push(1, SimEvent::Power(PowerEvent::CutOnceWritten))
            }
            PowerEvent::CutOnceWritten => self.fail_power(),
            PowerEvent::Read => self.read_after_power_failure(),
            PowerEvent::End => {
                let (pending, event) = (
                    results.lock().pending_reads,
                    self.power_failure.description(),
                );
                let violation =
                    (pending > 0).then(|| format!("{event}: {pending} reads still wait"));
                self.observer.power_failure_checked(violation);
                self.power_failure.is_rebuilding = false;
                self.end_outage();
            }
        }
    }

    fn write_before_power_failure(&mut self, node: usize) {
        let (key, results) = (
            self.power_failure.key.clone(),
            self.power_failure.results.clone(),
        );
        let done = Box::new(move |result: Result<PutOutcome, KvError>| {
            results.lock().is_written = Some(result.is_ok());
        });
        let write = Write::Value {
            body: Bytes::from_static(b"written"),
            at_ms: None,
        };
        self.with(node, |engine| {
            let keyspace = engine.catalog().default_keyspace();
            (engine.keys()).put(
                keyspace,
                key.as_bytes(),
                write,
                &PutOptions::default(),
                done,
            );
        });
        self.push(1, SimEvent::Power(PowerEvent::CutOnceWritten));
    }

    /// Cuts the power of the first owner and of some other nodes, and restarts all that are down.
    fn fail_power(&mut self) {
        let (loser, is_long) = (self.power_failure.owners[0], self.power_failure.is_long);
        self.count(self.power_failure.description());
        self.power_failure.is_rebuilding = true;
        let downtime_ms = if is_long { LONG_DOWNTIME_MS } else { 0 };
        for node in 0..self.nodes.len() {
            if node != loser {
                self.nodes[node].disk.sync_all();
            }
            if node == loser || is_long || self.rng.random_range(0..4) > 0 {
                self.crash(node, Crash::PowerCut);
                // A node that was already down finds its host restarted too.
                self.nodes[node].power_cut = true;
            }
            let after_ms = downtime_ms + self.rng.random_range(RESTART_MS);
            self.push(after_ms, SimEvent::Start { node });
        }
        for round in 0..READ_ROUNDS {
            let after_ms = downtime_ms + RESTART_MS.end + round * READ_INTERVAL_MS;
            self.push(after_ms, SimEvent::Power(PowerEvent::Read));
            self.power_failure.last_read_ms = self.now() + after_ms;
        }
        self.push(downtime_ms + REBUILD_MS, SimEvent::Power(PowerEvent::End));
    }

    fn read_after_power_failure(&mut self) {
        let node = self.rng.random_range(0..self.nodes.len());
        let sees_all = self.nodes[node].running.as_ref().is_some_and(|running| {
            let view = running.engine.view();
            view.peers().all(|peer| view.is_up(peer))
        });
        let is_written = self.power_failure.results.lock().is_written == Some(true);
        if sees_all && is_written && self.all_run() {
            let reads = self.power_failure.reads();
            self.with(node, |engine| reads(engine));
        }
    }

    /// Returns the delay that a power failure adds to a message; `None` if it is lost.
    pub(super) fn rebuild_delay_ms(&self, message: &Message) -> Option<u64> {
        match message {
            _ if self.healed || !self.power_failure.is_rebuilding => Some(0),
            Message::AskSums { .. } => None,
            _ if self.now() > self.power_failure.last_read_ms => Some(0),
            Message::Fill { .. } | Message::HintsAre { .. } => Some(HINT_DELAY_MS),
            _ => Some(0),
        }
    }

    /// Counts the replies of rebuilding replicas, and injects the bug `catching_up_counts`.
    pub(super) fn observe_full_read(&mut self, from: usize, to: usize, message: &mut Message) {
        match message {
            _ if !self.options.power_failures => {}
            Message::Command {
                id,
                command: Command::Get { .. },
                body,
                ..
            } if self.options.catching_up_counts && rebuilding::parse_request(body).is_some() => {
                self.power_failure.full_reads.insert((from, *id));
            }
            Message::Answer { id, answer, body } => {
                if self.power_failure.full_reads.remove(&(to, *id)) && *answer == Answer::CatchingUp
                {
                    *answer = rebuilding::wrap(match body.is_empty() {
                        true => &Answer::NotFound,
                        false => &Answer::Found,
                    });
                }
                if rebuilding::unwrap(answer).is_some() {
                    self.count("reply of a rebuilding replica");
                }
            }
            _ => {}
        }
    }
}
