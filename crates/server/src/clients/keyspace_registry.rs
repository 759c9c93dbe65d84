//! Decides how to create, register, drop and list keyspaces, and to change their properties, for
//! Rust clients. `keyspace_command` performs the resulting action.

use bytes::Bytes;
use rkv_kv::NodeCore;
use rkv_messages::request::{Remedy, Reply, is_reserved_service};
use rkv_resp::Reply as RespReply;
use rkv_ring::keyspace::{Keyspace, Rule, Settings, is_created_on_first_use};
use rkv_ring::{AdminError, KeyspaceChange, Ring};

use crate::raft::Strong;
use crate::reply::{self, Rejection};
use crate::services::custom_names;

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

/// How a valid command completes.
pub(super) enum Action {
    Respond(RespReply),
    /// Changes the ring, and replies with 1 once the members have the change.
    Submit(KeyspaceChange),
}

/// Creates a keyspace, which uses Raft unless `properties` name another rule. If it exists, replies
/// with 0, or fails if its rule or one of the named properties differs.
pub(super) fn create(ring: &Ring, name: String, properties: &[Bytes]) -> Result<Action, Rejection> {
    let mut settings = settings_of(properties);
    let rule = settings.0.remove("rule");
    let rule = rule.unwrap_or_else(|| Rule::Strong.as_str().to_owned());
    let Some((number, existing)) = ring.keyspaces.named(&name) else {
        if is_created_on_first_use(&name) && rule != Rule::Strong.as_str() {
            let text = format!("'{name}' is reserved for a Redis database with rule=strong");
            return Err(reject("bad_property", text));
        }
        settings.0.insert("rule".to_owned(), rule);
        return Ok(Action::Submit(KeyspaceChange::Create { name, settings }));
    };
    let conflict = || {
        let current = properties_of(existing).0.into_iter();
        let current = Vec::from_iter(current.map(|(name, value)| format!("{name}={value}")));
        let current = current.join(" ");
        let text = format!("keyspace '{name}' already exists with other properties: {current}");
        reject("keyspace_exists", text)
    };
    if existing.rule.as_str() != rule {
        return Err(conflict());
    }
    if properties.is_empty() {
        // The default policy asks for a single shard.
        settings = Settings::of(&[("shards", "1")]);
    }
    // The named properties match if setting them would change nothing.
    let change = KeyspaceChange::Set {
        name: name.clone(),
        settings,
    };
    let after = ring.keyspaces.after(&change, ring.replicas);
    let after = after.map_err(|error| repeatable_error(&error))?;
    match after.0.get(&number).map(properties_of) == Some(properties_of(existing)) {
        true => Ok(Action::Respond(RespReply::Integer(0))),
        false => Err(conflict()),
    }
}

/// Changes the named properties of any keyspace. Creates a Redis database that is still unused.
pub(super) fn alter(ring: &Ring, name: String, properties: &[Bytes]) -> Result<Action, Rejection> {
    if ring.keyspaces.named(&name).is_none() && is_created_on_first_use(&name) {
        return create(ring, name, properties);
    }
    let (rule, mut settings) = (keyspace(ring, &name)?.rule, settings_of(properties));
    // The ring rejects any mention of the rule, even of the current one.
    settings
        .0
        .retain(|name, value| name != "rule" || value != rule.as_str());
    Ok(Action::Submit(KeyspaceChange::Set { name, settings }))
}

/// Replies with the properties of any keyspace, in MessagePack.
pub(super) fn properties(ring: &Ring, name: &str) -> Result<Action, Rejection> {
    let properties = properties_of(keyspace(ring, name)?);
    let encoded = rmp_serde::to_vec_named(&properties).expect("a plain structure");
    Ok(Action::Respond(RespReply::Bulk(encoded.into())))
}

/// Returns the rule and the properties that are set. A single shard counts as unset.
fn properties_of(keyspace: &Keyspace) -> Settings {
    let mut all = keyspace.properties.set().0;
    all.extend(keyspace.policy.set().0);
    all.retain(|name, value| name != "shards" || value != "1");
    all.insert("rule".to_owned(), keyspace.rule.as_str().to_owned());
    Settings(all)
}

/// Creates a keyspace for a state machine. `args` are the machine's name and the policy.
pub(super) fn register(
    node_core: &NodeCore,
    strong: Option<&Strong>,
    name: String,
    args: &[Bytes],
) -> Result<Action, Rejection> {
    let Some((machine, properties)) = args.split_first() else {
        let text = "a keyspace is registered with the name of its machine";
        return Err(reject("bad_command", text));
    };
    let machine = String::from_utf8_lossy(machine).into_owned();
    let (machines, services) = custom_names(&node_core.view());
    let Some(has_keys) = strong.and_then(|it| it.machine_has_keys(&machine)) else {
        if machines.contains(&machine) {
            return Err(reply::machine_runs_elsewhere(&machine).into());
        }
        let text = format!("no member's program has a Raft-backed machine '{machine}'");
        return Err(reject("unknown_machine", text));
    };
    // Calls are addressed by name, so the keyspace would hide that machine or service.
    let is_service = node_core.host().service_named(&name).is_some()
        || services.contains(&name)
        || node_core.host().is_raft_service(&name);
    if is_service || is_reserved_service(&name) || name != machine && machines.contains(&name) {
        let text = format!("'{name}' is the name of a machine or service; choose another");
        return Err(reject("keyspace_exists", text));
    }
    Ok(Action::Submit(KeyspaceChange::Register {
        name,
        machine,
        has_keys,
        settings: policy_of(properties),
    }))
}

/// Drops a Raft keyspace or that of a state machine, with all its data.
pub(super) fn deregister(ring: &Ring, name: &str) -> Result<Action, Rejection> {
    let name = raft_keyspace(ring, name)?.name.clone();
    Ok(Action::Submit(KeyspaceChange::Drop { name }))
}

/// Replaces the policy of a Raft keyspace or that of a state machine.
pub(super) fn set_policy(
    ring: &Ring,
    name: &str,
    properties: &[Bytes],
) -> Result<Action, Rejection> {
    let keyspace = raft_keyspace(ring, name)?;
    let (mut settings, current) = (policy_of(properties), keyspace.policy.set());
    let tuned = TUNING.into_iter().filter(|it| current.0.contains_key(*it));
    for property in POLICY.into_iter().chain(tuned) {
        let value = settings.0.entry(property.to_owned());
        value.or_insert_with(|| UNSET.to_owned());
    }
    let name = keyspace.name.clone();
    Ok(Action::Submit(KeyspaceChange::Set { name, settings }))
}

/// Replies with the name, the machine and the policy of the Raft keyspace `name`, or of all
/// keyspaces, in MessagePack.
pub(super) fn describe(ring: &Ring, name: Option<&str>) -> Result<Action, Rejection> {
    let keyspaces = match name {
        Some(name) => vec![raft_keyspace(ring, name)?],
        None => ring.keyspaces.visible().map(|(_, it)| it).collect(),
    };
    let described = keyspaces.into_iter().map(|keyspace| {
        let policy = (!keyspace.rule.is_eventual()).then(|| keyspace.policy.set());
        (&keyspace.name, keyspace.machine_name(), policy)
    });
    let encoded = rmp_serde::to_vec_named(&Vec::from_iter(described)).expect("a plain structure");
    Ok(Action::Respond(RespReply::Bulk(encoded.into())))
}

fn keyspace<'a>(ring: &'a Ring, name: &str) -> Result<&'a Keyspace, Rejection> {
    let Some((_, keyspace)) = ring.keyspaces.named(name) else {
        let (keyspace, name) = (u32::MAX, name.to_owned());
        return Err(change_error(&AdminError::NoSuchKeyspace { keyspace, name }).into());
    };
    Ok(keyspace)
}

fn raft_keyspace<'a>(ring: &'a Ring, name: &str) -> Result<&'a Keyspace, Rejection> {
    let keyspace = keyspace(ring, name)?;
    if keyspace.rule.is_eventual() {
        let text =
            format!("keyspace '{name}' is not replicated with Raft; manage it with `rkv keyspace`");
        return Err(reject("not_strong", text));
    }
    Ok(keyspace)
}

/// Parses alternating names and values.
fn settings_of(properties: &[Bytes]) -> Settings {
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let pairs = properties.as_chunks::<2>().0.iter();
    Settings(pairs.map(|it| (text(&it[0]), text(&it[1]))).collect()).with_canonical_rule()
}

/// Parses a policy. One shard is the default, which a machine with a single state requires.
fn policy_of(properties: &[Bytes]) -> Settings {
    let mut settings = settings_of(properties);
    let is_default = |name: &str, value: &str| (name, value) == ("shards", "1..1");
    settings.0.retain(|name, value| !is_default(name, value));
    settings
}

fn reject(reason: &str, text: impl Into<String>) -> Rejection {
    reply::error(Remedy::Yours, "refused", reason, text).into()
}

/// Converts the error of a change of the ring into a reply.
pub(super) fn change_error(error: &AdminError) -> Reply {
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
    reply::error(remedy, "refused", error.word(), error.message())
}

/// Like [`change_error`], for a request that is safe to repeat.
pub(super) fn repeatable_error(error: &AdminError) -> Reply {
    let remedy = match error {
        AdminError::BadName { .. } | AdminError::BadProperty { .. } => Remedy::Yours,
        // This includes a creation that has lost a race. Its retry compares the properties.
        _ => Remedy::Again,
    };
    reply::error(remedy, "refused", error.word(), error.message())
}
