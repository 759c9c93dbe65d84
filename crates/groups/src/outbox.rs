//! Collects the effects of a node's replicas, so that messages to one node travel together.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::MAX_BODY;
use rkv_messages::groups::{GroupMessage, GroupReply, RaftEnvelope};
use rkv_raft::{GroupId, Message, ReplicaId, TrafficClass};
use rkv_ring::NodeName;
use rkv_storage::Batch;

use crate::evaluate::notifications::Notification;
use crate::event::{Effect, Event, View, Writer};
use crate::job::Job;
use crate::machine::SideEffect;
use crate::placement::same_keyspace;
use crate::store::layout;
use crate::task::Task;

/// Maximum size of the entries that share a message. None is acknowledged before all have arrived.
const BODY_BYTES: usize = 1 << 20;

/// The collected effects of the replicas.
#[derive(Default)]
pub(crate) struct Outbox {
    letters: BTreeMap<NodeName, Vec<RaftEnvelope>>,
    inquiries: Vec<RaftEnvelope>,
    messages: Vec<(NodeName, GroupMessage, Bytes)>,
    snapshots: Vec<(Writer, ReplicaId)>,
    writes: Vec<(Writer, Arc<Batch>, bool)>,
    jobs: Vec<(Writer, Job)>,
    tasks: Vec<Task>,
    later: Vec<SideEffect>,
    notifications: Vec<(GroupId, Notification)>,
    /// Replies that wait for the delivery of `notifications`.
    delayed: Vec<(NodeName, GroupMessage, Bytes)>,
}

impl Outbox {
    pub(crate) fn letter(
        &mut self,
        group: GroupId,
        from: &ReplicaId,
        to: ReplicaId,
        message: Message,
    ) {
        let letters = self.letters.entry(to.site.node.clone()).or_default();
        letters.push(RaftEnvelope {
            group,
            from: from.clone(),
            to: Some(to),
            message,
        });
    }

    pub(crate) fn inquire(&mut self, group: GroupId, from: &ReplicaId) {
        self.inquiries.push(RaftEnvelope {
            group,
            from: from.clone(),
            to: None,
            message: Message::Inquire,
        });
    }

    pub(crate) fn send(&mut self, to: NodeName, message: GroupMessage, body: Bytes) {
        self.messages.push((to, message, body));
    }

    /// Replies to an attempt of the request with this boot ID and number.
    pub(crate) fn reply(
        &mut self,
        to: NodeName,
        request: (u64, u64),
        attempt: u64,
        reply: GroupReply,
        body: Bytes,
    ) {
        let message = GroupMessage::Answer {
            asked: request,
            attempt,
            answer: reply,
        };
        self.send(to, message, body);
    }

    /// Removes and returns the selected messages to other nodes than `me`, in order.
    pub(crate) fn take_remote(
        &mut self,
        me: &NodeName,
        is_selected: impl Fn(&GroupMessage, &Bytes) -> bool,
    ) -> Vec<(NodeName, GroupMessage, Bytes)> {
        let selected = self.messages.extract_if(.., |(to, message, body)| {
            is_selected(message, body) && to != me
        });
        selected.collect()
    }

    /// Requests a snapshot of the state before any further write.
    pub(crate) fn snapshot(&mut self, by: Writer, to: ReplicaId) {
        self.snapshots.push((by, to));
    }

    pub(crate) fn write(&mut self, by: Writer, batch: Arc<Batch>, sync: bool) {
        self.writes.push((by, batch, sync));
    }

    /// Returns whether it has writes or snapshots, which the store must execute in order.
    pub(crate) fn uses_store(&self) -> bool {
        !self.writes.is_empty() || !self.snapshots.is_empty()
    }

    /// Removes the first write, unless a snapshot must precede it.
    pub(crate) fn take_write(&mut self) -> Option<(Writer, Arc<Batch>)> {
        let is_next = self.snapshots.is_empty() && !self.writes.is_empty();
        let (by, batch, _) = is_next.then(|| self.writes.remove(0))?;
        Some((by, batch))
    }

    /// Queues a job for a worker thread.
    pub(crate) fn evaluate(&mut self, by: Writer, job: Job) {
        self.jobs.push((by, job));
    }

    pub(crate) fn task(&mut self, task: Task) {
        self.tasks.push(task);
    }

    /// Queues the side effects of a state machine command.
    pub(crate) fn run(&mut self, later: Vec<SideEffect>) {
        self.later.extend(later);
    }

    /// Queues keyspace events and messages for publishing.
    pub(crate) fn notify(
        &mut self,
        group_id: GroupId,
        all: impl IntoIterator<Item = Notification>,
    ) {
        (self.notifications).extend(all.into_iter().map(|it| (group_id, it)));
    }

    /// Makes the last message passed to [`Outbox::send`] wait for the delivery of notifications.
    pub(crate) fn delay_last_message(&mut self) {
        self.delayed.extend(self.messages.pop());
    }

    /// Adds the effects of another outbox after its own.
    pub(crate) fn append(&mut self, other: Outbox) {
        let Outbox {
            letters,
            inquiries,
            messages,
            snapshots,
            writes,
            jobs,
            tasks,
            later,
            notifications,
            delayed,
        } = other;
        for (to, letters) in letters {
            self.letters.entry(to).or_default().extend(letters);
        }
        self.inquiries.extend(inquiries);
        self.messages.extend(messages);
        self.snapshots.extend(snapshots);
        self.writes.extend(writes);
        self.jobs.extend(jobs);
        self.tasks.extend(tasks);
        self.later.extend(later);
        self.notifications.extend(notifications);
        self.delayed.extend(delayed);
    }

    /// Moves the collected effects to `effects`, and messages for this node to `local`.
    pub(crate) fn post(
        &mut self,
        me: &NodeName,
        view: Option<&View>,
        effects: &mut Vec<Effect>,
        local: &mut VecDeque<(GroupMessage, Bytes)>,
    ) {
        let mut out = std::mem::take(self);
        let snapshots = out.snapshots.into_iter().map(|(by, to)| {
            let range = layout::states();
            Effect::Snapshot { by, to, range }
        });
        effects.extend(snapshots);
        let writes = out.writes.into_iter();
        effects.extend(writes.map(|(by, batch, sync)| Effect::Write { by, batch, sync }));
        let jobs = out.jobs.into_iter();
        effects.extend(jobs.map(|(by, job)| Effect::Evaluate {
            by,
            job: Box::new(job),
        }));
        effects.extend(out.tasks.into_iter().map(Effect::Task));
        effects.extend(out.later.into_iter().map(Effect::Run));
        for (group_id, notification) in out.notifications {
            effects.extend(match notification {
                Notification::Message(message) => Some(Effect::Publish(message)),
                Notification::Events(events) => {
                    // The ring may not list a newly split group yet, so match any group of its
                    // keyspace.
                    let mut ring_groups = view.iter().flat_map(|view| &view.groups);
                    let ring_group = ring_groups.find(|it| same_keyspace(it.group, group_id));
                    let keyspace = ring_group.map(|it| it.keyspace.clone());
                    keyspace.map(|keyspace| Effect::Notify { keyspace, events })
                }
            });
        }
        if !out.delayed.is_empty() {
            effects.push(Effect::AfterDelivery(Event::Delivered(out.delayed).into()));
        }
        for inquiry in out.inquiries {
            for node in view.iter().flat_map(|view| view.others.keys()) {
                let letters = out.letters.entry(node.clone()).or_default();
                letters.push(inquiry.clone());
            }
        }
        for (to, letters) in out.letters {
            for (message, body) in bundle(letters) {
                out.messages.push((to.clone(), message, body));
            }
        }
        for (to, message, body) in out.messages {
            match to == *me {
                true => local.push_back((message, body)),
                false => effects.push(Effect::Send { to, message, body }),
            }
        }
    }
}

/// Packs the Raft messages for one node into few batches, each of a single traffic class.
fn bundle(mut letters: Vec<RaftEnvelope>) -> Vec<(GroupMessage, Bytes)> {
    letters.sort_by_key(|letter| letter.message.class());
    let mut messages = Vec::new();
    let (mut together, mut body) = (Vec::new(), Vec::new());
    let mut bytes = 0;
    let mut class = TrafficClass::Log;
    for mut letter in letters {
        let previous = std::mem::replace(&mut class, letter.message.class());
        let is_full = bytes + letter.message.body_bytes() > BODY_BYTES;
        if (is_full || class != previous) && !together.is_empty() {
            let letters = GroupMessage::Letters(std::mem::take(&mut together));
            messages.push((letters, joined(std::mem::take(&mut body))));
            bytes = 0;
        }
        bytes += letter.message.body_bytes();
        body.append(&mut letter.message.take_bodies());
        together.push(letter);
    }
    messages.push((GroupMessage::Letters(together), joined(body)));
    messages
}

/// Concatenates entries. A large entry has a message of its own, and is therefore never copied.
fn joined(entries: Vec<Bytes>) -> Bytes {
    match &entries[..] {
        [only] => only.clone(),
        all => all.concat().into(),
    }
}

/// Returns the error for a request, reply or log entry that `node` cannot receive.
pub(crate) fn too_large_for(node: &NodeName, payload: &str, bytes: usize) -> GroupReply {
    let text = format!(
        "ERR the {payload} takes {bytes} bytes, and node {node} runs a release that accepts less \
         than {} MiB; upgrade that node",
        MAX_BODY >> 20
    );
    GroupReply::Refused { text }
}

#[cfg(test)]
mod tests {
    use rkv_messages::Lane;
    use rkv_raft::{Append, StoreAddress, StoreId};

    use super::*;

    fn append(bytes: u32, is_bulk: bool) -> RaftEnvelope {
        let lengths: Vec<u32> = (bytes > 0).then_some(bytes).into_iter().collect();
        let entry = |length: &u32| Bytes::from(vec![0; *length as usize]);
        let site = StoreAddress {
            node: "a".into(),
            store: StoreId(1),
        };
        RaftEnvelope {
            group: GroupId {
                cluster: rkv_ring::ClusterId(1),
                number: 1,
                generation: 0,
            },
            from: ReplicaId { site, number: 1 },
            to: None,
            message: Message::Append(Append {
                entries: lengths.iter().map(entry).collect(),
                lengths,
                is_bulk,
                ..Append::default()
            }),
        }
    }

    #[test]
    fn heartbeats_do_not_share_a_message_with_entries() {
        let letters = [
            (0, false),
            (500_000, true),
            (10, false),
            (20, true),
            (0, false),
        ];
        let messages = bundle(
            letters
                .map(|(bytes, is_bulk)| append(bytes, is_bulk))
                .into(),
        );
        let sent = messages
            .iter()
            .map(|(it, body)| (it.traffic_class(), it.is_control(), body.len()));
        let expected = [
            (Lane::Requests, false, 10),
            (Lane::Bulk, false, 500_020),
            (Lane::Requests, true, 0),
        ];
        assert_eq!(sent.collect::<Vec<_>>(), expected);
    }
}
