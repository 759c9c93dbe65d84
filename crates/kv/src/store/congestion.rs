//! Rejects large puts while the links to their owners are congested.
//!
//! Such a put would lengthen the queues, and then time out with an unknown outcome. The check
//! precedes the first message of a write, so a rejected one has no effect.

use rkv_messages::message::Lane;
use rkv_messages::packed::MIN_SINGLE_BYTES;
use rkv_quorum::outcome::{ErrorKind, QuorumError};
use rkv_quorum::policy::PutPolicy;
use rkv_ring::Slot;
use rkv_storage::stall_factor;
use rkv_vnode::View;

use super::RecordStore;
use crate::error::KvError;

/// A lane is congested once a message has been queued for this long. A limit of a few milliseconds
/// would turn brief stalls into errors.
const MAX_SEND_DELAY_MS: u64 = 500;

impl RecordStore {
    /// Fails with `BUSY` if a value of `length` bytes would reach fewer than w owners of `key`
    /// without congestion. Small values always pass.
    #[inline]
    pub(crate) fn check_congestion(
        &self,
        view: &View,
        key: &[u8],
        length: usize,
        policy: &PutPolicy,
    ) -> Result<(), KvError> {
        match length < MIN_SINGLE_BYTES {
            true => Ok(()),
            false => self.check_lanes(view, key, Lane::of_value(length), policy),
        }
    }

    fn check_lanes(
        &self,
        view: &View,
        key: &[u8],
        lane: Lane,
        policy: &PutPolicy,
    ) -> Result<(), KvError> {
        let preflist = view.preflist(view.ring().partition_of(Slot::of(key)));
        let max_delay_ms = stall_factor::scale_ms(MAX_SEND_DELAY_MS);
        let positions = preflist.places.iter().take(usize::from(policy.n));
        // The put does not use the queue of an owner that is down.
        let congested = positions.filter(|position| {
            position.up && self.node.env().send_delay_ms(&position.node, lane) >= max_delay_ms
        });
        if congested.count() <= usize::from(policy.n.saturating_sub(policy.w)) {
            return Ok(());
        }
        let mut error = QuorumError::of_put(ErrorKind::Busy, (0, usize::from(policy.w)), false);
        error.message = "the links to the replicas are congested; the write was not applied".into();
        Err(error.into())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use rkv_messages::message::Lane;
    use rkv_quorum::clock::Clock;
    use rkv_quorum::policy::PutOptions;

    use crate::test_node::{TestNetwork, callback, memory_store, ring_of_three, start};
    use crate::{NodeLimits, Write};

    const SMALL: usize = 100;
    const MEDIUM: usize = 100 << 10;
    const LARGE: usize = 1 << 20;

    /// Puts `bytes` through `a` with w = 2, while `lane` is congested to the nodes `congested`, and
    /// the nodes `down` are suspected. Returns whether the put is rejected without any effect.
    fn is_busy(bytes: usize, lane: Lane, congested: &[&str], down: &[&str]) -> bool {
        let network = TestNetwork::with_virtual_time();
        let node_core = start(
            ("a".into(), 1),
            Arc::new(ring_of_three()),
            memory_store(),
            Arc::new(network.attach("a".into())),
            Arc::new(Clock::new(1, 500)),
            NodeLimits::default(),
        );
        for peer in ["b", "c"] {
            network.attach(peer.into());
            node_core.suspect(&peer.into(), !down.contains(&peer));
        }
        for peer in congested {
            network.set_send_delay(peer, lane, 60_000);
        }
        while network.take(|_| true).is_some() {}
        let write = Write::Value {
            body: Bytes::from(vec![0; bytes]),
            at_ms: None,
        };
        let (done, result) = callback();
        let keyspace = node_core.catalog().default_keyspace();
        let options = PutOptions::default();
        node_core.keys().put(keyspace, b"k", write, &options, done);
        let Ok(result) = result.try_recv() else {
            return false;
        };
        let text = result.unwrap_err().redis_text();
        assert!(text.starts_with("BUSY "), "{text}");
        assert_eq!(network.take(|_| true), None);
        let (_, key) = keyspace.locate(b"k");
        assert_eq!(node_core.host().store().get(&key), Ok(None));
        true
    }

    #[test]
    fn put_is_busy_if_too_few_owners_are_reachable_without_congestion() {
        assert!(is_busy(LARGE, Lane::Bulk, &["b", "c"], &[]));
        assert!(is_busy(MEDIUM, Lane::Requests, &["b", "c"], &[]));
    }

    #[test]
    fn congestion_rejects_neither_small_puts_nor_those_of_another_lane() {
        assert!(!is_busy(SMALL, Lane::Requests, &["b", "c"], &[]));
        assert!(!is_busy(MEDIUM, Lane::Bulk, &["b", "c"], &[]));
    }

    #[test]
    fn hung_owner_causes_no_rejection() {
        assert!(!is_busy(LARGE, Lane::Bulk, &["b"], &[]));
        assert!(!is_busy(LARGE, Lane::Bulk, &["b", "c"], &["c"]));
    }
}
