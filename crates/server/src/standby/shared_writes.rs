//! Ends the standby's writes to keyspaces with `sites=both`, without losing any.
//!
//! To *drain* a keyspace, the primary sets `sites=primary`, waits until the standby has adopted that,
//! and applies the rest of the standby's log.
//!
//! **Invariant:** without consent, a primary drops a keyspace or its standby only after it has drained
//! the keyspaces that the standby could write to. A standby stops those writes by itself once it
//! sees that the pairing has ended.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::try_join_all;
use rkv_changes::Error;
use rkv_feed::sites::{self, Comparison, SiteView};
use rkv_ring::keyspace::Settings;
use rkv_ring::{KeyspaceChange, Ring};
use tokio::time::{sleep, timeout};

use super::definitions;
use super::link::LinkCache;
use super::pairing::FORKED;
use super::protocol::Description;
use super::site::{LocalSite, Snapshot};

/// The property that lets both sites write.
pub(super) const SITES: &str = "sites";
/// Timeout of a drain. It is less than that of the requests that wait for one.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The interval at which the coordinator updates the stored list of undrained keyspaces.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the names of the keyspaces to which both sites may write.
pub(super) fn shared(ring: &Ring) -> BTreeSet<String> {
    let paired = definitions::paired(ring).into_iter();
    let shared = paired.filter(|(number, _)| ring.is_shared(*number));
    shared.map(|(_, name)| name).collect()
}

/// Returns the keyspaces in which the standby may have, or accept, writes that this primary lacks.
pub(super) fn undrained(Snapshot { ring, state }: &Snapshot) -> BTreeSet<String> {
    let paired = definitions::paired(ring).into_iter().map(|(_, name)| name);
    let mut names = shared(ring);
    names.extend(paired.filter(|name| state.undrained.contains(name)));
    names
}

/// Returns the changes that give the keyspaces this value of `sites`.
pub(super) fn set_sites(names: &BTreeSet<String>, value: &str) -> Vec<KeyspaceChange> {
    let set = |name: &String| KeyspaceChange::Set {
        name: name.clone(),
        settings: Settings::of(&[(SITES, value)]),
    };
    names.iter().map(set).collect()
}

/// Returns the changes with which a standby stops accepting writes.
pub(super) fn stop_writes(ring: &Ring) -> Vec<KeyspaceChange> {
    set_sites(&shared(ring), "primary")
}

/// Drains keyspaces of this primary. Returns those that had `sites=both`. After a failure, they have
/// it again.
pub(super) async fn drain(
    site: &LocalSite,
    links: &LinkCache,
    names: &BTreeSet<String>,
) -> Result<BTreeSet<String>, Error> {
    let before = site.snapshot()?;
    describe_standby(links, &before).await?;
    let stopped = names & &shared(&before.ring);
    let store = async |value: &str| {
        let change = |now: &Snapshot| {
            let mut next = now.state.clone();
            next.undrained.extend(names.iter().cloned());
            (next.stamp == before.state.stamp)
                .then(|| (next, set_sites(&stopped, value), now.pairing()))
        };
        site.update(change).await
    };
    store("primary").await?;
    let drains = names.iter().map(|name| await_drained(site, links, name));
    if let Err(error) = try_join_all(drains).await {
        store("both").await.map_err(|cause| {
            Error::Failed(format!("{error}; failed to restore sites=both: {cause}"))
        })?;
        return Err(error);
    }
    Ok(stopped)
}

/// Fails unless the standby replicates quorum keyspaces with this site.
async fn describe_standby(links: &LinkCache, local: &Snapshot) -> Result<Description, Error> {
    let ended = || Error::Failed("the replication of quorum keyspaces has ended".to_owned());
    let partner = local.state.partner.as_ref().ok_or_else(ended)?;
    let standby = links.to(partner).describe().await;
    let standby =
        standby.map_err(|error| Error::Failed(format!("failed to reach the standby: {error}")))?;
    match standby.pairing_id() == local.pairing().map(|pairing| pairing.id) {
        true => Ok(standby),
        false => Err(ended()),
    }
}

/// Waits until the standby rejects writes to a keyspace, and this site has all earlier ones.
async fn await_drained(site: &LocalSite, links: &LinkCache, name: &str) -> Result<(), Error> {
    let mut obstacle = "the standby does not reply".to_owned();
    let attempts = async {
        loop {
            match try_drain(site, links, name).await {
                Ok(None) => return Ok(()),
                Ok(Some(text)) => text.clone_into(&mut obstacle),
                Err(Error::Failed(text)) => return Err(Error::Failed(text)),
                Err(error) => obstacle = error.to_string(),
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    let result = timeout(DRAIN_TIMEOUT, attempts).await;
    result.unwrap_or_else(|_| Err(Error::Failed(format!("in keyspace {name}, {obstacle}"))))
}

/// Returns the condition that a drain still waits for, or `None` if the keyspace is drained.
async fn try_drain(
    site: &LocalSite,
    links: &LinkCache,
    name: &str,
) -> Result<Option<&'static str>, Error> {
    let snapshot = site.snapshot()?;
    let local = SiteView::of_ring(&snapshot.ring, 0);
    let description = describe_standby(links, &snapshot).await?;
    let standby = description.quorum.unwrap_or_default();
    let (Some(number), Some(standby_number), Some(partner)) = (
        local.number(name),
        standby.number(name),
        &snapshot.state.partner,
    ) else {
        // Writes can arrive only while both sites have the keyspace and are paired.
        return Ok(None);
    };
    if standby.property(name, SITES).is_some() {
        return Ok(Some("the standby has not adopted sites=primary"));
    }
    let feed = site.strong.feed()?;
    let log = feed.log(number)?;
    let link = links.to(partner);
    let source = link.keyspace(snapshot.ring.cluster, name, standby_number);
    let sites = Comparison::read(name, (&local, log.clone()), (&standby, source.clone())).await?;
    let has_arrived = match sites {
        None => false,
        Some(sites) if sites.has_diverged() => {
            return Err(Error::Failed(format!("in keyspace {name}, {FORKED}")));
        }
        // The standby's log becomes complete only while its members agree on the ring.
        Some(_) => {
            // Half of the drain's time, so that its error can name this obstacle.
            let timeout_ms = DRAIN_TIMEOUT.as_millis() as u64 / 2;
            sites::await_applied(&*feed, &source, &*log, timeout_ms).await?
        }
    };
    Ok((!has_arrived).then_some("the standby's last writes have not arrived"))
}

/// Maintains [`SiteState::undrained`](super::phase::SiteState::undrained) until the future is dropped.
pub(super) async fn run(site: &LocalSite, links: &LinkCache) {
    loop {
        // A command that needs the drain reports why it fails.
        let _ = update_undrained(site, links).await;
        sleep(CHECK_INTERVAL).await;
    }
}

async fn update_undrained(site: &LocalSite, links: &LinkCache) -> Result<(), Error> {
    let before = site.snapshot()?;
    let Snapshot { ring, state } = &before;
    if !state.phase.is_writable() || !site.is_coordinator() {
        return Ok(());
    }
    let mut next = state.clone();
    next.undrained = undrained(&before);
    if next == *state {
        for name in state.undrained.difference(&shared(ring)) {
            if await_drained(site, links, name).await.is_ok() {
                next.undrained.remove(name);
            }
        }
    }
    // An operator may have set the property again during the drain.
    if next == *state || site.snapshot()?.ring.keyspaces != ring.keyspaces {
        return Ok(());
    }
    site.store(&before, &next, Vec::new()).await
}
