//! Makes a third keyspace take new copies of the first site, with a second fault during each.
//!
//! Invariant 35: once a standby has a complete copy, it has one at all times. Each copy that is
//! swapped in is also subject to invariant 33.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use futures::future::join3;
use rkv_changes::Reader;
use rkv_changes::mirror::{self, Follower, Round, StagingFollower};
use rkv_raft::Fault;
use rkv_ring::change_log::{StandbyChange, StandbyRecord};
use rkv_ring::cluster::AdminRequest;
use rkv_ring::keyspace::Settings;
use rkv_ring::keyspace::staging::staged_name;
use rkv_ring::{ChangeLogChange, KeyspaceChange, Ring};

use super::{SITES, Scenario, standby};

/// The name of the keyspace and of its consumer.
const NAME: &str = "spare";
/// Its index for the runtime. That of a staged keyspace is higher by the keyspace's number.
const SITE: usize = SITES.len();
/// The time in which a node's groups receive its ring.
const SETTLE_MS: u64 = 300;

/// Returns the keyspace that the runtime's index stands for.
pub(crate) fn keyspace_of(site: usize) -> String {
    match site.checked_sub(SITE) {
        None => SITES[site].to_owned(),
        Some(0) => NAME.to_owned(),
        Some(number) => staged_name(NAME, number as u32),
    }
}

fn number_in(ring: &Ring) -> Option<u32> {
    Some(ring.keyspaces.named(NAME)?.0)
}

/// The state that the mirror's clients share with the world.
#[derive(Default)]
pub(crate) struct Spare {
    pub(crate) requests: RefCell<Vec<AdminRequest>>,
    pub(crate) wants_crash: Cell<bool>,
    fault: Fault,
    /// The latest ring of any node.
    ring: RefCell<Option<Arc<Ring>>>,
    /// The keyspace number that all nodes route to, and the time since which they do.
    agreed: Cell<Option<(u32, u64)>>,
    /// The number of the copy whose replacement an operator has permitted.
    outdated: Cell<Option<u32>>,
    /// The time until which the followers cannot reach the source.
    cut_until_ms: Cell<u64>,
    was_complete: Cell<bool>,
    /// Whether a forced recovery may have cost a part of a copy.
    is_recovered: Cell<bool>,
}

impl Spare {
    pub(super) fn new(fault: Fault) -> Spare {
        Spare {
            fault,
            ..Spare::default()
        }
    }

    /// Records the ring of each node, or `None` for one that is down.
    pub(crate) fn observe(&self, rings: Vec<Option<Arc<Ring>>>, now_ms: u64) {
        let known = self.ring.take();
        let latest = rings
            .iter()
            .flatten()
            .chain(&known)
            .max_by_key(|it| (it.lineage, it.epoch));
        let number = latest.and_then(|it| number_in(it));
        let number = number.filter(|_| {
            rings
                .iter()
                .all(|it| it.as_deref().and_then(number_in) == number)
        });
        if number != self.agreed.get().map(|it| it.0) {
            self.agreed.set(number.map(|it| (it, now_ms)));
        }
        self.ring.replace(latest.cloned());
    }

    pub(crate) fn record_recovery(&self, keyspace: &str) {
        self.is_recovered
            .set(self.is_recovered.get() || keyspace.starts_with(NAME));
    }

    pub(super) async fn run(&self, scenario: &Scenario) {
        let (follower, rival) = (self.follow(scenario, 200), self.follow(scenario, 4_000));
        join3(follower, rival, self.check(scenario)).await;
    }

    /// Requests a change that fails if another has followed `ring`, as a standby does.
    fn request(&self, ring: &Ring, change: KeyspaceChange) {
        let version = ring.change_log.standby.version + 1;
        let change = ChangeLogChange::Standby(Box::new(StandbyChange {
            record: StandbyRecord {
                version,
                ..StandbyRecord::default()
            },
            added_consumers: vec![NAME.to_owned()],
            keyspaces: vec![change],
            ..StandbyChange::default()
        }));
        self.requests
            .borrow_mut()
            .push(AdminRequest::ChangeLog(change));
    }

    async fn follow(&self, scenario: &Scenario, max_pause_ms: u64) {
        let (runtime, source) = (&scenario.runtime, &scenario.sites[0]);
        let (target, new_follower) = (runtime.transport(SITE), || Follower::new(1, NAME, true));
        let mut running: Option<((u32, bool), StagingFollower)> = None;
        loop {
            runtime.pause(max_pause_ms).await;
            if runtime.now_ms() >= scenario.until_ms {
                return;
            }
            let ring = self.ring.borrow().clone();
            let Some(ring) = ring.filter(|_| runtime.now_ms() >= self.cut_until_ms.get()) else {
                continue;
            };
            let name = NAME.to_owned();
            let Some(number) = number_in(&ring) else {
                let settings = Settings::of(&[("rule", "strong"), ("shards", "2..4")]);
                self.request(&ring, KeyspaceChange::Create { name, settings });
                continue;
            };
            let assignment = (number, self.outdated.get() == Some(number));
            running.take_if(|it| it.0 != assignment);
            let (_, follower) = running.get_or_insert_with(|| {
                (
                    assignment,
                    StagingFollower::new((number, target.clone()), assignment.1, new_follower),
                )
            });
            let staged = ring
                .keyspaces
                .staged_for(NAME)
                .map(|(it, _)| (it, runtime.transport(SITE + it as usize)));
            let round = match self.fault == Fault::CopyReplacedInPlace && self.was_complete.get() {
                true => new_follower()
                    .advance(source, &target, 0)
                    .await
                    .map(Round::Followed),
                false => follower.advance(source, staged.as_ref(), 0).await,
            };
            let staged = staged_name(NAME, staged.map_or(0, |it| it.0));
            match round {
                Ok(Round::Followed(progress))
                    if progress.copied_percent.is_some() && self.was_complete.get() =>
                {
                    // The source is lost just after a copy has begun in place.
                    self.cut_until_ms.set(runtime.now_ms() + 2_000);
                }
                Ok(Round::Followed(_)) if self.was_complete.get() && runtime.below(3) == 0 => {
                    self.force_copy(scenario, number).await;
                }
                Ok(Round::Followed(_)) | Err(_) => {}
                Ok(Round::Staged(_) | Round::Swap) if runtime.below(3) == 0 => {
                    scenario.count("fault during a new copy");
                    match runtime.below(3) {
                        0 => running = None,
                        1 => self
                            .cut_until_ms
                            .set(runtime.now_ms() + runtime.below(3_000)),
                        _ => self.wants_crash.set(true),
                    }
                }
                Ok(Round::Staged(_)) => {}
                Ok(Round::Stage) => self.request(
                    &ring,
                    KeyspaceChange::Stage {
                        name,
                        settings: Settings::default(),
                    },
                ),
                Ok(Round::Swap) => {
                    scenario.count("new copy complete");
                    self.request(&ring, KeyspaceChange::Swap { staged });
                }
                Ok(Round::Unstage | Round::NoRoom) => {
                    self.request(&ring, KeyspaceChange::Drop { name: staged })
                }
            }
        }
    }

    /// Declares the copy outdated, or lets the source delete changes that the copy lacks.
    async fn force_copy(&self, scenario: &Scenario, number: u32) {
        let (runtime, source) = (&scenario.runtime, &scenario.sites[0]);
        // The log of a site that is a mirror has another consumer, which releases nothing.
        if scenario.is_closed[0].get() != Some(false) || runtime.below(4) == 0 {
            return self.outdated.set(Some(number));
        }
        self.cut_until_ms.set(runtime.now_ms() + 8_000);
        source.sleep(700).await;
        let mut reader = Reader::new(source.clone());
        // After a failure, the follower merely catches up.
        if let Ok(released) = reader.latest().await
            && reader.acknowledge(NAME, released).await.is_ok()
        {
            while runtime.now_ms() < self.cut_until_ms.get().min(scenario.until_ms) {
                if reader
                    .status()
                    .await
                    .is_ok_and(|it| it.oldest.ms + 500 >= released.ms)
                {
                    scenario.count("gap before a new copy");
                    break;
                }
                runtime.pause(600).await;
            }
        }
        self.cut_until_ms.set(0);
    }

    /// Examines the copy that a promotion would find.
    async fn check(&self, scenario: &Scenario) {
        let (runtime, target) = (&scenario.runtime, scenario.runtime.transport(SITE));
        while runtime.now_ms() < scenario.until_ms {
            runtime.pause(200).await;
            if self.ring.borrow().as_deref().and_then(number_in).is_none() {
                continue;
            }
            let Ok(status) = mirror::status(&target).await else {
                continue;
            };
            let is_complete = status.has_complete_copy() && status.position().is_some();
            if self.is_recovered.get() {
                return;
            } else if self.was_complete.replace(is_complete) && !is_complete {
                scenario.fail(format!("35 last copy: a complete copy became {status:?}"));
            }
            // Requests take random nodes, so a scan during a swap could read both copies.
            let agreed = self
                .agreed
                .get()
                .filter(|it| it.1 + SETTLE_MS < runtime.now_ms());
            if is_complete && agreed.is_some() && runtime.below(8) == 0 {
                // A failure only costs a sample.
                let _ = standby::sample(scenario, 0, &target, || self.agreed.get() == agreed).await;
            }
        }
    }
}
