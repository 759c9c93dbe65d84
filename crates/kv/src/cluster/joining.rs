//! Decides what a node serves while it joins another cluster.
//!
//! Until its join is committed, a node is a cluster of one.
//!
//! - A node that holds data keeps serving it. It rejects writes that the join would lose: only
//!   plain strings of the keyspace `default` move to the new cluster.
//! - A node without data rejects all data requests. Its clients mean the cluster that it joins,
//!   and it would report that cluster's keys as missing.
//! - A node that another cluster lists as a member rejects them too, whatever data it holds.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rkv_messages::alarm::AlarmKind;
use rkv_messages::message::VnodeId;
use rkv_ring::cluster::{AdminReply, AdminRequest, Conflict, Event};
use rkv_ring::discovery::{Action, Discovery, LocalState, Seed};
use rkv_ring::plan::AdminError;

use crate::error::KvError;
use crate::node_core::{Done, NodeCore};
use crate::replica::KV;

/// Maximum number of another cluster's members that an alarm names.
const MAX_NAMED_MEMBERS: usize = 5;

/// The progress of a join, with lock-free copies of the results that every request reads.
#[derive(Debug, Default)]
pub(crate) struct Joining {
    state: Mutex<JoinState>,
    is_requested: AtomicBool,
    rejects_requests: AtomicBool,
    has_conflict: AtomicBool,
}

#[derive(Debug, Default)]
struct JoinState {
    /// Join requests that have no reply yet.
    in_flight: usize,
    /// A request was accepted, and the ring's state machine has not reported its contact yet.
    was_accepted: bool,
    /// The member of the other cluster through which the join was staged.
    contact: Option<String>,
    /// The node has seeds and is not known to be the one that bootstraps the cluster.
    is_expected: bool,
    /// The node held no data when the join was last requested or expected.
    is_empty: bool,
    /// Another cluster lists this node, which must therefore reject requests.
    has_conflict: bool,
}

impl JoinState {
    fn is_requested(&self) -> bool {
        self.in_flight > 0 || self.was_accepted || self.contact.is_some()
    }

    fn is_pending(&self) -> bool {
        self.is_requested() || self.is_expected
    }
}

impl NodeCore {
    /// Returns whether this node rejects requests until it is a member of another cluster: it holds
    /// no data, or that cluster lists it already.
    pub fn awaits_join(&self) -> bool {
        let joining = self.joining();
        joining.rejects_requests.load(Ordering::Acquire)
            && (self.is_only_member() || joining.has_conflict.load(Ordering::Acquire))
    }

    /// Fails while this node [awaits its join](NodeCore::awaits_join).
    pub fn check_joined(&self) -> Result<(), KvError> {
        match self.awaits_join() {
            true => Err(KvError::AwaitsJoin),
            false => Ok(()),
        }
    }

    /// Returns the member of another cluster through which this node's join is staged.
    pub fn asked(&self) -> Option<String> {
        self.joining().state.lock().contact.clone()
    }

    /// Restores the state of a join at startup. Call it before the node accepts clients.
    pub fn resume_join(&self, contact: Option<String>, has_seeds: bool) {
        if !self.is_only_member() || (contact.is_none() && !has_seeds) {
            return;
        }
        let is_empty = !self.has_entries();
        self.update_join(|state| {
            state.contact = contact;
            state.is_expected = has_seeds;
            state.is_empty = is_empty;
        });
        let engine = self.myself().clone();
        let found = move |strong: Vec<String>| {
            if let Some(engine) = engine.upgrade() {
                engine.update_join(|state| state.is_empty &= strong.is_empty());
            }
        };
        self.surroundings().strong_keys(Box::new(found));
    }

    /// Records whether the seeds lead to another cluster, or this node bootstraps one.
    pub fn expect_join(&self, is_expected: bool) {
        self.update_join(|state| state.is_expected = is_expected);
    }

    /// Runs a round of `discovery`, and starts or stops rejecting requests accordingly. The caller
    /// sends the operator request that the action may call for.
    pub fn discover(&self, discovery: &mut Discovery, seeds: &[Seed]) -> Action {
        let view = self.view();
        let local = LocalState {
            name: self.me(),
            ring: view.ring(),
            is_joining: self.joins(),
            is_serving: !self.awaits_join(),
            has_conflict: self.joining().has_conflict.load(Ordering::Acquire),
        };
        let action = discovery.step(self.now_ms(), local, seeds);
        match action {
            Action::Join(_) => self.expect_join(true),
            Action::Bootstrap => self.expect_join(false),
            _ => {}
        }
        action
    }

    /// Makes this node serve as a cluster of its own, without waiting for its seeds. A conflict
    /// with another cluster is dismissed shortly afterwards, unless a member of that one is up.
    pub fn confirm_bootstrap(&self) {
        self.expect_join(false);
        self.surroundings().tell_keeper(Event::DismissConflict);
    }

    /// Raises or clears the alarm that another cluster lists this node, and starts or stops
    /// rejecting requests.
    pub fn set_conflict(&self, conflict: Option<&Conflict>) {
        let has_conflict = conflict.is_some_and(|conflict| conflict.rejects_requests);
        self.update_join(|state| state.has_conflict = has_conflict);
        let Some(conflict) = conflict else {
            self.host().recovered(AlarmKind::OtherCluster);
            return;
        };
        let members = conflict.members.iter().take(MAX_NAMED_MEMBERS);
        let members: Vec<&str> = members.map(|name| name.as_str()).collect();
        let listed = format!(
            "the cluster of {} lists {} as a member, but this data directory belongs to a \
             different cluster",
            members.join(", "),
            self.me()
        );
        let (what, remedy) = match has_conflict {
            true => (
                format!("{listed}; rejecting requests"),
                "run `rkv cluster join PEER` on this node, with an empty node.data_dir, then \
                 `rkv cluster commit` on a member; if that cluster no longer exists, run \
                 `rkv cluster bootstrap` on this node",
            ),
            false => (listed, "stop the nodes of the cluster that is obsolete"),
        };
        let warning = format!("{what}; {remedy}");
        if self.host().troubled(AlarmKind::OtherCluster, what, remedy) {
            self.log_warning(warning);
        }
    }

    /// Records the member through which the join is staged; `None` if no join is staged.
    pub fn has_asked(&self, member: Option<String>) {
        let is_only_member = self.is_only_member();
        self.update_join(|state| {
            state.was_accepted = false;
            state.contact = member;
            state.is_expected &= is_only_member;
        });
    }

    /// Returns whether a join is requested, so that writes which it would lose must be rejected.
    pub(crate) fn joins(&self) -> bool {
        self.joining().is_requested.load(Ordering::Acquire)
    }

    /// Requests to join another cluster, unless that would lose keys or mix them with others.
    pub(crate) fn join(&self, request: AdminRequest, done: Done<Result<AdminReply, AdminError>>) {
        // Stop the writes first, so that the check below cannot miss one.
        self.update_join(|state| state.in_flight += 1);
        let engine = self.myself().clone();
        let found = move |strong| {
            if let Some(engine) = engine.upgrade() {
                engine.check_and_join(request, strong, done);
            }
        };
        self.surroundings().strong_keys(Box::new(found));
    }

    /// `strong` lists the strong keyspaces in which this node has keys.
    fn check_and_join(
        &self,
        request: AdminRequest,
        strong: Vec<String>,
        done: Done<Result<AdminReply, AdminError>>,
    ) {
        let engine = self.myself().clone();
        let done = move |result: Result<AdminReply, AdminError>| {
            if let Some(engine) = engine.upgrade() {
                engine.update_join(|state| {
                    state.in_flight -= 1;
                    state.was_accepted |= result.is_ok();
                });
            }
            done(result);
        };
        let is_counted = self.host().is_counted();
        let keyspaces = self.keyspaces_with_keys();
        if !strong.is_empty() {
            let keyspaces = strong;
            return done(Err(AdminError::HasStrongData { keyspaces }));
        } else if !is_counted {
            return done(Err(AdminError::Counting));
        } else if self.has_collections() {
            return done(Err(AdminError::HasCollections));
        } else if !keyspaces.is_empty() {
            return done(Err(AdminError::HasKeyspaceData { keyspaces }));
        }
        let is_empty = !self.has_entries();
        self.update_join(|state| state.is_empty = is_empty);
        self.surroundings()
            .tell_keeper(Event::DataChecked { is_empty });
        self.submit_to_ring_driver(request, Box::new(done));
    }

    fn update_join(&self, change: impl FnOnce(&mut JoinState)) {
        let joining = self.joining();
        let mut state = joining.state.lock();
        change(&mut state);
        // Without a pending join the node accepts writes, so it may no longer be empty.
        state.is_empty &= state.is_pending();
        let (holds, rejects) = (state.is_requested(), state.is_empty || state.has_conflict);
        joining
            .has_conflict
            .store(state.has_conflict, Ordering::Release);
        if joining.is_requested.swap(holds, Ordering::AcqRel) != holds {
            self.surroundings().hold_strong_writes(holds);
        }
        if joining.rejects_requests.swap(rejects, Ordering::AcqRel) != rejects {
            self.surroundings().reject_strong_requests(rejects);
        }
    }

    fn is_only_member(&self) -> bool {
        self.host().view_now().ring().has_sole_member()
    }

    /// Returns whether any vnode, of any service, may hold more than tombstones.
    fn has_entries(&self) -> bool {
        let report = self.host().report();
        report
            .copies
            .iter()
            .any(|copy| copy.live > 0 || copy.counting)
    }

    /// Returns the keyspaces besides `default` in which this node has keys.
    fn keyspaces_with_keys(&self) -> Vec<String> {
        let report = self.host().report();
        let copies = report.copies.iter();
        let numbers: BTreeSet<u32> = copies
            .flat_map(|copy| copy.elsewhere.iter().map(|keys| keys.keyspace))
            .collect();
        let keyspaces = self.keyspaces();
        let all = keyspaces.all().iter();
        all.filter(|keyspace| numbers.contains(&keyspace.id))
            .map(|keyspace| keyspace.name.clone())
            .collect()
    }

    /// Returns whether this node has hashes, sets or sorted sets.
    fn has_collections(&self) -> bool {
        let view = self.view();
        let mut partitions = view.ring().partitions.partitions();
        partitions.any(|partition| {
            let copy = VnodeId {
                service: KV,
                partition,
            };
            let parts = self.host().inspect(copy, |_, actor| actor.part_count());
            parts.is_some_and(|parts| parts > 0)
        })
    }
}
