//! Seeded runs in which empty nodes share one seed name, start in any order, and each see another
//! subset of its addresses.

use std::net::SocketAddr;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;
use crate::member::{Member, Status};
use crate::slot::PartitionCount;

/// Until then, the name server returns subsets, and gossip may be missing or outdated.
const FAULTS_END_MS: u64 = 90_000;
const END_MS: u64 = 150_000;
const LATE_START_MS: u64 = 60_000;

struct Pod {
    start_ms: u64,
    discovery: Discovery,
    ring: Ring,
    /// The pod whose ring lists this one, as joining or as a member.
    listed_at: Option<usize>,
    is_serving: bool,
    /// Only pods of the same group can see each other while the faults last.
    group: u8,
    /// What gossip has last reported about each pod.
    gossiped: Vec<Option<SeedState>>,
}

struct Run {
    rng: ChaCha8Rng,
    now_ms: u64,
    pods: Vec<Pod>,
    /// The pods that have begun to serve as a new cluster.
    clusters: Vec<usize>,
}

fn name(pod: usize) -> NodeName {
    format!("rkv-{pod}").into()
}

fn member(pod: usize, status: Status) -> Member {
    Member::for_test(pod as u128, status)
}

impl Run {
    fn new(seed: u64, count: usize, expect: Option<usize>) -> Run {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let late = rng.random_range(0..2 * count);
        let groups = rng.random_range(1..=3);
        let partitions = PartitionCount::new(8).unwrap();
        let pods = (0..count).map(|pod| {
            let start_ms = rng.random_range(0..5_000) + u64::from(pod == late) * LATE_START_MS;
            let (id, me) = (ClusterId(pod as u128), member(pod, Status::Valid));
            Pod {
                start_ms,
                discovery: Discovery::new(expect, Fault::None, start_ms),
                ring: Ring::found(id, "test", partitions, 3, name(pod), me),
                listed_at: None,
                is_serving: false,
                group: rng.random_range(0..groups),
                gossiped: vec![None; count],
            }
        });
        Run {
            pods: pods.collect(),
            rng,
            now_ms: 0,
            clusters: Vec::new(),
        }
    }

    /// Returns whether the name server or gossip shows `other` to `pod` this time.
    fn shows(&mut self, pod: usize, other: usize) -> bool {
        let is_in_group = self.pods[pod].group == self.pods[other].group;
        self.now_ms >= FAULTS_END_MS || is_in_group && self.rng.random_bool(0.6)
    }

    fn is_running(&self, pod: usize) -> bool {
        self.now_ms >= self.pods[pod].start_ms
    }

    fn state(&self, pod: usize) -> SeedState {
        let cluster = self.pods[pod]
            .listed_at
            .filter(|at| self.is_member(pod, *at));
        let Pod {
            ring, is_serving, ..
        } = &self.pods[cluster.unwrap_or(pod)];
        SeedState {
            cluster: ring.cluster,
            has_peers: ring.members.len() > 1,
            is_serving: Some(*is_serving),
        }
    }

    fn is_member(&self, pod: usize, at: usize) -> bool {
        let member = self.pods[at].ring.members.get(&name(pod));
        member.is_some_and(|member| member.status != Status::Joining)
    }

    fn contact(&self, pod: usize, other: usize) -> Contact {
        let seed = match pod == other {
            true => Seed::Itself,
            false => Seed::Node {
                name: name(other),
                incarnation: Incarnation(other as u128),
                state: self.pods[pod].gossiped[other],
            },
        };
        Contact {
            seed,
            name: name(other),
            address: format!("{}.nodes:7379", name(other)),
        }
    }

    /// Runs one round of probes on `pod`, and returns its view.
    fn observe(&mut self, pod: usize) -> SeedView {
        let (mut addresses, mut gossiped) = (Vec::new(), Vec::new());
        for other in 0..self.pods.len() {
            if other != pod && self.is_running(other) && self.shows(pod, other) {
                self.pods[pod].gossiped[other] = Some(self.state(other));
                gossiped.push(self.contact(pod, other));
            }
            // A pod may have an address before it runs.
            if self.shows(pod, other) && (self.is_running(other) || self.rng.random_bool(0.2)) {
                let address = SocketAddr::from(([10, 0, 0, other as u8], 7379));
                let answer = self.is_running(other).then(|| self.contact(pod, other));
                addresses.push((address, answer));
            }
        }
        let first = self.rng.random_range(0..addresses.len().max(1));
        addresses.rotate_left(first);
        let seed = "nodes:7379".to_owned();
        let Pod {
            discovery, ring, ..
        } = &mut self.pods[pod];
        discovery.observe(ring, &[SeedProbes { seed, addresses }], gossiped)
    }

    fn step(&mut self, pod: usize) {
        let view = self.observe(pod);
        let node = &mut self.pods[pod];
        let local = LocalState {
            name: &name(pod),
            ring: &node.ring,
            is_joining: node.listed_at.is_some(),
            is_serving: node.is_serving,
            has_conflict: false,
        };
        match node.discovery.step(self.now_ms, local, &view.seeds) {
            Action::Join(index) => self.join(pod, &view.seeds[index]),
            Action::ClearJoins => {
                node.ring = plan::clear(&node.ring);
                for other in &mut self.pods {
                    other.listed_at.take_if(|at| *at == pod);
                }
            }
            Action::Commit(id) => {
                node.ring = plan::commit(&node.ring, Some(&id), 0).unwrap();
                node.is_serving = true;
                self.clusters.push(pod);
            }
            Action::Bootstrap => {
                node.is_serving = true;
                self.clusters.push(pod);
            }
            _ => {}
        }
    }

    /// A member forwards the request to its claimant, and a node that is joining rejects it.
    fn join(&mut self, pod: usize, seed: &Seed) {
        let Seed::Node { incarnation, .. } = seed else {
            panic!("pod {pod} joins {seed:?}");
        };
        let contact = incarnation.0 as usize;
        let target = match self.pods[contact].listed_at {
            None => contact,
            Some(at) if self.is_member(contact, at) => at,
            Some(_) => return,
        };
        let (ring, joiner) = (&self.pods[target].ring, member(pod, Status::Joining));
        self.pods[target].ring = plan::stage_join(ring, name(pod), joiner, false).unwrap();
        self.pods[pod].listed_at = Some(target);
        self.pods[pod].discovery.join_staged();
    }

    fn finish(mut self) -> Run {
        while self.now_ms < END_MS {
            self.now_ms += self.rng.random_range(0..1_000);
            let pod = self.rng.random_range(0..self.pods.len());
            if self.is_running(pod) {
                self.step(pod);
            }
        }
        self
    }

    /// Returns whether one ring lists all pods.
    fn has_converged(&self) -> bool {
        let mut rings = self.pods.iter().map(|pod| &pod.ring);
        rings.any(|ring| ring.members.len() == self.pods.len())
    }
}

fn seeds() -> std::ops::Range<u64> {
    rkv_testkit::seeds_by_each_tier(40, 300, 2_000)
}

#[test]
fn nodes_that_expect_a_majority_form_exactly_one_cluster() {
    for seed in seeds() {
        for (count, expect) in [(3, 3), (3, 2), (5, 5), (5, 3)] {
            let run = Run::new(seed, count, Some(expect)).finish();
            let context = format!("seed {seed}, {expect} of {count}");
            assert_eq!(run.clusters.len(), 1, "{context}");
            assert!(run.has_converged(), "{context}");
        }
    }
}

#[test]
fn nodes_without_expect_stage_their_joins_at_one_node_and_do_not_serve() {
    for seed in seeds() {
        for count in [3, 5] {
            let run = Run::new(seed, count, None).finish();
            assert!(run.clusters.is_empty(), "seed {seed}, {count} nodes");
            assert!(run.has_converged(), "seed {seed}, {count} nodes");
        }
    }
}

/// Shows that the runs reach views that are disjoint, and that the documented condition is needed.
#[test]
fn nodes_that_expect_a_minority_can_form_two_clusters() {
    assert!(seeds().any(|seed| Run::new(seed, 5, Some(2)).finish().clusters.len() > 1));
}
