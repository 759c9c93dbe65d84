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
use rkv_raft::{Members, Proposal};
use rkv_ring::NodeName;
use rkv_types::Format;

use super::ExclusiveOutput;
use super::apply_queue::ApplyQueue;
use super::context::ReplicaContext;
use super::raft_node::{NO_REQUEST, RaftNode};
use super::store_progress::StoreProgress;
use crate::machine::digest::{self, Schema};
use crate::machine::running::SingleState;
use crate::machine::{Machine, guarded};
use crate::state::scan::StateScan;
use crate::state::{Applied, Condition, State};
use crate::store::space::Space;
use crate::task::TaskLength;
use scrub::{is_comparable, scrub_obstacle};
use scrub_sweep::ScrubSweep;

pub use scrub::{ShardScrub, ShardScrubState};
pub use scrub_sweep::ScrubRequest;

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

    pub(super) fn decode(mut body: Bytes) -> Option<Window> {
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
pub(crate) struct Digests {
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
    /// See [`Digests::take_rebuild_cause`].
    rebuild_cause: Option<String>,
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
            let is_complete = visited.is_ok() && (keys == window.keys || bytes <= MAX_BYTES);
            next = visited.ok().flatten();
            sum.filter(|_| is_complete)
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

    /// Returns whether a majority of the voters agree on a state that `node` does not have.
    fn outvotes(&self, node: &NodeName, members: &Members) -> bool {
        self.digests.keys().any(|other| {
            self.agree(node, other) == Some(false)
                && members.has_majority(|id| self.agree(&id.site.node, other) == Some(true))
        })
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

/// The output of the task that hashes the window at `index`.
pub(crate) struct HashedWindow {
    index: u64,
    window: Window,
    started_at: u64,
    hashed: Hashed,
}

/// Returns the nodes of the other voters that are up.
fn peers(raft: &RaftNode, env: &ReplicaContext<'_>) -> BTreeSet<NodeName> {
    let nodes = raft.members().voters.iter().map(|id| &id.site.node);
    let up = nodes.filter(|node| *node != raft.node() && env.hellos.contains_key(*node));
    up.cloned().collect()
}

/// Names a replica's shard of `keyspace` in messages.
fn describe_shard(state: &State, keyspace: &str) -> String {
    let Range { start, end } = state.shard.slots();
    match &state.running {
        Some(running) => format!("machine {}, shard {start}-{}", running.name, end - 1),
        None => format!("keyspace {keyspace}, shard {start}-{}", end - 1),
    }
}

impl Digests {
    /// Requests a sweep of the whole shard without pauses.
    pub(super) fn request_sweep(&mut self, request: u64) {
        self.requested = self.requested.max(request);
    }

    /// Logs the next window if one is due. `format` is that of the log if this replica is the
    /// leader and may write.
    pub(super) fn log_window(
        &mut self,
        format: Option<Format>,
        space: &Space,
        raft: &mut RaftNode,
        state: &State,
        env: &ReplicaContext<'_>,
    ) {
        let slots = state.shard.slots();
        self.divergence.take_if(|it| it.slots != slots);
        let Some(format) = format else {
            return;
        };
        let is_swept = state
            .running
            .as_ref()
            .is_some_and(|it| it.machine.has_digests());
        if !is_swept {
            self.completed_request = self.requested;
        }
        if format < Format::V2 || space.rejection().is_some() {
            return;
        }
        let is_clear = || scrub_obstacle(raft, space, env.hellos).is_none();
        let is_watched = is_swept || self.divergence.is_some() && is_clear();
        let is_scrubbed =
            self.scrub.next_window().is_some() && is_comparable(raft, state) && is_clear();
        let window = is_scrubbed.then(|| self.due_scrub_window(env.now, state));
        let periodic = || is_watched.then(|| self.due_window(env.now, raft, state))?;
        let Some(window) = window.flatten().or_else(periodic) else {
            return;
        };
        self.periodic_at = Some(env.now + INTERVAL_MS);
        self.retry_at = env.now + RETRY_MS;
        raft.propose_internal(env.now, window.encode());
    }

    fn due_window(&mut self, now: u64, raft: &RaftNode, state: &State) -> Option<Window> {
        let request = match self.requested > self.completed_request {
            true if now >= self.retry_at => self.requested,
            false if now >= *self.periodic_at.get_or_insert(now + INTERVAL_MS) => 0,
            _ => return None,
        };
        let cursor = self.cursor.clone().filter(|(_, served)| *served == request);
        let has_peers = raft.members().voters.len() > 1;
        let has_changed = self.is_dirty || state.applied.index > self.index;
        let (from, keys) = match &self.divergence {
            Some(Divergence { window, .. }) if request == 0 => (window.from.clone(), window.keys),
            _ if request == 0 && !(has_peers && (has_changed || cursor.is_some())) => return None,
            _ => (
                cursor.unwrap_or_default().0,
                self.keys.unwrap_or(FIRST_KEYS),
            ),
        };
        Some(Window {
            from,
            keys,
            request,
        })
    }

    /// Starts hashing the window of the entry that is being applied.
    pub(super) fn start_hash(
        &mut self,
        window: Window,
        state: &State,
        progress: &StoreProgress,
        log_time_ms: u64,
        apply_queue: &mut ApplyQueue,
        env: &mut ReplicaContext<'_>,
    ) {
        let Applied {
            index,
            time_ms,
            keys,
            ..
        } = state.applied;
        let has_changed = self.is_dirty || index != self.index + 1;
        (self.is_dirty, self.index) = (has_changed && !window.from.is_empty(), index);
        if log_time_ms >= time_ms + MAX_ENTRY_AGE_MS || !progress.is_consistent_at(index) {
            return;
        }
        if let Some(id) = window.scrub_id() {
            self.scrub.follow(id, window.from.clone());
        }
        let machine = state.running.as_ref().map(|it| it.machine.clone());
        let (single, states, started_at) = (state.single_state(), StateScan::of(state), env.now);
        apply_queue.spawn(TaskLength::Long, env, move |_| {
            let hashed = match machine {
                Some(machine) => hash_window(&*machine, single, &states, &window),
                None => keyspace::hash_window(&states, keys, &window),
            };
            ExclusiveOutput::Digest(HashedWindow {
                index,
                window,
                started_at,
                hashed,
            })
        });
    }

    /// Sends the local digest to the other voters. Returns whether that completes its round.
    pub(super) fn share(
        &mut self,
        local: HashedWindow,
        may_write: bool,
        raft: &mut RaftNode,
        state: &State,
        env: &mut ReplicaContext<'_>,
    ) -> bool {
        let HashedWindow {
            index,
            window,
            started_at,
            hashed,
        } = local;
        let pause_ms = INTERVAL_MS.max(PAUSE_FACTOR * env.now.saturating_sub(started_at));
        self.periodic_at = Some(env.now + pause_ms);
        // A removed or damaged replica may have lost its keys during the task.
        if raft.has_ended() || state.condition != Condition::Intact {
            return false;
        }
        for peer in peers(raft, env) {
            let (group, digest) = (raft.group_id(), hashed.digest.clone());
            env.out.send(
                peer,
                GroupMessage::Digest {
                    group,
                    index,
                    digest,
                },
                Bytes::new(),
            );
        }
        self.keys = hashed.fitting_keys.or(self.keys);
        if window.scrub_id().is_some() {
            self.scrub.charge(env.now, hashed.cost_bytes);
            // The followers of an idle shard would otherwise apply the window only after the next
            // heartbeat.
            if may_write && raft.last() == index {
                raft.propose(env.now, NO_REQUEST, Proposal::Time);
            }
        }
        if window.request == 0 && state.running.is_some() {
            // A periodic sweep does not wait for a replica that has stopped or fallen behind.
            self.cursor = hashed.next.clone().map(|next| (next, 0));
        }
        if !self.enter_round(index, raft, state, env) {
            return false;
        }
        self.round.local = Some((window, hashed.next));
        self.receive(raft.node().clone(), index, hashed.digest, raft, state, env)
    }

    /// Makes `index` the current round, after judging an earlier one by the digests that it has.
    /// Returns `false` if a later round has begun.
    fn enter_round(
        &mut self,
        index: u64,
        raft: &RaftNode,
        state: &State,
        env: &ReplicaContext<'_>,
    ) -> bool {
        if index > self.round.index {
            self.judge_round(false, raft, state, env);
            self.round = Round {
                index,
                ..Round::default()
            };
        }
        index == self.round.index
    }

    /// Records the digest of the replica on `node` for the window at `index`. Returns whether that
    /// completes the round.
    pub(super) fn receive(
        &mut self,
        node: NodeName,
        index: u64,
        digest: StateDigest,
        raft: &RaftNode,
        state: &State,
        env: &ReplicaContext<'_>,
    ) -> bool {
        if !raft.has_voter_on(&node) || !self.enter_round(index, raft, state, env) {
            return false;
        }
        self.round.digests.insert(node, digest);
        let has_reported = |peer| self.round.digests.contains_key(peer);
        let is_complete = peers(raft, env).iter().all(has_reported);
        if is_complete {
            self.judge_round(true, raft, state, env);
        }
        is_complete
    }

    /// Raises or clears the divergence, and advances a requested sweep if no digest is missing.
    fn judge_round(
        &mut self,
        is_complete: bool,
        raft: &RaftNode,
        state: &State,
        env: &ReplicaContext<'_>,
    ) {
        let Some((window, next)) = self.round.local.take() else {
            return;
        };
        let round = &self.round;
        let (nodes, request, scrub_id) = (round.differing(), window.request, window.scrub_id());
        let is_readable = round.digests.values().all(|it| it.hash.is_some());
        let advances = is_complete && request > 0 && (scrub_id.is_none() || is_readable);
        let ends_request = advances && (next.is_none() || !nodes.is_empty());
        let is_repaired = |it: &Divergence| {
            let agrees = |node| round.votes(node).0 > 0 || !raft.has_voter_on(node);
            (ends_request || it.window.from == window.from) && it.nodes.iter().all(agrees)
        };
        let description = (!nodes.is_empty()).then(|| {
            let group = env.ring_group(raft.group_id());
            format!(
                "the replicas of {}, have diverged: the state on {} differs from the others at \
                 log index {}",
                describe_shard(state, group.map_or("(unlisted)", |it| &it.keyspace)),
                Vec::from_iter(nodes.iter().map(NodeName::as_str)).join(", "),
                round.index
            )
        });
        if let Some(description) = description.clone() {
            if self.divergence.is_none() {
                tracing::error!("{description}");
            }
            self.divergence = Some(Divergence {
                window,
                slots: state.shard.slots(),
                nodes,
                description,
            });
            // A state machine's replicas differ because of its program, which a rebuild would only
            // hide.
            if state.running.is_none() && round.outvotes(raft.node(), raft.members()) {
                let index = round.index;
                let cause = format!("its state differs from the majority's at log index {index}");
                self.rebuild_cause.get_or_insert(cause);
            }
        } else if self.divergence.as_ref().is_some_and(is_repaired) {
            self.divergence = None;
        }
        match (scrub_id, next.filter(|_| !ends_request)) {
            (Some(id), _) if description.is_some() => self.scrub.finish(env.now, id, description),
            _ if !advances => {}
            (Some(id), Some(next)) => self.scrub.advance(env.now, id, next),
            (Some(id), None) => self.scrub.finish(env.now, id, None),
            (None, next) => {
                self.retry_at = 0;
                self.cursor = next.map(|next| (next, request));
                if ends_request {
                    self.completed_request = self.completed_request.max(request);
                }
            }
        }
    }

    /// Returns why this replica must be rebuilt, if a round has just shown that it is outvoted.
    pub(super) fn take_rebuild_cause(&mut self) -> Option<String> {
        self.rebuild_cause.take()
    }

    pub(crate) fn comparison(&self, raft: &RaftNode, state: &State) -> Comparison {
        let divergence = self.divergence.as_ref().filter(|_| !raft.has_left());
        Comparison {
            group: raft.group_id(),
            completed_request: self.completed_request,
            divergence: divergence.map(|it| it.description.clone()),
            is_machine: state.running.is_some(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::replica_id;

    fn round(hashes: [(&str, u64); 3]) -> Round {
        let digest = |hash| StateDigest {
            version: 1,
            hash: Some(hash),
            schema: Schema::new(),
        };
        let digests = hashes.map(|(node, hash)| (node.into(), digest(hash)));
        Round {
            digests: digests.into(),
            ..Round::default()
        }
    }

    #[test]
    fn replica_is_outvoted_only_by_an_agreeing_majority() {
        let (members, a) = (Members::of(["a", "b", "c"].map(replica_id)), "a".into());
        let split = round([("a", 1), ("b", 2), ("c", 2)]);
        assert!(split.outvotes(&a, &members) && !split.outvotes(&"b".into(), &members));
        assert_eq!(split.differing(), BTreeSet::from([a.clone()]));
        let scattered = round([("a", 1), ("b", 2), ("c", 3)]);
        assert!(scattered.differing().len() == 3 && !scattered.outvotes(&a, &members));
    }
}
