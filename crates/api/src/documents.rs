//! The JSON documents between a node and the command line, field by field.
//!
//! Scripts read the same documents, so fields are only ever added. Readers do without fields that they do not need, since a
//! node may be older than the command line. Requests have no field that the node does not know.
//!
//! Requests for changes and their answers are written and read as these types. What a node tells of the cluster is written by
//! `http`, from the ring's own types, and only read as these.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// `POST /v1/cluster/join`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JoinRequest {
    /// Peer address of a node of the cluster to join.
    pub peer: String,
}

/// `POST /v1/cluster/leave`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LeaveRequest {
    /// Who is to leave; none: the node that is asked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

/// `POST /v1/cluster/remove`, `/v1/cluster/down`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AboutNode {
    /// Whom it is about.
    pub node: String,
}

/// `POST /v1/cluster/replace`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReplaceRequest {
    /// Who goes.
    pub node: String,
    /// Who is joining and takes its places.
    pub with: String,
    /// Whether nothing is handed off.
    #[serde(default)]
    pub force: bool,
}

/// `POST /v1/cluster/weight`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WeightRequest {
    /// Whose.
    pub node: String,
    /// Relative to the others'.
    pub weight: f64,
}

/// `POST /v1/cluster/zone`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ZoneRequest {
    /// Whose.
    pub node: String,
    /// None: that of all who name none.
    pub zone: Option<String>,
}

/// `POST /v1/cluster/resize`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ResizeRequest {
    /// How many there are to be: a power of two from 8 to 16384.
    pub partitions: u16,
}

/// `POST /v1/cluster/commit`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CommitRequest {
    /// The plan that was seen; none: whatever is staged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
}

/// `POST /v1/ping`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PingRequest {
    /// What is routed through the ring; the answer is one more.
    pub value: i64,
}

/// `POST /v1/kv/get`, `/v1/kv/put`, `/v1/kv/delete`. Exactly one of `key` and `key_base64` is given.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct KvRequest {
    /// The key, when it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_base64: Option<String>,
    /// The value of a put.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
    /// None: `default`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keyspace: Option<String>,
    /// Copies asked; none: the keyspace's. So are the others.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub n: Option<u32>,
    /// Answers that a get waits for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub r: Option<u32>,
    /// Copies that a put or delete waits for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub w: Option<u32>,
    /// Of the answers to a get, how many must be owners'.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pr: Option<u32>,
    /// Of the copies of a put or delete, how many must be owners'.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pw: Option<u32>,
    /// How long it may take; none: `request.timeout_ms`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
    /// What an earlier answer gave as its context.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub context: Option<String>,
}

/// One replica's answer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Replica {
    /// Who answered.
    pub node: String,
    /// For which partition.
    pub partition: u16,
    /// For which place of the row.
    pub replica: u8,
    /// `primary` or `fallback`.
    pub role: String,
    /// `ok`, `notfound`, `stale`, `timeout`, `busy` or `error: TEXT`.
    pub result: String,
}

/// The answer to a put or delete.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PutAnswer {
    /// Always; a failure is an error document.
    pub ok: bool,
    /// `finished`.
    pub reason: String,
    /// To be given with the next write of this key.
    #[serde(default)]
    pub context: Option<String>,
    /// Those that had answered when the quorum was met.
    #[serde(default)]
    pub replicas: Vec<Replica>,
}

/// One of several values that were written side by side.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct OneValue {
    /// Null when it is not UTF-8.
    pub value: Option<String>,
    /// The same in any case.
    pub value_base64: String,
}

/// The answer to a get.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct GetAnswer {
    /// Whether there is a value.
    pub found: bool,
    /// The value; null when it is not UTF-8 or not there.
    pub value: Option<String>,
    /// The value; null when it is not there.
    pub value_base64: Option<String>,
    /// All values that were written side by side, the latest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub siblings: Vec<OneValue>,
    /// To be given with the next write of this key.
    #[serde(default)]
    pub context: Option<String>,
    /// `finished`.
    pub reason: String,
    /// Those that had answered when the quorum was met.
    #[serde(default)]
    pub replicas: Vec<Replica>,
}

/// The answer to a ping.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Pong {
    /// One more than what was sent.
    pub pong: i64,
    /// Who answered.
    pub node: String,
    /// For which partition.
    pub partition: u16,
}

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Member {
    /// Its name.
    pub name: String,
    /// `joining`, `valid`, `leaving`, `exiting` or `down`.
    pub status: String,
    /// Whether the node that answers can reach it.
    #[serde(default = "yes")]
    pub reachable: bool,
    /// Share of first replicas now, in percent.
    pub ring_percent: f64,
    /// The same when all transfers are done; null when nothing is pending.
    pub pending_percent: Option<f64>,
    /// Copies held.
    #[serde(default)]
    pub vnodes: usize,
    /// Its peer address. It and the rest are null in a plan.
    #[serde(default)]
    pub peer: Option<String>,
    /// Its Redis address.
    #[serde(default)]
    pub redis: Option<String>,
    /// Its HTTP address.
    #[serde(default)]
    pub http: Option<String>,
    /// Its zone.
    #[serde(default)]
    pub zone: Option<String>,
    /// Its weight.
    #[serde(default)]
    pub weight: Option<f64>,
    /// The version that it runs.
    #[serde(default)]
    pub version: Option<String>,
    /// Since when it runs, in Unix time.
    #[serde(default)]
    pub up_since_ms: Option<u64>,
    /// Since when it cannot be reached.
    #[serde(default)]
    pub unreachable_since_ms: Option<u64>,
    /// Free bytes of its disk.
    #[serde(default)]
    pub disk_free_bytes: Option<u64>,
    /// How far its clock is ahead of its peers'; below 0: behind.
    #[serde(default)]
    pub clock_ahead_ms: Option<i64>,
}

fn yes() -> bool {
    true
}

/// `GET /v1/cluster/members`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Members {
    /// The cluster's id.
    pub cluster: String,
    /// The ring's number.
    pub epoch: u64,
    /// Who writes the next ring.
    pub claimant: Option<String>,
    /// Everybody, by name.
    pub members: Vec<Member>,
}

/// `GET /v1/cluster/status`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ClusterStatus {
    /// Same ring everywhere, no transfer, no hint for a reachable member.
    pub settled: bool,
    /// Every reachable member holds the same ring.
    pub ring_ready: bool,
    /// The ring's number.
    pub epoch: u64,
    /// Its digest, in hex.
    pub ring_digest: String,
    /// Transfers that wait.
    pub transfers_pending: u64,
    /// Transfers that run.
    pub transfers_active: u64,
    /// Hints held anywhere.
    pub hints: u64,
    /// Members that cannot be reached.
    pub unreachable: Vec<String>,
    /// Whether operators hold transfers.
    #[serde(default)]
    pub handoff_paused: bool,
    /// Which members the cluster waits for, and why.
    #[serde(default)]
    pub waits_for: Vec<String>,
}

/// `GET /v1/cluster/ring`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RingTable {
    /// The ring's number.
    pub epoch: u64,
    /// Q.
    pub partitions: u16,
    /// N.
    pub replicas: u8,
    /// A row of N owners a partition.
    pub owners: Vec<Vec<String>>,
}

/// `GET /v1/cluster/ring?key=KEY`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct KeyPlace {
    /// The key.
    pub key: String,
    /// Its slot.
    pub slot: u16,
    /// Its partition.
    pub partition: u16,
    /// Who is asked for it now, in order.
    pub preflist: Vec<Place>,
}

/// One place of a preference list.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Place {
    /// Who.
    pub node: String,
    /// For which place of the row.
    pub replica: u8,
    /// `primary` or `fallback`.
    pub role: String,
}

/// A staged change.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Change {
    /// `join`, `leave`, ...
    pub action: String,
    /// Whom it is about; left out where it is the whole ring.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub node: String,
    /// Who takes its places.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub with: Option<String>,
    /// Its share from then on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weight: Option<f64>,
    /// Its failure domain from then on; null: that of all who name none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<Option<String>>,
    /// How many partitions there are to be.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partitions: Option<u16>,
}

/// A transfer that a plan would start.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PlannedTransfer {
    /// `ownership`.
    pub kind: String,
    /// Of which partition.
    pub partition: u16,
    /// From whom.
    pub from: String,
    /// To whom.
    pub to: String,
    /// Keys that the source holds; 0 when it cannot be asked.
    #[serde(default)]
    pub keys: u64,
    /// Their bytes.
    #[serde(default)]
    pub bytes: u64,
}

/// `GET /v1/cluster/plan`. With nothing staged `plan` is null and the lists are empty.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Plan {
    /// Its id.
    pub plan: Option<String>,
    /// The ring's number.
    #[serde(default)]
    pub epoch: u64,
    /// What is staged.
    #[serde(default)]
    pub changes: Vec<Change>,
    /// Members as the commit leaves them.
    #[serde(default)]
    pub members: Vec<Member>,
    /// What will be copied.
    #[serde(default)]
    pub transfers: Vec<PlannedTransfer>,
    /// Copies that are lost, by who fills them again from the other owners.
    #[serde(default)]
    pub refills: Vec<PlannedTransfer>,
    /// What should be known before.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// The answer to join and leave.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Staged {
    /// Always.
    pub ok: bool,
    /// What has been staged.
    pub staged: Change,
    /// The ring that lists it: of the cluster that a joiner is on its way into.
    #[serde(default)]
    pub epoch: u64,
}

/// `POST /v1/cluster/recover`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecoverRequest {
    /// Who is gone for good; nobody: only strong keyspaces that lost most of their copies go on from what is left.
    #[serde(default)]
    pub without: Vec<String>,
    /// Whether what may be lost is accepted.
    #[serde(default)]
    pub accept_data_loss: bool,
}

/// The answer to recover.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Recovered {
    /// Always.
    pub ok: bool,
    /// Who was left behind.
    pub without: Vec<String>,
    /// The ring without them.
    pub epoch: u64,
}

/// The answer to down.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct MarkedDown {
    /// Always.
    pub ok: bool,
    /// Who is marked.
    pub down: String,
    /// The ring that says so.
    #[serde(default)]
    pub epoch: u64,
}

/// The answer to cancel.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Cancelled {
    /// Always.
    pub ok: bool,
    /// Transfers that were given up.
    #[serde(default)]
    pub cancelled: u64,
    /// The ring that says so.
    #[serde(default)]
    pub epoch: u64,
}

/// The answer to commit.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Committed {
    /// Always.
    pub ok: bool,
    /// The plan that is carried out.
    pub plan: String,
    /// The ring that carries it out.
    pub epoch: u64,
    /// How many transfers it takes.
    #[serde(default)]
    pub transfers: u64,
}

/// `POST /v1/cluster/handoff`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "kebab-case", deny_unknown_fields)]
pub enum HandoffRequest {
    /// Hold moves, hints and anti-entropy.
    Pause,
    /// Let them go on.
    Resume,
    /// So many at once on each node, in and out; null: as each node's configuration says.
    Limit {
        /// 1 or more.
        limit: Option<u64>,
    },
}

/// `GET /v1/cluster/handoff`, and the answer to a change of it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct HandoffSetting {
    /// Always.
    #[serde(default = "yes")]
    pub ok: bool,
    /// Whether transfers are held.
    pub paused: bool,
    /// How many at once on the node that answers.
    pub limit: u64,
    /// Whether operators said so, for all nodes.
    pub limit_is_set: bool,
    /// The ring's number.
    #[serde(default)]
    pub epoch: u64,
}

/// A keyspace to be created or changed.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct KeyspaceRequest {
    /// Which.
    pub name: String,
    /// Properties by name; `default` takes one back.
    pub properties: BTreeMap<String, String>,
}

/// One keyspace.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Keyspace {
    /// Its name.
    pub name: String,
    /// `lww`, `strong` or `machine`.
    pub rule: String,
    /// Those that are set.
    pub properties: BTreeMap<String, serde_json::Value>,
    /// How many keys it has.
    pub keys: u64,
    /// The shards of a strong one.
    #[serde(default)]
    pub shards: Vec<Shard>,
}

/// A part of a strong keyspace.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Shard {
    /// Its first slot.
    pub first_slot: u16,
    /// Its last one.
    pub last_slot: u16,
    /// Who leads it.
    pub leader: Option<String>,
    /// The nodes that decide.
    pub nodes: Vec<String>,
    /// How many keys it has.
    pub keys: u64,
    /// How many bytes, where that is counted.
    pub bytes: Option<u64>,
    /// Commands a second.
    pub load: Option<u64>,
    /// `splitting` or `merging`.
    pub state: Option<String>,
    /// Why it is not split or merged.
    pub waits_for: Option<String>,
}

/// The shards of all strong keyspaces.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ShardCounts {
    /// How many there are.
    pub all: usize,
    /// How many of them serve nothing.
    pub without_leader: usize,
    /// How many are being split or merged.
    pub changing: usize,
}

/// All keyspaces.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Keyspaces {
    /// By number.
    pub keyspaces: Vec<Keyspace>,
    /// `None` from a node whose version does not list them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub custom: Option<Custom>,
}

/// The user-defined machines and services in the members' programs, by name.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Custom {
    /// Raft-backed machines. Each has a keyspace from its first use on.
    pub machines: Vec<String>,
    /// Services and merging machines. Their data is in no keyspace.
    pub services: Vec<String>,
}

/// The answer to a creation or a change.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct KeyspaceChanged {
    /// Always.
    pub ok: bool,
    /// As it is now.
    pub keyspace: Keyspace,
}

/// The answer to a drop.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct KeyspaceDropped {
    /// Always.
    pub ok: bool,
    /// Which one is gone.
    pub dropped: String,
}

/// The answer to lines that were written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Imported {
    /// How many were.
    pub written: u64,
    /// How many were left out, as their time had come.
    pub ended: u64,
}

/// The answer to clear.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Cleared {
    /// Always.
    pub ok: bool,
    /// What was staged and is no more.
    #[serde(default)]
    pub cleared: Vec<Change>,
    /// The ring that says so.
    #[serde(default)]
    pub epoch: u64,
}

/// A transfer that waits or runs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Transfer {
    /// `ownership`, `hinted`, `repair` or `resize`.
    pub kind: String,
    /// The strong keyspace that it is a copy of.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keyspace: Option<String>,
    /// Of which partition.
    pub partition: u16,
    /// From whom.
    pub from: String,
    /// To whom.
    pub to: String,
    /// `waiting` or `active`.
    pub state: String,
    /// Keys sent.
    #[serde(default)]
    pub keys_done: u64,
    /// Keys in all, as far as known.
    #[serde(default)]
    pub keys_total: u64,
    /// Bytes sent.
    #[serde(default)]
    pub bytes_done: u64,
    /// Bytes in all, as far as known.
    #[serde(default)]
    pub bytes_total: u64,
    /// The rate.
    #[serde(default)]
    pub keys_per_s: f64,
    /// How long it will take, if that can be said.
    #[serde(default)]
    pub eta_s: Option<f64>,
    /// Why it waits.
    #[serde(default)]
    pub waiting_for: Option<String>,
    /// Why it failed the last time.
    #[serde(default)]
    pub last_error: Option<String>,
    /// Whether the cluster counts as settled all the same.
    #[serde(default)]
    pub settled: bool,
}

/// `GET /v1/cluster/transfers`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Transfers {
    /// All of the cluster, as far as the node that answers knows.
    pub transfers: Vec<Transfer>,
}

/// `POST /v1/cluster/repair`: which copies; all when nothing is said.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RepairRequest {
    /// Of one partition.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partition: Option<u16>,
    /// Of one member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

/// What comes of it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RepairBegun {
    /// Copies that are compared with their peers.
    pub begun: u64,
    /// Members with copies concerned that did not answer.
    pub unreachable: Vec<String>,
}

/// How one copy compares with its peers'.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Repair {
    /// Whose copy.
    pub node: String,
    /// Of which partition.
    pub partition: u16,
    /// `idle`, `exchanging`, `waiting`, or what brings it up to date otherwise.
    pub state: String,
    /// With whom.
    pub with: Option<String>,
    /// How long ago it had been exchanged in full with every other owner.
    pub last_full_exchange_s_ago: Option<u64>,
    /// Keys of it that exchanges mended.
    pub keys_repaired: u64,
    /// Slots that are known to differ.
    pub divergence: u64,
    /// Why an exchange was given up.
    pub last_error: Option<String>,
}

/// `GET /v1/cluster/repair`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Repairs {
    /// All copies asked about.
    pub repairs: Vec<Repair>,
    /// Members with copies concerned that did not answer.
    pub unreachable: Vec<String>,
}

/// `GET /v1/cluster/can-stop`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CanStop {
    /// The answer.
    pub can_stop: bool,
    /// About whom.
    pub node: String,
    /// Partitions that would lose their quorum.
    #[serde(default)]
    pub partitions: Vec<u16>,
    /// Strong keyspaces that would lose their majority.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keyspaces: Vec<String>,
    /// Why not.
    #[serde(default)]
    pub reason: Option<String>,
}

/// Partitions by health.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionHealth {
    /// All primaries up and no hints.
    pub ok: u64,
    /// A majority up.
    pub degraded: u64,
    /// No majority up.
    pub no_quorum: u64,
}

/// One thing that is wrong.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Trouble {
    /// With whom.
    pub node: String,
    /// A word for its kind.
    pub cause: String,
    /// What is wrong.
    pub what: String,
    /// What to do about it.
    pub remedy: String,
    /// Since when, in Unix time.
    #[serde(default)]
    pub since_ms: Option<u64>,
}

/// A partition that is asked much.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Busy {
    /// Which.
    pub partition: u16,
    /// Its owners.
    pub nodes: Vec<String>,
    /// Commands a second of all its copies together.
    pub per_s: f64,
}

/// `GET /v1/status`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Status {
    /// `ok`, `degraded` or `no-quorum`.
    pub health: String,
    /// What is wrong, the worst first.
    #[serde(default)]
    pub troubles: Vec<Trouble>,
    /// When this was so, in Unix time.
    #[serde(default)]
    pub now_ms: u64,
    /// Partitions by health.
    pub partitions: PartitionHealth,
    /// Those of strong keyspaces.
    #[serde(default)]
    pub shards: ShardCounts,
    /// As in [`Members`].
    pub members: Vec<Member>,
    /// As in [`Transfers`].
    pub transfers: Vec<Transfer>,
    /// The partitions that are asked the most.
    #[serde(default)]
    pub busiest: Vec<Busy>,
    /// Who answers.
    #[serde(default)]
    pub node: Option<String>,
    /// The cluster's name.
    #[serde(default)]
    pub cluster: Option<String>,
    /// The ring's number.
    #[serde(default)]
    pub epoch: Option<u64>,
    /// Who writes the next ring.
    #[serde(default)]
    pub claimant: Option<String>,
    /// Hints held anywhere.
    #[serde(default)]
    pub hints: Option<u64>,
    /// Traces of what was deleted or has ended, once for each copy.
    #[serde(default)]
    pub traces: u64,
    /// What those that are old enough to go wait for.
    #[serde(default)]
    pub reaping_waits_for: Vec<String>,
    /// Whether operators hold transfers.
    #[serde(default)]
    pub handoff_paused: bool,
    /// The version of the ring document that a program must read to be a member.
    #[serde(default)]
    pub ring_version: u16,
    /// What an operator should look at: folders set aside, a configuration that differs from the ring, a full disk.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// The member of another cluster that the node has asked to let it join.
    #[serde(default)]
    pub joining: Option<String>,
    /// Whether the node rejects data requests because it has no data and is not a member yet.
    #[serde(default)]
    pub awaits_join: bool,
}
