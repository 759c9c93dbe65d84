//! A configured Redis user.

use std::sync::Arc;

use super::Rules;

/// The SHA-256 hash of a password, as in the ACL rule `#hash`.
pub type PasswordHash = [u8; 32];

/// The credentials and permissions of a configured user.
#[derive(Clone, Default)]
pub struct Account {
    /// Any one of these authenticates the user.
    pub passwords: Vec<String>,
    /// So does a password with one of these hashes.
    pub password_hashes: Vec<PasswordHash>,
    /// Whether every password is accepted.
    pub needs_no_password: bool,
    /// Whether the user is disabled.
    pub is_off: bool,
    /// The keyspace that serves as the user's database 0.
    pub keyspace: Option<String>,
    /// The user's ACL rules; `None` allows everything.
    pub rules: Option<Arc<Rules>>,
}

impl From<&str> for Account {
    /// Returns an unrestricted account with the given password.
    fn from(password: &str) -> Account {
        Account {
            passwords: vec![password.to_owned()],
            ..Account::default()
        }
    }
}

impl Account {
    /// Returns whether the user is enabled and needs no password.
    pub fn is_open(&self) -> bool {
        self.needs_no_password && !self.is_off
    }
}
