//! The stream of membership, ownership and role changes.
//!
//! Each stream compares the node's status with the last one that it has reported. The node keeps no
//! queue, so a slow consumer costs no memory and never ends up with an outdated state.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::stream::{self, BoxStream, Stream, StreamExt as _};
use rkv_ring::NodeName;
use tokio::sync::watch;

use crate::handle::status::{LocalReplica, MemberStatus, NodeStatus, Ownership};
use crate::supervisor::State;

/// Interval at which a stream reads the status while its consumer waits.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A change that a node has observed.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeEvent {
    /// A member is new, or its state, address or reachability has changed.
    MemberChanged(MemberStatus),
    /// A member is no longer in the ring.
    MemberRemoved(NodeName),
    /// A Raft replica on this node is new, or its role or leader has changed.
    RoleChanged(LocalReplica),
    /// A Raft replica is no longer on this node, or its shard was split or merged. The event has
    /// its last role.
    ReplicaRemoved(LocalReplica),
    /// This node has gained or lost partitions, or the ring was resized. The event lists all
    /// partitions that the node now owns. A node that stops remains their owner.
    OwnershipChanged(Ownership),
}

/// A [`Stream`] of [`NodeEvent`]s. Created by [`NodeHandle::events`](crate::NodeHandle::events).
///
/// Events lag by up to 350 ms, and a state that is over before the stream is polled is skipped.
/// A role is therefore a hint: only a command to the state machine is safe against a deposed
/// leader. When the node stops or restarts, its replicas are reported as removed. The stream ends
/// once the node has stopped, and does not keep it running.
#[must_use = "streams do nothing unless polled"]
pub struct NodeEvents(BoxStream<'static, NodeEvent>);

impl NodeEvents {
    pub(crate) fn new(state: watch::Receiver<State>) -> NodeEvents {
        let observer = Observer {
            state,
            reported: NodeStatus::default(),
            pending: VecDeque::new(),
        };
        let events = stream::unfold(observer, |mut observer| async {
            Some((observer.next_event().await?, observer))
        });
        NodeEvents(events.fuse().boxed())
    }

    /// Waits for the next event. Returns `None` once the node has stopped. Cancel safe.
    pub async fn recv(&mut self) -> Option<NodeEvent> {
        self.0.next().await
    }
}

impl Stream for NodeEvents {
    type Item = NodeEvent;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<NodeEvent>> {
        self.0.poll_next_unpin(cx)
    }
}

impl fmt::Debug for NodeEvents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeEvents").finish_non_exhaustive()
    }
}

struct Observer {
    state: watch::Receiver<State>,
    /// The status that the consumer knows once it has received `pending`.
    reported: NodeStatus,
    pending: VecDeque<NodeEvent>,
}

impl Observer {
    async fn next_event(&mut self) -> Option<NodeEvent> {
        while self.pending.is_empty() {
            // The supervisor drops the sender when the node has stopped.
            let has_stopped = self.state.has_changed().is_err();
            let status = NodeStatus::read(&self.state.borrow()).ok();
            let status = status.filter(|_| !has_stopped);
            let status = status.unwrap_or_else(|| NodeStatus {
                replicas: Vec::new(),
                ..self.reported.clone()
            });
            self.pending = changes(&self.reported, &status).into();
            self.reported = status;
            if has_stopped {
                break;
            }
            if self.pending.is_empty() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        self.pending.pop_front()
    }
}

/// Returns the events that lead from `old` to `new`. Removals precede the changes that they make
/// room for.
fn changes(old: &NodeStatus, new: &NodeStatus) -> Vec<NodeEvent> {
    let mut events = Vec::new();
    let (removed, changed) = diff(&old.members, &new.members, |it| &it.name);
    let names = removed.into_iter().map(|member| member.name);
    events.extend(names.map(NodeEvent::MemberRemoved));
    events.extend(changed.into_iter().map(NodeEvent::MemberChanged));
    if old.ownership != new.ownership {
        events.push(NodeEvent::OwnershipChanged(new.ownership.clone()));
    }
    let (removed, changed) = diff(&old.replicas, &new.replicas, |it| {
        (&it.keyspace, it.slots.start, it.slots.end)
    });
    events.extend(removed.into_iter().map(NodeEvent::ReplicaRemoved));
    events.extend(changed.into_iter().map(NodeEvent::RoleChanged));
    events
}

/// Returns the items of `old` whose key is gone, and the items of `new` that are new or differ.
fn diff<'a, T: Clone + PartialEq, K: Ord>(
    old: &'a [T],
    new: &'a [T],
    key: impl Fn(&'a T) -> K,
) -> (Vec<T>, Vec<T>) {
    let mut old: BTreeMap<K, &T> = old.iter().map(|item| (key(item), item)).collect();
    let changed = new
        .iter()
        .filter(|item| old.remove(&key(item)) != Some(item));
    let changed = changed.cloned().collect();
    (old.into_values().cloned().collect(), changed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Role;

    #[test]
    fn split_removes_the_old_shard_before_it_adds_the_new_ones() {
        let replica = |keyspace: &str, slots| LocalReplica {
            keyspace: keyspace.to_owned(),
            slots,
            role: Role::Leader,
        };
        let status = |replicas| NodeStatus {
            replicas,
            ..NodeStatus::default()
        };
        let other = || replica("b", 0..8);
        let old = status(vec![replica("a", 0..8), other()]);
        let new = status(vec![replica("a", 0..4), replica("a", 4..8), other()]);
        assert_eq!(
            changes(&old, &new),
            [
                NodeEvent::ReplicaRemoved(replica("a", 0..8)),
                NodeEvent::RoleChanged(replica("a", 0..4)),
                NodeEvent::RoleChanged(replica("a", 4..8)),
            ]
        );
        assert_eq!(changes(&new, &new), []);
    }
}
