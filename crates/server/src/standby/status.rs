//! The role of a cluster and the progress of its mirrors, from the stored state of both sites.

use std::sync::Arc;

use futures::{StreamExt, stream};
use rkv_changes::{Error, Position, Reader, Status, Transport, mirror};
use rkv_ring::ClusterId;
use serde::{Deserialize, Serialize};

use super::definitions;
use super::link::{Link, LinkCache, RemoteKeyspace};
use super::phase::Phase;
use super::protocol::{Description, consumer_name};
use super::site::{LocalSite, MAX_CONCURRENT_KEYSPACES, Snapshot};

/// The role of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// It accepts writes.
    Primary,
    /// It mirrors a primary.
    Standby,
    /// It rejects writes, because its standby was promoted.
    Deposed,
    /// Its role is changing.
    Changing,
}

impl Role {
    /// Returns whether the reachable members must have adopted the ring before this role is
    /// reported, because the caller may next write through any of them.
    #[doc(hidden)]
    pub fn awaits_adoption(self) -> bool {
        self != Role::Changing
    }
}

/// The result of `rkv standby status`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StandbyStatus {
    /// The role of this cluster.
    pub role: Role,
    /// Its stored phase.
    pub phase: String,
    /// The peer addresses of the other cluster. Empty if there is none.
    pub partner: Vec<String>,
    /// The role of the other cluster, if it replied.
    pub partner_role: Option<Role>,
    /// Why nothing is replicated.
    pub error: Option<String>,
    /// The mirrored keyspaces.
    pub keyspaces: Vec<MirrorStatus>,
    /// The quorum keyspaces and state machines, which are not mirrored.
    pub omitted: Vec<String>,
}

/// The progress of one keyspace.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct MirrorStatus {
    /// The keyspace's name.
    pub name: String,
    /// Its number of keys in this cluster.
    pub keys: Option<u64>,
    /// The primary's log time, in Unix milliseconds, up to which the standby has all changes. `None`
    /// without a complete copy. A primary reports the last acknowledgement instead.
    pub applied_ms: Option<u64>,
    /// The age of the oldest change that the standby has not acknowledged, or 0 if it has all.
    pub lag_ms: Option<u64>,
    /// The progress of a copy.
    pub activity: Option<String>,
    /// Why the keyspace does not advance, or its state is unknown.
    pub error: Option<String>,
}

pub(super) fn role<F>(phase: &Phase<F>) -> Role {
    match phase {
        Phase::Primary => Role::Primary,
        Phase::Following => Role::Standby,
        Phase::Deposed => Role::Deposed,
        _ => Role::Changing,
    }
}

pub(super) async fn collect(site: &LocalSite, links: &LinkCache) -> Result<StandbyStatus, Error> {
    let snapshot = site.snapshot()?;
    let Snapshot { ring, state } = &snapshot;
    let mut status = StandbyStatus {
        role: role(&state.phase),
        phase: state.phase.name().to_owned(),
        partner: Vec::new(),
        partner_role: None,
        error: None,
        keyspaces: Vec::new(),
        omitted: definitions::omitted(&ring.keyspaces),
    };
    let Some(partner) = &state.partner else {
        return Ok(status);
    };
    let link = links.to(partner);
    let description = link.describe().await;
    status.partner.clone_from(&partner.members);
    status.partner_role = description.as_ref().ok().map(|it| role(&it.state.phase));
    status.error = match &description {
        Err(error) => Some(format!("failed to reach the other cluster: {error}")),
        Ok(other) if snapshot.has_orphaned_mirror(other) => {
            Some(mirror::MirrorError::Diverged.to_string())
        }
        Ok(other) if other.state.is_paired_with(ring.cluster) => None,
        Ok(_) if state.phase.is_source() => {
            Some("the other cluster does not follow this one: run `rkv standby drop`".to_owned())
        }
        Ok(_) => {
            Some("the primary does not list this cluster: run `rkv standby follow`".to_owned())
        }
    };
    if matches!(status.role, Role::Primary | Role::Deposed) {
        let progress = |name, local| async move {
            let mut keyspace = MirrorStatus {
                name,
                ..MirrorStatus::default()
            };
            if let Some(log) = keyspace.read_log(local).await {
                keyspace.add_lag(&log, partner.cluster, None);
            }
            Ok(Some(keyspace))
        };
        let keyspaces = site.on_keyspaces(ring, progress).await?;
        status.keyspaces = keyspaces.into_values().map(|(_, it)| it).collect();
    } else if state.phase.follows() || status.error.is_some() {
        let primary = description.ok().filter(|_| status.error.is_none());
        status.keyspaces = mirrors(site, &snapshot, &link, primary.as_ref()).await;
        status.omitted = primary.map_or(status.omitted, |it| it.omitted);
    }
    Ok(status)
}

/// Lists the keyspaces of a reachable primary, or else those that were last known.
async fn mirrors(
    site: &LocalSite,
    snapshot: &Snapshot,
    link: &Arc<Link>,
    primary: Option<&Description>,
) -> Vec<MirrorStatus> {
    let Snapshot { ring, state } = snapshot;
    let (mut sources, mut plan) = (state.sources.clone(), definitions::Plan::default());
    if let Some(primary) = primary {
        plan = site.plan(snapshot, primary);
        sources = primary
            .keyspaces
            .iter()
            .map(|(name, it)| (name.clone(), it.0))
            .collect();
    }
    let mut tasks = Vec::new();
    for (name, number) in sources {
        let mut keyspace = MirrorStatus {
            name: name.clone(),
            error: plan.errors.remove(&name),
            ..MirrorStatus::default()
        };
        tasks.push(async move {
            if state.sources.get(&name) != Some(&number) {
                return keyspace;
            }
            // The log is read first, because its floor may soon pass the mirror's present position.
            let source: Arc<dyn Transport> = Arc::new(RemoteKeyspace {
                link: link.clone(),
                standby: ring.cluster,
                name,
                number,
            });
            let log = match primary {
                Some(_) => keyspace.read_log(source.clone()).await,
                None => None,
            };
            if let Some((copy, log)) = keyspace.read_mirror(site).await.zip(log) {
                match copy.has_diverged(&mut Reader::new(source)).await {
                    Ok(false) => keyspace.add_lag(&log, ring.cluster, copy.position()),
                    Ok(true) => keyspace.error = Some(mirror::MirrorError::Diverged.to_string()),
                    Err(error) => keyspace.error = Some(error.to_string()),
                }
            }
            keyspace
        });
    }
    stream::iter(tasks)
        .buffered(MAX_CONCURRENT_KEYSPACES)
        .collect()
        .await
}

impl MirrorStatus {
    /// Adds the state of the local mirror, and returns it if its copy is complete.
    async fn read_mirror(&mut self, site: &LocalSite) -> Option<mirror::Status> {
        let mirror = mirror::status(&site.keyspace(&self.name)).await;
        let mirror = mirror
            .inspect_err(|error| self.error = Some(error.to_string()))
            .ok()?;
        self.keys = Some(mirror.keys());
        let position = mirror
            .position()
            .filter(|_| mirror.is_mirror() && !mirror.is_loading())?;
        self.applied_ms = Some(position.ms);
        Some(mirror)
    }

    async fn read_log(&mut self, source: Arc<dyn Transport>) -> Option<Status> {
        let log = Reader::new(source).status().await;
        log.inspect_err(|error| self.error = Some(error.to_string()))
            .ok()
    }

    /// Adds the lag according to the primary's log. `applied` defaults to the acknowledged position.
    fn add_lag(&mut self, log: &Status, standby: ClusterId, applied: Option<Position>) {
        self.keys = self.keys.or(Some(log.keys));
        let name = consumer_name(standby);
        let consumer = log.consumers.iter().find(|it| it.name == name);
        let Some(applied) = applied.or(consumer.and_then(|it| it.acknowledged)) else {
            self.activity = Some("not acknowledged yet".to_owned());
            return;
        };
        self.applied_ms = Some(applied.unix_ms(log.clock_offset_ms));
        if applied.place() < log.oldest.place() {
            self.activity = Some("needs a new copy".to_owned());
        } else if applied.place() >= log.last.place() {
            self.lag_ms = Some(0);
        } else {
            self.lag_ms = consumer.map(|it| it.lag_ms);
        }
    }
}
