//! The local cluster: its stored state and its keyspaces.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::{StreamExt, stream};
use rkv_changes::mirror::MirrorError;
use rkv_changes::{Error, Transport};
use rkv_feed::anti_entropy::{QuorumContents, RaftContents};
use rkv_feed::sites::SiteView;
use rkv_kv::NodeCore;
use rkv_messages::message::Report;
use rkv_ring::change_log::{StandbyChange, StandbyRecord};
use rkv_ring::cluster::AdminRequest;
use rkv_ring::keyspace::USERS_NAME;
use rkv_ring::quorum_log::{Pairing, QuorumChange};
use rkv_ring::{AdminError, ChangeLogChange, KeyspaceChange, NodeName, Ring};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::comparisons::{Comparisons, Fingerprint};
use super::phase::{ByKeyspace, Partner, Phase};
use super::protocol::{Description, State, consumer_name, encode, state_of};
use super::shared_writes::SITES;
use super::{definitions, unmirrored};
use crate::caller;
use crate::changes::LocalTransport;
use crate::membership::retry_while_unreachable;
use crate::raft::Strong;

/// Timeout of a ring change. It expires only if the ring driver hangs.
const RING_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of attempts at an update that competes with others.
const MAX_UPDATE_ATTEMPTS: usize = 50;
/// The pause between them, in which this node receives the competing ring.
const UPDATE_RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// Timeout of the members' reports.
pub(super) const REPORT_TIMEOUT_MS: u64 = 2_000;
/// Maximum number of addresses that a site stores of its partner.
const MAX_ADDRESSES: usize = 16;
/// Maximum number of keyspaces that one operation works on concurrently.
pub(super) const MAX_CONCURRENT_KEYSPACES: usize = 32;

/// This node's access to its cluster.
#[derive(Clone)]
pub(super) struct LocalSite {
    pub(super) node_core: Arc<NodeCore>,
    pub(super) strong: Arc<Strong>,
}

/// A ring with its decoded state.
pub(super) struct Snapshot {
    pub(super) ring: Arc<Ring>,
    pub(super) state: State,
}

impl Snapshot {
    pub(super) fn pairing(&self) -> Option<Pairing> {
        self.ring.change_log.quorum.pairing.clone()
    }

    /// Returns this site as its partner stores it.
    pub(super) fn as_partner(&self) -> Partner {
        let voters = self.ring.members.values().filter(|it| it.status.votes());
        let members = voters
            .take(MAX_ADDRESSES)
            .map(|it| it.addresses.peer.clone())
            .collect();
        Partner {
            cluster: self.ring.cluster,
            seed: None,
            members,
        }
    }
}

impl LocalSite {
    /// Returns whether this node is the first live member by name.
    pub(super) fn is_coordinator(&self) -> bool {
        let view = self.node_core.view();
        let first = view.ring().electorate().find(|node| view.is_up(node));
        first == Some(view.me())
    }

    /// Returns the current state. This node's groups know its keyspaces on all later requests.
    pub(super) fn snapshot(&self) -> Result<Snapshot, Error> {
        let ring = self.node_core.view().ring().clone();
        self.strong.pass_view(&self.node_core);
        let state = state_of(&ring)?;
        Ok(Snapshot { ring, state })
    }

    /// Describes this site, without its Redis master and the condition of its members.
    pub(super) fn describe(&self, snapshot: &Snapshot) -> Description {
        let Snapshot { ring, state } = snapshot;
        Description {
            site: snapshot.as_partner(),
            ring: (ring.lineage, ring.epoch.0),
            state: state.clone(),
            keyspaces: definitions::describe(&ring.keyspaces),
            omitted: definitions::omitted(ring),
            quorum: Some(SiteView::of_ring(ring, self.node_core.wall_ms())),
            redis_master: None,
            can_pair: false,
            fence_obstacle: None,
            fingerprint: Fingerprint::of(snapshot),
            settings: unmirrored::shared_settings(&self.node_core),
            highest_keyspace: Some(ring.keyspaces.highest()),
            used_numbers: ring.keyspaces.all().map(|it| it.0).collect(),
        }
    }

    /// Returns the changes that adopt the primary's definitions, as far as the ring accepts them.
    pub(super) fn plan(&self, snapshot: &Snapshot, primary: &Description) -> definitions::Plan {
        let (Snapshot { ring, state }, view) = (snapshot, self.node_core.view());
        let mut keyspaces = primary.keyspaces.clone();
        if let Some((_, quorum)) = snapshot.pairing().zip(primary.quorum.as_ref()) {
            keyspaces.extend(quorum.keyspaces.clone());
        }
        // Under another pairing, the standby's writes would never be sent.
        if snapshot.pairing().map(|it| it.id) != primary.pairing_id() {
            for (_, settings) in keyspaces.values_mut() {
                settings.0.remove(SITES);
            }
        }
        let defers_users = !ring.keyspaces.has_users()
            && view.peers().any(|node| !view.is_up(node))
            && keyspaces.remove(USERS_NAME).is_some();
        let mut plan =
            definitions::plan(&ring.keyspaces, ring.replicas, &state.sources, &keyspaces);
        if defers_users {
            let error = "creating it needs all members of the standby to be up";
            plan.errors.insert(USERS_NAME.to_owned(), error.to_owned());
        }
        plan
    }

    /// Stores `next` together with changes of keyspaces, unless `before` is no longer current.
    pub(super) async fn store(
        &self,
        before: &Snapshot,
        next: &State,
        keyspaces: Vec<KeyspaceChange>,
    ) -> Result<(), Error> {
        self.store_paired(before, next, keyspaces, before.pairing())
            .await
    }

    /// Like [`LocalSite::store`], and replaces the pairing. That ends with the partnership, and when
    /// the site is deposed. It lasts through a promotion, because its links admit clients.
    pub(super) async fn store_paired(
        &self,
        before: &Snapshot,
        next: &State,
        mut keyspaces: Vec<KeyspaceChange>,
        pairing: Option<Pairing>,
    ) -> Result<(), Error> {
        let is_needed = next.partner.is_some() || next.phase == Phase::Promoting;
        let pairing = pairing.filter(|_| is_needed && next.phase != Phase::Deposed);
        let (table, mut next) = (&before.ring.keyspaces, next.clone());
        // Neither a follower's nor a restore's staged keyspace can be completed in the other role.
        if before.state.phase.is_standby() != next.phase.is_standby() {
            keyspaces.splice(..0, definitions::staged_removals(table));
        }
        for mirrors in [
            &mut next.outdated,
            &mut next.lacks_room,
            &mut next.needs_copy,
        ] {
            mirrors.retain(|number| next.phase.follows() && table.0.contains_key(number));
        }
        if !next.phase.is_standby() {
            next.comparisons = Comparisons::default();
        }
        (next.comparisons.differing).retain(|name, _| next.sources.contains_key(name));
        (next.comparisons.failing).retain(|name, _| next.sources.contains_key(name));
        next.has_diverged &= next.phase.follows();
        next.has_unverified_drop &= next.has_diverged;
        let change = StandbyChange {
            record: StandbyRecord {
                version: before.ring.change_log.standby.version + 1,
                read_only: !next.phase.is_writable(),
                state: encode(&next).into(),
            },
            removed_consumers: Vec::from_iter(before.state.consumer().map(consumer_name)),
            added_consumers: Vec::from_iter(next.consumer().map(consumer_name)),
            keyspaces,
        };
        let expected = before.pairing();
        let change = match pairing == expected && (pairing.is_none() || change.keyspaces.is_empty())
        {
            true => ChangeLogChange::Standby(Box::new(change)),
            false => ChangeLogChange::Quorum(Box::new(QuorumChange::Pair {
                expected,
                next: pairing,
                standby: Some(Box::new(change)),
                keyspaces: Vec::new(),
            })),
        };
        self.change_ring(change).await?;
        if !before.state.phase.is_standby() && next.phase.is_standby() && table.staged().count() > 0
        {
            tracing::warn!(
                "abandoned an unfinished restore, because this cluster is now a standby"
            );
        }
        Ok(())
    }

    /// Stores the result of `change`, and derives it again if another update came first. Fails if
    /// it returns `None`.
    pub(super) async fn update(
        &self,
        change: impl Fn(&Snapshot) -> Option<(State, Vec<KeyspaceChange>, Option<Pairing>)>,
    ) -> Result<(), Error> {
        let attempt = || async {
            let before = self.snapshot()?;
            let Some((next, keyspaces, pairing)) = change(&before) else {
                return Ok(false);
            };
            self.store_paired(&before, &next, keyspaces, pairing)
                .await?;
            Ok(true)
        };
        retry_on_conflict(attempt)
            .await?
            .then_some(())
            .ok_or_else(conflict)
    }

    pub(super) async fn change_ring(&self, change: ChangeLogChange) -> Result<(), Error> {
        self.request(AdminRequest::ChangeLog(change)).await
    }

    /// Sends a request to the ring's state machine, and again while a member is unreachable.
    pub(super) async fn request(&self, request: AdminRequest) -> Result<(), Error> {
        let attempt = || {
            let (sender, receiver) = oneshot::channel();
            let done = Box::new(move |result| drop(sender.send(result)));
            self.node_core
                .admin_for(caller::current(), request.clone(), done);
            async {
                timeout(RING_TIMEOUT, receiver)
                    .await
                    .map_err(drop)?
                    .map_err(drop)
            }
        };
        match retry_while_unreachable(attempt).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) if error != AdminError::NoMajority => {
                Err(Error::Failed(error.message()))
            }
            _ => Err(Error::Unavailable(AdminError::NoMajority.message())),
        }
    }

    pub(super) fn keyspace(&self, name: &str) -> Arc<dyn Transport> {
        Arc::new(LocalTransport::new(self.strong.clone(), name))
    }

    /// Returns the reports of the members that reply.
    async fn reports(&self) -> Result<BTreeMap<NodeName, Report>, Error> {
        let (sender, reports) = oneshot::channel();
        let done = Box::new(move |reports| drop(sender.send(reports)));
        self.node_core.queries().reports(REPORT_TIMEOUT_MS, done);
        let stopped = |_| Error::Unavailable("the node is stopping".to_owned());
        reports.await.map_err(stopped)
    }

    /// Returns whether a member may lack values that a wrong clock has purged, and has yet to
    /// request a base of the other site.
    pub(super) async fn may_request_base(&self) -> Result<bool, Error> {
        Ok(self.reports().await?.values().any(|it| it.may_request_base))
    }

    /// Returns the Unix time since which the longest-running member that replies has been up.
    pub(super) async fn running_since_ms(&self) -> Result<u64, Error> {
        let reports = self.reports().await?;
        let healths = reports.values().filter_map(|report| report.vitals.as_ref());
        let starts = healths.map(|health| health.wall_ms.saturating_sub(health.up_ms));
        Ok(starts.min().unwrap_or_else(wall_ms))
    }

    pub(super) fn quorum_contents(&self, keyspace: u32) -> Result<QuorumContents, Error> {
        let cluster = self.strong.feed()?;
        Ok(QuorumContents { cluster, keyspace })
    }

    pub(super) fn raft_contents(&self, name: &str) -> RaftContents {
        RaftContents {
            keyspace: self.keyspace(name),
            is_mirrored: rkv_types::replay::is_replayed,
        }
    }

    /// Runs `work` on every covered keyspace, even if it fails on some. The result omits those for
    /// which it returns `None`.
    pub(super) async fn on_keyspaces<T, F>(
        &self,
        ring: &Ring,
        work: impl Fn(String, Arc<dyn Transport>) -> F,
    ) -> Result<ByKeyspace<T>, Error>
    where
        F: Future<Output = Result<Option<T>, MirrorError>>,
    {
        let covered = Vec::from_iter(
            definitions::covered(&ring.keyspaces).map(|it| (it.0, it.1.name.clone())),
        );
        self.on_each(covered, work).await
    }

    /// Like [`LocalSite::on_keyspaces`], for the keyspaces with these numbers and names.
    pub(super) async fn on_each<T, F>(
        &self,
        keyspaces: Vec<(u32, String)>,
        work: impl Fn(String, Arc<dyn Transport>) -> F,
    ) -> Result<ByKeyspace<T>, Error>
    where
        F: Future<Output = Result<Option<T>, MirrorError>>,
    {
        let mut tasks = Vec::new();
        for (number, name) in keyspaces {
            let task = work(name.clone(), self.keyspace(&name));
            tasks.push(async move {
                match task.await {
                    Ok(value) => value.map(|value| Ok((name, (number, value)))),
                    Err(error) if error.is_transient() => {
                        Some(Err(Error::Unavailable(format!("keyspace {name}: {error}"))))
                    }
                    Err(error) => Some(Err(Error::Failed(format!("keyspace {name}: {error}")))),
                }
            });
        }
        let results: Vec<_> = stream::iter(tasks)
            .buffer_unordered(MAX_CONCURRENT_KEYSPACES)
            .collect()
            .await;
        results.into_iter().flatten().collect()
    }
}

fn conflict() -> Error {
    Error::Failed(AdminError::RoleChanged.message())
}

/// Repeats an attempt to store a state while other updates come first.
pub(super) async fn retry_on_conflict<T, F>(attempt: impl Fn() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    for _ in 0..MAX_UPDATE_ATTEMPTS {
        match attempt().await {
            Err(error) if error == conflict() => {}
            result => return result,
        }
        sleep(UPDATE_RETRY_INTERVAL).await;
    }
    Err(conflict())
}

/// Returns the Unix time in milliseconds.
pub(super) fn wall_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.map_or(0, |now| now.as_millis() as u64)
}

#[cfg(test)]
mod tests {
    use rkv_groups::Replies;
    use rkv_ring::keyspace::STRONG_NAME;
    use tokio::net::TcpListener;

    use super::*;
    use crate::raft::{Deadline, RaftCall, admission};
    use crate::{FaultSwitches, Node, Settings};

    async fn write(site: &LocalSite) -> String {
        let request = admission::single_command(vec!["SET".into(), "k".into(), "v".into()]);
        let call = RaftCall::new(STRONG_NAME, request, Deadline::AfterMs(10_000));
        let replies = site.strong.gateway().execute(call).await;
        format!("{:?}", replies.map(|it| Replies::decode(it).unwrap().0))
    }

    #[tokio::test]
    async fn shards_enforce_a_role_as_soon_as_it_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let listener = TcpListener::from_std(rkv_testkit::peer_listener()).unwrap();
        let peer = listener.local_addr().unwrap().to_string();
        let settings = Settings::in_memory("node1".into(), dir.path().to_owned(), peer);
        let started = Node::start(&settings, listener, FaultSwitches::default());
        let node = started.await.unwrap();
        let site = LocalSite {
            node_core: node.node_core().clone(),
            strong: node.strong().clone(),
        };
        assert!(write(&site).await.contains("+OK"));
        let roles = [(Phase::Deposed, "READONLY"), (Phase::Primary, "+OK")];
        for (phase, expected) in roles.into_iter().cycle().take(20) {
            let before = site.snapshot().unwrap();
            let next = before.state.enter(phase, None, wall_ms());
            site.store(&before, &next, Vec::new()).await.unwrap();
            let reply = write(&site).await;
            assert!(reply.contains(expected), "{}: {reply}", next.phase.name());
            assert_eq!(site.snapshot().unwrap().state.phase, next.phase);
        }
        node.kill().await.unwrap();
    }
}
