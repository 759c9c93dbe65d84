//! Checks that every node of a site enforces the role that any of them reports.
//!
//! The two sites of the parent module switch over, and an operator promotes the standby by force.
//! Each state becomes a ring that three nodes adopt. A seed interleaves the steps of their ring
//! drivers with ticks, gossip and status requests. The phases, the [`ViewFeed`] and the condition
//! for replying to a status request are the production code.
//!
//! The oracle is the last view that each node's groups have received: it alone decides on a write
//! to a shard without a fence. All nodes are reachable, since the status waits for no others.

use std::sync::Arc;

use rkv_ring::cluster::{Identity, Stored};
use rkv_ring::{Addresses, Epoch, Incarnation, PartitionCount, Ring, RingId};
use rkv_testkit::seeds_by_each_tier;
use rkv_vnode::View;

use super::*;
use crate::raft::view_feed::ViewFeed;
use crate::standby::status::{Role, role};

const NODES: [&str; 3] = ["a", "b", "c"];

struct Node {
    /// The ring driver's ring.
    ring: Arc<Ring>,
    /// The ring that the node announces by gossip.
    published: RingId,
    view: Arc<View>,
    feed: ViewFeed,
    groups_view: rkv_groups::View,
    /// The index of the state that a pending status request has read.
    status_request: Option<usize>,
}

impl Node {
    fn new(name: &str, ring: &Arc<Ring>) -> Node {
        let mut view = View::new(name.into(), ring.clone());
        for peer in ring.members.keys() {
            view = view.with_node(peer, true);
        }
        let (view, mut feed) = (Arc::new(view), ViewFeed::default());
        Node {
            ring: ring.clone(),
            published: ring.id(),
            groups_view: feed.refresh(view.clone()).unwrap(),
            view,
            feed,
            status_request: None,
        }
    }

    fn deliver(&mut self, seed: u64, view: Option<rkv_groups::View>) {
        if let Some(view) = view {
            let is_older = view.ring < self.groups_view.ring;
            assert!(!is_older, "seed {seed}: the groups received an older ring");
            self.groups_view = view;
        }
    }

    fn refresh(&mut self, seed: u64) {
        let view = self.feed.refresh(self.view.clone());
        self.deliver(seed, view);
    }

    /// Performs the ring driver's next effect.
    fn drive_ring(&mut self, seed: u64, site: &Site) {
        if self.published != self.ring.id() {
            self.published = self.ring.id();
        } else if state_index(&self.ring) + 1 < site.history.len() {
            self.ring = with_state_of(&self.ring, site);
            let view = self.feed.adopt(&self.ring);
            self.deliver(seed, view);
        }
    }

    /// Routes by the adopted ring. A resize can delay this beyond the announcement.
    fn route(&mut self) {
        if self.view.id() != self.ring.id() {
            self.view = Arc::new(self.view.with_ring(self.ring.clone()));
        }
    }
}

fn state_index(ring: &Ring) -> usize {
    ring.epoch.0 as usize
}

fn with_state_of(ring: &Ring, site: &Site) -> Arc<Ring> {
    let mut ring = ring.clone();
    ring.epoch = Epoch(site.history.len() as u64 - 1);
    ring.change_log.standby.read_only = !site.state().phase.is_writable();
    Arc::new(ring)
}

fn first_ring(site: &Site) -> Arc<Ring> {
    let founder = Identity {
        name: NODES[0].into(),
        incarnation: Incarnation(1),
        boot: 1,
        addresses: Addresses::default(),
        zone: None,
        weight: 1.0,
    };
    let partitions = PartitionCount::new(8).unwrap();
    let stored = Stored::found(&founder, ClusterId(0), "rkv", partitions, 3);
    let mut ring = Arc::unwrap_or_clone(stored.ring);
    let member = ring.members[&founder.name].clone();
    ring.members
        .extend(NODES.map(|name| (name.into(), member.clone())));
    with_state_of(&ring, site)
}

/// Runs a coordinator's round or an operator's command on one of the sites.
fn change_phase(world: &mut World) {
    let me = world.rng.below(2) as usize;
    let [state, other] = [me, 1 - me].map(|site| world.sites[site].state().clone());
    match (&state.phase, &other.phase) {
        // `rkv standby promote`
        (Phase::Following, Phase::Primary) if world.rng.chance(300) => {
            world.sites[me].history.push(State {
                deposed: Some(ClusterId(1 - me as u128)),
                ..state.pair(Phase::Promoting, None, 0)
            });
        }
        // `rkv standby follow --discard-data`
        (Phase::Deposed, Phase::Primary) => {
            let standby = state.partner.clone().map(|primary| Partner {
                cluster: ClusterId(me as u128),
                ..primary
            });
            let next = other.pair(Phase::Primary, standby.zip(Some(state.stamp)), 0);
            world.sites[1 - me].history.push(next);
            let primary = state.partner.clone().zip(Some(other.stamp));
            world.sites[me]
                .history
                .push(state.pair(Phase::Following, primary, 0));
        }
        _ => world.coordinate(me),
    }
}

/// Simulates the nodes of the first site. Returns the role of each reply that was checked.
fn run(seed: u64) -> Vec<Role> {
    let mut world = World::new(seed);
    let ring = first_ring(&world.sites[0]);
    let mut nodes = NODES.map(|name| Node::new(name, &ring));
    let mut checked = Vec::new();
    for _ in 0..3_000 {
        let [me, peer] = [(); 2].map(|()| world.rng.below(3) as usize);
        let (peer, published) = (nodes[peer].view.me().clone(), nodes[peer].published);
        let (node, site) = (&mut nodes[me], &world.sites[0]);
        match world.rng.below(20) {
            0 => change_phase(&mut world),
            1 => node.refresh(seed),
            2..7 => node.drive_ring(seed, site),
            7..10 => node.route(),
            10..18 if node.view.seen(&peer) != Some(published) => {
                node.view = Arc::new(node.view.with_seen(&peer, published));
            }
            18.. if node.status_request.is_none() => {
                node.status_request = Some(state_index(node.view.ring()));
                node.refresh(seed);
            }
            _ => {}
        }
        let history = &world.sites[0].history;
        let Some(index) = node.status_request else {
            continue;
        };
        let role = role(&history[index].phase);
        if role.awaits_adoption() && !node.view.all_reachable_agree() {
            continue;
        }
        node.status_request = None;
        // A reply promises nothing once the site has entered another phase.
        if role != Role::Changing && index + 1 == history.len() {
            for (name, node) in NODES.iter().zip(&nodes) {
                let accepts = !node.groups_view.read_only;
                assert!(
                    accepts == (role == Role::Primary),
                    "seed {seed}: {} reports {role:?}, but {name} {} writes",
                    NODES[me],
                    if accepts { "accepts" } else { "rejects" },
                );
            }
            checked.push(role);
        }
    }
    for node in &mut nodes {
        node.route();
        node.refresh(seed);
        let epoch = node.groups_view.ring.1;
        assert_eq!(epoch, node.ring.epoch, "seed {seed}: the groups lag");
    }
    checked
}

#[test]
fn every_node_enforces_the_role_that_its_site_reports() {
    let seeds = seeds_by_each_tier(60, 500, 2_000);
    let checked = Vec::from_iter(seeds.clone().flat_map(run));
    if seeds.count() >= 10 {
        for role in [Role::Primary, Role::Standby, Role::Deposed] {
            assert!(checked.contains(&role), "no site reported {role:?}");
        }
    }
}
