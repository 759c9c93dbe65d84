//! COMMAND.

use rkv_resp::describe::{self, ListFilter};
use rkv_resp::{Arguments, CommandError, Reply, Request};

use super::super::session::Session;
use super::{Family, Function, help};

pub(super) const COMMANDS: Family = &[
    ("command", Function::Session(|_, _| Ok(describe::table()))),
    (
        "command|count",
        Function::Session(|_, _| Ok(describe::count())),
    ),
    (
        "command|info",
        Function::Session(|_, args| Ok(describe::info(args.from(2)))),
    ),
    (
        "command|docs",
        Function::Session(|_, args| Ok(describe::docs(args.from(2)))),
    ),
    ("command|list", Function::Session(list)),
    (
        "command|getkeys",
        Function::Session(|_, args| describe::get_keys(&asked(args))),
    ),
    (
        "command|getkeysandflags",
        Function::Session(|_, args| describe::get_keys_and_flags(&asked(args))),
    ),
    ("command|help", Function::Session(help)),
];

fn list(_: &mut Session, args: &mut Arguments) -> Result<Reply, CommandError> {
    Ok(describe::list(&ListFilter::parse(args.from(2))?))
}

/// The command that is asked about, and its arguments.
fn asked(args: &mut Arguments) -> Request {
    Request { args: args.rest(2) }
}
