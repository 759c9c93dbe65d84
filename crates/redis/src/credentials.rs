//! Checks users and passwords.
//!
//! Every configured user is compared, and every byte, whatever matches: the time that it takes reveals only the number of
//! users.

use std::sync::Arc;

use ring::digest::{SHA256, digest};
use rkv_resp::CommandError;
use rkv_resp::acl::{Account, Rules};
use rkv_resp::connection::Credentials;
use subtle::{Choice, ConstantTimeEq};

use super::redact::REDACTED;
use super::server::RedisConfig;

/// The user who gives a password alone.
pub(crate) const DEFAULT_USER: &str = "default";

impl RedisConfig {
    /// Whether there is anybody but a `default` who may do everything.
    fn has_users(&self) -> bool {
        self.password.is_some() || !self.users.is_empty()
    }

    /// Whether a client must prove who it is before anything else.
    pub(crate) fn needs_auth(&self) -> bool {
        let default = self.users.get(DEFAULT_USER);
        self.password.is_some() || self.has_users() && !default.is_some_and(Account::is_open)
    }

    /// What this user may do; none: everything.
    pub(crate) fn rules_of(&self, user: &str) -> Option<Arc<Rules>> {
        self.users.get(user)?.rules.clone()
    }

    /// The users that there are: `default` is one where nobody is configured, or where it has a password.
    pub(crate) fn user_names(&self) -> impl Iterator<Item = &str> {
        let is_default_there = self.password.is_some() || !self.has_users();
        let default = is_default_there.then_some(DEFAULT_USER);
        let users = self.users.keys().map(String::as_str);
        default
            .into_iter()
            .chain(users.filter(move |name| !(is_default_there && *name == DEFAULT_USER)))
    }

    /// The user of this name, if there is one.
    pub(crate) fn account(&self, name: &str) -> Option<Account> {
        let is_there = self.user_names().any(|known| known == name);
        let account = || {
            let listed = self.users.get(name).cloned();
            listed.unwrap_or_else(|| Account {
                needs_no_password: !self.has_users(),
                ..Account::default()
            })
        };
        is_there.then(account)
    }

    /// Returns the user name of a failed login for ACL LOG. An unknown name is redacted, because
    /// it is often a password in the wrong position.
    pub(crate) fn loggable_user(&self, given: &Credentials) -> String {
        let name = given.user.as_deref().unwrap_or(DEFAULT_USER.as_bytes());
        let mut names = self.user_names().chain([DEFAULT_USER]);
        let known = names.find(|known| known.as_bytes() == name);
        known.unwrap_or(REDACTED).to_owned()
    }

    /// The user that `given` proves to be.
    pub(crate) fn prove(&self, given: &Credentials) -> Result<String, CommandError> {
        if !self.has_users() {
            return match given.user.as_deref() {
                None => Err(CommandError::NoPasswordConfigured),
                Some(user) if user == DEFAULT_USER.as_bytes() => Ok(DEFAULT_USER.to_owned()),
                Some(_) => Err(CommandError::WrongPassword),
            };
        }
        let user = given.user.as_deref().unwrap_or(DEFAULT_USER.as_bytes());
        let default = self.password.iter().map(|secret| (DEFAULT_USER, secret));
        let users = self.users.iter().filter(|(_, account)| !account.is_off);
        let secrets = users.clone().flat_map(|(name, account)| {
            let secrets = account.passwords.iter();
            secrets.map(|secret| (name.as_str(), secret))
        });
        // `redis.password` overrides `nopass`, which Redis writes for its default user.
        let may_be_open = |name: &str| name != DEFAULT_USER || self.password.is_none();
        let mut open = users
            .clone()
            .filter(|(name, it)| it.is_open() && may_be_open(name));
        let open = open.find(|(name, _)| name.as_bytes() == user);
        let mut proved = open.map(|(name, _)| name.as_str());
        for (name, secret) in default.chain(secrets) {
            let is_he = same(user, name.as_bytes()) & same(&given.password, secret.as_bytes());
            if bool::from(is_he) {
                proved = Some(name);
            }
        }
        let given_hash = digest(&SHA256, &given.password);
        for (name, account) in users {
            for hash in &account.password_hashes {
                if bool::from(same(user, name.as_bytes()) & same(given_hash.as_ref(), hash)) {
                    proved = Some(name);
                }
            }
        }
        proved.map(str::to_owned).ok_or(CommandError::WrongPassword)
    }
}

/// In a time that depends on `given` alone.
fn same(given: &[u8], secret: &[u8]) -> Choice {
    let mut same = (given.len() as u64).ct_eq(&(secret.len() as u64));
    for (at, byte) in given.iter().enumerate() {
        same &= byte.ct_eq(secret.get(at).unwrap_or(&0));
    }
    same
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prove(config: &RedisConfig, user: Option<&str>, password: &str) -> Result<String, String> {
        let given = Credentials {
            user: user.map(|user| user.to_owned().into()),
            password: password.to_owned().into(),
        };
        config.prove(&given).map_err(|error| error.to_string())
    }

    #[test]
    fn only_the_right_pair_proves() {
        // Lost without it: a prefix of a password, or one user's password under another's name, opens the store.
        let mut config = RedisConfig::default();
        let none = "ERR AUTH <password> called without any password configured for the default user. Are you sure your \
                    configuration is correct?";
        assert_eq!(prove(&config, None, "x"), Err(none.to_owned()));
        assert_eq!(
            prove(&config, Some("default"), "x"),
            Ok("default".to_owned())
        );
        config.password = Some("secret".to_owned());
        config.users.insert("ann".to_owned(), "hers".into());
        let wrong = Err("WRONGPASS invalid username-password pair or user is disabled.".to_owned());
        for (user, password) in [
            (None, ""),
            (None, "secre"),
            (None, "secret\0"),
            (None, "hers"),
            (Some("ann"), "secret"),
            (Some("ann"), ""),
            (Some("bob"), "hers"),
            (Some(""), "secret"),
        ] {
            assert_eq!(prove(&config, user, password), wrong, "{user:?} {password}");
        }
        assert_eq!(prove(&config, None, "secret"), Ok("default".to_owned()));
        assert_eq!(
            prove(&config, Some("default"), "secret"),
            Ok("default".to_owned())
        );
        assert_eq!(prove(&config, Some("ann"), "hers"), Ok("ann".to_owned()));
    }
    #[test]
    fn who_is_off_or_needs_no_password_is_told_apart() {
        // Lost without it: a user who was switched off comes in, or a `default` without a password locks everybody out.
        let mut config = RedisConfig::default();
        let mut off = Account::from("his");
        off.is_off = true;
        config.users.insert("bob".to_owned(), off);
        assert!(config.needs_auth() && prove(&config, Some("bob"), "his").is_err());
        let open = Account {
            needs_no_password: true,
            ..Account::default()
        };
        config.users.insert(DEFAULT_USER.to_owned(), open);
        assert!(!config.needs_auth());
        assert_eq!(prove(&config, None, "any"), Ok("default".to_owned()));
        config.password = Some("secret".to_owned());
        assert!(
            config.needs_auth(),
            "a password counts whatever else is said"
        );
    }

    #[test]
    fn configured_password_overrides_nopass_of_default_user() {
        let open = Account {
            needs_no_password: true,
            ..Account::default()
        };
        let config = RedisConfig {
            password: Some("secret".to_owned()),
            users: [(DEFAULT_USER.to_owned(), open)].into(),
            ..RedisConfig::default()
        };
        assert!(prove(&config, None, "wrong").is_err());
        assert_eq!(prove(&config, None, "secret"), Ok("default".to_owned()));
    }
}
