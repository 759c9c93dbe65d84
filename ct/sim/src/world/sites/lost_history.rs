//! The scenarios in which a site forgets a part of its history: rollbacks, clones and forced
//! recoveries.

use std::collections::BTreeSet;

use rkv_groups::{Event, Groups};
use rkv_ring::cluster::AdminRequest;

use super::Sites;
use super::clients::DELETED_KEY;
use super::faults::LONG_MS;
use super::plan::DEFAULT;
use super::verdict::References;
use crate::disk::Crash;
use crate::links::Port;
use crate::node::SimNode;
use crate::world::SimEvent;
use crate::world::membership_faults::Backup;

/// The data directories of all nodes of a site at one moment.
pub(super) struct SiteImage {
    directories: Vec<Backup>,
    references: References,
}

impl Sites {
    pub(super) fn take_image(&self, site: usize) -> SiteImage {
        SiteImage {
            directories: Vec::from_iter(self.world(site).nodes.iter().map(Backup::of)),
            references: self.verdict.borrow().references[site].clone(),
        }
    }

    pub(super) fn restart_on(&self, site: usize, image: SiteImage) {
        self.verdict.borrow_mut().begin_fork(site, image.references);
        for (node, directory) in image.directories.into_iter().enumerate() {
            let mut world = self.world(site);
            world.crash(node, Crash::Kill);
            world
                .queue
                .retain(|event| !matches!(event, SimEvent::Deliver { .. }));
            world.push(self.runtime.random(20..400), SimEvent::Start { node });
            let sim = &mut world.nodes[node];
            sim.disk.put_back(directory.entries);
            *sim.ring_file.lock() = directory.ring;
            sim.folder_boot = directory.boot;
        }
    }

    /// Restarts all nodes of a site on copies of their data directories from one moment.
    pub(super) async fn roll_back(&self, site: usize) {
        let runtime = &self.runtime;
        self.until("stable site", || self.is_stable(site)).await;
        let image = self.take_image(site);
        self.last_for(0..6_000).await;
        // Half of the copies have a key whose tombstone the other site has reaped.
        let until_ms = runtime.now_ms() + runtime.pick(&[0, 2 * LONG_MS.end]);
        let deleted = (DELETED_KEY.into(), None);
        while runtime.now_ms() < until_ms
            && self.stored(1 - site, DEFAULT).0.0.contains_key(&deleted)
        {
            runtime.sleep(2_000).await;
        }
        self.count("site rolled back");
        self.restart_on(site, image);
        runtime.pause(2_000..6_000).await;
    }

    /// Lets a clone of a whole site take its place for a while, and then the original again.
    pub(super) async fn clone_site(&self, site: usize) {
        let runtime = &self.runtime;
        self.until("stable site", || self.is_stable(site)).await;
        // A partner that has seen nothing since the copy cannot tell the clone from the original.
        self.link.state.lock().is_cut = [runtime.one_in(2); 2];
        let clone = self.take_image(site);
        runtime.pause(500..4_000).await;
        let original = self.take_image(site);
        self.count("site cloned");
        self.restart_on(site, clone);
        self.link.state.lock().is_cut = [false; 2];
        self.last_for(2_000..LONG_MS.end).await;
        self.restart_on(site, original);
        runtime.pause(2_000..6_000).await;
    }

    /// Lets a clone of one node take its place, until the original returns and rejoins.
    pub(super) async fn clone_node(&self, site: usize) {
        let is_intact = || self.is_stable(site) && self.world(site).may_lose();
        self.until("stable site", is_intact).await;
        let nodes = self.world(site).nodes.len();
        let node = self.runtime.random(0..nodes as u64) as usize;
        let clone = Backup::of(&self.world(site).nodes[node]);
        self.last_for(0..1_000).await;
        self.count("node cloned");
        self.world(site).replace_with_clone(node, clone);
        let has_rejoined = || {
            let ring = self.ring(site);
            let world = self.world(site);
            world.nodes[node].life > 0 && !world.nodes[node].comes_back(&ring)
        };
        self.until("rejoin", || has_rejoined() && is_intact()).await;
    }

    /// Destroys a majority of a site's nodes, recovers it by force, and adds empty nodes.
    pub(super) async fn recover_by_force(&self, site: usize) {
        let runtime = &self.runtime;
        let is_intact = || self.is_stable(site) && self.world(site).may_lose();
        self.until("stable site", is_intact).await;
        // The first node survives, because the operator joins new nodes to it.
        let nodes = self.world(site).nodes.len();
        let lost = nodes / 2..nodes;
        if runtime.one_in(2) {
            // The survivors miss the last writes and records, which the other site can have.
            for survivor in 0..lost.start {
                for node in lost.clone() {
                    self.world(site).cut_one_way(node, survivor, Port::ALL);
                }
            }
        }
        self.last_for(0..2_000).await;
        self.verdict
            .borrow_mut()
            .begin_fork(site, References::default());
        lost.clone().for_each(|node| self.destroy(site, node));
        self.world(site).restore_links();
        while self.ring(site).members.len() == nodes {
            let wall_ms = self.wall_ms();
            let without = lost
                .clone()
                .map(|node| self.world(site).identity(node).name);
            let request = AdminRequest::Recover {
                without: without.collect(),
                accepted: true,
                wall_ms,
            };
            self.waits_for("10 converges: no forced recovery".to_owned());
            self.world(site)
                .with(0, |node_core| node_core.admin(request, Box::new(drop)));
            runtime.pause(500..2_000).await;
        }
        self.count("site recovered by force");
        runtime.pause(0..10_000).await;
        for node in lost {
            let mut world = self.world(site);
            world.nodes[node].left = false;
            world.push(runtime.random(20..400), SimEvent::Start { node });
        }
        let is_recovered = || {
            self.accept_losses(site);
            is_intact()
        };
        self.until("new members", is_recovered).await;
    }

    /// Repeats `rkv cluster recover` for the logs that need it, because new nodes took the names of
    /// the lost ones before they were recovered.
    fn accept_losses(&self, site: usize) {
        let mut world = self.world(site);
        let all_groups = world.nodes.iter().filter_map(SimNode::groups);
        let reports = all_groups.flat_map(Groups::reports);
        let lost = BTreeSet::from_iter(reports.filter(|it| it.is_lost).map(|it| it.group));
        if !lost.is_empty() {
            world.step_groups(0, Event::AcceptLoss(lost));
        }
    }

    /// Stops a node and erases its data directory. It stays down while it counts as having left.
    fn destroy(&self, site: usize, node: usize) {
        let mut world = self.world(site);
        // The checks of lost disks would waive the rest of the run after `Crash::Wiped`.
        world.crash(node, Crash::Kill);
        let sim = &mut world.nodes[node];
        sim.disk.put_back(Default::default());
        *sim.ring_file.lock() = None;
        sim.life += 1;
        sim.left = true;
    }
}
