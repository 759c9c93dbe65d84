//! Sends client commands to a group's leader and retries them until a leader replies.
//!
//! A request keeps its number across retries, so the leader's sessions deduplicate it. The client
//! gets an unknown outcome only if the request cannot be completed and may be in a log.
//!
//! - `request_batch`: combines concurrent requests.
//! - `routing`: chooses a group and a node, and sends an attempt. `routes` maps slots to groups.
//! - `replies`: completes a request or schedules its retry.
//! - `blocking`: wake-ups and cancellation of blocking commands.
//! - `parts`: commands on all keys of a sharded keyspace. `cross_shard` combines their replies.
//! - `transfer`: large requests and replies.
//! - `backlog`: nodes that reply slowly because they are overloaded.
//! - `outage`: groups whose leader is out of reach.

mod backlog;
mod blocking;
pub(crate) mod cross_shard;
mod outage;
mod parts;
mod replies;
pub(crate) mod request_batch;
pub(crate) mod routes;
mod routing;
mod transfer;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rkv_messages::groups::GroupMessage;
use rkv_raft::{CommandId, Fault, GroupId, StoreAddress};
use rkv_ring::NodeName;

use crate::event::{Effect, Failure, RequestId, View};
use crate::outbox::Outbox;
use crate::request::EncodedRequest;
use crate::request::client_writes::{ClientWrites, no_session, take_replies};
use crate::request::slots::{CROSSES_SLOTS, SlotSpan};
use backlog::Backlogs;
use blocking::Waits;
use outage::Outage;
use request_batch::{BatchTarget, PendingRequest, RequestBatch};
use routes::Routes;
use routing::Destination;

pub use blocking::CLIENT_DISCONNECTED;

/// The rejection of a request whose session has a later boot ID. Nodes compare this text.
pub(crate) const LATER_BOOT: &str =
    "TRYAGAIN this node runs on an older copy of its data directory";

/// Timeout of one attempt, after which the request is sent to the same or another node.
pub(crate) const ATTEMPT_TIMEOUT_MS: u64 = 1_000;
/// Extra time allowed for a request that runs a script.
const SCRIPT_MS: u64 = 5_000;
/// Pause between attempts while members are tried in turn during an election.
const RETRY_MS: u64 = 25;
/// The same for a probe, which no client waits for.
const PROBE_RETRY_MS: u64 = 250;
/// Maximum time before its deadline in which a rejected write is not sent again.
const MAX_QUIET_MS: u64 = 250;

/// The requests of this node's clients.
pub(crate) struct Coordinator {
    life: NodeName,
    boot: u64,
    /// The session name that replaces `life` after a [`LATER_BOOT`]. No other boot uses it.
    boot_session: Option<NodeName>,
    last: u64,
    /// Requests that arrived since the last settle.
    new_requests: Vec<PendingRequest>,
    open: BTreeMap<u64, OpenRequest>,
    /// The open requests that share this node's session: all but probes and blocking ones.
    in_session: BTreeSet<u64>,
    /// The numbers of the open blocking requests.
    blocking: BTreeMap<RequestId, u64>,
    /// The next wake-up time of each request.
    timers: BTreeSet<(u64, u64)>,
    leaders: BTreeMap<GroupId, NodeName>,
    routes: Routes,
    /// When the ring was last asked to list a group.
    begun_at: BTreeMap<String, u64>,
    outputs: Vec<Effect>,
    /// Reusable session numbers for blocking requests.
    free_lanes: BTreeSet<u32>,
    lanes: u32,
    /// Whether writes are rejected.
    holds_writes: bool,
    outages: BTreeMap<GroupId, Outage>,
    backlogs: Backlogs,
    /// See [`Coordinator::take_silent`].
    silent: BTreeSet<NodeName>,
    fault: Fault,
}

#[derive(Default)]
struct OpenRequest {
    request_id: RequestId,
    keyspace: String,
    body: Bytes,
    is_write: bool,
    /// Whether its ID has the name [`Coordinator::boot_session`].
    is_in_boot_session: bool,
    client_writes: ClientWrites,
    until_ms: u64,
    /// Until this time, the latest attempt or its reply may be in transit. See `transfer`.
    transfer_until_ms: u64,
    due: u64,
    /// When the latest attempt was sent.
    sent_ms: u64,
    /// The target of the latest attempt, until it replies.
    at: Option<NodeName>,
    /// The group that the latest attempt addressed.
    group: Option<GroupId>,
    /// The leader named by the latest redirect.
    named: Option<NodeName>,
    tries: usize,
    /// Whether an earlier attempt may have been appended to a log.
    is_unsure: bool,
    /// Whether an unanswered attempt went to another node than the latest one.
    has_moved: bool,
    /// Whether any attempt has been sent to another node.
    has_left_node: bool,
    /// What the lack of a reply to the latest attempt means.
    silence: Silence,
    /// The group whose leader this request looks for, if it is a probe and has no client.
    probes: Option<GroupId>,
    /// Set for a blocking request. It has its own session, because it would keep the shared session
    /// from discarding old replies.
    waits: Option<Waits>,
    /// Whether it may run for seconds.
    is_script: bool,
    /// The time for its evaluation that has been added to `until_ms`.
    extension_ms: u64,
    /// The last node that failed while it had the request.
    lost_leader: Option<NodeName>,
    /// Whether any replica may serve it. The local one is tried first.
    is_stale: bool,
    /// The only replica that can serve it.
    holder: Option<Box<crate::request::Holder>>,
    /// The slots that it touches, computed on demand.
    reach: Option<SlotSpan>,
    /// The parent request and the slots, if this is one shard's part of a request.
    part_of: Option<(u64, (u16, u16))>,
    /// Its parts, and their replies.
    parts: BTreeMap<u64, Option<Bytes>>,
    /// The original requests, if this is a batch.
    batch: Vec<PendingRequest>,
}

/// The meaning of a timeout of one attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Silence {
    /// The request blocks or runs long, so the same node is polled. A live leader acknowledges
    /// that.
    Expected,
    /// The node or the link to it has failed.
    #[default]
    Failure,
}

impl OpenRequest {
    /// Whether it may be in a log.
    fn may_be_logged(&self) -> bool {
        self.is_unsure || self.at.is_some()
    }

    fn may_have_written(&self) -> bool {
        self.is_write && self.may_be_logged()
    }

    /// Returns whether the reply to another attempt might miss the deadline, which would make the
    /// outcome of a rejected write unknown. The margin is about a tenth of the time spent so far.
    fn is_too_late_to_retry(&self, now: u64) -> bool {
        let margin_ms = (self.tries as u64 * RETRY_MS / 10).min(MAX_QUIET_MS);
        self.is_write && !self.may_be_logged() && now + margin_ms > self.until_ms
    }

    /// Abandons the latest attempt, whose outcome stays unknown. Returns its target.
    fn give_up(&mut self) -> Option<NodeName> {
        let at = self.at.take();
        self.is_unsure |= at.is_some();
        at
    }

    /// Returns the pause before the next attempt while no leader is known.
    fn turn_ms(&self) -> u64 {
        self.probes.map_or(RETRY_MS, |_| PROBE_RETRY_MS)
    }

    /// Returns whether the leader may legitimately take long to reply.
    fn may_be_slow(&self) -> bool {
        self.waits.is_some() || self.is_script
    }
}

impl Coordinator {
    pub(crate) fn new(life: NodeName, boot: u64, fault: Fault) -> Coordinator {
        Coordinator {
            life,
            boot,
            boot_session: None,
            last: 0,
            new_requests: Vec::new(),
            open: BTreeMap::new(),
            in_session: BTreeSet::new(),
            blocking: BTreeMap::new(),
            timers: BTreeSet::new(),
            leaders: BTreeMap::new(),
            routes: Routes::default(),
            begun_at: BTreeMap::new(),
            outputs: Vec::new(),
            free_lanes: BTreeSet::new(),
            lanes: 0,
            holds_writes: false,
            outages: BTreeMap::new(),
            backlogs: Backlogs::default(),
            silent: BTreeSet::new(),
            fault,
        }
    }

    /// Starts or stops rejecting writes.
    pub(crate) fn hold_writes(&mut self, hold: bool) {
        self.holds_writes = hold;
    }

    /// Returns the nodes that left a request unanswered since the last call.
    pub(crate) fn take_silent(&mut self) -> BTreeSet<NodeName> {
        std::mem::take(&mut self.silent)
    }

    pub(crate) fn due(&self) -> Option<u64> {
        let due = self.timers.first().map(|(due, _)| *due);
        let new_requests = (!self.new_requests.is_empty()).then_some(0);
        new_requests.or(due)
    }

    pub(crate) fn submit(&mut self, pending: PendingRequest) {
        self.new_requests.push(pending);
    }

    /// Starts the new requests, in batches by shard.
    fn start_new_requests(&mut self, now: u64, view: Option<&View>) {
        // The next turn probably has as many.
        let next = Vec::with_capacity(self.new_requests.len());
        let new_requests = std::mem::replace(&mut self.new_requests, next);
        let view = view.filter(|_| new_requests.len() > 1);
        for batch in self.batches(new_requests, view) {
            self.begin(now, batch.request(), batch.all);
        }
    }

    fn batches(&self, requests: Vec<PendingRequest>, view: Option<&View>) -> Vec<RequestBatch> {
        let target =
            |it: &mut PendingRequest| match self.group_of(view?, &it.keyspace, &mut it.request) {
                Some(group) => Some(BatchTarget::Group(group)),
                None if it.request.is_alone || Routes::is_listed(view?, &it.keyspace) => None,
                None => Some(BatchTarget::Unlisted),
            };
        RequestBatch::of(requests.into_iter().map(|mut it| (target(&mut it), it)))
    }

    /// Divides a batch whose keys belong to several shards, and rejects any other such request. It
    /// must not have written anything, because the new batches have new numbers.
    fn divide_by_shard(&mut self, now: u64, number: u64, view: &View) {
        let batches = self.batches(self.open[&number].batch.clone(), Some(view));
        if batches.len() < 2 {
            return self.end(number, Err(Failure::Refused(CROSSES_SLOTS.to_owned())));
        }
        self.remove(number);
        for batch in batches {
            self.begin(now, batch.request(), batch.all);
        }
    }

    /// Starts a single or batched request.
    fn begin(&mut self, now: u64, request: EncodedRequest, mut batch: Vec<PendingRequest>) {
        let until_ms = batch.iter().map(|it| it.until_ms).min();
        let Some((first, until_ms)) = batch.first().cloned().zip(until_ms) else {
            return;
        };
        let (request_id, keyspace) = (first.request_id, first.keyspace);
        if batch.len() == 1 {
            batch.clear();
        }
        // A script has its own time limit and reports when it is exceeded.
        let until_ms = match request.is_long {
            true => until_ms.saturating_add(SCRIPT_MS),
            false => until_ms,
        };
        let waits = request.waits_ms.map(|waits_ms| {
            let lane = self.free_lanes.pop_first().unwrap_or_else(|| {
                self.lanes += 1;
                self.lanes
            });
            Waits::new(lane, now.saturating_add(waits_ms))
        });
        let open = OpenRequest {
            request_id,
            keyspace,
            body: request.body,
            is_write: request.is_write,
            client_writes: request.client_writes,
            until_ms,
            due: now,
            waits,
            is_script: request.is_long,
            extension_ms: if request.is_long { SCRIPT_MS } else { 0 },
            is_stale: request.is_stale,
            holder: request.holder,
            reach: request.reach,
            batch,
            ..OpenRequest::default()
        };
        self.insert(open);
    }

    /// Opens a request, and returns its number.
    fn insert(&mut self, mut open: OpenRequest) -> u64 {
        open.is_in_boot_session = self.boot_session.is_some();
        self.last += 1;
        self.timers.insert((open.due, self.last));
        if open.waits.is_some() {
            self.blocking.insert(open.request_id, self.last);
        } else if open.probes.is_none() {
            self.in_session.insert(self.last);
        }
        self.open.insert(self.last, open);
        self.last
    }

    /// Discards learned routes, which the new ring may supersede.
    pub(crate) fn ring_changed(&mut self) {
        self.routes.forget();
    }

    fn wake(&mut self, number: u64, due: u64) {
        if let Some(open) = self.open.get_mut(&number) {
            self.timers.remove(&(open.due, number));
            open.due = due.min(open.deadline_ms());
            self.timers.insert((open.due, number));
        }
    }

    fn end(&mut self, number: u64, result: Result<Bytes, Failure>) {
        let Some(open) = self.remove(number) else {
            return;
        };
        if open.probes.is_some() {
            return;
        } else if let Some((parent, _)) = open.part_of {
            return self.part_ended(parent, number, result);
        } else if !open.batch.is_empty() {
            return self.complete_batch(open.batch, result);
        }
        let request_id = open.request_id;
        self.outputs.push(Effect::Answer {
            ask: request_id,
            result,
        });
    }

    /// Gives each client in a batch the replies to its own commands.
    fn complete_batch(&mut self, batch: Vec<PendingRequest>, result: Result<Bytes, Failure>) {
        let mut replies = match result {
            Err(Failure::Refused(_)) => {
                // The rejection may be caused by only one of the requests.
                let again = batch.into_iter();
                return again.for_each(|it| self.begin(0, it.request.clone(), vec![it]));
            }
            other => other,
        };
        let last = batch.last().map(|last| last.request_id);
        for PendingRequest {
            request_id,
            request,
            ..
        } in batch
        {
            let result = match &mut replies {
                // Messages published by scripts follow all replies. They refer to no command, so
                // any client's connection may deliver them.
                Ok(replies) if last == Some(request_id) => Ok(std::mem::take(replies)),
                Ok(replies) => Ok(take_replies(replies, request.commands)),
                Err(failure) => Err(failure.clone()),
            };
            self.outputs.push(Effect::Answer {
                ask: request_id,
                result,
            });
        }
    }

    fn remove(&mut self, number: u64) -> Option<OpenRequest> {
        let open = self.open.remove(&number)?;
        self.timers.remove(&(open.due, number));
        self.in_session.remove(&number);
        if let Some(waits) = open.waits {
            self.free_lanes.insert(waits.lane);
            self.blocking.remove(&open.request_id);
        }
        for part in open.parts.keys() {
            self.remove(*part);
        }
        Some(open)
    }

    /// Asks the node that has a blocked request to drop it.
    fn cancel_at_leader(&self, number: u64, out: &mut Outbox) {
        let open = &self.open[&number];
        if let Some((group, node)) = open.group.zip(open.at.clone()) {
            let id = self.id(number, open.waits);
            out.send(node, GroupMessage::Forget { group, id }, Bytes::new());
        }
    }

    fn id(&self, number: u64, waits: Option<Waits>) -> CommandId {
        let has_switched = || {
            self.open
                .get(&number)
                .is_some_and(|it| it.is_in_boot_session)
        };
        let session = self.boot_session.as_ref().filter(|_| has_switched());
        let session = session.unwrap_or(&self.life);
        let (node, lowest_open) = match waits {
            Some(Waits { lane, .. }) => (format!("{session}~{lane}").as_str().into(), number),
            None => {
                let lowest = self.in_session.first().copied().unwrap_or(number);
                (session.clone(), lowest)
            }
        };
        CommandId {
            node,
            boot: self.boot,
            number,
            lowest_open,
        }
    }

    /// Returns whether `id` is an open request of this node, and a local reply that is sent now
    /// cannot complete it after an attempt has gone to another node.
    pub(crate) fn is_confined(&self, now: u64, id: &CommandId) -> bool {
        self.open.get(&id.number).is_some_and(|open| {
            // An attempt that is due is sent before the reply arrives. A blocking request then
            // ignores the reply.
            !open.has_left_node
                && match open.waits {
                    Some(_) => self.has_client(id),
                    None => now < open.due && (&id.node, id.boot) == (&self.life, self.boot),
                }
        })
    }

    /// Returns the presumed leader of a group.
    pub(crate) fn leader(&self, group: GroupId) -> Option<&NodeName> {
        self.leaders.get(&group)
    }

    /// Retries the requests pending at a failed node elsewhere. A writing script is retried only
    /// once: if it crashes its leaders, it must not reach a third node.
    pub(crate) fn is_down(&mut self, now: u64, node: &NodeName) {
        self.leaders.retain(|_, leader| leader != node);
        let there = self.open.iter_mut();
        let there = there.filter(|(_, open)| open.at.as_ref() == Some(node));
        let there = there.map(|(number, open)| {
            open.give_up();
            let lost = open.lost_leader.replace(node.clone());
            let had_lost_one = lost.is_some_and(|lost| lost != *node);
            (*number, open.is_script && open.is_write && had_lost_one)
        });
        for (number, is_over) in there.collect::<Vec<(u64, bool)>>() {
            match is_over {
                true => self.end(number, Err(Failure::Unknown)),
                false => self.wake(number, now),
            }
        }
    }

    /// Sends the requests that are due and fails those that have timed out.
    pub(crate) fn settle(
        &mut self,
        now: u64,
        view: Option<&View>,
        me: &StoreAddress,
        out: &mut Outbox,
        effects: &mut Vec<Effect>,
    ) {
        if !self.new_requests.is_empty() {
            self.start_new_requests(now, view);
        }
        while let Some((_, number)) = self.timers.first().filter(|(due, _)| *due <= now) {
            let number = *number;
            if self.end_if_abandoned(number) || self.probe_transfer(now, number, out) {
                continue;
            }
            let open = &self.open[&number];
            if now >= open.until_ms {
                let failure = match open.is_write && open.may_be_logged() {
                    true => Failure::Unknown,
                    false => Failure::NoLeader,
                };
                self.end(number, Err(failure));
                continue;
            }
            if self.holds_writes && open.is_write {
                let failure = match open.may_be_logged() {
                    false => Failure::Refused(writes_held_error(&open.keyspace)),
                    true => Failure::Unknown,
                };
                self.end(number, Err(failure));
                continue;
            }
            if open.silence == Silence::Failure
                && open.waits.is_none()
                && let Some(node) = &open.at
                && let Some(until) = self.backlogs.wait_until(now, node, open.sent_ms)
            {
                self.wake(number, until);
                continue;
            }
            let Some(view) = view.filter(|_| !open.is_too_late_to_retry(now)) else {
                self.wake(number, now + RETRY_MS);
                continue;
            };
            match self.destination(view, number) {
                Destination::To(group, _) if self.fail_in_outage(now, number, group, out) => {}
                Destination::To(group, part) => {
                    self.send(now, number, (group, part), view, me, out)
                }
                // A merge would combine a shard that has recorded the write with one that has not.
                Destination::Parts(_) if !self.open[&number].client_writes.is_empty() => {
                    let failure = match self.open[&number].may_have_written() {
                        true => Failure::Unknown,
                        false => Failure::Refused(no_session("the write concerns all shards")),
                    };
                    self.end(number, Err(failure));
                }
                Destination::Parts(parts) => self.ask_parts(now, number, parts),
                // An attempt from before the split may have been applied. A rejection would cause
                // the requests of a batch to be sent again under new numbers.
                Destination::Crosses if self.open[&number].may_have_written() => {
                    self.end(number, Err(Failure::Unknown));
                }
                Destination::Crosses => self.divide_by_shard(now, number, view),
                Destination::Unlisted => self.request_listing(now, number, me),
            }
        }
        effects.append(&mut self.outputs);
    }
}

fn writes_held_error(keyspace: &str) -> String {
    format!(
        "TRYAGAIN this node is joining another cluster and takes no writes to keyspace \
         '{keyspace}' until it is a member there or `rkv cluster clear` lets it stay"
    )
}

#[cfg(test)]
mod tests;
