//! The keyspaces of the cluster over time. The catalogs also mark a location as that cluster's.

use std::collections::BTreeMap;

use rkv_ring::keyspace::Rule;
use rkv_ring::{ClusterId, DatabaseMapping, Ring};
use serde::{Deserialize, Serialize};

use crate::error::{BackupError, Result};
use crate::names::{CATALOGS, CHAINS, CatalogId, parse_all};
use crate::{CONSUMER, Store, object};

/// The property that has a keyspace's rule.
pub const RULE: &str = "rule";

/// The keyspaces at one time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog {
    /// The keyspaces that the backup covers, in the order of their numbers.
    pub keyspaces: Vec<Definition>,
    /// The names of the other keyspaces, the state machines and the services.
    pub omitted: Vec<String>,
    /// Whether the cluster was not a primary. A standby logs writes at the time of their arrival.
    #[serde(default)]
    pub is_read_only: bool,
    /// The highest number that any keyspace has had.
    pub highest_number: u32,
    /// The Redis databases in the cluster's ring.
    #[serde(default, skip_serializing_if = "DatabaseMapping::is_quorum_first")]
    pub database_0: DatabaseMapping,
}

/// A keyspace with Redis types.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definition {
    /// Its name.
    pub name: String,
    /// Its number in the ring.
    pub number: u32,
    /// Its properties, as `rkv keyspace create` takes them. Only a quorum keyspace has [`RULE`].
    pub properties: BTreeMap<String, String>,
    /// Whether it has had a request. Until then it is empty and has no log.
    pub is_used: bool,
}

impl Definition {
    /// Returns whether this is a quorum keyspace.
    pub fn is_quorum(&self) -> bool {
        self.properties.contains_key(RULE)
    }

    /// Returns the name of its rule.
    pub fn rule(&self) -> &str {
        self.properties
            .get(RULE)
            .map_or(Rule::Strong.as_str(), String::as_str)
    }
}

impl Catalog {
    /// Describes the keyspaces of a ring.
    pub fn of(ring: &Ring) -> Catalog {
        Catalog::covering(ring, ring.change_log.quorum.consumers.contains(CONSUMER))
    }

    /// Describes the keyspaces of a ring, for a backup with or without the quorum keyspaces.
    pub(crate) fn covering(ring: &Ring, covers_quorum: bool) -> Catalog {
        let mut catalog = Catalog {
            highest_number: ring.keyspaces.highest(),
            is_read_only: ring.is_read_only(),
            database_0: ring.databases,
            ..Catalog::default()
        };
        for (number, keyspace) in ring.keyspaces.visible() {
            let name = keyspace.name.clone();
            match keyspace.rule {
                Rule::Strong => catalog.keyspaces.push(Definition {
                    name,
                    number,
                    properties: keyspace.policy.set().0,
                    is_used: keyspace.group.is_some(),
                }),
                Rule::Lww | Rule::Siblings if covers_quorum => {
                    let mut properties = keyspace.properties.set().0;
                    properties.insert(RULE.to_owned(), keyspace.rule.as_str().to_owned());
                    catalog.keyspaces.push(Definition {
                        name,
                        number,
                        properties,
                        is_used: true,
                    });
                }
                Rule::Lww | Rule::Siblings | Rule::Machine => catalog.omitted.push(name),
            }
        }
        catalog
    }

    /// Reads the catalog that applied at a Unix time, or else the first.
    pub async fn at(store: &Store, unix_ms: u64) -> Result<Catalog> {
        let ids = list(store).await?;
        let id = ids.iter().rfind(|it| it.unix_ms <= unix_ms).or(ids.first());
        read(
            store,
            id.ok_or_else(|| BackupError::Missing(store.url(CATALOGS)))?,
        )
        .await
    }

    /// Returns the keyspace called `name`.
    pub fn named(&self, name: &str) -> Option<&Definition> {
        self.keyspaces.iter().find(|it| it.name == name)
    }

    /// Returns the keyspaces that have a log.
    pub(crate) fn used(&self) -> Vec<Definition> {
        self.keyspaces
            .iter()
            .filter(|it| it.is_used)
            .cloned()
            .collect()
    }

    /// Returns whether a keyspace is listed or newer than the catalog, rather than dropped.
    pub fn may_have(&self, number: u32) -> bool {
        number > self.highest_number || self.keyspaces.iter().any(|it| it.number == number)
    }

    /// Stores this catalog as applying from `unix_ms` on, unless it equals the newest.
    pub(crate) async fn save(&self, store: &Store, cluster: ClusterId, unix_ms: u64) -> Result<()> {
        let Some(newest) = newest(store, cluster).await? else {
            return self.append(store, cluster, unix_ms).await;
        };
        match read(store, &newest).await {
            Ok(stored) if stored == *self => Ok(()),
            Err(error) if !error.is_damage() => Err(error),
            _ => self.append(store, cluster, unix_ms).await,
        }
    }

    /// Stores this catalog as the newest. Fails if the location belongs to another cluster.
    pub(crate) async fn append(
        &self,
        store: &Store,
        cluster: ClusterId,
        unix_ms: u64,
    ) -> Result<()> {
        let id = CatalogId {
            sequence: newest(store, cluster)
                .await?
                .map_or(1, |it| it.sequence.saturating_add(1)),
            unix_ms,
            cluster: cluster.0,
        };
        object::write(store, &id.path(), object::encode_json(self)).await
    }
}

/// Returns whether the store has a continuous backup, even a damaged one.
pub async fn is_continuous(store: &Store) -> Result<bool> {
    let prefixes = store.list("").await?.prefixes;
    Ok(prefixes.iter().any(|it| it == CATALOGS || it == CHAINS))
}

/// Returns the cluster that has written the backup; `None` if there is no catalog.
pub async fn owner(store: &Store) -> Result<Option<ClusterId>> {
    Ok(list(store).await?.last().map(|it| ClusterId(it.cluster)))
}

/// Reads all catalogs, and returns an error for each that is corrupt or missing.
pub async fn verify(store: &Store) -> Result<Vec<BackupError>> {
    let (mut problems, mut expected) = (Vec::new(), None);
    for id in list(store).await? {
        if let Some(sequence) = expected.filter(|it| *it < id.sequence) {
            let name = format!("{CATALOGS}/{sequence}_*.catalog");
            problems.push(BackupError::Missing(store.url(&name)));
        }
        expected = id.sequence.checked_add(1);
        match read(store, &id).await {
            Err(error) if error.is_damage() => problems.push(error),
            result => drop(result?),
        }
    }
    Ok(problems)
}

/// Returns the names of the catalogs that an intact one had replaced by a time.
pub(crate) async fn replaced_at(store: &Store, unix_ms: u64) -> Result<Vec<String>> {
    let ids = list(store).await?;
    let Some(kept @ 1..) = ids.iter().rposition(|it| it.unix_ms <= unix_ms) else {
        return Ok(Vec::new());
    };
    match read(store, &ids[kept]).await {
        Err(error) if error.is_damage() => Ok(Vec::new()),
        result => result.map(|_| ids[..kept].iter().map(CatalogId::path).collect()),
    }
}

pub(crate) fn other_cluster(store: &Store) -> BackupError {
    BackupError::Refused(format!(
        "{} contains the backup of another cluster: set another backup.url",
        store.location()
    ))
}

async fn list(store: &Store) -> Result<Vec<CatalogId>> {
    Ok(parse_all(
        &store.list(CATALOGS).await?.objects,
        CatalogId::parse,
    ))
}

async fn read(store: &Store, id: &CatalogId) -> Result<Catalog> {
    Ok(object::read(store, &id.path(), object::decode_json)
        .await?
        .0)
}

async fn newest(store: &Store, cluster: ClusterId) -> Result<Option<CatalogId>> {
    match list(store).await?.pop() {
        Some(id) if id.cluster != cluster.0 => Err(other_cluster(store)),
        newest => Ok(newest),
    }
}

/// Returns the newest catalog. Fails unless a backup of `cluster` was started at the location.
pub(crate) async fn check_owner(store: &Store, cluster: ClusterId) -> Result<CatalogId> {
    newest(store, cluster).await?.ok_or_else(|| {
        BackupError::Refused(format!(
            "{} has no catalog: a directory must be mounted on all nodes, and a new backup.url \
             needs `rkv backup --continuous start`",
            store.location()
        ))
    })
}
