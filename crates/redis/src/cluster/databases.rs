//! Maps database numbers to keyspaces, by the node's configuration or else by the ring.

use rkv_resp::acl::{Rules, event_channel_suffix};
use rkv_ring::DatabaseMapping;
use rkv_ring::keyspace::DEFAULT_NAME;

use super::ClusterAccess;

impl ClusterAccess {
    /// Returns the keyspace of each database.
    pub(crate) fn databases(&self) -> &[String] {
        match &self.config.databases {
            Some(configured) => configured,
            None => self.node_core.view().ring().databases.keyspaces(),
        }
    }

    /// Returns the ring's mapping, unless the node configures its own databases. A join, a restore,
    /// a primary and an operator can each change it.
    pub(crate) fn database_mapping(&self) -> Option<DatabaseMapping> {
        let follows_ring = self.config.databases.is_none();
        follows_ring.then(|| self.node_core.view().ring().databases)
    }

    /// Returns the initial keyspace of a connection.
    pub(crate) fn first_database(&self) -> &str {
        let home = self.config.default_user_keyspace.as_ref();
        home.or_else(|| self.databases().first())
            .map_or(DEFAULT_NAME, String::as_str)
    }

    /// Returns whether `channel` carries the events of a keyspace that `rules` do not allow. The
    /// name of such a channel can contain a key.
    pub(crate) fn hides_channel(&self, rules: Option<&Rules>, channel: &[u8]) -> bool {
        let both = rules.zip(event_channel_suffix(channel));
        both.is_some_and(|(rules, suffix)| self.hides_database(rules, suffix))
    }

    /// Returns whether `text` starts with the number of a database that `rules` do not allow.
    pub(crate) fn hides_database(&self, rules: &Rules, text: &[u8]) -> bool {
        let digits = text.split(|byte| !byte.is_ascii_digit()).next();
        let index = digits.and_then(|digits| str::from_utf8(digits).ok()?.parse::<usize>().ok());
        let name = index.and_then(|index| self.databases().get(index));
        name.is_some_and(|name| rules.check_keyspace(name).is_err())
    }
}
