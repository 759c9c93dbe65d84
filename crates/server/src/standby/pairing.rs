//! The part of the commands and of a switchover that concerns quorum keyspaces.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{FutureExt, select_ok};
use rkv_changes::mirror::MirrorError;
use rkv_changes::{Error, Position};
use rkv_feed::sites::{self, Comparison, SiteView};
use rkv_kv::NodeCore;
use rkv_ring::quorum_log::Pairing;
use rkv_ring::ring::WITH_QUORUM_LOG;
use rkv_ring::{ClusterId, Ring};
use tokio::time::sleep;

use super::definitions;
use super::link::Link;
use super::phase::ByKeyspace;
use super::protocol::{Description, consumer_name, state_of};
use super::site::{LocalSite, wall_ms};
use crate::env::NodeEnv;
use crate::membership::await_ring_adoption;

/// The error of a quorum keyspace whose histories disagree.
pub(crate) const FORKED: &str = "one of the clusters was recovered by force or restarted on older \
    data, so they exchange no writes to this keyspace. Repeat `rkv standby follow ADDRESS` on the \
    standby, which merges them or says why it cannot";
/// How long `follow` waits for the logs of both sites to have leaders.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long it waits for a follower to find that no tombstone which a merge needs was reaped.
const RETREAT_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Returns whether all members are known to replicate quorum keyspaces.
pub(super) fn is_supported(node_core: &NodeCore, env: Option<&NodeEnv>) -> bool {
    all_read(node_core, env, WITH_QUORUM_LOG)
}

/// Returns whether all members are known to support the ring version `version`.
pub(super) fn all_read(node_core: &NodeCore, env: Option<&NodeEnv>, version: u16) -> bool {
    let (me, ring) = (node_core.me(), node_core.view().ring().clone());
    let mut others = ring.members.keys().filter(|it| *it != me);
    ring.version() >= version || others.all(|node| env.is_some_and(|it| it.reads(node, version)))
}

/// Returns a pairing without links.
pub(super) fn new(id: u64, partner: ClusterId) -> Pairing {
    Pairing {
        id,
        consumer: consumer_name(partner),
        ..Pairing::default()
    }
}

/// Compares the keyspaces that both sites have linked to each other.
pub(super) async fn compare(
    site: &LocalSite,
    ring: &Ring,
    link: &Arc<Link>,
    other: &Description,
) -> Result<ByKeyspace<Comparison>, Error> {
    let local = &SiteView::of_ring(ring, 0);
    let other = &other.quorum.clone().unwrap_or_default();
    let compare = |name: String, log| async move {
        let Some(number) = other.number(&name) else {
            return Ok(None);
        };
        let source = link.keyspace(ring.cluster, &name, number);
        Ok(Comparison::read(&name, (local, log), (other, source)).await?)
    };
    site.on_each(definitions::paired(ring), compare).await
}

/// What a repeated `follow` does to the quorum keyspaces of a standby.
#[derive(Default)]
pub(super) struct Repair {
    /// The keyspaces that a new copy replaces.
    unlinked: Vec<u32>,
    /// The request to merge new bases, or 0.
    merge_request: u64,
    /// The names of the keyspaces that it merges.
    pub(super) merging: Vec<String>,
    /// Why they are not merged.
    pub(super) merge_obstacle: Option<String>,
}

impl Repair {
    /// Plans new copies of the keyspaces that cannot continue if `discards_data`, or else a merge.
    pub(super) async fn plan(
        site: &LocalSite,
        link: &Arc<Link>,
        discards_data: bool,
    ) -> Result<Repair, Error> {
        let started = Instant::now();
        let (ring, primary, compared) = loop {
            let (ring, primary) = (site.snapshot()?.ring, link.describe().await?);
            match compare(site, &ring, link, &primary).await {
                Err(_) if started.elapsed() < COMPARE_TIMEOUT => sleep(RETRY_INTERVAL).await,
                Ok(compared)
                    if !discards_data
                        && compared.values().any(|it| !it.1.can_merge)
                        && started.elapsed() < RETREAT_TIMEOUT =>
                {
                    sleep(RETRY_INTERVAL).await
                }
                result => break (ring, primary.quorum.unwrap_or_default(), result?),
            }
        };
        let mut repair = Repair::default();
        if discards_data {
            let comparisons = state_of(&ring)?.comparisons;
            for (number, name) in definitions::paired(&ring) {
                let is_stuck = compared.get(&name).is_none_or(|it| it.1.has_diverged())
                    || comparisons.awaits_operator(&name);
                if is_stuck && ring.change_log.quorum.link(number).is_some() {
                    repair.unlinked.push(number);
                }
            }
            return Ok(repair);
        }
        repair.merge_obstacle = compared
            .iter()
            .find_map(|(name, it)| merge_obstacle(name, &it.1, &primary));
        if repair.merge_obstacle.is_none() {
            let sides = compared.values().flat_map(|it| [&it.1.local, &it.1.other]);
            let requests = sides.map(|it| it.checkpoint.merge_request + 1);
            repair.merge_request = requests.fold(wall_ms(), u64::max);
            repair.merging = compared.keys().cloned().collect();
        }
        Ok(repair)
    }

    pub(super) fn apply(&self, mut pairing: Pairing) -> Pairing {
        pairing.links.retain(|it, _| !self.unlinked.contains(it));
        pairing.merge_request = pairing.merge_request.max(self.merge_request);
        pairing
    }
}

/// Returns the reason against a merge. One never silently undoes a rollback of the only writer.
fn merge_obstacle(name: &str, sites: &Comparison, primary: &SiteView) -> Option<String> {
    let is_shared = primary.property(name, "sites").is_some();
    let cause = if !sites.can_merge {
        "a cluster has returned to data so old that deleted keys would reappear, or a member that \
         could rule this out is down or has an older version"
            .to_owned()
    } else if sites.local.is_forked && !sites.local.is_source_recovered() && !is_shared {
        format!(
            "that would undo the primary's return to older data. To permit it, run \
             `rkv keyspace set {name} sites=both` there"
        )
    } else {
        return None;
    };
    Some(format!(
        "no quorum keyspace is merged, because in keyspace {name} {cause}. To replace the standby's \
         copies instead, save them with `rkv backup` and add --discard-data"
    ))
}

/// Returns why [`fence`] cannot succeed with the members that are up.
pub(super) fn fence_obstacle(site: &LocalSite) -> Option<String> {
    let view = site.node_core.view();
    let down = view.peers().filter(|node| !view.is_up(node));
    let down = Vec::from_iter(down.map(ToString::to_string));
    if down.is_empty() {
        return None;
    }
    let keyspaces = definitions::paired(view.ring());
    keyspaces.into_iter().find_map(|(number, name)| {
        // This fails only if the keyspace was just dropped.
        let spare = sites::spare_members(&site.node_core, number).ok()?;
        too_many_down(&name, spare, &down)
    })
}

fn too_many_down(keyspace: &str, spare: usize, down: &[String]) -> Option<String> {
    (down.len() > spare).then(|| {
        format!(
            "the w of keyspace {keyspace} allows acknowledged writes to be only on members of the \
             primary that are down: {}. Start them, or remove them from the cluster if they are \
             lost, then retry",
            down.join(", ")
        )
    })
}

/// Returns the positions that include all writes which a read-only primary has acknowledged.
pub(super) async fn fence(site: &LocalSite, ring: &Ring) -> Result<ByKeyspace<Position>, Error> {
    let fence = |name: String, _| async move {
        let (feed, number) = (site.strong.feed()?, number_of(ring, &name)?);
        let without_all_members = async {
            await_ring_adoption(&site.node_core).await;
            sites::fence_by_time(&*feed, number).await
        };
        let fences = [
            sites::fence(&*feed, number).boxed(),
            without_all_members.boxed(),
        ];
        let position = select_ok(fences).await?.0;
        Ok(Some(position))
    };
    site.on_each(definitions::paired(ring), fence).await
}

/// Returns the local numbers of the fenced keyspaces. Fails until all have reached their fences.
pub(super) async fn drain(
    site: &LocalSite,
    ring: &Ring,
    link: &Arc<Link>,
    primary: &Description,
) -> Result<ByKeyspace<Position>, Error> {
    let fences = &primary.state.quorum_fences;
    let reach = |name: String, _| async move {
        let (feed, number) = (site.strong.feed()?, number_of(ring, &name)?);
        match fences.get(&name) {
            Some(&(_, at)) if sites::has_reached(&*feed, number, at).await? => Ok(Some(at)),
            _ => Err(MirrorError::Incomplete),
        }
    };
    let reached = site.on_each(definitions::paired(ring), reach).await?;
    let compared = compare(site, ring, link, primary).await?;
    for (name, (number, _)) in fences {
        let is_mirror =
            |it: &Comparison| it.local.checkpoint.number == *number && !it.has_diverged();
        if !compared.get(name).is_some_and(|it| is_mirror(&it.1)) {
            return Err(Error::Failed(format!("keyspace {name} is not mirrored")));
        }
    }
    Ok(reached)
}

fn number_of(ring: &Ring, name: &str) -> Result<u32, Error> {
    Ok(ring.keyspaces.named(name).ok_or(Error::Disabled)?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fence_needs_all_but_the_spare_members() {
        let down = ["node3".to_owned()];
        assert_eq!(too_many_down("cache", 1, &down), None);
        let text = too_many_down("cache", 0, &down).unwrap();
        assert!(text.contains("cache") && text.contains("node3"), "{text}");
    }
}
