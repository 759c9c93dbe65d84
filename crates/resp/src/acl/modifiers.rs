//! Applies the modifiers of ACL SETUSER.
//!
//! Modifiers are the rules of the configuration, with the stricter checks and the error texts of
//! Redis. Each argument is one rule, so a password may contain any byte.
//!
//! Scripts receive their caller's rules as text, possibly on another node. A rule is therefore
//! rejected unless [`User::parse`] would read it back unchanged.

use bytes::Bytes;

use super::{PasswordHash, Selector, User, hex};
use crate::error::printable;

/// Maximum total size of the modifiers of one request, and of a user's rules as text.
const MAX_RULES_BYTES: usize = 32 << 10;
/// Maximum number of passwords of one user.
const MAX_PASSWORDS: usize = 64;

const SYNTAX: &str = "Syntax error";
const INVALID_HASH: &str = "The password hash must be exactly 64 characters and contain only \
     lowercase hexadecimal characters";
const UNKNOWN_PASSWORD: &str = "The password you are trying to remove from the user does not exist";

/// A function that returns the SHA-256 hash of a password.
pub type HashFn = fn(&[u8]) -> PasswordHash;

impl User {
    /// Returns a user as ACL SETUSER creates it: disabled, without passwords or permissions.
    pub fn disabled() -> User {
        User {
            is_off: true,
            ..User::default()
        }
    }

    /// Returns this user after all modifiers, with new passwords stored as hashes. Fails with the
    /// text of the error reply, without its code.
    pub fn modified(&self, modifiers: &[Bytes], hash: HashFn) -> Result<User, String> {
        let too_long = || format!("The rules of a user must not exceed {MAX_RULES_BYTES} bytes");
        if modifiers.iter().map(Bytes::len).sum::<usize>() > MAX_RULES_BYTES {
            return Err(too_long());
        }
        let mut user = self.clone();
        for modifier in join_selectors(modifiers)? {
            user.modify(&modifier, hash).map_err(|reason| {
                let modifier = printable(&modifier);
                format!("Error in ACL SETUSER modifier '{modifier}': {reason}")
            })?;
        }
        if user.password_hashes.len() > MAX_PASSWORDS {
            return Err(format!("A user can have at most {MAX_PASSWORDS} passwords"));
        }
        match user.rules.text().len() > MAX_RULES_BYTES {
            true => Err(too_long()),
            false => Ok(user),
        }
    }

    fn modify(&mut self, modifier: &[u8], hash: HashFn) -> Result<(), String> {
        match modifier {
            [] => Ok(()),
            [b'>', password @ ..] => self.apply(&format!("#{}", hex(&hash(password)))),
            [b'<', password @ ..] => self.remove_password(&hex(&hash(password))),
            [b'#', digits @ ..] => self.apply(&format!("#{}", hash_digits(digits)?)),
            [b'!', digits @ ..] => self.remove_password(hash_digits(digits)?),
            [b'(', rules @ .., b')'] => {
                self.rules.selectors.push(parse_selector(rules)?);
                Ok(())
            }
            _ if modifier.eq_ignore_ascii_case(b"reset") => {
                *self = User::disabled();
                Ok(())
            }
            _ => {
                let rule = word(modifier)?;
                self.rules.selectors[0].check_modifier(rule)?;
                self.apply(rule)
            }
        }
    }

    fn remove_password(&mut self, digits: &str) -> Result<(), String> {
        let result = self.apply(&format!("!{digits}"));
        result.map_err(|_| UNKNOWN_PASSWORD.to_owned())
    }
}

/// Joins the arguments from an opening parenthesis to the closing one.
fn join_selectors(modifiers: &[Bytes]) -> Result<Vec<Vec<u8>>, String> {
    let (mut joined, mut rest) = (Vec::new(), modifiers.iter());
    while let Some(first) = rest.next() {
        let mut modifier = first.to_vec();
        while modifier.starts_with(b"(") && !modifier.ends_with(b")") {
            let next = rest.next().ok_or_else(|| {
                let first = printable(first);
                format!("Unmatched parenthesis in acl selector starting at '{first}'.")
            })?;
            modifier.push(b' ');
            modifier.extend_from_slice(next);
        }
        joined.push(modifier);
    }
    Ok(joined)
}

fn parse_selector(rules: &[u8]) -> Result<Selector, String> {
    let mut selector = Selector::default();
    for rule in rules.split(|byte| *byte == b' ') {
        match word(rule)? {
            "" => {}
            // In the text of the rules, this parenthesis would end the selector.
            rule if rule.ends_with(')') => return Err(SYNTAX.to_owned()),
            rule => {
                selector.check_modifier(rule)?;
                selector.apply(rule)?;
            }
        }
    }
    Ok(selector)
}

/// Returns the rule as text. Fails unless it is one word of UTF-8.
fn word(rule: &[u8]) -> Result<&str, &'static str> {
    let is_separator = |it: char| it.is_whitespace() || it == '\0';
    let text = str::from_utf8(rule).map_err(|_| "Rules must be valid UTF-8")?;
    (!text.contains(is_separator)).then_some(text).ok_or(SYNTAX)
}

fn hash_digits(digits: &[u8]) -> Result<&str, &'static str> {
    let is_digit = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    let is_valid = digits.len() == 2 * size_of::<PasswordHash>() && digits.iter().all(is_digit);
    let text = str::from_utf8(digits).ok().filter(|_| is_valid);
    text.ok_or(INVALID_HASH)
}

impl Selector {
    /// Fails for the rules that the configuration tolerates and ACL SETUSER does not.
    fn check_modifier(&self, rule: &str) -> Result<(), String> {
        let after_all = |kind: &str, list: &str| {
            Err(format!(
                "Adding a pattern after the * pattern (or the 'all{kind}' flag) is not valid and \
                 does not have any effect. Try 'reset{kind}' to start with an empty list of {list}"
            ))
        };
        match rule.as_bytes() {
            b"~*" | b"&*" => Ok(()),
            [b'~' | b'%', ..] if self.has_all_keys() => after_all("keys", "patterns"),
            [b'&', ..] if self.has_all_channels() => after_all("channels", "channels"),
            [b'+', ..] if rule.matches('|').count() > 1 => {
                Err("Allowing first-arg of a subcommand is not supported".to_owned())
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;
