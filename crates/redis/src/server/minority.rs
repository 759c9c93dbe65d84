//! Disconnects clients while this node is cut off from the majority of its cluster.
//!
//! Such a node receives neither messages published elsewhere nor keyspace events, and a subscriber
//! cannot tell that from a quiet channel. A closed connection makes it reconnect to another node.
//!
//! In standalone mode the node can serve no command either, and most clients look for another node
//! only when their connection breaks. It therefore closes all connections and accepts none. The
//! Sentinel's monitor decides when.

use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Server;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A member counts as lost after it has been unreachable for this long.
const LOST_AFTER_MS: u64 = 10_000;
/// How long a node in standalone mode keeps its clients without a majority. The failure detector
/// takes another one to two seconds to notice a silent partition.
const CUTOFF_DELAY_MS: u64 = 1_000;

/// Decides when a node in standalone mode rejects its clients.
#[derive(Default)]
pub(crate) struct CutoffTimer {
    lost_majority_at: Option<u64>,
}

impl CutoffTimer {
    /// Returns whether clients are rejected at `now`.
    pub(crate) fn step(&mut self, now: u64, has_majority: bool) -> bool {
        self.lost_majority_at = (!has_majority).then(|| self.lost_majority_at.unwrap_or(now));
        self.lost_majority_at
            .is_some_and(|at| now >= at + CUTOFF_DELAY_MS)
    }
}

impl Server {
    pub(crate) fn is_cut_off(&self) -> bool {
        self.stats.is_cut_off.load(Ordering::Relaxed)
    }

    /// Starts or stops rejecting the clients of the listeners. Rust clients stay connected: they
    /// choose nodes by themselves, and may use quorum keyspaces.
    pub(crate) fn set_cut_off(&self, is_cut_off: bool) {
        self.stats.is_cut_off.store(is_cut_off, Ordering::Relaxed);
        if !is_cut_off {
            return tracing::info!(
                target: "rkv_redis::minority",
                "a majority is reachable again; accepting Redis clients"
            );
        }
        tracing::warn!(
            target: "rkv_redis::minority",
            "this node cannot reach a majority; rejecting Redis clients until it can"
        );
        self.clients.kill_sockets();
    }

    /// Returns the error for a connection that was not admitted.
    pub(crate) fn rejection(&self) -> &'static [u8] {
        match self.is_cut_off() {
            _ if self.database_agreement.is_outvoted() => {
                b"-LOADING redis.mode or redis.databases differs from the other members; use \
                  another node\r\n"
            }
            true => {
                b"-LOADING this node cannot reach a majority of its cluster; use another node\r\n"
            }
            false
                if !self.user_replication.has_users() && self.user_replication.awaits_primary() =>
            {
                b"-LOADING this standby has not copied the stored users of its primary yet\r\n"
            }
            false if !self.user_replication.has_users() => {
                b"-LOADING this node cannot read the stored users; use another node\r\n"
            }
            false => b"-ERR max number of clients reached\r\n",
        }
    }
}

/// Runs until the server is dropped.
pub(crate) async fn watch(server: Weak<Server>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some(server) = server.upgrade() else {
            return;
        };
        let view = server.node_core.view();
        let missing_ms = server
            .node_core
            .host()
            .status()
            .health()
            .unwrap_or_default()
            .missing_ms;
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
    let mut subscribers = server.clients.all();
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
    fn clients_are_rejected_only_while_the_loss_of_the_majority_lasts() {
        let mut timer = CutoffTimer::default();
        assert!(!timer.step(0, false) && !timer.step(1, true));
        assert!(!timer.step(2, false) && !timer.step(1 + CUTOFF_DELAY_MS, false));
        assert!(timer.step(2 + CUTOFF_DELAY_MS, false));
        assert!(!timer.step(3 + CUTOFF_DELAY_MS, true));
    }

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
