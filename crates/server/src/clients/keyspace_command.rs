//! Creates strong keyspaces and lists their shards for Rust clients.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rkv_kv::NodeCore;
use rkv_messages::message::Report;
use rkv_messages::raft_control::STATUS_VERB;
use rkv_messages::request::{Remedy, Reply};
use rkv_resp::{Protocol, Reply as Answer};
use rkv_ring::cluster::AdminRequest;
use rkv_ring::keyspace::{Rule, Settings, is_created_on_first_use};
use rkv_ring::slot::SLOTS;
use rkv_ring::{AdminError, KeyspaceChange, Keyspaces, NodeName, Slot};

use crate::access::internal_keyspaces;
use crate::clients::keyspace_registry as registry;
use crate::clients::raft_control;
use crate::clients::request::{Done, refusal};
use crate::env::RealWorld;

/// The name of the commands that operate on a keyspace rather than on its keys.
const NAME: &[u8] = b"rkv.keyspace";
/// The offset of the name in an encoded command.
const NAME_OFFSET: usize = 3;
/// Timeout for the live members to adopt the ring with a new keyspace.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const REPORT_TIMEOUT_MS: u64 = 1_000;

/// Returns the arguments of a keyspace command. `None` for any other command.
pub(crate) fn read(command: &Bytes) -> Option<Vec<Bytes>> {
    let is_one = command.get(NAME_OFFSET..NAME_OFFSET + NAME.len()) == Some(NAME);
    is_one.then(|| rmp_serde::from_slice(command).unwrap_or_default())
}

/// Starts a keyspace command. `done` is called exactly once.
pub(crate) fn begin(
    node_core: &Arc<NodeCore>,
    world: &Arc<RealWorld>,
    (keyspace, args): (Bytes, Vec<Bytes>),
    done: Done,
) {
    let name = String::from_utf8_lossy(&keyspace).into_owned();
    let verb = args.get(1).map(|verb| &verb[..]);
    let only_inspects = matches!(verb, Some(b"shards" | b"describe" | b"list"))
        || verb == Some(STATUS_VERB.as_bytes());
    if !only_inspects && let Err(denial) = internal_keyspaces::check(&name) {
        return done(*denial, Bytes::new());
    }
    match verb {
        Some(verb) if raft_control::handles(verb) => {
            raft_control::begin(node_core, world, (name, &args[1..]), done);
        }
        Some(b"create") => create(node_core, world, name, &args[2..], done),
        Some(b"shards") => shards(node_core, world, name, done),
        Some(b"register") => registry::register(node_core, world, name, &args[2..], done),
        Some(b"deregister") => registry::deregister(node_core, world, name, done),
        Some(b"set-policy") => registry::set_policy(node_core, world, name, &args[2..], done),
        Some(b"describe") => registry::describe(node_core, Some(name), done),
        Some(b"list") => registry::describe(node_core, None, done),
        _ => {
            let text = "this node does not support this keyspace command";
            done(
                refusal(Remedy::Yours, "usage", "bad_command", text),
                Bytes::new(),
            );
        }
    }
}

pub(crate) fn answer(node_core: &NodeCore, answer: &Answer, done: Done) {
    let mut out = bytes::BytesMut::new();
    answer.write(Protocol::Resp2, &mut out);
    let reply = Reply::Custom {
        node: node_core.me().clone(),
        partition: node_core.view().ring().partition_of(Slot(0)),
        answer: Bytes::new(),
    };
    done(reply, out.freeze());
}

fn refused(refused: &AdminError, done: Done) {
    let remedy = match refused {
        AdminError::BadName { .. }
        | AdminError::BadProperty { .. }
        | AdminError::KeyspaceExists { .. } => Remedy::Yours,
        _ => Remedy::Again,
    };
    let text = refused.message();
    done(
        refusal(remedy, "refused", refused.word(), text),
        Bytes::new(),
    );
}

/// Parses alternating names and values.
pub(crate) fn settings_of(properties: &[Bytes]) -> Settings {
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let pairs = properties.chunks_exact(2);
    Settings(pairs.map(|it| (text(&it[0]), text(&it[1]))).collect())
}

/// Creates a keyspace. Replies with 1 if it is new and 0 if an identical one exists. Fails if it
/// exists with other settings.
fn create(
    node_core: &Arc<NodeCore>,
    world: &Arc<RealWorld>,
    name: String,
    properties: &[Bytes],
    done: Done,
) {
    let mut settings = settings_of(properties);
    let rule = Rule::Strong.as_str().to_owned();
    settings.0.insert("rule".to_owned(), rule);
    let change = KeyspaceChange::Create {
        name: name.clone(),
        settings,
    };
    let ring = node_core.view().ring().clone();
    if let Some((_, here)) = ring.keyspaces.named(&name) {
        let wanted = Keyspaces::default().after(&change, ring.replicas);
        let is_same = wanted.is_ok_and(|all| {
            let wanted = all.named(&name);
            wanted.is_some_and(|(_, it)| (it.rule, it.policy) == (here.rule, here.policy))
        });
        return match is_same {
            true => answer(node_core, &Answer::Integer(0), done),
            false => refused(&AdminError::KeyspaceExists { name }, done),
        };
    }
    submit(node_core, world, change, refused, done);
}

/// Submits a change to the ring, and replies with 1 once the members have it. Calls `refused` if it
/// fails.
pub(crate) fn submit(
    node_core: &Arc<NodeCore>,
    world: &Arc<RealWorld>,
    change: KeyspaceChange,
    refused: fn(&AdminError, Done),
    done: Done,
) {
    let (node_core, world) = (node_core.clone(), world.clone());
    let then = {
        let node_core = node_core.clone();
        move |result| match result {
            Ok(_) => world.spawn(async move {
                // Wait for the other members, because the next request may go to any of them.
                let follow = async {
                    while !node_core.view().all_reachable_agree() {
                        tokio::time::sleep(POLL_INTERVAL).await;
                    }
                };
                // A slow member will adopt the ring later.
                let _ = tokio::time::timeout(ADOPTION_TIMEOUT, follow).await;
                answer(&node_core, &Answer::Integer(1), done);
            }),
            Err(refusal) => refused(&refusal, done),
        }
    };
    node_core.admin(AdminRequest::Keyspace(change), Box::new(then));
}

/// Replies with the first slot, last slot, key count and leader of each shard.
fn shards(node_core: &Arc<NodeCore>, world: &Arc<RealWorld>, name: String, done: Done) {
    let asked = node_core.clone();
    // These keyspaces are created by their first request.
    let is_implicit =
        is_created_on_first_use(&name) || world.strong().is_some_and(|it| it.has_machine(&name));
    let then = move |reports: BTreeMap<NodeName, Report>| {
        let ring = asked.view().ring().clone();
        let listed = ring.keyspaces.named(&name);
        if listed.is_none() && !is_implicit {
            let keyspace = u32::MAX;
            return refused(&AdminError::NoSuchKeyspace { keyspace, name }, done);
        }
        if listed.is_some_and(|(_, listed)| listed.rule.is_eventual()) {
            return answer(&asked, &Answer::Array(Vec::new()), done);
        }
        let Some((number, listed)) = listed.filter(|(_, listed)| listed.group.is_some()) else {
            let whole = [0, SLOTS - 1, 0].map(|number| Answer::bulk(number.to_string()));
            let whole = whole.into_iter().chain([Answer::bulk("")]);
            return answer(&asked, &Answer::Array(whole.collect()), done);
        };
        let shards = listed.shards(number).into_iter();
        let there = shards.filter(|shard| !shard.is_expected);
        let shown = there.flat_map(|shard| {
            let reported = reports.iter().find_map(|(node, report)| {
                let mut groups = report.groups.iter();
                let found = groups.find(|it| it.group.number == shard.number && it.led.is_some());
                found.map(|it| (node.to_string(), it.keys))
            });
            let (leader, keys) = reported.unwrap_or_default();
            let numbers = [u64::from(shard.first), u64::from(shard.end - 1), keys];
            let numbers = numbers.into_iter().map(|number| number.to_string());
            numbers
                .chain([leader])
                .map(Answer::bulk)
                .collect::<Vec<_>>()
        });
        answer(&asked, &Answer::Array(shown.collect()), done);
    };
    node_core.reports(REPORT_TIMEOUT_MS, Box::new(then));
}
