//! Finds the requests that fail now, or that would fail without a node.
//!
//! Both evaluate the [`requirements`] of all keyspaces, state machines and services against the
//! members' reports.

use std::collections::{BTreeMap, BTreeSet};

use rkv_api::documents::FailingRequests;
use rkv_messages::alarm::AlarmKind;
use rkv_messages::message::{ReplicaState, VnodeId};
use rkv_ring::{NodeName, Partition};
use rkv_server::membership::availability::{
    Ability, Need, Quorum, Requests, Requirement, ShardQuorum, requirements,
};

use crate::report::ClusterReport;

/// The requests that fail in some state of the cluster.
#[derive(Default)]
pub(crate) struct Outage {
    /// The partitions without a majority of their owners.
    pub(crate) without_majority: Vec<Partition>,
    /// These, and the partitions in which any other quorum is not met.
    pub(crate) partitions: BTreeSet<Partition>,
    /// The Raft keyspaces and state machines with a failing shard.
    pub(crate) raft_keyspaces: Vec<String>,
    pub(crate) failures: Vec<FailingRequests>,
    /// Whether some of the outage is due to other members, and ends when they recover.
    pub(crate) is_temporary: bool,
}

impl Outage {
    /// Returns the requests that fail now.
    pub(crate) fn now(cluster_report: &ClusterReport) -> Outage {
        Evaluation::new(cluster_report, None).outage()
    }

    /// Returns the requests that fail if `node` stops. Doubtful replicas of other nodes do not
    /// count.
    pub(crate) fn without(cluster_report: &ClusterReport, node: &NodeName) -> Outage {
        Evaluation::new(cluster_report, Some(node)).outage()
    }
}

/// The partitions in which a quorum is not met.
struct Unmet {
    partitions: Vec<Partition>,
    is_temporary: bool,
}

struct Evaluation<'a> {
    report: &'a ClusterReport,
    stopping: Option<&'a NodeName>,
    /// The replicas of all services that were reported as catching up.
    catching_up: BTreeSet<(&'a NodeName, VnodeId)>,
}

impl<'a> Evaluation<'a> {
    fn new(report: &'a ClusterReport, stopping: Option<&'a NodeName>) -> Evaluation<'a> {
        let catching_up = report.reports.iter().flat_map(|(node, report)| {
            let replicas = report.copies.iter();
            let replicas = replicas.filter(|it| it.state == ReplicaState::CatchingUp);
            replicas.map(move |it| (node, it.copy))
        });
        Evaluation {
            report,
            stopping,
            catching_up: catching_up.collect(),
        }
    }

    fn outage(&self) -> Outage {
        let report = self.report;
        let majority = self.unmet(&match self.stopping {
            Some(_) => Quorum::DistinctOwners,
            None => Quorum::majority(report.ring().replicas),
        });
        let mut outage = Outage {
            partitions: majority.partitions.iter().copied().collect(),
            without_majority: majority.partitions,
            is_temporary: majority.is_temporary,
            ..Outage::default()
        };
        // Most keyspaces have the same quorums.
        let mut by_quorum: BTreeMap<Quorum, Unmet> = BTreeMap::new();
        for requirement in requirements(&report.view, &report.reports, &report.defaults) {
            let failure = match &requirement.need {
                Need::Partitions(quorum) => {
                    let unmet = by_quorum.entry(quorum.clone()).or_insert_with(|| {
                        let unmet = self.unmet(quorum);
                        outage.partitions.extend(&unmet.partitions);
                        unmet
                    });
                    self.partition_failure(&requirement, quorum, unmet)
                }
                Need::Shards(shards) => {
                    let failure = self.shard_failure(&requirement, shards);
                    let name = failure.as_ref().map(|it| it.name.clone());
                    outage.raft_keyspaces.extend(name);
                    failure
                }
            };
            outage.failures.extend(failure);
        }
        outage.is_temporary |= outage.failures.iter().any(|it| !it.unavoidable);
        outage
    }

    /// Returns the ability of `node`, leaving aside whether it is the one that stops.
    fn ability(&self, node: &NodeName, quorum: &Quorum, partition: Partition) -> Ability {
        let report = self.report;
        let has_alarm = |matches: fn(AlarmKind) -> bool| {
            report.alarms_of(node).any(|alarm| matches(alarm.cause))
        };
        let is_doubtful = self.stopping.is_some() && has_alarm(impairs_quorum);
        let is_live = report.view.is_up(node) && report.reports.contains_key(node) && !is_doubtful;
        let is_serving = match *quorum {
            Quorum::Service { id: service, .. } => {
                let replica = VnodeId { service, partition };
                !self.catching_up.contains(&(node, replica))
            }
            _ => report.is_serving(node, partition),
        };
        Ability {
            replies: is_live && is_serving,
            stores: is_live && !has_alarm(AlarmKind::refuses_writes),
        }
    }

    /// Returns whether requests that need `quorum` fail in `partition`.
    fn fails(&self, quorum: &Quorum, partition: Partition) -> bool {
        let view = &self.report.view;
        let replica_set = view.ring().row(partition);
        let ability = |node: &NodeName| self.ability(node, quorum, partition);
        let Some(stopping) = self.stopping else {
            return !quorum.is_met(view, replica_set, ability);
        };
        let is_met_through = |coordinator: &NodeName| {
            quorum.is_met(view, replica_set, |node| {
                match node != stopping && self.report.reaches(coordinator, node) {
                    true => ability(node),
                    false => Ability::all_if(false),
                }
            })
        };
        let is_coordinator = |node: &&NodeName| *node != stopping && ability(node).replies;
        let mut coordinators = replica_set.iter().filter(is_coordinator);
        let is_met =
            coordinators.any(is_met_through) || quorum.owners(view, replica_set).is_empty();
        // Requests that fail anyway are no reason to keep a node that has no part in them.
        let matters = || {
            let is_owner = quorum.owners(view, replica_set).contains(&stopping);
            view.is_up(stopping) && (is_owner || quorum.is_met(view, replica_set, ability))
        };
        !is_met && (*quorum == Quorum::DistinctOwners || matters())
    }

    fn unmet(&self, quorum: &Quorum) -> Unmet {
        let (view, ring) = (&self.report.view, self.report.ring());
        let partitions = ring.partitions.partitions();
        let partitions = Vec::from_iter(partitions.filter(|it| self.fails(quorum, *it)));
        let recovers = |partition: &Partition| {
            let after_handoff = ring.next.get(partition).unwrap_or(ring.row(*partition));
            let if_healthy = |node: &NodeName| Ability::all_if(Some(node) != self.stopping);
            quorum.is_met(view, after_handoff, if_healthy)
        };
        Unmet {
            is_temporary: partitions.iter().any(recovers),
            partitions,
        }
    }

    fn partition_failure(
        &self,
        requirement: &Requirement<'_>,
        quorum: &Quorum,
        unmet: &Unmet,
    ) -> Option<FailingRequests> {
        let count = Some(unmet.partitions.len()).filter(|count| *count > 0)?;
        let all = self.report.ring().partitions.get();
        let extent = format!("{count} of {all} partitions (they need {quorum})");
        let mut failure = failure(requirement, &extent, !unmet.is_temporary);
        if self.finds_existing_keys(requirement, &unmet.partitions) {
            failure.message += ", except plain gets of existing keys";
        }
        Some(failure)
    }

    /// Returns whether a single owner can still answer plain gets in all `partitions`.
    fn finds_existing_keys(&self, requirement: &Requirement<'_>, partitions: &[Partition]) -> bool {
        let (ring, defaults) = (self.report.ring(), &self.report.defaults);
        let keyspace = ring.keyspaces.named(requirement.subject.name());
        let keyspace = keyspace.filter(|_| requirement.requests == Requests::Reads);
        let quorum =
            keyspace.and_then(|(_, it)| Quorum::of_lone_owner(it, defaults, ring.replicas));
        quorum.is_some_and(|quorum| !partitions.iter().any(|it| self.fails(&quorum, *it)))
    }

    fn shard_failure(
        &self,
        requirement: &Requirement<'_>,
        shards: &[ShardQuorum<'_>],
    ) -> Option<FailingRequests> {
        let fails = |shard: &&ShardQuorum<'_>| match self.stopping {
            Some(node) => shard.needs(node),
            None => shard.is_unavailable(),
        };
        let failing = Vec::from_iter(shards.iter().filter(fails));
        let replicas = failing.first()?.placement.len();
        let extent = format!(
            "{} of {} shards (they need {} of {replicas} replicas)",
            failing.len(),
            shards.len(),
            failing.first()?.required(replicas),
        );
        let is_unavoidable = (self.stopping)
            .is_some_and(|node| failing.iter().all(|shard| shard.always_needs(node)));
        Some(failure(requirement, &extent, is_unavoidable))
    }
}

/// Returns whether a node with this alarm must not be relied on. With clock skew it rejects writes,
/// and a slow disk delays every quorum that needs it. With corrupt data it may have more damage
/// than it has found.
fn impairs_quorum(cause: AlarmKind) -> bool {
    matches!(
        cause,
        AlarmKind::ClockOff | AlarmKind::DiskSlow | AlarmKind::DataCorrupt
    )
}

fn failure(requirement: &Requirement<'_>, extent: &str, unavoidable: bool) -> FailingRequests {
    let subject = &requirement.subject;
    let (requests, phrase) = match requirement.requests {
        Requests::Reads => ("reads", "reads of"),
        Requests::Writes => ("writes", "writes to"),
        Requests::All => ("all", "requests to"),
    };
    FailingRequests {
        kind: subject.kind().to_owned(),
        name: subject.name().to_owned(),
        requests: requests.to_owned(),
        unavoidable,
        message: format!("{phrase} {subject} in {extent}"),
    }
}

#[cfg(test)]
pub(crate) mod tests;
