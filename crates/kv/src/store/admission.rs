//! Decides whether this node may coordinate a request, and with which quorum.

use rkv_quorum::outcome::{ErrorKind, QuorumError};
use rkv_quorum::policy::{Defaults, GetOptions, GetPolicy, PutOptions, PutPolicy, majority};
use rkv_ring::DEFAULT_KEYSPACE;
use rkv_vnode::View;

use super::RecordStore;
use crate::environment::Done;
use crate::error::KvError;
use crate::keyspace::Keyspace;
use crate::metrics::{Op, RequestResult};

impl RecordStore {
    /// Returns the quorum for a read of `key`. Fails if this node may not coordinate it.
    pub(crate) fn get_policy(
        &self,
        view: &View,
        keyspace: &Keyspace,
        key: &[u8],
        options: &GetOptions,
    ) -> Result<GetPolicy, KvError> {
        self.may_read(view, keyspace, key)?;
        Ok(GetPolicy::new(
            options,
            &keyspace.defaults,
            view.ring().replicas,
        )?)
    }

    /// Returns the quorum for a write of `length` bytes to `key`. Fails if this node may not
    /// coordinate it.
    pub(crate) fn put_policy(
        &self,
        view: &View,
        keyspace: &Keyspace,
        key: &[u8],
        length: usize,
        options: &PutOptions,
    ) -> Result<PutPolicy, KvError> {
        self.may_write(view, keyspace, key, length)?;
        let policy = PutPolicy::new(options, &keyspace.defaults, view.ring().replicas)?;
        self.check_congestion(view, key, length, &policy)?;
        Ok(policy)
    }

    /// Checks that this node may coordinate the write of elements of up to `length` bytes.
    pub(crate) fn may_write_elements(
        &self,
        view: &View,
        keyspace: &Keyspace,
        key: &[u8],
        length: usize,
    ) -> Result<(), KvError> {
        self.may_write(view, keyspace, key, length)?;
        self.join_gate.check_not_joining(view, keyspace)
    }

    /// Checks that this node may coordinate the write of a value of `length` bytes.
    fn may_write(
        &self,
        view: &View,
        keyspace: &Keyspace,
        key: &[u8],
        length: usize,
    ) -> Result<(), KvError> {
        self.may_read(view, keyspace, key)?;
        self.node
            .role_gate()
            .check_write(view.ring(), keyspace.id)?;
        if keyspace.id != DEFAULT_KEYSPACE {
            self.join_gate.check_not_joining(view, keyspace)?;
        }
        self.node.limits().check_value(length)?;
        self.clock.check_drift()
    }

    pub(super) fn may_read(
        &self,
        view: &View,
        keyspace: &Keyspace,
        key: &[u8],
    ) -> Result<(), KvError> {
        self.node.limits().check_key(key.len())?;
        if !view.serves() {
            return Err(KvError::NotServing);
        }
        self.join_gate.check_joined()?;
        keyspace.check_exists(view)
    }

    /// Returns whether all members are known to support the ring version `version`.
    pub(crate) fn all_members_support(&self, version: u16) -> bool {
        let view = self.node.host().view_now();
        self.coordinator.versions().are_at_least(&view, version)
    }

    /// Counts and fails a request that was not started.
    pub(crate) fn reject<T>(&self, op: Op, error: KvError, done: Done<Result<T, KvError>>) {
        self.count_rejection(op, &error);
        done(Err(error));
    }

    /// Counts a request that was not started.
    pub(crate) fn count_rejection(&self, op: Op, error: &KvError) {
        let counters = self.coordinator.counters();
        counters.completed(op, RequestResult::of_error(error));
    }

    /// Counts the first `n` positions of `key` that can be served, or all if `n` is `None`.
    pub(crate) fn reachable(&self, key: &[u8], n: Option<u8>) -> Reachable {
        let (_, preflist) = self.node.preflist(key);
        let all = preflist.places.len() as u8;
        let n = n.map_or(all, |n| n.min(all));
        let places = preflist.places.iter().take(usize::from(n));
        let owners = places.filter(|position| position.up).count();
        Reachable {
            n,
            owners,
            replicas: usize::from(n).min(owners + preflist.fallbacks.len()),
            has_suspect: self.coordinator.has_suspect(&preflist, Some(n)),
        }
    }
}

/// The number of a key's replica positions that can be served now.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reachable {
    /// All positions.
    n: u8,
    /// The positions whose owner is up.
    owners: usize,
    /// The positions whose owner is up or has a fallback.
    replicas: usize,
    /// Whether an owner that is down is merely suspected, and may return before a deadline.
    has_suspect: bool,
}

impl Reachable {
    /// Returns whether a majority of the owners is up.
    pub(crate) fn has_majority(self) -> bool {
        self.owners >= usize::from(majority(self.n))
    }

    /// Returns whether `quorum` positions have a replica that counts under `defaults`.
    pub(crate) fn has_replicas(self, quorum: u8, defaults: &Defaults) -> bool {
        self.replicas >= usize::from(quorum)
            && self.owners >= usize::from(defaults.min_owners(quorum))
    }

    /// Fails as a put would if these replicas cannot satisfy `policy`. This spares the write a read
    /// that would wait for them until its deadline.
    pub(crate) fn check(self, policy: PutPolicy) -> Result<(), KvError> {
        let counted = match (usize::from(policy.w), usize::from(policy.pw)) {
            _ if self.has_suspect => return Ok(()),
            (w, _) if self.replicas < w => (self.replicas, w),
            (_, pw) if self.owners < pw => (self.owners, pw),
            _ => return Ok(()),
        };
        let kind = match self.has_majority() {
            true => ErrorKind::NoReplicas,
            false => ErrorKind::NoQuorum,
        };
        Err(QuorumError::of_put(kind, counted, false).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{JoinGate, RingRequests};
    use crate::test_node::{Foundation, ring};

    #[test]
    fn joining_node_admits_only_plain_strings_within_the_limits() {
        let base = Foundation::new(&ring());
        let (node, catalog) = (&base.node, base.catalog());
        let gate = JoinGate::new(node, &catalog, &RingRequests::new(node, &base.coordinator));
        let records = RecordStore::new(node, &base.clock, &base.coordinator, &gate);
        gate.set_contact(Some("b".to_owned()));
        let (view, keyspace) = (node.view(), catalog.default_keyspace());
        let put = |length| records.put_policy(&view, keyspace, b"k", length, &Default::default());
        let limit = node.limits().value_bytes;
        assert_eq!(put(limit).map(|policy| policy.w), Ok(2));
        assert!(matches!(put(limit + 1), Err(KvError::Value { .. })));
        let elements = records.may_write_elements(&view, keyspace, b"k", 0);
        assert!(matches!(elements, Err(KvError::Joins(_))));
    }
}
