//! Scans, reads and merges raw entries on a majority of their owners, with one request per node.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use rkv_changes::Error;
use rkv_changes::protocol::cursor_slot;
use rkv_changes::quorum::{ENTRY_PREFIX, Entry};
use rkv_quorum::object::{Object, Version};
use rkv_ring::{NodeName, Partition, SLOTS, Slot};
use rkv_storage::StoreKey;

use crate::layout::Layout;
use crate::peers::Peers;
use crate::protocol::{Origin, Reply, Request};
use crate::{EntryPage, Pending};

/// The approximate size of an append, a merge or a page of a base.
pub(crate) const PAGE_BYTES: usize = 1 << 20;
const TIMEOUT_MS: u64 = 5_000;
/// How long an operation is repeated, so that it outlasts the spread of a new ring.
const RETRY_MS: u64 = 1_000;
const RETRY_PAUSE_MS: u64 = 50;
/// How long a merge waits for the other owners once it has a majority.
const STRAGGLER_MS: u64 = 200;

/// The requests of one attempt, and their replies.
#[derive(Default)]
struct Round<'a> {
    calls: FuturesUnordered<BoxFuture<'a, (NodeName, Result<Reply, Error>)>>,
    replies: BTreeMap<NodeName, (EntryPage, Vec<Partition>)>,
    error: Option<Error>,
}

impl<'a> Round<'a> {
    fn send(&mut self, peers: &'a Peers, layout: &Layout, to: &NodeName, request: Request) {
        let (call, to) = (
            peers.call(to, layout.view.id(), request, TIMEOUT_MS),
            to.clone(),
        );
        self.calls.push(call.map(|reply| (to, reply)).boxed());
    }

    fn has_served(&self, node: &NodeName, partition: Partition) -> bool {
        (self.replies.get(node)).is_some_and(|(_, failed)| !failed.contains(&partition))
    }

    /// Waits for a reply. Returns `false` if none is outstanding.
    async fn receive(&mut self) -> bool {
        match self.calls.next().await {
            Some((node, Ok(Reply::Entries { page, failed }))) => {
                self.replies.insert(node, (page, failed));
            }
            // A rejection explains more than a timeout.
            Some(_) if matches!(self.error, Some(Error::Failed(_))) => {}
            Some((_, reply)) => self.error = reply.err(),
            None => return false,
        }
        true
    }

    async fn await_majorities(
        &mut self,
        layout: &Layout,
        partitions: BTreeSet<Partition>,
    ) -> Result<(), Error> {
        for partition in partitions {
            while !layout.is_majority(partition, |it| self.has_served(it, partition)) {
                if !self.receive().await {
                    let text = format!("too few replicas of partition {} are ready", partition.0);
                    return Err(self.error.take().unwrap_or(Error::Unavailable(text)));
                }
            }
        }
        Ok(())
    }

    fn entries(&self, floor: u64) -> Result<Vec<Entry>, Error> {
        combine(
            self.replies.values().flat_map(|it| it.0.entries.clone()),
            floor,
        )
    }
}

/// Merges the versions of each key, and returns their parts above `floor` in key order.
pub(crate) fn combine(
    entries: impl IntoIterator<Item = Entry>,
    floor: u64,
) -> Result<Vec<Entry>, Error> {
    let decode = |it: &Bytes| {
        Object::decode(it.clone())
            .map_err(|error| Error::Failed(format!("malformed entry: {error}")))
    };
    let mut all = BTreeMap::new();
    for (key, value) in entries {
        let mut object = decode(&value)?;
        // Invariant: a flushed element never displaces a survivor, even with a later timestamp.
        if object.version().is_part() && object.version().above(floor).is_none() {
            continue;
        }
        let merged = all.entry(key).or_insert_with(|| value.clone());
        if *merged != value {
            object.merge(&decode(merged)?);
            *merged = object.encode().into();
        }
    }
    let cut = |(key, value): Entry| Some((key, Object::cut(&value, floor)?));
    Ok(all.into_iter().filter_map(cut).collect())
}

/// Moves the store key of an entry or element to `keyspace`; `None` if it is malformed.
pub(crate) fn renumbered(key: &Bytes, keyspace: u32) -> Option<Bytes> {
    let element = match StoreKey::is_part(key) {
        true => Some(StoreKey::split_part(key)?),
        false => None,
    };
    let head = StoreKey::parse(element.as_ref().map_or(key, |it| &it.0).clone()).ok()?;
    if !key.starts_with(&ENTRY_PREFIX) || Slot::of(&head.key()).0 != head.slot() {
        return None;
    }
    let mut moved = key.to_vec();
    let number = keyspace | u32::from(element.is_some()) << 31;
    moved[4..8].copy_from_slice(&number.to_be_bytes());
    Some(moved.into())
}

/// Runs `attempt` under the current ring, and repeats it after a prompt, temporary failure.
async fn with_layout<'a, T>(
    peers: &Peers,
    keyspace: u32,
    attempt: impl Fn(Layout) -> Pending<'a, T>,
) -> Result<T, Error> {
    let until_ms = peers.node.now_ms() + RETRY_MS;
    loop {
        match attempt(Layout::of(&peers.node, keyspace)?).await {
            Err(Error::Unavailable(_)) if peers.node.now_ms() < until_ms => {}
            result => return result,
        }
        peers.env.sleep(RETRY_PAUSE_MS).await;
    }
}

/// See [`Cluster::scan`](crate::Cluster::scan).
pub(crate) async fn scan(peers: &Peers, keyspace: u32, from: Bytes) -> Result<EntryPage, Error> {
    if !from.is_empty() && (!from.starts_with(&ENTRY_PREFIX) || cursor_slot(&from) >= SLOTS) {
        return Err(Error::Failed("malformed cursor".to_owned()));
    }
    with_layout(peers, keyspace, |it| scan_once(peers, it, &from).boxed()).await
}

async fn scan_once(peers: &Peers, layout: Layout, from: &Bytes) -> Result<EntryPage, Error> {
    let (mut round, partition) = (Round::default(), layout.partition_of(from));
    for owner in layout.owners(partition) {
        let (keyspace, from) = (layout.keyspace, from.clone());
        round.send(peers, &layout, owner, Request::Scan { keyspace, from });
    }
    round.await_majorities(&layout, [partition].into()).await?;
    // Beyond the shortest page, the entries come from fewer than a majority.
    let next = round
        .replies
        .values()
        .filter_map(|it| it.0.next.clone())
        .min();
    let mut entries = round.entries(layout.floor)?;
    entries.retain(|(key, _)| next.as_ref().is_none_or(|next| key < next));
    Ok(EntryPage { entries, next })
}

/// See [`Cluster::read`](crate::Cluster::read).
pub(crate) async fn read(
    peers: &Peers,
    keyspace: u32,
    keys: Vec<Bytes>,
) -> Result<Vec<Entry>, Error> {
    with_layout(peers, keyspace, |it| read_once(peers, it, &keys).boxed()).await
}

/// Makes one attempt to read `keys` from a majority of the owners of each. Returns the merged
/// entries in key order, without missing keys and flushed data.
///
/// **Invariant:** a majority has synced every returned version, so a later read cannot return an
/// older one. Owners reply only with synced entries. A merged version that fewer than a majority
/// have returned is written back first, as in the ABD algorithm.
///
/// Fails if the read or the write-back does not reach a majority.
async fn read_once(peers: &Peers, layout: Layout, keys: &[Bytes]) -> Result<Vec<Entry>, Error> {
    let timeout_ms = peers.node.catalog().default_keyspace().defaults.timeout_ms;
    // Owners reject the write-back after this time. If it were delayed for longer than reaping
    // waits for requests in flight, it could resurrect a key whose tombstone has been reaped. The
    // time is fixed before the read, because it must limit the age of the versions read.
    let until_ms = peers.node.host().wall_ms() + timeout_ms.min(peers.max_request_age_ms());
    let mut round = Round::default();
    for (owner, keys) in layout.by_owner(keys, |key| key) {
        round.send(peers, &layout, owner, Request::Read { keys });
    }
    let partitions = keys.iter().map(|it| layout.partition_of(it)).collect();
    round.await_majorities(&layout, partitions).await?;

    // Replicas remove flushed data at different times, so only the rest is compared.
    let digest = |value: &Bytes| Some(Version::peek(value).ok()?.above(layout.floor)?.digest());
    let mut copies = BTreeSet::new();
    for (node, (page, _)) in &round.replies {
        copies.extend(page.entries.iter().map(|it| (&it.0, node, digest(&it.1))));
    }
    let entries = round.entries(layout.floor)?;
    let mut unsettled = entries.clone();
    unsettled.retain(|(key, value)| {
        !layout.is_majority(layout.partition_of(key), |it| {
            copies.contains(&(key, it, digest(value)))
        })
    });
    if !unsettled.is_empty() {
        merge_once(peers, layout, &unsettled, Origin::WriteBack { until_ms }).await?;
    }
    Ok(entries)
}

/// See [`Cluster::merge`](crate::Cluster::merge).
pub(crate) async fn merge(
    peers: &Peers,
    keyspace: u32,
    mut entries: Vec<Entry>,
    origin: Origin,
) -> Result<(), Error> {
    for (key, _) in &mut entries {
        *key = renumbered(key, keyspace)
            .ok_or_else(|| Error::Failed("malformed key of an entry".to_owned()))?;
    }
    let entries = combine(entries, Layout::of(&peers.node, keyspace)?.floor)?;
    let (mut start, mut bytes) = (0, 0);
    for (at, (key, value)) in entries.iter().enumerate() {
        bytes += key.len() + value.len();
        // A request ends with a slot, so that a key's elements stay together.
        let is_full =
            |next: &Entry| bytes >= PAGE_BYTES && cursor_slot(&next.0) != cursor_slot(key);
        if entries.get(at + 1).is_none_or(is_full) {
            let part = &entries[start..=at];
            with_layout(peers, keyspace, |it| {
                merge_once(peers, it, part, origin).boxed()
            })
            .await?;
            (start, bytes) = (at + 1, 0);
        }
    }
    Ok(())
}

async fn merge_once(
    peers: &Peers,
    layout: Layout,
    entries: &[Entry],
    origin: Origin,
) -> Result<(), Error> {
    let (view, keyspace) = (&layout.view, layout.keyspace);
    let request = |entries, missing| Request::Merge {
        keyspace,
        origin,
        entries,
        missing,
    };
    let down = Vec::from_iter(view.peers().filter(|it| view.is_down(it)).cloned());
    let mut round = Round::default();
    for (owner, entries) in layout.by_owner(entries, |it| &it.0) {
        round.send(peers, &layout, owner, request(entries, down.clone()));
    }
    let partitions = entries
        .iter()
        .map(|it| layout.partition_of(&it.0))
        .collect();
    round.await_majorities(&layout, partitions).await?;
    let stragglers = async { while round.receive().await {} };
    futures::future::select(stragglers.boxed(), peers.env.sleep(STRAGGLER_MS)).await;

    // Anti-entropy repairs the other owners if these hints are lost.
    let mut hints = BTreeMap::<_, Vec<Entry>>::new();
    for entry in entries {
        let partition = layout.partition_of(&entry.0);
        let live = layout.owners(partition).filter(|it| !down.contains(it));
        let (mut holders, missing): (Vec<_>, Vec<_>) = live
            .cloned()
            .partition(|it| round.has_served(it, partition));
        if let Some(holder) = holders.pop().filter(|_| !missing.is_empty()) {
            hints
                .entry((holder, missing))
                .or_default()
                .push(entry.clone());
        }
    }
    let mut calls = Vec::new();
    for ((holder, missing), entries) in hints {
        calls.push(peers.call(&holder, view.id(), request(entries, missing), STRAGGLER_MS));
    }
    join_all(calls).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use rkv_quorum::clock::Timestamp;
    use rkv_quorum::object::{Collection, CollectionVersion};

    use super::*;

    fn element(created: u64, written: u64) -> Entry {
        let version = CollectionVersion::new(created, Collection::Hash);
        let object = Object::part(version, Timestamp::last_of(written), Some("v".into()));
        (Bytes::from("key"), Bytes::from(object.encode()))
    }

    #[test]
    fn flushed_element_does_not_displace_a_survivor() {
        let merged = combine([element(1, 9), element(6, 7), element(1, 8)], 5);
        assert_eq!(merged.unwrap(), [element(6, 7)]);
    }
}
