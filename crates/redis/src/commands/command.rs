//! COMMAND.

use rkv_resp::describe::{self, ListFilter, MovableKeys};
use rkv_resp::{Arguments, Request};

use super::CommandResult;
use crate::session::Session;

pub(super) fn command(session: &mut Session, _: &mut Arguments) -> CommandResult {
    Ok(describe::rows(&[], movable_keys(session)))
}

pub(super) fn command_count(_: &mut Session, _: &mut Arguments) -> CommandResult {
    Ok(describe::count())
}

pub(super) fn command_info(session: &mut Session, args: &mut Arguments) -> CommandResult {
    Ok(describe::rows(args.from(2), movable_keys(session)))
}

fn movable_keys(session: &Session) -> MovableKeys {
    match session.server.config.is_standalone {
        true => MovableKeys::Flagged,
        false => MovableKeys::FirstArgument,
    }
}

pub(super) fn command_docs(_: &mut Session, args: &mut Arguments) -> CommandResult {
    Ok(describe::docs(args.from(2)))
}

pub(super) fn command_getkeys(_: &mut Session, args: &mut Arguments) -> CommandResult {
    describe::get_keys(&inspected_request(args))
}

pub(super) fn command_getkeysandflags(_: &mut Session, args: &mut Arguments) -> CommandResult {
    describe::get_keys_and_flags(&inspected_request(args))
}

pub(super) fn list(_: &mut Session, args: &mut Arguments) -> CommandResult {
    Ok(describe::list(&ListFilter::parse(args.from(2))?))
}

/// Returns the command to inspect, with its arguments.
fn inspected_request(args: &mut Arguments) -> Request {
    Request { args: args.rest(2) }
}
