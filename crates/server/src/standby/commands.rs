//! The operator's commands. Each stores a phase and returns; the coordinator does the rest.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use rkv_changes::{ChangeKind, Error, KeyFilter, Reader, mirror};
use rkv_kv::NodeCore;
use rkv_ring::keyspace::Settings as KeyspaceSettings;
use rkv_ring::{ChangeLogChange, ClusterId};

use super::coordinator::Coordinator;
use super::link::{Connection, LinkCache, RemoteKeyspace};
use super::phase::{ByKeyspace, Partner, Phase};
use super::protocol::{Description, SiteRequest, State, consumer_name, decode};
use super::site::{LocalSite, Snapshot, wall_ms};
use super::status::{self, Role, StandbyStatus};
use super::{definitions, followers};
use crate::raft::Strong;
use crate::settings::Settings;

/// Maximum lag at which a switchover starts. Writes fail while the standby catches up.
const MAX_SWITCHOVER_LAG_MS: u64 = 10_000;
/// Maximum number of unreplicated keys that an error names for each keyspace.
const MAX_NAMED_KEYS: usize = 10;
/// Maximum length of each of them.
const MAX_NAMED_KEY_BYTES: usize = 64;

const IS_CHANGING: &str = "this cluster's role is changing: see `rkv standby status`";

fn refuse<T>(text: impl Into<String>) -> Result<T, Error> {
    Err(Error::Failed(text.into()))
}

/// A node's part in a primary or standby. Commands can be repeated. After
/// [`Error::Unavailable`], one may still take effect.
pub struct Standby {
    site: LocalSite,
    links: LinkCache,
}

impl Standby {
    pub(crate) fn new(
        settings: &Settings,
        node_core: Arc<NodeCore>,
        strong: Arc<Strong>,
    ) -> Standby {
        Standby {
            site: LocalSite { node_core, strong },
            links: LinkCache::new(settings),
        }
    }

    /// Runs the background work until the future is dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        let (site, links) = (&self.site, &self.links);
        tokio::join!(Coordinator::run(site, links), followers::run(site, links));
    }

    /// Returns the cluster's role and the standby's progress.
    pub async fn status(&self) -> Result<StandbyStatus, Error> {
        status::collect(&self.site, &self.links).await
    }

    /// Makes this cluster the standby of the one with a peer listener at `address`. Fails if that
    /// would overwrite keys, unless `discards_data`.
    pub async fn follow(&self, address: &str, discards_data: bool) -> Result<(), Error> {
        let failed = |error| {
            Error::Failed(format!(
                "failed to follow the cluster with the peer address (listen.peer) {address}: {error}"
            ))
        };
        let connection = Connection::open(&self.links.config, address, None)
            .await
            .map_err(failed)?;
        let primary: Description = decode(
            &connection
                .call(&SiteRequest::Describe, Bytes::new())
                .await
                .map_err(failed)?,
        )?;
        let before = self.site.snapshot()?;
        let state = &before.state;
        check_may_follow(&before, primary.site.cluster)?;
        let partner = Partner {
            seed: Some(address.to_owned()),
            ..primary.site
        };
        let (mut next, mut changes) = (
            State {
                partner: Some(partner.clone()),
                ..state.clone()
            },
            Vec::new(),
        );
        if matches!(state.phase, Phase::Primary | Phase::Deposed) {
            self.site.change_ring(ChangeLogChange::Enable).await?;
            let phase = if discards_data {
                changes = definitions::removals(&before.ring.keyspaces);
                Phase::Following
            } else {
                self.check_empty(&before).await?;
                Phase::Joining
            };
            next = state.pair(
                phase,
                Some((partner.clone(), primary.state.stamp)),
                wall_ms(),
            );
            next.partner_ring = primary.ring;
        }
        // During a switchover, the command only corrects the partner's address.
        if state.phase.is_steady() {
            let register = SiteRequest::Register {
                standby: before.as_partner(),
                stamp: state.stamp,
            };
            connection
                .call(&register, Bytes::new())
                .await
                .map_err(failed)?;
        }
        if discards_data && state.phase == Phase::Following {
            let discarded = self
                .discard_diverged(&before, &partner, &primary.keyspaces)
                .await;
            next.partner_ring = primary.ring;
            changes = definitions::oversplit_removals(&before.ring.keyspaces);
            // Followers need a new epoch to copy into the emptied keyspaces.
            next = next.enter(Phase::Following, None, wall_ms());
            return self
                .site
                .store(&before, &next, changes)
                .await
                .and(discarded);
        }
        self.site.store(&before, &next, changes).await
    }

    /// Empties the mirrors that are not in their source's history.
    async fn discard_diverged(
        &self,
        before: &Snapshot,
        primary: &Partner,
        keyspaces: &ByKeyspace<KeyspaceSettings>,
    ) -> Result<(), Error> {
        let (link, standby) = (&self.links.to(primary), before.ring.cluster);
        let discard = |name: String, local| async move {
            let Some(&(number, _)) = keyspaces.get(&name) else {
                return Ok(None);
            };
            let source = RemoteKeyspace {
                link: link.clone(),
                standby,
                name,
                number,
            };
            let mut reader = Reader::new(Arc::new(source));
            match mirror::status(&local)
                .await?
                .has_diverged(&mut reader)
                .await?
            {
                true => mirror::discard(&local, before.state.epoch).await.map(Some),
                false => Ok(None),
            }
        };
        self.site
            .on_keyspaces(&before.ring, discard)
            .await
            .map(drop)
    }

    async fn check_empty(&self, before: &Snapshot) -> Result<(), Error> {
        let standby = before.state.consumer();
        let describe = |name, local| async move {
            let keys = mirror::status(&local).await?.keys();
            let changes = match standby {
                Some(standby) => unreplicated(Reader::new(local), standby)
                    .await
                    .unwrap_or_else(|error| Some(format!("unknown ({error})"))),
                None => None,
            };
            Ok(match changes {
                Some(changes) => Some(format!(
                    "{name} (keys: {keys}; possibly unreplicated: {changes})"
                )),
                None => (keys > 0).then(|| format!("{name} (keys: {keys})")),
            })
        };
        let keyspaces = self.site.on_keyspaces(&before.ring, describe).await?;
        if keyspaces.is_empty() {
            return Ok(());
        }
        let list = Vec::from_iter(keyspaces.into_values().map(|(_, text)| text)).join(", ");
        refuse(format!(
            "following would replace the data in this cluster's Raft keyspaces: {list}. Save it with \
             `rkv backup` or `rkv export`, then retry with --discard-data"
        ))
    }

    /// Requests that this standby and its primary exchange roles. Does nothing if this cluster is
    /// the primary already, or about to be.
    pub async fn switch_over(&self) -> Result<(), Error> {
        let before = self.site.snapshot()?;
        let state = &before.state;
        match state.phase {
            Phase::Following => check_caught_up(&self.status().await?)?,
            _ if state.partner.is_none() => return refuse("this cluster is not a standby"),
            Phase::Deposed => {
                return refuse("this cluster is not a standby: run `rkv standby follow`");
            }
            Phase::Requesting { .. } | Phase::Ready { .. } | Phase::Promoting | Phase::Primary => {
                return Ok(());
            }
            _ => return refuse(IS_CHANGING),
        }
        let before = self.site.snapshot()?;
        if before.state.stamp != state.stamp {
            return refuse(IS_CHANGING);
        }
        let now_ms = wall_ms();
        let phase = Phase::Requesting {
            attempt: state.next_stamp(now_ms),
        };
        self.site
            .store(
                &before,
                &before.state.enter(phase, None, now_ms),
                Vec::new(),
            )
            .await
    }

    /// Makes this standby writable without its primary. Unreplicated writes are lost, and
    /// incomplete copies emptied. Fails while a switchover is possible instead.
    pub async fn promote(&self) -> Result<(), Error> {
        let before = self.site.snapshot()?;
        let state = &before.state;
        let partner = match (&state.phase, &state.partner) {
            (Phase::Primary | Phase::Promoting, _) | (_, None) => return Ok(()),
            (Phase::Deposed, _) => {
                return refuse(
                    "this cluster is not a standby: `rkv standby drop` makes it writable",
                );
            }
            (phase, _) if phase.is_source() => return refuse(IS_CHANGING),
            (_, Some(partner)) => partner,
        };
        let description = self.links.to(partner).describe().await;
        if let Err(Error::Failed(cause)) = &description {
            return refuse(format!(
                "the primary may be running; stop it first: {cause}"
            ));
        }
        if let Ok(primary) = description
            && primary.state.consumer() == Some(before.ring.cluster)
        {
            return refuse(
                "the primary is running: use `rkv standby switchover`, which loses nothing, or \
                 first separate the clusters with `rkv standby drop` on the primary",
            );
        }
        let next = State {
            deposed: Some(partner.cluster),
            ..state.pair(Phase::Promoting, None, wall_ms())
        };
        self.site.store(&before, &next, Vec::new()).await
    }

    /// Makes this primary forget its standby, and accept writes if it did not.
    pub async fn drop_standby(&self) -> Result<(), Error> {
        let before = self.site.snapshot()?;
        let phase = match before.state.phase {
            _ if before.state.partner.is_none() => return Ok(()),
            Phase::Primary => Phase::Primary,
            Phase::Fencing { .. } | Phase::Fenced { .. } | Phase::Reopening | Phase::Deposed => {
                Phase::Reopening
            }
            _ => return refuse("this cluster is the standby: run the command on the primary"),
        };
        self.site
            .store(
                &before,
                &before.state.pair(phase, None, wall_ms()),
                Vec::new(),
            )
            .await
    }
}

fn check_may_follow(local: &Snapshot, primary: ClusterId) -> Result<(), Error> {
    let has_other_partner = local.state.partner.is_some() && !local.state.is_paired_with(primary);
    match local.state.phase {
        _ if primary == local.ring.cluster => refuse(
            "that node belongs to this cluster: give the peer address of a node of the primary",
        ),
        Phase::Primary if has_other_partner => {
            refuse("this cluster has a standby: run `rkv standby drop` first")
        }
        Phase::Primary | Phase::Deposed => Ok(()),
        _ if has_other_partner => {
            refuse("this cluster follows another primary: run `rkv standby promote` first")
        }
        Phase::Following | Phase::Joining | Phase::Ready { .. } => Ok(()),
        _ => refuse(IS_CHANGING),
    }
}

fn check_caught_up(status: &StandbyStatus) -> Result<(), Error> {
    if let Some(error) = &status.error {
        return refuse(format!(
            "{error}; if the primary is lost, use `rkv standby promote`"
        ));
    }
    if status.partner_role != Some(Role::Primary) {
        return refuse(
            "the other cluster is not a primary at the moment: see `rkv standby status`",
        );
    }
    for keyspace in &status.keyspaces {
        let cause = match (&keyspace.error, keyspace.lag_ms) {
            (Some(error), _) => error.clone(),
            (None, None) => "its copy is incomplete".to_owned(),
            (None, Some(lag_ms)) if lag_ms > MAX_SWITCHOVER_LAG_MS => {
                format!("it lags by {lag_ms} ms")
            }
            (None, Some(_)) => continue,
        };
        return refuse(format!(
            "keyspace {} is not ready for a switchover: {cause}",
            keyspace.name
        ));
    }
    Ok(())
}

/// Names the first keys whose changes a former standby has not acknowledged, if there are any.
async fn unreplicated(mut log: Reader, standby: ClusterId) -> Result<Option<String>, Error> {
    let (status, name) = (log.status().await?, consumer_name(standby));
    let consumer = status.consumers.iter().find(|it| it.name == name);
    let Some(acknowledged) = consumer.and_then(|it| it.acknowledged) else {
        return Ok(Some("all".to_owned()));
    };
    let page = log
        .read_changes(acknowledged, &KeyFilter::Prefix(Bytes::new()), 0)
        .await?;
    let keys = BTreeSet::from_iter(page.items.iter().map(|change| match change.kind {
        ChangeKind::Flush { .. } => "a flush".to_owned(),
        _ => format!(
            "\"{}\"",
            change.key[..change.key.len().min(MAX_NAMED_KEY_BYTES)].escape_ascii()
        ),
    }));
    let more = (page.has_more || keys.len() > MAX_NAMED_KEYS).then(|| "more".to_owned());
    let names = Vec::from_iter(keys.into_iter().take(MAX_NAMED_KEYS).chain(more));
    Ok((!names.is_empty()).then(|| names.join(", ")))
}
