//! INFO, CONFIG, WAIT and other commands about the server.

use std::time::{SystemTime, UNIX_EPOCH};

use rkv_resp::{Arguments, CommandError, Reply, node};

use super::super::session::Session;
use super::super::{info, settings};
use super::{Family, Function, help, wait};

pub(super) const COMMANDS: Family = &[
    (
        "info",
        Function::Session(|session, args| {
            Ok(session.filter_info(info::info(&session.server, args.from(1))))
        }),
    ),
    ("time", Function::Session(time)),
    (
        "config|get",
        Function::Session(|session, args| Ok(settings::get(&session.server, args.from(2)))),
    ),
    ("config|set", Function::Session(config_set)),
    ("config|resetstat", Function::Session(reset_stats)),
    (
        "config|rewrite",
        Function::Session(|_, _| Ok(settings::refuse_rewrite())),
    ),
    ("config|help", Function::Session(help)),
    ("role", Function::Session(role)),
    ("wait", Function::Store(wait::wait)),
    ("lolwut", Function::Session(lolwut)),
    ("debug", Function::Store(|_, _| Err(CommandError::NoDebug))),
];

fn time(_: &mut Session, _: &mut Arguments) -> Result<Reply, CommandError> {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    let since = since.unwrap_or_default();
    Ok(Reply::bulks([
        since.as_secs().to_string(),
        since.subsec_micros().to_string(),
    ]))
}

fn config_set(session: &mut Session, args: &mut Arguments) -> Result<Reply, CommandError> {
    let pairs = node::pairs(args.from(2))?;
    Ok(settings::set(&session.server, &pairs))
}

fn reset_stats(session: &mut Session, _: &mut Arguments) -> Result<Reply, CommandError> {
    session.server.stats.reset();
    Ok(Reply::OK)
}

fn role(_: &mut Session, _: &mut Arguments) -> Result<Reply, CommandError> {
    let role = Reply::bulk("master");
    Ok(Reply::Array(vec![role, Reply::Integer(0), Reply::EMPTY]))
}

fn lolwut(_: &mut Session, args: &mut Arguments) -> Result<Reply, CommandError> {
    if let [option, _, ..] = args.from(1)
        && option.eq_ignore_ascii_case(b"VERSION")
    {
        args.integer(2)?;
    }
    let text = concat!("rkv ver. ", env!("CARGO_PKG_VERSION"), "\n");
    Ok(Reply::Verbatim(text.into()))
}
