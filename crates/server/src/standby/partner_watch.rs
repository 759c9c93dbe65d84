//! Tells every node what only the other site knows: its time, and the true state of its copies.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rkv_changes::Error;
use tokio::time::sleep;

use super::comparisons::Differing;
use super::link::{Link, LinkCache};
use super::progress;
use super::protocol::{Description, State, consumer_name};
use super::site::{LocalSite, Snapshot};
use super::status::{MAX_LAG_MS, MirrorStatus};
use crate::maintenance::change_monitor::{
    COMPARISON, FAILED_COMPARISON, logged_keyspaces, monitored_keyspaces,
};

/// Less than the time that a restarted node waits before it purges expired values.
const INTERVAL: Duration = Duration::from_secs(3);

/// Runs until the future is dropped. While the partner does not reply, its last state counts.
pub(super) async fn run(site: &LocalSite, links: &LinkCache) {
    loop {
        // The status and the followers report a failure to reach the partner.
        let _ = poll(site, links).await;
        sleep(INTERVAL).await;
    }
}

async fn poll(site: &LocalSite, links: &LinkCache) -> Result<(), Error> {
    let (snapshot, node_core) = (site.snapshot()?, &site.node_core);
    let state = &snapshot.state;
    if state.partner.is_none() || state.phase.is_standby() {
        report_differences(site, &snapshot, state);
    }
    let Some(partner) = &state.partner else {
        node_core.role_gate().set_clocks_differ(false);
        return Ok(());
    };
    let (link, requested_ms) = (links.to(partner), node_core.wall_ms());
    let requested_at = Instant::now();
    let other = link.describe().await?;
    let clocks = other
        .paired()
        .map(|it| it.check_clock(node_core, requested_ms));
    (node_core.role_gate()).set_clocks_differ(matches!(clocks, Some(Err(_))));
    if !state.phase.is_standby() {
        report_differences(site, &snapshot, &other.state);
    }
    if state.phase.is_source() && other.state.phase.follows() && !other.is_of_older_release() {
        report_lags(site, &snapshot, &link, &other, requested_at).await;
    } else {
        let (health, consumer) = (
            site.strong.consumer_health(),
            consumer_name(partner.cluster),
        );
        for (name, _) in logged_keyspaces(&snapshot.ring) {
            health.update(&consumer, name, |state| state.current_at_ms = None);
        }
    }
    Ok(())
}

fn report_differences(site: &LocalSite, local: &Snapshot, standby: &State) {
    let health = site.strong.consumer_health();
    for (name, _) in logged_keyspaces(&local.ring) {
        let differing = standby.comparisons.differing.get(name);
        let problem = differing.and_then(Differing::problem);
        health.update(COMPARISON, name, |state| state.error = problem);
        let failure = standby.comparisons.failure(name, site.node_core.wall_ms());
        health.update(FAILED_COMPARISON, name, |state| state.error = failure);
    }
}

/// Corrects the lags that the primary's logs show. A standby also acknowledges records during a
/// copy, when it lacks earlier ones.
async fn report_lags(
    site: &LocalSite,
    local: &Snapshot,
    link: &Arc<Link>,
    standby: &Description,
    described_at: Instant,
) {
    let monitored = monitored_keyspaces(&local.ring, &site.node_core, &site.strong);
    let mut primary = site.describe(local);
    (primary.keyspaces).retain(|name, _| monitored.contains_key(name.as_str()));
    if let Some(quorum) = &mut primary.quorum {
        (quorum.keyspaces).retain(|name, _| monitored.contains_key(name.as_str()));
    }
    let here = |name: &str, _| site.keyspace(name);
    let there = |name: &str, number| link.keyspace(local.ring.cluster, name, number);
    let mirrors =
        progress::of_mirrors((standby, &there), (Some(&primary), &here), described_at).await;
    let (now_ms, wall_ms) = (site.node_core.now_ms(), site.node_core.wall_ms());
    let (health, consumer) = (
        site.strong.consumer_health(),
        consumer_name(standby.site.cluster),
    );
    for mirror in mirrors {
        health.update(&consumer, &mirror.name, |state| {
            state.current_at_ms = behind_since_ms(&mirror, state.current_at_ms, now_ms, wall_ms);
        });
    }
}

/// Returns the monotonic time since which a copy lacks writes; `None` if it is in sync.
fn behind_since_ms(
    mirror: &MirrorStatus,
    previous_ms: Option<u64>,
    now_ms: u64,
    wall_ms: u64,
) -> Option<u64> {
    match (mirror.lag_ms, mirror.applied_ms) {
        _ if mirror.error.is_some() => previous_ms,
        (Some(..=MAX_LAG_MS), _) => None,
        (Some(lag_ms), _) => Some(now_ms.saturating_sub(lag_ms)),
        (None, Some(applied_ms @ 1..)) => {
            Some(now_ms.saturating_sub(wall_ms.saturating_sub(applied_ms)))
        }
        (None, _) => previous_ms.or(Some(now_ms)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn standby_that_takes_a_copy_is_behind_since_its_last_complete_state() {
        for (lag_ms, applied_ms, expected) in [
            (Some(300), Some(999_700), None),
            (Some(20_000), Some(980_000), Some(80_000)),
            (None, Some(946_000), Some(46_000)),
            (None, None, Some(5)),
        ] {
            let mirror = MirrorStatus {
                lag_ms,
                applied_ms,
                ..MirrorStatus::default()
            };
            assert_eq!(
                behind_since_ms(&mirror, Some(5), 100_000, 1_000_000),
                expected
            );
        }
    }
}
