//! Decides whether the primary has lost writes that its standby has.
//!
//! A keyspace's history is deleted with it, so the standby stores the verdict in its ring.
//!
//! **Invariant:** a standby follows a drop or a replacement only if no divergence is stored, its other
//! mirrors are in the primary's history, and some member of the primary has been running ever since
//! the mirror last advanced. A stored divergence ends only if all mirrors are in the primary's history
//! again, or an operator agrees to the loss.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rkv_changes::mirror::{self, MirrorError};
use rkv_changes::{Error, Reader, Transport, quorum};
use tokio::time::timeout;

use super::link::LinkCache;
use super::pairing;
use super::protocol::{Description, SiteRequest, State, decode};
use super::site::{LocalSite, Snapshot};

/// Timeout of the comparison of all mirrors, which delays the coordinator.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the error of a standby that has diverged.
pub(super) fn message() -> String {
    format!(
        "{}. Until then, the standby adopts no keyspace definitions",
        MirrorError::Diverged
    )
}

/// The error of a standby that cannot tell whether it has diverged.
const UNVERIFIED_DROP: &str = "the primary has restarted, and has dropped or replaced a keyspace \
    before the standby could rule out a return to older data. The standby keeps its copy, which may \
    have writes that the primary had lost. Save it with `rkv export` if you need it, and run \
    `rkv standby follow ADDRESS --discard-data`. Until then, the standby adopts no keyspace \
    definitions";

/// Returns the error of a standby in `state`, which keeps copies that it may need.
pub(super) fn message_for(state: &State) -> String {
    match state.has_unverified_drop {
        true => UNVERIFIED_DROP.to_owned(),
        false => message(),
    }
}

/// Like [`message`], for a standby with writes of its own, which a new copy would delete.
pub(super) fn message_with_merge() -> String {
    format!(
        "the clusters have diverged. First run `rkv standby follow ADDRESS` on the standby once \
         without --discard-data, to merge the writes to keyspaces with sites=both. For the keyspaces \
         that it does not merge: {}",
        message()
    )
}

/// Returns whether the standby has diverged, and the primary lacks a keyspace that it mirrors.
pub(super) fn keeps_missing_source(standby: &State, primary: &Description) -> bool {
    primary.has_lost_source_of(standby) || standby.has_diverged && primary.lacks_source_of(standby)
}

/// Returns whether the standby must call [`examine`] before it adopts the primary's definitions.
pub(super) fn is_in_question(standby: &State, primary: &Description) -> bool {
    standby.phase.follows()
        && primary.state.phase.is_source()
        && (standby.has_diverged || primary.lacks_source_of(standby))
}

/// Returns the value that `has_diverged` must have now, according to the primary.
pub(super) async fn examine(
    site: &LocalSite,
    links: &LinkCache,
    Snapshot { ring, state }: &Snapshot,
) -> Result<bool, Error> {
    let Some(partner) = &state.partner else {
        return Ok(false);
    };
    let link = &links.to(partner);
    let primary = &link.describe().await?;
    if keeps_missing_source(state, primary) {
        return Ok(true);
    } else if !primary.state.is_paired_with(ring.cluster) {
        return Ok(state.has_diverged);
    }
    let compare = |name: String, local| async move {
        let is_outdated = ring
            .keyspaces
            .named(&name)
            .is_some_and(|it| state.outdated.contains(&it.0));
        let number = primary.keyspaces.get(&name).map(|it| it.0);
        let Some(number) = number.filter(|it| !is_outdated && state.sources.get(&name) == Some(it))
        else {
            return Ok(None);
        };
        let source = link.keyspace(ring.cluster, &name, number);
        Ok(has_diverged(&local, source).await?.then_some(()))
    };
    let verdict = async {
        if !site.on_keyspaces(ring, compare).await?.is_empty() {
            return Ok(true);
        }
        let quorum = pairing::compare(site, ring, link, primary).await?;
        Ok(quorum
            .values()
            .any(|(_, it)| it.local.is_forked && it.has_diverged()))
    };
    match timeout(COMPARE_TIMEOUT, verdict).await {
        Ok(verdict) => verdict,
        Err(_) => Err(Error::Unavailable(
            "failed to verify the primary's history: a keyspace did not respond in time".to_owned(),
        )),
    }
}

/// Returns whether the primary has dropped or replaced the source of a mirror that has not advanced
/// since all the primary's members restarted. Only that source could have shown a rollback.
pub(super) async fn has_unverified_drop(
    site: &LocalSite,
    links: &LinkCache,
    snapshot: &Snapshot,
    primary: &Description,
) -> Result<bool, Error> {
    let state = &snapshot.state;
    let Some(partner) = state
        .partner
        .as_ref()
        .filter(|_| primary.fingerprint.is_some())
    else {
        return Ok(false);
    };
    let mut times_ms = Vec::new();
    for (name, source) in &state.sources {
        if primary.number(name) != Some(*source) {
            times_ms.extend(verified_ms(site, snapshot, name, *source).await?);
        }
    }
    let Some(earliest_ms) = times_ms.into_iter().min() else {
        return Ok(false);
    };
    let link = links.to(partner);
    let running_since_ms: u64 =
        decode(&link.call(&SiteRequest::RunningSince, Bytes::new()).await?)?;
    Ok(earliest_ms < running_since_ms)
}

/// Returns the last Unix time at which the mirror of `source` is known to have been in its history.
/// `None` if the mirror has nothing that is worth keeping.
async fn verified_ms(
    site: &LocalSite,
    Snapshot { ring, state }: &Snapshot,
    name: &str,
    source: u32,
) -> Result<Option<u64>, Error> {
    let Some((number, keyspace)) = ring.keyspaces.named(name) else {
        return Ok(None);
    };
    if keyspace.rule.is_eventual() {
        let link = ring.change_log.quorum.link(number);
        let Some(link) = link.filter(|link| link.number == source) else {
            return Ok(None);
        };
        let log = quorum::state(&*site.keyspace(name)).await?;
        return Ok(Some(
            log.current_ms.max(link.copied_at.unwrap_or_default().0),
        ));
    }
    let status = mirror::status(&site.keyspace(name)).await;
    let status = status.map_err(|error| Error::Unavailable(format!("keyspace {name}: {error}")))?;
    let is_kept =
        status.has_complete_copy() && status.keys() > 0 && !state.outdated.contains(&number);
    Ok(status
        .position()
        .filter(|_| is_kept)
        .map(|position| position.ms))
}

/// Returns whether `local` is a complete copy that is not in the history of `source`.
pub(super) async fn has_diverged(
    local: &Arc<dyn Transport>,
    source: Arc<dyn Transport>,
) -> Result<bool, MirrorError> {
    let status = mirror::status(local).await?;
    Ok(status.has_diverged(&mut Reader::new(source)).await?)
}
