//! Invariants 40 to 47, of two sites that replicate their quorum keyspaces.
//!
//! The reference is a replica that never reaps or purges: the merge of every version that two disks
//! of a site have had at once. No site may show a value that its reference hides, and in the end
//! both show exactly the merge of their references. Independently of that, a [`Ledger`] has the
//! acknowledged writes that no other request removes.
//!
//! Exemptions: both sites may lack an expired element that was [`purged`] before they were paired,
//! and a [`step_back`] of a site's clocks may cause a second base.

pub(crate) mod purged;
pub(crate) mod step_back;

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_quorum::Object;
use rkv_storage::StoreKey;

use crate::check::eventual;
use crate::node::SimNode;

/// A key, and the name of one of its elements.
pub(crate) type Item = (Bytes, Option<Bytes>);
/// The visible strings and elements of a keyspace.
pub(crate) type Contents = BTreeMap<Item, Bytes>;

/// The merged entries of one keyspace.
#[derive(Debug, Clone, Default)]
pub(crate) struct Entries(pub(crate) BTreeMap<Item, Object>);

fn decode(key: &Bytes, entry: &Bytes) -> (Item, Object) {
    let (head, name) = match StoreKey::split_part(key) {
        Some((head, _, _, name)) => (head, Some(name)),
        None => (key.clone(), None),
    };
    let key = StoreKey::parse(head).expect("a valid store key").key();
    (
        (key, name),
        Object::decode(entry.clone()).expect("a valid object"),
    )
}

impl Entries {
    /// Returns the versions on any disk of a site, and those on at least two.
    pub(crate) fn on_disks(nodes: &[SimNode], keyspace: u32, floor: u64) -> (Entries, Entries) {
        let mut copies = Vec::new();
        for node in nodes.iter().filter(|it| !it.left) {
            node.disk.look(|all| {
                let own = eventual(all).filter(|it| StoreKey::keyspace_of(it.0) == Some(keyspace));
                copies.extend(own.map(|(key, entry)| (key.clone(), entry.clone())));
            });
        }
        copies.sort();
        let (mut all, mut durable) = (Entries::default(), Entries::default());
        for equal in copies.chunk_by(|a, b| a == b) {
            let (item, object) = decode(&equal[0].0, &equal[0].1);
            if equal.len() > 1 {
                durable.add(&item, &object, floor);
            }
            all.add(&item, &object, floor);
        }
        (all, durable)
    }

    /// Merges as a replica does: an entry that is flushed up to `floor` displaces no other.
    fn add(&mut self, item: &Item, object: &Object, floor: u64) {
        let survives = |it: &Object| it.version().above(floor).is_some();
        match self.0.get_mut(item).filter(|it| survives(it)) {
            Some(_) if !survives(object) => {}
            Some(known) => known.merge(object),
            None => drop(self.0.insert(item.clone(), object.clone())),
        }
    }

    pub(crate) fn add_encoded(&mut self, entries: &[(Bytes, Bytes)]) {
        for (item, object) in entries.iter().map(|it| decode(&it.0, &it.1)) {
            self.add(&item, &object, 0);
        }
    }

    pub(crate) fn merge(&mut self, other: &Entries, floor: u64) {
        other.0.iter().for_each(|it| self.add(it.0, it.1, floor));
    }

    /// Returns the values that a client can read at `wall_ms`, after a flush up to `floor`.
    pub(crate) fn contents(&self, floor: u64, wall_ms: u64) -> Contents {
        let mut head = None;
        let visible = self.0.iter().filter_map(|(item, object)| {
            let version = object.version().above(floor)?;
            let is_visible = match item.1 {
                None => {
                    head = Some((&item.0, version));
                    version.is_live(wall_ms)
                        || (version.has_value_beneath() && version.collection_at(wall_ms).is_some())
                }
                Some(_) => head.is_some_and(|it| *it.0 == item.0 && it.1.holds(&version, wall_ms)),
            };
            is_visible.then(|| (item.clone(), object.body().clone()))
        });
        visible.collect()
    }

    /// Describes the entries of a key.
    pub(crate) fn describe(&self, key: &Bytes) -> String {
        let own = self.0.iter().filter(|it| it.0.0 == key);
        let describe = |((_, name), object): (&Item, &Object)| {
            let version = object.version();
            format!(
                "{name:?} {:?} {version} until {:?}",
                version.kind(),
                version.ends_ms()
            )
        };
        format!("[{}]", Vec::from_iter(own.map(describe)).join("; "))
    }
}

/// Returns a key whose values differ.
pub(crate) fn difference<'a, K: Ord, V: PartialEq>(
    one: &'a BTreeMap<K, V>,
    other: &'a BTreeMap<K, V>,
) -> Option<&'a K> {
    one.keys()
        .chain(other.keys())
        .find(|key| one.get(key) != other.get(key))
}

/// A write that only a flush or the rollback of its site can remove.
#[derive(Debug, Clone)]
pub(crate) struct Write {
    pub(crate) site: usize,
    pub(crate) keyspace: &'static str,
    pub(crate) key: Bytes,
    /// A unique value, or `None` for an increment by one.
    pub(crate) value: Option<Bytes>,
    /// When the key was first written.
    pub(crate) created_ms: u64,
    /// `None` if the result is unknown.
    pub(crate) acknowledged_ms: Option<u64>,
    /// How long before its start the last DEL of its key had ended, if there was one. It lasts only
    /// if the clocks differ by less.
    pub(crate) after_delete_ms: Option<u64>,
}

/// The writes that must last.
#[derive(Default)]
pub(crate) struct Ledger {
    pub(crate) writes: Vec<Write>,
    /// The keys and values of the writes that were reported as not applied.
    pub(crate) rejected: Vec<(Bytes, Bytes)>,
    /// The keys that have a write with an unknown result.
    pub(crate) unanswered: Vec<Bytes>,
}

impl Ledger {
    /// Fails if `contents` have a value that was reported as not applied.
    pub(crate) fn check_rejected(&self, contents: &Contents) -> Result<(), String> {
        let is_rejected = |((key, _), value): &(&Item, &Bytes)| {
            self.rejected.iter().any(|it| it.0 == key && it.1 == value)
        };
        match contents.iter().find(is_rejected) {
            Some(value) => Err(format!("{value:?} was reported as not applied")),
            None => Ok(()),
        }
    }

    /// Fails if `contents` lack an acknowledged value for which `is_due` holds.
    pub(crate) fn check(
        &self,
        contents: &Contents,
        is_due: impl Fn(&Write, u64) -> bool,
    ) -> Result<(), String> {
        let is_missing = |write: &&Write| {
            let from_key = contents.range((write.key.clone(), None)..);
            let mut own = from_key.take_while(|it| it.0.0 == write.key);
            (write.value.as_ref()).is_some_and(|value| !own.any(|it| it.1.ends_with(value)))
        };
        let mut due =
            (self.writes.iter()).filter(|it| it.acknowledged_ms.is_some_and(|ms| is_due(it, ms)));
        due.find(is_missing)
            .map_or(Ok(()), |it| Err(format!("{it:?} is missing")))
    }

    /// Fails unless a counter has each increment at most once, and the acknowledged ones that last.
    pub(crate) fn check_counter(
        &self,
        key: &str,
        value: usize,
        lasts: impl Fn(&Write) -> bool,
    ) -> Result<(), String> {
        let all = self.writes.iter().filter(|it| it.key == key);
        let certain = all
            .clone()
            .filter(|it| it.acknowledged_ms.is_some() && lasts(it));
        match certain.count()..=all.count() {
            bounds if bounds.contains(&value) => Ok(()),
            bounds => Err(format!("{key} is {value}, outside {bounds:?}")),
        }
    }
}
