//! Combines concurrent requests of several clients to a shard into one request and one log entry.
//!
//! The batch takes effect atomically, which is a valid order for concurrent requests. Each client
//! receives the replies to its own commands. If the leader rejects the batch, none of it was
//! applied, and each request is retried individually. If an unanswered attempt may have written,
//! the batch is retried whole instead.

use bytes::BytesMut;
use rkv_raft::GroupId;

use crate::event::RequestId;
use crate::request::EncodedRequest;

/// Maximum number of commands in a batch. A single request may be larger.
const MAX_COMMANDS: usize = 512;
/// Maximum size of a batch. Allocators tend to retain large short-lived buffers.
const MAX_BYTES: usize = 16 << 10;
/// Maximum difference between the deadlines of batched requests.
const MAX_DEADLINE_SPREAD_MS: u64 = 20;

/// A client's request.
#[derive(Debug, Clone)]
pub(crate) struct PendingRequest {
    pub(crate) request_id: RequestId,
    pub(crate) keyspace: String,
    pub(crate) request: EncodedRequest,
    pub(crate) until_ms: u64,
}

impl PendingRequest {
    fn can_batch_with(&self, other: &PendingRequest) -> bool {
        self.request.can_batch_with(&other.request)
            && self.until_ms.abs_diff(other.until_ms) <= MAX_DEADLINE_SPREAD_MS
            && self.keyspace == other.keyspace
    }
}

/// The destination that the requests of a batch share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BatchTarget {
    Group(GroupId),
    /// A keyspace without a group so far. The batch is divided if it gets several.
    Unlisted,
}

/// Requests that are sent as one.
#[derive(Debug, Default)]
pub(crate) struct RequestBatch {
    pub(crate) all: Vec<PendingRequest>,
    target: Option<BatchTarget>,
    commands: usize,
    bytes: usize,
}

impl RequestBatch {
    /// Groups compatible requests into batches. A request without a target stays on its own.
    pub(crate) fn of(
        all: impl IntoIterator<Item = (Option<BatchTarget>, PendingRequest)>,
    ) -> Vec<RequestBatch> {
        let mut batches: Vec<RequestBatch> = Vec::new();
        for (target, pending) in all {
            let mut fitting = batches.iter_mut().rev().filter(|it| it.target == target);
            match target.and_then(|_| fitting.find(|batch| batch.has_room_for(&pending))) {
                Some(batch) => batch.add(pending),
                None => {
                    batches.push(RequestBatch {
                        target,
                        ..RequestBatch::default()
                    });
                    batches.last_mut().expect("just pushed").add(pending);
                }
            }
        }
        batches
    }

    fn has_room_for(&self, pending: &PendingRequest) -> bool {
        let request = &pending.request;
        self.all
            .first()
            .is_some_and(|first| first.can_batch_with(pending))
            && self.commands + request.commands <= MAX_COMMANDS
            && self.bytes + request.body.len() <= MAX_BYTES
    }

    fn add(&mut self, pending: PendingRequest) {
        self.commands += pending.request.commands;
        self.bytes += pending.request.body.len();
        self.all.push(pending);
    }

    /// Returns the batch as a single request.
    pub(crate) fn request(&self) -> EncodedRequest {
        let first = &self.all[0].request;
        if self.all.len() == 1 {
            return first.clone();
        }
        let mut body = BytesMut::with_capacity(self.bytes);
        body.extend_from_slice(&first.body);
        let others = self.all[1..].iter();
        others.for_each(|other| body.extend_from_slice(other.request.commands()));
        let client_writes = self.all.iter().flat_map(|it| &it.request.client_writes);
        let spans = self.all.iter().map(|it| it.request.reach);
        let request = EncodedRequest {
            reach: spans.reduce(|all, it| Some(all?.with(it?))).flatten(),
            client_writes: client_writes.copied().collect(),
            body: body.freeze(),
            commands: self.commands,
            ..first.clone()
        };
        request.into_batch()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use rkv_resp::Protocol;

    use super::*;
    use crate::request::client_writes::take_replies;
    use crate::request::{Replies, Request};

    fn pending(request_id: u64, lines: &[&str]) -> PendingRequest {
        let args = |line: &&str| {
            let words = line.split(' ');
            words
                .map(|word| Bytes::copy_from_slice(word.as_bytes()))
                .collect()
        };
        let request = Request {
            protocol: Protocol::Resp2,
            commands: lines.iter().map(args).collect(),
            waits_ms: None,
        };
        PendingRequest {
            request_id: RequestId(request_id),
            keyspace: "strong".to_owned(),
            request: request.into(),
            until_ms: 1_000 + request_id,
        }
    }

    #[test]
    fn batch_has_the_slots_of_all_its_requests() {
        for known in 0..=2 {
            let mut all = [pending(1, &["get a"]), pending(2, &["get b"])];
            for PendingRequest { request, .. } in &mut all[..known] {
                request.record_slots(request.to_commands().iter());
            }
            let batches = RequestBatch::of(all.map(|it| (Some(BatchTarget::Unlisted), it)));
            let mut request = batches[0].request();
            assert_eq!(request.reach.is_some(), known == 2);
            let decoded = Request::decode(request.body.clone()).unwrap();
            assert_eq!(request.reach(), Some(decoded.reach()));
        }
    }

    #[test]
    fn compatible_requests_are_batched_and_their_replies_split() {
        let all = [
            pending(1, &["set a 1", "get a"]),
            pending(2, &["get b"]),
            pending(3, &["incr c"]),
            pending(4, &["watch a"]),
            pending(5, &["eval x 0"]),
            pending(6, &["publish a b", "set a 1"]),
            pending(7, &["get a"]),
            pending(99, &["set a 1"]),
        ];
        let group = GroupId {
            cluster: rkv_ring::ClusterId(1),
            number: 1,
            generation: 1,
        };
        let batches = RequestBatch::of(all.map(|it| (Some(BatchTarget::Group(group)), it)));
        let asks = |batch: &RequestBatch| batch.all.iter().map(|it| it.request_id.0).collect();
        let found: Vec<Vec<u64>> = batches.iter().map(asks).collect();
        assert_eq!(
            found,
            [vec![1, 3], vec![2, 7], vec![4], vec![5], vec![6], vec![99]]
        );
        let together = Request::decode(batches[0].request().body).unwrap();
        assert_eq!(together.commands.len(), 3);
        assert_eq!(together.commands[2][0], "incr");
        let mut replies = Replies(["+OK\r\n", "$1\r\n1\r\n", ":5\r\n"].map(Bytes::from).into());
        let mut encoded = replies.encode();
        let last = replies.0.split_off(2);
        let first = take_replies(&mut encoded, 2);
        assert_eq!(Replies::decode(first), Some(replies));
        assert_eq!(
            Replies::decode(take_replies(&mut encoded, 1)),
            Some(Replies(last))
        );
        assert_eq!(take_replies(&mut encoded, 1), "", "damaged");
    }
}
