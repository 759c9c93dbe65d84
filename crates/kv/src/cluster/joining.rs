//! Decides what a node serves while it joins another cluster.
//!
//! Until its join is committed, a node is a cluster of one.
//!
//! - A node that holds data keeps serving it. It rejects writes that the join would lose: only
//!   plain strings of the keyspace `default` move to the new cluster.
//! - A node without data rejects all data requests. Its clients mean the cluster that it joins,
//!   and it would report that cluster's keys as missing.
//! - A node that another cluster lists as a member rejects them too, whatever data it holds.
//! - So does a node on the losing side of a forked ring, which has to join again.
//! - So does a node without data that has just started, until it knows that no cluster lists it.
//! - So does a new node with a cluster secret and without data, until it has peers or an operator
//!   has bootstrapped it. It may be a member that has lost its disk while the others are down.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rkv_messages::alarm::AlarmKind;
use rkv_messages::message::VnodeId;
use rkv_ring::Ring;
use rkv_ring::cluster::{AdminReply, AdminRequest, Conflict, Event};
use rkv_ring::discovery::{Action, Discovery, LocalState, Seed};
use rkv_ring::plan::AdminError;
use rkv_vnode::View;

use super::audit::Caller;
use super::ring_requests::{AdminDone, RingRequests};
use crate::error::KvError;
use crate::keyspace::{Keyspace, KeyspaceCatalog};
use crate::local_node::LocalNode;
use crate::replica::KV;

/// Maximum number of another cluster's members that an alarm names.
const MAX_NAMED_MEMBERS: usize = 5;

const UNCONFIRMED: &str = "this node has a cluster secret and no data, and rejects requests until \
    it belongs to a cluster";
const UNCONFIRMED_REMEDY: &str = "to add it to a cluster, or after it has lost its disk, run `rkv \
    cluster join MEMBER` on it; to create a cluster, let the other nodes join it and run `rkv \
    cluster commit`; to run it alone, run `rkv cluster bootstrap`";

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
    /// The node has just started, and a cluster that lists it may be about to make contact.
    is_listening: bool,
    /// The node's own cluster needs a peer or an operator's confirmation.
    is_unconfirmed: bool,
    /// The node has seeds, whose discovery reports what it waits for.
    has_seeds: bool,
    /// The node held no data when the join was last requested or expected.
    is_empty: bool,
    /// Another cluster lists this node, which must therefore reject requests.
    has_conflict: bool,
    /// This node's ring conflicts with that of a majority, or of a forced recovery.
    is_forked: bool,
}

impl JoinState {
    fn is_requested(&self) -> bool {
        self.in_flight > 0 || self.was_accepted || self.contact.is_some()
    }

    fn is_pending(&self) -> bool {
        self.is_requested() || self.is_expected || self.is_listening || self.is_unconfirmed
    }

    /// Returns whether the node rejects requests, and only an operator's command can change that.
    fn awaits_operator(&self) -> bool {
        self.is_unconfirmed
            && self.is_empty
            && !(self.has_seeds || self.is_requested() || self.has_conflict)
    }
}

component! {
    /// The progress of a join, with lock-free copies of the results that every request reads.
    pub struct JoinGate {
        node: Arc<LocalNode>,
        catalog: Arc<KeyspaceCatalog>,
        ring_requests: Arc<RingRequests>,
    }
    state {
        state: Mutex<JoinState>,
        target_ring: Mutex<Option<Arc<Ring>>>,
        is_requested: AtomicBool,
        rejects_requests: AtomicBool,
        has_conflict: AtomicBool,
    }
}

impl JoinGate {
    /// Returns whether this node rejects requests until it is a member of another cluster: it holds
    /// no data, or that cluster lists it already.
    pub fn awaits_join(&self) -> bool {
        self.rejects_requests.load(Ordering::Acquire)
            && (self.is_only_member() || self.has_conflict.load(Ordering::Acquire))
    }

    /// Fails while this node [awaits its join](JoinGate::awaits_join).
    pub fn check_joined(&self) -> Result<(), KvError> {
        match self.awaits_join() {
            true => Err(KvError::AwaitsJoin),
            false => Ok(()),
        }
    }

    /// Returns the member of another cluster through which this node's join is staged.
    pub fn contact(&self) -> Option<String> {
        self.state.lock().contact.clone()
    }

    /// Returns the latest known ring of the cluster in which this node's join is staged.
    #[doc(hidden)]
    pub fn target_ring(&self) -> Option<Arc<Ring>> {
        self.target_ring.lock().clone()
    }

    /// Records the result of [`JoinGate::target_ring`].
    #[doc(hidden)]
    pub fn set_target_ring(&self, ring: Option<Arc<Ring>>) {
        *self.target_ring.lock() = ring;
    }

    /// Restores the state of a join at startup. Call it before the node accepts clients.
    pub fn resume(self: &Arc<Self>, contact: Option<String>, has_seeds: bool) {
        let may_join = contact.is_some() || has_seeds || self.state.lock().is_pending();
        if !self.is_only_member() || !may_join {
            return;
        }
        let is_empty = !self.has_entries();
        self.update(|state| {
            state.contact = contact;
            state.is_expected = has_seeds;
            state.has_seeds = has_seeds;
            state.is_empty = is_empty;
        });
        let gate = Arc::downgrade(self);
        let on_strong_keys = move |strong: Vec<String>| {
            if let Some(gate) = gate.upgrade() {
                gate.update(|state| state.is_empty &= strong.is_empty());
            }
        };
        self.node.env().strong_keys(Box::new(on_strong_keys));
    }

    /// Records whether the ring's state machine is listening for a cluster that lists this node.
    /// Listening must start before [`JoinGate::resume`], and end after a conflict has been set.
    #[doc(hidden)]
    pub fn set_listening(&self, is_listening: bool) {
        self.update(|state| state.is_listening = is_listening);
    }

    /// Makes this node reject requests until [`JoinGate::record_confirmation`], unless it has data.
    /// Call it before [`JoinGate::resume`].
    #[doc(hidden)]
    pub fn await_confirmation(&self) {
        self.update(|state| state.is_unconfirmed = true);
    }

    /// Records that this node has got peers, or that an operator has bootstrapped it.
    #[doc(hidden)]
    pub fn record_confirmation(&self) {
        self.update(|state| state.is_unconfirmed = false);
    }

    /// Returns whether this node rejects requests because it has no data and is still listening.
    #[doc(hidden)]
    pub fn awaits_former_cluster(&self) -> bool {
        let state = self.state.lock();
        state.is_listening && state.is_empty
    }

    /// Records whether the seeds lead to another cluster, or this node bootstraps one.
    pub fn set_expected(&self, is_expected: bool) {
        self.update(|state| state.is_expected = is_expected);
    }

    /// Runs a round of `discovery`, and starts or stops rejecting requests accordingly. The caller
    /// sends the operator request that the action may call for.
    pub fn discover(&self, discovery: &mut Discovery, seeds: &[Seed]) -> Action {
        let view = self.node.view();
        let local = LocalState {
            name: self.node.me(),
            ring: view.ring(),
            is_joining: self.is_requested.load(Ordering::Acquire),
            is_serving: !self.awaits_join(),
            has_conflict: self.has_conflict.load(Ordering::Acquire),
        };
        let action = match discovery.step(self.node.now_ms(), local, seeds) {
            // The seeds may be only a part of a cluster, and have lost their disks.
            Action::Bootstrap if self.state.lock().is_unconfirmed => Action::AwaitSeeds(Vec::new()),
            action => action,
        };
        match action {
            Action::Join(_) => self.set_expected(true),
            Action::Bootstrap => self.set_expected(false),
            _ => {}
        }
        action
    }

    /// Makes this node serve as a cluster of its own, without waiting for its seeds. The ring's
    /// state machine confirms that shortly afterwards, unless a member of a conflicting cluster is
    /// up.
    pub fn confirm_bootstrap(&self) {
        self.set_expected(false);
        self.node.send_ring_event(Event::DismissConflict);
    }

    /// Raises or clears the alarm that another cluster lists this node, and starts or stops
    /// rejecting requests.
    pub fn set_conflict(&self, conflict: Option<&Conflict>) {
        let has_conflict = conflict.is_some_and(|conflict| conflict.rejects_requests);
        self.update(|state| state.has_conflict = has_conflict);
        let host = self.node.host();
        let Some(conflict) = conflict else {
            host.alarms().clear(AlarmKind::OtherCluster);
            return;
        };
        let members = conflict.members.iter().take(MAX_NAMED_MEMBERS);
        let members: Vec<&str> = members.map(|name| name.as_str()).collect();
        let conflict_text = format!(
            "the cluster of {} has a member with this node's name or address, but this data \
             directory is new, belongs to a different cluster or predates that membership",
            members.join(", ")
        );
        let (description, remedy) = match has_conflict {
            true => (
                format!("{conflict_text}; rejecting requests"),
                "with an empty node.data_dir, run `rkv cluster join PEER` on this node unless its \
                 join is staged, then `rkv cluster commit` on a member; if that cluster no longer exists, run \
                 `rkv cluster bootstrap` on this node",
            ),
            false => (
                conflict_text,
                "stop the nodes of the cluster that is obsolete",
            ),
        };
        let warning = format!("{description}; {remedy}");
        if host
            .alarms()
            .raise(AlarmKind::OtherCluster, description, remedy)
        {
            self.node.env().warn(warning);
        }
    }

    /// Starts or stops rejecting requests because this node is on the losing side of a forked ring.
    #[doc(hidden)]
    pub fn set_forked(&self, is_forked: bool) {
        self.update(|state| state.is_forked = is_forked);
    }

    /// Raises or clears the alarm that a join was rejected because a member with this node's name
    /// is up.
    pub fn set_name_taken(&self, is_taken: bool) {
        let host = self.node.host();
        if !is_taken {
            host.alarms().clear(AlarmKind::NameTaken);
            return;
        }
        let description = format!(
            "cannot join: a member named {} is up already",
            self.node.me()
        );
        let remedy =
            "restart this node with a unique node.name and an empty node.data_dir, then join again";
        self.node.env().warn(format!("{description}; {remedy}"));
        host.alarms()
            .raise(AlarmKind::NameTaken, description, remedy);
    }

    /// Records the member through which the join is staged; `None` if no join is staged.
    pub fn set_contact(&self, member: Option<String>) {
        let is_only_member = self.is_only_member();
        self.update(|state| {
            state.was_accepted = false;
            state.contact = member;
            state.is_expected &= is_only_member;
        });
    }

    /// Fails if a requested join would lose a write to `keyspace`, or move it to members that do
    /// not support it. Call it for all writes except those of plain strings to `default`.
    pub(crate) fn check_not_joining(
        &self,
        view: &View,
        keyspace: &Keyspace,
    ) -> Result<(), KvError> {
        match self.is_requested.load(Ordering::Acquire) && view.ring().members.len() == 1 {
            true => Err(KvError::Joins(keyspace.name.clone())),
            false => Ok(()),
        }
    }

    /// Requests to join another cluster, unless that would lose keys or mix them with others.
    pub(crate) fn join(self: &Arc<Self>, caller: Caller, request: AdminRequest, done: AdminDone) {
        // Stop the writes first, so that the check below cannot miss one.
        self.update(|state| state.in_flight += 1);
        let gate = Arc::downgrade(self);
        let on_strong_keys = move |strong| {
            if let Some(gate) = gate.upgrade() {
                gate.check_and_join(caller, request, strong, done);
            }
        };
        self.node.env().strong_keys(Box::new(on_strong_keys));
    }

    /// `strong` lists the Raft keyspaces in which this node has keys.
    fn check_and_join(
        self: &Arc<Self>,
        caller: Caller,
        request: AdminRequest,
        strong: Vec<String>,
        done: AdminDone,
    ) {
        let gate = Arc::downgrade(self);
        let done = move |result: Result<AdminReply, AdminError>| {
            if let Some(gate) = gate.upgrade() {
                gate.update(|state| {
                    state.in_flight -= 1;
                    state.was_accepted |= result.is_ok();
                });
            }
            done(result);
        };
        let is_counted = self.node.host().is_counted();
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
        self.update(|state| state.is_empty = is_empty);
        self.node.send_ring_event(Event::DataChecked { is_empty });
        self.ring_requests.submit(caller, request, Box::new(done));
    }

    fn update(&self, change: impl FnOnce(&mut JoinState)) {
        let mut state = self.state.lock();
        let awaited_operator = state.awaits_operator();
        change(&mut state);
        // Without a pending join the node accepts writes, so it may no longer be empty.
        state.is_empty &= state.is_pending();
        let has_conflict = state.has_conflict || state.is_forked;
        let (holds, rejects) = (state.is_requested(), state.is_empty || has_conflict);
        self.has_conflict.store(has_conflict, Ordering::Release);
        if self.is_requested.swap(holds, Ordering::AcqRel) != holds {
            self.node.env().hold_strong_writes(holds);
        }
        if self.rejects_requests.swap(rejects, Ordering::AcqRel) != rejects {
            self.node.env().reject_strong_requests(rejects);
        }
        if state.awaits_operator() != awaited_operator {
            self.report_wait_for_operator(state.awaits_operator());
        }
    }

    /// Raises or clears the alarm that names the commands with which this node starts to serve.
    fn report_wait_for_operator(&self, is_waiting: bool) {
        let host = self.node.host();
        if !is_waiting {
            host.alarms().clear(AlarmKind::NotJoined);
            return;
        }
        let warning = format!("{UNCONFIRMED}; {UNCONFIRMED_REMEDY}");
        self.node.env().warn(warning);
        let description = UNCONFIRMED.to_owned();
        host.alarms()
            .raise(AlarmKind::NotJoined, description, UNCONFIRMED_REMEDY);
    }

    fn is_only_member(&self) -> bool {
        self.node.host().view_now().ring().has_sole_member()
    }

    /// Returns whether any vnode, of any service, may hold more than tombstones.
    fn has_entries(&self) -> bool {
        let report = self.node.host().report();
        report
            .copies
            .iter()
            .any(|replica| replica.live > 0 || replica.counting)
    }

    /// Returns the keyspaces in which this node has keys, except the original `default`.
    fn keyspaces_with_keys(&self) -> Vec<String> {
        let report = self.node.host().report();
        let copies = report.copies.iter();
        let numbers: BTreeSet<u32> = copies
            .flat_map(|replica| replica.elsewhere.iter().map(|keys| keys.keyspace))
            .collect();
        let keyspaces = self.catalog.table();
        let all = keyspaces.all().iter();
        all.filter(|keyspace| numbers.contains(&keyspace.id))
            .map(|keyspace| keyspace.name.clone())
            .collect()
    }

    /// Returns whether this node has hashes, sets or sorted sets.
    fn has_collections(&self) -> bool {
        let (host, view) = (self.node.host(), self.node.view());
        let mut partitions = view.ring().partitions.partitions();
        partitions.any(|partition| {
            let vnode_id = VnodeId {
                service: KV,
                partition,
            };
            let parts = host.inspect(vnode_id, |_, actor| actor.part_count());
            parts.is_some_and(|parts| parts > 0)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_node::{Foundation, ring, ring_of_three};

    fn gate(base: &Foundation) -> Arc<JoinGate> {
        let ring_requests = RingRequests::new(&base.node, &base.coordinator);
        JoinGate::new(&base.node, &base.catalog(), &ring_requests)
    }

    #[test]
    fn empty_node_with_seeds_rejects_requests_until_it_bootstraps() {
        let gate = gate(&Foundation::new(&ring()));
        gate.resume(None, true);
        assert_eq!(gate.check_joined(), Err(KvError::AwaitsJoin));
        gate.confirm_bootstrap();
        assert_eq!(gate.check_joined(), Ok(()));
    }

    #[test]
    fn empty_node_without_seeds_rejects_requests_while_it_listens() {
        let gate = gate(&Foundation::new(&ring()));
        gate.set_listening(true);
        gate.resume(None, false);
        assert!(gate.awaits_former_cluster());
        assert_eq!(gate.check_joined(), Err(KvError::AwaitsJoin));
        gate.set_listening(false);
        assert_eq!(gate.check_joined(), Ok(()));
    }

    #[test]
    fn unconfirmed_node_rejects_requests_also_after_a_withdrawn_join() {
        let base = Foundation::new(&ring());
        let (gate, host) = (gate(&base), base.node.host());
        let has_alarm = || {
            let alarms = host.alarms().active();
            alarms.iter().any(|it| it.cause == AlarmKind::NotJoined)
        };
        gate.await_confirmation();
        gate.resume(None, false);
        assert!(gate.awaits_join() && has_alarm());
        gate.set_contact(Some("b".to_owned()));
        assert!(gate.awaits_join() && !has_alarm());
        gate.set_contact(None);
        assert!(gate.awaits_join() && has_alarm());
        gate.record_confirmation();
        assert!(!gate.awaits_join() && !has_alarm());
    }

    #[test]
    fn unconfirmed_node_that_is_its_own_seed_does_not_bootstrap() {
        let gate = gate(&Foundation::new(&ring()));
        gate.await_confirmation();
        gate.resume(None, true);
        let mut discovery = Discovery::new(None, Default::default(), 0);
        let action = gate.discover(&mut discovery, &[Seed::Itself]);
        assert_eq!(action, Action::AwaitSeeds(Vec::new()));
        assert!(gate.awaits_join());
    }

    #[test]
    fn staged_join_blocks_writes_until_it_is_cleared() {
        let base = Foundation::new(&ring());
        let (gate, keyspace) = (gate(&base), Keyspace::missing("orders"));
        let check = || gate.check_not_joining(&base.node.view(), &keyspace);
        gate.set_contact(Some("b".to_owned()));
        assert_eq!(check(), Err(KvError::Joins("orders".to_owned())));
        gate.set_contact(None);
        assert_eq!(check(), Ok(()));
    }

    #[test]
    fn member_rejects_requests_only_during_a_conflict() {
        let gate = gate(&Foundation::new(&ring_of_three()));
        gate.resume(None, true);
        assert!(!gate.awaits_join());
        gate.set_conflict(Some(&Conflict {
            members: vec!["x".into()],
            rejects_requests: true,
        }));
        assert!(gate.awaits_join());
        gate.set_conflict(None);
        assert!(!gate.awaits_join());
    }
}
