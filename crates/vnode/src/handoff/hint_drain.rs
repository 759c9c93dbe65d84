//! Hinted handoff: delivers the hints of one partition to its owners.
//!
//! Hints are sent page by page to the current owners that need them and are up. Once all of those
//! have stored and synced a hint, it is deleted, or rewritten for the owners that are down. A hint
//! is kept if it changed in the meantime or if the owners under a newer ring still need it. No hint
//! is deleted without confirmation.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rkv_messages::items::ItemsWriter;
use rkv_messages::message::{Answer, Message, RequestId, VnodeId};
use rkv_ring::NodeName;
use rkv_storage::fetch::{Read, ReadAhead};
use rkv_storage::{Error, Space, StoreKey};

use crate::background::Activity;
use crate::cx::Cx;
use crate::effect::Effect;
use crate::fault::Fault;
use crate::ids::Ids;
use crate::replica_store::hint::Hint;
use crate::replica_store::{Contents, Page, ReplicaStore, Write};
use crate::service::Merged;
use crate::transfer::budget::Urgency;
use crate::transfer::progress::{Amount, Progress};
use crate::transfer::rejection;

const PAGE_ENTRIES: usize = 512;
const PAGE_BYTES: usize = 512 << 10;
const REPLY_TIMEOUT_MS: u64 = 2_000;
const RETRY_DELAY_MS: u64 = 250;
/// After this many consecutive rejections, a node is treated as down for the rest of the drain so
/// that the others receive their hints. It may be unable to adopt the ring for a long time.
const MAX_REJECTIONS: u32 = 4;

/// A hint that was sent and awaits acknowledgement.
#[derive(Debug)]
struct InFlightHint {
    key: Bytes,
    raw: Bytes,
    hint: Hint,
    sent_to: Vec<NodeName>,
    absent: Vec<NodeName>,
    merge_locally: bool,
}

impl InFlightHint {
    /// Returns the lookups of [`HintDrain::retire_delivered`].
    fn settling_reads(&self) -> impl Iterator<Item = Read> + use<> {
        let entry = (self.merge_locally).then(|| StoreKey::respace(&self.key, Space::Data));
        entry.into_iter().chain([self.key.clone()]).map(Read::Key)
    }

    /// Returns whether every recipient under the current ring was considered when the hint was
    /// sent. A newer ring may name other owners, for which the acknowledgements prove nothing.
    fn covers_all_targets(&self, cx: &Cx<'_>, owners: &[NodeName]) -> bool {
        let is_covered = |node: &NodeName| match node == cx.view.me() {
            true => self.merge_locally || self.hint.entry.is_none(),
            false => self.sent_to.contains(node) || self.absent.contains(node),
        };
        let targets = self.hint.targets(cx.view.id(), owners);
        cx.settings.fault.active() == Fault::HintToOldOwner || targets.iter().all(is_covered)
    }
}

/// One pass over the hints of a replica.
#[derive(Debug)]
pub struct HintDrain {
    vnode_id: VnodeId,
    cursor: Bytes,
    /// Fetches a page of hints, and then the entries that they name.
    read_ahead: ReadAhead,
    are_hints_fetched: bool,
    page: Vec<InFlightHint>,
    awaited: BTreeMap<RequestId, NodeName>,
    refused: BTreeSet<NodeName>,
    /// Consecutive rejections per node.
    refusals: BTreeMap<NodeName, u32>,
    since_ms: u64,
    not_before_ms: u64,
    finished: bool,
    /// The number of hints delivered to all of their reachable recipients.
    pub delivered: u64,
    progress: BTreeMap<NodeName, Progress>,
    /// The reason why the drain is stalled, if it is.
    pub trouble: Option<String>,
}

impl HintDrain {
    /// Creates a drain that starts at the first hint.
    pub fn new(vnode_id: VnodeId, replica: &ReplicaStore) -> HintDrain {
        HintDrain {
            vnode_id,
            cursor: replica.range(Space::Hint).0,
            read_ahead: ReadAhead::default(),
            are_hints_fetched: false,
            page: Vec::new(),
            awaited: BTreeMap::new(),
            refused: BTreeSet::new(),
            refusals: BTreeMap::new(),
            since_ms: 0,
            not_before_ms: 0,
            finished: false,
            delivered: 0,
            progress: BTreeMap::new(),
            trouble: None,
        }
    }

    /// Returns whether all currently deliverable hints have been processed.
    pub fn is_finished(&self) -> bool {
        self.finished
    }

    /// Returns whether the drain is backing off.
    pub fn is_resting(&self, now_ms: u64) -> bool {
        now_ms < self.not_before_ms
    }

    /// Sends the next page once the previous one is retired. Returns the local writes to apply:
    /// deleted or rewritten hints, and merged entries. Fails if the store cannot be read.
    pub fn pump(
        &mut self,
        cx: &Cx<'_>,
        contents: Contents<'_>,
        ids: &mut Ids,
        effects: &mut Vec<Effect>,
    ) -> Result<Vec<Write>, Error> {
        let now_ms = cx.now_ms;
        if self.finished || now_ms < self.not_before_ms {
            return Ok(Vec::new());
        }
        if !self.awaited.is_empty() {
            if now_ms.saturating_sub(self.since_ms) < REPLY_TIMEOUT_MS {
                return Ok(Vec::new());
            }
            let silent: Vec<NodeName> = self.awaited.values().cloned().collect();
            let names = BTreeSet::from_iter(silent.iter().map(NodeName::as_str));
            self.trouble = Some(format!(
                "no reply from {}",
                Vec::from_iter(names).join(", ")
            ));
            silent
                .into_iter()
                .for_each(|node| self.note_rejection(node));
            self.awaited.clear();
        }
        if !self.page.is_empty() {
            let page = self.page.iter();
            let lookups = || page.flat_map(InFlightHint::settling_reads).collect();
            if !cx.may_read(Activity::Hints, &mut self.read_ahead, lookups) {
                return Ok(Vec::new());
            }
            cx.slices.request(Activity::Hints);
            return self.retire_delivered(cx, contents);
        }
        if !cx.is_paused() && cx.budget.allows(Urgency::Hint, now_ms) {
            self.send_page(cx, contents.holding, ids, effects)?;
        }
        Ok(Vec::new())
    }

    /// Returns the hints at the cursor. Returns `None` outside a slice, and while they or the entries
    /// that they name are being fetched.
    fn read_page(&mut self, cx: &Cx<'_>, replica: &ReplicaStore) -> Result<Option<Page>, Error> {
        let end = replica.range(Space::Hint).1;
        let entries = replica.page_entries(PAGE_ENTRIES);
        let bytes = cx.budget.message_bytes(PAGE_BYTES);
        let hints = || vec![Read::page(&self.cursor, &end, entries, bytes)];
        if !cx.may_read(Activity::Hints, &mut self.read_ahead, hints) {
            return Ok(None);
        }
        let page = replica.page_step(cx.store, &self.cursor..&end, entries, bytes)?;
        let named = page
            .entries
            .iter()
            .filter_map(|(key, raw)| Hint::named_key(key, raw));
        let lookups = || named.map(Read::Key).collect();
        self.are_hints_fetched = !self.are_hints_fetched
            && !cx.is_fetched(Activity::Hints, &mut self.read_ahead, lookups);
        Ok((!self.are_hints_fetched).then_some(page))
    }

    fn send_page(
        &mut self,
        cx: &Cx<'_>,
        replica: &ReplicaStore,
        ids: &mut Ids,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Error> {
        let view = cx.view;
        let end = replica.range(Space::Hint).1;
        let owners = view.owners_of(self.vnode_id);
        let mut items: BTreeMap<NodeName, ItemsWriter> = BTreeMap::new();
        let Some(page) = self.read_page(cx, replica)? else {
            return Ok(());
        };
        for (key, raw) in page.entries {
            let Some(hint) = Hint::decode(raw.clone()) else {
                continue;
            };
            let data_key = StoreKey::respace(&key, Space::Data);
            let entry = match &hint.entry {
                Some(entry) => Some(entry.clone()),
                None => replica.get(cx.store, &data_key)?,
            };
            let targets = match cx.settings.fault.active() {
                Fault::HintToOldOwner if !hint.head.missing.is_empty() => hint.head.missing.clone(),
                _ => hint.targets(view.id(), &owners),
            };
            let merge_locally = hint.entry.is_some() && targets.contains(view.me());
            let others = targets.into_iter().filter(|node| node != view.me());
            let takes = |node: &NodeName| {
                let refusals = self.refusals.get(node).copied().unwrap_or(0);
                view.is_up(node) && refusals < MAX_REJECTIONS
            };
            let (up, absent): (Vec<_>, Vec<_>) = others.partition(takes);
            if up.is_empty() && !merge_locally && !absent.is_empty() {
                continue;
            }
            if let Some(entry) = entry {
                for node in &up {
                    let list = items.entry(node.clone()).or_default();
                    list.push(&data_key, &entry);
                }
            }
            self.page.push(InFlightHint {
                key,
                raw,
                hint,
                sent_to: up,
                absent,
                merge_locally,
            });
        }
        match page.next {
            Some(next) => self.cursor = next,
            None => self.cursor = end,
        }
        for (node, list) in items {
            cx.spend(Urgency::Hint, list.bytes());
            let id = ids.fresh();
            self.awaited.insert(id, node.clone());
            let message = Message::Fill {
                id,
                copy: self.vnode_id,
                ring: view.id(),
                numbered: view.numbered(),
                mends: false,
                body: list.finish(),
            };
            effects.push(Effect::send(node, message));
        }
        if self.awaited.is_empty() {
            cx.slices.request(Activity::Hints);
        }
        self.since_ms = cx.now_ms;
        self.finished = self.page.is_empty() && self.cursor >= replica.range(Space::Hint).1;
        Ok(())
    }

    /// Returns whether this drain is waiting for the reply to `id`.
    pub fn is_about(&self, id: RequestId) -> bool {
        self.awaited.contains_key(&id)
    }

    /// Returns the progress of delivery to `to`, for status reports.
    pub fn progress(&self, to: &NodeName) -> Option<&Progress> {
        self.progress.get(to)
    }

    /// Handles a recipient's reply.
    pub fn filled(&mut self, now_ms: u64, id: RequestId, reply: &Answer) {
        let Some(node) = self.awaited.remove(&id) else {
            return;
        };
        if *reply == Answer::Stored {
            self.trouble = None;
            self.refusals.remove(&node);
        } else {
            self.trouble = Some(rejection::describe(&node, reply));
            self.not_before_ms = now_ms + RETRY_DELAY_MS;
            self.note_rejection(node);
        }
    }

    fn note_rejection(&mut self, node: NodeName) {
        *self.refusals.entry(node.clone()).or_default() += 1;
        self.refused.insert(node);
    }

    /// Returns the writes that delete or rewrite the delivered hints.
    fn retire_delivered(
        &mut self,
        cx: &Cx<'_>,
        contents: Contents<'_>,
    ) -> Result<Vec<Write>, Error> {
        let Contents {
            holding: replica,
            vnode,
        } = contents;
        let mut writes = Vec::new();
        let refused = std::mem::take(&mut self.refused);
        let owners = cx.view.owners_of(self.vnode_id);
        let mut must_restart = !refused.is_empty();
        for sent in std::mem::take(&mut self.page) {
            if sent.sent_to.iter().any(|node| refused.contains(node)) {
                continue;
            }
            if !sent.covers_all_targets(cx, &owners) {
                must_restart = true;
                continue;
            }
            self.delivered += 1;
            let amount = Amount::one(&sent.key, &sent.raw);
            for node in &sent.sent_to {
                let progress = self.progress.entry(node.clone()).or_default();
                progress.begin(self.since_ms);
                progress.add(cx.now_ms, amount);
            }
            if sent.merge_locally {
                let data_key = StoreKey::respace(&sent.key, Space::Data);
                let stored = replica.get(cx.store, &data_key)?;
                let entry = sent.hint.entry.clone();
                let entry = entry.expect("a locally merged hint has an entry");
                if let Some(entry) = replica.above(&data_key, entry)
                    && let Merged::Changed(merged) = vnode.merge(stored.as_ref(), &entry)
                {
                    writes.push(Write::put(data_key, merged));
                }
            }
            if replica.get(cx.store, &sent.key)? != Some(sent.raw) {
                continue;
            }
            if sent.absent.is_empty() {
                writes.push(Write::delete(sent.key));
            } else {
                let mut rest = sent.hint;
                rest.head.ring = Some(cx.view.id());
                rest.head.missing = sent.absent;
                writes.push(Write::put(sent.key, rest.encode()));
            }
        }
        if must_restart {
            // Rejected hints and hints with new recipients remain. Start over after a delay.
            self.cursor = replica.range(Space::Hint).0;
            self.not_before_ms = self.not_before_ms.max(cx.now_ms + RETRY_DELAY_MS);
        }
        Ok(writes)
    }
}
