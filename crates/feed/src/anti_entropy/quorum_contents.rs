//! The entries of a quorum keyspace as clients see them.
//!
//! Sites purge and reap at different times, and number their keyspaces differently. The range hashes
//! of the replicas reflect the latter two, and cannot show a value that was purged too early. A
//! comparison therefore scans the entries, and hashes only those that are readable.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use rkv_changes::quorum::{Batch, Entry};
use rkv_changes::{Error, Reader};
use rkv_quorum::object::{Kind, Object, Version};
use rkv_storage::StoreKey;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::items::{Contents, Item, ItemPage};
use super::suspects::Difference;
use crate::quorums::renumbered;
use crate::{Cluster, Pending};

/// The keyspace number in the keys that the sites exchange.
const COMMON_NUMBER: u32 = 0;

/// A quorum keyspace, merged from a majority of the owners of each entry.
pub struct QuorumContents {
    /// Any node of its site.
    pub cluster: Arc<dyn Cluster>,
    /// Its number there.
    pub keyspace: u32,
}

/// Replaces the keyspace number of a store key or cursor, which keeps their order.
pub(super) fn with_number(key: &Bytes, keyspace: u32) -> Bytes {
    let mut key = key.to_vec();
    if let Some(number) = key.get_mut(4..8) {
        let element_bit = u32::from(number[0] & 0x80) << 24;
        number.copy_from_slice(&(keyspace | element_bit).to_be_bytes());
    }
    key.into()
}

fn decode((key, value): &Entry) -> Result<Object, Error> {
    Object::decode(value.clone())
        .map_err(|error| Error::Failed(format!("malformed entry {key:?}: {error}")))
}

/// Returns the store key of an element's metadata record.
fn record_key(key: &Bytes) -> Option<Bytes> {
    StoreKey::split_part(key).map(|(record, ..)| record)
}

/// Returns the key under which clients know an entry.
pub(super) fn user_key(key: &Bytes) -> Bytes {
    let record = record_key(key).unwrap_or_else(|| key.clone());
    StoreKey::parse(record).map_or_else(|_| key.clone(), |record| record.key())
}

impl QuorumContents {
    /// Returns the metadata records of the elements among `entries`.
    async fn records(&self, entries: &[Entry]) -> Result<BTreeMap<Bytes, Version>, Error> {
        let mut needed = BTreeSet::from_iter(entries.iter().filter_map(|(key, _)| record_key(key)));
        let in_page = entries.iter().filter(|(key, _)| needed.remove(key));
        let mut records = Vec::from_iter(in_page.cloned());
        if !needed.is_empty() {
            let keys = Vec::from_iter(needed);
            records.extend(self.cluster.read(self.keyspace, keys).await?);
        }
        let version = |record: &Entry| Ok((record.0.clone(), *decode(record)?.version()));
        records.iter().map(version).collect()
    }

    async fn items(&self, entries: Vec<Entry>, wall_ms: u64) -> Result<Vec<Item>, Error> {
        let records = self.records(&entries).await?;
        let mut items = Vec::with_capacity(entries.len());
        for entry in entries {
            let object = decode(&entry)?;
            let version = object.version();
            let is_readable = match record_key(&entry.0) {
                Some(key) => (records.get(&key)).is_some_and(|it| it.holds(version, wall_ms)),
                None => version.is_live(wall_ms) || version.collection_at(wall_ms).is_some(),
            };
            items.push(Item {
                key: with_number(&entry.0, COMMON_NUMBER),
                value: entry.1,
                digest: is_readable.then(|| xxh3_64_with_seed(object.body(), version.digest())),
            });
        }
        Ok(items)
    }
}

impl Contents for QuorumContents {
    fn wall_ms(&self) -> u64 {
        self.cluster.node().wall_ms()
    }

    fn page(&self, from: Bytes, wall_ms: u64) -> Pending<'_, ItemPage> {
        Box::pin(async move {
            let mut reader = Reader::new(self.cluster.log(self.keyspace)?);
            let page = reader.scan(with_number(&from, self.keyspace)).await?;
            let entries = Batch::of_items(page.entries)?.entries;
            let items = self.items(entries, wall_ms).await?;
            let next = page.next.map(|key| with_number(&key, COMMON_NUMBER));
            Ok(ItemPage { items, next })
        })
    }

    fn read(&self, keys: Vec<Bytes>, wall_ms: u64) -> Pending<'_, Vec<Item>> {
        Box::pin(async move {
            let keys = keys.iter().map(|key| renumbered(key, self.keyspace));
            let keys = keys.collect::<Option<_>>();
            let keys = keys.ok_or_else(|| Error::Failed("malformed key of an entry".to_owned()))?;
            let entries = self.cluster.read(self.keyspace, keys).await?;
            self.items(entries, wall_ms).await
        })
    }
}

/// Returns whether a difference changes a value or a TTL. That of a metadata record need not: a
/// site may have reaped the record of an empty collection. Any effect on elements shows in those.
pub(super) fn affects_clients(difference: &Difference) -> bool {
    let [local, source] = [&difference.local, &difference.source].map(|item| {
        let item = item.as_ref().filter(|item| item.digest.is_some())?;
        Object::decode(item.value.clone()).ok()
    });
    let value = |object: &Option<Object>| {
        let object = object.as_ref()?;
        let version = object.version();
        let is_plain = version.kind() == Some(Kind::Value) && version.collection().is_none();
        (is_plain || version.has_value_beneath()).then(|| (version.stamp(), object.body().clone()))
    };
    let both = local.as_ref().zip(source.as_ref());
    value(&local) != value(&source)
        || both
            .is_some_and(|(local, source)| local.version().ends_ms() != source.version().ends_ms())
}

#[cfg(test)]
mod tests {
    use rkv_quorum::clock::Timestamp;
    use rkv_quorum::object::{Collection, CollectionVersion};

    use super::*;

    #[test]
    fn values_and_ttls_affect_clients_but_a_bare_metadata_record_does_not() {
        let stamp = Timestamp::last_of(5);
        let string = Object::value(stamp, "v".into());
        let hash = CollectionVersion::new(5, Collection::Hash);
        for (local, source, expected) in [
            (string.clone(), None, true),
            (Object::part(hash, stamp, Some("".into())), None, true),
            (Object::value(stamp, "w".into()), Some(string.clone()), true),
            (
                Object::value_until(stamp, "v".into(), 9),
                Some(string),
                true,
            ),
            (Object::birth(Collection::Hash, stamp, None), None, false),
        ] {
            let item = |object: Object| Item::from((Bytes::new(), object.encode().into(), Some(1)));
            let difference = Difference {
                local: Some(item(local)),
                source: source.map(item),
            };
            assert_eq!(affects_clients(&difference), expected, "{difference:?}");
        }
    }
}
