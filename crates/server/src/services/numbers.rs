//! Decides which service number each user-defined state machine gets.
//!
//! A merging machine's entries are stored and replicated under a one-byte service number, so two
//! names must never share a number, and all members must use the same number for a name.
//!
//! A name gets its *home*, a hash of the name, unless another name has or had that number; then
//! it gets the next free one. Members with the same history of programs thus agree. A new member
//! lacks that history, but also has no data, so it can [`adopt`](Numbers::adopt) other numbers.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The lowest number that is assigned automatically.
const FIRST: u8 = 128;

/// Returns whether this node stores any entry under a number.
pub(crate) type HasData<'a> = &'a dyn Fn(u8) -> bool;

/// Returns all numbers in the order in which `name` tries them, starting with its home.
pub(crate) fn candidates(name: &str) -> impl Iterator<Item = u8> + use<> {
    let home = home(name);
    (home..=u8::MAX).chain(FIRST..home)
}

/// Released versions store a machine's data under this number.
fn home(name: &str) -> u8 {
    let hash = xxhash_rust::xxh3::xxh3_64(name.as_bytes());
    FIRST + (hash % u64::from(u8::MAX - FIRST + 1)) as u8
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Owner {
    name: String,
    /// Whether the program chose the number, with `Service::id`.
    is_fixed: bool,
}

/// The owner of each number. A name keeps its number after it is removed from the program,
/// because its data may remain on this node or on others.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Numbers {
    owners: BTreeMap<u8, Owner>,
    /// Numbers whose owner has changed by adoption since the node started. Their replicas are
    /// recorded as complete, which does not hold for the next owner.
    pub(crate) reassigned: BTreeSet<u8>,
}

impl Numbers {
    /// Returns the number that was assigned to `name`.
    pub(crate) fn number_of(&self, name: &str) -> Option<u8> {
        let mut owners = self.owners.iter();
        let assigned = owners.find(|(_, owner)| !owner.is_fixed && owner.name == name);
        assigned.map(|(number, _)| *number)
    }

    /// Returns the owner of each number.
    pub(crate) fn names(self) -> BTreeMap<u8, String> {
        let owners = self.owners.into_iter();
        owners.map(|(number, owner)| (number, owner.name)).collect()
    }

    /// Returns whether `number` has no owner and no data.
    pub(crate) fn is_free(&self, number: u8, has_data: HasData<'_>) -> bool {
        !self.owners.contains_key(&number) && !has_data(number)
    }

    fn set(&mut self, number: u8, name: &str, is_fixed: bool) {
        let name = name.to_owned();
        self.owners.insert(number, Owner { name, is_fixed });
    }

    /// Records a service that chooses its own number. Fails if that holds a machine's data.
    pub(crate) fn reserve(
        &mut self,
        number: u8,
        name: &str,
        has_data: HasData<'_>,
    ) -> anyhow::Result<()> {
        let machine = self.owners.get(&number);
        if let Some(machine) = machine.filter(|owner| !owner.is_fixed && owner.name != name) {
            anyhow::ensure!(
                !has_data(number),
                "service '{name}' has the number {number}, which holds the data of machine '{}'; \
                 give the service a number below {FIRST}",
                machine.name
            );
        }
        if number >= FIRST {
            self.set(number, name, true);
        }
        Ok(())
    }

    /// Assigns a number to each of `names` that has none. Their order does not matter.
    ///
    /// Data without a recorded owner was written by a released version, and belongs to the name
    /// whose home it is in. Fails if several names could own it, or if no number is left.
    pub(crate) fn assign(&mut self, names: &[&str], has_data: HasData<'_>) -> anyhow::Result<()> {
        let mut new = names.to_vec();
        new.retain(|name| self.number_of(name).is_none());
        new.sort_unstable();
        let mut displaced = Vec::new();
        for name in &new {
            let number = home(name);
            if self.owners.get(&number).is_some_and(|it| it.name != *name) {
                displaced.push(name);
                continue;
            }
            if let Some(other) = new.iter().find(|it| *it != name && home(it) == number) {
                anyhow::ensure!(
                    !has_data(number),
                    "the data of service number {number} may belong to machine '{name}' or \
                     '{other}'; start this node once with only the machine that wrote it"
                );
            }
            self.set(number, name, false);
        }
        for name in displaced {
            let number = candidates(name).find(|number| self.is_free(*number, has_data));
            self.set(number.ok_or_else(|| exhausted(name))?, name, false);
        }
        Ok(())
    }

    /// Moves `name` to `number`, unless that would abandon or inherit data. Returns whether it
    /// has moved. The previous owner of `number` is left without one.
    pub(crate) fn adopt(&mut self, name: &str, number: u8, has_data: HasData<'_>) -> bool {
        let current = self.number_of(name);
        let is_fixed = self.owners.get(&number).is_some_and(|owner| owner.is_fixed);
        let is_available = number >= FIRST && !is_fixed && current != Some(number);
        if !is_available || current.is_some_and(has_data) || has_data(number) {
            return false;
        }
        self.owners.retain(|owned, _| Some(*owned) != current);
        self.set(number, name, false);
        self.reassigned.extend(current.into_iter().chain([number]));
        true
    }
}

/// Returns the error for a machine for which no number is left.
pub(crate) fn exhausted(name: &str) -> anyhow::Error {
    anyhow::anyhow!("no service number is left for '{name}': a node has at most 128 machines")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The home of both `tasks` and `tokens`.
    const HOME: u8 = 130;
    const EMPTY: HasData<'static> = &|_| false;
    const DATA_AT_HOME: HasData<'static> = &|number| number == HOME;

    fn assigned(names: &[&str], has_data: HasData<'_>) -> Numbers {
        let mut numbers = Numbers::default();
        numbers.assign(names, has_data).unwrap();
        numbers
    }

    #[test]
    fn data_of_a_released_version_keeps_its_number() {
        for name in ["tasks", "tokens"] {
            assert_eq!(assigned(&[name], DATA_AT_HOME).number_of(name), Some(HOME));
        }
        let ambiguous = Numbers::default().assign(&["tasks", "tokens"], DATA_AT_HOME);
        let text = ambiguous.unwrap_err().to_string();
        assert!(text.contains("'tasks' or 'tokens'"), "{text}");
    }

    #[test]
    fn every_number_can_be_assigned_in_any_order() {
        let names: Vec<String> = (0..128).map(|number| format!("m{number}")).collect();
        let mut names: Vec<&str> = names.iter().map(String::as_str).collect();
        let mut numbers = assigned(&names, EMPTY);
        assert!(names.iter().all(|name| numbers.number_of(name).is_some()));
        names.reverse();
        assert_eq!(assigned(&names, EMPTY), numbers);
        assert!(numbers.assign(&["one-more"], EMPTY).is_err());
    }

    #[test]
    fn machines_and_fixed_services_do_not_share_data() {
        let mut numbers = assigned(&["tasks"], EMPTY);
        assert!(numbers.reserve(HOME, "raw", DATA_AT_HOME).is_err());
        numbers.reserve(HOME, "raw", EMPTY).unwrap();
        numbers.assign(&["tasks"], EMPTY).unwrap();
        assert_eq!(numbers.number_of("tasks"), Some(HOME + 1));
        assert!(!numbers.adopt("tasks", HOME, EMPTY));
    }

    #[test]
    fn number_is_adopted_only_without_data() {
        let mut numbers = assigned(&["tasks", "tokens"], EMPTY);
        assert!(!numbers.adopt("tokens", HOME, DATA_AT_HOME));
        assert!(!numbers.adopt("tasks", HOME + 1, DATA_AT_HOME));
        assert!(numbers.adopt("tokens", HOME, EMPTY));
        assert!(!numbers.adopt("tokens", HOME, EMPTY));
        assert_eq!(
            (numbers.number_of("tokens"), numbers.number_of("tasks")),
            (Some(HOME), None)
        );
    }
}
