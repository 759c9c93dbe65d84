//! The role of a cluster and the progress of its mirrors, from the stored state of both sites.

use std::time::Instant;

use bytes::Bytes;
use rkv_changes::Error;
use rkv_changes::protocol::decode;
use rkv_ring::keyspace::USERS_NAME;
use rkv_ring::{ClusterId, Ring};
use serde::{Deserialize, Serialize};

use super::comparisons::{
    DIFFERENCE, DIFFERENCE_REMEDY, Differing, FAILURE_REMEDY, LastComparison,
};
use super::link::{Link, LinkCache};
use super::phase::{Phase, SiteState};
use super::protocol::{Description, SiteRequest, state_of};
use super::site::{LocalSite, Snapshot, wall_ms};
use super::{divergence, progress, unmirrored};

/// Maximum lag of a standby that is in sync. In a switchover, writes fail while it catches up.
pub(super) const MAX_LAG_MS: u64 = 10_000;
/// The activity of a quorum keyspace during the merge of a base. Its lag is unknown meanwhile.
pub(super) const MERGING: &str = "merging a base";
/// The activities of a keyspace whose contents are in doubt, whatever its lag.
const REPAIRING: &str = "repairing differences between the clusters";
const CHECKING_PURGES: &str = "checking for values that a wrong clock has purged";
const UNVERIFIED: &str = "comparing the clusters after a possible loss of data";
const AWAITS_USERS: &str = "copying the stored users first; all users are rejected meanwhile";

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
    /// Why nothing is replicated, or the standby could not take over.
    pub error: Option<String>,
    /// The mirrored keyspaces.
    pub keyspaces: Vec<MirrorStatus>,
    /// The keyspaces that are not mirrored.
    pub omitted: Vec<String>,
}

/// The progress of one keyspace.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct MirrorStatus {
    /// The keyspace's name.
    pub name: String,
    /// Its number of keys on the standby, or on a primary that cannot examine that.
    pub keys: Option<u64>,
    /// The primary's log time, in Unix milliseconds, up to which the standby has all changes. `None`
    /// without a complete copy, and 0 if the time is not known yet. Such a primary reports the last
    /// acknowledgement instead.
    pub applied_ms: Option<u64>,
    /// The age of the oldest change that the standby has not acknowledged, or 0 if it has all. For a
    /// quorum keyspace, the age of the time up to which it is known to have all.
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

/// Returns the role that `ring` stores, or `None` if the cluster has no partner.
pub fn role_of(ring: &Ring) -> Option<Role> {
    match state_of(ring) {
        Ok(state) => (state.partner.is_some() || ring.is_read_only()).then(|| role(&state.phase)),
        Err(_) => Some(Role::Changing),
    }
}

impl StandbyStatus {
    /// Returns whether a promotion would succeed now, and keep a recent copy of every keyspace.
    #[doc(hidden)]
    pub fn is_in_sync(&self) -> bool {
        self.obstacle().is_none()
    }

    /// Returns the first reason why the standby is not [in sync](StandbyStatus::is_in_sync).
    #[doc(hidden)]
    pub fn obstacle(&self) -> Option<String> {
        let text = match (&self.error, self.role, self.partner_role) {
            (Some(error), ..) => error.as_str(),
            (_, Role::Primary, Some(Role::Standby)) | (_, Role::Standby, Some(Role::Primary)) => {
                return self.keyspaces.iter().find_map(MirrorStatus::obstacle);
            }
            (_, Role::Primary, None) => "there is no standby",
            _ => "the clusters are not a primary and its standby at the moment",
        };
        Some(text.to_owned())
    }
}

impl MirrorStatus {
    /// Returns whether the activity says that the contents may differ, whatever the lag.
    #[doc(hidden)]
    pub fn is_in_doubt(&self) -> bool {
        matches!(
            self.activity.as_deref(),
            Some(REPAIRING | UNVERIFIED | AWAITS_USERS | CHECKING_PURGES)
        )
    }

    /// Returns whether the error is a difference that a comparison could not repair.
    #[doc(hidden)]
    pub fn has_difference(&self) -> bool {
        (self.error.as_ref()).is_some_and(|error| error.starts_with(DIFFERENCE))
    }

    fn obstacle(&self) -> Option<String> {
        let cause = match (&self.error, self.lag_ms) {
            (Some(error), _) => error.clone(),
            (None, _) if self.is_in_doubt() => self.activity.clone()?,
            (None, Some(..=MAX_LAG_MS)) => return None,
            (None, Some(lag_ms)) => format!("it lags by {lag_ms} ms"),
            (None, None) if self.activity.as_deref() == Some(MERGING) => {
                format!("it is {MERGING} of the other cluster; wait until the merge completes")
            }
            (None, None) if self.applied_ms.is_none() => "its copy is incomplete".to_owned(),
            (None, None) => "a promotion would keep its old copy".to_owned(),
        };
        Some(format!("keyspace {}: {cause}", self.name))
    }
}

/// Returns the problem and the remedy if the phases of `me` and its partner do not fit together.
pub(super) fn disagreement<F: Clone>(
    me: ClusterId,
    local: &SiteState<F>,
    other: &SiteState<F>,
) -> Option<&'static str> {
    let is_ready = |it: &SiteState<F>| matches!(it.phase, Phase::Ready { .. });
    let is_deposed = |it: &SiteState<F>| matches!(it.phase, Phase::Deposed);
    Some(
        if local.must_yield(me, other) || is_deposed(local) && other.phase.claims_primary() {
            "the other cluster has taken over: run `rkv standby follow` here"
        } else if !other.is_paired_with(me) {
            match local.phase.is_source() {
                true => "the other cluster does not follow this one: run `rkv standby drop`",
                false => "the primary does not list this cluster: run `rkv standby follow`",
            }
        } else if !local.may_become_primary(other) && !other.may_become_primary(local) {
            "neither cluster is the primary: on the one with the later data, run `rkv standby promote`, \
         or `rkv standby drop` if it is deposed"
        } else if local.phase.claims_primary() && other.phase.claims_primary() {
            "the other cluster also claims to be the primary, until it reaches this one: keep clients \
         away from it"
        } else if is_deposed(other) {
            "the other cluster is deposed and mirrors nothing: run `rkv standby follow` there"
        } else if is_ready(other) && local.phase.is_writable()
            || is_ready(local) && other.phase.is_writable()
        {
            "the standby awaits a switchover that the primary has abandoned"
        } else {
            return None;
        },
    )
}

/// Returns `true` unless the other site denies it, or its release does not know the request.
async fn partner_may_request_base(link: &Link) -> bool {
    match link.call(&SiteRequest::MayRequestBase, Bytes::new()).await {
        Ok(reply) => decode(&reply).unwrap_or(true),
        Err(error) => !matches!(error, Error::Failed(_)),
    }
}

/// Returns the status, and the standby's last comparison if that is known.
pub(super) async fn collect(
    site: &LocalSite,
    links: &LinkCache,
) -> Result<(StandbyStatus, Option<LastComparison>), Error> {
    let (snapshot, started) = (site.snapshot()?, Instant::now());
    let (Snapshot { ring, state }, local) = (&snapshot, site.describe(&snapshot));
    let mut status = StandbyStatus {
        role: role(&state.phase),
        phase: state.phase.name().to_owned(),
        partner: Vec::new(),
        partner_role: None,
        error: None,
        keyspaces: Vec::new(),
        omitted: local.omitted.clone(),
    };
    let Some(partner) = &state.partner else {
        return Ok((status, None));
    };
    let link = links.to(partner);
    let requested_ms = site.node_core.wall_ms();
    let other = link.describe().await;
    let paired = other.as_ref().ok().and_then(Description::paired);
    let clock_error = paired.and_then(|it| it.check_clock(&site.node_core, requested_ms).err());
    status.partner.clone_from(&partner.members);
    status.partner_role = other.as_ref().ok().map(|it| role(&it.state.phase));
    status.error = match &other {
        Err(error) => Some(format!("failed to reach the other cluster: {error}")),
        Ok(other) => pairing_error(&local, other),
    };
    let other = other.ok().filter(|_| status.error.is_none());
    let here = |name: &str, _| site.keyspace(name);
    let there = |name: &str, number| link.keyspace(ring.cluster, name, number);
    // This precedes the reads of the checkpoints, which show the requests that it no longer does.
    let may_request_base = match (status.role, other.as_ref()) {
        (_, None) => false,
        _ if local.paired().is_none() => false,
        (Role::Primary, Some(standby)) if standby.state.phase.follows() => {
            partner_may_request_base(&link).await
        }
        _ => state.phase.follows() && site.may_request_base().await?,
    };
    status.keyspaces = match (status.role, other.as_ref()) {
        (Role::Primary, Some(standby)) if standby.state.phase.follows() => {
            progress::of_mirrors((standby, &there), (Some(&local), &here), started).await
        }
        (Role::Primary | Role::Deposed, _) => {
            progress::acknowledged(site, &snapshot, partner.cluster).await?
        }
        (_, Some(_)) if !state.phase.follows() => Vec::new(),
        (_, primary) => progress::of_mirrors((&local, &here), (primary, &there), started).await,
    };
    let (standby, primary) = match &other {
        Some(other) if !state.phase.is_standby() => (other, Some(&local)),
        other => (&local, other.as_ref()),
    };
    if let Some(paired) = standby.paired().filter(|_| may_request_base) {
        let is_current = |it: &&mut MirrorStatus| it.lag_ms.is_some() && it.activity.is_none();
        let current = status.keyspaces.iter_mut().filter(is_current);
        for keyspace in current.filter(|it| paired.number(&it.name).is_some()) {
            keyspace.activity = Some(CHECKING_PURGES.to_owned());
        }
    }
    add_differences(&mut status.keyspaces, standby, primary);
    if standby.state.awaits_users() {
        // The standby rejects users even before it has created their keyspace.
        if status.keyspaces.iter().all(|it| it.name != USERS_NAME) {
            status.keyspaces.push(MirrorStatus {
                name: USERS_NAME.to_owned(),
                ..MirrorStatus::default()
            });
        }
        let users = status
            .keyspaces
            .iter_mut()
            .filter(|it| it.name == USERS_NAME);
        users.for_each(|users| users.activity = Some(AWAITS_USERS.to_owned()));
    }
    let last_comparison = standby.state.comparisons.last;
    let Some(other) = other else {
        return Ok((status, last_comparison));
    };
    status.error = match site.node_core.view().hears_majority() {
        true => adoption_error(&local, &other)
            .or_else(|| adoption_error(&other, &local))
            .or_else(|| unmirrored::difference(&local.settings, &other.settings))
            .or(clock_error.map(|it| it.to_string())),
        false => Some("this node cannot reach a majority of its cluster".to_owned()),
    };
    if state.phase.follows() {
        let mut errors = site.plan(&snapshot, &other).errors;
        for keyspace in &mut status.keyspaces {
            keyspace.error = keyspace.error.take().or(errors.remove(&keyspace.name));
        }
        status.omitted = other.omitted;
    }
    Ok((status, last_comparison))
}

/// Adds what the comparisons of the contents have found, or have yet to rule out.
fn add_differences(
    keyspaces: &mut [MirrorStatus],
    standby: &Description,
    primary: Option<&Description>,
) {
    let comparisons = &standby.state.comparisons;
    let sites = standby
        .fingerprint
        .zip(primary.and_then(|it| it.fingerprint));
    let is_unverified = sites.is_some_and(|sites| comparisons.precedes_loss(sites.into()));
    for keyspace in keyspaces.iter_mut().filter(|it| it.error.is_none()) {
        let differing = comparisons.differing.get(&keyspace.name);
        let failure = comparisons.failure(&keyspace.name, wall_ms());
        if let Some(problem) = differing.and_then(Differing::problem) {
            keyspace.error = Some(format!("{problem}; {DIFFERENCE_REMEDY}"));
        } else if let Some(failure) = failure.filter(|_| keyspace.lag_ms.is_some()) {
            keyspace.error = Some(format!("{failure}; {FAILURE_REMEDY}"));
        } else if differing.is_some() {
            keyspace.activity.get_or_insert(REPAIRING.to_owned());
        } else if is_unverified && keyspace.applied_ms.is_some() {
            keyspace.activity.get_or_insert(UNVERIFIED.to_owned());
        }
    }
}

/// Returns the reason why `standby`, if it is one, does not adopt the definitions of `primary`.
fn adoption_error(standby: &Description, primary: &Description) -> Option<String> {
    let state = &standby.state;
    if state.has_diverged {
        return Some(divergence::message_for(state));
    }
    let text = "the primary's ring has gone back, as after a restart on older data, so the standby \
                adopts no keyspace definitions: repeat `rkv standby follow ADDRESS` on the standby";
    (state.phase.follows() && primary.ring < state.partner_ring).then(|| text.to_owned())
}

/// Returns the reason why the mirrors of one site cannot be compared with the other's keyspaces.
fn pairing_error(local: &Description, other: &Description) -> Option<String> {
    if let Some(text) = disagreement(local.site.cluster, &local.state, &other.state) {
        Some(text.to_owned())
    } else if divergence::keeps_missing_source(&local.state, other) {
        Some(divergence::message_for(&local.state))
    } else if divergence::keeps_missing_source(&other.state, local) {
        Some(divergence::message_for(&other.state))
    } else if local.pairing_id() != other.pairing_id() {
        let text = "the replication of quorum keyspaces has ended on one cluster: repeat \
                    `rkv standby follow ADDRESS` on the standby";
        Some(text.to_owned())
    } else {
        let text =
            "the standby's version cannot show its copies here: upgrade it, or use its own status";
        (local.state.phase.is_source() && other.is_of_older_release()).then(|| text.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_and_recent_copy_of_a_primary_is_in_sync() {
        for (partner_role, applied_ms, lag_ms, is_in_sync) in [
            (Role::Primary, Some(1), Some(MAX_LAG_MS), true),
            (Role::Primary, Some(1), Some(MAX_LAG_MS + 1), false),
            (Role::Primary, Some(1), None, false),
            (Role::Primary, None, None, false),
            (Role::Standby, Some(1), Some(0), false),
            (Role::Deposed, Some(1), Some(0), false),
        ] {
            let status = StandbyStatus {
                role: Role::Standby,
                phase: String::new(),
                partner: Vec::new(),
                partner_role: Some(partner_role),
                error: None,
                keyspaces: vec![MirrorStatus {
                    applied_ms,
                    lag_ms,
                    ..MirrorStatus::default()
                }],
                omitted: Vec::new(),
            };
            assert_eq!(status.is_in_sync(), is_in_sync, "{status:?}");
        }
    }

    #[test]
    fn merge_is_named_as_the_obstacle() {
        let keyspace = MirrorStatus {
            applied_ms: Some(1),
            activity: Some(MERGING.to_owned()),
            ..MirrorStatus::default()
        };
        assert!(keyspace.obstacle().unwrap().contains(MERGING));
    }
}
