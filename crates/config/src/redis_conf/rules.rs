//! Rewrites the ACL rules of a Redis user, so that rkv permits that user no more than Redis does.

use rkv_resp::acl;

/// The command that selects a keyspace by name. It must not bypass a denial of SELECT.
const USE: &str = "rkv.use";

/// The rewritten rules of one user.
pub(super) struct UserRules {
    pub(super) text: String,
    pub(super) can_log_in: bool,
    pub(super) has_nopass: bool,
}

/// Rewrites `rules`, and denies the `disabled` commands. The error continues the user's name.
pub(super) fn rewrite(rules: &[&str], disabled: &[&str]) -> Result<UserRules, String> {
    // Rules are split at white space, so the rest of such a word would become a rule of its own.
    let is_split = |rule: &&str| {
        rule.contains(|c: char| c.is_whitespace() && (c != ' ' || !rule.starts_with('(')))
    };
    if rules.iter().any(is_split) {
        return Err(
            "has a rule with a space: give a password as `#` and its SHA-256, as ACL LIST \
                    prints it"
                .to_owned(),
        );
    }
    let text = rules.join(" ");
    let user = acl::User::parse(&text).map_err(|it| format!("has an invalid rule: {it}"))?;
    // Redis removes a password in both of its forms, and rkv only in the given one.
    let has_rule = |sign: char| rules.iter().any(|rule| rule.starts_with(sign));
    if has_rule('<') && !user.password_hashes.is_empty()
        || has_rule('!') && !user.passwords.is_empty()
    {
        return Err(
            "removes a password that may remain in its other form: list only the valid \
                    passwords, as ACL LIST does"
                .to_owned(),
        );
    }
    let allows =
        |command: &'static str| user.rules.check(&[command.into(), "".into()], &[]).is_ok();
    let mut denied = disabled.to_vec();
    denied.extend((allows(USE) && !allows("select")).then_some(USE));
    let mut text = deny(&text, &denied);

    // Redis disables a user until `on`, whereas rkv enables it until `off`.
    let mut latest_first = rules.iter().rev().map(|rule| rule.to_ascii_lowercase());
    let switch = latest_first.find(|rule| ["on", "off", "reset"].contains(&rule.as_str()));
    let has_nopass = user.needs_no_password;
    let can_log_in = switch.as_deref() == Some("on") && (user.has_password() || has_nopass);
    if !can_log_in && !user.is_off {
        text += " off";
    }
    Ok(UserRules {
        text,
        can_log_in,
        has_nopass,
    })
}

/// Denies `commands` in the rules and in each selector, since any one of them can permit a command.
pub(super) fn deny(rules: &str, commands: &[&str]) -> String {
    let denied = commands
        .iter()
        .chain(commands.contains(&"select").then_some(&USE));
    let suffix = Vec::from_iter(denied.map(|name| format!(" -{name}"))).concat();
    let mut is_in_selector = false;
    let words = rules.split_whitespace().map(|word| {
        is_in_selector |= word.starts_with('(');
        match word.strip_suffix(')').filter(|_| is_in_selector) {
            Some(last) => {
                is_in_selector = false;
                format!("{last}{suffix})")
            }
            None => word.to_owned(),
        }
    });
    Vec::from_iter(words).join(" ") + &suffix
}
