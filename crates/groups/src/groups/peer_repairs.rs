//! Exchanges [`Repairs`] with the other nodes, and drives the [consent](super::consent) with them.

use rkv_messages::groups::{Hello, Repairs};
use rkv_raft::{GroupId, Position};
use rkv_ring::NodeName;
use rkv_storage::Error;

use super::Groups;
use crate::event::ListedGroup;
use crate::store::layout;

impl Groups {
    /// Returns the local replicas that have lost log entries, and how far their logs may have reached.
    pub(super) fn lost_entries(&self) -> impl Iterator<Item = (GroupId, Position)> {
        self.replicas
            .iter()
            .filter_map(|(id, it)| Some((*id, it.raft.lost_through()?)))
    }

    pub(super) fn repairs(&self) -> Repairs {
        Repairs {
            is_store_lost: self.loss_watch.is_store_lost(),
            is_store_obsolete: self.loss_watch.is_store_obsolete(),
            request: self.loss_watch.consent.request(),
            reply: None,
            lost_entries: self.lost_entries().collect(),
            damaged_slots: self.loss_reporter.damaged_slots.clone(),
            has_started_incomplete: self.loss_reporter.has_started_incomplete,
        }
    }

    fn repairs_on(&self, node: &NodeName) -> Option<&Repairs> {
        self.hellos.get(node)?.repairs.as_deref()
    }

    pub(super) fn is_store_lost_on(&self, node: &NodeName) -> bool {
        match *node == self.me.node {
            true => self.loss_watch.is_store_lost(),
            false => self.repairs_on(node).is_some_and(|it| it.is_store_lost),
        }
    }

    /// Returns a voter of the group whose store is beyond repair. A split waits for its replacement:
    /// a restart may fail to open the new shard, and a shard without a majority blocks the consent.
    pub(super) fn voter_with_lost_store(&self, group_id: GroupId) -> Option<&NodeName> {
        let voters = self.replicas.get(&group_id)?.raft.members().voters.iter();
        voters
            .map(|id| &id.site.node)
            .find(|node| self.is_store_lost_on(node))
    }

    /// Returns whether the replica on `node` can vote for no live replica, because each may lack
    /// the entries that it has lost.
    pub(super) fn cannot_vote(&self, group_id: GroupId, node: &NodeName) -> bool {
        let local = self.replicas.get(&group_id);
        let lost_on = |node: &NodeName| match *node == self.me.node {
            true => local?.raft.lost_through(),
            false => self
                .repairs_on(node)?
                .lost_entries
                .iter()
                .find(|it| it.0 == group_id)
                .map(|it| it.1),
        };
        let remote = self.hellos.iter().filter_map(|(node, hello)| {
            Some((
                node,
                hello.holds.iter().find(|it| it.group == group_id)?.last,
            ))
        });
        let mut logs = remote.chain(local.map(|it| (&self.me.node, it.raft.last_position())));
        lost_on(node)
            .is_some_and(|lost| logs.all(|(node, last)| last < lost || lost_on(node).is_some()))
    }

    /// Announces this node's repairs. Asks for consent to replace its store, or to delete one that
    /// was set aside: after the rebuild, or earlier if the rebuild needs its space.
    pub(super) fn announce_repairs(&mut self, now: u64) {
        let watch = &self.loss_watch;
        let is_urgent = watch.awaits_replacement() || watch.awaits_rebuild && self.is_full;
        let is_rebuilt = watch.awaits_rebuild
            && !watch.is_rebuilding()
            && self.has_intact_voters(|it| !it.is_expected);
        let may_ask = match is_urgent {
            true => !self.has_sole_replica(),
            false => is_rebuilt,
        };
        match self.view.as_ref().filter(|_| may_ask) {
            Some(view) => self
                .loss_watch
                .consent
                .start(now, view.others.keys().cloned()),
            None => self.loss_watch.consent.withdraw(now),
        }
        self.publish_consent();
        // The rank of a replica without a state changes when its group may recover.
        let is_stranded = self
            .replicas
            .values()
            .any(|it| it.has_lost_state() && it.raft.is_leaderless());
        let is_damaged = self.loss_reporter.has_damage() || self.lost_entries().next().is_some();
        if is_urgent || is_rebuilt || is_stranded || is_damaged {
            self.send_hellos(true);
        }
    }

    /// Returns whether this node is the only voter of a group with data.
    fn has_sole_replica(&self) -> bool {
        self.replicas.values().any(|it| {
            it.state().applied.keys > 0 && it.raft.votes() && it.raft.members().voters.len() == 1
        })
    }

    /// Handles the repairs in a peer's hello, and returns the reply to its request.
    pub(super) fn exchange_consent(
        &mut self,
        now: u64,
        from: &NodeName,
        hello: &Hello,
    ) -> Option<(u64, bool)> {
        let consent = &mut self.loss_watch.consent;
        let reply = match &hello.repairs {
            Some(repairs) => repairs.reply,
            // An older release reports only whether it has set a store aside.
            None => consent.request().map(|id| (id, !hello.awaits_rebuild)),
        };
        if let Some(reply) = reply {
            consent.record_reply(now, from, reply);
            self.publish_consent();
        }
        let id = hello.repairs.as_ref()?.request.filter(|_| hello.asks)?;
        Some((
            id,
            self.can_spare(hello) && self.loss_watch.consent.grant(now, *from < self.me.node),
        ))
    }

    fn publish_consent(&self) {
        if let Some(losses) = &self.loss_watch.losses {
            losses.set_spared(self.loss_watch.consent.is_granted());
        }
    }

    /// Returns whether this node needs nothing from the store of the sender of `hello`. Its own store
    /// may be waiting for its replacement too, as long as it works.
    fn can_spare(&self, hello: &Hello) -> bool {
        let is_listed = |id: GroupId| hello.holds.iter().any(|it| it.group.number == id.number);
        // A store that was set aside may have any group.
        let is_held = |id: GroupId| hello.awaits_rebuild || is_listed(id);
        // The new shard of a split has its parent's voters as soon as the split commits, even if
        // the ring has not confirmed it and the sender has not applied it.
        let is_split_off = |id: GroupId| {
            let mut parents = self.replicas.iter();
            parents.any(|(parent, it)| it.state().shard.has_founded(id) && is_held(*parent))
        };
        let is_affected = |it: &ListedGroup| match it.is_expected {
            true => is_listed(it.group) || is_split_off(it.group),
            false => is_held(it.group),
        };
        // The vnodes of an obsolete store reveal nothing, so a rebuild may be waiting for it to go.
        let is_obsolete = hello
            .repairs
            .as_ref()
            .is_some_and(|it| it.is_store_obsolete);
        let needs_vnodes = self.loss_watch.awaits_rebuild || self.loss_watch.is_rebuilding();
        (is_obsolete || !needs_vnodes)
            && self
                .view
                .as_ref()
                .is_some_and(|view| view.ring == hello.ring)
            && !matches!(self.store.get(&layout::logs().0), Err(Error::Broken(_)))
            && self.has_intact_voters(is_affected)
    }
}
