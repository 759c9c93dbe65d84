//! Exchanges store IDs and held groups between nodes, since the ring records neither.

use bytes::Bytes;
use rkv_messages::groups::{GroupMessage, Hello, HostedReplica};
use rkv_raft::{GroupId, StoreId};
use rkv_ring::NodeName;

use super::Groups;
use crate::event::View;

impl Groups {
    /// Returns the ID of the store on `node`; `None` until that node has sent a hello.
    pub(super) fn store_on(&self, node: &NodeName) -> Option<StoreId> {
        match *node == self.me.node {
            true => Some(self.me.store),
            false => self.hellos.get(node).map(|hello| hello.store),
        }
    }

    /// Returns the non-empty local replicas.
    pub(super) fn hosted(&self) -> impl Iterator<Item = HostedReplica> {
        let holds = self
            .replicas
            .iter()
            .filter(|(_, replica)| replica.raft.has_data());
        holds.map(|(group_id, replica)| HostedReplica {
            group: *group_id,
            last: self.recovery_rank(replica),
            is_led: !replica.raft.is_leaderless(),
            committed: replica.raft.electable_commit(),
            term: replica.raft.status().term,
        })
    }

    /// Returns whether this node or a live member has a non-empty replica of a group.
    pub(super) fn is_hosted_by_any(&self, group_id: GroupId) -> bool {
        let remote = self.hellos.values().flat_map(|hello| &hello.holds);
        let mut all = remote.copied().chain(self.hosted());
        all.any(|hosted| hosted.group == group_id)
    }

    pub(super) fn hello(&self, view: &View, asks: bool) -> GroupMessage {
        GroupMessage::Hello(Hello {
            store: self.me.store,
            ring: view.ring,
            holds: self.recovery_sources(),
            asks,
            leaves: self.shutdown.leaves,
            resigns: self.shutdown.resigns,
            accepts: self.recovery.accepted.clone(),
            machines: self.machines.versions(),
            relays: true,
            is_full: self.is_full,
            large_messages: true,
            awaits_rebuild: self.loss_watch.awaits_rebuild,
            scrubs: true,
            repairs: Some(Box::new(self.repairs())),
        })
    }

    /// Sends a hello to all live nodes, or only to those whose own hello is missing. The latter
    /// happens even without groups, because a new group starts with the stores that are known.
    pub(super) fn send_hellos(&mut self, all: bool) {
        let Some(view) = &self.view else {
            return;
        };
        let has_news = !view.groups.is_empty()
            || self.is_data_set_aside()
            || self.loss_watch.awaits_replacement()
            || self.loss_reporter.has_damage()
            || self.witnesses.awaits_any();
        let others = view.others.iter().filter(|(_, is_up)| **is_up);
        let others = others.map(|(node, _)| node);
        // A hello may be lost, so a full store is announced and polled until it has space again,
        // a stopping node until it has restarted, and a store or log until it is rebuilt.
        let is_due = |node: &NodeName| {
            self.hellos.get(node).is_none_or(|hello| {
                hello.is_full
                    || hello.resigns
                    || hello.awaits_rebuild
                    || hello
                        .repairs
                        .as_ref()
                        .is_some_and(|it| !it.lost_entries.is_empty())
            })
        };
        let recipients = others.filter(|node| match has_news {
            true => all || self.is_full || is_due(node),
            false => !self.hellos.contains_key(*node),
        });
        let recipients = recipients.cloned().collect::<Vec<NodeName>>();
        // A hello lists all groups, so build it only if there is a recipient.
        let hello = (!recipients.is_empty()).then(|| self.hello(view, true));
        for (node, hello) in recipients.into_iter().zip(hello.iter().cycle()) {
            self.out.send(node, hello.clone(), Bytes::new());
        }
        if all {
            self.announced = self.recovery_sources().iter().map(|it| it.group).collect();
        }
    }

    /// Announces the set of locally held groups if it has changed.
    pub(super) fn announce_groups(&mut self) {
        let is_same = self
            .recovery_sources()
            .iter()
            .map(|hosted| hosted.group)
            .eq(self.announced.iter().copied());
        if !is_same || self.shutdown.leaves {
            self.send_hellos(true);
        }
    }

    pub(super) fn handle_hello(&mut self, now: u64, from: NodeName, hello: Hello) {
        let Some(view) = self.view.clone() else {
            return;
        };
        if !hello.asks {
            // It replies to a hello of this node, so the link works in both directions.
            self.relays.link_works(now, &from);
        }
        self.loss_reporter
            .review(|| self.loss_watch.is_rebuilding());
        if let Some(repairs) = &hello.repairs {
            self.loss_reporter.compare(&from, repairs);
        }
        let consent = self.exchange_consent(now, &from, &hello);
        if hello.asks {
            let mut reply = self.hello(&view, false);
            if let GroupMessage::Hello(Hello {
                repairs: Some(repairs),
                ..
            }) = &mut reply
            {
                repairs.reply = consent;
            }
            self.out.send(from.clone(), reply, Bytes::new());
        }
        if !view.others.contains_key(&from) {
            self.removed_nodes.record_hello(&from, &hello);
            return;
        }
        self.record_witness(now, &from, &hello.holds);
        // Only a new reply triggers another round. Otherwise nodes would poll each other for ever.
        if hello.ring == view.ring && self.recovery.record_report(&from) {
            self.schedule.maintenance_at = now;
        }
        if !hello.accepts.is_subset(&self.recovery.accepted) {
            self.recovery.accepted.extend(&hello.accepts);
            self.schedule.maintenance_at = now;
        }
        let placement = |hello: &Hello| (hello.store, hello.leaves);
        let groups = |hello: &Hello| -> Vec<_> { hello.holds.iter().map(|it| it.group).collect() };
        let before = self.hellos.insert(from, hello.clone());
        if before.as_ref().map(placement) != Some(placement(&hello)) {
            self.update_targets(now);
        }
        if before.as_ref().map(|it| (it.store, it.is_full)) != Some((hello.store, hello.is_full)) {
            self.review_space(now);
        }
        if before.as_ref().map(groups) != Some(groups(&hello)) {
            self.remove_obsolete_replicas(now, &view);
        }
    }
}
