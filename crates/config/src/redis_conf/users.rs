//! Converts `requirepass`, `user`, `aclfile`, `rename-command` and `protected-mode`.
//!
//! The users of an ACL file are copied, because `redis.users_file` reads the same lines more
//! permissively than Redis.

use rkv_resp::table;
use toml::{Table, Value};

use super::converter::Converter;
use super::listener::Reach;
use super::syntax::Directive;
use super::{acl_file, includes, rules};

const DEFAULT_USER: &str = "default";

/// Returns from where the converted users may connect.
pub(super) fn convert(converter: &mut Converter) -> Result<Reach, String> {
    let disabled = disabled_commands(converter)?;
    let password = converter.take_unless_empty("requirepass");
    let acl_file = converter.take_unless_empty("aclfile");
    // An ACL file resets the default user of Redis, even if it does not declare that user.
    let mut default_has_nopass = password.is_none() || acl_file.is_some();
    let (mut users, mut has_open_user) = (Table::new(), false);
    for directive in declared_users(converter, acl_file)? {
        let mut words = directive.words()?;
        let name = words.remove(0);
        let error = |problem: String| directive.error(&format!("{name} {problem}"));
        let rules = rules::rewrite(&words, &disabled).map_err(error)?;
        has_open_user |= rules.can_log_in && rules.has_nopass;
        if name == DEFAULT_USER {
            default_has_nopass = rules.has_nopass;
        }
        let user = user_table(&rules.text, None);
        crate::user::check(&user).map_err(error)?;
        if users.insert(name.to_owned(), user).is_some() {
            return Err(error("is declared twice".to_owned()));
        }
    }
    let has_secrets = password.is_some() || !users.is_empty();
    default_user(converter, &mut users, password.as_ref(), &disabled)?;
    if !users.is_empty() {
        converter.set("redis.users", users);
    }
    let is_protected = converter.parse("protected-mode", Directive::flag)? != Some(false);
    Ok(if !has_secrets || has_open_user {
        Reach::Loopback("that needs a password for every user: set these, then listen.redis")
    } else if is_protected && default_has_nopass {
        Reach::Loopback(
            "the protected mode of Redis 7 rejects other hosts while its user `default` has no \
             password: to admit them, set listen.redis",
        )
    } else {
        Reach::AnyHost
    })
}

fn declared_users(
    converter: &mut Converter,
    acl_file: Option<Directive>,
) -> Result<Vec<Directive>, String> {
    let users = converter.take_all(&["user"]);
    let Some(directive) = acl_file else {
        return Ok(users);
    };
    if !users.is_empty() {
        return Err("Redis does not accept both `user` and `aclfile`: remove one".to_owned());
    }
    let path = includes::locate(&directive, &converter.working_dir)?;
    converter.add_note(format!(
        "the users of {} were copied to redis.users: convert again if that file changes",
        path.display()
    ));
    acl_file::read(&directive, &path)
}

/// Converts the default user, unless `users` declares it.
fn default_user(
    converter: &mut Converter,
    users: &mut Table,
    password: Option<&Directive>,
    disabled: &[&str],
) -> Result<(), String> {
    match (password, users.contains_key(DEFAULT_USER)) {
        (Some(_), true) => converter.add_note("as in Redis, `user default` overrides requirepass"),
        (None, false) if !users.is_empty() => converter.add_note(
            "every client must now authenticate: to admit local clients without a password, add a \
             user `default` with the rules `nopass ~* &* +@all`",
        ),
        (_, false) if !disabled.is_empty() => {
            let mut words = vec!["~*", "&*", "+@all"];
            words.extend(password.is_none().then_some("nopass"));
            let rules = rules::deny(&words.join(" "), disabled);
            let password = password.map(Directive::text).transpose()?;
            users.insert(DEFAULT_USER.to_owned(), user_table(&rules, password));
        }
        (Some(password), false) => {
            converter.set_from(password, "redis.password", password.text()?)?;
        }
        (None, _) => {}
    }
    Ok(())
}

fn user_table(rules: &str, password: Option<&str>) -> Value {
    let mut user = Table::from_iter(password.map(|it| ("password".to_owned(), it.into())));
    user.insert("rules".to_owned(), rules.into());
    user.into()
}

/// Returns the commands that lose their name by `rename-command`. A new name is a secret.
fn disabled_commands(converter: &mut Converter) -> Result<Vec<&'static str>, String> {
    let mut disabled = Vec::new();
    for directive in converter.take_all(&["rename-command"]) {
        let [old, new] = &directive.args[..] else {
            return Err(directive.error("takes a command and its new name"));
        };
        // DEBUG is always rejected.
        match table::command(old).filter(|it| it.text != "debug" && !old.eq_ignore_ascii_case(new))
        {
            Some(command) if command.is_free_of_auth() => {
                return Err(directive.error(&format!(
                    "cannot be converted, because every client may send {}: remove the line to \
                     accept that",
                    command.text.to_uppercase()
                )));
            }
            Some(command) if !disabled.contains(&command.text) => disabled.push(command.text),
            Some(_) => {}
            None if old.contains(&b'|') => return Err(directive.error("takes no subcommand")),
            None => converter.add_note(directive.error("changes no command that rkv serves")),
        }
    }
    if !disabled.is_empty() {
        converter.add_note(format!(
            "commands cannot be renamed, so all users are denied {}: to use these or ACL SETUSER, \
             add a user without rules to redis.users",
            disabled.join(", ").to_uppercase()
        ));
    }
    Ok(disabled)
}
