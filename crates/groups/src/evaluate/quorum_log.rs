//! A shard's side of [`rkv_changes::quorum`]: the log of a quorum keyspace.
//!
//! **Invariant:** an accepted append is recorded, because its sender then forgets the entries.

use bytes::Bytes;
use rkv_changes::protocol::{decode, encode};
use rkv_changes::quorum::{Append, Appended, LogState, TAG};
use rkv_changes::{Endpoint, Error, RecordContents, RecordHeader};
use rkv_resp::{Protocol, Reply};
use rkv_types::{Budget, Evaluation, Limits, Table};

use super::{EvalContext, Evaluated};
use crate::request::{ReplyBuffer, Request};

/// The log's only key.
const STATE_KEY: Bytes = Bytes::from_static(b"state");

/// Evaluates a request to a mirror's endpoints; `None` unless it is meant for a log.
pub(super) fn evaluate(
    request: &Request,
    table: &dyn Table,
    context: &EvalContext,
    budget: &Budget,
) -> Option<Result<Evaluated, String>> {
    let write = request.endpoint_body(Endpoint::MirrorWrite);
    let body = write
        .or(request.endpoint_body(Endpoint::MirrorRead))?
        .strip_prefix(&[TAG])?;
    let mut evaluated = Evaluated::default();
    evaluated.outcome.last_id = context.last_id;
    let reply = match context.mirror.is_quorum_log {
        true => step(write.map(|_| body), table, context, budget, &mut evaluated),
        false => Err(Error::Disabled),
    };
    if let Err(Error::Failed(text)) = reply {
        return Some(Err(format!("ERR {text}")));
    }
    let mut replies = ReplyBuffer::default();
    replies.push(&Reply::Bulk(encode(&reply)), Protocol::Resp2);
    evaluated.outcome.replies = replies.encode();
    Some(Ok(evaluated))
}

/// Reads the state, and applies an encoded [`Append`] to it. That does not count as adding data,
/// because a change log has its own limit in an almost full store.
fn step(
    append: Option<&[u8]>,
    table: &dyn Table,
    context: &EvalContext,
    budget: &Budget,
    evaluated: &mut Evaluated,
) -> Result<Appended, Error> {
    // A large append moves to a worker before it is decoded.
    (budget.spend_on(0, 2 * append.map_or(0, <[u8]>::len))).map_err(|it| unreadable(it.into()))?;
    let mut context = context.context();
    context.limits = Limits::default();
    let (unix_ms, mut on) = (context.unix_ms(), Evaluation::new(table, context));
    let before = match run(&mut on, &["get".into(), STATE_KEY])? {
        Reply::Null => LogState::default(),
        Reply::Bulk(stored) => decode(&stored)?,
        _ => return Err(Error::Failed("the log's state is malformed".to_owned())),
    };
    let append = append
        .map(decode::<Append>)
        .transpose()?
        .filter(|it| before.accepts(&it.action));
    let (is_accepted, mut state) = (append.is_some(), before.clone());
    let batch = append.and_then(|it| state.apply(it, unix_ms));
    let outcome = &mut evaluated.outcome;
    if state != before {
        run(&mut on, &["set".into(), STATE_KEY, encode(&state)])?;
        let (keys, made) = (on.keys(), on.finish());
        (outcome.keys, outcome.last_id, outcome.writes) = (keys, made.last_id, made.writes);
        // A record of a checkpoint would make two sites wake each other for ever.
        (outcome.record, evaluated.moved) = (Some(Bytes::new()), made.moved);
    }
    if let Some(batch) = batch {
        let writes = batch.into_items().map(|it| (it.0, Some(it.1))).collect();
        let contents = RecordContents {
            writes,
            ..RecordContents::default()
        };
        outcome.record = Some(contents.encode().slice(RecordHeader::BYTES..));
    }
    Ok(Appended { is_accepted, state })
}

fn run(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply, Error> {
    let spec = rkv_types::command::find(args).expect("a valid command");
    on.run_found(spec, args).map_err(unreadable)
}

fn unreadable(error: rkv_types::ReadError) -> Error {
    Error::Failed(error.to_string())
}
