//! The users of the configuration, which a reload replaces.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rkv_resp::acl::{Account, PasswordHash};

use super::credentials::hash;
use super::overrides::UserChanges;
use super::{Entry, Users};
use crate::clients::client::DEFAULT_USER;

/// The configured users.
pub(crate) struct Configured {
    pub(super) entries: BTreeMap<String, Entry>,
    /// Whether the configuration has a password or any user.
    pub(super) has_users: bool,
    /// The hashes of `redis.password` and `redis.secondary_password`, as far as they are set.
    default_hashes: Vec<PasswordHash>,
    /// The keyspace that is database 0, for the users that have their own.
    home_keyspaces: BTreeMap<String, String>,
}

impl Configured {
    /// `default` exists implicitly if there are no `accounts`, or if it has `default_passwords`.
    pub(crate) fn new(
        mut accounts: BTreeMap<String, Account>,
        default_passwords: Vec<String>,
    ) -> Configured {
        let has_users = !default_passwords.is_empty() || !accounts.is_empty();
        let default_hashes = default_passwords
            .iter()
            .map(|it| hash(it.as_bytes()))
            .collect();
        if !default_passwords.is_empty() || !has_users {
            let default = accounts.entry(DEFAULT_USER.to_owned()).or_default();
            // `redis.password` overrides `off` and `nopass`, which Redis writes for this user.
            if std::mem::take(&mut default.is_off) {
                (default.passwords, default.password_hashes) = Default::default();
            }
            default.needs_no_password = !has_users;
            default.passwords.extend(default_passwords);
        }
        let entry =
            |(name, account): (&String, &Account)| (name.clone(), Entry::configured(account));
        let home =
            |(name, account): (&String, &Account)| Some((name.clone(), account.keyspace.clone()?));
        Configured {
            entries: accounts.iter().map(entry).collect(),
            has_users,
            default_hashes,
            home_keyspaces: accounts.iter().filter_map(home).collect(),
        }
    }

    /// Returns the hashes of a user's configured passwords.
    pub(super) fn hashes(&self, name: &str) -> &[PasswordHash] {
        let entry = self.entries.get(name);
        entry.map_or(&[], |it| &it.user.password_hashes)
    }

    /// Returns the configuration key that sets this password for the user `default`, if one does.
    pub(super) fn key_of(&self, password: &PasswordHash) -> Option<&'static str> {
        let keys = ["redis.password", "redis.secondary_password"];
        let mut keys = keys.into_iter().zip(&self.default_hashes);
        keys.find_map(|(key, hash)| (hash == password).then_some(key))
    }

    /// Returns the keyspace that database `index` of `databases` maps to for `user`.
    pub(crate) fn database<'a>(
        &'a self,
        databases: &'a [String],
        index: usize,
        user: &str,
    ) -> Option<&'a str> {
        let home = self.home_keyspaces.get(user).filter(|_| index == 0);
        home.or_else(|| databases.get(index)).map(String::as_str)
    }

    /// Returns the keyspaces that users have as their own database 0.
    pub(crate) fn home_keyspaces(&self) -> impl Iterator<Item = &str> {
        self.home_keyspaces.values().map(String::as_str)
    }

    /// Returns the users that were added, removed or changed in `new`.
    fn differences(&self, new: &Configured) -> BTreeSet<String> {
        let names = self.entries.keys().chain(new.entries.keys());
        let is_changed = |name: &&String| {
            let [before, after] = [self, new].map(|it| it.entries.get(*name).map(|it| &it.user));
            before != after
        };
        names.filter(is_changed).cloned().collect()
    }
}

impl Users {
    /// Returns the configured users.
    pub(crate) fn configured(&self) -> Arc<Configured> {
        self.configured.load_full()
    }

    /// Replaces the configured users. Connections follow as after ACL SETUSER and ACL DELUSER, and
    /// stored users keep their precedence.
    pub(crate) fn reconfigure(&self, new: Configured) -> UserChanges {
        let layers = &mut *self.layers.lock();
        let (old, new) = (self.configured(), Arc::new(new));
        let changed = old.differences(&new);
        for name in &changed {
            let before = layers.local.remove(name);
            let Some(entry) = new.entries.get(name) else {
                if let Some(peers) = &self.peers {
                    peers.set_account(name, None);
                }
                continue;
            };
            layers.last_id += 1;
            let id = before.map_or(layers.last_id, |it| it.id);
            layers.local.insert(
                name.clone(),
                Entry {
                    id,
                    ..entry.clone()
                },
            );
        }
        // Readers compare the two, so they must change together.
        let mut entries = self.entries.write();
        self.configured.store(new.clone());
        let resolve = |name: &String| self.resolve(layers, name);
        let resolved = Vec::from_iter(changed.iter().map(|name| (name, resolve(name))));
        let mut changes = UserChanges {
            has_effect: old.home_keyspaces != new.home_keyspaces,
            warnings: Vec::new(),
        };
        // While the stored users are unknown, no user is in force to compare with.
        for (name, entry) in resolved.iter().filter(|_| layers.stored.is_some()) {
            let configured = [old.entries.get(*name), new.entries.get(*name)];
            changes.record(name, configured, [entries.get(*name), entry.as_ref()]);
        }
        self.publish(&mut entries, resolved);
        changes
    }
}
