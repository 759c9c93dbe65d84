//! Parses the users of `redis.users_file`, and those of `redis.users` in the environment.
//!
//! Each entry is `name:password`, a line of a Redis ACL file, a comment that starts with `#`, or
//! blank.
//!
//! **Invariant:** `name:password` grants all permissions, so an entry that may have been meant as
//! anything else is an error. No message quotes a password, or a name that may be one.

use std::collections::BTreeMap;

use rkv_resp::acl;
use toml::{Table, Value};

use crate::user;

/// The first word of a line in a Redis ACL file: `user ann on >password ~cache:* +@read`.
const ACL_KEYWORD: &str = "user";

const EXPECTED: &str = "expected `name:password`, `user name rules`, or a comment that starts \
    with `#`";

/// The result of parsing. Each message starts with the number of its entry.
#[derive(Default)]
pub(crate) struct UserList {
    /// The valid users, in the form that `redis.users` has in the configuration file.
    pub(crate) users: Table,
    pub(crate) errors: Vec<String>,
    pub(crate) warnings: Vec<String>,
}

/// Parses entries that are separated by `separator`.
pub(crate) fn parse(text: &str, separator: char) -> UserList {
    let noun = if separator == '\n' { "line" } else { "entry" };
    let mut list = UserList::default();
    let mut numbers_by_name = BTreeMap::new();
    for (number, entry) in (1..).zip(text.split(separator)) {
        // Files that were concatenated have a byte-order mark in the middle.
        let entry = entry.trim_start_matches('\u{feff}').trim();
        if entry.is_empty() || entry.starts_with('#') {
            continue;
        }
        let (name, user) = match parse_entry(entry) {
            Ok(named_user) => named_user,
            Err(problem) => {
                list.errors.push(format!("{noun} {number}: {problem}"));
                continue;
            }
        };
        if user.as_str().is_some_and(has_comment) {
            list.warnings.push(format!(
                "{noun} {number}: the `#` and the text after it are part of the password of \
                 {name}; put a comment on a line of its own"
            ));
        }
        let earlier_number = numbers_by_name.insert(name, number);
        let earlier_user = list.users.insert(name.to_owned(), user.clone());
        if let Some(earlier_number) = earlier_number.filter(|_| earlier_user != Some(user)) {
            list.warnings.push(format!(
                "{noun} {number}: this replaces the user {name} of {noun} {earlier_number}; \
                 remove one of them"
            ));
        }
    }
    list
}

fn parse_entry(entry: &str) -> Result<(&str, Value), String> {
    if entry.contains(['\r', '\n']) {
        return Err("it contains a stray line break".to_owned());
    }
    match entry.split_once(char::is_whitespace) {
        Some((keyword, rest)) if keyword.eq_ignore_ascii_case(ACL_KEYWORD) => {
            parse_acl_line(rest.trim_start())
        }
        _ => parse_pair(entry),
    }
}

/// Parses what follows the word `user`.
fn parse_acl_line(text: &str) -> Result<(&str, Value), String> {
    let (name, rules) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    if name.starts_with(['>', '<', '#', '!', ':']) {
        return Err("expected a name after `user`".to_owned());
    }
    let parsed = acl::User::parse(rules);
    let can_log_in = |user: &acl::User| user.has_password() || user.needs_no_password;
    // Redis allows a colon in a name, but this is more likely `user name:password`.
    if name.contains(':')
        && !parsed
            .as_ref()
            .is_ok_and(|user| can_log_in(user) || user.is_off)
    {
        return Err("expected `user name >password rules`, with valid rules".to_owned());
    }
    let mut rules = rules.trim().to_owned();
    // Redis keeps users without a password, who cannot log in.
    if parsed.is_ok_and(|user| !can_log_in(&user) && !user.is_off) {
        rules += " off";
    }
    let user = Value::Table(Table::from_iter([("rules".to_owned(), rules.into())]));
    user::check(&user).map_err(|problem| format!("{name} {problem}"))?;
    Ok((name, user))
}

/// Parses `name:password`.
fn parse_pair(entry: &str) -> Result<(&str, Value), String> {
    let pair = entry.split_once(':').filter(|(name, _)| is_name(name));
    let (name, password) = pair.ok_or(EXPECTED)?;
    if password.is_empty() {
        return Err("the password is empty".to_owned());
    }
    if password.starts_with(char::is_whitespace) {
        return Err(format!("a space follows the colon; {EXPECTED}"));
    }
    if has_rules(password) {
        return Err(
            "`name:password` grants all permissions and takes no rules; write `user name \
             >password rules`"
                .to_owned(),
        );
    }
    Ok((name, password.into()))
}

/// Returns `false` for prose, and for the comments, sections and quotes of other file formats.
fn is_name(text: &str) -> bool {
    text.starts_with(|first: char| first.is_alphanumeric() || "_@$.".contains(first))
        && !text.contains(|c: char| c.is_whitespace() || c.is_control())
}

/// Returns whether the words after the first one are ACL rules that concern permissions.
fn has_rules(password: &str) -> bool {
    let Some((_, rest)) = password.split_once(char::is_whitespace) else {
        return false;
    };
    acl::User::parse(rest).is_ok_and(|user| user.rules != acl::Rules::default())
}

fn has_comment(password: &str) -> bool {
    password.contains(" #") || password.contains("\t#")
}

#[cfg(test)]
mod tests;
