//! Tracks the groups whose leader this node cannot reach.
//!
//! An outage begins when a request finds no leader, the local replica knows none, or round trips to
//! the leader's node fail. It ends with any reply from the leader. Meanwhile a probe, a `PING` that
//! passes the read barrier, is retried like a client request, so that the state is known without
//! client traffic.

use rkv_raft::{Fault, GroupId};
use rkv_ring::NodeName;

use super::{Coordinator, OpenRequest};
use crate::event::{Failure, ListedGroup};
use crate::outbox::Outbox;
use crate::request::Request;

/// A group counts as unserved after this long. An election or a switch to a relay takes less.
const UNSERVED_MS: u64 = 3_000;
/// After this long, new requests fail immediately and blocked requests are ended. It equals the
/// shortest timeout that a request would otherwise wait out.
const FAIL_FAST_MS: u64 = 10_000;

/// A period without a reply from a group's leader.
#[derive(Debug)]
pub(super) struct Outage {
    since: u64,
    /// When the leader last had a new chance: at the start, or when a node came up.
    retried_since: u64,
    /// The time by which the group's election timeout extends both limits.
    allowance_ms: u64,
    /// The number of the probe.
    probe: Option<u64>,
}

impl Coordinator {
    /// Begins an outage unless one is in progress.
    pub(crate) fn suspect(&mut self, now: u64, group: GroupId) {
        self.outages.entry(group).or_insert(Outage {
            since: now,
            retried_since: now,
            allowance_ms: 0,
            probe: None,
        });
    }

    pub(super) fn end_outage(&mut self, group: GroupId) {
        let outage = self.outages.remove(&group);
        if let Some(probe) = outage.and_then(|outage| outage.probe) {
            self.remove(probe);
        }
    }

    /// Lets requests wait for a leader again, because a node came up.
    pub(crate) fn retry_outages(&mut self, now: u64) {
        for outage in self.outages.values_mut() {
            outage.retried_since = now;
        }
    }

    pub(crate) fn has_outages(&self) -> bool {
        !self.outages.is_empty()
    }

    /// Returns whether the group's leader has been out of reach for [`UNSERVED_MS`].
    pub(crate) fn is_unserved(&self, now: u64, group: GroupId) -> bool {
        let outage = self.outages.get(&group);
        outage.is_some_and(|it| now >= it.since + UNSERVED_MS + it.allowance_ms)
            && self.fault.active() != Fault::NoRelay
    }

    fn fails_fast(&self, now: u64, group: GroupId) -> bool {
        let outage = self.outages.get(&group);
        outage.is_some_and(|it| now >= it.retried_since + FAIL_FAST_MS + it.allowance_ms)
    }

    /// Ends a new or blocked request if its group has long been out of reach. Returns whether it
    /// did.
    pub(super) fn fail_in_outage(
        &mut self,
        now: u64,
        number: u64,
        group: GroupId,
        out: &mut Outbox,
    ) -> bool {
        let open = &self.open[&number];
        if !self.fails_fast(now, group) || open.probes.is_some() || open.is_stale {
            return false;
        }
        let failure = match (open.tries, open.waits) {
            (0, _) => Failure::NoLeader,
            (_, Some(_)) if self.fault.active() == Fault::BlockedStayWithOldLeader => return false,
            // This closes the client's connection, so that it can move to another node.
            (_, Some(_)) => Failure::Unknown,
            (_, None) => return false,
        };
        self.cancel_at_leader(number, out);
        self.end(number, Err(failure));
        true
    }

    /// Starts a probe for each outage that has none, and drops the outages of unlisted groups.
    pub(crate) fn probe(&mut self, now: u64, ring_groups: &[ListedGroup]) {
        for group in Vec::from_iter(self.outages.keys().copied()) {
            let is_it = |it: &&ListedGroup| it.group == group && !it.is_expected;
            let Some(ring_group) = ring_groups.iter().find(is_it) else {
                self.end_outage(group);
                continue;
            };
            let Some(outage) = self.outages.get_mut(&group) else {
                continue;
            };
            outage.allowance_ms = ring_group.election_allowance_ms();
            let probe = outage.probe;
            if probe.is_none_or(|probe| !self.open.contains_key(&probe)) {
                self.begin_probe(now, ring_group);
            }
        }
    }

    fn begin_probe(&mut self, now: u64, ring_group: &ListedGroup) {
        let number = self.insert(OpenRequest {
            keyspace: ring_group.keyspace.clone(),
            body: Request::single(vec!["ping".into()]).encode(),
            until_ms: u64::MAX,
            due: now,
            probes: Some(ring_group.group),
            ..OpenRequest::default()
        });
        if let Some(outage) = self.outages.get_mut(&ring_group.group) {
            outage.probe = Some(number);
        }
    }

    /// Redirects blocked requests and the probe to the leader that the local replica follows.
    pub(crate) fn leader_changed(&mut self, now: u64, group: GroupId, leader: &NodeName) {
        if self.fault.active() == Fault::BlockedStayWithOldLeader {
            return;
        }
        if let Some(outage) = self.outages.get_mut(&group) {
            outage.retried_since = now;
        }
        self.leaders.insert(group, leader.clone());
        let mut moved = Vec::new();
        for (number, open) in &mut self.open {
            let lingers = open.waits.is_some() || open.probes.is_some();
            if lingers && open.group == Some(group) && open.at.as_ref() != Some(leader) {
                open.give_up();
                open.named = Some(leader.clone());
                moved.push(*number);
            }
        }
        moved.into_iter().for_each(|number| self.wake(number, now));
    }
}
