//! Tracks which owners have stored the entries of each replicated command, and sends its reply.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_messages::message::{Answer, Command, Message, RequestId, Role, VnodeId};
use rkv_messages::service::{CallScope, VnodeRequest};
use rkv_ring::{NodeName, RingId, Slot};
use rkv_storage::StoreKey;

use super::reply::{PendingReply, send_reply};
use crate::cx::Cx;
use crate::effect::Effect;
use crate::ids::Ids;
use crate::replica_store::MAX_QUEUED_WRITES;

/// The owners that need a hint, by store key.
pub(super) type Missing = BTreeMap<Bytes, Vec<NodeName>>;

/// The entries of a command that are being replicated to the other owners.
pub(super) struct Replication {
    /// The entries by store key.
    entries: BTreeMap<Bytes, Bytes>,
    scope: CallScope,
    /// The ring under which the requests were sent.
    ring: RingId,
    /// The owners that have yet to store them, with the pending request. `None` means resend.
    waits_for: BTreeMap<NodeName, Option<RequestId>>,
    /// The other owners that have stored them.
    stored_by: Vec<NodeName>,
    /// Whether the local write has completed.
    is_stored_locally: bool,
    /// Whether this node is still an owner, so that its replica counts.
    is_owner: bool,
    /// The required number of replicas.
    needed: usize,
    /// The reply to send. Set from the completion of the local write until it is sent.
    pending: Option<PendingReply>,
    until_ms: u64,
}

impl Replication {
    /// Creates a replication to the owners `up`. `needed` counts the local replica too.
    pub(super) fn new(
        entries: BTreeMap<Bytes, Bytes>,
        scope: CallScope,
        ring: RingId,
        up: Vec<NodeName>,
        needed: usize,
        until_ms: u64,
    ) -> Replication {
        Replication {
            entries,
            scope,
            ring,
            waits_for: up.into_iter().map(|node| (node, None)).collect(),
            stored_by: Vec::new(),
            is_stored_locally: false,
            is_owner: true,
            needed,
            pending: None,
            until_ms,
        }
    }

    /// Returns the command that merges the entries. A single entry is sent as a plain repair,
    /// which owners of every version accept.
    fn command(&self) -> (Command, Bytes) {
        match self.entries.first_key_value() {
            Some((key, entry)) if self.entries.len() == 1 => {
                (Command::Repair { key: key.clone() }, entry.clone())
            }
            _ => VnodeRequest::Merge(self.entries.clone()).to_command(),
        }
    }

    /// Returns the number of owners that have the entries, once the local write has completed.
    fn stored(&self) -> usize {
        self.stored_by.len() + usize::from(self.is_owner)
    }

    /// Adds `node` to the owners that miss each of the entries.
    fn note_missing(&self, node: &NodeName, missing: &mut Missing) {
        for key in self.entries.keys() {
            missing.entry(key.clone()).or_default().push(node.clone());
        }
    }
}

/// All replications in progress, by number.
#[derive(Default)]
pub(super) struct Replications {
    open: BTreeMap<u64, Replication>,
    last: u64,
}

impl Replications {
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Takes over the replications of `other` whose keys all satisfy `mine` and that are
    /// stored locally. Their requests are resent.
    pub(super) fn take_over(&mut self, other: &mut Replications, mine: impl Fn(&Bytes) -> bool) {
        let (taken, left): (BTreeMap<_, _>, BTreeMap<_, _>) = std::mem::take(&mut other.open)
            .into_iter()
            .partition(|(_, replication)| replication.entries.keys().all(&mine));
        other.open = left;
        for replication in taken
            .into_values()
            .filter(|replication| replication.is_stored_locally)
        {
            self.insert(replication);
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.open.len() >= MAX_QUEUED_WRITES
    }

    /// Adds a replication and returns its number.
    pub(super) fn insert(&mut self, replication: Replication) -> u64 {
        self.last += 1;
        self.open.insert(self.last, replication);
        self.last
    }

    /// Sends the entries to each remaining owner that has no pending request.
    pub(super) fn send(
        &mut self,
        cx: &Cx<'_>,
        vnode_id: VnodeId,
        number: u64,
        ids: &mut Ids,
        effects: &mut Vec<Effect>,
    ) {
        let Some(replication) = self.open.get_mut(&number) else {
            return;
        };
        if replication.waits_for.values().all(Option::is_some) {
            return;
        }
        let within_ms = replication.until_ms.saturating_sub(cx.now_ms);
        let (command, body) = replication.command();
        let first_key = replication.entries.keys().next();
        let slot = first_key.and_then(|key| StoreKey::slot_of(key));
        for (node, request) in &mut replication.waits_for {
            if request.is_some() {
                continue;
            }
            let id = ids.fresh();
            *request = Some(id);
            let message = Message::Command {
                id,
                service: vnode_id.service,
                slot: Slot(slot.unwrap_or_default()),
                ring: replication.ring,
                role: Role::Owner,
                within_ms: u32::try_from(within_ms).unwrap_or(u32::MAX),
                command: command.clone(),
                body: body.clone(),
            };
            effects.push(Effect::send(node.clone(), message));
        }
    }

    /// Records an owner's reply. Returns the number of the replication, for
    /// [`Replications::finish`], and the hints to store. `None` if `id` belongs to no replication.
    pub(super) fn handle_reply(&mut self, id: RequestId, reply: &Answer) -> Option<(u64, Missing)> {
        let matching = self.open.iter_mut().find_map(|(number, replication)| {
            let mut waits_for = replication.waits_for.iter();
            let (node, _) = waits_for.find(|(_, request)| **request == Some(id))?;
            Some((*number, node.clone(), replication))
        });
        let (number, node, replication) = matching?;
        let mut missing = Missing::new();
        match reply {
            Answer::Stored => {
                replication.waits_for.remove(&node);
                replication.stored_by.push(node);
            }
            Answer::Failed { .. } => {
                replication.waits_for.remove(&node);
                replication.note_missing(&node, &mut missing);
            }
            // The rings differ or the owner is busy. Retry on the next tick.
            _ => drop(replication.waits_for.insert(node, None)),
        }
        Some((number, missing))
    }

    /// Adapts the replications to the current ring, and stops waiting for owners that are down or
    /// have timed out. Returns their hints together, because a second write of one hint in a step
    /// would not see the first.
    pub(super) fn give_up_on_silent(&mut self, cx: &Cx<'_>, vnode_id: VnodeId) -> Missing {
        let mut silent = Missing::new();
        for replication in self.open.values_mut() {
            if replication.ring != cx.view.id() {
                // The owners may have changed, and they accept only requests under their own ring.
                replication.ring = cx.view.id();
                let mut owners = cx.view.first_owners_of(vnode_id, replication.scope.n);
                // A former owner and its successor must not count as two replicas.
                replication.stored_by.retain(|node| owners.contains(node));
                replication.is_owner = owners.contains(cx.view.me());
                replication.needed = replication.needed.min(owners.len().max(1));
                owners.retain(|it| it != cx.view.me() && !replication.stored_by.contains(it));
                replication.waits_for = owners.into_iter().map(|node| (node, None)).collect();
            }
            let is_over = replication.until_ms < cx.now_ms;
            let is_down = |node: &NodeName| cx.view.is_down(node);
            let up = replication.waits_for.keys().filter(|node| !is_down(node));
            // A suspected owner may merely be slow, so it is awaited if the quorum needs it.
            let has_quorum = replication.stored() + up.count() >= replication.needed;
            let is_silent = |node: &NodeName| is_over || (has_quorum && is_down(node));
            for node in replication.waits_for.keys().filter(|node| is_silent(node)) {
                replication.note_missing(node, &mut silent);
            }
            replication.waits_for.retain(|node, _| !is_silent(node));
        }
        silent
    }

    /// Resends the rejected requests, sends the replies that are due, and forgets the replications
    /// that have timed out.
    pub(super) fn retry(
        &mut self,
        cx: &Cx<'_>,
        vnode_id: VnodeId,
        ids: &mut Ids,
        effects: &mut Vec<Effect>,
    ) {
        for number in self.open.keys().copied().collect::<Vec<_>>() {
            self.send(cx, vnode_id, number, ids, effects);
            self.finish(number, effects);
        }
        self.open.retain(|_, it| it.until_ms >= cx.now_ms);
    }

    /// Sends the reply to a locally completed write, or defers it until the other owners have it
    /// too.
    pub(super) fn acknowledge(&mut self, pending: PendingReply, effects: &mut Vec<Effect>) {
        let Some(number) = pending.replication else {
            return send_reply(pending.to, pending.reply, effects);
        };
        // A replication that no longer exists has timed out.
        if let Some(replication) = self.open.get_mut(&number) {
            replication.is_stored_locally = true;
            replication.pending = Some(pending);
            self.finish(number, effects);
        }
    }

    /// Sends the reply if it is due, and forgets the replication once no owner is left to wait for.
    pub(super) fn finish(&mut self, number: u64, effects: &mut Vec<Effect>) {
        let replication = self.open.get_mut(&number);
        let Some(replication) = replication.filter(|it| it.is_stored_locally) else {
            return;
        };
        let stored = replication.stored();
        let (needed, is_over) = (replication.needed, replication.waits_for.is_empty());
        let has_quorum = replication.scope.w.is_some() && stored >= needed;
        if let Some(pending) = replication.pending.take_if(|_| is_over || has_quorum) {
            let reply = match stored >= needed {
                true => pending.reply,
                false => Answer::Failed {
                    text: format!("only {stored} of {needed} required owners stored the write"),
                    maybe_applied: true,
                },
            };
            send_reply(pending.to, reply, effects);
        }
        if is_over {
            self.open.remove(&number);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::actor::reply::rejected;
    use crate::effect::ReplyTo;
    use crate::fixtures::{Fixture, ID, VALUE, key, replies};

    /// Replicates a locally stored entry to b and c, and returns the IDs of their requests.
    fn start(node: &Fixture, replications: &mut Replications) -> [RequestId; 2] {
        let (entries, up) = ([(key(1), VALUE)].into(), vec!["b".into(), "c".into()]);
        let mut pending = PendingReply::stored(ReplyTo::Local(RequestId(1)), u64::MAX);
        let replication = Replication::new(
            entries,
            CallScope::default(),
            node.view.id(),
            up,
            2,
            u64::MAX,
        );
        let number = replications.insert(replication);
        replications.send(
            &node.cx(),
            ID,
            number,
            &mut Ids::new(ID, 0),
            &mut Vec::new(),
        );
        pending.replication = Some(number);
        replications.acknowledge(pending, &mut Vec::new());
        let mut ids = Ids::new(ID, 0);
        [ids.fresh(), ids.fresh()]
    }

    #[test]
    fn reply_waits_for_every_owner_until_it_is_down() {
        let (mut node, mut replications) =
            (Fixture::new(&["a", "b", "c"]), Replications::default());
        let [to_b, _] = start(&node, &mut replications);
        let (number, _) = replications.handle_reply(to_b, &Answer::Stored).unwrap();
        let mut effects = Vec::new();
        replications.finish(number, &mut effects);
        assert_eq!(replies(&effects), []);
        node.set_up("c", false);
        let missing = replications.give_up_on_silent(&node.cx(), ID);
        assert_eq!(missing, [(key(1), vec!["c".into()])].into());
        replications.finish(number, &mut effects);
        assert_eq!(replies(&effects), [Answer::Stored]);
        assert!(replications.is_empty());
    }

    #[test]
    fn write_without_a_majority_fails_as_maybe_applied() {
        let (node, mut replications) = (Fixture::new(&["a", "b", "c"]), Replications::default());
        let mut effects = Vec::new();
        for id in start(&node, &mut replications) {
            let (number, missing) = replications.handle_reply(id, &rejected("full")).unwrap();
            assert_eq!(missing.len(), 1);
            replications.finish(number, &mut effects);
        }
        assert!(matches!(
            replies(&effects)[..],
            [Answer::Failed {
                maybe_applied: true,
                ..
            }]
        ));
    }
}
