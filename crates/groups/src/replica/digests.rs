//! Compares the replicas of a shard, to detect a state machine that is not deterministic, or a
//! replica whose data has changed although its checksums are correct.
//!
//! ```text
//! leader:        log a window
//! each replica:  apply it -> hash the window in a task -> send the digest to the others -> compare
//! ```
//!
//! No later entry is applied during the task, so all digests describe the same log position. A
//! window is the single state, or a bounded run of keys. Successive windows sweep the shard, and an
//! unchanged shard is not swept again. A window that differs is compared until it no longer does.
//!
//! State machines are swept continuously. Redis keyspaces (`keyspace`) are swept only for a scrub
//! (`scrub`, `scrub_sweep`).

mod keyspace;
mod scrub;
mod scrub_sweep;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use rkv_messages::groups::{GroupMessage, StateDigest};
use rkv_raft::{Event, Proposal, RequestId};
use rkv_ring::NodeName;
use rkv_types::Format;

use super::{Replica, ReplicaContext};
use crate::machine::digest::{self, Schema};
use crate::machine::running::SingleState;
use crate::machine::{Machine, guarded};
use crate::state::scan::StateScan;
use crate::task::{ShouldYield, TaskLength};
pub use scrub::{ShardScrub, ShardScrubState};
pub use scrub_sweep::ScrubRequest;
use scrub_sweep::ScrubSweep;

/// The first byte of the log entry. No other entry starts with it.
const TAG: u8 = 25;
/// Minimum interval between the comparisons of a shard.
const INTERVAL_MS: u64 = 10_000;
/// The interval is at least this many times the duration of the last hash.
const PAUSE_FACTOR: u64 = 100;
/// Interval at which a requested comparison is repeated if a digest is missing.
const RETRY_MS: u64 = 3_000;
/// An entry of this age is being replayed, and no replica waits for its digest.
const MAX_ENTRY_AGE_MS: u64 = 60_000;
/// Number of keys in the first window.
const FIRST_KEYS: u32 = 64;
/// Maximum number of keys in a window.
const MAX_KEYS: u32 = 4_096;
/// The size of the states in a window that the leader aims at.
const TARGET_BYTES: usize = 4 << 20;
/// The size at which a window is abandoned. The next one has fewer keys.
const MAX_BYTES: usize = 64 << 20;

/// The states to compare. It counts keys, because their size depends on the program.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Window {
    /// See [`crate::state::scan`]. Empty at the start of the shard.
    from: Bytes,
    keys: u32,
    /// The number of the request that the sweep serves, or 0 if it is periodic. See also
    /// [`Window::scrub_id`].
    request: u64,
}

impl Window {
    fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(13 + self.from.len());
        out.put_u8(TAG);
        out.put_u32(self.keys);
        out.put_u64(self.request);
        out.put_slice(&self.from);
        out.freeze()
    }

    pub(crate) fn is_in(body: &[u8]) -> bool {
        body.first() == Some(&TAG)
    }

    fn decode(mut body: Bytes) -> Option<Window> {
        body.try_get_u8().ok()?;
        Some(Window {
            keys: body.try_get_u32().ok()?,
            request: body.try_get_u64().ok()?,
            from: Bytes::copy_from_slice(&body),
        })
    }
}

/// The result of comparing the replicas of one shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Comparison {
    /// The shard's group.
    pub group: rkv_raft::GroupId,
    /// The latest request whose sweep has ended. See [`crate::Event::CompareStates`].
    pub completed_request: u64,
    /// Names the shard and the nodes that differ; `None` if none is known to.
    pub divergence: Option<String>,
    /// Whether the shard belongs to a state machine rather than a Redis keyspace.
    pub is_machine: bool,
}

struct Divergence {
    window: Window,
    slots: Range<u16>,
    nodes: BTreeSet<NodeName>,
    description: String,
}

/// The digests of one log entry.
#[derive(Default)]
struct Round {
    index: u64,
    /// The window and the cursor after it, from the local digest until the round is judged.
    local: Option<(Window, Option<Bytes>)>,
    digests: BTreeMap<NodeName, StateDigest>,
}

/// A replica's part in the comparisons. It is not stored.
#[derive(Default)]
pub(super) struct Digests {
    round: Round,
    divergence: Option<Divergence>,
    /// Where the sweep continues, and the request that it serves.
    cursor: Option<(Bytes, u64)>,
    /// The number of keys for the next window.
    keys: Option<u32>,
    /// The index of the last applied window.
    index: u64,
    /// Whether other entries were applied between the windows of the sweep.
    is_dirty: bool,
    periodic_at: Option<u64>,
    retry_at: u64,
    requested: u64,
    completed_request: u64,
    scrub: ScrubSweep,
}

/// The local digest of a window.
struct Hashed {
    digest: StateDigest,
    next: Option<Bytes>,
    /// The number of keys that would have had the target size.
    fitting_keys: Option<u32>,
    /// The work that the hash took, as an amount of a scrub's rate.
    cost_bytes: u64,
}

fn hash_window(
    machine: &dyn Machine,
    single: Option<SingleState>,
    states: &StateScan,
    window: &Window,
) -> Hashed {
    let mut schema = Schema::new();
    let (mut keys, mut bytes, mut next) = (0, 0, None);
    let hash = match single {
        Some(state) => guarded(|| state.lock().digest(&mut schema)).ok(),
        None => {
            let mut sum = Some(0);
            let visited = states.visit(&window.from, |key, stored| {
                (keys, bytes) = (keys + 1, bytes + stored.len());
                // Decoding fills in the fields that were added after the state was stored.
                let hash = guarded(|| machine.state(Some(&stored))?.digest(&mut schema));
                let entry = hash.map(|hash| digest::mix(digest::hash_bytes(&key), hash));
                sum = sum.zip(entry.ok()).map(|(sum, it)| digest::mix(sum, it));
                match keys < window.keys && bytes <= MAX_BYTES {
                    true => ControlFlow::Continue(()),
                    false => ControlFlow::Break(()),
                }
            });
            let is_whole = visited.is_ok() && (keys == window.keys || bytes <= MAX_BYTES);
            next = visited.ok().flatten();
            sum.filter(|_| is_whole)
        }
    };
    let fitting = (TARGET_BYTES * keys as usize).checked_div(bytes);
    Hashed {
        digest: StateDigest {
            version: machine.version(),
            hash,
            schema,
        },
        next,
        fitting_keys: fitting.map(|keys| keys.clamp(1, MAX_KEYS as usize) as u32),
        cost_bytes: bytes as u64,
    }
}

impl Round {
    /// Returns whether two nodes have the same state; `None` if that is unknown.
    fn agree(&self, first: &NodeName, second: &NodeName) -> Option<bool> {
        digest::agree(self.digests.get(first)?, self.digests.get(second)?)
    }

    /// Returns how many other replicas agree with `node`, and how many disagree.
    fn votes(&self, node: &NodeName) -> (usize, usize) {
        let Some(ours) = self.digests.get(node) else {
            return (0, 0);
        };
        let others = self.digests.iter().filter(|(other, _)| *other != node);
        let results = others.filter_map(|(_, theirs)| digest::agree(ours, theirs));
        let (agreeing, disagreeing): (Vec<bool>, Vec<bool>) = results.partition(|it| *it);
        (agreeing.len(), disagreeing.len())
    }

    /// Returns the nodes whose state a majority of the comparable replicas does not share.
    fn differing(&self) -> BTreeSet<NodeName> {
        let differs = |node: &&NodeName| {
            let (agreeing, disagreeing) = self.votes(node);
            agreeing < disagreeing
        };
        self.digests.keys().filter(differs).cloned().collect()
    }
}

impl Replica {
    /// Requests a sweep of the whole shard without pauses.
    pub(crate) fn compare_states(&mut self, request: u64, env: &mut ReplicaContext<'_>) {
        self.digests.requested = self.digests.requested.max(request);
        self.log_window(env);
    }

    /// Logs the next window if this replica is the leader and one is due.
    pub(super) fn log_window(&mut self, env: &mut ReplicaContext<'_>) {
        let slots = self.state.shard.slots();
        self.digests.divergence.take_if(|it| it.slots != slots);
        let Some(leader) = self.leader_state.as_ref().filter(|it| it.may_write()) else {
            return;
        };
        let running = self.state.running.as_ref();
        let is_swept = running.is_some_and(|it| it.machine.has_digests());
        if !is_swept {
            self.digests.completed_request = self.digests.requested;
        }
        if leader.shard.format() < Format::V2 || self.is_out_of_space() {
            return;
        }
        let has_diverged = self.digests.divergence.is_some();
        let is_watched = is_swept || has_diverged && self.scrub_obstacle(env.hellos).is_none();
        let window = self.due_scrub_window(env);
        let Some(window) = window.or_else(|| is_watched.then(|| self.due_window(env.now))?) else {
            return;
        };
        self.digests.periodic_at = Some(env.now + INTERVAL_MS);
        self.digests.retry_at = env.now + RETRY_MS;
        let (id, body) = (None, window.encode());
        let proposal = Proposal::Command { id, body };
        // No client waits for this proposal.
        let request = RequestId(0);
        self.take(env.now, Event::Propose { request, proposal });
    }

    fn due_window(&mut self, now: u64) -> Option<Window> {
        let has_peers = self.members().voters.len() > 1;
        let digests = &mut self.digests;
        let request = match digests.requested > digests.completed_request {
            true if now >= digests.retry_at => digests.requested,
            false if now >= *digests.periodic_at.get_or_insert(now + INTERVAL_MS) => 0,
            _ => return None,
        };
        let cursor = digests.cursor.clone().filter(|(_, of)| *of == request);
        let has_changed = digests.is_dirty || self.state.applied.index > digests.index;
        let (from, keys) = match &digests.divergence {
            Some(Divergence { window, .. }) if request == 0 => (window.from.clone(), window.keys),
            _ if request == 0 && !(has_peers && (has_changed || cursor.is_some())) => return None,
            _ => (
                cursor.unwrap_or_default().0,
                digests.keys.unwrap_or(FIRST_KEYS),
            ),
        };
        Some(Window {
            from,
            keys,
            request,
        })
    }

    /// Starts hashing the window of the entry that is being applied.
    pub(super) fn start_digest(&mut self, body: Bytes, env: &mut ReplicaContext<'_>) {
        let (index, time_ms) = (self.state.applied.index, self.state.applied.time_ms);
        let Some(window) = Window::decode(body) else {
            return self.cannot_read(index);
        };
        let digests = &mut self.digests;
        let has_changed = digests.is_dirty || index != digests.index + 1;
        (digests.is_dirty, digests.index) = (has_changed && !window.from.is_empty(), index);
        let is_recent = self.log_time_ms(env.now) < time_ms + MAX_ENTRY_AGE_MS;
        // After a crash, the store may hold a part of a later entry.
        if !is_recent || index < self.partly_applied {
            return;
        }
        if let Some(id) = window.scrub_id() {
            self.digests.scrub.follow(id, window.from.clone());
        }
        let running = self.state.running.as_ref();
        let single = running.and_then(|it| Some(it.one.as_ref()?.state.clone()));
        let machine = running.map(|it| it.machine.clone());
        let (states, key_count) = (StateScan::of(&self.state), self.state.applied.keys);
        let (started_at, to_hash) = (env.now, window.clone());
        let hash = move |_: ShouldYield<'_>| match machine {
            Some(machine) => hash_window(&*machine, single, &states, &to_hash),
            None => keyspace::hash_window(&states, key_count, &to_hash),
        };
        self.spawn_exclusive(TaskLength::Long, env, hash, move |replica, hashed, env| {
            let pause_ms = INTERVAL_MS.max(PAUSE_FACTOR * env.now.saturating_sub(started_at));
            replica.digests.periodic_at = Some(env.now + pause_ms);
            replica.share_digest(index, window, hashed, env);
        });
    }

    fn share_digest(
        &mut self,
        index: u64,
        window: Window,
        hashed: Hashed,
        env: &mut ReplicaContext<'_>,
    ) {
        // A removed or damaged replica may have lost its keys during the task.
        if self.has_ended || self.has_lost_state() {
            return;
        }
        let (group, me) = (self.of, self.id.site.node.clone());
        for peer in self.digest_peers(env) {
            let digest = hashed.digest.clone();
            let message = GroupMessage::Digest {
                group,
                index,
                digest,
            };
            env.out.send(peer, message, Bytes::new());
        }
        self.digests.keys = hashed.fitting_keys.or(self.digests.keys);
        if window.scrub_id().is_some() {
            self.digests.scrub.charge(env.now, hashed.cost_bytes);
            self.announce_commit(index, env.now);
        }
        if window.request == 0 && self.state.running.is_some() {
            // A periodic sweep does not wait for a replica that has stopped or fallen behind.
            self.digests.cursor = hashed.next.clone().map(|next| (next, 0));
        }
        if self.enter_round(index, env) {
            self.digests.round.local = Some((window, hashed.next));
            self.receive_digest(me, index, hashed.digest, env);
        }
    }

    /// Returns the nodes of the other voters that are up.
    fn digest_peers(&self, env: &ReplicaContext<'_>) -> BTreeSet<NodeName> {
        let nodes = self.members().voters.iter().map(|id| &id.site.node);
        let is_peer = |node: &&NodeName| **node != self.id.site.node;
        let nodes = nodes.filter(is_peer);
        let up = nodes.filter(|node| env.hellos.contains_key(*node));
        up.cloned().collect()
    }

    fn has_voter_on(&self, node: &NodeName) -> bool {
        self.members().voters.iter().any(|id| id.site.node == *node)
    }

    /// Makes `index` the current round, after judging an earlier one by the digests that it has.
    /// Returns `false` if a later round has begun.
    fn enter_round(&mut self, index: u64, env: &mut ReplicaContext<'_>) -> bool {
        if index > self.digests.round.index {
            self.judge_round(false, env);
            self.digests.round = Round {
                index,
                ..Round::default()
            };
        }
        index == self.digests.round.index
    }

    /// Records the digest of the replica on `node` for the window at `index`.
    pub(crate) fn receive_digest(
        &mut self,
        node: NodeName,
        index: u64,
        digest: StateDigest,
        env: &mut ReplicaContext<'_>,
    ) {
        if !self.has_voter_on(&node) || !self.enter_round(index, env) {
            return;
        }
        self.digests.round.digests.insert(node, digest);
        let has_reported = |peer| self.digests.round.digests.contains_key(peer);
        if self.digest_peers(env).iter().all(has_reported) {
            self.judge_round(true, env);
            self.log_window(env);
        }
    }

    /// Raises or clears the divergence, and advances a requested sweep if no digest is missing.
    fn judge_round(&mut self, is_complete: bool, env: &mut ReplicaContext<'_>) {
        let Some((window, next)) = self.digests.round.local.take() else {
            return;
        };
        let round = &self.digests.round;
        let (nodes, request, scrub_id) = (round.differing(), window.request, window.scrub_id());
        let is_readable = round.digests.values().all(|it| it.hash.is_some());
        let advances = is_complete && request > 0 && (scrub_id.is_none() || is_readable);
        let ends_request = advances && (next.is_none() || !nodes.is_empty());
        let is_repaired = |it: &Divergence| {
            let agrees = |node| round.votes(node).0 > 0 || !self.has_voter_on(node);
            (ends_request || it.window.from == window.from) && it.nodes.iter().all(agrees)
        };
        let description = (!nodes.is_empty()).then(|| self.describe_divergence(&nodes, env));
        if let Some(description) = description.clone() {
            if self.digests.divergence.is_none() {
                tracing::error!("{description}");
            }
            self.digests.divergence = Some(Divergence {
                window,
                slots: self.state.shard.slots(),
                nodes,
                description,
            });
            self.rebuild_if_outvoted(env);
        } else if self.digests.divergence.as_ref().is_some_and(is_repaired) {
            self.digests.divergence = None;
        }
        let digests = &mut self.digests;
        match (scrub_id, next.filter(|_| !ends_request)) {
            (Some(id), _) if description.is_some() => {
                digests.scrub.finish(env.now, id, description);
            }
            _ if !advances => {}
            (Some(id), Some(next)) => digests.scrub.advance(env.now, id, next),
            (Some(id), None) => digests.scrub.finish(env.now, id, None),
            (None, next) => {
                digests.retry_at = 0;
                digests.cursor = next.map(|next| (next, request));
                if ends_request {
                    digests.completed_request = digests.completed_request.max(request);
                }
            }
        }
    }

    /// Names this replica's shard of `keyspace` in messages.
    fn describe_shard(&self, keyspace: &str) -> String {
        let Range { start, end } = self.state.shard.slots();
        match self.machine() {
            Some((machine, _)) => format!("machine {machine}, shard {start}-{}", end - 1),
            None => format!("keyspace {keyspace}, shard {start}-{}", end - 1),
        }
    }

    fn describe_divergence(&self, nodes: &BTreeSet<NodeName>, env: &ReplicaContext<'_>) -> String {
        let listed = env.listed.iter().find(|it| it.group == self.of);
        format!(
            "the replicas of {}, have diverged: the state on {} differs from the others at log \
             index {}",
            self.describe_shard(listed.map_or("(unlisted)", |it| &it.keyspace)),
            Vec::from_iter(nodes.iter().map(NodeName::as_str)).join(", "),
            self.digests.round.index
        )
    }

    pub(crate) fn comparison(&self) -> Comparison {
        let divergence = self.digests.divergence.as_ref().filter(|_| !self.has_left);
        Comparison {
            group: self.of,
            completed_request: self.digests.completed_request,
            divergence: divergence.map(|it| it.description.clone()),
            is_machine: self.state.running.is_some(),
        }
    }
}
