//! Executes one command of a handler: a client's call, a timer or a message.
//!
//! **Invariant:** a call's receipt, and a timer's deletion, are in the same batch as its writes.

use bytes::Bytes;
use rkv_messages::handler::{Entries, Handler, HandlerError, decode, encode};
use rkv_messages::machine::{MAX_INLINE_BYTES, check_size};
use rkv_messages::message::Answer;
use rkv_messages::service::ALREADY_APPLIED;
use xxhash_rust::xxh3::xxh3_128;

use crate::reply::rejected;
use crate::service::call::{Caller, CommandReply, Outcome, PendingCall};
use crate::service::failure::HANDLER_FAILED;
use crate::service::scheduled::receipt_key;
use crate::service::transaction::skipped::{SkippedValues, Skipping};
use crate::service::transaction::{
    Buffer, EntrySource, Invocation, MAX_KEY_BYTES, Transaction, reply_of,
};

/// The size of the largest reply that a receipt keeps.
const MAX_KEPT_REPLY_BYTES: usize = 4 << 10;

/// [`call`] with its handler and command, so that the rest is compiled only once.
type CallHandler<'a> = &'a mut dyn FnMut(&mut Transaction<'_>) -> Result<Bytes, HandlerError>;

/// Passes an encoded command to `handler`, and returns its encoded reply.
pub(super) fn call<H: Handler>(
    handler: &mut H,
    transaction: &mut Transaction<'_>,
    key: &[u8],
    command: &[u8],
) -> Result<Bytes, HandlerError> {
    let command = decode(command, "the command")?;
    let reply = handler.handle_command(&mut Entries::new(key, transaction), command)?;
    let reply = encode(&reply, "the reply")?;
    check_size("the reply", reply.len(), MAX_INLINE_BYTES).map_err(HandlerError::TooLarge)?;
    Ok(reply)
}

pub(super) fn execute(
    invocation: &Invocation,
    source: &dyn EntrySource,
    skipped: &SkippedValues,
    call: &PendingCall,
    handler: CallHandler<'_>,
) -> Outcome {
    let mut transaction = Transaction::new(invocation, source);
    transaction.skipped = Skipping::After(skipped);
    let outcome = try_execute(invocation, &mut transaction, call, handler);
    outcome.unwrap_or_else(|error| Outcome {
        has_lost_writes: transaction.has_written,
        ..Outcome::reply(rejected(error_text(call, &error)))
    })
}

/// Returns the text of a command's error. That of a timer or message tells whether it is to blame.
fn error_text(call: &PendingCall, error: &HandlerError) -> String {
    match error {
        HandlerError::Busy(_) | HandlerError::Storage(_) => error.to_string(),
        _ if call.is_scheduled() => format!("{HANDLER_FAILED}{error}"),
        _ => error.to_string(),
    }
}

fn try_execute(
    invocation: &Invocation,
    transaction: &mut Transaction<'_>,
    call: &PendingCall,
    handler: CallHandler<'_>,
) -> Result<Outcome, HandlerError> {
    let has_client = !call.is_scheduled();
    let id = call.extras.id.as_ref();
    let receipt = id.map(|id| receipt_key(invocation.vnode_id.service, &call.key, id));
    if let Some(receipt) = receipt.as_ref().filter(|_| !invocation.ignores_receipts) {
        check_size("the key", call.key.len(), MAX_KEY_BYTES).map_err(HandlerError::TooLarge)?;
        if let Some(receipt) = transaction.stored(receipt)? {
            return Ok(Outcome::reply(match reply_of(&receipt) {
                reply if reply.is_empty() && has_client => Answer::Failed {
                    text: ALREADY_APPLIED.to_owned(),
                    maybe_applied: true,
                },
                reply => Answer::Custom(reply),
            }));
        }
    }

    // After a failure, a second owner can execute the same call, and the batches of both survive.
    // Their messages get the same IDs, so that the receivers apply them once.
    if let Some(receipt) = &receipt {
        transaction.origin = xxh3_128(receipt);
    } else if let Caller::Timer(key) = &call.caller {
        let timer = transaction.stored(key)?.unwrap_or_default();
        transaction.origin = xxh3_128(&[&key[..], &timer].concat());
    }

    transaction.skipped.check(&call.key)?;
    let mut outcome = Outcome::reply(Answer::Custom(Bytes::new()));
    let mut kept_reply = Bytes::new();
    match (handler(transaction), transaction.buffer.deferred.take()) {
        (Ok(reply), _) if has_client => {
            if reply.len() <= MAX_KEPT_REPLY_BYTES {
                kept_reply = reply.clone();
            }
            outcome = Outcome::reply(Answer::Custom(reply));
        }
        (Ok(_), _) => {}
        (Err(HandlerError::Deferred), Some(future)) if has_client => {
            outcome.reply = CommandReply::Deferred(future);
        }
        (Err(HandlerError::Deferred), Some(future)) => {
            outcome.futures.push(Box::pin(async { drop(future.await) }));
        }
        (Err(HandlerError::Rejected(text)), _) if !has_client => {
            transaction.buffer = Buffer::default();
            outcome.has_lost_writes = transaction.has_written;
            outcome.final_rejection = Some(text);
        }
        (Err(error), _) => return Err(error),
    }

    let buffer = &mut transaction.buffer;
    if let Caller::Timer(key) = &call.caller {
        // The command may have set its timer again.
        buffer.writes.entry(key.clone()).or_default();
    }
    buffer
        .writes
        .extend(receipt.map(|key| (key, Some(kept_reply))));
    outcome.futures.append(&mut buffer.futures);
    outcome.entries = transaction.commit(call.scope.each)?;
    Ok(outcome)
}
