//! Executes the operations of one request to a Raft partition.

use bytes::Bytes;
use rkv_messages::coverage::{PageRange, ResultPage};
use rkv_messages::machine::{MAX_INLINE_BYTES, check_size};
use rkv_messages::message::Answer;
use rkv_messages::service::admin::AdminOp;
use rkv_messages::service::raft::{ShardOp, ShardReply};
use rkv_messages::service::shard::ShardRequest;
use rkv_messages::service::{UNKNOWN_REQUEST, handler_busy, pack, unpack};

use super::executor::Executor;
use super::inbox;
use super::step::Step;
use crate::reply::rejected;
use crate::service::admin::{self, AdminTarget};
use crate::service::call::{Caller, CommandReply, Outcome, PendingCall};
use crate::service::failure::NO_MESSAGES;
use crate::service::partition_reader::user_key;

/// The time after which a coverage page no longer waits for a blocked handler.
const COVERAGE_TIMEOUT_MS: u64 = 10_000;

/// The operations of a request. One that this release does not know is `None`.
pub(super) struct Operations {
    ops: Vec<Option<ShardOp>>,
    arrived_ms: u64,
}

impl Operations {
    pub(super) fn decode(request: &ShardRequest) -> Operations {
        Operations {
            ops: request.ops.iter().map(|op| unpack(op)).collect(),
            arrived_ms: request.arrived_ms,
        }
    }

    pub(super) fn is_admin(&self) -> bool {
        matches!(self.ops[..], [Some(ShardOp::Admin(_))])
    }

    /// Returns whether an operation needs the handler, and may still wait for it.
    pub(super) fn waits_for_handler(&self, step: &Step<'_>) -> bool {
        let waited_ms = step.now_ms().saturating_sub(self.arrived_ms);
        let waits = |op: &ShardOp| match op {
            ShardOp::Call { timeout_ms, .. } => waited_ms <= *timeout_ms,
            ShardOp::Cover { .. } => waited_ms <= COVERAGE_TIMEOUT_MS,
            ShardOp::Accept(_) | ShardOp::Admin(_) => false,
        };
        !step.turn.is_paused && self.ops.iter().flatten().any(waits)
    }
}

/// Returns the reply to an operation that cannot start now. A message then delays those behind it.
fn unavailable(is_message: bool, reason: &str) -> Answer {
    match is_message {
        true => handler_busy(&format!("{NO_MESSAGES}: {reason}")),
        false => handler_busy(reason),
    }
}

impl Executor {
    /// Returns the encoded reply of each operation.
    pub(super) fn execute_all(
        &mut self,
        step: &mut Step<'_>,
        operations: Operations,
    ) -> Result<Vec<Bytes>, String> {
        let mut replies = Vec::with_capacity(operations.ops.len());
        for op in operations.ops {
            let reply = match op {
                Some(ShardOp::Call {
                    key,
                    command,
                    extras,
                    timeout_ms,
                }) => {
                    let call = PendingCall {
                        until_ms: operations.arrived_ms.saturating_add(timeout_ms),
                        ..PendingCall::on_raft(Caller::Shard, key, command, extras)
                    };
                    self.call(step, call)?
                }
                Some(ShardOp::Cover { range, query }) => {
                    ShardReply::Ready(self.cover(step, &range, &query))
                }
                Some(ShardOp::Accept(_)) if step.turn.is_paused => {
                    ShardReply::Ready(unavailable(true, "the service is paused"))
                }
                Some(ShardOp::Accept(page)) => {
                    let reply = inbox::accept(step, &mut self.schedule, &mut self.numbers, page)?;
                    ShardReply::Ready(reply.unwrap_or_else(|reason| unavailable(true, reason)))
                }
                Some(ShardOp::Admin(op)) => self.administer(step, &op)?,
                None => ShardReply::Ready(rejected(UNKNOWN_REQUEST)),
            };
            let reply = pack(&reply);
            step.bytes += reply.len();
            replies.push(reply);
        }
        Ok(replies)
    }

    fn call(&mut self, step: &mut Step<'_>, call: PendingCall) -> Result<ShardReply, String> {
        let (partition, until_ms) = (step.partition, call.until_ms);
        let aborts = &partition.resources.aborts;
        let obstacle = if step.turn.is_paused {
            Some("the service is paused")
        } else if step.now_ms() > until_ms {
            Some("the call has waited too long for earlier commands")
        } else if step.is_full() {
            Some("earlier calls have filled the log entry")
        } else if call.is_message() && aborts.has_suspended_commands(partition.id.service) {
            Some("the service has aborted its executor repeatedly")
        } else {
            None
        };
        if let Some(reason) = obstacle {
            return Ok(ShardReply::Ready(unavailable(call.is_message(), reason)));
        }
        Ok(match self.execute(step, call)?.reply {
            CommandReply::Ready(answer, _) => ShardReply::Ready(answer),
            CommandReply::Deferred(future) => {
                let host = partition.host.upgrade().ok_or("the node has stopped")?;
                let (ticket, reply) = host.issue_ticket(partition.id.service, until_ms);
                let service = ticket.service;
                step.effects.must_log = true;
                step.after_commit(move |host| {
                    host.start_deferred(service, reply, future, until_ms)
                });
                ShardReply::Deferred(ticket)
            }
        })
    }

    fn cover(&mut self, step: &Step<'_>, range: &PageRange, query: &Bytes) -> Answer {
        if step.turn.is_paused {
            return handler_busy("the service is paused");
        } else if !self.handler.acquire() {
            return handler_busy("the page has waited too long for earlier commands");
        }
        let page = match step.store.page(range) {
            Ok(page) => page,
            Err(error) => return handler_busy(&error.to_string()),
        };
        let entries = page.entries.into_iter();
        let entries = entries.filter_map(|(store_key, entry)| Some((user_key(&store_key)?, entry)));
        let result = self
            .handler
            .cover(step, query, entries.collect())
            .and_then(|items| {
                let body = pack(&ResultPage {
                    items,
                    next: page.next,
                });
                check_size("the page", body.len(), MAX_INLINE_BYTES).map(|()| body)
            });
        result.map_or_else(rejected, Answer::Custom)
    }

    fn administer(&mut self, step: &mut Step<'_>, op: &AdminOp) -> Result<ShardReply, String> {
        let partition = step.partition;
        let target = AdminTarget {
            service: partition.id.service,
            slots: partition.slots,
            schedule: &self.schedule,
            source: &step.source(0),
            node: &partition.node,
            wall_ms: step.turn.unix_ms,
        };
        let Outcome { reply, entries, .. } = admin::execute(&target, op);
        for (store_key, entry) in &entries {
            step.put(&mut self.schedule, store_key, entry)?;
        }
        if matches!(op, AdminOp::DropEntry(_)) && !entries.is_empty() {
            self.handler.invalidate();
        }
        match reply {
            CommandReply::Ready(answer, _) => Ok(ShardReply::Ready(answer)),
            CommandReply::Deferred(_) => unreachable!("an operator's request runs no handler"),
        }
    }
}
