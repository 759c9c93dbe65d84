//! The requests that a replica has received and not yet answered.
//!
//! The queues of the other components hold only the IDs of these requests. A request that is no
//! longer here has had its reply, so a late result for it is dropped.
//!
//! - `client_sessions`: deduplicates the writes that clients retry.
//! - `presence`: whether the client of a blocking command is still connected.

mod client_sessions;
pub(super) mod presence;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rkv_messages::groups::GroupReply;
use rkv_messages::service::raft::OpClass;
use rkv_raft::{CommandId, Fault, Rejection, RequestId, WriteId};
use rkv_ring::NodeName;

use super::context::ReplicaContext;
use crate::evaluate::Evaluated;
use crate::request::client_writes::ClientWrites;
use crate::request::slots::SlotSpan;
use crate::request::{Request, RequestTraits};
use crate::shard::Shard;
use presence::Presence;

/// One attempt of a request, as its coordinator has sent it.
pub(crate) struct Arrival {
    pub(crate) from: NodeName,
    pub(crate) id: CommandId,
    pub(crate) attempt: u64,
    pub(crate) part: Option<(u16, u16)>,
    pub(crate) body: Bytes,
    pub(crate) client_writes: ClientWrites,
}

/// A request that awaits its reply.
#[derive(Debug)]
pub(crate) struct LeaderRequest {
    from: NodeName,
    id: CommandId,
    client_writes: ClientWrites,
    /// The latest attempt received.
    attempt: u64,
    /// The expected slots of this shard, for a command on all keys.
    pub(super) part: Option<(u16, u16)>,
    /// `None` if it is malformed or has been appended.
    pub(super) body: Option<Request>,
    pub(super) traits: RequestTraits,
    pub(super) presence: Presence,
    /// The latest expiry time of the keys that a blocked request has treated as missing.
    pub(super) expired_ms: Option<u64>,
    /// The replies, if they are not logged.
    replies: Option<Bytes>,
    /// Its number of commands if they are logged without delay, otherwise 0.
    pub(super) writes: usize,
    /// Whether it waits for a fetch, and has therefore had no effect.
    pub(super) awaits_fetch: bool,
}

impl LeaderRequest {
    pub(super) fn decode(arrival: Arrival, now: u64) -> LeaderRequest {
        let encoded = arrival.body;
        let (is_batch, origin) = (Request::is_batch(&encoded), Request::origin(&encoded));
        let is_no_touch = Request::is_no_touch(&encoded);
        let needs_worker = Request::needs_worker(&encoded);
        let supports_claims = Request::supports_claims(&encoded);
        let body = Request::decode(encoded);
        let traits = RequestTraits {
            is_batch,
            is_no_touch,
            needs_worker,
            origin,
            ..body.as_ref().map(Request::traits).unwrap_or_default()
        };
        let is_prompt = |it: &&Request| {
            let is_query = traits.service == Some(OpClass::Query);
            traits.is_logged && it.waits_ms.is_none() && !traits.is_long && !is_query
        };
        let prompt = body.as_ref().filter(is_prompt);
        LeaderRequest {
            writes: prompt.map_or(0, |it| it.commands.len()),
            from: arrival.from,
            id: arrival.id,
            client_writes: arrival.client_writes,
            attempt: arrival.attempt,
            part: arrival.part,
            body,
            traits,
            presence: match supports_claims && traits.is_write {
                true => Presence::on_arrival(now, arrival.attempt),
                false => Presence::Assumed,
            },
            expired_ms: None,
            replies: None,
            awaits_fetch: false,
        }
    }

    /// Returns the node of its coordinator.
    pub(super) fn coordinator(&self) -> &NodeName {
        &self.from
    }

    pub(super) fn id(&self) -> &CommandId {
        &self.id
    }

    fn is(&self, id: &CommandId) -> bool {
        (self.id.number, self.id.boot) == (id.number, id.boot) && self.id.node == id.node
    }

    /// Returns whether `evaluated` consumes an element for a client that may be gone. The leader's
    /// own node needs no round trip to know.
    pub(super) fn needs_claim(&self, evaluated: &Evaluated, env: &ReplicaContext<'_>) -> bool {
        !(self.presence.permits_pop()
            || evaluated.is_nothing
            || evaluated.is_error
            || env.coordinator.has_client(self.id())
            || env.fault.active() == Fault::PopWithoutClaim)
    }

    /// Returns whether the request may complete without a record in its session, because no other
    /// attempt of it can write.
    pub(super) fn may_skip_log(&self, env: &ReplicaContext<'_>) -> bool {
        !self.traits.is_write
            || self.client_writes.is_empty() && env.coordinator.is_confined(env.now, &self.id)
    }

    /// Sets the replies of a request whose log entry does not have them.
    pub(super) fn keep_replies(&mut self, replies: Bytes) {
        self.replies = Some(replies);
    }

    /// Completes the request. `replies` are those from the log.
    pub(super) fn done(mut self, replies: Bytes, env: &mut ReplicaContext<'_>) {
        let replies = self.replies.take().unwrap_or(replies);
        self.reply(GroupReply::Done, replies, env);
    }

    /// Completes the request with a result that was not logged, or with the error for the client.
    pub(super) fn finish(self, result: Result<Bytes, String>, env: &mut ReplicaContext<'_>) {
        match result {
            Ok(body) => self.reply(GroupReply::Done, body, env),
            Err(text) => self.fail(text, env),
        }
    }

    pub(super) fn reply(self, reply: GroupReply, body: Bytes, env: &mut ReplicaContext<'_>) {
        let (reply, body) = match reply {
            // The reply may stem from a failed read. A healthy replica gets the request instead.
            GroupReply::Done | GroupReply::Refused { .. } if env.guard.is_tainted() => {
                (GroupReply::Unsure, Bytes::new())
            }
            reply => (reply, body),
        };
        env.out.reply(
            self.from,
            (self.id.boot, self.id.number),
            self.attempt,
            reply,
            body,
        );
    }

    /// Sends a reply that has no body.
    pub(super) fn reject(self, reply: GroupReply, env: &mut ReplicaContext<'_>) {
        self.reply(reply, Bytes::new(), env);
    }

    /// Tells the coordinator to send the request again shortly.
    pub(super) fn retry_later(self, env: &mut ReplicaContext<'_>) {
        self.reject(GroupReply::Busy, env);
    }

    /// Completes the request with an error for the client.
    pub(super) fn fail(self, text: impl Into<String>, env: &mut ReplicaContext<'_>) {
        self.reject(GroupReply::Refused { text: text.into() }, env);
    }

    /// Tells the coordinator to try another replica.
    pub(super) fn redirect(self, env: &mut ReplicaContext<'_>) {
        self.reject(GroupReply::NotLeader { leader: None }, env);
    }

    fn report_waiting(&self, attempt: u64, body: Bytes, env: &mut ReplicaContext<'_>) {
        let (to, id) = (self.from.clone(), (self.id.boot, self.id.number));
        env.out.reply(to, id, attempt, GroupReply::Waits, body);
    }

    /// Reports that the request is in progress. `is_resolved`: its arguments no longer depend on
    /// when it is evaluated, so the coordinator should send these from now on.
    fn acknowledge(&self, attempt: u64, is_resolved: bool, env: &mut ReplicaContext<'_>) {
        let resolved = self.body.as_ref();
        let resolved = resolved.filter(|_| is_resolved && !self.traits.is_write);
        self.report_waiting(
            attempt,
            resolved.map(Request::encode).unwrap_or_default(),
            env,
        );
    }

    /// Sends the resolved arguments of a blocking read to its coordinator.
    pub(super) fn acknowledge_resolved(&self, env: &mut ReplicaContext<'_>) {
        self.acknowledge(self.attempt, true, env);
    }

    /// Acknowledges a further attempt. With `has_job`, the request may be waiting for a worker.
    pub(super) fn acknowledge_retry(
        &mut self,
        retry: &Arrival,
        is_blocked: bool,
        has_job: bool,
        env: &mut ReplicaContext<'_>,
    ) {
        self.attempt = self.attempt.max(retry.attempt);
        if let Some(body) = &mut self.body
            && Request::has_timed_out(&retry.body)
        {
            body.waits_ms = Some(0);
        }
        match self.body.as_ref().filter(|_| has_job) {
            Some(body) if body.waits_ms.is_none() => self.report_delay(retry.attempt, env),
            _ => self.acknowledge(retry.attempt, is_blocked, env),
        }
    }

    /// Reports that the request is in progress and may wait for a worker. The body is the time
    /// limit of a request in milliseconds, by which the coordinator extends its timeout.
    fn report_delay(&self, attempt: u64, env: &mut ReplicaContext<'_>) {
        let ms = u64::try_from(env.settings.limits.request_time.as_millis()).unwrap_or(u64::MAX);
        self.report_waiting(attempt, Bytes::copy_from_slice(&ms.to_be_bytes()), env);
    }

    /// Reports that the request is about to wait for a worker. Otherwise its coordinator would take
    /// the silence for a failure, and could no longer tell whether a rejection is final.
    pub(super) fn announce_delay(&self, env: &mut ReplicaContext<'_>) {
        if self.body.as_ref().is_some_and(|it| it.waits_ms.is_none()) {
            self.report_delay(self.attempt, env);
        }
    }

    /// Returns the reply if `shard` cannot serve the request, because it is sealed or lacks the
    /// keys. See [`LeaderRequest::part`] for `part`.
    pub(super) fn unserved_by(
        &self,
        shard: &Shard,
        part: Option<(u16, u16)>,
    ) -> Option<GroupReply> {
        match shard.sealed {
            Some(_) => Some(GroupReply::Busy),
            None => self.outside(shard, part),
        }
    }

    /// Returns a redirect if `shard` lacks the request's keys, whether or not it is sealed.
    pub(super) fn outside(&self, shard: &Shard, part: Option<(u16, u16)>) -> Option<GroupReply> {
        let is_here = self
            .body
            .as_ref()
            .is_none_or(|it| has_keys(shard, it, part));
        (!is_here).then(|| GroupReply::WrongShard {
            slots: shard.bounds(),
            others: shard.gone.clone(),
        })
    }
}

/// Returns whether `shard` has the keys of `request`. See [`LeaderRequest::part`] for `part`.
fn has_keys(shard: &Shard, request: &Request, part: Option<(u16, u16)>) -> bool {
    if shard.is_whole() && part.is_none() {
        return true;
    }
    let has = |slot: &u16| shard.slots().contains(slot);
    match request.reach() {
        SlotSpan::Anywhere => true,
        SlotSpan::Slots(first, last) => has(&first) && has(&last),
        // The shard must match the slots that the coordinator expects.
        SlotSpan::All => part == Some(shard.bounds()),
    }
}

/// The requests that await their replies, in the order in which they were added. Thousands of them
/// may be blocked, so the path of a request uses only the indexes.
#[derive(Default)]
pub(crate) struct PendingRequests {
    requests: BTreeMap<RequestId, LeaderRequest>,
    /// Their IDs by the numbers that their coordinators have given them.
    by_number: BTreeSet<(u64, RequestId)>,
    /// The IDs of their client writes. A request that repeats one is rejected on arrival.
    client_writes: BTreeSet<WriteId>,
    /// The sum of [`LeaderRequest::writes`].
    logged_commands: usize,
    last_id: u64,
}

impl PendingRequests {
    /// Adds a request under a new ID.
    pub(super) fn add(&mut self, request: LeaderRequest) -> RequestId {
        self.last_id += 1;
        let id = RequestId(self.last_id);
        self.by_number.insert((request.id.number, id));
        let writes = request.client_writes.iter();
        self.client_writes.extend(writes.map(|(write, _)| *write));
        self.logged_commands += request.writes;
        self.requests.insert(id, request);
        id
    }

    pub(super) fn get(&self, id: RequestId) -> Option<&LeaderRequest> {
        self.requests.get(&id)
    }

    pub(super) fn get_mut(&mut self, id: RequestId) -> Option<&mut LeaderRequest> {
        self.requests.get_mut(&id)
    }

    pub(super) fn remove(&mut self, id: RequestId) -> Option<LeaderRequest> {
        let request = self.requests.remove(&id)?;
        self.by_number.remove(&(request.id.number, id));
        for (write, _) in &request.client_writes {
            self.client_writes.remove(write);
        }
        self.logged_commands -= request.writes;
        Some(request)
    }

    fn id_of(&self, command: &CommandId) -> Option<RequestId> {
        let number = command.number;
        let candidates = self
            .by_number
            .range((number, RequestId(0))..=(number, RequestId(u64::MAX)));
        candidates
            .map(|(_, id)| *id)
            .find(|id| self.requests[id].is(command))
    }

    /// Returns the request to which its coordinator has given this ID.
    pub(super) fn find(&mut self, id: &CommandId) -> Option<(RequestId, &mut LeaderRequest)> {
        let id = self.id_of(id)?;
        Some((id, self.get_mut(id)?))
    }

    /// Returns the requests that `node` coordinates.
    pub(super) fn coordinated_by(
        &mut self,
        node: &NodeName,
    ) -> impl Iterator<Item = (RequestId, &mut LeaderRequest)> {
        let requests = self.requests.iter_mut().map(|(id, request)| (*id, request));
        requests.filter(move |(_, request)| request.from == *node)
    }

    pub(crate) fn contains(&self, id: &CommandId) -> bool {
        self.id_of(id).is_some()
    }

    /// Returns whether some write has not been appended yet.
    pub(crate) fn has_unlogged_write(&self) -> bool {
        let mut requests = self.requests.values();
        requests.any(|it| it.body.is_some() && it.traits.is_write)
    }

    /// Returns the number of commands that are logged, or about to be.
    pub(super) fn logged_commands(&self) -> usize {
        self.logged_commands
    }

    /// Completes a request with a reply that has no body, if it is still pending.
    pub(super) fn reject(
        &mut self,
        id: RequestId,
        reply: GroupReply,
        env: &mut ReplicaContext<'_>,
    ) {
        if let Some(request) = self.remove(id) {
            request.reject(reply, env);
        }
    }

    /// Sends a request to another replica, if it is still pending.
    pub(super) fn redirect(&mut self, id: RequestId, env: &mut ReplicaContext<'_>) {
        self.reject(id, GroupReply::NotLeader { leader: None }, env);
    }

    /// Handles Raft's rejection of a request.
    pub(super) fn forward_rejection(
        &mut self,
        id: RequestId,
        rejection: Rejection,
        env: &mut ReplicaContext<'_>,
    ) {
        let reply = match rejection {
            Rejection::NotLeader { leader } => GroupReply::NotLeader {
                leader: leader.map(|id| id.site.node),
            },
            Rejection::Busy => GroupReply::Busy,
            Rejection::Unsure => GroupReply::Unsure,
        };
        self.reject(id, reply, env);
    }

    /// Completes all requests with an unknown outcome, because the replica has stopped serving.
    pub(super) fn abandon_all(&mut self, env: &mut ReplicaContext<'_>) {
        while let Some((&id, _)) = self.requests.first_key_value() {
            self.reject(id, GroupReply::Unsure, env);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::{TestNode, request};

    #[test]
    fn request_gets_only_its_first_reply() {
        let (mut node, mut pending) = (TestNode::new(), PendingRequests::default());
        let write = pending.add(request(1, "set a 1"));
        pending.add(request(2, "get a"));
        assert!(pending.has_unlogged_write());
        pending.reject(write, GroupReply::Busy, &mut node.env());
        pending.redirect(write, &mut node.env());
        assert!(!pending.has_unlogged_write());
        pending.abandon_all(&mut node.env());
        assert_eq!(
            node.replies(),
            [(1, GroupReply::Busy), (2, GroupReply::Unsure)]
        );
    }

    #[test]
    fn result_is_withheld_after_a_corrupt_read() {
        let mut node = TestNode::new();
        node.guard.set_armed(true);
        node.guard.trip("corrupt");
        request(1, "get a").done("value".into(), &mut node.env());
        assert_eq!(node.replies(), [(1, GroupReply::Unsure)]);
    }

    #[test]
    fn shard_rejects_foreign_keys_and_everything_while_sealed() {
        let (request, slot) = (request(1, "get a"), rkv_ring::Slot::of(b"a").0);
        let rejection = request.unserved_by(&Shard::of(0..slot), None);
        assert!(matches!(rejection, Some(GroupReply::WrongShard { .. })));
        let mut shard = Shard::of(0..slot + 1);
        assert_eq!(request.unserved_by(&shard, None), None);
        shard.seal(0, 1, 1);
        assert_eq!(request.unserved_by(&shard, None), Some(GroupReply::Busy));
        assert_eq!(request.outside(&shard, None), None);
    }
}
