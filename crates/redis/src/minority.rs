//! Disconnects subscribers while this node is cut off from the majority of its cluster.
//!
//! Such a node receives neither messages published elsewhere nor keyspace events, and a subscriber
//! cannot tell that from a quiet channel. A closed connection makes it reconnect to another node.

use std::sync::Weak;
use std::time::Duration;

use super::server::Server;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A member counts as lost after it has been unreachable for this long.
const LOST_AFTER_MS: u64 = 10_000;

/// Runs until the server is dropped.
pub(crate) async fn watch(server: Weak<Server>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some(server) = server.upgrade() else {
            return;
        };
        let view = server.engine.view();
        let missing_ms = server.engine.host().vitals().unwrap_or_default().missing_ms;
        let voters = view.ring().electorate();
        if is_in_minority(voters.map(|node| missing_ms.get(node).copied())) {
            disconnect_subscribers(&server);
        }
    }
}

/// Takes, for each voting member, how long it has been unreachable. Exactly half is no minority: no
/// other node would serve the subscribers better.
fn is_in_minority(missing_ms: impl Iterator<Item = Option<u64>>) -> bool {
    let (mut voters, mut lost) = (0, 0);
    for ms in missing_ms {
        voters += 1;
        lost += usize::from(ms >= Some(LOST_AFTER_MS));
    }
    2 * lost > voters
}

fn disconnect_subscribers(server: &Server) {
    let mut subscribers = server.clients();
    subscribers.retain(|client| client.is_subscriber());
    if !subscribers.is_empty() {
        tracing::warn!(
            target: "rkv_node::redis::minority",
            subscribers = subscribers.len(),
            "this node cannot reach a majority of the cluster; disconnecting its subscribers"
        );
    }
    subscribers.iter().for_each(|client| client.kill());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn minority_needs_a_lasting_loss_of_most_members() {
        let (lost, late) = (Some(LOST_AFTER_MS), Some(LOST_AFTER_MS - 1));
        let check = |members: &[Option<u64>]| is_in_minority(members.iter().copied());
        assert!(check(&[None, lost, lost]));
        assert!(check(&[None, None, lost, lost, lost]));
        assert!(!check(&[None, lost, late]));
        assert!(!check(&[None, None, lost]));
        assert!(!check(&[None, lost]));
        assert!(!check(&[None]));
    }
}
