//! Evaluates the Redis commands of one step of a Raft service, as it issues them.

use std::cell::RefCell;

use bytes::Bytes;
use rkv_messages::service::shard::ShardData;
use rkv_resp::{Protocol, Reply};
use rkv_types::{Budget, Table};

use super::outcome::Outcome;
use super::{EvalContext, Evaluated, Run};
use crate::request::ReplyBuffer;

/// The error for a client's write.
pub(super) const READ_ONLY: &str =
    "READONLY this keyspace belongs to a service; `rkv service pause` allows other writes";

/// The commands of one step so far.
pub(crate) struct ServiceRun<'a>(RefCell<Run<'a>>);

impl<'a> ServiceRun<'a> {
    pub(crate) fn new(table: &'a dyn Table, context: EvalContext, budget: &'a Budget) -> Self {
        ServiceRun(RefCell::new(Run::new(table, context, budget, None)))
    }

    /// Returns the writes of all commands, with the service's encoded `replies`.
    pub(crate) fn finish(self, replies: Vec<Bytes>) -> Evaluated {
        let Run {
            mut on,
            done,
            setting,
            ..
        } = self.0.into_inner();
        let mut buffer = ReplyBuffer::with_room_for(replies.len());
        for reply in replies {
            buffer.push(&Reply::Bulk(reply), Protocol::Resp2);
        }
        let blocks = on.take_blocks();
        let (keys, made) = (on.keys(), on.finish());
        Evaluated {
            outcome: Outcome {
                keys,
                last_id: made.last_id,
                replies: buffer.encode(),
                writes: made.writes,
                ..Outcome::default()
            },
            ended_ms: made.ended_ms.map(|ms| setting.mirror.state.log_ms(ms)),
            dropped: made.dropped,
            changed: done.changed,
            adds_data: done.adds_data,
            events: done.events,
            moved: made.moved,
            ttls: made.ttls,
            blocks,
            counts: done.counts,
            ..Evaluated::default()
        }
    }
}

impl ShardData for ServiceRun<'_> {
    fn run(&self, args: &[Bytes]) -> Result<Reply, String> {
        match self.0.borrow_mut().evaluate(args) {
            Ok(Reply::Error(text)) => Err(text.into_owned()),
            result => result.map_err(|error| error.to_string()),
        }
    }
}
