//! The `RKV.` commands.
//!
//! In a keyspace with rule `siblings`, CONTEXT specifies the values that a write replaces. With
//! rule `lww` it is accepted and ignored: the later write wins regardless of what its client had
//! read.

use bytes::Bytes;
use rkv_kv::collections::{CausalContext, Sibling, SiblingSelection, Siblings};
use rkv_kv::{KvError, ReplicaView, StringMode, Write};
use rkv_quorum::outcome::{GetOutcome, PutOutcome, Replicas};
use rkv_quorum::policy::{GetOptions, PutOptions};
use rkv_quorum::tally::Role;
use rkv_resp::arguments::rkv_options::Options;
use rkv_resp::{Arguments, Reply};
use rkv_ring::{NodeName, Preflist, Slot};

use super::{CommandResult, Work};
use crate::quorum::operation::{KeyOp, Run};
use crate::replies::failed;
use crate::replies::inbox::Access;
use crate::server::scope::Scope;
use crate::session::Session;

pub(super) fn use_keyspace(session: &mut Session, args: &mut Arguments) -> CommandResult {
    Ok(session.switch_keyspace(&String::from_utf8_lossy(&args.take(1)?)))
}

pub(super) fn put(scope: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    let options = Options::parse(args.name(), args.from(3))?;
    let write = Write::Value {
        body: args.take(2)?,
        at_ms: None,
    };
    let op = write_with(write, options.context.clone(), put_options(&options));
    Ok(in_keyspace(scope, &options, args.take(1)?, op))
}

pub(super) fn delete(scope: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    let options = Options::parse(args.name(), args.from(2))?;
    let op = write_with(
        Write::Delete,
        options.context.clone(),
        put_options(&options),
    );
    Ok(in_keyspace(scope, &options, args.take(1)?, op))
}

/// Returns an operation on a key in the keyspace that the options name.
fn in_keyspace(scope: &Scope, options: &Options, key: Bytes, op: KeyOp) -> Work {
    let Some(name) = &options.keyspace else {
        return Work::Key(key, op);
    };
    match scope.elsewhere(&String::from_utf8_lossy(name)) {
        Ok(scope) => Work::KeyIn(scope, key, op),
        Err(reply) => Work::Reply(reply),
    }
}

fn put_options(options: &Options) -> PutOptions {
    PutOptions {
        n: options.n,
        w: options.w,
        pw: options.pw,
        timeout_ms: options.timeout_ms,
    }
}

/// RKV.PUT and RKV.DELETE. The reply lists the result of each replica.
fn write_with(write: Write, context: Option<Bytes>, options: PutOptions) -> KeyOp {
    let run: Run = Box::new(move |scope, key, handle| {
        let has_siblings = scope.keyspace.strings == StringMode::Siblings;
        let seen = match context.filter(|_| has_siblings).map(|it| seen_of(&it)) {
            Some(Err(error)) => return handle.reply(error),
            seen => seen.and_then(Result::ok),
        };
        let done = Box::new(move |put: Result<PutOutcome, KvError>| {
            handle.reply(match put {
                Ok(put) => replicas_reply(&put.replicas),
                Err(error) => failed(&error),
            });
        });
        let (node_core, keyspace) = (&scope.node_core, &scope.keyspace);
        if has_siblings {
            let sibling = Sibling::of(write, seen);
            return node_core
                .siblings()
                .put(keyspace, &key, sibling, &options, done);
        }
        node_core.keys().put(keyspace, &key, write, &options, done);
    });
    KeyOp::WriteWith(Box::new(options), run)
}

fn seen_of(context: &[u8]) -> Result<CausalContext, Reply> {
    let text = String::from_utf8_lossy(context);
    let none = |_| Reply::error("ERR invalid context: pass the context that RKV.GET returned");
    text.parse().map_err(none)
}

/// RKV.GET. Replies with the values (possibly several under rule `siblings`), the context, and the
/// result of each replica. The number of siblings that did not fit follows, if there are any.
pub(super) fn get(scope: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    let options = Options::parse(args.name(), args.from(2))?;
    let quorum = GetOptions {
        n: options.n,
        r: options.r,
        pr: options.pr,
        notfound_ok: None,
        timeout_ms: options.timeout_ms,
    };
    let except = options.except.clone().unwrap_or_default();
    let op = KeyOp::run(Access::Read, move |scope, key, handle| {
        if scope.keyspace.strings == StringMode::Siblings {
            let node_core = &scope.node_core;
            let max_bytes = node_core.bounds().sibling_reply_bytes();
            let selection = match seen_of(&except) {
                Ok(except) => SiblingSelection { except, max_bytes },
                Err(error) => return handle.reply(error),
            };
            let done = Box::new(move |read: Result<(Siblings, usize), KvError>| {
                handle.reply(read.map_or_else(|error| failed(&error), siblings_reply));
            });
            return node_core.siblings().get_selected(
                &scope.keyspace,
                &key,
                (&quorum, selection),
                done,
            );
        }
        let own_scope = scope.clone();
        let done = Box::new(move |got: Result<GetOutcome, KvError>| {
            handle.reply(match got {
                Ok(got) => got_reply(&got, own_scope.node_core.wall_ms()),
                Err(error) => failed(&error),
            });
        });
        let keyspace = &scope.keyspace;
        scope.node_core.keys().get(keyspace, &key, &quorum, done);
    });
    Ok(in_keyspace(scope, &options, args.take(1)?, op))
}

fn siblings_reply((read, omitted): (Siblings, usize)) -> Reply {
    let mut items = vec![
        Reply::bulks(read.values),
        Reply::bulk(read.seen.to_string()),
        replicas_reply(&read.replicas),
    ];
    items.extend((omitted > 0).then(|| Reply::count(omitted)));
    Reply::Array(items)
}

fn got_reply(got: &GetOutcome, wall_ms: u64) -> Reply {
    let object = got.object.as_ref();
    let value = object.and_then(|object| object.read(wall_ms)).cloned();
    let context = object.map(|object| object.version().to_string());
    Reply::Array(vec![
        Reply::bulks(value),
        Reply::bulk(context.unwrap_or_default()),
        replicas_reply(&got.replicas),
    ])
}

fn replicas_reply(replicas: &Replicas) -> Reply {
    let rows = replicas.iter().map(|replica| {
        Reply::Array(vec![
            node(&replica.node),
            Reply::Integer(i64::from(replica.partition.0)),
            Reply::Integer(i64::from(replica.replica)),
            Reply::bulk(replica.result.to_string()),
        ])
    });
    Reply::Array(rows.collect())
}

pub(super) fn replicas(scope: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    let options = Options::parse(args.name(), args.from(2))?;
    let op = KeyOp::run(Access::Read, |scope, key, handle| {
        let done = Box::new(move |views: Result<Vec<ReplicaView>, KvError>| {
            handle.reply(match views {
                Ok(views) => Reply::Array(views.into_iter().map(view_reply).collect()),
                Err(error) => failed(&error),
            });
        });
        let keyspace = &scope.keyspace;
        let timeout_ms = keyspace.defaults.timeout_ms;
        scope
            .node_core
            .records()
            .inspect(keyspace, &key, timeout_ms, done);
    });
    Ok(in_keyspace(scope, &options, args.take(1)?, op))
}

/// The store queries only the partition's owners, so the role is never that of a fallback.
fn view_reply(view: ReplicaView) -> Reply {
    Reply::Array(vec![
        node(&view.node),
        Reply::Integer(i64::from(view.partition.0)),
        Reply::Integer(i64::from(view.replica)),
        Reply::bulk(Role::Owner.to_string()),
        Reply::bulk(view.state),
        Reply::bulk(view.version),
        Reply::bulk(view.digest),
    ])
}

pub(super) fn preflist(scope: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    let (slot, preflist) = scope.node_core.preflist(&args.take(1)?);
    Ok(Work::Reply(preflist_reply(slot, &preflist)))
}

/// An owner that is down is replaced by the next fallback, or omitted if there is none.
fn preflist_reply(slot: Slot, preflist: &Preflist) -> Reply {
    let mut fallbacks = preflist.fallbacks.iter();
    let to_reply = |position: &rkv_ring::preflist::ReplicaPosition| {
        let (name, role) = if position.up {
            (&position.node, Role::Owner)
        } else {
            (fallbacks.next()?, Role::Fallback)
        };
        Some(Reply::Array(vec![
            node(name),
            Reply::Integer(i64::from(position.replica)),
            Reply::bulk(role.to_string()),
        ]))
    };
    let head = [
        Reply::Integer(i64::from(slot.0)),
        Reply::Integer(i64::from(preflist.partition.0)),
    ];
    let places = preflist.places.iter().filter_map(to_reply);
    Reply::Array(head.into_iter().chain(places).collect())
}

fn node(name: &NodeName) -> Reply {
    Reply::bulk(name.as_str().to_owned())
}

#[cfg(test)]
mod tests {
    use rkv_ring::preflist::ReplicaPosition;
    use rkv_ring::{ClusterId, Epoch, Partition, RingId};

    use super::*;

    #[test]
    fn preflist_replaces_down_owners_with_fallbacks() {
        let place = |replica, name: &str, up| ReplicaPosition {
            replica,
            node: name.into(),
            up,
        };
        let preflist = Preflist {
            partition: Partition(3),
            ring: RingId {
                cluster: ClusterId(1),
                lineage: 0,
                epoch: Epoch(1),
            },
            places: vec![
                place(0, "a", false),
                place(1, "b", true),
                place(2, "c", false),
            ],
            fallbacks: vec!["d".into()],
        };
        let row = |name: &str, replica, role: &str| {
            Reply::Array(vec![
                Reply::bulk(name.to_owned()),
                Reply::Integer(replica),
                Reply::bulk(role.to_owned()),
            ])
        };
        let expected = Reply::Array(vec![
            Reply::Integer(9),
            Reply::Integer(3),
            row("d", 0, "fallback"),
            row("b", 1, "primary"),
        ]);
        assert_eq!(preflist_reply(Slot(9), &preflist), expected);
    }
}
