//! Restores one generation of a snapshot backup.

use rkv_api::databases::Databases;
use rkv_api::documents::Keyspaces;
use rkv_config::backup::Location;
use rkv_resp::acl::FUNCTIONS_KEYSPACE;
use rkv_ring::databases::REDIS_0_NAME;
use rkv_ring::keyspace::{DEFAULT_NAME, USERS_NAME};
use serde_json::json;

use super::check::{self, selected_keyspaces};
use super::database_mapping::{self, Selection, Source};
use super::evictions::EvictionCounters;
use super::generation_list::GenerationList;
use super::generations::Generations;
use super::layers::{KeyOrder, Layers};
use super::manifest::{KeyspaceBackup, Manifest, SERVICE_RULE};
use super::raft_services::{self, PausedServices, is_raft_service};
use super::server_state::{self, ServerState};
use super::storage::Storage;
use super::target_keyspace::{self, ensure_not_importing, restore_properties};
use super::user_state::{self, is_user_state};
use super::{RateLimiter, RestoreArgs, cluster_id, no_such_keyspace, report, restorable};
use crate::api::Node;
use crate::api::export_stream::ExportStream;
use crate::failure::Failure;
use crate::import::held_lines::HeldLines;
use crate::import::sender::{ImportTotals, Sender};
use crate::output::progress::Progress;
use crate::output::time_format;
use crate::{Global, Outcome};

pub(super) fn restore_layers(
    global: &Global,
    args: &RestoreArgs,
    location: &Location,
    storage: &Storage,
    generations: &Generations,
) -> Result<Outcome, Failure> {
    let node = global.node()?;
    let manifest = generations.select(args.generation, args.keyspace.as_ref())?;
    let (number, list) = (manifest.generation.number, GenerationList::of(generations));
    if generations.manifests.len() > 1 {
        global.output().inform(&format!(
            "{}restoring generation {number}; --generation selects another",
            list.describe()
        ));
    }
    let mut keyspaces = selected_keyspaces(&manifest, args.keyspace.as_ref());
    if let Some(name) = args
        .skip
        .iter()
        .find(|it| !manifest.keyspaces.contains_key(*it))
    {
        return Err(no_such_keyspace(name, "in this backup"));
    }
    keyspaces.retain(|(name, _)| !args.skip.contains(name));
    if args.name.is_some() && keyspaces.len() > 1 {
        let names: Vec<&str> = keyspaces.iter().map(|(name, _)| name.as_str()).collect();
        let text = format!(
            "the backup contains several keyspaces: select one with --keyspace ({})",
            names.join(", ")
        );
        return Err(Failure::usage(text));
    }
    // Verifying a large backup takes a long time.
    node.check_reachable()?;
    // A node that does not report its limits still enforces them.
    let limits = node.get_json::<Databases>("/v1/databases").ok();
    let mut verifier = check::verifier(global, storage);
    for (name, stored) in &keyspaces {
        verifier.verify(&manifest, Some(name))?;
        let required = check::verify_keys(storage, (name, stored))?;
        if let Some(limits) = &limits {
            restorable::check_node(name, required, limits)?;
        }
    }
    let to = |name: &String| args.name.clone().unwrap_or_else(|| name.clone());
    let catalog: Keyspaces = node.get_json("/v1/keyspaces")?;
    let mut kept = Vec::new();
    if let Some(index) = keyspaces.iter().position(|(name, _)| name == USERS_NAME)
        && args.keyspace.is_none()
        && args.name.is_none()
    {
        let has_users = catalog.keyspaces.iter().any(|it| it.name == USERS_NAME)
            && !ExportStream::from(&node, USERS_NAME, 0).has_no_key()?;
        let is_same_cluster = keyspaces[index].1.cluster() == Some(cluster_id(&node)?.as_str());
        if server_state::keeps_users(has_users, is_same_cluster) {
            kept.push(keyspaces.remove(index).0);
        }
    }
    for (name, _) in &keyspaces {
        ensure_not_importing(&node, &catalog, &to(name))?;
    }
    // Nothing is created before all user state has passed its checks.
    for (name, stored) in keyspaces.iter().filter(|(_, it)| is_user_state(it)) {
        user_state::check(&node, &catalog, storage, (&to(name), stored))?;
    }
    let (services, others): (Vec<_>, Vec<_>) =
        keyspaces.iter().partition(|(_, it)| is_raft_service(it));
    for (name, _) in &services {
        raft_services::ensure_unused(&node, &catalog, &to(name))?;
    }
    if !args.overwrite {
        target_keyspace::ensure_empty(&node, &catalog, &keyspaces, to)?;
    }
    adopt_databases(global, &node, args, &manifest)?;
    for (name, stored) in others.iter().filter(|(_, it)| !is_user_state(it)) {
        target_keyspace::create(&node, &to(name), stored)?;
    }
    let mut paused = PausedServices::default();
    for (name, stored) in &services {
        paused.add(&node, &to(name))?;
        target_keyspace::create(&node, &to(name), stored)?;
    }
    for (name, stored) in &keyspaces {
        user_state::register(&node, &catalog, (&to(name), stored))?;
    }
    let (mut rate, mut results, mut text) = (RateLimiter::of(args.rate), Vec::new(), String::new());
    let mut changes = Vec::new();
    let mut scheduled = Vec::new();
    let evictions = EvictionCounters::read(&node)?;
    for (name, stored) in &keyspaces {
        let (to, taken_at_ms) = (to(name), stored.taken_at_ms().unwrap_or(0));
        let before = (to == FUNCTIONS_KEYSPACE)
            .then(|| ServerState::read(&node))
            .transpose()?;
        let (mut sent, held) = restore_keyspace(global, &node, storage, stored, &to, &mut rate)?;
        sent.keys += held.count;
        scheduled.push((to.clone(), held));
        if let Some(before) = before {
            changes.extend(ServerState::read(&node)?.changes_since(&before));
        }
        changes.extend(restore_properties(&node, &to, &stored.properties)?);
        if sent.keys > 0 && catalog.keyspaces.iter().all(|it| it.name != to) {
            user_state::restore_policy(&node, &to, stored)?;
        }
        text.push_str(&format!(
            "{to}: {} keys as of {}{}\n",
            sent.keys,
            time_format::data_time(taken_at_ms),
            sent.losses()
        ));
        results.push(
            json!({"name": to, "keys": sent.keys, "ended": sent.expired, "evicted": sent.evicted, "taken_at_ms": taken_at_ms}),
        );
    }
    // A message may be addressed to any service.
    for (to, held) in scheduled.into_iter().filter(|(_, held)| held.count > 0) {
        let mut sender = Sender::to(&node, &to);
        held.release(&mut sender)?;
        sender.finish()?;
    }
    text += &paused.resume(&node)?;
    let restored = Vec::from_iter(keyspaces.iter().map(|(name, _)| to(name)));
    evictions.check(global.output(), &node, &restored, args.accept_data_loss)?;
    let omitted = manifest.omitted(args.keyspace.as_ref());
    text += &server_state::describe(&changes);
    if !kept.is_empty() {
        text += &server_state::describe_kept_users("--overwrite");
    }
    let document = json!({
        "keyspaces": results,
        "kept": kept,
        "server_state": changes,
        "generation": number,
        "generations": list.to_json(),
    });
    report(global, location, (document, text), omitted)
}

/// Gives another cluster the Redis databases of the backup's.
fn adopt_databases(
    global: &Global,
    node: &Node,
    args: &RestoreArgs,
    manifest: &Manifest,
) -> Result<(), Failure> {
    let (cluster, keyspaces) = (cluster_id(node)?, &manifest.keyspaces);
    if keyspaces
        .values()
        .any(|stored| stored.cluster() == Some(&cluster))
    {
        return Ok(());
    }
    let is_empty = |stored: &KeyspaceBackup| stored.keys() == Some(0);
    let source = Source {
        mapping: manifest.database_0,
        uses_only_redis_0: keyspaces.get(REDIS_0_NAME).is_some_and(|it| !is_empty(it))
            && keyspaces.get(DEFAULT_NAME).is_none_or(is_empty),
    };
    let selection = Selection {
        only: args.keyspace.as_deref(),
        skipped: &args.skip,
        is_renamed: args.name.is_some(),
    };
    database_mapping::adopt(global.output(), node, source, selection)
}

/// Writes the keys of a keyspace, except for timers and messages, which it returns.
fn restore_keyspace(
    global: &Global,
    node: &Node,
    storage: &Storage,
    stored: &KeyspaceBackup,
    to: &str,
    rate: &mut RateLimiter,
) -> Result<(ImportTotals, HeldLines), Failure> {
    let mut progress = Progress::of(global, format!("restored {to}"));
    let mut layers = Layers::open(storage, &stored.layers, 0, KeyOrder::of(&stored.rule))?;
    let mut sender = Sender::to(node, to);
    sender.held = (stored.rule == SERVICE_RULE).then(HeldLines::default);
    while layers.next_sort_key().is_some() {
        layers.take(&mut |line| {
            rate.spend(line.len());
            sender.push(None, line)
        })?;
        progress.at(sender.sent().keys, sender.sent().bytes);
    }
    let held = sender.held.take().unwrap_or_default();
    Ok((sender.finish()?, held))
}
