//! Creates, registers, drops and lists keyspaces, and replaces their policies, for Rust clients.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use rkv_kv::NodeCore;
use rkv_messages::request::{Remedy, is_reserved_service};
use rkv_resp::Protocol;
use rkv_resp::Reply as RespReply;
use rkv_ring::cluster::AdminRequest;
use rkv_ring::keyspace::{Keyspace, Rule, Settings};
use rkv_ring::{AdminError, KeyspaceChange, Keyspaces};

use crate::env::NodeEnv;
use crate::reply::{self, Done};
use crate::services::custom_names;

/// Timeout for the live members to adopt the ring with a new keyspace.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The value that resets a property.
const UNSET: &str = "default";
/// The properties that a new policy resets unless it sets them, and that every release knows.
const POLICY: [&str; 6] = [
    "shards",
    "keys_per_shard",
    "bytes_per_shard",
    "load_per_shard",
    "merge_ratio",
    "stale_reads",
];
/// The same for properties that need ring version 9. An older claimant would reject their names.
const TUNING: [&str; 4] = [
    "missing_key_load",
    "stats_interval_s",
    "check_interval_s",
    "cooldown_s",
];

fn reject(remedy: Remedy, reason: &str, text: String, done: Done) {
    done(reply::error(remedy, "refused", reason, text), Bytes::new());
}

/// Replies with the error of a change of the ring.
fn change_failed(error: &AdminError, done: Done) {
    let remedy = match error {
        AdminError::BadName { .. }
        | AdminError::BadProperty { .. }
        | AdminError::BuiltIn { .. }
        | AdminError::KeyspaceExists { .. }
        | AdminError::NoSuchKeyspace { .. }
        | AdminError::TooOld { .. } => Remedy::Yours,
        // The claimant may have proposed the change, and a retry would then be rejected.
        _ => Remedy::Unknown,
    };
    reject(remedy, error.word(), error.message(), done);
}

fn no_such_keyspace(name: String, done: Done) {
    let keyspace = u32::MAX;
    change_failed(&AdminError::NoSuchKeyspace { keyspace, name }, done);
}

/// Like [`change_failed`], for a request that is safe to repeat.
pub(super) fn creation_failed(error: &AdminError, done: Done) {
    let remedy = match error {
        AdminError::BadName { .. }
        | AdminError::BadProperty { .. }
        | AdminError::KeyspaceExists { .. } => Remedy::Yours,
        _ => Remedy::Again,
    };
    reject(remedy, error.word(), error.message(), done);
}

/// Replies with a RESP value.
pub(super) fn respond(node_core: &NodeCore, value: &RespReply, done: Done) {
    let mut body = BytesMut::new();
    value.write(Protocol::Resp2, &mut body);
    done(reply::executed_here(node_core), body.freeze());
}

/// Parses alternating names and values.
fn settings_of(properties: &[Bytes]) -> Settings {
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let pairs = properties.chunks_exact(2);
    Settings(pairs.map(|it| (text(&it[0]), text(&it[1]))).collect())
}

/// Creates a keyspace. Replies with 1 if it is new and 0 if an identical one exists. Fails if it
/// exists with other settings.
pub(super) fn create(
    node_core: &Arc<NodeCore>,
    env: &Arc<NodeEnv>,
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
    if let Some((_, existing)) = ring.keyspaces.named(&name) {
        let requested = Keyspaces::default().after(&change, ring.replicas);
        let is_same = requested.is_ok_and(|all| {
            let requested = all.named(&name);
            requested
                .is_some_and(|(_, it)| (it.rule, it.policy) == (existing.rule, existing.policy))
        });
        return match is_same {
            true => respond(node_core, &RespReply::Integer(0), done),
            false => creation_failed(&AdminError::KeyspaceExists { name }, done),
        };
    }
    submit(node_core, env, change, creation_failed, done);
}

/// Submits a change to the ring, and replies with 1 once the members have it. Calls `on_error` if it
/// fails.
fn submit(
    node_core: &Arc<NodeCore>,
    env: &Arc<NodeEnv>,
    change: KeyspaceChange,
    on_error: fn(&AdminError, Done),
    done: Done,
) {
    let (node_core, env) = (node_core.clone(), env.clone());
    let then = {
        let node_core = node_core.clone();
        move |result| match result {
            Ok(_) => env.spawn(async move {
                // Wait for the other members, because the next request may go to any of them.
                let follow = async {
                    while !node_core.view().all_reachable_agree() {
                        tokio::time::sleep(POLL_INTERVAL).await;
                    }
                };
                // A slow member will adopt the ring later.
                let _ = tokio::time::timeout(ADOPTION_TIMEOUT, follow).await;
                respond(&node_core, &RespReply::Integer(1), done);
            }),
            Err(error) => on_error(&error, done),
        }
    };
    node_core.admin(AdminRequest::Keyspace(change), Box::new(then));
}

/// Parses a policy. One shard is the default, which a machine with a single state requires.
fn policy_of(properties: &[Bytes]) -> Settings {
    let mut settings = settings_of(properties);
    let is_default = |name: &str, value: &str| (name, value) == ("shards", "1..1");
    settings.0.retain(|name, value| !is_default(name, value));
    settings
}

/// Creates a keyspace for a state machine. `args` are the machine's name and the policy.
pub(super) fn register(
    node_core: &Arc<NodeCore>,
    env: &Arc<NodeEnv>,
    name: String,
    args: &[Bytes],
    done: Done,
) {
    let Some((machine, properties)) = args.split_first() else {
        let text = "a keyspace is registered with the name of its machine".to_owned();
        return reject(Remedy::Yours, "bad_command", text, done);
    };
    let machine = String::from_utf8_lossy(machine).into_owned();
    let (machines, services) = custom_names(&node_core.view());
    let Some(has_keys) = env.strong().and_then(|it| it.machine_has_keys(&machine)) else {
        if machines.contains(&machine) {
            return done(reply::machine_runs_elsewhere(&machine), Bytes::new());
        }
        let text = format!("no member's program has a Raft-backed machine '{machine}'");
        return reject(Remedy::Yours, "unknown_machine", text, done);
    };
    // Calls are addressed by name, so the keyspace would hide that machine or service.
    let is_service = node_core.host().service_named(&name).is_some() || services.contains(&name);
    let is_reserved = is_reserved_service(&name);
    if is_service || is_reserved || name != machine && machines.contains(&name) {
        let text = format!("'{name}' is the name of a machine or service; choose another");
        return reject(Remedy::Yours, "keyspace_exists", text, done);
    }
    let change = KeyspaceChange::Register {
        name,
        machine,
        has_keys,
        settings: policy_of(properties),
    };
    submit(node_core, env, change, change_failed, done);
}

/// Calls `then` with the Raft keyspace `name`. Fails if there is none.
fn with_raft_keyspace(
    node_core: &NodeCore,
    name: &str,
    done: Done,
    then: impl FnOnce(&Keyspace, Done),
) {
    let view = node_core.view();
    match view.ring().keyspaces.named(name) {
        Some((_, keyspace)) if keyspace.rule.is_eventual() => {
            let text = format!(
                "keyspace '{name}' is not replicated with Raft; manage it with `rkv keyspace`"
            );
            reject(Remedy::Yours, "not_strong", text, done);
        }
        Some((_, keyspace)) => then(keyspace, done),
        None => no_such_keyspace(name.to_owned(), done),
    }
}

/// Drops a strong keyspace or that of a state machine, with all its data.
pub(super) fn deregister(node_core: &Arc<NodeCore>, env: &Arc<NodeEnv>, name: String, done: Done) {
    with_raft_keyspace(node_core, &name, done, |keyspace, done| {
        let name = keyspace.name.clone();
        submit(
            node_core,
            env,
            KeyspaceChange::Drop { name },
            change_failed,
            done,
        );
    });
}

/// Replaces the policy of a strong keyspace or that of a state machine.
pub(super) fn set_policy(
    node_core: &Arc<NodeCore>,
    env: &Arc<NodeEnv>,
    name: String,
    properties: &[Bytes],
    done: Done,
) {
    with_raft_keyspace(node_core, &name, done, |keyspace, done| {
        let (mut settings, current) = (policy_of(properties), keyspace.policy.set());
        let tuned = TUNING.into_iter().filter(|it| current.0.contains_key(*it));
        for property in POLICY.into_iter().chain(tuned) {
            let value = settings.0.entry(property.to_owned());
            value.or_insert_with(|| UNSET.to_owned());
        }
        let name = keyspace.name.clone();
        let change = KeyspaceChange::Set { name, settings };
        submit(node_core, env, change, change_failed, done);
    });
}

/// Replies with the name, the machine and the policy of the Raft keyspace `name`, or of all
/// keyspaces, in MessagePack.
pub(super) fn describe(node_core: &NodeCore, name: Option<String>, done: Done) {
    let reply = |keyspaces: Vec<&Keyspace>, done| {
        let described = keyspaces.into_iter().map(|keyspace| {
            let policy = (!keyspace.rule.is_eventual()).then(|| keyspace.policy.set());
            (&keyspace.name, keyspace.machine_name(), policy)
        });
        let encoded = rmp_serde::to_vec_named(&Vec::from_iter(described));
        let encoded = encoded.expect("a plain structure");
        respond(node_core, &RespReply::Bulk(encoded.into()), done);
    };
    match name {
        Some(name) => with_raft_keyspace(node_core, &name, done, |it, done| reply(vec![it], done)),
        None => {
            let view = node_core.view();
            let all = view.ring().keyspaces.all().map(|(_, keyspace)| keyspace);
            reply(all.collect(), done);
        }
    }
}
