//! The limit on the number of keyspaces.
//!
//! Every ring lists all keyspaces, and every Raft keyspace has a group of its own, so each keyspace
//! costs all nodes memory and traffic even while it is idle.

use super::{Keyspaces, USERS_NAME, is_created_on_first_use};
use crate::error::{AdminError, bad_property};

/// Maximum number of keyspaces, without those that Redis clients create on first use.
pub(crate) const MAX_KEYSPACES: usize = 1_024;

impl Keyspaces {
    /// Fails if this table has more keyspaces than both the limit and `before`. A cluster that is
    /// above the limit can therefore still change, replace and drop its keyspaces.
    pub(crate) fn check_limit(&self, before: &Keyspaces) -> Result<(), AdminError> {
        if self.counted() <= MAX_KEYSPACES.max(before.counted()) {
            return Ok(());
        }
        Err(bad_property(format!(
            "a cluster can have at most {MAX_KEYSPACES} keyspaces: drop one with `rkv keyspace \
             drop`, or let applications share one by key prefixes"
        )))
    }

    fn counted(&self) -> usize {
        let names = self.visible().map(|(_, keyspace)| keyspace.name.as_str());
        names.filter(|name| !is_implicit(name)).count()
    }
}

/// Returns whether a Redis command creates the keyspace, which the limit must not prevent.
fn is_implicit(name: &str) -> bool {
    is_created_on_first_use(name) || name == USERS_NAME || name == "redis-functions"
}

#[cfg(test)]
mod tests {
    use super::super::Keyspace;
    use super::*;

    fn with(mut table: Keyspaces, name: &str) -> Keyspaces {
        table.add(Keyspace {
            name: name.to_owned(),
            ..Keyspace::default()
        });
        table
    }

    #[test]
    fn only_growth_beyond_the_limit_is_rejected() {
        let mut table = Keyspaces::default();
        for number in table.counted()..MAX_KEYSPACES - 1 {
            table = with(table, &format!("tenant-{number}"));
        }
        let full = with(table.clone(), "last");
        assert_eq!(full.check_limit(&table), Ok(()));
        assert_eq!(with(full.clone(), USERS_NAME).check_limit(&full), Ok(()));
        assert_eq!(with(full.clone(), "strong").check_limit(&full), Ok(()));

        let above = with(full.clone(), "one-more");
        let message = above.check_limit(&full).unwrap_err().message();
        assert!(message.contains("at most 1024 keyspaces"), "{message}");
        assert_eq!(above.check_limit(&above), Ok(()));
    }
}
