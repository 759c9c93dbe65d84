//! Dispatches a Rust client's commands that operate on a keyspace rather than on its keys, and
//! lists the shards of a keyspace.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rkv_kv::NodeCore;
use rkv_messages::message::Report;
use rkv_messages::raft_control::STATUS_VERB;
use rkv_resp::Reply as RespReply;
use rkv_ring::keyspace::is_created_on_first_use;
use rkv_ring::slot::SLOTS;
use rkv_ring::{AdminError, NodeName};

use crate::access::internal_keyspaces;
use crate::clients::keyspace_registry::{self as registry, creation_failed, respond};
use crate::clients::raft_control;
use crate::env::NodeEnv;
use crate::reply::{self, Done};

const REPORT_TIMEOUT_MS: u64 = 1_000;

/// Starts a keyspace command. `done` is called exactly once.
pub(super) fn begin(
    node_core: &Arc<NodeCore>,
    env: &Arc<NodeEnv>,
    name: String,
    args: &[Bytes],
    done: Done,
) {
    let verb = args.get(1).map(|verb| &verb[..]);
    let only_inspects = matches!(verb, Some(b"shards" | b"describe" | b"list"))
        || verb == Some(STATUS_VERB.as_bytes());
    if !only_inspects && let Err(denial) = internal_keyspaces::check(&name) {
        return done(*denial, Bytes::new());
    }
    match verb {
        Some(verb) if raft_control::handles(verb) => {
            raft_control::begin(node_core, env, (name, &args[1..]), done);
        }
        Some(b"create") => registry::create(node_core, env, name, &args[2..], done),
        Some(b"shards") => shards(node_core, env, name, done),
        Some(b"register") => registry::register(node_core, env, name, &args[2..], done),
        Some(b"deregister") => registry::deregister(node_core, env, name, done),
        Some(b"set-policy") => registry::set_policy(node_core, env, name, &args[2..], done),
        Some(b"describe") => registry::describe(node_core, Some(name), done),
        Some(b"list") => registry::describe(node_core, None, done),
        _ => {
            let text = "this node does not support this keyspace command";
            done(reply::usage("bad_command", text), Bytes::new());
        }
    }
}

/// Replies with the first slot, last slot, key count and leader of each shard.
fn shards(node_core: &Arc<NodeCore>, env: &Arc<NodeEnv>, name: String, done: Done) {
    let responder = node_core.clone();
    // These keyspaces are created by their first request.
    let is_implicit =
        is_created_on_first_use(&name) || env.strong().is_some_and(|it| it.has_machine(&name));
    let then = move |reports: BTreeMap<NodeName, Report>| {
        let ring = responder.view().ring().clone();
        let keyspace = ring.keyspaces.named(&name);
        if keyspace.is_none() && !is_implicit {
            let keyspace = u32::MAX;
            return creation_failed(&AdminError::NoSuchKeyspace { keyspace, name }, done);
        }
        if keyspace.is_some_and(|(_, keyspace)| keyspace.rule.is_eventual()) {
            return respond(&responder, &RespReply::Array(Vec::new()), done);
        }
        let Some((number, keyspace)) = keyspace.filter(|(_, keyspace)| keyspace.group.is_some())
        else {
            let all_slots = [0, SLOTS - 1, 0].map(|number| RespReply::bulk(number.to_string()));
            let all_slots = all_slots.into_iter().chain([RespReply::bulk("")]);
            return respond(&responder, &RespReply::Array(all_slots.collect()), done);
        };
        let shards = keyspace.shards(number).into_iter();
        let existing = shards.filter(|shard| !shard.is_expected);
        let rows = existing.flat_map(|shard| {
            let reported = reports.iter().find_map(|(node, report)| {
                let mut groups = report.groups.iter();
                let leader_report =
                    groups.find(|it| it.group.number == shard.number && it.led.is_some());
                leader_report.map(|it| (node.to_string(), it.keys))
            });
            let (leader, keys) = reported.unwrap_or_default();
            let numbers = [u64::from(shard.first), u64::from(shard.end - 1), keys];
            let numbers = numbers.into_iter().map(|number| number.to_string());
            numbers
                .chain([leader])
                .map(RespReply::bulk)
                .collect::<Vec<_>>()
        });
        respond(&responder, &RespReply::Array(rows.collect()), done);
    };
    node_core
        .queries()
        .reports(REPORT_TIMEOUT_MS, Box::new(then));
}
