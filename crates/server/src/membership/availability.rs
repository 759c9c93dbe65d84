//! One pure description of the replicas that each keyspace, state machine and service needs.
//!
//! Readiness, cluster health, `can-stop` and plans are derived from [`requirements`] and its parts,
//! so that they agree. They differ only in their evidence: a member that has not reported counts as
//! busy for readiness, and as lost for `can-stop`.
//!
//! - [`Quorum`]: the replicas that a request needs in each partition.
//! - [`ShardQuorum`]: those that a shard's Raft group needs, and their state.
//! - [`CatchUp`]: keeps a starting node unready until its Raft replicas count.

use std::fmt;

use rkv_quorum::policy::Defaults;
use rkv_ring::keyspace::{Keyspace, staging};
use rkv_ring::quorum_log::source_of;
use rkv_vnode::View;

use crate::membership::convergence::Reports;
use crate::services::custom_names;

pub use rkv_kv::cluster::quorums::{Ability, Quorum};

pub use crate::raft::catch_up::CatchUp;
pub use crate::raft::shard_quorum::ShardQuorum;

/// The owner of some data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Subject {
    /// A quorum or Raft keyspace, which may be hidden.
    Keyspace(String),
    /// A state machine, by the name of its keyspace.
    Machine(String),
    /// A user-defined service.
    Service(String),
}

impl Subject {
    fn of(keyspace: &Keyspace) -> Subject {
        match keyspace.machine_name() {
            Some(_) => Subject::Machine(keyspace.name.clone()),
            None => Subject::Keyspace(keyspace.name.clone()),
        }
    }

    /// Returns the name, without the kind.
    pub fn name(&self) -> &str {
        let (Subject::Keyspace(name) | Subject::Machine(name) | Subject::Service(name)) = self;
        name
    }

    /// Returns `keyspace`, `machine` or `service`.
    pub fn kind(&self) -> &'static str {
        match self {
            Subject::Keyspace(_) => "keyspace",
            Subject::Machine(_) => "machine",
            Subject::Service(_) => "service",
        }
    }
}

impl fmt::Display for Subject {
    /// Describes a hidden keyspace by its purpose.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.name();
        if let Some((source, _)) = source_of(name) {
            write!(f, "the change log of keyspace {source}")
        } else if let Some(target) = staging::target_of(name) {
            write!(f, "the incoming copy of keyspace {target}")
        } else {
            write!(f, "{} {name}", self.kind())
        }
    }
}

/// The kind of request that a requirement applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Requests {
    /// Reads, and the commands that read before they write.
    Reads,
    /// Writes.
    Writes,
    /// Both.
    All,
}

/// The replicas that a requirement consists of.
pub enum Need<'a> {
    /// This quorum in every partition.
    Partitions(Quorum),
    /// The quorum of every shard.
    Shards(Vec<ShardQuorum<'a>>),
}

/// The replicas that some requests need when they use the default options.
pub struct Requirement<'a> {
    /// The target of the requests.
    pub subject: Subject,
    /// Their kind.
    pub requests: Requests,
    /// The replicas.
    pub need: Need<'a>,
}

/// Returns the requirements of all keyspaces, state machines and services. `defaults` are this
/// node's `default.*` settings.
pub fn requirements<'a>(
    view: &'a View,
    reports: &'a Reports,
    defaults: &Defaults,
) -> Vec<Requirement<'a>> {
    let ring = view.ring();
    let mut all = Vec::new();
    let mut shards = ShardQuorum::all(view, reports).into_iter().peekable();
    for (_, keyspace) in ring.keyspaces.all() {
        let mut add = |requests, need| {
            all.push(Requirement {
                subject: Subject::of(keyspace),
                requests,
                need,
            });
        };
        if keyspace.rule.is_eventual() {
            if let Some(quorum) = Quorum::of_reads(keyspace, defaults, ring.replicas) {
                add(Requests::Reads, Need::Partitions(quorum));
            }
            for quorum in Quorum::of_writes(keyspace, defaults, ring.replicas) {
                add(Requests::Writes, Need::Partitions(quorum));
            }
        } else {
            let next = || shards.next_if(|shard| shard.keyspace.name == keyspace.name);
            add(
                Requests::All,
                Need::Shards(std::iter::from_fn(next).collect()),
            );
        }
    }
    let (_, services) = custom_names(view);
    all.extend(services.into_iter().filter_map(|name| {
        Some(Requirement {
            subject: Subject::Service(name.clone()),
            requests: Requests::All,
            need: Need::Partitions(Quorum::Service {
                id: view.service_named(&name)?,
                name,
            }),
        })
    }));
    all
}
