//! The users that this node enforces.
//!
//! They come from two layers. A user's record in the upper one takes precedence:
//!
//! ```text
//! stored   ACL SETUSER, ACL DELUSER and CONFIG SET requirepass; replicated and durable
//! local    the configuration, and those commands while a member is too old to store users
//! ```
//!
//! A connection keeps a copy of its user's rules in an [`Identity`]. Each change increments the
//! table's version and wakes all connections, which compare the version once per request.
//!
//! - `configured`: the users of the configuration.
//! - `overrides`: where the users in force differ from those.
//! - `record`: the stored form of the users.
//! - `change`: the effect of a command on either layer.
//! - `store`: reads and writes the records.
//! - `replication`: keeps the table current on all nodes.

mod change;
mod configured;
pub(crate) mod credentials;
mod overrides;
mod record;
mod replication;
mod store;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use parking_lot::{Mutex, RwLock};
use rkv_resp::acl::{Account, Rules, User};
use rkv_server::RedisPeers;
use tokio::sync::watch;

use self::credentials::hash;
use self::record::{Record, Records};
use crate::clients::client::{DEFAULT_USER, RUST_CLIENT_USER};

pub(crate) use self::change::Change;
pub(crate) use self::configured::Configured;
pub use self::overrides::UserChanges;
pub(crate) use self::replication::UserReplication;

const NEEDS_PASSWORD: &str =
    "every user needs a password, because other hosts can reach this node's listeners";

/// The users of a node.
pub(crate) struct Users {
    /// The users in force, which follow from `layers`.
    pub(crate) entries: RwLock<BTreeMap<String, Entry>>,
    /// Locked before `entries`.
    layers: Mutex<Layers>,
    /// The number of changes.
    version: AtomicU64,
    changes: watch::Sender<()>,
    /// Replaced only while `layers` and `entries` are locked.
    configured: ArcSwap<Configured>,
    /// Whether only this host can reach the listeners that accept these users.
    allows_nopass: bool,
    /// The link to the peer listener, which checks the requests of Rust clients.
    peers: Option<Arc<RedisPeers>>,
}

struct Layers {
    local: BTreeMap<String, Entry>,
    /// `None` while the stored users are unknown. No user is in force then.
    stored: Option<Records>,
    /// The highest ID of a local user.
    last_id: u64,
}

/// One user.
#[derive(Clone)]
pub(crate) struct Entry {
    /// Distinguishes the user from a deleted one with the same name.
    id: u64,
    /// Has hashes instead of passwords.
    pub(crate) user: User,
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
    pub(crate) fn of(name: &str, entry: Option<&Entry>) -> Identity {
        Identity {
            name: name.to_owned(),
            id: entry.map(|it| it.id),
            rules: entry.map_or_else(|| Some(Arc::default()), |it| it.rules.clone()),
        }
    }
}

impl Entry {
    fn new(id: u64, user: User) -> Entry {
        let rules = (user.rules != Rules::everything()).then(|| Arc::new(user.rules.clone()));
        Entry { id, user, rules }
    }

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
    pub(crate) fn is_open(&self) -> bool {
        self.user.needs_no_password && !self.user.is_off
    }
}

impl Users {
    /// Creates a table with only the configured users.
    pub(crate) fn new(
        configured: Configured,
        peers: Option<Arc<RedisPeers>>,
        allows_nopass: bool,
    ) -> Users {
        let entries = configured.entries.clone();
        Users {
            configured: ArcSwap::from_pointee(configured),
            entries: RwLock::new(entries.clone()),
            layers: Mutex::new(Layers {
                local: entries,
                stored: Some(Records::default()),
                last_id: 0,
            }),
            version: AtomicU64::new(0),
            changes: watch::Sender::default(),
            allows_nopass,
            peers,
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
        let entries = self.entries.read();
        let mut user = entries.get(name)?.user.clone();
        let configured = self.configured();
        user.password_hashes
            .retain(|it| !configured.hashes(name).contains(it));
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
        let users = self.configured();
        let (configured, user) = (users.hashes(name), &entry.user);
        let has_all = configured
            .iter()
            .all(|it| user.password_hashes.contains(it));
        !user.is_off && !configured.is_empty() && has_all
    }

    /// Returns whether the table reflects the stored users of this version.
    fn has_stored_version(&self, version: &[u8]) -> bool {
        let layers = self.layers.lock();
        (layers.stored.as_ref()).is_some_and(|stored| stored.version() == version)
    }

    /// Puts the stored users into force.
    fn install(&self, records: Records) {
        let mut layers = self.layers.lock();
        let changed: BTreeSet<String> = match &layers.stored {
            Some(before) => before.differences(&records).cloned().collect(),
            None => layers
                .local
                .keys()
                .chain(records.names())
                .cloned()
                .collect(),
        };
        let configured = self.configured();
        let is_overridden = |name: &&String| {
            configured.has_users
                && configured.entries.contains_key(*name)
                && records.get(name).is_some_and(Record::overrides_passwords)
        };
        for name in changed.iter().filter(is_overridden) {
            tracing::info!(
                target: "rkv_redis::users",
                user = %name, "a stored user overrides the configured passwords"
            );
        }
        layers.stored = Some(records);
        self.update_entries(&layers, &changed);
    }

    /// Revokes all logins, and admits no user until [`Users::install`].
    fn suspend(&self) {
        let layers = &mut *self.layers.lock();
        layers.stored = None;
        // A connection may not run again before the users are back.
        layers.last_id += 1;
        for entry in layers.local.values_mut() {
            entry.id = layers.last_id;
        }
        self.update_entries(layers, &self.names());
    }

    /// Derives the named users from the layers again, and announces the change.
    fn update_entries<'a>(&self, layers: &Layers, names: impl IntoIterator<Item = &'a String>) {
        let resolve = |name: &'a String| (name, self.resolve(layers, name));
        let resolved = Vec::from_iter(names.into_iter().map(resolve));
        self.publish(&mut self.entries.write(), resolved);
    }

    /// Replaces or removes users in the locked table, and announces the change.
    fn publish<'a>(
        &self,
        entries: &mut BTreeMap<String, Entry>,
        resolved: impl IntoIterator<Item = (&'a String, Option<Entry>)>,
    ) {
        for (name, entry) in resolved {
            self.update_account(name, entry.as_ref());
            match entry {
                Some(entry) => entries.insert(name.clone(), entry),
                None => entries.remove(name),
            };
        }
        self.version.fetch_add(1, Ordering::Release);
        self.changes.send_replace(());
    }

    /// Returns the user that is in force under this name, if any.
    fn resolve(&self, layers: &Layers, name: &str) -> Option<Entry> {
        let local = layers.local.get(name);
        let stored = match layers.stored.as_ref()?.get(name) {
            None => return local.cloned(),
            Some(Record::Deleted) => return None,
            Some(Record::User(stored)) => stored,
        };
        let mut user = stored.user(name, local.map(|it| &it.user));
        // The change may have come from a node that only its own host can reach.
        if user.needs_no_password && !user.is_off && !self.allows_nopass {
            user.needs_no_password = false;
            user.password_hashes = self.configured().hashes(name).to_vec();
        }
        let id = stored.id.or(local.map(|it| it.id));
        Some(Entry::new(id.unwrap_or(0), user))
    }

    /// Passes a change to the peer listener.
    fn update_account(&self, name: &str, entry: Option<&Entry>) {
        if let Some(peers) = &self.peers
            && self.configured().entries.contains_key(name)
        {
            let account = entry.filter(|it| self.keeps_login(name, it));
            let account = account.map(|it| Account {
                rules: it.rules.clone(),
                ..Account::default()
            });
            peers.set_account(name, account);
        }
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

#[cfg(test)]
mod tests;
