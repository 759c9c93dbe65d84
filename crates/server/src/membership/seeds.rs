//! The driver of [`Discovery`]: probes the seeds and performs the resulting actions.

use std::sync::Weak;
use std::time::Duration;

use rkv_kv::NodeCore;
use rkv_messages::alarm::AlarmKind;
use rkv_ring::AdminError;
use rkv_ring::cluster::AdminRequest;
use rkv_ring::discovery::{Action, Discovery, Fault, Seed};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use crate::env::NodeEnv;

/// Interval between rounds of probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The interval while a seed is up but gossip has not described it yet.
const GOSSIP_PROBE_INTERVAL: Duration = Duration::from_millis(100);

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
    /// Probes the seeds until this node's cluster has formed. `has_chosen` is dropped after the
    /// first round that gives a definite result.
    pub(crate) async fn run(self, has_chosen: oneshot::Sender<()>) -> Option<()> {
        if self.seeds.is_empty() || !self.node_core.upgrade()?.view().ring().has_sole_member() {
            return None;
        }
        let mut has_chosen = Some(has_chosen);
        let started_ms = self.node_core.upgrade()?.now_ms();
        let mut discovery = Discovery::new(self.expect, Fault::None, started_ms);
        let mut reported = None;
        loop {
            let seeds = self.probe_all().await?;
            let (action, is_late) = {
                let node_core = self.node_core.upgrade()?;
                let action = node_core.join_gate().discover(&mut discovery, &seeds);
                (action, discovery.is_late(node_core.now_ms()))
            };
            if action == Action::AwaitGossip {
                tokio::time::sleep(GOSSIP_PROBE_INTERVAL).await;
                continue;
            }
            drop(has_chosen.take());
            let problem = self.perform(&action, &mut discovery, is_late).await?;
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
        discovery: &mut Discovery,
        is_late: bool,
    ) -> Option<Option<Problem>> {
        let (operation, result) = match action {
            Action::Done | Action::Idle | Action::AwaitGossip => return Some(None),
            Action::AwaitSeeds(indexes) => return Some(is_late.then(|| self.awaiting(indexes))),
            Action::JoinDiscarded(index) => {
                let description = "the cluster has discarded this node's join".to_owned();
                let remedy = format!("run `rkv cluster join {}` on this node", self.seeds[*index]);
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
                let peer = self.seeds[*index].clone();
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

    fn awaiting(&self, indexes: &[usize]) -> Problem {
        let seeds: Vec<&str> = indexes.iter().map(|it| self.seeds[*it].as_str()).collect();
        let awaited = match self.expect {
            Some(expect) if seeds.is_empty() => format!("{expect} nodes (`cluster.expect`)"),
            _ => format!("the seeds {}", seeds.join(", ")),
        };
        let remedy = "start those nodes with the same `cluster.seeds`; to create a new cluster \
                      without them, run `rkv cluster bootstrap` on one node";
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
    async fn probe_all(&self) -> Option<Vec<Seed>> {
        let transport = self.env.upgrade()?.transport();
        let mut probes = JoinSet::new();
        for (index, address) in self.seeds.iter().cloned().enumerate() {
            let transport = transport.clone();
            probes.spawn(async move { (index, transport.connect(&address).await) });
        }
        let mut seeds = vec![Seed::Unreachable; self.seeds.len()];
        while let Some(probe) = probes.join_next().await {
            let Ok((index, Ok(peer))) = probe else {
                continue;
            };
            let view = self.node_core.upgrade()?.view();
            let me = view.ring().members.get(view.me());
            seeds[index] = match me.is_some_and(|me| me.incarnation == peer.incarnation) {
                true => Seed::Itself,
                false => Seed::Node {
                    state: self.env.upgrade()?.seed_state(&peer),
                    name: peer.name,
                    incarnation: peer.incarnation,
                },
            };
        }
        Some(seeds)
    }

    /// Executes an operator request. `None` if the node is stopping.
    async fn request(&self, request: AdminRequest) -> Option<Result<(), AdminError>> {
        let (sender, receiver) = oneshot::channel();
        let done = Box::new(move |result| drop(sender.send(result)));
        self.node_core.upgrade()?.admin(request, done);
        Some(receiver.await.ok()?.map(drop))
    }
}
