//! Authenticates users.
//!
//! Every byte of every configured user is compared, whether or not one matches, so the timing
//! reveals only the number of users.

use std::sync::Arc;

use ring::digest::{SHA256, digest};
use rkv_resp::CommandError;
use rkv_resp::acl::{Account, Rules};
use rkv_resp::connection::Credentials;
use subtle::{Choice, ConstantTimeEq};

use super::redact::REDACTED;
use super::server::RedisConfig;

/// The user that AUTH assumes when it is given only a password.
pub(crate) const DEFAULT_USER: &str = "default";

impl RedisConfig {
    /// Returns whether a password or any user is configured.
    fn has_users(&self) -> bool {
        self.password.is_some() || !self.users.is_empty()
    }

    /// Returns whether clients must authenticate before sending other commands.
    pub(crate) fn needs_auth(&self) -> bool {
        let default = self.users.get(DEFAULT_USER);
        self.password.is_some() || self.has_users() && !default.is_some_and(Account::is_open)
    }

    /// Returns the ACL rules of `user`. `None` allows everything.
    pub(crate) fn rules_of(&self, user: &str) -> Option<Arc<Rules>> {
        self.users.get(user)?.rules.clone()
    }

    /// Returns all user names. `default` exists implicitly if no user is configured or
    /// `redis.password` is set.
    pub(crate) fn user_names(&self) -> impl Iterator<Item = &str> {
        let is_default_there = self.password.is_some() || !self.has_users();
        let default = is_default_there.then_some(DEFAULT_USER);
        let users = self.users.keys().map(String::as_str);
        default
            .into_iter()
            .chain(users.filter(move |name| !(is_default_there && *name == DEFAULT_USER)))
    }

    /// Returns the account with this name, or `None` if there is none.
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

    /// Verifies the credentials and returns the user name.
    pub(crate) fn authenticate(&self, given: &Credentials) -> Result<String, CommandError> {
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
        let mut matched = open.map(|(name, _)| name.as_str());
        for (name, secret) in default.chain(secrets) {
            let is_match = same(user, name.as_bytes()) & same(&given.password, secret.as_bytes());
            if bool::from(is_match) {
                matched = Some(name);
            }
        }
        let given_hash = digest(&SHA256, &given.password);
        for (name, account) in users {
            for hash in &account.password_hashes {
                if bool::from(same(user, name.as_bytes()) & same(given_hash.as_ref(), hash)) {
                    matched = Some(name);
                }
            }
        }
        matched
            .map(str::to_owned)
            .ok_or(CommandError::WrongPassword)
    }
}

/// Compares two byte strings in a time that depends only on the length of `given`.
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

    fn authenticate(
        config: &RedisConfig,
        user: Option<&str>,
        password: &str,
    ) -> Result<String, String> {
        let given = Credentials {
            user: user.map(|user| user.to_owned().into()),
            password: password.to_owned().into(),
        };
        config
            .authenticate(&given)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn only_exact_user_and_password_authenticate() {
        let mut config = RedisConfig::default();
        let none = "ERR AUTH <password> called without any password configured for the default user. Are you sure your \
                    configuration is correct?";
        assert_eq!(authenticate(&config, None, "x"), Err(none.to_owned()));
        assert_eq!(
            authenticate(&config, Some("default"), "x"),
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
            assert_eq!(
                authenticate(&config, user, password),
                wrong,
                "{user:?} {password}"
            );
        }
        assert_eq!(
            authenticate(&config, None, "secret"),
            Ok("default".to_owned())
        );
        assert_eq!(
            authenticate(&config, Some("default"), "secret"),
            Ok("default".to_owned())
        );
        assert_eq!(
            authenticate(&config, Some("ann"), "hers"),
            Ok("ann".to_owned())
        );
    }
    #[test]
    fn off_and_nopass_flags_are_honoured() {
        let mut config = RedisConfig::default();
        let mut off = Account::from("his");
        off.is_off = true;
        config.users.insert("bob".to_owned(), off);
        assert!(config.needs_auth() && authenticate(&config, Some("bob"), "his").is_err());
        let open = Account {
            needs_no_password: true,
            ..Account::default()
        };
        config.users.insert(DEFAULT_USER.to_owned(), open);
        assert!(!config.needs_auth());
        assert_eq!(authenticate(&config, None, "any"), Ok("default".to_owned()));
        config.password = Some("secret".to_owned());
        assert!(
            config.needs_auth(),
            "a configured password overrides nopass"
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
        assert!(authenticate(&config, None, "wrong").is_err());
        assert_eq!(
            authenticate(&config, None, "secret"),
            Ok("default".to_owned())
        );
    }
}
