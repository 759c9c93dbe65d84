//! ACL.

use rkv_resp::acl::{self, Denied, User, hex};
use rkv_resp::arguments::node::unknown_category;
use rkv_resp::error::printable;
use rkv_resp::{Arguments, CommandError, Reply, custom, integer};

use super::{CommandResult, check_permissions};
use crate::acl::users::Change;
use crate::session::Session;

/// The default and the maximum size of a password from ACL GENPASS, as in Redis.
const PASSWORD_BITS: usize = 256;
const MAX_PASSWORD_BITS: usize = 4096;

pub(super) fn whoami(session: &mut Session, _: &mut Arguments) -> CommandResult {
    Ok(Reply::bulk(session.client.info.lock().user.clone()))
}

pub(super) fn setuser(session: &mut Session, args: &mut Arguments) -> CommandResult {
    let (name, modifiers) = (args.take(2)?, args.from(3).to_vec());
    // The parser accepts the name of any custom command, so a misspelt denial would have no effect.
    let commands = &session.server.config.custom_commands;
    let texts = modifiers.iter().filter_map(|it| str::from_utf8(it).ok());
    let mut rules = texts.filter(|it| !it.starts_with(['>', '<']));
    if let Some(rule) = rules.find(|it| commands.unknown_in_rules(it).is_some()) {
        let rule = printable(rule.as_bytes());
        return Ok(failed(format!(
            "Error in ACL SETUSER modifier '{rule}': Unknown command or category name in ACL"
        )));
    }
    defer_change(session, Change::Set { name, modifiers }, |_| Reply::OK)
}

pub(super) fn deluser(session: &mut Session, args: &mut Arguments) -> CommandResult {
    let names = args.from(2).to_vec();
    session.deletes_own_user = names.iter().any(|name| *name == session.identity().name);
    defer_change(session, Change::Delete(names), Reply::count)
}

/// Applies `change` after the connection's earlier requests, and replies with `to_reply` of the
/// number of users that it has changed.
fn defer_change(
    session: &mut Session,
    change: Change,
    to_reply: fn(usize) -> Reply,
) -> CommandResult {
    let server = session.server.clone();
    session.reply_later(move || async move {
        let result = server.user_replication.change(&change).await;
        result.map(to_reply).map_err(Reply::error)
    });
    Ok(Reply::OK)
}

fn failed(reason: String) -> Reply {
    Reply::error(format!("ERR {reason}"))
}

pub(super) fn genpass(_: &mut Session, args: &mut Arguments) -> CommandResult {
    let bits = match args.from(2) {
        [] => PASSWORD_BITS,
        [bits] => {
            let bits = integer::parse(bits).ok_or(CommandError::NotInteger)?;
            usize::try_from(bits).unwrap_or(0)
        }
        _ => return Err(too_many_arguments("GENPASS")),
    };
    if !(1..=MAX_PASSWORD_BITS).contains(&bits) {
        return Ok(failed(format!(
            "ACL GENPASS argument must be the number of bits for the output password, a positive number up to {MAX_PASSWORD_BITS}"
        )));
    }
    let mut random = vec![0; bits.div_ceil(8)];
    Ok(match getrandom::fill(&mut random) {
        Ok(()) => Reply::bulk(hex(&random)[..bits.div_ceil(4)].to_owned()),
        Err(error) => failed(format!("failed to generate a password: {error}")),
    })
}

fn too_many_arguments(subcommand: &'static str) -> CommandError {
    CommandError::SubcommandArity {
        subcommand,
        container: "ACL",
    }
}

pub(super) fn users(session: &mut Session, _: &mut Arguments) -> CommandResult {
    Ok(Reply::bulks(session.server.users.names()))
}

/// Returns a function that describes users to the caller. Only administrators see hashes, from
/// which others could guess the password of a user with more permissions.
fn describer(session: &Session) -> impl Fn(&str) -> Option<User> {
    let shows_hashes = session.rules().is_none_or(|rules| rules.is_administrator());
    move |name| {
        let mut user = session.server.users.describe(name)?;
        user.password_hashes.retain(|_| shows_hashes);
        Some(user)
    }
}

fn flags(user: &User) -> impl Iterator<Item = &'static str> + use<> {
    let state = if user.is_off { "off" } else { "on" };
    let nopass = user.needs_no_password.then_some("nopass");
    [state].into_iter().chain(nopass)
}

pub(super) fn list(session: &mut Session, _: &mut Arguments) -> CommandResult {
    let describe = describer(session);
    let line = |name: String| {
        let user = describe(&name)?;
        let hashes = user.password_hashes.iter();
        let mut words = vec!["user".to_owned(), name];
        words.extend(flags(&user).map(str::to_owned));
        words.extend(hashes.map(|it| format!("#{}", hex(it))));
        words.push(user.rules.text());
        Some(words.join(" "))
    };
    let names = session.server.users.names();
    Ok(Reply::bulks(names.into_iter().filter_map(line)))
}

pub(super) fn getuser(session: &mut Session, args: &mut Arguments) -> CommandResult {
    let name = args.take(2)?;
    let Some(user) = str::from_utf8(&name).ok().and_then(describer(session)) else {
        return Ok(Reply::Null);
    };
    let flags = Reply::Set(flags(&user).map(Reply::bulk).collect());
    let hashes = Reply::bulks(user.password_hashes.iter().map(|it| hex(it)));
    let mut fields = vec![
        (Reply::bulk("flags"), flags),
        (Reply::bulk("passwords"), hashes),
    ];
    fields.extend(user.rules.described());
    Ok(Reply::Map(fields))
}

/// Lists the categories, or the commands in one category.
pub(super) fn cat(session: &mut Session, args: &mut Arguments) -> CommandResult {
    match args.from(2) {
        [] => Ok(Reply::bulks(acl::categories())),
        [category] => {
            let mut names = acl::commands_of(category).ok_or_else(|| unknown_category(category))?;
            let custom_specs = session.server.config.custom_commands.specs().iter();
            let members = custom_specs.filter(|spec| spec.is_in_category(category));
            names.extend(members.map(|spec| spec.text));
            Ok(Reply::bulks(names))
        }
        _ => Err(too_many_arguments("CAT")),
    }
}

/// Checks the command against the caller's current keyspace.
pub(super) fn dryrun(session: &mut Session, args: &mut Arguments) -> CommandResult {
    let name = args.take(2)?;
    let Some(user) = str::from_utf8(&name).ok().and_then(describer(session)) else {
        return Ok(failed(format!("User '{}' not found", printable(&name))));
    };
    let args = args.from(3);
    let keyspace = &session.scope().keyspace.name;
    let spec = custom::resolve(session.server.config.custom_commands.specs(), args)
        .and_then(|spec| spec.check_arity(args).map(|()| spec));
    let check = |spec| check_permissions(&user.rules, spec, args, keyspace);
    Ok(match spec.map_err(Denied::Unknown).and_then(check) {
        Ok(()) => Reply::OK,
        Err(Denied::Unknown(CommandError::UnknownCommand { name, .. })) => {
            failed(format!("Command '{name}' not found"))
        }
        Err(denied) => denied.dry_run(),
    })
}

pub(super) fn log(session: &mut Session, args: &mut Arguments) -> CommandResult {
    /// The default count in Redis.
    const ENTRIES: usize = 10;
    let server = &session.server;
    let count = match args.from(2) {
        [] => ENTRIES,
        [reset] if reset.eq_ignore_ascii_case(b"reset") => {
            server.acl_log.reset();
            return Ok(Reply::OK);
        }
        [count] => {
            let count = integer::parse(count).ok_or(CommandError::NotInteger)?;
            usize::try_from(count).unwrap_or(0)
        }
        _ => return Err(too_many_arguments("LOG")),
    };
    Ok(server.acl_log.get(count, server.node_core.wall_ms()))
}
