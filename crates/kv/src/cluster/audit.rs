//! Logs each requested change of the ring with its caller.
//!
//! Only the node that has received the request logs it, so a change appears once in the cluster's
//! logs. The claimant's own changes, such as the completion of a handoff, are not requests.

use std::fmt;
use std::net::SocketAddr;

use rkv_ring::change_log::ChangeLogChange;
use rkv_ring::cluster::{AdminReply, AdminRequest};
use rkv_ring::handoff::HandoffChange;
use rkv_ring::keyspace::Settings;
use rkv_ring::quorum_log::QuorumChange;
use rkv_ring::{AdminError, KeyspaceChange, NodeName, Ring, RingId};

const LOG_TARGET: &str = "rkv_audit";

/// The origin of a request to change the ring.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Caller {
    /// A background task of this node, or the program that embeds it.
    #[default]
    Node,
    /// A client of the HTTP API, such as the command line.
    Http(SocketAddr),
    /// A Redis client.
    Redis(SocketAddr),
    /// A Rust client.
    Rust {
        /// The name of its connection, which ends with its address.
        connection: NodeName,
        /// The ACL user. `None` if it has proved the client secret, or needs none.
        user: Option<String>,
    },
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Caller::Node => write!(f, "this node"),
            Caller::Http(address) => write!(f, "HTTP client {address}"),
            Caller::Redis(address) => write!(f, "Redis client {address}"),
            Caller::Rust { connection, user } => {
                write!(f, "Rust client {connection}")?;
                user.iter().try_for_each(|user| write!(f, " as {user}"))
            }
        }
    }
}

/// A request that is logged once its result is known.
pub(super) struct AuditRecord {
    caller: Caller,
    change: String,
    ring_before: RingId,
}

impl AuditRecord {
    /// Returns `None` if the request cannot change the ring.
    pub(super) fn of(caller: Caller, request: &AdminRequest, ring: &Ring) -> Option<AuditRecord> {
        Some(AuditRecord {
            caller,
            change: describe(request, ring)?,
            ring_before: ring.id(),
        })
    }

    /// Logs the request if it has changed the ring, or may have.
    pub(super) fn log(&self, result: &Result<AdminReply, AdminError>) {
        // Both fields are logged as strings, whose control characters are escaped.
        let caller = self.caller.to_string();
        let change = self.change.as_str();
        match result {
            Ok(AdminReply::Done { ring }) if *ring != self.ring_before => {
                let epoch = ring.epoch.0;
                tracing::info!(target: LOG_TARGET, change, caller, epoch, "changed the ring");
            }
            // Background tasks repeat their requests for as long as there is no majority.
            Err(AdminError::NoMajority) if self.caller != Caller::Node => {
                tracing::warn!(
                    target: LOG_TARGET,
                    change, caller, "a change of the ring was not confirmed, and may still take effect"
                );
            }
            _ => {}
        }
    }
}

fn describe(request: &AdminRequest, ring: &Ring) -> Option<String> {
    Some(match request {
        AdminRequest::Plan
        | AdminRequest::Recover {
            accepted: false, ..
        } => return None,
        AdminRequest::Join { peer } => format!("stage a join through {peer}"),
        AdminRequest::Leave { node } => format!("stage the departure of {node}"),
        AdminRequest::Remove { node } => format!("stage the removal of {node}"),
        AdminRequest::Replace { node, with, force } => {
            let kind = if *force {
                "forced replacement"
            } else {
                "replacement"
            };
            format!("stage the {kind} of {node} by {with}")
        }
        AdminRequest::Weight { node, weight } => format!("stage weight {weight} for {node}"),
        AdminRequest::Zone { node, zone } => {
            format!(
                "stage zone {} for {node}",
                zone.as_deref().unwrap_or("(none)")
            )
        }
        AdminRequest::Resize { partitions } => {
            format!("stage a resize to {} partitions", partitions.get())
        }
        AdminRequest::Placement(placement) => format!("stage the placement {placement}"),
        AdminRequest::Down { node } => format!("mark {node} as down"),
        AdminRequest::Commit { .. } => "commit the staged changes".to_owned(),
        AdminRequest::Clear => "clear the staged changes".to_owned(),
        AdminRequest::Cancel => "cancel the transfers".to_owned(),
        AdminRequest::Recover { without, .. } => format!("recover without {}", list(without)),
        AdminRequest::Upgrade => "upgrade the formats".to_owned(),
        AdminRequest::Databases(mapping) => format!("make {} database 0", mapping.first()),
        AdminRequest::PauseService { name, is_paused } => match is_paused {
            true => format!("pause the service {name}"),
            false => format!("resume the service {name}"),
        },
        AdminRequest::Flush { keyspace, .. } => format!("flush {}", name_of(ring, *keyspace)),
        AdminRequest::Handoff(HandoffChange::Pause) => "pause the transfers".to_owned(),
        AdminRequest::Handoff(HandoffChange::Resume) => "resume the transfers".to_owned(),
        AdminRequest::Handoff(HandoffChange::Limit(limit)) => match limit {
            Some(limit) => format!("limit the transfers to {limit}"),
            None => "reset the limit of transfers".to_owned(),
        },
        AdminRequest::Keyspace(change) => describe_keyspace_change(change),
        AdminRequest::ChangeLog(change) => describe_log_change(change, ring),
    })
}

fn describe_keyspace_change(change: &KeyspaceChange) -> String {
    let with = |settings: &Settings| {
        let properties = settings.0.iter();
        String::from_iter(properties.map(|(name, value)| format!(" {name}={value}")))
    };
    match change {
        KeyspaceChange::Create { name, settings } | KeyspaceChange::Machines { name, settings } => {
            format!("create keyspace {name}{}", with(settings))
        }
        KeyspaceChange::Register {
            name,
            machine,
            settings,
            ..
        } => {
            format!("create keyspace {name} machine={machine}{}", with(settings))
        }
        KeyspaceChange::Set { name, settings } => format!("set keyspace {name}{}", with(settings)),
        KeyspaceChange::Drop { name } => format!("drop keyspace {name}"),
        KeyspaceChange::Begin {
            name, over: None, ..
        } => {
            format!("bootstrap the Raft group of {name}")
        }
        KeyspaceChange::Begin { name, .. } => format!("replace a lost Raft group of {name}"),
        KeyspaceChange::Shards { name, .. } => format!("advance a split or merge of {name}"),
        KeyspaceChange::Members { name, members, .. } if members.is_empty() => {
            format!("let the ring place the Raft groups of {name}")
        }
        KeyspaceChange::Members { name, members, .. } => {
            format!("place the Raft groups of {name} on {}", list(members))
        }
        KeyspaceChange::EndStage { name, .. } => format!("advance the change of n of {name}"),
        KeyspaceChange::Stage { name, .. } => format!("begin a replacement of keyspace {name}"),
        KeyspaceChange::Swap { staged } => format!("replace a keyspace by {staged}"),
        KeyspaceChange::Fence { staged } => format!("reject writes to the target of {staged}"),
    }
}

fn describe_log_change(change: &ChangeLogChange, ring: &Ring) -> String {
    let for_standby = |keyspaces: &[KeyspaceChange]| {
        let changes = keyspaces.iter().map(describe_keyspace_change);
        let changes = String::from_iter(changes.map(|change| format!("; {change}")));
        format!("update the state of the standby{changes}")
    };
    match change {
        ChangeLogChange::Enable => "enable the change log".to_owned(),
        ChangeLogChange::AddConsumer(name) => format!("retain changes for {name}"),
        ChangeLogChange::RemoveConsumer(name) => format!("stop retaining changes for {name}"),
        ChangeLogChange::Standby(change) => for_standby(&change.keyspaces),
        ChangeLogChange::Quorum(change) => match &**change {
            QuorumChange::AddConsumer(name) => {
                format!("retain the changes of quorum keyspaces for {name}")
            }
            QuorumChange::Pair { keyspaces, .. } => for_standby(keyspaces),
            QuorumChange::Flush { keyspace, .. } => {
                format!("flush {} as the other site has", name_of(ring, *keyspace))
            }
        },
    }
}

fn name_of(ring: &Ring, number: u32) -> String {
    match ring.keyspaces.0.get(&number) {
        Some(keyspace) => format!("keyspace {}", keyspace.name),
        None => format!("keyspace number {number}"),
    }
}

fn list<'a>(nodes: impl IntoIterator<Item = &'a NodeName>) -> String {
    Vec::from_iter(nodes.into_iter().map(NodeName::as_str)).join(", ")
}
