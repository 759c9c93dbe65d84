//! Inspects and controls the Raft groups of a keyspace, for Rust clients and the HTTP API.
//!
//! Any node can serve a request. It reads the members' reports, submits a change to the ring or to
//! a replica, and polls the reports until they show the result.
//!
//! - `members`: chooses the members.
//! - `election`: forces an election, for which `candidate` chooses the candidate.
//! - `time`: corrects a log time that is far ahead.

mod candidate;
mod election;
mod members;
mod time;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rkv_kv::{Caller, NodeCore};
use rkv_messages::message::Report;
use rkv_messages::raft_control::{ControlError, ControlResult, RaftChange};
use rkv_messages::raft_status::{GroupStatus, RaftStatus};
use rkv_messages::request::{Remedy, Reply};
use rkv_raft::GroupId;
use rkv_ring::cluster::{AdminReply, AdminRequest};
use rkv_ring::keyspace::{Keyspace, ListedShard, RaftOptions, is_created_on_first_use};
use rkv_ring::{AdminError, Epoch, KeyspaceChange, Keyspaces, NodeName, Slot};
use rkv_vnode::View;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use crate::raft::admission::single_command;
use crate::raft::gateway::{Deadline, RaftCall};
use crate::raft::{Strong, may_run};
use crate::reply;
use crate::services::custom_names;

/// Timeout for the members' reports.
const REPORT_TIMEOUT_MS: u64 = 1_000;
/// Longer than the node core's own timeouts, which no longer fire once the node has stopped.
const CALLBACK_TIMEOUT: Duration = Duration::from_secs(15);
/// Interval between checks whether a change has completed.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum time for which a request waits for its change.
pub const MAX_TIMEOUT: Duration = Duration::from_secs(3_600);

/// A ring's lineage and epoch.
type RingVersion = (u64, Epoch);
/// Precedes every ring.
const ANY_RING: RingVersion = (0, Epoch(0));

/// One node's access to the Raft groups of a keyspace.
pub struct RaftControl {
    node_core: Arc<NodeCore>,
    strong: Arc<Strong>,
    keyspace: String,
    caller: Caller,
}

/// Returns the nodes that should host the shard of `keyspace` with this home slot.
pub fn placement(view: &View, keyspace: &Keyspace, home: Slot) -> Vec<NodeName> {
    let may_run = |node: &NodeName, machine: &str| may_run(view, node, machine);
    rkv_groups::replica_set(view.ring(), keyspace, home, may_run)
}

impl RaftControl {
    /// Creates the access. The keyspace is looked up by each request.
    pub fn new(node_core: Arc<NodeCore>, strong: Arc<Strong>, keyspace: String) -> RaftControl {
        RaftControl {
            node_core,
            strong,
            keyspace,
            caller: Caller::Node,
        }
    }

    /// Names `caller` in the log of the ring's changes.
    #[doc(hidden)]
    pub fn for_caller(self, caller: Caller) -> RaftControl {
        RaftControl { caller, ..self }
    }

    /// Returns the status of the groups. It needs no leader, and waits at most a second for slow
    /// members.
    pub async fn status(&self) -> ControlResult {
        self.status_since(ANY_RING).await
    }

    /// Makes a change, waits until it has completed, and returns the resulting status.
    pub async fn change(&self, change: RaftChange, timeout: Duration) -> ControlResult {
        let deadline = Instant::now() + timeout.min(MAX_TIMEOUT);
        match change {
            RaftChange::Options(options) => self.set_options(options, deadline).await,
            RaftChange::Members(change) => self.change_members(&change, deadline).await,
            RaftChange::Election { slot, candidate } => self.elect(slot, candidate, deadline).await,
        }
    }

    /// Returns the keyspace's number and entry, or `None` if its first request will create it.
    fn find_keyspace<'a>(
        &self,
        view: &'a View,
    ) -> Result<Option<(u32, &'a Keyspace)>, ControlError> {
        let name = &self.keyspace;
        match view.ring().keyspaces.named(name) {
            Some((_, keyspace)) if keyspace.rule.is_eventual() => {
                let text = format!("keyspace '{name}' uses quorums, so it has no Raft groups");
                Err(error(Remedy::Yours, "usage", "not_strong", text))
            }
            None if !is_created_on_first_use(name) && !custom_names(view).0.contains(name) => {
                let (keyspace, name) = (u32::MAX, name.clone());
                Err(ring_error(AdminError::NoSuchKeyspace { keyspace, name }))
            }
            keyspace => Ok(keyspace),
        }
    }

    /// Returns the state machine or service of the keyspace; `None` if it has neither.
    fn machine_name<'a>(&'a self, view: &'a View) -> Option<&'a str> {
        match view.ring().keyspaces.named(&self.keyspace) {
            Some((_, keyspace)) if keyspace.policy.partitions.is_some() => Some(&keyspace.name),
            Some((_, keyspace)) => keyspace.machine_name(),
            None => Some(self.keyspace.as_str()).filter(|name| !is_created_on_first_use(name)),
        }
    }

    async fn status_since(&self, min_ring: RingVersion) -> ControlResult {
        self.find_keyspace(&self.node_core.view())?;
        // A stopped node completes no callback, and this request must not keep its store open.

        let draining = || error(Remedy::Elsewhere, "refused", "draining", reply::DRAINING);
        if self.strong.has_ended() {
            return Err(draining());
        }
        let reports = callback(|done| self.node_core.queries().reports(REPORT_TIMEOUT_MS, done));
        let Ok(Ok(reports)) = timeout(CALLBACK_TIMEOUT, reports).await else {
            return Err(draining());
        };
        let view = self.node_core.view();
        let Some((number, keyspace)) = self.find_keyspace(&view)? else {
            return Ok(RaftStatus::default());
        };
        let shards = keyspace.shards(number);
        let groups = shards.iter().filter(|it| !it.is_expected).map(|shard| {
            let nodes = placement(&view, keyspace, shard.home).into_iter().collect();
            let reports = reports_on(group_id(&view, shard), &reports);
            GroupStatus::new(shard, nodes, &reports, min_ring)
        });
        Ok(RaftStatus::new(keyspace, groups.collect()))
    }

    /// Bootstraps the groups as the keyspace's first request would, unless they exist.
    async fn bootstrap(&self, deadline: Instant) -> Result<(), ControlError> {
        let (view, name) = (self.node_core.view(), &self.keyspace);
        if self
            .find_keyspace(&view)?
            .is_some_and(|(_, it)| it.group.is_some())
        {
            return Ok(());
        }
        if (self.machine_name(&view)).is_some_and(|machine| !self.strong.has_machine(machine)) {
            let text = format!("this node does not run the machine {name}; use one that does");
            return Err(error(Remedy::Elsewhere, "refused", "no_such_machine", text));
        }
        let remaining = deadline.saturating_duration_since(Instant::now());
        let ping = single_command(vec!["ping".into()]);
        let ping = RaftCall::new(name, ping, Deadline::AfterMs(remaining.as_millis() as u64));
        let result = callback(|done| {
            self.strong.gateway().submit(ping, done);
        });
        match result.await?.map_err(reply::from_raft_failure) {
            Err(Reply::Refused(error)) => Err(ControlError { error, node: None }),
            _ => Ok(()),
        }
    }

    async fn set_options(&self, options: RaftOptions, deadline: Instant) -> ControlResult {
        let view = self.node_core.view();
        let (name, settings) = (self.keyspace.clone(), options.settings());
        if self.find_keyspace(&view)?.is_none() {
            // Invalid options must not create the keyspace, so try them on a scratch table.
            let (name, mut trial) = ("trial".to_owned(), settings.clone());
            trial.0.insert("rule".to_owned(), "strong".to_owned());
            let create = KeyspaceChange::Create {
                name,
                settings: trial,
            };
            let tried = Keyspaces::default().after(&create, view.ring().replicas);
            tried.map_err(ring_error)?;
            self.bootstrap(deadline).await?;
        }
        self.submit(KeyspaceChange::Set { name, settings }).await?;
        // A slow member adopts the options later, so reaching the deadline is not an error.
        while !self.node_core.view().all_reachable_agree() && pause(deadline).await {}
        self.status().await
    }

    /// Changes the ring and returns the version that has the change.
    async fn submit(&self, change: KeyspaceChange) -> Result<RingVersion, ControlError> {
        let request = AdminRequest::Keyspace(change);
        let reply = callback(|done| self.node_core.admin_for(self.caller.clone(), request, done));
        let reply = timeout(CALLBACK_TIMEOUT, reply)
            .await
            .map_err(|_| stopping())??;
        let ring = match reply.map_err(ring_error)? {
            AdminReply::Done { ring } => ring,
            AdminReply::Plan(_) => self.node_core.view().id(),
        };
        Ok((ring.lineage, ring.epoch))
    }

    fn no_leader(&self) -> ControlError {
        let name = &self.keyspace;
        let view = self.node_core.view();
        let keyspace = view.ring().keyspaces.named(name);
        let text = match keyspace.is_some_and(|(_, it)| it.group.is_some()) {
            true => format!(
                "keyspace '{name}' has no leader: start a majority of the members that `rkv raft \
                 status {name}` lists"
            ),
            false => format!("keyspace '{name}' has no leader yet: send it a request first"),
        };
        error(Remedy::Again, "refused", "no_leader", text)
    }
}

pub(super) fn group_id(view: &View, shard: &ListedShard<'_>) -> GroupId {
    GroupId {
        cluster: view.ring().cluster,
        number: shard.number,
        generation: shard.generation,
    }
}

/// Returns each node's report on its replica of a group.
fn reports_on(
    group: GroupId,
    reports: &BTreeMap<NodeName, Report>,
) -> BTreeMap<&NodeName, &rkv_messages::groups::GroupReport> {
    let replicas = reports.iter().filter_map(|(node, report)| {
        let replica = report.groups.iter().find(|it| it.group == group)?;
        Some((node, replica))
    });
    replicas.collect()
}

/// Waits for the next poll. Returns `false` instead if that would be after the deadline.
async fn pause(deadline: Instant) -> bool {
    let has_time = Instant::now() + POLL_INTERVAL < deadline;
    if has_time {
        sleep(POLL_INTERVAL).await;
    }
    has_time
}

/// Starts an operation that has its own timeout, and waits for its callback.
async fn callback<T: Send + 'static>(
    start: impl FnOnce(rkv_kv::Done<T>),
) -> Result<T, ControlError> {
    let (sender, receiver) = oneshot::channel();
    start(Box::new(move |result| drop(sender.send(result))));
    receiver.await.map_err(|_| stopping())
}

fn stopping() -> ControlError {
    let text = "the node stopped before it replied";
    error(Remedy::Unknown, "internal", "stopping", text)
}

fn error(remedy: Remedy, kind: &str, reason: &str, text: impl Into<String>) -> ControlError {
    let error = reply::request_error(remedy, kind, reason, text);
    ControlError { error, node: None }
}

/// Returns an error that a node of the request has caused.
fn node_error(reason: &str, node: &NodeName, problem: &str) -> ControlError {
    ControlError {
        node: Some(node.clone()),
        ..error(
            Remedy::Yours,
            "refused",
            reason,
            format!("{node} {problem}"),
        )
    }
}

fn ring_error(rejection: AdminError) -> ControlError {
    let (remedy, kind) = match rejection {
        AdminError::BadProperty { .. } | AdminError::NoSuchKeyspace { .. } => {
            (Remedy::Yours, "usage")
        }
        AdminError::TooOld { .. } => (Remedy::Yours, "refused"),
        AdminError::NoMajority => (Remedy::Unknown, "refused"),
        _ => (Remedy::Again, "refused"),
    };
    error(remedy, kind, rejection.word(), rejection.message())
}
