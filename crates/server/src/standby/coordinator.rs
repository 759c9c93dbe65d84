//! Polls the partner, copies its definitions, and executes the steps of the phases.
//!
//! The first live member by name coordinates. Several may do so for a while: the ring accepts only
//! one successor of a state, and the shards reject the work of earlier epochs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rkv_changes::mirror::{self, Fence, MirrorError};
use rkv_changes::{Error, Position};
use rkv_ring::KeyspaceChange;
use tokio::time::{sleep, timeout};

use super::first_contact::FirstContact;
use super::link::LinkCache;
use super::phase::{ByKeyspace, Phase, Step};
use super::protocol::{Description, State};
use super::site::{LocalSite, Snapshot, wall_ms};
use super::{databases, definitions, divergence, pairing, shared_writes, unmirrored, users};
use crate::membership::await_ring_adoption;

/// Interval between rounds while the phase is steady.
const STEADY_INTERVAL: Duration = Duration::from_millis(250);
/// The same during a change of roles.
const BUSY_INTERVAL: Duration = Duration::from_millis(20);
/// The pause after the partner did not reply.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout of the Raft fences and of a drain, after which the decision is made again.
const ATTEMPT_ROUND_TIMEOUT: Duration = Duration::from_secs(10);
/// A failure is logged once it has lasted this long, and then at this interval.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct Coordinator<'a> {
    site: &'a LocalSite,
    links: &'a LinkCache,
    /// The result of the last poll. One that deposes this site outlasts failed polls.
    observed: Mutex<Option<Arc<Description>>>,
}

impl Coordinator<'_> {
    /// Runs until the future is dropped. A partner that hangs delays no local step.
    pub(super) async fn run(site: &LocalSite, links: &LinkCache, first_contact: FirstContact) {
        let coordinator = Coordinator {
            site,
            links,
            observed: Mutex::new(first_contact.0),
        };
        tokio::join!(coordinator.poll_partner(), coordinator.coordinate());
    }

    async fn pause(&self) {
        let is_busy = self
            .site
            .snapshot()
            .is_ok_and(|it| !it.state.phase.is_steady());
        sleep(if is_busy {
            BUSY_INTERVAL
        } else {
            STEADY_INTERVAL
        })
        .await;
    }

    /// Every node of a standby polls, because its Sentinel names the primary's master. The status
    /// and the followers report a failure to reach the partner.
    async fn poll_partner(&self) {
        loop {
            let snapshot = self.site.snapshot().ok();
            let gate = self.site.node_core.role_gate();
            let snapshot =
                snapshot.filter(|it| gate.is_read_only(&it.ring) || self.site.is_coordinator());
            let partner = snapshot.and_then(|it| it.state.partner);
            let description = match &partner {
                Some(partner) => self.links.to(partner).describe().await.ok(),
                None => {
                    self.links.clear();
                    None
                }
            };
            let master = description.as_ref().and_then(|it| it.redis_master.clone());
            self.site.strong.redis_masters().set_remote(master);
            let has_failed = partner.is_some() && description.is_none();
            if !(has_failed && gate.is_deposed()) {
                *self.observed.lock() = description.map(Arc::new);
            }
            match has_failed {
                true => sleep(RETRY_INTERVAL).await,
                false => self.pause().await,
            }
        }
    }

    async fn coordinate(&self) {
        let (mut attempt, mut quiet_since) = ((None, Instant::now()), Instant::now());
        loop {
            match self.round(&mut attempt).await {
                Ok(()) => quiet_since = Instant::now(),
                Err(error) if quiet_since.elapsed() >= LOG_INTERVAL => {
                    tracing::warn!(%error, "failed to advance the standby state; retrying");
                    quiet_since = Instant::now();
                }
                Err(_) => {}
            }
            self.pause().await;
        }
    }

    /// Performs one step. `attempt` is the stamp of an attempt's phase, and when it was first seen.
    async fn round(&self, attempt: &mut (Option<u64>, Instant)) -> Result<(), Error> {
        let before = self.site.snapshot()?;
        let state = &before.state;
        let stamp = state.phase.attempt().map(|_| state.stamp);
        if attempt.0 != stamp {
            *attempt = (stamp, Instant::now());
        }
        let partner = self.observed.lock().clone();
        let partner = partner
            .as_deref()
            .filter(|it| state.is_paired_with(it.site.cluster));
        let observed = partner.map(|it| &it.state);
        // Storing the phase needs a majority, which quorum writes do not.
        let is_deposed = observed.is_some_and(|it| state.must_yield(before.ring.cluster, it));
        self.site.strong.set_deposed(is_deposed);
        if !self.site.is_coordinator() {
            return Ok(());
        }
        let in_question = partner.filter(|it| divergence::is_in_question(state, it));
        let partner = partner.filter(|it| it.ring >= state.partner_ring);
        let step = state.decide(
            before.ring.cluster,
            observed,
            attempt.1.elapsed().as_millis() as u64,
        );
        let may_adopt = matches!(step, Step::Wait | Step::Drain { .. });
        if may_adopt
            && let Some(primary) = in_question
            && let Some(next) = self.judge_divergence(&before, primary).await?
        {
            return self.site.store(&before, &next, Vec::new()).await;
        }
        // A failure, as with a member that is too old, must not delay the other steps. The status
        // shows the difference.
        if may_adopt
            && let Some(primary) = partner.filter(|it| is_followed(&before, it))
            && let Err(error) = databases::adopt(self.site, &primary.settings).await
        {
            tracing::debug!(%error, "failed to adopt the primary's Redis databases; retrying");
        }
        if may_adopt
            && let Some((next, changes)) = partner.and_then(|it| adoption(self.site, &before, it))
        {
            return self.site.store(&before, &next, changes).await;
        }
        if may_adopt
            && let Some(primary) = partner.filter(|it| is_followed(&before, it))
            && let Some(next) = users::after_copy(self.site, &before, primary).await?
        {
            return self.site.store(&before, &next, Vec::new()).await;
        }
        let is_fencing = matches!(step, Step::Fence { .. } | Step::VerifyEmpty);
        let mut quorum_fences = ByKeyspace::new();
        let work = self.execute(&before, step, &mut quorum_fences);
        let phase = match attempt.0 {
            // A quorum fence loses its progress if it is cancelled.
            Some(_) if is_fencing => tokio::select! {
                phase = work => phase,
                () = self.await_end_of_fencing(&before, attempt.1) => Err(timed_out()),
            },
            Some(_) => timeout(ATTEMPT_ROUND_TIMEOUT, work)
                .await
                .map_err(|_| timed_out())?,
            None => work.await,
        };
        let phase = match phase {
            Ok(Some(phase)) => phase,
            Err(Error::Failed(error)) if is_fencing => {
                tracing::warn!(
                    error,
                    "failed to stop writes; abandoning the change of role"
                );
                Phase::Reopening
            }
            result => return result.map(drop),
        };
        let mut next = state.enter(phase, observed, wall_ms());
        next.quorum_fences = quorum_fences;
        next.partner_ring = partner.map_or(state.partner_ring, |it| it.ring);
        let mut changes = Vec::new();
        match (&state.phase, &next.phase) {
            (Phase::Joining, Phase::Following) => {
                changes = definitions::removals(&before.ring.keyspaces, &BTreeSet::new())
            }
            (Phase::Joining, _) => next = state.pair(next.phase, None, wall_ms()),
            _ => {}
        }
        self.site.store(&before, &next, changes).await?;
        tracing::info!(
            phase = next.phase.name(),
            "the cluster's standby phase has changed"
        );
        Ok(())
    }

    /// Returns the next state if the standby must begin or cease to keep its copies.
    async fn judge_divergence(
        &self,
        before: &Snapshot,
        primary: &Description,
    ) -> Result<Option<State>, Error> {
        let (site, links, state) = (self.site, self.links, &before.state);
        let has_diverged = divergence::examine(site, links, before).await?;
        let has_unverified_drop = !has_diverged
            && !state.has_diverged
            && divergence::has_unverified_drop(site, links, before, primary).await?;
        let has_diverged = has_diverged || has_unverified_drop;
        Ok((has_diverged != state.has_diverged).then(|| State {
            has_diverged,
            has_unverified_drop,
            ..state.clone()
        }))
    }

    /// Returns once the phase has changed since `before`, or its next step is no longer to fence.
    async fn await_end_of_fencing(&self, before: &Snapshot, since: Instant) {
        let Snapshot { ring, state } = before;
        let is_fencing = || {
            let partner = self.observed.lock().clone();
            let observed = partner
                .as_deref()
                .filter(|it| state.is_paired_with(it.site.cluster))
                .map(|it| &it.state);
            let step = state.decide(ring.cluster, observed, since.elapsed().as_millis() as u64);
            let now = self.site.snapshot();
            matches!(step, Step::Fence { .. }) && now.is_ok_and(|it| it.state.stamp == state.stamp)
        };
        while is_fencing() {
            sleep(STEADY_INTERVAL).await;
        }
    }

    /// Performs the work of a step, and returns the phase to enter.
    async fn execute(
        &self,
        before: &Snapshot,
        step: Step<'_, Fence>,
        quorum_fences: &mut ByKeyspace<Position>,
    ) -> Result<Option<Phase<Fence>>, Error> {
        let (site, ring, epoch) = (self.site, &before.ring, before.state.epoch);
        Ok(Some(match step {
            Step::Wait => return Ok(None),
            Step::Enter(phase) => phase,
            Step::Fence { attempt } => {
                let fence = |_, local| async move { mirror::fence(&local, epoch).await.map(Some) };
                let fences = timeout(ATTEMPT_ROUND_TIMEOUT, site.on_keyspaces(ring, fence))
                    .await
                    .map_err(|_| timed_out())??;
                *quorum_fences = pairing::fence(site, ring).await?;
                Phase::Fenced { attempt, fences }
            }
            Step::Drain { attempt, fences } => Phase::Ready {
                attempt,
                positions: self.drain(before, fences).await?,
            },
            Step::Reverse(positions) => {
                let reverse = |name: String, local| async move {
                    let Some((_, position)) = positions.get(&name) else {
                        return Ok(None);
                    };
                    match mirror::reverse(&local, epoch, *position).await {
                        // A forced recovery has lost the fence, and perhaps writes before it.
                        Err(MirrorError::WrongRole(role)) => Ok(Some(role)),
                        result => result.map(|()| None),
                    }
                };
                match site.on_keyspaces(ring, reverse).await?.is_empty() {
                    true => Phase::Following,
                    false => Phase::Deposed,
                }
            }
            Step::Unfence => {
                let unfence = |_, local| async move {
                    match mirror::unfence(&local, epoch).await {
                        // The site was deposed while its role changed, and an operator has reopened it.
                        Err(MirrorError::WrongRole(_)) if before.state.partner.is_none() => {
                            mirror::promote(&local, epoch).await
                        }
                        result => result.map(|()| None),
                    }
                };
                site.on_keyspaces(ring, unfence).await?;
                Phase::Primary
            }
            Step::Promote => {
                let promote = |keyspace: String, local| async move {
                    match mirror::promote(&local, epoch).await {
                        Err(MirrorError::Incomplete) => {
                            tracing::warn!(
                                keyspace,
                                "emptying a keyspace whose copy is incomplete"
                            );
                            mirror::discard(&local, epoch).await.map(|()| None)
                        }
                        result => result,
                    }
                };
                site.on_keyspaces(ring, promote).await?;
                Phase::Primary
            }
            Step::VerifyEmpty => {
                let has_keys = |_, local| async move {
                    mirror::fence(&local, epoch).await?;
                    Ok((mirror::status(&local).await?.keys() > 0).then_some(()))
                };
                let mut is_empty = site.on_keyspaces(ring, has_keys).await?.is_empty();
                if before.pairing().is_some() {
                    await_ring_adoption(&site.node_core).await;
                    is_empty &= unmirrored::quorum_keys(&site.node_core).await?.is_empty();
                }
                match is_empty {
                    true => Phase::Following,
                    false => Phase::Reopening,
                }
            }
        }))
    }

    /// Returns the local positions that equal the fences. Fails until every mirror has reached its
    /// fence.
    async fn drain(
        &self,
        before: &Snapshot,
        fences: &ByKeyspace<Fence>,
    ) -> Result<ByKeyspace<Position>, Error> {
        for (name, (number, _)) in fences {
            if before.state.sources.get(name) != Some(number) {
                return Err(Error::Failed(format!("keyspace {name} is not mirrored")));
            }
        }
        let epoch = before.state.takeover_epoch();
        let Some(primary) = &before.state.partner else {
            return Err(Error::Failed("the cluster has no primary".to_owned()));
        };
        let link = &self.links.to(primary);
        let is_fenced = |it: &Arc<Description>| matches!(it.state.phase, Phase::Fenced { attempt, .. } if Some(attempt) == before.state.phase.attempt());
        let Some(fenced) = self.observed.lock().clone().filter(is_fenced) else {
            return Err(Error::Unavailable("the primary is not fenced".to_owned()));
        };
        let mut positions = pairing::drain(self.site, &before.ring, link, &fenced).await?;
        let prepare = |name: String, local| async move {
            let Some((number, fence)) = fences.get(&name) else {
                return Ok(None);
            };
            let source = link.keyspace(before.ring.cluster, &name, *number);
            fence.verify(&source, &local).await?;
            mirror::prepare_takeover(&local, epoch, fence)
                .await
                .map(Some)
        };
        positions.extend(self.site.on_keyspaces(&before.ring, prepare).await?);
        Ok(positions)
    }
}

fn timed_out() -> Error {
    Error::Unavailable("a keyspace did not respond in time".to_owned())
}

/// Returns whether the site is the standby of `partner`, according to both.
fn is_followed(Snapshot { ring, state }: &Snapshot, partner: &Description) -> bool {
    state.phase.follows()
        && partner.state.phase.is_source()
        && partner.state.is_paired_with(ring.cluster)
}

/// Returns the update that adopts the partner's addresses and definitions, if they have changed.
fn adoption(
    site: &LocalSite,
    before: &Snapshot,
    partner: &Description,
) -> Option<(State, Vec<KeyspaceChange>)> {
    let Snapshot { ring, state } = before;
    let (mut next, mut changes) = (state.clone(), Vec::new());
    next.partner
        .as_mut()?
        .members
        .clone_from(&partner.site.members);
    if state.phase.follows() && before.pairing().map(|it| it.id) != partner.pairing_id() {
        changes = shared_writes::stop_writes(ring);
    }
    if !changes.is_empty() || state.has_diverged || partner.has_lost_source_of(state) {
        return (next.partner != state.partner || !changes.is_empty()).then_some((next, changes));
    }
    if is_followed(before, partner) {
        // The primary may have stored its first user since `follow`.
        if state.sources.is_empty() {
            users::await_copy(&mut next, partner);
        }
        let plan = site.plan(before, partner);
        (next.sources, changes) = (plan.sources, plan.changes);
        next.outdated.extend(plan.outdated);
    }
    let has_changed =
        next.partner != state.partner || next.sources != state.sources || !changes.is_empty();
    next.partner_ring = partner.ring;
    has_changed.then_some((next, changes))
}
