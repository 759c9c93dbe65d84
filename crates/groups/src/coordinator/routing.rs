//! Chooses the group for a request and the node for each attempt, and sends it.

use rkv_messages::groups::{GroupMessage, LARGE_BODY_BYTES};
use rkv_raft::{Fault, GroupId, StoreAddress};
use rkv_ring::NodeName;
use rkv_ring::slot::SLOTS;

use super::{ATTEMPT_TIMEOUT_MS, Coordinator, OpenRequest, RETRY_MS, Silence};
use crate::coordinator::routes::Routes;
use crate::event::{Effect, Failure, View};
use crate::outbox::Outbox;
use crate::request::slots::SlotSpan;
use crate::request::{EncodedRequest, Request};

/// Interval between requests to the ring to list a group.
const BEGIN_MS: u64 = 500;

/// The destination of a request.
pub(super) enum Destination {
    /// One group, with the slots if this is a part of a command on all keys.
    To(GroupId, Option<(u16, u16)>),
    /// All shards, each with its slots.
    Parts(Vec<(u16, u16)>),
    /// None: the keys belong to several shards.
    Crosses,
    /// The ring lists no group.
    Unlisted,
}

impl Coordinator {
    /// Returns the group that has all keys of an ordinary request, according to the known routes.
    /// `None` if there is none, or if the request must be sent on its own.
    pub(super) fn group_of(
        &self,
        view: &View,
        keyspace: &str,
        request: &mut EncodedRequest,
    ) -> Option<GroupId> {
        if request.is_alone {
            return None;
        }
        self.routes.only(view, keyspace).or_else(|| {
            let SlotSpan::Slots(first, last) = request.reach()? else {
                return None;
            };
            let (group, (_, end)) = self.routes.find(view, keyspace, first)?;
            (last < end).then_some(group)
        })
    }

    /// Returns the destination of a request according to the known routes.
    pub(super) fn destination(&mut self, view: &View, number: u64) -> Destination {
        let Some(open) = self.open.get_mut(&number) else {
            return Destination::Unlisted;
        };
        let (routes, keyspace) = (&self.routes, &open.keyspace);
        let find = |slot: u16| routes.find(view, keyspace, slot);
        if let Some(group) = open.probes.or(open.holder.as_ref().map(|it| it.group)) {
            return Destination::To(group, None);
        } else if let Some((_, slots)) = open.part_of {
            let route = find(slots.0);
            return route.map_or(Destination::Unlisted, |(group, _)| {
                Destination::To(group, Some(slots))
            });
        } else if let Some(only) = routes.only(view, keyspace) {
            return Destination::To(only, None);
        } else if !Routes::is_listed(view, keyspace) {
            return Destination::Unlisted;
        }
        let request = || Request::decode(open.body.clone());
        let reach = open.reach;
        let reach = reach.or_else(|| Some(request()?.reach()));
        let reach = reach.unwrap_or(SlotSpan::Anywhere);
        let way = match reach {
            SlotSpan::Anywhere => find(0).map(|(group, _)| Destination::To(group, None)),
            SlotSpan::Slots(first, last) => {
                let routes = find(first).zip(find(last));
                routes.map(|((group, _), (other, _))| match group == other {
                    true => Destination::To(group, None),
                    false => Destination::Crosses,
                })
            }
            SlotSpan::All if request().is_some_and(|it| it.commands.len() > 1) => {
                Some(Destination::Crosses)
            }
            SlotSpan::All => {
                let (mut parts, mut next) = (Vec::new(), 0);
                while let Some((_, (_, end))) = find(next).filter(|_| next < SLOTS) {
                    parts.push((next, end));
                    next = end;
                }
                Some(Destination::Parts(parts))
            }
        };
        open.reach = Some(reach);
        way.unwrap_or(Destination::Unlisted)
    }

    pub(super) fn send(
        &mut self,
        now: u64,
        number: u64,
        (group, part): (GroupId, Option<(u16, u16)>),
        view: &View,
        me: &StoreAddress,
        out: &mut Outbox,
    ) {
        let id = self.id(number, self.open[&number].waits);
        let Some(open) = self.open.get_mut(&number) else {
            return;
        };
        let may_be_slow = open.may_be_slow();
        let stays = self.fault.active() == Fault::BlockedStayWithOldLeader && may_be_slow;
        let previous = open.give_up();
        // A silent node may be dead or unreachable before the failure detector has noticed.
        let has_failed = open.silence == Silence::Failure && !stays;
        let silent = previous.clone().filter(|_| has_failed);
        if let Some(silent) = &silent {
            self.leaders.retain(|_, leader| leader != silent);
            self.silent.insert(silent.clone());
            open.lost_leader.get_or_insert_with(|| silent.clone());
        }
        // The node that has the request, the one just named as leader, or the cached leader. If
        // that does not help, all replicas in turn.
        let is_there = |node: &&NodeName| **node == me.node || view.others.contains_key(*node);
        let cached = self.leaders.get(&group).filter(is_there).cloned();
        let polled = previous.as_ref().filter(|_| !has_failed);
        let polled = polled.filter(is_there).cloned();
        let is_poll = polled.is_some();
        let to = polled.or(open.named.take()).or(cached);
        let to = to.filter(|_| may_be_slow || is_poll || open.tries % 4 != 3);
        let to = to.filter(|_| !open.is_stale);
        let to = to.or_else(|| Some(open.holder.as_ref()?.node.clone()));
        let to = to.unwrap_or_else(|| {
            let nodes = self.routes.nodes(view, group);
            in_turn((group, nodes), view, me, open.tries, silent.as_ref())
        });
        let is_repeat = previous.as_ref() == Some(&to);
        open.has_moved |= open.is_unsure && (!is_repeat || has_failed);
        open.silence = match may_be_slow && !is_repeat {
            true => Silence::Expected,
            false => Silence::Failure,
        };
        open.tries += 1;
        open.sent_ms = now;
        open.has_left_node |= to != me.node;
        open.at = Some(to.clone());
        let attempt = open.tries as u64;
        // Blocking and large requests may outlive their timeout.
        let expires = open.is_write && open.waits.is_none() && open.body.len() <= LARGE_BODY_BYTES;
        let left_ms = u32::try_from(open.until_ms.saturating_sub(now)).unwrap_or(u32::MAX);
        let message = GroupMessage::Ask {
            group,
            id,
            attempt,
            part,
            client_writes: open.client_writes.clone(),
            within_ms: expires.then_some(left_ms),
        };
        open.group = Some(group);
        let body = match &mut open.waits {
            Some(waits) => {
                if attempt == 1 {
                    waits.permit_pop(now);
                }
                Request::still_waits(&open.body, waits.until_ms.saturating_sub(now))
            }
            None => open.body.clone(),
        };
        // A large request may still be in transit, to the leader or from there to its followers.
        open.transfer_until_ms = 0;
        let mut allowance_ms = rkv_raft::message::transfer_allowance_ms(body.len());
        if body.len() > LARGE_BODY_BYTES && open.waits.is_none() {
            open.begin_transfer(now, body.len());
            allowance_ms = 0;
        }
        if !open.is_stale {
            self.leaders.insert(group, to.clone());
            if silent.is_some() {
                self.suspect(now, group);
            }
        }
        out.send(to, message, body);
        self.wake(number, now + ATTEMPT_TIMEOUT_MS + allowance_ms);
    }

    /// Asks the ring to list the keyspace's group. Nothing can be sent until it does.
    pub(super) fn request_listing(&mut self, now: u64, number: u64, me: &StoreAddress) {
        let keyspace = self.open[&number].keyspace.clone();
        let begun_at = self.begun_at.get(&keyspace);
        if begun_at.is_none_or(|at| now >= at + BEGIN_MS) {
            self.begun_at.insert(keyspace.clone(), now);
            self.outputs.push(Effect::Begin {
                keyspace,
                group: 0,
                over: None,
                store: me.store,
            });
        }
        self.wake(number, now + RETRY_MS);
    }

    /// Fails the unsent requests to a keyspace whose group the ring cannot list.
    pub(crate) fn cannot_begin(&mut self, keyspace: &str, text: &str) {
        let waits = |open: &OpenRequest| open.keyspace == keyspace && !open.may_be_logged();
        // A rejected batch reopens its requests under higher numbers.
        let mut from = 0;
        while let Some((&number, _)) = self.open.range(from..).find(|(_, open)| waits(open)) {
            from = number + 1;
            self.end(number, Err(Failure::Refused(text.to_owned())));
        }
    }
}

/// Picks the next live candidate replica in round-robin order, starting with this node and skipping
/// `silent`.
fn in_turn(
    (group, row): (GroupId, &[NodeName]),
    view: &View,
    me: &StoreAddress,
    tries: usize,
    silent: Option<&NodeName>,
) -> NodeName {
    let is_up = |node: &&NodeName| {
        let is_up = **node == me.node || view.others.get(*node) == Some(&true);
        is_up && Some(*node) != silent
    };
    let mut nodes: Vec<&NodeName> = row.iter().filter(is_up).collect();
    nodes.sort_by_key(|node| **node != me.node);
    if nodes.is_empty() {
        // The group may not have moved to these nodes yet, so any member may have it.
        let ring_group = view.groups.iter().find(|it| it.group == group);
        let founder = ring_group.and_then(|ring_group| Some(&ring_group.founder.as_ref()?.0));
        nodes.extend(view.others.keys().filter(is_up).chain([&me.node]));
        nodes.sort_by_key(|node| Some(*node) != founder);
    }
    nodes[tries % nodes.len()].clone()
}
