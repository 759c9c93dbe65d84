//! The users of this node: those of the configuration, as ACL SETUSER, ACL DELUSER and CONFIG SET
//! `requirepass` have changed them since the node started.
//!
//! A connection keeps a copy of its user's rules in an [`Identity`]. Each change increments the
//! table's version and wakes all connections, which compare the version once per turn.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::RwLock;
use rkv_resp::acl::{Account, PasswordHash, Rules, User};
use rkv_server::RedisPeers;
use tokio::sync::watch;

use super::credentials::{DEFAULT_USER, RUST_CLIENT_USER, hash};
use super::server::{RedisConfig, Server};

/// ACL SETUSER creates no user beyond this number.
const MAX_USERS: usize = 4096;
const MAX_NAME_BYTES: usize = 256;

const NEEDS_PASSWORD: &str =
    "every user needs a password, because other hosts can reach this node's listeners";

/// The users of a node.
pub(crate) struct Users {
    pub(super) entries: RwLock<BTreeMap<String, Entry>>,
    /// The number of changes.
    version: AtomicU64,
    changes: watch::Sender<()>,
    /// The hashes of the configured passwords, by user name.
    configured: BTreeMap<String, Vec<PasswordHash>>,
    /// Whether the configuration has a password or any user.
    pub(super) is_configured: bool,
    /// Whether only this host can reach the listeners that accept these users.
    allows_nopass: bool,
    /// The link to the peer listener, which checks the requests of Rust clients.
    peers: Option<Arc<RedisPeers>>,
}

/// One user.
pub(super) struct Entry {
    /// Distinguishes the user from a deleted one with the same name.
    id: u64,
    /// Has hashes instead of passwords.
    pub(super) user: User,
    /// What connections enforce. `None` allows everything, and lets them take the fast paths.
    rules: Option<Arc<Rules>>,
}

/// The user of a connection.
#[derive(Debug, Clone)]
pub(crate) struct Identity {
    pub(crate) name: String,
    /// `None` if no user had this name, in which case no change concerns the connection.
    id: Option<u64>,
    /// `None` allows everything.
    pub(crate) rules: Option<Arc<Rules>>,
}

impl Identity {
    /// Returns the identity of a Rust client that has not logged in as a user.
    pub(crate) fn of_rust_client() -> Identity {
        Identity {
            name: RUST_CLIENT_USER.to_owned(),
            id: None,
            rules: None,
        }
    }

    /// Returns the identity of a user that may not exist. Such a user has no permissions.
    pub(super) fn of(name: &str, entry: Option<&Entry>) -> Identity {
        Identity {
            name: name.to_owned(),
            id: entry.map(|it| it.id),
            rules: entry.map_or_else(|| Some(Arc::default()), |it| it.rules.clone()),
        }
    }
}

impl Entry {
    fn configured(account: &Account) -> Entry {
        let hashes = account.passwords.iter().map(|it| hash(it.as_bytes()));
        let rules = account.rules.as_deref();
        Entry {
            id: 0,
            user: User {
                rules: rules.map_or_else(Rules::everything, Rules::clone),
                passwords: Vec::new(),
                password_hashes: hashes.chain(account.password_hashes.clone()).collect(),
                needs_no_password: account.needs_no_password,
                is_off: account.is_off,
            },
            rules: account.rules.clone(),
        }
    }

    /// Returns whether the user is enabled and needs no password.
    pub(super) fn is_open(&self) -> bool {
        self.user.needs_no_password && !self.user.is_off
    }
}

impl Users {
    /// Creates the configured users. `default` exists implicitly if no user is configured or
    /// `redis.password` is set.
    pub(crate) fn new(config: &RedisConfig, allows_nopass: bool) -> Users {
        let is_configured = config.password.is_some() || !config.users.is_empty();
        let mut accounts = config.users.clone();
        if config.password.is_some() || !is_configured {
            let default = accounts.entry(DEFAULT_USER.to_owned()).or_default();
            // `redis.password` overrides `off` and `nopass`, which Redis writes for this user.
            if std::mem::take(&mut default.is_off) {
                (default.passwords, default.password_hashes) = Default::default();
            }
            default.needs_no_password = !is_configured;
            default.passwords.extend(config.password.clone());
        }
        let entry = |(name, account)| (name, Entry::configured(&account));
        let entries = BTreeMap::from_iter(accounts.into_iter().map(entry));
        let hashes =
            |(name, it): (&String, &Entry)| (name.clone(), it.user.password_hashes.clone());
        Users {
            configured: entries.iter().map(hashes).collect(),
            entries: RwLock::new(entries),
            version: AtomicU64::new(0),
            changes: watch::Sender::default(),
            is_configured,
            allows_nopass,
            peers: config.peers.clone(),
        }
    }

    /// Returns the number of changes so far. Read it before an [`Identity`] that it is to date.
    #[inline]
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Returns a receiver that is notified of each later change.
    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Returns all user names, in order.
    pub(crate) fn names(&self) -> Vec<String> {
        self.entries.read().keys().cloned().collect()
    }

    /// Returns a user as ACL GETUSER shows it. The hashes of configured passwords are omitted,
    /// because such a password may also be valid on other nodes and listeners.
    pub(crate) fn describe(&self, name: &str) -> Option<User> {
        let mut user = self.entries.read().get(name)?.user.clone();
        let configured = self.configured_hashes(name);
        user.password_hashes.retain(|it| !configured.contains(it));
        Some(user)
    }

    /// Returns the identity of the named user, without checking any credentials.
    pub(crate) fn identity(&self, name: &str) -> Identity {
        Identity::of(name, self.entries.read().get(name))
    }

    /// Returns the identity with its user's current rules, or `None` if the user has been deleted.
    pub(crate) fn refresh(&self, identity: &Identity) -> Option<Identity> {
        if identity.id.is_none() {
            return Some(identity.clone());
        }
        Some(self.identity(&identity.name)).filter(|now| now.id == identity.id)
    }

    /// Returns whether the user exists and may access the keyspace.
    pub(crate) fn may_access(&self, name: &str, keyspace: &str) -> bool {
        let allows = |rules: &Arc<Rules>| rules.check_keyspace(keyspace).is_ok();
        let entries = self.entries.read();
        (entries.get(name)).is_some_and(|it| it.rules.as_ref().is_none_or(allows))
    }

    /// Returns whether Rust clients that have logged in as this user are still served.
    pub(crate) fn serves_rust_clients(&self, name: &str) -> bool {
        let entries = self.entries.read();
        entries
            .get(name)
            .is_some_and(|it| self.keeps_login(name, it))
    }

    /// The peer listener knows only the configured passwords, and not which one a client has used.
    /// Removing any of them must therefore lock out all Rust clients of the user.
    fn keeps_login(&self, name: &str, entry: &Entry) -> bool {
        let (configured, user) = (self.configured_hashes(name), &entry.user);
        let has_all = configured
            .iter()
            .all(|it| user.password_hashes.contains(it));
        !user.is_off && !configured.is_empty() && has_all
    }

    fn configured_hashes(&self, name: &str) -> &[PasswordHash] {
        self.configured.get(name).map_or(&[], |it| it)
    }

    /// Applies all modifiers or none, and creates the user if necessary.
    fn set(&self, name: &[u8], modifiers: &[Bytes]) -> Result<(), String> {
        let name = check_name(name)?;
        let mut entries = self.entries.write();
        let before = entries.get(name);
        if before.is_none() && entries.len() >= MAX_USERS {
            return Err(format!("A node can have at most {MAX_USERS} users"));
        }
        let user = before.map_or_else(User::disabled, |it| it.user.clone());
        let user = user.modified(modifiers, hash)?;
        let entry = Entry {
            id: before.map_or(self.version() + 1, |it| it.id),
            rules: match before {
                Some(before) if before.user.rules == user.rules => before.rules.clone(),
                _ => (user.rules != Rules::everything()).then(|| Arc::new(user.rules.clone())),
            },
            user,
        };
        if entry.is_open() && !self.allows_nopass {
            return Err(format!("'nopass' is not allowed: {NEEDS_PASSWORD}"));
        }
        entries.insert(name.to_owned(), entry);
        self.publish(name, entries.get(name));
        Ok(())
    }

    /// Deletes the users and returns how many existed.
    fn delete(&self, names: &[Bytes]) -> Result<usize, String> {
        if names.iter().any(|name| name == DEFAULT_USER) {
            return Err("The 'default' user cannot be removed".to_owned());
        }
        let (mut entries, mut deleted) = (self.entries.write(), 0);
        for name in names.iter().filter_map(|name| str::from_utf8(name).ok()) {
            if entries.remove(name).is_some() {
                self.publish(name, None);
                deleted += 1;
            }
        }
        Ok(deleted)
    }

    /// Announces a change. The caller holds the write lock, so announcements keep their order.
    fn publish(&self, name: &str, entry: Option<&Entry>) {
        if let Some(peers) = &self.peers
            && self.configured.contains_key(name)
        {
            let account = entry.filter(|it| self.keeps_login(name, it));
            let account = account.map(|it| Account {
                rules: it.rules.clone(),
                ..Account::default()
            });
            peers.set_account(name, account);
        }
        self.version.fetch_add(1, Ordering::Release);
        self.changes.send_replace(());
    }

    /// Returns the modifier that gives the user `default` this password, or none if it is empty.
    /// Fails with the reason if that is not allowed.
    pub(crate) fn requirepass_modifier(&self, password: &[u8]) -> Result<String, String> {
        match password {
            _ if !self.entries.read().contains_key(DEFAULT_USER) => {
                Err("there is no user 'default': create it with ACL SETUSER".to_owned())
            }
            [] if !self.allows_nopass => Err(NEEDS_PASSWORD.to_owned()),
            [] => Ok("nopass".to_owned()),
            _ => Ok(format!("#{}", rkv_resp::acl::hex(&hash(password)))),
        }
    }
}

fn check_name(name: &[u8]) -> Result<&str, String> {
    match str::from_utf8(name) {
        Ok(name) if name.contains(|it: char| it.is_whitespace() || it == '\0') => {
            Err("Usernames can't contain spaces or null characters".to_owned())
        }
        Ok(RUST_CLIENT_USER) => Err(format!("The username '{RUST_CLIENT_USER}' is reserved")),
        Ok(name) if name.len() <= MAX_NAME_BYTES => Ok(name),
        _ => Err(format!(
            "Usernames must be at most {MAX_NAME_BYTES} bytes of UTF-8"
        )),
    }
}

impl Server {
    /// ACL SETUSER. Fails with the text of the error reply, without its code.
    pub(crate) fn set_user(&self, name: &[u8], modifiers: &[Bytes]) -> Result<(), String> {
        self.users.set(name, modifiers)?;
        self.clients().iter().for_each(|client| client.wake());
        Ok(())
    }

    /// ACL DELUSER. Returns the number of deleted users, and fails like [`Server::set_user`].
    pub(crate) fn delete_users(&self, names: &[Bytes]) -> Result<usize, String> {
        let deleted = self.users.delete(names)?;
        self.clients().iter().for_each(|client| client.wake());
        Ok(deleted)
    }

    /// CONFIG SET `requirepass`, with the result of [`Users::requirepass_modifier`].
    pub(crate) fn set_requirepass(&self, modifier: String) {
        let modifiers = ["resetpass".into(), modifier.into()];
        if let Err(why) = self.set_user(DEFAULT_USER.as_bytes(), &modifiers) {
            tracing::error!("failed to set requirepass: {why}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(users: &Users, name: &str, modifiers: &'static str) -> Result<(), String> {
        let modifiers = Vec::from_iter(modifiers.split(' ').map(Bytes::from));
        users.set(name.as_bytes(), &modifiers)
    }

    fn with_ann(allows_nopass: bool) -> Users {
        let config = RedisConfig {
            password: Some("secret".to_owned()),
            users: [("ann".to_owned(), "hers".into())].into(),
            ..RedisConfig::default()
        };
        Users::new(&config, allows_nopass)
    }

    #[test]
    fn reachable_node_has_no_enabled_user_without_a_password() {
        let users = with_ann(false);
        assert!(set(&users, "ann", "nopass").is_err());
        assert!(users.requirepass_modifier(b"").is_err());
        assert_eq!(set(&users, "bob", "nopass"), Ok(()));
        assert!(set(&users, "bob", "on").is_err());
        assert!(!users.entries.read().values().any(Entry::is_open));
        assert_eq!(set(&with_ann(true), "ann", "nopass"), Ok(()));
    }

    #[test]
    fn recreated_user_does_not_inherit_connections() {
        let users = with_ann(true);
        let ann = users.identity("ann");
        set(&users, "ann", "-get").unwrap();
        assert!(users.refresh(&ann).unwrap().rules.is_some());
        assert_eq!(users.delete(&["ann".into(), "ann".into()]), Ok(1));
        assert_eq!(users.identity("ann").rules, Some(Arc::default()));
        set(&users, "ann", "on >hers ~* &* +@all").unwrap();
        assert!(users.refresh(&ann).is_none());
        assert!(
            users.identity("ann").rules.is_none(),
            "takes the fast paths"
        );
    }

    #[test]
    fn rust_clients_need_all_configured_passwords_of_an_enabled_user() {
        let users = with_ann(true);
        for (modifiers, is_served) in [
            (">new -get", true),
            ("off", false),
            ("on", true),
            ("<hers", false),
            ("nopass", false),
        ] {
            set(&users, "ann", modifiers).unwrap();
            assert_eq!(users.serves_rust_clients("ann"), is_served, "{modifiers}");
        }
        set(&users, "bob", "on >his +@all").unwrap();
        assert!(!users.serves_rust_clients("bob"));
    }

    #[test]
    fn names_and_the_number_of_users_are_limited() {
        let users = with_ann(true);
        for name in ["a b", "a\0", RUST_CLIENT_USER, &"a".repeat(257)] {
            assert!(set(&users, name, "on").is_err(), "{name}");
        }
        for number in users.names().len()..MAX_USERS {
            set(&users, &number.to_string(), "on").unwrap();
        }
        assert!(set(&users, "bob", "on").is_err());
        assert_eq!(set(&users, "ann", "on"), Ok(()));
    }
}
