//! The effect of ACL SETUSER, ACL DELUSER and CONFIG SET `requirepass` on the users.
//!
//! A change applies entirely or not at all. Errors are the text of the reply, without its code.

use std::collections::BTreeSet;

use bytes::Bytes;
use rkv_resp::acl::User;

use super::credentials::hash;
use super::record::{Origin, Record, Records, StoredUser};
use super::{Entry, NEEDS_PASSWORD, Users};
use crate::clients::client::{DEFAULT_USER, RUST_CLIENT_USER};

/// ACL SETUSER creates no user beyond this number.
pub(super) const MAX_USERS: usize = 4096;
const MAX_NAME_BYTES: usize = 256;

/// A request to change users.
pub(crate) enum Change {
    /// Modifies a user, and creates it if necessary.
    Set { name: Bytes, modifiers: Vec<Bytes> },
    /// Deletes those of the users that exist.
    Delete(Vec<Bytes>),
}

impl Change {
    /// CONFIG SET `requirepass`, with the result of [`Users::requirepass_modifier`].
    pub(crate) fn requirepass(modifier: &str) -> Change {
        Change::Set {
            name: DEFAULT_USER.into(),
            modifiers: vec!["resetpass".into(), modifier.to_owned().into()],
        }
    }
}

impl Users {
    /// Changes the local layer. Returns the number of users that were set or deleted.
    pub(super) fn change_locally(&self, change: &Change) -> Result<usize, String> {
        let layers = &mut *self.layers.lock();
        let mut changed = Vec::new();
        match change {
            Change::Set { name, modifiers } => {
                let name = check_name(name)?;
                let before = layers.local.get(name);
                let user = before.map(|it| it.user.clone());
                let user = self.modified(user, modifiers, layers.local.len())?;
                layers.last_id += 1;
                let entry = Entry::new(before.map_or(layers.last_id, |it| it.id), user);
                layers.local.insert(name.to_owned(), entry);
                changed.push(name.to_owned());
            }
            Change::Delete(names) => {
                let names = check_deletion(names)?.into_iter();
                let deleted = names.filter_map(|name| layers.local.remove_entry(name));
                changed.extend(deleted.map(|(name, _)| name));
            }
        }
        self.update_entries(layers, &changed);
        Ok(changed.len())
    }

    /// Changes `records`, without putting them into force. A new user gets the ID `new_id`. Returns
    /// the number of users that were set or deleted.
    pub(super) fn change_records(
        &self,
        records: &mut Records,
        change: &Change,
        new_id: u64,
    ) -> Result<usize, String> {
        match change {
            Change::Set { name, modifiers } => {
                let name = check_name(name)?;
                let user = self.modified_record(records, name, modifiers, new_id)?;
                records.set(name, Some(Record::User(user)));
                Ok(1)
            }
            Change::Delete(names) => {
                let names = check_deletion(names)?.into_iter();
                Ok(names.filter(|it| self.delete_record(records, it)).count())
            }
        }
    }

    fn modified_record(
        &self,
        records: &Records,
        name: &str,
        modifiers: &[Bytes],
        new_id: u64,
    ) -> Result<StoredUser, String> {
        let layers = self.layers.lock();
        let local = layers.local.get(name).map(|it| &it.user);
        let (before, id, mut origin) = match (records.get(name), local) {
            (Some(Record::User(it)), _) => (Some(it.user(name, local)), it.id, it.origin),
            (Some(Record::Deleted), _) => (None, Some(new_id), Origin::Replaced),
            (None, Some(user)) if self.has_configured_passwords(name, user) => {
                (Some(user.clone()), None, Origin::Amended)
            }
            (None, Some(user)) => (Some(user.clone()), None, Origin::Replaced),
            (None, None) => (None, Some(new_id), Origin::Created),
        };
        if origin == Origin::Amended && modifiers.iter().any(|it| touches_passwords(it)) {
            origin = Origin::Replaced;
        }
        let names = BTreeSet::from_iter(layers.local.keys().chain(records.names()));
        let exists = |name: &&String| records.get(name) != Some(&Record::Deleted);
        let user = self.modified(before, modifiers, names.into_iter().filter(exists).count())?;
        StoredUser::new(id, origin, &user)
    }

    /// Returns whether the user existed.
    fn delete_record(&self, records: &mut Records, name: &str) -> bool {
        let is_local = self.configured().entries.contains_key(name)
            || self.layers.lock().local.contains_key(name);
        let needs_tombstone = match records.get(name) {
            Some(Record::Deleted) => return false,
            Some(Record::User(user)) => is_local || user.origin != Origin::Created,
            None if is_local => true,
            None => return false,
        };
        records.set(name, needs_tombstone.then_some(Record::Deleted));
        true
    }

    /// Returns whether a local user will have the same passwords after a restart.
    fn has_configured_passwords(&self, name: &str, user: &User) -> bool {
        let configured = self.configured();
        configured.entries.contains_key(name) && configured.hashes(name) == user.password_hashes
    }

    /// Applies modifiers to a user, or to a new one. `count` is the number of existing users.
    fn modified(
        &self,
        before: Option<User>,
        modifiers: &[Bytes],
        count: usize,
    ) -> Result<User, String> {
        if before.is_none() && count >= MAX_USERS {
            return Err(format!("There can be at most {MAX_USERS} users"));
        }
        let user = before.unwrap_or_else(User::disabled);
        let user = user.modified(modifiers, hash)?;
        if user.needs_no_password && !user.is_off && !self.allows_nopass {
            return Err(format!("'nopass' is not allowed: {NEEDS_PASSWORD}"));
        }
        Ok(user)
    }
}

fn touches_passwords(modifier: &[u8]) -> bool {
    let is_keyword = |keyword: &&str| modifier.eq_ignore_ascii_case(keyword.as_bytes());
    matches!(modifier.first(), Some(b'>' | b'<' | b'#' | b'!'))
        || ["nopass", "resetpass", "reset"].iter().any(is_keyword)
}

/// Returns the names that a user could have. Fails if one is `default`.
fn check_deletion(names: &[Bytes]) -> Result<Vec<&str>, String> {
    if names.iter().any(|name| name == DEFAULT_USER) {
        return Err("The 'default' user cannot be removed".to_owned());
    }
    Ok(Vec::from_iter(
        names.iter().filter_map(|name| str::from_utf8(name).ok()),
    ))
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
