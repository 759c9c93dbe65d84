//! Computes the changes that give a standby the keyspaces of its primary.

use std::collections::{BTreeMap, BTreeSet};

use rkv_ring::keyspace::staging::staged_name;
use rkv_ring::keyspace::{Keyspace, Rule, STRONG_NAME, Settings};
use rkv_ring::{KeyspaceChange, Keyspaces};

use super::phase::ByKeyspace;

/// Returns the keyspaces that have a change log.
pub(super) fn covered(table: &Keyspaces) -> impl Iterator<Item = (u32, &Keyspace)> {
    table.visible().filter(|(_, it)| it.rule == Rule::Strong)
}

/// Returns the names of all other keyspaces.
pub(super) fn omitted(table: &Keyspaces) -> Vec<String> {
    let others = table.all().filter(|(_, it)| it.rule != Rule::Strong);
    others.map(|(_, it)| it.name.clone()).collect()
}

/// Returns the properties of the covered keyspaces.
pub(super) fn describe(table: &Keyspaces) -> ByKeyspace<Settings> {
    covered(table)
        .map(|(number, it)| (it.name.clone(), (number, it.policy.set())))
        .collect()
}

/// Returns the change that creates a Raft keyspace.
pub(super) fn creation(name: &str, mut settings: Settings) -> KeyspaceChange {
    settings.0.insert("rule".to_owned(), "strong".to_owned());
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

/// Compares the standby's `table`, which mirrors `sources`, with the primary's definitions.
pub(super) fn plan(
    table: &Keyspaces,
    replicas: u8,
    sources: &BTreeMap<String, u32>,
    primary: &ByKeyspace<Settings>,
) -> Plan {
    let (mut plan, mut table) = (Plan::default(), table.clone());
    for (name, number) in sources {
        match primary.get(name) {
            None => plan.apply(&mut table, replicas, name, removal(name)),
            Some(source) if source.0 == *number => {}
            Some(_) => {
                plan.outdated.extend(table.named(name).map(|it| it.0));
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
            Some((_, local)) if local.rule == Rule::Strong => update(local, settings),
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
