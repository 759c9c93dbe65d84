//! OBJECT, MEMORY, SLOWLOG and LATENCY.
//!
//! OBJECT and MEMORY USAGE read the key as GET does, and describe the value; how a storage engine lays it out is another
//! matter.

use rkv_quorum::Object;
use rkv_resp::{Arguments, CommandError, Reply, node};

use super::super::scope::Scope;
use super::super::session::Session;
use super::{Family, Function, Work, count, help, read};

pub(super) const COMMANDS: Family = &[
    (
        "object|encoding",
        Function::Store(|_, args| {
            about(args, |object, _| Reply::bulk(node::encoding(object.body())))
        }),
    ),
    (
        "object|refcount",
        Function::Store(|_, args| about(args, |_, _| Reply::Integer(1))),
    ),
    (
        "object|idletime",
        Function::Store(|_, args| about(args, idle_seconds)),
    ),
    (
        "object|freq",
        Function::Store(|_, args| about(args, |_, _| CommandError::NoFrequency.into())),
    ),
    ("object|help", Function::Session(help)),
    ("memory|usage", Function::Store(memory_usage)),
    (
        "memory|doctor",
        Function::Session(|_, _| Ok(Reply::Verbatim(DOCTOR.into()))),
    ),
    ("memory|help", Function::Session(help)),
    ("slowlog|get", Function::Session(slow_log)),
    (
        "slowlog|len",
        Function::Session(|session, _| Ok(count(session.server.slow_log.len()))),
    ),
    ("slowlog|reset", Function::Session(reset_slow_log)),
    ("slowlog|help", Function::Session(help)),
    ("latency|latest", Function::Session(|_, _| Ok(Reply::EMPTY))),
    (
        "latency|history",
        Function::Session(|_, _| Ok(Reply::EMPTY)),
    ),
    (
        "latency|reset",
        Function::Session(|_, _| Ok(Reply::Integer(0))),
    ),
    ("latency|help", Function::Session(help)),
];

const DOCTOR: &str = "INFO memory tells what this node takes, and 'rkv status' what each member holds: the allocator keeps no \
                      statistics to look into.\n";

/// What `answer` says of the object of a key at a time; null where the key is not there.
fn about(args: &mut Arguments, answer: fn(&Object, u64) -> Reply) -> Result<Work, CommandError> {
    Ok(read(args.take(2)?, move |found| match &found.object {
        Some(object) if found.value().is_some() => answer(object, found.wall_ms),
        _ => Reply::Null,
    }))
}

fn idle_seconds(object: &Object, wall_ms: u64) -> Reply {
    let written_ms = object.version().stamp().map_or(wall_ms, |s| s.wall_ms());
    count(wall_ms.saturating_sub(written_ms) / 1_000)
}

fn memory_usage(_: &Scope, args: &mut Arguments) -> Result<Work, CommandError> {
    node::samples(args.from(3))?;
    let key = args.take(2)?;
    let key_bytes = key.len();
    Ok(read(key, move |found| match &found.object {
        Some(object) if found.value().is_some() => count(key_bytes + object.encoded_len()),
        _ => Reply::Null,
    }))
}

fn slow_log(session: &mut Session, args: &mut Arguments) -> Result<Reply, CommandError> {
    let entries = node::slow_log_entries(args.from(2))?;
    Ok(session.server.slow_log.get(entries))
}

fn reset_slow_log(session: &mut Session, _: &mut Arguments) -> Result<Reply, CommandError> {
    session.server.slow_log.reset();
    Ok(Reply::OK)
}
