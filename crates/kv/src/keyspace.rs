//! Eventual keyspaces: the store keys of their entries, and their request defaults.
//!
//! The ring lists the keyspaces. Properties that it leaves unset come from the node's `default.*`
//! settings.

use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use bytes::Bytes;
use rkv_quorum::policy::{Defaults, PutOptions, PutPolicy, majority};
use rkv_ring::keyspace::{DEFAULT_NAME, DROPPED, Properties, Rule};
use rkv_ring::{DEFAULT_KEYSPACE, Keyspaces, Ring, Slot};
use rkv_storage::{Space, StoreKey};
use rkv_vnode::{Fault, View};

use crate::error::KvError;
use crate::replica::KV;

#[doc(hidden)]
pub use crate::compat::keyspace_names::*;

/// The ID of a keyspace that does not exist.
const MISSING_ID: u32 = u32::MAX;

/// How a keyspace stores strings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum StringMode {
    /// As a single value; the last write wins.
    #[default]
    Whole,
    /// Like `Whole`, but integers are counter CRDTs that several nodes can increment concurrently.
    Counted,
    /// As siblings: all concurrently written values are kept.
    Siblings,
}

/// An eventually consistent keyspace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Keyspace {
    /// The ID used in store keys. It is never reused.
    pub id: u32,
    /// The name.
    pub name: String,
    /// Defaults for the options that a request leaves unset.
    pub defaults: Defaults,
    /// The TTL of values that are written without an expiry time.
    pub ttl_ms: Option<u64>,
    /// How strings are stored.
    pub strings: StringMode,
}

impl Keyspace {
    /// Returns the keyspace `default` with the given request defaults.
    pub fn default_with(defaults: Defaults) -> Keyspace {
        Keyspace {
            id: DEFAULT_KEYSPACE,
            name: DEFAULT_NAME.to_owned(),
            defaults,
            ttl_ms: None,
            strings: StringMode::Whole,
        }
    }

    /// Returns a placeholder for a keyspace that does not exist. Every request to it fails.
    pub fn missing(name: &str) -> Keyspace {
        Keyspace {
            id: MISSING_ID,
            name: name.to_owned(),
            defaults: Defaults::default(),
            ttl_ms: None,
            strings: StringMode::Whole,
        }
    }

    /// Returns this keyspace with reads that fail unless r owners reply, for callers that must not
    /// mistake an unreachable key for a missing one. `ring_n` is the ring's number of replicas.
    pub fn with_owner_reads(&self, ring_n: u8) -> Keyspace {
        let mut keyspace = self.clone();
        let Defaults { n, r, pr, .. } = &mut keyspace.defaults;
        *pr = r.unwrap_or(majority(n.unwrap_or(ring_n))).max(*pr);
        keyspace
    }

    /// Fails if the keyspace is a placeholder or has been dropped. Succeeds if the view's ring is
    /// too old to know the keyspace.
    pub(crate) fn check_exists(&self, view: &View) -> Result<(), KvError> {
        match self.id == MISSING_ID || view.floors().is_dropped(self.id) {
            true if self.id != MISSING_ID && view.ring().keyspaces.named(&self.name).is_some() => {
                Err(KvError::Replaced)
            }
            true => Err(KvError::Keyspace(self.name.clone())),
            false => Ok(()),
        }
    }

    /// Returns the slot and store key of `key`.
    pub fn locate(&self, key: &[u8]) -> (Slot, Bytes) {
        let slot = Slot::of(key);
        (slot, self.entry(slot, key))
    }

    /// Returns the store key of `key`, which must map to `slot`.
    pub(crate) fn entry(&self, slot: Slot, key: &[u8]) -> Bytes {
        StoreKey::entry(Space::Data, KV.0, slot.0, self.id, key)
    }

    /// Returns the default expiry time of a value written at `wall_ms`.
    pub(crate) fn ends_ms(&self, wall_ms: u64) -> Option<u64> {
        self.ttl_ms.map(|ttl_ms| wall_ms.saturating_add(ttl_ms))
    }
}

/// Returns the flush watermark to apply to the result of a read.
///
/// **Invariant:** a read of a dropped keyspace fails. Its watermark hides every key, although the
/// keyspace that has replaced it may have them.
pub(crate) fn read_watermark(view: &View, keyspace: u32) -> Result<u64, KvError> {
    match view.floors().of(keyspace) {
        DROPPED => Err(KvError::Replaced),
        floor => Ok(floor),
    }
}

/// The eventual keyspaces of a ring, with this node's defaults applied.
#[derive(Debug)]
pub struct KeyspaceTable {
    definitions: Keyspaces,
    /// The node's `default.*` settings.
    defaults: Defaults,
    all: Vec<Arc<Keyspace>>,
}

impl KeyspaceTable {
    /// Builds the table from a ring's keyspaces and the node's `default.*` settings.
    fn new(definitions: &Keyspaces, defaults: &Defaults) -> KeyspaceTable {
        // Raft keyspaces are served by Raft groups.
        let eventual = definitions
            .visible()
            .filter(|(_, definition)| definition.rule.is_eventual());
        let served = eventual.map(|(id, definition)| {
            Arc::new(Keyspace {
                id,
                name: definition.name.clone(),
                defaults: with(&definition.active_properties(), defaults),
                ttl_ms: definition.properties.ttl_ms,
                strings: match (definition.rule, definition.properties.counters) {
                    (Rule::Siblings, _) => StringMode::Siblings,
                    (_, true) => StringMode::Counted,
                    (_, false) => StringMode::Whole,
                },
            })
        });
        let mut all = Vec::from_iter(served);
        all.sort_by_key(|keyspace| keyspace.name != DEFAULT_NAME);
        KeyspaceTable {
            all,
            definitions: definitions.clone(),
            defaults: *defaults,
        }
    }

    /// Returns the default write quorum of a keyspace and, while its n changes, the previous one.
    pub(crate) fn write_quorums(&self, id: u32, ring_n: u8) -> Vec<PutPolicy> {
        let definitions = self.definitions.0.get(&id).into_iter();
        let properties = definitions.flat_map(|it| [Some(it.properties), it.previous_properties()]);
        let policy = |properties: Properties| {
            let defaults = with(&properties, &self.defaults);
            PutPolicy::new(&PutOptions::default(), &defaults, ring_n).ok()
        };
        properties.flatten().filter_map(policy).collect()
    }

    /// Returns `default`, and then the other keyspaces in ID order. Staged ones are not listed.
    pub fn all(&self) -> &[Arc<Keyspace>] {
        &self.all
    }

    /// Returns the keyspace `name`. Fails if it is not in the table.
    pub fn named(&self, name: &str) -> Result<&Arc<Keyspace>, KvError> {
        let mut all = self.all.iter();
        let keyspace = all.find(|keyspace| keyspace.name == name);
        keyspace.ok_or_else(|| KvError::Keyspace(name.to_owned()))
    }
}

/// The keyspace `default` with each ID and n that it has had. Callers may still borrow the earlier
/// ones.
struct DefaultKeyspace {
    keyspace: Keyspace,
    successor: OnceLock<Box<DefaultKeyspace>>,
}

impl DefaultKeyspace {
    fn new(keyspace: Keyspace, id: u32, defaults: Defaults) -> DefaultKeyspace {
        DefaultKeyspace {
            keyspace: Keyspace {
                id,
                defaults,
                ..keyspace
            },
            successor: OnceLock::new(),
        }
    }

    fn current(&self) -> &DefaultKeyspace {
        self.successor.get().map_or(self, |next| next.current())
    }

    fn update(&self, id: u32, defaults: Defaults) {
        let current = self.current();
        if current.keyspace.id != id || current.keyspace.defaults != defaults {
            let next = || Box::new(DefaultKeyspace::new(current.keyspace.clone(), id, defaults));
            current.successor.get_or_init(next);
        }
    }
}

/// The current eventual keyspaces of this node.
pub struct KeyspaceCatalog {
    /// The keyspace `default` according to this node's `default.*` settings.
    default: DefaultKeyspace,
    /// Those settings, including a `default.n` that the ring ignores.
    configured: Defaults,
    table: ArcSwap<KeyspaceTable>,
}

impl KeyspaceCatalog {
    /// Creates a catalog with the keyspaces of the node's first ring.
    pub(crate) fn new(default: Keyspace, ring: &Ring, fault: Fault) -> Arc<KeyspaceCatalog> {
        let configured = default.defaults;
        let defaults = defaults_in(ring, configured);
        let table = ArcSwap::from_pointee(build_table(&ring.keyspaces, &defaults, fault));
        let default = DefaultKeyspace::new(default, ring.keyspaces.default_number(), defaults);
        Arc::new(KeyspaceCatalog {
            default,
            configured,
            table,
        })
    }

    /// Returns the keyspace `default` as configured on this node, ignoring its properties in the
    /// ring. Its ID changes when a restore or a standby replaces its contents.
    pub fn default_keyspace(&self) -> &Keyspace {
        &self.default.current().keyspace
    }

    /// Returns the named keyspace, or `default` for `None`. Fails if there is no such eventual
    /// keyspace.
    pub fn keyspace(&self, name: Option<&str>) -> Result<Arc<Keyspace>, KvError> {
        let name = name.unwrap_or(DEFAULT_NAME);
        self.table.load().named(name).cloned()
    }

    /// Returns the keyspace table. It is replaced whenever a keyspace changes.
    pub fn table(&self) -> Arc<KeyspaceTable> {
        self.table.load_full()
    }

    /// Returns whether `table` is still the result of [`KeyspaceCatalog::table`].
    pub fn is_current(&self, table: &Arc<KeyspaceTable>) -> bool {
        Arc::ptr_eq(&self.table.load(), table)
    }

    /// Replaces the table if `ring` defines another. Calls `prepare` with the old and the new
    /// table before requests can use the new one.
    pub(crate) fn update(
        &self,
        ring: &Ring,
        fault: Fault,
        prepare: impl FnOnce(&KeyspaceTable, &KeyspaceTable),
    ) {
        let current = self.table();
        let defaults = defaults_in(ring, self.configured);
        if current.definitions != ring.keyspaces || current.defaults != defaults {
            let table = build_table(&ring.keyspaces, &defaults, fault);
            prepare(&current, &table);
            self.default
                .update(ring.keyspaces.default_number(), defaults);
            self.table.store(Arc::new(table));
        }
    }
}

/// Returns the `configured` defaults that are in effect under `ring`.
fn defaults_in(ring: &Ring, configured: Defaults) -> Defaults {
    Defaults {
        n: ring.fallback_n(configured.n),
        ..configured
    }
}

fn build_table(keyspaces: &Keyspaces, defaults: &Defaults, fault: Fault) -> KeyspaceTable {
    let mut keyspaces = keyspaces.clone();
    if fault.active() == Fault::NewReplicasCountAtOnce {
        for keyspace in keyspaces.0.values_mut() {
            keyspace.replica_change = None;
        }
    }
    KeyspaceTable::new(&keyspaces, defaults)
}

/// Returns `defaults`, overridden by the properties that are set.
pub(crate) fn with(properties: &Properties, defaults: &Defaults) -> Defaults {
    Defaults {
        n: properties.n.or(defaults.n),
        r: properties.r.or(defaults.r),
        w: properties.w.or(defaults.w),
        pr: properties.pr.unwrap_or(defaults.pr),
        pw: properties.pw.unwrap_or(defaults.pw),
        quorum: properties.quorum,
        notfound_ok: properties.notfound_ok.unwrap_or(defaults.notfound_ok),
        timeout_ms: defaults.timeout_ms,
    }
}

#[cfg(test)]
mod tests {
    use rkv_ring::KeyspaceChange;
    use rkv_ring::keyspace::Settings;

    use super::*;
    use crate::test_node::{Foundation, ring, ring_with};

    #[test]
    fn keyspace_properties_override_node_defaults() {
        let change = KeyspaceChange::Create {
            name: "orders".to_owned(),
            settings: Settings::of(&[("w", "1"), ("ttl_ms", "500")]),
        };
        let definitions = Keyspaces::default().after(&change, 3).unwrap();
        let node_defaults = Defaults {
            r: Some(3),
            w: Some(3),
            ..Defaults::default()
        };
        let table = KeyspaceTable::new(&definitions, &node_defaults);
        let orders = table.named("orders").unwrap();
        assert_eq!((orders.defaults.r, orders.defaults.w), (Some(3), Some(1)));
        assert_eq!((orders.id, orders.ends_ms(1_000)), (1, Some(1_500)));
        assert_eq!(table.named("default").unwrap().defaults, node_defaults);
        assert!(table.named("order").is_err());
    }

    #[test]
    fn catalog_publishes_a_changed_table_after_preparing_for_it() {
        let catalog = Foundation::new(&ring()).catalog();
        let first = catalog.table();
        catalog.update(&ring(), Fault::default(), |_, _| panic!("unchanged"));
        let changed = ring_with("ttl_ms", "500");
        catalog.update(&changed, Fault::default(), |_, _| {
            assert!(catalog.is_current(&first))
        });
        assert!(!catalog.is_current(&first));
        assert_eq!(catalog.keyspace(None).unwrap().ttl_ms, Some(500));
        assert_eq!(catalog.default_keyspace().ttl_ms, None);
    }

    #[test]
    fn configured_n_applies_only_until_the_ring_ignores_it() {
        let default = Keyspace::default_with(Defaults {
            n: Some(1),
            ..Defaults::default()
        });
        let catalog = KeyspaceCatalog::new(default, &ring(), Fault::default());
        for (ring, n) in [(ring().with_current_features(), None), (ring(), Some(1))] {
            catalog.update(&ring, Fault::default(), |_, _| {});
            assert_eq!(catalog.keyspace(None).unwrap().defaults.n, n);
            assert_eq!(catalog.default_keyspace().defaults.n, n);
        }
    }

    #[test]
    fn staged_keyspace_is_hidden_until_it_replaces_default() {
        let (catalog, mut ring) = (Foundation::new(&ring()).catalog(), ring());
        let mut apply = |change| {
            ring.keyspaces = ring.keyspaces.after(&change, 3).unwrap();
            catalog.update(&ring, Fault::default(), |_, _| {});
            let ids = Vec::from_iter(catalog.table().all().iter().map(|it| it.id));
            assert_eq!(catalog.default_keyspace().id, ids[0]);
            ids
        };
        let (name, settings) = ("orders".to_owned(), Settings::default());
        apply(KeyspaceChange::Create { name, settings });
        for (old, new) in [(0, 2), (2, 3)] {
            let (name, settings) = (DEFAULT_NAME.to_owned(), Settings::default());
            assert_eq!(apply(KeyspaceChange::Stage { name, settings }), [old, 1]);
            let staged = format!("default:staged-{new}");
            assert_eq!(apply(KeyspaceChange::Swap { staged }), [new, 1]);
        }
    }
}
