//! Words a peer's rejection of a transfer's request, for `rkv cluster transfers` and `wait`.

use rkv_messages::message::Answer;
use rkv_ring::NodeName;

/// Returns why `node` has replied with `answer` instead of executing the request.
pub(crate) fn describe(node: &NodeName, answer: &Answer) -> String {
    match answer {
        Answer::NotOwner(ring) | Answer::Moved(ring) => {
            format!(
                "{node} does not serve the partition in epoch {}",
                ring.epoch
            )
        }
        Answer::Behind(ring) => format!("{node} still uses epoch {} of the ring", ring.epoch),
        Answer::CatchingUp => format!("the replica on {node} is catching up"),
        Answer::Busy => format!("{node} is busy"),
        Answer::Failed { text, .. } => format!("{node}: {text}"),
        _ => format!("{node} sent an unexpected reply"),
    }
}

#[cfg(test)]
mod tests {
    use rkv_ring::{ClusterId, Epoch, RingId};

    use super::*;

    #[test]
    fn rejection_by_a_former_owner_is_a_sentence() {
        let ring = RingId {
            cluster: ClusterId(7),
            lineage: 0,
            epoch: Epoch(9),
        };
        assert_eq!(
            describe(&"node2".into(), &Answer::NotOwner(ring)),
            "node2 does not serve the partition in epoch 9"
        );
    }
}
