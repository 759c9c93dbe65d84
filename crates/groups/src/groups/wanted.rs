//! Creates, moves and removes replicas to match the ring.

use std::collections::BTreeMap;
use std::sync::Arc;

use rkv_raft::{Event as Happens, GroupId, Site};
use rkv_ring::NodeName;

use super::Groups;
use crate::event::View;
use crate::replica::Replica;

impl Groups {
    pub(super) fn sees(&mut self, now: u64, view: View) {
        let view = Arc::new(view);
        let before = self.view.replace(view.clone());
        self.outcasts.are(now, &view, &self.me.node);
        // Who is no member any more is as good as down: nobody tells of it. Only who was removed is asked itself.
        let gone = before.iter().flat_map(|before| before.others.keys());
        let gone = gone.filter(|node| !view.others.contains_key(*node));
        let gone = gone.filter(|node| !view.removed.contains(*node));
        for (node, is_up) in view.others.iter().chain(gone.map(|node| (node, &false))) {
            let was_up = before.as_ref().and_then(|view| view.others.get(node));
            if was_up != Some(is_up) {
                self.is_known_to_be(now, node, *is_up);
            }
        }
        self.found_those_of_mine(now, &view);
        self.end_those_that_are_over(now, &view);
        self.end_empty_ones(now);
        let is_other_ring = before.is_none_or(|before| before.ring != view.ring);
        if is_other_ring {
            self.coordinator.sees_another_ring();
            self.shards.step_at = Some(now);
            self.suspected.clear();
            self.hellos.retain(|node, _| view.others.contains_key(node));
            let is_listed = |of: &GroupId| view.groups.iter().any(|listed| listed.group == *of);
            self.accepted.retain(is_listed);
            self.looks_at = now;
        }
        self.greet(is_other_ring);
        self.aim(now);
    }

    /// A node went down or came up.
    pub(super) fn is_known_to_be(&mut self, now: u64, node: &NodeName, is_up: bool) {
        if !is_up {
            self.hellos.remove(node);
            self.relays.forget(node);
            self.coordinator.is_down(now, node);
        } else {
            self.coordinator.retry_outages(now);
        }
        for (of, replica) in &mut self.replicas {
            if !is_up {
                replica.forget_all_of(node);
            }
            let node = node.clone();
            replica.take(now, Happens::Peer { node, is_up });
            self.touched.insert(*of);
        }
        self.review_space(now);
    }

    /// The keyspace was dropped, this node is in another cluster, or a later generation began. What this one has is kept until
    /// somebody has something of the later one: who was to take the rest over may have been lost as well.
    pub(super) fn end_those_that_are_over(&mut self, now: u64, view: &View) {
        let is_held = |of: GroupId| {
            let theirs = self.hellos.values().flat_map(|hello| &hello.holds);
            let mut all = theirs.copied().chain(self.held());
            all.any(|held| held.group == of)
        };
        let listed = view.groups.iter().map(|listed| listed.group);
        let listed: BTreeMap<u64, GroupId> = listed.map(|it| (it.number, it)).collect();
        let is_over = |of: &&GroupId| {
            let mut listed = listed.get(&of.number).into_iter();
            let is_later = |it: &GroupId| it.generation > of.generation && is_held(*it);
            let first = of.number >> 32 << 32;
            let was_dropped = first <= view.highest && !view.keyspaces.contains(&first);
            of.cluster != view.cluster
                || was_dropped
                || view.retired.contains(&of.number)
                || !self.successions.contains_key(of) && listed.any(is_later)
        };
        let over = self.replicas.iter().filter(|(_, it)| !it.has_left());
        let over = over.filter(|(of, _)| !self.shards.is_founded(**of));
        let over = over.map(|(of, _)| of).filter(is_over);
        let over: Vec<GroupId> = over.copied().collect();
        for of in over {
            if !self.is_kept(now, of, view) {
                continue;
            }
            self.stones.entry(of).or_default().is_over = true;
            self.successions.remove(&of);
            self.with(now, of, |replica, around| {
                if !replica.has_left() {
                    replica.leave(around);
                }
            });
        }
    }

    /// A node that is about to go must not become a voter: its replicas that are still empty go at once.
    pub(super) fn end_empty_ones(&mut self, now: u64) {
        if !self.leaves && !self.view.as_ref().is_some_and(|view| view.lets_go) {
            return;
        }
        let is_empty = |replica: &Replica| !replica.holds() && !replica.has_left();
        let empty = self.replicas.iter().filter(|(_, it)| is_empty(it));
        let empty = empty.filter(|(of, _)| !self.shards.is_founded(**of));
        for of in empty.map(|(of, _)| *of).collect::<Vec<GroupId>>() {
            self.with(now, of, |replica, around| replica.leave(around));
        }
    }

    /// Begins groups that the ring gives to this store to begin.
    pub(super) fn found_those_of_mine(&mut self, now: u64, view: &View) {
        let me = (self.me.node.clone(), self.me.store);
        let is_up = |node: &NodeName| view.others.get(node) == Some(&true);
        for listed in view
            .groups
            .iter()
            .filter(|it| it.founder.as_ref() == Some(&me))
        {
            let of = listed.group;
            let is_known = self.replicas.contains_key(&of)
                || self.stones.contains_key(&of)
                || self.successions.values().any(|next| *next == of);
            if is_known {
                continue;
            }
            if let Some(old) = self.predecessor(of) {
                self.successions.insert(old, of);
                self.with(now, old, Replica::end_for_successor);
                continue;
            }
            // A store is in a group's beginning once: its own number names that replica.
            if self.create(of, self.me.store.0, now) {
                // The group's time begins here: a late correction would end every key that has a deadline.
                let unix_ms = self.wall_ms(now);
                self.with(now, of, |replica, around| {
                    replica.take(around.now, Happens::Clock { unix_ms });
                    let (first, end) = listed.slots;
                    replica.found(around.now, first..end, listed.row.iter().any(is_up));
                });
            }
        }
    }

    /// Tells each replica where the ring wants its group, as soon as the stores there are known.
    pub(super) fn aim(&mut self, now: u64) {
        let Some(view) = &self.view else {
            return;
        };
        let mut targets = Vec::new();
        for listed in &view.groups {
            let Some(replica) = self.replicas.get(&listed.group) else {
                continue;
            };
            let site = |node: &NodeName| {
                let store = match *node == self.me.node {
                    true => Some(self.me.store),
                    false => self.hellos.get(node).map(|hello| hello.store),
                };
                let node = node.clone();
                let known = store.map(|store| Site {
                    node: node.clone(),
                    store,
                });
                known.or_else(|| replica.site_of(&node))
            };
            let leaves = |node: &NodeName| match *node == self.me.node {
                true => self.leaves,
                false => self.hellos.get(node).is_some_and(|hello| hello.leaves),
            };
            let stay = listed.row.iter().filter(|node| !leaves(node));
            let stay = stay.filter(|node| !self.is_too_old(replica, node));
            let mut sites = stay.map(site).collect::<Option<Vec<Site>>>();
            if sites.is_none() && listed.row.iter().any(leaves) {
                // Somebody is missing whom nobody knows yet. Who leaves cannot wait for that.
                let voters = replica.members().voters.iter().map(|id| &id.site);
                let voters = voters.filter(|site| !leaves(&site.node));
                sites = Some(voters.cloned().collect());
            }
            if let Some(sites) = sites {
                targets.push((listed.group, sites));
            }
        }
        for (of, sites) in targets {
            self.with(now, of, |replica, around| {
                replica.take(around.now, Happens::Target(sites));
            });
        }
    }
}
