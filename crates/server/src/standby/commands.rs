//! The operator's commands. Each stores a phase and returns; the coordinator does the rest.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use rkv_changes::{ChangeKind, Error, KeyFilter, Reader, mirror};
use rkv_kv::NodeCore;
use rkv_ring::keyspace::{Settings as KeyspaceSettings, USERS_NAME};
use rkv_ring::quorum_log::Pairing;
use rkv_ring::ring::{WITH_SAFE_DEFAULTS, WITH_STAGING};
use rkv_ring::{ChangeLogChange, ClusterId, KeyspaceChange};

use super::comparisons::{ComparisonStatus, Fingerprint};
use super::coordinator::Coordinator;
use super::first_contact::FirstContact;
use super::link::{Connection, LinkCache};
use super::pairing::{self, Repair};
use super::phase::{ByKeyspace, Partner, Phase};
use super::protocol::{Description, SiteRequest, State, consumer_name, decode};
use super::site::{LocalSite, Snapshot, wall_ms};
use super::status::{self, StandbyStatus};
use super::verifier::{NEEDS_UPGRADE, Verifier};
use super::{
    databases, definitions, divergence, followers, losses, partner_watch, quorum, shared_writes,
    unmirrored, users,
};
use crate::env::NodeEnv;
use crate::membership::await_ring_adoption;
use crate::raft::Strong;
use crate::settings::Settings;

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
    links: Arc<LinkCache>,
    env: Weak<NodeEnv>,
    verifier: Verifier,
}

impl Standby {
    pub(crate) fn new(
        settings: &Settings,
        node_core: Arc<NodeCore>,
        strong: Arc<Strong>,
        env: Weak<NodeEnv>,
    ) -> Standby {
        Standby {
            site: LocalSite { node_core, strong },
            links: Arc::new(LinkCache::new(settings)),
            env,
            verifier: Verifier::default(),
        }
    }

    /// Runs the background work until the future is dropped.
    pub(crate) async fn run(self: Arc<Self>, first_contact: FirstContact) {
        let (site, links) = (&self.site, &self.links);
        tokio::join!(
            Coordinator::run(site, links, first_contact),
            followers::run(site, links),
            quorum::run(site, links),
            Box::pin(shared_writes::run(site, links)),
            losses::report_revived_keys(site),
            losses::report_data_loss(site),
            partner_watch::run(site, links),
            Box::pin(self.verifier.run(site, links))
        );
    }

    /// Returns the cluster's role and the standby's progress.
    pub async fn status(&self) -> Result<StandbyStatus, Error> {
        Ok(self.status_with_comparison().await?.0)
    }

    /// Like [`Standby::status`], with the state of the comparisons.
    #[doc(hidden)]
    pub async fn status_with_comparison(&self) -> Result<(StandbyStatus, ComparisonStatus), Error> {
        // Read first, so that a comparison that ends meanwhile is not missing from both.
        let running = self.verifier.running();
        let (mut status, last) = status::collect(&self.site, &self.links).await?;
        let ring = self.site.node_core.view().ring().clone();
        if status.error == Some(divergence::message())
            && ring.keyspaces.visible().any(|it| ring.is_shared(it.0))
        {
            status.error = Some(divergence::message_with_merge());
        }
        let comparison = ComparisonStatus {
            last,
            age_ms: last.map(|last| wall_ms().saturating_sub(last.finished_ms)),
            running,
        };
        Ok((status, comparison))
    }

    /// Starts a comparison of this standby's contents with the primary's, on this node. Returns a
    /// Unix time at or after which it starts.
    #[doc(hidden)]
    pub async fn verify(&self) -> Result<u64, Error> {
        let snapshot = self.site.snapshot()?;
        let primary = match (&snapshot.state.phase, &snapshot.state.partner) {
            (Phase::Following, Some(primary)) => primary,
            (Phase::Primary, Some(_)) => {
                return refuse("this cluster is the primary: run the command on the standby");
            }
            (Phase::Deposed, _) | (_, None) => return refuse("this cluster is not a standby"),
            _ => return refuse(IS_CHANGING),
        };
        match self.links.to(primary).describe().await {
            Ok(primary)
                if primary
                    .fingerprint
                    .and(Fingerprint::of(&snapshot))
                    .is_none() =>
            {
                return refuse(NEEDS_UPGRADE);
            }
            Ok(_) => {}
            Err(error) => return refuse(format!("failed to reach the primary: {error}")),
        }
        let requested_ms = wall_ms();
        self.verifier.request();
        Ok(requested_ms)
    }

    /// Makes this cluster the standby of the one with a peer listener at `address`. Fails if that
    /// would overwrite keys, unless `discards_data`.
    pub async fn follow(&self, address: &str, discards_data: bool) -> Result<(), Error> {
        self.follow_or_merge(address, discards_data).await.map(drop)
    }

    /// Like [`Standby::follow`]. Returns the quorum keyspaces that it has begun to merge.
    #[doc(hidden)]
    pub async fn follow_or_merge(
        &self,
        address: &str,
        discards_data: bool,
    ) -> Result<Vec<String>, Error> {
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
        let mut settings = unmirrored::shared_settings(&self.site.node_core);
        // The coordinator adopts it once the cluster follows.
        let (node_core, env) = (&self.site.node_core, self.env.upgrade());
        if let Some(mapping) = databases::missing_mapping(node_core, &primary.settings)
            && pairing::all_read(node_core, env.as_deref(), WITH_SAFE_DEFAULTS)
        {
            settings.insert(databases::KEY.to_owned(), databases::value_of(mapping));
        }
        if let Some(text) = unmirrored::difference(&settings, &primary.settings) {
            return refuse(text);
        }
        let partner = Partner {
            seed: Some(address.to_owned()),
            ..primary.site.clone()
        };
        let (mut next, mut changes) = (
            State {
                partner: Some(partner.clone()),
                ..state.clone()
            },
            Vec::new(),
        );
        let is_joining = matches!(state.phase, Phase::Primary | Phase::Deposed);
        if is_joining {
            self.site.change_ring(ChangeLogChange::Enable).await?;
        }
        let can_pair = primary.can_pair
            && pairing::is_supported(&self.site.node_core, self.env.upgrade().as_deref());
        // Under any other pairing, copies replace the quorum keyspaces.
        let continued = before
            .pairing()
            .map(|it| it.id)
            .filter(|id| !is_joining && Some(*id) == primary.pairing_id());
        if !discards_data && state.phase.is_steady() {
            let replaces_quorum = can_pair && continued.is_none();
            self.check_empty(&before, is_joining, replaces_quorum)
                .await?;
            if replaces_quorum && !is_joining {
                self.stop_writes_if_empty(&before).await?;
            }
        }
        if is_joining {
            let phase = match discards_data {
                true => Phase::Following,
                false => Phase::Joining,
            };
            next = state.pair(
                phase,
                Some((partner.clone(), primary.state.stamp)),
                wall_ms(),
            );
            (next.partner_ring, next.term) = (primary.ring, primary.state.term);
            users::await_copy(&mut next, &primary);
            if discards_data {
                for (name, (number, source)) in self.replaceable(&before, &primary).await? {
                    next.outdated.insert(number);
                    next.sources.insert(name, source);
                }
                changes = definitions::removals(&before.ring.keyspaces, &next.outdated);
            }
        }
        let mut paired = before.pairing();
        // During a switchover, the command only corrects the partner's address.
        if state.phase.is_steady() {
            let register = SiteRequest::Register {
                standby: before.as_partner(),
                stamp: state.stamp,
                can_pair,
                reads_timestamp_order: pairing::all_read(
                    &self.site.node_core,
                    self.env.upgrade().as_deref(),
                    rkv_ring::WITH_TIMESTAMP_ORDER,
                ),
            };
            let reply = connection
                .call(&register, Bytes::new())
                .await
                .map_err(failed)?;
            let id = (!reply.is_empty()).then(|| decode(&reply)).transpose()?;
            if continued.is_some() && continued != id {
                return refuse(IS_CHANGING);
            }
            paired = id.map(|id| pairing::new(id, partner.cluster));
        }
        match state.phase {
            Phase::Following => {
                self.follow_again(&before, partner, &primary, paired, discards_data)
                    .await
            }
            _ => {
                self.site
                    .store_paired(&before, &next, changes, paired)
                    .await?;
                Ok(Vec::new())
            }
        }
    }

    /// Returns the keyspaces whose data stays until a staged copy replaces it, each with the number
    /// of its source.
    async fn replaceable(
        &self,
        before: &Snapshot,
        primary: &Description,
    ) -> Result<ByKeyspace<u32>, Error> {
        let can_stage = self.site.snapshot()?.ring.version() >= WITH_STAGING;
        let source = |name: String, local| async move {
            let Some(&(number, _)) = primary.keyspaces.get(&name).filter(|_| can_stage) else {
                return Ok(None);
            };
            // An unfinished restore would block a promotion. An unavailable keyspace may have data.
            let is_useless = mirror::status(&local)
                .await
                .is_ok_and(|it| it.keys() == 0 || it.is_mirror() && !it.has_complete_copy());
            Ok((!is_useless).then_some(number))
        };
        self.site.on_keyspaces(&before.ring, source).await
    }

    /// Stores the primary's address, and retries the copies that lacked room. With `discards_data`, it
    /// deletes their old copies first, and lets new copies replace the diverged ones. Otherwise it
    /// merges the quorum keyspaces, and then fails if the standby has diverged.
    async fn follow_again(
        &self,
        before: &Snapshot,
        partner: Partner,
        primary: &Description,
        paired: Option<Pairing>,
        discards_data: bool,
    ) -> Result<Vec<String>, Error> {
        let diverged = match discards_data {
            true => self.diverged(before, &partner, &primary.keyspaces).await?,
            false => ByKeyspace::new(),
        };
        let repair = Repair::plan(&self.site, &self.links.to(&partner), discards_data).await?;
        let change = |now: &Snapshot| {
            let (table, mut next, mut changes) =
                (&now.ring.keyspaces, now.state.clone(), Vec::new());
            next.partner = Some(partner.clone());
            next.lacks_room.clear();
            next.comparisons.expect_repairs();
            // A standby that has diverged adopts no keyspace, and would wait for ever.
            let may_adopt =
                discards_data || !next.has_diverged && !primary.has_lost_source_of(&next);
            if may_adopt && !next.sources.contains_key(USERS_NAME) {
                users::await_copy(&mut next, primary);
            }
            if discards_data {
                let plan = self.site.plan(now, primary);
                changes = [
                    definitions::discards(table, &before.state.lacks_room),
                    plan.changes,
                ]
                .concat();
                (next.sources, next.partner_ring) = (plan.sources, primary.ring);
                next.has_diverged = false;
                next.outdated.extend(plan.outdated);
                next.outdated.extend(diverged.values().map(|it| it.0));
                let differing = definitions::covered(table)
                    .filter(|(_, keyspace)| now.state.comparisons.awaits_operator(&keyspace.name));
                next.needs_copy.extend(differing.map(|(number, _)| number));
                // A new copy saves waiting for their merges.
                next.outdated.extend(definitions::oversplit(table));
            } else if !primary.has_lost_source_of(&next) {
                next.partner_ring = primary.ring;
            }
            let continued =
                |new: Pairing| now.pairing().filter(|it| it.id == new.id).unwrap_or(new);
            let paired = paired.clone().map(|it| repair.apply(continued(it)));
            (next.stamp == before.state.stamp).then_some((next, changes, paired))
        };
        self.site.update(change).await?;
        // The status reports a mirror that cannot be examined.
        if !discards_data
            && divergence::examine(&self.site, &self.links, &self.site.snapshot()?).await
                == Ok(true)
        {
            let diverged = divergence::message_for(&self.site.snapshot()?.state);
            if !repair.merging.is_empty() {
                return refuse(format!(
                    "began to merge both clusters' writes to {}. Other keyspaces cannot be merged: {diverged}",
                    repair.merging.join(", ")
                ));
            }
            let merge = repair.merge_obstacle.map(|it| format!(", and {it}"));
            return refuse(diverged + &merge.unwrap_or_default());
        }
        repair.merge_obstacle.map_or(Ok(repair.merging), refuse)
    }

    /// Returns the mirrors that may have writes which their source lacks.
    async fn diverged(
        &self,
        before: &Snapshot,
        primary: &Partner,
        keyspaces: &ByKeyspace<KeyspaceSettings>,
    ) -> Result<ByKeyspace<()>, Error> {
        let (link, standby) = (&self.links.to(primary), before.ring.cluster);
        let check = |name: String, local| async move {
            let Some(&(number, _)) = keyspaces.get(&name) else {
                return Ok(None);
            };
            let source = link.keyspace(standby, &name, number);
            let (mut source, mirror) = (Reader::new(source), mirror::status(&local).await?);
            // A later epoch belongs to a phase that this site's ring has lost.
            let is_ahead = mirror.epoch() > before.state.epoch;
            Ok((is_ahead || mirror.has_diverged(&mut source).await?).then_some(()))
        };
        self.site.on_keyspaces(&before.ring, check).await
    }

    /// Stops the writes of a standby whose pairing has ended, and fails unless its quorum keyspaces
    /// are still empty. They stay readable, and a dropped standby is read-only in any case.
    ///
    /// **Invariant:** without consent, a copy replaces only a keyspace that was found empty after
    /// it stopped admitting writes.
    async fn stop_writes_if_empty(&self, before: &Snapshot) -> Result<(), Error> {
        if before.pairing().is_none() {
            return Ok(());
        }
        let stop = |now: &Snapshot| {
            let changes = shared_writes::stop_writes(&now.ring);
            (now.state.phase.follows()).then(|| (now.state.clone(), changes, now.pairing()))
        };
        self.site.update(stop).await?;
        await_ring_adoption(&self.site.node_core).await;
        if !self.site.node_core.view().all_reachable_agree() {
            return refuse("not all members have stopped accepting writes yet: try again");
        }
        self.check_empty(before, false, true).await
    }

    /// Fails if the Raft or the quorum keyspaces, as selected, have data.
    async fn check_empty(&self, before: &Snapshot, raft: bool, quorum: bool) -> Result<(), Error> {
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
        let mut list = Vec::new();
        if raft {
            let keyspaces = self.site.on_keyspaces(&before.ring, describe).await?;
            list.extend(keyspaces.into_values().map(|(_, text)| text));
        }
        if quorum {
            list.extend(unmirrored::quorum_keys(&self.site.node_core).await?);
        }
        if list.is_empty() {
            return Ok(());
        }
        let list = list.join(", ");
        refuse(format!(
            "following would replace the data in this cluster's keyspaces: {list}. Save it with \
             `rkv backup` or `rkv export`, then retry with --discard-data"
        ))
    }

    /// Requests that this standby and its primary exchange roles. Does nothing if this cluster is
    /// the primary already, or about to be. Fails if the primary has data that is not mirrored.
    pub async fn switch_over(&self) -> Result<(), Error> {
        self.switch_over_with(false).await
    }

    /// Like [`Standby::switch_over`]. With `leaves_unmirrored`, such data stays on the old primary.
    #[doc(hidden)]
    pub async fn switch_over_with(&self, leaves_unmirrored: bool) -> Result<(), Error> {
        let before = self.site.snapshot()?;
        let state = &before.state;
        match state.phase {
            Phase::Following => {
                self.check_can_fence(state).await?;
                self.check_in_sync().await?;
            }
            _ if state.partner.is_none() => return refuse("this cluster is not a standby"),
            Phase::Deposed => {
                return refuse("this cluster is not a standby: run `rkv standby follow`");
            }
            Phase::Requesting { .. } | Phase::Ready { .. } | Phase::Promoting | Phase::Primary => {
                return Ok(());
            }
            _ => return refuse(IS_CHANGING),
        }
        if let Some(primary) = state.partner.as_ref().filter(|_| !leaves_unmirrored) {
            self.check_all_mirrored(primary).await?;
        }
        // A comparison may end meanwhile. That is a conflict only if it has found a difference.
        let request = |now: &Snapshot| {
            let now_ms = wall_ms();
            let attempt = state.next_stamp(now_ms);
            let next = now.state.enter(Phase::Requesting { attempt }, None, now_ms);
            (now.state.stamp == state.stamp && next.comparisons.differing.is_empty())
                .then(|| (next, Vec::new(), now.pairing()))
        };
        self.site.update(request).await
    }

    /// Fails if the primary cannot complete a switchover. The status reports an unreachable one.
    async fn check_can_fence(&self, state: &State) -> Result<(), Error> {
        let Some(primary) = &state.partner else {
            return Ok(());
        };
        let primary = self.links.to(primary).describe().await;
        match primary.ok().and_then(|it| it.fence_obstacle) {
            Some(cause) => refuse(format!("not ready for a switchover: {cause}")),
            None => Ok(()),
        }
    }

    async fn check_in_sync(&self) -> Result<(), Error> {
        let status = self.status().await?;
        match (status.obstacle(), status.partner_role) {
            (None, _) => Ok(()),
            (Some(cause), None) => refuse(format!(
                "{cause}; if the primary is lost, use `rkv standby promote`"
            )),
            (Some(cause), _) => refuse(format!("not ready for a switchover: {cause}")),
        }
    }

    async fn check_all_mirrored(&self, primary: &Partner) -> Result<(), Error> {
        let link = self.links.to(primary);
        let primary = link.describe().await?;
        let unknown = |name| format!("{name} (keys: unknown, until the primary is upgraded)");
        let data: Vec<String> = match primary.is_of_older_release() {
            true => primary.omitted.into_iter().map(unknown).collect(),
            false => decode(&link.call(&SiteRequest::Unmirrored, Bytes::new()).await?)?,
        };
        if data.is_empty() {
            return Ok(());
        }
        refuse(format!(
            "the new primary would lack the data that is not mirrored: {}. To leave it on the old \
             primary, where `rkv backup` and `rkv export` can read it, retry with --leave-unmirrored",
            data.join(", ")
        ))
    }

    /// Makes this standby writable without its primary. Unreplicated writes are lost, and
    /// incomplete first copies emptied. Fails while a switchover is possible instead.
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
            && primary.state.is_paired_with(before.ring.cluster)
            && primary.state.may_become_primary(state)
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
        self.separate(&before, &next, Vec::new()).await
    }

    /// Returns whether a promotion would now discard the primary's stored users, because their
    /// first copy is incomplete.
    #[doc(hidden)]
    pub async fn promotion_resets_users(&self) -> Result<bool, Error> {
        users::are_reset_by_promotion(&self.site).await
    }

    /// Makes this primary forget its standby, and accept writes if it did not. Fails unless it can
    /// first stop and receive the standby's writes to keyspaces with `sites=both`.
    pub async fn drop_standby(&self) -> Result<(), Error> {
        self.drop_standby_with(false).await
    }

    /// Like [`Standby::drop_standby`]. With `accepts_loss`, it does not wait for those writes.
    #[doc(hidden)]
    pub async fn drop_standby_with(&self, accepts_loss: bool) -> Result<(), Error> {
        let before = self.site.snapshot()?;
        let phase = match before.state.phase {
            _ if before.state.partner.is_none() => return Ok(()),
            Phase::Primary => Phase::Primary,
            Phase::Fencing { .. } | Phase::Fenced { .. } | Phase::Reopening | Phase::Deposed => {
                Phase::Reopening
            }
            _ => return refuse("this cluster is the standby: run the command on the primary"),
        };
        let undrained = shared_writes::undrained(&before);
        let mut stopped = BTreeSet::new();
        if !accepts_loss && !undrained.is_empty() {
            let drained = shared_writes::drain(&self.site, &self.links, &undrained).await;
            stopped = drained.map_err(|cause| {
                Error::Failed(format!(
                    "the standby may have writes to {} that this cluster lacks: {cause}. Repair \
                     that and retry, or give those writes up with --accept-data-loss",
                    Vec::from_iter(undrained).join(", ")
                ))
            })?;
        }
        let next = before.state.pair(phase, None, wall_ms());
        // The property is for the next standby. This one no longer adopts it.
        let changes = shared_writes::set_sites(&stopped, "both");
        self.separate(&before, &next, changes).await
    }

    /// Makes the standby reject writes to a keyspace that this primary is about to drop. Fails if it
    /// may keep acknowledging them.
    #[doc(hidden)]
    pub async fn prepare_keyspace_drop(&self, name: &str) -> Result<(), Error> {
        let before = self.site.snapshot()?;
        let (ring, name) = (&before.ring, name.to_owned());
        let change = KeyspaceChange::Drop { name: name.clone() };
        // The drop itself reports why it is not possible.
        let is_possible =
            !ring.is_read_only() && ring.keyspaces.after(&change, ring.replicas).is_ok();
        if !is_possible || !shared_writes::undrained(&before).contains(&name) {
            return Ok(());
        }
        match shared_writes::drain(&self.site, &self.links, &[name.clone()].into()).await {
            Ok(_) => Ok(()),
            Err(cause) => refuse(format!(
                "the standby may keep acknowledging writes to {name}, which it would later discard: \
                 {cause}. Repair that and retry, or first run `rkv standby drop --accept-data-loss`"
            )),
        }
    }

    /// Stores a state without a partner, unless the phase has changed since `before`. A copy that
    /// completes meanwhile changes the pairing, but is no conflict.
    async fn separate(
        &self,
        before: &Snapshot,
        next: &State,
        changes: Vec<KeyspaceChange>,
    ) -> Result<(), Error> {
        let change = |now: &Snapshot| {
            (now.state.stamp == before.state.stamp)
                .then(|| (next.clone(), changes.clone(), now.pairing()))
        };
        self.site.update(change).await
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
        _ if has_other_partner => refuse(
            "this cluster follows another primary: check the address. To change the primary, \
                 run `rkv standby promote` first",
        ),
        Phase::Following | Phase::Joining | Phase::Ready { .. } => Ok(()),
        _ => refuse(IS_CHANGING),
    }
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
