//! The write quorums of keyspaces whose n is changing.
//!
//! Until the change is complete, some members read with the old n and some with the new, so every
//! put must satisfy both. The requirement is looked up whenever a put starts or is rerouted,
//! because the put may have got its policy before the change began.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use rkv_quorum::{Clock, Put, PutPolicy};
use rkv_ring::Preflist;
use rkv_storage::StoreKey;

use crate::keyspace::KeyspaceTable;

/// How long after a change a put can still start with the old n. A write that reads first keeps its
/// policy until its timeout.
const STALE_POLICY_MS: u64 = 10_000;

#[derive(Debug, Clone)]
struct Requirement {
    policies: Vec<PutPolicy>,
    until_ms: u64,
}

/// The quorums that puts must satisfy in addition to their own, by keyspace ID.
#[derive(Debug, Default)]
pub(crate) struct JointQuorums(ArcSwap<BTreeMap<u32, Requirement>>);

impl JointQuorums {
    /// Updates the requirements when `table` replaces `before`. Call it before requests can use
    /// `table` or its ring.
    pub(crate) fn follow(
        &self,
        before: &KeyspaceTable,
        table: &KeyspaceTable,
        ring_n: u8,
        now_ms: u64,
    ) {
        let current = self.0.load();
        let mut next = BTreeMap::new();
        for keyspace in table.all() {
            let policies = table.write_quorums(keyspace.id, ring_n);
            let previous = before.write_quorums(keyspace.id, ring_n);
            let until_ms = match &policies[..] {
                [only] if previous.iter().any(|it| it.n != only.n) => now_ms + STALE_POLICY_MS,
                [_] => current
                    .get(&keyspace.id)
                    .map_or(0, |it| it.until_ms.min(now_ms + STALE_POLICY_MS)),
                _ => u64::MAX,
            };
            if until_ms > now_ms {
                next.insert(keyspace.id, Requirement { policies, until_ms });
            }
        }
        self.0.store(Arc::new(next));
    }

    /// Returns whether a put with this n must satisfy another quorum too.
    pub(crate) fn applies(&self, keyspace: u32, n: u8, now_ms: impl Fn() -> u64) -> bool {
        let all = self.0.load();
        all.get(&keyspace).is_some_and(|it| {
            it.policies.iter().any(|policy| policy.n != n) && now_ms() < it.until_ms
        })
    }

    /// Adds the required quorums to a put of the store key `key`.
    pub(super) fn impose(
        &self,
        put: &mut Put,
        key: &[u8],
        preflist: &Preflist,
        clock: &Clock,
        now_ms: u64,
    ) {
        let all = self.0.load();
        let requirement = StoreKey::keyspace_of(key).and_then(|keyspace| all.get(&keyspace));
        if let Some(requirement) = requirement.filter(|it| now_ms < it.until_ms) {
            for policy in &requirement.policies {
                put.require(*policy, preflist, clock);
            }
        }
    }
}
