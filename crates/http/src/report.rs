//! Collects the reports of all members into one view of the cluster.
//!
//! ```text
//! request -> ClusterReport::take -> every reachable member (in parallel, 1 s timeout)
//!                  |
//!                  +-> pure functions -> status, members, plan, readiness, ...
//! ```
//!
//! A member that does not reply in time is absent from the result. Each document decides how to
//! treat that: `can_stop` assumes the worst, and `readiness` assumes that the member is only busy.
//!
//! - `shards`: the leader and the replicas of each shard
//! - `alarms`, `redis_settings`, `settings_drift`: alarms and warnings
//! - `busiest`, `hot_keys`: request rates by partition and by key

pub(crate) mod alarms;
pub(crate) mod busiest;
pub(crate) mod change_logs;
pub(crate) mod hot_keys;
pub(crate) mod redis_settings;
pub(crate) mod settings_drift;
pub(crate) mod shards;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rkv_kv::replica::KV;
use rkv_messages::alarm::Alarm;
use rkv_messages::message::{NodeHealth, ReplicaState, Report, Totals};
use rkv_quorum::policy::Defaults;
use rkv_ring::{NodeName, Partition, Ring, Status};
use rkv_server::membership::convergence;
use rkv_vnode::View;

use super::Http;
use super::awaited::await_callback;
use super::error::ApiError;

/// Default timeout for member reports.
const REPORT_TIMEOUT_MS: u64 = 1_000;
/// Time within which gossip reports on a new member.
const NEW_MEMBER_GRACE_MS: u64 = 5_000;
/// Interval between checks whether the local replicas have been renumbered after a resize.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// This node's ring and liveness view, with the reports of the reachable members.
pub(crate) struct ClusterReport {
    pub(crate) view: Arc<View>,
    pub(crate) reports: BTreeMap<NodeName, Report>,
    /// The sizes of the key-value replicas that serve requests and count towards quorums, by node.
    serving: BTreeMap<NodeName, BTreeMap<Partition, Totals>>,
    /// The cluster's Unix time in milliseconds: the local clock, corrected by its offset from the
    /// peers.
    pub(crate) wall_ms: u64,
    /// This node's `default.*` settings, which apply where a keyspace has no property.
    pub(crate) defaults: Defaults,
    /// The members that have not reported, and whose handshakes with this node fail in either
    /// direction, each with the error.
    pub(crate) rejections: BTreeMap<NodeName, String>,
    /// The members at whose address a node outside the cluster runs, each with that node's name.
    pub(crate) substitutes: BTreeMap<NodeName, NodeName>,
}

impl ClusterReport {
    /// Collects reports from all reachable members.
    pub(crate) async fn take(http: &Http) -> Result<ClusterReport, ApiError> {
        ClusterReport::take_within(http, REPORT_TIMEOUT_MS).await
    }

    /// Like [`take`](Self::take), with a custom timeout.
    pub(crate) async fn take_within(
        http: &Http,
        within_ms: u64,
    ) -> Result<ClusterReport, ApiError> {
        let stopping = |_| ApiError::internal("stopping", "the node is stopping");
        let _permit = http.report_permits.acquire().await.map_err(stopping)?;
        let node_core = &http.node_core;
        // While it renumbers replicas after a resize, this node's ring briefly differs from the
        // others'.
        let until_ms = node_core.now_ms() + within_ms;
        while node_core.host().renumbers() && node_core.now_ms() < until_ms {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let reports = await_callback(|done| node_core.queries().reports(within_ms, done)).await?;
        let mut cluster_report = ClusterReport::new(node_core.view(), reports);
        let ahead_ms = cluster_report.clock_ahead_ms(node_core.me());
        cluster_report.wall_ms = node_core.wall_ms().saturating_add_signed(-ahead_ms);
        cluster_report.defaults = node_core.catalog().default_keyspace().defaults;
        cluster_report.substitutes = node_core.peers().substitutes();
        if let Some(transport) = &http.parts.transport {
            let members = cluster_report.joined_members();
            let absent = members.filter(|node| !cluster_report.reports.contains_key(*node));
            let rejection = |node| {
                transport
                    .rejection_by(node)
                    .or_else(|| transport.rejection_of(node))
            };
            cluster_report.rejections = absent
                .filter_map(|node| Some((node.clone(), rejection(node)?)))
                .collect();
        }
        Ok(cluster_report)
    }

    pub(crate) fn new(view: Arc<View>, reports: BTreeMap<NodeName, Report>) -> ClusterReport {
        let serving = reports
            .iter()
            .map(|(node, report)| (node.clone(), serving_replicas(report).collect()));
        let serving = serving.collect();
        ClusterReport {
            view,
            reports,
            serving,
            wall_ms: 0,
            defaults: Defaults::default(),
            rejections: BTreeMap::new(),
            substitutes: BTreeMap::new(),
        }
    }

    pub(crate) fn ring(&self) -> &Ring {
        self.view.ring()
    }

    /// Returns the members, except those whose join is only staged.
    pub(crate) fn joined_members(&self) -> impl Iterator<Item = &NodeName> {
        let members = self.ring().members.iter();
        members.filter_map(|(node, member)| (member.status != Status::Joining).then_some(node))
    }

    /// Returns whether `node` is unreachable. A new member with unknown liveness gets a grace
    /// period.
    pub(crate) fn is_unreachable(&self, node: &NodeName) -> bool {
        let missing_ms = self.vitals(self.view.me());
        let missing_ms = missing_ms.and_then(|vitals| vitals.missing_ms.get(node));
        let is_new = missing_ms.is_none_or(|ms| *ms < NEW_MEMBER_GRACE_MS);
        match self.view.known(node) {
            None => !is_new,
            Some(is_up) => !is_up,
        }
    }

    /// Returns whether `node` is up and its replica of `partition` counts towards quorums.
    pub(crate) fn is_serving(&self, node: &NodeName, partition: Partition) -> bool {
        self.view.is_up(node) && self.serving_totals(node, partition).is_some()
    }

    /// Like [`is_serving`](Self::is_serving), but the node must also accept writes.
    pub(crate) fn is_storing(&self, node: &NodeName, partition: Partition) -> bool {
        let refuses = self.alarms_of(node).any(|t| t.cause.refuses_writes());
        !refuses && self.is_serving(node, partition)
    }

    /// Returns the alarms that `node` reported.
    pub(crate) fn alarms_of(&self, node: &NodeName) -> impl Iterator<Item = &Alarm> {
        self.reports.get(node).into_iter().flat_map(|r| &r.troubles)
    }

    /// Returns the health data that `node` reported, if any.
    pub(crate) fn vitals(&self, node: &NodeName) -> Option<&NodeHealth> {
        self.reports.get(node)?.vitals.as_ref()
    }

    /// Returns how far the clock of `node` is ahead of its peers', as `node` reported it.
    pub(crate) fn clock_ahead_ms(&self, node: &NodeName) -> i64 {
        self.vitals(node).map_or(0, |vitals| vitals.clock_ahead_ms)
    }

    /// Returns whether `from` reaches `to`, according to the report of `from`. Without a report,
    /// uses this node's liveness view of `to`.
    pub(crate) fn reaches(&self, from: &NodeName, to: &NodeName) -> bool {
        let misses = |vitals: &NodeHealth| vitals.missing_ms.contains_key(to);
        let is_up = self.view.is_up(to);
        let is_missed = self.vitals(from).map(misses);
        match from == self.view.me() {
            true => is_up && !is_missed.unwrap_or(false),
            false => from == to || !is_missed.unwrap_or(!is_up),
        }
    }

    /// Returns the size of the replica of `partition` on `node`, if it was reported as serving.
    pub(crate) fn serving_totals(&self, node: &NodeName, partition: Partition) -> Option<Totals> {
        self.serving.get(node)?.get(&partition).copied()
    }

    /// Returns the size of the largest reported replica of `partition` on an owner other than
    /// `node`.
    pub(crate) fn others_totals(&self, node: &NodeName, partition: Partition) -> Option<Totals> {
        let owners = self.ring().row(partition).iter();
        let others = owners.filter(|owner| *owner != node);
        let totals = others.filter_map(|owner| self.serving_totals(owner, partition));
        totals.max_by_key(|totals| totals.entries)
    }

    /// Returns the partitions for which any node holds hints.
    pub(crate) fn hinted(&self) -> BTreeSet<Partition> {
        let hints = self.reports.values().flat_map(|report| &report.hints);
        let pending = hints.filter(|hint| hint.keys > 0);
        pending.map(|hint| hint.copy.partition).collect()
    }

    /// Returns the number of tombstones over all replicas, and what blocks the reaping of those
    /// that are due.
    pub(crate) fn traces(&self) -> (u64, BTreeSet<String>) {
        let traces = self.reports.values().map(|report| report.traces).sum();
        let waits = self.reports.values();
        let waits = waits.filter_map(|report| report.reaping_waits_for.clone());
        (traces, waits.collect())
    }

    /// Returns the number of hinted keys, summed over all nodes.
    pub(crate) fn hints(&self) -> u64 {
        let hints = self.reports.values().flat_map(|report| &report.hints);
        hints.map(|hint| hint.keys).sum()
    }

    /// Returns whether every reachable member has reported this node's ring.
    pub(crate) fn agrees(&self) -> bool {
        convergence::rings_agree(&self.view, &self.reports)
    }
}

/// Returns the key-value replicas in `report` that count towards quorums, with their sizes.
pub(crate) fn serving_replicas(report: &Report) -> impl Iterator<Item = (Partition, Totals)> {
    use ReplicaState::{Forwarding, Sending, Serving};
    let replicas = report.copies.iter().filter(|it| it.copy.service == KV);
    let serving = replicas.filter(|it| matches!(it.state, Serving | Sending | Forwarding));
    serving.map(|it| (it.copy.partition, it.totals))
}

/// Rings and reports for tests.
#[cfg(test)]
pub(crate) mod fixture {
    use rkv_messages::alarm::AlarmKind;
    use rkv_messages::message::{ReplicaReport, TransferKind, TransferReport, VnodeId};
    use rkv_ring::cluster::{Identity, Stored};
    use rkv_ring::plan::{commit, stage_join};
    use rkv_ring::{Addresses, ClusterId, Incarnation, Member, PartitionCount, moves};

    use super::*;

    pub(in super::super) fn identity(i: u32) -> Identity {
        Identity {
            name: format!("node{i}").into(),
            incarnation: Incarnation(u128::from(i)),
            boot: 1,
            addresses: Addresses {
                peer: format!("127.0.0.1:8{i}99"),
                redis: format!("127.0.0.1:6{i}79"),
                http: format!("127.0.0.1:8{i}98"),
            },
            zone: None,
            weight: 1.0,
        }
    }

    /// Returns the ring of node1 alone, with 16 partitions and 3 replicas.
    pub(in super::super) fn bootstrapped() -> Ring {
        let q = PartitionCount::new(16).unwrap();
        let stored = Stored::found(&identity(1), ClusterId(7), "rkv", q, 3);
        (*stored.ring).clone()
    }

    /// Returns `ring` with the joins of these nodes staged.
    pub(in super::super) fn joining(mut ring: Ring, nodes: &[u32]) -> Ring {
        for &i in nodes {
            let me = identity(i);
            let member = Member {
                incarnation: me.incarnation,
                status: Status::Joining,
                addresses: me.addresses,
                zone: None,
                weight: 1.0,
            };
            ring = stage_join(&ring, me.name, member, false).unwrap();
        }
        ring
    }

    /// Returns the ring of node1 to node3 just after the commit, with handoffs pending.
    pub(in super::super) fn committed() -> Ring {
        commit(&joining(bootstrapped(), &[2, 3]), None, 0).unwrap()
    }

    /// Returns a settled ring of `count` nodes.
    pub(in super::super) fn cluster(count: u32) -> Ring {
        let others: Vec<u32> = (2..=count).collect();
        let mut ring = commit(&joining(bootstrapped(), &others), None, 0).unwrap();
        while let Some(&partition) = ring.moves.keys().next() {
            moves::complete(&mut ring, partition);
        }
        ring
    }

    pub(in super::super) fn copy(partition: u16) -> VnodeId {
        VnodeId {
            service: KV,
            partition: Partition(partition),
        }
    }

    pub(in super::super) fn transfer(
        kind: TransferKind,
        partition: u16,
        from: &str,
        to: &str,
    ) -> TransferReport {
        TransferReport {
            kind,
            copy: copy(partition),
            from: from.into(),
            to: to.into(),
            active: false,
            settled: false,
            keys_done: 0,
            keys_total: 0,
            bytes_done: 0,
            bytes_total: 0,
            keys_per_s: 0,
            waiting_for: None,
            last_error: None,
        }
    }

    /// Returns node1's report. All members except `down` are up and serve their replicas, each with
    /// 10 keys and 1000 bytes.
    pub(in super::super) fn healthy_report(ring: Ring, down: &[&str]) -> ClusterReport {
        let ring = Arc::new(ring);
        let mut view = View::new("node1".into(), ring.clone());
        let mut reports = BTreeMap::new();
        for name in ring.members.keys() {
            let is_up = !down.contains(&name.as_str());
            view = view.with_node(name, is_up);
            if !is_up {
                continue;
            }
            let owned = ring.partitions.partitions().filter(|p| ring.owns(name, *p));
            let report = Report {
                ring: Some(ring.id()),
                digest: ring.digest().to_string(),
                version: "0.1.0".to_owned(),
                copies: owned
                    .map(|partition| ReplicaReport {
                        copy: copy(partition.0),
                        state: ReplicaState::Serving,
                        totals: Totals {
                            entries: 10,
                            bytes: 1000,
                            hash: 1,
                        },
                        live: 10,
                        ending: 0,
                        elsewhere: Vec::new(),
                        removals: Vec::new(),
                        whole: true,
                        counting: false,
                        asked: 0,
                    })
                    .collect(),
                ..Report::default()
            };
            reports.insert(name.clone(), report);
        }
        ClusterReport::new(Arc::new(view), reports)
    }

    /// Edits the report of `node`.
    pub(in super::super) fn with_report(
        cluster_report: ClusterReport,
        node: &str,
        edit: impl FnOnce(&mut Report),
    ) -> ClusterReport {
        let mut reports = cluster_report.reports;
        edit(reports.get_mut(&NodeName::from(node)).unwrap());
        ClusterReport::new(cluster_report.view, reports)
    }

    /// Adds an alarm to `node`, raised at Unix time 10 s.
    pub(in super::super) fn with_alarm(
        cluster_report: ClusterReport,
        node: &str,
        cause: AlarmKind,
    ) -> ClusterReport {
        with_report(cluster_report, node, |report| {
            report.troubles.push(Alarm {
                cause,
                what: format!("it has {}", cause.as_str()),
                remedy: "fix it".to_owned(),
                since_ms: 10_000,
            });
        })
    }

    /// Breaks the link between `from` and `to` in both directions.
    pub(in super::super) fn cut(
        cluster_report: ClusterReport,
        from: &str,
        to: &str,
    ) -> ClusterReport {
        let mut cluster_report = cluster_report;
        for (node, other) in [(from, to), (to, from)] {
            cluster_report = with_report(cluster_report, node, |report| {
                let vitals = report.vitals.get_or_insert_default();
                vitals.missing_ms.insert(other.into(), 5_000);
            });
        }
        cluster_report
    }

    /// Serializes a document as clients receive it.
    pub(in super::super) fn json(document: &impl serde::Serialize) -> serde_json::Value {
        serde_json::to_value(document).unwrap()
    }
}
