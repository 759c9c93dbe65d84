//! Stores the pages of a snapshot under a new prefix, and offers the complete state to Raft.

use bytes::Bytes;
use rkv_messages::groups::GroupMessage;
use rkv_messages::items::read_items;
use rkv_raft::{Event, ReplicaId, SnapshotMeta};
use rkv_storage::{Error, Op};
use rkv_types::store::key_layout::replot;

use super::{PAGE_NUMBER_BITS, PROBE_FLAG};
use crate::replica::TaskOutput;
use crate::replica::context::ReplicaContext;
use crate::replica::raft_node::RaftNode;
use crate::state::State;
use crate::store::prefix_map::PrefixRange;
use crate::store::write_queue::{After, WriteQueue};
use crate::task::TaskLength;

/// The fields of a [`GroupMessage::Page`].
pub(crate) struct PageHeader {
    pub(crate) from: ReplicaId,
    pub(crate) base: Box<SnapshotMeta>,
    pub(crate) number: u64,
    pub(crate) is_last: bool,
    pub(crate) is_expendable: bool,
}

/// The snapshot that a replica is receiving, if any.
#[derive(Default)]
pub(crate) struct SnapshotReceiver {
    incoming: Option<Incoming>,
}

/// An incoming snapshot.
struct Incoming {
    from: ReplicaId,
    base: Box<SnapshotMeta>,
    prefix: u32,
    /// The next expected page.
    next: u64,
    /// The pages that wait for space, by number. The leader sends one at a time.
    waiting: Vec<(u64, Vec<Op>)>,
    /// The number of pages that are written and were acknowledged.
    stored: u64,
    has_last_page: bool,
    /// Whether the leader has a healthy majority without this replica.
    is_expendable: bool,
    /// The received state, once a task has opened it.
    state: Option<State>,
}

fn acknowledge(
    to: &ReplicaId,
    index: u64,
    number: u64,
    raft: &RaftNode,
    env: &mut ReplicaContext<'_>,
) {
    let message = GroupMessage::Paged {
        group: raft.group_id(),
        from: raft.id().clone(),
        to: to.clone(),
        index,
        number,
    };
    env.out.send(to.site.node.clone(), message, Bytes::new());
}

impl SnapshotReceiver {
    pub(crate) fn is_receiving(&self) -> bool {
        self.incoming.is_some()
    }

    /// Returns whether a snapshot is complete, and Raft is about to install or discard it.
    pub(crate) fn is_installing(&self, raft: &RaftNode) -> bool {
        let incoming = self.incoming.as_ref().filter(|_| !raft.has_ended());
        incoming.is_some_and(|it| it.has_last_page && it.stored == it.next)
    }

    /// Returns whether a snapshot is arriving from a leader that does not need this replica.
    pub(crate) fn is_expendable(&self, raft: &RaftNode) -> bool {
        !self.is_installing(raft) && self.incoming.as_ref().is_some_and(|it| it.is_expendable)
    }

    /// Handles a page or a loss probe. Snapshots before the index `first_needed` are not stored.
    pub(crate) fn receive(
        &mut self,
        header: PageHeader,
        body: Bytes,
        first_needed: u64,
        raft: &RaftNode,
        queue: &mut WriteQueue,
        env: &mut ReplicaContext<'_>,
    ) {
        let PageHeader {
            from,
            base,
            number,
            is_last,
            is_expendable,
        } = header;
        let page = number & ((1 << PAGE_NUMBER_BITS) - 1);
        let incoming = self.incoming.as_mut();
        let incoming = incoming.filter(|it| it.from == from && it.base.at == base.at);
        let continues = incoming.is_some();
        let (stored, received) = incoming.map_or((0, 0), |incoming| {
            incoming.is_expendable = is_expendable;
            (incoming.stored, incoming.next)
        });
        if base.at.index < first_needed || page < stored {
            // The page is not needed or its acknowledgement was lost.
            return acknowledge(&from, base.at.index, page, raft, env);
        }
        if number & PROBE_FLAG != 0 {
            if page >= received {
                acknowledge(&from, base.at.index, number, raft, env);
            }
            return;
        }
        if number != received {
            return;
        }
        if !continues {
            if self.is_installing(raft) {
                // Raft may already have moved its log to the complete one.
                return;
            }
            self.discard(queue);
        }
        let incoming = self.incoming.get_or_insert_with(|| Incoming {
            from,
            base,
            prefix: queue.reserve_prefix(&mut env.storage.lock().prefixes),
            next: 0,
            waiting: Vec::new(),
            stored: 0,
            has_last_page: false,
            is_expendable,
            state: None,
        });
        let Ok(items) = read_items(body) else {
            return;
        };
        incoming.next += 1;
        incoming.has_last_page = is_last;
        let prefix = incoming.prefix;
        let put = |(key, value): (Bytes, Bytes)| Op::Put(replot(&key, prefix), value);
        let puts = items.into_iter().map(put).collect();
        incoming.waiting.push((number, puts));
    }

    /// Queues the writes of the received pages.
    pub(crate) fn queue_pages(&mut self, queue: &mut WriteQueue) {
        let Some(incoming) = &mut self.incoming else {
            return;
        };
        let prefix = incoming.prefix;
        for (number, puts) in incoming.waiting.drain(..) {
            queue.write_all(puts, true);
            queue.then(After::Page { prefix, number });
            if incoming.has_last_page {
                queue.sync();
            }
        }
    }

    /// Handles [`After::Page`]. `current` is the state that the snapshot would replace.
    pub(crate) fn page_written(
        &mut self,
        prefix: u32,
        number: u64,
        current: &State,
        raft: &mut RaftNode,
        env: &mut ReplicaContext<'_>,
    ) {
        let Some(incoming) = self.incoming.as_mut().filter(|it| it.prefix == prefix) else {
            return;
        };
        let is_complete = incoming.has_last_page && incoming.next == number + 1;
        if is_complete && incoming.state.is_none() {
            // Opening decodes a state machine's whole state, so it takes a task. The last page is
            // acknowledged afterwards, or the leader would send another snapshot.
            let (store, machines) = (current.guard.unguarded(), current.machines.clone());
            return env.spawn(TaskLength::Long, move |_| {
                let state = Box::new(State::open(store, prefix, machines));
                TaskOutput::SnapshotOpened(prefix, number, state)
            });
        }
        incoming.stored = number + 1;
        acknowledge(&incoming.from, incoming.base.at.index, number, raft, env);
        if is_complete {
            raft.take(env.now, Event::Received((*incoming.base).clone()));
        }
    }

    /// Keeps the state that a task has opened under `prefix`. A snapshot that cannot be read back must
    /// not replace the current state, so it is discarded, and the leader sends another.
    pub(crate) fn set_state(
        &mut self,
        prefix: u32,
        state: Result<State, Error>,
        queue: &mut WriteQueue,
    ) {
        match (
            self.incoming.as_mut().filter(|it| it.prefix == prefix),
            state,
        ) {
            (Some(incoming), Ok(state)) => incoming.state = Some(state),
            (Some(_), Err(error)) => {
                tracing::warn!(%error, "failed to read a received snapshot; waiting for another");
                self.discard(queue);
            }
            (None, _) => {}
        }
    }

    /// Takes the snapshot that Raft installs at `index`, and returns its prefix and its state.
    pub(crate) fn take(&mut self, index: u64) -> Option<(u32, State)> {
        let incoming = self
            .incoming
            .take()
            .filter(|it| it.base.at.index == index)?;
        Some((incoming.prefix, incoming.state?))
    }

    /// Deletes the snapshot if it is the one at `index`.
    pub(crate) fn discard_at(&mut self, index: u64, queue: &mut WriteQueue) {
        if self
            .incoming
            .as_ref()
            .is_some_and(|it| it.base.at.index == index)
        {
            self.discard(queue);
        }
    }

    pub(crate) fn discard(&mut self, queue: &mut WriteQueue) {
        if let Some(incoming) = self.incoming.take() {
            queue.abandon([PrefixRange::full(incoming.prefix)]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::{Serving, replica_id};

    #[test]
    fn pages_are_stored_in_order_and_the_last_is_acknowledged_once_opened() {
        let Serving {
            mut node,
            mut raft,
            state,
            ..
        } = Serving::new();
        let (mut receiver, mut queue) = (SnapshotReceiver::default(), WriteQueue::default());
        let base = Box::new(raft.head(raft.last()).unwrap());
        for number in [1, 0, 0, 1] {
            let header = PageHeader {
                from: replica_id("b"),
                base: base.clone(),
                number,
                is_last: number == 1,
                is_expendable: false,
            };
            let body = rkv_messages::items::ItemsWriter::new().finish();
            receiver.receive(header, body, 1, &raft, &mut queue, &mut node.env());
        }
        receiver.queue_pages(&mut queue);
        let [
            After::Page { prefix, number: 0 },
            After::Page { number: 1, .. },
        ] = node.write(&mut queue)[..]
        else {
            panic!("each page must be stored once")
        };
        receiver.page_written(prefix, 0, &state, &mut raft, &mut node.env());
        assert_eq!(node.messages().len(), 1);

        receiver.page_written(prefix, 1, &state, &mut raft, &mut node.env());
        assert!(!receiver.is_installing(&raft));
        let TaskOutput::SnapshotOpened(_, _, opened) = node.run_task() else {
            panic!("the state is not opened")
        };
        receiver.set_state(prefix, *opened, &mut queue);
        receiver.page_written(prefix, 1, &state, &mut raft, &mut node.env());
        assert!(node.messages().len() == 1 && receiver.is_installing(&raft));
        assert!(receiver.take(base.at.index).is_some());
    }

    #[test]
    fn unreadable_snapshot_is_not_offered_to_raft() {
        let Serving {
            mut node,
            mut raft,
            state,
            ..
        } = Serving::new();
        let (mut receiver, mut queue) = (SnapshotReceiver::default(), WriteQueue::default());
        let header = PageHeader {
            from: replica_id("b"),
            base: Box::new(raft.head(raft.last()).unwrap()),
            number: 0,
            is_last: true,
            is_expendable: false,
        };
        let body = rkv_messages::items::ItemsWriter::new().finish();
        receiver.receive(header, body, 1, &raft, &mut queue, &mut node.env());
        let prefix = receiver.incoming.as_ref().unwrap().prefix;
        receiver.set_state(prefix, Err(Error::Closed), &mut queue);
        receiver.page_written(prefix, 0, &state, &mut raft, &mut node.env());
        assert!(!receiver.is_receiving() && node.messages().is_empty());
    }
}
