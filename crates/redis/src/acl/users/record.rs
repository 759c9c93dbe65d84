//! The stored form of the users.
//!
//! All records form one string, so that a restore replaces them together. The string starts with
//! its version, which consists of the format and a random number. Four fields follow for each user:
//! its name, its kind, its ID, and its rules as in an ACL file. Passwords appear only as hashes.
//! The version is repeated at the end, because a restore writes a long string in several chunks.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use bytes::Bytes;
use rkv_messages::redis::{join, split};
use rkv_resp::acl::{User, hex};

/// The start of a version.
const FORMAT: &str = "1:";
/// The size of a version.
pub(super) const VERSION_BYTES: usize = FORMAT.len() + 16;

/// The stored users.
#[derive(Clone, Default)]
pub(super) struct Records {
    /// Empty if nothing is stored.
    version: Bytes,
    by_name: BTreeMap<String, Record>,
}

/// What is stored under a user name.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Record {
    /// A tombstone, which hides the local user.
    Deleted,
    User(StoredUser),
}

#[derive(Clone, PartialEq, Eq)]
pub(super) struct StoredUser {
    /// Distinguishes the user from a deleted one with the same name. `None` if it continues the
    /// local user, whose connections stay open.
    pub(super) id: Option<u64>,
    pub(super) origin: Origin,
    text: String,
}

/// The relation of a stored user to the local user with the same name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// There was none, so a deletion needs no tombstone.
    Created,
    /// The stored user replaces it.
    Replaced,
    /// The stored user replaces its rules, and has its passwords.
    Amended,
}

impl Origin {
    const ALL: [Origin; 3] = [Origin::Created, Origin::Replaced, Origin::Amended];

    fn as_str(self) -> &'static str {
        match self {
            Origin::Created => "created",
            Origin::Replaced => "replaced",
            Origin::Amended => "amended",
        }
    }
}

impl StoredUser {
    /// Fails if the user could not be read back.
    pub(super) fn new(id: Option<u64>, origin: Origin, user: &User) -> Result<StoredUser, String> {
        let mut text = if user.is_off { "off " } else { "on " }.to_owned();
        if origin != Origin::Amended {
            if user.needs_no_password {
                text.push_str("nopass ");
            }
            for hash in &user.password_hashes {
                let _ = write!(text, "#{} ", hex(hash));
            }
        }
        text.push_str(&user.rules.text());
        User::parse(&text).map_err(|reason| format!("The rules cannot be stored: {reason}"))?;
        Ok(StoredUser { id, origin, text })
    }

    /// Returns the user, given the local one with the same name. It is disabled if its rules do not
    /// parse, for example because they name a command of a later release.
    pub(super) fn user(&self, name: &str, local: Option<&User>) -> User {
        let mut user = User::parse(&self.text).unwrap_or_else(|reason| {
            tracing::error!(user = %name, "failed to parse a stored user: {reason}; disabling it");
            User::disabled()
        });
        if let Some(local) = local.filter(|_| self.origin == Origin::Amended) {
            user.needs_no_password = local.needs_no_password;
            user.password_hashes = local.password_hashes.clone();
        }
        user
    }
}

impl Record {
    /// Returns whether the passwords of the local user no longer apply.
    pub(super) fn overrides_passwords(&self) -> bool {
        !matches!(self, Record::User(user) if user.origin == Origin::Amended)
    }

    fn encode(&self) -> [Bytes; 3] {
        match self {
            Record::Deleted => ["deleted".into(), Bytes::new(), Bytes::new()],
            Record::User(user) => [
                user.origin.as_str().into(),
                user.id.map(|id| id.to_string()).unwrap_or_default().into(),
                user.text.clone().into(),
            ],
        }
    }

    fn decode(kind: &str, id: &str, text: &str) -> Option<Record> {
        if kind == "deleted" {
            return Some(Record::Deleted);
        }
        Some(Record::User(StoredUser {
            id: match id {
                "" => None,
                digits => Some(digits.parse().ok()?),
            },
            origin: Origin::ALL.into_iter().find(|it| it.as_str() == kind)?,
            text: text.to_owned(),
        }))
    }
}

impl Records {
    /// Returns the version that was last decoded or encoded, which is empty if there is none.
    pub(super) fn version(&self) -> &[u8] {
        &self.version
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &String> {
        self.by_name.keys()
    }

    pub(super) fn get(&self, name: &str) -> Option<&Record> {
        self.by_name.get(name)
    }

    /// Replaces or removes a record.
    pub(super) fn set(&mut self, name: &str, record: Option<Record>) {
        match record {
            Some(record) => self.by_name.insert(name.to_owned(), record),
            None => self.by_name.remove(name),
        };
    }

    /// Returns the names whose records differ from those in `other`, some of them twice.
    pub(super) fn differences<'a>(
        &'a self,
        other: &'a Records,
    ) -> impl Iterator<Item = &'a String> {
        let names = self.names().chain(other.names());
        names.filter(move |name| self.get(name) != other.get(name))
    }

    /// Gives the records a new version, and returns the string to store.
    pub(super) fn encode(&mut self, version: u64) -> Bytes {
        self.version = format!("{FORMAT}{version:016x}").into();
        let mut fields = Vec::new();
        for (name, record) in &self.by_name {
            fields.push(name.clone().into());
            fields.extend(record.encode());
        }
        [&self.version[..], &join(&fields), &self.version]
            .concat()
            .into()
    }

    /// Returns `None` unless `value` is a result of [`Records::encode`].
    pub(super) fn decode(value: Bytes) -> Option<Records> {
        let version = value.get(..VERSION_BYTES);
        let version = version.filter(|it| it.starts_with(FORMAT.as_bytes()))?;
        let fields = value[VERSION_BYTES..].strip_suffix(version)?;
        let fields = split(value.slice_ref(fields))?;
        let fields = fields.iter().map(|field| str::from_utf8(field).ok());
        let fields = fields.collect::<Option<Vec<&str>>>()?;
        let record = |fields: &[&str]| match fields {
            [name, kind, id, text] => Some((name.to_string(), Record::decode(kind, id, text)?)),
            _ => None,
        };
        Some(Records {
            version: Bytes::copy_from_slice(version),
            by_name: fields.chunks(4).map(record).collect::<Option<_>>()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_survives_encoding_and_a_corrupt_value_is_rejected() {
        let rules = format!(
            "off #{} %R~a* &b -@all +get (~c +set) keyspace=d",
            "0a".repeat(32)
        );
        let user = User::parse(&rules).unwrap();
        let stored = StoredUser::new(Some(7), Origin::Created, &user).unwrap();
        let mut records = Records::default();
        records.set("", Some(Record::User(stored.clone())));
        let value = records.encode(1);
        let decoded = Records::decode(value.clone()).unwrap();
        assert_eq!(decoded.differences(&records).count(), 0);
        assert_eq!(decoded.version(), records.version());
        let read = stored.user("", None);
        assert!(read.is_off && read.password_hashes == user.password_hashes);
        assert_eq!(read.rules.text(), user.rules.text());
        for corrupt in [
            Bytes::new(),
            value.slice(1..),
            value.slice(..VERSION_BYTES),
            value.slice(..value.len() - 1),
        ] {
            assert!(Records::decode(corrupt).is_none());
        }
    }

    #[test]
    fn user_with_unknown_rules_is_disabled() {
        let Some(Record::User(stored)) = Record::decode("created", "", "on nopass +@all -later")
        else {
            panic!("the record is valid");
        };
        assert!(stored.user("ann", None) == User::disabled());
    }
}
