//! Collects the reports of all members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rkv_kv::replica::KV;
use rkv_messages::message::{CopyState, HintReport, Report, Totals, Vitals};
use rkv_messages::trouble::Trouble;
use rkv_ring::{NodeName, Partition, Ring};
use rkv_vnode::View;

use super::Http;
use super::awaited::answer_to;
use super::error::ApiError;

/// How long members have to report.
const REPORT_WITHIN_MS: u64 = 1_000;
/// Gossip speaks of a newcomer within this.
const NEW_MS: u64 = 5_000;
/// How often it is looked whether copies are numbered by the latest ring.
const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// The ring that this node routes by, who is up, and what those who are say of themselves.
pub(crate) struct Survey {
    pub(crate) view: Arc<View>,
    pub(crate) reports: BTreeMap<NodeName, Report>,
    /// Copies of keys that answer for their places and count, by node; what they hold.
    serving: BTreeMap<NodeName, BTreeMap<Partition, Totals>>,
    /// Unix time by the clocks of most members, as far as this node knows.
    pub(crate) wall_ms: u64,
}

impl Survey {
    /// Asks all members that can be reached.
    pub(crate) async fn take(http: &Http) -> Result<Survey, ApiError> {
        Survey::take_within(http, REPORT_WITHIN_MS).await
    }

    /// The same for who waits for no member any longer than this.
    pub(crate) async fn take_within(http: &Http, within_ms: u64) -> Result<Survey, ApiError> {
        let stopping = |_| ApiError::internal("stopping", "the node is stopping");
        let _permit = http.surveys.acquire().await.map_err(stopping)?;
        let engine = &http.engine;
        // For a moment it goes by no ring that the others go by.
        let until_ms = engine.now_ms() + within_ms;
        while engine.host().renumbers() && engine.now_ms() < until_ms {
            tokio::time::sleep(LOOK_AGAIN).await;
        }
        let reports = answer_to(|done| engine.reports(within_ms, done)).await?;
        let mut survey = Survey::new(engine.view(), reports);
        let ahead_ms = survey.clock_ahead_ms(engine.me());
        survey.wall_ms = engine.wall_ms().saturating_add_signed(-ahead_ms);
        Ok(survey)
    }

    pub(crate) fn new(view: Arc<View>, reports: BTreeMap<NodeName, Report>) -> Survey {
        let serves = |state| {
            use CopyState::*;
            matches!(state, Serving | Sending | Forwarding)
        };
        let copies = |report: &Report| {
            let copies = report.copies.iter();
            let serving = copies.filter(|copy| copy.copy.service == KV && serves(copy.state));
            serving
                .map(|copy| (copy.copy.partition, copy.totals))
                .collect()
        };
        let serving = reports
            .iter()
            .map(|(node, report)| (node.clone(), copies(report)))
            .collect();
        Survey {
            view,
            reports,
            serving,
            wall_ms: 0,
        }
    }

    pub(crate) fn ring(&self) -> &Ring {
        self.view.ring()
    }

    /// Whether `node` does not answer. Of a newcomer nothing is known for a moment.
    pub(crate) fn is_gone(&self, node: &NodeName) -> bool {
        let missing_ms = self.vitals(self.view.me());
        let missing_ms = missing_ms.and_then(|vitals| vitals.missing_ms.get(node));
        let is_new = missing_ms.is_none_or(|ms| *ms < NEW_MS);
        match self.view.known(node) {
            None => !is_new,
            Some(is_up) => !is_up,
        }
    }

    /// Whether `node` is up and its copy of `partition` answers for its places and counts.
    pub(crate) fn is_serving(&self, node: &NodeName, partition: Partition) -> bool {
        self.view.is_up(node) && self.serving_totals(node, partition).is_some()
    }

    /// The same, and it takes what is written to it.
    pub(crate) fn is_storing(&self, node: &NodeName, partition: Partition) -> bool {
        let refuses = self.troubles_of(node).any(|t| t.cause.refuses_writes());
        !refuses && self.is_serving(node, partition)
    }

    /// What `node` says is wrong with it.
    pub(crate) fn troubles_of(&self, node: &NodeName) -> impl Iterator<Item = &Trouble> {
        self.reports.get(node).into_iter().flat_map(|r| &r.troubles)
    }

    /// How `node` is, if it has said so.
    pub(crate) fn vitals(&self, node: &NodeName) -> Option<&Vitals> {
        self.reports.get(node)?.vitals.as_ref()
    }

    /// How far the clock of `node` is ahead of its peers', by its own account.
    pub(crate) fn clock_ahead_ms(&self, node: &NodeName) -> i64 {
        self.vitals(node).map_or(0, |vitals| vitals.clock_ahead_ms)
    }

    /// Whether `from` gets through to `to`, as far as it has said so, and this node to both.
    pub(crate) fn reaches(&self, from: &NodeName, to: &NodeName) -> bool {
        let misses = |vitals: &Vitals| vitals.missing_ms.contains_key(to);
        let is_up = self.view.is_up(to);
        let is_missed = self.vitals(from).map(misses);
        match from == self.view.me() {
            true => is_up && !is_missed.unwrap_or(false),
            false => from == to || !is_missed.unwrap_or(!is_up),
        }
    }

    /// What `node` holds of `partition`, as far as it has reported.
    pub(crate) fn serving_totals(&self, node: &NodeName, partition: Partition) -> Option<Totals> {
        self.serving.get(node)?.get(&partition).copied()
    }

    /// What the fullest owner of `partition` but `node` holds, as far as they have reported.
    pub(crate) fn others_totals(&self, node: &NodeName, partition: Partition) -> Option<Totals> {
        let owners = self.ring().row(partition).iter();
        let others = owners.filter(|owner| *owner != node);
        let held = others.filter_map(|owner| self.serving_totals(owner, partition));
        held.max_by_key(|totals| totals.entries)
    }

    /// Partitions of whose keys somebody holds hints.
    pub(crate) fn hinted(&self) -> BTreeSet<Partition> {
        let hints = self.reports.values().flat_map(|report| &report.hints);
        let held = hints.filter(|hint| hint.keys > 0);
        held.map(|hint| hint.copy.partition).collect()
    }

    /// Traces of what was deleted, once for each copy; and what those that are old enough to go wait for.
    pub(crate) fn traces(&self) -> (u64, BTreeSet<String>) {
        let traces = self.reports.values().map(|report| report.traces).sum();
        let waits = self.reports.values();
        let waits = waits.filter_map(|report| report.reaping_waits_for.clone());
        (traces, waits.collect())
    }

    /// Keys for which somebody holds a hint, once for each holder.
    pub(crate) fn hints(&self) -> u64 {
        let hints = self.reports.values().flat_map(|report| &report.hints);
        hints.map(|hint| hint.keys).sum()
    }

    /// Whether these hints are on their way to somebody who can be reached: others only wait.
    pub(crate) fn can_drain(&self, hint: &HintReport) -> bool {
        let absent = &hint.waiting_for;
        hint.keys > 0 && (absent.is_empty() || absent.iter().any(|node| self.view.is_up(node)))
    }

    /// Whether every reachable member has reported this node's ring.
    pub(crate) fn agrees(&self) -> bool {
        let (id, digest) = (self.view.id(), self.ring().digest().to_string());
        let mut reachable = self.view.peers_up().chain([self.view.me()]);
        reachable.all(|node| {
            let report = self.reports.get(node);
            report.is_some_and(|report| report.ring == Some(id) && report.digest == digest)
        })
    }
}

/// Clusters to make documents of.
#[cfg(test)]
pub(crate) mod fixture {
    use rkv_messages::message::{CopyId, CopyReport, TransferKind, TransferReport};
    use rkv_messages::trouble::Cause;
    use rkv_ring::cluster::{Identity, Stored};
    use rkv_ring::plan::{commit, stage_join};
    use rkv_ring::{Addresses, ClusterId, Incarnation, Member, PartitionCount, Status, moves};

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

    /// The ring of node1 alone, 16 partitions and 3 replicas.
    pub(in super::super) fn founded() -> Ring {
        let q = PartitionCount::new(16).unwrap();
        let stored = Stored::found(&identity(1), ClusterId(7), "rkv", q, 3);
        (*stored.ring).clone()
    }

    /// `ring` with the joins of these nodes staged.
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

    /// node1 to node3, where the moves of the commit have begun.
    pub(in super::super) fn committed() -> Ring {
        commit(&joining(founded(), &[2, 3]), None, 0).unwrap()
    }

    /// node1 to node3 (more: to node`count`), settled.
    pub(in super::super) fn cluster(count: u32) -> Ring {
        let others: Vec<u32> = (2..=count).collect();
        let mut ring = commit(&joining(founded(), &others), None, 0).unwrap();
        while let Some(&partition) = ring.moves.keys().next() {
            moves::complete(&mut ring, partition);
        }
        ring
    }

    pub(in super::super) fn copy(partition: u16) -> CopyId {
        CopyId {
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

    /// As node1 sees it: all members are up but `down`, and each that is has reported that it serves what it owns, 10
    /// keys and 1000 bytes a copy.
    pub(in super::super) fn survey(ring: Ring, down: &[&str]) -> Survey {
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
                    .map(|partition| CopyReport {
                        copy: copy(partition.0),
                        state: CopyState::Serving,
                        totals: Totals {
                            entries: 10,
                            bytes: 1000,
                            hash: 1,
                        },
                        live: 10,
                        ending: 0,
                        elsewhere: Vec::new(),
                        whole: true,
                        asked: 0,
                    })
                    .collect(),
                ..Report::default()
            };
            reports.insert(name.clone(), report);
        }
        Survey::new(Arc::new(view), reports)
    }

    /// The same survey, one report edited.
    pub(in super::super) fn reporting(
        survey: Survey,
        node: &str,
        edit: impl FnOnce(&mut Report),
    ) -> Survey {
        let mut reports = survey.reports;
        edit(reports.get_mut(&NodeName::from(node)).unwrap());
        Survey::new(survey.view, reports)
    }

    /// The same survey, where `node` has this trouble, since ten seconds after 1970 began.
    pub(in super::super) fn troubled(survey: Survey, node: &str, cause: Cause) -> Survey {
        reporting(survey, node, |report| {
            report.troubles.push(Trouble {
                cause,
                what: format!("it has {}", cause.as_str()),
                remedy: "mend it".to_owned(),
                since_ms: 10_000,
            });
        })
    }

    /// The same survey, where `from` and `to` get no connection to each other.
    pub(in super::super) fn cut(survey: Survey, from: &str, to: &str) -> Survey {
        let mut survey = survey;
        for (node, other) in [(from, to), (to, from)] {
            survey = reporting(survey, node, |report| {
                let vitals = report.vitals.get_or_insert_default();
                vitals.missing_ms.insert(other.into(), 5_000);
            });
        }
        survey
    }

    /// A document as its readers get it.
    pub(in super::super) fn json(document: &impl serde::Serialize) -> serde_json::Value {
        serde_json::to_value(document).unwrap()
    }
}
