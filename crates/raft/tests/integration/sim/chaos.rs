//! What goes wrong, and how it ends.

use rkv_raft::{Event, Message, ReplicaId, Site};

use super::checks::Verdict;
use super::store::{Op, Store};
use super::{Fault, MS, NODES, What, World, site};

/// What a life has most of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Storm {
    Mixed,
    Elections,
    Members,
}

impl Storm {
    pub(crate) fn of(seed: u64) -> Storm {
        match seed % 4 {
            0 => Storm::Elections,
            1 => Storm::Members,
            _ => Storm::Mixed,
        }
    }

    fn within_ms(self) -> u64 {
        match self {
            Storm::Elections => 150,
            _ => 500,
        }
    }
}

impl World {
    pub(crate) fn chaos(&mut self) -> Verdict {
        if self.is_calm {
            return Ok(());
        }
        self.soon(self.storm.within_ms() * MS, What::Chaos);
        let (node, other) = (self.any_node(), self.any_node());
        let mishap = match self.storm {
            Storm::Elections if self.rng.chance(700) => *self.rng.pick(&[7, 15]),
            Storm::Members if self.rng.chance(700) => *self.rng.pick(&[2, 4, 7, 11]),
            _ => self.rng.below(16),
        };
        match mishap {
            0..=2 => self.crash(node, 1_000 * MS),
            3 => (0..NODES).for_each(|node| self.crash(node, 1_000 * MS)),
            4 | 5 => {
                self.counts.cuts += 1;
                for other in (0..NODES).filter(|other| *other != node) {
                    self.cut[node][other] = true;
                    self.cut[other][node] = true;
                }
            }
            6 => {
                self.counts.cuts += 1;
                self.cut[node][other] = node != other;
            }
            7 | 8 => self.cut = Default::default(),
            9 => self.loss_per_mille = self.rng.below(100),
            10 => self.set_aside(node),
            11 | 12 => self.change_target(),
            13 => {
                let replica = self.stores[other].replica.as_ref();
                if let Some(to) = replica.map(|replica| replica.id.clone()) {
                    self.feed(node, Event::Transfer { to })?;
                }
            }
            _ => self.transfer_twice(),
        }
        Ok(())
    }

    /// Wishes of a leader to hand over, first to one and then to another, arrive together. Both stand in the same term, and do
    /// not hear each other.
    fn transfer_twice(&mut self) {
        let replicas = self
            .stores
            .iter()
            .filter_map(|store| store.replica.as_ref());
        let leader = replicas
            .clone()
            .find(|replica| replica.group.status().is_leader);
        let Some(leader) = leader else {
            return;
        };
        let (from, term) = (leader.id.clone(), leader.group.status().term);
        let others = replicas
            .map(|replica| &replica.id)
            .filter(|id| **id != from);
        let others: Vec<ReplicaId> = others.cloned().collect();
        let leader = self.node_of(&from);
        for to in others {
            let node = self.node_of(&to);
            for other in (0..NODES).filter(|other| ![node, leader].contains(other)) {
                self.cut[node][other] = true;
            }
            let (from, message) = (from.clone(), Message::Stand { term });
            self.soon(3 * MS, What::Hear { from, to, message });
        }
    }

    fn any_node(&mut self) -> usize {
        self.rng.below(NODES as u64) as usize
    }

    /// Of what was on its way to the disk a beginning may have arrived.
    pub(crate) fn crash(&mut self, node: usize, back_within: u64) {
        let store = &mut self.stores[node];
        if !store.is_up || self.is_calm {
            return;
        }
        self.counts.crashes += 1;
        let landed = self.rng.below(store.queue.len() as u64 + 1) as usize;
        let queue: Vec<Op> = store.queue.drain(..).collect();
        for op in queue.into_iter().take(landed) {
            store.disk.land(op);
        }
        (store.is_up, store.is_syncing, store.replica) = (false, false, None);
        store.boot += 1;
        self.tell(node, false);
        self.soon(back_within, What::Up { node });
    }

    /// Gossip tells the others, mostly.
    fn tell(&mut self, of: usize, is_up: bool) {
        for to in (0..NODES).filter(|to| *to != of) {
            if is_up || self.rng.chance(700) {
                self.soon(300 * MS, What::News { of, to, is_up });
            }
        }
    }

    pub(crate) fn up(&mut self, node: usize) -> Verdict {
        let store = &mut self.stores[node];
        if store.is_up {
            return Ok(());
        }
        store.is_up = true;
        store.stone.left = store.disk.stone.clone();
        self.tell(node, true);
        let Some(disk) = &mut self.stores[node].disk.replica else {
            return Ok(());
        };
        self.lives += 1;
        disk.life = self.lives;
        if self.fault == Some(Fault::VoteNotSynced) {
            disk.vote.candidate = 0;
            disk.vote.term = disk.last_term();
        }
        let (id, life, saved) = (disk.id.clone(), disk.life, disk.saved());
        let state = disk.state.reopened();
        self.open(node, id, life, saved, state)
    }

    /// A store is lost for good and the node begins with an empty one: only when the group can bear it.
    fn set_aside(&mut self, node: usize) {
        let replicas = self.stores.iter().map(|store| store.replica.as_ref());
        let members = replicas
            .flatten()
            .map(|replica| replica.group.status().members);
        let members: Vec<_> = members.collect();
        let all_up = self.stores.iter().all(|store| store.is_up);
        let sites: Vec<&Site> = self.stores.iter().map(|store| &store.site).collect();
        let is_whole = members.len() >= 3
            && members.iter().all(|each| *each == members[0])
            && members[0].voters.len() == 3
            && !members[0].is_joint()
            && members[0].all().all(|id| sites.contains(&&id.site));
        if !all_up || !is_whole {
            return;
        }
        self.counts.set_aside += 1;
        let old = self.stores[node].site.clone();
        let new = site(node, old.store.0 + 100);
        let boot = self.stores[node].boot + 1;
        let mut target = self.targets[self.targets.len() - 1].clone();
        target
            .iter_mut()
            .filter(|site| **site == old)
            .for_each(|site| *site = new.clone());
        self.stores[node] = Store::new(new, boot);
        self.stores[node].epoch = self.targets.len();
        self.targets.push(target);
    }

    /// The ring wants another three.
    fn change_target(&mut self) {
        let mut sites: Vec<Site> = self.stores.iter().map(|store| store.site.clone()).collect();
        sites.remove(self.any_node());
        let first = self.rng.below(3) as usize;
        sites.rotate_left(first);
        self.targets.push(sites);
    }

    pub(crate) fn heal(&mut self) -> Verdict {
        self.is_calm = true;
        self.healed_at = self.now;
        self.loss_per_mille = 0;
        self.cut = Default::default();
        (0..NODES).try_for_each(|node| self.up(node))
    }
}
