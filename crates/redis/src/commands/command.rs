//! COMMAND.

use rkv_resp::describe::{self, ListFilter, MovableKeys};
use rkv_resp::{Arguments, Reply, Request, Spec, table};

use super::CommandResult;
use crate::session::Session;

pub(super) fn command(session: &mut Session, _: &mut Arguments) -> CommandResult {
    Ok(describe::rows_with(
        custom(session),
        &[],
        movable_keys(session),
    ))
}

pub(super) fn command_count(session: &mut Session, _: &mut Arguments) -> CommandResult {
    Ok(Reply::count(
        table::commands().count() + custom(session).len(),
    ))
}

pub(super) fn command_info(session: &mut Session, args: &mut Arguments) -> CommandResult {
    Ok(describe::rows_with(
        custom(session),
        args.from(2),
        movable_keys(session),
    ))
}

fn movable_keys(session: &Session) -> MovableKeys {
    match session.server.config.is_standalone {
        true => MovableKeys::Flagged,
        false => MovableKeys::FirstArgument,
    }
}

pub(super) fn command_docs(session: &mut Session, args: &mut Arguments) -> CommandResult {
    Ok(describe::docs_with(custom(session), args.from(2)))
}

pub(super) fn command_getkeys(session: &mut Session, args: &mut Arguments) -> CommandResult {
    describe::get_keys_with(custom(session), &inspected_request(args))
}

pub(super) fn command_getkeysandflags(
    session: &mut Session,
    args: &mut Arguments,
) -> CommandResult {
    describe::get_keys_and_flags_with(custom(session), &inspected_request(args))
}

pub(super) fn list(session: &mut Session, args: &mut Arguments) -> CommandResult {
    Ok(describe::list_with(
        custom(session),
        &ListFilter::parse(args.from(2))?,
    ))
}

/// Returns the command to inspect, with its arguments.
fn inspected_request(args: &mut Arguments) -> Request {
    Request { args: args.rest(2) }
}

fn custom(session: &Session) -> &[&'static Spec] {
    session.server.config.custom_commands.specs()
}
