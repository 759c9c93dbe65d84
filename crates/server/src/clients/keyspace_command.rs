//! Dispatches a Rust client's commands that operate on a keyspace rather than on its keys, and
//! lists the shards of a keyspace.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use rkv_kv::{Caller, NodeCore};
use rkv_messages::raft_control::STATUS_VERB;
use rkv_messages::request::Remedy;
use rkv_resp::{Protocol, Reply as RespReply};
use rkv_ring::cluster::AdminRequest;
use rkv_ring::keyspace::{Keyspace, is_created_on_first_use};
use rkv_ring::slot::SLOTS;
use rkv_ring::{AdminError, KeyspaceChange};

use crate::access::internal_keyspaces;
use crate::clients::keyspace_registry::{self as registry, Action, change_error, repeatable_error};
use crate::clients::raft_control;
use crate::env::NodeEnv;
use crate::membership::await_ring_adoption;
use crate::membership::convergence::Reports;
use crate::reply::{self, Done};

const REPORT_TIMEOUT_MS: u64 = 1_000;

/// Starts a keyspace command. `done` is called exactly once.
pub(super) fn begin(
    node_core: &Arc<NodeCore>,
    env: &Arc<NodeEnv>,
    caller: Caller,
    name: String,
    args: &[Bytes],
    done: Done,
) {
    let verb = args.get(1).map(|verb| &verb[..]);
    let only_inspects = matches!(
        verb,
        Some(b"shards" | b"describe" | b"properties" | b"list")
    ) || verb == Some(STATUS_VERB.as_bytes());
    if !only_inspects && let Err(denial) = internal_keyspaces::check(&name) {
        return done(*denial, Bytes::new());
    }
    let view = node_core.view();
    let action = match verb {
        Some(verb) if raft_control::handles(verb) => {
            return raft_control::begin(node_core, env, caller, (name, &args[1..]), done);
        }
        Some(b"shards") => return shards(node_core, env, name, done),
        // Older nodes know only `create`, and ignore the rule that it names.
        Some(b"create" | b"ensure") => registry::create(view.ring(), name, &args[2..]),
        Some(b"alter") => registry::alter(view.ring(), name, &args[2..]),
        Some(b"properties") => registry::properties(view.ring(), &name),
        Some(b"register") => {
            registry::register(node_core, env.strong().as_deref(), name, &args[2..])
        }
        Some(b"deregister") => registry::deregister(view.ring(), &name),
        Some(b"set-policy") => registry::set_policy(view.ring(), &name, &args[2..]),
        Some(b"describe") => registry::describe(view.ring(), Some(&name)),
        Some(b"list") => registry::describe(view.ring(), None),
        _ => {
            let text = "this node does not support this keyspace command";
            Err(reply::usage("bad_command", text).into())
        }
    };
    match action {
        Ok(Action::Respond(value)) => respond(node_core, &value, done),
        Ok(Action::Submit(KeyspaceChange::Drop { name })) if !view.ring().is_read_only() => {
            let dropping = drop_after_upload(node_core.clone(), env.clone(), caller, name, done);
            env.spawn(dropping);
        }
        Ok(Action::Submit(change)) => submit(node_core, env.clone(), caller, change, done),
        Err(rejection) => done(*rejection, Bytes::new()),
    }
}

fn respond(node_core: &NodeCore, value: &RespReply, done: Done) {
    let mut body = BytesMut::new();
    value.write(Protocol::Resp2, &mut body);
    done(reply::executed_here(node_core), body.freeze());
}

/// Drops a keyspace once the continuous backup has its writes.
async fn drop_after_upload(
    node_core: Arc<NodeCore>,
    env: Arc<NodeEnv>,
    caller: Caller,
    name: String,
    done: Done,
) {
    if let Some(strong) = env.strong()
        && let Err(cause) = strong.backup_gate().await_upload(&name).await
    {
        let text = format!(
            "{cause}, so the latest writes might never be restorable: see \
             `rkv backup --continuous status`, or use `rkv keyspace drop --accept-data-loss`"
        );
        let refusal = reply::error(Remedy::Yours, "refused", "backup_lag", text);
        return done(refusal, Bytes::new());
    }
    submit(&node_core, env, caller, KeyspaceChange::Drop { name }, done);
}

fn submit(
    node_core: &Arc<NodeCore>,
    env: Arc<NodeEnv>,
    caller: Caller,
    change: KeyspaceChange,
    done: Done,
) {
    let is_creation = matches!(change, KeyspaceChange::Create { .. });
    let responder = node_core.clone();
    let then = move |result| match result {
        Ok(_) => env.spawn(async move {
            await_ring_adoption(&responder).await;
            respond(&responder, &RespReply::Integer(1), done);
        }),
        Err(error) if is_creation => done(repeatable_error(&error), Bytes::new()),
        Err(error) => done(change_error(&error), Bytes::new()),
    };
    node_core.admin_for(caller, AdminRequest::Keyspace(change), Box::new(then));
}

/// Replies with the first slot, last slot, key count and leader of each shard.
fn shards(node_core: &Arc<NodeCore>, env: &Arc<NodeEnv>, name: String, done: Done) {
    let responder = node_core.clone();
    // These keyspaces are created by their first request.
    let is_implicit =
        is_created_on_first_use(&name) || env.strong().is_some_and(|it| it.has_machine(&name));
    let then = move |reports: Reports| {
        let view = responder.view();
        match view.ring().keyspaces.named(&name) {
            None if !is_implicit => {
                let keyspace = u32::MAX;
                let error = AdminError::NoSuchKeyspace { keyspace, name };
                done(repeatable_error(&error), Bytes::new());
            }
            keyspace => respond(&responder, &shard_table(keyspace, &reports), done),
        }
    };
    node_core
        .queries()
        .reports(REPORT_TIMEOUT_MS, Box::new(then));
}

/// Describes the shards of a keyspace. One without a group has a single, empty shard.
fn shard_table(keyspace: Option<(u32, &Keyspace)>, reports: &Reports) -> RespReply {
    let row = |first: u16, end: u16, (leader, keys): (String, u64)| {
        [
            first.to_string(),
            (end - 1).to_string(),
            keys.to_string(),
            leader,
        ]
        .map(RespReply::bulk)
    };
    let leader_of = |group: u64| {
        reports.iter().find_map(|(node, report)| {
            let mut groups = report.groups.iter();
            let led = groups.find(|it| it.group.number == group && it.led.is_some())?;
            Some((node.to_string(), led.keys))
        })
    };
    RespReply::Array(match keyspace {
        Some((_, keyspace)) if keyspace.rule.is_eventual() => Vec::new(),
        Some((number, keyspace)) if keyspace.group.is_some() => {
            let shards = keyspace.shards(number).into_iter();
            let existing = shards.filter(|shard| !shard.is_expected);
            let rows =
                existing.map(|it| row(it.first, it.end, leader_of(it.number).unwrap_or_default()));
            rows.flatten().collect()
        }
        _ => row(0, SLOTS, Default::default()).into(),
    })
}
