//! Reads and merges the entries of a service or a merging machine, on the owners of each partition.
//!
//! A page comes from all owners that are up, and from enough that one has every write that a
//! majority has stored. The local program's vnode merges their versions.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use rkv_groups::machine::guarded;
use rkv_kv::coordinate::Reply;
use rkv_kv::{KvError, NodeCore};
use rkv_messages::items::read_items;
use rkv_messages::machine::{MAX_INLINE_BYTES, check_size};
use rkv_messages::message::{Answer, Command, VnodeId};
use rkv_records::service::{key_at, sort_key};
use rkv_ring::Slot;
use rkv_ring::slot::SLOTS;
use rkv_storage::{Space, StoreKey};
use rkv_vnode::{Merged, Service, Vnode};

use super::{Cursor, Page};
use crate::records::error::{RecordError, await_callback};

/// Maximum number of entries in one owner's page.
const MAX_PAGE_ENTRIES: u32 = 2_000;

pub(crate) struct RingService {
    node_core: Arc<NodeCore>,
    service: Arc<dyn Service>,
}

/// The replies of the owners of a partition.
struct Replies {
    replies: Vec<Reply>,
    owners: usize,
    /// The number of owners that store an acknowledged write.
    majority: usize,
}

/// Returns the slot of a store key.
pub(super) fn slot_of(key: &[u8]) -> Slot {
    let slot = key.get(2..4).and_then(|slot| slot.try_into().ok());
    Slot(slot.map_or(0, u16::from_be_bytes))
}

impl RingService {
    /// `None` if this node's program lacks the service.
    pub(super) fn new(node_core: &Arc<NodeCore>, name: &str) -> Option<RingService> {
        let service = node_core.host().local_service(name)?;
        let node_core = node_core.clone();
        Some(RingService { node_core, service })
    }

    /// Calls `call` with a vnode that is not on the ring, for its pure functions.
    fn with_vnode<T>(
        &self,
        slot: Slot,
        call: impl FnOnce(&dyn Vnode) -> Result<T, String>,
    ) -> Result<T, RecordError> {
        let partition = self.node_core.view().ring().partition_of(slot);
        let result = guarded(|| call(&*self.service.vnode(partition)));
        result
            .map_err(|problem| RecordError::Refused(format!("{}: {problem}", self.service.name())))
    }

    async fn call_owners(&self, slot: Slot, command: Command, body: Bytes) -> Replies {
        let (view, service) = (self.node_core.view(), self.service.id());
        let partition = view.ring().partition_of(slot);
        let owners = view.owners_of(VnodeId { service, partition });
        let up = owners.iter().filter(|node| !view.is_down(node));
        let calls = up.map(|node| {
            let call = (command.clone(), body.clone());
            await_callback(move |done| {
                self.node_core
                    .services()
                    .call_vnode(node, (service, slot), call, done)
            })
        });
        let replies = join_all(Vec::from_iter(calls)).await;
        Replies {
            replies: replies.into_iter().flatten().flatten().collect(),
            owners: owners.len(),
            majority: owners
                .len()
                .min(rkv_quorum::policy::majority(view.ring().replicas).into()),
        }
    }

    pub(super) async fn page(&self, from: Cursor) -> Result<Page, RecordError> {
        let id = self.service.id().0;
        let from = match from {
            Cursor::Slot(slot) => StoreKey::range(Space::Data, id, slot..=slot).0,
            Cursor::Service(cursor) => cursor,
            Cursor::Machine(_) => unreachable!("the cursor belongs to this service"),
        };
        let (slot, ring) = (slot_of(&from), self.node_core.view().ring().clone());
        let slots = ring.partitions.slots(ring.partition_of(slot));
        let (_, mut end) = StoreKey::range(Space::Data, id, slots);
        // This lists all entries in a range, including tombstones, after the one under `whole`.
        let command = Command::Parts {
            whole: from.clone(),
            from: Box::new(from),
            to: Box::new(end.clone()),
            most: MAX_PAGE_ENTRIES,
            bare: false,
        };
        let called = self.call_owners(slot, command, Bytes::new()).await;
        let mut lists = Vec::new();
        for Reply {
            answer: outcome,
            body,
            ..
        } in called.replies
        {
            if let (Answer::Keys { next, .. }, Ok(entries)) = (outcome, read_items(body)) {
                end = next.into_iter().fold(end, Bytes::min);
                lists.push(entries);
            }
        }
        // A resize may have cut the owners' pages short at the end of a smaller partition.
        let is_resized = self.node_core.view().ring().partitions != ring.partitions;
        if called.owners > 0 && lists.len() + called.majority <= called.owners || is_resized {
            let reason = format!("too few owners of {} replied", self.service.name());
            return Err(KvError::NotListed { why: reason }.into());
        }
        let entries = lists.into_iter().flatten().filter(|(key, _)| *key < end);
        let states = self.with_vnode(slot, |vnode| merge(vnode, entries))?;
        let next = slot_of(&end).0;
        let next = (next < SLOTS).then_some((Cursor::Service(end), next));
        Ok(Page { states, next })
    }

    pub(super) fn check(&self, key: &[u8], entry: &Bytes) -> Result<(), RecordError> {
        self.with_vnode(slot_of(&sort_key(key)), |vnode| {
            check_size("the key", key.len(), MAX_INLINE_BYTES)?;
            check_size("the entry", entry.len(), rkv_messages::MAX_BODY)?;
            let is_scheduled = rkv_vnode::is_scheduled(&sort_key(key)) && vnode.detach().is_some();
            if is_scheduled && !self.node_core.view().ring().has_actors() {
                return Err("timers and messages need `rkv cluster upgrade`".to_owned());
            }
            vnode.try_merge(Some(entry), entry).map(drop)
        })
    }

    pub(super) async fn write(&self, key: Bytes, entry: Bytes) -> Result<(), RecordError> {
        let mut key = sort_key(&key).to_vec();
        key[1] = self.service.id().0;
        let (slot, key) = (slot_of(&key), key.into());
        let called = self.call_owners(slot, Command::Repair { key }, entry).await;
        let answers = || called.replies.iter().map(|reply| &reply.answer);
        let failure = answers().find_map(|outcome| match outcome {
            Answer::Failed { text, .. } => Some(text.clone()),
            _ => None,
        });
        match answers().filter(|it| **it == Answer::Stored).count() {
            _ if called.owners == 0 => Err(RecordError::Refused(format!(
                "no owner of the key runs {}",
                self.service.name()
            ))),
            stored if stored >= called.majority => Ok(()),
            _ => Err(failure.map_or(RecordError::Unknown, RecordError::Refused)),
        }
    }
}

/// Merges the versions of each entry. Returns the exported keys and the entries in store order,
/// without tombstones.
fn merge(
    vnode: &dyn Vnode,
    entries: impl Iterator<Item = (Bytes, Bytes)>,
) -> Result<Vec<(Bytes, Bytes)>, String> {
    let mut merged = BTreeMap::<Bytes, Bytes>::new();
    for (key, entry) in entries {
        let stored = merged.entry(key).or_insert_with(|| entry.clone());
        if *stored != entry
            && let Merged::Changed(entry) = vnode.try_merge(Some(stored), &entry)?
        {
            *stored = entry;
        }
    }
    merged.retain(|_, entry| vnode.nature(entry).trace_ms.is_none());
    let states = merged.into_iter().map(|(key, it)| (key_at(&key), it));
    Ok(states.collect())
}
