//! The membership state machine of one node: it agrees on rings, elects claimants and handles
//! joins.
//!
//! ```text
//! requests, reports
//!   -> backlog     on the claimant, until a new epoch may start
//!   -> Prepare     skipped in the claimant's round 0
//!   -> Store       only if there are joiners, which must persist the proposal
//!   -> Accept      a majority of the voters persists the proposal
//!   -> Chosen      each node persists the ring and adopts it
//! ```
//!
//! Submodules:
//!
//! - `message`: the messages between members.
//! - `learn`: discovers and pulls newer rings.
//! - `vote`: the Paxos acceptor.
//! - `proposer`: decides when to propose.
//! - `phases`: runs a proposal through the Paxos phases.
//! - `proposal`: builds the next ring.
//! - `exits`: removes exiting members that have failed.
//! - `claimant_liveness`: detects an unresponsive claimant.
//! - `admin`: forwards operator requests to the claimant.
//! - `join`: joins another cluster.
//! - `conflict`: detects that another cluster lists this node.
//! - `rejoin`: regains membership after the data directory was cloned or rolled back.
//! - `recover`: forced recovery after the loss of a majority.
//! - `addresses`: updates the addresses of members.
//! - `versions`: checks that all members support a ring version.
//! - `delta`: encodes a ring relative to its predecessor.
//! - `encodings`: caches the wire encodings of a ring.
//!
//! **Invariants:** A ring is adopted, served and published only once it is known to be chosen. No
//! message is sent before the state that it depends on is durable. No ring at or below the current
//! epoch of the same cluster is ever adopted.

mod addresses;
mod admin;
mod claimant_liveness;
mod conflict;
mod delta;
mod encodings;
mod exits;
mod join;
mod learn;
mod message;
mod phases;
mod proposal;
mod proposer;
mod recover;
mod rejoin;
mod versions;
mod vote;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::claimant::{Acceptor, Decree};
use crate::member::{Addresses, Incarnation, Member, NodeName, Status};
use crate::plan::AdminError;
use crate::ring::{ClusterId, Epoch, RING_VERSION, Ring, RingDigest};
use crate::slot::{Partition, PartitionCount};

pub use conflict::{Conflict, ConflictScope};
pub use message::{
    AdminReply, AdminRequest, Body, ClusterMessage, EncodedRing, GossipState, JoinRequest, Report,
};

#[doc(hidden)]
pub use crate::compat::cluster_names::*;

/// The identity and configuration of the local node.
#[derive(Debug, Clone, PartialEq)]
pub struct Identity {
    /// The node's name.
    pub name: NodeName,
    /// The incarnation of its data directory.
    pub incarnation: Incarnation,
    /// Its [boot ID](crate::boot), which changes on every boot. It must be durable before the node
    /// sends any message.
    pub boot: u64,
    /// Its advertised addresses.
    pub addresses: Addresses,
    /// Its failure domain.
    pub zone: Option<String>,
    /// Its share of the replicas, relative to the other members.
    pub weight: f64,
}

impl Identity {
    fn as_member(&self, status: Status) -> Member {
        Member {
            incarnation: self.incarnation,
            status,
            addresses: self.addresses.clone(),
            zone: self.zone.clone(),
            weight: self.weight,
        }
    }
}

/// The state that must survive a crash. The driver replaces it as a whole. If the driver uses
/// several files, it must write the ring before the acceptor state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Stored {
    /// The chosen ring that this node routes by.
    pub ring: Arc<Ring>,
    /// The acceptor state for the next ring.
    pub acceptor: Acceptor,
    /// The pending join of another cluster, until this node becomes a member or the join is
    /// cleared.
    #[serde(default)]
    pub joining: Option<Joining>,
    /// The ring of another cluster that lists this node's name; see [`Cluster::conflict`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listed_in: Option<Arc<Ring>>,
    /// See [`Cluster::is_provisional`]. Older releases omit it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_provisional: bool,
}

/// The durable state of a pending join.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Joining {
    /// The cluster being joined.
    pub cluster: ClusterId,
    /// The peer address of one of its members.
    pub contact: String,
    /// The epoch of a ring, chosen or not, that lists this node. If a chosen ring at or above this
    /// epoch does not list the node, the join was cleared.
    pub listed: Epoch,
    /// The epoch of the latest stored proposal that lists this node as a full member. That proposal
    /// may be chosen and need this node's vote, so the node cannot withdraw until a chosen ring at
    /// or above this epoch shows otherwise.
    pub bound: Option<Epoch>,
    /// The ring of [`Joining::listed`], once received. A joiner must store a proposal before it is
    /// put to the vote.
    pub proposal: Option<Arc<Ring>>,
}

impl Stored {
    /// Creates the state for a chosen `ring`, with no promises made.
    pub fn fresh(ring: Ring) -> Stored {
        Stored {
            acceptor: Acceptor::fresh(Decree::after(&ring)),
            ring: Arc::new(ring),
            joining: None,
            listed_in: None,
            is_provisional: false,
        }
    }

    /// Bootstraps a single-node cluster for a node with an empty data directory. The caller must
    /// generate `cluster` at random.
    pub fn found(
        me: &Identity,
        cluster: ClusterId,
        cluster_name: &str,
        partitions: PartitionCount,
        replicas: u8,
    ) -> Stored {
        let member = me.as_member(Status::Valid);
        let name = me.name.clone();
        Stored::fresh(Ring::found(
            cluster,
            cluster_name,
            partitions,
            replicas,
            name,
            member,
        ))
    }
}

/// Timing and other settings of the state machine.
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    /// Time until all members suspect a failed member. Takeover delays and proposer backoff are
    /// multiples of it.
    pub detection_ms: u64,
    /// Minimum time between epochs, which lets changes be batched. It shrinks to a tenth if there
    /// is nothing more to wait for, or if a commit is pending and no handoff is in progress.
    pub epoch_interval_ms: u64,
    /// Timeout for operator requests, after which they fail with `no_majority`.
    pub answer_within_ms: u64,
    /// Unix time in milliseconds at this node's time 0.
    pub wall_at_zero_ms: u64,
    /// How long after a forced removal a node may still hand off its data. Tombstones must be kept
    /// at least this long, so that the handoff cannot resurrect deleted keys.
    pub removed_grace_ms: u64,
    /// How long an exiting member may be suspected before it is removed without having reported
    /// that it is drained.
    pub exit_lost_ms: u64,
    /// Set if this node has a new incarnation and must replace its former one in the ring.
    pub comeback: Option<Rejoin>,
    /// The entries in the rings of other clusters that count as a [`Conflict`].
    pub conflict_scope: ConflictScope,
    /// Seed for the takeover jitter.
    pub seed: u64,
    /// A bug to inject, for testing the checkers.
    pub fault: Fault,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            detection_ms: 2_000,
            epoch_interval_ms: 1_000,
            answer_within_ms: 5_000,
            wall_at_zero_ms: 0,
            removed_grace_ms: 86_400_000,
            exit_lost_ms: 30_000,
            comeback: None,
            conflict_scope: ConflictScope::Off,
            seed: 0,
            fault: Fault::None,
        }
    }
}

/// Parameters for rejoining after this node's former incarnation was started elsewhere, from a
/// clone or a later state of its data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rejoin {
    /// The former incarnation, which the ring lists.
    pub from: Incarnation,
    /// Unix time in milliseconds until which this node's data may be merged, because the tombstones
    /// of intervening deletes are still kept. `u64::MAX` if it has no data.
    pub until_ms: u64,
}

/// A bug that a simulation injects to verify that its checkers detect it.
///
/// Only builds with debug assertions contain the bugs. Other builds panic if one is selected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Fault {
    /// Correct behaviour.
    #[default]
    None,
    /// Promises are made without being persisted first.
    PromiseNotPersisted,
    /// A ring is treated as chosen without a majority.
    MajoritySkipped,
    /// A readiness report completes a handoff regardless of its attempt number.
    ActOnOldReady,
    /// Messages with an outdated boot ID are accepted, so a rolled-back member keeps participating.
    DeadIdentityReused,
}

crate::gate_injected_bugs!(Fault);

/// An input to the state machine.
#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    /// A timer tick. Expected about ten times per [`Config::detection_ms`].
    Tick,
    /// Gossip about `node`. It may be stale, wrong or about a non-member.
    Facts {
        /// The node that the gossip is about.
        node: NodeName,
        /// The state that it published.
        facts: GossipState,
    },
    /// Gossip about the addresses of `node`.
    Addresses {
        /// The node that the gossip is about.
        node: NodeName,
        /// The incarnation and boot ID that published the addresses.
        start: (Incarnation, u64),
        /// The advertised addresses.
        addresses: Addresses,
    },
    /// The failure detector considers the node alive.
    Up(NodeName),
    /// The failure detector suspects the node.
    Down(NodeName),
    /// A request from this member carried a newer ring ID.
    Behind(NodeName),
    /// A message arrived.
    Message {
        /// The sender's claimed name. A non-member may use the name of a member.
        from: NodeName,
        /// The message.
        message: ClusterMessage,
    },
    /// The peer at `address` rejected the connection.
    TurnedAway {
        /// A peer address.
        address: String,
        /// The reason.
        refusal: AdminError,
    },
    /// An operator request to this node.
    Admin {
        /// The request ID, assigned by the driver and unique within a boot.
        id: u64,
        /// The request.
        request: AdminRequest,
    },
    /// See [`Report::MoveReady`]: this node is the source.
    MoveReady {
        /// The partition being handed off.
        partition: Partition,
        /// The attempt number of the handoff.
        attempt: u32,
        /// The source.
        from: NodeName,
        /// The target.
        to: NodeName,
        /// The incarnations of the source and the target.
        incarnations: (Incarnation, Incarnation),
    },
    /// See [`Report::MoveBroken`].
    MoveBroken {
        /// The partition being handed off.
        partition: Partition,
        /// The abandoned attempt.
        attempt: u32,
    },
    /// This node, which is exiting or removed according to its adopted ring, has no data left.
    Drained,
    /// Precedes a join request. A node without data adopts the partition and replica counts of
    /// the cluster that it joins.
    DataChecked {
        /// Whether this node has no data.
        is_empty: bool,
    },
    /// An operator has declared that the cluster of the current [`Conflict`] no longer exists.
    DismissConflict,
}

/// The destination of a message.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    /// A member of the most recently adopted ring.
    Node(NodeName),
    /// The peer address of a non-member.
    Address(String),
}

/// An action that the driver must perform. Effects must be performed strictly in order, each
/// completing before the next starts. A crash may occur between any two.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// Send a message. Delivery is not guaranteed.
    Send {
        /// The destination.
        to: Target,
        /// The message.
        message: ClusterMessage,
    },
    /// Replace the stored state and sync it before continuing.
    Persist(Stored),
    /// Route by this ring from now on. It is chosen and durable.
    Adopt(Arc<Ring>),
    /// Reply to an operator request.
    Answer {
        /// The request ID.
        id: u64,
        /// The result.
        result: Result<AdminReply, AdminError>,
    },
    /// Publish this state by gossip, replacing the previously published state.
    Publish(GossipState),
    /// Stop this node, because a chosen ring no longer lists it.
    Left,
    /// Stop this node, because a process started from the same data directory, or from a clone of
    /// it, has taken over its identity.
    Superseded {
        /// Whether the node may rejoin with a new incarnation. If not, it needs an empty data
        /// directory.
        may_return: bool,
    },
    /// Log a warning.
    Warn(String),
}

/// Number of cached digests: the accepted ring, the ring being joined and the previous ring.
const MAX_DIGESTS: usize = 3;

/// A cache of ring digests. Hashing a large ring takes milliseconds.
#[derive(Debug, Default)]
struct Digests(Vec<(Arc<Ring>, RingDigest)>);

impl Digests {
    fn get_or_compute(&mut self, ring: &Arc<Ring>) -> RingDigest {
        let cached = self.0.iter().find(|(cached, _)| Arc::ptr_eq(cached, ring));
        if let Some((_, digest)) = cached {
            return *digest;
        }
        let digest = ring.digest();
        self.remember(ring.clone(), digest);
        digest
    }

    fn remember(&mut self, ring: Arc<Ring>, digest: RingDigest) {
        let excess = (self.0.len() + 1).saturating_sub(MAX_DIGESTS);
        self.0.drain(..excess);
        self.0.push((ring, digest));
    }
}

/// Base interval for resending messages.
const RESEND_MS: u64 = 250;

/// The membership of the local incarnation according to the chosen ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Membership {
    /// The node is a member.
    Member,
    /// The node was recently force-removed. It still hands off its data to avoid needless loss.
    ForceRemoved,
    /// The node has stopped participating.
    Gone,
}

/// The membership state machine of one node.
#[derive(Debug)]
pub struct Cluster {
    me: Identity,
    config: Config,
    /// See [`Cluster::set_stall_factor`].
    stall_factor: u32,
    /// See [`Cluster::set_default_n`].
    default_n: Option<u8>,
    /// The state on disk once all effects emitted so far have been performed.
    stored: Stored,
    /// Digest of the chosen ring.
    digest: RingDigest,
    /// Cached digests of other rings.
    digests: Digests,
    membership: Membership,
    learner: learn::Learner,
    proposer: proposer::Proposer,
    backlog: proposal::Backlog,
    exits: exits::Exits,
    claimant_liveness: claimant_liveness::ClaimantLiveness,
    admin_calls: BTreeMap<u64, admin::AdminCall>,
    joiner: join::Joiner,
    outsiders: conflict::Outsiders,
}

impl Cluster {
    /// Creates the state machine at time `now_ms` from the most recently persisted state.
    pub fn new(me: Identity, stored: Stored, config: Config, now_ms: u64) -> Cluster {
        config.fault.assert_available();
        let digest = stored.ring.digest();
        let has_restarted = crate::boot::count(me.boot) > 1;
        let mut cluster = Cluster {
            me,
            config,
            stall_factor: 1,
            default_n: None,
            stored,
            digest,
            digests: Digests::default(),
            membership: Membership::Member,
            learner: learn::Learner::default(),
            proposer: proposer::Proposer::new(now_ms, has_restarted),
            backlog: proposal::Backlog::default(),
            exits: exits::Exits::default(),
            claimant_liveness: claimant_liveness::ClaimantLiveness::default(),
            admin_calls: BTreeMap::new(),
            joiner: join::Joiner::default(),
            outsiders: conflict::Outsiders::default(),
        };
        let ring = (cluster.stored.ring.clone(), digest);
        cluster.learner.served = Some(encodings::Encodings::of(ring, None));
        let decree = cluster.decree();
        let acceptor = &cluster.stored.acceptor;
        // A later decree means that the ring file is older than the acceptor file. Its promises
        // must be kept, and `vote` prevents this node from voting until it has pulled that later
        // ring.
        let order = |decree: &Decree| (decree.parent.lineage, decree.parent.epoch);
        if acceptor.decree != decree && order(&acceptor.decree) <= order(&decree) {
            cluster.stored.acceptor = Acceptor::fresh(decree);
        }
        cluster
    }

    /// Multiplies [`Config::answer_within_ms`] for tests on a busy host. This applies while no member
    /// is suspected, and only to requests that are known to have reached the claimant: its own, and
    /// joins. Any other may have been lost, so waiting would not help.
    #[doc(hidden)]
    pub fn set_stall_factor(&mut self, factor: u32) {
        self.stall_factor = factor;
    }

    /// Sets this node's `default.n`. As the claimant, it records a low one as the property `n`.
    #[doc(hidden)]
    pub fn set_default_n(&mut self, n: Option<u8>) {
        self.default_n = n;
    }

    /// Returns the time that the stall factor adds to a request's deadline.
    fn stall_grace_ms(&self, is_at_claimant: bool) -> u64 {
        let mut members = self.stored.ring.members.keys();
        if self.stall_factor <= 1 || !is_at_claimant || members.any(|it| self.is_suspected(it)) {
            return 0;
        }
        self.config.answer_within_ms * u64::from(self.stall_factor - 1)
    }

    /// Handles `event` and appends the resulting actions to `effects`. `now_ms` must be monotonic.
    pub fn step(&mut self, now_ms: u64, event: Event, effects: &mut Vec<Effect>) {
        if self.membership == Membership::Gone {
            if let Event::Admin { id, .. } = event {
                self.reject_as_non_member(id, effects);
            }
            return;
        }
        match event {
            Event::Tick => {}
            Event::Facts { node, facts } => self.on_gossip(now_ms, node, facts, effects),
            Event::Addresses {
                node,
                start,
                addresses,
            } => self.on_addresses(now_ms, node, start, addresses, effects),
            Event::Up(node) => self.suspect(&node, false),
            Event::Down(node) => self.suspect(&node, true),
            Event::Behind(node) => self.pull(Target::Node(node), effects),
            Event::Message { from, message } => self.receive(now_ms, from, message, effects),
            Event::TurnedAway {
                address,
                refusal: rejection,
            } => {
                self.on_connection_rejected(&address, rejection, effects);
            }
            Event::Admin { id, request } => self.admin(now_ms, id, request, effects),
            Event::MoveReady {
                partition,
                attempt,
                from,
                to,
                incarnations,
            } => self.report(Report::MoveReady {
                partition,
                attempt,
                from,
                to,
                incarnations,
            }),
            Event::MoveBroken { partition, attempt } => {
                self.report(Report::MoveBroken { partition, attempt });
            }
            Event::DataChecked { is_empty } => self.joiner.is_empty = is_empty,
            Event::DismissConflict => self.dismiss_conflict(effects),
            Event::Drained if self.membership == Membership::ForceRemoved => self.leave(effects),
            Event::Drained => self.report(Report::Drained {
                node: self.me.name.clone(),
                incarnation: self.me.incarnation,
            }),
        }
        self.drive(now_ms, effects);
    }

    /// Performs the work that is due after any event.
    fn drive(&mut self, now: u64, effects: &mut Vec<Effect>) {
        self.drive_pulls(now, effects);
        self.drive_join(now, effects);
        self.drive_conflict_check(now, effects);
        self.review_listening(now);
        self.drive_admin_calls(now, effects);
        self.drive_reports(now, effects);
        self.drive_exits(now);
        self.drive_proposer(now, effects);
        if self.membership == Membership::Gone || self.is_listed() {
            return;
        }
        if self.is_rejoining() {
            return self.request_rejoin(now, effects);
        }
        // Do not hand off if another incarnation now has this name, since the name must be
        // unambiguous. Nor after the grace period, when the data could resurrect keys whose
        // tombstones were reaped.
        let is_replaced = self.stored.ring.members.contains_key(&self.me.name);
        let may_hand_off = !is_replaced && self.is_recently_removed(now);
        match self.membership {
            Membership::Member if may_hand_off => {
                self.membership = Membership::ForceRemoved;
                effects.push(Effect::Adopt(self.stored.ring.clone()));
                let text =
                    "this node was removed from the cluster; it will hand off its data and exit";
                effects.push(Effect::Warn(text.to_owned()));
            }
            Membership::Member | Membership::ForceRemoved if !may_hand_off => self.leave(effects),
            _ => {}
        }
    }

    /// Stops participating because this node is no longer a member.
    pub(super) fn leave(&mut self, effects: &mut Vec<Effect>) {
        self.end(Effect::Left, effects);
    }

    /// Stops participating, emits `cause` and fails all pending operator requests.
    fn end(&mut self, cause: Effect, effects: &mut Vec<Effect>) {
        self.membership = Membership::Gone;
        effects.push(cause);
        for id in std::mem::take(&mut self.admin_calls).into_keys() {
            self.reject_as_non_member(id, effects);
        }
    }

    /// Returns whether this incarnation was force-removed within the grace period for handoff.
    fn is_recently_removed(&self, now: u64) -> bool {
        let wall_ms = self.config.wall_at_zero_ms.saturating_add(now);
        let ends_ms = |at_ms: u64| at_ms.saturating_add(self.config.removed_grace_ms);
        let removed = self.stored.ring.removed.iter();
        removed
            .rev()
            .any(|r| r.incarnation == self.me.incarnation && wall_ms < ends_ms(r.at_ms))
    }

    /// Returns the chosen ring that this node routes by.
    pub fn ring(&self) -> &Arc<Ring> {
        &self.stored.ring
    }

    /// Returns the state that this node publishes by gossip.
    pub fn gossip_state(&self) -> GossipState {
        GossipState {
            incarnation: self.me.incarnation,
            boot: self.me.boot,
            cluster: self.stored.ring.cluster,
            lineage: self.stored.ring.lineage,
            epoch: self.stored.ring.epoch,
            digest: self.digest,
            reads: RING_VERSION,
            is_asked: self.stored.ring.members.len() > 1,
        }
    }

    /// Returns whether the ring names this incarnation as the claimant.
    pub fn is_claimant(&self) -> bool {
        self.stored.ring.claimant == self.me.name && self.is_listed()
    }

    /// Returns the highest epoch of this cluster and lineage that any member, including this one,
    /// is reported to have. Gossip may overstate it.
    pub fn highest_heard_epoch(&self) -> Epoch {
        let ring = &self.stored.ring;
        self.learner.highest(ring.lineage).max(ring.epoch)
    }

    /// Returns the pending join of another cluster, if any.
    pub fn joining(&self) -> Option<&Joining> {
        self.stored.joining.as_ref()
    }

    /// Returns the contact in the cluster being joined: its name if known, otherwise its address.
    /// `None` if no join is pending.
    pub fn asks(&self) -> Option<String> {
        let joining = self.joining()?;
        let ring = joining.proposal.as_ref();
        let mut members = ring.iter().flat_map(|ring| &ring.members);
        let contact = members.find(|(_, member)| member.addresses.peer == joining.contact);
        Some(contact.map_or_else(|| joining.contact.clone(), |(name, _)| name.to_string()))
    }

    fn decree(&self) -> Decree {
        Decree {
            parent: self.stored.ring.id(),
            digest: self.digest,
        }
    }

    /// Returns whether the ring lists this node with its current incarnation.
    fn is_listed(&self) -> bool {
        self.is_member(&self.me.name, self.me.incarnation)
    }

    /// Returns whether the ring lists `node` with the given `incarnation`.
    fn is_member(&self, node: &NodeName, incarnation: Incarnation) -> bool {
        let member = self.stored.ring.members.get(node);
        member.is_some_and(|member| member.incarnation == incarnation)
    }

    fn is_suspected(&self, node: &NodeName) -> bool {
        *node != self.me.name && self.learner.suspected.contains(node)
    }

    fn persist(&self, effects: &mut Vec<Effect>) {
        effects.push(Effect::Persist(self.stored.clone()));
    }

    fn send(&self, to: Target, body: Body, effects: &mut Vec<Effect>) {
        let message = ClusterMessage {
            branch: None,
            incarnation: self.me.incarnation,
            boot: self.me.boot,
            peer: self.me.addresses.peer.clone(),
            body,
        };
        effects.push(Effect::Send { to, message });
    }

    fn reject_as_non_member(&self, id: u64, effects: &mut Vec<Effect>) {
        let node = self.me.name.clone();
        effects.push(Effect::Answer {
            id,
            result: Err(AdminError::NotMember { node }),
        });
    }
}
