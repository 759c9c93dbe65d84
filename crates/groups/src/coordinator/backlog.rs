//! Tells a node that is working through a backlog from one that has failed.
//!
//! Once a backlog exceeds the timeout of an attempt, resending every request adds to it faster than
//! it drains. An attempt therefore does not time out while its node is still answering earlier
//! ones. A lost attempt does, because the replies then stop or overtake it.

use std::collections::BTreeMap;

use rkv_ring::NodeName;

use super::ATTEMPT_TIMEOUT_MS;

/// The latest slow reply of each node.
#[derive(Default)]
pub(super) struct Backlogs(BTreeMap<NodeName, SlowReply>);

struct SlowReply {
    /// When the attempt was sent; `None` if it has timed out since.
    sent_ms: Option<u64>,
    received_ms: u64,
}

impl Backlogs {
    /// Records a reply to the attempt that was sent at `sent_ms`, or to one that has timed out.
    pub(super) fn record_reply(&mut self, now: u64, from: &NodeName, sent_ms: Option<u64>) {
        if sent_ms.is_none_or(|at| now >= at + ATTEMPT_TIMEOUT_MS / 2) {
            self.0
                .retain(|_, it| now < it.received_ms + ATTEMPT_TIMEOUT_MS);
            self.0.insert(
                from.clone(),
                SlowReply {
                    sent_ms,
                    received_ms: now,
                },
            );
        }
    }

    /// Returns until when to wait for an attempt that was sent to `node` at `sent_ms`. `None` if no
    /// backlog explains its lack of a reply.
    pub(super) fn wait_until(&self, now: u64, node: &NodeName, sent_ms: u64) -> Option<u64> {
        let reply = self.0.get(node).filter(|it| it.sent_ms <= Some(sent_ms))?;
        Some(reply.received_ms + ATTEMPT_TIMEOUT_MS).filter(|until| now < *until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempt_times_out_once_replies_stop_or_overtake_it() {
        let (mut backlogs, node) = (Backlogs::default(), "b".into());
        backlogs.record_reply(900, &node, Some(10));
        assert_eq!(backlogs.wait_until(1_020, &node, 20), Some(1_900));
        assert_eq!(backlogs.wait_until(1_020, &"c".into(), 20), None);
        assert_eq!(backlogs.wait_until(1_900, &node, 20), None);
        backlogs.record_reply(1_000, &node, Some(30));
        assert_eq!(backlogs.wait_until(1_020, &node, 20), None);
    }
}
