//! The course of a run: random faults, the scenario, and random faults during the recovery from it.

use std::ops::Range;

use futures::future::join;
use rkv_ring::Status;

use super::clients::Moment;
use super::plan::{Churn, Scenario};
use super::{SITES, Sites};
use crate::disk::Crash;
use crate::links::Port;
use crate::options::Rollback;
use crate::world::SimEvent;
use crate::world::corruption::StorageEvent;

/// The duration of random faults.
const BURST_MS: Range<u64> = 4_000..9_000;
/// Long enough to reap a tombstone, if nothing prevents that.
pub(super) const LONG_MS: Range<u64> = 12_000..20_000;
/// The time before the scenario, in which the horizons begin to advance.
const CALM_MS: Range<u64> = 6_000..20_000;

impl Sites {
    pub(super) async fn inject_faults(&self) {
        let is_late = self.plan.scenario == Scenario::LatePairing;
        let has_first_burst = self.runtime.one_in(2);
        let churns_first = SITES.map(|_| has_first_burst && self.runtime.one_in(2));
        if !is_late {
            self.pair().await;
        }
        if has_first_burst {
            // The faults often interrupt the first copy.
            self.runtime.pause(0..3_000).await;
            self.burst(churns_first).await;
        }
        self.until("link", || is_late || self.is_linked()).await;
        self.write_timed_keys(Moment::BeforeScenario).await;
        self.runtime.pause(CALM_MS).await;
        self.log(|| "the scenario begins".to_owned());
        self.play_scenario(self.plan.victim).await;
        self.log(|| "the scenario ends".to_owned());
        let recovery = async {
            match self.plan.scenario {
                Scenario::LatePairing => self.pair().await,
                Scenario::SiteRollback | Scenario::SiteClone => {
                    self.end_fork(self.plan.victim).await;
                    self.verdict.borrow_mut().end_fork(self.runtime.now_ms());
                }
                Scenario::ForcedRecovery => {
                    // Without a fork, only a comparison can repair the loss.
                    if self.has_diverged().await {
                        self.end_fork(self.plan.victim).await;
                    }
                    self.verdict.borrow_mut().end_fork(self.runtime.now_ms());
                }
                _ => {}
            }
        };
        join(recovery, self.burst(churns_first.map(|it| !it))).await;
        self.is_over.set(true);
        self.runtime.pause(0..3_000).await;
        self.write_timed_keys(Moment::AfterRecovery).await;
    }

    /// Sleeps for a random time. Returns `false`, and early, if the faults have ended.
    pub(super) async fn pause_unless_over(&self, range_ms: Range<u64>) -> bool {
        let until_ms = self.runtime.now_ms() + self.runtime.random(range_ms);
        while !self.is_over.get() && self.runtime.now_ms() < until_ms {
            self.runtime
                .sleep((until_ms - self.runtime.now_ms()).min(1_000))
                .await;
        }
        !self.is_over.get()
    }

    /// Returns whether all nodes of a site are running members with complete replicas.
    pub(super) fn is_stable(&self, site: usize) -> bool {
        let (ring, world) = (self.ring(site), self.world(site));
        ring.members.len() == world.nodes.iter().filter(|it| !it.left).count()
            && ring.members.values().all(|it| it.status == Status::Valid)
            && (ring.moves.is_empty() && ring.next.is_empty())
            && (world.all_run() && !world.catches_up())
            && (world.membership_fault_is_over() && world.rollback_steps == 0)
    }

    /// Runs the nemeses of both sites, and disturbs the link.
    async fn burst(&self, churns: [bool; 2]) {
        let runtime = &self.runtime;
        for site in SITES {
            let mut world = self.world(site);
            (world.healed, world.loss_percent) = (false, runtime.pick(&[0, 0, 1, 3]));
            world
                .queue
                .retain(|it| !matches!(it, SimEvent::Nemesis | SimEvent::DiskFails));
            world.push(runtime.random(0..1_000), SimEvent::Nemesis);
            if world.options.disks_fail {
                world.push(runtime.random(0..3_000), SimEvent::DiskFails);
            }
            if world.options.storage_faults {
                world.push(
                    runtime.random(0..700),
                    SimEvent::Storage(StorageEvent::Inject),
                );
            }
            match self.plan.churn[site] {
                Churn::Resizes => world.options.resizes = true,
                Churn::Weights => world.options.fidgets = true,
                Churn::Leave if churns[site] => world.options.leaves = true,
                Churn::Fault(fault) if churns[site] => world.options.upheaval = Some(fault),
                _ => {}
            }
        }
        self.link.state.lock().is_lossy = true;
        let until_ms = runtime.now_ms() + runtime.random(BURST_MS);
        while runtime.now_ms() < until_ms {
            self.link.state.lock().is_cut = SITES.map(|_| runtime.one_in(6));
            if runtime.one_in(6) {
                self.partition(runtime.pick(&SITES));
            }
            if self.plan.changes_n && runtime.one_in(3) {
                self.request_other_n(runtime.pick(&SITES));
            }
            runtime.pause(300..2_000).await;
        }
        SITES.into_iter().for_each(|site| self.world(site).heal());
        let mut link = self.link.state.lock();
        (link.is_cut, link.is_lossy) = ([false; 2], false);
    }

    /// Divides the nodes of a site into two sides.
    fn partition(&self, site: usize) {
        self.count("site partitioned");
        let mut world = self.world(site);
        let (one, other): (Vec<_>, Vec<_>) =
            (0..world.nodes.len()).partition(|_| self.runtime.one_in(2));
        for (a, b) in one.iter().flat_map(|a| other.iter().map(move |b| (*a, *b))) {
            world.cut_one_way(a, b, Port::ALL);
            world.cut_one_way(b, a, Port::ALL);
        }
    }

    /// Lets the scenario's fault last.
    pub(super) async fn last_for(&self, range_ms: Range<u64>) {
        self.write_timed_keys(Moment::EarlyInScenario).await;
        self.runtime.pause(range_ms).await;
        self.write_timed_keys(Moment::LateInScenario).await;
        self.runtime.pause(0..2_000).await;
    }

    async fn play_scenario(&self, site: usize) {
        let (runtime, nodes) = (&self.runtime, self.world(site).nodes.len());
        match self.plan.scenario {
            Scenario::Switchovers | Scenario::LatePairing => runtime.pause(0..LONG_MS.start).await,
            Scenario::Cut | Scenario::Overflow => {
                self.count("link cut");
                self.link.state.lock().is_cut = SITES.map(|it| it == site || runtime.one_in(3));
                self.last_for(LONG_MS).await;
            }
            Scenario::Absence => {
                self.until("stable site", || self.is_stable(site)).await;
                self.count("long absence");
                let node = runtime.random(0..nodes as u64) as usize;
                // It still receives writes, but cannot export them.
                for peer in (0..nodes).filter(|it| *it != node) {
                    self.world(site).cut_one_way(node, peer, &[Port::Peer]);
                }
                runtime.pause(500..2_500).await;
                self.world(site).crash(node, Crash::Kill);
                self.world(site).restore_links();
                self.last_for(LONG_MS).await;
                self.world(site).push(1, SimEvent::Start { node });
            }
            Scenario::NodeRollback => {
                self.until("stable site", || {
                    self.is_stable(site) && self.world(site).may_lose()
                })
                .await;
                self.count("node rolled back");
                self.world(site).options.rollback =
                    Some(runtime.pick(&[Rollback::Recent, Rollback::Old]));
                self.world(site).plan_rollback_of_one();
                self.until("recovery", || {
                    self.is_stable(site) && self.world(site).may_lose()
                })
                .await;
            }
            Scenario::SiteRollback => self.roll_back(site).await,
            Scenario::SiteClone => self.clone_site(site).await,
            Scenario::NodeClone => self.clone_node(site).await,
            Scenario::ForcedRecovery => self.recover_by_force(site).await,
            Scenario::LostKeys => {
                self.lose_keys(if self.plan.is_shared { site } else { 1 })
                    .await;
                self.last_for(1_000..6_000).await;
            }
            Scenario::ReturnedKey => self.bring_key_back().await,
            Scenario::SiteClocks => {
                runtime.pause(0..LONG_MS.start).await;
                self.count("clocks of a site stepped");
                let offset_ms = runtime.random(1_000..12_000) as i64 * runtime.pick(&[-1, 1]);
                (0..nodes).for_each(|it| self.world(site).store_clock(it, offset_ms));
                self.last_for(1_000..12_000).await;
                (0..nodes).for_each(|it| self.world(site).store_clock(it, 0));
            }
        }
    }
}
