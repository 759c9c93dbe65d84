//! The nodes whose handshakes this node has recently rejected.
//!
//! Their names are not authenticated, so they only explain why a member is unreachable.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use rkv_ring::NodeName;
use tokio::time::Instant;

use crate::handshake::HandshakeError;

/// How long a rejection is remembered. A running node dials again within this time.
const RETENTION: Duration = Duration::from_secs(10);
/// Maximum number of names. Further ones are ignored until a rejection expires.
const MAX_NODES: usize = 1_024;

#[derive(Default)]
pub(super) struct RejectedNodes(BTreeMap<NodeName, Rejection>);

struct Rejection {
    at: Instant,
    from: IpAddr,
    error: HandshakeError,
}

impl RejectedNodes {
    pub(super) fn record(
        &mut self,
        at: Instant,
        node: &NodeName,
        from: IpAddr,
        error: HandshakeError,
    ) {
        self.0.retain(|_, rejection| at < rejection.at + RETENTION);
        if self.0.len() < MAX_NODES || self.0.contains_key(node) {
            self.0.insert(node.clone(), Rejection { at, from, error });
        }
    }

    /// Forgets a node that has completed a handshake.
    pub(super) fn forget(&mut self, node: &NodeName) {
        self.0.remove(node);
    }

    /// Describes the recent rejection of `node`, if there is one.
    pub(super) fn describe(&self, now: Instant, node: &NodeName) -> Option<String> {
        let Rejection { at, from, error } = self.0.get(node)?;
        (now < *at + RETENTION).then(|| format!("{error}, when it connects from {from}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_expire_and_take_bounded_memory() {
        let (mut rejected, now) = (RejectedNodes::default(), Instant::now());
        for number in 0..2 * MAX_NODES {
            let (node, error) = (number.to_string().into(), HandshakeError::WrongPassword);
            rejected.record(now, &node, [192, 0, 2, 1].into(), error);
        }
        assert_eq!(rejected.0.len(), MAX_NODES);
        assert!(rejected.describe(now, &"0".into()).is_some());
        assert_eq!(rejected.describe(now + RETENTION, &"0".into()), None);
    }
}
