//! Seeded simulation of a graceful shutdown while peers stop, crash or hang.
//!
//! A node runs [`Phase::sequence`] on a virtual clock, and learns of failures with a delay. The
//! work of each phase is a model: it takes a random time, and succeeds only if the
//! peers that it needs are really running. Calls to a group without a leader go through the real
//! [`RaftGateway`], which decides whether they count as in flight.
//!
//! The oracle knows the true times of the failures. It requires that each phase ends within its
//! documented limit, does not wait for work that cannot complete, and abandons no work that can.
//! Closing the store is not simulated. `FIRST=n SEEDS=1` replays a seed.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use rkv_groups::machine::SideEffect;
use rkv_groups::{Driver, Environment, Groups, Identity};
use rkv_messages::groups::GroupMessage;
use rkv_raft::{Options, StoreId};
use rkv_ring::NodeName;
use rkv_ring::keyspace::{STRONG_NAME, ShardChange};
use rkv_storage::engines::memory::Memory;
use rkv_storage::store::direct::Direct;
use rkv_storage::{Faults, Store};
use rkv_testkit::{Rng, seeds_by_tier};
use rkv_types::{KeyEvent, Limits};

use super::{Decision, Observation, Phase, PhaseWait, Replicas};
use crate::clock::MonotonicClock;
use crate::raft::admission::single_command;
use crate::raft::{Deadline, RaftCall, RaftGateway};

const NEVER: u64 = u64::MAX / 2;
/// The start of the shutdown. Peers may fail before it.
const SIGNAL_MS: u64 = 2_000;
/// The time within which a phase must react to a change.
const REACTION_MS: u64 = 100;

/// The environment of groups without a ring and with a stopped clock. They answer no call, so
/// their thread has no influence on a run.
struct Frozen;

impl Environment for Frozen {
    fn now_ms(&self) -> u64 {
        1
    }
    fn send(&self, _: &NodeName, _: GroupMessage, _: Bytes) {}
    fn run(&self, _: SideEffect) {}
    fn notify(&self, _: &str, _: &[KeyEvent]) {}
    fn begin(&self, _: String, _: u32, _: Option<u32>, _: StoreId) {}
    fn shards(&self, _: String, _: ShardChange) {}
}

fn leaderless_driver() -> Arc<Driver> {
    let store: Arc<dyn Store> = Arc::new(Direct::new(Arc::new(Memory::new()), Faults::default()));
    let identity = Identity {
        node: "a".into(),
        life: "a".into(),
        boot: 1,
        seed: 1,
        may_lack: false,
    };
    let groups = Groups::open(
        &identity,
        store.clone(),
        Options::default(),
        Limits::default(),
        1,
    );
    Arc::new(Driver::start(groups.unwrap(), store, Frozen).unwrap())
}

/// Starts a call that stays pending until it is dropped.
fn pending_call(gateway: &RaftGateway) -> LocalBoxFuture<'_, ()> {
    let request = single_command(vec!["GET".into(), "key".into()]);
    let call = RaftCall::new(STRONG_NAME, request, Deadline::AtMs(NEVER));
    let mut call = gateway.execute(call).map(drop).boxed_local();
    assert_eq!((&mut call).now_or_never(), None);
    call
}

#[derive(Debug)]
struct Peer {
    /// When it stops responding.
    failed_ms: u64,
    /// When the failure detector reports that.
    detected_ms: u64,
}

impl Peer {
    fn new(rng: &mut Rng, failures_per_mille: u64) -> Peer {
        let spread_ms = *rng.pick(&[SIGNAL_MS + 200, SIGNAL_MS + 8_000]);
        let at = if rng.chance(failures_per_mille) {
            rng.below(spread_ms)
        } else {
            NEVER
        };
        let (failed_ms, detected_ms) = match rng.below(3) {
            // A stopping peer announces that, and serves for another second.
            0 => (at + 1_000, at + rng.below(100)),
            // A crashed one refuses connections.
            1 => (at, at + rng.below(100)),
            // A hung one is suspected.
            _ => (at, at + 1_000 + rng.below(4_000)),
        };
        Peer {
            failed_ms,
            detected_ms,
        }
    }
}

#[derive(Debug)]
struct Scenario {
    peers: Vec<Peer>,
    /// The number of peers, from the first, that replicate database 0 besides this node.
    followers: usize,
    is_leaving: bool,
    is_master: bool,
    is_volatile: bool,
}

/// The course of one phase.
#[derive(Debug)]
struct Record {
    phase: Phase,
    started_ms: u64,
    /// When the work completes if the node keeps waiting.
    completes_ms: u64,
    ended_ms: u64,
    has_warned: bool,
}

impl Scenario {
    fn new(rng: &mut Rng) -> Scenario {
        let (count, failures_per_mille) = (rng.below(6), *rng.pick(&[300, 700, 1_000]));
        Scenario {
            peers: Vec::from_iter((0..count).map(|_| Peer::new(rng, failures_per_mille))),
            followers: count.min(*rng.pick(&[0, 2, 2, 4])) as usize,
            is_leaving: count > 0 && rng.chance(250),
            is_master: rng.chance(600),
            is_volatile: rng.chance(300),
        }
    }

    fn observe(&self, now_ms: u64) -> Observation {
        let up = |peers: &[Peer]| peers.iter().filter(|it| now_ms < it.detected_ms).count();
        Observation {
            awaits_removal: self.is_leaving,
            is_volatile: self.is_volatile,
            has_live_peer: up(&self.peers) > 0,
            is_master: self.is_master,
            replicas: Replicas {
                total: 1 + self.followers,
                up: 1 + up(&self.peers[..self.followers]),
            },
        }
    }

    /// Returns the time from which too few peers remain for `phase`, if each is lost at `lost_ms`.
    fn possible_until(&self, phase: Phase, lost_ms: fn(&Peer) -> u64) -> u64 {
        let (peers, needed) = match phase {
            Phase::Handover => (
                &self.peers[..self.followers],
                self.followers.div_ceil(2).max(1),
            ),
            Phase::Requests => return NEVER,
            _ => (&self.peers[..], 1),
        };
        let mut times = Vec::from_iter(peers.iter().map(lost_ms));
        times.sort_unstable();
        times.into_iter().nth_back(needed - 1).unwrap_or(0)
    }

    /// Returns when the work of a phase completes if it starts at `now_ms`.
    fn completion(&self, rng: &mut Rng, phase: Phase, now_ms: u64) -> u64 {
        let limit_ms = *rng.pick(&[200, 2_000, 15_000]);
        let at = now_ms + 1 + rng.below(limit_ms);
        let has_work = !matches!(phase, Phase::Drain(_));
        match has_work && at < self.possible_until(phase, |it| it.failed_ms) {
            true => at,
            false => NEVER,
        }
    }

    fn shut_down(&self, rng: &mut Rng, gateway: &RaftGateway, driver: &Driver) -> Vec<Record> {
        let mut job_calls = Vec::from_iter((0..rng.below(3)).map(|_| pending_call(gateway)));
        let client_call = rng.chance(200).then(|| pending_call(gateway));
        let (mut now_ms, mut records) = (SIGNAL_MS, Vec::new());
        for phase in Phase::sequence(Duration::from_secs(rng.below(2))) {
            let (started_ms, work_ms) = (now_ms, self.completion(rng, phase, now_ms));
            let awaits_calls = phase == Phase::Requests;
            if awaits_calls {
                // Background jobs stop with the listeners.
                job_calls.clear();
            }
            let mut wait = PhaseWait::new(phase);
            let has_warned = loop {
                match wait.step(Duration::from_millis(now_ms), &self.observe(now_ms)) {
                    Decision::Wait(interval) => now_ms += (interval.as_millis() as u64).max(1),
                    decision => break decision == Decision::GiveUp,
                }
                let is_complete = now_ms >= work_ms && (!awaits_calls || driver.in_flight() == 0);
                if is_complete || now_ms > started_ms + 60_000 {
                    break false;
                }
            };
            let is_blocked = awaits_calls && client_call.is_some();
            records.push(Record {
                phase,
                started_ms,
                completes_ms: if is_blocked { NEVER } else { work_ms },
                ended_ms: now_ms,
                has_warned,
            });
        }
        records
    }

    /// Returns the rule that a phase has violated.
    fn violation(&self, record: &Record) -> Option<&'static str> {
        let Record {
            phase,
            started_ms,
            completes_ms,
            ended_ms,
            has_warned,
        } = *record;
        let hopeless_ms = self.possible_until(phase, |it| it.detected_ms);
        // The limits are those of rel/OPERATING.md.
        let (is_needed, limit_ms, hopeless_ms) = match phase {
            Phase::Removal => (self.is_leaving, 3_000, hopeless_ms),
            Phase::Handover => (self.is_master, 3_000, hopeless_ms),
            Phase::LeaveGroups => (self.is_volatile, 10_000, hopeless_ms),
            // Load balancers rely on the whole delay, even if the peers fail meanwhile.
            Phase::Drain(delay) => (started_ms < hopeless_ms, delay.as_millis() as u64, NEVER),
            Phase::Requests => (true, 6_000, NEVER),
        };
        if !is_needed {
            return (ended_ms > started_ms || has_warned).then_some("ran a needless phase");
        }
        let deadline_ms = started_ms + limit_ms;
        let needs_operator = match phase {
            Phase::Removal | Phase::Requests => true,
            Phase::Handover | Phase::LeaveGroups => ended_ms < hopeless_ms,
            Phase::Drain(_) => false,
        };
        if ended_ms > deadline_ms {
            Some("exceeded its limit")
        } else if ended_ms > completes_ms + REACTION_MS {
            Some("waited although no work was left")
        } else if ended_ms > hopeless_ms.max(started_ms) + REACTION_MS {
            Some("waited for peers that were known to be down")
        } else if ended_ms < deadline_ms.min(completes_ms).min(hopeless_ms) {
            Some("abandoned work that could still complete")
        } else if has_warned != (needs_operator && ended_ms < completes_ms) {
            Some("omitted a warning or logged a false one")
        } else {
            None
        }
    }
}

#[test]
fn shutdown_is_bounded_and_waits_only_for_work_that_can_complete() {
    let (driver, clock) = (leaderless_driver(), MonotonicClock::start());
    // Only the creation of the gateway needs a runtime.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    let gateway = runtime.block_on(async { RaftGateway::new(driver.clone(), clock) });
    for seed in seeds_by_tier(2_000, 20_000) {
        let mut rng = Rng(seed);
        let scenario = Scenario::new(&mut rng);
        for record in scenario.shut_down(&mut rng, &gateway, &driver) {
            if let Some(violation) = scenario.violation(&record) {
                panic!("seed {seed}: the shutdown {violation}: {record:?} in {scenario:?}");
            }
        }
    }
    driver.close();
}
