//! Plays the operator and the server's standby service: pairs the sites, exchanges their roles, and
//! ends a fork.

use std::sync::Arc;

use futures::FutureExt;
use rkv_changes::Error;
use rkv_feed::Cluster;
use rkv_feed::sites::{Comparison, SiteView, fence, has_reached};
use rkv_ring::change_log::{StandbyChange, StandbyRecord};
use rkv_ring::keyspace::Settings;
use rkv_ring::quorum_log::{Pairing, QuorumChange};
use rkv_ring::{KeyspaceChange, Ring};

use super::consumers::BACKUP;
use super::plan::{DEFAULT, Scenario};
use super::process::Route;
use super::runtime::unavailable;
use super::{SITES, Sites};

const RETRY_MS: u64 = 250;

/// Returns a change of keyspaces that also applies to a standby.
pub(super) fn redefine(ring: &Ring, keyspaces: Vec<KeyspaceChange>) -> QuorumChange {
    let pairing = &ring.change_log.quorum.pairing;
    QuorumChange::Pair {
        expected: pairing.clone(),
        next: pairing.clone(),
        standby: None,
        keyspaces,
    }
}

impl Sites {
    /// Repeats an attempt until it succeeds. If the run times out, the last error is its violation.
    pub(super) async fn retry<T>(&self, mut attempt: impl AsyncFnMut() -> Result<T, String>) -> T {
        loop {
            match attempt().await {
                Ok(result) => return result,
                Err(why) => self.waits_for(why),
            }
            self.runtime.sleep(RETRY_MS).await;
        }
    }

    pub(super) async fn until(&self, what: &str, holds: impl Fn() -> bool) {
        self.retry(async || {
            holds()
                .then_some(())
                .ok_or_else(|| format!("10 converges: no {what}"))
        })
        .await;
    }

    /// Repeats a call on random nodes of a site until it succeeds.
    pub(super) async fn insist<T, F>(
        &self,
        site: usize,
        work: impl FnOnce(Arc<dyn Cluster>) -> F + Clone + Send + 'static,
    ) -> T
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let describe = |error| format!("10 converges: site {site}: {error}");
        self.retry(async || {
            self.runtime
                .call(site, work.clone())
                .await
                .map_err(describe)
        })
        .await
    }

    /// Requests the change that a site's ring needs, until it needs none.
    pub(super) async fn change_ring(
        &self,
        site: usize,
        needed: impl Fn(&Ring) -> Option<QuorumChange>,
    ) {
        while let Some(change) = needed(&self.ring(site)) {
            let result = self
                .runtime
                .call(site, |it| async move { it.change_ring(change).await });
            if let Err(error) = result.await {
                self.waits_for(format!("10 converges: the ring of site {site}: {error}"));
                self.runtime.sleep(RETRY_MS).await;
            }
        }
    }

    async fn set_role(&self, site: usize, read_only: bool, edit: impl Fn(&mut Pairing)) {
        let needed = |ring: &Ring| {
            let (expected, version) = (
                ring.change_log.quorum.pairing.clone(),
                ring.change_log.standby.version + 1,
            );
            let mut next = expected.clone();
            edit(next.get_or_insert_with(|| Pairing {
                id: 1,
                consumer: "partner".to_owned(),
                ..Pairing::default()
            }));
            let record = StandbyRecord {
                version,
                read_only,
                state: Vec::new(),
            };
            let standby = Some(Box::new(StandbyChange {
                record,
                ..StandbyChange::default()
            }));
            let is_needed = next != expected || ring.is_read_only() != read_only;
            is_needed.then_some(QuorumChange::Pair {
                expected,
                next,
                standby,
                keyspaces: Vec::new(),
            })
        };
        self.change_ring(site, needed).await;
    }

    /// Waits for the nodes to join, and defines the keyspaces.
    pub(super) async fn set_up(&self, site: usize) {
        self.log(|| format!("{:?}", self.plan));
        self.until("cluster", || self.is_stable(site)).await;
        let define = |name: &&str| {
            let (name, mut settings) = (name.to_string(), vec![("change_retention_s", "5")]);
            settings.push(("quorum", self.plan.quorum().as_str()));
            settings.extend(self.plan.is_shared.then_some(("sites", "both")));
            settings.push(if name == DEFAULT {
                ("counters", "true")
            } else {
                ("rule", "siblings")
            });
            match (name == DEFAULT, Settings::of(&settings)) {
                (true, settings) => KeyspaceChange::Set { name, settings },
                (false, settings) => KeyspaceChange::Create { name, settings },
            }
        };
        let needed = |ring: &Ring| match &ring.change_log.quorum {
            log if !log.enabled => Some(redefine(
                ring,
                self.plan.keyspaces.iter().map(define).collect(),
            )),
            log => (site == self.plan.consumed && log.consumers.is_empty())
                .then(|| QuorumChange::AddConsumer(BACKUP.to_owned())),
        };
        self.change_ring(site, needed).await;
    }

    /// Asks a site for another n, without waiting for the result. Both values keep w at 2.
    pub(super) fn request_other_n(&self, site: usize) {
        self.count("asked to change n");
        let settings = Settings::of(&[("n", self.runtime.pick(&["2", "3"]))]);
        let name = DEFAULT.to_owned();
        let change = redefine(
            &self.ring(site),
            vec![KeyspaceChange::Set { name, settings }],
        );
        let call = self
            .runtime
            .call(site, |it| async move { it.change_ring(change).await });
        call.now_or_never();
    }

    /// Returns whether the rings link all keyspaces to each other.
    pub(super) fn is_linked(&self) -> bool {
        let [a, b] = SITES.map(|site| SiteView::of_ring(&self.ring(site), 0));
        (self.plan.keyspaces.iter())
            .all(|name| a.link_to(&b, name).and(b.link_to(&a, name)).is_some())
    }

    pub(super) async fn pair(&self) {
        self.write_earlier_data().await;
        self.set_role(0, false, |_| ()).await;
        self.set_role(1, true, |_| ()).await;
    }

    /// Exchanges the roles until the faults end, in the runs that have switchovers.
    pub(super) async fn operate(&self) {
        let pause_ms = match self.plan.scenario {
            Scenario::Switchovers => 500..4_000,
            Scenario::SiteRollback | Scenario::SiteClone | Scenario::ForcedRecovery => return,
            Scenario::LostKeys | Scenario::ReturnedKey => return,
            _ => 5_000..150_000,
        };
        while self.pause_unless_over(pause_ms.clone()).await {
            if self.is_linked() {
                self.switch_over().await;
            }
        }
    }

    async fn switch_over(&self) {
        let old = self.link.state.lock().primary;
        self.set_role(old, true, |_| ()).await;
        let (new, epoch) = (1 - old, self.ring(old).epoch);
        for name in self.plan.keyspaces {
            let (source, target) = (self.keyspace(old, name).0, self.keyspace(new, name).0);
            let take_fence = move |it: Arc<dyn Cluster>| async move {
                match it.node().view().ring().epoch >= epoch {
                    true => Ok((it.node().now_ms(), fence(&*it, source).await?)),
                    false => Err(unavailable("the node is still writable")),
                }
            };
            let (fenced_ms, fence) = self.insist(old, take_fence).await;
            let drain = move |it: Arc<dyn Cluster>| async move {
                let has_reached = has_reached(&*it, target, fence).await?;
                has_reached
                    .then_some(())
                    .ok_or_else(|| unavailable("the fence is not reached"))
            };
            self.insist(new, drain).await;
            self.check_switchover(new, name, fenced_ms);
        }
        self.link.state.lock().primary = new;
        self.set_role(new, false, |_| ()).await;
        self.count("switchover");
    }

    async fn compare(&self, name: &str) -> Result<Option<Comparison>, String> {
        let views = SITES.map(|site| SiteView::of_ring(&self.ring(site), 0));
        let [a, b] = SITES.map(|it| {
            (
                &views[it],
                Route::Log(it, self.keyspace(it, name).0).open(&self.runtime),
            )
        });
        Comparison::read(name, a, b)
            .await
            .map_err(|error| format!("10 converges: no comparison: {error}"))
    }

    /// Returns whether the sites refuse to exchange the entries of some keyspace.
    pub(super) async fn has_diverged(&self) -> bool {
        let mut has_diverged = false;
        for name in self.plan.keyspaces {
            let sites = self.retry(async || self.compare(name).await).await;
            has_diverged |= sites.is_none_or(|it| it.has_diverged());
        }
        has_diverged
    }

    /// Requests a merge. If the sites refuse it, discards the data of the one that was rolled back.
    pub(super) async fn end_fork(&self, site: usize) {
        let (request, standby) = (self.runtime.now_ms(), 1 - self.link.state.lock().primary);
        self.set_role(standby, true, |it| it.merge_request = request)
            .await;
        self.runtime.pause(2_000..4_000).await;
        if !self.has_diverged().await {
            return self.count("fork merged");
        }
        let highest = self.ring(site).keyspaces.highest();
        self.set_role(site, true, |it| {
            it.links.retain(|number, _| *number > highest)
        })
        .await;
        self.set_role(1 - site, false, |_| ()).await;
        self.link.state.lock().primary = 1 - site;
        self.until("new copy", || self.is_linked()).await;
        self.count("fork discarded");
    }
}
