//! A Redis user in the configuration: either `"PASSWORD"` or `{ password = "...", keyspace =
//! "orders", rules = "+@read ~cache:*" }`.

use std::fmt;
use std::sync::Arc;

use rkv_resp::acl;
use serde::{Deserialize, Serialize, Serializer};
use toml::Value;

use super::keys::node_name;
use super::secret::Secret;
use rkv_resp::acl::Account;

/// One of `redis.users`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum User {
    /// Only a password. The user has all permissions.
    Plain(Secret),
    /// A table with a password, a keyspace or rules.
    Described(Described),
}

/// The table form of a user.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Described {
    #[serde(skip_serializing_if = "Option::is_none")]
    password: Option<Secret>,
    /// The user's database 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    keyspace: Option<String>,
    /// The ACL rules. `None` grants all permissions.
    #[serde(skip_serializing_if = "Option::is_none")]
    rules: Option<Rules>,
}

/// ACL rules. Passwords in them are masked when printed or serialized.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
struct Rules(String);

impl Rules {
    fn redacted(&self) -> String {
        let hidden = |rule: &str| match rule.split_at_checked(1) {
            Some((sign @ (">" | "<" | "#" | "!"), _)) => format!("{sign}{}", Secret::HIDDEN),
            _ => rule.to_owned(),
        };
        let rules = self.0.split_whitespace().map(hidden);
        rules.collect::<Vec<_>>().join(" ")
    }
}

impl fmt::Debug for Rules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.redacted())
    }
}

impl Serialize for Rules {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.redacted())
    }
}

impl User {
    /// Returns the account that the Redis listener authenticates against.
    pub fn account(&self) -> Account {
        let described = match self {
            User::Plain(password) => return Account::from(password.expose()),
            User::Described(described) => described,
        };
        let rules = described
            .rules
            .as_ref()
            .map(|rules| acl::User::parse(&rules.0));
        let user = match &rules {
            // The rules were validated on load. If they are invalid anyway, disable the user.
            Some(Err(_)) => acl::User {
                is_off: true,
                ..acl::User::default()
            },
            Some(Ok(user)) => user.clone(),
            None => acl::User::default(),
        };
        let password = described.password.iter();
        let passwords = password.map(|password| password.expose().to_owned());
        Account {
            passwords: passwords.chain(user.passwords).collect(),
            password_hashes: user.password_hashes,
            needs_no_password: user.needs_no_password,
            is_off: user.is_off,
            keyspace: described.keyspace.clone(),
            rules: rules.map(|_| Arc::new(user.rules)),
        }
    }

    /// Returns whether the user can log in with any password.
    pub fn needs_no_password(&self) -> bool {
        self.account().is_open()
    }
}

impl From<&str> for User {
    fn from(password: &str) -> User {
        User::Plain(password.into())
    }
}

/// Validates a user. Errors never include a password.
pub(crate) fn check(value: &Value) -> Result<(), String> {
    let Value::Table(_) = value else {
        let is_password = value.as_str().is_some_and(|text| !text.is_empty());
        return is_password
            .then_some(())
            .ok_or_else(|| "needs a password".to_owned());
    };
    let unknown = "may only have the string fields password, keyspace and rules";
    let described: Described = value.clone().try_into().map_err(|_| unknown.to_owned())?;
    if let Some(keyspace) = &described.keyspace {
        node_name(keyspace).map_err(|problem| format!("has a keyspace whose name {problem}"))?;
    }
    let rules = described.rules.as_ref().map_or("", |rules| &rules.0);
    let user = acl::User::parse(rules)
        .map_err(|problem| format!("has a rule that is invalid: {problem}"))?;
    let password = described.password.as_ref().map(Secret::expose);
    let has_password = password.is_some_and(|it| !it.is_empty()) || user.has_password();
    match has_password || user.needs_no_password || user.is_off {
        true => Ok(()),
        false => Err("needs a password".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(text: &str) -> Value {
        let table: toml::Table = toml::from_str(&format!("it = {text}")).unwrap();
        table["it"].clone()
    }

    #[test]
    fn users_are_validated_and_converted_to_accounts() {
        for (text, is_user) in [
            ("'secret'", true),
            ("''", false),
            ("{ password = 'x', keyspace = 'orders' }", true),
            ("{ password = 'x', rules = '+@read ~cache:*' }", true),
            ("{ rules = '>x +@all ~*' }", true),
            ("{ rules = 'nopass +ping' }", true),
            ("{ rules = 'off' }", true),
            ("{ rules = '+@read ~*' }", false),
            ("{ keyspace = 'orders' }", false),
            ("{ password = 'x', keyspace = 'a b' }", false),
            ("{ password = 'x', rules = '+nosuch' }", false),
            ("{ password = 'x', rule = '+get' }", false),
        ] {
            assert_eq!(check(&user(text)).is_ok(), is_user, "{text}");
        }
        let ann: User = user("{ password = 'one', rules = '>two ~a* +get' }")
            .try_into()
            .unwrap();
        let account = ann.account();
        assert_eq!(account.passwords, ["one", "two"]);
        let rules = account.rules.map(|rules| rules.text());
        assert_eq!(rules.as_deref(), Some("~a* resetchannels -@all +get"));
        assert!(
            User::from("x").account().rules.is_none(),
            "a user without rules is unrestricted"
        );
        let redacted = serde_json::to_string(&ann).unwrap();
        assert!(
            !redacted.contains("one") && !redacted.contains("two") && redacted.contains("~a* +get"),
            "{redacted}"
        );
        let problem = check(&user("{ password = 'x', rules = 'hunter2 +get' }")).unwrap_err();
        assert!(!problem.contains("hunter2"), "{problem}");
    }

    #[test]
    fn password_hashes_and_removed_passwords_are_hidden() {
        let redacted = Rules(format!("#{} >hunter2 <hunter2", "ab".repeat(32))).redacted();
        assert_eq!(redacted, "#*** >*** <***");
    }
}
