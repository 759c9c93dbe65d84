//! Keyspaces: where their keys lie, and what holds for requests that do not say otherwise.
//!
//! The ring lists them. What it leaves open comes from the node's own `default.*`.

use std::sync::Arc;

use bytes::Bytes;
use rkv_quorum::policy::Defaults;
use rkv_ring::keyspace::{DEFAULT_NAME, Properties, Quorum, Rule};
use rkv_ring::{DEFAULT_KEYSPACE, Keyspaces, Slot};
use rkv_storage::{Space, StoreKey};

use crate::error::KvError;
use crate::replica::KV;

/// The number of a keyspace that is not there.
pub(crate) const NOWHERE: u32 = u32::MAX;

/// How strings lie in a keyspace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Strings {
    /// Each as one value: the last write wins.
    #[default]
    Whole,
    /// The same, and numbers are counted at several nodes at once.
    Counted,
    /// All values that were written side by side.
    Siblings,
}

/// A set of keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Keyspace {
    /// Its number in store keys; never reused.
    pub id: u32,
    /// Its name.
    pub name: String,
    /// What a request that says nothing else asks for.
    pub defaults: Defaults,
    /// How long a value lives whose writer names no end.
    pub ttl_ms: Option<u64>,
    /// How its strings lie.
    pub strings: Strings,
}

impl Keyspace {
    /// The keyspace `default`.
    pub fn default_with(defaults: Defaults) -> Keyspace {
        Keyspace {
            id: DEFAULT_KEYSPACE,
            name: DEFAULT_NAME.to_owned(),
            defaults,
            ttl_ms: None,
            strings: Strings::Whole,
        }
    }

    /// One that is not there: every request is told so.
    pub fn missing(name: &str) -> Keyspace {
        Keyspace {
            id: NOWHERE,
            name: name.to_owned(),
            defaults: Defaults::default(),
            ttl_ms: None,
            strings: Strings::Whole,
        }
    }

    /// Where `key` lies: its slot, and the key of its entry in every store.
    pub fn locate(&self, key: &[u8]) -> (Slot, Bytes) {
        let slot = Slot::of(key);
        (slot, self.entry(slot, key))
    }

    /// The key of the entry of `key`, which lies in `slot`, in every store.
    pub(crate) fn entry(&self, slot: Slot, key: &[u8]) -> Bytes {
        StoreKey::entry(Space::Data, KV.0, slot.0, self.id, key)
    }

    /// When a value ends that is written at `wall_ms`, if its writer names no end.
    pub(crate) fn ends_ms(&self, wall_ms: u64) -> Option<u64> {
        self.ttl_ms.map(|ttl_ms| wall_ms.saturating_add(ttl_ms))
    }
}

/// All keyspaces of a ring, as this node serves them.
#[derive(Debug)]
pub struct KeyspaceTable {
    listed: Keyspaces,
    all: Vec<Arc<Keyspace>>,
}

impl KeyspaceTable {
    /// Those that a ring lists, on a node with these `default.*`.
    pub(crate) fn new(listed: &Keyspaces, defaults: &Defaults) -> KeyspaceTable {
        // Strong ones are served by groups.
        let eventual = listed.all().filter(|(_, listed)| listed.rule.is_eventual());
        let served = eventual.map(|(id, listed)| {
            Arc::new(Keyspace {
                id,
                name: listed.name.clone(),
                defaults: with(&listed.properties, defaults),
                ttl_ms: listed.properties.ttl_ms,
                strings: match (listed.rule, listed.properties.counters) {
                    (Rule::Siblings, _) => Strings::Siblings,
                    (_, true) => Strings::Counted,
                    (_, false) => Strings::Whole,
                },
            })
        });
        KeyspaceTable {
            all: served.collect(),
            listed: listed.clone(),
        }
    }

    /// Whether it was made of the same list.
    pub(crate) fn is_of(&self, listed: &Keyspaces) -> bool {
        self.listed == *listed
    }

    /// All of them, by number: `default` first.
    pub fn all(&self) -> &[Arc<Keyspace>] {
        &self.all
    }

    /// The one of this name.
    pub fn named(&self, name: &str) -> Result<&Arc<Keyspace>, KvError> {
        let mut all = self.all.iter();
        let found = all.find(|keyspace| keyspace.name == name);
        found.ok_or_else(|| KvError::Keyspace(name.to_owned()))
    }
}

fn with(properties: &Properties, defaults: &Defaults) -> Defaults {
    Defaults {
        n: properties.n.or(defaults.n),
        r: properties.r.or(defaults.r),
        w: properties.w.or(defaults.w),
        pr: properties.pr.unwrap_or(defaults.pr),
        pw: properties.pw.unwrap_or(defaults.pw),
        is_strict: properties.quorum == Quorum::Strict,
        notfound_ok: properties.notfound_ok.unwrap_or(defaults.notfound_ok),
        timeout_ms: defaults.timeout_ms,
    }
}

#[cfg(test)]
mod tests {
    use rkv_ring::KeyspaceChange;
    use rkv_ring::keyspace::Settings;

    use super::*;

    /// Lost without it: a property that somebody set gives way to a node's own configuration, or the reverse.
    #[test]
    fn what_is_set_holds_and_the_rest_is_the_nodes() {
        let change = KeyspaceChange::Create {
            name: "orders".to_owned(),
            settings: Settings::of(&[("w", "1"), ("ttl_ms", "500")]),
        };
        let listed = Keyspaces::default().after(&change, 3).unwrap();
        let own = Defaults {
            r: Some(3),
            w: Some(3),
            ..Defaults::default()
        };
        let table = KeyspaceTable::new(&listed, &own);
        let orders = table.named("orders").unwrap();
        assert_eq!((orders.defaults.r, orders.defaults.w), (Some(3), Some(1)));
        assert_eq!((orders.id, orders.ends_ms(1_000)), (1, Some(1_500)));
        assert_eq!(table.named("default").unwrap().defaults, own);
        assert!(table.named("order").is_err() && table.is_of(&listed));
    }
}
