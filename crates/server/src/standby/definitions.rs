//! Computes the changes that give a standby the keyspaces of its primary.

use std::collections::{BTreeMap, BTreeSet};

use rkv_feed::sites::adopted_settings;
use rkv_ring::keyspace::service::PARTITIONS;
use rkv_ring::keyspace::staging::staged_name;
use rkv_ring::keyspace::{DEFAULT_NAME, Keyspace, Rule, STRONG_NAME, Settings};
use rkv_ring::{KeyspaceChange, Keyspaces, Ring};

use super::phase::ByKeyspace;

/// Returns the Redis-type Raft keyspaces.
pub(super) fn covered(table: &Keyspaces) -> impl Iterator<Item = (u32, &Keyspace)> {
    table.visible().filter(|(_, it)| it.rule == Rule::Strong)
}

/// Returns whether a standby receives the keyspaces with this rule.
pub(super) fn is_mirrored(ring: &Ring, rule: Rule) -> bool {
    rule == Rule::Strong || rule.is_eventual() && ring.change_log.quorum.pairing.is_some()
}

/// Returns the numbers and names of the quorum keyspaces, if they are mirrored.
pub(super) fn paired(ring: &Ring) -> Vec<(u32, String)> {
    let mirrored = ring
        .keyspaces
        .visible()
        .filter(|it| is_mirrored(ring, it.1.rule));
    mirrored
        .filter(|it| it.1.rule.is_eventual())
        .map(|it| (it.0, it.1.name.clone()))
        .collect()
}

/// Returns the names of the keyspaces that are not mirrored.
pub(super) fn omitted(ring: &Ring) -> Vec<String> {
    let others = ring
        .keyspaces
        .visible()
        .filter(|it| !is_mirrored(ring, it.1.rule));
    others.map(|(_, it)| it.name.clone()).collect()
}

/// Returns the properties of the covered keyspaces.
pub(super) fn describe(table: &Keyspaces) -> ByKeyspace<Settings> {
    covered(table)
        .map(|(number, it)| (it.name.clone(), (number, it.policy.set())))
        .collect()
}

/// Returns the rule of a definition. Only those of quorum keyspaces state it.
fn rule_of(settings: &Settings) -> &str {
    settings.0.get("rule").map_or("strong", String::as_str)
}

/// Returns the change that creates a keyspace.
pub(super) fn creation(name: &str, mut settings: Settings) -> KeyspaceChange {
    settings
        .0
        .insert("rule".to_owned(), rule_of(&settings).to_owned());
    KeyspaceChange::Create {
        name: name.to_owned(),
        settings,
    }
}

/// Returns the change that drops a keyspace. `None` for the built-in one, which a copy overwrites.
fn removal(name: &str) -> Option<KeyspaceChange> {
    (name != STRONG_NAME).then(|| KeyspaceChange::Drop {
        name: name.to_owned(),
    })
}

/// Returns the changes that drop the covered keyspaces, except those with the numbers in `kept`.
pub(super) fn removals(table: &Keyspaces, kept: &BTreeSet<u32>) -> Vec<KeyspaceChange> {
    covered(table)
        .filter(|(number, _)| !kept.contains(number))
        .filter_map(|(_, it)| removal(&it.name))
        .collect()
}

/// Returns the changes that drop the staged keyspaces.
pub(super) fn staged_removals(table: &Keyspaces) -> impl Iterator<Item = KeyspaceChange> {
    table.staged().filter_map(|(_, it)| removal(&it.name))
}

/// Returns the change that creates the staged keyspace for a mirror's next copy.
pub(super) fn staging(name: &str) -> KeyspaceChange {
    KeyspaceChange::Stage {
        name: name.to_owned(),
        settings: Settings::default(),
    }
}

/// Returns the changes that replace the mirrors with these numbers by empty keyspaces.
pub(super) fn discards(table: &Keyspaces, mirrors: &BTreeSet<u32>) -> Vec<KeyspaceChange> {
    let discarded = covered(table).filter(|(number, _)| mirrors.contains(number));
    let changes = discarded
        .zip(table.highest() + 1..)
        .flat_map(|((_, it), number)| {
            [
                staging(&it.name),
                KeyspaceChange::Swap {
                    staged: staged_name(&it.name, number),
                },
            ]
        });
    changes.collect()
}

/// Returns the numbers of the mirrors that must have one shard but have several.
pub(super) fn oversplit(table: &Keyspaces) -> impl Iterator<Item = u32> {
    let oversplit =
        covered(table).filter(|(_, it)| it.policy.most() == 1 && !it.shards.beside.is_empty());
    oversplit.map(|(number, _)| number)
}

/// The difference between the keyspaces of two sites.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) changes: Vec<KeyspaceChange>,
    /// The primary's number of each keyspace that is mirrored after the changes.
    pub(super) sources: BTreeMap<String, u32>,
    /// The local numbers of the mirrors whose source has been replaced.
    pub(super) outdated: BTreeSet<u32>,
    /// Why the standby cannot adopt a definition, by keyspace.
    pub(super) errors: BTreeMap<String, String>,
}

/// Compares the standby's `table`, which mirrors `sources`, with the primary's definitions. If these
/// include quorum keyspaces, the standby's own are empty or an operator has given them up.
pub(super) fn plan(
    table: &Keyspaces,
    replicas: u8,
    sources: &BTreeMap<String, u32>,
    primary: &ByKeyspace<Settings>,
) -> Plan {
    let (mut plan, mut table) = (Plan::default(), table.clone());
    let is_paired = primary
        .get(DEFAULT_NAME)
        .is_some_and(|it| rule_of(&it.1) != "strong");
    for (
        number,
        Keyspace {
            name, rule, policy, ..
        },
    ) in table.clone().visible()
    {
        let is_mirror = match rule.is_eventual() {
            true => is_paired,
            false => sources.contains_key(name),
        };
        match primary
            .get(name)
            .filter(|it| rule_of(&it.1) == rule.as_str())
        {
            _ if !is_mirror => {}
            None => plan.apply(&mut table, replicas, name, removal(name)),
            Some(source) if sources.get(name).is_none_or(|it| *it == source.0) => {}
            // The partitions of a service are fixed, so its replacement needs a new keyspace.
            Some((_, settings)) if settings.0.get(PARTITIONS) != policy.set().0.get(PARTITIONS) => {
                plan.apply(&mut table, replicas, name, removal(name))
            }
            Some(_) => {
                plan.outdated
                    .extend((*rule == Rule::Strong).then_some(number));
                let unstage = table.staged_for(name).and_then(|(_, it)| removal(&it.name));
                plan.apply(&mut table, replicas, name, unstage);
            }
        }
    }
    for (name, (number, settings)) in primary {
        let staged = table
            .staged_for(name)
            .and_then(|(_, it)| update(it, settings));
        plan.apply(&mut table, replicas, name, staged);
        let change = match table.named(name) {
            None => Some(creation(name, settings.clone())),
            Some((_, local)) if local.rule.as_str() == rule_of(settings) => update(local, settings),
            Some(_) => {
                let error = "the standby has another kind of keyspace with this name: drop it";
                plan.errors.insert(name.clone(), error.to_owned());
                continue;
            }
        };
        plan.apply(&mut table, replicas, name, change);
        if table.named(name).is_some() {
            plan.sources.insert(name.clone(), *number);
        }
    }
    plan
}

impl Plan {
    /// Adds a change if it is valid, so that one keyspace cannot block the others.
    fn apply(
        &mut self,
        table: &mut Keyspaces,
        replicas: u8,
        name: &str,
        change: Option<KeyspaceChange>,
    ) {
        let Some(change) = change else { return };
        match table.after(&change, replicas) {
            Ok(next) if next == *table => {}
            Ok(next) => {
                *table = next;
                self.changes.push(change);
            }
            Err(error) => {
                self.errors.insert(name.to_owned(), error.message());
            }
        }
    }
}

fn update(local: &Keyspace, settings: &Settings) -> Option<KeyspaceChange> {
    if local.rule.is_eventual() {
        let (name, mut settings) = (local.name.clone(), adopted_settings(local, settings));
        // The ring rejects another n at this stage, together with the rest of the request.
        if local.replica_change.is_some() && !local.is_copying() {
            settings.0.remove("n");
        }
        return Some(KeyspaceChange::Set { name, settings });
    }
    let current = local.policy.set();
    (current != *settings).then(|| {
        let resets = current
            .0
            .into_keys()
            .map(|name| (name, "default".to_owned()));
        KeyspaceChange::Set {
            name: local.name.clone(),
            settings: Settings(resets.chain(settings.0.clone()).collect()),
        }
    })
}

#[cfg(test)]
mod tests {
    use rkv_testkit::Rng;

    use super::*;

    #[test]
    fn one_plan_adopts_any_sequence_of_changes() {
        let properties = [
            ("shards", "1..4"),
            ("maxmemory", "9000000"),
            ("maxmemory_policy", "allkeys-lru"),
            ("merge_ratio", "0.3"),
            ("change_retention_s", "60"),
            ("min_election_timeout_ms", "900"),
        ];
        let (mut primary, mut standby) = (Keyspaces::default(), Keyspaces::default());
        let (mut rng, mut sources) = (Rng(1), BTreeMap::new());
        for _ in 0..300 {
            for _ in 0..4 {
                let name = ["a", "b", STRONG_NAME][rng.below(3) as usize].to_owned();
                let (property, value) = properties[rng.below(6) as usize];
                let settings =
                    Settings::of(&[(property, [value, "default"][rng.below(2) as usize])]);
                let change = match primary.named(&name) {
                    None => creation(&name, settings),
                    Some(_) if name != STRONG_NAME && rng.below(4) == 0 => {
                        KeyspaceChange::Drop { name }
                    }
                    Some(_) => KeyspaceChange::Set { name, settings },
                };
                primary = primary.after(&change, 3).unwrap();
            }
            let plan = plan(&standby, 3, &sources, &describe(&primary));
            assert_eq!(plan.errors, BTreeMap::new());
            for change in &plan.changes {
                standby = standby.after(change, 3).unwrap();
            }
            sources = plan.sources;
            let mut mirrored = describe(&standby);
            mirrored
                .iter_mut()
                .for_each(|(name, it)| it.0 = sources[name]);
            assert_eq!(mirrored, describe(&primary));
        }
    }

    #[test]
    fn paired_standby_adopts_the_quorum_keyspaces_and_drops_its_own() {
        let lww = |name, value| Settings::of(&[("rule", "lww"), (name, value)]);
        let apply = |table: Keyspaces, change: &KeyspaceChange| table.after(change, 3).unwrap();
        let own = ["kept", "retyped", "extra"].map(|it| creation(it, lww("w", "1")));
        let standby = own.iter().fold(Keyspaces::default(), apply);
        let definitions = [
            ("default", lww("r", "1")),
            ("kept", lww("sites", "both")),
            ("retyped", Settings::default()),
        ];
        let primary = definitions
            .map(|(name, it)| (name.to_owned(), (7, it)))
            .into();
        let first = plan(&standby, 3, &BTreeMap::new(), &primary);
        let standby = first.changes.iter().fold(standby, apply);
        assert_eq!(
            standby.0[&1].properties.set(),
            Settings::of(&[("sites", "both")])
        );
        assert_eq!(
            (standby.visible().count(), covered(&standby).count()),
            (3, 1)
        );
        assert_eq!(plan(&standby, 3, &first.sources, &primary).changes, []);
    }

    #[test]
    fn mirror_of_a_replaced_keyspace_is_kept() {
        let standby = Keyspaces::default()
            .after(&creation("a", Settings::default()), 3)
            .unwrap();
        let primary = [("a".to_owned(), (8, Settings::default()))].into();
        let plan = plan(&standby, 3, &[("a".to_owned(), 7)].into(), &primary);
        assert_eq!(
            (plan.changes, plan.outdated, plan.sources["a"]),
            (vec![], [1].into(), 8)
        );
    }

    #[test]
    fn quorum_keyspace_with_the_same_name_is_kept_and_reported() {
        let primary = ["default", "orders"].map(|name| (name.to_owned(), (1, Settings::default())));
        let plan = plan(&Keyspaces::default(), 3, &BTreeMap::new(), &primary.into());
        assert_eq!(plan.changes, [creation("orders", Settings::default())]);
        assert!(plan.errors.contains_key("default") && !plan.sources.contains_key("default"));
    }
}
