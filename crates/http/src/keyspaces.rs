//! Shows, creates, changes and drops keyspaces.
//!
//! The response to a change waits until all reachable members have the new ring, so that the next
//! request can go to any of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::Uri;
use rkv_api::documents::{Custom, EffectiveQuorums};
use rkv_groups::MAX_MERGE_BYTES;
use rkv_kv::listing::key_count::KeyCounts;
use rkv_kv::{KvError, NodeCore};
use rkv_messages::groups::HotKey;
use rkv_quorum::policy::{Defaults, GetOptions, GetPolicy, PutOptions, PutPolicy};
use rkv_ring::cluster::AdminRequest;
use rkv_ring::keyspace::{Keyspace, Rule, Settings, ShardRequest, is_created_on_first_use};
use rkv_ring::{AdminError, DatabaseMapping, Epoch, KeyspaceChange, NodeName};
use rkv_server::membership::await_ring_adoption;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Http;
use super::awaited::change;
use super::bulk::backup::await_upload;
use super::error::ApiError;
use super::input::Body;
use super::report::ClusterReport;
use super::report::shards::ShardStatus;

/// The description of one keyspace.
#[derive(Debug, Serialize)]
pub(crate) struct KeyspaceInfo {
    name: String,
    /// The ID under which all nodes store the keyspace.
    number: u32,
    rule: &'static str,
    /// The state machine, if the rule is `machine`.
    #[serde(skip_serializing_if = "Option::is_none")]
    machine: Option<String>,
    /// The properties that are set. The others come from each node's `default.*` settings.
    properties: BTreeMap<String, Value>,
    /// Only an estimate unless `keys_known`. Never null, which released programs cannot parse.
    keys: u64,
    /// Whether a replica of every partition, or the leader of every shard, has reported.
    keys_known: bool,
    /// The shards of a Raft keyspace, once it has been used.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    shards: Vec<Shard>,
    /// Set if one quorum keyspace was requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    effective: Option<EffectiveQuorums>,
}

/// A shard of a Raft keyspace.
#[derive(Debug, Serialize)]
pub(crate) struct Shard {
    /// The start of the slot range. Both ends are inclusive.
    first_slot: u16,
    last_slot: u16,
    /// The leader's node; null if none is known.
    leader: Option<NodeName>,
    /// The nodes with a voting replica.
    nodes: BTreeSet<NodeName>,
    keys: u64,
    /// Whether the leader has reported `keys`.
    keys_known: bool,
    /// The size at the last measurement; null if the keyspace never splits.
    bytes: Option<u64>,
    /// Commands per second.
    load: Option<u64>,
    /// `splitting`, `merging` or null.
    state: Option<&'static str>,
    /// Why a due split or merge has not started.
    waits_for: Option<String>,
    /// The bytes that count towards `maxmemory`, if the keyspace has a limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    used_memory: Option<u64>,
    /// The keys that the reachable replicas have evicted since they were opened.
    evicted_keys: u64,
    /// The keys with the most commands in the last seconds, in descending order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    hot_keys: Vec<HotKey>,
}

fn shard(strong: &ShardStatus<'_>) -> Shard {
    let led = strong.leader.map(|(_, _, led)| led);
    let usage = led.and_then(|led| led.usage);
    Shard {
        first_slot: strong.slots.0,
        last_slot: strong.slots.1 - 1,
        leader: strong.leader.map(|(node, ..)| node.clone()),
        nodes: led.map_or_else(BTreeSet::new, |led| led.voters.clone()),
        keys: strong.keys,
        keys_known: strong.leader.is_some(),
        bytes: usage.map(|usage| usage.size()),
        load: usage.map(|usage| usage.load),
        state: strong.change.map(|change| match change {
            ShardRequest::Split { .. } => "splitting",
            ShardRequest::Merge { .. } => "merging",
        }),
        waits_for: led.and_then(|led| led.waits_for.clone()),
        used_memory: (strong.leader)
            .map(|(_, report, _)| report.memory.used_bytes)
            .filter(|bytes| *bytes > 0),
        evicted_keys: strong.evicted_keys,
        hot_keys: led.map_or_else(Vec::new, |led| led.hot_keys.clone()),
    }
}

/// Describes all keyspaces of the report's ring.
pub(crate) fn documents(report: &ClusterReport) -> Vec<KeyspaceInfo> {
    let counts = KeyCounts::of(&report.view, &report.reports, 0);
    let all = report.ring().keyspaces.visible();
    all.map(|(number, keyspace)| document(report, &counts, number, keyspace))
        .collect()
}

fn document(
    report: &ClusterReport,
    counts: &KeyCounts,
    number: u32,
    keyspace: &Keyspace,
) -> KeyspaceInfo {
    let set = match keyspace.rule {
        Rule::Strong | Rule::Machine => keyspace.policy.set(),
        Rule::Lww | Rule::Siblings => keyspace.properties.set(),
    };
    let (keys, keys_known, shards) = if keyspace.rule.is_eventual() {
        (counts.total(number).0, counts.is_complete(), Vec::new())
    } else {
        let shards: Vec<_> = report
            .shards_of(number, keyspace)
            .iter()
            .map(shard)
            .collect();
        let keys = shards.iter().map(|shard| shard.keys).sum();
        (keys, shards.iter().all(|shard| shard.keys_known), shards)
    };
    KeyspaceInfo {
        name: keyspace.name.clone(),
        number,
        rule: Rule::as_str(keyspace.rule),
        machine: keyspace.machine_name().map(str::to_owned),
        properties: set
            .0
            .into_iter()
            .map(|(name, value)| (name, typed(value)))
            .collect(),
        keys,
        keys_known,
        shards,
        effective: None,
    }
}

/// Converts a property to a JSON number or boolean where possible, and otherwise to a string.
fn typed(text: String) -> Value {
    serde_json::from_str(&text).unwrap_or(Value::String(text))
}

/// All keyspaces.
#[derive(Debug, Serialize)]
pub(crate) struct KeyspaceList {
    keyspaces: Vec<KeyspaceInfo>,
    custom: Custom,
    ring: ListedRing,
}

/// The ring of a listing, by which a backup distinguishes a lost keyspace from a dropped one.
#[derive(Debug, Serialize)]
struct ListedRing {
    lineage: u64,
    epoch: u64,
    highest_keyspace: u32,
    database_0: DatabaseMapping,
}

/// `GET /v1/keyspaces`
pub(crate) async fn list(State(http): State<Arc<Http>>) -> Result<Json<KeyspaceList>, ApiError> {
    http.node_core.join_gate().check_joined()?;
    let report = ClusterReport::take(&http).await?;
    let (keyspaces, ring) = (documents(&report), report.ring());
    let ring = ListedRing {
        lineage: ring.lineage,
        epoch: ring.epoch.0,
        highest_keyspace: ring.keyspaces.highest(),
        database_0: ring.databases,
    };
    let (machines, services) = rkv_server::custom_names(&http.node_core.view());
    let exportable = crate::records::user_state::exportable(&http.node_core);
    let custom = Custom {
        machines,
        services,
        exportable,
    };
    Ok(Json(KeyspaceList {
        keyspaces,
        custom,
        ring,
    }))
}

/// `GET /v1/keyspaces/NAME`
pub(crate) async fn show(
    State(http): State<Arc<Http>>,
    Path(name): Path<String>,
) -> Result<Json<KeyspaceInfo>, ApiError> {
    one(&http, &name).await.map(Json)
}

/// Like [`show`], for a keyspace whose name is also a route: `create`, `set` or `drop`.
pub(crate) async fn show_reserved_name(
    State(http): State<Arc<Http>>,
    uri: Uri,
) -> Result<Json<KeyspaceInfo>, ApiError> {
    let name = uri.path().rsplit('/').next().unwrap_or_default();
    one(&http, name).await.map(Json)
}

async fn one(http: &Http, name: &str) -> Result<KeyspaceInfo, ApiError> {
    http.node_core.join_gate().check_joined()?;
    let report = ClusterReport::take(http).await?;
    let Some((number, keyspace)) = report.ring().keyspaces.named(name) else {
        return Err(KvError::Keyspace(name.to_owned()).into());
    };
    let counts = KeyCounts::of(&report.view, &report.reports, 0);
    // The catalog has only quorum keyspaces.
    let served = http.node_core.catalog().keyspace(Some(name)).ok();
    Ok(KeyspaceInfo {
        effective: served.and_then(|it| effective_quorums(&it.defaults, report.ring().replicas)),
        ..document(&report, &counts, number, keyspace)
    })
}

/// Resolves the quorums in the same way as a request does.
fn effective_quorums(defaults: &Defaults, ring_n: u8) -> Option<EffectiveQuorums> {
    let get = GetPolicy::new(&GetOptions::default(), defaults, ring_n).ok()?;
    let put = PutPolicy::new(&PutOptions::default(), defaults, ring_n).ok()?;
    Some(EffectiveQuorums {
        n: put.n,
        r: get.r,
        w: put.w,
        pr: get.pr,
        pw: put.pw,
        quorum: defaults.quorum.as_str().to_owned(),
    })
}

/// The body of a create or set request. Properties are numbers, booleans or strings; null resets
/// one to its default.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct KeyspaceRequest {
    name: String,
    #[serde(default)]
    properties: BTreeMap<String, Value>,
}

impl KeyspaceRequest {
    fn settings(&self) -> Settings {
        let text = |value: &Value| match value {
            Value::Null => "default".to_owned(),
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        let properties = self.properties.iter();
        let pairs = properties.map(|(name, value)| (name.clone(), text(value)));
        Settings(pairs.collect()).with_canonical_rule()
    }
}

/// The response to a create or set request.
#[derive(Debug, Serialize)]
pub(crate) struct Changed {
    ok: bool,
    keyspace: KeyspaceInfo,
    epoch: Epoch,
}

/// `POST /v1/keyspaces/create`
pub(crate) async fn create(
    State(http): State<Arc<Http>>,
    Body(request): Body<KeyspaceRequest>,
) -> Result<Json<Changed>, ApiError> {
    let (name, settings) = (request.name.clone(), request.settings());
    changed(
        &http,
        &request.name,
        KeyspaceChange::Create { name, settings },
    )
    .await
}

/// `POST /v1/keyspaces/set`
pub(crate) async fn set(
    State(http): State<Arc<Http>>,
    Body(request): Body<KeyspaceRequest>,
) -> Result<Json<Changed>, ApiError> {
    let (name, settings) = (request.name.clone(), request.settings());
    create_unused_database(&http, &name, &settings).await?;
    if settings.0.contains_key("shards") {
        check_shard_limit(&http, &name, &settings).await?;
    }
    changed(&http, &request.name, KeyspaceChange::Set { name, settings }).await
}

/// Creates `name` if it is a Redis database that its first command would create. Invalid property
/// values create nothing.
async fn create_unused_database(
    http: &Http,
    name: &str,
    settings: &Settings,
) -> Result<(), ApiError> {
    let exists = || http.node_core.view().ring().keyspaces.named(name).is_some();
    let is_database = (http.parts.redis_handle.data())
        .is_some_and(|redis| redis.databases().iter().any(|it| it == name));
    if !is_database || !is_created_on_first_use(name) || exists() {
        return Ok(());
    }
    let (name, mut settings) = (name.to_owned(), settings.clone());
    settings.0.insert("rule".to_owned(), "strong".to_owned());
    match apply_change(&http.node_core, KeyspaceChange::Create { name, settings }).await {
        // A client's first command has created it meanwhile.
        Err(_) if exists() => Ok(()),
        result => result.map(|_| ()),
    }
}

/// Fails if the new shard limit needs more merges than there are small shards. Only small shards
/// can be merged, because a shard is paused during its merge.
async fn check_shard_limit(http: &Http, name: &str, settings: &Settings) -> Result<(), ApiError> {
    let ring = http.node_core.view().ring().clone();
    let Some((number, keyspace)) = ring.keyspaces.named(name) else {
        return Ok(());
    };
    let (name, settings) = (name.to_owned(), settings.clone());
    let after = ring
        .keyspaces
        .after(&KeyspaceChange::Set { name, settings }, ring.replicas);
    let max_shards = after.map(|all| all.0.get(&number).map_or(1, |after| after.policy.most()));
    let cluster_report = ClusterReport::take(http).await?;
    let shards = cluster_report.shards_of(number, keyspace);
    let size = |shard: &ShardStatus<'_>| Some(shard.leader?.2.usage?.bytes);
    let sizes = Vec::from_iter(shards.iter().map(size));
    check_merges(&sizes, max_shards.unwrap_or(usize::MAX))
}

/// Fails unless shards with these sizes in bytes can be merged into `max_shards`. A size is `None`
/// until the shard has a leader that has measured it.
fn check_merges(sizes: &[Option<u64>], max_shards: usize) -> Result<(), ApiError> {
    let (total, excess) = (sizes.len(), sizes.len().saturating_sub(max_shards));
    // A shard is merged into its predecessor, so the size of the first does not matter.
    let candidates = sizes.iter().skip(1);
    let unknown = candidates.clone().filter(|size| size.is_none()).count();
    let is_small = |size: &&u64| **size <= MAX_MERGE_BYTES;
    let small = candidates.flatten().filter(is_small).count();
    if small + unknown < excess {
        let why = format!(
            "{excess} of {total} shards would have to be merged, but too few hold at most {} MiB: \
             delete keys first",
            MAX_MERGE_BYTES >> 20
        );
        return Err(AdminError::BadProperty { why }.into());
    }
    if small < excess {
        let message = format!(
            "{excess} of {total} shards would have to be merged, but no leader has reported the \
             size of {unknown} of them: retry, and see `rkv status` if this persists"
        );
        return Err(ApiError::busy("unavailable", message));
    }
    Ok(())
}

async fn changed(
    http: &Http,
    name: &str,
    request: KeyspaceChange,
) -> Result<Json<Changed>, ApiError> {
    let epoch = apply_change(&http.node_core, request).await?;
    Ok(Json(Changed {
        ok: true,
        keyspace: one(http, name).await?,
        epoch,
    }))
}

/// The body of a drop request.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct DropRequest {
    name: String,
    /// Whether to give up the writes that the continuous backup has not uploaded.
    #[serde(default)]
    accept_data_loss: bool,
}

/// The response to a drop request.
#[derive(Debug, Serialize)]
pub(crate) struct Dropped {
    ok: bool,
    dropped: String,
    epoch: Epoch,
}

/// `POST /v1/keyspaces/drop`
pub(crate) async fn drop(
    State(http): State<Arc<Http>>,
    Body(body): Body<DropRequest>,
) -> Result<Json<Dropped>, ApiError> {
    let name = body.name;
    let ring = http.node_core.view().ring().clone();
    // A read-only cluster rejects the drop for its own reason.
    let needs_upload = !body.accept_data_loss && !ring.is_read_only();
    let keyspace = ring.keyspaces.named(&name);
    if needs_upload && keyspace.is_some_and(|(number, _)| ring.is_shared(number)) {
        // The next step ends `sites=both`, which a drop that will be refused must not do.
        await_upload(&http, &name).await?;
    }
    crate::standby::prepare_keyspace_drop(&http, &name).await?;
    if needs_upload {
        await_upload(&http, &name).await?;
    }
    let request = KeyspaceChange::Drop { name: name.clone() };
    Ok(Json(Dropped {
        ok: true,
        epoch: apply_change(&http.node_core, request).await?,
        dropped: name,
    }))
}

pub(crate) async fn apply_change(
    node_core: &NodeCore,
    request: KeyspaceChange,
) -> Result<Epoch, ApiError> {
    node_core.join_gate().check_joined()?;
    let epoch = change(node_core, AdminRequest::Keyspace(request)).await?;
    await_ring_adoption(node_core).await;
    Ok(epoch)
}

#[cfg(test)]
mod tests {
    use super::super::report::fixture::{cluster, healthy_report, json};
    use super::*;

    #[test]
    fn unknown_shard_size_is_transient_and_only_large_shards_reject_a_limit() {
        let (small, large) = (Some(MAX_MERGE_BYTES), Some(MAX_MERGE_BYTES + 1));
        let check = |sizes: [Option<u64>; 3], max_shards| {
            check_merges(&sizes, max_shards).map_err(|error| error.is_transient())
        };
        let (transient, permanent) = (Err(true), Err(false));
        assert_eq!(check([small, None, small], 1), transient);
        assert_eq!(check([small, None, large], 2), transient);
        assert_eq!(check([small, None, large], 1), permanent);
        assert_eq!(check([large, small, small], 1), Ok(()));
        assert_eq!(check([None, None, small], 2), Ok(()));
        assert_eq!(check([None, None, large], 3), Ok(()));
    }

    #[test]
    fn key_count_is_unknown_if_a_partition_has_no_reachable_replica() {
        let shown = |down: &[&str]| json(&documents(&healthy_report(cluster(5), down)))[0].clone();
        let one_down = shown(&["node2"]);
        assert_eq!(one_down["keys"], 160);
        assert_eq!(one_down["keys_known"], true);
        let alone = shown(&["node2", "node3", "node4", "node5"]);
        assert_eq!(alone["keys_known"], false);
    }
}
