//! Reports the losses of data that only one node knows of, so that the standby compares the sites.

use std::time::Duration;

use rkv_messages::alarm::AlarmKind;
use tokio::time::sleep;

use super::comparisons::{Differing, Fingerprint};
use super::definitions;
use super::phase::Phase;
use super::site::{LocalSite, Snapshot, wall_ms};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Changes the site's [`Fingerprint`] when this node has the alarm `data_loss` after its start, and
/// whenever that lists another loss. Runs until the future is dropped.
pub(super) async fn report_data_loss(site: &LocalSite) {
    let record = |now: &Snapshot| {
        let mut next = now.state.clone();
        next.last_loss_ms = wall_ms().max(next.last_loss_ms + 1);
        let is_compared = next.partner.is_some() && Fingerprint::of(now).is_some();
        (is_compared && next.phase.is_steady()).then(|| (next, Vec::new(), now.pairing()))
    };
    let mut reported = None;
    loop {
        let mut alarms = site.node_core.host().alarms().active().into_iter();
        let loss = alarms.find(|alarm| alarm.cause == AlarmKind::DataLoss);
        let loss = loss.map(|alarm| alarm.what);
        if loss.is_none() || loss != reported && site.update(record).await.is_ok() {
            reported = loss;
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Puts a standby's quorum keyspaces in doubt once this node may have brought deleted keys back. That
/// changes no fingerprint. It happens at most once per boot, after which the future completes.
pub(super) async fn report_revived_keys(site: &LocalSite) {
    let doubt = |now: &Snapshot| {
        let mut next = now.state.clone();
        for (_, name) in definitions::paired(&now.ring) {
            next.comparisons
                .differing
                .insert(name, Differing::Repairing);
        }
        // A pass may have read these keyspaces already, and starts again.
        next.comparisons.restarts += 1;
        (next.phase == Phase::Following && Fingerprint::of(now).is_some())
            .then(|| (next, Vec::new(), now.pairing()))
    };
    while !site.node_core.host().may_have_revived_keys() || site.update(doubt).await.is_err() {
        sleep(CHECK_INTERVAL).await;
    }
}
