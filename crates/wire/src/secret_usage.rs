//! Records who logs in with each secret, so that an operator knows when one can be removed.
//!
//! A secret is recorded by its value, and named only when it is reported. Its record thus follows
//! it from one configuration key to another.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;

use crate::login::PasswordDigest;

/// The name of the secrets that a node no longer has.
pub const REMOVED: &str = "removed";

/// Maximum number of holders that are remembered for one secret, unless more are connected.
const MAX_HOLDERS: usize = 256;
/// Maximum number of secrets that are remembered, unless more have connections.
const MAX_SECRETS: usize = 8_192;

/// Identifies the value of a secret. It permits offline guessing, so it never leaves the process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SecretId([u8; 32]);

impl SecretId {
    /// Returns the ID of a key or token.
    pub fn of_key(key: &[u8]) -> SecretId {
        SecretId(blake3::derive_key("rkv 2026 ID of a key", key))
    }

    /// Returns the ID of one password of `user`.
    pub fn of_password(user: &str, digest: &PasswordDigest) -> SecretId {
        let mut hasher = blake3::Hasher::new_derive_key("rkv 2026 ID of a password");
        hasher.update(digest).update(user.as_bytes());
        SecretId(hasher.finalize().into())
    }

    /// Returns a value that identifies the secret to those who know it, and differs with `salt`.
    pub(crate) fn salted(&self, salt: &[u8]) -> blake3::Hash {
        blake3::keyed_hash(&self.0, salt)
    }
}

impl fmt::Debug for SecretId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretId(***)")
    }
}

/// The name of each secret, such as its configuration key. Several secrets can share a name.
pub type SecretNames = BTreeMap<SecretId, String>;

/// A node or client that has logged in.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Holder {
    /// Whether it is a node of this cluster or of the other site. A node stays connected while it
    /// has a secret, so only its open connections are reported.
    pub is_node: bool,
    /// The name that it has given on the peer listener. Empty on other listeners.
    pub name: String,
    /// Its source address.
    pub address: IpAddr,
}

impl Holder {
    /// Returns a client without a name.
    pub fn client(address: IpAddr) -> Holder {
        Holder {
            is_node: false,
            name: String::new(),
            address: address.to_canonical(),
        }
    }
}

/// Counts a connection as open until it is dropped.
#[derive(Debug)]
pub struct OpenLogin {
    _open: Arc<()>,
}

/// The use of one secret by one holder.
#[derive(Debug, Clone)]
pub struct Use {
    /// The secret.
    pub secret: SecretId,
    /// Its holder.
    pub holder: Holder,
    /// The number of open connections that have logged in with it.
    pub connections: usize,
    /// The time of the latest login.
    pub last_login: Instant,
}

/// The successful logins of one listener.
#[derive(Debug, Default)]
pub struct SecretUsage(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    secrets: BTreeMap<SecretId, SecretRecord>,
    logins_by_name: BTreeMap<String, u64>,
}

#[derive(Debug, Default)]
struct SecretRecord {
    /// The logins that `logins_by_name` does not include yet.
    new_logins: u64,
    holders: BTreeMap<Holder, Activity>,
}

#[derive(Debug)]
struct Activity {
    /// Each open connection has a clone.
    open: Arc<()>,
    last_login: Instant,
}

impl Activity {
    fn connections(&self) -> usize {
        Arc::strong_count(&self.open) - 1
    }

    /// Returns the time of the last login, or `None` while a connection is open.
    fn idle_since(&self) -> Option<Instant> {
        (self.connections() == 0).then_some(self.last_login)
    }
}

impl SecretRecord {
    /// Returns the time of the last login, or `None` while a connection is open.
    fn idle_since(&self) -> Option<Instant> {
        let mut times = self.holders.values().map(Activity::idle_since);
        let first = times.next()??;
        times.try_fold(first, |latest, time| Some(latest.max(time?)))
    }
}

impl SecretUsage {
    /// Records a login. Keep the result for as long as the connection stays logged in.
    pub fn record(&self, secret: SecretId, holder: Holder) -> OpenLogin {
        let secrets = &mut self.0.lock().secrets;
        make_room(secrets, &secret, MAX_SECRETS, SecretRecord::idle_since);
        let record = secrets.entry(secret).or_default();
        record.new_logins += 1;
        let holders = &mut record.holders;
        make_room(holders, &holder, MAX_HOLDERS, Activity::idle_since);
        let last_login = Instant::now();
        let activity = holders.entry(holder).or_insert_with(|| Activity {
            open: Arc::default(),
            last_login,
        });
        activity.last_login = last_login;
        OpenLogin {
            _open: activity.open.clone(),
        }
    }

    /// Returns the open connections of nodes and clients, and the past logins of clients.
    pub fn uses(&self) -> Vec<Use> {
        let mut uses = Vec::new();
        for (secret, record) in &self.0.lock().secrets {
            uses.extend(record.holders.iter().map(|(holder, activity)| Use {
                secret: *secret,
                holder: holder.clone(),
                connections: activity.connections(),
                last_login: activity.last_login,
            }));
        }
        uses.retain(|it| it.connections > 0 || !it.holder.is_node);
        uses
    }

    /// Returns the number of logins for each name that has had any.
    ///
    /// The logins since the previous call count towards the name that their secret has now. No
    /// count decreases when two secrets swap their names.
    pub fn count_logins(&self, names: &SecretNames) -> BTreeMap<String, u64> {
        let state = &mut *self.0.lock();
        let mut counts = BTreeMap::new();
        for name in names.values().map(String::as_str).chain([REMOVED]) {
            counts.extend(state.logins_by_name.remove_entry(name));
        }
        for (secret, record) in &mut state.secrets {
            if record.new_logins > 0 {
                let name = names.get(secret).map_or(REMOVED, String::as_str);
                *counts.entry(name.to_owned()).or_default() += record.new_logins;
                record.new_logins = 0;
            }
        }
        state.logins_by_name.clone_from(&counts);
        counts
    }
}

/// Removes the entry that has been idle for longest, if inserting `key` would exceed `limit`.
fn make_room<K: Ord + Clone, V>(
    entries: &mut BTreeMap<K, V>,
    key: &K,
    limit: usize,
    idle_since: fn(&V) -> Option<Instant>,
) {
    if entries.len() < limit || entries.contains_key(key) {
        return;
    }
    let idle = entries
        .iter()
        .filter_map(|(key, value)| Some((idle_since(value)?, key)));
    if let Some(oldest) = idle.min().map(|(_, key)| key.clone()) {
        entries.remove(&oldest);
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn client(number: u32) -> Holder {
        Holder::client(Ipv4Addr::from_bits(number).into())
    }

    #[test]
    fn closed_connections_are_reported_for_clients_but_not_for_nodes() {
        let (usage, secret) = (SecretUsage::default(), SecretId::of_key(b"a"));
        let node = Holder {
            is_node: true,
            ..client(2)
        };
        let open = [client(1), client(1), node].map(|holder| usage.record(secret, holder));
        let connections = || Vec::from_iter(usage.uses().iter().map(|it| it.connections));
        assert_eq!(connections(), [2, 1]);
        drop(open);
        assert_eq!(connections(), [0]);
    }

    #[test]
    fn counts_do_not_decrease_when_secrets_swap_names() {
        let usage = SecretUsage::default();
        let [old, new] = [b"old", b"new"].map(|key| SecretId::of_key(key));
        let count = |primary, secondary| {
            let names = [(primary, "primary".into()), (secondary, "secondary".into())];
            Vec::from_iter(usage.count_logins(&names.into()).into_values())
        };
        usage.record(old, client(1));
        usage.record(old, client(1));
        assert_eq!(count(old, new), [2]);
        usage.record(old, client(1));
        assert_eq!(count(new, old), [2, 1]);
    }

    #[test]
    fn memory_is_bounded_and_connected_holders_are_never_forgotten() {
        let (usage, secret) = (SecretUsage::default(), SecretId::of_key(b"a"));
        let _open = usage.record(secret, client(0));
        for number in 1..2 * MAX_HOLDERS as u32 {
            usage.record(secret, client(number));
        }
        assert_eq!(usage.uses().len(), MAX_HOLDERS);
        for number in 0..MAX_SECRETS + 10 {
            usage.record(SecretId::of_key(&number.to_le_bytes()), client(1));
        }
        assert_eq!(usage.0.lock().secrets.len(), MAX_SECRETS);
        assert!(usage.uses().iter().any(|it| it.connections == 1));
    }
}
