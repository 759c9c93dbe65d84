//! The operations of a quorum keyspace's change log on one replica.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_quorum::object::Collection;
use rkv_ring::{NodeName, RingId};
use rkv_storage::{Done, Error, Space, StoreKey};

use super::Actor;
use crate::background::Activity;
use crate::cx::Cx;
use crate::effect::{Effect, is_writing};
use crate::phase::Phase;
use crate::replica_store::OnFailure;
use crate::replica_store::Page;
use crate::replica_store::marks::{Mark, Since};
use crate::writer::{Continuation, Merge, SyncMode};

/// Marked entries, collected from several replicas.
#[derive(Default)]
pub struct MarkedEntries {
    /// The entries, and the metadata record of each element.
    pub entries: BTreeMap<Bytes, Bytes>,
    /// The number of each key's last change, and the digest of its entry if it has one.
    pub marks: BTreeMap<Bytes, (u64, Option<u64>)>,
    /// The size of the keys and entries.
    pub bytes: usize,
}

/// Exclusive access to a replica of the key-value service. Reads see in-flight writes.
pub struct LockedReplica<'a> {
    pub(crate) actor: &'a mut Actor,
    pub(crate) cx: &'a Cx<'a>,
    pub(crate) effects: &'a mut Vec<Effect>,
}

impl LockedReplica<'_> {
    /// Returns whether the replica counts towards a read quorum under `ring`.
    pub fn is_readable(&self, ring: RingId) -> bool {
        self.cx.view.id() == ring && self.is_owned() && self.actor.phase == Phase::Serving
    }

    fn is_owned(&self) -> bool {
        self.cx.view.owns(self.actor.id.partition)
    }

    /// Returns the entry of `key`.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.actor.replica.get(self.cx.store, key)
    }

    /// Returns the highest hybrid time of any reaped tombstone.
    pub fn reap_watermark(&self) -> u64 {
        self.actor.gc.reaping.watermark()
    }

    /// Returns a page of the entries of all keyspaces.
    pub fn page(&self, from: &Bytes, entries: usize, bytes: usize) -> Result<Page, Error> {
        let end = self.actor.replica.range(Space::Data).1;
        self.actor
            .replica
            .page(self.cx.store, from, &end, entries, bytes)
    }

    /// Returns whether the entry of `key` may be marked.
    pub fn may_be_marked(&self, key: &[u8]) -> bool {
        self.actor.replica.marks.may_contain(key)
    }

    /// Calls `done` when the writes in flight have completed, or one has failed.
    pub fn after_writes(&mut self, done: Done) {
        self.actor.writes.after_all(done);
    }

    fn age_ms(&self, since: Since) -> u64 {
        since.map_or(u64::MAX, |it| self.cx.now_ms.saturating_sub(it))
    }

    /// Returns the age of an owner's oldest mark, which is `u64::MAX` if unknown.
    pub fn oldest_age_ms(&self, keyspace: u32) -> Option<u64> {
        let oldest = self.actor.replica.marks.oldest(keyspace);
        let oldest = oldest.filter(|_| self.is_owned());
        oldest.map(|since| self.age_ms(since))
    }

    /// Returns the keys of the marks that have the age `min_age_ms`, oldest first.
    pub fn due_keys(&self, keyspace: u32, min_age_ms: u64) -> impl Iterator<Item = &Bytes> {
        let marks = self.actor.replica.marks.by_age(keyspace);
        let due = marks.take_while(move |(since, _)| self.age_ms(*since) >= min_age_ms);
        due.map(|(_, key)| key)
    }

    /// Adds the entries of an owner's oldest `max_marks` marks to `into`, until it has `max_bytes`.
    /// Returns whether further marks are due.
    pub fn export(
        &self,
        keyspace: u32,
        min_age_ms: u64,
        max_marks: usize,
        max_bytes: usize,
        into: &mut MarkedEntries,
    ) -> Result<bool, Error> {
        let index = self.actor.replica.marks.index(keyspace);
        let Some(index) = index.filter(|_| self.is_owned()) else {
            return Ok(false);
        };
        for (number, key) in self.due_keys(keyspace, min_age_ms).enumerate() {
            if into.marks.contains_key(key) {
                continue;
            }
            if number >= max_marks || into.bytes >= max_bytes {
                return Ok(true);
            }
            let mark = index.get(key);
            let Some((head, kind, ..)) = StoreKey::split_part(key) else {
                self.collect(key, mark, into)?;
                continue;
            };
            if !into.entries.contains_key(&head) {
                self.collect(&head, index.get(&head), into)?;
            }
            if kind != Collection::Text as u8 {
                self.collect(key, mark, into)?;
                continue;
            }
            let (start, end) = StoreKey::parts_from(&head, kind, 0);
            if !self.collect_siblings(index.range(start..end), max_bytes, into)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Adds the marked siblings of one key. Returns `false` if some values are left for a later
    /// record. All removals then wait too: none may be visible before the value that replaces it.
    fn collect_siblings<'m>(
        &self,
        marked: impl Iterator<Item = (&'m Bytes, &'m Mark)>,
        max_bytes: usize,
        into: &mut MarkedEntries,
    ) -> Result<bool, Error> {
        let (mut removals, mut has_value) = (Vec::new(), false);
        for (key, mark) in marked {
            let entry = self.get(key)?;
            let is_value = |entry: &Bytes| self.actor.vnode.nature(entry).trace_ms.is_none();
            if !entry.as_ref().is_some_and(is_value) {
                removals.push((key, mark, entry));
            } else if std::mem::replace(&mut has_value, true) && into.bytes >= max_bytes {
                return Ok(false);
            } else {
                self.add(key, Some(mark), entry, into);
            }
        }
        for (key, mark, entry) in removals {
            self.add(key, Some(mark), entry, into);
        }
        Ok(true)
    }

    fn collect(
        &self,
        key: &Bytes,
        mark: Option<&Mark>,
        into: &mut MarkedEntries,
    ) -> Result<(), Error> {
        self.add(key, mark, self.get(key)?, into);
        Ok(())
    }

    fn add(
        &self,
        key: &Bytes,
        mark: Option<&Mark>,
        entry: Option<Bytes>,
        into: &mut MarkedEntries,
    ) {
        if let Some(mark) = mark {
            // The mark's digest may be that of a write which the store has just lost.
            let digest = entry.as_ref().map(|it| self.actor.vnode.digest(it));
            into.marks.insert(key.clone(), (mark.change, digest));
        }
        into.bytes += key.len() + entry.as_ref().map_or(0, Bytes::len);
        into.entries.extend(entry.map(|entry| (key.clone(), entry)));
    }

    /// Returns the number of the last change of `key`, if it is marked and known to have `digest`.
    /// It does not wait for the disk to find that out: the replica can export the entry itself.
    pub fn change_with(&self, key: &[u8], digest: u64) -> Option<u64> {
        let mark = self.actor.replica.marks.get(key)?;
        let read = || {
            let is_cached = self.cx.store.fetcher().is_none_or(|it| it.is_cached(key));
            let entry = is_cached.then(|| self.get(key).ok())???;
            Some(self.actor.vnode.digest(&entry))
        };
        (mark.digest.or_else(read) == Some(digest)).then_some(mark.change)
    }

    /// Deletes the marks whose last changes, as of `issued_ms`, have been exported.
    pub fn clear(&mut self, changes: &[(Bytes, u64)], issued_ms: u64) {
        let marks = &mut self.actor.replica.marks;
        let deletes = changes
            .iter()
            .filter_map(|(key, change)| marks.clear(key, *change, issued_ms));
        let deletes = deletes.collect();
        self.actor
            .writer()
            .write_in_background(self.cx, deletes, self.effects);
    }

    /// Returns the owners that this replica knows may lack acknowledged writes.
    pub fn lacking(&self) -> Vec<NodeName> {
        let (view, replica) = (self.cx.view, &self.actor.replica);
        let owners = || view.owners(self.actor.id.partition);
        let mut lacking = match &self.actor.phase {
            Phase::CatchingUp { lost: true, .. } => vec![view.me().clone()],
            Phase::Draining { to: Some(to) } if owners().contains(to) => vec![to.clone()],
            Phase::Draining { .. } => owners(),
            _ => Vec::new(),
        };
        if replica.hint_counts().has_votes() {
            lacking.extend(
                replica
                    .hint_counts()
                    .targets(view.id(), &owners())
                    .into_keys(),
            );
        }
        if !replica.are_hints_counted() {
            lacking.extend(owners());
        }
        lacking
    }

    /// Submits a merge of `entries`, with hints for the owners among `missing`. Returns `false` if
    /// the replica cannot confirm writes under `ring` now. Fails if the store is full.
    pub fn merge(
        &mut self,
        ring: RingId,
        entries: Vec<(Bytes, Bytes)>,
        missing: &[NodeName],
    ) -> Result<bool, Error> {
        let (actor, cx) = (&mut *self.actor, self.cx);
        let is_busy = actor.replica.is_full() || matches!(actor.phase, Phase::Forwarding { .. });
        if cx.view.id() != ring || !actor.is_owner(cx) || is_busy {
            return Ok(false);
        }
        let mut recipients = cx.view.others_of(actor.id);
        recipients.retain(|node| missing.contains(node));
        let contents = actor.contents();
        let hinted = entries.iter().filter(|_| !recipients.is_empty());
        let hints = hinted.map(|(key, entry)| {
            contents
                .hint_of_key(cx, key, &recipients, Some(entry))
                .map(|it| (key.clone(), it))
        });
        let hints: Result<BTreeMap<_, _>, _> = hints.collect();
        let (Ok(hints), Ok(mut writes)) = (
            hints,
            contents.merge_entries(cx, entries, OnFailure::Reject),
        ) else {
            return Ok(false);
        };
        if let Some(error) = actor.capacity_error(cx.store, &writes) {
            return Err(error);
        }
        writes.extend(hints.into_values());
        actor.merge(cx, Merge::in_background(writes), self.effects);
        Ok(true)
    }
}

impl Actor {
    /// Continues to load or recover the marks.
    pub(super) fn run_marks(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        if !self.replica.marks.has_unloaded() || self.replica.is_full() || is_writing(effects) {
            return;
        }
        if !cx.slices.take(Activity::Marks) {
            return;
        }
        let writes = match self.replica.marks.is_recovering() {
            true => self.replica.recover_marks(cx),
            false => self
                .replica
                .load_marks(cx, self.phase == Phase::Absent)
                .map(Some),
        };
        match writes {
            Ok(Some(writes)) => self.writer().write_in_background(cx, writes, effects),
            Ok(None) => self.writer().write_and_confirm(
                cx,
                None,
                SyncMode::Forced,
                Continuation::MarksRecovered,
                effects,
            ),
            Err(error) => effects.push(Effect::Warn(error.to_string())),
        }
    }

    /// Advances a reaping proof that begins after `since_ms`. Fails with what it waits for.
    pub(crate) fn prove(
        &mut self,
        cx: &Cx<'_>,
        since_ms: u64,
        effects: &mut Vec<Effect>,
    ) -> Result<(), String> {
        let proof = &mut self.gc.requested_proof;
        if proof.is_proven(cx.view.id(), since_ms) {
            return Ok(());
        }
        if self.phase != Phase::Serving || !proof.begin(cx, since_ms) {
            return Err("hints, handoffs and rebuilds to finish".to_owned());
        }
        let mut peers = proof.uncompared(cx, self.id);
        if let Some(peer) = peers.first().cloned() {
            peers.extend(self.repair.requested().iter().cloned());
            self.repair.request(peers);
            self.run_repair(cx, effects);
            return Err(format!("anti-entropy with {peer}"));
        }
        if let Some(began_ms) = proof.completed(cx, self.id) {
            self.writer().write_and_confirm(
                cx,
                None,
                SyncMode::Forced,
                Continuation::ProofSynced(began_ms),
                effects,
            );
        }
        Err("earlier requests to time out".to_owned())
    }
}
