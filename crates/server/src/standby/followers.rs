//! Runs the mirror of each Raft keyspace on the node that leads its first shard.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rkv_changes::mirror::{Follower, MirrorError, Progress, Round, StagingFollower, Target};
use rkv_changes::{Error, Transport};
use rkv_ring::KeyspaceChange;
use rkv_ring::keyspace::USERS_NAME;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;

use super::link::{LinkCache, RemoteKeyspace};
use super::phase::Partner;
use super::progress::NO_ROOM;
use super::protocol::{State, consumer_name};
use super::site::{LocalSite, Snapshot};
use super::{definitions, divergence};
use crate::maintenance::change_monitor::FAILED_COPIES;

/// Interval at which the running mirrors are compared with the ring and the leaders.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The pause after a failed round.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How long a round waits for a change.
const WAIT_MS: u64 = 300;
/// The name under which the monitor of the change logs expects the mirrors' progress.
const HEALTH_NAME: &str = "standby";
/// The number of failed copies of a keyspace that raises the alarm.
const ALARMING_FAILURES: u32 = 2;

/// The parameters of a mirror, which is restarted if they change.
#[derive(Clone, PartialEq, Eq)]
struct Assignment {
    primary: Partner,
    source_number: u32,
    epoch: u64,
    /// Whether all members can resume from a position that shows a fork.
    has_branches: bool,
    local_number: u32,
    is_outdated: bool,
    needs_copy: bool,
    lacks_room: bool,
}

impl Assignment {
    /// Returns `None` unless the site follows the keyspace.
    fn of(Snapshot { ring, state }: &Snapshot, name: &str) -> Option<Assignment> {
        let (local_number, _) =
            definitions::covered(&ring.keyspaces).find(|it| it.1.name == name)?;
        Some(Assignment {
            primary: state.partner.clone().filter(|_| state.phase.follows())?,
            source_number: *state.sources.get(name)?,
            epoch: state.epoch,
            has_branches: ring.change_log.has_branches,
            local_number,
            is_outdated: state.outdated.contains(&local_number),
            needs_copy: state.needs_copy.contains(&local_number),
            lacks_room: state.lacks_room.contains(&local_number),
        })
    }
}

/// Starts and stops mirrors until the future is dropped.
pub(super) async fn run(site: &LocalSite, links: &LinkCache) {
    let mut tasks = JoinSet::new();
    let mut running: BTreeMap<String, (Assignment, AbortHandle)> = BTreeMap::new();
    loop {
        // The coordinator logs a state that cannot be decoded.
        let assigned = site
            .snapshot()
            .map(|it| assignments(site, &it))
            .unwrap_or_default();
        running.retain(|name, (assignment, task)| {
            let is_kept = assigned.get(name) == Some(assignment) && !task.is_finished();
            if !is_kept {
                task.abort();
                for reporter in [HEALTH_NAME, FAILED_COPIES] {
                    let health = site.strong.consumer_health();
                    health.update(reporter, name, |it| *it = Default::default());
                }
            }
            is_kept
        });
        for (name, assignment) in assigned {
            running.entry(name.clone()).or_insert_with(|| {
                let source = RemoteKeyspace {
                    link: links.to(&assignment.primary),
                    standby: site.node_core.view().ring().cluster,
                    name,
                    number: assignment.source_number,
                };
                let task = tasks.spawn(follow(site.clone(), Arc::new(source), assignment.clone()));
                (assignment, task)
            });
        }
        while tasks.try_join_next().is_some() {}
        sleep(CHECK_INTERVAL).await;
    }
}

fn assignments(site: &LocalSite, snapshot: &Snapshot) -> BTreeMap<String, Assignment> {
    let Snapshot { ring, state } = snapshot;
    if !state.phase.follows() {
        return BTreeMap::new();
    }
    let me = site.node_core.me();
    let mut roles = site.strong.local_roles(&site.node_core);
    roles.retain(|it| it.slots.0 == 0 && it.leader.as_ref() == Some(me));
    let is_local = |name: &str| match ring.keyspaces.named(name) {
        // The first request bootstraps the keyspace's groups.
        Some((_, keyspace)) if keyspace.group.is_none() => site.is_coordinator(),
        _ => roles.iter().any(|it| it.keyspace == name),
    };
    let is_due = |name: &str| name == USERS_NAME || !state.awaits_users();
    let local = (state.sources.keys()).filter(|name| is_due(name) && is_local(name));
    local
        .filter_map(|name| Some((name.clone(), Assignment::of(snapshot, name)?)))
        .collect()
}

async fn follow(site: LocalSite, source: Arc<RemoteKeyspace>, assignment: Assignment) {
    let (name, consumer) = (source.name.as_str(), consumer_name(source.standby));
    let remote: Arc<dyn Transport> = source.clone();
    let Assignment {
        epoch,
        has_branches,
        ..
    } = assignment;
    let new_follower = move || match Follower::new(epoch, &consumer, true) {
        follower if has_branches => follower,
        follower => follower.with_root_timeline(),
    };
    let target = (assignment.local_number, site.keyspace(name));
    let mut mirror = RunningMirror {
        follower: StagingFollower::new(target, assignment.is_outdated, new_follower),
        site: &site,
        name,
        assignment,
        staged: None,
    };
    if mirror.assignment.needs_copy {
        mirror.follower.request_copy();
    }
    let (mut was_copying, mut is_verified) = (false, false);
    loop {
        let result = mirror.advance(&remote).await;
        // A staged copy does not verify the old one, and each error may be a restart of the primary.
        is_verified = match &result {
            Ok(Round::Staged(_)) => is_verified || mirror.store_divergence(&remote).await.is_ok(),
            Err(error) if *error == MirrorError::Diverged || mirror.assignment.lacks_room => {
                // The round's error is reported, and the next round tries again.
                let _ = mirror.store_divergence(&remote).await;
                false
            }
            _ => false,
        };
        let (progress, effect) = match result {
            Ok(Round::Followed(progress)) => (Some(progress), "reads fail"),
            Ok(Round::Staged(progress)) => (Some(progress), "the old copy is kept"),
            _ => (None, ""),
        };
        if let Some(progress) = progress {
            let is_copying = progress.copied_percent.is_some();
            if is_copying && !was_copying {
                tracing::warn!(
                    keyspace = name,
                    "copying from the primary; {effect} until the copy is complete"
                );
            }
            was_copying = is_copying;
            report_failed_copies(&site, name, mirror.follower.failed_copies());
        }
        let error = result.as_ref().err().map(ToString::to_string);
        report(&site, name, progress, error);
        match result {
            // The next assignment is for the new keyspace, or awaits the operator.
            Ok(Round::Swap | Round::NoRoom) => return,
            Ok(_) => {}
            Err(_) => sleep(RETRY_INTERVAL).await,
        }
    }
}

fn report_failed_copies(site: &LocalSite, name: &str, count: u32) {
    let problem = (count >= ALARMING_FAILURES)
        .then(|| format!("the copy from the primary has started again {count} times"));
    let health = site.strong.consumer_health();
    health.update(FAILED_COPIES, name, |state| state.error = problem);
}

/// Passes the result of a round to the monitor.
pub(super) fn report(
    site: &LocalSite,
    name: &str,
    progress: Option<Progress>,
    error: Option<String>,
) {
    site.strong
        .consumer_health()
        .update(HEALTH_NAME, name, |health| {
            health.error = error;
            let Some(progress) = progress else { return };
            health.activity = progress.is_loading.then(|| match progress.copied_percent {
                Some(percent) => format!("copying, {percent} %"),
                None => "copying the latest changes".to_owned(),
            });
            if !progress.is_loading {
                health.current_at_ms =
                    Some(site.node_core.now_ms().saturating_sub(progress.lag_ms));
            }
        });
}

/// Connects the follower of one keyspace to the ring.
struct RunningMirror<'a> {
    site: &'a LocalSite,
    name: &'a str,
    assignment: Assignment,
    follower: StagingFollower,
    /// Kept between rounds, because each transport has its own clock.
    staged: Option<Target>,
}

impl RunningMirror<'_> {
    /// Stores the divergence of the mirror in the ring, if it has diverged and is to be kept.
    async fn store_divergence(&self, source: &Arc<dyn Transport>) -> Result<(), MirrorError> {
        let (site, name, assignment) = (self.site, self.name, &self.assignment);
        let before = site.snapshot()?;
        if !before.state.has_diverged
            && !assignment.is_outdated
            && Assignment::of(&before, name).as_ref() == Some(assignment)
            && divergence::has_diverged(&site.keyspace(name), source.clone()).await?
        {
            let next = State {
                has_diverged: true,
                ..before.state.clone()
            };
            site.store(&before, &next, Vec::new()).await?;
        }
        Ok(())
    }

    /// Runs a round, and makes the ring change that it requests.
    async fn advance(&mut self, source: &Arc<dyn Transport>) -> Result<Round, MirrorError> {
        if self.assignment.lacks_room {
            return Err(Error::Failed(NO_ROOM.to_owned()).into());
        }
        let (site, name, view) = (self.site, self.name, self.site.node_core.view());
        let staged = view.ring().keyspaces.staged_for(name);
        let number = staged.map(|it| it.0);
        if number != self.staged.as_ref().map(|it| it.0) {
            self.staged = staged.map(|(number, it)| (number, site.keyspace(&it.name)));
        }
        let round = self
            .follower
            .advance(source, self.staged.as_ref(), WAIT_MS)
            .await?;
        let change = match (round, staged.map(|(_, it)| it.name.clone())) {
            (Round::Stage, _) => definitions::staging(name),
            (Round::Swap, Some(staged)) => KeyspaceChange::Swap { staged },
            (Round::Unstage | Round::NoRoom, Some(name)) => KeyspaceChange::Drop { name },
            _ => return Ok(round),
        };
        // The change fails after a promotion, or if another node has made it.
        let assignment = &self.assignment;
        let update = |now: &Snapshot| {
            let is_current = Assignment::of(now, name).as_ref() == Some(assignment)
                && now.ring.keyspaces.staged_for(name).map(|it| it.0) == number;
            let mut next = now.state.clone();
            next.lacks_room
                .extend((round == Round::NoRoom).then_some(assignment.local_number));
            is_current.then(|| (next, vec![change.clone()], now.pairing()))
        };
        let failed = |error| {
            Error::Failed(format!(
                "failed to take a new copy; keeping the old one: {error}"
            ))
        };
        site.update(update).await.map_err(failed)?;
        match round {
            Round::Swap => tracing::info!(keyspace = name, "the new copy has replaced the old one"),
            Round::NoRoom => tracing::warn!(keyspace = name, "{NO_ROOM}"),
            _ => {}
        }
        Ok(round)
    }
}
