//! Finds where the users in force differ from the configured ones.
//!
//! A stored user takes precedence, so an edit of the configuration may have no effect. A reload
//! warns of each such edit, and the status of each user that keeps access which the configuration
//! denies.

use std::collections::BTreeSet;

use rkv_resp::acl::User;

use super::record::Record;
use super::{Entry, Users};

/// The effect of a reload on the users in force.
#[derive(Debug, Default)]
pub struct UserChanges {
    /// Whether any of them has changed.
    pub has_effect: bool,
    /// A message for each edit that a stored user overrides.
    pub warnings: Vec<String>,
}

impl UserChanges {
    /// Records the edit of one user. Each array has the user before and after the reload.
    pub(super) fn record(
        &mut self,
        name: &str,
        configured: [Option<&Entry>; 2],
        in_force: [Option<&Entry>; 2],
    ) {
        let [old, new] = configured.map(|entry| entry.map(|it| &it.user));
        let [before, after] = in_force.map(|entry| entry.map(|it| &it.user));
        self.has_effect |= before != after;
        let warning = match (new, after) {
            (Some(new), Some(after)) => {
                let mut ignored = differences(new, after);
                if let Some(old) = old {
                    let edited = differences(old, new);
                    ignored.retain(|part| edited.contains(part));
                }
                (!ignored.is_empty()).then(|| {
                    format!(
                        "not applied to the user {name}: the change of its {}. The user that ACL \
                         SETUSER has stored takes precedence: repeat the change with that command",
                        ignored.join(" and ")
                    )
                })
            }
            (Some(_), None) => Some(format!(
                "not applied to the user {name}, which ACL DELUSER has deleted: create it again \
                 with ACL SETUSER"
            )),
            (None, Some(after)) => can_log_in(after).then(|| removal_warning(name)),
            (None, None) => None,
        };
        self.warnings.extend(warning);
    }
}

impl Users {
    /// Returns the configured users that are not in force as configured.
    pub(crate) fn overridden_names(&self) -> Vec<String> {
        let layers = self.layers.lock();
        let (entries, configured) = (self.entries.read(), self.configured());
        let is_overridden = |(name, entry): &(&String, &Entry)| {
            layers.stored.is_some() && entries.get(*name).is_none_or(|it| it.user != entry.user)
        };
        let overridden = configured.entries.iter().filter(is_overridden);
        overridden.map(|(name, _)| name.clone()).collect()
    }

    /// Returns a warning for each stored user that has access which the configuration denies.
    /// Stored passwords and restrictions are the purpose of ACL SETUSER, and get none.
    pub(super) fn excess_access_warnings(&self) -> Vec<String> {
        let layers = self.layers.lock();
        let Some(records) = &layers.stored else {
            return Vec::new();
        };
        let (entries, configured) = (self.entries.read(), self.configured());
        let warning = |name: &String| {
            let Some(Record::User(stored)) = records.get(name) else {
                return None;
            };
            let user = Some(&entries.get(name)?.user).filter(|user| can_log_in(user))?;
            match configured.entries.get(name).map(|entry| &entry.user) {
                // Only a user that was once configured has no ID of its own.
                None => stored.id.is_none().then(|| removal_warning(name)),
                Some(configured) if configured.is_off => Some(format!(
                    "the user {name} is `off` in the configuration, but can log in because ACL \
                     SETUSER has stored it: run `ACL SETUSER {name} off`, or correct the \
                     configuration"
                )),
                Some(configured) => (!configured.rules.includes(&user.rules)).then(|| {
                    format!(
                        "the user {name} has permissions that the configuration does not give, \
                         because ACL SETUSER has stored it: remove them with that command, or \
                         correct the configuration"
                    )
                }),
            }
        };
        records.names().filter_map(warning).collect()
    }
}

/// Names the parts in which two users differ.
fn differences(one: &User, other: &User) -> Vec<&'static str> {
    let passwords = |user: &User| {
        let hashes = BTreeSet::from_iter(user.password_hashes.clone());
        (user.needs_no_password, hashes)
    };
    let parts = [
        ("`on` or `off`", one.is_off != other.is_off),
        ("rules", one.rules != other.rules),
        ("passwords", passwords(one) != passwords(other)),
    ];
    let different = parts.into_iter().filter(|(_, is_different)| *is_different);
    different.map(|(part, _)| part).collect()
}

fn can_log_in(user: &User) -> bool {
    !user.is_off && (user.needs_no_password || user.has_password())
}

fn removal_warning(name: &str) -> String {
    format!(
        "the user {name} is not in the configuration, but can log in because ACL SETUSER has \
         stored it: run `ACL SETUSER {name} off`, or configure it again"
    )
}
