//! Converts `requirepass`, `user` and `aclfile`.

use rkv_resp::acl;
use toml::{Table, Value};

use super::converter::Converter;
use super::syntax::Directive;

const DEFAULT_USER: &str = "default";

/// Returns whether every client of the converted configuration needs a password.
pub(super) fn convert(converter: &mut Converter) -> Result<bool, String> {
    let (mut users, mut has_open_user) = (Table::new(), false);
    for directive in converter.take_all(&["user"]) {
        let (name, rules, is_open) = user(&directive)?;
        has_open_user |= is_open;
        let user = Table::from_iter([("rules".to_owned(), Value::String(rules))]);
        if users.insert(name.to_owned(), user.into()).is_some() {
            return Err(directive.error(&format!("{name} is declared twice")));
        }
        converter.set_from(&directive, "redis.users", users.clone())?;
    }
    let has_file = converter.path("aclfile", "redis.users_file")?;
    if has_file && !users.is_empty() {
        return Err("Redis does not accept both `user` and `aclfile`: remove one".to_owned());
    }
    if has_file {
        converter.add_note(
            "a user in redis.users_file is enabled unless its rules say `off`, and clients without \
             a password need a user `default` with `nopass`",
        );
    }
    let password = converter.take_unless_empty("requirepass");
    match (&password, users.contains_key(DEFAULT_USER)) {
        (Some(_), true) => converter.add_note("as in Redis, `user default` overrides requirepass"),
        (Some(password), false) => {
            converter.set_from(password, "redis.password", password.text()?)?;
        }
        (None, false) if !users.is_empty() => converter.add_note(
            "every client must now authenticate: to admit local clients without a password, add a \
             user `default` with the rules `nopass ~* &* +@all`",
        ),
        (None, _) => {}
    }
    let has_secrets = password.is_some() || !users.is_empty();
    if has_secrets {
        converter.add_note("the output contains passwords: let only the node's user read it");
    }
    Ok((has_secrets || has_file) && !has_open_user)
}

/// Returns the name and the rules of a user, and whether it can log in with any password.
fn user(directive: &Directive) -> Result<(&str, String, bool), String> {
    let mut rules = directive.words()?;
    let name = rules.remove(0);
    // Rules are joined by spaces, so the rest of such a word would become a rule of its own.
    let is_split = |rule: &&str| rule.contains(char::is_whitespace) && !rule.starts_with('(');
    if rules.iter().any(is_split) {
        return Err(directive.error(&format!(
            "{name} has a rule with a space: give a password as `#` and its SHA-256, as ACL LIST \
             prints it"
        )));
    }
    let parsed = acl::User::parse(&rules.join(" "))
        .map_err(|problem| directive.error(&format!("{name} has an invalid rule: {problem}")))?;
    // Redis disables a user until `on`, whereas rkv enables it until `off`.
    let mut latest_first = rules.iter().rev().map(|rule| rule.to_ascii_lowercase());
    let switch = latest_first.find(|rule| ["on", "off", "reset"].contains(&rule.as_str()));
    let can_log_in =
        switch.as_deref() == Some("on") && (parsed.has_password() || parsed.needs_no_password);
    if !can_log_in && !parsed.is_off {
        rules.push("off");
    }
    let is_open = can_log_in && parsed.needs_no_password;
    Ok((name, rules.join(" "), is_open))
}
