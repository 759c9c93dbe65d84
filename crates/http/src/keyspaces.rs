//! Shows, creates, changes and drops keyspaces.
//!
//! A change is answered when all reachable members know it, so that the next request may go to any of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::Uri;
use rkv_api::documents::Custom;
use rkv_groups::MERGE_BYTES;
use rkv_kv::{Engine, KvError};
use rkv_ring::cluster::AdminRequest;
use rkv_ring::keyspace::{Keyspace, Rule, Settings, Wish};
use rkv_ring::{Epoch, KeyspaceChange, NodeName, Refusal};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Http;
use super::awaited::{answer_to, change};
use super::error::ApiError;
use super::input::Body;
use super::strong::Strong;
use super::survey::Survey;

/// How long a change waits for members that are up and have not followed: they will.
const FOLLOW_WITHIN: Duration = Duration::from_secs(5);
const LOOK_AGAIN: Duration = Duration::from_millis(10);

/// One keyspace.
#[derive(Debug, Serialize)]
pub(crate) struct Shown {
    name: String,
    /// Its number in every store.
    number: u32,
    rule: &'static str,
    /// Those that are set; the rest is each node's `default.*`.
    properties: BTreeMap<String, Value>,
    keys: u64,
    /// Of a strong one, once it was used.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    shards: Vec<Shard>,
}

/// A part of a strong keyspace.
#[derive(Debug, Serialize)]
pub(crate) struct Shard {
    /// Its slots, both ends included.
    first_slot: u16,
    last_slot: u16,
    /// Who leads it; null: nobody, as far as is known.
    leader: Option<NodeName>,
    /// The nodes that decide.
    nodes: BTreeSet<NodeName>,
    keys: u64,
    /// As counted last; null where it is never split.
    bytes: Option<u64>,
    /// Commands a second.
    load: Option<u64>,
    /// `splitting` or `merging`; null: neither.
    state: Option<&'static str>,
    /// Why it is not split or merged although it is too large or too small.
    waits_for: Option<String>,
}

fn shard(strong: &Strong<'_>) -> Shard {
    let led = strong.leader.map(|(_, _, led)| led);
    let usage = led.and_then(|led| led.usage);
    Shard {
        first_slot: strong.slots.0,
        last_slot: strong.slots.1 - 1,
        leader: strong.leader.map(|(node, ..)| node.clone()),
        nodes: led.map_or_else(BTreeSet::new, |led| led.voters.clone()),
        keys: strong.leader.map_or(0, |(_, report, _)| report.keys),
        bytes: usage.map(|usage| usage.bytes),
        load: usage.map(|usage| usage.load),
        state: strong.wish.map(|wish| match wish {
            Wish::Split { .. } => "splitting",
            Wish::Merge { .. } => "merging",
        }),
        waits_for: led.and_then(|led| led.waits_for.clone()),
    }
}

async fn shown(http: &Http, number: u32, listed: &Keyspace) -> Result<Shown, ApiError> {
    let set = match listed.rule {
        Rule::Strong | Rule::Machine => listed.policy.set(),
        Rule::Lww | Rule::Siblings => listed.properties.set(),
    };
    let (keys, shards) = if listed.rule.is_eventual() {
        let engine = &http.engine;
        let keyspace = engine.keyspace(Some(&listed.name))?;
        let keys = answer_to(|done| engine.size(&keyspace, done)).await?;
        (keys, Vec::new())
    } else {
        let survey = Survey::take(http).await?;
        let shards: Vec<_> = survey.shards_of(number, listed).iter().map(shard).collect();
        (shards.iter().map(|shard| shard.keys).sum(), shards)
    };
    Ok(Shown {
        name: listed.name.clone(),
        number,
        rule: Rule::as_str(listed.rule),
        properties: set
            .0
            .into_iter()
            .map(|(name, value)| (name, typed(value)))
            .collect(),
        keys,
        shards,
    })
}

/// Numbers and truths as what they are.
fn typed(text: String) -> Value {
    serde_json::from_str(&text).unwrap_or(Value::String(text))
}

/// All keyspaces.
#[derive(Debug, Serialize)]
pub(crate) struct All {
    keyspaces: Vec<Shown>,
    custom: Custom,
}

/// `GET /v1/keyspaces`
pub(crate) async fn list(State(http): State<Arc<Http>>) -> Result<Json<All>, ApiError> {
    http.engine.check_joined()?;
    let ring = http.engine.view().ring().clone();
    let mut keyspaces = Vec::new();
    for (number, listed) in ring.keyspaces.all() {
        // One that is dropped just now is not there.
        keyspaces.extend(shown(&http, number, listed).await.ok());
    }
    let (machines, services) = rkv_server::custom_names(&http.engine.view());
    let custom = Custom { machines, services };
    Ok(Json(All { keyspaces, custom }))
}

/// `GET /v1/keyspaces/NAME`
pub(crate) async fn show(
    State(http): State<Arc<Http>>,
    Path(name): Path<String>,
) -> Result<Json<Shown>, ApiError> {
    one(&http, &name).await.map(Json)
}

/// The same of one that is named as something that can be done.
pub(crate) async fn show_namesake(
    State(http): State<Arc<Http>>,
    uri: Uri,
) -> Result<Json<Shown>, ApiError> {
    let name = uri.path().rsplit('/').next().unwrap_or_default();
    one(&http, name).await.map(Json)
}

async fn one(http: &Http, name: &str) -> Result<Shown, ApiError> {
    http.engine.check_joined()?;
    let ring = http.engine.view().ring().clone();
    let Some((number, listed)) = ring.keyspaces.named(name) else {
        return Err(KvError::Keyspace(name.to_owned()).into());
    };
    shown(http, number, listed).await
}

/// Which, and its properties: numbers, truths or text; null takes one back.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Wanted {
    name: String,
    #[serde(default)]
    properties: BTreeMap<String, Value>,
}

impl Wanted {
    fn settings(&self) -> Settings {
        let text = |value: &Value| match value {
            Value::Null => "default".to_owned(),
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        let properties = self.properties.iter();
        Settings(
            properties
                .map(|(name, value)| (name.clone(), text(value)))
                .collect(),
        )
    }
}

/// It is so now.
#[derive(Debug, Serialize)]
pub(crate) struct Changed {
    ok: bool,
    keyspace: Shown,
    epoch: Epoch,
}

/// `POST /v1/keyspaces/create`
pub(crate) async fn create(
    State(http): State<Arc<Http>>,
    Body(wanted): Body<Wanted>,
) -> Result<Json<Changed>, ApiError> {
    let (name, settings) = (wanted.name.clone(), wanted.settings());
    changed(
        &http,
        &wanted.name,
        KeyspaceChange::Create { name, settings },
    )
    .await
}

/// `POST /v1/keyspaces/set`
pub(crate) async fn set(
    State(http): State<Arc<Http>>,
    Body(wanted): Body<Wanted>,
) -> Result<Json<Changed>, ApiError> {
    let (name, settings) = (wanted.name.clone(), wanted.settings());
    if settings.0.contains_key("shards") {
        may_have(&http, &name, &settings).await?;
    }
    changed(&http, &wanted.name, KeyspaceChange::Set { name, settings }).await
}

/// A keyspace may have fewer shards if those that are to be merged are small: a shard stands still while it is taken in.
async fn may_have(http: &Http, name: &str, settings: &Settings) -> Result<(), ApiError> {
    let ring = http.engine.view().ring().clone();
    let Some((number, listed)) = ring.keyspaces.named(name) else {
        return Ok(());
    };
    let (name, settings) = (name.to_owned(), settings.clone());
    let after = ring
        .keyspaces
        .after(&KeyspaceChange::Set { name, settings }, ring.replicas);
    let most = after.map(|all| all.0.get(&number).map_or(1, |after| after.policy.most()));
    let survey = Survey::take(http).await?;
    let shards = survey.shards_of(number, listed);
    let excess = shards.len().saturating_sub(most.unwrap_or(usize::MAX));
    let bytes = |strong: &Strong<'_>| Some(strong.leader?.2.usage?.bytes);
    let is_small = |strong: &&Strong<'_>| bytes(strong).is_some_and(|it| it <= MERGE_BYTES);
    if shards.iter().skip(1).filter(is_small).count() < excess {
        let why = format!(
            "{excess} of {} shards would have to be merged, and fewer are known to hold no more than {} MiB: delete keys first",
            shards.len(),
            MERGE_BYTES >> 20
        );
        return Err(Refusal::BadProperty { why }.into());
    }
    Ok(())
}

async fn changed(
    http: &Http,
    name: &str,
    wanted: KeyspaceChange,
) -> Result<Json<Changed>, ApiError> {
    let epoch = make(&http.engine, wanted).await?;
    Ok(Json(Changed {
        ok: true,
        keyspace: one(http, name).await?,
        epoch,
    }))
}

/// Which.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct About {
    name: String,
}

/// It is gone, with its keys.
#[derive(Debug, Serialize)]
pub(crate) struct Dropped {
    ok: bool,
    dropped: String,
    epoch: Epoch,
}

/// `POST /v1/keyspaces/drop`
pub(crate) async fn drop(
    State(http): State<Arc<Http>>,
    Body(About { name }): Body<About>,
) -> Result<Json<Dropped>, ApiError> {
    let wanted = KeyspaceChange::Drop { name: name.clone() };
    Ok(Json(Dropped {
        ok: true,
        epoch: make(&http.engine, wanted).await?,
        dropped: name,
    }))
}

async fn make(engine: &Engine, wanted: KeyspaceChange) -> Result<Epoch, ApiError> {
    engine.check_joined()?;
    let epoch = change(engine, AdminRequest::Keyspace(wanted)).await?;
    let all_follow = async {
        while !engine.view().all_reachable_agree() {
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    };
    // Who is late follows by itself.
    let _ = tokio::time::timeout(FOLLOW_WITHIN, all_follow).await;
    Ok(epoch)
}
