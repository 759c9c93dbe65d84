//! Authenticates users.
//!
//! The name and the password hashes of every user are compared, whether or not one matches, so the
//! timing reveals only their total size.

use ring::digest::{SHA256, digest};
use rkv_resp::CommandError;
use rkv_resp::acl::PasswordHash;
use rkv_resp::arguments::connection::Credentials;
use rkv_wire::secret_usage::{SecretId, SecretNames};
use subtle::{Choice, ConstantTimeEq};

use super::{Entry, Identity, Users};
use crate::clients::client::DEFAULT_USER;
use crate::stats::redact::REDACTED;

/// Returns the SHA-256 hash of a password.
pub(crate) fn hash(password: &[u8]) -> PasswordHash {
    let mut hash = PasswordHash::default();
    hash.copy_from_slice(digest(&SHA256, password).as_ref());
    hash
}

impl Users {
    /// Returns the identity of a new connection, and whether it is authenticated without AUTH.
    pub(crate) fn initial_identity(&self) -> (Identity, bool) {
        let entries = self.entries.read();
        let default = entries.get(DEFAULT_USER);
        let is_open = default.is_some_and(Entry::is_open);
        (Identity::of(DEFAULT_USER, default), is_open)
    }

    /// Returns the user name of a failed login for ACL LOG. An unknown name is redacted, because
    /// it is often a password in the wrong position.
    pub(crate) fn loggable_user(&self, given: &Credentials) -> String {
        let name = given.user.as_deref().unwrap_or(DEFAULT_USER.as_bytes());
        let is_known =
            |name: &&str| *name == DEFAULT_USER || self.entries.read().contains_key(*name);
        let existing = str::from_utf8(name).ok().filter(is_known);
        existing.unwrap_or(REDACTED).to_owned()
    }

    /// Verifies the credentials and returns their user and, if it needs one, the password.
    pub(crate) fn authenticate(
        &self,
        given: &Credentials,
    ) -> Result<(Identity, Option<SecretId>), CommandError> {
        let given_name = given.user.as_deref().unwrap_or(DEFAULT_USER.as_bytes());
        let given_hash = hash(&given.password);
        let entries = self.entries.read();
        let is_open = entries.get(DEFAULT_USER).is_some_and(Entry::is_open);
        if given.user.is_none() && is_open && !self.configured().has_users {
            return Err(CommandError::NoPasswordConfigured);
        }
        let mut matched = None;
        for (name, entry) in entries.iter().filter(|(_, entry)| !entry.user.is_off) {
            let mut has_password = Choice::from(u8::from(entry.user.needs_no_password));
            for hash in &entry.user.password_hashes {
                has_password |= given_hash.ct_eq(hash);
            }
            if bool::from(same(given_name, name.as_bytes()) & has_password) {
                matched = Some((name, entry));
            }
        }
        let (name, entry) = matched.ok_or(CommandError::WrongPassword)?;
        let needs_password = !entry.user.needs_no_password;
        let password = needs_password.then(|| SecretId::of_password(name, &given_hash));
        Ok((Identity::of(name, Some(entry)), password))
    }

    /// Names the passwords in force by their configuration key, or else by their user and their
    /// position among its passwords: `redis.users.ann.1`.
    pub(crate) fn password_names(&self) -> SecretNames {
        let entries = self.entries.read();
        let configured = self.configured();
        let mut names = SecretNames::new();
        for (user, entry) in entries.iter().filter(|(_, entry)| !entry.user.is_off) {
            for (hash, position) in entry.user.password_hashes.iter().zip(1..) {
                let key = configured.key_of(hash).filter(|_| user == DEFAULT_USER);
                let name = key.map_or_else(|| format!("redis.users.{user}.{position}"), Into::into);
                names.insert(SecretId::of_password(user, hash), name);
            }
        }
        names
    }
}

/// Compares two byte strings in a time that depends only on the length of `expected`, so that a
/// client cannot make a login expensive.
fn same(given: &[u8], expected: &[u8]) -> Choice {
    let mut same = (given.len() as u64).ct_eq(&(expected.len() as u64));
    for (at, byte) in expected.iter().enumerate() {
        same &= byte.ct_eq(given.get(at).unwrap_or(&0));
    }
    same
}

#[cfg(test)]
mod tests {
    use rkv_resp::acl::Account;

    use super::*;
    use crate::RedisConfig;

    fn needs_auth(config: &RedisConfig) -> bool {
        !config.initial_users(true).initial_identity().1
    }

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
            .initial_users(true)
            .authenticate(&given)
            .map(|(identity, _)| identity.name)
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
        assert!(needs_auth(&config) && authenticate(&config, Some("bob"), "his").is_err());
        let open = Account {
            needs_no_password: true,
            ..Account::default()
        };
        config.users.insert(DEFAULT_USER.to_owned(), open);
        assert!(!needs_auth(&config));
        assert_eq!(authenticate(&config, None, "any"), Ok("default".to_owned()));
        config.password = Some("secret".to_owned());
        assert!(
            needs_auth(&config),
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
