//! Runs the replication of quorum keyspaces, [`rkv_feed::sites`], over the link.

use std::sync::Arc;
use std::time::Duration;

use rkv_changes::mirror::{MirrorError, Progress};
use rkv_changes::{Error, Transport};
use rkv_feed::Pending;
use rkv_feed::sites::{self, SiteView};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::link::LinkCache;
use super::pairing::FORKED;
use super::phase::Partner;
use super::protocol::State;
use super::site::LocalSite;
use super::{divergence, followers};

/// Interval at which the stored partner is read, and minimum pause between verdicts.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct OtherSite {
    site: LocalSite,
    links: Arc<LinkCache>,
    /// The stored partner at the last description.
    partner: parking_lot::Mutex<Partner>,
    has_forked: Notify,
}

impl OtherSite {
    pub(super) fn new(
        site: &LocalSite,
        links: &Arc<LinkCache>,
        partner: Partner,
    ) -> Arc<OtherSite> {
        Arc::new(OtherSite {
            site: site.clone(),
            links: links.clone(),
            partner: partner.into(),
            has_forked: Notify::new(),
        })
    }
}

/// Runs until the future is dropped.
pub(super) async fn run(site: &LocalSite, links: &Arc<LinkCache>) {
    let (feed, partner) = loop {
        if let (Ok(feed), Ok(partner)) = (site.strong.feed(), stored_partner(site)) {
            break (feed, partner);
        }
        sleep(CHECK_INTERVAL).await;
    };
    let other = OtherSite::new(site, links, partner);
    let verdicts = async {
        loop {
            other.has_forked.notified().await;
            // The follower reports the fork again in its next round.
            let _ = store_divergence(site, links).await;
            sleep(CHECK_INTERVAL).await;
        }
    };
    tokio::join!(sites::run(feed, other.clone()), verdicts);
}

fn stored_partner(site: &LocalSite) -> Result<Partner, Error> {
    let missing = || Error::Failed("the cluster has no primary or standby".to_owned());
    site.snapshot()?.state.partner.ok_or_else(missing)
}

async fn store_divergence(site: &LocalSite, links: &LinkCache) -> Result<(), Error> {
    let before = site.snapshot()?;
    let state = &before.state;
    if state.phase.follows()
        && !state.has_diverged
        && divergence::examine(site, links, &before).await?
    {
        let next = State {
            has_diverged: true,
            ..state.clone()
        };
        site.store(&before, &next, Vec::new()).await?;
    }
    Ok(())
}

impl sites::Partner for OtherSite {
    fn describe(&self) -> Pending<'_, SiteView> {
        Box::pin(async {
            let link = self.links.to(&stored_partner(&self.site)?);
            self.partner.lock().clone_from(&link.partner);
            let mut view = link.describe().await?.quorum.unwrap_or_default();
            let state = self.site.snapshot()?.state;
            // The coordinator decides whether a new number is a replacement or a loss.
            if !state.phase.claims_primary() {
                view.keyspaces
                    .retain(|name, it| state.sources.get(name) == Some(&it.0));
            }
            Ok(view)
        })
    }

    fn log(&self, name: &str, number: u32) -> Arc<dyn Transport> {
        let cluster = self.site.node_core.view().ring().cluster;
        self.links
            .to(&self.partner.lock())
            .keyspace(cluster, name, number)
    }

    fn is_source(&self) -> bool {
        let copies = |it: State| it.phase.follows() && !it.has_diverged && !it.awaits_users();
        self.site.snapshot().is_ok_and(|it| copies(it.state))
    }

    fn report(&self, keyspace: &str, result: Result<Progress, MirrorError>) {
        let error = match &result {
            Err(MirrorError::Diverged) => {
                self.has_forked.notify_one();
                Some(FORKED.to_owned())
            }
            result => result.as_ref().err().map(ToString::to_string),
        };
        followers::report(&self.site, keyspace, result.ok(), error);
    }
}
