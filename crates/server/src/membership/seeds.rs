//! The driver of [`Discovery`]: probes the seeds and performs the resulting actions.

mod duplicate_cluster;

use std::net::SocketAddr;
use std::sync::Weak;
use std::time::Duration;

use futures::future::join_all;
use rkv_kv::NodeCore;
use rkv_messages::alarm::AlarmKind;
use rkv_ring::AdminError;
use rkv_ring::cluster::AdminRequest;
use rkv_ring::discovery::{Action, Contact, Discovery, Fault, Seed, SeedProbes, SeedView};
use rkv_wire::PeerInfo;
use rkv_wire::resolver::Resolver;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::env::NodeEnv;

/// Interval between rounds of probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The interval while a seed is up but gossip has not described it yet.
const GOSSIP_PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// How long a round waits for a name that has never resolved. A slower answer serves a later round.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// The settings and handles of the discovery task.
pub(crate) struct SeedDriver {
    /// `cluster.seeds`
    pub(crate) seeds: Vec<String>,
    /// `cluster.expect`
    pub(crate) expect: Option<usize>,
    pub(crate) node_core: Weak<NodeCore>,
    pub(crate) env: Weak<NodeEnv>,
}

/// The description and the remedy of an alarm.
type Problem = (String, String);

impl SeedDriver {
    /// Finds this node's cluster, and watches for another one until the node stops. `has_chosen` is
    /// dropped after the first round of probes that gives a definite result.
    pub(crate) async fn run(self, has_chosen: oneshot::Sender<()>) -> Option<()> {
        let has_seeds = !self.seeds.is_empty();
        let monitor = duplicate_cluster::monitor(&self.node_core, &self.env, has_seeds);
        tokio::join!(self.discover(has_chosen), monitor).0
    }

    /// Probes the seeds until this node's cluster has formed.
    async fn discover(&self, has_chosen: oneshot::Sender<()>) -> Option<()> {
        if self.seeds.is_empty() || !self.node_core.upgrade()?.view().ring().has_sole_member() {
            return None;
        }
        let mut has_chosen = Some(has_chosen);
        let started_ms = self.node_core.upgrade()?.now_ms();
        let mut discovery = Discovery::new(self.expect, Fault::None, started_ms);
        let mut reported = None;
        loop {
            let view = self.probe_all(&mut discovery).await?;
            let (action, is_late) = {
                let node_core = self.node_core.upgrade()?;
                let action = node_core.join_gate().discover(&mut discovery, &view.seeds);
                (action, discovery.is_late(node_core.now_ms()))
            };
            if action == Action::AwaitGossip {
                tokio::time::sleep(GOSSIP_PROBE_INTERVAL).await;
                continue;
            }
            drop(has_chosen.take());
            let problem = self
                .perform(&action, &view, &mut discovery, is_late)
                .await?;
            if problem != reported {
                self.report(problem.as_ref())?;
                reported = problem;
            }
            if action == Action::Done {
                return Some(());
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }

    /// Returns the problem to report, if any. The outer `None` means that the node is stopping.
    async fn perform(
        &self,
        action: &Action,
        view: &SeedView,
        discovery: &mut Discovery,
        is_late: bool,
    ) -> Option<Option<Problem>> {
        let (operation, result) = match action {
            Action::Done | Action::Idle | Action::AwaitGossip => return Some(None),
            Action::AwaitSeeds(indexes) => {
                return Some(is_late.then(|| self.awaiting(view, indexes)));
            }
            Action::JoinDiscarded(index) => {
                let description = "the cluster has discarded this node's join".to_owned();
                let peer = &view.addresses[*index];
                let remedy = format!("run `rkv cluster join {peer}` on this node");
                return Some(Some((description, remedy)));
            }
            Action::Bootstrap => {
                tracing::info!(
                    target: "rkv_server::seeds",
                    "no seed belongs to a cluster; this node bootstraps a new one"
                );
                return Some(None);
            }
            Action::Join(index) => {
                let peer = view.addresses[*index].clone();
                let operation = format!("stage a join through {peer}");
                let result = self
                    .request(AdminRequest::Join { peer: peer.clone() })
                    .await?;
                if result.is_ok() {
                    discovery.join_staged();
                    tracing::info!(
                        target: "rkv_server::seeds",
                        "staged a join through {peer}; unless `cluster.expect` is forming a new \
                         cluster, run `rkv cluster commit` there to complete it"
                    );
                }
                (operation, result)
            }
            Action::ClearJoins => {
                let result = self.request(AdminRequest::Clear).await?;
                ("discard the staged joins".to_owned(), result)
            }
            Action::Commit(plan) => {
                let commit = AdminRequest::Commit {
                    plan: Some(plan.clone()),
                    wall_ms: self.node_core.upgrade()?.wall_ms(),
                };
                let result = self.request(commit).await?;
                if result.is_ok() {
                    tracing::info!(
                        target: "rkv_server::seeds",
                        "formed a new cluster with the nodes of `cluster.expect`"
                    );
                }
                ("form the cluster".to_owned(), result)
            }
        };
        let error = result.err().filter(|error| match error {
            // This has its own alarm.
            AdminError::DuplicateName { .. } => false,
            AdminError::NotReachable { .. }
            | AdminError::NoMajority
            | AdminError::Counting
            | AdminError::PlanChanged { .. } => is_late,
            _ => true,
        });
        Some(error.map(|error| (format!("failed to {operation}"), error.message())))
    }

    /// Describes the wait for the seeds at `indexes`.
    fn awaiting(&self, view: &SeedView, indexes: &[usize]) -> Problem {
        let seeds = indexes.iter().map(|index| view.addresses[*index].as_str());
        let seeds = Vec::from_iter(seeds).join(", ");
        let mut remedy = "start those nodes with the same `cluster.seeds`; to create a new \
                          cluster without them, run `rkv cluster bootstrap` on one node";
        let is_too_few = |expect| view.is_open && view.seeds.len() < expect;
        let awaited = match self.expect {
            Some(expect) if indexes.is_empty() || is_too_few(expect) => {
                format!("{expect} nodes (`cluster.expect`)")
            }
            None if indexes.is_empty() => {
                remedy = "to create a new cluster, run `rkv cluster commit` on this node once the \
                          others have staged their joins, or `rkv cluster bootstrap` if there are \
                          no others; `cluster.expect` does this automatically; if this node has \
                          lost its disk, run `rkv cluster join MEMBER` on it instead";
                "an operator, because its cluster may have more nodes than `cluster.seeds` has \
                 led to"
                    .to_owned()
            }
            _ => format!("the seeds {seeds}"),
        };
        let description =
            format!("this node has no data and rejects requests while it waits for {awaited}");
        (description, remedy.to_owned())
    }

    /// Raises or clears the alarm.
    fn report(&self, problem: Option<&Problem>) -> Option<()> {
        let node_core = self.node_core.upgrade()?;
        match problem {
            Some((description, remedy)) => {
                tracing::warn!(target: "rkv_server::seeds", "{description}: {remedy}");
                let host = node_core.host();
                host.alarms()
                    .raise(AlarmKind::NotJoined, description.clone(), remedy)
            }
            None => node_core.host().alarms().clear(AlarmKind::NotJoined),
        };
        Some(())
    }

    /// Probes all seeds concurrently, so that silent ones cost one timeout in total.
    async fn probe_all(&self, discovery: &mut Discovery) -> Option<SeedView> {
        let probes = join_all(self.seeds.iter().map(|seed| self.probe(seed))).await;
        let probes: Vec<SeedProbes> = probes.into_iter().collect::<Option<_>>()?;
        let gossiped = self.env.upgrade()?.gossiped_nodes();
        let view = self.node_core.upgrade()?.view();
        Some(discovery.observe(view.ring(), &probes, gossiped))
    }

    /// Probes every address of `seed`. `None` if the node is stopping.
    async fn probe(&self, seed: &str) -> Option<SeedProbes> {
        let resolved = timeout(LOOKUP_TIMEOUT, Resolver::shared().resolve(seed)).await;
        let addresses = resolved.ok().and_then(Result::ok).unwrap_or_default();
        let transport = self.env.upgrade()?.transport();
        let connect = |address: &SocketAddr| transport.connect_at(seed, *address);
        let peers = join_all(addresses.iter().map(connect)).await;
        let (view, env) = (self.node_core.upgrade()?.view(), self.env.upgrade()?);
        let me = view.ring().members.get(view.me());
        let describe = |peer: PeerInfo| Contact {
            seed: match me.is_some_and(|me| me.incarnation == peer.incarnation) {
                true => Seed::Itself,
                false => Seed::Node {
                    state: env.seed_state(&peer),
                    name: peer.name.clone(),
                    incarnation: peer.incarnation,
                },
            },
            name: peer.name,
            address: peer.address,
        };
        let contacts = peers.into_iter().map(|peer| peer.ok().map(describe));
        Some(SeedProbes {
            seed: seed.to_owned(),
            addresses: addresses.into_iter().zip(contacts).collect(),
        })
    }

    /// Executes an operator request. `None` if the node is stopping.
    async fn request(&self, request: AdminRequest) -> Option<Result<(), AdminError>> {
        let (sender, receiver) = oneshot::channel();
        let done = Box::new(move |result| drop(sender.send(result)));
        self.node_core.upgrade()?.admin(request, done);
        Some(receiver.await.ok()?.map(drop))
    }
}
